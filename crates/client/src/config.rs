//! The settings of a client: endpoints, timeouts, retries.

use std::time::Duration;

use quorate_tls::ClientTls;

use crate::auth::token::Token;
use crate::endpoint::Endpoint;
use crate::retry::breaker::BreakerPolicy;
use crate::retry::policy::RetryPolicy;

/// The settings of a client.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// Nodes of one cluster. Every node can answer every call. With several endpoints the client works while a node is down.
    pub endpoints: Vec<Endpoint>,
    /// The certificates of this client. With them, endpoints without `http://` use TLS.
    pub tls: Option<ClientTls>,
    /// The token of this client; see [`Token::from_env`]. All endpoints must use TLS or be on this machine.
    pub token: Option<Token>,
    /// The time limit for a new connection.
    pub connect_timeout: Duration,
    /// The timeout of one attempt. It should exceed the node's proposal timeout, so that the client still receives the node's error answer, which
    /// says whether the proposal was accepted.
    pub request_timeout: Duration,
    /// The total timeout of a call, including all retries. `None`: only `retry` limits the call.
    /// The client sends the remaining time to the node, so that the node can answer before the client gives up.
    pub call_timeout: Option<Duration>,
    /// If no response data has arrived for this time and the call may be repeated, the client also sends it to the next endpoint, and takes the
    /// first response. The earlier attempt stays open. So a paused node delays a call by this time and not by `request_timeout`.
    /// A large request gets one more second for each 256 KiB that the node must receive before it can respond.
    pub hedge_after: Duration,
    /// Whether the client gives a random idempotency key to each write and batch line that has no request id. Without an id, a write is neither
    /// retried after a timeout nor hedged. Above 17,000 writes a second the cluster cannot keep the keys long enough (`docs/http.md`, Retries):
    /// use a session, or turn this off.
    pub generate_keys: bool,
    /// The client does not reuse a connection that was idle for this long.
    /// Keep it below the node's idle timeout, so that no request is sent on a connection that the node is just closing.
    pub idle_timeout: Duration,
    /// The maximum number of idle connections for each endpoint.
    pub max_idle_connections: usize,
    /// The maximum size of an answer, in bytes.
    pub max_response_bytes: usize,
    /// The number of retries and the delays between them.
    pub retry: RetryPolicy,
    /// The circuit breakers of the endpoints.
    pub breaker: BreakerPolicy,
}

impl ClientConfig {
    /// Creates a client configuration with the given `endpoints` and the defaults for all other settings.
    pub fn new(endpoints: Vec<Endpoint>) -> ClientConfig {
        ClientConfig {
            endpoints,
            tls: None,
            token: None,
            connect_timeout: Duration::from_secs(2),
            request_timeout: Duration::from_secs(12),
            call_timeout: None,
            hedge_after: Duration::from_secs(1),
            generate_keys: true,
            idle_timeout: Duration::from_secs(20),
            max_idle_connections: 1024,
            max_response_bytes: 64 * 1024 * 1024,
            retry: RetryPolicy::default(),
            breaker: BreakerPolicy::default(),
        }
    }
}
