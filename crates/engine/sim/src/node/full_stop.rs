//! A node of the new release in a [full-stop upgrade](quorate_raft::upgrade) runs the production
//! protocol before it opens its log. Asking the peers and deciding are separate events, so the answers
//! may be outdated, and a crash can come before or after the baseline is stored.

use std::collections::BTreeMap;

use quorate_persist::upgrade::survey;
use quorate_raft::baseline::Baseline;
use quorate_raft::level::Level;
use quorate_raft::types::NodeId;
use quorate_raft::upgrade::{Consent, Standing, Upgrade, Wait};
use quorate_wal::{DataDir, Identity, LogError, NodeRecord, Owner};

use super::{DiskState, STOPPED_PAUSE_US, SimNode};
use crate::check::Violation;
use crate::workload::ledger::FULL_STOP_LEVEL;
use crate::world::env::Env;
use crate::world::event::{Event, ProcessId};

/// The only level of the new release.
pub(crate) const NEW_LEVEL: Level = Level { engine: 1, machine: FULL_STOP_LEVEL };
/// The longest time for which an answer is under way, in microseconds.
const MAX_DELAY_US: u64 = 100_000;

/// A process that has changed nothing yet.
pub(super) struct Waiting {
    pid: ProcessId,
    upgrade: Upgrade,
    wait: Option<Wait>,
}

/// The answers of its peers reach the process `pid`.
#[derive(Debug)]
pub struct Answers {
    pid: ProcessId,
    peers: BTreeMap<NodeId, Standing>,
}

impl SimNode {
    /// The baseline that this node has stored, or may have stored before a crash.
    pub(crate) fn baseline(&self) -> Option<Baseline> {
        self.baseline
    }

    /// Why this node waits, and what an operator has allowed it.
    pub(crate) fn upgrade_wait(&mut self) -> Option<(&Wait, &mut Consent)> {
        let Waiting { wait, upgrade, .. } = self.waiting.as_mut()?;
        Some((wait.as_ref()?, &mut upgrade.consent))
    }

    /// Begins to wait if this is the new release on data of the old one. Returns whether it did.
    pub(super) fn begin_upgrade(
        &mut self,
        env: &mut Env,
        pid: ProcessId,
        owner: Owner,
        fresh: u128,
    ) -> Result<bool, LogError> {
        if !env.runs_new_release(self.node) {
            return Ok(false);
        }
        let dir = DataDir::open(self.disk.clone())?;
        let (identity, _) = Identity::open_or_create(&dir, owner, fresh)?;
        self.baseline = Some(identity.cluster().baseline).filter(|it| it.level == NEW_LEVEL);
        if self.baseline.is_some() {
            return Ok(false);
        }
        let upgrade = survey(&dir, owner, NEW_LEVEL, self.disk.state_storage())?;
        env.log_node(self.node, || format!("waits to upgrade with {:?}", upgrade.report));
        self.waiting = Some(Waiting { pid, upgrade, wait: None });
        env.after(1, Event::Upgrade(Box::new(Answers { pid, peers: BTreeMap::new() })));
        Ok(true)
    }

    fn standing(&self) -> Option<Standing> {
        let running = self.running.as_ref().map(|running| Standing::Running {
            baseline: running.cluster().baseline,
            last: running.raft().last(),
        });
        running.or_else(|| Some(self.waiting.as_ref()?.upgrade.standing()))
    }

    /// Stores `baseline`, and starts from there.
    fn adopt(
        &mut self,
        env: &mut Env,
        pid: ProcessId,
        baseline: Baseline,
    ) -> Result<(), Violation> {
        env.log_node(self.node, || format!("adopts {baseline:?}"));
        let stored = DataDir::open(self.disk.clone()).and_then(|dir| {
            NodeRecord::open_or_create(&dir, self.node, 0)?.upgrade(&dir, baseline)
        });
        self.baseline = Some(baseline);
        // It may have to fetch the state, and then depends on the other disks.
        self.disk_state = DiskState::Repairing;
        if stored.is_err() || env.is_faulty() && env.delays.chance(100) {
            env.count("full stop: power lost while storing the baseline");
            self.crash(env, true);
            env.after(STOPPED_PAUSE_US, Event::Restart(self.node));
            return Ok(());
        }
        self.waiting = None;
        self.run(env, pid)?;
        if self.running.as_ref().is_some_and(super::Process::is_damaged) {
            env.count("full stop: own checkpoint discarded");
        }
        Ok(())
    }
}

/// Lets a waiting process decide, or ask its peers again.
///
/// # Errors
/// When the node starts with data that it must not have.
pub(crate) fn decide(
    env: &mut Env,
    members: &mut BTreeMap<NodeId, SimNode>,
    Answers { pid, peers }: Answers,
) -> Result<(), Violation> {
    let member = members.get_mut(&pid.node).expect("events name members only");
    let Some(waiting) = member.waiting.as_mut().filter(|it| it.pid == pid) else { return Ok(()) };
    match waiting.upgrade.decide(&peers) {
        Ok(baseline) => return member.adopt(env, pid, baseline),
        Err(wait) => waiting.wait = Some(wait),
    }
    let is_reached = |peer: NodeId| {
        peer != pid.node
            && env.network.carries(pid.node, peer)
            && env.network.carries(peer, pid.node)
    };
    let reached = members.values().filter(|peer| is_reached(peer.node));
    let peers = reached.filter_map(|peer| Some((peer.node, peer.standing()?))).collect();
    let delay_us = env.delays.between(100, MAX_DELAY_US);
    env.after(delay_us, Event::Upgrade(Box::new(Answers { pid, peers })));
    Ok(())
}
