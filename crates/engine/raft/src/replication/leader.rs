//! The leader's side of log replication: proposals, appends and heartbeats (thesis 3.5), and the
//! commit rule (thesis 3.6.2).

use bytes::Bytes;

use crate::quorum;
use crate::raft::Raft;
use crate::ready::{Fetch, FetchKind, Refusal};
use crate::replication::progress::{Progress, ProgressState};
use crate::role::{Leader, RoleState};
use crate::types::entry::{Entry, Membership, Payload};
use crate::types::message::{Envelope, Message};
use crate::types::{EntryId, Index, NodeId};

impl Raft {
    /// Appends a command to the log, or refuses it without any effect.
    pub(crate) fn on_propose(&mut self, ticket: u64, command: Bytes, timestamp_ms: u64) {
        // If all entries are committed, `max_uncommitted_bytes` does not apply. Otherwise a command
        // larger than that limit could never be accepted.
        let uncommitted_bytes = self.log.uncommitted_bytes();
        let over_budget = uncommitted_bytes > 0
            && uncommitted_bytes.saturating_add(command.len()) > self.config.max_uncommitted_bytes;
        let refusal = if !matches!(self.role, RoleState::Leader(_)) {
            Refusal::NotLeader { leader: self.leader() }
        } else if self.is_paused() {
            Refusal::DiskFull
        } else if self.successor().is_some() {
            Refusal::TransferInProgress
        } else if command.len() > self.config.max_command_bytes {
            Refusal::TooLarge
        } else if over_budget || self.log.is_full() {
            Refusal::Overloaded
        } else {
            let id = self.append_as_leader(Payload::Command(command), timestamp_ms);
            self.out.accepted.push((ticket, id));
            return;
        };
        self.out.refused.push((ticket, refusal));
    }

    /// Appends a new entry in this leader's term. `own_ms` is the wall clock, which `log/time.rs`
    /// turns into a timestamp.
    pub(crate) fn append_as_leader(&mut self, payload: Payload, own_ms: u64) -> EntryId {
        let leader = self.role.expect_leader();
        let id = EntryId { term: self.hard_state.term, index: self.log.last.index.next() };
        let timestamp_ms = self.entry_timestamp(leader, own_ms);
        assert!(
            timestamp_ms >= self.log.last_timestamp_ms,
            "timestamps never decrease along the log"
        );
        let uptime_ms = leader.uptime_ms(self.lease_promises.clock_us);
        assert!(uptime_ms >= self.log.last_uptime_ms, "the uptime never decreases along the log");
        let entry = Entry { id, timestamp_ms, uptime_ms, payload };
        self.log.append(entry);
        id
    }

    /// The bytes of uncommitted entries, as they count against `max_uncommitted_bytes`.
    pub fn uncommitted_bytes(&self) -> usize {
        self.log.uncommitted_bytes()
    }

    /// Whether this node leads, and has entries that are not durable here yet.
    pub fn is_writing_as_leader(&self) -> bool {
        matches!(self.role, RoleState::Leader(_)) && self.log.persisted() < self.log.last.index
    }

    /// The largest number of entry bytes in flight (sent but not acknowledged) to any one peer. It
    /// exceeds `max_inflight_bytes` by at most one message. 0 if this node is not the leader.
    pub fn inflight_bytes(&self) -> usize {
        let RoleState::Leader(leader) = &self.role else { return 0 };
        leader.peers.values().map(|peer| peer.inflight().1).max().unwrap_or(0)
    }

    /// The match index of each peer. Empty if this node is not the leader.
    pub fn match_indexes(&self) -> impl Iterator<Item = (NodeId, Index)> {
        let peers = self.role.as_leader().into_iter().flat_map(|leader| &leader.peers);
        peers.map(|(node, peer)| (*node, peer.matched))
    }

    /// The highest value that a quorum has reached, where `own` is this leader's value and `of`
    /// gives each peer's.
    pub(crate) fn quorum_reached<T: Copy + Default + Ord>(
        &self,
        leader: &Leader,
        membership: &Membership,
        own: T,
        of: impl Fn(&Progress) -> T,
    ) -> T {
        let peers = &leader.peers;
        let value = |voter| {
            if voter == self.config.node {
                own
            } else {
                peers.get(&voter).map_or(T::default(), &of)
            }
        };
        quorum::reached(membership, value)
    }

    /// The ticks since the leader last heard from a quorum. `own_ticks` is the value for the leader
    /// itself: 0 includes the leader in the quorum, and `u64::MAX` excludes it.
    pub(crate) fn quorum_silent_ticks(&self, leader: &Leader, own_ticks: u64) -> u64 {
        let heard = |peer: &Progress| u64::MAX - peer.silent_ticks;
        u64::MAX - self.quorum_reached(leader, &self.membership(), u64::MAX - own_ticks, heard)
    }

    /// Advances the leader's timers. Steps down without a quorum or if it is stalled, and sends
    /// heartbeats when they are due.
    pub(crate) fn on_leader_tick(&mut self, elapsed: u64) {
        self.update_quorum_time();
        self.check_log_time_offset();
        let timeout = self.config.election_timeout_ticks;
        let leader = self.role.expect_leader_mut();
        for peer in leader.peers.values_mut() {
            peer.silent_ticks = peer.silent_ticks.saturating_add(elapsed);
            // Forget the clock reading of a silent peer. Otherwise wrong readings could accumulate
            // over time until they form a quorum.
            peer.clock.take_if(|_| peer.silent_ticks / 2 >= timeout);
        }
        leader.heartbeat_elapsed_ticks = leader.heartbeat_elapsed_ticks.saturating_add(elapsed);
        let due = leader.heartbeat_elapsed_ticks >= self.config.heartbeat_ticks;
        let leader = self.role.expect_leader();
        // Check-quorum (thesis 6.2): a leader that does not reach a quorum cannot serve clients,
        // and the nodes that still hear it must be free to elect another leader.
        if self.quorum_silent_ticks(leader, 0) >= timeout {
            return self.become_follower(None, "no quorum responded within the election timeout");
        }
        self.check_leader_health(elapsed);
        // Check the role again, because `check_leader_health` may have made this leader step down.
        if let RoleState::Leader(leader) = &mut self.role {
            if due {
                leader.clocks.periodic_round = (leader.round + 1, self.wall_ms);
                self.broadcast_heartbeat();
            }
            self.append_for_rejoin();
            self.on_membership_tick(elapsed);
            self.on_transfer_tick(elapsed);
        }
    }

    /// Sends a heartbeat of a new round to each peer. The commit index in it is capped at the last
    /// entry that the peer has acknowledged in this term, because the peer's later entries may come
    /// from a deposed leader (hashicorp/raft #695).
    pub(crate) fn broadcast_heartbeat(&mut self) {
        let from = self.config.node;
        let term = self.hard_state.term;
        let commit = self.commit;
        let now_us = self.lease_promises.clock_us;
        let promise_us = self.promise_us();
        let steady_ms = self.steady_ms().unwrap_or(0);
        let leader = self.role.expect_leader_mut();
        leader.heartbeat_elapsed_ticks = 0;
        leader.round = leader.round.checked_add(1).expect("rounds do not overflow");
        let sent_ms = leader.elapsed_ms(now_us);
        leader.clocks.timed_round.get_or_insert((leader.round, sent_ms));
        if let Some(now_us) = now_us.filter(|_| promise_us > 0) {
            leader.lease.on_round(leader.round, now_us, promise_us);
        }
        let is_transferring = leader.transfer.is_some_and(|transfer| transfer.has_started);
        let requests_lease = self.config.lease.is_some() && !is_transferring;
        for (to, peer) in &leader.peers {
            // Send the id of the peer's last acknowledged entry, so that the peer can check that it
            // still holds that entry. If the entry is compacted here, its id is unknown: then the
            // heartbeat carries a zero id and commit index 0.
            let last_acked = self.log.id_at(peer.matched).unwrap_or(EntryId::ZERO);
            let capped = commit.min(last_acked.index);
            let round = leader.round;
            let mac = peer.mac;
            let rollback = peer.rollback;
            let message = Message::Heartbeat {
                commit: capped,
                round,
                requests_lease,
                last_acked,
                mac,
                rollback,
                steady_ms,
            };
            self.out.messages.push(Envelope { from, to: *to, term, message });
        }
        self.advance_transfer();
    }

    /// Records that a peer has responded in this term. Returns its progress, if this node is the
    /// leader and knows the peer.
    fn on_peer_contact(&mut self, from: NodeId) -> Option<&mut Progress> {
        let progress = self.role.peer_mut(from)?;
        progress.silent_ticks = 0;
        Some(progress)
    }

    /// Handles a peer's acknowledgement that its log is durable and matches up to `matched`.
    pub(crate) fn on_append_response(&mut self, from: NodeId, matched: Index) {
        let last = self.log.last.index;
        let commit = self.commit;
        let Some(progress) = self.on_peer_contact(from) else { return };
        assert!(matched <= last, "a peer acknowledges only entries that it was sent");
        if progress.on_acknowledged(matched) {
            // An acknowledgement of entries that are already committed cannot advance the commit
            // index.
            if matched > commit {
                self.advance_commit();
            }
            self.advance_transfer();
        }
    }

    /// Handles a failed consistency check by probing further back. The peer's hint lets the leader
    /// skip a whole term per round trip instead of one entry (thesis 3.5).
    pub(crate) fn on_append_rejected(&mut self, from: NodeId, prev: Index, hint: EntryId) {
        let found = self.log.find_conflict_by_term(hint);
        // If the peer's conflict hint lies before the start of the leader's log, the peer needs
        // compacted entries. In that case, lower the peer's next index directly to a compacted
        // entry. The leader then offers its snapshot without another probe.
        let is_compacted = found.index > hint.index || found.term > hint.term;
        let agreed = if is_compacted { hint.index.min(found.index.prev()) } else { found.index };
        if let Some(progress) = self.on_peer_contact(from) {
            progress.on_rejected(prev, agreed);
        }
    }

    /// Handles a heartbeat response: records the peer's clock and lease promise, probes for lost
    /// appends, and releases confirmed reads.
    pub(crate) fn on_heartbeat_response(
        &mut self,
        from: NodeId,
        round: u64,
        wall_ms: u64,
        promise_us: u64,
    ) {
        self.record_peer_clock(from, round, wall_ms);
        let RoleState::Leader(leader) = &self.role else { return };
        let newest_round = leader.round;
        assert!(round <= newest_round, "a peer acknowledges only rounds that were sent");
        let Some(progress) = self.on_peer_contact(from) else { return };
        if progress.on_round_acked(round) {
            // The peer acknowledged a heartbeat, but not an earlier append: the append was lost, or
            // the peer's disk is slow. Find out with an empty append. The peer rejects it if
            // entries are missing, and otherwise acknowledges it once they are durable.
            progress.sent_round = newest_round;
            let before = progress.next.prev();
            let prev =
                self.log.id_at(before).expect("entries that were sent to a peer are in the log");
            self.send(
                from,
                Message::AppendRequest { prev, entries: Vec::new(), commit: self.commit },
            );
        }
        self.on_lease_promise(from, round, promise_us);
        self.serve_reads();
        self.advance_transfer();
    }

    /// Handles a report that messages to `peer` were dropped unsent: replication restarts after the
    /// peer's match index. The first probe waits until the peer responds to a heartbeat. Otherwise,
    /// with an unreachable peer, each dropped probe would trigger another one.
    pub(crate) fn on_dropped(&mut self, peer: NodeId) {
        if let Some(progress) = self.role.peer_mut(peer) {
            progress.next = progress.matched.next();
            progress.state = ProgressState::Probe { probe_sent: true, empty: true };
        }
    }

    /// The commit rule (thesis 3.6.2): commits the last entry that a quorum has persisted, if it
    /// belongs to the current term. The leader's own copy counts only once it is durable.
    ///
    /// Counting replicas is not enough for an entry of an earlier term, which a later leader can
    /// still overwrite (thesis figure 3.7). Such entries are committed indirectly, by a later entry
    /// of the current term.
    pub(crate) fn advance_commit(&mut self) {
        let persisted = self.log.persisted();
        let quorum_index = self.quorum_reached(
            self.role.expect_leader(),
            &self.membership(),
            persisted,
            Progress::matched_for_quorum,
        );
        assert!(quorum_index <= self.log.last.index, "no quorum is ahead of the leader");
        let is_own = self.log.term_at(quorum_index) == Some(self.hard_state.term);
        if quorum_index > self.commit && is_own {
            self.commit_to(quorum_index);
            self.update_disk_lag();
            self.role.expect_leader_mut().health.uncommitted_ticks = 0;
        }
    }

    /// Sends each peer the entries that it lacks, up to the limit for unacknowledged appends.
    /// Entries are batched into as few messages as possible.
    pub(crate) fn send_appends(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        let last = self.log.last.index;
        let max_bytes = self.config.max_append_bytes;
        let round = leader.round;
        let peers: Vec<NodeId> = leader.peers.keys().copied().collect();
        for to in peers {
            // Terminates because each append uses up in-flight capacity, and a probe or snapshot
            // offer is sent only once.
            while let Some(progress) =
                self.role.peer_mut(to).filter(|progress| progress.can_send(&self.config))
            {
                let next = progress.next;
                if next <= self.log.base.index {
                    progress.become_snapshot();
                }
                let entries = self.log.entries(next, last, max_bytes);
                match (&progress.state, entries) {
                    (ProgressState::Snapshot { .. }, _) => {
                        progress.state = ProgressState::Snapshot { offered: true };
                        progress.sent_round = round;
                        if let Some(last) = self.snapshot_to_offer() {
                            self.send(
                                to,
                                Message::SnapshotOffer { last, base: self.log.base.index },
                            );
                        } else {
                            // If this node's storage is damaged, there may never be a snapshot. So
                            // ask whether the peer still needs one: it may have its state back.
                            let prev = self.log.base;
                            let entries = Vec::new();
                            let commit = self.commit;
                            self.send(to, Message::AppendRequest { prev, entries, commit });
                        }
                    }
                    // If the entries are no longer in memory, the leader sends an empty probe. It
                    // reads entries from disk only after it has found where the peer's log matches
                    // its own.
                    (ProgressState::Probe { empty: true, .. }, _) => {
                        self.send_entries(to, Vec::new())
                    }
                    (ProgressState::Probe { .. }, entries) => {
                        self.send_entries(to, entries.unwrap_or_default())
                    }
                    (ProgressState::Replicate { .. }, _) if next > last => break,
                    (ProgressState::Replicate { .. }, Some(entries)) => {
                        self.send_entries(to, entries)
                    }
                    (ProgressState::Replicate { .. }, None) => {
                        if progress.fetching.is_none() {
                            progress.fetching = Some(next);
                            self.fetch(to, FetchKind::Append, next, last);
                        }
                        break;
                    }
                }
            }
        }
    }

    /// Sends `entries`, which must be the next ones for this peer.
    fn send_entries(&mut self, to: NodeId, entries: Vec<Entry>) {
        let leader = self.role.expect_leader_mut();
        let progress = leader.peers.get_mut(&to).expect("the recipient is a peer");
        let before = progress.next.prev();
        let prev = self.log.id_at(before).expect("the entry before the next index is in the log");
        let bytes = entries.iter().map(Entry::window_bytes).sum();
        let last = entries.last().map_or(before, |entry| entry.id.index);
        assert!(last <= self.log.last.index, "only entries of the log are sent");
        progress.on_sent(last, bytes, leader.round);
        self.send(to, Message::AppendRequest { prev, entries, commit: self.commit });
    }

    /// Requests a disk read of entries for `peer` that are no longer in memory, from `from` up to
    /// `through` at most.
    pub(crate) fn fetch(&mut self, peer: NodeId, purpose: FetchKind, from: Index, through: Index) {
        let through = through.min(self.log.window_first().prev());
        let max_bytes = self.config.max_append_bytes;
        self.out.fetches.push(Fetch { peer, purpose, from, through, max_bytes });
    }

    /// Sends `peer` the entries that were read from disk for it, if they are still the next ones
    /// for the peer and still match the log. During the disk read, the peer may have advanced, or
    /// this node may have lost and regained leadership.
    pub(crate) fn on_fetched(&mut self, peer: NodeId, entries: Vec<Entry>) {
        self.health.stalls.log_ticks = 0;
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.peers.get_mut(&peer) else { return };
        let Some(from) = progress.fetching.take() else { return };
        let fits = |(position, entry): (usize, &Entry)| {
            let index = (position as u64).checked_add(from.0).map(Index);
            index == Some(entry.id.index) && self.log.id_at(entry.id.index) == Some(entry.id)
        };
        let wanted =
            from == progress.next && matches!(progress.state, ProgressState::Replicate { .. });
        let wanted = !entries.is_empty() && wanted;
        if wanted && entries.iter().enumerate().all(fits) && progress.can_send(&self.config) {
            self.send_entries(peer, entries);
        }
    }
}
