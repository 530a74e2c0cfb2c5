//! Integration tests of the client.

mod batch;
mod breaker;
mod calls;
mod endpoint;
mod fake;
mod support;
mod watch;
