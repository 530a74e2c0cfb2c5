//! Every limit of the protocol, and the behaviour when it is reached.

use bytes::Bytes;
use quorate_raft::Raft;
use quorate_raft::config::Config;
use quorate_raft::entry::{Entry, HardState, Membership};
use quorate_raft::message::{Envelope, Message};
use quorate_raft::ready::{Input, Refusal};
use quorate_raft::status::Role;
use quorate_raft::stored::Stored;
use quorate_raft::types::{EntryId, Index};

use crate::support::cluster::{Cluster, Node, entries_of, id, small_config, snapshot_of_three};

/// A cluster of three nodes whose settings are modified by `change`. Node 1 leads.
fn cluster_with(change: impl Fn(&mut Config)) -> Cluster {
    let bootstrap = vec![Entry::bootstrap(Membership::from_voters((1..=3).map(id)))];
    let mut cluster = Cluster::from_logs((1..=3).map(|number| {
        let mut config = small_config(number);
        change(&mut config);
        (config, HardState::default(), bootstrap.clone())
    }));
    cluster.elect(1);
    cluster
}

fn propose(cluster: &mut Cluster, ticket: u64, bytes: usize) {
    cluster
        .step(1, Input::Propose { ticket, command: Bytes::from(vec![0; bytes]), timestamp_ms: 0 });
}

#[test]
fn a_command_above_max_command_bytes_is_refused() {
    let mut cluster = cluster_with(|config| config.max_command_bytes = 100);
    propose(&mut cluster, 1, 100);
    propose(&mut cluster, 2, 101);
    assert_eq!(cluster.node(1).accepted.len(), 1);
    assert_eq!(cluster.node(1).refused, [(2, Refusal::TooLarge)]);
}

#[test]
fn proposals_above_max_uncommitted_bytes_are_refused_until_some_commit() {
    let mut cluster = cluster_with(|config| config.max_uncommitted_bytes = 1_000);
    cluster.cut(1);
    propose(&mut cluster, 0, 5_000);
    assert_eq!(
        cluster.node(1).accepted.len(),
        1,
        "the first proposal is accepted even if it exceeds the limit"
    );
    propose(&mut cluster, 1, 1);
    assert_eq!(cluster.node(1).refused, [(1, Refusal::Overloaded)]);
    cluster.heal();
    cluster.tick(4);
    propose(&mut cluster, 2, 1);
    assert_eq!(cluster.node(1).accepted.len(), 2);
}

#[test]
fn inflight_appends_and_bytes_are_bounded() {
    for (appends, bytes, expected) in [(3, 100_000, 3), (100, 400, 2)] {
        let mut cluster = cluster_with(|config| {
            config.max_inflight_appends = appends;
            config.max_inflight_bytes = bytes;
        });
        cluster.cut(2);
        for ticket in 0..50 {
            propose(&mut cluster, ticket, 200);
        }
        let to_n2 = cluster.sent().into_iter().filter(|envelope| envelope.to == id(2)).count();
        assert_eq!(to_n2, expected);
        assert_eq!(cluster.raft(1).status().peers[0].inflight, expected);
        cluster.heal();
        cluster.tick(20);
        assert_eq!(cluster.raft(2).last(), cluster.raft(1).last());
    }
}

#[test]
fn a_message_holds_at_most_max_append_bytes_but_always_one_entry() {
    let mut cluster = cluster_with(|config| config.max_append_bytes = 1_000);
    let proposals = [5_000, 100, 100, 100, 100, 100, 100, 100, 100];
    let proposal = |bytes: usize| Input::Propose {
        ticket: 0,
        command: Bytes::from(vec![0; bytes]),
        timestamp_ms: 0,
    };
    cluster.turn(1, proposals.into_iter().map(proposal).collect());
    let lens: Vec<usize> = cluster
        .sent()
        .into_iter()
        .filter(|envelope| envelope.to == id(2))
        .map(|envelope| entries_of(&envelope).len())
        .collect();
    assert_eq!(lens, [1, 6, 2]);
}

#[test]
fn reads_above_max_reads_len_are_refused() {
    let mut cluster = cluster_with(|config| config.max_reads_len = 2);
    cluster.turn(1, (1..=3).map(|ticket| Input::ReadIndex { ticket }).collect());
    assert_eq!(cluster.node(1).refused, [(3, Refusal::Overloaded)]);
    cluster.settle();
    assert_eq!(cluster.node(1).reads.len(), 2);
    cluster.step(1, Input::ReadIndex { ticket: 4 });
    cluster.settle();
    assert_eq!(cluster.node(1).reads.len(), 3);
}

/// The entries in memory may exceed `max_window_bytes`, because only persisted and applied entries
/// are evicted. Once committed entries use about twice that limit, the leader refuses proposals,
/// and a follower takes no entries until it has applied some. Meanwhile leader and follower
/// exchange no useless messages.
#[test]
fn the_window_in_memory_is_bounded() {
    let limit = 10_000;
    let mut cluster = cluster_with(|config| {
        config.max_window_bytes = limit;
        config.max_append_bytes = 2_000;
    });
    cluster.slow_appliers = [id(3)].into();
    for ticket in 0..100 {
        propose(&mut cluster, ticket, 1_000);
        cluster.settle();
        assert!(cluster.raft(1).status().window_bytes <= limit + 1_100);
    }
    cluster.tick(20);
    assert_eq!(cluster.raft(1).commit_index(), Index(102));
    let status = cluster.raft(3).status();
    assert!(
        status.window_bytes > limit && status.window_bytes <= 2 * limit + 2_200,
        "{} bytes",
        status.window_bytes
    );
    assert!(status.last.index < Index(102));
    cluster.slow_appliers.clear();
    cluster.apply(3);
    cluster.tick(200);
    assert_eq!(cluster.raft(3).status().applied, Index(102));

    cluster.slow_appliers = [id(1)].into();
    for ticket in 0..100 {
        propose(&mut cluster, ticket, 1_000);
        cluster.settle();
    }
    assert!(cluster.node(1).refused.iter().any(|(_, refusal)| *refusal == Refusal::Overloaded));
    assert!(cluster.raft(1).status().window_bytes <= 2 * limit + 2_200);
}

/// Regression test: entries were evicted only after an apply or a write, and this node had neither.
#[test]
fn a_node_that_restarts_with_a_full_window_of_applied_entries_takes_new_ones() {
    let mut cluster = cluster_with(|config| config.max_window_bytes = 200);
    propose(&mut cluster, 0, 1_000);
    cluster.settle();
    let Node { config, disk, .. } = cluster.node(1);
    let mut stored = Stored::from_entries(disk.hard_state, disk.entries.clone());
    stored.snapshot = Some(snapshot_of_three(stored.last));
    stored.tail.drain(..stored.tail.len() - 1);
    let prev = stored.last;
    let term = stored.hard_state.term;
    let mut restarted = Raft::new(config.clone(), stored);

    let next = EntryId { index: prev.index.next(), ..prev };
    let entries = vec![Entry { id: next, ..disk.entries.last().unwrap().clone() }];
    let message = Message::AppendRequest { prev, entries, commit: prev.index };
    restarted.step(Input::Received(Envelope { from: id(2), to: id(1), term, message }));
    assert_eq!(restarted.status().last, next);
}

#[test]
fn invalid_configs_name_the_setting() {
    let good = small_config(1);
    assert_eq!(good.validate(), Ok(()));
    assert_eq!(Config::new(id(1)).validate(), Ok(()));
    let changes: [fn(&mut Config); 9] = [
        |config| config.heartbeat_ticks = 0,
        |config| config.election_timeout_ticks = 3,
        |config| config.election_timeout_ticks = u64::MAX,
        |config| config.max_append_bytes = 0,
        |config| config.max_inflight_appends = 0,
        |config| config.max_inflight_bytes = 0,
        |config| config.max_uncommitted_bytes = 0,
        |config| config.max_window_bytes = 0,
        |config| config.max_reads_len = 0,
    ];
    for change in changes {
        let mut config = good.clone();
        change(&mut config);
        let error = config.validate().expect_err("the config is invalid").to_string();
        assert!(error.to_string().contains("must be"), "{error}");
    }
}

#[test]
fn the_next_deadline_is_the_earliest_moment_at_which_a_timer_fires() {
    let mut cluster = cluster_with(|_| {});
    assert_eq!(cluster.raft(1).next_deadline_ticks(), 2);
    cluster.step(1, Input::Tick { elapsed: 1, wall_ms: 0 });
    assert_eq!(cluster.raft(1).next_deadline_ticks(), 1);
    let waits = cluster.raft(2).next_deadline_ticks();
    cluster.step(2, Input::Tick { elapsed: waits - 1, wall_ms: 0 });
    assert_eq!(cluster.raft(2).next_deadline_ticks(), 1);
    cluster.sent();
    cluster.step(2, Input::Tick { elapsed: 1, wall_ms: 0 });
    assert!(
        cluster
            .sent()
            .iter()
            .any(|envelope| matches!(envelope.message, Message::PreVoteRequest { .. }))
    );
}

/// Returns a cluster in which the leader, node 1, has committed a command that only `appliers` apply.
fn with_command_applied_by(appliers: &[u64]) -> Cluster {
    let mut cluster = cluster_with(|_| {});
    cluster.settle();
    for number in cluster.numbers().into_iter().filter(|number| !appliers.contains(number)) {
        cluster.slow_appliers.insert(id(number));
    }
    cluster.propose(1, b"x");
    cluster.settle();
    cluster
}

/// Watching only the writes to the log is not enough: they still work if the store's reads hang.
#[test]
fn a_leader_that_applies_nothing_for_four_timeouts_steps_down() {
    let mut cluster = with_command_applied_by(&[2, 3]);
    cluster.tick(4 * cluster.node(1).config.election_timeout_ticks - 1);
    assert_eq!(cluster.raft(1).role(), Role::Leader);
    cluster.tick(1);
    assert_eq!(cluster.raft(1).role(), Role::Follower);
}

#[test]
fn a_leader_stays_if_a_command_stalls_every_node() {
    let mut cluster = with_command_applied_by(&[]);
    let ticks = 10 * cluster.node(1).config.election_timeout_ticks;
    cluster.tick(ticks);
    assert_eq!(cluster.raft(1).role(), Role::Leader);
    assert_eq!(cluster.raft(1).stalls().apply_ticks, ticks);
}

#[test]
fn a_leader_that_applies_slowly_stays() {
    let mut cluster = with_command_applied_by(&[2, 3]);
    for _ in 0..5 {
        cluster.propose(1, b"y");
        cluster.tick(3 * cluster.node(1).config.election_timeout_ticks);
        cluster.step(1, Input::Applied(cluster.raft(1).status().applied.next()));
    }
    assert_eq!(cluster.raft(1).role(), Role::Leader);
}

#[test]
fn only_entries_that_a_peer_needs_fill_the_window() {
    let mut cluster = cluster_with(|config| config.max_window_bytes = 64 << 20);
    let mebibytes = |cluster: &Cluster, node| cluster.raft(node).status().window_bytes >> 20;
    cluster.crash(3);
    for ticket in 0..20 {
        propose(&mut cluster, ticket, 256 << 10);
        cluster.settle();
    }
    assert_eq!(
        [1, 2].map(|node| mebibytes(&cluster, node)),
        [5, 1],
        "only the leader keeps entries for n3"
    );
    cluster.restart(3);
    cluster.tick(20);
    propose(&mut cluster, 20, 1);
    cluster.settle();
    assert_eq!([1, 2, 3].map(|node| mebibytes(&cluster, node)), [1, 1, 1]);
}
