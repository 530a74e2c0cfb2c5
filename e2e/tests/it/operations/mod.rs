//! What operators do to a running cluster: restarts, membership changes and imports.

mod import;
mod maintenance;
mod restarts;
