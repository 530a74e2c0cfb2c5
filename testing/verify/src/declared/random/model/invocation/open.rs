//! How runs follow the states of their instance.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Declaration, EarlierRun, Invocations, Run};
use crate::declared::random::chart::{Chart, Invoke, Invoked, ROOT};
use crate::declared::random::model::blocked::Work;
use crate::declared::random::model::{Instance, Model};

impl Instance {
    /// The invocations of its active states, outermost first.
    pub(super) fn declarations(&self) -> Vec<Declaration> {
        let paths: Vec<&str> = self.chart.active(&self.leaf).collect();
        let mut all = Vec::new();
        for path in paths.into_iter().rev() {
            for position in 0..self.chart.states[path].invoke.len() {
                all.push(Declaration {
                    chart: Arc::clone(&self.chart),
                    state: path.to_owned(),
                    position,
                });
            }
        }
        all
    }
}

/// Whether the latest run of an invocation outlives its state.
pub(super) fn is_kept(chart: &Chart, invoke: &Invoke) -> bool {
    invoke.for_each.is_some()
        || matches!(invoke.work, Invoked::Machine(_))
        || chart.outcomes_read().any(|name| name == invoke.name)
}

pub(super) fn keeps_name(chart: &Chart, name: &str) -> bool {
    chart.invocations().any(|invoke| invoke.name == name && is_kept(chart, invoke))
}

impl Model {
    /// An instance that is imported past its initial state may have run invocations elsewhere.
    pub(in crate::declared::random::model) fn mark_outcomes_lost(new: &mut Instance) {
        if new.leaf != new.chart.initial_leaf(ROOT) {
            new.invocations.latest.extend(new.chart.outcomes_read().map(|name| (name, None)));
        }
    }

    /// Returns the runs that go on after a macrostep that has `entered` these states, and the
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

    /// Whether an instance, which may be migrating, is in a leaf whose invocations have all ended.
    pub(in crate::declared::random::model) fn is_leaf_done(&self, instance: &Instance) -> bool {
        let (kept, _) = self.match_runs(instance, &BTreeSet::new());
        let ended = kept
            .iter()
            .filter(|(number, it)| it.state == instance.leaf && self.runs[number].has_ended)
            .count();
        ended > 0 && ended == instance.chart.states[&instance.leaf].invoke.len()
    }

    /// Closes and opens runs after a macrostep that has `entered` these states.
    pub(in crate::declared::random::model) fn update_runs(
        &mut self,
        old: Option<&Instance>,
        new: &mut Instance,
        entered: &BTreeSet<String>,
    ) {
        let (kept, unmatched) = self.match_runs(new, entered);
        let open = kept.iter().map(|(number, _)| *number).collect();
        let mut closed = std::mem::replace(&mut new.invocations.open, open);
        closed.retain(|number| !new.invocations.open.contains(number));
        if closed.iter().any(|number| !self.runs[number].has_ended)
            || self.begins_to_await_stopped(old, new, entered)
        {
            new.invocations.awaits_stopped = true;
            new.invocations.stopped.extend(&closed);
        }
        for number in closed {
            self.close_run(new, number);
        }
        match old {
            Some(old) if old.chart.version != new.chart.version => {
                self.migrate_runs(old, new, kept)
            }
            Some(_) | None => {}
        }
        let has_opened = !unmatched.is_empty();
        for declaration in unmatched {
            self.open_run(new, declaration);
        }
        if has_opened {
            self.cancel_new_neighbors(new);
        }
        self.plan_stopped(new);
    }

    /// A chosen `onError` also cancels the runs that are opened later. `parent` is not stored yet.
    fn cancel_new_neighbors(&mut self, parent: &Instance) {
        self.instances.insert(parent.key, parent.clone());
        for &number in &parent.invocations.open {
            if let Some(on_error) = self.chosen_on_error(number) {
                self.cancel_neighbors(number, &on_error);
            }
        }
        self.instances.remove(&parent.key);
    }

    pub(in crate::declared::random::model) fn close_all_runs(&mut self, instance: &mut Instance) {
        self.blocked.remove(&Work::Stopped(instance.address()));
        for number in instance.invocations.open.clone() {
            self.close_run(instance, number);
        }
    }

    fn close_run(&mut self, parent: &mut Instance, number: u64) {
        self.run_mut(number).is_closed = true;
        if self.runs[&number].has_ended {
            return;
        }
        self.cancel_run(number);
        if self.runs[&number].is_complete() {
            parent.invocations.has_left_effects |=
                self.runs[&number].needs_undo() && parent.has_ended();
            self.end_run(number);
        }
    }

    fn open_run(&mut self, parent: &mut Instance, declaration: Declaration) {
        let invoke = declaration.invoke();
        let Some(number) = self.run_numbers.pop_front() else {
            return self.require(
                false,
                "entering a state opens its invocations",
                (parent.key, invoke.name),
            );
        };
        let source = match invoke.reads().and_then(|name| parent.invocations.latest.get(name)) {
            None => EarlierRun::None,
            Some(None) => EarlierRun::Lost,
            Some(Some(number)) => EarlierRun::Number(*number),
        };
        parent.invocations.open.push(number);
        if is_kept(&parent.chart, invoke) {
            parent.invocations.latest.insert(invoke.name, Some(number));
        }
        let run = Run {
            parent: parent.address(),
            depth: parent.parent.map_or(0, |link| link.depth),
            name: invoke.name,
            current: declaration.clone(),
            origin: declaration,
            context: parent.context,
            source,
            values: None,
            items: Vec::new(),
            is_cancelled: false,
            is_closed: false,
            has_ended: false,
            error: None,
        };
        self.runs.insert(number, run);
        self.start_first_task(number);
    }
}
