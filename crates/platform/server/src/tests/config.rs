//! Precedence of the sources of settings, and error messages.

use std::path::PathBuf;
use std::time::Duration;

use quorate_tls::Holder;
use quorate_tls::issue::{CertificateAuthority, valid_for};

use crate::{Override, ServerConfig};

/// Loads settings from the text of a file, environment variables and flags.
fn check(
    file: &str,
    variables: &[(&str, &str)],
    flags: &[(&str, &str)],
) -> Result<ServerConfig, Vec<String>> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("quorate.toml");
    std::fs::write(&path, file).unwrap();
    let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let overrides: Vec<_> = flags
        .iter()
        .map(|(key, value)| Override {
            key: (*key).to_owned(),
            value: (*value).to_owned(),
            flag: format!("--{}", key.replace('.', "-")),
        })
        .collect();
    let place = format!("{}:", path.display());
    ServerConfig::load(Some(&path), variables, &overrides).map_err(|error| {
        error.errors.into_iter().map(|error| error.to_string().replace(&place, "file:")).collect()
    })
}

fn origin(config: &ServerConfig, key: &str) -> String {
    let line = config.dump().into_iter().find(|line| line.key == key).unwrap();
    let origin = line.origin.to_string();
    match origin.rsplit_once('/') {
        Some((_, name)) => format!("{} from {name}", line.value),
        None => format!("{} from {origin}", line.value),
    }
}

#[test]
fn later_sources_override_earlier_ones_and_origins_are_recorded() {
    let file =
        "[timeouts]\nelection = \"2s\"\nheartbeat = \"200ms\"\nproposal = \"4s\"\nread = \"4s\"\n";
    let variables =
        [("QUORATE_TIMEOUTS__HEARTBEAT", "250ms"), ("QUORATE_TIMEOUTS__READ", "5s"), ("HOME", "/")];
    let config = check(file, &variables, &[("timeouts.read", "6s")]).unwrap();
    assert_eq!(origin(&config, "timeouts.election"), "2s from quorate.toml:2");
    assert_eq!(
        origin(&config, "timeouts.heartbeat"),
        "250ms from environment QUORATE_TIMEOUTS__HEARTBEAT"
    );
    assert_eq!(origin(&config, "timeouts.read"), "6s from flag --timeouts-read");
    assert_eq!(origin(&config, "timeouts.header"), "30s from default");
    assert_eq!(config.node_config().read_timeout, Duration::from_secs(6));
}

#[test]
fn client_variables_are_ignored() {
    check("", &[("QUORATE_ENDPOINTS", "x"), ("QUORATE_TOKEN", "x")], &[]).unwrap();
}

#[test]
fn dumped_values_load_back_unchanged() {
    let file = r#"
[node]
id = 2
data_dir = "/var/lib/quorate"
[cluster]
token = "secret"
[[cluster.members]]
id = 1
peer = "127.0.0.1:1481"
[[cluster.members]]
id = 2
peer = "127.0.0.1:1581"
api = "127.0.0.1:1580"
[limits]
max_body_bytes = "1MiB"
segment_bytes = 33_554_432
min_snapshot_log_bytes = 100_000_001
memory = "2GiB"
"#;
    let config = check(file, &[], &[]).unwrap();
    assert_eq!(config.node.data_dir, PathBuf::from("/var/lib/quorate"));
    assert_eq!(config.limits.max_body_bytes, 1 << 20);
    assert_eq!(config.listen.peer, "127.0.0.1:1581", "defaults to the address in cluster.members");
    assert_eq!(origin(&config, "listen.api"), "127.0.0.1:1580 from cluster.members");
    let dump = config.dump();
    assert!(dump.iter().all(|line| !line.value.contains("secret")), "a secret is never shown");
    let again: Vec<_> = dump.iter().map(|line| (line.key, line.value.as_str())).collect();
    let again = check("", &[], &again).unwrap().dump();
    for (first, second) in dump.iter().zip(&again) {
        assert_eq!((first.key, &first.value), (second.key, &second.value));
    }
}

#[test]
fn unclear_settings_for_single_sign_on_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let certs = directory.path().join("node");
    let authority = CertificateAuthority::create(directory.path(), "test").unwrap();
    authority.issue(&Holder::Node(1), &[], valid_for(Duration::from_secs(3600)), &certs).unwrap();
    let file = &format!(
        "tls.certs = '{}'\n[oidc]\nissuer = 'https://id.example'\nclient_id = 'quorate'\n\
         client_secret = 'hunter2'\nroles = ['staff=reader']\n",
        certs.display()
    );
    let config = check(file, &[], &[]).unwrap();
    assert_eq!(origin(&config, "oidc.client_secret"), "******** from quorate.toml:5");
    assert!(!format!("{config:?}").contains("hunter2"));

    let discovery = "https://id.example/.well-known/openid-configuration";
    for (issuer, advice) in [("", "set it, or remove them"), (discovery, "remove")] {
        let errors = check(file, &[("QUORATE_OIDC__ISSUER", issuer)], &[]).unwrap_err();
        assert!(errors[0].contains(advice), "{errors:?}");
    }
    for (items, advice) in [
        ("'prompt'", "NAME=VALUE"),
        ("'prompt=login', 'prompt=consent'", "twice"),
        ("'scope=groups'", "remove it"),
        ("'client_secret=hunter2'", "remove it"),
    ] {
        let file = format!("{file}authorization_parameters = [{items}]");
        let errors = check(&file, &[], &[]).unwrap_err();
        assert!(errors[0].contains(advice) && !errors[0].contains("hunter2"), "{errors:?}");
    }
}

/// Secrets must be masked, because `GET /v1/config` shows all settings.
#[test]
fn a_cluster_name_must_be_valid_in_a_header() {
    let errors = check("cluster.name = 'eu west'", &[], &[]).unwrap_err();
    assert!(errors[0].contains("cluster.name: invalid cluster name"), "{errors:?}");
}

#[test]
fn secrets_are_masked() {
    let dump = check("[cluster]\ntoken = \"hunter2\"\n", &[], &[]).unwrap().dump();
    let secrets = dump
        .iter()
        .filter(|line| ["token", "secret", "password"].iter().any(|word| line.key.contains(word)));
    let values: Vec<_> = secrets.map(|line| (line.key, line.value.as_str())).collect();
    assert!(values.contains(&("cluster.token", "********")), "{values:?}");
    assert!(values.iter().all(|(_, value)| ["", "********"].contains(value)), "{values:?}");
}

#[test]
fn every_error_is_reported_with_its_location_and_a_hint() {
    let file = "[listne]\napi = \"x\"\n[listen]\napu = \"127.0.0.1:1\"\n[timeouts]\nelection = \"soon\"\nread = 5\n";
    let errors = check(file, &[("QUORATE_NODE__IDD", "1")], &[("node.id", "x")]).unwrap_err();
    let expected = [
        ("file:2:1: unknown key `listne.api`", "did you mean `listen.api`?"),
        ("file:4:1: unknown key `listen.apu`", "did you mean `listen.api`?"),
        ("file:6:12: timeouts.election: invalid duration", "500ms"),
        ("file:7:8: timeouts.read: invalid duration", "500ms"),
        ("QUORATE_NODE__IDD: unknown key `node.idd`", "did you mean `node.id`?"),
        ("--node-id: node.id: invalid value: string \"x\"", "expected an integer"),
    ];
    assert_eq!(errors.len(), expected.len(), "{errors:#?}");
    for ((begin, hint), error) in expected.into_iter().zip(&errors) {
        assert!(
            error.starts_with(begin) && error.contains(hint),
            "{begin} … {hint} in {errors:#?}"
        );
    }
}

#[test]
fn a_malformed_or_missing_file_is_reported() {
    let errors = check("[listen\n", &[], &[]).unwrap_err();
    assert!(errors[0].starts_with("file:1:"), "{errors:?}");
    let errors = check("id = 1\n", &[], &[]).unwrap_err();
    assert!(errors[0].starts_with("file:1:1: unknown key `id`"), "{errors:?}");
    let missing =
        ServerConfig::load(Some("/nonexistent/quorate.toml".as_ref()), [], &[]).unwrap_err();
    assert!(missing.to_string().contains("/nonexistent/quorate.toml"), "{missing}");
}

#[test]
fn invalid_and_inconsistent_settings_are_rejected() {
    let member =
        |id: u64, peer: &str| format!("[[cluster.members]]\nid = {id}\npeer = \"{peer}\"\n");
    for (file, word) in [
        (member(2, "127.0.0.1:1"), "node.id: this node (1) is not among cluster.members (2)"),
        (member(1, "127.0.0.1:1") + &member(1, "127.0.0.1:2"), "node 1 is listed twice"),
        (member(1, "127.0.0.1:1") + &member(2, "127.0.0.1:1"), "the peer address of two members"),
        ("[[cluster.members]]\nid = 1\n".to_owned(), "missing field `peer`"),
        (
            "[[cluster.members]]\nid = 1\npear = \"x\"\n".to_owned(),
            "unknown field `pear`, expected one of `id`, `peer`, `api`",
        ),
        ("[node]\nid = 0\n".to_owned(), "0 is not a valid node id"),
        ("[listen]\napi = \"0.0.0.0:7480\"\n".to_owned(), "listen.insecure"),
        ("[timeouts]\nheartbeat = \"5s\"\n".to_owned(), "timeouts.election"),
        ("[limits]\nmax_body_bytes = \"1GiB\"\n".to_owned(), "needs a limits.memory"),
        ("[limits]\nmemory = \"128\"\n".to_owned(), "128 bytes is too little"),
        ("[limits]\nmax_http_bytes = 1\n".to_owned(), "a share of `limits.memory`"),
        ("[limits]\nmax_body_bytes = \"99999999999GiB\"\n".to_owned(), "invalid size"),
        ("[limits]\nmax_connections = 0\n".to_owned(), "at least 1"),
        ("[cluster]\ntoken = \"\"\n".to_owned(), "cluster.token: must not be empty"),
        ("[cluster]\njoin = \"a:b\"\n".to_owned(), "expected host:port"),
        ("[reads]\nmode = \"leases\"\n".to_owned(), "expected `read_index` or `lease`"),
        ("[traces]\nendpoint = \"collector:4318\"\n".to_owned(), "traces.endpoint: invalid URL"),
        ("[log]\nlevel = \"inof\"\n".to_owned(), "invalid level `inof`"),
        ("[log]\nlevel = \"quorate=debg,info\"\n".to_owned(), "did you mean `debug`?"),
    ] {
        let errors = check(&file, &[], &[]).unwrap_err();
        assert!(errors.iter().any(|error| error.contains(word)), "{word} in {errors:#?}");
    }
    let open = "[listen]\napi = \"0.0.0.0:7480\"\ninsecure = true\n";
    assert!(check(open, &[], &[]).unwrap().listen.insecure);
}

/// The `config` crate alone would accept all of these, and would round 1.6 to 2.
#[test]
fn values_in_the_file_must_have_the_right_type() {
    let cases = [
        ("[node]\nid = \"1\"\n", "file:2:6: node.id: invalid type: string"),
        ("[node]\nid = 1.6\n", "file:2:6: node.id: invalid type: floating point"),
        ("[node]\nid = true\n", "file:2:6: node.id: invalid type: boolean"),
        ("[listen]\ninsecure = \"true\"\n", "file:2:12: listen.insecure: invalid type: string"),
        (
            "[cluster]\nmembers = [{ id = \"1\", peer = \"127.0.0.1:1\" }]\n",
            "file:2:19: cluster.members: invalid type: string",
        ),
    ];
    for (file, expected) in cases {
        let errors = check(file, &[], &[]).unwrap_err();
        assert!(errors.len() == 1 && errors[0].starts_with(expected), "{errors:?}");
    }
    check("[node]\ndata_dir = \"7\"\n[limits]\nmax_body_bytes = \"65536\"\n", &[], &[]).unwrap();
}

#[test]
fn variables_replace_lists_clear_options_and_keep_numeric_strings() {
    let file = "[listen]\nhosts = [\"a\", \"b\", \"c\"]\n[advertise]\napi = \"a:1\"\n";
    assert_eq!(check(file, &[], &[]).unwrap().listen.hosts, ["a", "b", "c"]);
    let variables = [
        ("QUORATE_LISTEN__HOSTS", "x, y"),
        ("QUORATE_ADVERTISE__API", ""),
        ("QUORATE_CLUSTER__TOKEN", "007"),
    ];
    let config = check(file, &variables, &[]).unwrap();
    assert_eq!(config.listen.hosts, ["x", "y"]);
    assert_eq!((config.advertise.api, config.cluster.token.as_str()), (None, "007"));
    let errors = check("", &[("QUORATE_LOG__FORMAT", "xml")], &[]).unwrap_err();
    assert_eq!(
        errors,
        ["QUORATE_LOG__FORMAT: log.format: unknown variant `xml`, expected `text` or `json`"]
    );
}

#[test]
fn a_json_array_keeps_its_items_through_a_variable_a_dump_and_a_flag() {
    let items = ["a,b", r#"[c] "d"\, e"#];
    let array = serde_json::to_string(&items).unwrap();
    let config = check("", &[("QUORATE_LISTEN__HOSTS", &array)], &[]).unwrap();
    assert_eq!(config.listen.hosts, items);
    let dumped = config.dump().into_iter().find(|line| line.key == "listen.hosts").unwrap();
    assert_eq!(check("", &[], &[(dumped.key, &dumped.value)]).unwrap().listen.hosts, items);

    let cluster = |key, value| check("", &[], &[(key, value)]).unwrap().cluster;
    assert_eq!(
        cluster("cluster.members", r#"[{"id": 1, "peer": "127.0.0.1:1"}, "2=b:1"]"#),
        cluster("cluster.members", "1=127.0.0.1:1,2=b:1")
    );
    assert_eq!(cluster("cluster.join", "[::1]:1,[::2]:1").join, ["[::1]:1", "[::2]:1"]);
}

#[test]
fn an_ambiguous_setting_is_refused_with_what_to_write_instead() {
    const LDAP_ROLE: &str = "cn=platform,ou=groups,dc=example,dc=com=operator";
    let whole = format!("write [{LDAP_ROLE:?}] for one item");
    let pieces: Vec<_> = LDAP_ROLE.split(',').collect();
    let pieces = format!("[oidc]\nissuer = \"https://a\"\nroles = {pieces:?}");
    for (result, advice) in [
        (check(&format!("[oidc]\nroles = {LDAP_ROLE:?}"), &[], &[]), whole.as_str()),
        (check("", &[("QUORATE_OIDC__ROLES", LDAP_ROLE)], &[]), &whole),
        (check("", &[], &[("oidc.audiences", "a,b")]), r#"["a","b"] for several"#),
        (check(&pieces, &[], &[]), "put the whole GROUP=ROLE in quotes"),
        (check("", &[("QUORATE_LISTEN__HOSTS", "[a,b]")], &[]), "single quotes"),
        (check("", &[("QUORATE_LISTEN__HOSTS", "[\"a\",")], &[]), "invalid JSON array"),
        (check("", &[("QUORATE_OIDC__AUDIENCES", "[1]")], &[]), "expected a string"),
        (check("", &[], &[("listen.hosts", "a"), ("listen.hosts", "b")]), "all items in one"),
        (check("", &[("QUORATE_NODE__ID", "1"), ("QUORATE_node__id", "2")], &[]), "remove one"),
    ] {
        let errors = result.expect_err(advice);
        assert!(errors.iter().any(|error| error.contains(advice)), "{advice} in {errors:#?}");
    }
}

#[test]
fn the_default_settings_give_the_default_node() {
    let server = ServerConfig::default().node_config();
    let mut library = quorate::Config::default();
    // Only the checkpoints and the grouping are tuned for declared machines.
    library.pack_proposals = false;
    library.min_snapshot_entries = 250_000;
    library.max_unsaved_bytes = 96 << 20;
    assert_eq!(format!("{server:?}"), format!("{library:?}"));
}
