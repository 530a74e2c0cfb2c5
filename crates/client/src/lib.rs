//! An async HTTP client for a Quorate cluster.
//!
//! [`Client`] pools connections, prefers the leader, fails over between endpoints and retries with
//! exponential backoff. **A write that may have been applied is only ever retried with the same
//! request id**, so it takes effect at most once. Every error reports whether the write
//! [was applied](ClientError::applied).
//!
//! # Examples
//!
//! ```no_run
//! use quorate_client::api::outcome::Outcome;
//! use quorate_client::api::proposal::Propose;
//! use quorate_client::{Client, ClientConfig, Endpoint, WriteOptions};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let endpoints = Endpoint::parse_list("127.0.0.1:7480,127.0.0.1:7490")?;
//! let client = Client::new(ClientConfig::new(endpoints))?;
//!
//! let start = Propose { event: Some("start".to_owned()), ..Propose::default() };
//! let response = client.propose("lifecycle", "job-1", &start, &WriteOptions::default()).await?;
//! match response.outcome {
//!     Outcome::Rejected(rejection) => println!("rejected: {}", rejection.detail),
//!     outcome => println!("{}", outcome.label()),
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Source layout
//!
//! `operations` has one method per API operation. Each builds an `http::Operation` and passes it to
//! the retry loop in `client`, which picks an `endpoint` and follows the rules in `retry`.

mod auth;
mod client;
mod config;
mod endpoint;
mod error;
mod http;
mod operations;
mod retry;

pub use auth::signing::{KeyError, SignedProposal, SigningKey};
pub use auth::token::Token;
pub use client::Client;
pub use config::ClientConfig;
pub use endpoint::Endpoint;
pub use error::{AttemptError, AttemptErrorKind, ClientError, ConfigError};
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
pub use retry::breaker::{Breaker, BreakerPolicy, BreakerState};
pub use retry::policy::{Jitter, RetryPolicy};
