//! What a simulated node does for its store in the background (ADR 9): it merges files, and
//! verifies and repairs the store at maintenance entries.

use quorate_raft::types::Index;
use quorate_replica::request::Maintenance;
use quorate_replica::state_machine::Storage;

use super::checkpoints::is_unlucky;
use crate::check::{Violation, abstention};
use crate::node::process::{Process, Stopped};
use crate::world::env::Env;

/// How many steps of compactions follow a checkpoint on average, if that many are due.
const MEAN_MERGE_STEPS: u64 = 16;

impl Process {
    fn storage(&self) -> &dyn Storage {
        &**self.applier.storage().expect("the state is on disk")
    }

    /// Uses the checkpoint of the maintenance entry at `index`, which has just been saved. A repair
    /// gets its entries from the checks instead of the network.
    pub(super) fn maintain(
        &mut self,
        env: &mut Env,
        maintenance: Maintenance,
        index: Index,
    ) -> Result<(), Violation> {
        let node = self.pid.node;
        env.log(node, || format!("carries out {maintenance:?} at {index}"));
        let pinned = self.storage().pin().expect("an opened store can be pinned");
        let moment = (self.cluster().baseline.level.machine, index);
        match env.checks.stores.on_pinned(node, moment, &*pinned)? {
            Some(true) => env.count("maintenance: stores compared"),
            None if self.disk.store_damage().is_none() => env.count(abstention::STORE_UNREADABLE),
            Some(false) | None => {}
        }
        if maintenance == Maintenance::Verify
            && (0..pinned.list().len()).any(|file| pinned.verify(file).is_err())
        {
            env.count("maintenance: damage found");
        }
        if maintenance != Maintenance::Compact
            && self.storage().is_damaged()
            && pinned
                .repair(&mut |from, to| env.checks.stores.scan_peer(node, moment, from, to))
                .is_ok()
        {
            env.count("maintenance: store repaired");
        }
        self.report_damage(env);
        Ok(())
    }

    /// Takes a few steps of the real stores' compactions. A merge thus often spans other commits,
    /// pins and installs, as it does on a thread of its own.
    pub(super) fn merge(&self, env: &mut Env) -> Result<Stopped, Violation> {
        if !self.disk.has_real_stores() {
            return Ok(Stopped::No);
        }
        let step = || self.storage().compact_step();
        if is_unlucky(env) {
            env.count("real store: power lost in a merge");
            self.disk.interrupt_stores(&mut env.delays, || while let Ok(true) = step() {});
            return Ok(Stopped::Power);
        }
        for _ in 0..env.delays.exponential(MEAN_MERGE_STEPS) {
            match step() {
                Ok(true) => env.count("real store: step of a merge"),
                Ok(false) => break,
                Err(error) => {
                    return Err(Violation::safety("an intact store compacts", error.to_string()));
                }
            }
        }
        Ok(Stopped::No)
    }
}
