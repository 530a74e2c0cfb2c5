//! Reads the work that states invoke: tasks and child machines.

mod compensation;
mod final_result;
mod input;
mod invoke;
mod spawn;
mod tasks;
