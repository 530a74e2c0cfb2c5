//! The Quorate server: a node that runs declared state machines, with an HTTP API.
//!
//! ```no_run
//! use quorate_server::{Server, ServerConfig};
//!
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! # let is_new_cluster = true;
//! let server = Server::start(ServerConfig::default()).await?;
//! if is_new_cluster {
//!     server.node().init_cluster().await?;
//! }
//! println!("listening on {}", server.api_address());
//! server.shutdown().await;
//! # Ok(())
//! # }
//! ```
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
