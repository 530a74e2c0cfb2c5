//! A node with an empty disk runs the production bootstrap protocol. Probes, replies and the write
//! of the outcome are separate events, and in some runs nodes start late, crash or lose their disks
//! between any two of them.
//!
//! An operator asks one initial member to initialize a cluster, but only while no disk belongs to
//! one. Members that joined later call an empty node, after a delay.

use std::collections::BTreeMap;

use quorate_raft::bootstrap::{Bootstrap, BootstrapConfig, ClusterRecord, Probe, ProbeReply};
use quorate_raft::level::Level;
use quorate_raft::types::NodeId;
use quorate_wal::{DataDir, LogError, NodeRecord};

use super::full_stop::NEW_LEVEL;
use super::{STOPPED_PAUSE_US, SimNode};
use crate::check::Violation;
use crate::faults::wipes;
use crate::runner::profile::SECOND_US;
use crate::world::env::Env;
use crate::world::event::{Event, ProcessId};

/// A process that belongs to no cluster yet.
pub(super) struct Bootstrapping {
    pid: ProcessId,
    record: NodeRecord,
    state: Bootstrap,
    /// Whether the operator's request to initialize a cluster is open.
    is_asked: bool,
}

impl Bootstrapping {
    /// Opens or withdraws the operator's request.
    fn follow_operator(&mut self, env: &Env) {
        let is_asked = self.pid.node == env.init_node
            && env.now_us >= env.init_at_us
            && !env.checks.has_cluster();
        match (self.is_asked, is_asked) {
            (false, true) => self.state.request_init(),
            (true, false) => self.state.withdraw_init(),
            (false, false) | (true, true) => {}
        }
        self.is_asked = is_asked;
    }
}

/// One step of the bootstrap of the process `pid`.
#[derive(Debug)]
pub struct Step {
    pid: ProcessId,
    action: Action,
}

#[derive(Debug)]
enum Action {
    /// The process persists its decision, or probes all other initial members.
    Poll,
    /// Its probe arrives at `to`.
    Probe { to: NodeId, probe: Probe },
    /// The reply of `from` arrives.
    Reply { from: NodeId, probe: Probe, reply: ProbeReply },
    /// A member that joined later connects to the process.
    Call { from: NodeId, cluster: ClusterRecord },
}

impl SimNode {
    /// Begins the bootstrap if this is an initial member whose disk names no cluster. Returns
    /// whether it did. `fresh` is 128 random bits.
    pub(super) fn begin_bootstrap(
        &mut self,
        env: &mut Env,
        pid: ProcessId,
        fresh: u128,
    ) -> Result<bool, LogError> {
        if !env.voters.contains(&self.node) {
            return Ok(false);
        }
        let record =
            NodeRecord::open_or_create(&DataDir::open(self.disk.clone())?, self.node, fresh)?;
        if record.cluster.is_some() {
            return Ok(false);
        }
        let state = Bootstrap::new(BootstrapConfig {
            node: self.node,
            incarnation: record.incarnation,
            token: TOKEN,
            members: env.voters.iter().copied().collect(),
            random: fresh << 32,
            level: if env.runs_new_release(self.node) { NEW_LEVEL } else { Level::default() },
        });
        let mut process = Bootstrapping { pid, record, state, is_asked: false };
        process.follow_operator(env);
        self.bootstrapping = Some(process);
        env.log_node(self.node, || format!("starts process {} without a cluster", pid.number));
        schedule(env, pid, Action::Poll);
        Ok(true)
    }

    fn reply_to_probe(&mut self, probe: &Probe) -> Option<ProbeReply> {
        match (&mut self.bootstrapping, &self.running) {
            (Some(process), _) => Some(process.state.on_probe(probe)),
            (None, Some(running)) => {
                Some(Bootstrap::member(running.cluster().clone()).on_probe(probe))
            }
            (None, None) => None,
        }
    }

    fn poll(&mut self, env: &mut Env, pid: ProcessId) -> Result<(), Violation> {
        let Some(process) = self.bootstrapping.as_mut().filter(|process| process.pid == pid) else {
            return Ok(());
        };
        process.follow_operator(env);
        let Some(cluster) = process.state.decision() else {
            let probe = process.state.probe().expect("a node without a decision probes");
            for to in env.voters.clone().into_iter().filter(|to| *to != self.node) {
                schedule(env, pid, Action::Probe { to, probe });
            }
            env.after(POLL_US, Event::Bootstrap(Box::new(Step { pid, action: Action::Poll })));
            return Ok(());
        };
        if env.now_us < env.init_at_us {
            let what = format!("{} decides on cluster {}", self.node, cluster.id);
            return Err(Violation::safety("a cluster forms only on request", what));
        }
        env.log_node(self.node, || format!("decides on cluster {}", cluster.id));
        let written = DataDir::open(self.disk.clone())
            .and_then(|dir| process.record.bootstrap(&dir, cluster));
        if written.is_err() {
            self.crash(env, false);
            env.after(STOPPED_PAUSE_US, Event::Restart(self.node));
            return Ok(());
        }
        self.bootstrapping = None;
        self.run(env, pid)
    }
}

/// Executes one step, and perhaps a fault after it.
///
/// # Errors
/// When a node starts in another cluster than its peers, or with a log that it must not have.
pub(crate) fn step(
    env: &mut Env,
    members: &mut BTreeMap<NodeId, SimNode>,
    Step { pid, action }: Step,
) -> Result<(), Violation> {
    if matches!(action, Action::Poll) {
        schedule_calls(env, members, pid);
    }
    let node = if let Action::Probe { to, .. } = action { to } else { pid.node };
    act(env, members.get_mut(&node).expect("events name members only"), pid, action)?;
    wipes::disturb_bootstrap(env, members);
    Ok(())
}

fn act(
    env: &mut Env,
    member: &mut SimNode,
    pid: ProcessId,
    action: Action,
) -> Result<(), Violation> {
    match action {
        Action::Poll => member.poll(env, pid)?,
        Action::Probe { to, probe } => {
            let is_connected =
                env.network.carries(pid.node, to) && env.network.carries(to, pid.node);
            if is_connected && let Some(reply) = member.reply_to_probe(&probe) {
                schedule(env, pid, Action::Reply { from: to, probe, reply });
            }
        }
        Action::Reply { from, probe, reply } => {
            if let Some(process) =
                member.bootstrapping.as_mut().filter(|process| process.pid == pid)
            {
                process.state.on_reply(from, &probe, reply);
            }
        }
        Action::Call { from, cluster } => {
            if let Some(process) =
                member.bootstrapping.as_mut().filter(|process| process.pid == pid)
            {
                env.count("bootstrap: called by a later member");
                process.state.on_inbound_connection(from, cluster);
            }
        }
    }
    Ok(())
}

/// Lets the members that joined later call the process `pid`. They back off between attempts, so
/// only a few polls of the process coincide with a call.
fn schedule_calls(env: &mut Env, members: &BTreeMap<NodeId, SimNode>, pid: ProcessId) {
    for (&from, member) in members {
        if !env.voters.contains(&from)
            && let Some(running) = &member.running
            && env.network.carries(from, pid.node)
            && env.wipes.rng.chance(20)
        {
            // No delay, so that the cluster cannot have been replaced when the call arrives.
            let cluster = ClusterRecord { founders: BTreeMap::new(), ..running.cluster().clone() };
            let action = Action::Call { from, cluster };
            env.after(0, Event::Bootstrap(Box::new(Step { pid, action })));
        }
    }
}

fn schedule(env: &mut Env, pid: ProcessId, action: Action) {
    let straggles = env.is_faulty() && env.wipes.disturbs_bootstrap && env.wipes.rng.chance(400);
    let delay_us = env.wipes.rng.between(50, if straggles { SECOND_US / 5 } else { 500 });
    env.after(delay_us, Event::Bootstrap(Box::new(Step { pid, action })));
}

/// The hash of the cluster token of all simulated nodes.
const TOKEN: u128 = 1;
/// The pause between two probes, in microseconds.
const POLL_US: u64 = 10_000;
