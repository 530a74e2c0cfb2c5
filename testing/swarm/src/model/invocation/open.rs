//! How runs follow the states of their instance.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Declaration, Invocations, Run};
use crate::definitions::chart::{Chart, Invoke, Invoked};
use crate::model::blocked::Work;
use crate::model::coverage::UNDO_CANCELLED;
use crate::model::{Instance, Model};

impl Instance {
    /// The invocations of its active states, outermost first.
    pub(super) fn declarations(&self) -> Vec<Declaration> {
        let mut all = Vec::new();
        for path in self.active().into_iter().rev() {
            for position in 0..self.chart.states[path].invoke.len() {
                all.push(Declaration {
                    chart: Arc::clone(&self.chart),
                    state: path.to_owned(),
                    position,
                    is_spawned: false,
                });
            }
        }
        all
    }
}

/// Whether the latest run of an invocation outlives its state.
pub(super) fn is_kept(invoke: &Invoke) -> bool {
    invoke.for_each.is_some() || matches!(invoke.work, Invoked::Machine(_))
}

pub(super) fn keeps_name(chart: &Chart, name: &str) -> bool {
    chart.invocations().any(|invoke| invoke.name == name && is_kept(invoke))
}

impl Model {
    /// Returns the runs that continue after a macrostep that has `entered` these states, and the
    /// invocations that need a new run.
    pub(super) fn match_runs(
        &self,
        instance: &Instance,
        entered: &BTreeSet<String>,
    ) -> (Vec<(u64, Declaration)>, Vec<Declaration>) {
        let Invocations { open, successors, .. } = &instance.invocations;
        let mut kept = Vec::new();
        let mut unmatched = Vec::new();
        for new in instance.declarations() {
            let number = open.iter().find(|number| {
                *successors.get(number).unwrap_or(&self.runs[number].current) == new
            });
            match number.filter(|_| !entered.contains(&new.state)) {
                Some(number) => kept.push((*number, new)),
                None => unmatched.push(new),
            }
        }
        (kept, unmatched)
    }

    /// Whether an instance, which may be migrating, has finished all invocations of `leaf`.
    pub(in crate::model) fn is_leaf_done(&self, instance: &Instance, leaf: &str) -> bool {
        let (kept, _) = self.match_runs(instance, &BTreeSet::new());
        let ended = kept
            .iter()
            .filter(|(number, it)| it.state == leaf && self.runs[number].is_finished)
            .count();
        instance.chart.is_leaf(leaf)
            && ended > 0
            && ended == instance.chart.states[leaf].invoke.len()
    }

    /// Closes and opens runs after a macrostep that has `entered` these states.
    pub(in crate::model) fn update_runs(
        &mut self,
        old: Option<&Instance>,
        new: &mut Instance,
        entered: &BTreeSet<String>,
    ) {
        let (kept, unmatched) = self.match_runs(new, entered);
        let open = kept.iter().map(|(number, _)| *number).collect();
        let mut closed = std::mem::replace(&mut new.invocations.open, open);
        closed.retain(|number| !new.invocations.open.contains(number));
        for number in closed {
            self.close_run(number);
        }
        match old {
            Some(old) if old.chart.version != new.chart.version => {
                self.migrate_runs(old, new, kept)
            }
            Some(_) | None => {}
        }
        if entered.iter().any(|path| new.chart.states[path].commit) {
            self.commit_log(new);
        }
        for declaration in unmatched {
            self.open_run(new, declaration);
        }
        self.plan_compensation(new);
    }

    pub(in crate::model) fn close_all_runs(&mut self, instance: &Instance) {
        self.blocked.remove(&Work::Compensation(instance.address()));
        let undo_run = self.undo_run(instance.address());
        self.count(UNDO_CANCELLED, undo_run.is_some());
        for number in instance.invocations.open.iter().chain(&undo_run) {
            self.close_run(*number);
        }
        self.cancel_spawned(instance.address());
    }

    pub(in crate::model) fn close_run(&mut self, number: u64) {
        self.run_mut(number).is_closed = true;
        // A run that has taken `onError` is cancelled already, and a job of its own ends it.
        if self.runs[&number].has_ended || self.runs[&number].is_finished {
            return;
        }
        self.cancel_run(number);
        if self.runs[&number].is_complete() {
            self.end_run(number);
        }
    }

    fn open_run(&mut self, parent: &mut Instance, declaration: Declaration) {
        let invoke = declaration.invoke().clone();
        let Some(number) = self.add_run(Run::new(parent, declaration)) else { return };
        parent.invocations.open.push(number);
        if is_kept(&invoke) {
            parent.invocations.latest.insert(invoke.name, number);
        }
        if invoke.has_undo {
            self.log_run(parent, invoke.name, number);
        }
        self.start_first_task(number);
    }

    /// Stores a run under the next number that the registry has chosen.
    pub(super) fn add_run(&mut self, run: Run) -> Option<u64> {
        let number = self.run_numbers.pop_front();
        let evidence = (run.parent.key, run.name);
        self.require(number.is_some(), "a state opens its invocations", evidence);
        self.runs.insert(number?, run);
        number
    }
}

impl Run {
    pub(super) fn new(parent: &Instance, declaration: Declaration) -> Run {
        Run {
            parent: parent.address(),
            depth: parent.parent.map_or(0, |link| link.depth),
            name: declaration.invoke().name,
            current: declaration.clone(),
            is_orphaned: false,
            origin: declaration,
            context: parent.context,
            undo: None,
            total: None,
            items: Vec::new(),
            is_cancelled: false,
            is_closed: false,
            is_finished: false,
            has_ended: false,
            error: None,
        }
    }
}
