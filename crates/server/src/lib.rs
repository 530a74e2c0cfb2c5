//! quorate-server: the HTTP interface of a node that runs declared state machines.
//!
//! This crate translates between HTTP and the node. It decides nothing: the replicated registry decides about commands, and `quorate-api` defines the
//! status codes.
//!
//! *Knows nothing of* consensus, the log, how definitions are evaluated, or the command line.
//!
//! Reading order:
//!
//! - `routes.rs`: the table of routes
//! - `call.rs`: one request and its limits
//! - `proposals.rs`: a proposal
//! - `problem.rs`: errors
//! - `admission.rs`: the checks of every request
//! - `access.rs`: principals and roles
//! - `rules.rs`: operators and host names
//! - `quota.rs`: fair shares of the server's resources
//! - `connection.rs`, `connection_limit.rs`: the memory and the number of connections
//! - `interrupt.rs`: ends requests that wait or stream
//! - `accept.rs`, `server.rs`: connections, start and stop
//! - `lines.rs`, `stream.rs`: batches of proposals, streamed answers
//! - `feed.rs`, `hub.rs`, `webhooks.rs`: the change feed and webhooks
//! - `proto.rs`, `grpc.rs`, `grpc_body.rs`: gRPC
//! - `openapi.rs`: the OpenAPI document
//! - `config/`: settings
//! - `telemetry/`: logs, metrics and traces

#[path = "net/accept.rs"]
mod accept;
#[path = "auth/authenticator.rs"]
mod access;
mod admission;
mod app;
#[path = "auth/audit.rs"]
mod audit;
mod backup;
mod batches;
mod call;
#[path = "auth/caller.rs"]
mod caller;
mod cluster;
mod config;
#[path = "net/connection.rs"]
mod connection;
#[path = "net/connection_limit.rs"]
mod connection_limit;
mod definitions;
mod discovery;
#[path = "feed/reader.rs"]
mod feed;
mod grpc;
mod grpc_body;
#[path = "feed/hub.rs"]
mod hub;
mod instances;
mod interrupt;
mod lines;
mod messages;
mod migration;
mod openapi;
mod principals;
mod probes;
mod problem;
mod proposals;
mod proto;
#[path = "net/quota.rs"]
mod quota;
mod routes;
mod rules;
mod server;
mod signed;
mod steering;
mod stream;
mod take;
mod task;
mod telemetry;
mod transactions;
mod translate;
mod ui;
mod waiting;
mod watch;
#[path = "feed/health.rs"]
mod webhook_health;
#[path = "feed/delivery.rs"]
mod webhooks;

pub use config::{
    AccessSettings, AdvertiseSettings, ClusterSettings, ConfigError, EffectiveSetting, InvalidSetting,
    LimitSettings, ListenSettings, LogFormat, LogSettings, MemberSettings, NodeSettings, Origin, Override,
    ReadMode, ReadSettings, ServerConfig, TimeoutSettings, TlsSettings, TraceSettings, WebhookSettings,
};
pub use server::{Listeners, RunningServer, Server, StartError};
pub use telemetry::{TelemetryError, TelemetryGuard, init_telemetry};
pub use ui::console_file;
