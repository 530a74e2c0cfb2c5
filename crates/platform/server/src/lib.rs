//! The Quorate server: a node that runs declared state machines, with an HTTP API.
//!
//! [`Server::open`] runs a single node inside your program, and [`RunningServer::client`] returns the
//! ordinary client for it. [`Server::start`] takes all settings of `quorate server`.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let data_dir = tempfile::tempdir()?;
//! let server = quorate_server::Server::open(data_dir.path()).await?;
//! let client = server.client();
//! client.create("lifecycle", ()).id("1").await?;
//! assert_eq!(client.propose("lifecycle", "1", "start").await?.state, "Running");
//! server.shutdown().await;
//! # Ok(()) }
//! ```
//!
//! A server does not change the process's resource limits, allocator, signal handlers, panic hook
//! or `tracing` subscriber. With the feature `test-util`, `TestCluster` runs a cluster in a test.
//!
//! # Architecture
//!
//! Every request takes the same path:
//!
//! ```text
//! net/ → middleware/ → http/ → service/ → quorate::Node
//! ```
//!
//! - `net/`: connections, and fair shares of the resources that clients use
//! - `middleware/`: tracing, the memory budget, the Host check, authentication, deadlines and body
//!   limits
//! - `http/`: the handlers, which only convert types
//! - `service/`: one typed function for each operation, with its authorization check
//! - `auth/`: principals and the audit log
//! - `feed/`: readers of the change feed
//! - `backup/`: continuous backups, backup files, and restores from them
//! - `query.rs`: runs reads that may touch the disk, off the thread that applies commands
//! - `config/`, `telemetry/`: settings; logs, metrics and traces
//! - `integration.rs`: what cloud storage, single sign-on and trace export plug into
//! - `server.rs`: startup and shutdown
//! - `panic_advice.rs`: what the log tells an operator after a panic
//!
//! The server decides nothing about commands; the replicated `Registry` does.

mod auth;
mod backup;
mod config;
mod erased;
mod error;
mod feed;
mod http;
pub mod integration;
mod middleware;
mod net;
mod panic_advice;
mod query;
mod server;
mod service;
mod telemetry;
#[cfg(feature = "test-util")]
mod test_util;
#[cfg(test)]
mod tests;

pub use backup::{
    Archive, ArchiveError, ArchiveSummary, BaseSummary, RestorableRange, RestorePoint, Restored,
};
pub use config::{
    AccessSettings, AdvertiseSettings, BackupSettings, ClusterSettings, ConfigError,
    EffectiveSetting, InvalidSetting, LimitSettings, ListenSettings, LogFormat, LogSettings,
    MemberSettings, NodeSettings, OidcSettings, Origin, Override, ReadSettings, ServerConfig,
    StorageSettings, TimeoutSettings, TlsSettings, TraceSettings,
};
#[cfg(feature = "schemas")]
pub use http::annotated_openapi;
pub use http::{CONSOLE_DIR_VARIABLE, console_file};
pub use integration::Integrations;
pub use panic_advice::panic_advice;
pub use server::{Listeners, RunningServer, Server, StartError, verify_store};
pub use telemetry::{TelemetryError, TelemetryGuard, init_telemetry};
#[cfg(feature = "test-util")]
pub use test_util::{TestCluster, TestClusterBuilder};
