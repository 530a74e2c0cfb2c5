//! Accounts for the runs of invocations: one for each stay in the state, with one outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use quorate_api::incident::Incident;
use quorate_api::instance::Instance;
use quorate_api::relations::InvocationStatus;
use quorate_api::task::TaskId;
use quorate_definition::invocation::{Invocation, InvocationId};
use quorate_machine::{Definition, LogPosition, RepairAction, View};
use quorate_sim::check::Violation;

use super::feed::{Change, Record};
use super::items::Item;

use super::{Account, Address, Backlog, Check, Described, Ledger, address, all_pages};

pub(super) const TOLD_ONCE: &str = "each parent is told once that its items have ended";
const ONE_RUN: &str = "each stay in a state runs its invocations once";
const NO_WAIT: &str = "no parent waits without a reason";

#[derive(Clone)]
pub(super) struct Run {
    pub(super) parent: Address,
    /// See [`Account::created`].
    pub(super) parent_created: LogPosition,
    /// The revision of the parent that has opened it.
    pub(super) revision: u64,
    /// How many children it is known to need. A `forEach` shows that only once it is evaluated.
    pub(super) min_children: u32,
    /// Its present declaration.
    pub(super) definition: Arc<Definition>,
    pub(super) id: InvocationId,
    /// All names that it has had, oldest first. An incident keeps the name under which it was raised.
    /// The last is empty if a migration has given its name to another invocation.
    pub(super) names: Vec<Arc<str>>,
    /// The declaration with which it was opened.
    pub(super) origin: (Arc<Definition>, InvocationId),
    pub(super) cancel_event: Option<Arc<str>>,

    /// The registry's number. It stays unknown if one step opens and closes the run.
    pub(super) number: Option<u64>,
    pub(super) items: BTreeMap<u32, Item>,
    /// Whether the parent has taken `onDone` or `onError`.
    pub(super) is_told: bool,
    /// The step in which the parent has left the state.
    pub(super) closed_at: Option<u64>,
    pub(super) is_closed_by_operator: bool,
    /// Whether it has been seen to stop.
    pub(super) is_stopping: bool,

    pub(super) is_repaired: bool,
    pub(super) may_be_resolved: bool,
    /// The revisions that have left its parent in a `compensate` state which selects it.
    pub(super) undo_requests: BTreeSet<u64>,
    pub(super) is_committed: bool,
}

impl fmt::Debug for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Run { parent, number, items, .. } = self;
        write!(f, "run {number:?} of {} in {parent:?}  with {items:?}", self.declared().name)
    }
}

/// The path of the invoking state, or an empty one at the top level.
pub(super) fn path_of<'a>(definition: &'a Definition, declared: &Invocation) -> &'a str {
    declared.state.map_or("", |it| definition.state_name(it))
}

fn task_of(incident: &Incident) -> Option<TaskId> {
    incident.target.as_ref()?.parse().ok()
}

fn cancel_event_of(declared: &Invocation) -> Option<Arc<str>> {
    declared.work.child()?.cancel_event.clone()
}

impl Run {
    pub(super) fn new(address: &Address, account: &Account, id: InvocationId) -> Run {
        let declared = account.definition.invocation(id);
        Run {
            parent: address.clone(),
            parent_created: account.created,
            revision: account.revision,
            min_children: declared.for_each.is_none().into(),
            definition: Arc::clone(&account.definition),
            id,
            names: vec![declared.name.clone()],
            cancel_event: cancel_event_of(declared),
            origin: (Arc::clone(&account.definition), id),
            number: None,
            items: BTreeMap::new(),
            is_told: false,
            closed_at: None,
            is_closed_by_operator: false,
            is_stopping: false,
            is_repaired: false,
            may_be_resolved: false,
            undo_requests: BTreeSet::new(),
            is_committed: false,
        }
    }

    pub(super) fn declared(&self) -> &Invocation {
        self.definition.invocation(self.id)
    }

    pub(super) fn opened(&self) -> &Invocation {
        self.origin.0.invocation(self.origin.1)
    }

    pub(super) fn state(&self) -> &str {
        path_of(&self.definition, self.declared())
    }

    pub(super) fn name(&self) -> &str {
        self.names.last().expect("it has had a name since it was opened")
    }

    pub(super) fn was_called(&self, name: &str) -> bool {
        self.names.iter().any(|it| **it == *name)
    }

    /// Whether some of its work waits or is an incident.
    pub(super) fn is_blocked(&self, backlog: &Backlog) -> bool {
        self.names.iter().any(|name| backlog.has(&self.parent, name))
    }

    pub(super) fn abandons(&self) -> bool {
        self.opened().work.child().is_some() && self.cancel_event.is_none()
    }

    pub(super) fn is_open(&self) -> bool {
        self.closed_at.is_none() && !self.is_told
    }

    /// Whether the parent still wants the work of its items.
    pub(super) fn is_wanted(&self) -> bool {
        self.is_open() && !self.is_stopping
    }

    /// Whether one of its tasks is still in the queue, or one of its children still runs for it.
    pub(super) fn is_at_work(&self, view: &View) -> bool {
        !self.abandons()
            && self.items.values().any(|item| {
                item.task.is_some_and(|id| view.task(self.parent.0, id).is_ok())
                    || item.child.as_ref().is_some_and(|it| !it.has_ended())
            })
    }
}

impl Ledger {
    /// Closes and opens the runs of an instance that has moved.
    pub(super) fn update_runs(&mut self, address: &Address, change: &Change<'_>) {
        let account = self.instances.get_mut(address).expect("it has just moved");
        let definition = Arc::clone(&account.definition);
        let mut closed = std::mem::take(&mut account.active);
        for id in definition.active_invocations(&account.states) {
            let declared = definition.invocation(id);
            let is_declared =
                |run: &Run| run.id == id && run.definition.version() == definition.version();
            let kept = closed.iter().position(|it| is_declared(&self.runs[*it]));
            if let Some(index) = kept.filter(|_| !change.entered.contains(&declared.state)) {
                account.active.push(closed.remove(index));
                continue;
            }
            account.active.push(self.runs.len());
            let run = Run::new(address, account, id);
            self.abandoning.extend(run.abandons().then_some(self.runs.len()));
            self.runs.push(run);
        }
        for id in &closed {
            self.runs[*id].closed_at = Some(self.step);
            self.runs[*id].is_closed_by_operator = change.is_by_operator();
        }
        account.cancelled.append(&mut closed);
    }

    /// Checks the `onDone` or `onError` that an instance takes.
    pub(super) fn check_outcome(
        &mut self,
        view: &View,
        address: &Address,
        event: &str,
        record: &Record,
    ) -> Check {
        let account = &self.instances[address];
        let is_awaited = |run: &Run| {
            !run.is_told
                && [run.declared().done_name(), run.declared().error_name()].contains(&event)
        };
        let Some(id) = account.active.iter().copied().find(|id| is_awaited(&self.runs[*id])) else {
            return Err(Violation::safety(
                TOLD_ONCE,
                format!("no such run is open: {address:?} has {record:?}"),
            ));
        };
        self.runs[id].is_told = true;
        if event == self.runs[id].declared().error_name() {
            self.account(address).cancelled.push(id);
            return Ok(());
        }
        let run = &self.runs[id];
        ensure!(!run.is_at_work(view), TOLD_ONCE, "an item is still at work: {run:?}");
        Ok(())
    }

    /// Finds the run of each active invocation among those that an instance lists.
    pub(super) fn identify_runs(&mut self, address: &Address, instance: &Instance) -> Check {
        for &id in &self.instances[address].active {
            let run = &mut self.runs[id];
            let namesakes = instance
                .invocations
                .iter()
                .filter(|it| *it.name == *run.declared().name && it.state == run.state());
            // A migration can give a run the name of a later one that it has closed.
            let Some(listed) =
                namesakes.max_by_key(|it| (Some(it.number) == run.number, it.number))
            else {
                return Err(Violation::safety(
                    ONE_RUN,
                    format!("a run is missing: {run:?} in {instance:?}"),
                ));
            };
            let is_same = *run.number.get_or_insert(listed.number) == listed.number
                && *self.runs_by_number.entry(listed.number).or_insert(id) == id;
            ensure!(is_same, ONE_RUN, "another run is listed: {listed:?} for {run:?}");
            // A run stops before or after its parent takes `onError`.
            ensure!(
                listed.status == InvocationStatus::Stopping
                    || run.is_told == (listed.status == InvocationStatus::Ended),
                TOLD_ONCE,
                "the feed disagrees: {listed:?} for {run:?}"
            );
        }
        Ok(())
    }

    /// Checks the runs that an instance lists, and the items of those from the number `first` on.
    pub(super) fn check_runs(
        &mut self,
        view: &View,
        address: &Address,
        instance: &Instance,
        first: u64,
    ) -> Check {
        self.check_spawned(address, instance)?;
        let active = self.instances[address].active.clone();
        let start = format!("{first}.0");
        for item in all_pages(|cursor| {
            view.children(address.0, &address.1, None, 1_000, cursor.or(Some(&start)))
                .ok()
                .map(|it| (it.items, it.cursor))
        }) {
            if let Some(&id) = self.runs_by_number.get(&item.invocation) {
                self.check_item(id, &item)?;
            }
        }
        for listed in &instance.invocations {
            let id = self.runs_by_number.get(&listed.number).copied();
            ensure!(
                listed.status != InvocationStatus::Running
                    || listed.spawned
                    || id.is_some_and(|id| active.contains(&id)),
                ONE_RUN,
                "a run has outlived its state: {listed:?} in {instance:?}"
            );
            if let Some(id) = id {
                let run = &mut self.runs[id];
                run.is_stopping |= listed.status == InvocationStatus::Stopping;
                run.min_children = run.min_children.max(listed.total);
            }
        }
        Ok(())
    }

    /// Notes what an operator may be about to do to a task or a child.
    pub(super) fn note_repair(&mut self, incident: &Incident, remedy: &RepairAction) {
        let reruns =
            matches!(remedy, RepairAction::Retry { rerun: true } | RepairAction::RetryWith { .. });
        if let Some(task) = task_of(incident).and_then(|it| self.tasks.get_mut(&it.number)) {
            task.may_rerun |= reruns;
            task.may_be_resolved |= matches!(remedy, RepairAction::Resolve(_));
            if matches!(remedy, RepairAction::Retry { .. } | RepairAction::RetryWith { .. }) {
                task.attempts = 0;
            }
        }
        let parent = address(&incident.machine, &incident.instance);
        for run in
            self.runs.iter_mut().filter(|it| it.parent == parent && it.was_called(&incident.name))
        {
            run.is_repaired = true;
            run.may_be_resolved |= matches!(remedy, RepairAction::Resolve(_));
            for item in run.items.values_mut().filter(|it| it.incident == Some(incident.id)) {
                item.may_rerun |= reruns;
            }
        }
    }

    /// Checks that something will move each unfinished run. No job may be queued.
    pub(super) fn check_progress(
        &self,
        view: &View,
        described: &Described,
        backlog: &Backlog,
    ) -> Check {
        for (address, instance) in described {
            for listed in
                instance.invocations.iter().filter(|it| it.status != InvocationStatus::Ended)
            {
                let run = self.runs_by_number.get(&listed.number).map(|id| &self.runs[*id]);
                let mut unnumbered = self.runs.iter().filter(|it| {
                    it.number.is_none() && it.parent == *address && it.was_called(&listed.name)
                });
                let is_blocked = backlog.has(address, &listed.name)
                    || run.map_or_else(
                        || unnumbered.any(|it| it.is_blocked(backlog)),
                        |it| it.is_blocked(backlog),
                    );
                ensure!(
                    listed.running > 0 || is_blocked,
                    NO_WAIT,
                    "a run is idle: {listed:?} in {instance:?}"
                );
                let Some(run) = run else {
                    continue;
                };
                let started = listed.running + listed.completed + listed.failed + listed.incidents;
                let is_full = run
                    .opened()
                    .max_concurrency
                    .is_some_and(|max| listed.running + listed.incidents >= max);
                let waits = backlog
                    .waiting
                    .iter()
                    .any(|it| run.was_called(&it.name) && it.instance == instance.id);
                ensure!(
                    started == listed.total || !run.is_wanted() || is_full || waits,
                    NO_WAIT,
                    "an item does not start: {listed:?} in {instance:?}"
                );
                for item in run.items.values() {
                    self.check_child_will_report(run, item, described, backlog)?;
                }
            }
        }
        self.check_tasks_are_wanted(view)
    }
}
