//! False hints that the leader's process has died, as when a proxy in front of it restarts.

use std::collections::BTreeMap;

use quorate_raft::types::NodeId;

use super::Faults;
use crate::node::clock::TICK_US;
use crate::node::{Member, Store};
use crate::world::env::Scene;
use crate::world::event::Event;

impl Faults {
    /// Tells random followers that `leader` refuses connections. In a calm run they are a minority and
    /// all others follow the leader, so `check::calm` demands that the leader stays.
    pub(super) fn refuse_falsely(
        &mut self,
        scene: &mut Scene,
        members: &mut BTreeMap<NodeId, Member>,
        leader: NodeId,
    ) -> bool {
        let mut followers: Vec<NodeId> = members.keys().copied().filter(|node| *node != leader).collect();
        followers.retain(|_| self.rng.chance(700));
        if scene.profile.calm {
            let follows =
                |member: &Member| member.status().is_some_and(|status| status.leader == Some(leader));
            let timeout_us = scene.profile.limits.election_timeout_ticks * TICK_US;
            if !members.values().all(follows) || !scene.checks.calm.may_mislead(scene.now_us, timeout_us) {
                return false;
            }
            followers.truncate(members.len() / 2);
        }
        let is_sound =
            scene.doubles.is_empty() && members.values().all(|member| member.store() == Store::Sound);
        for node in &followers {
            let member = members.get_mut(node).expect("followers are members");
            member.on_connection_refused(scene, leader);
            if let Some((from, _)) = member.shown().filter(|_| is_sound && self.rng.chance(500)) {
                scene.after(self.rng.below(MAX_RECONNECT_US), Event::Handshake { from, to: leader });
            }
        }
        !followers.is_empty()
    }
}

/// The longest time until the leader accepts a connection again, in microseconds.
const MAX_RECONNECT_US: u64 = 10_000;
