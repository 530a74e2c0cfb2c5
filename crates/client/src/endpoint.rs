//! The endpoints of a cluster, and the choice of the next one: first the preferred endpoint if there is one, then the others in turn. An endpoint that failed gets no calls while its circuit breaker is open.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use crate::error::ConfigError;
use crate::retry::breaker::{Breaker, BreakerPolicy};

/// The address of one node: `http://HOST:PORT` or `https://HOST:PORT`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Endpoint {
    /// The node's address without the scheme, in the form `HOST:PORT`.
    authority: String,
    /// Whether to use TLS. `None` if the address has no scheme: then TLS is used if the client has certificates.
    encrypted: Option<bool>,
}

impl Endpoint {
    /// Reads `http://HOST:PORT`, `https://HOST:PORT`, `HOST:PORT` or `HOST` (port 7480).
    ///
    /// # Errors
    /// If the text has another form.
    pub fn parse(text: &str) -> Result<Endpoint, ConfigError> {
        let wrong = |reason: &str| ConfigError { endpoint: text.to_owned(), reason: reason.to_owned() };
        let (rest, encrypted) = match (text.strip_prefix("http://"), text.strip_prefix("https://")) {
            (Some(rest), _) => (rest, Some(false)),
            (None, Some(rest)) => (rest, Some(true)),
            (None, None) => (text, None),
        };
        let rest = rest.trim_end_matches('/');
        if rest.is_empty() {
            return Err(wrong("the host is missing"));
        }
        if rest.contains("://") {
            return Err(wrong("only http:// and https:// are known"));
        }
        if let Some(at) = rest.find(['/', '?', '#', '@', ' ']) {
            return Err(wrong(&format!("`{}` is not part of an address", &rest[at..])));
        }
        let with_port = match rest.rfind(':') {
            Some(colon) if !rest.ends_with(']') => {
                let port = &rest[colon + 1..];
                port.parse::<u16>().map_err(|_| wrong(&format!("`{port}` is not a port (0 to 65535)")))?;
                rest.to_owned()
            }
            Some(_) | None => format!("{rest}:7480"),
        };
        let uri = format!("http://{with_port}/").parse::<hyper::Uri>();
        uri.map_err(|error| wrong(&error.to_string()))?;
        Ok(Endpoint { authority: with_port, encrypted })
    }

    /// Parses a comma-separated list of endpoints.
    ///
    /// # Errors
    /// If an endpoint is invalid, or the list is empty.
    pub fn parse_list(text: &str) -> Result<Vec<Endpoint>, ConfigError> {
        let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
        let endpoints = parts.map(Endpoint::parse).collect::<Result<Vec<_>, _>>()?;
        if endpoints.is_empty() {
            let reason = "the list of endpoints is empty".to_owned();
            return Err(ConfigError { endpoint: text.to_owned(), reason });
        }
        Ok(endpoints)
    }

    /// Returns the node's address without the scheme, in the form `HOST:PORT`.
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// The address as a URL. If the endpoint was given without a scheme, `has_certificates` selects `https`.
    pub(crate) fn url(&self, has_certificates: bool) -> String {
        let scheme = if self.encrypted.unwrap_or(has_certificates) { "https" } else { "http" };
        format!("{scheme}://{}", self.authority)
    }

    /// Whether requests to this endpoint would cross the network unencrypted: no TLS, and no loopback address.
    pub(crate) fn is_open(&self, has_certificates: bool) -> bool {
        let host = self.authority.rsplit_once(':').map_or(self.authority.as_str(), |(host, _)| host);
        let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
        let is_here = host == "localhost" || address.is_ok_and(|address| address.is_loopback());
        !is_here && !self.encrypted.unwrap_or(has_certificates)
    }

    /// Whether the endpoint was given with `https://`.
    pub(crate) fn needs_certificates(&self) -> bool {
        self.encrypted == Some(true)
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url(false))
    }
}

/// The endpoints of a cluster with their circuit breakers.
#[derive(Debug)]
pub struct Endpoints {
    all: Vec<(Endpoint, Breaker)>,
    /// The endpoint that gets the next call, as an index into `all`.
    preferred: Option<usize>,
    /// The position of the next endpoint in round-robin order.
    next: usize,
    /// For each endpoint, the time until which it is the last choice because it failed to respond.
    avoided_until: Vec<Duration>,
}

/// How long an endpoint is the last choice after it failed to respond. Each call that tries a paused node first loses a hedging delay.
const AVOID_TIME: Duration = Duration::from_secs(5);

impl Endpoints {
    /// Creates the list of endpoints. Initially all circuit breakers are closed, and no endpoint is preferred.
    ///
    /// # Errors
    /// Fails if `endpoints` is empty.
    pub fn new(endpoints: Vec<Endpoint>, policy: &BreakerPolicy) -> Result<Endpoints, ConfigError> {
        if endpoints.is_empty() {
            let reason = "at least one endpoint is needed".to_owned();
            return Err(ConfigError { endpoint: String::new(), reason });
        }
        let avoided_until = vec![Duration::ZERO; endpoints.len()];
        let all = endpoints.into_iter().map(|endpoint| (endpoint, Breaker::new(policy.clone()))).collect();
        Ok(Endpoints { all, preferred: None, next: 0, avoided_until })
    }

    /// The number of endpoints.
    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// Whether the list of endpoints is empty. Always false, because `new` requires at least one endpoint.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns the endpoint at index `position` in the list of endpoints.
    pub fn get(&self, position: usize) -> &Endpoint {
        &self.all[position].0
    }

    /// All endpoints except `authority` (`HOST:PORT`), with their positions.
    pub fn others(&self, authority: &str) -> Vec<(usize, Endpoint)> {
        let all = self.all.iter().map(|(endpoint, _)| endpoint.clone()).enumerate();
        all.filter(|(_, endpoint)| endpoint.authority != authority).collect()
    }

    /// The addresses of all endpoints, separated by commas, for messages to the user.
    pub fn list(&self) -> String {
        let names = self.all.iter().map(|(endpoint, _)| endpoint.authority.as_str());
        names.collect::<Vec<_>>().join(", ")
    }

    /// Chooses the endpoint for a call at `now`: the preferred one, or the next one in turn. Endpoints in `tried` and
    /// endpoints with an open circuit breaker are skipped, and those that failed recently come last. `None` if no endpoint is left.
    pub fn choose(&mut self, now: Duration, tried: &[bool]) -> Option<usize> {
        let open = |position: usize, all: &[(Endpoint, Breaker)]| {
            !tried.get(position).copied().unwrap_or(false) && all[position].1.admits(now)
        };
        let in_turn = (0..self.all.len()).map(|step| (self.next + step) % self.all.len());
        let candidates =
            self.preferred.into_iter().chain(in_turn).filter(|position| open(*position, &self.all));
        let chosen = candidates.min_by_key(|position| now < self.avoided_until[*position])?;
        if self.preferred != Some(chosen) {
            self.next = (chosen + 1) % self.all.len();
        }
        self.all[chosen].1.enter(now).then_some(chosen)
    }

    /// Records that the endpoint at `position` answered, even if with an error. This closes its circuit breaker.
    pub fn on_response(&mut self, position: usize) {
        self.all[position].1.on_success();
        self.avoided_until[position] = Duration::ZERO;
    }

    /// Records a connection failure or a timeout of the endpoint at `position`. That endpoint is no longer the first choice for calls.
    pub fn on_failure(&mut self, position: usize, now: Duration) {
        self.all[position].1.on_failure(now);
        self.avoided_until[position] = now + AVOID_TIME;
        if self.preferred == Some(position) {
            self.preferred = None;
        }
    }

    /// Sends the next calls to this endpoint (`HOST:PORT`) if it is in the list, until it fails or refuses a call.
    pub fn prefer(&mut self, authority: &str) {
        self.preferred = self.all.iter().position(|(endpoint, _)| endpoint.authority == authority);
    }

    /// Sends the next calls to the endpoint at this position, until it fails or refuses a call.
    pub fn prefer_at(&mut self, position: usize) {
        self.preferred = Some(position);
    }

    /// Records that the node at `position` cannot serve calls now, or is not the leader. Its endpoint is no longer the first choice for calls.
    pub fn on_refusal(&mut self, position: usize) {
        if self.preferred == Some(position) {
            self.preferred = None;
        }
    }
}
