//! What operators and the runtime's background threads ask of nodes whose state is on disk (ADR 9).
//! These are no faults, but they accompany faults, so that the two meet.

use std::collections::BTreeMap;

use quorate_raft::types::{Index, NodeId};
use quorate_replica::input::Input;
use quorate_replica::request::Maintenance;

use super::FaultInjector;
use crate::node::SimNode;
use crate::rng::Rng;
use crate::world::env::Env;
use crate::world::event::{Event, Work};

impl FaultInjector {
    /// Sometimes proposes a maintenance entry, scrubs a log, or changes how much of it a node keeps.
    pub(super) fn maintain(&mut self, env: &mut Env, members: &mut BTreeMap<NodeId, SimNode>) {
        let mut rng = Rng::stream(self.seed, &format!("maintenance {}", self.number));
        let node = *rng.pick(&env.nodes).expect("a cluster has nodes");
        if rng.chance(400) {
            let maintenance = *rng.pick(&Maintenance::ALL).expect("the list is not empty");
            let request = Box::new(self.probes.next_maintenance(maintenance.command()));
            env.after(rng.below(env.profile.faults.pause_us + 1), Event::Request { node, request });
        }
        let Some(member) = members.get_mut(&node) else { return };
        if !rng.chance(200) {
            let work = Work::Scrub { has_read_error: rng.chance(200) };
            return member.schedule(env, rng.below(env.profile.faults.pause_us + 1), work);
        }
        let input = if rng.chance(500) {
            Input::SpaceLow(rng.chance(500))
        } else {
            let applied = env.checks.applied(node).0;
            Input::RetainLog(rng.chance(500).then(|| Index(applied.saturating_sub(rng.below(50)))))
        };
        member.on_input(env, input);
    }
}
