//! Checks that types cannot express. They also cover settings that were built in code.

use std::fmt;
use std::net::ToSocketAddrs;
use std::time::Duration;

use quorate_api::access::check_principal;
use quorate_api::cluster::check_cluster_name;
use tracing_subscriber::filter::Targets;

use super::identity::host_and_port;
use super::reference::closest;
use super::{BackupSettings, ConfigError, InvalidSetting, Location, ServerConfig, oidc};
use crate::outbound::parse_http_url;

#[derive(Default)]
struct Errors(Vec<InvalidSetting>);

impl Errors {
    fn require(&mut self, holds: bool, key: &str, message: impl fmt::Display) {
        self.check(key, if holds { Ok(()) } else { Err(message) });
    }

    fn check<T>(&mut self, key: &str, result: Result<T, impl fmt::Display>) {
        self.0.extend(result.err().map(|message| InvalidSetting::new(key, message)));
    }
}

impl ServerConfig {
    /// Checks that every value is in range and that the settings are consistent with each other.
    ///
    /// # Errors
    /// Returns every problem found.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let mut errors = Errors::default();
        errors.require(self.node.id != 0, "node.id", ZERO_ID);
        errors.require(is_in_range(self.node.id), "node.id", ID_TOO_LARGE);
        for (key, is_empty) in [
            ("node.data_dir", self.node.data_dir.as_os_str().is_empty()),
            ("cluster.token", self.cluster.token.is_empty()),
        ] {
            errors.require(!is_empty, key, "must not be empty");
        }
        for name in &self.node.skip {
            errors.check("node.skip", name.parse::<quorate::error::SkippedEntry>());
        }
        if let Some(name) = &self.cluster.name {
            errors.check("cluster.name", check_cluster_name(name));
        }
        for address in &self.cluster.join {
            errors.check("cluster.join", host_and_port(address));
        }
        self.validate_members(&mut errors);
        self.validate_addresses(&mut errors);
        self.validate_access(&mut errors);
        self.validate_oidc(&mut errors);
        self.validate_limits(&mut errors);
        self.validate_backup(&mut errors);
        errors.check("log.level", parse_log_filter(&self.log.level));
        if let Some(endpoint) = &self.traces.endpoint {
            let url = parse_http_url(endpoint).map_err(|reason| format!("invalid URL: {reason}"));
            errors.check("traces.endpoint", url);
        }
        ConfigError::unless_empty(errors.0)
    }

    fn validate_members(&self, errors: &mut Errors) {
        const KEY: &str = "cluster.members";
        let members = &self.cluster.members;
        if members.is_empty() {
            return;
        }
        errors.require(
            self.cluster.join.is_empty(),
            "cluster.join",
            "a joining node learns the members from the cluster; remove cluster.members",
        );
        for (position, member) in members.iter().enumerate() {
            let id = member.id;
            let peer = &member.peer;
            let earlier = &members[..position];
            errors.require(id != 0, KEY, ZERO_ID);
            errors.require(is_in_range(id), KEY, ID_TOO_LARGE);
            errors.require(
                earlier.iter().all(|m| m.id != id),
                KEY,
                format!("node {id} is listed twice"),
            );
            errors.require(
                earlier.iter().all(|m| m.peer != *peer),
                KEY,
                format!("{peer} is the peer address of two members"),
            );
        }
        let ids = members.iter().map(|member| member.id.to_string()).collect::<Vec<_>>().join(", ");
        let id = self.node.id;
        errors.require(
            self.own_member().is_some(),
            "node.id",
            format!(
                "this node ({id}) is not among cluster.members ({ids}); correct node.id or add the member"
            ),
        );
    }

    fn validate_addresses(&self, errors: &mut Errors) {
        let member = self.own_member();
        for (key, address, is_listed) in [
            (
                "advertise.api",
                &self.advertise.api,
                member.is_some_and(|member| member.api.is_some()),
            ),
            ("advertise.peer", &self.advertise.peer, member.is_some()),
        ] {
            let Some(address) = address else { continue };
            errors.require(
                !is_listed,
                key,
                "cluster.members already has this node's address; set only one of the two",
            );
            errors.check(key, host_and_port(address));
        }
        if self.listen.has_api() {
            errors.check("listen.api", self.check_listen_address(&self.listen.api));
        } else {
            errors.require(
                self.advertise.api.is_none() && member.is_none_or(|member| member.api.is_none()),
                "listen.api",
                "is off, so remove this node's client address from advertise.api and cluster.members",
            );
        }
        errors.check("listen.peer", self.check_listen_address(&self.listen.peer));
    }

    fn check_listen_address(&self, address: &str) -> Result<(), String> {
        let mut resolved = address.to_socket_addrs().map_err(|error| {
            format!("cannot listen on {address:?} ({error}); expected host:port")
        })?;
        if self.tls.certs.is_some()
            || self.listen.insecure
            || resolved.all(|a| a.ip().is_loopback())
        {
            return Ok(());
        }
        Err(format!(
            "other hosts can reach {address}, but TLS is off. Create certificates with `quorate cert` and pass \
             them with --certs DIR (tls.certs). On a trusted network, you can use --insecure (listen.insecure) instead"
        ))
    }

    fn validate_access(&self, errors: &mut Errors) {
        errors.require(
            self.access.operators.is_empty() || self.tls.certs.is_some(),
            "access.operators",
            "requires tls.certs; without TLS, anyone can change the cluster",
        );
        for name in &self.access.operators {
            errors.check("access.operators", check_principal(name));
        }
    }

    fn validate_oidc(&self, errors: &mut Errors) {
        let settings = &self.oidc;
        let Some(issuer) = &settings.issuer else {
            let message = "must be set to use the other oidc settings; set it, or remove them";
            return errors.require(
                *settings == super::OidcSettings::default(),
                "oidc.issuer",
                message,
            );
        };
        errors.check("oidc.issuer", oidc::check_issuer(issuer));
        errors.require(
            self.tls.certs.is_some(),
            "oidc.issuer",
            "requires tls.certs; without TLS, anyone can change the cluster",
        );
        errors.require(!settings.client_id.is_empty(), "oidc.client_id", "must be set");
        let has_openid = settings.scopes.iter().any(|scope| scope == "openid");
        errors.require(has_openid, "oidc.scopes", "must include `openid`");
        errors.require(
            !settings.roles.is_empty(),
            "oidc.roles",
            "must give a role to some group, as in `engineers=reader`",
        );
        let parameters = oidc::parse_parameters(&settings.authorization_parameters);
        errors.check("oidc.authorization_parameters", parameters);
        errors.check("oidc.roles", check_ldap_names(&settings.roles));
        for mapping in &settings.roles {
            errors.check("oidc.roles", oidc::parse_role(mapping));
        }
    }

    fn validate_backup(&self, errors: &mut Errors) {
        let BackupSettings { url, interval, base_interval, check_interval, .. } = &self.backup;
        errors.check("backup.url", url.as_deref().map(Location::parse).transpose());
        errors.require(
            (Duration::from_millis(100)..=Duration::from_secs(3_600)).contains(interval),
            "backup.interval",
            "must be between 100ms and 1h",
        );
        errors.require(
            base_interval >= interval,
            "backup.base_interval",
            "must be at least backup.interval",
        );
        errors.require(
            (Duration::from_millis(100)..=Duration::from_secs(3_600)).contains(check_interval),
            "backup.check_interval",
            "must be between 100ms and 1h",
        );
    }

    fn validate_limits(&self, errors: &mut Errors) {
        let limits = &self.limits;
        for (key, is_zero) in [
            ("limits.max_connections", limits.max_connections == 0),
            ("limits.max_streams", limits.max_streams == 0),
            ("limits.max_requests", limits.max_requests == 0),
            ("limits.max_waiting_requests", limits.max_waiting_requests == 0),
        ] {
            errors.require(!is_zero, key, "must be at least 1");
        }
        errors.require(
            limits.largest_body_fits(),
            "limits.max_body_bytes",
            "above 64MiB, it needs a limits.memory that is 16 times as large",
        );
        if let Err(error) = self.node_config().validate() {
            // The library names its own fields. Use the keys of the file where they differ.
            let names = ["election", "proposal", "read"];
            let message = names.iter().fold(error.to_string(), |message, name| {
                message.replace(&format!("{name}_timeout"), &format!("timeouts.{name}"))
            });
            errors.0.push(InvalidSetting::other(message));
        }
    }
}

/// Refuses the pieces of an LDAP name, such as `ou=groups` followed by `dc=com=operator`. YAML and
/// `helm --set` split an unquoted name at its commas, and each piece would be a valid mapping.
fn check_ldap_names(roles: &[String]) -> Result<(), String> {
    // The attribute types of RFC 4514, section 3.
    const TYPES: [&str; 9] = ["cn", "l", "st", "o", "ou", "c", "street", "dc", "uid"];
    let is_piece = |text: &str, equals_signs: usize| {
        let name = text.split('=').next().unwrap_or_default().trim().to_ascii_lowercase();
        TYPES.contains(&name.as_str()) && text.matches('=').count() == equals_signs
    };
    for (first, second) in roles.iter().zip(roles.iter().skip(1)) {
        if is_piece(first, 1) && is_piece(second, 2) {
            return Err(format!(
                "{first:?} and {second:?} look like an LDAP name that was split at its commas; put \
                 the whole GROUP=ROLE in quotes. If they really are two groups, swap them"
            ));
        }
    }
    Ok(())
}

/// 0 is accepted here, because it has a message of its own.
fn is_in_range(id: u64) -> bool {
    id == 0 || quorate::NodeId::checked(id).is_some()
}

const ID_TOO_LARGE: &str = "a node id must be at most 2^53";
const ZERO_ID: &str = "0 is not a valid node id; ids start at 1";

/// Parses a comma-separated list of `LEVEL` or `TARGET=LEVEL`.
///
/// `Targets` would also accept a bare target, but that is more likely a misspelled level.
pub(crate) fn parse_log_filter(filter: &str) -> Result<Targets, String> {
    const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
    let directives: Vec<&str> = filter.split(',').map(str::trim).collect();
    for directive in &directives {
        let level = directive.rsplit('=').next().unwrap_or_default().to_ascii_lowercase();
        if !LEVELS.contains(&level.as_str()) {
            let hint =
                closest(&level, LEVELS).map(|similar| format!("; did you mean `{similar}`?"));
            return Err(format!(
                "invalid level `{level}`; expected {}, or a filter such as quorate=debug,info{}",
                LEVELS.join(", "),
                hint.unwrap_or_default()
            ));
        }
    }
    directives.join(",").parse().map_err(|error| format!("invalid filter `{filter}`: {error}"))
}
