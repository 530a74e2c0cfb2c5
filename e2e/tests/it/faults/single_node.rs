//! Each test injects one fault into one node under load, and checks that no acknowledged write is
//! lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_api::instance::Instance;
use quorate_e2e::fault::process::{DiskFault, DiskFaultInjector, pause, signal};
use quorate_e2e::fault::proxy::Rule;
use quorate_e2e::{Cluster, ClusterOptions, Network, TIMEOUT, http};
use quorate_sim::check::linearizable::history::{Call, Output};

use crate::workload::history::instance_state;
use crate::workload::load::{Load, connect_with_retries};

/// The number of clients; each has its own instance.
pub(crate) const CLIENTS: usize = 8;
/// Enough acknowledged writes to show that the cluster makes progress.
pub(crate) const SOME_WRITES: usize = 200;
/// The number of acknowledgements to wait for while a node hangs. It is small because each client
/// sometimes waits 3 s for that node.
pub(crate) const FEW_WRITES: usize = 12;

pub(crate) fn three_nodes(network: Network) -> Cluster {
    let options = ClusterOptions { network, ..ClusterOptions::default() };
    Cluster::start_with(options).unwrap()
}

/// Starts background clients, and waits until some of their writes are acknowledged. Returns the
/// running clients and the leader's index.
pub(crate) async fn start_load(cluster: &Cluster) -> (Load, usize) {
    let load = Load::start(cluster, CLIENTS);
    load.progress(SOME_WRITES).await;
    let leader = cluster.wait_leader(0, |_| true).unwrap();
    (load, leader)
}

/// Checks that the cluster makes progress, and that every node has exactly the acknowledged writes.
pub(crate) async fn verify(cluster: &Cluster, load: Load) {
    load.progress(SOME_WRITES).await;
    load.stop().await.verify(cluster).await;
}

/// Breaks the network of the leader with `cut`, and checks that another node takes over and that no
/// acknowledged write is lost.
pub(crate) async fn check_leader_is_replaced(cluster: Cluster, cut: impl Fn(&Cluster, usize)) {
    let (load, old) = start_load(&cluster).await;
    cut(&cluster, old);
    let start = Instant::now();
    let new = cluster.wait_leader((old + 1) % 3, |leader| leader != old).unwrap();
    let replaced = start.elapsed();
    load.progress(FEW_WRITES).await;
    let start = Instant::now();
    cluster.heal().unwrap();
    cluster.wait_leader(old, |leader| leader != old).unwrap();
    let from = old + 1;
    let to = new + 1;
    let rejoined = start.elapsed();
    println!(
        "node {to} replaced node {from} after {replaced:?}; the old leader rejoined after {rejoined:?}"
    );
    verify(&cluster, load).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run under load"]
async fn a_leader_that_cannot_send_is_replaced() {
    let cut = |cluster: &Cluster, leader| cluster.mesh().unwrap().set_from(leader, Rule::Drop);
    check_leader_is_replaced(three_nodes(Network::Mesh), cut).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run under load"]
async fn a_leader_that_cannot_receive_is_replaced() {
    let cut = |cluster: &Cluster, leader| cluster.mesh().unwrap().set_to(leader, Rule::Drop);
    check_leader_is_replaced(three_nodes(Network::Mesh), cut).await;
}

/// Checks that a deposed leader serves no stale data. Pauses the leader until a new leader has
/// acknowledged writes, sends reads to the paused process, and resumes it. If `is_partitioned` is
/// set, the old leader is also cut off from its peers, so it cannot learn of the new leader.
async fn check_deposed_leader(is_partitioned: bool) {
    let cluster = three_nodes(Network::Mesh);
    let (load, old) = start_load(&cluster).await;
    let paused = cluster.pid(old).unwrap();
    pause(paused).unwrap();
    if is_partitioned {
        cluster.mesh().unwrap().set_both(old, Rule::Stall);
    }
    let other = (old + 1) % 3;
    cluster.wait_leader(other, |leader| leader != old).unwrap();
    load.progress(FEW_WRITES).await;
    // Every later read must see the writes that are acknowledged by now.
    let busy = load.recorder().latest(CLIENTS);
    let reader = load.recorder().process();
    let rest = connect_with_retries(&cluster.endpoint(other));
    for id in &busy {
        reader.read(&rest, id).await.unwrap();
    }
    // The operating system accepts the reads while the process is paused. When the process
    // continues, these reads are its first input, and it still believes that it leads.
    let send_read = |id: &String| {
        let process = load.recorder().process();
        process.call(id, Call::Read);
        let path = format!("/v1/machines/lifecycle/instances/{id}");
        (http::send_get(cluster.api(old), &path).unwrap(), process)
    };
    let requests: Vec<_> = busy.iter().map(send_read).collect();
    signal(paused, "CONT").unwrap();
    let mut served = 0;
    for (request, process) in requests {
        request.set_read_timeout(Some(TIMEOUT)).unwrap();
        let response = http::receive(request).unwrap();
        let output = response.starts_with("HTTP/1.1 200").then(|| {
            let body = response.split_once("\r\n\r\n").unwrap().1;
            let instance: Instance = serde_json::from_str(body).unwrap();
            Output::InstanceState(Some(instance_state(&instance.state, instance.revision)))
        });
        served += usize::from(output.is_some());
        process.complete(Some(output.unwrap_or(Output::Refused)));
    }
    println!("{served} of {CLIENTS} reads were served");
    cluster.heal().unwrap();
    verify(&cluster, load).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deposed_leader_serves_no_stale_read() {
    check_deposed_leader(false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run under load"]
async fn a_deposed_and_partitioned_leader_serves_no_stale_read() {
    check_deposed_leader(true).await;
}

/// Clears a fault.
pub(crate) type Heal = Box<dyn FnOnce(&Cluster)>;

/// Checks that one slow follower does not delay the clients of the other nodes, and that it catches
/// up afterwards. If commits waited for the slow follower, [`MANY_WRITES`] writes would take four
/// times as long as the time limit [`SLOW_FOLLOWER_LIMIT`].
pub(crate) async fn check_slow_follower(
    cluster: Cluster,
    slow: impl FnOnce(&Cluster, usize, usize) -> Heal,
) {
    let leader = cluster.wait_leader(0, |_| true).unwrap();
    let (other, follower) = ((leader + 1) % 3, (leader + 2) % 3);
    let endpoints = format!("{},{}", cluster.endpoint(leader), cluster.endpoint(other));
    let load = Load::start_at(&endpoints, CLIENTS);
    let before = load.progress(MANY_WRITES).await;
    let heal = slow(&cluster, leader, follower);
    // Scale the time limit with the duration measured before the fault, and repeat a measurement
    // that other load on the host may have distorted.
    let limit = SLOW_FOLLOWER_LIMIT.max(4 * before);
    for attempt in 1.. {
        let during = load.progress(MANY_WRITES).await;
        println!(
            "{MANY_WRITES} acknowledgements took {before:?}, with the slow follower {during:?}"
        );
        if during < limit {
            break;
        }
        assert!(
            attempt < 3,
            "{MANY_WRITES} acknowledgements took {during:?}, before that {before:?}"
        );
    }
    heal(&cluster);
    verify(&cluster, load).await;
}

/// The number of acknowledgements whose duration [`check_slow_follower`] measures.
const MANY_WRITES: usize = 1_000;
/// The time limit for `MANY_WRITES` writes while one follower is slow. [`check_slow_follower`]
/// raises the limit on a slow test host.
const SLOW_FOLLOWER_LIMIT: Duration = Duration::from_secs(15);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run under load"]
async fn a_slow_follower_link_does_not_delay_commits() {
    let cluster = three_nodes(Network::Mesh);
    // Each write takes about 160 bytes on the link to the follower, so 2 KiB/s allow about 13
    // writes per second.
    let slow = |cluster: &Cluster, leader: usize, follower: usize| {
        cluster.mesh().unwrap().link(leader, follower).set(Rule::rate(2 * 1024));
        Box::new(|cluster: &Cluster| cluster.heal().unwrap()) as Heal
    };
    check_slow_follower(cluster, slow).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run under load"]
async fn a_flapping_follower_link_does_not_delay_commits() {
    let cluster = three_nodes(Network::Mesh);
    let slow = |cluster: &Cluster, leader: usize, follower: usize| {
        let links = [(leader, follower), (follower, leader)];
        let links = links.map(|(from, to)| cluster.mesh().unwrap().link(from, to));
        let stop = Arc::new(AtomicBool::new(false));
        let seen = Arc::clone(&stop);
        let flapping = std::thread::spawn(move || {
            // Every 30 ms the proxy switches between dropping, forwarding and holding bytes. So the
            // nodes sometimes connect, but no connection lasts.
            let rules = [Rule::Drop, Rule::Forward, Rule::Stall, Rule::Forward, Rule::Drop];
            for (rule, link) in rules.iter().cycle().zip(links.iter().cycle()) {
                if seen.load(Ordering::Relaxed) {
                    return;
                }
                link.set(*rule);
                std::thread::sleep(Duration::from_millis(30));
            }
        });
        Box::new(move |cluster: &Cluster| {
            stop.store(true, Ordering::Relaxed);
            flapping.join().unwrap();
            cluster.heal().unwrap();
        }) as Heal
    };
    check_slow_follower(cluster, slow).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace"]
async fn a_slow_follower_disk_does_not_delay_commits() {
    let cluster = three_nodes(Network::Loopback);
    // Delay each fsync of the follower by 500 ms. If commits waited for the follower, each client
    // could make at most two proposals per second.
    let slow = |cluster: &Cluster, _: usize, follower: usize| {
        let pid = cluster.pid(follower).unwrap();
        let delay = DiskFault::SyncDelay(Duration::from_millis(500));
        let injector = DiskFaultInjector::attach(pid, delay).unwrap();
        Box::new(|_: &Cluster| drop(injector)) as Heal
    };
    check_slow_follower(cluster, slow).await;
}

/// A node whose fsync fails must stop and say why. The others continue, and it rejoins after a
/// restart.
async fn check_fsync_failure(victim: impl Fn(usize) -> usize) {
    let mut cluster = three_nodes(Network::Loopback);
    let (load, leader) = start_load(&cluster).await;
    let victim = victim(leader);
    let pid = cluster.pid(victim).unwrap();
    let injector = DiskFaultInjector::attach(pid, DiskFault::SyncError).unwrap();
    let start = Instant::now();
    let (status, log) = cluster.wait_exit(victim).unwrap();
    println!("node {} ended after {:?}", victim + 1, start.elapsed());
    drop(injector);
    assert!(!status.success(), "expected a failure status: {status}");
    assert!(
        log.contains("the node stopped because the disk failed: cannot sync"),
        "unexpected log:\n{log}"
    );
    let led = |leader| leader != victim;
    cluster.wait_leader((victim + 1) % 3, led).unwrap();
    load.progress(SOME_WRITES).await;
    cluster.start_node(victim).unwrap();
    cluster.wait_ready(victim).unwrap();
    verify(&cluster, load).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace"]
async fn a_follower_stops_when_fsync_fails() {
    check_fsync_failure(|leader| (leader + 1) % 3).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace"]
async fn a_leader_stops_when_fsync_fails() {
    check_fsync_failure(|leader| leader).await;
}
