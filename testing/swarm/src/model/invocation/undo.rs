//! The undo log and `compensate` states, as `docs/reference/compensation.md` describes them.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use quorate_api::incident::WorkKind;
use quorate_api::relations::LoggedRun;
use quorate_machine::RejectionCode;

use super::{Item, ItemId, Run, Undo};
use crate::definitions::chart::Invoked;
use crate::definitions::data::{Effect, Field};
use crate::model::Key;
use crate::model::blocked::Work;
use crate::model::coverage::{
    ACCUMULATED, COMMITTED, COMPENSATED, COMPENSATED_PARTLY, COMPENSATION_BLOCKED,
    COMPENSATION_LEFT, UNDONE, of_undone,
};
use crate::model::macrostep::Macrostep;
use crate::model::observe::{Cause, Input, Subject};
use crate::model::proof::{self, Status};
use crate::model::task::Arguments;
use crate::model::{Address, Instance, Model};

/// The most runs of the log that an instance shows.
const MAX_LISTED_RUNS: usize = 100;

/// The logged runs of the invocations with one name.
#[derive(Clone, Debug)]
pub(super) struct Stack {
    /// `None` if a migration has given the name to another invocation.
    pub(super) name: Option<&'static str>,
    /// Oldest first.
    pub(super) runs: Vec<u64>,
    /// It is `Undoing` once a compensation has taken one of the runs.
    status: Status,
}

impl Instance {
    /// Whether the proof holds for its log, if it has just `entered` these states.
    pub(in crate::model) fn is_log_proven(&self, entered: &BTreeSet<String>) -> bool {
        let entered: Vec<&str> = entered.iter().map(String::as_str).collect();
        (self.invocations.undo_log.iter())
            .all(|it| proof::holds_from(&self.chart, it.name, it.status, &self.leaves(), &entered))
    }
}

impl Run {
    fn count(&self, holds: impl Fn(&Item) -> bool) -> u32 {
        self.items.iter().map(|item| u32::from(holds(item))).sum()
    }
}

/// # The log
impl Model {
    pub(super) fn log_run(&mut self, parent: &mut Instance, name: &'static str, number: u64) {
        let log = &mut parent.invocations.undo_log;
        if let Some(stack) = log.iter_mut().find(|it| it.name == Some(name)) {
            self.count(ACCUMULATED, !stack.runs.is_empty());
            stack.runs.push(number);
        } else {
            log.push(Stack { name: Some(name), runs: vec![number], status: Status::Logged });
        }
    }

    pub(super) fn commit_log(&mut self, instance: &mut Instance) {
        self.count(COMMITTED, self.has_log_entry(instance));
        instance.invocations.undo_log.clear();
    }

    fn is_entry(&self, item: &Item) -> bool {
        if item.has_ended {
            return item.effect != Effect::NotStarted;
        }
        item.child.is_some() || item.task.is_some_and(|it| self.tasks.has_had_lease(it.number))
    }

    /// Whether an instance has an item that has been neither kept nor undone.
    pub(in crate::model) fn has_log_entry(&self, instance: &Instance) -> bool {
        let numbers = instance.invocations.undo_log.iter().flat_map(|stack| &stack.runs);
        let mut items = numbers.flat_map(|number| &self.runs[number].items);
        items.any(|item| self.is_entry(item)) || self.undo_run(instance.address()).is_some()
    }

    /// Whether `retain` must not delete an instance yet.
    pub(in crate::model) fn has_work_to_settle(&self, instance: &Instance) -> bool {
        self.is_stopping(instance.address()) || self.has_log_entry(instance)
    }

    /// The log as a client sees it: the run that is being undone, and then the others from the
    /// newest on.
    pub(in crate::model) fn logged_runs(&self, instance: &Instance) -> Vec<LoggedRun> {
        let describe = |number: u64, name: Option<&str>, undone: u32| {
            let run = &self.runs[&number];
            LoggedRun {
                invocation: number,
                name: name.unwrap_or(run.name).to_owned(),
                undo: run.origin.invoke().undo_task().expect("it is logged").to_owned(),
                entries: run.count(|item| item.has_ended && self.is_entry(item)) - undone,
                open_items: run.count(|item| !item.has_ended),
            }
        };
        let mut all = Vec::new();
        for stack in &instance.invocations.undo_log {
            all.extend(stack.runs.iter().map(|number| describe(*number, stack.name, 0)));
        }
        all.sort_by_key(|it| Reverse(it.invocation));
        if let Some(run) = self.undo_run(instance.address()).map(|number| &self.runs[&number])
            && let Some(undo) = &run.undo
        {
            all.insert(0, describe(undo.source, None, run.count(|item| item.has_ended)));
        }
        all.truncate(MAX_LISTED_RUNS);
        all
    }
}

/// # Compensating
impl Model {
    /// The run that is undoing another one.
    pub(super) fn undo_run(&self, parent: Address) -> Option<u64> {
        let is_undoing = |run: &Run| run.parent == parent && run.undo.is_some() && !run.has_ended;
        self.runs.iter().find(|(_, run)| is_undoing(run)).map(|(number, _)| *number)
    }

    /// Whether an instance has work that must end before the next step of a compensation.
    fn holds_compensation(&self, parent: Address) -> bool {
        self.is_stopping(parent) || self.undo_run(parent).is_some()
    }

    /// Works out whether the next step of a compensation is due. New cancelled work unblocks the
    /// step, which is due again when that work has ended.
    pub(super) fn plan_compensation(&mut self, instance: &mut Instance) {
        let work = Work::Compensation(instance.address());
        let is_ready = instance.chart.states[&instance.leaf].compensate.is_some()
            && !self.holds_compensation(instance.address());
        if !is_ready {
            self.blocked.remove(&work);
        }
        let is_due = is_ready && !self.blocked.contains_key(&work);
        instance.invocations.compensation_due_ms = is_due.then_some(self.now_ms);
    }

    /// Begins to undo the newest run that the state selects, or takes `onDone` if there is none.
    pub(in crate::model) fn compensate(&mut self, key: Key) {
        self.instance_mut(key).invocations.compensation_due_ms = None;
        let mut instance = self.instances[&key].clone();
        let owner = instance.address();
        let state = &instance.chart.states[&instance.leaf];
        let log = instance.invocations.undo_log.iter_mut();
        let selected = log.filter(|it| state.compensates(it.name));
        if let Some(stack) = selected.max_by_key(|it| it.runs.last().copied())
            && let Some(number) = stack.runs.pop()
        {
            stack.status = Status::Undoing;
            self.run_mut(number).name = stack.name.unwrap_or(self.runs[&number].name);
            self.open_undo_run(&instance, number);
            self.instances.insert(key, instance);
        } else if self.finish_compensation(&instance).is_err() {
            self.count(COMPENSATION_BLOCKED, true);
            let subject = Subject::new(WorkKind::Transition, "(compensated)");
            self.block(Work::Compensation(owner), owner, subject, Cause::failed_transition());
        }
    }

    fn finish_compensation(&mut self, instance: &Instance) -> Result<(), RejectionCode> {
        let state = &instance.chart.states[&instance.leaf];
        let mut step = self.decide(instance, (&instance.leaf, &state.on_done), 0, false)?;
        let log = &mut step.instance.invocations.undo_log;
        log.retain(|it| !state.compensates(it.name));
        let has_undone = log.len() < instance.invocations.undo_log.len();
        self.count(if log.is_empty() { COMPENSATED } else { COMPENSATED_PARTLY }, has_undone);
        self.blocked.remove(&Work::Compensation(instance.address()));
        self.commit(step);
        Ok(())
    }

    fn open_undo_run(&mut self, parent: &Instance, number: u64) {
        let logged = self.runs[&number].clone();
        let mut entries = Vec::new();
        for (index, item) in (0..).zip(&logged.items) {
            if self.is_entry(item) {
                self.count(of_undone(item.effect), true);
                entries.push(self.undo_arguments(ItemId { run: number, index }));
            }
        }
        self.add_run(Run {
            name: logged.origin.invoke().undo_task().expect("it is logged"),
            total: Some(entries.len()),
            undo: Some(Undo { source: number, state: parent.leaf.clone(), entries }),
            ..Run::new(parent, logged.origin)
        });
    }

    fn undo_arguments(&self, id: ItemId) -> Arguments {
        let run = &self.runs[&id.run];
        let item = &run.items[id.index as usize];
        let (original, input) = match run.origin.invoke().work {
            Invoked::Task(_) => (self.arguments(id), self.input(id)),
            Invoked::Machine(_) => {
                let version = run.origin.chart.version;
                let plain = Arguments { version, key: String::new(), priority: 0, input: None };
                (plain, item.child.and(run.context[Field::Trail]))
            }
        };
        let target = item.task.map(|it| it.to_string()).or(item.child.map(|it| it.id.to_owned()));
        let entry = Input::Entry {
            id: target.unwrap_or_default(),
            input,
            outcome: item.effect.name().to_owned(),
            output: item.output,
        };
        Arguments { input: Some(entry), ..original }
    }

    /// Writes the revision `(undone)`, which takes no transition.
    pub(super) fn record_undone(&mut self, parent: &Instance, run: &Run) {
        self.count(UNDONE, true);
        self.count(COMPENSATION_LEFT, run.undo.as_ref().is_some_and(|it| it.state != parent.leaf));
        self.commit(Macrostep::new(parent, self.now_ms));
    }
}
