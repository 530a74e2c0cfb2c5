//! Protects the server from web pages that run in a browser inside the network.
//!
//! Any page may send *simple* requests to any address without a CORS preflight. With DNS rebinding
//! (the attacker's host name first resolves to the attacker's server, then to this one) it could
//! even read the responses.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

use axum::body::HttpBody;
use axum::extract::Request;
use axum::http::{Method, header};
use quorate_api::problem::ProblemCode;

use super::route::Route;
use crate::config::ServerConfig;
use crate::error::{ApiError, Result};
use crate::http;
use crate::http::request::media_type;

pub(super) fn check(hosts: &AllowedHosts, route: &Route, request: &Request) -> Result<()> {
    // Load balancers send probes with a host name of their own, such as the name of the backend.
    if !route.is_probe {
        hosts.check(request)?;
    }
    check_csrf(route, request)
}

/// Requires writes to have a property that a cross-origin request cannot have without a preflight.
fn check_csrf(route: &Route, request: &Request) -> Result<()> {
    let headers = request.headers();
    // DELETE always needs a preflight.
    if route.is_read || request.method() == Method::DELETE {
        return Ok(());
    }
    match media_type(headers).as_deref() {
        Some("application/json" | "application/toml" | "text/x-toml" | http::NDJSON) => {
            return Ok(());
        }
        // Generated clients send no Content-Type without a body. Browsers always send Origin.
        None if request.body().is_end_stream() && !headers.contains_key(header::ORIGIN) => {
            return Ok(());
        }
        _ => {}
    }
    Err(ApiError::new(
        ProblemCode::UnsupportedMediaType,
        media_type(headers).map_or("missing Content-Type".to_owned(), |sent| {
            format!("unsupported Content-Type {sent:?}")
        }),
        "send `Content-Type: application/json` (`application/toml` for a TOML definition, \
         `application/x-ndjson` for a batch)",
    ))
}

/// The host names under which this server may be addressed.
#[derive(Debug)]
pub(crate) struct AllowedHosts(BTreeSet<String>);

impl AllowedHosts {
    /// Collects `localhost` and all names in the settings.
    pub(crate) fn new(config: &ServerConfig) -> Self {
        let members = config.cluster.members.iter();
        let members =
            members.flat_map(|member| [Some(&member.peer), member.api.as_ref()]).flatten();
        let advertised = [&config.advertise.api, &config.advertise.peer].into_iter().flatten();
        let addresses =
            members.chain(advertised).chain([&config.listen.api]).chain(&config.listen.hosts);
        AllowedHosts(
            addresses.map(|address| host_of(address)).chain(["localhost".to_owned()]).collect(),
        )
    }

    /// Also allows `authority`, which is `host` or `host:port`.
    pub(crate) fn with(mut self, authority: &str) -> Self {
        self.0.insert(host_of(authority));
        self
    }

    /// IP addresses are safe because DNS rebinding needs a name. A request without a host does not
    /// come from a browser.
    fn check(&self, request: &Request) -> Result<()> {
        let headers = request.headers().get_all(header::HOST).iter();
        let headers = headers.map(|value| String::from_utf8_lossy(value.as_bytes()));
        let target = request.uri().authority().map(|authority| authority.as_str().into());
        for host in headers.chain(target).map(|authority| host_of(&authority)) {
            if !self.0.contains(&host) && !is_ip_address(&host) {
                return Err(ApiError::new(
                    ProblemCode::UnknownHost,
                    format!("this server does not serve the host {host:?}"),
                    "use an IP address or localhost, or add the name to listen.hosts (QUORATE_LISTEN__HOSTS)",
                ));
            }
        }
        Ok(())
    }
}

fn is_ip_address(host: &str) -> bool {
    match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => host.parse::<IpAddr>().is_ok(),
    }
}

/// Normalizes `host` or `host:port`: lower case, no port, no trailing dot.
fn host_of(authority: &str) -> String {
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        Some(_) | None => authority,
    };
    host.trim_end_matches('.').to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::{AllowedHosts, Request, ServerConfig};

    /// Regression test: any host was accepted, which allowed DNS rebinding.
    #[test]
    fn only_ip_addresses_and_configured_names_are_allowed() {
        let mut config = ServerConfig::default();
        config.listen.hosts = vec!["api.example.com".to_owned()];
        config.advertise.api = Some("Node-1.internal:7480".to_owned());
        let hosts = AllowedHosts::new(&config);
        let is_allowed = |uri: &str, host: &str| {
            hosts
                .check(&Request::get(uri).header("host", host).body(Body::empty()).unwrap())
                .is_ok()
        };
        for host in [
            "127.0.0.1:7480",
            "10.1.2.3",
            "[::1]:7480",
            "[::1]",
            "localhost:1",
            "LOCALHOST.",
            "api.example.com",
            "node-1.internal:80",
        ] {
            assert!(is_allowed("/", host), "{host}");
        }
        for host in [
            "evil.example",
            "localhost.evil.example",
            "127.0.0.1.evil.example",
            "api.example.com.evil:7480",
            "",
            "0x7f.1",
            "a@localhost",
        ] {
            assert!(!is_allowed("/", host), "{host}");
        }
        assert!(!is_allowed("http://evil.example/", "localhost"));
    }
}
