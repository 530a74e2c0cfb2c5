//! Checks that work waits only for causes outside itself.

use quorate_api::incident::{WaitReason, WorkKind};
use quorate_api::instance::Instance;
use quorate_definition::Handler;
use quorate_machine::{Command, Expect, ProposeCommand, Registry, Reply, Trigger};
use quorate_replica::state_machine::{Context, StateMachine};

use super::types::MISFIT_CODES;
use super::{Account, Address, Backlog, Check, Counter, Ledger, address};
use crate::abstentions::{Excuse, Subject};
use crate::definitions::chart::TIMEOUT;

const TRUE_REASON: &str = "at rest, each reason for waiting is true";

impl Ledger {
    /// Call this when the registry has no work that is due, and plans no retry of waiting work.
    /// Nothing may be suspended.
    pub(crate) fn check_at_rest(&mut self, registry: &Registry, entry: &Context) -> Check {
        let backlog = &Backlog::read(registry);
        let described = &self.balance(registry, backlog)?;
        ensure!(backlog.busy.is_empty(), TRUE_REASON, "jobs are left: {:?}", backlog.busy);
        self.check_nothing_outstays()?;
        self.tally.offer(Subject::Waits, backlog.waiting.len() as u64);
        for work in &backlog.waiting {
            self.count(Counter::WaitExplained);
            let owner = address(&work.machine, &work.instance);
            let is_true = match work.reason {
                WaitReason::Quota => {
                    let usage = registry.storage_usage();
                    usage.watermark_reached || usage.used_bytes >= usage.settings.quota_bytes
                }
                // An instance in the queue of a limit is not among the waiting work of its machine.
                WaitReason::Limit | WaitReason::Suspended | WaitReason::Busy => false,
                WaitReason::Invocation => {
                    // The work may belong to a deleted instance with the same id.
                    let instance = described.get(&owner).filter(|it| it.waiting.contains(work));
                    has_unfinished_items(instance, backlog, &owner)
                        || self.tally.excuses(Excuse::OwnerDeleted, instance.is_none())
                }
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
            let cancellation = self.deferred_cancellation(instance).map(|(_, event)| event);
            let may_stay = |event| {
                account.may(&Handler::Defer, event)
                    || cancellation == Some(event)
                    || backlog.has(address, TIMEOUT)
            };
            ensure!(
                instance.deferred.iter().all(|it| may_stay(&it.event)),
                TRUE_REASON,
                "an event is not released: {instance:?}"
            );
            self.check_compensation_proceeds(registry, entry, instance, backlog)?;
        }
        described
            .values()
            .try_for_each(|it| self.check_cancellation_stays(registry, entry, it, backlog))
    }

    /// Proposes the deferred cancellation of a child to a copy of the registry. It must not be accepted.
    fn check_cancellation_stays(
        &mut self,
        registry: &Registry,
        entry: &Context,
        child: &Instance,
        backlog: &Backlog,
    ) -> Check {
        let is_awaited = child.parent.as_ref().is_some_and(|it| it.waiting);
        let Some((run, event)) = self.deferred_cancellation(child).filter(|_| is_awaited) else {
            return Ok(());
        };
        let proposal = ProposeCommand {
            machine: child.machine.clone(),
            id: child.id.clone(),
            trigger: Trigger::Event(event.to_owned()),
            data: None,
            expect: Expect::default(),
            roles: Some(Vec::new()),
            create: None,
        };
        let reply = registry.clone().apply(entry, Command::Propose(proposal));
        let address = &address(&child.machine, &child.id);
        let Account { definition, states, .. } = &self.instances[address];
        // An append makes no revision, so it does not offer the event again.
        let is_excused = backlog.has(address, event)
            || (definition
                .transitions(states, event)
                .into_iter()
                .filter_map(|it| it.guard.as_ref()))
            .any(|guard| guard.text().contains("streams."));
        ensure!(
            is_excused || !matches!(reply, Reply::Committed(_)),
            TRUE_REASON,
            "a child would accept its cancellation: {child:?}"
        );
        // A child need not handle a cancellation that only an operator can cause.
        if let Reply::Rejected(rejected) = &reply
            && MISFIT_CODES.contains(&rejected.reason.code().as_str())
            && !run.is_closed_by_operator
        {
            self.note_misfit(WorkKind::DeferredEvent, rejected)?;
        }
        self.count(Counter::CancelDeferred);
        Ok(())
    }
}

/// Whether an instance has items that wait for anything but another of its invocations. If it has none,
/// its invocations wait for each other.
fn has_unfinished_items(instance: Option<&Instance>, backlog: &Backlog, owner: &Address) -> bool {
    let is_item = |kind, machine: &str, id: &str| {
        matches!(kind, WorkKind::Task | WorkKind::Child | WorkKind::Transition)
            && machine == owner.0
            && id == owner.1
    };
    instance.is_some_and(|it| it.invocations.iter().any(|run| run.running > 0))
        || backlog.incidents.iter().any(|it| is_item(it.kind, &it.machine, &it.instance))
        || backlog.waiting.iter().any(|it| {
            it.reason != WaitReason::Invocation && is_item(it.kind, &it.machine, &it.instance)
        })
}
