//! Tests with wall clocks that jump by hours: first only on the leader, then on all nodes. The
//! timestamps of log entries follow the clocks of a quorum, so one wrong clock must have no effect.
//! Timestamps must never decrease, and the results for clients must not depend on them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_e2e::fault::clock::Clocks;
use quorate_e2e::{Cluster, ClusterOptions};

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
