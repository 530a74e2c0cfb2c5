//! Faults of every kind in a random order under load. While a majority has no fault, the cluster must continue; otherwise it must
//! continue after the faults. Afterwards every acknowledged proposal must be on every node exactly once.
//!
//! One test uses proxies, another one network namespaces, which lose whole packets. `E2E_LONG=30 cargo test -p quorate-e2e
//! --test it mixed -- --ignored --nocapture` runs for 30 minutes; `E2E_SEED=7` chooses another order.

use std::time::{Duration, Instant};

use quorate_e2e::fault::net::Net;
use quorate_e2e::fault::process::{DiskFault, Tracer, pause, signal};
use quorate_e2e::fault::proxy::{Mesh, Rule};
use quorate_e2e::{Cluster, Network, Options};

use crate::faults::packet_loss::alone;
use crate::workload::load::Load;
use crate::workload::random::{Random, setting};

/// The number of clients; each has its own instance.
const CLIENTS: usize = 8;
/// This many acknowledgements show that the cluster works.
const SOME: usize = 24;

/// A fault of one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    Killed,
    Paused,
    Link(Link),
    SyncSlow,
    SyncError,
    DiskFull,
}

/// A fault of the network links between one node and the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Link {
    NobodyHearsIt,
    HearsNobody,
    Frozen,
    Late,
    Narrow,
    Reset,
}

const FAULTS: [Fault; 11] = [
    Fault::Killed,
    Fault::Paused,
    Fault::Link(Link::NobodyHearsIt),
    Fault::Link(Link::HearsNobody),
    Fault::Link(Link::Frozen),
    Fault::Link(Link::Late),
    Fault::Link(Link::Narrow),
    Fault::Link(Link::Reset),
    Fault::SyncSlow,
    Fault::SyncError,
    Fault::DiskFull,
];

/// The faults that can be injected with `network`. Only proxies can delay bytes or reset connections.
fn kinds(network: Network) -> Vec<Fault> {
    let known =
        |fault: &Fault| network == Network::Mesh || !matches!(fault, Fault::Link(Link::Late | Link::Reset));
    FAULTS.into_iter().filter(known).collect()
}

/// The action that ends a fault.
enum Undo {
    Start,
    Continue,
    Heal,
    Detach(Tracer),
    /// Undoes an injected fsync error: the test starts the node again. The node stops itself after such an error, but it may not have stopped yet. In
    /// that case the test kills it first.
    Replace(Tracer),
}

/// Injects a fault into the links of `node`, by means of the proxies.
fn spoil(mesh: &Mesh, node: usize, fault: Link) {
    match fault {
        Link::NobodyHearsIt => mesh.from(node, Rule::Cut),
        Link::HearsNobody => mesh.to(node, Rule::Cut),
        Link::Frozen => mesh.around(node, Rule::Frozen),
        Link::Late => mesh.around(node, Rule::delay(Duration::from_millis(300))),
        Link::Narrow => mesh.around(node, Rule::rate(16 * 1024)),
        Link::Reset => mesh.reset(node),
    }
}

/// Injects a fault into the links of `node`, by means of the router between the network namespaces.
fn lose(net: &Net, node: usize, fault: Link) {
    let lost = match fault {
        Link::NobodyHearsIt => net.lose_from(node),
        Link::HearsNobody => net.lose_to(node),
        Link::Frozen => net.lose_from(node).and_then(|()| net.lose_to(node)),
        Link::Narrow => net.narrow(node, 256),
        Link::Late | Link::Reset => unreachable!("{fault:?} is none of the kinds of this network"),
    };
    lost.expect("the tools work");
}

fn begin(cluster: &mut Cluster, node: usize, fault: Fault) -> Undo {
    let pid = cluster.pid(node).expect("every node runs between the rounds");
    let disk = |fault| Tracer::attach(pid, fault).expect("strace attaches");
    match fault {
        Fault::Killed => {
            cluster.kill(node).expect("it runs");
            return Undo::Start;
        }
        Fault::Paused => {
            pause(pid).expect("it can be paused");
            return Undo::Continue;
        }
        Fault::Link(fault) => match cluster.net() {
            Ok(net) => lose(net, node, fault),
            Err(_) => spoil(cluster.mesh().expect("one of both"), node, fault),
        },
        Fault::SyncSlow => {
            let delay = DiskFault::SyncDelay(Duration::from_millis(100));
            return Undo::Detach(disk(delay));
        }
        Fault::SyncError => return Undo::Replace(disk(DiskFault::SyncError)),
        // A node with a full disk pauses its writes and resumes them by itself, so it needs no restart.
        Fault::DiskFull => return Undo::Detach(disk(DiskFault::Full)),
    }
    Undo::Heal
}

fn end(cluster: &mut Cluster, node: usize, undo: Undo) {
    match undo {
        Undo::Start => cluster.run(node).expect("a killed node starts again"),
        Undo::Continue => signal(cluster.pid(node).expect("it runs"), "CONT").expect("it goes on"),
        Undo::Heal => cluster.heal().expect("it heals"),
        Undo::Detach(tracer) => drop(tracer),
        Undo::Replace(tracer) => {
            drop(tracer);
            if cluster.runs(node) {
                cluster.kill(node).expect("it runs");
            }
            cluster.run(node).expect("it starts again");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace"]
async fn mixed_faults_lose_nothing_and_repeat_nothing() {
    mixed(Network::Mesh).await;
}

#[test]
#[ignore = "needs strace, network namespaces and iproute2"]
fn mixed_faults_with_lost_packets_lose_nothing_and_repeat_nothing() {
    alone("faults::mixed::mixed_faults_with_lost_packets_lose_nothing_and_repeat_nothing", || {
        mixed(Network::Net)
    });
}

/// Injects faults round by round, each kind at least once, and then checks all acknowledged proposals.
async fn mixed(network: Network) {
    let kinds = kinds(network);
    let (seed, long) = (setting("E2E_SEED").unwrap_or(1), setting("E2E_LONG").unwrap_or(0));
    // A node notices an injected full disk only when it allocates a log file. Small log files make that happen soon.
    let settings = "[limits]\nmax_command_bytes = \"64KiB\"\nsegment_bytes = \"256KiB\"\n";
    let options = Options { network, settings, ..Options::default() };
    let mut cluster = Cluster::start_with(options).expect("three servers start");
    let load = Load::start(&cluster, CLIENTS);
    load.progress(SOME).await;
    let (mut random, clock, mut round) = (Random(seed), Instant::now(), 0);
    while round < kinds.len() || clock.elapsed() < Duration::from_secs(60 * long) {
        // The rounds cycle through the kinds of fault. The faulty node is random, and is the leader in two of three rounds
        // on average. In some rounds, a second node gets a random fault too.
        let leader = cluster.wait_leader(0, |_| true).expect("a node leads");
        let drawn = [leader, random.below(3)][random.below(2)];
        let first = (drawn, kinds[round % kinds.len()]);
        let second = ((first.0 + 1 + random.below(2)) % 3, kinds[random.below(kinds.len())]);
        let both = random.below(3) == 0;
        println!(
            "{:?}: {first:?}{}",
            clock.elapsed(),
            if both { format!(" and {second:?}") } else { String::new() }
        );
        let mut undo = vec![(first.0, begin(&mut cluster, first.0, first.1))];
        if both {
            undo.push((second.0, begin(&mut cluster, second.0, second.1)));
            // Without a majority there is no progress to wait for.
            tokio::time::sleep(Duration::from_millis(random.below(2_000) as u64)).await;
        } else {
            load.progress(SOME).await;
            if matches!(undo[0].1, Undo::Replace(_)) {
                let (status, log) = cluster.wait_end(first.0).expect("a node whose disk fails ends");
                assert!(!status.success(), "it must not call that a success: {status}");
                assert!(log.contains("the node stopped: "), "its last words:\n{log}");
                load.progress(SOME).await;
            }
        }
        for (node, undo) in undo {
            end(&mut cluster, node, undo);
        }
        for node in 0..3 {
            cluster.wait_ready(node).expect("healed, every node gets ready again");
        }
        load.progress(SOME).await;
        round += 1;
    }
    let told = load.stop().await;
    told.verify(&cluster).await;
    let (total, took) = (told.total(), clock.elapsed());
    println!("seed {seed}: {round} rounds, {total} proposals acknowledged and found, {took:?}");
}
