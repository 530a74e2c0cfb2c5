//! Checks what a user expects of compensation: each item that has begun is either committed, or
//! undone by exactly one task, after it has ended and after the items of newer runs.
//!
//! The ledger does not predict which run is undone next. It judges the undo tasks that appear, and
//! the revisions that claim that nothing is left to undo.

use quorate_api::instance::Instance;
use quorate_api::relations::InvocationStatus;
use quorate_api::task::Task as ListedTask;
use quorate_definition::invocation::{COMPENSATED_EVENT, Compensate};
use quorate_machine::{BulkAction, Command, Registry, Trigger, View};
use quorate_replica::state_machine::{Context, StateMachine};
use quorate_sim::check::Violation;

use super::feed::{Change, steps_of};
use super::items::{Item, Task};
use super::runs::Run;
use super::{
    Account, Address, Backlog, Case, Check, Counter, Ledger, RunId, address, all_pages, describe,
};

const KEPT_OR_UNDONE: &str = "each effect is either kept or undone once";
const WAITS: &str = "undoing never overtakes doing";
const NEWEST_FIRST: &str = "newer runs are undone before older ones";
const PROGRESS: &str = "at rest, a `compensate` state has open work or an incident";

/// The longest pause that slows a loop down.
const LOOP_PAUSE_MS: u64 = 60_000;

/// Whether a command accepts that effects may be neither kept nor undone.
#[expect(clippy::wildcard_enum_match_arm, reason = "no other command can break the proof")]
pub(crate) fn skips_undo(command: &Command) -> bool {
    let is_skipping = |trigger: &Trigger| matches!(trigger, Trigger::Force { skip_undo: true, .. });
    steps_of(command).iter().any(|step| match step {
        Command::Propose(proposal) => is_skipping(&proposal.trigger),
        Command::Delete { skip_undo, .. } | Command::Purge { skip_undo, .. } => *skip_undo,
        Command::Migrate(migrate) => migrate.force,
        Command::Bulk(bulk) => match &bulk.action {
            BulkAction::Propose { trigger, .. } => is_skipping(trigger),
            BulkAction::Delete { skip_undo, .. } | BulkAction::Purge { skip_undo, .. } => {
                *skip_undo
            }
        },
        _ => false,
    })
}

impl Account {
    fn compensation(&self) -> Option<&Compensate> {
        self.definition.node(self.states.state()).compensate.as_ref()
    }
}

impl Ledger {
    /// Whether an item of the run has begun, and its undo task has not succeeded.
    fn has_effects(&self, view: &View, run: &Run) -> bool {
        let has_begun = |item: &Item| {
            item.child.is_some() || item.task.is_some_and(|it| self.tasks[&it.number].has_begun)
        };
        let is_undone = |item: &Item| {
            item.undo.map(|it| &self.tasks[&it.number]).is_some_and(|task| {
                (task.has_succeeded || task.may_be_resolved)
                    && view.task(run.parent.0, task.id).is_err()
            })
        };
        run.items.values().any(|item| has_begun(item) && !is_undone(item))
    }

    /// Finds a run in the log of `account` that `selects` accepts, and that has effects.
    fn find_effects(
        &self,
        view: &View,
        account: &Account,
        selects: impl Fn(RunId, &Run) -> bool,
    ) -> Option<&Run> {
        let selected = account.log.iter().filter(|id| selects(**id, &self.runs[**id]));
        selected.map(|id| &self.runs[*id]).find(|run| self.has_effects(view, run))
    }
}

/// # Revisions
impl Ledger {
    /// Follows the undo log through a revision that has opened the runs from `first_new` on.
    pub(super) fn update_log(
        &mut self,
        view: &View,
        address: &Address,
        change: &Change<'_>,
        first_new: RunId,
    ) -> Check {
        let skips_undo = self.skips_undo && change.is_by_operator();
        self.account(address).is_proof_waived |= skips_undo;
        if change.commits {
            self.commit(view, address)?;
        }
        let mut log = std::mem::take(&mut self.account(address).log);
        // A lease of this step is noted only after the feed.
        log.retain(|id| {
            let run = &self.runs[*id];
            run.closed_at.is_none_or(|step| step == self.step && run.number.is_some())
                || run.may_be_resolved
                || self.has_effects(view, run)
        });
        let account = self.account(address);
        account.is_proof_waived &= !log.is_empty();
        account.log = log;

        for id in first_new..self.runs.len() {
            if let Some(undo) = &self.runs[id].opened().undo {
                self.undo_queues.insert((address.0, undo.name.clone()));
                self.check_may_run_again(view, id, change)?;
                self.account(address).log.push(id);
            }
        }
        let account = &self.instances[address];
        if let Some(compensation) = account.compensation() {
            for id in &account.log {
                let run = &mut self.runs[*id];
                if compensation.selects(run.name()) {
                    run.undo_requests.insert(account.revision);
                }
            }
        }
        if account.is_final() && !account.is_proof_waived {
            let left = self.find_effects(view, account, |_, _| true);
            ensure!(left.is_none(), KEPT_OR_UNDONE, "an instance has ended with effects: {left:?}");
        }
        Ok(())
    }

    fn commit(&mut self, view: &View, address: &Address) -> Check {
        let account = self.account(address);
        let is_proof_waived = account.is_proof_waived;
        for id in std::mem::take(&mut account.log) {
            let run = &self.runs[id];
            // An operator can force a commit while a run is being undone, which then continues.
            if is_proof_waived && !run.undo_requests.is_empty() {
                continue;
            }
            if self.has_effects(view, run) {
                let is_whole = run.items.values().all(|item| item.undo.is_none());
                ensure!(is_whole, KEPT_OR_UNDONE, "a half undone run is committed: {run:?}");
                self.count(Counter::RunCommitted);
            }
            self.runs[id].is_committed = true;
        }
        Ok(())
    }

    /// Checks that a new run repeats no effect, unless its definition or an operator says so.
    fn check_may_run_again(&self, view: &View, id: RunId, change: &Change<'_>) -> Check {
        let run = &self.runs[id];
        let account = &self.instances[&run.parent];
        if run.opened().accumulate || account.is_proof_waived || change.is_migration() {
            return Ok(());
        }
        let earlier = self.find_effects(view, account, |_, it| it.name() == run.name());
        ensure!(earlier.is_none(), KEPT_OR_UNDONE, "an effect is repeated: {earlier:?}");
        Ok(())
    }

    /// Checks the `onDone` of a `compensate` state. The account still has that state.
    pub(super) fn check_compensated(&mut self, view: &View, address: &Address) -> Check {
        for id in std::mem::take(&mut self.account(address).cancelled) {
            let run = &self.runs[id];
            ensure!(!run.is_at_work(view), WAITS, "a compensation has ended first: {run:?}");
        }
        let account = &self.instances[address];
        let compensation = account.compensation().expect("only such a state has this event");
        let left = self.find_effects(view, account, |_, run| compensation.selects(run.name()));
        ensure!(left.is_none(), KEPT_OR_UNDONE, "a compensation has left effects: {left:?}");
        Ok(())
    }

    pub(super) fn check_log_may_be_deleted(&self, view: &View, address: &Address) -> Check {
        let account = self.instances.get(address).filter(|_| !self.skips_undo);
        let left = account.and_then(|it| self.find_effects(view, it, |_, _| true));
        ensure!(left.is_none(), KEPT_OR_UNDONE, "an instance is deleted with effects: {left:?}");
        Ok(())
    }

    /// The registry must be at rest.
    pub(super) fn check_compensation_proceeds(
        &self,
        registry: &Registry,
        entry: &Context,
        instance: &Instance,
        backlog: &Backlog,
    ) -> Check {
        let address = &address(&instance.machine, &instance.id);
        let has_work = |instance: &Instance, backlog: &Backlog| {
            backlog.has(address, COMPENSATED_EVENT)
                || instance.invocations.iter().any(|it| {
                    matches!(it.status, InvocationStatus::Stopping | InvocationStatus::Undoing)
                })
        };
        if self.instances[address].compensation().is_none() || has_work(instance, backlog) {
            return Ok(());
        }
        // The instance may be in a loop that has been paused, so a copy skips the pause.
        let mut later = entry.clone();
        later.timestamp_ms = self.latest_ms + LOOP_PAUSE_MS;
        let is_scheduled = registry.wake_at_ms().is_some_and(|at_ms| at_ms <= later.timestamp_ms);
        let mut copy = registry.clone();
        copy.apply(&later, crate::checked::catch_up(instance));
        // An earlier timer can use up a small budget, which pauses the step once more.
        let has_stepped = copy.instance(address.0, &address.1).map_or(true, |it| {
            it.revision > instance.revision
                || it.timers != instance.timers
                || has_work(&it, &Backlog::read(&copy))
        });
        ensure!(is_scheduled && has_stepped, PROGRESS, "an instance is idle: {instance:?}");
        Ok(())
    }
}

/// # Undo tasks
impl Ledger {
    /// Checks the undo tasks that the current step has created.
    pub(super) fn follow_undo_tasks(&mut self, view: &View) -> Check {
        for (machine, name) in self.undo_queues.clone() {
            for listed in all_pages(|cursor| {
                let page = view.list_tasks(machine, Some(&name), None, 1_000, cursor).ok()?;
                Some((page.tasks, page.cursor))
            }) {
                // The same step may have deleted the instance, which cancels the task.
                let parent = address(machine, &listed.instance);
                if !self.tasks.contains_key(&listed.id.number)
                    && self.instances.contains_key(&parent)
                {
                    let task = view.task(machine, listed.id).expect("it is listed");
                    self.add_undo_task(view, &parent, &task)?;
                }
            }
        }
        Ok(())
    }

    fn add_undo_task(&mut self, view: &View, parent: &Address, task: &ListedTask) -> Check {
        let Some((id, index)) = self.find_undone_item(view, parent, task) else {
            return Err(Violation::safety(
                KEPT_OR_UNDONE,
                format!("an unknown item is undone: {task:?}"),
            ));
        };
        self.check_may_be_undone(view, id, &self.runs[id].items[&index], task)?;
        let run = &mut self.runs[id];
        run.items.get_mut(&index).expect("it was just found").undo = Some(task.id);
        let is_child = run.opened().work.child().is_some();
        let account = &self.instances[parent];
        let is_migrated = run.origin.0.version() != account.definition.version();
        if self.find_effects(view, account, |other, _| other < id).is_some() {
            self.count(Counter::UndoneInOrder);
        }
        if is_migrated {
            self.count_case(Case::UndoneAfterMigration);
        }
        self.tasks.insert(task.id.number, Task { is_undo: true, ..Task::new(task.id, id) });
        self.count(if is_child { Counter::ChildUndone } else { Counter::TaskUndone });
        Ok(())
    }

    /// Finds the item that a new undo task names. The children of several runs can have the same id,
    /// so this looks only at the run that the parent lists as being undone.
    fn find_undone_item(
        &self,
        view: &View,
        parent: &Address,
        task: &ListedTask,
    ) -> Option<(RunId, u32)> {
        let named = task.input.as_ref()?.get("id")?.as_str()?;
        let id = *self.runs_by_number.get(&describe(view, parent).undo_log.first()?.invocation)?;
        let items = self.runs[id].items.iter().filter(|(_, item)| item.id() == named);
        items.min_by_key(|(_, item)| item.undo.is_some()).map(|(index, _)| (id, *index))
    }

    fn check_may_be_undone(&self, view: &View, id: RunId, item: &Item, task: &ListedTask) -> Check {
        let run = &self.runs[id];
        ensure!(!run.is_committed, KEPT_OR_UNDONE, "a kept item is undone: {task:?} for {run:?}");
        ensure!(
            item.undo.is_none(),
            KEPT_OR_UNDONE,
            "an item is undone twice: {task:?} for {run:?}"
        );
        ensure!(
            !run.undo_requests.is_empty(),
            KEPT_OR_UNDONE,
            "no state has asked for this: {task:?} for {run:?}"
        );
        ensure!(
            !run.is_at_work(view),
            WAITS,
            "a run is undone while it works: {task:?} for {run:?}"
        );
        // A newer run may stay if some state has selected only the older one.
        let newer = self.find_effects(view, &self.instances[&run.parent], |other, it| {
            other > id && run.undo_requests.is_subset(&it.undo_requests)
        });
        ensure!(newer.is_none(), NEWEST_FIRST, "a run is overtaken: {newer:?} by {run:?}");
        Ok(())
    }
}
