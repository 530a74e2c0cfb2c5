//! A new node receives a large snapshot over a slow link, and becomes a voter. During the transfer,
//! the leader is killed and restarted, and then the leadership moves once more. The other nodes
//! must continue to serve clients.
//!
//! By default the state has 8 MiB and the link carries 5 Mbit/s. This command uses a larger state
//! and 10 Mbit/s, and takes about ten minutes: `E2E_STATE_MB=500 cargo test --release -p
//! quorate-e2e --test it slow_link -- --ignored --nocapture`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use quorate_client::{AnyEvent, Client, random_id};
use quorate_e2e::{Cluster, ClusterOptions, Network, http};

use crate::faults::packet_loss::run_isolated;
use crate::workload::history::EVENTS;
use crate::workload::load::connect_with_retries;
use crate::workload::random::{Random, env_number};

const SETTINGS: &str = "[limits]\nmax_command_bytes = \"64KiB\"\nsegment_bytes = \"1MiB\"\nmin_snapshot_log_bytes = \"2MiB\"\n";
/// The size of the payload that each instance holds, in bytes.
const OBJECT_BYTES: usize = 48 << 10;
/// The size limit of the server's change feed, in bytes.
const MAX_FEED_BYTES: u64 = 64 << 20;
/// The number of clients that create the instances.
const WRITERS: usize = 8;
/// The size of the state if `E2E_STATE_MB` is not set.
const SHORT_MIB: u64 = 8;

#[test]
#[ignore = "needs network namespaces and iproute2"]
fn a_snapshot_transfer_resumes_across_leader_changes() {
    run_isolated(
        "faults::slow_link::a_snapshot_transfer_resumes_across_leader_changes",
        || async {
            let mib = env_number("E2E_STATE_MB").unwrap_or(SHORT_MIB);
            join_over_slow_link(mib << 20, if mib > SHORT_MIB { 10_000 } else { 5_000 }).await;
        },
    );
}

async fn join_over_slow_link(bytes: u64, kilobits: u32) {
    let options = ClusterOptions {
        network: Network::Net,
        joiners: 1,
        settings: SETTINGS,
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::start_with(options).unwrap();
    make_state(&cluster, usize::try_from(bytes).unwrap() / OBJECT_BYTES).await;
    let first_leader = cluster.leader().unwrap();
    force_snapshot(&cluster, first_leader).await;
    let near = connect_with_retries(&cluster.endpoints());
    let quiet = LatencyProbe::start(near.clone(), "quiet");
    tokio::time::sleep(Duration::from_secs(3)).await;
    let quiet = quiet.stop().await;

    let joiner = cluster.size();
    cluster.net().unwrap().limit(joiner, kilobits).unwrap();
    let start = Instant::now();
    assert_eq!(cluster.start_join((first_leader + 1) % 3).unwrap(), joiner);
    let probe = LatencyProbe::start(near, "busy");
    let mut at_kill = None;
    let mut at_transfer = None;
    let mut at_vote = None;
    let mut memory_kib = [0; 4];
    while metric(&cluster, joiner, "quorate_snapshots_installed_total") == 0
        || !caught_up(&cluster, joiner)
    {
        let timeout = Duration::from_secs(60 + 3 * bytes / (125 * u64::from(kilobits)));
        assert!(start.elapsed() < timeout, "the new node did not catch up in time");
        for (node, most) in memory_kib.iter_mut().enumerate() {
            *most = memory_of(cluster.pid(node).unwrap()).max(*most);
        }
        let received = metric(&cluster, joiner, "quorate_snapshot_received_bytes_total");
        if at_kill.is_none() && received > bytes / 4 {
            cluster.kill(first_leader).unwrap();
            let other = (first_leader + 1) % 3;
            cluster.wait_leader(other, |leader| leader != first_leader).unwrap();
            // Does not wait until the node is ready: on a slow host the snapshot transfer would be
            // complete by then.
            cluster.start_node(first_leader).unwrap();
            at_kill = Some(received);
        }
        if at_transfer.is_none() && received > bytes / 2 {
            let leader = cluster.leader().unwrap();
            // The leadership does not go to the restarted node, because it may still lack many
            // entries.
            let others = [1, 2].map(|step| (leader + step) % 3);
            let to = others.into_iter().find(|node| *node != first_leader).unwrap() + 1;
            let output = cluster.cli(&["cluster", "transfer", &to.to_string()]).unwrap();
            println!("asked to hand over to node {to}: {:?}", output.status.code());
            at_transfer = (cluster.leader().unwrap() != leader).then_some(received);
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let took = start.elapsed();
    while at_vote.is_none() {
        assert!(
            start.elapsed() < took + Duration::from_secs(60),
            "the new node did not become a voter"
        );
        at_vote = is_voter(&cluster, joiner).then(|| start.elapsed());
    }
    cluster.wait_ready(first_leader).unwrap();
    let busy = probe.stop().await;
    let got = metric(&cluster, joiner, "quorate_snapshot_received_bytes_total");
    let sent = cluster.net().unwrap().sent_bytes(joiner).unwrap();
    println!(
        "state of {bytes} bytes over {kilobits} kbit/s: {got} bytes of snapshot came in {took:?}; the node votes after {at_vote:?}"
    );
    println!("the link carried {sent} bytes, {:.3} of that", sent as f64 / got as f64);
    println!(
        "the leader was killed when {at_kill:?} bytes had arrived, the next one handed over at {at_transfer:?}"
    );
    println!("proposals meanwhile: {busy}; before: {quiet}");
    println!("peak memory per node: {memory_kib:?} KiB");
    println!("longest pause of apply for a snapshot: {} us", longest_snapshot_pause_us(&cluster));
    assert!(
        at_kill.is_some() && at_transfer.is_some(),
        "the leader must change twice during the transfer"
    );
    let installed = metric(&cluster, joiner, "quorate_snapshots_installed_total");
    // On a slow host the log may grow so much during the transfer that the node needs a second
    // snapshot.
    assert!(installed <= 2, "{installed} snapshots were installed");
    assert!(
        got < installed * max_snapshot_bytes(bytes),
        "too much was received: {got} bytes for {installed}"
    );
    assert!(got + got / 50 > bytes, "the whole state came as a snapshot: {got} of {bytes}");
    assert!(sent < got + got / 5, "data was transferred twice: {sent} for {got}");
    assert_eq!(busy.failed, 0, "no request fails");
    let most = memory_kib.into_iter().max().unwrap_or(0) << 10;
    assert!(most < 4 * bytes + (400 << 20), "memory is bounded: {most}");
}

/// The largest expected snapshot for `bytes` of payloads. The change feed in the snapshot holds a
/// second copy of the newest payloads.
fn max_snapshot_bytes(bytes: u64) -> u64 {
    (bytes + bytes.min(MAX_FEED_BYTES)) * 11 / 10
}

/// Creates `count` instances, each with a large payload in its history.
async fn make_state(cluster: &Cluster, count: usize) {
    let next = Arc::new(AtomicUsize::new(0));
    let writers = (0..WRITERS).map(|_| {
        let client = connect_with_retries(&cluster.endpoints());
        let next = Arc::clone(&next);
        tokio::spawn(async move {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= count {
                    return;
                }
                let id = format!("large-{number}");
                client.create("lifecycle", ()).id(&id).key(format!("create-{id}")).await.unwrap();
                client
                    .propose("lifecycle", &id, large(number))
                    .key(format!("move-{id}"))
                    .await
                    .unwrap();
            }
        })
    });
    for writer in writers.collect::<Vec<_>>() {
        writer.await.unwrap();
    }
}

/// Makes `node` take a snapshot that covers all instances. To trigger the snapshot, fills the log
/// with large proposals that are rejected.
async fn force_snapshot(cluster: &Cluster, node: usize) {
    let made = metric(cluster, node, "quorate_commit_index");
    let started = || cluster.log_text(node).unwrap().matches("pause_us=").count() as u64;
    while metric(cluster, node, "quorate_snapshot_index") < made {
        if started() > metric(cluster, node, "quorate_snapshots_taken_total") {
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        }
        let fillers = (0..WRITERS).map(|_| {
            let client = connect_with_retries(&cluster.endpoints());
            let propose = large(0);
            tokio::spawn(async move {
                let key = format!("fill-{:x}", random_id());
                let error =
                    client.propose("lifecycle", "missing", propose).key(key).await.unwrap_err();
                assert!(error.rejection().is_some(), "there is no such instance: {error:?}");
            })
        });
        for filler in fillers.collect::<Vec<_>>() {
            filler.await.unwrap();
        }
    }
}

/// Returns an event with a random payload, because snapshots are compressed.
fn large(seed: usize) -> AnyEvent {
    let mut random = Random::new(seed as u64);
    let letters: Vec<char> = ('0'..='9').chain('A'..='Z').chain('a'..='z').collect();
    let text: String = (0..OBJECT_BYTES).map(|_| letters[random.below(letters.len())]).collect();
    (EVENTS[0].0, serde_json::json!({ "text": text })).into()
}

/// Sends one proposal after the other and measures them.
struct LatencyProbe {
    stop: Arc<AtomicBool>,
    latencies: tokio::task::JoinHandle<Latencies>,
}

/// The durations of proposals.
struct Latencies {
    took: Vec<Duration>,
    failed: usize,
}

impl LatencyProbe {
    fn start(client: Client, name: &'static str) -> LatencyProbe {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let latencies = tokio::spawn(async move {
            let mut latencies = Latencies { took: Vec::new(), failed: 0 };
            let mut number = 0;
            while !stopped.load(Ordering::Relaxed) {
                number += 1;
                let id = format!("{name}-{number}");
                // The request has a key, so that the client can retry it if its node is killed.
                let create = client.create("lifecycle", ()).id(&id).key(&id);
                let start = Instant::now();
                let response = create.await;
                latencies.took.push(start.elapsed());
                latencies.failed += usize::from(response.is_err());
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            latencies.took.sort_unstable();
            latencies
        });
        LatencyProbe { stop, latencies }
    }

    async fn stop(self) -> Latencies {
        self.stop.store(true, Ordering::Relaxed);
        self.latencies.await.unwrap()
    }
}

impl std::fmt::Display for Latencies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let at = |percent: usize| {
            self.took.get(self.took.len() * percent / 100).copied().unwrap_or_default()
        };
        let count = self.took.len();
        let longest = self.took.last().copied().unwrap_or_default();
        write!(
            f,
            "{count}, p50 {:?}, p99 {:?}, longest {longest:?}, {} failed",
            at(50),
            at(99),
            self.failed
        )
    }
}

/// The value of a metric of a node; 0 if the node does not respond yet.
fn metric(cluster: &Cluster, node: usize, name: &str) -> u64 {
    let metrics = http::get(cluster.api(node), "/metrics").unwrap_or_default();
    let line = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|value| value.parse().ok()).unwrap_or(0)
}

/// Whether the new node has applied nearly all entries.
fn caught_up(cluster: &Cluster, joiner: usize) -> bool {
    let applied = |node| metric(cluster, node, "quorate_applied_index");
    applied(joiner) > 0 && applied(joiner) + 100 > applied(0).max(applied(1))
}

/// Whether a node reports that it is a voter.
fn is_voter(cluster: &Cluster, node: usize) -> bool {
    let output = quorate_e2e::cli(&cluster.endpoint(node), &["-o", "json", "cluster", "status"]);
    let output = output.unwrap();
    let status: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let members = status["members"].as_array().cloned().unwrap_or_default();
    members.iter().any(|member| member["id"] == node + 1 && member["voter"] == true)
}

/// The memory of a process, in KiB.
fn memory_of(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    line.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

/// Returns the longest time for which taking a snapshot blocked a state machine, in microseconds.
/// Reads the log output of all nodes.
fn longest_snapshot_pause_us(cluster: &Cluster) -> u64 {
    let logs = (0..cluster.size()).filter_map(|node| cluster.log_text(node).ok());
    let longest = |log: String| -> u64 {
        let value = log.split("pause_us=").skip(1).filter_map(|rest| {
            rest.split(|end: char| !end.is_ascii_digit()).next()?.parse::<u64>().ok()
        });
        value.max().unwrap_or(0)
    };
    logs.map(longest).max().unwrap_or(0)
}
