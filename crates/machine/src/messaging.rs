//! Delivers the messages in the outbox (`docs/reference/messages.md`, ADR 81).
//!
//! Only timer entries do this, and only for messages that were there when they began. So however
//! instances answer each other, one entry takes one bounded step, and other commands come between
//! the steps. The machines take turns, and each gets an equal part of the budget.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_api::outcome::RejectionCode;
use quorate_api::proposal::Expect;
use quorate_definition::message::{RejectedMessage, SEND_REJECTED_EVENT};
use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;

use crate::catalog::Machine;
use crate::chart::{Cause, Outgoing, Trigger};
use crate::error::Reason;
use crate::events::{Details, Origin};
use crate::fan_out::{FanOutWriter, FanOuts};
use crate::instance::{Database, ProposeCommand, Source};
use crate::outbox::{Message, RejectedEvent, Turn, holding_queue, machine_of};
use crate::storage::broken_invariant;
use crate::task::TaskWriter;

/// The most machines that get a turn in one entry. Each has enough budget for a useful step.
const MAX_TURNS: usize = 32;
/// More than it takes to read a fan-out, so that there is something left to do its work.
const MIN_ADVANCE_BUDGET: usize = 16;

/// Does one step of the work of the outbox and of fan-outs.
pub(crate) fn deliver(work: &mut TaskWriter<'_>, fan_outs: &mut FanOuts, entry: &Context) {
    let budget = work.db.limits().message_budget;
    let turns = work.db.outbox.turns(MAX_TURNS, &work.db.suspensions);
    let mut spent = 0;
    for (done, turn) in turns.iter().enumerate() {
        // One message can cost far more than its turn has. The next entry goes on from here.
        if spent >= budget {
            break;
        }
        let meter = &Meter::new(((budget - spent) / (turns.len() - done)).max(1));
        let mut writer = FanOutWriter { fan_outs, work: work.reborrow(), entry, meter };
        take_turn(&mut writer, turn);
        spent += meter.spent();
    }
    let meter = &Meter::new(budget);
    FanOutWriter { fan_outs, work: work.reborrow(), entry, meter }.retry_blocked();
}

/// Delivers messages of one machine, and then advances the fan-outs that they have changed.
fn take_turn(writer: &mut FanOutWriter<'_>, turn: &Turn) {
    let budget = writer.meter.budget();
    let mut changed = BTreeSet::new();
    let machine: Arc<str> = machine_of(&turn.queue).into();
    let before_turn = writer.work.db.suspensions.begin_work(&machine);
    for _ in 0..turn.len {
        let db = &mut *writer.work.db;
        let (message, bytes) = db.outbox.peek(&db.storage, &turn.queue, writer.meter);
        if matches!(message, Message::Event { .. }) {
            // Its receiver may be a child that one of the earlier messages has asked for.
            std::mem::take(&mut changed).into_iter().for_each(|key| writer.advance(key));
        }
        let db = &*writer.work.db;
        let receiver = receiver_of(db, &message).unwrap_or_else(|| Arc::clone(&machine));
        let must_wait = (receiver != machine && must_hold(db, &receiver))
            || catch_up_receiver(writer, &message).is_err();
        if must_wait && receiver == machine {
            // It is in a queue of the receiving machine already, and keeps its place there.
            break;
        }
        let db = &mut *writer.work.db;
        db.remove_message(&turn.queue, bytes);
        let outer = db.suspensions.begin_work(&receiver);
        match message {
            _ if must_wait => db.send(&holding_queue(&receiver), &message, writer.meter),
            Message::Event { origin, roles, event } => deliver_event(writer, origin, &roles, event),
            Message::Rejected(rejected) => deliver_rejection(writer, &rejected),
            Message::Start(start) => changed.extend(writer.on_start(*start)),
            Message::Release { owner, numbers } => {
                changed.extend(writer.on_release(owner, numbers))
            }
            Message::Cancel(key) => {
                writer.on_cancel(key);
                changed.insert(key);
            }
            Message::Continue(key) => {
                writer.on_continue(key);
                changed.insert(key);
            }
            Message::Ended { item, outcome } => {
                writer.on_ended(item, outcome);
                changed.insert(item.fan_out);
            }
        }
        writer.work.db.suspensions.end_work(outer);
        // The other half is for the fan-outs.
        if writer.meter.spent() >= budget / 2 {
            break;
        }
    }
    // With a budget of their own, the first of them gets on however expensive the messages were.
    let meter = &Meter::new((budget / 2).max(MIN_ADVANCE_BUDGET));
    let mut advancing = FanOutWriter {
        fan_outs: writer.fan_outs,
        work: writer.work.reborrow(),
        entry: writer.entry,
        meter,
    };
    changed.into_iter().for_each(|key| advancing.advance(key));
    writer.meter.charge(meter.spent());
    writer.work.db.suspensions.end_work(before_turn);
}

/// The machine that a message changes, if that can be another than the one whose queue it is in.
fn receiver_of(db: &Database, message: &Message) -> Option<Arc<str>> {
    match message {
        Message::Event { event, .. } => Some(Arc::clone(&event.machine)),
        Message::Rejected(rejected) => Some(Arc::clone(&rejected.sender.machine)),
        Message::Ended { item, .. } => db.machine_of_fan_out(item.fan_out),
        Message::Start(_) | Message::Cancel(_) | Message::Continue(_) | Message::Release { .. } => {
            None
        }
    }
}

/// Fires what is overdue in the instance that a message would move. Fails if some of it is left.
fn catch_up_receiver(writer: &mut FanOutWriter<'_>, message: &Message) -> Result<(), Reason> {
    let (machine, id) = if let Message::Event { event, .. } = message {
        (&event.machine, event.id.as_str())
    } else if let Message::Rejected(RejectedEvent { sender, .. }) = message {
        (&sender.machine, &*sender.id)
    } else {
        return Ok(());
    };
    if !writer.work.db.has_due_timer(machine, writer.entry.timestamp_ms) {
        return Ok(());
    }
    writer.work.instances(writer.entry, writer.meter).catch_up(machine, id)
}

/// New messages must not overtake those that are still held.
fn must_hold(db: &Database, receiver: &str) -> bool {
    db.suspensions.contains(receiver) || db.outbox.len_of(&holding_queue(receiver)) > 0
}

/// Proposes the event of a `send` to its receiver.
fn deliver_event(writer: &mut FanOutWriter<'_>, origin: Origin, roles: &[String], event: Outgoing) {
    let Outgoing { machine, id, event, data, create } = event;
    let FanOutWriter { work, meter, .. } = writer;
    let proposal = ProposeCommand {
        machine: machine.to_string(),
        id,
        trigger: Trigger::Event(event.to_string()),
        data,
        expect: Expect::default(),
        roles: Some(work.db.current_send_roles(&origin.instance.machine, &machine, roles)),
        create,
    };
    let entry = &writer.entry.clone().with_actor(Some(origin.actor()));
    let source = Source::Instance(&origin);
    let accepted = if work.instances(entry, meter).must_create(&proposal) {
        work.atomically(|work| work.instances(entry, meter).create_and_propose(&proposal, source))
    } else {
        work.instances(entry, meter).propose(&proposal, source)
    };
    let Err(rejected) = accepted else { return };
    let code = rejected.reason.code();
    let machine_id = work.db.catalog.get(&machine).map(Machine::id);
    work.db.statistics.count_rejection(machine_id, code);
    let rejected = RejectedEvent {
        sender: origin.instance,
        machine: machine.clone(),
        id: proposal.id,
        event,
        code: code.number(),
    };
    work.db.send(&machine, &Message::Rejected(rejected), meter);
}

/// Gives `send.rejected` to the sender of a message. If that takes no transition for it, the event is
/// recorded in its history as a rejection.
fn deliver_rejection(writer: &mut FanOutWriter<'_>, rejected: &RejectedEvent) {
    let FanOutWriter { work, entry, meter, .. } = writer;
    let Some(mut sender) = work.instances(entry, meter).load_at(&rejected.sender) else { return };
    let code = RejectionCode::from_number(rejected.code);
    let code = code.unwrap_or_else(|| broken_invariant("unknown rejection code"));
    let RejectedEvent { machine, id, event, .. } = rejected;
    let event = RejectedMessage { machine, id, event, code: code.as_str() }.to_event();

    let definition = sender.definition.clone();
    let transitions = definition.transitions(sender.record.state, SEND_REJECTED_EVENT);
    let decided = work.db.check_pace(&sender, entry.timestamp_ms).and_then(|()| {
        work.read().decide(entry, &sender, Cause::SendRejected, transitions, &event, meter)
    });
    if let Ok(decided) = decided {
        return work.write_decided(entry, &mut sender, decided, meter);
    }
    let data = event.to_json();
    let trigger = &Trigger::Event(SEND_REJECTED_EVENT.to_owned());
    let details = Details::of(entry, Some(&data));
    work.db.record_rejection(entry, &mut sender, trigger, code, details, meter);
}
