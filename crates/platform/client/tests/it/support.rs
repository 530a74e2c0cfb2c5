//! Clients and canned responses for the tests.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_client::{Client, ClientConfig, Endpoint, RetryPolicy};

use crate::fake::{FakeServer, Step};

pub(crate) const COMMITTED: &str = r#"{"outcome":"committed","event":"start","from":"Init","to":"Running","revision":2,
    "version":1,"index":9,"term":1,"etag":"e-00000000000000ab-9.0"}"#;

pub(crate) const REJECTED: &str = r#"{"outcome":"rejected","code":"no_transition","detail":"no","state":"Init","allowed":["start"],
    "revision":1,"version":1,"index":9,"term":1}"#;

pub(crate) fn problem(code: &str, applied: &str) -> String {
    format!(r#"{{"code":"{code}","detail":"because","hint":"wait","applied":"{applied}"}}"#)
}

pub(crate) fn client(fakes: &[&FakeServer]) -> Client {
    client_of(&fakes.iter().map(|fake| fake.address).collect::<Vec<_>>())
}

pub(crate) fn client_of(addresses: &[SocketAddr]) -> Client {
    Client::new(config_of(addresses)).expect("endpoints are given")
}

/// Only ends tests that hang.
pub(crate) const DEADLINE: Duration = Duration::from_secs(180);

/// For tests in which the server stays silent; still long enough for real responses on a busy host.
pub(crate) const SHORT_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) fn config_of(addresses: &[SocketAddr]) -> ClientConfig {
    let endpoints =
        addresses.iter().map(|address| Endpoint::parse(&address.to_string()).expect("an address"));
    let retry =
        RetryPolicy::new().with_max_attempts(3).with_backoff(Duration::ZERO, Duration::ZERO);
    let mut config = ClientConfig::new(endpoints.collect()).with_retry(retry);
    config.request_timeout = DEADLINE;
    config.max_response_bytes = 1024;
    config.generate_keys = false;
    config
}

pub(crate) fn reply(status: u16, body: &str) -> Step {
    Step::Reply(status, body.to_owned())
}
