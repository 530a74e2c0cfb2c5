//! The JSON types of Quorate's HTTP API, shared by the server, the Rust client and the CLI.
//!
//! Start with [`outcome`] (responses to proposals) and [`problem`] (error responses). The other
//! modules hold the bodies of one resource each. [`diagnosis`] turns cluster statuses into the
//! findings of `quorate doctor`. This crate does no I/O and depends on no HTTP library.
//!
//! Requests reject unknown fields, because a typo in `expect` would otherwise silently drop a
//! precondition. Responses ignore unknown fields, so that an older client can talk to a newer
//! server. Later releases add fields to both: responses are `#[non_exhaustive]`, and requests must
//! be built with `..Default::default()`.
//!
//! ```
//! use quorate_api::problem::{Problem, ProblemCode, WasApplied};
//!
//! let body = r#"{"code":"timed_out","detail":"no quorum","hint":"retry","applied":"unknown"}"#;
//! let problem: Problem = serde_json::from_str(body)?;
//! assert_eq!(problem.code, ProblemCode::TimedOut);
//! // Only a retry with the same idempotency key is safe.
//! assert_eq!(problem.applied, WasApplied::Unknown);
//! # Ok::<(), serde_json::Error>(())
//! ```

mod admin;
mod machines;
mod protocol;
pub mod stream;
pub mod task;
mod writes;

pub use admin::{access, cluster, diagnosis, log, monitoring, storage, test_clock, time_zones};
pub use machines::{
    definition, deployment, feed, history, incident, instance, migration, open_work, read,
    relations, simulation, statistics, wait,
};
pub use protocol::{header, problem, status_codes, strict, text};
pub use writes::{batch, bulk, deletion, outcome, proposal, signed, token, transaction};
