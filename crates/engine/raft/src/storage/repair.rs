//! Repair of damaged entries from peers (Alagappan et al., "Protocol-Aware Recovery for
//! Consensus-Based Storage", FAST 2018; ADR 2).
//!
//! A node requests each damaged entry by id, and any peer with an intact copy sends it. By Log
//! Matching (thesis 3.5), an id identifies one entry forever, committed or not, so roles and terms
//! are irrelevant. Repair needs no leader, which matters because none can be elected while every
//! node is damaged.
//!
//! Repair must not crowd out other work. A node has one request in flight at a time, messages are
//! bounded, unsuccessful rounds back off exponentially, and a node serves one repair from disk at a
//! time.

use std::collections::{BTreeMap, BTreeSet};

use crate::event::RaftEvent;
use crate::quorum;
use crate::raft::Raft;
use crate::ready::FetchKind;
use crate::replication::progress::Progress;
use crate::role::RoleState;
use crate::types::entry::Entry;
use crate::types::message::Message;
use crate::types::{EntryId, Index, NodeId};

/// This node's own repair requests, and the one it is serving for a peer.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Repair {
    /// The peer whose response is outstanding.
    pub(crate) asked: Option<NodeId>,
    /// The peers that are still to be asked in this repair round.
    pub(crate) remaining: Vec<NodeId>,
    /// Ticks since the last repair request, or since the end of the last repair round.
    pub(crate) elapsed_ticks: u64,
    /// The pause before the next repair round, in ticks.
    pub(crate) pause_ticks: u64,
    /// Whether the current round, which asks each peer in turn, has repaired anything.
    pub(crate) progressed: bool,
    /// The index from which the next repair request lists missing entries. It moves past entries
    /// that no peer could supply, so that later entries are requested too.
    pub(crate) cursor: Index,
    /// The nodes that have sent messages since startup. They are asked too, because the latest
    /// membership entry may itself be damaged.
    pub(crate) heard: BTreeSet<NodeId>,
    /// The peer for which a disk read is in progress, and for a vote catch-up the last entry of
    /// that peer's log.
    pub(crate) reading_for: Option<(NodeId, Option<EntryId>)>,
    /// For each voter that has reported a lost snapshot: the last entry that the snapshot covered,
    /// according to the voter.
    pub(crate) covered: BTreeMap<NodeId, EntryId>,
}

impl Raft {
    /// Advances the repair timer of a damaged node, and sends the next repair request when it is
    /// due.
    pub(crate) fn on_repair_tick(&mut self, elapsed: u64) {
        if self.wants_repair() {
            self.repair.elapsed_ticks = self.repair.elapsed_ticks.saturating_add(elapsed);
        }
        if self.repair_deadline_ticks() == Some(0) {
            if self.repair.asked.is_some() { self.ask_next() } else { self.begin_round() }
        }
    }

    /// Remembers `from` as a peer to ask for repairs, if this node is damaged.
    pub(crate) fn record_repair_peer(&mut self, from: NodeId) {
        if !self.log.damage.is_empty() && self.repair.heard.len() < MAX_HEARD_LEN {
            self.repair.heard.insert(from);
        }
    }

    /// The ticks until the next repair request is due; `None` if no data is missing.
    pub(crate) fn repair_deadline_ticks(&self) -> Option<u64> {
        if !self.wants_repair() {
            return None;
        }
        let due = if self.repair.asked.is_some() {
            self.repair_timeout_ticks()
        } else {
            self.repair.pause_ticks
        };
        Some(due.saturating_sub(self.repair.elapsed_ticks))
    }

    /// Whether this node needs data from a peer: intact copies of damaged entries, or a replacement
    /// for a lost snapshot.
    fn wants_repair(&self) -> bool {
        self.log.damage.snapshot_lost || self.log.damage.missing().next().is_some()
    }

    /// How many ticks this node waits for the response to a repair request.
    fn repair_timeout_ticks(&self) -> u64 {
        self.config.heartbeat_ticks.saturating_mul(2)
    }

    /// Starts a repair round, which asks all known nodes one after the other. The newest membership
    /// entry may be damaged, so the round also includes the nodes in the settings and the nodes
    /// that have sent messages.
    fn begin_round(&mut self) {
        let mut peers: BTreeSet<NodeId> = self.membership().members();
        peers.extend(self.config.addresses.keys());
        peers.extend(&self.repair.heard);
        peers.remove(&self.config.node);
        // The leader is the busiest node, so it gets the repair request last.
        let leader = self.leader();
        self.repair.remaining = peers.into_iter().collect();
        self.repair.remaining.sort_by_key(|peer| (Some(*peer) != leader, *peer));
        self.repair.progressed = false;
        self.repair.pause_ticks = self.repair.pause_ticks.saturating_mul(2).clamp(
            self.repair_timeout_ticks(),
            self.config.election_timeout_ticks.saturating_mul(MAX_REPAIR_PAUSE_TIMEOUTS),
        );
        self.ask_next();
    }

    /// Sends the repair request to the next peer. If all peers have been asked and none could help,
    /// this node pauses. It then asks for its next group of missing entries.
    fn ask_next(&mut self) {
        self.repair.elapsed_ticks = 0;
        self.repair.asked = self.repair.remaining.pop();
        match self.repair.asked {
            Some(peer) => self.ask(peer),
            None if self.repair.progressed => self.repair.pause_ticks = 0,
            None => {
                self.repair.cursor = self.wanted().last().map_or(Index(0), |id| id.index.next())
            }
        }
    }

    /// The ids of the missing entries to ask for in the next repair request.
    fn wanted(&self) -> Vec<EntryId> {
        let from_cursor = self.log.damage.missing().filter(|id| id.index >= self.repair.cursor);
        let wanted: Vec<EntryId> = from_cursor.take(MAX_REPAIR_IDS).collect();
        if wanted.is_empty() {
            self.log.damage.missing().take(MAX_REPAIR_IDS).collect()
        } else {
            wanted
        }
    }

    fn ask(&mut self, peer: NodeId) {
        let lost_snapshot = self.log.damage.snapshot_lost.then_some(self.log.base);
        self.send(peer, Message::RepairRequest { wanted: self.wanted(), lost_snapshot });
    }

    /// Sends a peer the requested entries, regardless of role and term. If they are compacted,
    /// offers the snapshot instead.
    pub(crate) fn on_repair_request(
        &mut self,
        from: NodeId,
        wanted: &[EntryId],
        lost_base: Option<EntryId>,
    ) {
        if let Some(lost_base) = lost_base {
            self.on_peer_lost_snapshot(from, lost_base);
        }
        let held: Vec<EntryId> =
            wanted.iter().copied().take(MAX_REPAIR_IDS).filter(|id| self.holds(*id)).collect();
        let Some(first) = held.first() else {
            return self.offer_snapshot(from, wanted, lost_base);
        };
        if first.index >= self.log.window_first() {
            let in_memory = held.iter().filter_map(|id| self.log.entry(id.index));
            let entries = Entry::take_up_to_bytes(in_memory, self.config.max_append_bytes);
            return self.send(from, Message::RepairResponse { entries, snapshot: EntryId::ZERO });
        }
        let consecutive = held
            .iter()
            .enumerate()
            .take_while(|(position, id)| id.index.0 == first.index.0 + *position as u64);
        let through = consecutive.last().map_or(first.index, |(_, id)| id.index);
        // If another disk read for a repair is in progress, the request is dropped. The peer will
        // retry.
        self.read_for(from, None, first.index, through);
    }

    /// Requests a disk read of entries to send to `peer`. Returns false if an earlier read of this
    /// kind is still in progress.
    ///
    /// If `catch_up_after` is `None`, the peer needs the entries to repair its log. Otherwise the
    /// peer is a candidate that lacks the entries, and its log ends with `catch_up_after`.
    pub(crate) fn read_for(
        &mut self,
        peer: NodeId,
        catch_up_after: Option<EntryId>,
        from: Index,
        through: Index,
    ) -> bool {
        let is_free = self.repair.reading_for.is_none();
        if is_free {
            self.repair.reading_for = Some((peer, catch_up_after));
            self.fetch(peer, FetchKind::Repair, from, through);
        }
        is_free
    }

    /// Handles a voter's report that it has lost its snapshot. `lost_base` is the last entry that
    /// the voter has compacted.
    ///
    /// The voter once held the log up to `lost_base`, so the leader counts the report as one
    /// acknowledgement of these entries. As usual, a commit needs acknowledgements from a quorum.
    ///
    /// Counting the report prevents a deadlock. The voter cannot send a normal acknowledgement
    /// until it gets a new snapshot. The leader cannot take that snapshot until it commits the
    /// entries.
    fn on_peer_lost_snapshot(&mut self, from: NodeId, lost_base: EntryId) {
        let RoleState::Leader(leader) = &self.role else { return };
        let membership = self.membership();
        if lost_base.index <= self.commit || !membership.is_voter(from) {
            return;
        }
        self.repair.covered.insert(from, lost_base);
        let node = self.config.node;
        let persisted = self.log.persisted();
        let log = &self.log;
        let covered = &self.repair.covered;
        let held = quorum::reached(&membership, |voter| {
            let lost = covered.get(&voter).filter(|last| log.id_at(last.index) == Some(**last));
            let acknowledged =
                leader.peers.get(&voter).map_or(Index(0), Progress::matched_for_quorum);
            if voter == node {
                persisted
            } else {
                acknowledged.max(lost.map_or(Index(0), |last| last.index))
            }
        });
        let index = held.min(lost_base.index);
        if index > self.commit {
            let last =
                self.log.id_at(index).expect("entries that a quorum holds are in the leader's log");
            self.commit_to(index);
            self.out.events.push(RaftEvent::CommitInferred { last, by: from });
        }
    }

    /// Whether this node can send the entry: it holds exactly this id, undamaged.
    fn holds(&self, id: EntryId) -> bool {
        let is_available = id.index <= self.log.persisted() || id.index >= self.log.window_first();
        self.log.id_at(id.index) == Some(id)
            && is_available
            && id.index > self.log.base.index
            && !self.log.damage.contains(id.index)
    }

    /// Responds to a repair request without entries, offering the snapshot if it would help. If only
    /// a new snapshot would help, asks the caller for one.
    fn offer_snapshot(&mut self, from: NodeId, wanted: &[EntryId], lost_base: Option<EntryId>) {
        let snapshot = self.snapshot_to_offer().unwrap_or(EntryId::ZERO);
        let is_compacted = |by: EntryId| {
            wanted.iter().any(|id| id.index <= self.log.base.index && id.index <= by.index)
        };
        let is_covered = is_compacted(snapshot);
        let gives_state = lost_base.is_some_and(|lost_base| lost_base.index <= snapshot.index);
        self.out.snapshot_wanted |= !is_covered && is_compacted(self.snapshot)
            || !gives_state && lost_base.is_some_and(|lost_base| lost_base.index <= self.applied);
        let snapshot = if is_covered || gives_state { snapshot } else { EntryId::ZERO };
        self.send(from, Message::RepairResponse { entries: Vec::new(), snapshot });
    }

    /// Sends entries that were read from disk for a repair or a vote catch-up. `entries` is empty
    /// if they were compacted meanwhile.
    pub(crate) fn on_fetched_for_repair(&mut self, peer: NodeId, entries: Vec<Entry>) {
        match self.repair.reading_for.take_if(|(reading_for, _)| *reading_for == peer) {
            Some((_, Some(_))) if entries.is_empty() => {}
            Some((_, Some(prev))) => self.send(peer, Message::VoteCatchUp { prev, entries }),
            Some((_, None)) | None => {
                self.send(peer, Message::RepairResponse { entries, snapshot: EntryId::ZERO })
            }
        }
    }

    /// Handles a peer's response to a repair request. Only entries that are missing here under
    /// exactly the same id are taken. No further check is needed, because an id identifies one
    /// entry.
    pub(crate) fn on_repair_response(
        &mut self,
        from: NodeId,
        entries: &[Entry],
        snapshot: EntryId,
    ) {
        let taken = entries.iter().filter(|entry| self.log.repair(entry)).count() as u64;
        if taken > 0 {
            self.repair.progressed = true;
            self.repair.pause_ticks = 0;
            self.out.events.push(RaftEvent::EntriesRepaired { entries: taken, from });
        }
        let base = self.log.base;
        if !self.log.damage.is_empty()
            && snapshot.index > self.log.last_available()
            && snapshot.index >= base.index
        {
            self.out.snapshot_offers.push((from, snapshot));
        }
        if self.repair.asked != Some(from) {
            return;
        }
        if !self.wants_repair() {
            self.repair.asked = None;
        } else if taken > 0 {
            self.repair.elapsed_ticks = 0;
            self.ask(from);
        } else {
            self.ask_next();
        }
    }

    /// Whether this node needs a snapshot that ends with `last`: some of the entries that it covers
    /// are not committed here, or are damaged.
    pub fn needs_snapshot(&self, last: EntryId) -> bool {
        let has_all = last.index <= self.commit.min(self.log.last_available());
        !has_all && last.index >= self.log.base.index
    }

    /// If the log was damaged and is now fully repaired, resets the repair state and reports
    /// `RaftEvent::RepairCompleted`.
    pub(crate) fn emit_if_repaired(&mut self, was_damaged: bool) {
        if was_damaged && self.log.damage.is_empty() {
            self.repair = Repair { reading_for: self.repair.reading_for, ..Repair::default() };
            self.out.events.push(RaftEvent::RepairCompleted);
        }
    }

    /// Reports what the disk had lost when this node started.
    pub(crate) fn emit_damage(&mut self) {
        let damage = &self.log.damage;
        if let Some((first, last)) = damage.range() {
            let entries = damage.len() as u64;
            self.out.events.push(RaftEvent::DamageDetected { entries, first, last });
        }
        if damage.snapshot_lost {
            self.out.events.push(RaftEvent::SnapshotLost { base: self.log.base });
        }
    }
}

/// The maximum number of entry ids in one repair request.
pub(crate) const MAX_REPAIR_IDS: usize = 256;
/// The maximum size of `Repair::heard`.
const MAX_HEARD_LEN: usize = 32;
/// The longest pause between two unsuccessful repair rounds, in election timeouts.
const MAX_REPAIR_PAUSE_TIMEOUTS: u64 = 8;
