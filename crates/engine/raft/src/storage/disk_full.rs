//! What a node does while its disk is full (ADR 2).
//!
//! The write-ahead log detects a full disk before it changes anything, so a refused write can be
//! retried. The node *pauses*: it refuses entries and proposals, gives up leadership and does not
//! campaign. It still votes, because the log reserves space for the hard state.
//!
//! Unwritten entries stay in memory and are retried with exponential backoff. Once a write
//! succeeds, the node continues as if its disk had merely been slow.
//!
//! A node also pauses while its state machine has no space for a checkpoint. The caller retries
//! those.

use crate::event::RaftEvent;
use crate::membership::change::AdminRefusal;
use crate::raft::Raft;
use crate::role::RoleState;
use crate::types::message::{Envelope, Message};
use crate::types::{EntryId, WriteNumber};

/// The state of a node whose disk is full.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Pause {
    /// The ticks until the next attempt to write to the full disk.
    pub(crate) retry_in_ticks: u64,
    /// The current interval between write attempts, in ticks. It doubles after each failed attempt,
    /// up to two election timeouts.
    pub(crate) waited_ticks: u64,
    /// The pending write that tests whether the disk has free space again.
    pub(crate) retry_write: Option<WriteNumber>,
    /// Whether the disk is too full even for the hard state (term and vote). If so, the node does
    /// not write the hard state until the next retry is due.
    pub(crate) hard_state_blocked: bool,
}

impl Raft {
    /// Whether this node's disk is full. Such a node accepts no new entries. If it is the leader,
    /// it gives up leadership.
    pub fn is_paused(&self) -> bool {
        self.pause.is_some() || self.state_full
    }

    /// Pauses or resumes, because the state machine's storage ran out of space or has some again.
    pub(crate) fn on_state_full(&mut self, full: bool) {
        let was_paused = self.is_paused();
        self.state_full = full;
        if self.is_paused() && !was_paused {
            self.out.events.push(RaftEvent::WritesPaused);
            self.step_down_for_full_disk();
        } else if was_paused && !self.is_paused() {
            self.out.events.push(RaftEvent::WritesResumed);
        }
    }

    /// Pauses, because write `from` and all later ones were refused.
    ///
    /// # Panics
    /// If that write is not pending.
    pub(crate) fn on_disk_full(&mut self, from: WriteNumber) {
        assert!(from <= self.write_number, "only a submitted write can fail");
        let carried_log = self.log.on_disk_full(from);
        self.after_disk_full = true;
        self.hard_state_dirty |= self.hard_state_write >= from;
        if let Some((_, meta)) = self.installing.take_if(|(number, _)| *number >= from) {
            self.install = Some(meta);
        }
        let shortest = self.config.heartbeat_ticks;
        let longest = 2 * self.config.election_timeout_ticks;
        let was_paused = self.is_paused();
        let pause = self.pause.get_or_insert(Pause {
            retry_in_ticks: shortest,
            waited_ticks: shortest,
            retry_write: None,
            hard_state_blocked: false,
        });
        if pause.retry_write.take_if(|retry_write| *retry_write >= from).is_some() {
            pause.waited_ticks = pause.waited_ticks.saturating_mul(2).min(longest);
            pause.retry_in_ticks = pause.waited_ticks;
        }
        pause.hard_state_blocked |= !carried_log;
        if !was_paused {
            self.out.events.push(RaftEvent::WritesPaused);
            self.step_down_for_full_disk();
        }
        assert!(self.is_paused(), "a node whose disk is full pauses");
    }

    /// Gives up leadership or the candidacy because the disk is full. A leader hands over if a
    /// successor is ready.
    fn step_down_for_full_disk(&mut self) {
        let leader = match &self.role {
            RoleState::Follower(_) => return,
            RoleState::PreCandidate(_) | RoleState::Candidate(_) => {
                return self.become_follower(None, DISK_FULL);
            }
            RoleState::Leader(leader) => leader,
        };
        match self.choose_successor(None) {
            Ok(to) if self.can_take_over(leader, to) => self.yield_leadership(to, DISK_FULL),
            Err(AdminRefusal::TransferInProgress { .. }) => {}
            // Do not wait for a successor to become ready: this leader cannot accept proposals
            // meanwhile.
            Ok(_) | Err(_) => self.become_follower(None, DISK_FULL),
        }
    }

    /// Advances the timer for retrying a write that failed on a full disk. If the retry is due but
    /// there is nothing to write, the node stops treating the disk as full.
    pub(crate) fn on_pause_tick(&mut self, elapsed: u64) {
        if let Some(pause) = &mut self.pause {
            pause.retry_in_ticks = pause.retry_in_ticks.saturating_sub(elapsed);
        }
        let waits = self.has_unwritten_log() || self.hard_state_dirty;
        if self.pause.is_some() && self.may_write_log() && !waits {
            // There is no write to retry, so stop treating the disk as full. The next write will
            // show whether the disk has space.
            self.resume();
        }
    }

    /// The ticks until the node retries a write that failed because the disk was full. `None` if no
    /// retry is needed, or a retry is already in progress.
    pub(crate) fn next_pause_ticks(&self) -> Option<u64> {
        let pause = self.pause.filter(|pause| pause.retry_write.is_none());
        pause.map(|pause| pause.retry_in_ticks)
    }

    /// Whether a received snapshot, new entries or repaired entries wait for a write.
    pub(crate) fn has_unwritten_log(&self) -> bool {
        self.install.is_some() || self.log.has_unwritten() || self.log.damage.has_unwritten()
    }

    /// Whether the next write may contain entries. While the disk is full, true only when a retry
    /// is due.
    pub(crate) fn may_write_log(&self) -> bool {
        self.pause.is_none_or(|pause| pause.retry_write.is_none() && pause.retry_in_ticks == 0)
    }

    /// Whether the next write may contain term and vote.
    pub(crate) fn may_write_hard_state(&self) -> bool {
        self.may_write_log() || self.pause.is_none_or(|pause| !pause.hard_state_blocked)
    }

    /// While paused, marks write `number` as the retry that shows whether there is space again.
    pub(crate) fn mark_retry(&mut self, number: WriteNumber) {
        if let Some(pause) = &mut self.pause {
            assert!(pause.retry_write.is_none(), "one retry at a time");
            pause.retry_write = Some(number);
            pause.hard_state_blocked = false;
        }
    }

    /// Called when all writes up to `number` are durable. If one of them was a retry after a full
    /// disk, the node resumes normal operation.
    pub(crate) fn on_write_succeeded(&mut self, number: WriteNumber) {
        if self.installing.as_ref().is_some_and(|(write, _)| *write <= number) {
            self.installing = None;
        }
        if self
            .pause
            .is_some_and(|pause| pause.retry_write.is_some_and(|retry_write| retry_write <= number))
        {
            self.resume();
        }
    }

    fn resume(&mut self) {
        self.pause = None;
        if !self.state_full {
            self.out.events.push(RaftEvent::WritesResumed);
        }
    }

    /// While the disk is full, lowers outgoing acknowledgements to the last entry that is on disk
    /// or in a pending write. Drops messages that depend on a term, a vote or a snapshot that
    /// cannot be written.
    pub(crate) fn cap_to_written(&self, messages: &mut Vec<Envelope>) {
        if self.pause.is_none() {
            return;
        }
        let through = self.log.written_through().min(self.log.damage.written_through());
        let voids_vote = self.hard_state_dirty && !self.may_write_hard_state();
        messages.retain_mut(|envelope| {
            if let Message::AppendResponse { matched } = &mut envelope.message {
                *matched = (*matched).min(through);
                return !voids_vote && self.install.is_none();
            }
            !voids_vote
        });
    }

    /// The last entry of this node's log, for the comparison with a candidate's log in a vote.
    ///
    /// Entries that could not be written because the disk is full do not count. This is safe
    /// because this node never acknowledged them. If they counted, this node would refuse every
    /// candidate that lacks them. A node with a full disk cannot be a candidate itself, so the
    /// cluster could stay without a leader.
    pub(crate) fn last_for_voting(&self) -> EntryId {
        if self.pause.is_none() || self.install.is_some() {
            return self.log.last;
        }
        let index = self.log.written_through().max(self.commit).max(self.log.base.index);
        self.log.id_at(index).expect("written and committed entries are in the log")
    }
}

/// The reason that a leader reports when it gives up leadership because its disk is full.
pub(crate) const DISK_FULL: &str = "the disk is full";
