//! Node addresses.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use tokio::io::DuplexStream;
use tokio::sync::mpsc;

use crate::error::ConfigError;
use crate::http::InProcess;

/// The address of one node: `http://HOST:PORT` or `https://HOST:PORT`. A server in this process
/// also has an endpoint, which `quorate-server` provides.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Endpoint {
    /// `HOST:PORT`
    authority: String,
    /// Whether to use TLS. `None` if the address has no scheme: then TLS is used if the client has
    /// certificates.
    encrypted: Option<bool>,
    pub(crate) in_process: Option<InProcess>,
}

impl Endpoint {
    /// Parses `[http[s]://]HOST[:PORT]`. Without a scheme, the port defaults to 7480, and the
    /// client uses TLS if it has certificates. With one, it defaults to 80 or 443, as in any URL.
    ///
    /// # Errors
    ///
    /// Fails on any other scheme, an invalid port, or a path, query or user name.
    pub fn parse(text: &str) -> Result<Endpoint, ConfigError> {
        // What precedes `@` may be a password, which must not reach a log.
        if let Some((_, host)) = text.rsplit_once('@') {
            return Err(ConfigError::InvalidEndpoint {
                endpoint: format!("***@{host}"),
                reason: format!("unexpected `@{host}`; an endpoint has no user name or password"),
            });
        }
        let invalid = |reason: &str| ConfigError::InvalidEndpoint {
            endpoint: text.to_owned(),
            reason: reason.to_owned(),
        };
        let (rest, encrypted) = match (text.strip_prefix("http://"), text.strip_prefix("https://"))
        {
            (Some(rest), _) => (rest, Some(false)),
            (None, Some(rest)) => (rest, Some(true)),
            (None, None) => (text, None),
        };
        let rest = rest.trim_end_matches('/');
        if rest.is_empty() {
            return Err(invalid("the host is missing"));
        }
        if rest.contains("://") {
            return Err(invalid("only http:// and https:// are supported"));
        }
        if let Some(at) = rest.find(['/', '?', '#', ' ']) {
            return Err(invalid(&format!("unexpected `{}` after the address", &rest[at..])));
        }
        let default_port = match encrypted {
            Some(true) => 443,
            Some(false) => 80,
            None => 7480,
        };
        let with_port = match rest.rfind(':') {
            Some(colon) if !rest.ends_with(']') => {
                let port = &rest[colon + 1..];
                port.parse::<u16>().map_err(|_| invalid(&format!("invalid port `{port}`")))?;
                rest.to_owned()
            }
            Some(_) | None => format!("{rest}:{default_port}"),
        };
        let uri = format!("http://{with_port}/").parse::<hyper::Uri>();
        uri.map_err(|error| invalid(&error.to_string()))?;
        Ok(Endpoint { authority: with_port, encrypted, in_process: None })
    }

    /// For `quorate-server`: the endpoint of a node in this process, which receives its connections
    /// from `connections`, and closes that channel when it stops.
    #[doc(hidden)]
    pub fn in_process(node: u64, connections: mpsc::Sender<DuplexStream>) -> Endpoint {
        Endpoint {
            authority: format!("embedded-node-{node}"),
            encrypted: Some(false),
            in_process: Some(InProcess(connections)),
        }
    }

    /// Whether this is a server in this process that has stopped.
    pub(crate) fn has_stopped(&self) -> bool {
        self.in_process.as_ref().is_some_and(|server| server.0.is_closed())
    }

    /// Parses a comma-separated list of endpoints.
    ///
    /// # Errors
    ///
    /// Fails if an endpoint is invalid or the list is empty.
    pub fn parse_list(text: &str) -> Result<Vec<Endpoint>, ConfigError> {
        let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
        let endpoints = parts.map(Endpoint::parse).collect::<Result<Vec<_>, _>>()?;
        if endpoints.is_empty() {
            return Err(ConfigError::NoEndpoints);
        }
        Ok(endpoints)
    }

    /// Returns `HOST:PORT`.
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// The address as a URL. If the endpoint was given without a scheme, `has_certificates` selects
    /// `https`.
    pub(crate) fn url(&self, has_certificates: bool) -> String {
        let scheme = if self.encrypted.unwrap_or(has_certificates) { "https" } else { "http" };
        format!("{scheme}://{}", self.authority)
    }

    /// Whether requests to this endpoint would cross the network unencrypted: no TLS, and no
    /// loopback address. `has_certificates` says whether the client has any.
    pub fn is_insecure(&self, has_certificates: bool) -> bool {
        let host =
            self.authority.rsplit_once(':').map_or(self.authority.as_str(), |(host, _)| host);
        let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
        let is_loopback = host == "localhost" || address.is_ok_and(|address| address.is_loopback());
        self.in_process.is_none() && !is_loopback && !self.encrypted.unwrap_or(has_certificates)
    }

    /// Whether the endpoint was given with `https://`.
    pub(crate) fn is_https(&self) -> bool {
        self.encrypted == Some(true)
    }
}

impl FromStr for Endpoint {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<Endpoint, ConfigError> {
        Endpoint::parse(text)
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url(false))
    }
}
