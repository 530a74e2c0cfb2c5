//! The API operations, as methods of [`Client`](crate::Client), grouped by resource. `options` has
//! their parameter types.

mod access;
pub(crate) mod backup;
pub(crate) mod batch;
mod bulk;
mod cluster;
mod instances;
mod machines;
pub(crate) mod options;
pub(crate) mod pipeline;
mod storage;
pub(crate) mod wait;
pub(crate) mod watch;
mod webhooks;
