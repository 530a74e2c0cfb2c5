//! Deferred events, as `docs/reference/messages.md` describes them.

use quorate_api::incident::{WaitReason, WorkKind};
use quorate_machine::{RejectionCode, Trigger};

use super::blocked::Work;
use super::coverage::{DEFERRED_DROPPED, DEFERRED_FULL, DEFERRED_RELEASED};
use super::message::Message;
use super::{Address, Instance, Model, Selected, Source};
use crate::declared::random::Key;
use crate::declared::random::chart::Handler;
use crate::declared::random::observe::{Cause, Envelope, Subject};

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
    message: Message,
    /// Whether the present state has yet to decide on it.
    is_released: bool,
}

impl Deferred {
    pub(super) fn names(&self) -> Vec<String> {
        self.events.iter().map(|it| it.message.envelope.event.clone()).collect()
    }

    /// Whether `sender` has sent an event with the name of a released one.
    pub(super) fn has_released_from(&self, sender: Address) -> bool {
        let mut sent = self
            .events
            .iter()
            .map(|it| &it.message)
            .filter(|it| !it.is_from_caller() && it.owner == sender);
        sent.any(|it| self.is_released(&it.envelope.event))
    }

    fn is_released(&self, event: &str) -> bool {
        self.events.iter().any(|it| it.is_released && it.message.envelope.event == event)
    }
}

impl Instance {
    /// Whether it has deferred an event for which it has no use once it has migrated to `new`.
    pub(super) fn would_drop_deferred(&self, new: &Instance) -> bool {
        self.deferred.names().iter().any(|event| {
            let defers = self
                .chart
                .handlers(&self.leaf, event)
                .iter()
                .any(|(_, it)| matches!(it, Handler::Defer));
            !new.chart.knows(event) || (defers && new.chart.handlers(&new.leaf, event).is_empty())
        })
    }
}

impl Model {
    /// Finds the next proposal on the way to a deferred event that must wait: first the event, and then
    /// a state in which that event leads into a full one.
    pub(in crate::declared::random) fn step_towards_wait(
        &self,
        event: &str,
    ) -> Option<(Key, Trigger)> {
        let defers = |it: &Instance| {
            matches!(it.chart.handlers(&it.leaf, event).first(), Some((_, Handler::Defer)))
        };
        self.instances.iter().filter(|(_, it)| defers(it)).find_map(|(key, instance)| {
            let mut leaves = instance.chart.states.iter().filter(|(_, it)| it.initial.is_none());
            let (leaf, _) = leaves.find(|(leaf, _)| {
                let moved = Instance { leaf: (*leaf).clone(), ..instance.clone() };
                matches!(self.select(&moved, event, None), Err(RejectionCode::LimitReached))
            })?;
            let trigger = if instance.deferred.names().iter().any(|name| name == event) {
                Trigger::Force { state: leaf.clone(), skip_undo: true }
            } else {
                Trigger::Event(event.to_owned())
            };
            Some((*key, trigger))
        })
    }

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
        let events = &instance.deferred.events;
        let of_callers = events.iter().filter(|it| it.message.is_from_caller()).count();
        if message.is_from_caller() && of_callers >= self.limits.max_deferred_events {
            self.count(DEFERRED_FULL, true);
            return Err(RejectionCode::LimitReached);
        }
        let is_released = instance.deferred.is_released(event);
        self.instance_mut(key).deferred.events.push(DeferredEvent { message, is_released });
        Ok(())
    }

    /// Releases the events that the state of a new revision does not defer.
    pub(super) fn release_deferred(&self, instance: &mut Instance, has_moved: bool) {
        let is_releasing = instance.deferred.due_ms.is_some()
            || self.is_waiting(&Work::Deferred(instance.address()));
        if !has_moved && !is_releasing {
            return;
        }
        for event in &mut instance.deferred.events {
            let handlers = instance.chart.handlers(&instance.leaf, &event.message.envelope.event);
            event.is_released = !matches!(handlers.first(), Some((_, Handler::Defer)));
            instance.deferred.due_ms = Some(self.now_ms);
        }
    }

    /// Offers an instance the oldest of its released events.
    pub(super) fn offer_deferred(&mut self, key: Key) {
        let instance = &self.instances[&key];
        let owner = instance.address();
        self.blocked.remove(&Work::Deferred(owner));
        let Some(index) = instance.deferred.events.iter().position(|it| it.is_released) else {
            self.instance_mut(key).deferred.due_ms = None;
            return;
        };
        let mut rest = instance.deferred.clone();
        let message = rest.events.remove(index).message;
        rest.due_ms.take_if(|_| rest.events.is_empty());
        let Envelope { event, payload, .. } = &message.envelope;
        match self.select(instance, event, *payload) {
            Ok(Selected::Take(mut step)) => {
                self.count(DEFERRED_RELEASED, true);
                step.instance.deferred = rest;
                self.commit(*step);
            }
            Ok(Selected::Ignore) => self.instance_mut(key).deferred = rest,
            Ok(Selected::Defer) => {
                self.instance_mut(key).deferred.events[index].is_released = false
            }
            Err(RejectionCode::LimitReached) => {
                self.instance_mut(key).deferred.due_ms = None;
                let subject = Subject::new(WorkKind::DeferredEvent, event);
                self.block(
                    Work::Deferred(owner),
                    owner,
                    subject,
                    Cause::Waiting(WaitReason::Limit),
                );
            }
            Err(code) => {
                self.instance_mut(key).deferred = rest;
                self.reject_later(message, code);
            }
        }
    }

    /// A deletion cancels the events of callers, and rejects the messages.
    pub(super) fn drop_deferred(&mut self, instance: &Instance) {
        self.blocked.remove(&Work::Deferred(instance.address()));
        for event in instance.deferred.events.iter().filter(|it| !it.message.is_from_caller()) {
            self.count(DEFERRED_DROPPED, true);
            let mut message = event.message.clone();
            message.is_dropped = true;
            self.reject_later(message, RejectionCode::InstanceNotFound);
        }
    }
}
