//! Tests of the public interface of declared machines.

#![allow(
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    clippy::too_many_lines,
    reason = "a test stops at what it did not expect, and expected text is long"
)]

#[path = "apply/bounds.rs"]
mod bounds;
#[path = "../../../definition/tests/it/canonical.rs"]
mod canonical;
mod codec;
#[path = "apply/contexts.rs"]
mod contexts;
#[path = "../../../definition/tests/it/diagram.rs"]
mod diagram;
mod documentation;
#[path = "store/feed.rs"]
mod feed;
#[path = "apply/fire.rs"]
mod fire;
#[path = "model/fuzz.rs"]
mod fuzz;
#[path = "model/incidents.rs"]
mod incidents;
#[path = "apply/metering.rs"]
mod metering;
#[path = "apply/migration.rs"]
mod migration;
#[path = "../../../definition/tests/it/parse.rs"]
mod parse;
#[path = "../../../definition/tests/it/parse_limits.rs"]
mod parse_limits;
#[path = "store/principals.rs"]
mod principals;
#[path = "model/properties.rs"]
mod properties;
#[path = "apply/registry.rs"]
mod registry;
#[path = "apply/signed.rs"]
mod signed;
#[path = "store/snapshot.rs"]
mod snapshot;
#[path = "apply/edge_cases.rs"]
mod subtle;
mod support;
#[path = "model/xstate.rs"]
mod xstate;
