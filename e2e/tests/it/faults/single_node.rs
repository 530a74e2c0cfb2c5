//! Each test injects one fault into a cluster under load. It checks how the cluster reacts, and that no acknowledged write is lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_api::instance::Instance;
use quorate_e2e::fault::process::{DiskFault, Tracer, pause, signal};
use quorate_e2e::fault::proxy::Rule;
use quorate_e2e::{BOUND, Cluster, Network, Options, http_answer, http_ask};
use quorate_sim::check::linearizable::history::{Call, Output};

use crate::workload::history::standing;
use crate::workload::load::{Load, connect_patiently};

/// The number of clients; each has its own instance.
pub(crate) const CLIENTS: usize = 8;
/// This many acknowledgements show that the cluster works.
pub(crate) const SOME: usize = 200;
/// The number of acknowledgements to wait for while a node hangs. It is small because each client sometimes waits 3 s for that node.
pub(crate) const FEW: usize = 12;

pub(crate) fn three(network: Network) -> Cluster {
    let options = Options { network, ..Options::default() };
    Cluster::start_with(options).expect("three servers start")
}

/// Starts background clients, and waits until some of their writes are acknowledged. Returns the running clients and the leader's index.
pub(crate) async fn loaded(cluster: &Cluster) -> (Load, usize) {
    let load = Load::start(cluster, CLIENTS);
    load.progress(SOME).await;
    let leader = cluster.wait_leader(0, |_| true).expect("a node leads");
    (load, leader)
}

/// After the fault the cluster continues, and every node has exactly the acknowledged writes.
pub(crate) async fn verify(cluster: &Cluster, load: Load) {
    load.progress(SOME).await;
    load.stop().await.verify(cluster).await;
}

/// Breaks the network of the leader with `cut`, and checks that another node takes over and that no acknowledged write is lost.
pub(crate) async fn replaced_when(cluster: Cluster, cut: impl Fn(&Cluster, usize)) {
    let (load, old) = loaded(&cluster).await;
    cut(&cluster, old);
    let begin = Instant::now();
    let new = cluster.wait_leader((old + 1) % 3, |leader| leader != old).expect("another node leads");
    let replaced = begin.elapsed();
    load.progress(FEW).await;
    let begin = Instant::now();
    cluster.heal().expect("it heals");
    cluster.wait_leader(old, |leader| leader != old).expect("the old leader learns of the new one");
    let (from, to, learnt) = (old + 1, new + 1, begin.elapsed());
    println!("node {from} led, node {to} after {replaced:?}; healed, the first learnt it after {learnt:?}");
    verify(&cluster, load).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_nobody_hears_is_replaced_and_nothing_acknowledged_is_lost() {
    let cut = |cluster: &Cluster, leader| cluster.mesh().expect("it has one").from(leader, Rule::Cut);
    replaced_when(three(Network::Mesh), cut).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_hears_nobody_is_replaced_and_nothing_acknowledged_is_lost() {
    let cut = |cluster: &Cluster, leader| cluster.mesh().expect("it has one").to(leader, Rule::Cut);
    replaced_when(three(Network::Mesh), cut).await;
}

/// Checks that a deposed leader serves no stale data. Pauses the leader until a new leader has acknowledged writes, sends reads to the paused
/// process, and resumes it. If `ignorant` is set, the old leader is also cut off from its peers, so it cannot learn of the new leader.
async fn paused_beyond_its_reign(ignorant: bool) {
    let cluster = three(Network::Mesh);
    let (load, old) = loaded(&cluster).await;
    let paused = cluster.pid(old).expect("it runs");
    pause(paused).expect("it can be paused");
    if ignorant {
        cluster.mesh().expect("it has one").around(old, Rule::Frozen);
    }
    let other = (old + 1) % 3;
    cluster.wait_leader(other, |leader| leader != old).expect("another node leads");
    load.progress(FEW).await;
    // Every later read must see the writes that are acknowledged by now.
    let busy = load.recorder().latest(CLIENTS);
    let (reader, rest) = (load.recorder().process(), connect_patiently(&cluster.endpoint(other)));
    for id in &busy {
        reader.read(&rest, id).await.expect("the rest serves reads");
    }
    // The operating system accepts the reads while the process is paused. When the process continues, these reads are its first input, and it still
    // believes that it leads.
    let ask = |id: &String| {
        let process = load.recorder().process();
        process.call(id, Call::Read);
        let path = format!("/v1/machines/lifecycle/instances/{id}");
        (http_ask(cluster.api(old), &path).expect("the system listens"), process)
    };
    let questions: Vec<_> = busy.iter().map(ask).collect();
    signal(paused, "CONT").expect("it goes on");
    let mut served = 0;
    for (question, process) in questions {
        question.set_read_timeout(Some(BOUND)).expect("a time");
        let answer = http_answer(question).expect("a node that runs answers, be it with a refusal");
        let told = answer.starts_with("HTTP/1.1 200").then(|| {
            let body = answer.split_once("\r\n\r\n").expect("a head and a body").1;
            let instance: Instance = serde_json::from_str(body).expect("an instance");
            Output::InstanceState(Some(standing(&instance.state, instance.revision)))
        });
        served += usize::from(told.is_some());
        process.answer(Some(told.unwrap_or(Output::Refused)));
    }
    println!("{served} of {CLIENTS} questions were served");
    cluster.heal().expect("it heals");
    verify(&cluster, load).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_was_paused_beyond_its_reign_serves_no_stale_read() {
    paused_beyond_its_reign(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_was_paused_and_hears_of_no_other_serves_no_stale_read() {
    paused_beyond_its_reign(true).await;
}

/// Ends a fault.
pub(crate) type Heal = Box<dyn FnOnce(&Cluster)>;

/// Checks that one slow follower does not delay the clients of the other nodes, and that it catches up afterwards. If
/// commits waited for the slow follower, [`MANY`] writes would take four times as long as the time limit [`HELD_UP`].
pub(crate) async fn causes_no_delay(cluster: Cluster, slow: impl FnOnce(&Cluster, usize, usize) -> Heal) {
    let leader = cluster.wait_leader(0, |_| true).expect("a node leads");
    let (other, follower) = ((leader + 1) % 3, (leader + 2) % 3);
    let endpoints = format!("{},{}", cluster.endpoint(leader), cluster.endpoint(other));
    let load = Load::start_at(&endpoints, CLIENTS);
    let before = load.progress(MANY).await;
    let heal = slow(&cluster, leader, follower);
    // Scale the time limit with the duration measured before the fault, and repeat a measurement that other load on the host may have spoilt.
    let held_up = HELD_UP.max(4 * before);
    for attempt in 1.. {
        let during = load.progress(MANY).await;
        println!("{MANY} acknowledgements took {before:?}, with the slow follower {during:?}");
        if during < held_up {
            break;
        }
        assert!(attempt < 3, "{MANY} acknowledgements took {during:?}, before that {before:?}");
    }
    heal(&cluster);
    verify(&cluster, load).await;
}

/// The number of acknowledgements whose duration [`causes_no_delay`] measures.
const MANY: usize = 1_000;
/// The time limit for `MANY` writes while one follower is slow. [`causes_no_delay`] raises the limit on a slow test machine.
const HELD_UP: Duration = Duration::from_secs(15);

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_link_to_one_follower_does_not_hold_up_the_rest_and_it_catches_up() {
    let cluster = three(Network::Mesh);
    // Each write takes about 160 bytes on the link to the follower, so 2 KiB/s allow about 13 writes per second.
    let slow = |cluster: &Cluster, leader: usize, follower: usize| {
        cluster.mesh().expect("it has one").wire(leader, follower).set(Rule::rate(2 * 1024));
        Box::new(|cluster: &Cluster| cluster.heal().expect("it heals")) as Heal
    };
    causes_no_delay(cluster, slow).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flapping_link_to_one_follower_does_not_hold_up_the_rest_and_it_catches_up() {
    let cluster = three(Network::Mesh);
    let slow = |cluster: &Cluster, leader: usize, follower: usize| {
        let wires = [(leader, follower), (follower, leader)];
        let wires = wires.map(|(from, to)| cluster.mesh().expect("it has one").wire(from, to));
        let stop = Arc::new(AtomicBool::new(false));
        let seen = Arc::clone(&stop);
        let flapping = std::thread::spawn(move || {
            // Every 30 ms the proxy switches between dropping, forwarding and holding bytes. So the nodes sometimes connect, but no connection lasts.
            let rules = [Rule::Cut, Rule::Open, Rule::Frozen, Rule::Open, Rule::Cut];
            for (rule, wire) in rules.iter().cycle().zip(wires.iter().cycle()) {
                if seen.load(Ordering::Relaxed) {
                    return;
                }
                wire.set(*rule);
                std::thread::sleep(Duration::from_millis(30));
            }
        });
        Box::new(move |cluster: &Cluster| {
            stop.store(true, Ordering::Relaxed);
            flapping.join().expect("it does not panic");
            cluster.heal().expect("it heals");
        }) as Heal
    };
    causes_no_delay(cluster, slow).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace"]
async fn a_slow_disk_of_one_follower_does_not_hold_up_the_rest() {
    let cluster = three(Network::Loopback);
    // Delay each fsync of the follower by 500 ms. If commits waited for the follower, each client could make at most two proposals per second.
    let slow = |cluster: &Cluster, _: usize, follower: usize| {
        let pid = cluster.pid(follower).expect("it runs");
        let delay = DiskFault::SyncDelay(Duration::from_millis(500));
        let tracer = Tracer::attach(pid, delay).expect("strace attaches");
        Box::new(|_: &Cluster| drop(tracer)) as Heal
    };
    causes_no_delay(cluster, slow).await;
}

/// The syncs of one node fail: the node stops with the reason, the others continue, and the node returns once its disk works.
async fn stops_on_a_failed_sync(victim: impl Fn(usize) -> usize) {
    let mut cluster = three(Network::Loopback);
    let (load, leader) = loaded(&cluster).await;
    let victim = victim(leader);
    let pid = cluster.pid(victim).expect("it runs");
    let tracer = Tracer::attach(pid, DiskFault::SyncError).expect("strace attaches");
    let begin = Instant::now();
    let (status, log) = cluster.wait_end(victim).expect("a node whose disk fails ends");
    println!("node {} ended after {:?}", victim + 1, begin.elapsed());
    drop(tracer);
    assert!(!status.success(), "it must not call that a success: {status}");
    assert!(log.contains("the disk failed, so the node stopped: cannot sync"), "its last words:\n{log}");
    let led = |leader| leader != victim;
    cluster.wait_leader((victim + 1) % 3, led).expect("another node leads");
    load.progress(SOME).await;
    cluster.run(victim).expect("it starts again");
    cluster.wait_ready(victim).expect("and gets ready");
    verify(&cluster, load).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace"]
async fn a_follower_whose_sync_fails_stops_with_the_reason_and_the_cluster_goes_on() {
    stops_on_a_failed_sync(|leader| (leader + 1) % 3).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace"]
async fn a_leader_whose_sync_fails_stops_and_another_takes_over_without_a_loss() {
    stops_on_a_failed_sync(|leader| leader).await;
}
