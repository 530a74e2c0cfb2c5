//! Tests with wall clocks that jump by hours: first only on the leader, then on all nodes. The timestamps of log entries follow the clocks of a
//! quorum, so one wrong clock must have no effect. Timestamps must never decrease, and the results for clients must not depend on them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_e2e::fault::clock::Clocks;
use quorate_e2e::{Cluster, Options};

use crate::faults::single_node::{SOME, loaded, verify};
use crate::workload::history::{Change, changes_so_far};
use crate::workload::load::{Load, connect_patiently};

/// The tolerated difference between log timestamps and the system time. It covers the clock skew that nodes accept, and
/// delays of a slow test machine.
const APART: Duration = Duration::from_secs(60);

/// Returns all changes of all instances, in log order. Skips an instance if its creation has not completed yet.
async fn log_of(cluster: &Cluster, load: &Load) -> Vec<Change> {
    let client = connect_patiently(&cluster.endpoint(0));
    let mut log = Vec::new();
    for id in load.recorder().instances() {
        log.extend(changes_so_far(&client, &id).await.into_iter().flat_map(|(changes, _)| changes));
    }
    log.sort_by_key(|change| change.index);
    log
}

/// Sets the clocks of `nodes` ahead of the system time by `hours`. Then kills the leader, waits until writes succeed again, and restarts the killed node.
async fn jump(cluster: &mut Cluster, load: &Load, nodes: &[usize], hours: i32) {
    for node in nodes {
        cluster.clocks().expect("it has them").set(*node, hours).expect("it can be set");
    }
    load.progress(SOME).await;
    let leader = cluster.wait_leader(0, |_| true).expect("a node leads");
    cluster.kill(leader).expect("it runs");
    load.progress(SOME).await;
    cluster.run(leader).expect("it starts again");
    cluster.wait_ready(leader).expect("it gets ready");
    load.progress(SOME).await;
}

/// Returns the log timestamp of the newest change of any instance, and the current system time.
async fn times(cluster: &Cluster, load: &Load) -> (Duration, Duration) {
    let log = log_of(cluster, load).await;
    let last = Duration::from_millis(log.last().expect("there are changes").time_ms);
    (last, SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970"))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime"]
async fn the_logs_clock_follows_a_quorums_clocks_that_jump_by_hours_and_never_goes_back() {
    let clocks = Clocks::find().expect("fake clocks");
    let options = Options { clocks: Some(clocks), ..Options::default() };
    let mut cluster = Cluster::start_with(options).expect("three servers start");
    let (load, leader) = loaded(&cluster).await;
    for hours in [5, -4] {
        jump(&mut cluster, &load, &[leader], hours).await;
        let (last, now) = times(&cluster, &load).await;
        assert!(last.abs_diff(now) < APART, "one clock {hours} h off: {last:?} at {now:?}");
    }
    jump(&mut cluster, &load, &[0, 1, 2], 5).await;
    let (last, now) = times(&cluster, &load).await;
    let wanted = now + Duration::from_hours(5);
    assert!(last.abs_diff(wanted) < APART, "clocks that do not jump prove nothing: {last:?} at {now:?}");
    jump(&mut cluster, &load, &[0, 1, 2], -11).await;
    for pair in log_of(&cluster, &load).await.windows(2) {
        let (before, after) = (&pair[0], &pair[1]);
        assert!(before.time_ms <= after.time_ms, "the clock went back at index {}", after.index);
    }
    verify(&cluster, load).await;
}
