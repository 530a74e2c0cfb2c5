//! Invocations, as `docs/reference/invocations.md` describes them. Entering a state opens a run of
//! each of its invocations, and the items of a run are tasks or children.

mod arguments;
mod child;
mod finish;
mod item;
mod migration;
mod open;
mod remedy;
mod start;
mod stopped;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_api::incident::WorkKind;
use quorate_api::task::{TaskId, error_code};

pub(super) use self::child::{ParentLink, Report};
use super::blocked::Work;
use super::{Address, Instance, Model};
use crate::declared::random::Key;
use crate::declared::random::chart::{Chart, Invoke, Invoked};
use crate::declared::random::data::{Context, Effect, Guard};
use crate::declared::random::observe::{Cause, Subject};

/// What an instance knows of its runs, which are given by their numbers.
#[derive(Clone, Debug, Default)]
pub(super) struct Invocations {
    /// Those of its active states.
    open: Vec<u64>,
    /// During a migration, the invocations of the new version that continue them.
    successors: BTreeMap<u64, Declaration>,
    /// The latest of each name. `None` if there may have been one whose outcomes are lost.
    latest: BTreeMap<&'static str, Option<u64>>,
    /// Those that the next `invoke.stopped` reports.
    stopped: Vec<u64>,
    awaits_stopped: bool,
    /// Whether it has ended without a chance to undo a run that needed it.
    has_left_effects: bool,
    pub(super) stopped_due_ms: Option<u64>,
}

/// An invocation in one version of a machine.
#[derive(Clone, Debug)]
struct Declaration {
    chart: Arc<Chart>,
    state: String,
    position: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Run {
    parent: Address,
    /// The number of the parent's ancestors.
    depth: u8,
    name: &'static str,
    /// The declaration in the parent's version, until the run is closed.
    current: Declaration,
    /// The declaration and the context with which it was opened. Its items come from these.
    origin: Declaration,
    context: Context,
    /// What [`Invocations::latest`] had for the invocation whose outcomes it reads.
    source: EarlierRun,
    /// For each item, what its input adds. `None` until `forEach` has been evaluated.
    values: Option<Vec<u64>>,
    /// Those that have started.
    items: Vec<Item>,
    is_cancelled: bool,
    /// Whether the parent has left the state.
    is_closed: bool,
    has_ended: bool,
    error: Option<ChosenError>,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
enum EarlierRun {
    None,
    Lost,
    Number(u64),
}

/// The code of a failure, and the guard of the `onError` that was chosen for it.
#[derive(Clone, Debug)]
struct ChosenError {
    code: String,
    guard: Option<Guard>,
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
    /// Whether it is an incident, or has been retried and waits for a place.
    has_failed: bool,
    /// Whether its last attempt has left an output that does not fit.
    has_kept_output: bool,
    is_cancelled: bool,
    /// Whether its child has yet to take its cancellation.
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

    /// Work that was done. `output` is `None` if it does not fit.
    pub(super) fn completion(output: Option<u64>) -> Ending {
        Ending {
            effect: Effect::Completed,
            result: output.ok_or_else(|| error_code::OUTPUT_INVALID.to_owned()),
        }
    }
}

impl Declaration {
    fn invoke(&self) -> &Invoke {
        &self.chart.states[&self.state].invoke[self.position]
    }
}

impl PartialEq for Declaration {
    fn eq(&self, other: &Declaration) -> bool {
        Arc::ptr_eq(&self.chart, &other.chart)
            && self.state == other.state
            && self.position == other.position
    }
}

impl Invocations {
    /// The runs whose outcomes the instance may still read.
    fn readable(&self) -> BTreeSet<u64> {
        self.open
            .iter()
            .chain(&self.stopped)
            .chain(self.latest.values().flatten())
            .copied()
            .collect()
    }
}

impl Run {
    fn is_running(&self) -> bool {
        !self.is_cancelled && !self.has_ended
    }

    fn has_unstarted_items(&self) -> bool {
        self.values.as_ref().is_none_or(|values| self.items.len() < values.len())
    }

    fn is_complete(&self) -> bool {
        !self.has_unstarted_items() && self.items.iter().all(|item| item.has_ended)
    }

    fn needs_undo(&self) -> bool {
        self.is_cancelled
            && self
                .items
                .iter()
                .any(|item| matches!(item.effect, Effect::Completed | Effect::Unknown))
    }

    /// Whether it was cancelled, but must still create all its children.
    fn is_abandoning(&self) -> bool {
        self.is_cancelled && self.error.is_none() && self.origin.invoke().abandon
    }

    fn subject(&self) -> Subject {
        let kind = match self.origin.invoke().work {
            _ if self.is_complete() => WorkKind::Transition,
            Invoked::Task(_) => WorkKind::Task,
            Invoked::Machine(_) => WorkKind::Child,
        };
        Subject::new(kind, self.name)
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
        self.block(Work::Run(number), run.parent, run.subject(), cause);
    }

    pub(super) fn has_unstarted_items(&self, number: u64) -> bool {
        self.runs.get(&number).is_some_and(Run::has_unstarted_items)
    }

    pub(super) fn is_cancelled(&self, item: ItemId) -> bool {
        self.runs[&item.run].is_cancelled
    }

    /// Whether work of states that the instance has left is still going on.
    pub(super) fn is_stopping(&self, parent: Address) -> bool {
        self.runs.values().any(|run| run.parent == parent && run.is_closed && !run.has_ended)
    }

    pub(super) fn runs_with_children(&self, parent: &Instance, machine: &'static str) -> Vec<u64> {
        let Invocations { open, latest, .. } = &parent.invocations;
        let all = open.iter().chain(latest.values().flatten()).copied();
        all.filter(|number| self.runs[number].origin.invoke().work == Invoked::Machine(machine))
            .collect()
    }

    pub(super) fn ready_runs(&self) -> impl Iterator<Item = (&'static str, Work)> {
        let live = self.runs.iter().filter(|(_, run)| !run.has_ended);
        let ready = live.filter(|(number, run)| {
            let has_lagging_item =
                run.is_cancelled && self.open_items(**number).any(|(_, item)| !item.is_cancelled);
            has_lagging_item || run.is_complete() || self.may_start_item(**number)
        });
        ready.map(|(number, run)| (run.parent.key.machine, Work::Run(*number)))
    }

    /// The runs whose outcomes something may still read.
    fn readable_runs(&self) -> BTreeSet<u64> {
        let mut numbers: BTreeSet<u64> =
            self.instances.values().flat_map(|it| it.invocations.readable()).collect();
        for run in self.runs.values().filter(|run| !run.has_ended) {
            if let EarlierRun::Number(number) = run.source {
                numbers.insert(number);
            }
        }
        numbers
    }

    /// This only keeps the scans of the model short.
    pub(super) fn forget_old_runs(&mut self) {
        let readable = self.readable_runs();
        self.runs.retain(|number, run| !run.has_ended || readable.contains(number));
    }
}
