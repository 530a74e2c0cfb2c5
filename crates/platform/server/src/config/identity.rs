//! The node's identity: its id, its certificates, and the addresses it advertises.

use std::net::{IpAddr, SocketAddr};

use quorate::internal::NodeIdentity;
use quorate_tls::{Holder, Tls};

use super::{ConfigError, MemberSettings, Origin, ServerConfig};

impl ServerConfig {
    /// Returns the address that other nodes should connect to, given the address that the peer
    /// listener is `bound` to. Returns `None` if `bound` is a wildcard and `advertise.peer` is
    /// unset.
    pub(crate) fn advertised_peer(&self, bound: SocketAddr) -> Option<String> {
        // A host name in `listen.peer` is advertised unresolved, because its IP address may change.
        let is_name = self.listen.peer.parse::<SocketAddr>().is_err();
        let name = host_and_port(&self.listen.peer)
            .ok()
            .filter(|_| is_name)
            .map(|(host, _)| format!("{host}:0"));
        advertised(self.advertise.peer.as_deref().or(name.as_deref()), bound)
    }

    /// Like [`advertised_peer`](Self::advertised_peer), for clients.
    pub(crate) fn advertised_api(&self, bound: SocketAddr) -> Option<String> {
        let listed = self.own_member().and_then(|member| member.api.clone());
        listed.or_else(|| advertised(self.advertise.api.as_deref(), bound))
    }

    /// Returns `node.id`, unless it was left for the data directory or the cluster to decide.
    pub(crate) fn given_id(&self) -> Option<u64> {
        let is_set = self.origins.contains_key("node.id") || self.node.id != 1;
        (is_set || !self.cluster.members.is_empty()).then_some(self.node.id)
    }

    /// Returns the id that the node will have, or `None` if it is about to receive one by joining.
    pub fn node_id(&self) -> Option<u64> {
        let stored = || NodeIdentity::read(&self.node.data_dir).ok()?.map(|it| it.node.get());
        self.given_id().or_else(stored).or(self.cluster.join.is_empty().then_some(self.node.id))
    }

    /// Reads the certificates in `tls.certs`, if set.
    pub(crate) fn load_tls(&self) -> Result<Option<Tls>, ConfigError> {
        self.tls
            .certs
            .as_deref()
            .map(Tls::open)
            .transpose()
            .map_err(|error| ConfigError::new("tls.certs", error))
    }

    pub(super) fn own_member(&self) -> Option<&MemberSettings> {
        self.cluster.members.iter().find(|member| member.id == self.node.id)
    }

    pub(super) fn default_id_from_certificate(&mut self) -> Result<(), ConfigError> {
        let Some(tls) = self.load_tls()? else { return Ok(()) };
        if let Holder::Node(id) = tls.name().holder
            && self.set_origin_if_unset("node.id", Origin::Certificate)
        {
            self.node.id = id;
        }
        tls.check_node(self.node.id).map_err(|error| ConfigError::new("tls.certs", error))
    }

    pub(super) fn default_listen_from_members(&mut self) {
        let Some(member) = self.own_member().cloned() else { return };
        if self.set_origin_if_unset("listen.peer", Origin::OwnMember) {
            self.listen.peer = member.peer;
        }
        if let Some(api) = member.api
            && self.set_origin_if_unset("listen.api", Origin::OwnMember)
        {
            self.listen.api = api;
        }
    }

    /// Returns whether `key` was still at its default.
    fn set_origin_if_unset(&mut self, key: &str, origin: Origin) -> bool {
        let is_unset = !self.origins.contains_key(key);
        self.origins.entry(key.to_owned()).or_insert(origin);
        is_unset
    }
}

/// Splits an advertised address. The host is not resolved, because it may resolve only elsewhere.
pub(crate) fn host_and_port(address: &str) -> Result<(&str, u16), String> {
    let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let is_wildcard = |host: &str| {
        host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
    };
    match parts {
        Some((host, _)) if is_wildcard(host) => Err(format!(
            "other hosts cannot connect to {address}; use this host's name or IP address"
        )),
        Some((host, port)) if !host.is_empty() => Ok((host, port)),
        Some(_) | None => Err(format!("invalid address {address:?}; expected host:port")),
    }
}

fn advertised(configured: Option<&str>, bound: SocketAddr) -> Option<String> {
    match configured.and_then(|address| host_and_port(address).ok()) {
        Some((host, 0)) => Some(format!("{host}:{}", bound.port())),
        Some((host, port)) => Some(format!("{host}:{port}")),
        None => (!bound.ip().is_unspecified()).then(|| bound.to_string()),
    }
}
