//! The table of all settings. The settings file, environment variables, flags and `config dump` all use it, so they have the same settings.

use std::time::Duration;

use hyper::http::Uri;
use quorate::Reads;

use crate::config::{MemberSettings, ServerConfig};

/// One setting: its name, its description, and the functions that parse and print its value.
pub(crate) struct Setting {
    /// The name of the setting: `section.key`.
    pub(crate) key: &'static str,
    /// The purpose of the setting, in one line.
    pub(crate) about: &'static str,
    /// Parses a value and stores it in the settings.
    pub(crate) set: fn(&mut ServerConfig, &str) -> Result<(), String>,
    /// The value as text, in the form that `set` parses. Secrets are masked.
    pub(crate) get: fn(&ServerConfig) -> String,
}

/// Every setting, by section.
pub(crate) const SETTINGS: &[Setting] = &[
    Setting {
        key: "node.id",
        about: "id of this node",
        set: |config, text| put(&mut config.node.id, number(text)),
        get: |config| config.node.id.to_string(),
    },
    Setting {
        key: "node.data_dir",
        about: "data directory of this node",
        set: |config, text| put(&mut config.node.data_dir, not_empty(text).map(Into::into)),
        get: |config| config.node.data_dir.display().to_string(),
    },
    Setting {
        key: "cluster.token",
        about: "the same text on all members; the cluster id is computed from it and the node ids",
        set: |config, text| put(&mut config.cluster.token, not_empty(text)),
        get: |_| "********".to_owned(),
    },
    Setting {
        key: "node.priority",
        about: "priority of this node as a leader, 0 to 100; 0: leads only if no other node can",
        set: |config, text| put(&mut config.replication.priority, number(text)),
        get: |config| config.replication.priority.to_string(),
    },
    Setting {
        key: "cluster.members",
        about: "all initial members, as ID=PEER_ADDRESS[/API_ADDRESS],...; empty: this node alone",
        set: |config, text| put(&mut config.cluster.members, members(text)),
        get: |config| config.cluster.members.iter().map(show_member).collect::<Vec<_>>().join(","),
    },
    Setting {
        key: "cluster.join",
        about: "client address of any member of the running cluster that this node joins; empty: none",
        set: |config, text| put(&mut config.cluster.join, Ok(none_if_empty(text))),
        get: |config| config.cluster.join.clone().unwrap_or_default(),
    },
    Setting {
        key: "listen.api",
        about: "address for clients",
        set: |config, text| put(&mut config.listen.api, not_empty(text)),
        get: |config| config.listen.api.clone(),
    },
    Setting {
        key: "listen.peer",
        about: "address for the other nodes",
        set: |config, text| put(&mut config.listen.peer, not_empty(text)),
        get: |config| config.listen.peer.clone(),
    },
    Setting {
        key: "listen.hosts",
        about: "additional host names of this node for clients, separated by commas; IP addresses and localhost always work",
        set: |config, text| put(&mut config.listen.hosts, Ok(names(text))),
        get: |config| config.listen.hosts.join(","),
    },
    Setting {
        key: "listen.insecure",
        about: "allow addresses that other machines can reach, although connections are not encrypted",
        set: |config, text| put(&mut config.listen.insecure, truth(text)),
        get: |config| config.listen.insecure.to_string(),
    },
    Setting {
        key: "tls.certs",
        about: "directory with ca.crt, tls.crt and tls.key (`quorate cert` makes it); encrypts all connections; empty: none",
        set: |config, text| put(&mut config.certs, Ok(none_if_empty(text).map(Into::into))),
        get: |config| {
            config.certs.as_ref().map(|directory| directory.display().to_string()).unwrap_or_default()
        },
    },
    Setting {
        key: "access.operators",
        about: "names of client certificates that are always operators, separated by commas",
        set: |config, text| put(&mut config.operators, Ok(names(text))),
        get: |config| config.operators.join(","),
    },
    Setting {
        key: "advertise.api",
        about: "address at which clients reach this node, if it is not listen.api; port 0: the same port",
        set: |config, text| put(&mut config.advertise.api, Ok(none_if_empty(text))),
        get: |config| config.advertise.api.clone().unwrap_or_default(),
    },
    Setting {
        key: "advertise.peer",
        about: "address at which the other nodes reach this node, if it is not listen.peer; port 0: the same port",
        set: |config, text| put(&mut config.advertise.peer, Ok(none_if_empty(text))),
        get: |config| config.advertise.peer.clone().unwrap_or_default(),
    },
    Setting {
        key: "limits.max_connections_len",
        about: "maximum number of client connections",
        set: |config, text| put(&mut config.limits.max_connections_len, at_least_one(text)),
        get: |config| config.limits.max_connections_len.to_string(),
    },
    Setting {
        key: "limits.max_streams_len",
        about: "maximum number of open requests on one HTTP/2 connection",
        set: |config, text| put(&mut config.limits.max_streams_len, at_least_one(text)),
        get: |config| config.limits.max_streams_len.to_string(),
    },
    Setting {
        key: "limits.max_body_bytes",
        about: "maximum size of a request body",
        set: |config, text| put(&mut config.limits.max_body_bytes, size(text)),
        get: |config| show_size(config.limits.max_body_bytes as u64),
    },
    Setting {
        key: "limits.max_http_bytes",
        about: "memory for open requests and for answers that clients have not read yet",
        set: |config, text| put(&mut config.limits.max_http_bytes, size(text)),
        get: |config| show_size(config.limits.max_http_bytes as u64),
    },
    Setting {
        key: "limits.max_requests",
        about: "maximum number of requests in progress; one client gets at most half",
        set: |config, text| put(&mut config.limits.max_requests, at_least_one(text)),
        get: |config| config.limits.max_requests.to_string(),
    },
    Setting {
        key: "limits.max_waiting_requests",
        about: "maximum number of watches, batches and other requests that wait or stream; one client gets at most half",
        set: |config, text| put(&mut config.limits.max_waiting_requests, at_least_one(text)),
        get: |config| config.limits.max_waiting_requests.to_string(),
    },
    Setting {
        key: "limits.max_command_bytes",
        about: "maximum size of a command in the log; the same on every node",
        set: |config, text| put(&mut config.replication.max_command_bytes, size(text)),
        get: |config| show_size(config.replication.max_command_bytes as u64),
    },
    Setting {
        key: "limits.max_inbox_len",
        about: "maximum number of inputs that wait for the node",
        set: |config, text| put(&mut config.replication.max_inbox_len, at_least_one(text)),
        get: |config| config.replication.max_inbox_len.to_string(),
    },
    Setting {
        key: "limits.max_inbox_bytes",
        about: "maximum size of all commands that wait for the node",
        set: |config, text| put(&mut config.replication.max_inbox_bytes, size(text)),
        get: |config| show_size(config.replication.max_inbox_bytes as u64),
    },
    Setting {
        key: "limits.max_pending_bytes",
        about: "maximum size of all commands on this node that wait for their answer",
        set: |config, text| put(&mut config.replication.max_pending_bytes, size(text)),
        get: |config| show_size(config.replication.max_pending_bytes as u64),
    },
    Setting {
        key: "limits.max_uncommitted_bytes",
        about: "maximum size of all uncommitted entries of a leader",
        set: |config, text| put(&mut config.replication.max_uncommitted_bytes, size(text)),
        get: |config| show_size(config.replication.max_uncommitted_bytes as u64),
    },
    Setting {
        key: "limits.max_window_bytes",
        about: "memory for recent entries",
        set: |config, text| put(&mut config.replication.max_window_bytes, size(text)),
        get: |config| show_size(config.replication.max_window_bytes as u64),
    },
    Setting {
        key: "limits.segment_bytes",
        about: "size of one file of the log",
        set: |config, text| put(&mut config.replication.segment_bytes, size(text)),
        get: |config| show_size(config.replication.segment_bytes),
    },
    Setting {
        key: "limits.min_snapshot_log_bytes",
        about: "take a snapshot when the log has grown by this size, or by the size of the last snapshot if that is larger",
        set: |config, text| put(&mut config.replication.min_snapshot_log_bytes, size(text)),
        get: |config| show_size(config.replication.min_snapshot_log_bytes),
    },
    Setting {
        key: "limits.snapshot_send_bytes_per_second",
        about: "maximum rate for sending snapshots to other nodes",
        set: |config, text| put(&mut config.replication.snapshot_send_bytes_per_second, size(text)),
        get: |config| show_size(config.replication.snapshot_send_bytes_per_second),
    },
    Setting {
        key: "timeouts.election",
        about: "a node starts an election after this time without a leader (up to twice as long)",
        set: |config, text| put(&mut config.replication.election_timeout, duration(text)),
        get: |config| show_duration(config.replication.election_timeout),
    },
    Setting {
        key: "timeouts.heartbeat",
        about: "interval between two heartbeats of a leader",
        set: |config, text| put(&mut config.replication.heartbeat, duration(text)),
        get: |config| show_duration(config.replication.heartbeat),
    },
    Setting {
        key: "timeouts.proposal",
        about: "a proposal without an answer fails after this time; its outcome is unknown",
        set: |config, text| put(&mut config.replication.proposal_timeout, duration(text)),
        get: |config| show_duration(config.replication.proposal_timeout),
    },
    Setting {
        key: "timeouts.read",
        about: "a read that no quorum confirms fails after this time",
        set: |config, text| put(&mut config.replication.read_timeout, duration(text)),
        get: |config| show_duration(config.replication.read_timeout),
    },
    Setting {
        key: "limits.max_clock_skew",
        about: "maximum difference between the timestamps of entries and the clocks of a quorum",
        set: |config, text| put(&mut config.replication.max_clock_skew, duration(text)),
        get: |config| show_duration(config.replication.max_clock_skew),
    },
    Setting {
        key: "reads.by",
        about: "how a leader confirms linearizable reads: round asks a quorum, lease relies on clocks",
        set: |config, text| put(&mut config.replication.reads, reads(text)),
        get: |config| show_reads(config.replication.reads).to_owned(),
    },
    Setting {
        key: "reads.max_clock_drift_percent",
        about: "for reads.by = lease: the maximum difference in speed between two clocks",
        set: |config, text| put(&mut config.replication.max_clock_drift_percent, number(text)),
        get: |config| config.replication.max_clock_drift_percent.to_string(),
    },
    Setting {
        key: "timeouts.header",
        about: "time limit for the head of a request, and between two requests on one connection",
        set: |config, text| put(&mut config.timeouts.header, duration(text)),
        get: |config| show_duration(config.timeouts.header),
    },
    Setting {
        key: "timeouts.body",
        about: "time limit for the body of a request",
        set: |config, text| put(&mut config.timeouts.body, duration(text)),
        get: |config| show_duration(config.timeouts.body),
    },
    Setting {
        key: "timeouts.answer",
        about: "time limit for a client to read an answer, for each MiB",
        set: |config, text| put(&mut config.timeouts.answer, duration(text)),
        get: |config| show_duration(config.timeouts.answer),
    },
    Setting {
        key: "timeouts.shutdown",
        about: "time limit for open requests when the server stops",
        set: |config, text| put(&mut config.timeouts.shutdown, duration(text)),
        get: |config| show_duration(config.timeouts.shutdown),
    },
    Setting {
        key: "log.level",
        about: "level of the program's log: error, warn, info, debug, trace, or a filter such as quorate=debug,info",
        set: |config, text| put(&mut config.log_level, log_filter(text)),
        get: |config| config.log_level.clone(),
    },
    Setting {
        key: "log.format",
        about: "format of the program's log: text, or json with one object on each line",
        set: |config, text| put(&mut config.log_format, text.parse()),
        get: |config| config.log_format.to_string(),
    },
    Setting {
        key: "webhooks.secret",
        about: "signs the events for webhooks; the same on all nodes; empty: no signature",
        set: |config, text| put(&mut config.webhooks.secret, Ok(none_if_empty(text))),
        get: |config| config.webhooks.secret.as_ref().map(|_| "********".to_owned()).unwrap_or_default(),
    },
    Setting {
        key: "webhooks.roots",
        about: "file with the authorities that sign the certificates of webhooks",
        set: |config, text| put(&mut config.webhooks.roots, not_empty(text).map(Into::into)),
        get: |config| config.webhooks.roots.display().to_string(),
    },
    Setting {
        key: "traces.endpoint",
        about: "address of an OpenTelemetry collector (OTLP over HTTP), as in http://127.0.0.1:4318; empty: no export",
        set: |config, text| put(&mut config.traces.endpoint, collector(text)),
        get: |config| config.traces.endpoint.clone().unwrap_or_default(),
    },
    Setting {
        key: "traces.sample_one_in",
        about: "trace one of this many requests that have no trace context; 0: none",
        set: |config, text| put(&mut config.traces.sample_one_in, number(text)),
        get: |config| config.traces.sample_one_in.to_string(),
    },
];

/// Finds the setting named `key`, such as `listen.api`. For an unknown key, the error suggests a similar key if there is one.
pub(crate) fn find(key: &str) -> Result<&'static Setting, String> {
    if let Some(setting) = SETTINGS.iter().find(|setting| setting.key == key) {
        return Ok(setting);
    }
    let keys = SETTINGS.iter().map(|setting| setting.key);
    match quorate_machine::did_you_mean(key, keys) {
        Some(near) => Err(format!("unknown key `{key}`; did you mean `{near}`?")),
        None => Err(format!("unknown key `{key}`; `quorate config dump` lists all")),
    }
}

/// Maps the name of an environment variable to a setting: `QUORATE_LISTEN__API` gives `listen.api`. `None` for names of any other form.
pub(crate) fn key_of_variable(name: &str) -> Option<String> {
    let (section, key) = name.strip_prefix("QUORATE_")?.split_once("__")?;
    Some(format!("{}.{}", section.to_ascii_lowercase(), key.to_ascii_lowercase()))
}

fn put<T>(place: &mut T, value: Result<T, String>) -> Result<(), String> {
    *place = value?;
    Ok(())
}

fn number<T: std::str::FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| format!("invalid number `{text}`"))
}

fn at_least_one<T: std::str::FromStr + Default + PartialEq>(text: &str) -> Result<T, String> {
    match number::<T>(text)? {
        zero if zero == T::default() => Err("it must be at least 1".to_owned()),
        number => Ok(number),
    }
}

fn reads(text: &str) -> Result<Reads, String> {
    [Reads::Round, Reads::Lease]
        .into_iter()
        .find(|reads| show_reads(*reads) == text.trim())
        .ok_or_else(|| format!("invalid value `{text}`; write round or lease"))
}

fn show_reads(reads: Reads) -> &'static str {
    match reads {
        Reads::Round => "round",
        Reads::Lease => "lease",
    }
}

fn none_if_empty(text: &str) -> Option<String> {
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

fn names(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

fn not_empty(text: &str) -> Result<String, String> {
    if text.is_empty() { Err("it is empty".to_owned()) } else { Ok(text.to_owned()) }
}

/// Checks a log filter: a level, or `target=level`, several separated by commas. A target without a level is refused, because it is probably a misspelt
/// level.
pub(crate) fn log_filter(text: &str) -> Result<String, String> {
    const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
    for part in text.split(',').map(str::trim) {
        let level = part.rsplit_once('=').map_or(part, |(_, level)| level).trim().to_ascii_lowercase();
        if !LEVELS.contains(&level.as_str()) {
            let near = quorate_machine::did_you_mean(&level, LEVELS);
            let near = near.map_or(String::new(), |near| format!("; did you mean `{near}`?"));
            return Err(format!(
                "invalid level `{level}`: write {}, or TARGET=LEVEL such as quorate=debug,info{near}",
                LEVELS.join(", ")
            ));
        }
    }
    Ok(text.to_owned())
}

/// Validates the URL of the OpenTelemetry collector. An empty text means no collector.
fn collector(text: &str) -> Result<Option<String>, String> {
    let Some(endpoint) = none_if_empty(text) else { return Ok(None) };
    if !cfg!(feature = "otlp") {
        return Err(
            "this program was built without the export of traces: build it with `--features otlp`".to_owned()
        );
    }
    let uri = endpoint.parse::<Uri>().ok();
    if uri.is_some_and(|uri| uri.scheme_str() == Some("http") && uri.authority().is_some()) {
        return Ok(Some(endpoint));
    }
    Err(format!(
        "invalid address `{endpoint}`: write http://HOST:PORT. Connections to the collector are not encrypted, so run one on this machine"
    ))
}

fn truth(text: &str) -> Result<bool, String> {
    match text {
        "true" | "1" => Ok(true),
        "false" | "0" => Ok(false),
        _ => Err(format!("`{text}` is neither true nor false")),
    }
}

fn duration(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text).map_err(|error| {
        format!("invalid duration `{text}` ({error}); write a number and its unit, as in 500ms or 2s")
    })
}

fn show_duration(duration: Duration) -> String {
    humantime::format_duration(duration).to_string()
}

/// Parses a size in bytes, or with the unit KiB, MiB or GiB.
fn size<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    let wrong = || format!("invalid size `{text}`; write bytes or a unit, as in 65536, 64KiB or 2MiB");
    let units = [("KiB", 10), ("MiB", 20), ("GiB", 30)];
    let unit = units.iter().find_map(|(unit, shift)| Some((text.strip_suffix(unit)?.trim_end(), *shift)));
    let (digits, shift) = unit.unwrap_or((text, 0));
    let count: u64 = digits.parse().map_err(|_| wrong())?;
    let bytes = count.checked_mul(1 << shift).filter(|bytes| *bytes > 0).ok_or_else(wrong)?;
    T::try_from(bytes).map_err(|_| wrong())
}

fn show_size(bytes: u64) -> String {
    for (unit, shift) in [("GiB", 30), ("MiB", 20), ("KiB", 10)] {
        if bytes > 0 && bytes.trailing_zeros() >= shift {
            return format!("{}{unit}", bytes >> shift);
        }
    }
    bytes.to_string()
}

/// Parses a list of members, as in `1=10.0.0.1:7481/10.0.0.1:7480,2=10.0.0.2:7481`.
fn members(text: &str) -> Result<Vec<MemberSettings>, String> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(member).collect()
}

fn member(text: &str) -> Result<MemberSettings, String> {
    let (id, addresses) = text
        .split_once('=')
        .ok_or_else(|| format!("`{text}` is not of the form ID=PEER_ADDRESS[/API_ADDRESS]"))?;
    let (peer, api) = match addresses.split_once('/') {
        Some((peer, api)) => (peer, Some(not_empty(api)?)),
        None => (addresses, None),
    };
    Ok(MemberSettings { id: number(id)?, peer: not_empty(peer)?, api })
}

fn show_member(member: &MemberSettings) -> String {
    match &member.api {
        Some(api) => format!("{}={}/{api}", member.id, member.peer),
        None => format!("{}={}", member.id, member.peer),
    }
}
