//! quorate-api: the JSON types of the HTTP interface. The registry of declared machines replies with these types, the server writes them, the
//! client reads them and the command line prints them.
//!
//! *Knows nothing of* HTTP libraries, sockets, the cluster behind the interface, or how a definition is evaluated.
//!
//! Reading order: [`outcome`] (the answers to proposals), [`problem`] (error answers), [`meaning`] (status and exit
//! codes), then the bodies of the individual routes. [`diagnosis`] judges the status of a cluster, for all programs that show it.
//!
//! Requests with unknown fields are refused. Otherwise a typo in `expect` would silently remove the precondition of a proposal.
//! Answers may have unknown fields, so that an older client can read the answers of a newer server.

pub mod access;
pub mod batch;
pub mod cluster;
pub mod definition;
pub mod diagnosis;
pub mod feed;
pub mod header;
pub mod history;
pub mod instance;
pub mod log;
pub mod meaning;
pub mod migration;
pub mod outcome;
pub mod problem;
pub mod proposal;
pub mod signed;
pub mod strict;
pub mod take;
pub mod text;
pub mod transaction;
pub mod webhooks;
