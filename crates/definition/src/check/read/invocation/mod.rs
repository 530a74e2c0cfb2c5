//! Reads the work that states invoke: tasks and child machines.

pub(crate) mod fan_out;
mod invoke;
mod tasks;
