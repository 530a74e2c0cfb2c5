//! Tests that run the real `quorate` binary as a user does, and check its output and exit code.
//! Tests that need a cluster start one with `quorate dev`, which uses real sockets and real fsync.

mod access;
mod backup;
mod bulk;
mod codegen;
mod compensation;
mod contexts;
mod conveniences;
mod deploy;
mod dev;
mod documentation;
mod export;
mod formats;
mod guides;
mod help;
mod import;
mod incidents;
#[cfg(not(any(feature = "cloud-storage", feature = "otlp")))]
mod integrations;
mod interop;
mod migration;
mod node;
mod offline;
mod operations;
mod overwrite;
mod recover;
mod scenarios;
mod streams;
mod support;
mod tasks;
mod timers;
mod tls;
mod tokens;
mod tour;
mod webhooks;
