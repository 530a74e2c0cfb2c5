//! Accounts for tasks and children, by comparing their outcomes with what the workers and the children
//! themselves have done.

use std::collections::BTreeSet;

use quorate_api::instance::Instance;
use quorate_api::relations::{InvocationItem, ItemStatus};
use quorate_api::task::{Lease, ReportStatus, TaskId, TaskStatus};
use quorate_definition::invocation::OutcomeKind;
use quorate_machine::task::{Action, Failure, Operation, Output, TaskCommand, TaskReply};
use quorate_machine::{Command, Reply, View};
use quorate_sim::check::Violation;
use serde_json::Value;

use super::feed::steps_of;
use super::runs::{Run, TOLD_ONCE};
use super::{
    Address, Backlog, Check, Counter, Described, Ledger, RunId, address, all_pages, describe,
    parse_address,
};
use crate::definitions::MACHINES;

const ONCE: &str = "each item runs once";
const ATTEMPTS: &str = "no handler starts more often than `attempts` allows";
const TRUE_OUTCOME: &str = "the outcome of an item is what has happened to it";
const NO_ORPHAN: &str = "no child is an orphan";

#[derive(Clone, Debug, Default)]
pub(super) struct Item {
    /// As it was last listed.
    pub(super) status: Option<ItemStatus>,
    pub(super) incident: Option<u64>,
    /// Whether an operator has allowed its child to be replaced.
    pub(super) may_rerun: bool,
    pub(super) task: Option<TaskId>,
    pub(super) child: Option<Child>,
    /// The task that undoes it.
    pub(super) undo: Option<TaskId>,
}

/// An operator can revive a child, so it can end in several ways.
#[derive(Clone, Debug, Default)]
pub(super) struct Child {
    address: Address,
    pub(super) outcomes: BTreeSet<OutcomeKind>,
    /// Whether an operator has deleted or abandoned it.
    pub(super) is_detached: bool,
    pub(super) is_cancelled: bool,
}

/// What the workers know about a task.
#[derive(Clone, Debug)]
pub(super) struct Task {
    pub(super) id: TaskId,
    pub(super) run: RunId,
    pub(super) index: u32,
    /// Whether it undoes that item.
    pub(super) is_undo: bool,
    /// The task as it was in its first attempt.
    pub(super) attempted: Option<quorate_api::task::Task>,
    /// The field `n` of the output that was reported last.
    pub(super) output: Option<i64>,
    /// Whether it has had a lease.
    pub(super) has_begun: bool,
    /// Its leases since an operator has last retried it, without those that were released.
    pub(super) attempts: u32,
    /// The latest lease, until its worker has reported.
    pub(super) lease: Option<Lease>,
    /// The greatest effect of the other attempts.
    pub(super) effect: OutcomeKind,
    /// Whether the latest attempt has done the work.
    pub(super) is_done: bool,
    /// Whether an operator has allowed its work to be repeated.
    pub(super) may_rerun: bool,
    pub(super) may_be_resolved: bool,
}

impl Task {
    pub(super) fn new(id: TaskId, run: RunId, index: u32) -> Task {
        Task {
            id,
            run,
            index,
            is_undo: false,
            attempted: None,
            output: None,
            has_begun: false,
            attempts: 0,
            lease: None,
            effect: OutcomeKind::NotStarted,
            is_done: false,
            may_rerun: false,
            may_be_resolved: false,
        }
    }

    fn outcome(&self) -> OutcomeKind {
        let is_released = self.has_begun && self.effect == OutcomeKind::NotStarted;
        if self.lease.is_some() || is_released {
            self.effect.max(OutcomeKind::Unknown)
        } else {
            self.effect
        }
    }
}

impl Item {
    /// The id of its task or child. It is empty if neither was created.
    pub(super) fn id(&self) -> String {
        let child = self.child.as_ref().map(|it| it.address.1.clone());
        self.task.map(|it| it.to_string()).or(child).unwrap_or_default()
    }
}

impl Child {
    pub(super) fn has_ended(&self) -> bool {
        !self.outcomes.is_empty() || self.is_detached
    }
}

/// Returns `None` if the item has not ended.
pub(super) fn outcome_of(status: ItemStatus) -> Option<OutcomeKind> {
    match status {
        ItemStatus::Completed => Some(OutcomeKind::Completed),
        ItemStatus::Failed => Some(OutcomeKind::Failed),
        ItemStatus::NotStarted => Some(OutcomeKind::NotStarted),
        ItemStatus::Unknown => Some(OutcomeKind::Unknown),
        ItemStatus::Cancelled => Some(OutcomeKind::Cancelled),
        ItemStatus::Running
        | ItemStatus::Cancelling
        | ItemStatus::CancelRejected
        | ItemStatus::Incident => None,
    }
}

impl Ledger {
    pub(super) fn has_succeeded(&self, item: &Item) -> bool {
        item.task.is_some_and(|id| self.tasks[&id.number].effect == OutcomeKind::Completed)
            || item.child.as_ref().is_some_and(|it| it.outcomes.contains(&OutcomeKind::Completed))
    }

    pub(super) fn reported_number(&self, item: &Item) -> Option<i64> {
        self.tasks[&item.task?.number].output
    }

    /// Whether the parent of a task still wants its work.
    pub(super) fn is_wanted(&self, task: &Task) -> bool {
        let run = &self.runs[task.run];
        if task.is_undo {
            self.instances.get(&run.parent).is_some_and(|it| it.created == run.parent_created)
        } else {
            run.is_wanted()
        }
    }

    pub(super) fn is_true_outcome(&self, run: &Run, item: &Item, outcome: OutcomeKind) -> bool {
        match (item.task, &item.child, outcome) {
            (_, _, OutcomeKind::Completed) if run.may_be_resolved => true,
            (Some(task), _, _) => self.tasks[&task.number].outcome() == outcome,
            (None, None, _) => outcome == OutcomeKind::NotStarted,
            (None, Some(child), OutcomeKind::Unknown) => child.is_detached || run.abandons(),
            (None, Some(child), _) => child.outcomes.contains(&outcome),
        }
    }

    /// Checks an item as its parent lists it.
    pub(super) fn check_item(&mut self, view: &View, id: RunId, listed: &InvocationItem) -> Check {
        let task: Option<TaskId> =
            listed.task.as_ref().and_then(|_| listed.id.as_ref()?.parse().ok());
        let item = self.runs[id].items.entry(listed.index).or_default();
        item.incident = listed.incident;
        let before = item.status.replace(listed.status);
        let known_task = std::mem::replace(&mut item.task, task);
        let run = &self.runs[id];
        ensure!(
            before.is_none() || known_task == task,
            ONCE,
            "an item has another task: {listed:?} in {run:?}"
        );
        if before == Some(listed.status) {
            return Ok(());
        }
        ensure!(
            before.and_then(outcome_of).is_none(),
            TRUE_OUTCOME,
            "an outcome has changed: {before:?} to {listed:?}"
        );
        if let Some(task) = task {
            self.tasks.entry(task.number).or_insert(Task::new(task, id, listed.index));
            check_queued_task(view, run, listed, task)?;
        }
        let Some(outcome) = outcome_of(listed.status) else { return Ok(()) };
        let is_true = self.is_true_outcome(run, &run.items[&listed.index], outcome);
        ensure!(is_true, TRUE_OUTCOME, "an outcome is false: {listed:?} in {run:?}");
        Ok(())
    }
}

/// Checks that a task is in its queue until its item ends, and has that item as its input.
fn check_queued_task(view: &View, run: &Run, listed: &InvocationItem, id: TaskId) -> Check {
    let task = view.task(run.parent.0, id).ok();
    ensure!(
        task.is_none() == outcome_of(listed.status).is_some(),
        TRUE_OUTCOME,
        "the queue disagrees: {listed:?} has {task:?}"
    );
    let mut input = run.opened().input.iter().flatten();
    if input.any(|(_, expression)| expression.text() == "item")
        && !run.has_new_input
        && let (Some(input), Some(values)) = (task.and_then(|it| it.input), &run.values)
        && let Some(found) = input.get("n")
    {
        ensure!(
            values.get(listed.index as usize).copied() == found.as_i64(),
            ONCE,
            "a task has the wrong item: {found} for {listed:?} in {run:?}"
        );
    }
    Ok(())
}

fn number_in(output: &Output) -> Option<i64> {
    let Output::Json(text) = output else { return None };
    text.parse::<Value>().ok()?["n"].as_i64()
}

/// # Tasks
impl Ledger {
    pub(super) fn note_reports(&mut self, command: &Command, reply: &Reply) -> Check {
        let is_committed = matches!(reply, Reply::Committed(_))
            || matches!(reply, Reply::Transacted(it) if it.failed.is_none());
        for step in steps_of(command) {
            let Command::Task(TaskCommand { operation, .. }) = step else { continue };
            match (operation, reply) {
                (Operation::Complete { lease, output }, _) if is_committed => self.note_report(
                    *lease,
                    OutcomeKind::Completed,
                    Some(output),
                    ReportStatus::Completed,
                )?,
                (
                    Operation::Poll { reports, .. },
                    Reply::Task(TaskReply::Polled { results, .. }),
                ) => {
                    for (report, result) in reports.iter().zip(results) {
                        let effect = match &report.action {
                            Action::Complete(_) => OutcomeKind::Completed,
                            Action::Fail { error, .. } if error.code == "output_invalid" => {
                                OutcomeKind::Completed
                            }
                            Action::Fail { error, .. } if error.code == "outcome_unknown" => {
                                OutcomeKind::Unknown
                            }
                            // The reference model checks when an attempt times out.
                            Action::Fail { permanent: false, .. } | Action::Release { .. }
                                if result.error == Some(Failure::Timeout) =>
                            {
                                OutcomeKind::Unknown
                            }
                            Action::Fail { .. } => OutcomeKind::Failed,
                            Action::Release { .. } => OutcomeKind::NotStarted,
                        };
                        let output =
                            if let Action::Complete(it) = &report.action { Some(it) } else { None };
                        self.note_report(report.lease, effect, output, result.result)?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn note_report(
        &mut self,
        lease: Lease,
        effect: OutcomeKind,
        output: Option<&Output>,
        status: ReportStatus,
    ) -> Check {
        if matches!(
            status,
            ReportStatus::LeaseLost | ReportStatus::AlreadyCompleted | ReportStatus::Unprocessed
        ) {
            return Ok(());
        }
        let Some(task) = self.tasks.get_mut(&lease.number).filter(|it| it.lease == Some(lease))
        else {
            return Err(Violation::safety(
                ONCE,
                format!("a report has no lease: {lease} is {status:?}"),
            ));
        };
        task.lease = None;
        if let Some(output) = output {
            task.output = number_in(output);
        }
        task.effect = task.effect.max(effect);
        task.is_done = effect == OutcomeKind::Completed;
        task.attempts -= u32::from(status == ReportStatus::Released);
        let task = &self.tasks[&lease.number];
        let run = &self.runs[task.run];
        ensure!(
            self.is_wanted(task) || status == ReportStatus::Cancelled,
            ONCE,
            "a cancelled task has gone on: {lease} is {status:?} in {run:?}"
        );
        self.touched.insert(run.parent.clone());
        self.count(Counter::TaskReported);
        Ok(())
    }

    /// Checks the attempts that a poll has started.
    pub(super) fn check_leases(&mut self, view: &View, command: &Command, reply: &Reply) -> Check {
        let (Command::Task(poll), Reply::Task(TaskReply::Polled { leases, .. })) = (command, reply)
        else {
            return Ok(());
        };
        for lease in leases {
            if !self.tasks.contains_key(&lease.number) {
                for leased in view
                    .leased_tasks(&poll.machine, &[*lease], self.now_ms)
                    .expect("the store is intact")
                {
                    self.touched.insert(address(&poll.machine, &leased.instance));
                }
                self.check_touched(view)?;
            }
            let Some(task) = self.tasks.get(&lease.number) else {
                return Err(Violation::safety(ONCE, format!("a task belongs to no run: {lease}")));
            };
            self.check_may_start(view, task)?;
            let task = self.tasks.get_mut(&lease.number).expect("it was just found");
            if task.lease.replace(*lease).is_some() {
                task.effect = task.effect.max(OutcomeKind::Unknown);
            }
            task.has_begun = true;
            task.attempts += 1;
            task.is_done = false;
            task.may_rerun = false;
            if !task.is_undo {
                self.check_arguments(view, lease.number)?;
            }
        }
        Ok(())
    }

    fn check_may_start(&self, view: &View, task: &Task) -> Check {
        let run = &self.runs[task.run];
        ensure!(
            self.is_wanted(task) || run.closed_at == Some(self.step),
            ONCE,
            "a cancelled task has started: {task:?} in {run:?}"
        );
        ensure!(!task.is_done || task.may_rerun, ONCE, "a task is repeated: {task:?} in {run:?}");
        // The newest version supplies `retry`, so any version since the run's own may have applied.
        let name = view.task(run.parent.0, task.id).expect("a leased task is open").task;
        let allowed = (run.origin.0.version()..)
            .map_while(|version| view.definition(run.parent.0, Some(version)).ok())
            .filter_map(|definition| Some(definition.task(&name)?.retry.attempts))
            .max();
        ensure!(Some(task.attempts) < allowed, ATTEMPTS, "it starts again: {task:?} in {run:?}");
        Ok(())
    }

    /// No job may be queued.
    pub(super) fn check_tasks_are_wanted(&self, view: &View) -> Check {
        for machine in MACHINES {
            for task in all_pages(|cursor| {
                view.list_tasks(machine, None, None, 1_000, cursor)
                    .ok()
                    .map(|it| (it.tasks, it.cursor))
            }) {
                let known = self.tasks.get(&task.id.number);
                let is_wanted = known.is_some_and(|it| self.is_wanted(it));
                ensure!(
                    is_wanted != (task.status == TaskStatus::Cancelling),
                    "cancelled work ends",
                    "a task disagrees with its run: {task:?} is {known:?}"
                );
            }
        }
        Ok(())
    }
}

/// # Children
impl Ledger {
    /// Changes what is known about an instance, if it is a child.
    pub(super) fn note_child(&mut self, address: &Address, change: impl FnOnce(&mut Child)) {
        if let Some((id, index)) = self.instances.get(address).and_then(|it| it.parent)
            && let Some(child) = &mut self.runs[id].items.entry(index).or_default().child
        {
            change(child);
        }
    }

    /// Returns the run and the index of a child that has just been created.
    pub(super) fn check_new_child(
        &mut self,
        view: &View,
        address: &Address,
    ) -> Result<Option<(RunId, u32)>, Violation> {
        let link = describe(view, address).parent.expect("a child names its parent");
        let Some(&id) = self.runs_by_number.get(&link.invocation) else {
            ensure!(!link.waiting, ONCE, "a child belongs to no run: {address:?} of {link:?}");
            return Ok(None);
        };
        let run = &mut self.runs[id];
        ensure!(
            run.opened().work.name() == address.0
                && run.values.as_ref().is_none_or(|it| (link.index as usize) < it.len()),
            ONCE,
            "a child was not invoked: {address:?} in {run:?}"
        );
        ensure!(
            run.is_wanted() || (run.abandons() && !run.is_told),
            ONCE,
            "a cancelled child has started: {address:?} in {run:?}"
        );
        let running =
            run.items.values().flat_map(|it| &it.child).filter(|it| !it.has_ended()).count();
        let has_room = run.opened().max_concurrency.is_none_or(|max| running < max as usize);
        ensure!(
            has_room || (run.abandons() && !link.waiting),
            ONCE,
            "more than `maxConcurrency` children run: {run:?}"
        );
        let item = run.items.entry(link.index).or_default();
        let earlier = item.child.replace(Child { address: address.clone(), ..Child::default() });
        ensure!(
            earlier.is_none_or(|it| it.is_detached && std::mem::take(&mut item.may_rerun)),
            ONCE,
            "a child is repeated: {address:?} in {run:?}"
        );
        self.count(Counter::ChildCreated);
        Ok(Some((id, link.index)))
    }

    /// Checks the event with which a parent cancels its child.
    pub(super) fn check_cancellation(&mut self, address: &Address) -> Check {
        let mut is_first = false;
        self.note_child(address, |child| {
            is_first = !std::mem::replace(&mut child.is_cancelled, true)
        });
        ensure!(is_first, ONCE, "a child is cancelled twice: {address:?}");
        Ok(())
    }

    /// Checks that a parent waits only for a child that is at work. No job may be queued.
    pub(super) fn check_child_will_report(
        &self,
        run: &Run,
        item: &Item,
        described: &Described,
        backlog: &Backlog,
    ) -> Check {
        if item.task.is_some()
            || item.status.is_none_or(|it| it == ItemStatus::Incident || outcome_of(it).is_some())
        {
            return Ok(());
        }
        let will_report = item.child.as_ref().is_some_and(|child| {
            let is_at_work = described.get(&child.address).is_some_and(|it| {
                !it.is_final && it.parent.as_ref().is_some_and(|link| link.waiting)
            });
            is_at_work || waits_to_reach(backlog, &child.address, &run.parent)
        });
        // An item that an operator has retried counts as running while it waits for a limit.
        let waits_for_place = run.is_repaired && run.is_blocked(backlog);
        ensure!(
            will_report || waits_for_place,
            TOLD_ONCE,
            "the outcome of a child has vanished: {item:?} in {run:?}"
        );
        Ok(())
    }

    /// Checks that a child is wanted, or has been asked to stop. No job may be queued.
    pub(super) fn check_is_no_orphan(
        &self,
        address: &Address,
        instance: &Instance,
        backlog: &Backlog,
    ) -> Check {
        let Some((id, index)) = self.instances[address].parent else { return Ok(()) };
        let run = &self.runs[id];
        let Some(child) = run.items[&index].child.as_ref().filter(|it| !it.has_ended()) else {
            return Ok(());
        };
        let is_abandoned = run.abandons() && instance.parent.as_ref().is_some_and(|it| !it.waiting);
        if run.is_wanted() {
            ensure!(
                !child.is_cancelled && !is_abandoned,
                NO_ORPHAN,
                "a wanted child was cancelled: {address:?} in {run:?}"
            );
        } else {
            ensure!(
                child.is_cancelled || is_abandoned || waits_to_reach(backlog, &run.parent, address),
                NO_ORPHAN,
                "a child was not cancelled: {address:?} in {run:?}"
            );
        }
        Ok(())
    }
}

fn waits_to_reach(backlog: &Backlog, from: &Address, to: &Address) -> bool {
    backlog.waiting.iter().any(|it| {
        it.machine == from.0
            && it.instance == from.1
            && parse_address(it.target.as_deref()).as_ref() == Some(to)
    })
}
