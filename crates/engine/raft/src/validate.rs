//! Validation of incoming messages (ADR 22).
//!
//! The rest of the crate asserts Raft's invariants, so a buggy or malicious peer could crash a node
//! with a message that no correct peer would send. Every message is therefore checked here, against
//! this node's own state, before it has any effect.
//!
//! This is not Byzantine fault tolerance. A peer can still lie about what cannot be checked: which
//! entries it stores, how it voted, or which uncommitted entries are in its log.

use crate::raft::Raft;
use crate::role::Leader;
use crate::storage::repair::MAX_REPAIR_IDS;
use crate::types::entry::{Entry, Payload};
use crate::types::message::Message;
use crate::types::snapshot::SnapshotMeta;
use crate::types::{EntryId, Index, NodeId, Term};

/// The error is a short description of the violation, for the operator.
type Validation = Result<(), &'static str>;

fn ensure(condition: bool, violation: &'static str) -> Validation {
    if condition { Ok(()) } else { Err(violation) }
}

impl Raft {
    /// Checks that a correct peer could have sent `message`.
    pub(crate) fn validate_message(
        &self,
        from: NodeId,
        term: Term,
        message: &Message,
    ) -> Validation {
        self.validate_term(term)?;
        match message {
            Message::PreVoteRequest { last, .. } | Message::VoteRequest { last, .. } => {
                ensure(last.term <= term, "the candidate's last entry is newer than its term")
            }
            Message::AppendRequest { prev, entries, .. } => {
                self.validate_leader(from, term)?;
                validate_entries(term, *prev, entries)?;
                self.validate_against_log(term, *prev, entries)
            }
            Message::SnapshotOffer { last, .. } => {
                self.validate_leader(from, term)?;
                ensure(last.term <= term, "the snapshot is newer than the sender's term")?;
                self.validate_against_log(term, *last, &[])
            }
            Message::Heartbeat { last_acked, mac, .. } => {
                self.validate_leader(from, term)?;
                self.validate_last_acked(term, *last_acked, *mac)
            }
            Message::VoteCatchUp { prev, entries } => validate_entries(term, *prev, entries),
            Message::AppendResponse { matched } => ensure(
                self.leader_of(term).is_none() || *matched <= self.log.last.index,
                "the peer acknowledges entries that were never sent",
            ),
            Message::HeartbeatResponse { round, .. } => ensure(
                self.leader_of(term).is_none_or(|leader| *round <= leader.round),
                "the peer acknowledges a heartbeat that was never sent",
            ),
            Message::RepairRequest { wanted, .. } => ensure(
                wanted.len() <= MAX_REPAIR_IDS && wanted.is_sorted_by(|a, b| a.index < b.index),
                "the repair request is too long or not sorted",
            ),
            // A rejection may legitimately name an index beyond this log, if it responds to a
            // request that this node sent as the leader of an earlier term.
            Message::AppendRejected { .. }
            | Message::PreVoteResponse { .. }
            | Message::VoteResponse { .. }
            | Message::TimeoutNow { .. }
            | Message::RepairResponse { .. } => Ok(()),
        }
    }

    /// Checks that a received snapshot can belong to this cluster's log.
    pub(crate) fn validate_snapshot(&self, meta: &SnapshotMeta) -> Validation {
        self.validate_term(meta.term)?;
        let last = meta.last;
        let conflicts = self.log.term_at(last.index).is_some_and(|term| term != last.term);
        ensure(
            last.index > self.commit || !conflicts,
            "the snapshot conflicts with committed entries",
        )
    }

    /// Whether the caller should pass messages from `from` to [`Raft::step`].
    ///
    /// Past and present members and the current leader are always accepted. An unknown id may be an
    /// outsider, or a member whose addition this node has not seen yet. It is accepted only while
    /// this node has no live leader, because the new member may be the only node that can win an
    /// election (thesis 4.1).
    pub fn accepts_messages_from(&self, from: NodeId) -> bool {
        let Some((_, membership)) = self.newest_membership() else { return true };
        let is_known = membership.is_voter(from) || !membership.is_unused(from);
        is_known || !self.has_live_leader() || self.leader() == Some(from)
    }

    /// Caps terms, so that a malicious member cannot exhaust them. The cap depends only on the wall
    /// clock, so nodes agree on it even after downtime, and it keeps growing, so another election
    /// is always possible.
    fn validate_term(&self, term: Term) -> Validation {
        let by_time = (self.wall_ms / 1_000).saturating_mul(MAX_TERMS_PER_SECOND);
        ensure(
            term.0 <= by_time.clamp(MIN_TERM_LIMIT, MAX_TERM_LIMIT),
            "the term is implausibly high",
        )
    }

    /// This node's leader state, if it is the leader of `term`.
    fn leader_of(&self, term: Term) -> Option<&Leader> {
        self.role.as_leader().filter(|_| term == self.hard_state.term)
    }

    /// Election Safety: a term has at most one leader.
    fn validate_leader(&self, from: NodeId, term: Term) -> Validation {
        let is_second =
            term == self.hard_state.term && self.leader().is_some_and(|leader| leader != from);
        ensure(!is_second, "another node is the leader of this term")
    }

    /// A heartbeat that claims an acknowledgement of a missing entry is forged, unless it carries
    /// no MAC or the one that this node issued.
    ///
    /// The MAC key is lost with the disk, so the check is skipped while this node is rolled back,
    /// and for leaders of earlier terms.
    fn validate_last_acked(&self, term: Term, last_acked: EntryId, mac: u64) -> Validation {
        let may_be_for_old_disk = self.hard_state.rolled_back || term < self.hard_state.term;
        ensure(
            may_be_for_old_disk || self.agrees_at(last_acked) || mac == 0 || mac == self.mac(term),
            "the sender claims an acknowledgement that this node never sent",
        )
    }

    /// Leader Completeness: a current leader's log contains every committed entry. Also checks that
    /// the new entries continue this log's timestamps and memberships.
    fn validate_against_log(&self, term: Term, prev: EntryId, entries: &[Entry]) -> Validation {
        if term < self.hard_state.term {
            return Ok(());
        }
        let log = &self.log;
        let differs =
            |id: EntryId| id.index >= log.base.index && log.term_at(id.index) != Some(id.term);
        let mut ids = std::iter::once(prev).chain(entries.iter().map(|entry| entry.id));
        let conflicts = ids.any(|id| id.index <= self.commit && differs(id));
        ensure(!conflicts, "the sender's log conflicts with committed entries")?;
        if differs(prev) {
            // The consistency check will fail, so nothing will be appended.
            return Ok(());
        }
        let Some(first) = entries.iter().position(|entry| differs(entry.id)) else { return Ok(()) };
        let new = &entries[first..];
        let before = new[0].id.index.prev();
        let is_older = |(timestamp_ms, uptime_ms)| {
            new[0].timestamp_ms < timestamp_ms || new[0].uptime_ms < uptime_ms
        };
        ensure(
            !log.times_at(before).is_some_and(is_older),
            "an entry is older than its predecessor",
        )?;
        self.validate_memberships(before, new)
    }

    /// Checks that each membership in `new`, the entries after index `agreed`, is a legal successor
    /// of the one before it.
    fn validate_memberships(&self, agreed: Index, new: &[Entry]) -> Validation {
        let known = self.log.memberships.iter().rev().find(|(index, _)| *index <= agreed);
        let Some((index, known)) = known else { return Ok(()) };
        if self.log.damage.has_damage_between(*index, agreed.next()) {
            // A damaged entry may hide a more recent membership.
            return Ok(());
        }
        let mut before = known;
        for entry in new {
            if let Payload::Membership(membership) = &entry.payload {
                ensure(
                    membership.follows(before),
                    "a membership is not a legal successor of the previous one",
                )?;
                before = membership;
            }
        }
        Ok(())
    }
}

/// Entries must be consecutive, with non-decreasing terms and times, and no newer than the sender's
/// term.
fn validate_entries(term: Term, prev: EntryId, entries: &[Entry]) -> Validation {
    let mut before = prev;
    let mut timestamp_ms = 0;
    let mut uptime_ms = 0;
    for entry in entries {
        ensure(
            before.index.0.checked_add(1) == Some(entry.id.index.0),
            "entries are not consecutive",
        )?;
        ensure(entry.id.term >= before.term, "entry terms decrease")?;
        ensure(entry.timestamp_ms >= timestamp_ms, "entry timestamps decrease")?;
        ensure(entry.uptime_ms >= uptime_ms, "entry uptimes decrease")?;
        before = entry.id;
        timestamp_ms = entry.timestamp_ms;
        uptime_ms = entry.uptime_ms;
    }
    ensure(before.term <= term, "an entry is newer than the sender's term")
}

/// How fast the cap on terms grows with the wall clock.
const MAX_TERMS_PER_SECOND: u64 = 1 << 29;
/// The cap on terms while the wall clock is unknown.
const MIN_TERM_LIMIT: u64 = 1 << 40;
/// The cap on terms however far ahead the wall clock is. Below what the codec accepts.
const MAX_TERM_LIMIT: u64 = 1 << 61;
