//! Lets a copy of the final state come to rest, and checks that nobody is left waiting.

use quorate_machine::{Command, Limits, Registry};
use quorate_raft::types::EntryId;
use quorate_replica::state_machine::{Context, StateMachine};
use quorate_sim::check::Violation;

use super::commands::propose;
use super::definitions::{LEAF, LISTENER, MACHINES, MIDDLE, TOP};
use super::node::{check_parent, instances_in, unreadable};

/// Longer than all timers, leases and retries together, in milliseconds.
const QUIET_MS: u64 = 200_000;
const MAX_TIMER_ENTRIES: usize = 100_000;

struct Settling {
    registry: Registry,
    index: u64,
    now_ms: u64,
}

/// Returns a registry with the same history, in which all work has then been cancelled or finished.
pub(super) fn settle(original: &Registry, limits: &Limits) -> Result<Registry, Violation> {
    let mut registry = Registry::with_limits(limits.clone());
    let mut snapshot = Vec::new();
    original.snapshot(original.max_feature_level())(&mut snapshot).expect("it writes to memory");
    registry.restore(&mut &snapshot[..]).expect("it was just written");
    let newest =
        registry.feed_tail(&Default::default(), 1, |_| true).map_err(|it| unreadable(&it))?;
    let Some(newest) = newest.first().map(|event| event.record()) else { return Ok(registry) };
    // Entries that have changed nothing are not in the feed, so leave room for them.
    let mut copy =
        Settling { registry, index: newest.index + (1 << 32), now_ms: newest.time_ms + 3_600_000 };

    copy.apply(Command::Watermark { is_reached: false });
    copy.wait()?;
    copy.check_waits_are_explained()?;
    for (machine, state, event) in [
        (LISTENER, "Busy", "turn"),
        (TOP, "Working", "cancel"),
        (MIDDLE, "Working", "cancel"),
        (LEAF, "Working", "finish"),
        (LEAF, "Stuck", "finish"),
    ] {
        for instance in instances_in(&copy.registry, machine, Some(state))? {
            copy.apply(propose(machine, &instance.id, event, None));
        }
        copy.wait()?;
    }
    copy.check_nothing_is_left()?;
    Ok(copy.registry)
}

impl Settling {
    fn next_entry(&mut self) -> Context {
        self.index += 1;
        Context::new(EntryId::new(u64::from(u32::MAX), self.index), self.now_ms)
            .with_level(self.registry.max_feature_level())
    }

    fn apply(&mut self, command: Command) {
        let entry = self.next_entry();
        self.registry.apply(&entry, command);
    }

    fn wait(&mut self) -> Result<(), Violation> {
        let until_ms = self.now_ms + QUIET_MS;
        for _ in 0..MAX_TIMER_ENTRIES {
            let Some(at_ms) = self.registry.wake_at_ms().filter(|at_ms| *at_ms <= until_ms) else {
                return Ok(());
            };
            self.now_ms = self.now_ms.max(at_ms);
            let entry = self.next_entry();
            self.registry.wake(&entry);
        }
        Err(Violation::safety("the outbox comes to rest", format!("at {}", self.now_ms)))
    }

    /// A parent waits for items that are running, or else a finding says why.
    fn check_waits_are_explained(&self) -> Result<(), Violation> {
        for machine in [TOP, MIDDLE, LEAF] {
            for instance in instances_in(&self.registry, machine, None)? {
                let state = instance.state.as_str();
                if matches!(state, "Working" | "Stuck") {
                    check_parent(&self.registry, &instance)?;
                }
                let waits = machine != LEAF && matches!(state, "Working" | "Stopping");
                if waits
                    && instance.fan_outs.iter().all(|it| it.running == 0 && it.problem.is_none())
                {
                    let rule = "no parent waits without a reason";
                    return Err(Violation::safety(rule, format!("{instance:?}")));
                }
            }
        }
        Ok(())
    }

    fn check_nothing_is_left(&self) -> Result<(), Violation> {
        let left = |what| Err(Violation::safety("cancelled work ends", what));
        for machine in MACHINES {
            for instance in instances_in(&self.registry, machine, None)? {
                let is_busy = matches!(instance.state.as_str(), "Working" | "Stopping" | "Undoing");
                if is_busy
                    || !instance.deferred.is_empty()
                    || instance.fan_outs.iter().any(|it| it.running > 0)
                {
                    return left(format!("{instance:?}"));
                }
            }
        }
        let blocked = self.registry.blocked_fan_outs().map_err(|it| unreadable(&it))?;
        blocked.first().map_or(Ok(()), |blocked| left(format!("{blocked:?}")))
    }
}
