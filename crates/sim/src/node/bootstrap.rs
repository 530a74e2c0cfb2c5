//! A node with an empty disk runs the production bootstrap protocol. Probes, replies and the write
//! of the outcome are separate events, and in some runs nodes start late, crash or lose their disks
//! between any two of them.

use std::collections::BTreeMap;

use quorate_raft::bootstrap::{Bootstrap, BootstrapConfig, Probe, ProbeReply};
use quorate_raft::types::NodeId;
use quorate_wal::{DataDir, LogError, NodeRecord};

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
        let mut state = Bootstrap::new(BootstrapConfig {
            node: self.node,
            incarnation: record.incarnation,
            token: TOKEN,
            members: env.voters.iter().copied().collect(),
            random: fresh << 32,
        });
        state.allow_forming();
        self.bootstrapping = Some(Bootstrapping { pid, record, state });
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
        let Some(process) = self.bootstrapping.as_ref().filter(|process| process.pid == pid) else {
            return Ok(());
        };
        let Some(cluster) = process.state.decision() else {
            let probe = process.state.probe().expect("a node without a decision probes");
            for to in env.voters.clone().into_iter().filter(|to| *to != self.node) {
                schedule(env, pid, Action::Probe { to, probe });
            }
            env.after(POLL_US, Event::Bootstrap(Box::new(Step { pid, action: Action::Poll })));
            return Ok(());
        };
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
    }
    Ok(())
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
