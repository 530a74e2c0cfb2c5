//! Wipes disks at any moment: during the bootstrap, before a member has ever run, and while another
//! member rejoins.
//!
//! In most runs a majority keeps its disks, and the cluster must recover. In reckless runs any disk
//! may be wiped, also during membership changes. Then the cluster may stop permanently, but all
//! safety rules still hold. In particular, a cluster that has grown may lose all its initial
//! members simultaneously, and they must not form another one.

use std::collections::BTreeMap;

use quorate_raft::types::NodeId;

use super::class::{CLASSES, Class};
use super::may_damage;
use crate::node::{DiskState, SimNode};
use crate::rng::Rng;
use crate::runner::profile::{Profile, SECOND_US};
use crate::world::env::Env;
use crate::world::event::Event;

/// How a run treats bootstraps and wipes.
#[derive(Debug)]
pub(crate) struct Wipes {
    pub(crate) rng: Rng,
    /// Whether nodes start late, probes straggle, and faults are injected between the steps of a
    /// bootstrap.
    pub(crate) disturbs_bootstrap: bool,
    may_lose_quorum: bool,
    /// How many more faults may be injected during bootstraps.
    faults_left: u64,
    /// Whether a wipe may have left the cluster without a quorum.
    pub(crate) may_stall: bool,
}

impl Wipes {
    pub(crate) fn draw(seed: u64, profile: &Profile) -> Wipes {
        let mut rng = Rng::stream(seed, "wipes");
        let mut weights = CLASSES.iter().zip(&profile.faults.weights);
        let is_on = weights.any(|(class, weight)| *class == Class::Wipe && *weight > 0);
        let disturbs_bootstrap = is_on && rng.chance(600);
        let may_lose_quorum = is_on && rng.chance(200);
        Wipes {
            faults_left: rng.between(1, 12),
            rng,
            disturbs_bootstrap,
            may_lose_quorum,
            may_stall: false,
        }
    }

    /// The delay of a node's first start, in microseconds.
    pub(crate) fn first_start_us(&mut self) -> u64 {
        if self.disturbs_bootstrap && self.rng.chance(300) { self.rng.below(SECOND_US) } else { 0 }
    }
}

/// Wipes the disk of `node`, or in a cluster that has grown perhaps those of all initial members.
/// The nodes restart after up to `down_us`. Returns false if the run does not allow that now.
pub(super) fn wipe(
    env: &mut Env,
    members: &mut BTreeMap<NodeId, SimNode>,
    node: NodeId,
    down_us: u64,
) -> bool {
    let is_whole = |member: &SimNode| {
        matches!(member.disk_state(), DiskState::Healthy | DiskState::Wiped) && !member.is_retired()
    };
    // A repair may need the copies on any other disk.
    if !is_whole(&members[&node])
        || members.values().any(|member| member.disk_state() == DiskState::Repairing)
    {
        return false;
    }
    let others_are_sound = members
        .values()
        .all(|member| member.node() == node || member.disk_state() == DiskState::Healthy);
    let is_survivable = !env.members_change
        && (may_damage(members, node) || members.len() == 2 && others_are_sound);
    if !is_survivable {
        if !env.wipes.may_lose_quorum || !members.values().all(is_whole) {
            return false;
        }
        env.wipes.may_stall = true;
    }
    // After a membership change no wipe is survivable, so only reckless runs get here with one.
    let has_grown = env.nodes.len() > env.voters.len();
    if has_grown && env.wipes.rng.chance(500) {
        env.count("all initial members of a grown cluster wiped");
        for node in env.voters.clone() {
            wipe_and_restart(env, members, node, down_us);
        }
    } else {
        wipe_and_restart(env, members, node, down_us);
    }
    true
}

fn wipe_and_restart(
    env: &mut Env,
    members: &mut BTreeMap<NodeId, SimNode>,
    node: NodeId,
    down_us: u64,
) {
    let member = members.get_mut(&node).expect("the node exists");
    let rng = Rng::new(env.wipes.rng.next_u64());
    let down_us = env.wipes.rng.below(down_us);
    member.wipe(env, rng);
    env.after(down_us, Event::Restart(node));
}

/// Perhaps crashes or wipes a random initial member. Called after each step of a bootstrap.
pub(crate) fn disturb_bootstrap(env: &mut Env, members: &mut BTreeMap<NodeId, SimNode>) {
    if !env.is_faulty()
        || !env.wipes.disturbs_bootstrap
        || env.wipes.faults_left == 0
        || !env.wipes.rng.chance(30)
    {
        return;
    }
    let Wipes { rng, faults_left, .. } = &mut env.wipes;
    *faults_left -= 1;
    // Prefer the coordinator, whose loss is the hardest case.
    let node = if rng.chance(400) {
        env.voters[0]
    } else {
        *rng.pick(&env.voters).expect("a cluster has members")
    };
    let down_us = *rng.pick(&[1_000, 50_000, SECOND_US]).expect("there are durations");
    if rng.chance(600) && wipe(env, members, node, down_us) {
        return env.count("bootstrap: disk wiped");
    }
    env.count("bootstrap: power lost");
    members.get_mut(&node).expect("initial members exist").crash(env, true);
    let down_us = env.wipes.rng.below(down_us);
    env.after(down_us, Event::Restart(node));
}
