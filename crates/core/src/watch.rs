//! A leader that a quorum answers may still serve badly. This file decides when such a leader gives up the leadership (thesis 3.10 for how,
//! 6.2 for why heartbeats alone must not keep a leader in office):
//!
//! - *The leader's disk is slower than the disks of a quorum.* The followers commit entries that the leader has yet to write, so clients wait
//!   only for the leader's disk. If all disks are equally slow, the leader stays.
//! - *The leader's disk does not answer*, and the followers are a quorum without the leader.
//! - *Nothing is committed because entries do not arrive although heartbeats do*, for example on a path that loses large messages. Another
//!   leader may have better paths. A single follower without progress is no reason while a quorum commits.
//! - *Another voter has a higher priority*, is healthy and up to date.
//!
//! A leader that gave up as unfit backs off, so that it does not take the leadership back at once ([`crate::fitness`]). A short burst must
//! not depose a healthy leader, so each reason must last for several election timeouts.

use crate::config::PRIORITY_MAX;
use crate::message::Standing;
use crate::planted::{self, Bug};
use crate::progress::Progress;
use crate::raft::Raft;
use crate::ready::Fact;
use crate::role::Transfer;
use crate::types::NodeId;

impl Raft {
    /// Updates the measurement of how long the leader's disk lags behind the commit index.
    pub(crate) fn watch_disk(&mut self) {
        let (persisted, commit, bound) = (self.log.persisted(), self.commit, self.config.slow_disk_ticks());
        self.role.lead_mut().watch.on_moved(persisted, commit, bound);
    }

    /// Checks at each tick whether another node would lead better, and then starts a transfer or steps down. `disk_stands` means that this
    /// node's disk hangs, and that the other nodes have a quorum without this node.
    pub(crate) fn on_watch_tick(&mut self, elapsed: u64, disk_stands: bool) {
        let timeout = self.config.election_timeout_ticks;
        let (last, commit) = (self.log.last.index, self.commit);
        self.role.lead_mut().watch.on_tick(elapsed, self.config.slow_disk_ticks());
        self.watch_disk();
        let leader = self.role.lead_mut();
        let count = |ticks: u64, waits: bool| if waits { ticks.saturating_add(elapsed) } else { 0 };
        leader.watch.uncommitted_ticks = count(leader.watch.uncommitted_ticks, last > commit);
        for peer in leader.peers.values_mut() {
            peer.stalled_ticks = count(peer.stalled_ticks, peer.matched < last);
        }
        let slow = leader.watch.behind_ticks >= timeout.saturating_mul(BEHIND_TIMEOUTS);
        let hands_over = leader.transfer.is_some();
        if planted::is(Bug::UnfitLeaderStays) {
            return;
        }
        if disk_stands || self.loses_entries() {
            let reason = if disk_stands { DISK_STANDS } else { ENTRIES_LOST };
            self.begin_rest();
            self.role.lead_mut().watch.giving_way = Some(reason);
            self.become_follower(None, reason);
        } else if hands_over {
            // A leadership transfer is already under way, so do not start another.
        } else if slow && let Some(to) = self.node_with_faster_disk() {
            self.begin_rest();
            self.give_way(to, DISK_SLOW);
        } else if let Some(to) = self.node_of_higher_priority() {
            self.fitness.handover.begin(timeout);
            self.give_way(to, LOWER_PRIORITY);
        }
    }

    /// Whether commits have stalled for a long time because the network loses this leader's appends. A follower is assumed to miss appends if it
    /// answers heartbeats and can write, but has long acknowledged no new entry. True only if the next entry would have a quorum with those
    /// followers.
    ///
    /// Always false while the leader still commits, because a follower that was offline also seems to miss appends for a moment.
    fn loses_entries(&self) -> bool {
        let timeout = self.config.election_timeout_ticks;
        let lost_ticks = timeout.saturating_mul(LOST_TIMEOUTS);
        let (leader, commit) = (self.role.lead(), self.commit);
        let commits = leader.watch.uncommitted_ticks < lost_ticks && !planted::is(Bug::AbsenceAccusesLeader);
        if self.log.last.index <= commit || commits {
            return false;
        }
        let gets_nothing = |peer: &Progress| {
            let could_write = |standing: Standing| !standing.full && u64::from(standing.disk_ticks) < timeout;
            peer.silent_ticks < timeout
                && peer.stalled_ticks >= lost_ticks
                && !peer.wants_snapshot()
                && peer.standing.is_some_and(could_write)
        };
        let would_hold = |peer: &Progress| peer.matched > commit || gets_nothing(peer);
        leader.peers.values().any(gets_nothing) && self.quorum_reached(&self.membership(), true, would_hold)
    }

    /// A voter that holds all committed entries and whose disk is at least twice as fast as this node's.
    fn node_with_faster_disk(&self) -> Option<NodeId> {
        let own_ticks = self.own_disk_ticks();
        self.fittest(|_, standing| 2 * u64::from(standing.disk_ticks) <= own_ticks && standing.priority > 0)
    }

    /// A healthy voter of higher priority to hand over to, if the leadership and the membership are stable.
    fn node_of_higher_priority(&self) -> Option<NodeId> {
        let leader = self.role.lead();
        let own = self.config.priority;
        // A leader of priority 0 hands over as soon as it can, any other leader only after `STABLE_TIMEOUTS` election timeouts.
        let stable_ticks = self.config.election_timeout_ticks.saturating_mul(STABLE_TIMEOUTS);
        let is_stable = own == 0 || leader.watch.led_ticks >= stable_ticks;
        let membership = self.newest_membership();
        let changes = membership.is_none_or(|(index, members)| index > self.commit || members.is_joint());
        if own == PRIORITY_MAX || self.fitness.handover.lasts() || !is_stable || changes {
            return None;
        }
        let slow_ticks = self.config.slow_disk_ticks().max(2 * self.own_disk_ticks());
        self.fittest(|peer, standing| {
            standing.priority > own
                && u64::from(standing.disk_ticks) <= slow_ticks
                && peer.silent_ticks <= self.config.heartbeat_ticks.saturating_mul(2)
        })
    }

    /// Chooses the best successor among the other voters that satisfy `suits`. A successor must have answered recently, hold all committed entries,
    /// and be able to take over now. Nodes that recently stepped down as unfit are excluded.
    fn fittest(&self, suits: impl Fn(&Progress, Standing) -> bool) -> Option<NodeId> {
        let leader = self.role.lead();
        if self.commit < leader.term_first {
            // Until its no-op is committed, this leader cannot tell which peers hold all committed entries.
            return None;
        }
        let (membership, timeout) = (self.membership(), self.config.election_timeout_ticks);
        let fit = leader.peers.iter().filter_map(|(node, peer)| {
            let standing = peer.standing.filter(|standing| !standing.rests && !standing.full)?;
            let is_fit = membership.voters.contains(node)
                && peer.silent_ticks < timeout
                && peer.matched >= self.commit
                && suits(peer, standing)
                && self.can_take_over(*node);
            is_fit.then_some((node, peer, standing))
        });
        let rank = |(node, peer, standing): &(&NodeId, &Progress, Standing)| {
            (standing.priority, peer.matched, std::cmp::Reverse(**node))
        };
        fit.max_by_key(rank).map(|(node, _, _)| *node)
    }

    /// Starts a leadership transfer to the node `to`, on the leader's own decision.
    pub(crate) fn give_way(&mut self, to: NodeId, reason: &'static str) {
        let leader = self.role.lead_mut();
        leader.watch.giving_way = Some(reason);
        leader.watch.behind_ticks = 0;
        self.out.facts.push(Fact::GivesWay { to, reason });
        self.prepare_transfer(Transfer::new(None, to, true));
    }
}

/// The leader hands over to a node with a faster disk once its own disk has lagged for this many election timeouts in total.
const BEHIND_TIMEOUTS: u64 = 2;
/// The leader steps down if nothing was committed for this many election timeouts although followers answer heartbeats.
const LOST_TIMEOUTS: u64 = 4;
/// A leader leads for this many election timeouts before it looks for a voter of higher priority.
const STABLE_TIMEOUTS: u64 = 4;

/// Reasons for giving up the leadership, as texts.
const DISK_SLOW: &str = "the own disk is slower than the others'";
const DISK_STANDS: &str = "the own disk has not answered for four election timeouts";
const ENTRIES_LOST: &str = "entries do not arrive although heartbeats do";
const LOWER_PRIORITY: &str = "a node of higher priority is fit to lead";
