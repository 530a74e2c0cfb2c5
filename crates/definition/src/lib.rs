//! The definition language. `quorate-machine` includes its modules by path until the crates are split.
