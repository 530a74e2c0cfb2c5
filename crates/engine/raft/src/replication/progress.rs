//! What the leader knows about one follower (thesis 3.5), and flow control (thesis 10.2.2).
//!
//! As in etcd-io/raft, a follower is in one of three states:
//!
//! ```text
//!             acknowledged
//!   Probe ───────────────────▶ Replicate ◀──────────────┐
//!     │   ◀───────────────────     │                    │ acknowledged
//!     │    rejected, dropped       ▼                    │
//!     └─── next is compacted ─▶ Snapshot ───────────────┘
//! ```
//!
//! Nothing here depends on the order of responses. A stale or duplicate response may teach the
//! leader less, but never something wrong.

use std::collections::VecDeque;

use crate::config::Config;
use crate::log::time::ClockReading;
use crate::membership::leader::CatchUpRound;
use crate::types::level::Level;
use crate::types::message::{PeerHealth, Rollback};
use crate::types::{EntryId, Index};

/// The leader's view of one peer.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Progress {
    /// `matchIndex` in thesis figure 3.1: the peer's log is durable and identical to the leader's
    /// up to here. Within a term, it decreases only if the peer reports a rollback.
    pub(crate) matched: Index,
    /// `nextIndex` in thesis figure 3.1: the next entry to send. Invariant: above `matched`.
    pub(crate) next: Index,
    pub(crate) state: ProgressState,
    /// Ticks since the peer's last response.
    pub(crate) silent_ticks: u64,
    /// Ticks since the peer last acknowledged a new entry, counted while it is missing some.
    pub(crate) stalled_ticks: u64,
    /// The peer's last health report.
    pub(crate) health: Option<PeerHealth>,
    /// The highest heartbeat round that the peer has acknowledged.
    pub(crate) confirmed_round: u64,
    /// The number of the heartbeat round at the last append or snapshot offer to the peer. Used to
    /// detect lost messages.
    pub(crate) sent_round: u64,
    /// Until this time, by the leader's clock in microseconds, the peer keeps its promise to vote
    /// for no other node.
    pub(crate) promised_until_us: u64,
    /// The index from which entries are being read back for this peer.
    pub(crate) fetching: Option<Index>,
    /// `Some` if the peer has reported that it lost data. Such a peer does not count toward the
    /// quorum for commits.
    pub(crate) rollback: Option<Rollback>,
    /// The leader's heartbeat round when the peer reported `rollback`. Responses up to this round
    /// may come from the peer's previous incarnation.
    pub(crate) rollback_round: u64,
    /// The peer's MAC of the term, echoed in heartbeats as proof that it has responded in this
    /// term. 0 before its first response.
    pub(crate) mac: u64,
    /// The last wall clock that the peer has reported.
    pub(crate) clock: Option<ClockReading>,
    /// The feature level that the peer's binary supports; 0 if the peer has not reported it.
    pub(crate) features: Level,
    /// The peer's current catch-up round, if the peer is a learner that waits for promotion.
    pub(crate) catching_up: Option<CatchUpRound>,
    /// The ticks since the peer was removed from the members. The leader still sends it the entry
    /// that removed it.
    pub(crate) ticks_since_removal: Option<u64>,
}

/// How entries are sent to a peer.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum ProgressState {
    /// The leader does not know where the logs agree. It sends one message at a time (a probe).
    Probe {
        /// Whether a probe is in flight. The next one waits for a response to it, or to a later
        /// heartbeat.
        probe_sent: bool,
        /// Whether the next probe carries no entries. Set after a message may have been lost, to
        /// avoid resending entries over a bad link.
        empty: bool,
    },
    /// The logs are known to match, so the leader pipelines appends up to the in-flight limits.
    Replicate {
        /// For each unacknowledged append request: the index of its last entry, and the size of its
        /// entries in bytes. Invariant: indices strictly increase.
        inflight: VecDeque<(Index, usize)>,
        /// The total bytes of the entries in unacknowledged messages.
        inflight_bytes: usize,
    },
    /// The peer needs a compacted entry, so the leader offers it the snapshot. Invariant: `next` is
    /// at or before the base of the log.
    Snapshot {
        /// Whether an offer is in flight. It is repeated when the peer responds to a later
        /// heartbeat.
        offered: bool,
    },
}

impl Progress {
    /// The applied index in the peer's last heartbeat response; 0 before the first one.
    pub(crate) fn applied(&self) -> Index {
        self.health.map_or(Index(0), |health| health.applied)
    }

    /// Optimistically assumes that the peer's log equals the leader's. The first probe checks that.
    pub(crate) fn new(leader_last: Index) -> Progress {
        Progress { matched: Index(0), next: leader_last.next(), ..Progress::default() }
    }

    /// The match index for the commit rule: 0 while the peer is rolled back.
    pub(crate) fn matched_for_quorum(&self) -> Index {
        if self.rollback.is_some() { Index(0) } else { self.matched }
    }

    /// Handles the rollback status in a peer's response to heartbeat `round`, and returns whether
    /// it has changed. A new rollback resets the match index.
    ///
    /// `id` identifies the rollback, or is 0 if the peer is not rolled back. `leader_round` and
    /// `last` are the leader's latest round and entry.
    pub(crate) fn on_rollback_report(
        &mut self,
        round: u64,
        id: u64,
        leader_round: u64,
        last: EntryId,
    ) -> bool {
        let is_stale = round < self.confirmed_round || id == 0 && round <= self.rollback_round;
        if is_stale || id == self.rollback.map_or(0, |rollback| rollback.id) {
            return false;
        }
        let rejoin_at = EntryId { index: last.index.next(), ..last };
        self.rollback = (id > 0).then_some(Rollback { id, rejoin_at });
        self.rollback_round = if id > 0 { leader_round } else { 0 };
        if id > 0 {
            // A delayed acknowledgement may wrongly raise `matched` again. The peer notices that in
            // the next heartbeat and reports a new rollback.
            self.matched = Index(0);
            self.next = last.index.next();
            self.stalled_ticks = 0;
            self.state = ProgressState::default();
        }
        true
    }

    /// How many messages with entries are unacknowledged, and the bytes of their entries.
    pub(crate) fn inflight(&self) -> (usize, usize) {
        match &self.state {
            ProgressState::Probe { .. } | ProgressState::Snapshot { .. } => (0, 0),
            ProgressState::Replicate { inflight, inflight_bytes } => {
                (inflight.len(), *inflight_bytes)
            }
        }
    }

    /// Records that the peer holds all entries up to `matched`. Returns whether the match index has
    /// advanced.
    ///
    /// Within a term an acknowledgement stays true however late it arrives, because the peer never
    /// truncates entries that it shares with this leader. So a late acknowledgement never lowers
    /// `matched`.
    pub(crate) fn on_acknowledged(&mut self, matched: Index) -> bool {
        let advanced = matched > self.matched;
        if advanced {
            self.stalled_ticks = 0;
        }
        self.matched = self.matched.max(matched);
        match &mut self.state {
            // The peer still needs the snapshot. Asking again immediately would get the same
            // response.
            ProgressState::Snapshot { .. } if !advanced => {}
            ProgressState::Probe { .. } | ProgressState::Snapshot { .. } => {
                self.next = self.matched.next();
                self.state =
                    ProgressState::Replicate { inflight: VecDeque::new(), inflight_bytes: 0 };
            }
            ProgressState::Replicate { inflight, inflight_bytes } => {
                while inflight.front().is_some_and(|(last, _)| *last <= self.matched) {
                    let (_, bytes) = inflight.pop_front().expect("checked by the loop condition");
                    *inflight_bytes -= bytes;
                }
                self.next = self.next.max(self.matched.next());
            }
        }
        assert!(self.next > self.matched, "the next index is above the match index");
        advanced
    }

    /// Lowers the next index after the peer failed the consistency check at `prev`. `agreed` is the
    /// last index at which the logs may match. Stale rejections are ignored.
    pub(crate) fn on_rejected(&mut self, prev: Index, agreed: Index) {
        let stale = match &self.state {
            ProgressState::Probe { .. } => prev.next() != self.next,
            ProgressState::Replicate { .. } => prev >= self.next,
            // The peer needs a snapshot, so it no longer matters where the logs agree.
            ProgressState::Snapshot { .. } => true,
        };
        if stale || prev <= self.matched {
            return;
        }
        self.next = agreed.min(prev.prev()).max(self.matched).next();
        self.state = ProgressState::default();
        assert!(self.next > self.matched, "the next index is above the match index");
        assert!(self.next <= prev, "each rejection lowers the next index");
    }

    /// Switches to offering a snapshot, because the next entry for the peer is compacted.
    pub(crate) fn become_snapshot(&mut self) {
        if !self.needs_snapshot() {
            self.state = ProgressState::Snapshot { offered: false };
        }
    }

    pub(crate) fn needs_snapshot(&self) -> bool {
        matches!(self.state, ProgressState::Snapshot { .. })
    }

    /// Records a response to heartbeat `round`. Returns whether to probe, because an append sent
    /// before that heartbeat is still unacknowledged and may be lost.
    pub(crate) fn on_round_acked(&mut self, round: u64) -> bool {
        self.confirmed_round = self.confirmed_round.max(round);
        let overdue = round > self.sent_round;
        match &mut self.state {
            ProgressState::Probe { probe_sent, empty } => {
                if overdue && *probe_sent {
                    *probe_sent = false;
                    *empty = true;
                }
                false
            }
            ProgressState::Replicate { inflight, .. } => overdue && !inflight.is_empty(),
            ProgressState::Snapshot { offered } => {
                *offered &= !overdue;
                false
            }
        }
    }

    /// Whether another message with entries may be sent.
    pub(crate) fn can_send(&self, config: &Config) -> bool {
        match &self.state {
            ProgressState::Probe { probe_sent, .. } => !probe_sent,
            ProgressState::Replicate { inflight, inflight_bytes } => {
                let has_bytes = *inflight_bytes < config.max_inflight_bytes;
                inflight.len() < config.max_inflight_appends && has_bytes
            }
            ProgressState::Snapshot { offered } => !offered,
        }
    }

    /// Records that an append request was sent to the peer during heartbeat `round`. Its entries,
    /// if any, end at `last` and have `bytes` bytes.
    pub(crate) fn on_sent(&mut self, last: Index, bytes: usize, round: u64) {
        self.sent_round = round;
        match &mut self.state {
            ProgressState::Probe { probe_sent, .. } => {
                assert!(!*probe_sent, "one probe at a time");
                *probe_sent = true;
            }
            ProgressState::Replicate { inflight, inflight_bytes } => {
                assert!(last >= self.next, "a pipelined append carries entries");
                inflight.push_back((last, bytes));
                *inflight_bytes += bytes;
                self.next = last.next();
            }
            ProgressState::Snapshot { .. } => unreachable!("compacted entries are never sent"),
        }
    }
}

impl Default for ProgressState {
    fn default() -> ProgressState {
        ProgressState::Probe { probe_sent: false, empty: false }
    }
}
