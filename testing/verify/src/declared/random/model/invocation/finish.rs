//! Which transition a run takes, and when.

use std::sync::Arc;

use quorate_api::incident::WaitReason;
use quorate_api::task::error_code;
use quorate_machine::RejectionCode;

use super::{ChosenError, Run};
use crate::declared::random::chart::{Transition, is_within};
use crate::declared::random::data::DECLINED;
use crate::declared::random::model::Model;
use crate::declared::random::model::blocked::Work;
use crate::declared::random::model::coverage::{
    LIST_DONE, NEIGHBOR_CANCELLED, ON_ERROR_TAKEN, STOPPED_WAITED,
};
use crate::declared::random::model::macrostep::{
    Macrostep, acting_source, first_enabled, kept_state,
};
use crate::declared::random::observe::Cause;

/// Why a run whose items have all ended takes no transition.
enum Refusal {
    /// Another run must end first.
    Neighbor,
    Rejected(RejectionCode),
}

impl From<RejectionCode> for Refusal {
    fn from(code: RejectionCode) -> Refusal {
        Refusal::Rejected(code)
    }
}

impl Model {
    /// Ends a run if all its items have ended. If the run is blocked instead, returns the code with
    /// which a transaction is rejected.
    pub(in crate::declared::random::model) fn conclude(
        &mut self,
        number: u64,
    ) -> Option<RejectionCode> {
        let run = self.runs.get(&number).filter(|run| run.is_complete() && !run.has_ended)?.clone();
        if run.is_closed {
            self.end_run(number);
            let mut parent = self.instance_at(run.parent)?.clone();
            parent.invocations.has_left_effects |= run.needs_undo() && parent.has_ended();
            self.plan_stopped(&mut parent);
            self.count(STOPPED_WAITED, parent.invocations.stopped_due_ms.is_some());
            self.instances.insert(parent.key, parent);
            return None;
        }
        match self.decide_outcome(number, &run) {
            Ok(mut step) => {
                step.instance.invocations.has_left_effects |=
                    run.needs_undo() && step.instance.has_ended();
                self.count(ON_ERROR_TAKEN, run.error.is_some());
                self.end_run(number);
                self.commit(step);
                None
            }
            Err(Refusal::Neighbor) => {
                self.block_run(number, Cause::Waiting(WaitReason::Invocation));
                Some(RejectionCode::Conflict)
            }
            Err(Refusal::Rejected(code)) => {
                self.block_run(number, Cause::of_transition(code));
                Some(code)
            }
        }
    }

    pub(super) fn end_run(&mut self, number: u64) {
        self.run_mut(number).has_ended = true;
        self.blocked.remove(&Work::Run(number));
    }

    fn decide_outcome(&mut self, number: u64, run: &Run) -> Result<Macrostep, Refusal> {
        let invoke = run.current.invoke();
        let mut transitions = invoke.on_done.clone();
        if run.error.is_some() {
            let chosen = self.chosen_on_error(number).ok_or(RejectionCode::NoTransition)?;
            if !self.cancel_neighbors(number, &chosen) {
                return Err(Refusal::Neighbor);
            }
            transitions = vec![Transition { guard: None, ..chosen }];
        } else if run.is_cancelled {
            let will_leave = self.neighbors(number).any(|(_, other)| other.error.is_some());
            return Err(if will_leave {
                Refusal::Neighbor
            } else {
                RejectionCode::Conflict.into()
            });
        } else if transitions.is_empty() {
            transitions.push(Transition::default());
        }

        let outputs = run.items.iter().filter_map(|item| item.output);
        let payload =
            if invoke.for_each.is_some() { outputs.count() as u64 } else { outputs.sum() };
        let parent = &self.instances[&run.parent.key];
        let state = run.current.state.as_str();
        let is_last = state == parent.leaf
            && self.neighbors(number).all(|(_, other)| other.current.state != state);
        let step = self.decide(parent, &[(state, &transitions)], payload, is_last)?;
        self.count(LIST_DONE, is_last && run.current.chart.states[state].invoke.len() > 1);
        Ok(step.ok_or(RejectionCode::GuardFailed)?)
    }

    pub(super) fn chosen_on_error(&self, number: u64) -> Option<Transition> {
        let run = &self.runs[&number];
        let ChosenError { code, guard } = run.error.as_ref().filter(|_| !run.has_ended)?;
        let chosen = run.current.invoke().on_error.iter().find(|it| it.guard == *guard);
        // A version that lacks the chosen transition chooses again.
        chosen.cloned().or_else(|| self.choose_on_error(number, code).ok())
    }

    /// Returns the first transition of `onError` whose guard holds, or else the code of the incident.
    pub(super) fn choose_on_error<'a>(
        &self,
        number: u64,
        code: &'a str,
    ) -> Result<Transition, &'a str> {
        let run = &self.runs[&number];
        let context = &self.instances[&run.parent.key].context;
        let on_error = &run.current.invoke().on_error;
        let payload = Some(u64::from(code == DECLINED));
        let chosen =
            first_enabled(on_error, context, payload).map_err(|_| error_code::TRANSITION_FAILED)?;
        chosen.cloned().ok_or(code)
    }

    /// The other open runs of the same parent that have not ended.
    fn neighbors(&self, number: u64) -> impl Iterator<Item = (u64, &Run)> {
        let open = &self.instances[&self.runs[&number].parent.key].invocations.open;
        open.iter()
            .map(|other| (*other, &self.runs[other]))
            .filter(move |(other, run)| *other != number && !run.has_ended)
    }

    /// Cancels the other runs within the state of a run, if `on_error` will leave theirs. Returns whether
    /// all their items have ended, so that undoing does not overtake doing.
    pub(super) fn cancel_neighbors(&mut self, number: u64, on_error: &Transition) -> bool {
        let Some(target) = &on_error.target else { return true };
        let run = &self.runs[&number];
        let chart = Arc::clone(&run.current.chart);
        let source =
            acting_source(&self.instances[&run.parent.key].leaf, &run.current.state, on_error);
        let kept = kept_state(source, target, on_error.reenter);
        let is_left = |state: &str| {
            is_within(state, &run.current.state) && (chart.ends(target) || !is_within(kept, state))
        };
        let left: Vec<u64> = self
            .neighbors(number)
            .filter(|(_, other)| is_left(&other.current.state))
            .map(|(other, _)| other)
            .collect();
        for &other in &left {
            if self.run_mut(other).error.take().is_some() || !self.runs[&other].is_cancelled {
                self.count(NEIGHBOR_CANCELLED, true);
                self.cancel_run(other);
            }
        }
        left.iter().all(|other| self.runs[other].is_complete())
    }
}
