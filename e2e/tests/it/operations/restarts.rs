//! Tests of two operations that must not pause writes: the return of a follower after downtime, and a rolling restart with read leases enabled.
//! Clients write continuously, and the tests measure the maximum write latency.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_api::instance::CreateInstance;
use quorate_api::proposal::Propose;
use quorate_e2e::{Cluster, Options, http_get};
use tokio::task::JoinHandle;

use crate::workload::history::EVENTS;
use crate::workload::load::{connect_patiently, with_key};
use crate::workload::random::setting;

/// The number of clients.
const WRITERS: usize = 8;
/// The time for which writes are measured after a follower was started again.
const WATCHED: Duration = Duration::from_secs(5);

/// Clients that write without a pause, and the duration of each write.
struct Writers {
    stop: Arc<AtomicBool>,
    /// The completion time and the duration of each write.
    writes: Arc<Mutex<Vec<(Instant, Duration)>>>,
    tasks: Vec<JoinHandle<()>>,
}

impl Writers {
    fn start(cluster: &Cluster) -> Writers {
        let (stop, writes) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(Vec::new())));
        let write = |number: usize| {
            let (client, stop, writes) =
                (connect_patiently(&cluster.endpoints()), Arc::clone(&stop), Arc::clone(&writes));
            tokio::spawn(async move {
                let id = format!("calm-{number}");
                let create = CreateInstance { id: Some(id.clone()), ..CreateInstance::default() };
                let created = client.create("lifecycle", &create, &with_key(format!("create-{id}"))).await;
                created.expect("an instance is created");
                for (place, (event, _)) in EVENTS.iter().cycle().enumerate() {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    let propose = Propose { event: Some((*event).to_owned()), ..Propose::default() };
                    let begin = Instant::now();
                    let key = with_key(format!("{id}-{place}"));
                    client.propose("lifecycle", &id, &propose, &key).await.expect("a write is answered");
                    writes.lock().expect("no writer panics").push((Instant::now(), begin.elapsed()));
                }
            })
        };
        let tasks = (0..WRITERS).map(write).collect();
        Writers { stop, writes, tasks }
    }

    /// Returns the number of writes that ended after `since`, and their maximum latency.
    fn since(&self, since: Instant) -> (usize, Duration) {
        let writes = self.writes.lock().expect("no writer panics");
        let ended = writes.iter().filter(|(ended, _)| *ended >= since);
        ended.fold((0, Duration::ZERO), |(count, longest), (_, took)| (count + 1, longest.max(*took)))
    }

    /// Waits until more writes were acknowledged.
    async fn progress(&self, more: usize) {
        let begin = Instant::now();
        while self.since(begin).0 < more {
            assert!(begin.elapsed() < quorate_e2e::BOUND, "writes are not acknowledged");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    async fn stop(self) {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await.expect("each write was answered");
        }
    }
}

/// The term of a node. It increases with each election.
fn term(cluster: &Cluster, node: usize) -> u64 {
    let metrics = http_get(cluster.api(node), "/metrics").expect("the node answers");
    let value = metrics.lines().find_map(|line| line.strip_prefix("quorate_term "));
    value.and_then(|value| value.trim().parse().ok()).expect("a node tells its term")
}

/// A follower is killed, and restarted under load after more than four election timeouts. The leader must not change.
///
/// With `E2E_RETURNS=10`, the test does ten restarts, each after 10 s of downtime. It then also checks latency: for at least nine of the restarts,
/// every write must finish within 500 ms. Known bug Q10.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_returns_after_an_absence_costs_no_leader() {
    let long = setting("E2E_RETURNS");
    let away = Duration::from_secs(if long.is_some() { 10 } else { 5 });
    let mut cluster = Cluster::start_with(Options::default()).expect("three servers start");
    let writers = Writers::start(&cluster);
    writers.progress(100).await;
    let (mut round, mut calm, returns) = (0, 0, long.unwrap_or(1));
    // A busy host can cause an election at any time, so the short run repeats a round that had one. An election in three rounds in a row is no accident.
    let mut retries = if long.is_some() { 0 } else { 2 };
    while round < returns {
        let leader = cluster.wait_leader(0, |_| true).expect("a node leads");
        let follower = (leader + 1 + usize::try_from(round % 2).expect("0 or 1")) % 3;
        let before = term(&cluster, leader);
        cluster.kill(follower).expect("a follower is killed");
        tokio::time::sleep(away).await;
        let begin = Instant::now();
        cluster.run(follower).expect("it starts again");
        tokio::time::sleep(WATCHED).await;
        let (count, longest) = writers.since(begin);
        println!("return {}: {count} writes in {WATCHED:?}, the longest took {longest:?}", round + 1);
        cluster.wait_ready(follower).expect("it is ready");
        if term(&cluster, leader) == before {
            calm += u64::from(longest <= Duration::from_millis(500));
            round += 1;
        } else {
            assert!(retries > 0, "the return of a follower causes an election");
            retries -= 1;
        }
    }
    writers.stop().await;
    // Check write latency only if `E2E_RETURNS` is set. One restart in ten may have slow writes, because a busy test machine also delays writes.
    assert!(long.is_none() || calm * 10 >= returns * 9, "{calm} of {returns} returns were calm");
}

/// No leadership transfer may fail in a rolling restart with read leases. With leases, a node must not vote during the first election timeout after
/// its start. So each leader must wait until it can transfer leadership to a node that may vote. `E2E_ROLLS=N` repeats the rolling restart N times.
/// Known bug Q14.
#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_with_leases_always_finds_a_successor() {
    // A transfer must end within one election timeout, so a long timeout keeps a busy host from failing it.
    let settings =
        "[reads]\nmode = \"lease\"\n\n[timeouts]\nelection = \"3s\"\n\n[limits]\nsegment_bytes = \"4MiB\"\n";
    let mut cluster =
        Cluster::start_with(Options { settings, ..Options::default() }).expect("three servers start");
    let writers = Writers::start(&cluster);
    writers.progress(100).await;
    let begin = Instant::now();
    for _ in 0..setting("E2E_ROLLS").unwrap_or(1) {
        for _ in 0..cluster.size() {
            // Always restarts the current leader, so that it must hand over to nodes that may have just started.
            let leader = cluster.leader().expect("a node leads");
            let restarted = Instant::now();
            cluster.stop(leader).expect("it stops in order");
            cluster.run(leader).expect("it starts again");
            cluster.wait_ready(leader).expect("it is ready");
            println!("node {}: the longest write took {:?}", leader + 1, writers.since(restarted).1);
        }
    }
    println!("the longest write of all took {:?}", writers.since(begin).1);
    writers.stop().await;
    for node in 0..cluster.size() {
        let log = cluster.said(node).expect("it ran");
        assert!(
            !log.contains("has not taken over") && !log.contains("stopping while still the leader"),
            "{log}"
        );
    }
}

/// A node is removed while it is down. After its restart, the peers refuse its connections, and the node tells its callers that it was removed. Known bug Q11.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_removed_while_it_was_down_learns_it_when_it_returns() {
    let mut cluster = Cluster::start(3).expect("three servers start");
    let leader = cluster.wait_leader(0, |_| true).expect("a node leads");
    let removed = (leader + 1) % 3;
    cluster.kill(removed).expect("a follower is killed");
    cluster.remove(removed).expect("it is removed");
    cluster.run(removed).expect("it starts again");
    cluster.wait_log(removed, "it was removed from the cluster").expect("it says so");
    let answer = http_get(cluster.api(removed), "/v1/machines").expect("it answers");
    assert!(answer.contains("removed from the cluster"), "{answer}");
}
