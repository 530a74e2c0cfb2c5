//! How a simulated node meets damage to its store (ADR 10). `faults/store_damage.rs` injects it.

use quorate_wal::StateStorage;

use crate::check::Violation;
use crate::disk::StoreDamage;
use crate::node::process::Process;
use crate::world::env::Env;

/// How many of a thousand reads or batches need the damaged data.
const MEETS_DAMAGE_PER_MILLE: u64 = 50;

impl Process {
    /// Decides whether a read or a batch needs the data that `damage` has hit, and fails.
    pub(super) fn meets_damage(&self, env: &mut Env, damage: StoreDamage) -> bool {
        env.is_faulty()
            && self.disk.store_damage() == Some(damage)
            && env.delays.chance(MEETS_DAMAGE_PER_MILLE)
            && self.disk.meets_store_damage(damage)
    }

    pub(super) fn report_damage(&mut self, env: &mut Env) {
        if let Some(input) = self.applier.poll_damage() {
            self.enqueue(env, input);
        }
    }

    /// Checks that a node that starts without a replacement for its damaged store leaves that store
    /// alone. `before` is what the store held before the start, or `None` if it was intact.
    pub(super) fn check_store_is_kept(
        &self,
        env: &mut Env,
        before: Option<StateStorage>,
    ) -> Result<(), Violation> {
        let Some(before) = before.filter(|_| self.raft().status().snapshot_lost) else {
            return Ok(());
        };
        env.count("store: kept while a replacement is awaited");
        let after = self.disk.state_storage();
        if after == before {
            return Ok(());
        }
        let what = format!("the store of {} held {before:?}, and now {after:?}", self.pid.node);
        Err(Violation::safety("a store is kept until it is replaced", what))
    }
}
