//! Fitness: how suitable a node is as the leader. Fitness depends on the node's priority, on its disk speed, and on whether it recently failed as the
//! leader. A node reports its fitness in each heartbeat response. A less fit node waits longer before it starts an election.
//!
//! Safety does not depend on fitness. To keep the cluster available, an unfit node avoids elections only for a limited time: it may be the only node
//! that can win (thesis 3.6.1).

use crate::message::Standing;
use crate::raft::Raft;
use crate::role::RoleState;
use crate::state::Fitness;

impl Raft {
    /// Advances the timers in `self.fitness` by `elapsed` ticks.
    pub(crate) fn on_fitness_tick(&mut self, elapsed: u64) {
        let (timeout, busy) = (self.config.election_timeout_ticks, self.log.writes_under_way() > 0);
        let slow_ticks = self.config.slow_disk_ticks();
        let Fitness { disk, rest, handover, passed: _ } = &mut self.fitness;
        disk.on_tick(elapsed, busy, timeout);
        handover.on_tick(elapsed);
        // A leader that steps down because of a slow disk avoids the leadership for a while. The timer for this period (`rest`) is paused while the
        // disk is still slow.
        if !rest.lasts() || disk.write_ticks(busy) < slow_ticks {
            rest.on_tick(elapsed);
        }
    }

    /// Starts the backoff in which this node avoids the leadership, after it proved unfit to lead.
    pub(crate) fn begin_rest(&mut self) {
        self.fitness.rest.begin(self.config.election_timeout_ticks);
    }

    /// Builds the report that this node sends in each heartbeat response: its priority, its disk latency, and flags that show whether it could take
    /// over as leader.
    pub(crate) fn standing(&self) -> Standing {
        let disk_ticks = self.own_disk_ticks();
        Standing {
            priority: self.config.priority,
            disk_ticks: u32::try_from(disk_ticks).unwrap_or(u32::MAX),
            rests: self.fitness.rest.lasts(),
            // The `full` flag tells the leader that this node cannot help to commit new entries. So the flag is also set while the node recovers from
            // a data loss.
            full: self.takes_nothing() || !self.log.damage.is_none() || self.is_behind(),
            may_vote: !self.holds_votes_after_start() && self.may_stand(),
        }
    }

    /// How many ticks a write of this node's disk takes.
    pub(crate) fn own_disk_ticks(&self) -> u64 {
        self.fitness.disk.write_ticks(self.log.writes_under_way() > 0)
    }

    /// Whether this node starts no election at this election timeout, so that a node that would be a better leader can go first. The node holds back
    /// only a few times, because it may be the only node that can win.
    pub(crate) fn lets_others_stand(&mut self) -> bool {
        let alone = self.membership().voters.len() == 1;
        let unfit = self.fitness.rest.lasts() || self.config.priority == 0;
        let stands_already = matches!(self.role, RoleState::Candidate(_));
        if alone || !unfit || stands_already || self.fitness.passed >= MAX_PASSED_TIMEOUTS {
            return false;
        }
        self.fitness.passed += 1;
        true
    }
}

/// How many election timeouts an unfit node waits before it starts an election anyway. A node is unfit if it has priority 0 or recently failed as the leader.
const MAX_PASSED_TIMEOUTS: u64 = 2;
