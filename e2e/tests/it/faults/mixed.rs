//! Every kind of fault, in random order and under load. The cluster must make progress whenever a
//! majority is healthy, and end with each acknowledged write exactly once on every node.
//!
//! One test uses proxies, another one network namespaces, which lose whole packets. `E2E_LONG=30
//! cargo test -p quorate-e2e --test it mixed -- --ignored
//! --nocapture` runs for 30 minutes; `E2E_SEED=7` chooses another order.

use std::time::{Duration, Instant};

use quorate_e2e::fault::net::Net;
use quorate_e2e::fault::process::{DiskFault, DiskFaultInjector, pause, signal};
use quorate_e2e::fault::proxy::{Mesh, Rule};
use quorate_e2e::{Cluster, ClusterOptions, Network};

use crate::faults::packet_loss::run_isolated;
use crate::workload::load::Load;
use crate::workload::random::{Random, env_number};

/// The number of clients; each has its own instance.
const CLIENTS: usize = 8;
/// Enough acknowledged writes to show that the cluster makes progress.
const SOME_WRITES: usize = 24;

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
    DropOutbound,
    DropInbound,
    Stall,
    Delay,
    Throttle,
    Reset,
}

const FAULTS: [Fault; 11] = [
    Fault::Killed,
    Fault::Paused,
    Fault::Link(Link::DropOutbound),
    Fault::Link(Link::DropInbound),
    Fault::Link(Link::Stall),
    Fault::Link(Link::Delay),
    Fault::Link(Link::Throttle),
    Fault::Link(Link::Reset),
    Fault::SyncSlow,
    Fault::SyncError,
    Fault::DiskFull,
];

/// The faults that can be injected with `network`. Only proxies can delay bytes or reset
/// connections.
fn kinds(network: Network) -> Vec<Fault> {
    let is_supported = |fault: &Fault| {
        network == Network::Mesh || !matches!(fault, Fault::Link(Link::Delay | Link::Reset))
    };
    FAULTS.into_iter().filter(is_supported).collect()
}

/// The action that ends a fault.
enum Undo {
    Start,
    Continue,
    Heal,
    Detach(DiskFaultInjector),
    /// Undoes an injected fsync error: the test starts the node again. The node stops itself after
    /// such an error, but it may not have stopped yet. In that case the test kills it first.
    Replace(DiskFaultInjector),
}

/// Injects a fault into the links of `node`, by means of the proxies.
fn inject_with_proxies(mesh: &Mesh, node: usize, fault: Link) {
    match fault {
        Link::DropOutbound => mesh.set_from(node, Rule::Drop),
        Link::DropInbound => mesh.set_to(node, Rule::Drop),
        Link::Stall => mesh.set_both(node, Rule::Stall),
        Link::Delay => mesh.set_both(node, Rule::delay(Duration::from_millis(300))),
        Link::Throttle => mesh.set_both(node, Rule::rate(16 * 1024)),
        Link::Reset => mesh.reset(node),
    }
}

/// Injects a fault into the links of `node`, by means of the router between the network namespaces.
fn inject_with_router(net: &Net, node: usize, fault: Link) {
    let lost = match fault {
        Link::DropOutbound => net.drop_from(node),
        Link::DropInbound => net.drop_to(node),
        Link::Stall => net.drop_from(node).and_then(|()| net.drop_to(node)),
        Link::Throttle => net.limit_with_loss(node, 256),
        Link::Delay | Link::Reset => unreachable!("{fault:?} needs proxies"),
    };
    lost.unwrap();
}

fn inject(cluster: &mut Cluster, node: usize, fault: Fault) -> Undo {
    let pid = cluster.pid(node).unwrap();
    let disk = |fault| DiskFaultInjector::attach(pid, fault).unwrap();
    match fault {
        Fault::Killed => {
            cluster.kill(node).unwrap();
            return Undo::Start;
        }
        Fault::Paused => {
            pause(pid).unwrap();
            return Undo::Continue;
        }
        Fault::Link(fault) => match cluster.net() {
            Ok(net) => inject_with_router(net, node, fault),
            Err(_) => inject_with_proxies(cluster.mesh().unwrap(), node, fault),
        },
        Fault::SyncSlow => {
            let delay = DiskFault::SyncDelay(Duration::from_millis(100));
            return Undo::Detach(disk(delay));
        }
        Fault::SyncError => return Undo::Replace(disk(DiskFault::SyncError)),
        // A node with a full disk pauses its writes and resumes them by itself, so it needs no
        // restart.
        Fault::DiskFull => return Undo::Detach(disk(DiskFault::Full)),
    }
    Undo::Heal
}

fn recover(cluster: &mut Cluster, node: usize, undo: Undo) {
    match undo {
        Undo::Start => cluster.start_node(node).unwrap(),
        Undo::Continue => signal(cluster.pid(node).unwrap(), "CONT").unwrap(),
        Undo::Heal => cluster.heal().unwrap(),
        Undo::Detach(injector) => drop(injector),
        Undo::Replace(injector) => {
            drop(injector);
            if cluster.is_running(node) {
                cluster.kill(node).unwrap();
            }
            cluster.start_node(node).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace"]
async fn writes_survive_mixed_faults() {
    mixed(Network::Mesh).await;
}

#[test]
#[ignore = "needs strace, network namespaces and iproute2"]
fn writes_survive_mixed_faults_with_packet_loss() {
    run_isolated("faults::mixed::writes_survive_mixed_faults_with_packet_loss", || {
        mixed(Network::Net)
    });
}

/// Injects faults round by round, each kind at least once, and then checks all acknowledged
/// proposals.
async fn mixed(network: Network) {
    let kinds = kinds(network);
    let (seed, long) = (env_number("E2E_SEED").unwrap_or(1), env_number("E2E_LONG").unwrap_or(0));
    // A node notices an injected full disk only when it allocates a log file. Small log files make
    // that happen soon.
    let settings = "[limits]\nmax_command_bytes = \"64KiB\"\nsegment_bytes = \"256KiB\"\n";
    let options = ClusterOptions { network, settings, ..ClusterOptions::default() };
    let mut cluster = Cluster::start_with(options).unwrap();
    let load = Load::start(&cluster, CLIENTS);
    load.progress(SOME_WRITES).await;
    let mut random = Random::new(seed);
    let clock = Instant::now();
    let mut round = 0;
    while round < kinds.len() || clock.elapsed() < Duration::from_secs(60 * long) {
        // The rounds cycle through the kinds of fault. The faulty node is random, and is the leader
        // in two of three rounds on average. In some rounds, a second node gets a random fault too.
        let leader = cluster.wait_leader(0, |_| true).unwrap();
        let drawn = [leader, random.below(3)][random.below(2)];
        let first = (drawn, kinds[round % kinds.len()]);
        let second = ((first.0 + 1 + random.below(2)) % 3, kinds[random.below(kinds.len())]);
        let both = random.below(3) == 0;
        println!(
            "{:?}: {first:?}{}",
            clock.elapsed(),
            if both { format!(" and {second:?}") } else { String::new() }
        );
        let mut undo = vec![(first.0, inject(&mut cluster, first.0, first.1))];
        if both {
            undo.push((second.0, inject(&mut cluster, second.0, second.1)));
            // Without a majority there is no progress to wait for.
            tokio::time::sleep(Duration::from_millis(random.below(2_000) as u64)).await;
        } else {
            load.progress(SOME_WRITES).await;
            if matches!(undo[0].1, Undo::Replace(_)) {
                let (status, log) = cluster.wait_exit(first.0).unwrap();
                assert!(!status.success(), "expected a failure status: {status}");
                assert!(log.contains("the node stopped because "), "unexpected log:\n{log}");
                load.progress(SOME_WRITES).await;
            }
        }
        for (node, undo) in undo {
            recover(&mut cluster, node, undo);
        }
        for node in 0..3 {
            cluster.wait_ready(node).unwrap();
        }
        load.progress(SOME_WRITES).await;
        round += 1;
    }
    let result = load.stop().await;
    result.verify(&cluster).await;
    let total = result.total();
    let took = clock.elapsed();
    println!("seed {seed}: {round} rounds, {total} proposals acknowledged and found, {took:?}");
}
