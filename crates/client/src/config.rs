//! Client configuration.

use std::time::Duration;

use quorate_tls::ClientTls;

use crate::auth::token::Token;
use crate::endpoint::Endpoint;
use crate::retry::breaker::BreakerPolicy;
use crate::retry::policy::RetryPolicy;

/// Configuration for a [`Client`](crate::Client).
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use quorate_client::{Client, ClientConfig, Endpoint};
///
/// let endpoints = Endpoint::parse_list("node-1,node-2,node-3")?;
/// let mut config = ClientConfig::new(endpoints).with_call_timeout(Duration::from_secs(5));
/// config.hedge_after = Duration::from_millis(500);
/// let client = Client::new(config)?;
/// # Ok::<(), quorate_client::ConfigError>(())
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClientConfig {
    /// Nodes of one cluster. Any node can serve any call; list several to survive a node failure.
    pub endpoints: Vec<Endpoint>,
    /// The CA and optional client certificate. If set, endpoints without `http://` use TLS.
    pub tls: Option<ClientTls>,
    /// A bearer token; see [`Token::from_env`]. Every endpoint must then use TLS or be a loopback
    /// address.
    pub token: Option<Token>,
    /// The timeout for opening a connection. Default: 2 s.
    pub connect_timeout: Duration,
    /// The timeout of one attempt. Default: 12 s.
    ///
    /// Keep it above the node's proposal timeout, so that the client receives the node's own error,
    /// which says whether the proposal was accepted.
    pub request_timeout: Duration,
    /// The timeout of a call, including all retries. Default: none, so only `retry` limits a call.
    ///
    /// The remaining time is sent to the node, so that it can respond before the client gives up.
    pub call_timeout: Option<Duration>,
    /// How long an idempotent call may be silent before it is also sent to the next endpoint.
    /// Default: 1 s, plus 1 s per 256 KiB of request body.
    ///
    /// The first response wins, so a paused node costs this delay rather than `request_timeout`.
    pub hedge_after: Duration,
    /// Whether writes and batch lines without a request id get a random idempotency key. Default:
    /// true.
    ///
    /// A write without an id is neither hedged nor retried after an unknown outcome. Above 17,000
    /// writes per second the cluster cannot keep keys long enough (see "Retries" in
    /// `docs/http.md`); use a session or turn this off.
    pub generate_keys: bool,
    /// How long an idle connection is kept. Default: 20 s.
    ///
    /// Keep it below the node's idle timeout, so that no request is sent on a connection that the
    /// node is closing.
    pub idle_timeout: Duration,
    /// The maximum number of idle connections per endpoint. Default: 1,024.
    pub max_idle_connections: usize,
    /// The maximum size of a response body in bytes, except for backups and the change feed.
    /// Default: 64 MiB.
    pub max_response_bytes: usize,
    /// The number of attempts and the backoff between them.
    pub retry: RetryPolicy,
    /// When to stop sending calls to a failing endpoint.
    pub breaker: BreakerPolicy,
}

impl ClientConfig {
    /// Creates a configuration with default settings.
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

    /// Sets [`tls`](Self::tls).
    #[must_use]
    pub fn with_tls(mut self, tls: ClientTls) -> ClientConfig {
        self.tls = Some(tls);
        self
    }

    /// Sets [`token`](Self::token).
    #[must_use]
    pub fn with_token(mut self, token: Token) -> ClientConfig {
        self.token = Some(token);
        self
    }

    /// Sets [`call_timeout`](Self::call_timeout).
    #[must_use]
    pub fn with_call_timeout(mut self, call_timeout: Duration) -> ClientConfig {
        self.call_timeout = Some(call_timeout);
        self
    }

    /// Sets [`retry`](Self::retry).
    #[must_use]
    pub fn with_retry(mut self, retry: RetryPolicy) -> ClientConfig {
        self.retry = retry;
        self
    }
}
