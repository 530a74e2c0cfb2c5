//! Restarts that must not interrupt writes. Clients write continuously and measure their latency.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_e2e::{Cluster, ClusterOptions, http};
use tokio::task::JoinHandle;

use crate::workload::history::EVENTS;
use crate::workload::load::connect_with_retries;
use crate::workload::random::env_number;

/// The number of clients.
const WRITERS: usize = 8;
/// The time for which writes are measured after a follower was started again.
const MEASURED: Duration = Duration::from_secs(5);

/// Clients that write continuously and record their latency.
struct Writers {
    stop: Arc<AtomicBool>,
    /// The completion time and the duration of each write.
    writes: Arc<Mutex<Vec<(Instant, Duration)>>>,
    tasks: Vec<JoinHandle<()>>,
}

impl Writers {
    fn start(cluster: &Cluster) -> Writers {
        let stop = Arc::new(AtomicBool::new(false));
        let writes = Arc::new(Mutex::new(Vec::new()));
        let write = |number: usize| {
            let client = connect_with_retries(&cluster.endpoints());
            let stop = Arc::clone(&stop);
            let writes = Arc::clone(&writes);
            tokio::spawn(async move {
                let id = format!("writer-{number}");
                client.create("lifecycle", ()).id(&id).key(format!("create-{id}")).await.unwrap();
                for (position, (event, _)) in EVENTS.iter().cycle().enumerate() {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    let start = Instant::now();
                    let key = format!("{id}-{position}");
                    client.propose("lifecycle", &id, *event).key(key).await.unwrap();
                    writes.lock().unwrap().push((Instant::now(), start.elapsed()));
                }
            })
        };
        let tasks = (0..WRITERS).map(write).collect();
        Writers { stop, writes, tasks }
    }

    /// Returns the number of writes that ended after `since`, and their maximum latency.
    fn since(&self, since: Instant) -> (usize, Duration) {
        let writes = self.writes.lock().unwrap();
        let ended = writes.iter().filter(|(ended, _)| *ended >= since);
        ended.fold((0, Duration::ZERO), |(count, longest), (_, took)| {
            (count + 1, longest.max(*took))
        })
    }

    /// Waits until more writes were acknowledged.
    async fn progress(&self, more: usize) {
        let start = Instant::now();
        while self.since(start).0 < more {
            assert!(start.elapsed() < quorate_e2e::TIMEOUT, "writes are not acknowledged");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    async fn stop(self) {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await.unwrap();
        }
    }
}

/// The term of a node. It increases with each election.
fn term(cluster: &Cluster, node: usize) -> u64 {
    let metrics = http::get(cluster.api(node), "/metrics").unwrap();
    let value = metrics.lines().find_map(|line| line.strip_prefix("quorate_term "));
    value.and_then(|value| value.trim().parse().ok()).unwrap()
}

/// A follower is killed, and restarted under load after more than four election timeouts. The
/// leader must not change.
///
/// With `E2E_RETURNS=10`, the test does ten restarts, each after 10 s of downtime. It then also
/// checks latency: for at least nine of the restarts, every write must finish within 500 ms.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run under load"]
async fn a_restarted_follower_causes_no_election() {
    let long = env_number("E2E_RETURNS");
    let downtime = Duration::from_secs(if long.is_some() { 10 } else { 5 });
    let mut cluster = Cluster::start_with(ClusterOptions::default()).unwrap();
    let writers = Writers::start(&cluster);
    writers.progress(100).await;
    let mut round = 0;
    let mut smooth = 0;
    let returns = long.unwrap_or(1);
    // A busy host can cause an election at any time, so the short run repeats a round that had one.
    // An election in three rounds in a row is not a coincidence.
    let mut retries = if long.is_some() { 0 } else { 2 };
    while round < returns {
        let leader = cluster.wait_leader(0, |_| true).unwrap();
        let follower = (leader + 1 + usize::try_from(round % 2).unwrap()) % 3;
        let before = term(&cluster, leader);
        cluster.kill(follower).unwrap();
        tokio::time::sleep(downtime).await;
        let start = Instant::now();
        cluster.start_node(follower).unwrap();
        tokio::time::sleep(MEASURED).await;
        let (count, longest) = writers.since(start);
        println!(
            "return {}: {count} writes in {MEASURED:?}, the longest took {longest:?}",
            round + 1
        );
        cluster.wait_ready(follower).unwrap();
        if term(&cluster, leader) == before {
            smooth += u64::from(longest <= Duration::from_millis(500));
            round += 1;
        } else {
            assert!(retries > 0, "the return of a follower causes an election");
            retries -= 1;
        }
    }
    writers.stop().await;
    // Check write latency only if `E2E_RETURNS` is set. One restart in ten may have slow writes,
    // because a busy test host also delays writes.
    assert!(
        long.is_none() || smooth * 10 >= returns * 9,
        "{smooth} of {returns} restarts had no slow write"
    );
}

/// No leadership transfer may fail in a rolling restart with read leases. With leases, a node must
/// not vote during the first election timeout after its start. So each leader must wait until it
/// can transfer leadership to a node that may vote. `E2E_ROLLS=N` repeats the rolling restart N
/// times.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run under load"]
async fn a_rolling_restart_with_leases_always_finds_a_successor() {
    // A transfer must end within one election timeout, so a long timeout keeps a busy host from
    // failing it.
    let settings = "[reads]\nmode = \"lease\"\n\n[timeouts]\nelection = \"3s\"\n\n[limits]\nsegment_bytes = \"4MiB\"\n";
    let mut cluster =
        Cluster::start_with(ClusterOptions { settings, ..ClusterOptions::default() }).unwrap();
    let writers = Writers::start(&cluster);
    writers.progress(100).await;
    let start = Instant::now();
    for _ in 0..env_number("E2E_ROLLS").unwrap_or(1) {
        for _ in 0..cluster.size() {
            // Always restarts the current leader, so that it must hand over to nodes that may have
            // just started.
            let leader = cluster.leader().unwrap();
            let restarted = Instant::now();
            cluster.stop(leader).unwrap();
            cluster.start_node(leader).unwrap();
            cluster.wait_ready(leader).unwrap();
            println!(
                "node {}: the longest write took {:?}",
                leader + 1,
                writers.since(restarted).1
            );
        }
    }
    println!("the longest write of all took {:?}", writers.since(start).1);
    writers.stop().await;
    for node in 0..cluster.size() {
        let log = cluster.log_text(node).unwrap();
        assert!(
            !log.contains("has not taken over") && !log.contains("stopping while still the leader"),
            "{log}"
        );
    }
}

/// A node is removed while it is down. After its restart, the peers refuse its connections, and the
/// node tells its callers that it was removed.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_removed_while_down_finds_out_on_restart() {
    let mut cluster = Cluster::start(3).unwrap();
    let leader = cluster.wait_leader(0, |_| true).unwrap();
    let removed = (leader + 1) % 3;
    cluster.kill(removed).unwrap();
    cluster.remove(removed).unwrap();
    cluster.start_node(removed).unwrap();
    cluster.wait_log(removed, "it was removed from the cluster").unwrap();
    let response = http::get(cluster.api(removed), "/v1/machines").unwrap();
    assert!(response.contains("removed from the cluster"), "{response}");
}
