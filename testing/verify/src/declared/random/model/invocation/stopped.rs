//! The event `invoke.stopped`.

use std::collections::BTreeSet;

use quorate_api::incident::WorkKind;

use super::Invocations;
use crate::declared::random::Key;
use crate::declared::random::chart::{Invoked, STOPPED, is_within, lineage};
use crate::declared::random::model::blocked::Work;
use crate::declared::random::model::coverage::STOPPED_DELIVERED;
use crate::declared::random::model::{Instance, Model};
use crate::declared::random::observe::{Cause, Subject};

impl Invocations {
    fn forget_stopped(&mut self) {
        self.stopped.clear();
        self.awaits_stopped = false;
    }
}

impl Instance {
    fn waits_in(&self, path: &str) -> bool {
        is_within(&self.leaf, path) && self.chart.states[path].on.contains_key(STOPPED)
    }
}

impl Model {
    /// Whether an instance has come to a state that handles the event.
    pub(super) fn begins_to_await_stopped(
        &self,
        old: Option<&Instance>,
        new: &Instance,
        entered: &BTreeSet<String>,
    ) -> bool {
        let has_waited = |path: &str| {
            let Some(old) = old.filter(|_| !entered.contains(path)) else { return false };
            old.chart.version == new.chart.version || lineage(&old.leaf).any(|it| old.waits_in(it))
        };
        lineage(&new.leaf).any(|path| new.waits_in(path) && !has_waited(path))
    }

    /// Works out whether the event is due.
    pub(super) fn plan_stopped(&self, instance: &mut Instance) {
        if instance.has_ended() || !instance.chart.has_key(STOPPED) {
            instance.invocations.forget_stopped();
        }
        let owner = instance.address();
        instance.invocations.awaits_stopped &=
            lineage(&instance.leaf).any(|path| instance.waits_in(path));
        let is_held = self.is_stopping(owner) || self.blocked.contains_key(&Work::Stopped(owner));
        instance.invocations.stopped_due_ms =
            (instance.invocations.awaits_stopped && !is_held).then_some(self.now_ms);
    }

    pub(in crate::declared::random::model) fn deliver_stopped(&mut self, key: Key) {
        self.instance_mut(key).invocations.stopped_due_ms = None;
        let instance = &self.instances[&key];
        let owner = instance.address();
        let runs = instance.invocations.stopped.iter().map(|number| &self.runs[number]);
        // A version without children cannot read those of an earlier one.
        let readable = runs.filter(|run| {
            matches!(run.origin.invoke().work, Invoked::Task(_))
                || instance.chart.invokes_children()
        });
        let items = readable.flat_map(|run| &run.items);
        let payload = items.map(|item| item.effect as u64).sum();
        let step = match self.decide_event(instance, STOPPED, payload) {
            Ok(step) => step,
            Err(code) => {
                let subject = Subject::new(WorkKind::Transition, STOPPED);
                return self.block(
                    Work::Stopped(owner),
                    owner,
                    subject,
                    Cause::of_transition(code),
                );
            }
        };
        self.blocked.remove(&Work::Stopped(owner));
        if let Some(mut step) = step {
            step.instance.invocations.forget_stopped();
            self.count(STOPPED_DELIVERED, payload > 0);
            self.commit(step);
        } else {
            // The outcomes stay for the next state that asks for them.
            self.instance_mut(key).invocations.awaits_stopped = false;
        }
    }
}
