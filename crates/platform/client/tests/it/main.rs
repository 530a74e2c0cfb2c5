//! Integration tests of the client.

mod batch;
mod breaker;
mod calls;
mod endpoint;
mod fake;
mod guide;
mod in_process;
mod openapi;
mod requests;
mod sharing;
mod streams;
mod support;
mod test_cluster;
mod trace;
mod watch;
mod worker;
