//! Tests of the diagnosis with hand-written statuses, without a running cluster.

use quorate_api::cluster::ClusterStatus;
use quorate_api::diagnosis::findings;
use quorate_api::storage::{StorageSettings, StorageUsage};
use quorate_api::task::TaskQueue;
use serde_json::{Value, json};

/// Builds the status of three voters. Each item of `nodes` is an object that overrides healthy
/// values, or the error text of an unreachable node.
fn status(leader: Option<u64>, nodes: [Value; 3]) -> ClusterStatus {
    let mut members = Vec::new();
    let mut failed = Vec::new();
    for (id, change) in (1_u64..).zip(nodes) {
        let role = if leader == Some(id) { "leader" } else { "follower" };
        let mut member = json!({"id": id, "role": role, "voter": true, "term": 1, "last": 9, "commit": 9, "applied": 9, "lag": 0,
            "clock_skew_ms": if leader == Some(id) { Value::Null } else { json!(3) }, "fsync_p99_us": 8_192, "version": "0"});
        if let Some(change) = change.as_object() {
            member.as_object_mut().unwrap().extend(change.clone());
            members.push(member);
        } else {
            failed.push(json!({"id": id, "peer": format!("n{id}:7481"), "reason": change}));
        }
    }
    let status = json!({"leader": leader, "voters": 3, "members": members, "failed": failed});
    serde_json::from_value(status).unwrap()
}

/// Checks that the findings, formatted as `code node`, equal `expected`, and that the first finding
/// contains `words`.
fn check(statuses: &[ClusterStatus], expected: &[&str], words: &str) {
    let found = findings(statuses);
    let name =
        |finding: &Value| format!("{} {}", finding["code"].as_str().unwrap(), finding["node"]);
    let names: Vec<String> =
        found.iter().map(|one| name(&serde_json::to_value(one).unwrap())).collect();
    assert_eq!(names, expected, "{found:#?}");
    assert!(found.iter().all(|finding| !finding.action.is_empty()), "{found:#?}");
    let first = found.first().map_or("", |finding| &finding.detail);
    assert!(first.contains(words), "`{words}` is missing: {first}");
}

#[test]
fn each_problem_is_reported_most_severe_first() {
    let well = || json!({});
    let down = || json!("connection refused");
    let one = |change: Value| [status(Some(1), [well(), change, well()])];
    check(&[], &[], "");
    check(&one(well()), &[], "");
    check(
        &one(down()),
        &["unreachable 2"],
        "node 2 at n2:7481 did not respond: connection refused",
    );
    check(&one(json!({"disk_full": true})), &["disk_full 2"], "the disk of node 2 is full");
    check(
        &one(json!({"damaged_entries": 4, "snapshot_lost": true})),
        &["damaged 2", "damaged 2"],
        "4 corrupt log entries",
    );
    check(&one(json!({"store_damaged": true})), &["store_damaged 2"], "store of node 2 is damaged");
    check(&one(json!({"catching_up": true})), &["rejoining 2"], "neither votes nor counts");
    let wiped = || json!({"catching_up": true, "voter": false, "last": 0});
    check(
        &[status(Some(1), [well(), wiped(), down()])],
        &["no_leader null", "unreachable 3"],
        "no quorum: node 2 lost data",
    );
    let empty = json!({"bootstrapping": true, "unreachable": [{"id": 3, "reason": "refused"}]});
    check(
        &[status(None, [empty, down(), down()])],
        &["no_leader null"],
        "`quorate cluster init` to create one; node 3: refused",
    );
    check(&one(json!({"lag": 9_999})), &[], "");
    check(
        &one(json!({"lag": 10_000, "divergences": 1})),
        &["diverged 2", "lagging 2"],
        "state of node 2",
    );
    check(
        &one(json!({"fsync_p99_us": 262_144})),
        &["slow_disk 2"],
        "node 2 is slow: its p99 fsync latency is 262 ms",
    );
    check(&one(json!({"removed": true})), &["removed 2"], "was removed");
    check(&one(json!({"clock_skew_ms": -5_000})), &["clock_skew 2"], "5000 ms behind");

    let slow_leader = status(Some(1), [json!({"fsync_p99_us": 262_144}), well(), well()]);
    check(&[slow_leader], &["slow_disk 1"], "the disk of node 1, the leader, is slow");
    let skewed = || json!({"clock_skew_ms": 60_000});
    // Both followers are 60 s ahead of the leader. They agree with each other, so the diagnosis
    // must blame the leader's clock.
    check(&[status(Some(1), [well(), skewed(), skewed()])], &["clock_skew 1"], "60000 ms behind");

    let no_quorum = status(None, [well(), down(), down()]);
    let three = ["no_leader null", "unreachable 2", "unreachable 3"];
    check(&[no_quorum], &three, "only 1 of 3 voters are reachable: reads and writes need 2");
    let dead_leader = status(Some(3), [well(), well(), down()]);
    check(
        &[dead_leader],
        &["no_leader null", "unreachable 3"],
        "the leader, node 3, is not responding, but 2 of 3",
    );
}

/// Node 3 is partitioned from the other nodes, but responds to the client. The diagnosis must
/// report the partition. It must not report a missing leader just because node 3 knows none.
#[test]
fn a_node_that_only_the_client_reaches_is_reported_as_partitioned() {
    let silent = || json!("timed out");
    let cut_off = status(None, [silent(), silent(), json!({})]);
    let others = status(Some(1), [json!({}), json!({}), silent()]);
    check(
        &[cut_off, others],
        &["unreachable 3"],
        "node 3 is running, but the other nodes cannot reach it at n3:7481",
    );
}

/// The status that `node` of cluster `a` reports while node 1 leads.
fn view(node: u64, nodes: [Value; 3]) -> ClusterStatus {
    ClusterStatus {
        node: Some(quorate_api::cluster::NodeId::new(node)),
        cluster: Some("a".to_owned()),
        ..status(Some(1), nodes)
    }
}

/// Regression test: only the most complete status was examined, and node 2 reaches all nodes.
#[test]
fn a_partial_partition_is_detected() {
    let well = || json!({});
    let silent = || json!("timed out");
    let views = [
        view(1, [well(), well(), silent()]),
        view(2, [well(), well(), well()]),
        view(3, [silent(), well(), well()]),
    ];
    check(&views, &["partial_partition 3"], "node 1 cannot reach node 3 at n3:7481 or vice versa");
    check(&views[1..], &["partial_partition 1"], "node 3 cannot reach node 1 at n1:7481, although");
    // One status is enough if a member knows that its link is down.
    let link =
        |rejected| json!({"unreachable": [{"id": 3, "reason": "why", "rejected": rejected}]});
    check(
        &[view(2, [link(false), well(), well()])],
        &["partial_partition 3"],
        "node 1 cannot reach node 3",
    );
    check(
        &[view(2, [link(true), well(), well()])],
        &["rejected 3"],
        "from node 1 to node 3 is rejected: why",
    );
    // A node that is down is one problem, not one for each link to it.
    let down = [1, 2].map(|node| view(node, [link(false), link(false), silent()]));
    check(&down, &["unreachable 3"], "did not respond");
}

#[test]
fn the_problems_of_a_node_that_is_cut_off_are_found_too() {
    let well = || json!({});
    let silent = || json!("timed out");
    let mut views = [
        view(1, [well(), well(), silent()]),
        view(3, [silent(), silent(), json!({"disk_full": true})]),
    ];
    check(&views, &["disk_full 3", "unreachable 3"], "the disk of node 3");
    views[0].failed[0].rejected = true;
    check(&views[..1], &["rejected 3"], "the connection to node 3 at n3:7481 is rejected");
}

#[test]
fn diverged_nodes_are_reported() {
    let at = |index, value| json!({"checksum": {"index": index, "value": value}});
    check(&[view(1, [at(9, "aa"), at(9, "aa"), at(8, "bb")])], &[], "");
    let differ = view(1, [at(9, "aa"), at(9, "bb"), at(9, "bb")]);
    check(
        &[differ],
        &["diverged null"],
        "the state checksum at index 9 is aa on node 1, but bb on nodes 2, 3",
    );
    let leader = |term| json!({"role": "leader", "term": term});
    check(&[view(1, [leader(2), leader(1), json!({})])], &[], "");
    check(
        &[view(1, [leader(2), leader(2), json!({})])],
        &["diverged null"],
        "nodes 1, 2 are leaders in the same term 2",
    );

    let ours = view(1, [at(9, "aa"), at(9, "aa"), at(9, "aa")]);
    let other = ClusterStatus {
        cluster: Some("b".to_owned()),
        ..view(1, [at(9, "bb"), json!("down"), json!("down")])
    };
    check(&[ours, other], &["different_clusters null"], "nodes 1, 2, 3 in a; node 1 in b");
}

#[test]
fn nodes_that_disagree_on_the_name_of_the_cluster_are_reported() {
    let named = |node, name: Option<&str>| ClusterStatus {
        cluster_name: name.map(str::to_owned),
        ..view(node, [json!({}), json!({}), json!({})])
    };
    let views = [named(1, Some("staging")), named(2, Some("staging")), named(3, None)];
    check(&views, &["different_names null"], "no name on node 3; staging on nodes 1, 2");
}

#[test]
fn risks_are_named_before_they_cause_an_outage() {
    let one = |change: Value| [view(1, [json!({}), change, json!({})])];
    let days = |days: i64| days * 86_400;
    check(
        &one(json!({"certificate_expires_in_s": days(14), "ca_expires_in_s": days(3_000)})),
        &[],
        "",
    );
    for (left_s, words) in [
        (days(13), "expires in 13 days"),
        (days(1), "in 24 hours"),
        (10, "in 10 s"),
        (-1, "has expired"),
    ] {
        check(&one(json!({"certificate_expires_in_s": left_s})), &["certificate_expiry 2"], words);
    }
    check(
        &one(json!({"ca_expires_in_s": days(2)})),
        &["certificate_expiry 2"],
        "the CA certificate of node 2",
    );

    let [healthy] = one(json!({}));
    check(
        &[ClusterStatus { voters: Some(2), ..healthy.clone() }],
        &["two_voters null"],
        "needs both",
    );
    for (used_bytes, expected, words) in [
        (799, &[][..], ""),
        (800, &["storage_quota null"], "80 % of its storage quota; at 100 % it will reject"),
        (1_000, &["storage_quota null"], "100 % of its storage quota, so it rejects"),
    ] {
        let settings = StorageSettings { quota_bytes: 1_000, ..StorageSettings::default() };
        let storage = Some(StorageUsage {
            settings,
            used_bytes,
            feed_bytes: 5_000,
            watermark_reached: false,
            pending_purges: 0,
            compacting: false,
            compaction_index: 0,
        });
        check(&[ClusterStatus { storage, ..healthy.clone() }], expected, words);
    }
}

#[test]
fn log_time_that_differs_from_the_clocks_is_reported_in_both_directions() {
    let with_offset = |offset_ms| {
        let mut status = status(Some(1), [json!({}), json!({}), json!({})]);
        status.log_time_offset_ms = Some(offset_ms);
        [status]
    };
    check(&with_offset(4_999), &[], "");
    check(&with_offset(-4_999), &[], "");
    check(&with_offset(7_200_500), &["log_time_ahead null"], "log time is 2h ahead");
    check(&with_offset(-7_200_500), &["log_time_behind null"], "it is 2h behind");
    assert!(findings(&with_offset(i64::MAX))[0].action.contains("--reset-time"));
    assert!(findings(&with_offset(i64::MIN))[0].action.contains("confirm-time"));
}

#[test]
fn task_queues_are_reported_only_if_they_need_an_operator() {
    let with = |pointer: &str, value: Value| {
        let durations = json!({"count": 0, "total_ms": 0});
        let mut queue = json!({"machine": "mail", "task": "send", "paused": false, "ordered": false,
            "counts": {"scheduled": 0, "ready": 2, "running": 0, "failed": 0, "cancelling": 0},
            "limits": {}, "overrides": {}, "states": {}, "oldest_ready_ms": 0, "started": 0,
            "completed": 0, "failed_attempts": 0, "wait": durations, "run": durations, "workers": 0});
        *queue.pointer_mut(pointer).unwrap() = value;
        let queue: TaskQueue = serde_json::from_value(queue).unwrap();
        let mut status = status(Some(1), [json!({}), json!({}), json!({})]);
        status.task_problems.extend(queue.problems(10_000));
        [status]
    };
    check(&with("/workers", json!(0)), &["tasks_unpolled null"], "mail/send has 2 ready tasks");
    check(&with("/workers", json!(1)), &[], "");
    check(&with("/counts/running", json!(1)), &[], "");
    check(&with("/oldest_ready_ms", json!(1)), &[], "");
    check(&with("/paused", json!(true)), &[], "");
    let mut restored = with("/workers", json!(0));
    restored[0].paused = true;
    check(&restored, &["cluster_paused null"], "after a restore");
}

#[test]
fn a_replay_is_reported_with_its_progress() {
    let mut status = view(1, [json!({}), json!({}), json!({})]);
    status.replay = serde_json::from_value(json!({ "applied": 40, "last": 90 })).unwrap();
    check(&[status], &["replaying 1"], "has reached entry 40 of 90");
}

#[test]
fn incidents_are_reported_by_cause_with_a_command_that_is_safe_to_paste() {
    let common =
        json!({"kind": "task", "state": "A", "name": "send", "code": "denied", "count": 4});
    let hostile = json!({"kind": "child", "name": "bill", "code": "'; reboot\n", "count": 1});
    let problems = json!({
        "machine": "mail", "incidents": 7, "waiting": 2,
        "causes": [{"cause": common, "instance": "m1"}, {"cause": hostile}],
        "long_wait": {"instance": "m2", "kind": "message", "name": "go", "reason": "quota", "waited_ms": 90_500},
    });
    let mut status = status(Some(1), [json!({}), json!({}), json!({})]);
    status.work_problems.push(serde_json::from_value(problems).unwrap());
    let expected = [
        (
            "mail has 4 incidents: the task send in A has failed with denied, for example in mail/m1",
            "`quorate incident retry mail --kind task --state A --name send --code denied`",
        ),
        (
            r"mail has 1 incident: the child bill has failed with '; reboot\n",
            r"`quorate incident retry mail --kind child --name bill --code=''\''; reboot\n'`",
        ),
        ("mail has 2 incidents with other causes", "`quorate incident list mail`"),
        (
            "the message go of mail/m2 has waited 1m 30s for storage space (the oldest of 2)",
            "`quorate incident list mail --waiting`",
        ),
    ];
    let found = findings(&[status]);
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for (finding, (detail, command)) in found.iter().zip(expected) {
        assert_eq!(finding.detail, detail);
        assert!(finding.action.contains(command), "{}", finding.action);
    }
}

#[test]
fn disks_and_backups_are_reported_before_they_cost_data() {
    let with_disk = |change: Value| {
        let mut storage = json!({
            "total_bytes": 1_000 << 20,
            "available_bytes": 200 << 20,
            "reserved_bytes": 100 << 20,
            "compacted_index": 0,
        });
        storage.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        json!({ "storage": storage })
    };
    for (change, expected, words) in [
        (json!({ "full_in_s": 86_400 }), &[][..], ""),
        (json!({ "available_bytes": 190 << 20 }), &["disk_space_low 2"], "81 % full, with 190 MiB"),
        (json!({ "full_in_s": 7_300 }), &["disk_space_low 2"], "will be full in 2 hours"),
        (json!({ "snapshot_needs_bytes": 300 << 20 }), &["no_space_for_snapshot 2"], "300 MiB"),
    ] {
        check(&[status(Some(1), [json!({}), with_disk(change), json!({})])], expected, words);
    }

    let hashed = |index: u64, hash: &str| {
        with_disk(json!({ "verification": { "index": index, "bytes": 1, "hash": hash } }))
    };
    check(&[status(Some(1), [hashed(7, "a"), hashed(7, "a"), hashed(5, "b")])], &[], "");
    let diverged = status(Some(1), [hashed(7, "a"), hashed(7, "a"), hashed(7, "b")]);
    check(&[diverged], &["diverged null"], "a on nodes 1, 2, but b on node 3");

    for (backup, expected, words) in [
        (json!({ "restorable_until_ms": 1_000 }), &[][..], ""),
        (json!({ "nodes_without_url": [2] }), &["backup_failing null"], "not set on node 2"),
        (json!({ "error": "403" }), &["backup_failing null"], "the backup fails: 403"),
        (
            json!({ "has_gap": true, "restorable_until_ms": 1_000 }),
            &["backup_failing null"],
            "it can restore up to 1970-01-01T00:00:01Z",
        ),
    ] {
        let healthy = status(Some(1), [json!({}), json!({}), json!({})]);
        let backup = serde_json::from_value(backup).unwrap();
        check(&[ClusterStatus { backup, ..healthy }], expected, words);
    }
}
