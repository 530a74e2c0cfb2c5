//! Random and recorded inputs, checked against invariants or an independent implementation.

mod event_log;
mod fuzz;
mod incidents;
mod indexes;
mod interop;
mod queries;
mod random;
