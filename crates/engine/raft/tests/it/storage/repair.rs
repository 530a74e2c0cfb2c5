//! Tests for entries that a disk has lost. A node gets such entries back from its peers, or they
//! stay missing. It never guesses their content. See the paper "Protocol-Aware Recovery" (FAST
//! 2018).

use bytes::Bytes;
use quorate_raft::config::Config;
use quorate_raft::entry::{Entry, HardState, Membership, Payload};
use quorate_raft::message::{CampaignReason, Envelope, Message};
use quorate_raft::raft::Raft;
use quorate_raft::ready::{Fetch, FetchKind, Input, RaftEvent, Ready};
use quorate_raft::status::Role;
use quorate_raft::stored::Stored;
use quorate_raft::types::{EntryId, Index, Term};

use crate::support::cluster::{Cluster, id, small_config, snapshot_of_three};

/// Creates a cluster of three nodes with identical logs: the bootstrap entry, then one entry for
/// each term number in `terms`.
fn three(terms: &[u64]) -> Cluster {
    Cluster::from_terms(&[terms, terms, terms])
}

fn is_intact(cluster: &Cluster, number: u64) -> bool {
    cluster.node(number).disk.damaged.is_empty()
        && cluster.raft(number).status().damaged_entries == 0
}

/// Whether a leader emerges within `ticks` ticks, and all nodes are then repaired and apply a new
/// command.
fn serves(cluster: &mut Cluster, ticks: u64) -> bool {
    for _ in 0..ticks {
        cluster.tick(1);
        if let [leader] = cluster.leaders()[..]
            && cluster.raft(leader).commit_index() >= cluster.raft(leader).last().index
        {
            cluster.propose(leader, b"one more");
            cluster.tick(3);
            let last = cluster.raft(leader).last();
            return cluster.numbers().iter().all(|number| {
                let status = cluster.raft(*number).status();
                status.last == last && status.applied == last.index && is_intact(cluster, *number)
            });
        }
    }
    false
}

/// The experiment from "Protocol-Aware Recovery": three nodes, four entries, and each of the twelve
/// copies damaged or not. If one copy of each entry is left, all entries come back, even if every
/// node has lost something and none may lead. If all three copies of an entry are lost, no node
/// leads and nothing is truncated. The simulator's `damage` does the same with real logs.
#[test]
#[ignore = "needs a long run"]
fn of_4096_patterns_of_damage_2401_recover_and_1695_stay_unavailable() {
    let mut recovered = 0;
    let mut unavailable = 0;
    for copies in patterns_up_to_names() {
        let lost = |node: usize| {
            (0..4_u64).filter(move |entry| copies[node] >> entry & 1 == 1).map(|entry| entry + 2)
        };
        let mut cluster = three(&[1, 1, 1, 1]);
        for node in 0..3 {
            cluster.damage(node as u64 + 1, lost(node));
        }
        let alike = alike(copies);
        if copies[0] & copies[1] & copies[2] == 0 {
            assert!(serves(&mut cluster, 200), "{copies:?}");
            recovered += alike;
        } else {
            cluster.tick(40);
            assert!(cluster.leaders().is_empty(), "{copies:?}");
            assert!(
                cluster.numbers().iter().all(|node| cluster.terms(*node) == [0, 1, 1, 1, 1]),
                "{copies:?}"
            );
            unavailable += alike;
        }
    }
    assert_eq!((recovered, unavailable), (2_401, 1_695));
}

/// All patterns of damage for three nodes with four entries each. A pattern has one bit mask of
/// damaged entries for each node. Patterns that differ only in the order of the nodes are returned
/// once.
fn patterns_up_to_names() -> impl Iterator<Item = [u8; 3]> {
    let pairs = (0..16).flat_map(|one| (one..16).map(move |two| (one, two)));
    pairs.flat_map(|(one, two)| (two..16).map(move |three| [one, two, three]))
}

/// Counts the distinct permutations of the three bit masks. Each mask marks the damaged entries of
/// one node.
fn alike([one, two, three]: [u8; 3]) -> usize {
    match (one == two, two == three) {
        (true, true) => 1,
        (true, false) | (false, true) => 3,
        (false, false) => 6,
    }
}

/// All copies of an entry are damaged. The cluster recovers as soon as one copy is restored,
/// because no node has truncated its log.
#[test]
fn one_restored_copy_restores_availability() {
    let mut cluster = three(&[1, 1, 1, 1]);
    for node in 1..=3 {
        cluster.damage(node, [4]);
    }
    cluster.tick(100);
    assert!(cluster.leaders().is_empty());
    cluster.nodes.get_mut(&id(2)).unwrap().disk.damaged.clear();
    cluster.damage(2, []);
    assert!(serves(&mut cluster, 400));
}

/// A node with a damaged log entry still knows the term and index of that entry. It can therefore
/// vote by the usual rule (thesis 3.6.1): it refuses a candidate whose log is less up to date.
#[test]
fn damaged_node_votes_by_entry_ids_and_never_campaigns() {
    let mut cluster = Cluster::from_terms(&[&[1, 1], &[1, 1, 1], &[1]]);
    cluster.cut(1);
    cluster.cut(2);
    cluster.cut(3);
    cluster.damage(2, [4]);
    cluster.tick(100);
    cluster.network.clear();
    cluster.step(2, Input::Campaign);
    assert_eq!(
        cluster.raft(2).role(),
        Role::Follower,
        "a damaged node ignores an explicit campaign request"
    );
    let term = cluster.raft(2).term().0;
    assert_eq!(term, 1);
    let vote =
        |last| Message::VoteRequest { last, reason: CampaignReason::Operator, two_voters: false };
    let response = |cluster: &mut Cluster, last, term| {
        cluster.heal();
        let sent = cluster.ask(1, 2, term, vote(last));
        cluster.cut(2);
        sent.iter().any(|sent| {
            sent.message == Message::VoteResponse { granted: true, wall_ms: 0, steady_ms: 0 }
        })
    };
    assert!(
        !response(&mut cluster, EntryId::new(1, 3), 5),
        "the voter rejects a candidate whose log ends before 1:4"
    );
    assert!(response(&mut cluster, EntryId::new(1, 4), 6));
}

/// A node neither acknowledges nor applies an entry that follows a damaged entry. This ensures that
/// committed entries are durable on a quorum.
#[test]
fn nothing_after_a_damaged_entry_is_acked_or_applied() {
    let mut cluster = three(&[1, 1, 1, 1]);
    cluster.damage(3, [3]);
    cluster.slow_disks.insert(id(3));
    let prev = EntryId::new(1, 5);
    let append = |entries| Message::AppendRequest { prev, entries, commit: Index(5) };
    cluster.ask(1, 3, 1, append(vec![]));
    cluster.persist(3, usize::MAX);
    let sent = cluster.ask(1, 3, 1, append(vec![]));
    assert!(
        sent.iter().any(|sent| sent.message == Message::AppendResponse { matched: Index(2) }),
        "{sent:?}"
    );
    assert_eq!(cluster.node(3).apply_through, Index(2));
    // The first repair response has an entry with the wrong id, which the damaged node must ignore.
    // The second has the right entry, which the node acknowledges only after it is written.
    let give = |term, byte: &'static [u8]| Message::RepairResponse {
        entries: vec![Entry {
            id: EntryId::new(term, 3),
            timestamp_ms: 0,
            uptime_ms: 0,
            payload: Payload::Command(Bytes::from_static(byte)),
        }],
        snapshot: EntryId::ZERO,
    };
    cluster.ask(2, 3, 1, give(2, b"xx"));
    assert!(cluster.node(3).writes.is_empty(), "an entry of another term is not a repair");
    cluster.ask(2, 3, 1, give(1, b"x"));
    assert_eq!(cluster.node(3).writes.len(), 1);
    assert_eq!(cluster.node(3).apply_through, Index(2));
    let sent = cluster.ask(1, 3, 1, append(vec![]));
    assert!(
        !sent.iter().any(|sent| matches!(sent.message, Message::AppendResponse { .. })),
        "{sent:?}"
    );
    cluster.persist(3, usize::MAX);
    let acknowledged = Message::AppendResponse { matched: Index(5) };
    assert!(cluster.sent().iter().any(|sent| sent.message == acknowledged));
    assert_eq!(cluster.node(3).apply_through, Index(5));
    assert!(cluster.node(3).events.contains(&RaftEvent::RepairCompleted));
}

/// A follower has a damaged entry, and the leader sends an entry for the same index. If the terms
/// are equal, the follower repairs its entry. If the terms differ, the follower truncates its log
/// and appends the leader's entry.
#[test]
fn append_repairs_a_matching_id_and_truncates_a_conflict() {
    for (term, repaired) in [(1, true), (2, false)] {
        let mut cluster = three(&[1, 1]);
        cluster.damage(3, [3]);
        let entry = Entry {
            id: EntryId::new(term, 3),
            timestamp_ms: 0,
            uptime_ms: 0,
            payload: Payload::Command(Bytes::from(vec![b'x'; usize::try_from(term).unwrap()])),
        };
        let append = Message::AppendRequest {
            prev: EntryId::new(1, 2),
            entries: vec![entry],
            commit: Index(0),
        };
        let sent = cluster.ask(1, 3, 2, append);
        assert!(is_intact(&cluster, 3));
        assert!(
            sent.iter().any(|sent| sent.message == Message::AppendResponse { matched: Index(3) }),
            "{sent:?}"
        );
        let cut = cluster.node(3).events.contains(&RaftEvent::LogTruncated { from: Index(3) });
        assert_eq!(
            (
                cluster
                    .node(3)
                    .events
                    .contains(&RaftEvent::EntriesRepaired { entries: 1, from: id(1) }),
                cut
            ),
            (repaired, !repaired)
        );
    }
}

/// A node has damaged entries that no other node holds. The other nodes elect a leader without it,
/// so these entries cannot have been committed. The new leader's entries replace them.
#[test]
fn damaged_entry_without_copies_is_overwritten_by_the_next_leader() {
    let mut cluster = Cluster::from_terms(&[&[1, 1], &[1, 1], &[1, 1, 1, 1]]);
    cluster.damage(3, [4, 5]);
    assert!(serves(&mut cluster, 200));
    assert!(cluster.node(3).events.contains(&RaftEvent::LogTruncated { from: Index(4) }));
}

/// The only intact copy of an entry is on a crashed node. The entry may be committed, so no leader
/// is elected until that node returns.
#[test]
fn damaged_entry_that_a_dead_node_may_have_blocks_elections() {
    let mut cluster = Cluster::from_terms(&[&[1, 1], &[1, 1, 1], &[1, 1, 1]]);
    cluster.crash(2);
    cluster.damage(3, [4]);
    cluster.tick(200);
    assert!(cluster.leaders().is_empty());
    cluster.restart(2);
    assert!(serves(&mut cluster, 400));
}

/// Regression test: a leader needed the acknowledgements of a node with a lost snapshot to commit,
/// and that node needed a newer snapshot from the leader. Both waited forever. Now the node's
/// repair request tells the leader which entries the lost snapshot covered. (Found by the simulator
/// with seeds 1795420000000780 and 1795430000000915.)
#[test]
fn lost_snapshot_report_counts_as_an_ack() {
    let mut cluster = three(&[1; 4]);
    cluster.step(1, Input::Campaign);
    while cluster.raft(1).role() != Role::Leader {
        assert!(cluster.deliver_one());
    }
    let lost_snapshot_report = |term, index| Message::RepairRequest {
        wanted: Vec::new(),
        lost_snapshot: Some(EntryId::new(term, index)),
    };
    let mut ask = |message| {
        let term = cluster.raft(1).term();
        cluster.step(1, Input::Received(Envelope { from: id(3), to: id(1), term, message }));
        cluster.raft(1).commit_index()
    };
    let before = ask(lost_snapshot_report(2, 4));
    assert!(before < Index(4), "the leader's entry has another term: {before}");
    assert_eq!(ask(lost_snapshot_report(1, 9)), before, "the leader has no entry at that index");
    assert_eq!(ask(lost_snapshot_report(1, 4)), Index(4));
    assert_eq!(ask(lost_snapshot_report(1, 3)), Index(4), "the commit index never decreases");
    assert!(
        cluster
            .node(1)
            .events
            .contains(&RaftEvent::CommitInferred { last: EntryId::new(1, 4), by: id(3) })
    );
}

/// Regression test: when a peer reported a lost snapshot, the leader recomputed the commit index,
/// and wrongly counted the acknowledgement of another node that ran on an older copy of its data.
#[test]
fn lost_snapshot_report_does_not_commit_with_a_rolled_back_node() {
    let commit = |reported_id| {
        let mut cluster = Cluster::from_terms(&[&[1; 4][..]; 5]);
        cluster.step(1, Input::Campaign);
        while cluster.raft(1).role() != Role::Leader {
            assert!(cluster.deliver_one());
        }
        let term = cluster.raft(1).term().0;
        let mut response = crate::support::cluster::heartbeat_response(0, 0);
        if let Message::HeartbeatResponse { rollback_id, .. } = &mut response {
            *rollback_id = reported_id;
        }
        cluster.ask(2, 1, term, response);
        cluster.ask(2, 1, term, Message::AppendResponse { matched: Index(4) });
        let lost_snapshot = Some(EntryId::new(1, 4));
        cluster.ask(3, 1, term, Message::RepairRequest { wanted: Vec::new(), lost_snapshot });
        cluster.raft(1).commit_index()
    };
    assert_eq!(commit(0), Index(4));
    assert!(commit(7) < Index(4));
}

/// Repair requests must not use up the bandwidth that replication needs. If a node with damaged
/// entries gets no responses, it sends its requests less and less often. Each request goes to one
/// peer and asks for a limited number of entries.
///
/// Known bug (TigerBeetle's source comments): repair uses the bandwidth that commits need.
#[test]
fn repair_requests_back_off() {
    let mut cluster = three(&[1; 600]);
    cluster.damage(3, 2..=601);
    cluster.cuts = [(id(1), id(3)), (id(2), id(3))].into();
    let mut questions = 0;
    let mut late = 0;
    for tick in 0..4_000 {
        cluster.step(3, Input::Tick { elapsed: 1, wall_ms: 0 });
        for sent in cluster.sent() {
            if let Message::RepairRequest { wanted, .. } = sent.message {
                assert!(wanted.len() <= 256, "the size of a request is bounded");
                questions += 1;
                late += usize::from(tick >= 2_000);
            }
        }
    }
    assert!(questions > 20, "requests continue: {questions}");
    assert!(late <= 2 * 2_000 / 80 + 2, "two requests in eight election timeouts at most: {late}");
}

/// A node serves repair requests with at most one disk read at a time, even if several peers ask.
/// Each response has a size limit and contains only requested entries.
#[test]
fn repair_responses_and_disk_reads_are_bounded() {
    let entry = |index: u64, term| Entry {
        id: EntryId::new(term, index),
        timestamp_ms: 0,
        uptime_ms: 0,
        payload: if index == 1 {
            Entry::bootstrap(Membership::from_voters([1, 2, 3].map(id))).payload
        } else {
            Payload::Command(Bytes::from_static(b"x"))
        },
    };
    let entries: Vec<Entry> = (1..=40).map(|index| entry(index, u64::from(index > 1))).collect();
    let hard_state = HardState { term: Term(1), vote: None, rolled_back: false };
    let mut stored = Stored::from_entries(hard_state, entries.clone());
    stored.tail.drain(..30);
    let mut raft = Raft::new(Config { max_append_bytes: 500, ..small_config(1) }, stored);
    let mut ask = |from: u64, wanted: &[(u64, u64)]| {
        let wanted = wanted.iter().map(|(term, index)| EntryId::new(*term, *index)).collect();
        let message = Message::RepairRequest { wanted, lost_snapshot: None };
        raft.step(Input::Received(Envelope { from: id(from), to: id(1), term: Term(9), message }));
        assert_eq!(raft.term(), Term(1), "the term of a repair request is ignored");
        raft.ready()
    };
    let given = |ready: &Ready| match &ready.messages[..] {
        [
            Envelope {
                message: Message::RepairResponse { entries, snapshot: EntryId::ZERO }, ..
            },
        ] => entries.iter().map(|entry| entry.id.index.0).collect(),
        _ => Vec::new(),
    };
    let tail: Vec<(u64, u64)> = (31..=40).map(|index| (1, index)).collect();
    assert_eq!(
        given(&ask(2, &tail)),
        [31, 32, 33, 34, 35, 36, 37],
        "a repair response holds at most 500 bytes, at 65 bytes per entry"
    );
    let ready = ask(2, &[(2, 5), (0, 36), (1, 99)]);
    assert!(
        given(&ready).is_empty() && ready.messages.len() == 1 && ready.fetches.is_empty(),
        "a request for entries that are not in the log gets an empty response"
    );
    let ready = ask(2, &[(1, 5), (1, 6), (1, 7), (1, 9)]);
    let fetch = Fetch {
        peer: id(2),
        purpose: FetchKind::Repair,
        from: Index(5),
        through: Index(7),
        max_bytes: 500,
    };
    assert_eq!(ready.fetches, [fetch]);
    let ready = ask(3, &[(1, 5)]);
    assert!(
        ready.fetches.is_empty() && ready.messages.is_empty(),
        "a repair request that needs a second concurrent disk read is dropped"
    );
    raft.step(Input::FetchedForRepair { peer: id(2), entries: entries[4..7].to_vec() });
    assert_eq!(given(&raft.ready()), [5, 6, 7]);
}

#[test]
fn only_a_damaged_node_fetches_the_snapshot_of_a_repair_response_and_only_if_it_helps() {
    let mut cluster = three(&[1, 1, 1, 1]);
    cluster.damage(1, [4]);
    let offers = |to: u64, snapshot: EntryId| {
        let mut raft = cluster.raft(to).clone();
        let message = Message::RepairResponse { entries: Vec::new(), snapshot };
        raft.step(Input::Received(Envelope { from: id(3), to: id(to), term: Term(1), message }));
        raft.ready().snapshot_offers.len()
    };
    assert_eq!(offers(1, EntryId::new(1, 4)), 1);
    assert_eq!(
        offers(1, EntryId::new(1, 3)),
        0,
        "a snapshot that ends before the damaged entry is not fetched"
    );
    assert_eq!(offers(2, EntryId::new(1, 9)), 0, "an undamaged node fetches no snapshot");
}

#[test]
fn a_read_for_a_peer_outlasts_the_repair_of_the_own_log() {
    let mut cluster = three(&[1, 1, 1, 1]);
    cluster.damage(1, [4]);
    cluster.slow_appliers = [id(1)].into();
    let request = Message::RepairRequest { wanted: vec![EntryId::new(1, 2)], lost_snapshot: None };
    cluster.ask(2, 1, 1, request.clone());
    let entries = vec![cluster.node(3).disk.entries[3].clone()];
    cluster.ask(3, 1, 1, Message::RepairResponse { entries, snapshot: EntryId::ZERO });
    assert!(is_intact(&cluster, 1));
    cluster.ask(3, 1, 1, request);
    assert_eq!(cluster.node(1).fetches.len(), 1, "one read at a time");
}

#[test]
fn a_snapshot_repairs_the_entries_that_it_covers_and_keeps_the_later_ones() {
    let mut cluster = three(&[1, 1, 1, 1]);
    cluster.damage(1, [3, 5]);
    let mut raft = cluster.raft(1).clone();
    raft.step(Input::SnapshotReceived(snapshot_of_three(EntryId::new(1, 4))));
    assert_eq!((raft.status().damaged_entries, raft.last()), (1, EntryId::new(1, 5)));
}
