//! Tests with wall clocks that jump by hours: first only on the leader, then on all nodes. The
//! timestamps of log entries follow the clocks of a quorum, so one wrong clock must have no effect,
//! and a leap of all clocks none until an operator confirms it. Timestamps must never decrease, and
//! the results for clients must not depend on them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_e2e::dev::Dev;
use quorate_e2e::fault::clock::Clocks;
use quorate_e2e::{Cluster, ClusterOptions, cli, http, wait_until};
use serde_json::Value;

use crate::faults::single_node::{SOME_WRITES, start_load, verify};
use crate::workload::history::{Change, changes_so_far};
use crate::workload::load::{Load, connect_with_retries};

/// The tolerated difference between log timestamps and the system time. It covers the clock skew
/// that nodes accept, and delays of a slow test host.
const TOLERANCE: Duration = Duration::from_secs(60);

/// Returns all changes of all instances, in log order. Skips an instance if its creation has not
/// completed yet.
async fn all_changes(cluster: &Cluster, load: &Load) -> Vec<Change> {
    let client = connect_with_retries(&cluster.endpoint(0));
    let mut log = Vec::new();
    for id in load.recorder().instances() {
        log.extend(changes_so_far(&client, &id).await.into_iter().flat_map(|(changes, _)| changes));
    }
    log.sort_by_key(|change| change.index);
    log
}

/// Sets the clocks of `nodes` ahead of the system time by `hours`. Then kills the leader, waits
/// until writes succeed again, and restarts the killed node.
async fn jump(cluster: &mut Cluster, load: &Load, nodes: &[usize], hours: i32) {
    for node in nodes {
        cluster.clocks().unwrap().set(*node, hours).unwrap();
    }
    load.progress(SOME_WRITES).await;
    let leader = cluster.wait_leader(0, |_| true).unwrap();
    cluster.kill(leader).unwrap();
    load.progress(SOME_WRITES).await;
    cluster.start_node(leader).unwrap();
    cluster.wait_ready(leader).unwrap();
    load.progress(SOME_WRITES).await;
}

/// Returns the log timestamp of the newest change of any instance, and the current system time.
async fn times(cluster: &Cluster, load: &Load) -> (Duration, Duration) {
    let log = all_changes(cluster, load).await;
    let last = Duration::from_millis(log.last().unwrap().time_ms);
    (last, SystemTime::now().duration_since(UNIX_EPOCH).unwrap())
}

/// Runs a command, checks its exit code, and returns all that it has printed.
#[track_caller]
fn run(endpoints: &str, args: &[&str], code: i32) -> String {
    let output = cli(endpoints, args).unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{args:?}: {text}");
    text
}

fn hours_from_now(hours: u64) -> String {
    let time = SystemTime::now() + Duration::from_secs(hours * 3_600);
    humantime::format_rfc3339_seconds(time).to_string()
}

/// Creates the instance `lifecycle/ID`, and returns by how many hours its time is ahead.
fn hours_ahead(endpoints: &str, id: &str) -> u64 {
    let name = format!("lifecycle/{id}");
    run(endpoints, &["create", &name], 0);
    let instance: Value =
        serde_json::from_str(&run(endpoints, &["get", &name, "-o", "json"], 0)).unwrap();
    let created = UNIX_EPOCH + Duration::from_millis(instance["created_ms"].as_u64().unwrap());
    let ahead = (created + TOLERANCE).duration_since(SystemTime::now()).expect("it is not behind");
    ahead.as_secs() / 3_600
}

fn offset_hours(cluster: &Cluster) -> f64 {
    let metrics = http::get(cluster.api(0), "/metrics").unwrap();
    let mut lines = metrics.lines();
    let seconds = lines.find_map(|line| line.strip_prefix("quorate_log_time_offset_seconds "));
    (seconds.unwrap().parse::<f64>().unwrap() / 3_600.0).round()
}

#[test]
#[ignore = "needs libfaketime"]
fn wrong_log_time_is_prevented_reported_and_reset() {
    let clocks = Some(Clocks::find().unwrap());
    let options = ClusterOptions { size: 1, clocks, ..ClusterOptions::default() };
    let mut cluster = Cluster::start_with(options).unwrap();
    let endpoints = cluster.endpoints();
    assert_eq!(hours_ahead(&endpoints, "before"), 0);

    cluster.clocks().unwrap().set(0, 720).unwrap();
    cluster.wait_log(0, "the wall clocks have leapt ahead").unwrap();
    assert_eq!(hours_ahead(&endpoints, "during"), 0);
    assert_eq!(offset_hours(&cluster), -720.0);
    assert!(run(&endpoints, &["doctor"], 1).contains("confirm-time"));
    let refused = cluster.cli(&["cluster", "confirm-time", &hours_from_now(0)]).unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("s ahead of the given time"));

    // A cluster that was switched off cannot tell a leap from the time that has passed.
    cluster.stop(0).unwrap();
    cluster.start_node(0).unwrap();
    cluster.wait_ready(0).unwrap();
    assert_eq!(hours_ahead(&endpoints, "restarted"), 720);
    run(&endpoints, &["doctor"], 0);

    cluster.clocks().unwrap().set(0, 0).unwrap();
    cluster.wait_log(0, "log time is ahead of the wall clocks").unwrap();
    assert_eq!(hours_ahead(&endpoints, "corrected"), 720);
    assert_eq!(offset_hours(&cluster), 720.0);
    assert!(run(&endpoints, &["doctor"], 1).contains("--reset-time"));

    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
    let backup = path("backup");
    run(&endpoints, &["backup", "create", "--file", &backup], 0);
    let kept = run(&endpoints, &["backup", "restore", &backup, "--data-dir", &path("kept")], 0);
    assert!(kept.contains("ahead of this host's clock"), "{kept}");
    let restore = ["backup", "restore", &backup, "--reset-time", "--data-dir", &path("reset")];
    let reset = run(&endpoints, &restore, 0);
    for topic in ["was set back", "Deadlines", "Idempotency keys", "signatures"] {
        assert!(reset.contains(topic), "{reset}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime"]
async fn log_time_follows_a_quorum_of_clocks_and_never_decreases() {
    let clocks = Clocks::find().unwrap();
    let options = ClusterOptions { clocks: Some(clocks), ..ClusterOptions::default() };
    let mut cluster = Cluster::start_with(options).unwrap();
    let (load, leader) = start_load(&cluster).await;
    for hours in [5, -4] {
        jump(&mut cluster, &load, &[leader], hours).await;
        let (last, now) = times(&cluster, &load).await;
        assert!(last.abs_diff(now) < TOLERANCE, "one clock {hours} h off: {last:?} at {now:?}");
    }
    jump(&mut cluster, &load, &[0, 1, 2], 5).await;
    let (last, now) = times(&cluster, &load).await;
    assert!(last.abs_diff(now) < TOLERANCE, "log time followed a leap: {last:?} at {now:?}");
    run(&cluster.endpoints(), &["cluster", "confirm-time", &hours_from_now(5)], 0);
    load.progress(SOME_WRITES).await;
    let (last, now) = times(&cluster, &load).await;
    let wanted = now + Duration::from_hours(5);
    assert!(
        last.abs_diff(wanted) < TOLERANCE,
        "log time did not follow the clocks: {last:?} at {now:?}"
    );
    jump(&mut cluster, &load, &[0, 1, 2], -11).await;
    for pair in all_changes(&cluster, &load).await.windows(2) {
        let (before, after) = (&pair[0], &pair[1]);
        assert!(before.time_ms <= after.time_ms, "the clock went back at index {}", after.index);
    }
    verify(&cluster, load).await;
}

/// In a virtual machine on a laptop that has slept, only the wall clock shows the time that passed.
#[test]
#[ignore = "needs libfaketime"]
fn dev_follows_a_leap_without_a_confirmation() {
    let clocks = Clocks::find().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let dev = Dev::start_with_clock(dir.path(), &clocks).unwrap();
    assert_eq!(hours_ahead(&dev.endpoints, "evening"), 0);
    clocks.set(0, 9).unwrap();
    let mut attempt = 0;
    wait_until("log time follows the clock", || {
        attempt += 1;
        hours_ahead(&dev.endpoints, &format!("morning-{attempt}")) == 9
    })
    .unwrap();
}
