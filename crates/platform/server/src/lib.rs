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
//! accept → middleware → http → service → quorate::Node
//! ```
//!
//! Each module uses only those in the rows above it. `cargo xtask tidy` enforces this table.
//!
//! | module | contents |
//! |---|---|
//! | `clock`, `erased`, `error`, `outbound` | the wall clock, type erasure, errors, and the URLs that the server calls |
//! | `panic_advice`, `supervisor` | what the log says after a panic; the background tasks |
//! | `config`, `signals` | settings; how requests wait for a change of the state |
//! | `net`, `telemetry` | connections and fair shares of resources; logs, metrics and traces |
//! | `auth`, `query` | principals and the audit log; reads that may touch the disk |
//! | `integration` | what cloud storage, single sign-on and trace export plug into |
//! | `backup`, `feed` | backups and restores; readers of the change feed |
//! | `service` | one typed function for each operation, with its authorization check |
//! | `http` | the handlers, which only convert types |
//! | `middleware` | tracing, the memory budget, the Host check, authentication and deadlines |
//! | `accept` | the accept loop, TLS, and the lifetime of a connection |
//! | `server` | startup and shutdown |
//! | `test_util` | a cluster for tests |
//!
//! The server decides nothing about commands; the replicated `Registry` does.

mod accept;
mod auth;
mod backup;
mod clock;
mod config;
mod erased;
mod error;
mod feed;
mod http;
pub mod integration;
mod middleware;
mod net;
mod outbound;
mod panic_advice;
mod query;
mod server;
mod service;
mod signals;
mod supervisor;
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
