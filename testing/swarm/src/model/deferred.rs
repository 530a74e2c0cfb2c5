//! Deferred events, as `docs/guides/messages.md` describes them.

use quorate_api::incident::WorkKind;
use quorate_machine::RejectionCode;

use super::blocked::Work;
use super::coverage::{
    CANCEL_DEFERRED, CANCEL_DROPPED, CANCEL_FAILED, CHILD_CANCELLED, DEFERRED_DROPPED,
    DEFERRED_FULL, DEFERRED_RELEASED,
};
use super::message::Message;
use super::{Instance, Model, Selected, Source};
use crate::definitions::chart::{CANCEL, Handler};
use crate::model::Key;
use crate::model::observe::{Cause, Envelope, Subject};

/// The deferred events of one instance.
#[derive(Clone, Debug, Default)]
pub(super) struct Deferred {
    /// Oldest first.
    events: Vec<DeferredEvent>,
    /// Since when they are to be offered.
    pub(super) due_ms: Option<u64>,
}

#[derive(Clone, Debug)]
struct DeferredEvent {
    /// `None` for the event with which a parent cancels its child.
    message: Option<Message>,
    /// Whether the present state has yet to decide on it.
    is_released: bool,
}

impl DeferredEvent {
    fn name(&self) -> &str {
        self.message.as_ref().map_or(CANCEL, |it| &it.envelope.event)
    }
}

impl Deferred {
    pub(super) fn names(&self) -> Vec<String> {
        self.events.iter().map(|it| it.name().to_owned()).collect()
    }

    /// Otherwise only a change of state releases the events.
    pub(super) fn is_offered_after_each_revision(&self) -> bool {
        self.due_ms.is_some() || self.has_cancellation()
    }

    pub(super) fn has_cancellation(&self) -> bool {
        self.events.iter().any(|it| it.message.is_none())
    }

    fn messages(&self) -> impl Iterator<Item = &Message> {
        self.events.iter().filter_map(|it| it.message.as_ref())
    }
}

impl Instance {
    /// Releases a cancellation, and the other events that the present state does not defer.
    pub(super) fn release_deferred(&mut self, now_ms: u64) {
        for index in 0..self.deferred.events.len() {
            let event = &self.deferred.events[index];
            self.deferred.events[index].is_released =
                event.message.is_none() || !self.always_defers(event.name());
            self.deferred.due_ms = Some(now_ms);
        }
    }

    /// Whether it has deferred an event for which it has no use once it has migrated to `new`.
    pub(super) fn would_drop_deferred(&self, new: &Instance) -> bool {
        self.deferred.names().iter().any(|event| {
            let defers = self.handlers(event).iter().any(|it| matches!(it, Handler::Defer));
            !new.chart.knows(event) || (defers && new.handlers(event).is_empty())
        })
    }
}

impl Model {
    pub(super) fn defer(
        &mut self,
        key: Key,
        event: &str,
        payload: Option<u64>,
        source: Source<'_>,
    ) -> Result<(), RejectionCode> {
        let instance = &self.instances[&key];
        let envelope = Envelope {
            sender: None,
            receiver: key,
            event: event.to_owned(),
            payload,
            time_ms: self.now_ms,
        };
        let message = match source {
            Source::Caller => Message::new(envelope, instance.address()),
            Source::Message(sent) => {
                Message::new(Envelope { sender: sent.envelope.sender, ..envelope }, sent.owner)
            }
            Source::Transaction => return Err(RejectionCode::WouldDefer),
        };
        let of_callers = instance.deferred.messages().filter(|it| it.is_from_caller()).count();
        if message.is_from_caller() && of_callers >= self.limits.max_deferred_events {
            self.count(DEFERRED_FULL, true);
            return Err(RejectionCode::LimitReached);
        }
        let event = DeferredEvent { message: Some(message), is_released: false };
        self.instance_mut(key).deferred.events.push(event);
        Ok(())
    }

    /// Adds the cancellation to the deferred events of a child, and offers them.
    pub(super) fn defer_cancellation(&mut self, key: Key) {
        let now_ms = self.now_ms;
        let child = self.instance_mut(key);
        if !child.deferred.has_cancellation() {
            child.deferred.events.push(DeferredEvent { message: None, is_released: false });
            child.release_deferred(now_ms);
        }
        self.fire_timers(key);
    }

    /// Offers an instance the oldest of its released events.
    pub(super) fn offer_deferred(&mut self, key: Key) {
        let deferred = &mut self.instance_mut(key).deferred;
        let Some(index) = deferred.events.iter().position(|it| it.is_released) else {
            deferred.due_ms = None;
            return;
        };
        deferred.events[index].is_released = false;
        let mut rest = deferred.clone();
        let event = rest.events.remove(index);
        rest.due_ms.take_if(|_| rest.events.is_empty());
        let Some(message) = event.message else { return self.offer_cancellation(key, rest) };
        let Envelope { event, payload, .. } = &message.envelope;
        match self.select(&self.instances[&key], event, *payload) {
            Ok(Selected::Take(step)) => {
                // A blocked timeout lets the event stay deferred.
                let Ok(mut step) = self.check_step(&self.instances[&key], *step) else { return };
                self.count(DEFERRED_RELEASED, true);
                step.instance.deferred = rest;
                self.commit(step);
            }
            Ok(Selected::Ignore) => self.instance_mut(key).deferred = rest,
            Ok(Selected::Defer) => {}
            Err(code) => {
                self.instance_mut(key).deferred = rest;
                self.reject_later(message, code);
            }
        }
    }

    /// `rest` are the other deferred events of the child.
    fn offer_cancellation(&mut self, key: Key, rest: Deferred) {
        let child = self.instances[&key].clone();
        let owner = child.address();
        match self.select_handler(&child, CANCEL, None) {
            _ if child.awaited_by().is_none() => {
                self.count(CANCEL_DROPPED, true);
                self.instance_mut(key).deferred = rest;
            }
            Ok(Some(Selected::Take(mut step)))
                if self.check_step(&child, (*step).clone()).is_ok() =>
            {
                self.count(CHILD_CANCELLED, true);
                step.instance.deferred = rest;
                step.instance.parent.iter_mut().for_each(|link| link.has_accepted_cancel = true);
                self.commit(*step);
            }
            Ok(None | Some(Selected::Ignore | Selected::Defer)) if child.chart.knows(CANCEL) => {
                self.count(CANCEL_DEFERRED, true)
            }
            Ok(_) | Err(_) => {
                self.count(CANCEL_FAILED, true);
                let subject = Subject::new(WorkKind::DeferredEvent, CANCEL);
                return self.block(Work::Cancel(owner), owner, subject, Cause::failed_transition());
            }
        }
        self.blocked.remove(&Work::Cancel(owner));
    }

    /// A deletion drops a cancellation and the events of callers, and rejects the messages.
    pub(super) fn drop_deferred(&mut self, instance: &Instance) {
        self.blocked.remove(&Work::Cancel(instance.address()));
        for message in instance.deferred.messages().filter(|it| !it.is_from_caller()) {
            self.count(DEFERRED_DROPPED, true);
            let mut message = message.clone();
            message.is_dropped = true;
            self.reject_later(message, RejectionCode::InstanceNotFound);
        }
    }
}
