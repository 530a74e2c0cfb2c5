//! Ends the faults of a run. Either all nodes are healed, or only a quorum, and each remaining node keeps a permanent fault.

use std::collections::BTreeMap;

use quorate_raft::types::NodeId;

use crate::check::Violation;
use crate::disk::Fault;
use crate::node::{Member, Store};
use crate::rng::Rng;
use crate::world::env::Scene;

/// The kinds of permanent fault that a node can have.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
enum Broken {
    /// The node is down.
    Dead,
    /// The node runs, but can neither send nor receive messages.
    CutOff,
    /// The node can send but not receive messages, so it stands for election again and again.
    Deaf,
    /// The node can receive but not send messages.
    Mute,
    /// The node's process is paused for ever.
    Frozen,
    /// The node's disk hangs, while its process keeps running.
    Stuck,
    /// The node's disk is full.
    Full,
}

const ALL: [Broken; 7] =
    [Broken::Dead, Broken::CutOff, Broken::Deaf, Broken::Mute, Broken::Frozen, Broken::Stuck, Broken::Full];

impl Broken {
    fn name(self) -> &'static str {
        match self {
            Broken::Dead => "left broken: dead",
            Broken::CutOff => "left broken: cut off",
            Broken::Deaf => "left broken: hears nothing",
            Broken::Mute => "left broken: is not heard",
            Broken::Frozen => "left broken: frozen",
            Broken::Stuck => "left broken: disk stuck",
            Broken::Full => "left broken: disk full",
        }
    }
}

/// Ends the fault phase. Returns the nodes that are healthy from now on, which are at least a quorum.
///
/// # Errors
/// When a healed node cannot start from its disk.
pub(crate) fn heal(
    scene: &mut Scene,
    members: &mut BTreeMap<NodeId, Member>,
    mut rng: Rng,
) -> Result<Vec<NodeId>, Violation> {
    scene.end_faults();
    let quorum = scene.nodes.len() / 2 + 1;
    let comes_back =
        |member: &Member| matches!(member.store(), Store::Sound | Store::Repairing | Store::Wiped);
    let mut core: Vec<NodeId> =
        members.iter().filter(|(_, member)| comes_back(member)).map(|(node, _)| *node).collect();
    assert!(core.len() >= quorum, "damage leaves a quorum of sound disks");
    // Heal all nodes after a membership change, because the quorum might need any of them. Also heal all nodes during a repair,
    // because any of them may hold the only copy of a lost entry.
    // A bootstrap needs all initial members, and a wiped node needs a quorum without it.
    let repairing = members
        .values()
        .any(|member| matches!(member.store(), Store::Repairing | Store::Wiped) || !member.has_run());
    let all = rng.chance(500) || scene.members_change || repairing;
    while !all && core.len() > quorum {
        let one = *rng.pick(&core).expect("a core has members");
        core.retain(|node| *node != one);
    }
    let whole = core.len() == scene.nodes.len();
    scene.count(if whole { "healed: all" } else { "healed: only a quorum" });
    scene.announce("world", || format!("is healed but for all outside of {core:?}"));
    for (node, member) in members.iter_mut() {
        if core.contains(node) {
            member.heal();
            member.start(scene)?;
        } else {
            let broken = *rng.pick(&ALL).expect("there are ways to be broken");
            scene.mark(*node, || format!("stays broken: {broken:?}"));
            scene.count(broken.name());
            leave(scene, *node, member, broken);
        }
    }
    Ok(core)
}

fn leave(scene: &mut Scene, node: NodeId, member: &mut Member, broken: Broken) {
    match broken {
        Broken::Dead => member.retire(scene),
        Broken::CutOff => isolate(scene, node, true, true),
        Broken::Deaf => isolate(scene, node, false, true),
        Broken::Mute => isolate(scene, node, true, false),
        Broken::Frozen => member.pause(FOR_EVER_US),
        Broken::Stuck => member.stall_disk(FOR_EVER_US),
        Broken::Full => member.disk().set_rate(Fault::Full, 1000),
    }
}

/// Cuts the outgoing links of a node, its incoming links, or both.
pub fn isolate(scene: &mut Scene, node: NodeId, outward: bool, inward: bool) {
    for other in scene.nodes.clone() {
        if other == node {
            continue;
        }
        if outward {
            scene.network.cut(node, other);
        }
        if inward {
            scene.network.cut(other, node);
        }
    }
}

/// A time after the end of every run, in microseconds.
const FOR_EVER_US: u64 = u64::MAX / 2;
