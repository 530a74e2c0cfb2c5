//! Tests of the diagnosis with hand-written statuses, without a running cluster.

use quorate_api::cluster::ClusterStatus;
use quorate_api::diagnosis::findings;
use serde_json::{Value, json};

/// Builds the status of three voters. Each item of `nodes` is an object that overrides healthy values, or the error text of an unreachable node.
fn status(leader: Option<u64>, nodes: [Value; 3]) -> ClusterStatus {
    let (mut members, mut failed) = (Vec::new(), Vec::new());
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

/// Checks that the findings, formatted as `code node`, equal `expected`, and that the first finding contains `words`.
fn check(statuses: &[ClusterStatus], expected: &[&str], words: &str) {
    let found = findings(statuses);
    let name = |finding: &Value| format!("{} {}", finding["code"].as_str().unwrap(), finding["node"]);
    let names: Vec<String> = found.iter().map(|one| name(&serde_json::to_value(one).unwrap())).collect();
    assert_eq!(names, expected, "{found:#?}");
    assert!(found.iter().all(|finding| !finding.action.is_empty()), "{found:#?}");
    let first = found.first().map_or("", |finding| &finding.what);
    assert!(first.contains(words), "`{words}` is missing: {first}");
}

#[test]
fn each_problem_of_a_status_is_named_and_the_heaviest_comes_first() {
    let well = || json!({});
    let down = || json!("connection refused");
    let one = |change: Value| [status(Some(1), [well(), change, well()])];
    check(&[], &[], "");
    check(&one(well()), &[], "");
    check(&one(down()), &["not_reached 2"], "node 2 at n2:7481 did not answer: connection refused");
    check(&one(json!({"disk_full": true})), &["disk_full 2"], "the disk of node 2 is full");
    check(
        &one(json!({"damaged_entries": 4, "state_lost": true})),
        &["damaged 2", "damaged 2"],
        "lost 4 entries",
    );
    check(&one(json!({"behind": true})), &["older_copy 2"], "older copy");
    check(&one(json!({"lag": 9_999})), &[], "");
    check(&one(json!({"lag": 10_000, "divergences": 1})), &["diverged 2", "behind 2"], "state of node 2");
    check(
        &one(json!({"fsync_p99_us": 262_144})),
        &["slow_disk 2"],
        "node 2 is slow: in the last minutes 99%",
    );
    check(&one(json!({"removed": true})), &["removed 2"], "was removed");
    check(&one(json!({"clock_skew_ms": -5_000})), &["clock_off 2"], "5000 ms behind");

    let slow_leader = status(Some(1), [json!({"fsync_p99_us": 262_144}), well(), well()]);
    check(&[slow_leader], &["slow_disk 1"], "the disk of node 1, the leader, is slow");
    let skewed = || json!({"clock_skew_ms": 60_000});
    // Both followers are 60 s ahead of the leader. They agree with each other, so the diagnosis must blame the leader's clock.
    check(&[status(Some(1), [well(), skewed(), skewed()])], &["clock_off 1"], "60000 ms behind");

    let no_quorum = status(None, [well(), down(), down()]);
    let three = ["no_leader null", "not_reached 2", "not_reached 3"];
    check(&[no_quorum], &three, "only 1 of 3 voters can be reached: writes and reads wait until there are 2");
    let dead_leader = status(Some(3), [well(), well(), down()]);
    check(
        &[dead_leader],
        &["no_leader null", "not_reached 3"],
        "the leader, node 3, does not answer, but 2 of 3",
    );
}

/// Node 3 is partitioned from the other nodes, but answers the client. The diagnosis must report the partition.
/// It must not report a missing leader just because node 3 knows none.
#[test]
fn a_node_that_answers_only_the_caller_is_named_as_cut_off() {
    let silent = || json!("timed out");
    let cut_off = status(None, [silent(), silent(), json!({})]);
    let others = status(Some(1), [json!({}), json!({}), silent()]);
    check(
        &[cut_off, others],
        &["not_reached 3"],
        "node 3 runs, but the other nodes do not reach it at n3:7481",
    );
}
