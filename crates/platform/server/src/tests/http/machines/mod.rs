//! Machines, their instances and their tasks.

mod batches;
mod bulk;
mod compensation;
mod definitions;
mod instances;
mod nested;
mod proposals;
mod shared;
mod simulate;
mod tasks;
mod wait;
mod workflows;
