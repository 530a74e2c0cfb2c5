//! What operators do to a running cluster: restarts, upgrades and membership changes.

mod maintenance;
mod outbound_proxy;
mod releases;
mod upgrade;
