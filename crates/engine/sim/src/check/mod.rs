//! The rules that the simulator checks during a run: the five safety properties of Raft (thesis
//! figure 3.2), durability, exactly-once commands and linearizable reads.
//!
//! The checks observe the nodes from outside: requested writes, completed syncs, sent messages,
//! applied entries and replies to clients. The checks keep their own history of the whole run, so
//! they also catch a node that is wrong about its own state. Each check costs about one map look-up
//! per event.

pub mod abstention;
mod acknowledged;
pub mod applied;
pub(crate) mod budgets;
mod by_node;
pub(crate) mod calm;
mod clock_leaps;
pub mod commit;
mod damage;
mod disk_full;
pub mod election;
pub(crate) mod full_stop;
pub mod linearizable;
pub mod log_matching;
pub mod log_time;
pub mod members;
mod rejoin;
pub(crate) mod replay;
mod rounds;
mod stores;
pub(crate) mod successor;
pub(crate) mod upgrade;
pub(crate) mod user_machine;
mod violation;

use std::collections::BTreeSet;

use quorate_raft::entry::Entry;
use quorate_raft::message::{Envelope, Message};
use quorate_raft::ready::Write;
use quorate_raft::snapshot::SnapshotMeta;
use quorate_raft::stored::Stored;
use quorate_raft::types::{ClusterId, EntryId, Index, NodeId, Term, WriteNumber};

use self::acknowledged::Acknowledged;
use self::applied::Applied;
use self::budgets::Budgets;
use self::calm::Calm;
use self::clock_leaps::ClockLeaps;
use self::commit::Commits;
use self::disk_full::DiskFullLeaders;
use self::election::Elections;
use self::linearizable::witness::Witness;
use self::log_matching::{Logs, position};
use self::log_time::LogTime;
use self::members::Members;
use self::rejoin::Rejoins;
use self::replay::Replay;
use self::rounds::Rounds;
use self::stores::StoreContents;
use self::successor::Successors;

pub use self::violation::{NodeView, Violation, ViolationKind};

/// All correctness checks of one simulator run, with the data that they have recorded so far.
#[derive(Debug, Default)]
pub struct Checks {
    elections: Elections,
    logs: Logs,
    commits: Commits,
    disk_full_leaders: DiskFullLeaders,
    members: Members,
    applied: Applied,
    time: LogTime,
    pub(crate) leaps: ClockLeaps,
    pub(crate) budgets: Budgets,
    pub(crate) calm: Calm,
    rounds: Rounds,
    acknowledged: Acknowledged,
    pub(crate) replay: Replay,
    pub(crate) stores: StoreContents,
    pub(crate) successors: Successors,
    /// The votes (voter, term, candidate) that were safe when the voter decided on them: they did
    /// not conflict with data that the voter had lost.
    safe_votes: BTreeSet<(NodeId, Term, NodeId)>,
    rejoins: Rejoins,
    /// The check that each read sees all writes acknowledged before it began.
    pub linearizable: Witness,
}

impl Checks {
    /// Checks the data that a starting node has recovered from its disk.
    ///
    /// # Errors
    /// When durable data was lost, or the node recovered data that it never wrote.
    pub fn on_start(
        &mut self,
        node: NodeId,
        stored: &Stored,
        log: &[Entry],
    ) -> Result<(), Violation> {
        let compacted = self.commits.prefix(node, stored.base)?;
        if let Some(covered) = stored.snapshot_lost {
            self.commits.prefix(node, covered)?;
        }
        if let Some(snapshot) = &stored.snapshot {
            self.commits.prefix(node, snapshot.last)?;
        }
        self.members.on_start(node, &compacted, log);
        self.logs.on_start(node, stored, compacted, log)?;
        if !stored.hard_state.rolled_back {
            self.rejoins.on_full_member(node, None)?;
        }
        self.commits.on_start(node);
        self.applied.on_start(node);
        self.rounds.on_start(node);
        Ok(())
    }

    /// Checks that a node starts in the same cluster as the others. `is_new`: the cluster
    /// replaces an earlier one.
    ///
    /// # Errors
    /// When another node's disk names another cluster.
    pub fn on_cluster(
        &mut self,
        node: NodeId,
        cluster: ClusterId,
        is_new: bool,
    ) -> Result<(), Violation> {
        self.rejoins.on_cluster(node, cluster, is_new)
    }

    /// Whether the disk of any node belongs to a cluster.
    pub(crate) fn has_cluster(&self) -> bool {
        self.rejoins.has_cluster()
    }

    /// Records that a node's disk was wiped. Its earlier votes and acknowledgements still count,
    /// but it need not remember them.
    pub fn on_wipe(&mut self, node: NodeId) {
        let has_run = self.logs.on_wipe(node);
        self.rejoins.on_wipe(node, has_run);
        self.elections.on_wipe(node);
    }

    /// Checks a write in which a node clears its `rolled_back` flag.
    fn check_rejoin(&mut self, node: NodeId) -> Result<(), Violation> {
        let durable = self.logs.durable(node);
        let is_settled =
            |id: &&EntryId| self.has_two_voters(node) || self.commits.entry(id.index) == Some(**id);
        let settled = durable.iter().rev().find(is_settled).copied();
        self.rejoins.on_full_member(node, settled)
    }

    fn has_two_voters(&self, node: NodeId) -> bool {
        self.members.in_force(node).any(|members| members.voters.len() == 2 && !members.is_joint())
    }

    /// An older copy of a node's disk is restored while the node is down.
    pub fn on_rollback(&mut self, node: NodeId) {
        self.logs.on_rollback(node);
    }

    /// Two simulated processes can share the id `node`. The checks keep separate data for each
    /// process, and use the data of one process at a time. This call selects the other process.
    pub fn switch_process(&mut self, node: NodeId) {
        self.logs.switch_process(node);
        self.commits.switch_process(node);
        self.disk_full_leaders.switch_process(node);
        self.members.switch_process(node);
        self.applied.switch_process(node);
        self.budgets.switch_process(node);
        self.rounds.switch_process(node);
    }

    /// Records that one of two processes with the id `node` has ended. The checks must already use
    /// the data of the surviving process; `switch_process` switches between the two.
    pub fn on_other_ended(&mut self, node: NodeId) {
        self.logs.on_other_ended(node);
    }

    /// Whether `node` runs on an older copy of its disk and still lacks entries that were durable
    /// on the original disk.
    pub fn is_rolled_back(&self, node: NodeId) -> bool {
        self.logs.is_rolled_back(node)
    }

    /// Whether a vote for `candidate` in `term` is unsafe, because `node` has lost votes or entries
    /// by running on an older copy of its disk.
    pub fn has_forgotten(&self, node: NodeId, term: Term, candidate: NodeId) -> bool {
        // Allow a vote for another node that has already won the term. A node stores such a vote
        // after it has recovered lost data, so that it cannot vote for a different candidate in
        // that term.
        self.logs.has_forgotten(node, term, candidate)
            && (candidate == node || !self.elections.has_won(candidate, term))
    }

    /// Whether a new vote of `node` is unsafe because the node runs on an older copy of its disk. A
    /// safe vote is added to `safe_votes`.
    pub fn breaks_promise(&mut self, node: NodeId, term: Term, candidate: NodeId) -> bool {
        let breaks = self.has_forgotten(node, term, candidate);
        if !breaks {
            self.safe_votes.insert((node, term, candidate));
        }
        breaks
    }

    /// Records a follower's response that a leader receives.
    pub fn on_response(&mut self, node: NodeId, now_us: u64, envelope: &Envelope) {
        let from = (envelope.from, envelope.term);
        let log = self.logs.written(node);
        self.acknowledged.on_response((node, now_us), from, &envelope.message, log);
    }

    /// Checks the match indexes of a leader after its turn.
    ///
    /// # Errors
    /// When one is above all that the peer has acknowledged to this leader in this term.
    pub fn on_match_indexes(
        &mut self,
        seen: NodeView,
        mut indexes: impl Iterator<Item = (NodeId, Index)>,
    ) -> Result<(), Violation> {
        indexes.try_for_each(|(peer, matched)| self.acknowledged.check_match(seen, peer, matched))
    }

    /// Checks that a heartbeat carries the id of the follower's last acknowledged entry. Other
    /// messages are ignored. The check is skipped if the leader has compacted that entry (its index
    /// is at most `base`).
    ///
    /// # Errors
    /// When the heartbeat carries the id of an earlier entry.
    pub fn on_heartbeat(
        &mut self,
        envelope: &Envelope,
        now_us: u64,
        base: Index,
    ) -> Result<(), Violation> {
        let Message::Heartbeat { round, last_acked: held, .. } = envelope.message else {
            return Ok(());
        };
        let to = (envelope.to, envelope.term);
        self.acknowledged.on_heartbeat((envelope.from, now_us), to, (round, held), base)
    }

    /// A heartbeat carries the id of the follower's last acknowledged entry, so that the follower
    /// can detect lost data. Returns the id expected in the heartbeat of `round`, if the follower
    /// `node` has lost that entry.
    pub fn lost_by(&self, node: NodeId, leader: NodeId, term: Term, round: u64) -> Option<EntryId> {
        self.acknowledged
            .expected(leader, node, term, round)
            .filter(|named| self.lacks(node, *named))
    }

    /// Whether the log of `node` lacks the entry `id`.
    pub fn lacks(&self, node: NodeId, id: EntryId) -> bool {
        self.logs.written(node).get(position(id.index)) != Some(&id)
    }

    /// Records the time that a node reads from its wall clock.
    pub fn on_wall(&mut self, node: NodeId, wall_ms: u64) {
        self.time.on_wall(node, wall_ms);
    }

    /// The highest timestamp of any log entry, in milliseconds since 1970.
    pub fn newest_ms(&self) -> u64 {
        self.time.newest_ms()
    }

    /// A node finished a turn. `write` is what it asked to be written in that turn.
    ///
    /// # Errors
    /// When a rule of elections, logs or commits was broken.
    pub fn on_turn(&mut self, seen: NodeView, write: Option<&Write>) -> Result<(), Violation> {
        // A write that is repeated after a full disk adds no new entries and truncates nothing.
        let again = write.is_some_and(|write| self.logs.is_written_again(seen.node, write));
        if let Some(write) = write
            && !again
        {
            let is_repair = write.install.as_ref().is_some_and(|meta| {
                self.logs.damage(seen.node).is_some_and(|damage| damage.is_repaired_by(meta.last))
            });
            self.commits.on_write(seen, write, self.logs.written(seen.node), is_repair)?;
        }
        let install = write.and_then(|write| write.install.as_ref());
        let install = install.map(|meta| self.log_behind(seen.node, meta.last)).transpose()?;
        if let Some(covered) = &install {
            self.members.on_install(seen.node, covered);
        }
        let fresh = write.filter(|_| !again);
        self.members.on_write(seen, fresh, self.logs.written(seen.node))?;
        if let Some(write) = write {
            self.time.on_write(seen, &write.entries, self.members.in_force(seen.node))?;
            self.logs.on_write(seen.node, write, install)?;
            if let Some(last) = write.entries.last() {
                self.rejoins.on_written(last.id);
            }
            if self.rejoins.is_wiped(seen.node)
                && write.hard_state.is_some_and(|state| !state.rolled_back)
            {
                self.check_rejoin(seen.node)?;
            }
        }
        if seen.leads && self.logs.damage(seen.node).is_some() {
            let what = format!(
                "{} leads {} and has lost {:?}",
                seen.node,
                seen.term,
                self.logs.damage(seen.node)
            );
            return Err(Violation::safety("a leader has no damaged entries", what));
        }
        let new_leader = seen.leads && self.elections.on_leader(seen.node, seen.term)?;
        let counts = |node| !self.rejoins.is_wiped(node);
        self.commits.on_turn(seen, &self.logs, &self.members, counts)?;
        if new_leader {
            self.commits.on_new_leader(seen, self.logs.written(seen.node))?;
            let voted = |voter| self.elections.voted(voter, seen.term, seen.node);
            self.members.check_election(seen.node, seen.term, voted)?;
        }
        Ok(())
    }

    /// Checks that a leader with a full disk steps down in time. `ticks` is the number of ticks
    /// that passed in this turn.
    ///
    /// # Errors
    /// When the node has led with a full disk for more than two election timeouts.
    pub fn on_ticks(
        &mut self,
        seen: NodeView,
        ticks: u64,
        timeout_ticks: u64,
    ) -> Result<(), Violation> {
        let led = (seen.leads && seen.paused).then_some(seen.term);
        self.disk_full_leaders.on_turn(seen.node, led, ticks, timeout_ticks)
    }

    /// Records a peer's response to a heartbeat round of `node`.
    pub fn on_round_response(
        &mut self,
        node: NodeId,
        term: Term,
        from: NodeId,
        round: u64,
        is_behind: bool,
    ) {
        self.rounds.on_response(node, term, from, round, is_behind);
    }

    /// Checks the reads that a leader has confirmed by a heartbeat round in its current turn.
    ///
    /// # Errors
    /// When no quorum of the current membership has confirmed a new heartbeat round.
    pub fn on_reads_by_round(&mut self, node: NodeId) -> Result<(), Violation> {
        self.rounds.on_served(node, self.members.in_force(node))
    }

    /// Checks the timestamp `time_ms` of a read that must see all entries up to `index`.
    ///
    /// # Errors
    /// When `time_ms` is before the timestamp of the entry at `index`.
    pub fn on_read(&self, node: NodeId, index: Index, time_ms: u64) -> Result<(), Violation> {
        self.commits.entry(index).map_or(Ok(()), |last| self.time.on_read(node, last, time_ms))
    }

    /// A node's log after it installs a snapshot up to `last`: the covered entries, plus the later
    /// entries if the log held `last`.
    fn log_behind(&self, node: NodeId, last: EntryId) -> Result<Vec<EntryId>, Violation> {
        let mut log = self.commits.prefix(node, last)?;
        let written = self.logs.written(node);
        if written.get(position(last.index)) == Some(&last) {
            log.extend_from_slice(&written[position(last.index) + 1..]);
        }
        Ok(log)
    }

    /// Whether a node's disk has lost data whose repair is not durable yet.
    pub fn is_damaged(&self, node: NodeId) -> bool {
        self.logs.damage(node).is_some()
    }

    /// All writes of a node up to this number are durable.
    ///
    /// # Errors
    /// When a second vote in one term became durable.
    pub fn on_durable(&mut self, node: NodeId, number: WriteNumber) -> Result<(), Violation> {
        let hard_state = self.logs.on_durable(node, number)?;
        let Some(vote) = hard_state.vote else { return Ok(()) };
        // A node that knows of its rollback may store a conflicting vote, because it never sends
        // it.
        if hard_state.rolled_back && self.logs.has_forgotten(node, hard_state.term, vote) {
            return Ok(());
        }
        self.on_vote(node, hard_state.term, vote)
    }

    /// Checks that `voter` votes once per term.
    ///
    /// A rollback that no peer can detect may erase a vote (`docs/reference/cluster.md`), and the
    /// voter may then grant a late request from the winner of that term. That elects no new leader,
    /// so it is allowed, but only in the terms whose votes the voter can have lost.
    fn on_vote(&mut self, voter: NodeId, term: Term, candidate: NodeId) -> Result<(), Violation> {
        if self.logs.may_have_lost_vote(voter, term) && self.elections.has_won(candidate, term) {
            return Ok(());
        }
        self.elections.on_vote(voter, term, candidate)
    }

    /// Records that a node's disk is full and has dropped the pending writes whose number is `from`
    /// or higher.
    pub fn on_disk_full(&mut self, node: NodeId, from: WriteNumber) {
        if let Some(last) = self.logs.on_disk_full(node, from) {
            self.commits.on_install_refused(node, last);
        }
    }

    /// Checks a message that a node sends.
    ///
    /// # Errors
    /// When the message promises data that is not durable, or gives a second vote in one term.
    pub fn on_sent(&mut self, envelope: &Envelope) -> Result<(), Violation> {
        self.logs.on_sent(envelope)?;
        let candidate = if let Message::VoteRequest { .. } = envelope.message {
            Some(envelope.from)
        } else {
            matches!(envelope.message, Message::VoteResponse { granted: true, .. })
                .then_some(envelope.to)
        };
        // With two voters a wiped node may vote for the other. The candidate may have crashed since
        // it asked, so any such membership of the run will do.
        let is_allowed =
            |candidate| candidate != envelope.from && self.members.had_two_voters(candidate);
        if self.rejoins.is_wiped(envelope.from)
            && candidate.is_some_and(|candidate| !is_allowed(candidate))
        {
            let what =
                format!("{} sent {:?} of {}", envelope.from, envelope.message, envelope.term);
            return Err(Violation::safety(
                "a wiped node does not vote before it has rejoined",
                what,
            ));
        }
        // Skip a vote that was safe when the node decided on it. A second check could raise a false
        // alarm: while the vote waited for its fsync, another process with the same node id may
        // have stored newer data. The voter would then wrongly look outdated.
        let is_forgotten = |candidate| {
            !self.safe_votes.contains(&(envelope.from, envelope.term, candidate))
                && self.has_forgotten(envelope.from, envelope.term, candidate)
        };
        if candidate.is_some_and(is_forgotten) {
            let what =
                format!("{} sent {:?} of {}", envelope.from, envelope.message, envelope.term);
            return Err(Violation::safety("a rolled-back node does not vote", what));
        }
        match envelope.message {
            Message::VoteRequest { .. } => {
                self.elections.on_vote(envelope.from, envelope.term, envelope.from)
            }
            Message::VoteResponse { granted: true, .. } => {
                self.on_vote(envelope.from, envelope.term, envelope.to)
            }
            Message::VoteResponse { granted: false, .. }
            | Message::PreVoteRequest { .. }
            | Message::PreVoteResponse { .. }
            | Message::AppendRequest { .. }
            | Message::AppendResponse { .. }
            | Message::AppendRejected { .. }
            | Message::SnapshotOffer { .. }
            | Message::Heartbeat { .. }
            | Message::HeartbeatResponse { .. }
            | Message::RepairRequest { .. }
            | Message::RepairResponse { .. }
            | Message::VoteCatchUp { .. }
            | Message::TimeoutNow { .. } => Ok(()),
        }
    }

    /// A node is about to apply these entries.
    ///
    /// # Errors
    /// When the entries are not the next committed entries, or are not on the node's own disk yet.
    pub fn on_apply(&mut self, node: NodeId, entries: &[Entry]) -> Result<(), Violation> {
        self.applied.on_apply(node, entries, &self.commits, &self.logs)?;
        self.replay.on_apply(entries);
        Ok(())
    }

    /// A node took a snapshot of its state.
    ///
    /// # Errors
    /// When the snapshot does not end at the node's last applied entry.
    pub fn on_snapshot(&mut self, node: NodeId, meta: &SnapshotMeta) -> Result<(), Violation> {
        self.commits.prefix(node, meta.last)?;
        let applied = self.applied(node);
        if meta.last.index == applied {
            return Ok(());
        }
        let what = format!("{node} has applied {applied} and covers {}", meta.last);
        Err(Violation::safety("a snapshot ends at the applied index", what))
    }

    /// A node's state was replaced by that of a snapshot.
    ///
    /// # Errors
    /// When the snapshot is not newer than the applied state, is not committed, or does not match
    /// the node's durable log.
    pub fn on_restore(&mut self, node: NodeId, last: EntryId) -> Result<(), Violation> {
        self.commits.prefix(node, last)?;
        self.applied.on_restore(node, last, &self.logs)
    }

    /// Compares `fingerprint`, the hash of a node's state machine at the applied index `index`,
    /// with the hashes from other nodes.
    ///
    /// # Errors
    /// When another node had another state at the same index.
    pub fn on_state(
        &mut self,
        node: NodeId,
        index: Index,
        fingerprint: u64,
    ) -> Result<(), Violation> {
        self.applied.on_state(node, index, fingerprint)
    }

    /// How far the cluster is known to have committed.
    pub fn committed(&self) -> Index {
        self.commits.committed()
    }

    /// The members in the newest committed membership.
    pub(crate) fn members(&self) -> BTreeSet<NodeId> {
        self.members.committed(|id| self.commits.entry(id.index) == Some(id))
    }

    /// How far this node has applied since it started.
    pub fn applied(&self, node: NodeId) -> Index {
        self.applied.through(node)
    }

    /// How many leaders there were.
    pub fn leaders(&self) -> u64 {
        self.elections.leaders()
    }

    /// The leaders in the order of their terms, with their positions from 0.
    pub(crate) fn succession(&self) -> impl Iterator<Item = (u64, NodeId)> {
        (0..).zip(self.elections.winners())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;
    use crate::node::storage;
    use crate::rng::Rng;

    const WINNER: NodeId = NodeId::new(1);
    const LOSER: NodeId = NodeId::new(2);
    const VOTER: NodeId = NodeId::new(3);

    /// Rolls back a voter that had reached term 5, and lets it vote for both the loser and the
    /// winner of `term`.
    fn vote_twice_after_rollback(term: u64) -> Result<(), Violation> {
        let disk = SimDisk::new(Rng::new(1));
        let (_, mut stored, entries) =
            storage::open(&disk, &[WINNER, LOSER, VOTER], 1 << 20, 1 << 16).unwrap();
        stored.hard_state.term = Term(5);
        let mut checks = Checks::default();
        checks.on_start(VOTER, &stored, &entries)?;
        checks.on_rollback(VOTER);
        checks.on_vote(VOTER, Term(term), LOSER)?;
        checks.elections.on_leader(WINNER, Term(term))?;
        checks.on_vote(VOTER, Term(term), WINNER)
    }

    #[test]
    fn a_rollback_excuses_a_second_vote_only_in_terms_before_it() {
        assert_eq!(vote_twice_after_rollback(5), Ok(()));
        assert_eq!(vote_twice_after_rollback(6).unwrap_err().rule, "a node votes once per term");
    }
}
