//! A checkpoint that is still running when its node installs a snapshot.
//!
//! This hardly ever happens by chance: a node needs a snapshot because it has applied nothing for a
//! long time, and so it has had no reason for a checkpoint either.

use std::collections::BTreeMap;

use quorate_raft::types::NodeId;

use super::FaultInjector;
use super::heal::isolate;
use crate::node::SimNode;
use crate::runner::profile::SECOND_US;
use crate::world::env::Env;
use crate::world::event::Event;

impl FaultInjector {
    /// Stalls a checkpoint of a follower, and isolates it while the others compact their logs.
    pub(super) fn stall_checkpoint(
        &mut self,
        env: &mut Env,
        members: &mut BTreeMap<NodeId, SimNode>,
        node: NodeId,
    ) -> bool {
        let member = members.get_mut(&node).expect("the node exists");
        let isolated_us = self.rng.between(SECOND_US, 3 * SECOND_US);
        let until_us = env.now_us + isolated_us + MAX_INSTALL_US;
        // With fewer than three nodes, the others would commit nothing meanwhile.
        if env.nodes.len() < 3 || member.leads() || !member.stall_checkpoint(env, until_us) {
            return false;
        }
        isolate(env, node, true, true);
        env.after(isolated_us, Event::Heal);
        true
    }
}

/// How long the checkpoint waits for an install after the isolation, in microseconds.
const MAX_INSTALL_US: u64 = 4 * SECOND_US;
