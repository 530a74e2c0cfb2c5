//! Accounts for tasks and children: none starts twice or too often, and none outlives its run.

use quorate_api::instance::Instance;
use quorate_api::relations::{InvocationItem, ItemStatus};
use quorate_api::task::{Lease, ReportStatus, TaskId, TaskStatus, error_code};

use quorate_machine::task::{Action, Operation, TaskCommand, TaskReply};
use quorate_machine::{Command, Reply, View};
use quorate_sim::check::Violation;

use super::deferred::has_unlisted;
use super::feed::steps_of;
use super::runs::{Run, TOLD_ONCE};
use super::{
    Address, Backlog, Check, Counter, Described, Ledger, RunId, address, all_pages, describe,
    parse_address,
};
use crate::abstentions::{Excuse, Subject};
use crate::definitions::MACHINES;

const ONCE: &str = "each item runs once";
const ATTEMPTS: &str = "no handler starts more often than `attempts` allows";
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

#[derive(Clone, Debug, Default)]
pub(super) struct Child {
    address: Address,
    /// Whether it has been in a final state. An operator may have revived it since.
    pub(super) has_finished: bool,
    /// Whether an operator has deleted or abandoned it.
    pub(super) is_detached: bool,
    pub(super) is_cancelled: bool,
}

/// What the workers know about a task.
#[derive(Clone, Debug)]
pub(super) struct Task {
    pub(super) id: TaskId,
    pub(super) run: RunId,
    /// Whether it undoes an item of that run.
    pub(super) is_undo: bool,
    /// Whether it has had a lease.
    pub(super) has_begun: bool,
    /// Its leases since an operator has last retried it, without those that were released.
    pub(super) attempts: u32,
    /// The latest lease, until its worker has reported.
    pub(super) lease: Option<Lease>,
    /// Whether any attempt has done the work.
    pub(super) has_succeeded: bool,
    /// Whether the latest attempt has done the work.
    pub(super) is_done: bool,
    /// Whether an operator has allowed its work to be repeated.
    pub(super) may_rerun: bool,
    pub(super) may_be_resolved: bool,
}

impl Task {
    pub(super) fn new(id: TaskId, run: RunId) -> Task {
        Task {
            id,
            run,
            is_undo: false,
            has_begun: false,
            attempts: 0,
            lease: None,
            has_succeeded: false,
            is_done: false,
            may_rerun: false,
            may_be_resolved: false,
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
        self.has_finished || self.is_detached
    }
}

impl Ledger {
    /// Whether the parent of a task still wants its work.
    pub(super) fn is_wanted(&self, task: &Task) -> bool {
        let run = &self.runs[task.run];
        if task.is_undo {
            self.instances.get(&run.parent).is_some_and(|it| it.created == run.parent_created)
        } else {
            run.is_wanted()
        }
    }

    /// Checks an item as its parent lists it.
    pub(super) fn check_item(&mut self, id: RunId, listed: &InvocationItem) -> Check {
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
        if let Some(task) = task {
            self.tasks.entry(task.number).or_insert(Task::new(task, id));
        }
        Ok(())
    }
}

/// # Tasks
impl Ledger {
    pub(super) fn note_reports(&mut self, command: &Command, reply: &Reply) -> Check {
        let is_committed = matches!(reply, Reply::Committed(_))
            || matches!(reply, Reply::Transacted(it) if it.failed.is_none());
        for step in steps_of(command) {
            let Command::Task(TaskCommand { operation, .. }) = step else { continue };
            match (operation, reply) {
                (Operation::Complete { lease, append_failed, .. }, _) if is_committed => {
                    self.note_report((*lease, *append_failed), true, ReportStatus::Completed)?;
                }
                (
                    Operation::Poll { reports, .. },
                    Reply::Task(TaskReply::Polled { results, .. }),
                ) => {
                    for (report, result) in reports.iter().zip(results) {
                        let has_succeeded = match &report.action {
                            Action::Complete(_) => true,
                            Action::Fail { error, .. } => error.code == error_code::OUTPUT_INVALID,
                            Action::Release { .. } => false,
                        };
                        self.note_report(
                            (report.lease, report.append_failed),
                            has_succeeded,
                            result.result,
                        )?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn note_report(
        &mut self,
        (lease, append_failed): (Lease, bool),
        has_succeeded: bool,
        status: ReportStatus,
    ) -> Check {
        if matches!(
            status,
            ReportStatus::LeaseLost | ReportStatus::AlreadyCompleted | ReportStatus::Unprocessed
        ) {
            return Ok(());
        }
        self.succeeded_leases.extend(has_succeeded.then_some(lease));
        self.incomplete_leases.extend(append_failed.then_some(lease));
        let Some(task) = self.tasks.get_mut(&lease.number).filter(|it| it.lease == Some(lease))
        else {
            return Err(Violation::safety(
                ONCE,
                format!("a report has no lease: {lease} is {status:?}"),
            ));
        };
        task.lease = None;
        task.has_succeeded |= has_succeeded;
        task.is_done = has_succeeded;
        task.attempts = task.attempts.saturating_sub((status == ReportStatus::Released).into());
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
            task.lease = Some(*lease);
            self.tally.offer(Subject::Attempts, 1);
            task.has_begun = true;
            task.attempts += 1;
            task.is_done = false;
            task.may_rerun = false;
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
            run.is_wanted() || (run.abandons() && !run.is_told),
            ONCE,
            "a cancelled child has started: {address:?} in {run:?}"
        );
        let item = run.items.entry(link.index).or_default();
        let earlier = item.child.replace(Child { address: address.clone(), ..Child::default() });
        ensure!(
            earlier.is_none_or(|it| it.is_detached && std::mem::take(&mut item.may_rerun)),
            ONCE,
            "a child is repeated: {address:?} in {run:?}"
        );
        self.tally.offer(Subject::Children, 1);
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

    /// Returns the run that has cancelled a child, and its event, if the child seems to defer that. A
    /// deferred message from the parent can look the same.
    pub(super) fn deferred_cancellation(&self, child: &Instance) -> Option<(&Run, &str)> {
        let (id, index) = self.instances[&address(&child.machine, &child.id)].parent?;
        let run = &self.runs[id];
        let event = run.cancel_event.as_deref()?;
        let is_listed = child.deferred.iter().any(|it| {
            it.event == event && parse_address(it.actor.as_deref()).as_ref() == Some(&run.parent)
        });
        let is_accepted = run.items[&index].child.as_ref()?.is_cancelled;
        (is_listed && !run.is_wanted() && !is_accepted).then_some((run, event))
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
            || !matches!(item.status, Some(ItemStatus::Running | ItemStatus::Cancelling))
        {
            return Ok(());
        }
        let will_report = item.child.as_ref().is_some_and(|child| {
            let is_at_work = described.get(&child.address).is_some_and(|it| {
                !it.is_final && it.parent.as_ref().is_some_and(|link| link.waiting)
            });
            is_at_work || waits_to_reach(backlog, &child.address, &run.parent)
        });
        // An item that an operator has retried counts as running while it waits for the quota.
        let is_waiting = run.is_repaired && run.is_blocked(backlog);
        ensure!(
            will_report || is_waiting,
            TOLD_ONCE,
            "the outcome of a child has vanished: {item:?} in {run:?}"
        );
        Ok(())
    }

    /// Checks that each child is wanted, or has been asked to stop. No job may be queued.
    pub(super) fn check_no_orphans(&mut self, described: &Described, backlog: &Backlog) -> Check {
        described.iter().try_for_each(|(address, it)| self.check_is_no_orphan(address, it, backlog))
    }

    fn check_is_no_orphan(
        &mut self,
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
                child.is_cancelled
                    || is_abandoned
                    || self.deferred_cancellation(instance).is_some()
                    || waits_to_reach(backlog, &run.parent, address)
                    || self.tally.excuses(Excuse::CancellationUnlisted, has_unlisted(instance)),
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
