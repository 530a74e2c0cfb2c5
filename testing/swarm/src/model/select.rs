//! Which transition an event takes.

use quorate_machine::RejectionCode;

use super::macrostep::{Macrostep, acting_source, is_enabled};
use super::{Instance, Model};
use crate::definitions::chart::{FINISH, Handler, Transition};

/// What an instance does with a proposed event.
pub(super) enum Selected {
    Take(Box<Macrostep>),
    Ignore,
    Defer,
}

impl Model {
    /// Finds the first handler of a proposed event that applies.
    pub(super) fn select(
        &self,
        instance: &Instance,
        event: &str,
        payload: Option<u64>,
    ) -> Result<Selected, RejectionCode> {
        let Instance { chart, leaf, .. } = instance;
        self.select_handler(instance, event, payload)?.ok_or_else(|| {
            if !chart.handlers(leaf, event).is_empty() {
                RejectionCode::GuardFailed
            } else if !chart.knows(event) {
                RejectionCode::UnknownEvent
            } else if instance.has_ended() {
                RejectionCode::Final
            } else {
                RejectionCode::NoTransition
            }
        })
    }

    /// Returns `None` if the event has no handler, or if all guards are false.
    pub(super) fn select_handler(
        &self,
        instance: &Instance,
        event: &str,
        payload: Option<u64>,
    ) -> Result<Option<Selected>, RejectionCode> {
        let Instance { chart, leaf, .. } = instance;
        for (source, handler) in chart.handlers(leaf, event) {
            let transitions = match handler {
                Handler::Ignore => return Ok(Some(Selected::Ignore)),
                _ if event == FINISH && chart.has_key(FINISH) && payload.is_none() => {
                    return Err(RejectionCode::PayloadInvalid);
                }
                Handler::Defer => return Ok(Some(Selected::Defer)),
                Handler::Take(transitions) | Handler::TakeOrIgnore(transitions) => transitions,
            };
            if let Some(step) =
                self.first_permitted(instance, source, transitions, payload, false)?
            {
                return Ok(Some(Selected::Take(step.into())));
            }
            if matches!(handler, Handler::TakeOrIgnore(_)) {
                return Ok(Some(Selected::Ignore));
            }
        }
        Ok(None)
    }

    /// Like [`decide`](Self::decide), with the handlers under `on`.
    pub(super) fn decide_event(
        &self,
        instance: &Instance,
        event: &str,
        payload: u64,
    ) -> Result<Option<Macrostep>, RejectionCode> {
        let mut lists = Vec::new();
        for (source, handler) in instance.chart.handlers(&instance.leaf, event) {
            lists.extend(handler.transitions().map(|transitions| (source, transitions)));
            if !matches!(handler, Handler::Take(_)) {
                break;
            }
        }
        self.decide(instance, &lists, payload, false)
    }

    /// Takes the first permitted transition for an event that the cluster raises. `None` if all guards
    /// are false, as opposed to an error, with which a transition was meant but has failed.
    ///
    /// `is_last` says that the event ends the last invocation of the leaf.
    pub(super) fn decide(
        &self,
        instance: &Instance,
        handlers: &[(&str, &[Transition])],
        payload: u64,
        is_last: bool,
    ) -> Result<Option<Macrostep>, RejectionCode> {
        for (source, transitions) in handlers {
            self.check_not_timed_out(instance)?;
            if let Some(step) =
                self.first_permitted(instance, source, transitions, Some(payload), is_last)?
            {
                return Ok(Some(step));
            }
        }
        Ok(None)
    }

    /// `None` if no guard holds, which alone leads on to the next handler.
    fn first_permitted(
        &self,
        instance: &Instance,
        source: &str,
        transitions: &[Transition],
        payload: Option<u64>,
        is_last: bool,
    ) -> Result<Option<Macrostep>, RejectionCode> {
        let mut result = Ok(None);
        for transition in transitions {
            if is_enabled(transition, &instance.context, payload)? {
                let step = Macrostep::new(instance, self.now_ms)
                    .with_leaf_done(is_last && transition.target.is_none())
                    .take(
                        self,
                        acting_source(&instance.leaf, source, transition),
                        transition,
                        payload,
                    )?;
                if self.admits(Some(instance), &step.instance) {
                    return Ok(Some(step));
                }
                result = Err(RejectionCode::LimitReached);
            }
        }
        result
    }
}
