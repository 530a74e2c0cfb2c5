//! The Rust, Python and TypeScript clients behave alike.

mod conformance;
mod retries;
mod watch;
