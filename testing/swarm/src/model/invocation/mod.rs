//! Invocations, as `docs/reference/invocations.md` describes them. Entering a state opens a run of
//! each of its invocations, and the items of a run are tasks or children.

mod arguments;
mod child;
mod finish;
mod item;
mod migration;
mod open;
mod remedy;
mod spawn;
mod start;
mod undo;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_api::incident::WorkKind;
use quorate_api::task::{TaskId, error_code};

pub(super) use self::child::{ParentLink, Report};
use self::undo::Stack;
use super::blocked::Work;
use super::task::Arguments;
use super::{Address, Instance, Model};
use crate::definitions::chart::{Chart, Invoke, Invoked};
use crate::definitions::data::{Context, Effect};
use crate::model::Key;
use crate::model::observe::{Cause, Subject};

/// What an instance knows of its runs, which are given by their numbers.
#[derive(Clone, Debug, Default)]
pub(super) struct Invocations {
    /// Those of its active states.
    open: Vec<u64>,
    /// During a migration, the invocations of the new version that continue them.
    successors: BTreeMap<u64, Declaration>,
    /// The latest of each name, among those with `forEach` or children.
    latest: BTreeMap<&'static str, u64>,
    undo_log: Vec<Stack>,
    /// Since when the next step of its `compensate` state is due.
    pub(super) compensation_due_ms: Option<u64>,
}

/// An invocation in one version of a machine.
#[derive(Clone, Debug)]
struct Declaration {
    chart: Arc<Chart>,
    state: String,
    position: usize,
    is_spawned: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Run {
    parent: Address,
    /// The number of the parent's ancestors.
    depth: u8,
    name: &'static str,
    /// The declaration in the parent's version, until the run is closed.
    current: Declaration,
    /// Whether it is spawned, and its parent has migrated to a version without that spawn.
    is_orphaned: bool,
    /// The declaration and the context with which it was opened. Its items come from these.
    origin: Declaration,
    context: Context,
    /// Set if its items are the undo tasks of another run, whose declarations and context it
    /// shares.
    undo: Option<Undo>,
    /// The number of items. `None` until `forEach` has been evaluated.
    total: Option<usize>,
    /// Those that have started.
    items: Vec<Item>,
    is_cancelled: bool,
    /// Whether the parent has left the state.
    is_closed: bool,
    /// Whether the parent has taken its `onDone` or `onError`.
    is_finished: bool,
    /// Whether its items have ended, and it has no transition left to take.
    has_ended: bool,
    /// The code of the failure that `onError` has matched.
    error: Option<String>,
}

#[derive(Clone, Debug)]
struct Undo {
    /// The number of the run that it undoes.
    source: u64,
    /// The `compensate` state that has opened the run.
    state: String,
    /// The arguments of its tasks.
    entries: Vec<Arguments>,
}

#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct ItemId {
    pub(super) run: u64,
    pub(super) index: u32,
}

#[derive(Clone, Debug, Default)]
struct Item {
    task: Option<TaskId>,
    child: Option<Key>,
    effect: Effect,
    output: Option<u64>,
    /// Whether it is an incident.
    has_failed: bool,
    /// Whether its last attempt has left an incompatible output.
    has_kept_output: bool,
    is_cancelled: bool,
    /// Whether its child has yet to receive its cancellation.
    must_ask_child: bool,
    has_ended: bool,
}

/// How a task or a child has ended.
#[derive(Clone, Debug)]
pub(super) struct Ending {
    pub(super) effect: Effect,
    /// The output, or the code of the error.
    pub(super) result: Result<u64, String>,
}

impl Ending {
    pub(super) fn failure(effect: Effect, code: &str) -> Ending {
        Ending { effect, result: Err(code.to_owned()) }
    }

    /// Work that was done. `output` is `None` if it is incompatible.
    pub(super) fn completion(output: Option<u64>) -> Ending {
        Ending {
            effect: Effect::Completed,
            result: output.ok_or_else(|| error_code::OUTPUT_INVALID.to_owned()),
        }
    }
}

impl Declaration {
    fn invoke(&self) -> &Invoke {
        let state = &self.chart.states[&self.state];
        &(if self.is_spawned { &state.spawns } else { &state.invoke })[self.position]
    }
}

impl PartialEq for Declaration {
    fn eq(&self, other: &Declaration) -> bool {
        Arc::ptr_eq(&self.chart, &other.chart)
            && self.state == other.state
            && self.position == other.position
    }
}

impl Run {
    fn is_running(&self) -> bool {
        !self.is_cancelled && !self.has_ended
    }

    fn has_unstarted_items(&self) -> bool {
        (!self.is_cancelled || self.is_abandoning()) && self.total != Some(self.items.len())
    }

    fn is_complete(&self) -> bool {
        !self.has_unstarted_items() && self.items.iter().all(|item| item.has_ended)
    }

    /// Whether the parent must now take its `onDone` or `onError`.
    fn owes_transition(&self) -> bool {
        let is_open = self.undo.is_none() && !self.is_closed && !self.is_finished;
        is_open && (self.error.is_some() || self.is_complete())
    }

    /// Whether it was cancelled, but must still create all its children.
    fn is_abandoning(&self) -> bool {
        self.is_cancelled && self.error.is_none() && self.origin.invoke().abandon
    }

    fn item_subject(&self) -> Subject {
        let is_task = self.undo.is_some() || matches!(self.origin.invoke().work, Invoked::Task(_));
        Subject::new(if is_task { WorkKind::Task } else { WorkKind::Child }, self.name)
    }
}

impl Model {
    fn run_mut(&mut self, number: u64) -> &mut Run {
        self.runs.get_mut(&number).expect("the run exists")
    }

    fn item_mut(&mut self, id: ItemId) -> &mut Item {
        &mut self.run_mut(id.run).items[id.index as usize]
    }

    /// Returns an item that has started and not ended.
    fn open_item(&self, id: ItemId) -> Option<&Item> {
        self.runs.get(&id.run)?.items.get(id.index as usize).filter(|item| !item.has_ended)
    }

    fn open_items(&self, run: u64) -> impl Iterator<Item = (ItemId, &Item)> {
        let ids = (0..).map(move |index| ItemId { run, index });
        ids.zip(&self.runs[&run].items).filter(|(_, item)| !item.has_ended)
    }

    fn block_run(&mut self, number: u64, cause: Cause) {
        let run = &self.runs[&number];
        let subject = if run.owes_transition() {
            Subject::new(WorkKind::Transition, run.name)
        } else {
            run.item_subject()
        };
        self.block(Work::Run(number), run.parent, subject, cause);
    }

    pub(super) fn has_unstarted_items(&self, number: u64) -> bool {
        self.runs.get(&number).is_some_and(Run::has_unstarted_items)
    }

    pub(super) fn is_cancelled(&self, item: ItemId) -> bool {
        self.runs[&item.run].is_cancelled
    }

    /// Whether an instance has cancelled work that has not ended. A run whose `onError` is blocked
    /// does not count yet.
    pub(super) fn is_stopping(&self, parent: Address) -> bool {
        let mut own = self.runs.values().filter(|run| run.parent == parent && !run.is_spawned());
        own.any(|run| run.is_cancelled && !run.has_ended && !run.owes_transition())
    }

    pub(super) fn runs_with_children(&self, parent: &Instance, machine: &'static str) -> Vec<u64> {
        let Invocations { open, latest, .. } = &parent.invocations;
        // After a migration, a run counts only if the new version declares such children for it.
        let creates = |invoke: &&Invoke| invoke.work == Invoked::Machine(machine);
        let open = open.iter().filter(|it| creates(&self.runs[it].current.invoke()));
        let latest =
            parent.chart.invocations().filter(creates).filter_map(|it| latest.get(it.name));
        open.chain(latest).copied().filter(|it| creates(&self.runs[it].origin.invoke())).collect()
    }

    pub(super) fn ready_runs(&self) -> impl Iterator<Item = (&'static str, Work)> {
        let live = self.runs.iter().filter(|(_, run)| !run.has_ended);
        let ready = live.filter(|(number, run)| {
            let has_lagging_item =
                run.is_cancelled && self.open_items(**number).any(|(_, item)| !item.is_cancelled);
            has_lagging_item
                || run.owes_transition()
                || run.is_complete()
                || self.may_start_item(**number)
        });
        ready.map(|(number, run)| (run.parent.key.machine, Work::Run(*number)))
    }

    /// Removes the runs that nothing refers to. This only keeps the scans of the model short.
    pub(super) fn forget_old_runs(&mut self) {
        let mut known = BTreeSet::<u64>::new();
        for Invocations { open, latest, undo_log, .. } in
            self.instances.values().map(|it| &it.invocations)
        {
            known.extend(open.iter().chain(latest.values()));
            known.extend(undo_log.iter().flat_map(|stack| &stack.runs));
        }
        let open = self.runs.values().filter(|run| !run.has_ended);
        known.extend(open.filter_map(|run| Some(run.undo.as_ref()?.source)));
        self.runs.retain(|number, run| !run.has_ended || known.contains(number));
    }
}
