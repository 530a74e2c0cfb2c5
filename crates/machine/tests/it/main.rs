//! Tests of the public interface of declared machines.

#![allow(
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    clippy::too_many_lines,
    reason = "a test stops at what it did not expect, and expected text is long"
)]

mod bounds;
mod canonical;
mod codec;
mod contexts;
mod diagram;
mod documentation;
mod feed;
mod fire;
mod fuzz;
mod incidents;
mod metering;
mod migration;
mod parse;
mod parse_limits;
mod principals;
mod properties;
mod registry;
mod signed;
mod snapshot;
mod subtle;
mod support;
mod xstate;
