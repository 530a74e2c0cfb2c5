//! Checks that work waits only for causes outside itself.

use quorate_api::incident::{WaitReason, WaitingWork, WorkKind};
use quorate_definition::Handler;
use quorate_machine::{
    Command, Expect, ProposeCommand, Registry, Reply, Trigger, View, is_within_path,
};
use quorate_replica::state_machine::{Context, StateMachine};

use super::{Address, Backlog, Check, Counter, Described, Ledger, address, parse_address};
use crate::definitions::MACHINES;

const TRUE_REASON: &str = "at rest, each reason for waiting is true";

impl Ledger {
    /// Call this when the registry has no work that is due, and plans no retry of waiting work.
    pub(crate) fn check_at_rest(&mut self, registry: &Registry, entry: &Context) -> Check {
        let backlog = &Backlog::read(registry);
        let described = &self.balance(registry, backlog)?;
        // Any work may depend on a suspended machine.
        if registry.is_paused()
            || registry.suspended_machines().iter().any(|it| MACHINES.contains(&it.as_str()))
        {
            return Ok(());
        }
        ensure!(backlog.busy.is_empty(), TRUE_REASON, "jobs are left: {:?}", backlog.busy);
        if registry.suspended_machines().is_empty() {
            self.check_nothing_outstays()?;
        }
        for work in &backlog.waiting {
            self.count(Counter::WaitExplained);
            let owner = address(&work.machine, &work.instance);
            let target = parse_address(work.target.as_deref()).unwrap_or(owner.clone());
            let is_true = match work.reason {
                WaitReason::Quota => {
                    let usage = registry.storage_usage();
                    usage.watermark_reached || usage.used_bytes >= usage.settings.quota_bytes
                }
                WaitReason::Limit => MACHINES.iter().any(|it| {
                    (work.kind == WorkKind::Child || [owner.0, target.0].contains(it))
                        && has_full_state(registry, described, it, work)
                }),
                WaitReason::Suspended => false,
                WaitReason::Busy => waits_to_release(backlog, &target),
                WaitReason::Invocation => has_unfinished_items(described, backlog, &owner, work),
                WaitReason::CancelRejected => self.rejects_cancellation(registry, entry, &target),
            };
            ensure!(is_true, TRUE_REASON, "{:?} is false: {work:?}", work.reason);
        }
        for (address, account) in &self.instances {
            let instance = &described[address];
            ensure!(
                instance.timers.iter().all(|it| it.deadline_ms > self.now_ms),
                TRUE_REASON,
                "a timer is overdue: {instance:?}"
            );
            ensure!(
                instance.deferred.iter().all(|it| account.may(&Handler::Defer, &it.event))
                    || waits_to_release(backlog, address),
                TRUE_REASON,
                "an event is not released: {instance:?}"
            );
            self.check_compensation_proceeds(registry, entry, instance, backlog)?;
        }
        Ok(())
    }

    /// Proposes the event that cancels a child to a copy of the registry.
    fn rejects_cancellation(&self, registry: &Registry, entry: &Context, child: &Address) -> bool {
        let parent = self.instances.get(child).and_then(|it| it.parent);
        let Some(event) = parent.and_then(|(id, _)| self.runs[id].cancel_event.as_ref()) else {
            return false;
        };
        let proposal = ProposeCommand {
            machine: child.0.to_owned(),
            id: child.1.clone(),
            trigger: Trigger::Event(event.to_string()),
            data: None,
            expect: Expect::default(),
            roles: Some(Vec::new()),
            create: None,
        };
        !matches!(registry.clone().apply(entry, Command::Propose(proposal)), Reply::Committed(_))
    }
}

/// Whether a state that the message of `work` names is at the limit that some version gives it.
fn has_full_state(view: &View, described: &Described, machine: &str, work: &WaitingWork) -> bool {
    (1..).map_while(|version| view.definition(machine, Some(version)).ok()).any(|definition| {
        definition.states().any(|state| {
            let path = definition.state_name(state);
            let occupants = described
                .values()
                .filter(|it| it.machine == machine && is_within_path(&it.state, path));
            definition.declared_limit(state).is_some_and(|(max, _)| {
                work.message.contains(path) && occupants.count() as u64 >= max
            })
        })
    })
}

/// Whether a deferred event of an instance waits for a place.
fn waits_to_release(backlog: &Backlog, (machine, id): &Address) -> bool {
    backlog.waiting.iter().any(|it| {
        it.kind == WorkKind::DeferredEvent
            && it.reason == WaitReason::Limit
            && it.machine == *machine
            && it.instance == *id
    })
}

/// Whether an instance has items that wait for anything but another of its invocations. If it has none,
/// its invocations wait for each other.
fn has_unfinished_items(
    described: &Described,
    backlog: &Backlog,
    owner: &Address,
    work: &WaitingWork,
) -> bool {
    let is_item = |kind, machine: &str, id: &str| {
        matches!(kind, WorkKind::Task | WorkKind::Child | WorkKind::Transition)
            && machine == owner.0
            && id == owner.1
    };
    // The work may belong to a deleted instance with the same id, whose items no query shows.
    let instance = described.get(owner).filter(|it| it.waiting.contains(work));
    instance.is_none_or(|it| it.invocations.iter().any(|run| run.running > 0))
        || backlog.incidents.iter().any(|it| is_item(it.kind, &it.machine, &it.instance))
        || backlog.waiting.iter().any(|it| {
            it.reason != WaitReason::Invocation && is_item(it.kind, &it.machine, &it.instance)
        })
}
