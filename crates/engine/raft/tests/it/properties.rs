//! Random runs of a whole cluster.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_raft::config::Config;
use quorate_raft::entry::{Entry, HardState, Membership};
use quorate_raft::ready::{Input, RaftEvent, Refusal};

use crate::support::cluster::{Cluster, id, small_config};
use crate::support::rng::TestRng;

#[test]
fn three_nodes_left_alone_elect_one_leader_and_commit() {
    let mut cluster = Cluster::new(3);
    cluster.tick(60);
    let leaders = cluster.leaders();
    assert_eq!(leaders.len(), 1);
    cluster.propose(leaders[0], b"a");
    cluster.settle();
    cluster.tick(5);
    for number in cluster.numbers() {
        assert_eq!(cluster.raft(number).commit_index().0, 3, "{}", cluster.raft(number).status());
    }
}

/// Checks the safety properties of the thesis (figure 3.2) while messages are lost, repeated and
/// reordered, links are cut, nodes crash and lose data that is not durable, disks and state
/// machines are slow, and limits are tiny. Then all faults end, and the cluster must commit.
#[test]
#[ignore = "needs a long run"]
fn no_entry_is_lost_or_duplicated_under_random_faults() {
    let mut seen = [0; 7];
    for seed in 0..120 {
        let cluster = run(seed);
        let nodes = || cluster.nodes.values();
        let events = |wanted: fn(&RaftEvent) -> bool| {
            nodes().flat_map(|node| &node.events).filter(|event| wanted(event)).count()
        };
        for (count, more) in seen.iter_mut().zip([
            events(|event| matches!(event, RaftEvent::LogTruncated { .. })),
            events(|event| matches!(event, RaftEvent::BecameLeader(_))),
            events(|event| matches!(event, RaftEvent::SteppedDown { .. })),
            nodes().map(|node| node.reads.len()).sum(),
            nodes()
                .flat_map(|node| &node.refused)
                .filter(|(_, refusal)| *refusal == Refusal::Overloaded)
                .count(),
            cluster.fetches_served,
            nodes().map(|node| node.ended.len()).sum(),
        ]) {
            *count += more;
        }
    }
    // Check that the runs reached each kind of rare event often enough. Otherwise they prove
    // little.
    assert!(
        seen.iter().all(|count| *count > 100),
        "truncated, led, stepped down, read, overloaded, fetched, transferred: {seen:?}"
    );
}

/// The same seed gives the same run, to the last field of every node's state.
#[test]
#[ignore = "needs a long run"]
fn runs_are_deterministic() {
    for seed in 0..3 {
        let states = |cluster: &Cluster| -> Vec<_> {
            cluster.numbers().iter().map(|number| format!("{:?}", cluster.raft(*number))).collect()
        };
        assert_eq!(states(&run(seed)), states(&run(seed)));
    }
}

/// Runs a random cluster from `seed`: first with faults, then without.
fn run(seed: u64) -> Cluster {
    let mut rng = TestRng::new(seed);
    let count = [1, 2, 3, 3, 3, 4, 5, 5][rng.below(8)];
    let bootstrap = vec![Entry::bootstrap(Membership::from_voters((1..=count).map(id)))];
    let mut cluster = Cluster::from_logs(
        (1..=count)
            .map(|node| (random_config(node, &mut rng), HardState::default(), bootstrap.clone())),
    );
    cluster.slow_disks =
        cluster.numbers().into_iter().filter(|_| rng.below(2) == 0).map(id).collect();
    cluster.slow_appliers =
        cluster.numbers().into_iter().filter(|_| rng.below(2) == 0).map(id).collect();
    let faults = Faults {
        loss: rng.below(30),
        repetition: rng.below(20),
        reordering: rng.below(50),
        crash: rng.below(3) * rng.below(4),
        cut: rng.below(2) * rng.below(6),
    };
    for step in 0..STEPS {
        one_event(&mut cluster, &faults, &mut rng);
        if step % 64 == 0 {
            cluster.check_logs_match();
        }
    }
    calm(&mut cluster, seed);
    cluster
}

/// Limits so small that every window fills and entries are read back from the log.
fn random_config(node: u64, rng: &mut TestRng) -> Config {
    Config {
        seed: rng.next_u64(),
        max_append_bytes: [1, 200, 100_000][rng.below(3)],
        max_inflight_appends: [1, 2, 100][rng.below(3)],
        max_inflight_bytes: [1, 500, 100_000][rng.below(3)],
        max_window_bytes: [1, 500, 100_000][rng.below(3)],
        max_uncommitted_bytes: [300, 100_000][rng.below(2)],
        max_reads_len: 5,
        ..small_config(node)
    }
}

/// The probability of each fault, in percent of messages or of events.
struct Faults {
    loss: usize,
    repetition: usize,
    reordering: usize,
    crash: usize,
    cut: usize,
}

fn one_event(cluster: &mut Cluster, faults: &Faults, rng: &mut TestRng) {
    let numbers = cluster.numbers();
    let number = numbers[rng.below(numbers.len())];
    let other = numbers[rng.below(numbers.len())];
    match rng.below(100) {
        0..55 => deliver_some(cluster, faults, rng),
        55..74 => cluster.step(number, Input::Tick { elapsed: 1, wall_ms: rng.next_u64() % 1_000 }),
        75..82 => {
            let inputs = (0..1 + rng.below(4)).map(|_| Input::Propose {
                ticket: 0,
                command: Bytes::from(vec![7; rng.below(100)]),
                timestamp_ms: rng.next_u64() % 1_000,
            });
            let inputs = inputs.collect();
            cluster.turn(number, inputs);
        }
        82..84 => {
            let ticket = rng.next_u64();
            cluster.step(number, Input::ReadIndex { ticket });
        }
        84..92 => cluster.persist(number, 1 + rng.below(3)),
        92..96 => {
            cluster.apply(number);
            cluster.serve_fetches(number);
        }
        96 => cluster.step(number, Input::Dropped { peer: id(other) }),
        74 => {
            let to = (rng.below(2) == 0).then(|| id(other));
            cluster.step(number, Input::Transfer { ticket: 0, to });
        }
        97 => cluster.step(number, Input::Campaign),
        98 => crash_or_restart(cluster, faults, number, rng),
        _ => {
            if rng.below(100) < faults.cut * 5 {
                cluster.cuts.insert((id(number), id(other)));
            } else if rng.below(3) == 0 {
                cluster.heal();
            }
        }
    }
    while cluster.network.len() > 300 {
        let victim = rng.below(cluster.network.len());
        cluster.network.remove(victim);
    }
}

fn deliver_some(cluster: &mut Cluster, faults: &Faults, rng: &mut TestRng) {
    let len = cluster.network.len();
    if len == 0 {
        return;
    }
    let position = if rng.below(100) < faults.reordering { rng.below(len) } else { 0 };
    let envelope = cluster.network.remove(position).expect("the position is in range");
    if rng.below(100) < faults.repetition {
        cluster.network.push_back(envelope.clone());
    }
    if rng.below(100) >= faults.loss {
        cluster.deliver(envelope);
    }
}

/// Restarts a stopped node, or may crash a running one. In a crash, a random prefix of the pending
/// writes still reaches the disk.
fn crash_or_restart(cluster: &mut Cluster, faults: &Faults, number: u64, rng: &mut TestRng) {
    if !cluster.node(number).up {
        cluster.restart(number);
    } else if rng.below(100) < faults.crash * 15 {
        let node = cluster.nodes.get_mut(&id(number)).expect("the node exists");
        for _ in 0..rng.below(node.writes.len() + 1) {
            let write = node.writes.pop_front().expect("there are as many");
            node.disk.write(&write);
        }
        cluster.crash(number);
    }
}

/// Ends all faults, and checks that within a bounded time one node leads, and all nodes have all
/// committed entries.
fn calm(cluster: &mut Cluster, seed: u64) {
    cluster.heal();
    cluster.slow_disks = BTreeSet::new();
    cluster.slow_appliers = BTreeSet::new();
    for number in cluster.numbers() {
        if !cluster.node(number).up {
            cluster.restart(number);
        }
        cluster.persist(number, usize::MAX);
        cluster.apply(number);
        cluster.serve_fetches(number);
    }
    cluster.settle();
    cluster.tick(200);
    let leaders = cluster.leaders();
    assert_eq!(leaders.len(), 1, "seed {seed}: one node leads after the faults end");
    cluster.propose(leaders[0], b"after the storm");
    cluster.tick(400);
    let last = cluster.raft(leaders[0]).last();
    for number in cluster.numbers() {
        let status = cluster.raft(number).status();
        assert_eq!(
            (status.last, status.commit, status.applied),
            (last, last.index, last.index),
            "seed {seed}: {status}"
        );
    }
    cluster.check_logs_match();
}

const STEPS: u64 = 1_500;
