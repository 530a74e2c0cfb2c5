//! quorate-client: a client of a Quorate cluster over HTTP/JSON.
//!
//! The client keeps connections, prefers the leader, avoids endpoints that failed, and retries with growing random delays. **A call that may have been
//! applied is repeated only with the same request id**, so no retry is applied twice. Each error has a commit status: not accepted, unknown, or applied.
//!
//! *Knows nothing of* the command line, consensus, or the meaning of a definition.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use quorate_api::proposal::Propose;
//! use quorate_client::{Client, ClientConfig, Endpoint, RequestId, WriteOptions};
//!
//! let endpoints = Endpoint::parse_list("http://127.0.0.1:7480,http://127.0.0.1:7490")?;
//! let client = Client::new(ClientConfig::new(endpoints))?;
//! let start = Propose { event: Some("start".to_owned()), ..Propose::default() };
//! let options = WriteOptions { request_id: Some(RequestId::random()), ..WriteOptions::default() };
//! let answer = client.propose("lifecycle", "job-1", &start, &options).await?;
//! println!("{:?}", answer.outcome);
//! # Ok(())
//! # }
//! ```
//!
//! Reading order: `client` (the loop of attempts), `retry` and `breaker` (its rules), `endpoint` (the choice of the endpoint), `transport` (one HTTP
//! exchange), `calls` (the routes), `batch` and `watch` (many proposals, the feed), `download` (backups), `signing`, `error`.

mod auth;
mod client;
mod config;
mod endpoint;
mod error;
mod http;
mod operations;
mod retry;

pub use auth::signing::{SignedProposal, SigningKey};
pub use auth::token::Token;
pub use client::Client;
pub use config::ClientConfig;
pub use endpoint::{Endpoint, Endpoints};
pub use error::{AttemptError, AttemptErrorKind, ClientError, ConfigError};
pub use operations::backup::Download;
pub use operations::batch::{MAX_BATCH_LEN, Pipeline};
pub use operations::watch::Watch;
pub use operations::{DefinitionFormat, ListQuery, RequestId, WriteOptions, encode};
/// The types of the HTTP interface.
pub use quorate_api as api;
pub use quorate_tls::{ClientTls, TlsError};
pub use retry::breaker::{Breaker, BreakerPolicy, BreakerState};
pub use retry::policy::{Jitter, RetryPolicy, may_retry, random_id};
