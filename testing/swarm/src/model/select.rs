//! Which transition an event takes.

use quorate_machine::RejectionCode;

use super::macrostep::{Enabled, Macrostep, acting_source, is_enabled};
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
        self.select_handler(instance, event, payload)?.ok_or_else(|| {
            if !instance.handlers(event).is_empty() {
                RejectionCode::GuardFailed
            } else if !instance.chart.knows(event) {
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
        let offer = Offer { model: self, instance, event, payload };
        let mut together = Vec::new();
        let lists = instance.region_handlers(event).into_iter();
        let results: Vec<_> = lists.map(|it| offer.to(it, &mut together)).collect();
        if results.iter().any(|it| matches!(it, Ok(Some(Selected::Defer)))) {
            return Ok(Some(Selected::Defer));
        }
        let results = results.into_iter().collect::<Result<Vec<_>, _>>()?.into_iter().flatten();
        match results.min_by_key(|it| matches!(it, Selected::Ignore)) {
            leaving @ Some(Selected::Take(_)) => Ok(leaving),
            _ if !together.is_empty() => {
                offer.take(&together)?.ok_or(RejectionCode::LimitReached).map(Some)
            }
            None => offer.to(instance.chart.handlers(&instance.leaf, event), &mut together),
            ignored => Ok(ignored),
        }
    }

    /// Takes the first permitted transition of `source` for the outcome of a run or of a compensation.
    ///
    /// `is_last` says that the outcome ends the last invocation of the leaf `source`.
    pub(super) fn decide(
        &self,
        instance: &Instance,
        (source, transitions): (&str, &[Transition]),
        payload: u64,
        is_last: bool,
    ) -> Result<Macrostep, RejectionCode> {
        self.check_not_timed_out(instance)?;
        let mut code = RejectionCode::GuardFailed;
        for transition in transitions {
            if is_enabled(transition, instance, Some(payload))? {
                let enabled = (acting_source(&instance.leaves(), source, transition), transition);
                let done = (is_last && transition.target.is_none()).then(|| source.to_owned());
                let step = Macrostep::new(instance, self.now_ms).with_done(done);
                let step =
                    self.check_step(instance, step.take(self, &[enabled], Some(payload))?)?;
                if self.admits(Some(instance), &step.instance) {
                    return Ok(step);
                }
                code = RejectionCode::LimitReached;
            }
        }
        Err(code)
    }
}

/// An event that is offered to an instance.
struct Offer<'a> {
    model: &'a Model,
    instance: &'a Instance,
    event: &'a str,
    payload: Option<u64>,
}

impl<'a> Offer<'a> {
    /// Tries `handlers` in order, as long as no guard holds. A transition that stays in its region is
    /// only added to `together`.
    fn to(
        &self,
        handlers: Vec<(&'a str, &'a Handler)>,
        together: &mut Vec<Enabled<'a>>,
    ) -> Result<Option<Selected>, RejectionCode> {
        let Offer { instance: instance @ Instance { chart, .. }, event, payload, .. } = *self;
        for (source, handler) in handlers {
            let transitions = match handler {
                Handler::Ignore => return Ok(Some(Selected::Ignore)),
                _ if event == FINISH && chart.has_key(FINISH) && payload.is_none() => {
                    return Err(RejectionCode::PayloadInvalid);
                }
                Handler::Defer => return Ok(Some(Selected::Defer)),
                Handler::Take(transitions) | Handler::TakeOrIgnore(transitions) => transitions,
            };
            let mut is_full = false;
            for transition in transitions {
                if !is_enabled(transition, instance, payload)? {
                    continue;
                }
                let enabled = (acting_source(&instance.leaves(), source, transition), transition);
                if chart.region_of(source).is_some() && !chart.leaves_region(source, transition) {
                    together.push(enabled);
                    return Ok(None);
                }
                match self.take(&[enabled])? {
                    None => is_full = true,
                    taken => return Ok(taken),
                }
            }
            if is_full {
                return Err(RejectionCode::LimitReached);
            } else if matches!(handler, Handler::TakeOrIgnore(_)) {
                return Ok(Some(Selected::Ignore));
            }
        }
        Ok(None)
    }

    /// `None` if the transitions lead to a full state.
    fn take(&self, enabled: &[Enabled<'_>]) -> Result<Option<Selected>, RejectionCode> {
        let Offer { model, instance, payload, .. } = *self;
        let step = Macrostep::new(instance, model.now_ms).take(model, enabled, payload)?;
        Ok(model.admits(Some(instance), &step.instance).then(|| Selected::Take(step.into())))
    }
}
