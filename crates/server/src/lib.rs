//! quorate-server: the HTTP interface of a node of declared machines.
//!
//! This crate translates between HTTP and the node. It decides nothing: the replicated registry decides about commands, and `quorate-api` defines the
//! status codes.
//!
//! *Knows nothing of* consensus, the log, how definitions are evaluated, or the command line.
//!
//! Reading order: `routes.rs` (the table of routes), `call.rs` (one request and its limits), `proposals.rs` (a proposal), `problem.rs` (errors),
//! `admission.rs` (the checks of every request), `access.rs` (principals and roles), `rules.rs` (operators and host names), `connection.rs` (the memory of clients), `accept.rs` and `server.rs` (connections, start and stop),
//! `lines.rs` and `stream.rs` (many proposals and long answers), `feed.rs` and `hub.rs` (readers of changes), `hooks.rs`,
//! `proto.rs` and `grpc.rs` (gRPC), `openapi.rs`, `config.rs` and `settings.rs` (settings), `traces.rs` and `log.rs` (traces and the log of the program).

mod accept;
mod access;
mod admission;
mod app;
mod audit;
mod backup;
mod batches;
mod call;
mod caller;
mod cluster;
mod config;
mod config_file;
mod connection;
mod definitions;
mod feed;
mod grpc;
mod hooks;
mod hub;
mod instances;
mod lines;
mod log;
mod messages;
mod migration;
mod openapi;
#[cfg(feature = "otlp")]
mod otlp;
mod principals;
mod probes;
mod problem;
mod proposals;
mod proto;
mod routes;
mod rules;
mod server;
mod settings;
mod signed;
mod steering;
mod stream;
mod take;
mod telemetry;
mod traces;
mod transactions;
mod translate;
mod ui;
mod waiting;
mod watch;

pub use config::{
    ClusterSettings, ConfigError, DumpedSetting, HookSettings, LimitSettings, ListenSettings, LogFormat,
    MemberSettings, NodeSettings, Origin, Override, ServerConfig, TimeoutSettings, TraceSettings,
};
pub use log::start_log;
pub use server::{Listeners, RunningServer, Server, StartError};
pub use ui::console_file;
