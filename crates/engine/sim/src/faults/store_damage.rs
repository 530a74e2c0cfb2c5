//! Damages the stores of any number of nodes, even of all (ADR 10).
//!
//! If no intact store is left, the cluster may stall until an operator puts the damaged files back.
//! It must then recover, which it can only if no node has given up its store meanwhile.

use std::collections::BTreeMap;

use quorate_raft::types::NodeId;

use crate::disk::StoreDamage;
use crate::node::{DiskState, SimNode};
use crate::rng::Rng;
use crate::runner::profile::SECOND_US;
use crate::world::env::Env;
use crate::world::event::Event;

/// Damages the stores of some nodes, all of which are healthy. Returns whether it has hit any.
pub(super) fn inject(
    env: &mut Env,
    members: &mut BTreeMap<NodeId, SimNode>,
    rng: &mut Rng,
) -> bool {
    let mut is_injected = false;
    for member in members.values_mut().filter(|member| member.disk().stores().is_some()) {
        // Only the model can confine damage to one key, which the checks rely on.
        if rng.chance(500) && !member.disk().has_real_stores() {
            let damage = if rng.chance(500) {
                StoreDamage::Cold
            } else {
                *rng.pick(&StoreDamage::ALL).expect("the list is not empty")
            };
            env.log_node(member.node(), || format!("has its store damaged: {damage:?}"));
            member.disk().set_store_damage(Some(damage));
            member.record_damage(DiskState::Repairing);
            is_injected = true;
        } else if rng.chance(400) {
            // A bug looks like damage, and stops the node. Its disk stays healthy, so the node must
            // start with all its data.
            env.count("store: false report of damage");
            member.disk().set_store_marked(true);
            member.crash(env, false);
            // After a long outage, it needs a snapshot from nodes that may be damaged.
            env.after(rng.below(10 * SECOND_US), Event::Restart(member.node()));
        }
    }
    is_injected
}

/// Puts good copies of the damaged files back, and restarts the nodes that wait for a replacement.
pub(super) fn undo(env: &mut Env, members: &mut BTreeMap<NodeId, SimNode>) {
    for member in members.values_mut().filter(|member| member.disk().store_damage().is_some()) {
        env.log_node(member.node(), || "has the damage to its store undone".into());
        member.disk().set_store_damage(None);
        if member.disk().is_store_marked() {
            env.count("store: used again after its damage was undone");
            member.crash(env, false);
            env.after(1, Event::Restart(member.node()));
        }
    }
}

/// Ends the fault phase. Damage to old data stays if all other nodes are healthy: they must then
/// catch up even if the damaged node leads, and cannot send them a snapshot.
pub(super) fn heal(env: &mut Env, members: &mut BTreeMap<NodeId, SimNode>) {
    let mut impaired = members.values().filter(|member| member.disk_state() != DiskState::Healthy);
    let is_cold = |member: &SimNode| member.disk().store_damage() == Some(StoreDamage::Cold);
    if impaired.next().is_some_and(is_cold) && impaired.next().is_none() {
        env.count("store: damage left after the faults");
    } else {
        undo(env, members);
    }
}
