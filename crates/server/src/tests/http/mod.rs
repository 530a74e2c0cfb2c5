//! The HTTP interface: one module for each resource, and the OpenAPI document.

mod backups;
mod bad_input;
mod batches;
mod bulk;
mod cluster;
mod definitions;
mod docs;
mod feed;
mod idempotency;
mod instances;
mod monitoring;
mod nested;
mod openapi;
mod probes;
mod proposals;
mod proxies;
mod routes;
mod simulate;
mod storage;
mod tasks;
mod wait;
pub(super) mod webhooks;
mod workflows;
