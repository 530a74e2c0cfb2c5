//! Delivers messages, and returns those that are rejected (`docs/guides/messages.md`).

use std::sync::Arc;

use quorate_api::incident::WorkKind;
use quorate_api::proposal::Expect;
use quorate_definition::Handler;
use quorate_definition::message::{RejectedMessage, SEND_REJECTED_EVENT};

use crate::blocked::{BlockHandle, Subject};
use crate::catalog::Machine;
use crate::chart::{Cause, Decision, Outgoing, Payload, Trigger, fire_event};
use crate::error::{Failure, Reason};
use crate::instance::{Apply, Demand, ProposeCommand};
use crate::invocation::{Decided, check_children_created, is_unhandled};
use crate::job::{Job, Message, Sender};
use crate::transition::{
    Source, check_caught_up, load_current, load_current_at, not_found, propose_or_create,
    write_decided,
};

/// Runs [`Job::Deliver`], and returns whether the message must wait because of a transient error.
/// `block` is `Some` if the job is a retry of blocked work.
pub(crate) fn deliver_message(
    apply: &mut Apply<'_>,
    message: Box<Message>,
    block: Option<BlockHandle>,
) -> bool {
    let entry = apply.anonymous_entry().with_actor(message.actor());
    let result = apply
        .with_entry(&entry)
        .with_trace(message.trace)
        .in_machine(&message.event.machine, |apply| propose_message(apply, &message));
    match result {
        Ok(()) => apply.blocked_mut().unblock(&message.owner().machine, block),
        Err(reason) if reason.is_transient() => {
            let subject = subject_of(apply, &message);
            apply.blocked_mut().block(
                subject,
                Job::Deliver(message),
                Failure::Rejected(reason.into()),
                block,
            );
            return true;
        }
        Err(reason) => {
            let machine = apply.db.catalog.get(&message.event.machine).map(Machine::id);
            apply.db.statistics.count_rejection(machine, reason.code());
            return_message(apply, message, reason, block);
        }
    }
    false
}

fn propose_message(apply: &mut Apply<'_>, message: &Message) -> Result<(), Reason> {
    let Outgoing { machine, id, event, data, create } = &message.event;
    let source = match &message.sender {
        Sender::Instance { origin, creating_runs } => {
            if !creating_runs.is_empty() && load_current(apply, machine, id).is_none() {
                check_children_created(apply, origin.instance.created, creating_runs, machine)?;
            }
            Source::Instance(origin)
        }
        // Reject a client's deferred event if its receiver was deleted: the id may be reused.
        Sender::Caller { receiver, .. } if load_current_at(apply, receiver).is_none() => {
            return Err(not_found(apply, machine, id).reason);
        }
        Sender::Caller { .. } => Source::Retry(message.signature()),
    };
    let proposal = ProposeCommand {
        machine: machine.to_string(),
        id: id.clone(),
        trigger: Trigger::Event(event.to_string()),
        data: data.clone(),
        expect: Expect::default(),
        roles: apply.db.current_roles(message),
        create: create.clone(),
    };
    propose_or_create(apply, &proposal, source).map(drop).map_err(|rejected| rejected.reason)
}

/// Runs [`Job::Return`]: tells the sender that its message was rejected. Unless the sender handles
/// `send.rejected`, the message becomes an incident.
pub(crate) fn return_message(
    apply: &mut Apply<'_>,
    message: Box<Message>,
    rejection: Reason,
    block: Option<BlockHandle>,
) {
    let owner = message.owner();
    let handled = tell_sender(&mut apply.with_trace(message.trace), &message, &rejection);
    let is_erased = apply.db.catalog.get(&owner.machine).is_none()
        || apply.db.events.was_purged(&apply.db.storage, owner);
    if handled == Ok(true) || is_erased {
        apply.compact_if_purged(owner);
        return apply.blocked_mut().unblock(&owner.machine, block);
    }
    let subject = subject_of(apply, &message);
    let (job, failure) = match handled {
        Err(reason) if reason.is_transient() => {
            (Job::Return(message, rejection), Failure::Transition(reason.into()))
        }
        Err(reason) => (Job::Deliver(message), Failure::Transition(reason.into())),
        Ok(_) => (Job::Deliver(message), Failure::Rejected(rejection.into())),
    };
    apply.blocked_mut().block(subject, job, failure, block);
}

/// Delivers `send.rejected` to the sender of a message, and returns whether the sender has
/// handled it.
fn tell_sender(
    apply: &mut Apply<'_>,
    message: &Message,
    rejection: &Reason,
) -> Result<bool, Reason> {
    let Some(mut sender) =
        message.origin().and_then(|origin| load_current_at(apply, &origin.instance))
    else {
        return Ok(false);
    };
    check_caught_up(&sender, apply.entry.timestamp_ms)?;
    let definition = Arc::clone(&sender.definition);
    let Some(key) = definition.event(SEND_REJECTED_EVENT) else { return Ok(false) };
    let Outgoing { machine, id, event, .. } = &message.event;
    let event = RejectedMessage { machine, id, event, code: rejection.code().as_str() }.to_event();
    let data = event.to_json();
    // An instance that has ended accepts no events, but an unconditional `ignore` still applies.
    if sender.is_final() {
        return Ok(definition.root().handler(key) == Some(&Handler::Ignore));
    }
    apply.meter.start_instance();
    let eval = apply.db.eval_context(&sender, apply.entry, None, apply.meter);
    match fire_event(&definition, &eval, SEND_REJECTED_EVENT, &Payload::new(Some(&data))) {
        Ok(Decision::Transition { change, .. }) => {
            sender.check_not_timed_out(Some(&change))?;
            apply.db.admit(Demand::Step(&sender, change.to.state()))?;
            let decided = Decided { cause: Cause::SendRejected, change, data, task: None };
            write_decided(apply, &mut sender, decided);
            Ok(true)
        }
        Ok(_) => Ok(true),
        Err(reason) if is_unhandled(&reason) => Ok(false),
        Err(reason) => Err(reason),
    }
}

fn subject_of(apply: &Apply<'_>, message: &Message) -> Subject {
    let Outgoing { machine, id, event, .. } = &message.event;
    let owner = apply.db.load_at(message.owner(), apply.meter);
    Subject {
        kind: if message.origin().is_some() { WorkKind::Message } else { WorkKind::DeferredEvent },
        instance: message.owner().clone(),
        ancestors: owner.map(|owner| owner.ancestors().to_vec()).unwrap_or_default(),
        state: Arc::default(),
        name: Arc::clone(event),
        target: message.origin().map(|_| format!("{machine}/{id}")),
    }
}
