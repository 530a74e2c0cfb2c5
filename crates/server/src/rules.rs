//! Node-local data for admitting requests: the configured operators (used by `access.rs`) and the allowed host names (used by `admission.rs`).

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::AtomicU64;
use std::time::Instant;

use axum_core::extract::Request;
use hyper::http::header;
use quorate_api::problem::ProblemCode;
use tokio::sync::Semaphore;

use crate::audit::Audit;
use crate::config::ServerConfig;
use crate::problem::Failure;

/// The node-local data for authorizing requests, in addition to the replicated table of principals.
#[derive(Debug)]
pub(crate) struct Rules {
    /// The client certificates that are always operators.
    pub(crate) operators: Vec<String>,
    pub(crate) audit: Audit,
    pub(crate) started: Instant,
    /// When this node last confirmed that its table of principals is current, in milliseconds since the node's start. 0: never.
    pub(crate) confirmed_ms: AtomicU64,
    /// Limits concurrent reads of the table of principals. They precede authentication, so strangers could otherwise use up the node's reads.
    pub(crate) lookups: Semaphore,
}

impl Rules {
    pub(crate) fn new(operators: Vec<String>) -> Rules {
        let (audit, confirmed_ms) = (Audit::default(), AtomicU64::new(0));
        Rules {
            operators,
            audit,
            started: Instant::now(),
            confirmed_ms,
            lookups: Semaphore::new(MAX_LOOKUPS),
        }
    }
}

/// The host names of this server.
#[derive(Debug)]
pub(crate) struct Hosts(BTreeSet<String>);

impl Hosts {
    /// All names in the settings: the listen addresses, the advertised addresses, the members, and `listen.hosts`.
    pub(crate) fn of(config: &ServerConfig) -> Hosts {
        let members = config.cluster.members.iter();
        let members = members.flat_map(|member| [Some(&member.peer), member.api.as_ref()]).flatten();
        let advertised = [&config.advertise.api, &config.advertise.peer].into_iter().flatten();
        let all = members.chain(advertised).chain([&config.listen.api]).chain(&config.listen.hosts);
        Hosts(all.map(|address| host(address)).chain(["localhost".to_owned()]).collect())
    }

    /// Refuses unknown host names. IP addresses are safe, because DNS rebinding needs a name. A request without a host does not come from a browser.
    pub(crate) fn check(&self, request: &Request) -> Result<(), Failure> {
        let named = request.headers().get_all(header::HOST).iter();
        let named = named.map(|value| String::from_utf8_lossy(value.as_bytes()));
        let target = request.uri().authority().map(|authority| authority.as_str().into());
        for authority in named.chain(target) {
            let name = host(&authority);
            let is_address = name.parse::<IpAddr>().is_ok()
                || name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).is_some_and(is_ipv6);
            if !is_address && !self.0.contains(&name) {
                return Err(Failure::new(
                    ProblemCode::UnknownHost,
                    format!("the request is for the host {name:?}, and this server does not have that name"),
                    "use an IP address or localhost, or add the name to listen.hosts in the settings of the node (QUORATE_LISTEN__HOSTS)",
                ));
            }
        }
        Ok(())
    }
}

fn is_ipv6(text: &str) -> bool {
    text.parse::<Ipv6Addr>().is_ok()
}

/// The host of `host:port` or `host`, in lower case and without the dot at the end of a full name.
fn host(authority: &str) -> String {
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        Some(_) | None => authority,
    };
    host.trim_end_matches('.').to_ascii_lowercase()
}

/// An eighth of the reads that a node accepts.
const MAX_LOOKUPS: usize = 4_096;

#[cfg(test)]
mod tests {
    use axum_core::body::Body;
    use axum_core::extract::Request;

    use super::Hosts;
    use crate::config::ServerConfig;

    /// Regression test: any `Host` was accepted, so a web page could read and change a cluster by DNS rebinding (Q16).
    #[test]
    fn only_addresses_and_names_from_the_settings_are_hosts_of_this_server() {
        let mut config = ServerConfig::default();
        config.listen.hosts = vec!["api.example.com".to_owned()];
        config.advertise.api = Some("Node-1.internal:7480".to_owned());
        let hosts = Hosts::of(&config);
        let check = |host: &str| {
            let request = Request::get("/").header("host", host).body(Body::empty());
            hosts.check(&request.expect("it is a request")).is_ok()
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
            assert!(check(host), "{host}");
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
            assert!(!check(host), "{host}");
        }
        let other_target =
            Request::get("http://evil.example/").header("host", "localhost").body(Body::empty());
        assert!(hosts.check(&other_target.expect("it is a request")).is_err());
    }
}
