//! Ends the faults of a run. Either all nodes are healed, or only a quorum, and each remaining node
//! keeps a permanent fault.

use std::collections::BTreeMap;

use quorate_raft::types::NodeId;

use crate::check::Violation;
use crate::disk::Fault;
use crate::node::{DiskState, SimNode};
use crate::rng::Rng;
use crate::world::env::Env;

/// The kinds of permanent fault that a node can have.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
enum PermanentFault {
    /// The node is down.
    Dead,
    /// The node runs, but can neither send nor receive messages.
    CutOff,
    /// The node can send but not receive messages, so it campaigns again and again.
    Deaf,
    /// The node can receive but not send messages.
    Mute,
    /// The node's process is paused forever.
    Frozen,
    /// The node's disk hangs, while its process keeps running.
    Stuck,
    /// The node's reads hang, so it applies nothing, while it still writes its log.
    StuckReads,
    /// The node's heartbeats arrive, but its entries and forwarded proposals do not.
    SilentBulk,
    /// The node's disk is full.
    Full,
}

const ALL: [PermanentFault; 9] = [
    PermanentFault::Dead,
    PermanentFault::CutOff,
    PermanentFault::Deaf,
    PermanentFault::Mute,
    PermanentFault::Frozen,
    PermanentFault::Stuck,
    PermanentFault::StuckReads,
    PermanentFault::SilentBulk,
    PermanentFault::Full,
];

impl PermanentFault {
    fn name(self) -> &'static str {
        match self {
            PermanentFault::Dead => "left broken: dead",
            PermanentFault::CutOff => "left broken: isolated",
            PermanentFault::Deaf => "left broken: cannot receive",
            PermanentFault::Mute => "left broken: cannot send",
            PermanentFault::Frozen => "left broken: frozen",
            PermanentFault::Stuck => "left broken: disk stuck",
            PermanentFault::StuckReads => "left broken: reads stuck",
            PermanentFault::SilentBulk => "left broken: bulk links silent",
            PermanentFault::Full => "left broken: disk full",
        }
    }
}

/// Ends the fault phase. Returns the nodes that are healthy from now on, which are at least a
/// quorum.
///
/// # Errors
/// When a healed node cannot start from its disk.
pub(crate) fn heal(
    env: &mut Env,
    members: &mut BTreeMap<NodeId, SimNode>,
    mut rng: Rng,
) -> Result<Vec<NodeId>, Violation> {
    env.end_faults();
    super::store_damage::heal(env, members);
    let quorum = env.nodes.len() / 2 + 1;
    let comes_back = |member: &SimNode| {
        matches!(member.disk_state(), DiskState::Healthy | DiskState::Repairing | DiskState::Wiped)
    };
    let mut healed: Vec<NodeId> =
        members.iter().filter(|(_, member)| comes_back(member)).map(|(node, _)| *node).collect();
    assert!(healed.len() >= quorum, "damage leaves a quorum of healthy disks");
    // Heal all nodes after a membership change, because the quorum might need any of them. Also
    // heal all nodes during a repair, because any of them may hold the only copy of a lost entry. A
    // bootstrap needs all initial members, and a wiped node needs a quorum without it. After
    // a full stop, any node may be the only one with the state.
    let repairing = members.values().any(|member| {
        matches!(member.disk_state(), DiskState::Repairing | DiskState::Wiped) || !member.has_run()
    });
    let all = rng.chance(500) || env.members_change || repairing || env.full_stop.is_some();
    while !all && healed.len() > quorum {
        let one = *rng.pick(&healed).expect("some node is healed");
        healed.retain(|node| *node != one);
    }
    let whole = healed.len() == env.nodes.len();
    env.count(if whole { "healed: all" } else { "healed: only a quorum" });
    env.log_world("world", || format!("heals the nodes {healed:?}"));
    for (node, member) in members.iter_mut() {
        if healed.contains(node) {
            member.heal();
            member.start(env)?;
        } else {
            let fault = *rng.pick(&ALL).expect("the list is not empty");
            env.log_node(*node, || format!("stays broken: {fault:?}"));
            env.count(fault.name());
            break_permanently(env, *node, member, fault);
        }
    }
    Ok(healed)
}

fn break_permanently(env: &mut Env, node: NodeId, member: &mut SimNode, fault: PermanentFault) {
    match fault {
        PermanentFault::Dead => member.retire(env),
        PermanentFault::CutOff => isolate(env, node, true, true),
        PermanentFault::Deaf => isolate(env, node, false, true),
        PermanentFault::Mute => isolate(env, node, true, false),
        PermanentFault::Frozen => member.pause(FOREVER_US),
        PermanentFault::Stuck => member.stall_disk(FOREVER_US),
        PermanentFault::StuckReads => member.stall_reads(FOREVER_US),
        PermanentFault::SilentBulk => {
            env.nodes.iter().for_each(|other| env.network.silence_bulk(node, *other));
        }
        PermanentFault::Full => member.disk().set_rate(Fault::Full, 1000),
    }
}

/// Cuts the outgoing links of a node, its incoming links, or both.
pub fn isolate(env: &mut Env, node: NodeId, outward: bool, inward: bool) {
    for other in env.nodes.clone() {
        if other == node {
            continue;
        }
        if outward {
            env.network.cut(node, other);
        }
        if inward {
            env.network.cut(other, node);
        }
    }
}

/// A time after the end of every run, in microseconds.
const FOREVER_US: u64 = u64::MAX / 2;
