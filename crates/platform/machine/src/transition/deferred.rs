//! Delivers the deferred events of an instance again after a change of state.
//!
//! The delivery is scheduled in the instance's timer index, so deferred events are handled before
//! any later command or message.

use std::sync::Arc;

use quorate_api::incident::WorkKind;
use quorate_api::proposal::Expect;

use super::write::write_transition;
use crate::chart::{Cause, Decision, Trigger, fire};
use crate::error::Reason;
use crate::events::Address;
use crate::events::Details;
use crate::instance::{
    Apply, Instance, LinkStatus, Offer, block_step, next_offer, pop_deferred, record_rejection,
    save_without_revision, skip_offer, take_offer, unblock_steps,
};
use crate::invocation::is_unhandled;
use crate::job::{Job, Message, Step};

/// Tries the next deferred event in the instance's current state, and saves the instance. Delivery
/// stays due until every deferred event has been tried.
pub(super) fn offer_deferred(apply: &mut Apply<'_>, instance: &mut Instance<'_>) {
    let Some(offer) = next_offer(apply, instance) else {
        instance.set_deferred_due_ms(None);
        return save_without_revision(apply, instance);
    };
    let entry = apply.anonymous_entry().with_actor(offer.message.actor());
    let apply = &mut apply.with_trace(offer.message.trace);
    if offer.message.is_cancellation() {
        offer_cancellation(&mut apply.with_entry(&entry), instance, &offer);
    } else {
        offer_event(&mut apply.with_entry(&entry), instance, offer);
    }
}

fn offer_event(apply: &mut Apply<'_>, instance: &mut Instance<'_>, offer: Offer) {
    let mut decision = decide_deferred(apply, instance, &offer.message);
    // Another region can release an event while a timeout is blocked. The event must then wait.
    if let Decision::Transition { event: Some(event), change } = &decision
        && instance.check_not_timed_out(Some(change)).is_err()
    {
        decision = Decision::Defer { event: *event };
    }
    if matches!(decision, Decision::Defer { .. }) {
        skip_offer(apply, instance, &offer);
    } else {
        take_offer(apply, instance, &offer);
    }
    let details = offer.message.details(offer.sequence, apply.entry.actor.as_deref());
    match decision {
        Decision::Transition { event, change } => write_transition(
            apply,
            instance,
            event.map_or(Cause::Force, Cause::Event),
            change,
            details,
        ),
        Decision::Ignore { .. } | Decision::Defer { .. } => save_without_revision(apply, instance),
        Decision::Reject { reason } => {
            apply.db.statistics.count_rejection(Some(instance.machine_id), reason.code());
            let trigger = Trigger::Event(offer.message.event.event.to_string());
            let details = Details { error_code: reason.error_code(), ..details };
            record_rejection(apply, instance, &trigger, reason.code(), details);
            return_later(apply, offer.message, reason);
        }
    }
}

/// Runs [`Job::DropDeferred`] for a deleted instance: drops the deferred events that came from
/// clients, and returns deferred messages to their senders as rejected.
pub(crate) fn drop_deferred(apply: &mut Apply<'_>, receiver: &Address) {
    while let Some(message) = pop_deferred(apply, receiver.created) {
        if message.origin().is_some() && !message.is_cancellation() {
            return_later(
                apply,
                message,
                Reason::InstanceNotFound {
                    machine: receiver.machine.to_string(),
                    id: receiver.id.to_string(),
                },
            );
        }
        if apply.meter.is_exhausted() {
            return apply.jobs_mut().push(&receiver.machine, &Job::DropDeferred(receiver.clone()));
        }
    }
    apply.compact_if_purged(receiver);
}

fn return_later(apply: &mut Apply<'_>, message: Message, reason: Reason) {
    let machine = Arc::clone(&message.owner().machine);
    apply.jobs_mut().push(&machine, &Job::Return(message.into(), reason.without_context()));
}

fn decide_deferred(apply: &Apply<'_>, instance: &Instance<'_>, message: &Message) -> Decision {
    let trigger = Trigger::Event(message.event.event.to_string());
    let roles = apply.db.current_roles(message);
    apply.meter.start_instance();
    let eval = apply.db.eval_context(instance, apply.entry, roles.as_deref(), apply.meter);
    fire(&instance.definition, &eval, &trigger, &apply.db.payload_of(message), &Expect::default())
}

/// Tries the parent's cancel event in the child's current state, and saves the child. The event
/// stays deferred until a transition accepts it, or the parent no longer awaits the child.
fn offer_cancellation(apply: &mut Apply<'_>, child: &mut Instance<'_>, offer: &Offer) {
    let is_awaited = child.parent().is_some_and(|link| link.status == LinkStatus::Awaited);
    let decision = is_awaited.then(|| {
        let decision = decide_deferred(apply, child, &offer.message);
        let Decision::Transition { change, .. } = &decision else { return decision };
        child
            .check_not_timed_out(Some(change))
            .map_or_else(|reason| Decision::Reject { reason }, |()| decision)
    });
    match &decision {
        Some(Decision::Reject { reason }) if !is_unhandled(reason) => {
            let subject = child.subject(WorkKind::DeferredEvent, &offer.message.event.event);
            block_step(apply, child, Step::Cancel, None, subject, reason.clone());
        }
        Some(_) | None => unblock_steps(apply, child, |step| step == Step::Cancel),
    }
    match decision {
        Some(Decision::Transition { event, change }) => {
            take_offer(apply, child, offer);
            child.parent_mut().is_cancelled = true;
            let details = offer.message.details(offer.sequence, apply.entry.actor.as_deref());
            let cause = event.map_or(Cause::Force, Cause::Event);
            return write_transition(apply, child, cause, change, details);
        }
        Some(_) => skip_offer(apply, child, offer),
        None => take_offer(apply, child, offer),
    }
    save_without_revision(apply, child);
}
