//! Principals with tokens and certificates, and their roles.

use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::deploy::status;
use crate::documentation::shell;
use crate::support::dev::{COMMAND_TIMEOUT, Dev};
use crate::support::run::{Run, binary, quorate};
use crate::support::server::Server;

/// Runs the binary with a token against one node. The directory `ca` has only the certificate of
/// the CA.
fn with_token(token: &str, endpoint: &str, ca: &str, arguments: &[&str]) -> Run {
    let arguments = [&["--endpoint", endpoint, "--certs", ca], arguments].concat();
    Run::of(&binary(&arguments).env("QUORATE_TOKEN", token).output().expect("the binary runs"))
}

/// A directory with only the certificate of the CA.
fn ca_alone(certs: &Path) -> String {
    let ca = certs.join("ca-alone");
    std::fs::create_dir(&ca).expect("it is new");
    std::fs::copy(certs.join("ca.crt"), ca.join("ca.crt")).expect("the CA has a certificate");
    ca.to_string_lossy().into_owned()
}

/// Threat: a client uses a revoked token on another node.
#[test]
#[ignore = "needs server processes"]
fn revocation_takes_effect_on_all_nodes_immediately() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start_with(3, dir.path(), &["--tls"]);
    let certs = dir.path().join("certs");
    let ca = ca_alone(&certs);
    let operator = certs.join("client-dev").to_string_lossy().into_owned();
    let nodes = dev.endpoints.split(',').collect::<Vec<_>>();
    let token = |arguments: &[&str]| {
        let at = ["--endpoint", nodes[0], "--certs", &operator, "token"];
        quorate(&[&at[..], arguments].concat())
    };
    token(&["create", "ci", "--role", "proposer"])
        .check(3, &["err:with no operator", "err:--certificate"]);
    // Regression test. Until the cluster has an operator, every client certificate has operator
    // rights. A caller that made another user the first operator lost these rights and was locked
    // out.
    token(&["create", "ann", "--role", "operator", "--certificate"]).check(
        3,
        &["err:would lock you out", "err:token create dev --role operator --certificate"],
    );
    // A token with the caller's name gives no rights to the caller's certificate.
    token(&["create", "dev", "--role", "operator"]).check(3, &["err:would lock you out"]);
    // An operator may have other roles too.
    token(&["create", "dev", "--role", "operator", "--role", "support", "--certificate"])
        .check(0, &["out:operator"]);
    let made = token(&["create", "ci", "--role", "proposer:life*"]);
    let secret = made.check(0, &["err:cannot be shown again"]).stdout.trim().to_owned();
    token(&["create", "ci", "--role", "proposer"])
        .check(3, &["err:already exists", "err:token revoke ci"]);
    token(&["list"]).check(0, &["out:proposer:life*", "out:certificate"]);
    for (node, id) in nodes.iter().zip(["a", "b", "c"]) {
        let target = format!("lifecycle/{id}");
        with_token(&secret, node, &ca, &["create", &target]).check(0, &["out:Init"]);
    }
    token(&["revoke", "ci"]).check(0, &["out:on all nodes"]);
    for node in &nodes {
        with_token(&secret, node, &ca, &["get", "lifecycle/a"])
            .check(1, &["err:the token is invalid"]);
    }
    token(&["revoke", "dev"]).check(3, &["err:with no operator"]);
}

#[test]
#[ignore = "needs server processes"]
fn the_role_worker_is_enough_to_run_tasks_and_grants_nothing_else() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start_with(1, &dir.path().join("data"), &["--tls"]);
    let setup = r#"set -e; export QUORATE_CERTS=data/certs/client-dev
        quorate token create dev --role operator --certificate >&2
        quorate init queue mail >&2
        quorate apply mail.toml >&2
        quorate create mail/1 --context '{"payload":"hello"}' >&2
        quorate token create mailer --role worker:mail"#;
    let made = shell(setup, dir.path(), &dev.endpoints);
    let token = made.check(0, &[]).stdout.trim();
    let ca = ca_alone(&dir.path().join("data/certs"));
    let run =
        |line: &str| with_token(token, &dev.endpoints, &ca, &line.split(' ').collect::<Vec<_>>());
    run("task run mail/process --max-tasks 1 -- /bin/cat").check(0, &["err:succeeded"]);
    for line in ["task run other/process -- /bin/cat", "get mail/1", "task pause mail/process"] {
        run(line).check(1, &["err:role"]);
    }
}

#[test]
#[ignore = "needs server processes"]
fn a_node_that_is_restored_without_its_certificates_warns_that_it_checks_no_tokens() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start_with(1, &dir.path().join("data"), &["--tls"]);
    let setup = "set -e; export QUORATE_CERTS=data/certs/client-dev
        quorate token create dev --role operator --certificate
        quorate backup create --file backup
        quorate backup restore backup --data-dir new
        quorate doctor -o json || true";
    let secure = shell(setup, dir.path(), &dev.endpoints);
    assert!(!secure.check(0, &["out:findings"]).stdout.contains("tokens_ignored"));

    let config = dir.path().join("new/recovered.toml");
    let server = Server::start(&["--config", &config.to_string_lossy()]);
    server.logged("checks none without TLS");
    // This read waits for the election, which `doctor` would otherwise report too.
    server.run(&["--timeout", COMMAND_TIMEOUT, "machine", "list"]).check(0, &[]);
    let doctor = server.run(&["--timeout", COMMAND_TIMEOUT, "doctor", "-o", "json"]);
    doctor.check(1, &["out:tokens_ignored", "out:--certs"]);
}

/// Regression test: a node that could not read the roles of a certificate served requests for data
/// as if the client had no roles.
#[test]
#[ignore = "needs server processes"]
fn a_leaderless_node_serves_status_but_no_data() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
    for arguments in [&["init"][..], &["node", "1"], &["client", "ann"]] {
        quorate(&[&["cert"], arguments, &["--dir", &at("certs")]].concat()).check(0, &[]);
    }
    // Nothing responds at the peer addresses, so the node never finds a leader.
    let silent = [1, 2].map(|id| (id, TcpListener::bind("127.0.0.1:0").expect("a free port")));
    let members = silent.each_ref().map(|(id, socket)| {
        format!("{{ id = {id}, peer = \"{}\" }}", socket.local_addr().expect("it is bound"))
    });
    let settings = format!("[cluster]\ntoken = \"t\"\nmembers = [{}]\n", members.join(", "));
    std::fs::write(at("quorate.toml"), settings).expect("the directory is writable");
    let (config, data, own) = (at("quorate.toml"), at("data"), at("certs/node-1"));
    let server =
        Server::start(&["--config", &config, "--id", "1", "--data-dir", &data, "--certs", &own]);
    let get = |client: &str, path| status(&server.api, Path::new(&at(client)), path);
    for path in ["/v1/cluster", "/metrics", "/v1/access"] {
        assert_eq!(get("certs/client-ann", path), "200", "{path}");
    }
    // These values are validated after the role check, so an authorized request receives 400.
    for path in ["/v1/machines?limit=0", "/v1/watch?from=x"] {
        assert_eq!(
            [get("certs/client-ann", path), get("certs/node-1", path)],
            ["503", "400"],
            "{path}"
        );
    }
}

/// An empty node may have lost the roles that kept a certificate from being an operator.
///
/// Threat: a client forms a new cluster, without roles, on a node that has lost its disk.
#[test]
#[ignore = "needs server processes"]
fn only_an_operator_from_the_settings_initializes_a_cluster() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
    for arguments in [&["init"][..], &["node", "1"], &["client", "ops"], &["client", "ann"]] {
        quorate(&[&["cert"], arguments, &["--dir", &at("certs")]].concat()).check(0, &[]);
    }
    let start = |more: &[&str]| {
        let own = ["--data-dir", &at("data"), "--certs", &at("certs/node-1")];
        Server::start_without_init("127.0.0.1:0", "127.0.0.1:0", &[&own, more].concat())
    };
    start(&[])
        .init(&["--certs", &at("certs/client-ann")])
        .check(1, &["err:cannot know whether ann is an operator", "err:access.operators"]);
    start(&["--set", "access.operators=ops"])
        .init(&["--certs", &at("certs/client-ops")])
        .check(0, &["out:initialized cluster"]);
}

/// All files below this directory, with their content.
fn files(dir: &Path, found: &mut Vec<(String, Vec<u8>)>) {
    for entry in
        std::fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path())
    {
        if entry.is_dir() {
            files(&entry, found);
        } else {
            found.push((entry.display().to_string(), std::fs::read(&entry).expect("a file")));
        }
    }
}

/// Threat (etcd audit, finding 12): a stolen disk or backup reveals credentials.
#[test]
#[ignore = "needs server processes"]
fn tokens_never_leak_into_files_or_output() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
    let certs = at("certs");
    for arguments in [&["init"][..], &["node", "1"], &["client", "ops"], &["client", "ann"]] {
        quorate(&[&["cert"], arguments, &["--dir", &certs]].concat()).check(0, &[]);
    }
    let ca = ca_alone(Path::new(&certs));
    let own = at("certs/node-1");
    let data = at("data");
    let operators = "access.operators=ops";
    quorate(&["server", "--data-dir", &data, "--set", operators])
        .check(2, &["err:requires tls.certs"]);
    let flags = ["--data-dir", &data, "--certs", &own, "--set", operators, "--log-level", "debug"];
    let server = Server::start(&flags);
    let with = |client: &str, arguments: &[&str]| {
        server.run(&[&["--certs", &at(&format!("certs/client-{client}"))], arguments].concat())
    };
    let made = with("ops", &["token", "create", "ci", "--role", "proposer"]);
    let secret = made.check(0, &[]).stdout.trim().to_owned();
    assert!(secret.len() == "quorate_".len() + 64, "256 bits: {secret}");
    let ci = |arguments: &[&str]| with_token(&secret, &server.api, &ca, arguments);
    let mut runs = vec![
        with("ann", &["get", "lifecycle/a"]),
        with("ops", &["token", "list", "-o", "json"]),
        with("ops", &["debug", "zip", "--file", &at("report.zip")]),
        ci(&["create", "lifecycle/a"]),
        ci(&["history", "lifecycle/a", "-o", "json"]),
        ci(&["cluster", "transfer"]),
        quorate(&["config", "dump", "--certs", &own]),
    ];
    runs[0].check(1, &["err:requires the role reader", "err:ann has no role"]);
    runs[4].check(0, &["out:\"actor\": \"ci\""]);
    runs[5].check(1, &["err:requires the role operator", "err:ci has proposer"]);
    let open = binary(&["--endpoint", "http://192.0.2.1", "get", "lifecycle/a"])
        .env("QUORATE_TOKEN", &secret)
        .output()
        .expect("the binary runs");
    runs.push(Run::of(&open));
    runs[7].check(2, &["err:refusing to send the token unencrypted", "err:https"]);
    runs.push(ci(&["token", "revoke", "ci"]));
    // An import bypasses guards, which a proposer must not do.
    std::fs::write(at("table.csv"), "id,state\nb,Running\n").expect("a file");
    let import = ["import", &at("table.csv"), "--machine", "lifecycle", "-o", "json"];
    ci(&import).check(1, &["err:requires the role operator"]);
    with("ops", &import).check(0, &["out:\"committed\": 1"]);

    for run in &runs {
        assert!(!format!("{run:?}").contains(&secret), "{run:#?}");
    }
    // The last request is denied, and the audit log says so.
    let log = || server.daemon.output().unwrap();
    let is_denial = |line: &str| {
        ["audit", "/v1/principals/ci", "allowed=false"].iter().all(|word| line.contains(word))
    };
    quorate_e2e::wait_until("the denial is logged", || log().lines().any(is_denial)).unwrap();
    assert!(!log().contains(&secret), "the token is in the log");
    let mut found = Vec::new();
    files(dir.path(), &mut found);
    for (name, content) in &found {
        let is_there = content.windows(secret.len()).any(|part| part == secret.as_bytes());
        assert!(!is_there, "the token is in {name}");
    }
    assert!(found.iter().any(|(name, _)| name.starts_with(&data)), "the data was searched");
}

#[test]
#[ignore = "needs server processes"]
fn a_history_proves_who_signed_a_transition() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start_with(1, dir.path(), &["--tls"]);
    let at = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
    let (certs, file) = (at("certs/client-dev"), at("dev.key"));
    let run = |arguments: &[&str]| {
        quorate(&[&["--endpoint", &dev.endpoints, "--certs", &certs], arguments].concat())
    };
    run(&["key", "create", "dev", "--file", &file]).check(3, &["err:no principal dev"]);
    assert!(!Path::new(&file).exists(), "a key that the cluster does not know is of no use");
    run(&["token", "create", "dev", "--role", "operator", "--certificate"]).check(0, &[]);
    let made = run(&["key", "create", "dev", "--file", &file]);
    made.check(0, &["out:dev.key", "err:keep the file secret"]);
    let public_key = made.stderr.trim().rsplit(' ').next().expect("the last word is the key");
    let mode = std::fs::metadata(&file).expect("the key file").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    run(&["key", "create", "dev", "--file", &file]).check(1, &["err:File exists", "err:--file"]);
    run(&["create", "lifecycle/a"]).check(0, &[]);
    let start = [
        "propose",
        "lifecycle/a",
        "start",
        "--sign",
        &file,
        "--key",
        "k",
        "--until",
        "99999999999999",
    ];
    let first = run(&start);
    first.check(0, &["out:Running"]);
    assert_eq!(run(&start).stdout, first.stdout, "a repeated proposal gets its first response");
    run(&start[..7]).check(4, &["err:idempotency_conflict", "err:the same --until"]);
    run(&["propose", "lifecycle/a", "stop"]).check(0, &["out:Stopped"]);
    run(&["key", "revoke", "dev"]).check(0, &["out:on all nodes"]);
    run(&["propose", "lifecycle/a", "reset", "--sign", &file])
        .check(1, &["err:no key", "err:key create"]);
    let history = run(&["history", "lifecycle/a", "--verify"]);
    history.check(0, &[&format!("out:signed by dev with key {public_key}"), "out:unsigned"]);
}
