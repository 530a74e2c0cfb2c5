//! The checks of a message before it changes anything. A peer may be hostile, or run on a broken machine. Each claim is compared with this
//! node's own state, here and nowhere else, so that a wrong claim never reaches an assertion.
//!
//! Some claims cannot be checked: that the sender holds an entry, that it votes, and which uncommitted entries are in the log of a possible
//! leader. Raft has no defence against lies about these.

use crate::raft::Raft;
use crate::role::RoleState;
use crate::storage::repair::MAX_REPAIR_IDS;
use crate::types::entry::{Entry, Payload};
use crate::types::message::Message;
use crate::types::snapshot::SnapshotMeta;
use crate::types::{EntryId, Index, NodeId, Term};

impl Raft {
    /// Checks a received message. If a correct peer could not have sent it, returns the reason.
    pub(crate) fn refute(&self, from: NodeId, term: Term, message: &Message) -> Option<&'static str> {
        if term > self.max_term() {
            return Some("the term is higher than elections can have brought it");
        }
        match message {
            Message::PreVoteRequest { last, .. } | Message::VoteRequest { last, .. } => {
                (last.term > term).then_some("the last entry of a candidate is newer than its term")
            }
            Message::AppendRequest { prev, entries, .. } => self
                .refute_leader(from, term)
                .or_else(|| refute_entries(term, *prev, entries))
                .or_else(|| self.refute_log(term, *prev, entries)),
            Message::SnapshotOffer { last } => {
                let exceeds = last.term > term;
                self.refute_leader(from, term)
                    .or_else(|| exceeds.then_some("the term of a snapshot exceeds the sender's"))
                    .or_else(|| self.refute_log(term, *last, &[]))
            }
            Message::Heartbeat { last_acked, mac, .. } => {
                self.refute_leader(from, term).or_else(|| self.refute_held(term, *last_acked, *mac))
            }
            Message::VoteCatchUp { prev, entries } => refute_entries(term, *prev, entries),
            Message::AppendResponse { .. }
            | Message::AppendRejected { .. }
            | Message::HeartbeatResponse { .. } => self.refute_answer(term, message),
            Message::RepairRequest { wanted, .. } => {
                let rises = wanted.windows(2).all(|pair| pair[0].index < pair[1].index);
                (!rises || wanted.len() > MAX_REPAIR_IDS)
                    .then_some("the wanted entries are too many or not in order")
            }
            Message::PreVoteResponse { .. }
            | Message::VoteResponse { .. }
            | Message::TimeoutNow { .. }
            | Message::RepairResponse { .. } => None,
        }
    }

    /// Whether this node accepts messages from the node `from`. Known ids and the current leader are always accepted. An id above all known ids may
    /// belong to a new member, or to a node outside the cluster. It is accepted only while this node hears no leader, because a new member may be the
    /// only node that can win an election.
    pub fn accepts_messages_from(&self, from: NodeId) -> bool {
        let Some((_, membership)) = self.newest_membership() else { return true };
        let is_known = membership.is_voter(from) || !membership.is_unused(from);
        is_known || !self.has_live_leader() || self.leader() == Some(from)
    }

    /// The highest term that this node accepts in a message, so that a hostile member cannot use up all terms. The limit depends only on the wall
    /// clock, so all nodes agree on it, even after downtime. It grows with time, so new elections always become possible again.
    pub(crate) fn max_term(&self) -> Term {
        let by_time = (self.wall_ms / 1_000).saturating_mul(MAX_TERMS_PER_SECOND);
        Term(by_time.clamp(MIN_TERM_LIMIT, MAX_TERM_LIMIT))
    }

    /// Refuses a sender that acts as the leader of the current term, if this node already knows another leader of that term.
    fn refute_leader(&self, from: NodeId, term: Term) -> Option<&'static str> {
        let is_other = term == self.hard_state.term && self.leader().is_some_and(|leader| leader != from);
        is_other.then_some("another node leads this term")
    }

    /// Refuses entries of a leader that contradict entries committed at this node, or that have invalid times or memberships.
    fn refute_log(&self, term: Term, prev: EntryId, entries: &[Entry]) -> Option<&'static str> {
        let (base, log) = (self.log.base, &self.log);
        if term < self.hard_state.term {
            return None;
        }
        let differs = |id: EntryId| id.index >= base.index && log.term_at(id.index) != Some(id.term);
        let ids = || std::iter::once(prev).chain(entries.iter().map(|entry| entry.id));
        if ids().any(|id| id.index <= self.commit && differs(id)) {
            return Some("the sender's log contradicts committed entries");
        }
        if differs(prev) {
            // The logs differ at `prev`, so the received entries will not be appended and need no further check.
            return None;
        }
        let first = entries.iter().position(|entry| differs(entry.id))?;
        let new = &entries[first..];
        let before = new[0].id.index.prev();
        let is_older =
            |(timestamp_ms, uptime_ms)| new[0].timestamp_ms < timestamp_ms || new[0].uptime_ms < uptime_ms;
        if log.times_at(before).is_some_and(is_older) {
            return Some("an entry is older than the one before it");
        }
        self.refute_memberships(before, new)
    }

    /// Checks that each membership in the received entries `new` is a valid successor of the previous membership. `agreed` is the index
    /// before `new`, up to which the logs are equal.
    fn refute_memberships(&self, agreed: Index, new: &[Entry]) -> Option<&'static str> {
        let known = self.log.memberships.iter().rev().find(|(index, _)| *index <= agreed);
        let (index, mut before) = known.map(|(index, membership)| (*index, membership))?;
        if self.log.damage.has_damage_between(index, agreed.next()) {
            // The previous membership may be in a damaged entry, so the new memberships cannot be checked.
            return None;
        }
        for entry in new {
            if let Payload::Membership(membership) = &entry.payload {
                if !membership.follows(before) {
                    return Some("a membership does not follow from the one before it");
                }
                before = membership;
            }
        }
        None
    }

    /// Refuses a response of the current term that names an entry or a heartbeat round that this leader never sent.
    fn refute_answer(&self, term: Term, message: &Message) -> Option<&'static str> {
        let RoleState::Leader(leader) = &self.role else { return None };
        if term != self.hard_state.term {
            return None;
        }
        // `AppendRejected` is not checked: it may name an entry after the end of this log, if it answers a message that this node sent as
        // the leader of an older term.
        if let Message::AppendResponse { matched } = message {
            let last = self.log.last.index;
            return (*matched > last).then_some("the peer acknowledges entries that it was never sent");
        }
        if let Message::HeartbeatResponse { round, .. } = message {
            return (*round > leader.round).then_some("the peer answers a round that never began");
        }
        None
    }

    /// The reason why a received snapshot cannot belong to this cluster's log, if there is one.
    pub(crate) fn refute_snapshot(&self, meta: &SnapshotMeta) -> Option<&'static str> {
        let last = meta.last;
        if meta.term > self.max_term() {
            return Some("the term is higher than elections can have brought it");
        }
        let term = self.log.term_at(last.index);
        let contradicts = last.index <= self.commit && term.is_some_and(|term| term != last.term);
        contradicts.then_some("a snapshot contradicts committed entries")
    }
}

/// Entries must be consecutive, their terms and times must not fall, and no term may exceed the sender's.
fn refute_entries(term: Term, prev: EntryId, entries: &[Entry]) -> Option<&'static str> {
    let mut before = prev;
    let (mut timestamp_ms, mut uptime_ms) = (0, 0);
    for entry in entries {
        if before.index.0.checked_add(1) != Some(entry.id.index.0) {
            return Some("entries are not consecutive");
        }
        if entry.id.term < before.term {
            return Some("the terms of entries fall");
        }
        if entry.timestamp_ms < timestamp_ms {
            return Some("the timestamps of entries fall");
        }
        if entry.uptime_ms < uptime_ms {
            return Some("the uptime of entries falls");
        }
        before = entry.id;
        (timestamp_ms, uptime_ms) = (entry.timestamp_ms, entry.uptime_ms);
    }
    (before.term > term).then_some("the term of an entry exceeds the sender's")
}

/// The highest term that a node accepts grows by this much for each second since 1970. So elections stay possible after a hostile member has raised
/// the term to the limit.
const MAX_TERMS_PER_SECOND: u64 = 1 << 29;
/// A node refuses terms above a limit that grows with the wall clock (see `max_term`). This is the minimum of that limit. It applies if the time is
/// unknown or close to 1970.
const MIN_TERM_LIMIT: u64 = 1 << 40;
/// A node never accepts a term above this value, even if its wall clock is far ahead (see `max_term`). This keeps terms within the codec's range.
const MAX_TERM_LIMIT: u64 = 1 << 61;
