//! Which transition a run takes, and when the run ends.

use quorate_api::task::error_code;
use quorate_machine::RejectionCode;

use super::Run;
use crate::definitions::chart::Transition;
use crate::definitions::data::DECLINED;
use crate::model::Model;
use crate::model::blocked::Work;
use crate::model::coverage::{
    COMPENSATION_WAITED, LIST_DONE, ON_ERROR_BEFORE_END, ON_ERROR_BLOCKED, ON_ERROR_TAKEN,
    SPAWN_HANDLED, SPAWN_RECORDED,
};
use crate::model::macrostep::{Macrostep, first_enabled};
use crate::model::observe::Cause;

/// The payload with which the guards of `onError` are evaluated.
fn error_payload(code: &str) -> u64 {
    u64::from(code == DECLINED)
}

impl Model {
    /// Takes the transition that a run owes, or ends the run if all its items have ended. If the
    /// run is blocked instead, returns the code with which a transaction is rejected.
    pub(in crate::model) fn conclude(&mut self, number: u64) -> Option<RejectionCode> {
        let run = self.runs.get(&number).filter(|run| !run.has_ended)?.clone();
        if run.owes_transition() {
            // Only an operator retries an incident.
            return if self.is_incident(&Work::Run(number)) {
                None
            } else {
                self.finish_run(number)
            };
        }
        if !run.is_complete() {
            return None;
        }
        self.end_run(number);
        let mut parent = self.instance_at(run.parent)?.clone();
        if run.undo.is_some() && !run.items.is_empty() {
            self.record_undone(&parent, &run);
        } else {
            self.plan_compensation(&mut parent);
            let is_due = parent.invocations.compensation_due_ms.is_some();
            self.count(COMPENSATION_WAITED, is_due && run.is_cancelled);
            self.instances.insert(parent.key, parent);
        }
        None
    }

    /// Takes `onDone` or `onError`, or blocks the run and returns why.
    pub(super) fn finish_run(&mut self, number: u64) -> Option<RejectionCode> {
        let run = self.runs[&number].clone();
        match self.decide_outcome(number, &run) {
            Ok(step) => {
                self.count(ON_ERROR_TAKEN, run.error.is_some());
                self.count(ON_ERROR_BEFORE_END, !run.is_complete());
                self.run_mut(number).is_finished = true;
                self.run_mut(number).has_ended = run.is_complete();
                self.blocked.remove(&Work::Run(number));
                self.commit(step);
                self.resume_retention(run.parent);
                None
            }
            Err(code) => {
                self.count(ON_ERROR_BLOCKED, run.error.is_some());
                self.block_run(number, Cause::failed_transition());
                Some(code)
            }
        }
    }

    pub(super) fn end_run(&mut self, number: u64) {
        self.run_mut(number).has_ended = true;
        self.resume_retention(self.runs[&number].parent);
        self.blocked.remove(&Work::Run(number));
    }

    fn decide_outcome(&mut self, number: u64, run: &Run) -> Result<Macrostep, RejectionCode> {
        let invoke = run.current.invoke();
        let outputs = run.items.iter().filter_map(|item| item.output);
        let (transitions, payload) = match &run.error {
            Some(code) => (&invoke.on_error[..], error_payload(code)),
            None if invoke.on_done.is_empty() => (&[Transition::default()][..], 0),
            None if invoke.for_each.is_some() => (&invoke.on_done[..], outputs.count() as u64),
            None => (&invoke.on_done[..], outputs.sum()),
        };
        let parent = &self.instances[&run.parent.key];
        if run.is_spawned() {
            let handlers = run
                .handlers()
                .map(|it| if run.error.is_some() { &it.on_error } else { &it.on_done });
            let is_unmatched = run.error.is_none()
                && self.check_not_timed_out(parent).is_ok()
                && matches!(first_enabled(transitions, parent, Some(payload)), Ok(None));
            if handlers.is_none_or(Vec::is_empty) || parent.has_ended() || is_unmatched {
                let step = Macrostep::new(parent, self.now_ms);
                self.count(SPAWN_RECORDED, true);
                return Ok(step);
            }
        }
        let state = run.current.state.as_str();
        let is_last = parent.leaves().contains(&state)
            && parent.invocations.open.iter().filter(|other| **other != number).all(|other| {
                self.runs[other].is_finished || self.runs[other].current.state != state
            });
        let step = self.decide(parent, (state, transitions), payload, is_last)?;
        self.count(LIST_DONE, is_last && run.current.chart.states[state].invoke.len() > 1);
        self.count(SPAWN_HANDLED, run.is_spawned());
        Ok(step)
    }

    /// Checks that a guard of `onError` holds for a failure. Otherwise returns the code of the
    /// incident.
    pub(super) fn match_on_error<'a>(&self, number: u64, code: &'a str) -> Result<(), &'a str> {
        let run = &self.runs[&number];
        let parent = &self.instances[&run.parent.key];
        let on_error = &run.handlers().filter(|_| !parent.has_ended()).ok_or(code)?.on_error;
        let matched = first_enabled(on_error, parent, Some(error_payload(code)));
        matched.map_err(|_| error_code::TRANSITION_FAILED)?.map(drop).ok_or(code)
    }
}
