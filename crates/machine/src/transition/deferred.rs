//! Offers the deferred events of an instance after a change of state.

use quorate_api::outcome::RejectionCode;
use quorate_api::proposal::Expect;
use quorate_api::relations::EventCauseKind;
use quorate_definition::Handler;

use crate::chart::{Cause, Decision, Payload, Trigger, fire};
use crate::cost::LOOKUP_COST;
use crate::instance::{Apply, DeferredEvent, Instance};
use crate::outbox::{Message, RejectedEvent};

impl Instance<'_> {
    /// Whether the current state has nothing to say about an event that a later one may handle.
    fn keeps(&self, event: &str) -> bool {
        let first = self.definition.matching(self.record.state, event).next();
        !self.is_final()
            && self.definition.knows_event(event)
            && first.is_none_or(|(_, handler)| *handler == Handler::Defer)
    }
}

impl Apply<'_> {
    /// Delivers the oldest deferred event that the current state does not keep, and saves the
    /// instance. The others stay due until there is no such event.
    pub(super) fn offer_deferred(&mut self, instance: &mut Instance<'_>) {
        let meter = self.meter;
        let mut events = self.db.read_deferred(instance, meter);
        for index in 0..events.len() {
            meter.charge(LOOKUP_COST);
            let deferred = &events[index];
            if instance.keeps(&deferred.event) {
                continue;
            }
            let entry = &self.entry.clone().with_actor(deferred.actor.clone());
            meter.start_instance();
            let mut roles = deferred.roles.clone();
            if let (Some(origin), Some(roles)) = (&deferred.origin, &mut roles) {
                let sender = &origin.instance.machine;
                let receiver = instance.definition.name();
                *roles = self.db.current_send_roles(sender, receiver, roles);
            }
            let eval = self.db.eval_context(instance, entry, roles.as_deref(), meter);
            let trigger = Trigger::Event(deferred.event.clone());
            let payload = Payload::new(deferred.data.as_deref());
            let decision =
                fire(&instance.definition, &eval, &trigger, &payload, &Expect::default());
            if matches!(decision, Decision::Defer { .. }) {
                continue;
            }
            let deferred = events.remove(index);
            self.write_deferred(instance, &events);
            return self.with_entry(entry).deliver_deferred(instance, &deferred, decision);
        }
        instance.stop_offering_deferred();
        self.save_without_revision(instance);
    }

    fn deliver_deferred(
        &mut self,
        instance: &mut Instance<'_>,
        deferred: &DeferredEvent,
        decision: Decision,
    ) {
        match decision {
            Decision::Transition { event, change } => {
                let cause = event.map_or(Cause::Force, Cause::Event);
                self.write_transition(instance, cause, change, deferred.details());
            }
            Decision::Ignore { .. } | Decision::Defer { .. } => {
                self.save_without_revision(instance)
            }
            Decision::Reject { reason } => {
                let trigger = &Trigger::Event(deferred.event.clone());
                let code = reason.code();
                self.db.statistics.count_rejection(Some(instance.machine_id), code);
                self.record_rejection(instance, trigger, code, deferred.details());
                self.tell_sender(instance, deferred, code);
            }
        }
    }

    /// Removes the deferred events of an instance that is being deleted.
    pub(super) fn discard_deferred(&mut self, instance: &mut Instance<'_>) {
        let events = self.db.read_deferred(instance, self.meter);
        for deferred in &events {
            self.tell_sender(instance, deferred, RejectionCode::InstanceNotFound);
        }
        if !events.is_empty() {
            self.write_deferred(instance, &[]);
        }
    }

    /// If a deferred event was a message, tells its sender that it has been rejected after all.
    fn tell_sender(
        &mut self,
        instance: &Instance<'_>,
        deferred: &DeferredEvent,
        code: RejectionCode,
    ) {
        let origin = deferred.origin.as_ref().filter(|it| it.kind == EventCauseKind::Message);
        let Some(origin) = origin else { return };
        let machine = instance.definition.shared_name();
        let rejected = RejectedEvent {
            sender: origin.instance.clone(),
            machine: machine.clone(),
            id: instance.id.to_owned(),
            event: deferred.event.as_str().into(),
            code: code.number(),
        };
        self.send(&machine, &Message::Rejected(rejected));
    }
}
