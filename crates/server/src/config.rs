//! The settings of a server. Later sources override earlier ones: defaults, `quorate.toml`, environment variables, flags. The source of each value is kept
//! for messages and `config dump`.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use quorate::ClusterId;
use quorate_api::access::check_principal;
use quorate_api::cluster::SettingValue;
use quorate_tls::{Holder, Tls, TlsError};

use crate::config_file;
use crate::settings::{self, SETTINGS, Setting};

/// The settings of a server. See [`ServerConfig::load`]. `ServerConfig::default()` is a cluster with one node on loopback addresses.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// The id and the data directory of the node.
    pub node: NodeSettings,
    /// The settings for forming or joining a cluster.
    pub cluster: ClusterSettings,
    /// The addresses on which the node listens.
    pub listen: ListenSettings,
    /// The directory with `ca.crt`, `tls.crt` and `tls.key`. `None`: connections are not encrypted.
    pub certs: Option<PathBuf>,
    /// The client certificates that are always operators, by name.
    pub operators: Vec<String>,
    /// The addresses at which others reach the node.
    pub advertise: AdvertiseSettings,
    /// The limits of the HTTP interface.
    pub limits: LimitSettings,
    /// The timeouts of the HTTP interface.
    pub timeouts: TimeoutSettings,
    /// The filter of the program's log, in the syntax of `tracing`: `info`, `debug`, `quorate=debug,info`.
    pub log_level: String,
    /// The format of the program's log.
    pub log_format: LogFormat,
    /// The settings for exporting traces to an OpenTelemetry collector.
    pub traces: TraceSettings,
    /// The delivery of events to webhooks.
    pub webhooks: WebhookSettings,
    /// The timers and limits of replication.
    pub replication: quorate::Config,
    /// The node id and the cluster id, if the node has joined a running cluster.
    joined: Option<(u64, ClusterId)>,
    origins: BTreeMap<&'static str, Origin>,
}

/// The id and the data directory of the node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeSettings {
    /// The node id.
    pub id: u64,
    /// The directory in which the node stores its log and its snapshots.
    pub data_dir: PathBuf,
}

/// The settings for forming or joining a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterSettings {
    /// The cluster token: a string that must be the same on all members. The id of a new cluster is derived from it.
    pub token: String,
    /// All initial members, including this node; the same list on every node. Empty: this node alone.
    pub members: Vec<MemberSettings>,
    /// The client address of any member of a running cluster, if the node shall join it.
    pub join: Option<String>,
}

/// One initial member of the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberSettings {
    /// The node id, from 1.
    pub id: u64,
    /// The address for the other nodes: `host:port`.
    pub peer: String,
    /// The member's address for clients, which the server reports in its answers: `host:port`.
    pub api: Option<String>,
}

/// The addresses on which the server listens. Port 0 means any free port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListenSettings {
    /// The listen address for clients.
    pub api: String,
    /// The listen address for the other nodes.
    pub peer: String,
    /// Additional host names of this node, for example of a load balancer. Requests for unknown host names are refused.
    pub hosts: Vec<String>,
    /// Whether the server may listen on addresses that other machines can reach, although it has no certificates.
    pub insecure: bool,
}

/// The addresses at which clients and peers reach this server, if they differ from the listen addresses. They differ, for example, in a container, or
/// if the server listens on `0.0.0.0`. Port 0 means the port of the listen address.
///
/// If `cluster.members` already gives an address of this node, that address must not be set here too.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AdvertiseSettings {
    /// The address at which clients reach this node, which the server reports in its answers: `host:port`.
    pub api: Option<String>,
    /// The address at which the other nodes reach this node: `host:port`.
    pub peer: Option<String>,
}

/// The limits of the HTTP interface.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LimitSettings {
    /// The maximum number of open client connections. It is lowered if the limit on open files is too small. A further connection
    /// replaces an unauthenticated or idle one, or one of a client that has very many; otherwise it is refused.
    pub max_connections_len: usize,
    /// The maximum number of open requests on one HTTP/2 connection. A further request waits in the client.
    pub max_streams_len: u32,
    /// The maximum size of a request body, in bytes. A larger body gets status 413.
    pub max_body_bytes: usize,
    /// The maximum memory of all open requests and of answers that clients have not read yet, in bytes. A further request gets status 429.
    pub max_http_bytes: usize,
    /// The maximum number of requests in progress. One client gets at most half of them; a further request gets status 429.
    pub max_requests: usize,
    /// The maximum number of requests that wait or stream, such as watches, batches and waiting takes. One client gets at most half of them; a
    /// further request gets status 429.
    pub max_waiting_requests: usize,
}

/// The timeouts of the HTTP interface.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TimeoutSettings {
    /// The timeout for receiving the head of a request, and for an idle connection between two requests.
    pub header: Duration,
    /// The timeout for receiving the body of a request.
    pub body: Duration,
    /// The time that a client may take to read each MiB of an answer.
    pub answer: Duration,
    /// How long the server waits for open requests during shutdown.
    pub shutdown: Duration,
}

/// The delivery of events to webhooks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WebhookSettings {
    /// The HMAC key that signs webhook requests, so that their receivers can verify them. It must be the same on all nodes.
    pub secret: Option<String>,
    /// A PEM file with the root certificates that are trusted when events are sent to HTTPS webhooks.
    pub roots: PathBuf,
}

/// The export of traces to an OpenTelemetry collector.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TraceSettings {
    /// The base address of the collector, as in `http://127.0.0.1:4318`. `None`: nothing is exported.
    pub endpoint: Option<String>,
    /// One in this many requests without a trace context is traced. 0 turns this sampling off.
    pub sample_one_in: u64,
}

/// Where the value of a setting comes from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Origin {
    /// The built-in default value.
    Default,
    /// A line of the settings file.
    File(PathBuf, u64),
    /// An environment variable.
    Environment(String),
    /// A flag of the command line.
    Flag(String),
    /// The entry of this node in `cluster.members`.
    OwnMember,
    /// The certificate of this node.
    Certificate,
}

/// A setting from a flag of the command line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Override {
    /// The name of the setting, as in `listen.api`.
    pub key: String,
    /// The value as text.
    pub value: String,
    /// The command-line flag that gave this value, such as `--listen-api`. Error messages and the output of `config dump` show this flag.
    pub flag: String,
}

/// One line of `config dump`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DumpedSetting {
    /// The name of the setting: `section.key`.
    pub key: &'static str,
    /// The value of the setting. Secrets are masked.
    pub value: String,
    /// Where the value comes from, such as the settings file or a flag.
    pub origin: Origin,
    /// The purpose of the setting.
    pub about: &'static str,
}

impl From<DumpedSetting> for SettingValue {
    fn from(setting: DumpedSetting) -> SettingValue {
        let DumpedSetting { key, value, origin, about } = setting;
        SettingValue { key: key.to_owned(), value, origin: origin.to_string(), about: about.to_owned() }
    }
}

/// Invalid settings.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConfigError {
    /// One error message for each problem found in the settings.
    pub errors: Vec<String>,
}

impl Default for ServerConfig {
    fn default() -> ServerConfig {
        ServerConfig {
            node: NodeSettings { id: 1, data_dir: PathBuf::from("./quorate-data") },
            cluster: ClusterSettings { token: "quorate".to_owned(), members: Vec::new(), join: None },
            listen: ListenSettings {
                api: "127.0.0.1:7480".to_owned(),
                peer: "127.0.0.1:7481".to_owned(),
                hosts: Vec::new(),
                insecure: false,
            },
            certs: None,
            operators: Vec::new(),
            advertise: AdvertiseSettings::default(),
            limits: LimitSettings {
                max_connections_len: 4_096,
                max_streams_len: 256,
                max_body_bytes: 2 << 20,
                max_http_bytes: 256 << 20,
                max_requests: 32_768,
                max_waiting_requests: 16_384,
            },
            timeouts: TimeoutSettings {
                header: Duration::from_secs(30),
                body: Duration::from_secs(30),
                answer: Duration::from_secs(30),
                shutdown: Duration::from_secs(10),
            },
            log_level: "info".to_owned(),
            log_format: LogFormat::Text,
            traces: TraceSettings { endpoint: None, sample_one_in: 0 },
            webhooks: WebhookSettings {
                secret: None,
                roots: PathBuf::from("/etc/ssl/certs/ca-certificates.crt"),
            },
            replication: quorate::Config::default(),
            joined: None,
            origins: BTreeMap::new(),
        }
    }
}

impl ServerConfig {
    /// Reads the settings. `environment` overrides `file`, and `overrides` overrides both. Only environment variables of the form `QUORATE_SECTION__KEY`
    /// are used.
    ///
    /// # Errors
    /// All unknown keys (with the most similar known key), invalid values and contradictions; errors in the file with line and column.
    pub fn load(
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        overrides: &[Override],
    ) -> Result<ServerConfig, ConfigError> {
        let mut config = ServerConfig::default();
        let mut errors = Vec::new();
        if let Some(path) = file {
            match std::fs::read_to_string(path) {
                Ok(text) => config_file::read(&mut config, path, &text, &mut errors),
                Err(error) => errors.push(format!("cannot read the settings in {}: {error}", path.display())),
            }
        }
        let mut variables: Vec<_> = environment.into_iter().collect();
        variables.sort();
        for (name, value) in variables {
            if let Some(key) = settings::key_of_variable(&name) {
                config.set(&key, &value, &name, Origin::Environment(name.clone()), &mut errors);
            }
        }
        for Override { key, value, flag } in overrides {
            config.set(key, value, flag, Origin::Flag(flag.clone()), &mut errors);
        }
        config.fill_from_certificate(&mut errors);
        config.fill_from_own_member();
        if errors.is_empty() {
            config.check(&mut errors);
        }
        if errors.is_empty() { Ok(config) } else { Err(ConfigError { errors }) }
    }

    /// Every setting with its value and its source.
    pub fn dump(&self) -> Vec<DumpedSetting> {
        let line = |setting: &Setting| DumpedSetting {
            key: setting.key,
            value: (setting.get)(self),
            origin: self.origins.get(setting.key).cloned().unwrap_or(Origin::Default),
            about: setting.about,
        };
        SETTINGS.iter().map(line).collect()
    }

    /// Sets `key` to `value`. `source` says in error messages where the value came from.
    fn set(&mut self, key: &str, value: &str, source: &str, origin: Origin, errors: &mut Vec<String>) {
        match settings::find(key) {
            Err(unknown) => errors.push(format!("{source}: {unknown}")),
            Ok(setting) => match (setting.set)(self, value) {
                Ok(()) => self.remember(setting.key, origin),
                Err(what) => errors.push(format!("{source}: {}: {what}", setting.key)),
            },
        }
    }

    /// Records where the value of a setting came from.
    pub(crate) fn remember(&mut self, key: &'static str, origin: Origin) {
        self.origins.insert(key, origin);
    }

    /// If the node id is not set, it is the one in the certificate.
    fn fill_from_certificate(&mut self, errors: &mut Vec<String>) {
        let checked = self.tls().and_then(|tls| {
            let Some(tls) = tls else { return Ok(()) };
            if let Holder::Node(id) = tls.name().holder
                && !self.origins.contains_key("node.id")
            {
                self.node.id = id;
                self.remember("node.id", Origin::Certificate);
            }
            tls.check_node(self.node.id)
        });
        errors.extend(checked.err().map(|error| format!("tls.certs: {error}")));
    }

    /// Reads the certificates, if there are any.
    pub(crate) fn tls(&self) -> Result<Option<Tls>, TlsError> {
        self.certs.as_deref().map(Tls::open).transpose()
    }

    /// If the listen addresses are not set, the node listens on its addresses in `cluster.members`.
    fn fill_from_own_member(&mut self) {
        let Some(own) = self.cluster.members.iter().find(|member| member.id == self.node.id).cloned() else {
            return;
        };
        if !self.origins.contains_key("listen.peer") {
            self.listen.peer = own.peer;
            self.remember("listen.peer", Origin::OwnMember);
        }
        if let Some(api) = own.api.filter(|_| !self.origins.contains_key("listen.api")) {
            self.listen.api = api;
            self.remember("listen.api", Origin::OwnMember);
        }
    }

    /// Validates the settings, including the rules that involve several settings.
    pub(crate) fn check(&self, errors: &mut Vec<String>) {
        if self.node.id == 0 {
            errors.push("node.id: 0 is not a valid node id: ids start at 1".to_owned());
        }
        if self.cluster.token.is_empty() {
            errors.push("cluster.token: it is empty; choose one and give it to every member".to_owned());
        }
        self.check_operators(errors);
        self.check_members(errors);
        self.check_advertised(errors);
        for (key, address) in [("listen.api", &self.listen.api), ("listen.peer", &self.listen.peer)] {
            if let Err(what) = self.check_address(address) {
                errors.push(format!("{key}: {what}"));
            }
        }
        // One connection may get only about a third of `max_http_bytes`. The largest request body must fit into that, with a margin.
        if self.limits.max_http_bytes / 4 < self.limits.max_body_bytes {
            errors.push(
                "limits.max_http_bytes: it must be at least four times limits.max_body_bytes".to_owned(),
            );
        }
        if let Err(what) = self.replication.validate() {
            errors.push(what);
        }
    }

    fn check_operators(&self, errors: &mut Vec<String>) {
        if self.certs.is_none() && !self.operators.is_empty() {
            errors.push(
                "access.operators: it names client certificates, and this node has no certificates, so everyone can change the \
                 cluster; set tls.certs too"
                    .to_owned(),
            );
        }
        let names = self.operators.iter().filter_map(|name| check_principal(name).err());
        errors.extend(names.map(|why| format!("access.operators: {why}")));
    }

    fn check_advertised(&self, errors: &mut Vec<String>) {
        let AdvertiseSettings { api, peer } = &self.advertise;
        let own = self.cluster.members.iter().find(|member| member.id == self.node.id);
        let lists_api = own.is_some_and(|own| own.api.is_some());
        for (key, told, listed) in
            [("advertise.api", api, lists_api), ("advertise.peer", peer, own.is_some())]
        {
            let Some(told) = told else { continue };
            if listed {
                errors.push(format!(
                    "{key}: cluster.members already gives the address of this node; remove one of the two settings"
                ));
            }
            if let Err(what) = host_and_port(told) {
                errors.push(format!("{key}: {what}"));
            }
        }
    }

    /// The address at which the other nodes reach this node, which listens at `bound`. `None` if the node listens on all addresses of its machine and
    /// `advertise.peer` is not set.
    pub fn advertised_peer(&self, bound: SocketAddr) -> Option<String> {
        // Keep a host name in `listen.peer` unresolved, because its IP address may change.
        let name =
            host_and_port(&self.listen.peer).ok().filter(|_| self.listen.peer.parse::<SocketAddr>().is_err());
        let name = name.map(|(host, _)| format!("{host}:0"));
        address_for_others(self.advertise.peer.as_ref().or(name.as_ref()), bound)
    }

    /// The address at which clients reach this node. `None` if no address is configured and `bound` is a wildcard address such as `0.0.0.0`.
    pub(crate) fn advertised_api(&self, bound: SocketAddr) -> Option<String> {
        let own = self.cluster.members.iter().find(|member| member.id == self.node.id);
        own.and_then(|own| own.api.clone()).or_else(|| address_for_others(self.advertise.api.as_ref(), bound))
    }

    fn check_members(&self, errors: &mut Vec<String>) {
        let members = &self.cluster.members;
        if self.cluster.join.is_some() && !members.is_empty() {
            errors.push(
                "cluster.join: a node that joins finds the members by itself; leave cluster.members out"
                    .to_owned(),
            );
        }
        for (place, member) in members.iter().enumerate() {
            if member.id == 0 {
                errors.push("cluster.members: 0 is not a valid node id: ids start at 1".to_owned());
            }
            if members[..place].iter().any(|other| other.id == member.id) {
                errors.push(format!("cluster.members: node {} is listed twice", member.id));
            }
            if members[..place].iter().any(|other| other.peer == member.peer) {
                errors.push(format!("cluster.members: {} is the peer address of two members", member.peer));
            }
        }
        if !members.is_empty() && members.iter().all(|member| member.id != self.node.id) {
            let ids: Vec<String> = members.iter().map(|member| member.id.to_string()).collect();
            errors.push(format!(
                "node.id: this node ({}) is not among cluster.members ({}); correct node.id or add the member",
                self.node.id,
                ids.join(", ")
            ));
        }
    }

    /// If this node has joined an existing cluster, returns the node's id and also stores it in `node.id`. The id comes from `join_as` or from the
    /// data directory, so a restart works without `cluster.join`.
    ///
    /// # Errors
    /// If the data directory cannot be read.
    pub fn joined(&mut self) -> Result<Option<u64>, quorate::StartError> {
        if self.joined.is_none() && self.cluster.members.is_empty() {
            // With an empty `cluster.members`, the node either joined a cluster or founded one alone.
            let founded = quorate::founded_alone(&self.node.data_dir, &self.cluster.token)?;
            let found = quorate::identity_in(&self.node.data_dir)?;
            self.joined = found.filter(|_| self.cluster.join.is_some() || !founded);
        }
        if let Some((id, _)) = self.joined {
            self.node.id = id;
        }
        Ok(self.joined.map(|(id, _)| id))
    }

    /// Sets the node id and the cluster id after the node was added to a cluster.
    ///
    /// # Errors
    /// If `cluster` is not a cluster id in hex.
    pub fn join_as(&mut self, id: u64, cluster: &str) -> Result<(), ConfigError> {
        let Some(name) = ClusterId::parse(cluster) else {
            return Err(ConfigError { errors: vec![format!("invalid cluster id `{cluster}`")] });
        };
        self.joined = Some((id, name));
        self.node.id = id;
        Ok(())
    }

    /// The cluster that this node has joined.
    pub(crate) fn joined_cluster(&self) -> Option<ClusterId> {
        self.joined.map(|(_, cluster)| cluster)
    }

    /// Refuses addresses that other machines can reach if the connections are not encrypted, unless `listen.insecure` is set.
    fn check_address(&self, address: &str) -> Result<(), String> {
        let resolved: Vec<SocketAddr> = address
            .to_socket_addrs()
            .map_err(|error| format!("cannot listen on {address:?} ({error}); write host:port"))?
            .collect();
        if self.certs.is_some()
            || self.listen.insecure
            || resolved.iter().all(|address| address.ip().is_loopback())
        {
            return Ok(());
        }
        Err(format!(
            "other machines can reach {address}, and this node has no certificates. Make some with `quorate cert`, and give them \
             to the node with --certs DIR (tls.certs). In a trusted network you can set listen.insecure = true (--insecure) instead"
        ))
    }
}

/// Splits an advertised address into host and port. The host is not resolved, because perhaps only other machines can resolve it.
pub(crate) fn host_and_port(address: &str) -> Result<(&str, u16), String> {
    let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let is_unspecified = |host: &str| {
        host.trim_matches(['[', ']']).parse().is_ok_and(|address: IpAddr| address.is_unspecified())
    };
    match parts {
        Some((host, _)) if is_unspecified(host) => Err(format!(
            "other machines cannot connect to {address}; write an address or a name of this machine"
        )),
        Some((host, port)) if !host.is_empty() => Ok((host, port)),
        Some(_) | None => Err(format!("invalid address {address:?}; write host:port")),
    }
}

/// Returns the address to advertise:
/// - The configured address `named`, if there is one. Port 0 is replaced by the port of the listen address `bound`.
/// - Otherwise `bound`. If `bound` is a wildcard such as `0.0.0.0`, returns `None`.
fn address_for_others(named: Option<&String>, bound: SocketAddr) -> Option<String> {
    match named.and_then(|named| host_and_port(named).ok()) {
        Some((host, 0)) => Some(format!("{host}:{}", bound.port())),
        Some((host, port)) => Some(format!("{host}:{port}")),
        None => Some(bound).filter(|bound| !bound.ip().is_unspecified()).map(|bound| bound.to_string()),
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => f.write_str("default"),
            Origin::File(path, line) => write!(f, "{}:{line}", path.display()),
            Origin::Environment(name) => write!(f, "environment {name}"),
            Origin::Flag(flag) => write!(f, "flag {flag}"),
            Origin::Certificate => f.write_str("certificate of this node"),
            Origin::OwnMember => f.write_str("this node in cluster.members"),
        }
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.errors.join("\n"))
    }
}

impl std::error::Error for ConfigError {}

/// The format of the program's log.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub enum LogFormat {
    /// Human-readable lines of text.
    #[default]
    Text,
    /// One JSON object on each line.
    Json,
}

impl fmt::Display for LogFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            LogFormat::Text => "text",
            LogFormat::Json => "json",
        })
    }
}

impl FromStr for LogFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<LogFormat, String> {
        match text {
            "text" => Ok(LogFormat::Text),
            "json" => Ok(LogFormat::Json),
            other => Err(format!("invalid format `{other}`; write text or json")),
        }
    }
}
