//! The operator of a [full-stop upgrade](quorate_raft::upgrade), who follows the guide only at times.
//! They also restart single nodes with either release, forget some, and give up on voters that still
//! run. Once the faults end, they do what the nodes ask for.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::types::NodeId;
use quorate_raft::upgrade::Wait;
use quorate_replica::request::CommandEnvelope;

use super::FaultInjector;
use crate::check::full_stop::FullStopCheck;
use crate::node::SimNode;
use crate::rng::Rng;
use crate::runner::profile::SECOND_US;
use crate::world::env::Env;
use crate::world::event::Event;

/// The longest pause between two of the operator's actions, in microseconds.
const MAX_PAUSE_US: u64 = SECOND_US / 2;

/// The state of the upgrade in a run.
#[derive(Debug)]
pub(crate) struct FullStop {
    rng: Rng,
    /// The nodes on which the new release is installed. After the faults, it is on all.
    pub(crate) installed: BTreeSet<NodeId>,
    pub(crate) check: FullStopCheck,
}

impl FullStop {
    pub(crate) fn schedule(env: &mut Env, seed: u64) {
        let mut rng = Rng::stream(seed, "full stop");
        env.after(rng.between(env.profile.faulty_us / 5, env.profile.faulty_us), Event::Operate);
        let check = FullStopCheck::default();
        env.full_stop = Some(FullStop { rng, installed: BTreeSet::new(), check });
    }
}

impl FaultInjector {
    /// Takes the operator's next action.
    pub(crate) fn operate(&mut self, env: &mut Env, members: &mut BTreeMap<NodeId, SimNode>) {
        let full_stop = env.full_stop.as_mut().expect("the run has an upgrade");
        let rng = &mut Rng::new(full_stop.rng.next_u64());
        env.after(rng.between(1_000, MAX_PAUSE_US), Event::Operate);
        let node = *rng.pick(&env.nodes).expect("a cluster has nodes");
        let has_begun = members.values().any(|member| member.baseline().is_some());
        if !env.is_faulty() {
            return self.complete(env, members, rng);
        }
        match rng.below(8) {
            0 if !has_begun => self.quiesce(env, node, true),
            1 | 2 => {
                for member in members.values_mut().filter(|it| it.baseline().is_none()) {
                    if !rng.chance(150) {
                        install(env, member, true, rng);
                    }
                }
            }
            3 => {
                let member = members.get_mut(&node).expect("the node exists");
                install(env, member, has_begun || rng.chance(500), rng);
            }
            4 => self.quiesce(env, node, false),
            _ => consent(env, members.get_mut(&node).expect("the node exists"), |_| true),
        }
    }

    /// Upgrades the remaining nodes, and wipes those whose baseline has lost against another.
    fn complete(&mut self, env: &mut Env, members: &mut BTreeMap<NodeId, SimNode>, rng: &mut Rng) {
        let leader = members.values().find(|it| it.leads() && it.baseline().is_some());
        let confirmed = leader.and_then(SimNode::baseline);
        // A node with a baseline will not report again.
        let is_gone = |it: &&SimNode| it.is_retired() || it.baseline().is_some();
        let gone: BTreeSet<_> = members.values().filter(is_gone).map(SimNode::node).collect();
        for member in members.values_mut().filter(|member| !member.is_retired()) {
            let node = member.node();
            if member.is_running() && member.baseline().is_none() {
                install(env, member, true, rng);
            } else if confirmed.zip(member.baseline()).is_some_and(|(one, other)| one != other) {
                env.count("full stop: node with another baseline wiped");
                member.wipe(env, Rng::new(rng.next_u64()));
                env.after(1, Event::Restart(node));
            } else if member.is_quiesced() {
                self.quiesce(env, node, false);
            }
            consent(env, member, |voter| gone.contains(voter));
        }
    }

    fn quiesce(&mut self, env: &mut Env, node: NodeId, holds: bool) {
        let request = Box::new(self.probes.next_maintenance(CommandEnvelope::quiesce(holds)));
        env.after(1, Event::Request { node, request });
    }
}

/// Restarts `member` with the new or the old release.
fn install(env: &mut Env, member: &mut SimNode, is_new: bool, rng: &mut Rng) {
    let installed = &mut env.full_stop.as_mut().expect("the run has an upgrade").installed;
    if is_new {
        installed.insert(member.node());
    } else if installed.remove(&member.node()) {
        env.count("full stop: old release started again");
    }
    member.crash(env, rng.chance(300));
    env.after(rng.below(MAX_PAUSE_US), Event::Restart(member.node()));
}

/// Allows what `member` waits for: a replay, or the absence of the voters that `may_miss` selects.
fn consent(env: &mut Env, member: &mut SimNode, may_miss: impl Fn(&NodeId) -> bool) {
    let Some((wait, consent)) = member.upgrade_wait() else { return };
    match wait {
        Wait::Missing { running, silent } => {
            env.count("full stop: begun without a voter");
            consent.without.extend(running.union(silent).copied().filter(may_miss));
        }
        Wait::Replay(_) => {
            consent.replay = true;
            env.full_stop.as_mut().expect("the run has an upgrade").check.is_replay_allowed = true;
        }
        Wait::NoQuorum | Wait::Proposer => {}
    }
}
