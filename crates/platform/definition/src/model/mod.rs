//! A compiled [`Definition`](definition::Definition) and its parts, as the interpreter reads them.
//!
//! [`chart`] has the states, transitions and timers. [`task`], [`invocation`] and [`message`] describe
//! the work that a chart starts. The model knows nothing about source text: `check` builds it.

pub(crate) mod chart;
pub(crate) mod configuration;
pub(crate) mod cron;
mod data_loss;
pub(crate) mod definition;
pub(crate) mod footprint;
pub mod invocation;
pub mod message;
pub(crate) mod paths;
pub(crate) mod proof;
pub(crate) mod reachability;
pub(crate) mod references;
mod rest;
pub mod stream;
pub mod task;
