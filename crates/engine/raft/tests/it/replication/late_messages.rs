//! Messages that arrive late, twice or out of order. The receiver may learn less from them, but
//! never something wrong.

use bytes::Bytes;
use quorate_raft::entry::{Entry, HardState, Membership};
use quorate_raft::message::Message;
use quorate_raft::ready::{Input, RaftEvent};
use quorate_raft::status::{PeerState, Role};
use quorate_raft::types::{EntryId, Index, NodeId, Term};

use crate::support::cluster::{Cluster, heartbeat_response, id, small_config};
use crate::thesis::basics::entry;

/// Node 1 leads three nodes, and all have committed the same ten entries.
pub(crate) fn settled_leader() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    for _ in 0..8 {
        cluster.propose(1, b"a");
    }
    cluster.settle();
    cluster.tick(4);
    assert_eq!(cluster.raft(3).commit_index(), Index(10));
    cluster
}

fn matched_and_next(cluster: &Cluster, peer: NodeId) -> (u64, u64) {
    let status = cluster.raft(1).status();
    let peer = status.peers.into_iter().find(|known| known.node == peer).expect("it is a peer");
    (peer.matched.0, peer.next.0)
}

/// A late acknowledgement or a late rejection of an append does not lower the match index.
///
/// Compare CCF #2803.
#[test]
fn late_response_never_lowers_progress() {
    let mut cluster = settled_leader();
    for message in [
        Message::AppendResponse { matched: Index(3) },
        Message::AppendRejected { prev: Index(5), hint: EntryId::new(0, 1) },
        Message::AppendRejected { prev: Index(10), hint: EntryId::new(0, 1) },
        Message::AppendRejected { prev: Index(99), hint: EntryId::new(0, 1) },
        Message::AppendRejected { prev: Index(0), hint: EntryId::ZERO },
    ] {
        cluster.ask(2, 1, 1, message.clone());
        assert_eq!(matched_and_next(&cluster, id(2)), (10, 11), "{message:?}");
    }
}

/// Only the response to a heartbeat that was sent after a probe shows that the probe is lost.
#[test]
fn late_heartbeat_response_does_not_repeat_a_probe() {
    let mut cluster = settled_leader();
    cluster.step(1, Input::Dropped { peer: id(2) });
    cluster.propose(1, b"a");
    assert_eq!(
        cluster.ask(2, 1, 1, heartbeat_response(1, 0)).len(),
        1,
        "the first heartbeat response triggers one probe"
    );
    assert_eq!(cluster.ask(2, 1, 1, heartbeat_response(1, 0)), []);
    cluster.tick(4);
    assert_eq!(cluster.raft(2).last(), cluster.raft(1).last());
}

/// A rejected append never lowers the next index to the match index or below. Compare raft-rs #557.
#[test]
fn rejection_never_probes_below_the_match_index() {
    let mut cluster = settled_leader();
    for _ in 0..5 {
        cluster.propose(1, b"a");
    }
    assert_eq!(matched_and_next(&cluster, id(2)), (10, 16));
    cluster.ask(2, 1, 1, Message::AppendRejected { prev: Index(14), hint: EntryId::new(0, 1) });
    let (matched, next) = matched_and_next(&cluster, id(2));
    assert_eq!((matched, next), (10, 11));
    cluster.tick(4);
    assert_eq!(matched_and_next(&cluster, id(2)), (15, 16));
}

#[test]
fn ack_of_unsent_entries_is_dropped() {
    let mut cluster = settled_leader();
    cluster.ask(2, 1, 1, Message::AppendResponse { matched: Index(11) });
    assert_eq!(matched_and_next(&cluster, id(2)), (10, 11));
    assert!(matches!(cluster.node(1).events.last(), Some(RaftEvent::InvalidMessage { .. })));
}

/// A late append request neither adds nor removes entries.
///
/// Compare async-raft 9540c90.
#[test]
fn a_late_request_never_shortens_the_log() {
    let mut cluster = settled_leader();
    let original_log = cluster.node(3).disk.entries.clone();
    for (prev, count) in [(1, 0), (1, 1), (2, 3), (5, 5), (10, 0)] {
        let entries = original_log[prev..prev + count].to_vec();
        let request =
            Message::AppendRequest { prev: original_log[prev - 1].id, entries, commit: Index(1) };
        let responses = cluster.ask(1, 3, 1, request);
        let matched = Index((prev + count) as u64);
        assert_eq!(
            responses[0].message,
            Message::AppendResponse { matched },
            "the match index is the last index that the request covers"
        );
        assert_eq!(cluster.node(3).disk.entries, original_log);
        assert_eq!(cluster.raft(3).commit_index(), Index(10));
    }
}

/// A follower refuses an append that conflicts with committed entries, and does not truncate its
/// log.
#[test]
fn conflict_with_committed_entries_is_refused() {
    let mut cluster = settled_leader();
    let request = Message::AppendRequest {
        prev: EntryId::new(1, 4),
        entries: vec![entry(2, 5)],
        commit: Index(0),
    };
    cluster.ask(2, 3, 2, request);
    assert_eq!(cluster.raft(3).last(), EntryId::new(1, 10));
}

/// A follower commits only entries that the request proves to be equal to the leader's. Compare
/// raft-rs #209, tikv #7353.
#[test]
fn a_follower_commits_no_more_than_the_request_covers() {
    // Only n3 holds entries of term 2. The leader of term 3 has other entries at those indices, and
    // its commit index is 6.
    let mut cluster = Cluster::from_terms(&[&[1, 3], &[1, 3], &[1, 2, 2, 2, 2]]);
    let request =
        Message::AppendRequest { prev: EntryId::new(1, 2), entries: vec![], commit: Index(6) };
    cluster.ask(1, 3, 3, request);
    assert_eq!(cluster.raft(3).commit_index(), Index(2));
    let request =
        Message::AppendRequest { prev: EntryId::new(3, 9), entries: vec![], commit: Index(9) };
    cluster.ask(1, 3, 3, request);
    assert_eq!(cluster.raft(3).commit_index(), Index(2));
}

/// A heartbeat has no log consistency check, so it must not commit entries that the follower has
/// not acknowledged. Compare hashicorp/raft #695.
#[test]
fn a_heartbeat_never_commits_a_suffix_of_a_deposed_leader() {
    let mut cluster = Cluster::from_terms(&[&[1], &[1], &[1, 2, 2, 2, 2]]);
    cluster.cut(3);
    cluster.ask(2, 1, 2, Message::VoteResponse { granted: false, wall_ms: 0, steady_ms: 0 });
    cluster.elect(1);
    for _ in 0..3 {
        cluster.propose(1, b"a");
    }
    cluster.settle();
    assert_eq!(cluster.raft(1).commit_index(), Index(6));
    // Only heartbeats reach n3.
    cluster.heal();
    cluster.step(1, Input::Tick { elapsed: 2, wall_ms: 0 });
    for envelope in cluster.sent() {
        if let Message::Heartbeat { commit, .. } = envelope.message
            && envelope.to == id(3)
        {
            assert_eq!(commit, Index(0), "nothing is known of n3 in this term");
            cluster.deliver(envelope);
        }
    }
    assert_eq!(cluster.raft(3).commit_index(), Index(0));
    cluster.tick(8);
    assert_eq!(cluster.terms(3), cluster.terms(1));
}

/// A re-elected leader may receive rejections of appends from its earlier term, with indices beyond
/// the end of its current log. It ignores these rejections, and does not report the sender as
/// faulty.
#[test]
fn rejection_of_an_earlier_terms_request_is_ignored() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.tick(5);
    let events = cluster.node(1).events.len();
    for prev in [99, 1 << 62] {
        let refusal = Message::AppendRejected { prev: Index(prev), hint: EntryId::ZERO };
        assert_eq!(cluster.ask(2, 1, 1, refusal), []);
    }
    assert_eq!(cluster.node(1).events.len(), events);
    cluster.propose(1, b"a");
    cluster.tick(5);
    assert_eq!(cluster.raft(2).last(), cluster.raft(1).last());
}

#[test]
fn a_heartbeat_that_commits_beyond_the_log_commits_nothing() {
    let mut cluster = Cluster::new(3);
    cluster.ask(
        1,
        3,
        1,
        Message::Heartbeat {
            commit: Index(99),
            round: 1,
            requests_lease: false,
            last_acked: EntryId { term: Term(1), index: Index(99) },
            mac: 7,
            rollback: None,
            steady_ms: 0,
        },
    );
    assert_eq!(cluster.raft(3).commit_index(), Index(0));
    assert!(matches!(cluster.node(3).events.last(), Some(RaftEvent::InvalidMessage { .. })));
}

/// Index 3 is written in term 2, replaced in term 3 and written again. The completion of the first
/// write does not make the new entry durable. Compare etcd/raft, the append ABA race.
#[test]
fn superseded_write_does_not_persist_its_replacement() {
    let mut cluster = Cluster::from_terms(&[&[1], &[1], &[1]]);
    cluster.slow_disks = [id(3)].into();
    let prev = EntryId::new(1, 2);
    for (from, term) in [(1, 2), (2, 3)] {
        let request =
            Message::AppendRequest { prev, entries: vec![entry(term, 3)], commit: Index(0) };
        assert!(cluster.ask(from, 3, term, request).is_empty());
    }
    cluster.persist(3, 1);
    assert_eq!(cluster.raft(3).status().persisted, Index(2), "3:3 is not on disk yet");
    cluster.persist(3, 1);
    assert_eq!(cluster.raft(3).status().persisted, Index(3));
    let acknowledged: Vec<_> =
        cluster.sent().into_iter().map(|envelope| (envelope.to, envelope.message)).collect();
    let acknowledgement = Message::AppendResponse { matched: Index(3) };
    // The leaders of terms 2 and 3 each sent a different entry for index 3, and the follower
    // acknowledges both. The first acknowledgement is correct too: when it was sent, the second
    // entry had not yet replaced the first on disk.
    assert_eq!(acknowledged, [(id(1), acknowledgement.clone()), (id(2), acknowledgement)]);
}

/// A node adopts a newer term in the middle of a turn. Its unsent acknowledgements of the older
/// term are dropped, because the acknowledged entries may be replaced before they are written.
#[test]
fn unsent_acks_are_dropped_when_the_term_changes() {
    let mut cluster = Cluster::from_terms(&[&[1], &[1], &[1]]);
    let prev = EntryId::new(1, 2);
    let request = |from: u64, term: u64| {
        let message =
            Message::AppendRequest { prev, entries: vec![entry(term, 3)], commit: Index(0) };
        let term = quorate_raft::types::Term(term);
        Input::Received(quorate_raft::message::Envelope {
            from: id(from),
            to: id(3),
            term,
            message,
        })
    };
    cluster.turn(3, vec![request(1, 2), request(2, 3)]);
    let sent: Vec<_> = cluster.sent().into_iter().map(|envelope| envelope.to).collect();
    assert_eq!(sent, [id(2)]);
}

/// A message that no correct peer sends is dropped with a reason and never reaches an assertion.
#[test]
fn a_malformed_request_is_dropped_with_a_reason() {
    let prev = EntryId::new(0, 1);
    let later = Entry { timestamp_ms: 9, ..entry(1, 2) };
    for (prev, entries) in [
        (prev, vec![entry(1, 3)]),
        (prev, vec![entry(1, 2), entry(1, 4)]),
        (prev, vec![entry(1, 2), entry(0, 3)]),
        (prev, vec![entry(9, 2)]),
        (prev, vec![later, entry(1, 3)]),
        (EntryId::new(9, 1), vec![]),
        (EntryId::new(1, u64::MAX), vec![entry(1, 0)]),
    ] {
        let mut cluster = Cluster::new(3);
        let before = cluster.terms(3);
        let responses =
            cluster.ask(1, 3, 1, Message::AppendRequest { prev, entries, commit: Index(0) });
        assert!(responses.is_empty());
        assert_eq!(cluster.terms(3), before);
        assert!(
            matches!(cluster.node(3).events.last(), Some(RaftEvent::InvalidMessage { .. })),
            "{prev}"
        );
    }
}

/// Messages are lost and the transport does not report it. The next heartbeat response shows that
/// the peer is alive, so the leader sends a probe.
#[test]
fn lost_appends_are_resent() {
    let mut cluster = settled_leader();
    for _ in 0..4 {
        cluster.propose(1, b"a");
    }
    cluster.network.clear();
    cluster.tick(4);
    assert_eq!(cluster.raft(2).last(), cluster.raft(1).last());
    assert_eq!(cluster.raft(1).commit_index(), Index(14));
}

/// A slow disk is not a lost message: the leader sends a probe, but sends no entry twice.
#[test]
fn a_peer_with_a_slow_disk_is_not_sent_the_same_entries_again() {
    let mut cluster = settled_leader();
    cluster.slow_disks = [id(2)].into();
    cluster.propose(1, b"a");
    cluster.settle();
    for _ in 0..8 {
        for number in cluster.numbers() {
            cluster.step(number, Input::Tick { elapsed: 1, wall_ms: 0 });
        }
        while let Some(envelope) = cluster.network.pop_front() {
            assert!(
                !matches!(&envelope.message, Message::AppendRequest { entries, .. } if !entries.is_empty())
            );
            cluster.deliver(envelope);
        }
    }
    assert_eq!(cluster.raft(1).commit_index(), Index(11), "the commit does not wait for n2");
    cluster.persist(2, 9);
    cluster.settle();
    assert_eq!(matched_and_next(&cluster, id(2)), (11, 12));
}

/// After messages to a peer were dropped, the leader waits for a response from the peer before it
/// probes. Otherwise each dropped probe would trigger another probe, without end.
#[test]
fn dropped_messages_trigger_a_probe_once_the_peer_responds() {
    let mut cluster = settled_leader();
    cluster.cut(2);
    cluster.propose(1, b"a");
    cluster.settle();
    cluster.step(1, Input::Dropped { peer: id(2) });
    assert!(cluster.sent().is_empty());
    let status = cluster.raft(1).status();
    assert_eq!((status.peers[0].state, status.peers[0].next), (PeerState::Probe, Index(11)));
    cluster.heal();
    cluster.tick(4);
    assert_eq!(matched_and_next(&cluster, id(2)), (11, 12));
}

/// A cluster whose leader keeps almost no entries in memory, so it must read the entries for the
/// lagging node 3 from disk.
fn leader_with_a_tiny_window() -> Cluster {
    let bootstrap = vec![Entry::bootstrap(Membership::from_voters([id(1), id(2), id(3)]))];
    let mut cluster = Cluster::from_logs((1..=3).map(|number| {
        let mut config = small_config(number);
        config.max_window_bytes = 1;
        config.max_append_bytes = 300;
        (config, HardState::default(), bootstrap.clone())
    }));
    cluster.elect(1);
    cluster.crash(3);
    for _ in 0..20 {
        cluster.propose(1, b"a");
        cluster.settle();
    }
    cluster.slow_appliers = [id(1)].into();
    cluster.restart(3);
    cluster.settle();
    cluster.tick(3);
    assert!(!cluster.node(1).fetches.is_empty(), "n3 is behind the window");
    cluster
}

#[test]
fn lagging_peer_is_served_from_disk() {
    let mut cluster = leader_with_a_tiny_window();
    cluster.slow_appliers.clear();
    cluster.serve_fetches(1);
    cluster.tick(10);
    assert_eq!(cluster.raft(3).status().applied, Index(22));
}

/// The leader steps down if its disk hangs while it reads entries for a peer.
#[test]
fn leader_steps_down_if_a_fetch_hangs() {
    let mut cluster = leader_with_a_tiny_window();
    cluster.tick(cluster.node(1).config.election_timeout_ticks * 4);
    assert_ne!(cluster.raft(1).role(), Role::Leader);
    assert_eq!(cluster.node(1).fetches.len(), 1, "the leader issues the hanging fetch only once");
}

/// Entries read from disk are sent only if the peer still needs them next.
///
/// Known bug (openraft #1795): a failed read looks like the end of the log, which corrupts a
/// follower.
/// Known bug (openraft's notes on log streams): the log is truncated between two reads of one
/// range.
/// Known bug (raft-rs #465, #462): entries that were read in an earlier term or role are sent.
#[test]
fn fetched_entries_are_checked_against_the_current_log() {
    let fetched = |entries: Vec<Entry>| Input::Fetched { peer: id(3), entries };
    let good = leader_with_a_tiny_window();
    let fetch = good.node(1).fetches[0];
    let from = usize::try_from(fetch.from.0 - 1).expect("small");
    let entries = good.node(1).disk.entries[from..from + 3].to_vec();
    let mut wrong_term = entries.clone();
    wrong_term[2].id = EntryId { term: quorate_raft::types::Term(7), ..wrong_term[2].id };
    for (what, entries) in [
        ("nothing", vec![]),
        ("a gap", vec![entries[0].clone(), entries[2].clone()]),
        ("other entries", entries[1..].to_vec()),
        ("another term", wrong_term),
    ] {
        let mut cluster = leader_with_a_tiny_window();
        cluster.sent();
        cluster.step(1, fetched(entries.clone()));
        assert!(cluster.sent().is_empty(), "{what}");
        // The leader requests the entries from the disk again, so the peer is not stuck.
        assert!(cluster.node(1).fetches.len() == 2, "{what}");
    }
    let mut cluster = leader_with_a_tiny_window();
    cluster.sent();
    cluster.step(1, fetched(entries.clone()));
    assert_eq!(cluster.sent().len(), 1, "the leader sends correctly fetched entries");
    // The leader steps down while it reads entries from disk for a peer. When the read completes,
    // the node does not send the entries.
    let mut cluster = leader_with_a_tiny_window();
    cluster.ask(2, 1, 9, heartbeat_response(0, 0));
    cluster.step(1, fetched(entries));
    assert!(cluster.sent().is_empty());
    cluster.step(1, Input::Propose { ticket: 0, command: Bytes::new(), timestamp_ms: 0 });
    assert!(!cluster.node(1).refused.is_empty());
}
