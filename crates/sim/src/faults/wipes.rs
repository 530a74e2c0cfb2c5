//! Wipes disks at any moment: during the bootstrap, before a member has ever run, and while another member rejoins.
//!
//! In most runs a majority keeps its disks, and the cluster must recover. In reckless runs any disk may be wiped, also during membership changes.
//! Then the cluster may stop for good, but all safety rules still hold.

use std::collections::BTreeMap;

use quorate_raft::types::NodeId;

use super::class::{CLASSES, Class};
use super::may_damage;
use crate::node::{Member, Store};
use crate::rng::Rng;
use crate::runner::profile::{Profile, SECOND_US};
use crate::world::env::Scene;
use crate::world::event::Event;

/// How a run treats bootstraps and wipes.
#[derive(Debug)]
pub(crate) struct Wipes {
    pub(crate) rng: Rng,
    /// Whether nodes start late, probes straggle, and faults strike between the steps of a bootstrap.
    pub(crate) is_rough: bool,
    is_reckless: bool,
    /// How many more faults may strike during bootstraps.
    faults_left: u64,
    /// Whether a wipe may have left the cluster without a quorum.
    pub(crate) may_stall: bool,
}

impl Wipes {
    pub(crate) fn draw(seed: u64, profile: &Profile) -> Wipes {
        let mut rng = Rng::stream(seed, "wipes");
        let mut weights = CLASSES.iter().zip(&profile.faults.weights);
        let is_on = weights.any(|(class, weight)| *class == Class::Wipe && *weight > 0);
        let (is_rough, is_reckless) = (is_on && rng.chance(600), is_on && rng.chance(200));
        Wipes { faults_left: rng.between(1, 12), rng, is_rough, is_reckless, may_stall: false }
    }

    /// The delay of a node's first start, in microseconds.
    pub(crate) fn first_start_us(&mut self) -> u64 {
        if self.is_rough && self.rng.chance(300) { self.rng.below(SECOND_US) } else { 0 }
    }
}

/// Wipes the disk of `node` and restarts it after up to `down_us`. Returns false if the run does not allow that now.
pub(super) fn wipe(
    scene: &mut Scene,
    members: &mut BTreeMap<NodeId, Member>,
    node: NodeId,
    down_us: u64,
) -> bool {
    let is_whole =
        |member: &Member| matches!(member.store(), Store::Sound | Store::Wiped) && !member.is_retired();
    // A repair may need the copies on any other disk.
    if !is_whole(&members[&node]) || members.values().any(|member| member.store() == Store::Repairing) {
        return false;
    }
    let others_are_sound =
        members.values().all(|member| member.node() == node || member.store() == Store::Sound);
    let is_survivable =
        !scene.members_change && (may_damage(members, node) || members.len() == 2 && others_are_sound);
    if !is_survivable {
        if !scene.wipes.is_reckless || !members.values().all(is_whole) {
            return false;
        }
        scene.wipes.may_stall = true;
    }
    let member = members.get_mut(&node).expect("a fault strikes nodes that exist");
    let (rng, down_us) = (Rng::new(scene.wipes.rng.next_u64()), scene.wipes.rng.below(down_us));
    member.wipe(scene, rng);
    scene.after(down_us, Event::Restart(node));
    true
}

/// Perhaps crashes or wipes a random initial member. Called after each step of a bootstrap.
pub(crate) fn disturb_bootstrap(scene: &mut Scene, members: &mut BTreeMap<NodeId, Member>) {
    if !scene.is_faulty()
        || !scene.wipes.is_rough
        || scene.wipes.faults_left == 0
        || !scene.wipes.rng.chance(30)
    {
        return;
    }
    let Wipes { rng, faults_left, .. } = &mut scene.wipes;
    *faults_left -= 1;
    // The coordinator is the most delicate victim.
    let node = if rng.chance(400) {
        scene.voters[0]
    } else {
        *rng.pick(&scene.voters).expect("a cluster has members")
    };
    let down_us = *rng.pick(&[1_000, 50_000, SECOND_US]).expect("there are durations");
    if rng.chance(600) && wipe(scene, members, node, down_us) {
        return scene.count("bootstrap: disk wiped");
    }
    scene.count("bootstrap: power lost");
    members.get_mut(&node).expect("initial members exist").crash(scene, true);
    let down_us = scene.wipes.rng.below(down_us);
    scene.after(down_us, Event::Restart(node));
}
