//! Tests of the registry through its public API.

#![allow(
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    clippy::too_many_lines,
    reason = "a test stops at what it did not expect, and expected text is long"
)]

mod apply;
mod bounds;
mod codec;
mod documentation;
mod model;
mod relations;
mod store;
mod support;
mod task;

/// How many times its default number of seeds a random test runs. The nightly tier sets it to 5.
fn scale() -> u32 {
    std::env::var("QUORATE_TEST_SCALE").map_or(1, |text| text.parse().expect("a number"))
}
