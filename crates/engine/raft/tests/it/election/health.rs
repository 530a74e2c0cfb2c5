//! Tests of which node should lead (thesis 6.2 and 3.10). A leader hands over if it is reachable
//! but serves badly, or if another voter has a higher priority. The old leader does not take
//! leadership back immediately.

use quorate_raft::entry::{Entry, HardState, Membership};
use quorate_raft::membership::{AdminRefusal, Change};
use quorate_raft::message::{Envelope, Message};
use quorate_raft::ready::{AdminOutcome, Input, RaftEvent};
use quorate_raft::status::Role;
use quorate_raft::types::{Index, Term};

use crate::support::cluster::{Cluster, id, small_config};

/// Node 1 leads a cluster of three, and all logs are equal. The election timeout is 10 ticks.
fn led_by_one() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.tick(4);
    cluster
}

fn with_priorities<const N: usize>(priorities: [u8; N]) -> Cluster {
    let bootstrap = vec![Entry::bootstrap(Membership::from_voters((1..=N as u64).map(id)))];
    Cluster::from_logs((1..).zip(priorities).map(|(node, priority)| {
        let config = quorate_raft::config::Config { priority, ..small_config(node) };
        (config, HardState::default(), bootstrap.clone())
    }))
}

/// Lets ticks pass under load. A write takes `write_ticks` on the disks in `slow`.
fn load(cluster: &mut Cluster, ticks: u64, slow: &[u64], write_ticks: u64) {
    cluster.slow_disks = slow.iter().map(|node| id(*node)).collect();
    for tick in 0..ticks {
        if let Some(leader) = cluster.leaders().first().copied() {
            cluster.propose(leader, b"x");
        }
        cluster.settle();
        cluster.tick(1);
        if tick % write_ticks == write_ticks - 1 {
            for node in slow {
                cluster.persist(*node, usize::MAX);
            }
        }
    }
    slow.iter().for_each(|node| cluster.persist(*node, usize::MAX));
    cluster.slow_disks.clear();
    cluster.settle();
}

fn yield_reasons(cluster: &Cluster, number: u64) -> Vec<&'static str> {
    let reason = |event: &RaftEvent| {
        if let RaftEvent::AutoTransferStarted { reason, .. } = event { Some(*reason) } else { None }
    };
    cluster.node(number).events.iter().filter_map(reason).collect()
}

fn stepped_down(cluster: &Cluster, number: u64) -> Vec<&'static str> {
    let reason = |event: &RaftEvent| {
        if let RaftEvent::SteppedDown { reason, .. } = event { Some(*reason) } else { None }
    };
    cluster.node(number).events.iter().filter_map(reason).collect()
}

/// A leader transfers leadership if its disk works but is far slower than the disks of the
/// followers. Otherwise clients would wait for the slow disk, even for entries that are already
/// committed.
#[test]
fn s6_2_leader_with_slow_disk_yields() {
    let mut cluster = led_by_one();
    load(&mut cluster, 60, &[1], 5);
    let leaders = cluster.leaders();
    assert!(leaders == [2] || leaders == [3], "node 2 or 3 becomes leader: {leaders:?}");
    assert_eq!(yield_reasons(&cluster, 1), ["the local disk is slower than those of the peers"]);
    assert_eq!(
        stepped_down(&cluster, 1),
        yield_reasons(&cluster, 1),
        "the reason is reported once more at the end"
    );
    let term = cluster.raft(1).term();
    load(&mut cluster, 300, &[1], 5);
    assert_eq!(
        (cluster.leaders(), cluster.raft(1).term()),
        (leaders, term),
        "the leader and the term do not change again"
    );
}

/// After a few transient faults, all followers can report priority 0.
#[test]
fn leader_with_slow_disk_yields_even_to_priority_zero() {
    let mut cluster = with_priorities([100, 0, 0]);
    cluster.elect(1);
    cluster.tick(4);
    load(&mut cluster, 60, &[1], 5);
    assert_eq!(yield_reasons(&cluster, 1), ["the local disk is slower than those of the peers"]);
}

/// Regression test: a leader must not send a due heartbeat after it has stepped down in the same
/// turn. Here the leader steps down immediately because its removal is committed, its disk is slow,
/// and a successor is up to date.
#[test]
fn s4_2_2_removed_leader_yields_and_stops_heartbeats() {
    let mut cluster = led_by_one();
    cluster.slow_disks = [id(1)].into();
    for _ in 0..14 {
        cluster.propose(1, b"x");
        cluster.settle();
        cluster.tick(1);
    }
    cluster.step(1, Input::Change { ticket: 5, change: Change::Remove { node: id(1) } });
    while cluster.raft(1).membership().is_joint() || cluster.raft(1).membership().is_voter(id(1)) {
        assert!(cluster.deliver_one(), "the change proceeds while messages arrive");
    }
    let mut late = Vec::new();
    loop {
        let (of_three, rest): (Vec<_>, Vec<_>) =
            cluster.sent().into_iter().partition(|envelope| envelope.from == id(3));
        late.extend(of_three.into_iter().map(Input::Received));
        if rest.is_empty() {
            break;
        }
        rest.into_iter().for_each(|envelope| cluster.deliver(envelope));
    }
    let removal = cluster.raft(1).last().index;
    assert!(removal > cluster.raft(1).commit_index(), "the leader's removal is not committed yet");
    late.push(Input::Tick { elapsed: 8, wall_ms: 0 });
    cluster.turn(1, late);
    assert_eq!(cluster.raft(1).commit_index(), removal);
    assert_eq!(yield_reasons(&cluster, 1), ["the local disk is slower than those of the peers"]);
    assert_eq!(cluster.raft(1).role(), Role::Follower);
}

/// If all disks are equally slow, the leader does not hand over: no other leader would be faster.
#[test]
fn s6_2_leader_stays_if_all_disks_are_slow() {
    let mut cluster = led_by_one();
    load(&mut cluster, 400, &[1, 2, 3], 5);
    assert_eq!((cluster.leaders(), cluster.raft(1).term()), (vec![1], Term(1)));
    assert!(yield_reasons(&cluster, 1).is_empty());
}

/// A leader must keep leadership if its disk is slow only for a short time.
#[test]
#[ignore = "needs a long run"]
fn s6_2_occasional_slow_writes_are_tolerated() {
    let mut cluster = led_by_one();
    for _ in 0..20 {
        load(&mut cluster, 15, &[1], 15);
        load(&mut cluster, 20, &[], 1);
    }
    assert_eq!((cluster.leaders(), cluster.raft(1).term()), (vec![1], Term(1)));
}

/// Lets ticks pass while the network loses all messages with entries for which `is_lost` returns
/// true.
fn lose_entries(cluster: &mut Cluster, ticks: u64, is_lost: impl Fn(&Envelope) -> bool) {
    let has_entries = |message: &Message| matches!(message, Message::AppendRequest { entries, .. } if !entries.is_empty());
    for _ in 0..ticks {
        for number in 1..=3 {
            cluster.step(number, Input::Tick { elapsed: 1, wall_ms: 0 });
        }
        while !cluster.network.is_empty() {
            cluster.network.retain(|sent| !has_entries(&sent.message) || !is_lost(sent));
            cluster.deliver_one();
        }
    }
}

/// A leader that keeps committing does not step down, even if one follower receives no entries. The
/// test proposes before each tick, so the leader always sees an uncommitted entry. The leader must
/// not mistake this for stalled commits.
#[test]
fn s6_2_a_leader_that_commits_stays_although_one_follower_receives_no_entries() {
    let mut cluster = led_by_one();
    for _ in 0..100 {
        cluster.propose(1, b"x");
        lose_entries(&mut cluster, 1, |sent| sent.to == id(3));
    }
    assert_eq!(stepped_down(&cluster, 1), [""; 0]);
}

/// Entries from node 1 are lost, but heartbeats and probes arrive. A failure detector that relies
/// on heartbeats alone would not notice.
#[test]
fn s6_2_leader_steps_down_if_appends_are_lost() {
    let mut cluster = led_by_one();
    let lose =
        |cluster: &mut Cluster, ticks| lose_entries(cluster, ticks, |sent| sent.from == id(1));
    cluster.propose(1, b"lost");
    lose(&mut cluster, 39);
    assert_eq!(cluster.leaders(), [1]);
    lose(&mut cluster, 5);
    assert_eq!(stepped_down(&cluster, 1), ["heartbeats reach the followers but entries do not"]);
    lose(&mut cluster, 60);
    let leaders = cluster.leaders();
    assert!(leaders == [2] || leaders == [3], "{leaders:?}");
    cluster.propose(leaders[0], b"passes");
    lose(&mut cluster, 4);
    assert_eq!(cluster.raft(leaders[0]).commit_index(), cluster.raft(leaders[0]).last().index);
    // Isolate the new leader. Node 1 must not take over. It stepped down because the network lost
    // its entries, so it now waits longer than the other nodes before it campaigns.
    cluster.cut(leaders[0]);
    lose(&mut cluster, 24);
    assert!(cluster.leaders().iter().all(|leader| *leader != 1), "{:?}", cluster.leaders());
}

/// The leader stays if entries are unacknowledged because the followers' disks hang: another leader
/// would do no better.
#[test]
fn s6_2_leader_is_not_blamed_for_follower_disks() {
    let mut cluster = led_by_one();
    cluster.slow_disks = [id(2), id(3)].into();
    cluster.propose(1, b"waits");
    cluster.tick(200);
    assert_eq!((cluster.leaders(), cluster.raft(1).term()), (vec![1], Term(1)));
}

/// The leadership moves once, to the node with the highest priority, when the cluster is stable.
#[test]
fn s3_10_leadership_moves_to_the_highest_healthy_priority() {
    let mut cluster = with_priorities([10, 20, 30]);
    cluster.elect(1);
    cluster.tick(38);
    assert_eq!(cluster.leaders(), [1], "a leader is not deposed before the cluster is at rest");
    cluster.tick(4);
    assert_eq!(cluster.leaders(), [3]);
    assert_eq!(yield_reasons(&cluster, 1), ["a healthy node has a higher priority"]);
    cluster.tick(200);
    assert_eq!((cluster.leaders(), cluster.raft(1).term()), (vec![3], Term(2)));
    // The preferred leader crashes, and the others continue without it. It leads again after its
    // return.
    cluster.crash(3);
    cluster.tick(200);
    assert_eq!(cluster.leaders(), [2]);
    cluster.restart(3);
    cluster.tick(60);
    assert_eq!(cluster.leaders(), [3]);
}

/// A voter that lacks entries or has a slow disk does not take over leadership, even if it has the
/// highest priority.
#[test]
fn s3_10_priority_does_not_override_health() {
    let mut cluster = with_priorities([50, 50, 100]);
    cluster.elect(1);
    load(&mut cluster, 300, &[3], 8);
    assert_eq!((cluster.leaders(), cluster.raft(1).term()), (vec![1], Term(1)));
    cluster.tick(60);
    assert_eq!(cluster.leaders(), [3], "node 3 becomes leader after its cooldown");
}

/// The leadership does not move during a membership change, which the leader has to complete
/// (thesis 4.3).
#[test]
fn s3_10_no_priority_transfer_during_a_membership_change() {
    let mut cluster = with_priorities([50, 50, 100]);
    cluster.elect(1);
    cluster.tick(4);
    cluster.slow_disks = [id(1), id(2), id(3)].into();
    let change = quorate_raft::membership::Change::Remove { node: id(2) };
    cluster.step(1, Input::Change { ticket: 1, change });
    cluster.tick(100);
    assert!(yield_reasons(&cluster, 1).is_empty(), "the change is not complete");
    cluster.slow_disks.clear();
    (1..=3).for_each(|node| cluster.persist(node, usize::MAX));
    cluster.tick(60);
    assert_eq!(cluster.leaders(), [3]);
}

/// A node with priority 0 does not become the leader as long as another node can be elected.
/// Compare NuRaft #436.
#[test]
fn s3_4_a_node_of_priority_zero_is_not_elected_while_another_can_be() {
    let mut cluster = with_priorities([100, 0, 100]);
    cluster.elect(1);
    cluster.tick(4);
    for round in 0..10 {
        let leader = cluster.leaders()[0];
        assert_ne!(leader, 2, "round {round}");
        cluster.crash(leader);
        cluster.tick(60);
        assert_eq!(cluster.leaders(), [if leader == 1 { 3 } else { 1 }], "round {round}");
        cluster.restart(leader);
        cluster.tick(10);
    }
}

/// A node of priority 0 may be the only one with all committed entries. Then it leads, because a
/// priority must not cost availability. It hands over as soon as another node holds the same
/// entries, without waiting for the cluster to be stable.
#[test]
fn s3_6_1_priority_zero_leads_as_a_last_resort() {
    let mut cluster = with_priorities([100, 0, 100]);
    cluster.elect(1);
    cluster.tick(4);
    cluster.cuts = [(id(1), id(3)), (id(3), id(1))].into();
    cluster.propose(1, b"only 1 and 2 hold it");
    cluster.settle();
    cluster.crash(1);
    cluster.tick(150);
    assert_eq!(cluster.leaders(), [3]);
    assert!(yield_reasons(&cluster, 2).contains(&"a healthy node has a higher priority"));
    assert!(
        cluster.raft(3).commit_index() >= Index(3),
        "the new leader commits the proposed entry"
    );
}

/// A single voter leads even with priority 0, because no other node can.
#[test]
fn s3_4_the_only_voter_leads_whatever_its_priority() {
    let bootstrap = vec![Entry::bootstrap(Membership::from_voters([id(1)]))];
    let config = quorate_raft::config::Config { priority: 0, ..small_config(1) };
    let mut cluster = Cluster::from_logs([(config, HardState::default(), bootstrap)]);
    cluster.tick(40);
    assert_eq!(cluster.leaders(), [1]);
}

/// If a leader's disk fails repeatedly, with healthy times in between, the node avoids leadership
/// for longer each time.
#[test]
#[ignore = "needs a long run"]
fn s6_2_cooldown_grows_after_repeated_faults() {
    let mut cluster = with_priorities([100, 50, 50]);
    cluster.elect(1);
    cluster.tick(4);
    let mut cooldown_ticks = Vec::new();
    for _ in 0..4 {
        load(&mut cluster, 60, &[1], 5);
        assert_ne!(cluster.leaders(), [1]);
        let mut ticks = 0;
        while cluster.leaders() != [1] {
            cluster.tick(1);
            ticks += 1;
            assert!(ticks < 2_000, "node 1 eventually becomes leader again");
        }
        cooldown_ticks.push(ticks);
    }
    assert!(cooldown_ticks.windows(2).all(|pair| pair[0] < pair[1]), "{cooldown_ticks:?}");
}

/// Lets node 1 lead, and then loses its entries for a hundred election timeouts.
fn after_lost_entries(priorities: [u8; 3]) -> Cluster {
    let mut cluster = with_priorities(priorities);
    cluster.elect(1);
    cluster.tick(4);
    cluster.propose(1, b"lost");
    lose_entries(&mut cluster, 1_000, |sent| sent.from == id(1));
    cluster
}

/// Regression test: a node whose entries are lost looks healthy as a follower, so its priority
/// brought leadership back to it after each cooldown.
#[test]
fn priority_does_not_return_leadership_to_a_node_whose_entries_were_lost() {
    let cluster = after_lost_entries([100, 50, 50]);
    assert_eq!(stepped_down(&cluster, 1), ["heartbeats reach the followers but entries do not"]);
    assert_eq!((cluster.leaders().len(), cluster.raft(1).term()), (1, Term(2)));
}

/// Regression test: a node in cooldown campaigned before those of priority 0, and so succeeded
/// itself.
#[test]
fn a_node_of_priority_zero_replaces_a_leader_that_has_failed() {
    let cluster = after_lost_entries([100, 0, 0]);
    assert_eq!(stepped_down(&cluster, 1), ["heartbeats reach the followers but entries do not"]);
    assert_eq!((cluster.leaders().len(), cluster.raft(1).term()), (1, Term(2)));
}

#[test]
fn a_restart_restores_the_priority() {
    let mut cluster = after_lost_entries([100, 50, 50]);
    assert_eq!(cluster.raft(1).status().health.priority, 0);
    cluster.crash(1);
    cluster.restart(1);
    cluster.tick(20);
    assert_eq!(cluster.leaders(), [1]);
}

#[test]
fn a_transfer_restores_the_priority() {
    let mut cluster = after_lost_entries([100, 50, 50]);
    cluster.step(cluster.leaders()[0], Input::Transfer { ticket: 5, to: Some(id(1)) });
    cluster.tick(100);
    assert_eq!((cluster.leaders(), cluster.raft(1).status().health.priority), (vec![1], 100));
}

/// Regression test: node 5 reaches only the leader, to which it looks healthy. Each attempt to hand
/// over to it left the cluster without a leader.
#[test]
fn priority_does_not_choose_a_successor_again_that_has_lost_its_election() {
    let mut cluster = with_priorities([50, 10, 10, 10, 100]);
    cluster.cuts = (2..=4).flat_map(|node| [(id(5), id(node)), (id(node), id(5))]).collect();
    cluster.elect(1);
    cluster.tick(1_000);
    assert_eq!(yield_reasons(&cluster, 1), ["a healthy node has a higher priority"]);
    assert_eq!(cluster.leaders(), [1]);
}

/// Regression test: a leader that shut down handed over to the voter with the lowest id, even if
/// that one had just failed as leader.
#[test]
fn transfer_prefers_a_voter_that_has_not_failed_as_leader() {
    let mut cluster = after_lost_entries([100, 100, 100]);
    let leader = cluster.leaders()[0];
    cluster.step(leader, Input::Transfer { ticket: 5, to: None });
    cluster.settle();
    assert_eq!(cluster.leaders(), [if leader == 2 { 3 } else { 2 }]);
}

#[test]
fn transfer_prefers_priority_zero_to_a_voter_that_has_fallen_silent() {
    let mut cluster = with_priorities([100, 100, 0]);
    cluster.elect(1);
    cluster.tick(4);
    cluster.crash(2);
    cluster.tick(7);
    cluster.step(1, Input::Transfer { ticket: 5, to: None });
    cluster.settle();
    assert_eq!(cluster.leaders(), [3]);
}

/// A sole voter has no competitor, so neither jitter nor its priority delays its election.
#[test]
fn a_sole_voter_leads_exactly_one_election_timeout_after_its_start() {
    let config = quorate_raft::config::Config { priority: 1, ..small_config(1) };
    let timeout = config.election_timeout_ticks;
    let log = vec![Entry::bootstrap(Membership::from_voters([id(1)]))];
    let mut cluster = Cluster::from_logs([(config, HardState::default(), log)]);
    cluster.tick(timeout - 1);
    assert!(cluster.leaders().is_empty());
    cluster.tick(1);
    assert_eq!(cluster.leaders(), [1]);
}

#[test]
fn a_leader_with_damaged_storage_yields_to_an_intact_voter_and_stays_if_there_is_none() {
    let mut cluster = with_priorities([100, 50, 10]);
    cluster.elect(1);
    cluster.step(2, Input::StateDamaged(true));
    cluster.tick(4);
    cluster.step(1, Input::StateDamaged(true));
    cluster.tick(10);
    assert_eq!(cluster.leaders(), [3]);
    assert_eq!(yield_reasons(&cluster, 1), ["the state machine's storage is damaged"]);

    cluster.step(3, Input::StateDamaged(true));
    cluster.tick(200);
    assert_eq!(cluster.leaders(), [3]);
    assert_eq!(cluster.raft(3).term(), Term(2));

    cluster.step(2, Input::StateDamaged(false));
    cluster.tick(10);
    assert_eq!(cluster.leaders(), [2]);
}

/// Restarts the nodes in `slow`, which then apply nothing, and lets one election timeout pass.
fn replay(cluster: &mut Cluster, slow: &[u64]) {
    cluster.tick(10);
    for node in slow {
        cluster.slow_appliers.insert(id(*node));
        cluster.crash(*node);
        cluster.restart(*node);
    }
    cluster.tick(12);
}

#[test]
fn transfer_prefers_a_voter_that_has_caught_up() {
    let mut cluster = led_by_one();
    replay(&mut cluster, &[2]);
    cluster.step(1, Input::Transfer { ticket: 5, to: None });
    cluster.settle();
    assert_eq!(cluster.leaders(), [3]);
}

#[test]
fn transfer_to_a_replaying_voter_is_refused() {
    let mut cluster = led_by_one();
    replay(&mut cluster, &[2]);
    cluster.step(1, Input::Transfer { ticket: 5, to: Some(id(2)) });
    cluster.tick(20);
    assert_eq!(cluster.node(1).ended, [(5, AdminOutcome::Refused(AdminRefusal::Replaying(id(2))))]);
    assert_eq!((cluster.leaders(), cluster.raft(1).term()), (vec![1], Term(1)));
}

#[test]
fn higher_priority_takes_over_only_after_its_replay() {
    let mut cluster = with_priorities([50, 100, 50]);
    cluster.elect(1);
    replay(&mut cluster, &[2]);
    cluster.tick(100);
    assert_eq!(cluster.raft(1).term(), Term(1));
    cluster.slow_appliers.clear();
    cluster.tick(6);
    assert_eq!(cluster.leaders(), [2]);
}

#[test]
fn election_prefers_a_voter_that_has_caught_up() {
    for (slow, other) in [(2, 3), (3, 2)] {
        let mut cluster = led_by_one();
        replay(&mut cluster, &[slow]);
        cluster.crash(1);
        cluster.tick(25);
        assert_eq!((cluster.leaders(), cluster.raft(other).term()), (vec![other], Term(2)));
    }
}

#[test]
fn replaying_voter_goes_last_in_a_fast_failover() {
    let mut cluster = led_by_one();
    replay(&mut cluster, &[2]);
    cluster.crash(1);
    cluster.step(2, Input::ConnectionRefused { peer: id(1) });
    cluster.step(3, Input::ConnectionRefused { peer: id(1) });
    cluster.tick(3);
    assert_eq!(cluster.leaders(), [3]);
}

#[test]
fn election_succeeds_and_lasts_if_all_voters_are_replaying() {
    let mut cluster = led_by_one();
    replay(&mut cluster, &[2, 3]);
    cluster.crash(1);
    cluster.tick(60);
    let (leaders, term) = (cluster.leaders(), cluster.raft(2).term());
    assert_eq!(leaders.len(), 1);
    cluster.tick(100);
    assert_eq!((cluster.leaders(), cluster.raft(2).term()), (leaders, term));
}

#[test]
fn leader_that_was_elected_while_replaying_yields() {
    let mut cluster = led_by_one();
    replay(&mut cluster, &[2]);
    cluster.elect(2);
    cluster.tick(10);
    assert_eq!(yield_reasons(&cluster, 2), ["this node is still replaying its log"]);
    assert_eq!(cluster.leaders(), [1]);
}
