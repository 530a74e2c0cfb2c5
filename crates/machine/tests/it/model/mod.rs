//! Random and recorded inputs, checked against invariants or an independent implementation.

mod event_log;
mod fuzz;
mod incidents;
mod nested_queues;
mod properties;
mod queues;
mod random;
mod xstate;
