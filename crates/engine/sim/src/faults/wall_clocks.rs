//! Wall clocks that jump: one alone, or all together as with a bad time server.

use std::collections::BTreeMap;

use quorate_raft::types::NodeId;
use quorate_replica::admin::AdminRequest;

use crate::node::{SimNode, WALL_START_MS};
use crate::rng::Rng;
use crate::world::env::Env;

/// The maximum sizes of a jump: an hour, a little more than a day, or a year.
const JUMPS_MS: [u64; 3] = [HOUR_MS, 26 * HOUR_MS, 365 * 24 * HOUR_MS];
const HOUR_MS: u64 = 3_600_000;

/// Sets the wall clock of `node` or of all nodes, or has an operator confirm the time that `node`
/// shows. Returns false if nothing happened.
pub(super) fn jump(
    env: &mut Env,
    members: &mut BTreeMap<NodeId, SimNode>,
    node: NodeId,
    rng: &mut Rng,
) -> bool {
    let Some(member) = members.get_mut(&node) else { return false };
    let reach_ms = *rng.pick(&JUMPS_MS).expect("there are jumps of several sizes");
    let offset_ms = WALL_START_MS - reach_ms + rng.below(2 * reach_ms);
    match rng.below(10) {
        0 | 1 => members.values_mut().for_each(|member| member.set_wall(offset_ms)),
        2 => members.values_mut().for_each(|member| member.set_wall(WALL_START_MS)),
        3 | 4 => {
            let time_ms = member.wall_ms(env.now_us);
            env.checks.leaps.on_confirmation(time_ms);
            return member.on_cluster(env, AdminRequest::ConfirmTime { time_ms });
        }
        _ => member.set_wall(offset_ms),
    }
    true
}
