//! What operators do to a running cluster: restarts, upgrades, membership changes and imports.

mod import;
mod maintenance;
mod restarts;
mod upgrade;
