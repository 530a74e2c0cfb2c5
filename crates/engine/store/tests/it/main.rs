//! Tests of the table and the stores.

#![expect(clippy::unwrap_used, reason = "tests")]

mod crash;
mod format;
mod lsm;
mod model;
mod simulated;
mod space;
mod syncs;
mod table;
mod tombstones;

/// How many times its default number of seeds a random test runs. The nightly tier sets it to 5.
fn scale() -> u32 {
    std::env::var("QUORATE_TEST_SCALE").map_or(1, |text| text.parse().expect("a number"))
}
