//! Tests of the commands `quorate server` and `quorate log inspect`. The servers run as real
//! processes.

use std::ffi::OsStr;
use std::net::TcpStream;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;

use quorate_e2e::process::Daemon;
use quorate_e2e::{NODE_ENV, free_address, http};

use crate::support::dev::{COMMAND_TIMEOUT, Dev};
use crate::support::run::{Run, binary, eventually, path, quorate, write};
use crate::support::server::{Server, remove_checkpoint};

const JSON: &[(&str, &str)] = &[("Content-Type", "application/json")];

#[test]
#[ignore = "needs server processes"]
fn a_server_takes_its_settings_from_file_and_flags_and_stops_at_a_signal() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = path(dir.path(), "data");
    let file = write(
        dir.path(),
        "quorate.toml",
        format!(
            "[node]\ndata_dir = \"{data}\"\n\n[listen]\napi = \"127.0.0.1:1\"\npeer = \"127.0.0.1:0\"\n"
        ),
    );
    let arguments =
        ["server", "--config", &file, "--listen-api", "127.0.0.1:0", "--log-level", "warn"];
    let server = Server::spawn(&mut binary(&arguments));
    server.run(&["cluster", "init"]).check(0, &[]);
    server.run(&["create", "lifecycle/a"]).check(0, &["out:Init"]);
    server.run(&["propose", "lifecycle/a", "start"]).check(0, &["out:Running"]);

    let doctor = server.run(&["doctor", "-o", "json"]);
    let findings = doctor.json()["findings"].as_array().expect("a list").clone();
    assert!(
        findings.iter().all(|finding| finding["code"] == "slow_disk"),
        "the machine may be busy: {doctor:#?}"
    );
    doctor.check(i32::from(!findings.is_empty()), &["out:\"leader\": 1"]);
    let text = server.run(&["doctor"]).stdout;
    assert!(text.contains("1 node is reachable") || text.contains("is slow"), "{text}");

    // A second server with the same data directory does not start.
    let second = ["server", "--config", &file, "--listen-api", "127.0.0.1:0"];
    quorate(&second).check(1, &[&format!("err:{data}"), "err:in use"]);

    // SIGHUP and SIGUSR1 do not stop the server.
    for (signal, words) in
        [("HUP", "settings are only read at startup"), ("USR1", "node 1 is leader")]
    {
        server.daemon.signal(signal).unwrap();
        server.logged(words);
    }
    server.run(&["get", "lifecycle/a"]).check(0, &["out:Running"]);

    assert!(server.daemon.stop("TERM").unwrap().success());

    let inspect = quorate(&["log", "inspect", &data]);
    inspect.check(0, &["err:segments 1", "out:wal/"]);
    let log = format!("{data}/wal");
    let entries = quorate(&["log", "inspect", &log, "--entries"]);
    entries.check(0, &["err:segments 1"]);
    assert!(
        entries.stdout.lines().count() > inspect.stdout.lines().count(),
        "{entries:#?}\n{inspect:#?}"
    );
    let json = quorate(&["log", "inspect", &data, "--entries", "-o", "jsonl"]);
    for line in json.check(0, &[]).stdout.lines() {
        let found: serde_json::Value = serde_json::from_str(line).expect("a line is JSON");
        assert_eq!(found["state"], "good", "{line}");
    }
    inspect.check(
        0,
        &["out:CLOSED:0 clean shutdown", "out:NODE:0 node n1", "out:PEERS:0 0 known peers"],
    );
    damage_is_named(&data);
}

/// Regression test: SIGTERM closed the port before a load balancer could notice.
#[test]
#[ignore = "needs server processes"]
fn after_sigterm_a_server_is_not_ready_but_serves_until_a_second_signal() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().to_string_lossy().into_owned();
    let server = Server::start(&["--data-dir", &data, "--set", "timeouts.drain=1h"]);
    server.run(&["create", "lifecycle/a"]).check(0, &["out:Init"]);

    server.daemon.signal("TERM").unwrap();
    server.logged("draining");
    let response = server.get("/readyz");
    assert!(response.contains(" 503 ") && response.contains("about to shut down"), "{response}");
    server.run(&["propose", "lifecycle/a", "start"]).check(0, &["out:Running"]);

    server.daemon.signal("TERM").unwrap();
    server.logged("server stopped");
    assert!(server.daemon.wait().unwrap().success());
}

/// Damages the files of a stopped node, one after the other. `log inspect` must report each of
/// them.
fn damage_is_named(data: &str) {
    remove_checkpoint(data);
    let json = |code: i32| {
        quorate(&["log", "inspect", data, "--entries", "-o", "json"]).check(code, &[]).json()
    };
    let whole = json(0);
    assert_eq!(whole["totals"]["lost_entries"], 0, "{whole:#}");
    let findings = whole["findings"].as_array().expect("all findings are in one document");
    let command = findings
        .iter()
        .rfind(|one| one["what"].as_str().is_some_and(|w| w.starts_with("command ")));
    let command = command.expect("a command was proposed");
    let text = |key: &str| command[key].as_str().expect("text").to_owned();
    let offset = usize::try_from(command["offset"].as_u64().expect("a number")).expect("it fits");
    let flip = |name: &str, at: usize| {
        let path = format!("{data}/{name}");
        let mut bytes = std::fs::read(&path).expect("the file is there");
        bytes[at] ^= 1;
        std::fs::write(&path, bytes).expect("the node is stopped");
    };
    flip(&text("file"), offset + 50);
    let id = text("what").split([' ', ',']).nth(1).expect("its id").to_owned();
    let run = quorate(&["log", "inspect", data]);
    run.check(
        1,
        &[
            &format!("out:DAMAGED (repairable) entry {id} is lost on this node"),
            "err:repair them from its peers",
        ],
    );
    assert_eq!(json(1)["totals"]["lost_entries"], 1);

    flip("LOG", 30);
    flip("PEERS", 30);
    std::fs::remove_file(format!("{data}/NODE")).expect("the file is there");
    let words = [
        "out:NODE:0 DAMAGED",
        "out:PEERS:0 DAMAGED",
        "out:LOG:0 DAMAGED",
        "err:start the node with an empty one",
    ];
    quorate(&["log", "inspect", data]).check(1, &words);
}

#[test]
#[ignore = "needs server processes"]
fn the_log_level_changes_at_runtime_and_logs_carry_trace_ids() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().to_string_lossy().into_owned();
    let server =
        Server::start(&["--data-dir", &data, "--log-level", "error", "--log-format", "json"]);
    let set_level = |level: &str| {
        let body = format!(r#"{{"level":"{level}"}}"#);
        http::request(&server.api, "PUT", "/v1/log-level", JSON, &body).expect("it responds")
    };
    assert!(set_level("loud").contains("invalid level `loud`"));
    assert!(set_level("debug").contains(r#"{"level":"debug","previous":"error"}"#));
    server.run(&["create", "lifecycle/a"]).check(0, &[]);
    let run = server.run(&["propose", "lifecycle/a", "start", "--trace"]);
    let trace = run
        .check(0, &["out:committed"])
        .stderr
        .trim()
        .strip_prefix("trace ")
        .expect("it is printed");
    let line = server.logged(trace);
    let line: serde_json::Value = serde_json::from_str(&line).expect("a line is JSON");
    assert_eq!(
        (&line["level"], &line["spans"][0]["trace_id"]),
        (&"DEBUG".into(), &trace.into()),
        "{line}"
    );
}

/// Regression test: idle connections used up the file descriptors, and the node stopped when its
/// log needed the next segment.
///
/// Threat: an unauthenticated attacker exhausts a node's file descriptors.
#[test]
#[ignore = "needs server processes"]
fn idle_connections_on_both_ports_leave_file_descriptors_for_the_log() {
    let dir = tempfile::tempdir().expect("a directory");
    let limited = |limits: &str| {
        let mut command = Command::new("/bin/sh");
        command.args([
            "-c",
            &format!("{limits} && exec \"$@\""),
            "sh",
            env!("CARGO_BIN_EXE_quorate"),
            "server",
        ]);
        command
            .args(["--listen-api", "127.0.0.1:0", "--listen-peer", "127.0.0.1:0", "--data-dir"])
            .arg(dir.path());
        command.env_clear().envs(NODE_ENV);
        command
    };
    // The node starts only because it raises its soft limit.
    let server = Server::spawn(&mut limited("ulimit -Sn 256 && ulimit -Hn 600"));
    server.init(&[]).check(0, &[]);
    server.run(&["create", "lifecycle/a"]).check(0, &["out:Init"]);
    let addresses =
        std::iter::repeat_n(&server.api, 620).chain(std::iter::repeat_n(&server.peer, 250));
    let idle: Vec<_> =
        addresses.map(|address| TcpStream::connect(address).expect("it listens")).collect();
    let data = format!(r#"{{"x":"{}"}}"#, "x".repeat(60_000));
    // Two segments and a half.
    for event in ["start", "stop", "reset"].iter().cycle().take(170) {
        let body = format!(r#"{{"event":"{event}","data":{data}}}"#);
        let path = "/v1/machines/lifecycle/instances/a/proposals";
        let response = http::request(&server.api, "POST", path, JSON, &body).expect("it responds");
        assert!(response.contains("committed"), "{response}");
    }
    drop((idle, server));
    let refused = Run::of(&limited("ulimit -n 256").output().expect("it runs"));
    refused.check(2, &["err:the limit on open files is 256", "err:ulimit -n"]);
}

#[test]
#[ignore = "needs a long run"]
fn a_watch_that_cannot_reconnect_says_so_and_how_to_continue() {
    let run = quorate(&[
        "--endpoint",
        "127.0.0.1:1",
        "--timeout",
        "1s",
        "watch",
        "--from",
        "0000000000000007-4.0",
    ]);
    run.check(
        6,
        &["err:cannot reconnect", "err:resume with --from 0000000000000007-4.0", "err:127.0.0.1:1"],
    );
}

/// Regression test: without a quorum a command needed a minute to fail, and gave no reason.
#[test]
#[ignore = "needs server processes"]
fn without_a_quorum_commands_explain_the_wait_and_time_out() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().to_string_lossy().into_owned();
    let members = "cluster.members=1=127.0.0.1:0,2=127.0.0.1:1,3=127.0.0.1:2";
    let server = Server::start(&[
        "--id",
        "1",
        "--data-dir",
        &data,
        "--set",
        members,
        "--log-level",
        "error",
    ]);

    server.get("/livez");
    let endpoint = &server.api;
    let run = |arguments: &[&str]| {
        quorate(&[&["--endpoint", endpoint, "--timeout", "10s"], arguments].concat())
    };
    // A node responds shortly before the timeout. On a busy host the response can come too late, and the
    // command then rightly reports an unknown outcome. Such a command is repeated.
    let expect = |arguments: &[&str], code, words: &[&str]| {
        let has_words = |run: &Run| {
            words.iter().all(|word| run.stderr.contains(word.trim_start_matches("err:")))
        };
        eventually(|| run(arguments), has_words).check(code, words);
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let words = [
                "err:waiting: there is no leader: node 1 has an empty data directory",
                "err:; node 2 at 127.0.0.1:1: ",
                "err:; node 3 at",
                "err:giving up after 10s",
                "err:not applied: ",
                "err:quorate cluster status",
            ];
            expect(&["propose", "lifecycle/a", "start"], 6, &words);
        });
        scope.spawn(|| {
            expect(&["get", "lifecycle/a"], 6, &["err:timed out waiting for a quorum"]);
        });
        scope.spawn(|| {
            let words = ["err:not all initial members have confirmed", "err:; node 3: "];
            expect(&["cluster", "init"], 7, &words);
        });
        // Regression test: changes of the cluster that no leader had accepted were reported with
        // the outcome "unknown".
        for change in [&["remove", "3"][..], &["add", "127.0.0.1:9"], &["transfer"]] {
            scope.spawn(move || {
                let words = ["err:no leader is known: nothing was changed"];
                expect(&[&["cluster"], change].concat(), 6, &words);
            });
        }
    });
    let words = [
        "out:1. there is no leader: node 1 has an empty data directory",
        "out:start all nodes of `cluster.members`",
    ];
    server.run(&["doctor"]).check(6, &words);
}

/// The archive of `debug zip` must contain no secret, because operators attach it to bug reports.
///
/// Threat: a bug report leaks secrets.
#[test]
#[ignore = "needs server processes"]
fn debug_zip_lists_missing_nodes_and_has_no_secrets() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
    let token = "cluster.token=a-well-known-secret";
    let members = "cluster.members=1=127.0.0.1:0,2=127.0.0.1:1";
    let server =
        Server::start(&["--id", "1", "--data-dir", &at("data"), "--set", members, "--set", token]);
    // Right after its start a node does not report its peers yet.
    eventually(|| server.run(&["cluster", "status"]), |run| run.stdout.contains("n2"));
    let zip = ["debug", "zip", "--file", &at("report.zip")];
    server
        .run(&zip)
        .check(0, &["out:report.zip", "err:warning: node 2 at 127.0.0.1:1 did not respond: "]);
    // The files in the archive are not compressed.
    let archive = std::fs::read(at("report.zip")).expect("the archive is there");
    let archive = String::from_utf8_lossy(&archive);
    for text in [
        "diagnosis.json",
        "\"code\": \"no_leader\"",
        "n1/config.json",
        "\"value\": \"********\"",
        "n1/cluster.json",
        "n1/metrics.txt",
        "quorate_leader 0",
        "missing.txt",
        "node 2 at 127.0.0.1:1 did not respond: ",
    ] {
        assert!(archive.contains(text), "`{text}` is missing");
    }
    assert!(!archive.contains("well-known-secret"), "the token is in the archive");
    server.run(&zip).check(1, &["err:cannot write", "err:exists"]);
}

/// A node joins with the address of one member, and is removed again.
#[test]
#[ignore = "needs server processes"]
fn a_server_joins_a_running_cluster_by_the_address_of_any_member() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(3, &dir.path().join("dev"));
    dev.run(&["create", "lifecycle/a"]).check(0, &["out:Init"]);
    let member = dev.peers.split(',').next_back().expect("it has nodes").to_owned();
    let data = path(dir.path(), "joined");
    // The node listens on all addresses of its host, as in a container. So it needs
    // --advertise-peer.
    let everywhere = [
        "--insecure",
        "--listen-api",
        "127.0.0.1:0",
        "--listen-peer",
        "0.0.0.0:0",
        "--log-level",
        "warn",
    ];
    let arguments = [&["server", "--join", &member, "--data-dir", &data], &everywhere[..]].concat();
    quorate(&arguments).check(2, &["err:other nodes cannot connect to", "err:advertise.peer"]);
    let arguments = [&arguments[..], &["--advertise-peer", "localhost:0"]].concat();
    let server = Server::spawn(&mut binary(&arguments));
    server.run(&["propose", "lifecycle/a", "start"]).check(0, &["out:Running"]);
    let status = dev.run(&["cluster", "status"]);
    status.check(0, &["out:n4", "out:localhost:", "out:SNAPSHOT", "out:none"]);
    assert!(!status.stdout.contains("n5"), "{status:#?}");
    assert!(server.daemon.stop("TERM").unwrap().success());
    dev.run(&["cluster", "remove", "4"]).check(0, &["out:n4 was removed"]);
    dev.run(&["cluster", "remove", "4"]).check(3, &["err:not a member"]);
    dev.run(&["cluster", "add", "127.0.0.1:9", "--id", "4"])
        .check(3, &["err:never reused", "err:5"]);
    // Regression test: `cluster add` accepted a node id so large that the log could not be opened
    // again.
    for (id, exit) in
        [("18446744073709551615", 2), ("9007199254740993", 2), ("9007199254740992", 3)]
    {
        dev.run(&["cluster", "add", "127.0.0.1:9", "--id", id]).check(exit, &["err:id"]);
    }
    let words = ["out:n5", "err:must have feature level 2", "err:--id 5 --listen-peer 127.0.0.1:9"];
    dev.run(&["cluster", "add", "127.0.0.1:9", "--learner"]).check(0, &words);
    dev.run(&["cluster", "demote", "5"]).check(0, &["out:n5 was demoted"]);
}

/// Regression test: a node that had joined did not start again without `--join`.
#[test]
#[ignore = "needs server processes"]
fn a_joined_server_restarts_without_the_join_flag() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("dev"));
    dev.run(&["create", "lifecycle/a"]).check(0, &["out:Init"]);
    let data = path(dir.path(), "joined");
    let peer = free_address().unwrap();
    let first =
        Server::start_on("127.0.0.1:0", &peer, &["--join", &dev.peers, "--data-dir", &data]);
    first.run(&["--timeout", COMMAND_TIMEOUT, "get", "lifecycle/a"]).check(0, &["out:Init"]);
    drop(first);
    let second = Server::start_without_init("127.0.0.1:0", &peer, &["--data-dir", &data]);
    second.run(&["--timeout", COMMAND_TIMEOUT, "get", "lifecycle/a"]).check(0, &["out:Init"]);
}

#[test]
fn a_server_waits_for_the_member_that_it_is_to_join() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().to_string_lossy().into_owned();
    let listens = ["--listen-api", "127.0.0.1:0", "--listen-peer", "127.0.0.1:0"];
    let join = ["server", "--join", "127.0.0.1:1,pod.invalid:1", "--data-dir", &data];
    let server = Daemon::spawn(&mut binary(&[&join[..], &listens].concat())).unwrap();
    server.wait_for_line("waiting to join a cluster").expect("the node prints it");
    assert!(server.stop("TERM").unwrap().success());
}

#[test]
#[ignore = "needs server processes"]
fn new_servers_join_in_any_order_through_whichever_address_is_a_member() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| path(dir.path(), name);
    let first = Server::start(&["--data-dir", &at("1")]);
    let empty =
        Server::start_without_init("127.0.0.1:0", "127.0.0.1:0", &["--data-dir", &at("empty")]);
    let seeds = format!("127.0.0.1:1,{},{},{}", empty.peer, first.api, first.peer);
    let _joined =
        ["3", "2"].map(|id| Server::start(&["--join", &seeds, "--id", id, "--data-dir", &at(id)]));
    eventually(|| first.run(&["cluster", "status", "-o", "json"]), |run| run.json()["voters"] == 3);
}

#[test]
#[ignore = "needs server processes"]
fn a_server_does_not_start_if_its_settings_name_another_cluster_or_node() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| path(dir.path(), name);
    let [own, other] = ["own", "other"].map(|name| Server::start(&["--data-dir", &at(name)]));
    let join = |data: &str, flags: &[&str]| {
        let server = ["server", "--listen-api=127.0.0.1:0", "--listen-peer=127.0.0.1:0"];
        quorate(&[&server[..], &["--data-dir", &at(data)], flags].concat())
    };
    join("new", &["--join", &own.api]).check(1, &["err:use the node's peer port"]);
    drop(own);
    join("own", &["--join", &other.peer]).check(2, &["err:Keep this directory"]);
    join("own", &["--join", "127.0.0.1:1", "--id=2"]).check(1, &["err:belongs to node n1"]);
}

#[test]
fn a_variable_that_is_not_utf8_is_refused_instead_of_ignored() {
    let latin1 = OsStr::from_bytes(b"/mnt/donn\xe9es");
    let output = binary(&["config", "dump"]).env("QUORATE_BACKUP__URL", latin1).output();
    Run::of(&output.expect("the binary runs")).check(2, &["err:QUORATE_BACKUP__URL", "err:UTF-8"]);
}
