//! An async client for a Quorate cluster.
//!
//! [`Client`] pools connections, prefers the leader, fails over between endpoints and retries with
//! exponential backoff. **A write that may have been applied is only ever retried with the same
//! request id**, so it takes effect at most once. A rejection is an error, and every error reports
//! whether the write [was applied](ClientError::applied).
//!
//! A [`Worker`] runs the jobs of a queue. A [`Machine`] from `quorate codegen` gives states, events
//! and contexts their types.
//!
//! # Examples
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = quorate_client::Client::from_env()?;
//! let job = client.create("lifecycle", ()).await?;
//! let started = client.propose("lifecycle", &job.id, "start").actor("ann").await?;
//! assert_eq!(started.state, "Running");
//! # Ok(())
//! # }
//! ```
//!
//! # Features
//!
//! - `opentelemetry`: requests carry the trace context of the current `tracing` span, or else of
//!   the current OpenTelemetry context. Batches of a [`Pipeline`] do not.
//! - `test-util`: `TestCluster`, a throw-away server for tests (Unix only).
//!
//! # Source layout
//!
//! `worker` builds on the typed builders in `request`, and these on `operations`, which has one
//! method per API operation. Each builds an `http::Operation` and passes it to the retry loop in
//! `client`, which picks an `endpoint` and follows the rules in `retry`.

mod auth;
mod client;
mod config;
mod endpoint;
mod error;
mod http;
mod machine;
mod operations;
pub mod request;
mod retry;
#[cfg(all(unix, feature = "test-util"))]
mod test_util;
mod worker;

pub use auth::signing::{KeyError, SignedProposal, SigningKey};
pub use auth::token::Token;
pub use client::Client;
pub use config::ClientConfig;
pub use endpoint::Endpoint;
pub use error::{AttemptError, AttemptErrorKind, ClientError, ConfigError, ErrorKind};
pub use machine::{AnyEvent, Machine};
pub use operations::Raw;
pub use operations::backup::Download;
pub use operations::batch::{MAX_BATCH_BYTES, MAX_BATCH_LEN};
pub use operations::options::{
    DefinitionFormat, DiagramFormat, HistoryQuery, ListQuery, PageQuery, RequestId, WriteOptions,
    random_id,
};
pub use operations::pipeline::Pipeline;
pub use operations::wait::WaitQuery;
pub use operations::watch::Watch;
/// Request and response types.
pub use quorate_api as api;
pub use quorate_tls::{ClientTls, TlsError};
pub use request::batch::Write;
pub use request::items::Items;
pub use request::read::{Instance, ListedInstance, Waited};
pub use request::take::Job;
pub use request::write::{Accepted, Proposed};
pub use retry::breaker::BreakerPolicy;
pub use retry::policy::RetryPolicy;
// For Quorate's own crates and tests.
#[doc(hidden)]
pub use retry::{breaker::Breaker, breaker::BreakerState, policy::Jitter};
#[cfg(all(unix, feature = "test-util"))]
pub use test_util::{TestCluster, TestClusterBuilder};
pub use worker::{Worker, WorkerBuilder, WorkerError};
