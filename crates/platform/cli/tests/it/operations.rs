//! Situations that operators meet: moved hosts, restores with TLS, partial partitions and expiring
//! certificates.

use std::path::Path;

use quorate_e2e::{free_address, free_addresses};
use serde_json::Value;

use crate::support::dev::Dev;
use crate::support::run::{Run, eventually, path, quorate};
use crate::support::server::Server;

/// Waits until `server` has a leader and reaches `voters` voters, and returns their ids.
fn settled(server: &Server, flags: &[&str], voters: usize) -> Vec<u64> {
    let ids = |run: &Run| -> Vec<u64> {
        let members = run.json()["members"].as_array().cloned().unwrap_or_default();
        members
            .iter()
            .filter(|member| member["voter"] == true)
            .filter_map(|member| member["id"].as_u64())
            .collect()
    };
    let status = || server.run(&[flags, &["cluster", "status", "-o", "json"]].concat());
    ids(&eventually(status, |run| {
        run.code == 0 && run.json()["leader"].is_u64() && ids(run).len() == voters
    }))
}

/// Waits until `quorate doctor` reports exactly these codes, and returns the texts. The disks of a
/// busy host may be slow.
fn diagnosed(doctor: impl Fn(&[&str]) -> Run, codes: &[&str]) -> String {
    let findings = |run: &Run| -> Vec<Value> {
        let all = run.json()["findings"].as_array().cloned().expect("a list");
        all.into_iter().filter(|finding| finding["code"] != "slow_disk").collect()
    };
    let has_codes = |run: &Run| findings(run).iter().map(|finding| &finding["code"]).eq(codes);
    let run = eventually(|| doctor(&["doctor", "-o", "json"]), has_codes);
    assert!(codes.is_empty() || run.code != 0, "{run:#?}");
    findings(&run).iter().map(|finding| finding["detail"].to_string()).collect()
}

/// Makes a CA and certificates for the nodes 1 to 3, which name no host but the local one.
fn certificates(dir: &Path, days: &str) -> [String; 3] {
    let certs = path(dir, "certs");
    quorate(&["cert", "init", "--dir", &certs]).check(0, &[]);
    quorate(&["cert", "node", "1", "2", "3", "--days", days, "--dir", &certs]).check(0, &[]);
    [1, 2, 3].map(|id| format!("{certs}/node-{id}"))
}

#[test]
#[ignore = "needs server processes"]
fn a_cluster_grown_by_join_comes_back_when_all_addresses_change() {
    let dir = tempfile::tempdir().expect("a directory");
    let certs = certificates(dir.path(), "365");
    let start = |node: usize, peer: &str, more: &[&str]| {
        let data = path(dir.path(), &node.to_string());
        Server::start_on(
            "127.0.0.1:0",
            peer,
            &[&["--data-dir", &data, "--certs", &certs[node]], more].concat(),
        )
    };
    let client = ["--certs", certs[0].as_str()];
    let start_all = |peers: &[String]| {
        let first = start(0, &peers[0], &[]);
        let second = start(1, &peers[1], &["--join", &first.peer]);
        // Node 3 never asks node 1 itself.
        let third = start(2, &peers[2], &["--join", &second.peer]);
        let servers = [first, second, third];
        servers.iter().for_each(|server| drop(settled(server, &client, 3)));
        servers
    };
    let servers = start_all(&free_addresses(3).unwrap());
    servers[0].run(&[&client[..], &["create", "lifecycle/a"]].concat()).check(0, &["out:Init"]);
    drop(servers);

    let moved = free_addresses(3).unwrap();
    let servers = start_all(&moved);
    let read = |server: &Server| server.run(&[&client[..], &["get", "lifecycle/a"]].concat());
    eventually(|| read(&servers[2]), |run| run.stdout.contains("Init"));

    // The new addresses are saved: nodes 2 and 3 find each other without node 1 and without --join.
    let cache = dir.path().join("1/ADDRESSES");
    eventually(
        || read(&servers[1]),
        |_| std::fs::read_to_string(&cache).is_ok_and(|text| text.contains(&moved[2])),
    );
    drop(servers);
    let servers = [1, 2].map(|node| start(node, &moved[node], &[]));
    eventually(|| read(&servers[1]), |run| run.stdout.contains("Init"));
}

#[test]
#[ignore = "needs server processes"]
fn after_a_restore_the_existing_certificates_join_in_any_order_on_new_hosts() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| path(dir.path(), name);
    let dev = Dev::start_with(3, dir.path(), &["--tls"]);
    let client = ["--certs", &at("certs/client-dev")];
    dev.run(&[&client[..], &["create", "lifecycle/a"]].concat()).check(0, &["out:Init"]);
    dev.run(&[&client[..], &["backup", "create", "--file", &at("backup")]].concat()).check(0, &[]);
    dev.end("KILL");
    std::fs::remove_file(at("certs/ca.key")).expect("it is there");

    let restore = ["backup", "restore", &at("backup"), "--data-dir"];
    quorate(&[&restore[..], &[&at("new")]].concat()).check(0, &["out:n1 as its only member"]);
    // The certificates do not name this host.
    let own = ["--config", &at("new/recovered.toml"), "--certs", &at("certs/node-1")];
    let first = Server::start_on(&free_address().unwrap(), "127.0.0.1:0", &own);
    let join = |id: u64| {
        let (data, certs) = (at(&format!("new-{id}")), at(&format!("certs/node-{id}")));
        Server::start(&["--join", &first.peer, "--data-dir", &data, "--certs", &certs])
    };
    let others = [join(3), join(2)];
    assert_eq!(settled(&others[1], &client, 3), [1, 2, 3]);
    others[1].run(&[&client[..], &["cluster", "resume"]].concat()).check(0, &["out:resumed"]);
    others[1]
        .run(&[&client[..], &["propose", "lifecycle/a", "start"]].concat())
        .check(0, &["out:Running"]);

    quorate(&[&restore[..], &[&at("other"), "--id", "0"]].concat())
        .check(2, &["err:invalid node id"]);
    quorate(&[&restore[..], &[&at("other"), "--id", "3"]].concat())
        .check(0, &["out:n3 as its only member"]);
}

/// Regression test: the node formed a new, empty cluster if no member had called it within 1.2 s.
#[test]
#[ignore = "needs server processes"]
fn the_first_node_of_a_grown_cluster_waits_for_the_others_after_it_loses_its_disk() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| path(dir.path(), name);
    let peers = free_addresses(2).unwrap();
    let start = |node: usize, more: &[&str]| {
        let data = at(&node.to_string());
        let arguments = [&["--data-dir", &data], more].concat();
        Server::start_without_init("127.0.0.1:0", &peers[node], &arguments)
    };
    let first = start(0, &[]);
    first.init(&[]).check(0, &["out:initialized cluster"]);
    let second = start(1, &["--join", &first.peer]);
    settled(&second, &[], 2);
    // Each of these commits needs node 2, so afterwards the change of voters is complete.
    second.run(&["create", "lifecycle/a"]).check(0, &[]);
    second.run(&["propose", "lifecycle/a", "start"]).check(0, &[]);
    drop([first, second]);

    std::fs::remove_dir_all(at("0")).expect("the node has stopped");
    let first = start(0, &[]);
    let write = first.run(&["--timeout", "3s", "create", "lifecycle/b"]);
    assert_ne!(write.code, 0, "the node has formed a cluster: {write:#?}");
    let response = first.get("/readyz");
    assert!(response.contains(" 503 ") && response.contains("quorate cluster init"), "{response}");
    first.run(&["doctor"]).check(6, &["out:empty data directory", "out:quorate cluster init"]);

    let _second = start(1, &[]);
    eventually(|| first.run(&["get", "lifecycle/a"]), |run| run.stdout.contains("Running"));
    first.init(&[]).check(3, &["err:the cluster is already initialized"]);
}

#[test]
#[ignore = "needs server processes"]
fn doctor_finds_a_cut_between_two_nodes_through_any_one_endpoint() {
    let dir = tempfile::tempdir().expect("a directory");
    let peers = free_addresses(3).unwrap();
    let start = |id: usize, peers: &[String]| {
        let members = format!("cluster.members=1={},2={},3={}", peers[0], peers[1], peers[2]);
        let data = path(dir.path(), &id.to_string());
        Server::start_on(
            "127.0.0.1:0",
            &peers[id - 1],
            &["--id", &id.to_string(), "--data-dir", &data, "--set", &members],
        )
    };
    let [first, second, third] = [1, 2, 3].map(|id| start(id, &peers));
    third.init(&[]).check(0, &["out:initialized cluster"]);
    diagnosed(|doctor| second.run(doctor), &[]);
    drop(first);
    let first = start(1, &[peers[0].clone(), peers[1].clone(), free_address().unwrap()]);
    for server in [&first, &second, &third] {
        let text = diagnosed(|doctor| server.run(doctor), &["partial_partition"]);
        assert!(text.contains("node 1 cannot reach node 3"), "{text}");
    }
}

#[test]
#[ignore = "needs server processes"]
fn doctor_names_two_voters_another_cluster_a_dead_endpoint_and_a_rejected_node() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| path(dir.path(), name);
    let first = Server::start(&["--data-dir", &at("1")]);
    let peer = free_address().unwrap();
    let second =
        Server::start_on("127.0.0.1:0", &peer, &["--data-dir", &at("2"), "--join", &first.peer]);
    diagnosed(|doctor| first.run(doctor), &["two_voters"]);
    let with = |other: &str, doctor: &[&str]| {
        quorate(&[&["--endpoint", &format!("{},{other}", first.api)], doctor].concat())
    };
    diagnosed(|doctor| with("127.0.0.1:1", doctor), &["endpoint_failed", "two_voters"]);

    drop(second);
    let outsider = Server::start_on(
        "127.0.0.1:0",
        &peer,
        &["--id", "2", "--data-dir", &at("3"), "--set", "cluster.token=other"],
    );
    let text = diagnosed(|doctor| first.run(doctor), &["no_leader", "rejected", "two_voters"]);
    assert!(text.contains("wrong cluster"), "{text}");
    eventually(
        || with(&outsider.api, &["doctor"]),
        |run| run.stdout.contains("belong to 2 different clusters"),
    );
}

#[test]
#[ignore = "needs server processes"]
fn doctor_and_the_metrics_show_an_expiring_certificate_until_it_is_renewed() {
    let dir = tempfile::tempdir().expect("a directory");
    let [own, client, _] = certificates(dir.path(), "3");
    let server = Server::start(&["--data-dir", &path(dir.path(), "data"), "--certs", &own]);
    let run = |arguments: &[&str]| server.run(&[&["--certs", &client], arguments].concat());
    let text = diagnosed(run, &["certificate_expiry"]);
    assert!(
        text.contains("the certificate of node 1 expires in 2 days") || text.contains("in 3 days"),
        "{text}"
    );

    // The archive is not compressed, and has the metrics.
    let archive = path(dir.path(), "debug.zip");
    run(&["debug", "zip", "--timeout", "60s", "--file", &archive]).check(0, &[]);
    let archive = String::from_utf8_lossy(&std::fs::read(archive).expect("a file")).into_owned();
    let days_left = |certificate: &str| {
        let series = format!(
            "quorate_certificate_expiry_timestamp_seconds{{certificate=\"{certificate}\"}} "
        );
        let expiry: u64 = archive
            .lines()
            .find_map(|line| line.strip_prefix(&series)?.parse().ok())
            .expect("a sample");
        (expiry - std::time::UNIX_EPOCH.elapsed().expect("it is after 1970").as_secs())
            .div_ceil(86_400)
    };
    assert_eq!([days_left("node"), days_left("ca")], [3, 3_650]);

    quorate(&["cert", "node", "1", "--dir", &path(dir.path(), "certs")]).check(0, &[]);
    diagnosed(run, &[]);
}

#[test]
#[ignore = "needs server processes"]
fn the_nodes_of_a_healthy_cluster_report_equal_checksums_that_follow_the_state() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(3, dir.path());
    let checksum_after = |id: &str| {
        let index =
            dev.run(&["create", &format!("lifecycle/{id}"), "-o", "json"]).json()["index"].as_u64();
        let checksum = |run: &Run, node: usize| run.json()["members"][node]["checksum"].clone();
        let agree = |run: &Run| {
            checksum(run, 0)["index"].as_u64() >= index
                && (1..3).all(|node| checksum(run, node) == checksum(run, 0))
        };
        checksum(&eventually(|| dev.run(&["cluster", "status", "-o", "json"]), agree), 0)["value"]
            .clone()
    };
    assert_ne!(checksum_after("a"), checksum_after("b"));
}
