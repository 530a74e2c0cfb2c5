//! An async client for a Quorate cluster.
//!
//! [`Client`] pools connections, prefers the leader, fails over between endpoints and retries with
//! exponential backoff. **A write that may have been applied is only ever retried with the same
//! request id**, so it takes effect at most once. A rejection is an error, and every error reports
//! whether the write [was applied](ClientError::applied).
//!
//! A [`Worker`] runs the tasks that states invoke. A [`Machine`] from `quorate codegen` gives
//! states, events and contexts their types.
//!
//! # Examples
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let cluster = quorate_server::TestCluster::start().await?;
//! # let config = cluster.config();
//! use quorate_client::Client;
//!
//! let client = Client::new(config)?; // or `Client::from_env()`
//! let job = client.create("lifecycle", ()).await?;
//! client.propose("lifecycle", &job.id, "start").actor("ann").await?;
//! assert_eq!(client.get("lifecycle", &job.id).await?.state, "Running");
//! # Ok(()) }
//! ```
//!
//! Most examples use `lifecycle`, the machine that every cluster has. Its events `start`, `stop`
//! and `reset` lead from `Init` to `Running`, to `Stopped`, and back.
//!
//! # Features
//!
//! - `ring` (default): enables that cryptography provider of rustls. Turn it off if your
//!   application has another.
//! - `opentelemetry`: requests carry the trace context of the current `tracing` span, or else of
//!   the current OpenTelemetry context. Handlers run in the trace of their task.
//!
//! # Source layout
//!
//! `operations` has one method of [`Client`] for each operation of the API, with its builder. Each
//! makes an `http::Operation` and passes it to the retry loop in `client`, which picks an
//! `endpoint` and follows the rules in `retry`. The most frequent calls reach it through `sharing`,
//! which puts concurrent ones into one request. `worker` builds on the operations.

#![deny(clippy::missing_errors_doc)]

/// The hidden first lines of an example, which give it a `client` for a server of its own.
macro_rules! connect {
    () => {
        concat!(
            "# #[tokio::main(flavor = \"current_thread\")]\n",
            "# async fn main() -> Result<(), Box<dyn std::error::Error>> {\n",
            "# let cluster = quorate_server::TestCluster::start().await?;\n",
            "# let client = cluster.client();",
        )
    };
}

mod auth;
mod client;
mod config;
mod endpoint;
mod error;
mod http;
mod machine;
mod operations;
mod retry;
mod sharing;
mod worker;

/// The builders that the methods of [`Client`] return. Their names are rarely needed.
pub mod request {
    pub use crate::operations::draft::ResponseFuture;
    pub use crate::operations::machines::deployment::ApplyAll;
    pub use crate::operations::reads::list::{Instances, List, Page};
    pub use crate::operations::reads::query::Query;
    pub use crate::operations::reads::stream::ReadStream;
    pub use crate::operations::reads::wait::Wait;
    pub use crate::operations::reads::watch::Subscribe;
    pub use crate::operations::work::leases::{PollTasks, ReportTasks};
    pub use crate::operations::writes::and_wait::WriteAndWait;
    pub use crate::operations::writes::append::Append;
    pub use crate::operations::writes::bulk::BulkOperation;
    pub use crate::operations::writes::single::{Create, Delete, Propose};
    pub use crate::operations::writes::transaction::Transact;
}

pub use auth::signing::{KeyError, SignedProposal, SigningKey};
pub use auth::token::Token;
pub use client::Client;
pub use config::ClientConfig;
pub use endpoint::Endpoint;
pub use error::{AttemptError, AttemptErrorKind, ClientError, ConfigError, ErrorKind};
pub use machine::{AnyEvent, Machine, TaskType, in_state};
pub use operations::admin::backup::Download;
pub use operations::admin::test_clock::{AdvanceError, TestClock};
pub use operations::draft::random_id;
pub use operations::reads::list::{Items, ListedInstance};
pub use operations::reads::stream::StreamReader;
pub use operations::reads::watch::Watch;
pub use operations::writes::and_wait::Waited;
pub use operations::writes::batch::{MAX_BATCH_BYTES, MAX_BATCH_LEN};
pub use operations::writes::single::{Accepted, Proposed};
pub use operations::writes::transaction::Write;
/// Request and response types.
pub use quorate_api as api;
pub use quorate_api::instance::Instance;
pub use quorate_api::wait::WaitOutcome;
pub use quorate_tls::{ClientTls, TlsError};
pub use retry::breaker::BreakerPolicy;
pub use retry::policy::RetryPolicy;
// For Quorate's own crates and tests.
#[doc(hidden)]
pub use retry::{breaker::Breaker, breaker::BreakerState, policy::Jitter};
pub use worker::{Task, TaskError, Worker, WorkerError};
