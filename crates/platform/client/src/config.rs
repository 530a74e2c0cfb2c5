//! Client configuration.

use std::ffi::OsString;
use std::time::Duration;

use quorate_tls::ClientTls;

use crate::auth::token::Token;
use crate::endpoint::Endpoint;
use crate::error::ConfigError;
use crate::retry::breaker::BreakerPolicy;
use crate::retry::policy::RetryPolicy;

const DEFAULT_ENDPOINT: &str = "127.0.0.1:7480";
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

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
/// config.hedge_after = Some(Duration::from_millis(500));
/// let client = Client::new(config)?;
/// # Ok::<(), quorate_client::ConfigError>(())
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClientConfig {
    /// Nodes of one cluster. Any node can serve any call; list several to survive a node failure.
    pub endpoints: Vec<Endpoint>,
    /// The id of the cluster, as 32 hex digits. Default: none, so any cluster is accepted.
    ///
    /// A node of another cluster, such as a restored copy, refuses each call with `not_ready`, and
    /// the client tries the next endpoint. [`Client::cluster`](crate::Client::cluster) has the id.
    pub cluster: Option<String>,
    /// The name of the cluster, such as `production`. Default: none, so any name is accepted.
    ///
    /// A node with another `cluster.name`, or with none, refuses each call with `wrong_cluster`
    /// before it has any effect. The client does not retry it.
    pub expect_cluster: Option<String>,
    /// The CA and optional client certificate. If set, endpoints without `http://` use TLS. When
    /// their files change, the client uses the new ones within a second. If not set, `https://`
    /// endpoints need a certificate that the [system trusts](ClientTls::system).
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
    /// Default: the cluster's election timeout, or 1 s until a node has announced it. Each 256 KiB
    /// of request body add 1 s.
    ///
    /// The first response wins, so a paused node costs this delay rather than `request_timeout`.
    pub hedge_after: Option<Duration>,
    /// Whether writes and batch lines without a request id get a random idempotency key, or a number
    /// in a session if there are thousands a second. Default: true.
    ///
    /// A write without an id does not share a request, and is neither hedged nor retried after an
    /// unknown outcome.
    pub generate_keys: bool,
    /// How many writes may wait for a [shared request](crate::Client#concurrent-calls). The same
    /// bound applies to reads, and to open waits. Default: 65,536.
    ///
    /// Beyond it, or beyond 64 MiB of such calls, a call fails immediately with the code
    /// `overloaded`, and is not applied.
    pub max_queued_calls: usize,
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
            cluster: None,
            expect_cluster: None,
            tls: None,
            token: None,
            connect_timeout: Duration::from_secs(2),
            request_timeout: Duration::from_secs(12),
            call_timeout: None,
            hedge_after: None,
            generate_keys: true,
            max_queued_calls: 65_536,
            idle_timeout: Duration::from_secs(20),
            max_idle_connections: 1024,
            max_response_bytes: 64 * 1024 * 1024,
            retry: RetryPolicy::default(),
            breaker: BreakerPolicy::default(),
        }
    }

    /// Reads the variables that the CLI reads. One that is empty counts as unset.
    ///
    /// | Variable | Meaning | Default |
    /// |---|---|---|
    /// | `QUORATE_ENDPOINTS` | Nodes, separated by commas | `127.0.0.1:7480` |
    /// | `QUORATE_TOKEN` | A bearer token | none |
    /// | `QUORATE_CERTS` | A directory with `ca.crt`, and optionally `tls.crt` and `tls.key` | the system's CAs, for `https://` |
    /// | `QUORATE_EXPECT_CLUSTER` | The [name of the cluster](Self::expect_cluster) | any |
    /// | `QUORATE_TIMEOUT` | How long a call [keeps trying](Self::with_retry_timeout), e.g. `500ms` | `30s` |
    ///
    /// # Errors
    ///
    /// Fails if a value is invalid, or the certificates cannot be read.
    pub fn from_env() -> Result<ClientConfig, ConfigError> {
        ClientConfig::from_variables(|name| std::env::var_os(name))
    }

    fn from_variables(
        variable: impl Fn(&str) -> Option<OsString>,
    ) -> Result<ClientConfig, ConfigError> {
        let value = |name| variable(name).filter(|value| !value.is_empty());
        let text = |name| value(name).map(|value| value.to_string_lossy().into_owned());
        let endpoints = text("QUORATE_ENDPOINTS").unwrap_or_else(|| DEFAULT_ENDPOINT.to_owned());
        let timeout = text("QUORATE_TIMEOUT").map(parse_timeout).transpose()?;
        let config = ClientConfig::new(Endpoint::parse_list(&endpoints)?);
        Ok(ClientConfig {
            expect_cluster: text("QUORATE_EXPECT_CLUSTER"),
            token: text("QUORATE_TOKEN").map(|token| Token::parse(&token)).transpose()?,
            tls: value("QUORATE_CERTS").map(|path| ClientTls::open(path.as_ref())).transpose()?,
            ..config.with_retry_timeout(timeout.unwrap_or(DEFAULT_TIMEOUT))
        })
    }

    /// Makes calls retry until `timeout` has passed, however many attempts that takes. Sets
    /// [`call_timeout`](Self::call_timeout), and removes the limit in [`retry`](Self::retry).
    #[must_use]
    pub fn with_retry_timeout(mut self, timeout: Duration) -> ClientConfig {
        self.retry.max_attempts = u32::MAX;
        self.with_call_timeout(timeout)
    }

    /// Sets [`cluster`](Self::cluster).
    #[must_use]
    pub fn with_cluster(mut self, id: impl Into<String>) -> ClientConfig {
        self.cluster = Some(id.into());
        self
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

/// A bare number means seconds.
fn parse_timeout(text: String) -> Result<Duration, ConfigError> {
    let seconds = text.parse().ok().map(Duration::from_secs);
    let timeout = seconds.or_else(|| humantime::parse_duration(&text).ok());
    timeout.filter(|timeout| !timeout.is_zero()).ok_or(ConfigError::InvalidTimeout(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(name: &str, value: &str) -> Result<ClientConfig, ConfigError> {
        ClientConfig::from_variables(|asked| (asked == name).then(|| value.into()))
    }

    #[test]
    fn variables_are_read_as_in_the_cli() {
        let default = with("QUORATE_ENDPOINTS", "").unwrap();
        assert_eq!(default.endpoints[0].authority(), DEFAULT_ENDPOINT);
        assert_eq!(default.call_timeout, Some(DEFAULT_TIMEOUT));
        assert_eq!(with("QUORATE_ENDPOINTS", "a, b:1").unwrap().endpoints.len(), 2);
        assert!(default.token.is_none() && with("QUORATE_TOKEN", "t").unwrap().token.is_some());
        assert_eq!(with("QUORATE_EXPECT_CLUSTER", "eu").unwrap().expect_cluster.unwrap(), "eu");
        for (text, ms) in [("2", 2_000), ("1m 500ms", 60_500)] {
            let timeout = with("QUORATE_TIMEOUT", text).unwrap().call_timeout;
            assert_eq!(timeout, Some(Duration::from_millis(ms)));
        }
        for text in ["0", "soon"] {
            assert!(matches!(with("QUORATE_TIMEOUT", text), Err(ConfigError::InvalidTimeout(_))));
        }
        assert!(matches!(with("QUORATE_CERTS", "missing"), Err(ConfigError::Tls(_))));
    }
}
