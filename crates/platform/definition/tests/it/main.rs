//! Tests of the definition language through its public API.

#![allow(
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    clippy::too_many_lines,
    reason = "a test stops at what it did not expect, and expected text is long"
)]

mod actions;
mod amplification;
mod canonical;
mod compensation;
mod diagram;
mod examples;
mod expr;
mod fields;
mod footprint;
mod indexes;
mod interop;
mod invocations;
mod limits;
mod links;
mod object;
mod parse;
mod parse_limits;
mod regions;
mod repeating_timers;
mod spawn;
mod statecharts;
mod tasks;
