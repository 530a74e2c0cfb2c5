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

use crate::catalog::Machine;
use crate::chart::{Cause, Outgoing, Trigger};
use crate::error::Reason;
use crate::events::{Details, Origin};
use crate::fan_out::machine_of_fan_out;
use crate::instance::{Apply, Database, ProposeCommand};
use crate::outbox::{Message, RejectedEvent, Turn, holding_queue, machine_of};
use crate::storage::broken_invariant;
use crate::transition::Source;

/// The most machines that get a turn in one entry. Each has enough budget for a useful step.
const MAX_TURNS: usize = 32;
/// More than it takes to read a fan-out, so that there is something left to do its work.
const MIN_ADVANCE_BUDGET: usize = 16;

impl Apply<'_> {
    /// Does one step of the work of the outbox and of fan-outs.
    pub(crate) fn deliver_messages(&mut self) {
        let budget = self.db.limits().message_budget;
        let turns = self.db.outbox.turns(MAX_TURNS, &self.db.suspensions);
        let mut spent = 0;
        for (done, turn) in turns.iter().enumerate() {
            // One message can cost far more than its turn has. The next entry goes on from here.
            if spent >= budget {
                break;
            }
            let meter = &Meter::new(((budget - spent) / (turns.len() - done)).max(1));
            self.with_meter(meter).take_turn(turn);
            spent += meter.spent();
        }
        let meter = &Meter::new(budget);
        self.with_meter(meter).retry_blocked();
    }

    /// Delivers messages of one machine, and then advances the fan-outs that they have changed.
    fn take_turn(&mut self, turn: &Turn) {
        let budget = self.meter.budget();
        let mut changed = BTreeSet::new();
        let machine: Arc<str> = machine_of(&turn.queue).into();
        let before_turn = self.db.suspensions.begin_work(&machine);
        for _ in 0..turn.len {
            let db = &mut *self.db;
            let (message, bytes) = db.outbox.peek(&db.storage, &turn.queue, self.meter);
            if matches!(message, Message::Event { .. }) {
                // Its receiver may be a child that one of the earlier messages has asked for.
                std::mem::take(&mut changed).into_iter().for_each(|key| self.advance_fan_out(key));
            }
            let db = &*self.db;
            let receiver = receiver_of(db, &message).unwrap_or_else(|| Arc::clone(&machine));
            let must_wait = (receiver != machine && must_hold(db, &receiver))
                || self.catch_up_receiver(&message).is_err();
            if must_wait && receiver == machine {
                // It is in a queue of the receiving machine already, and keeps its place there.
                break;
            }
            self.remove_message(&turn.queue, bytes);
            let outer = self.db.suspensions.begin_work(&receiver);
            match message {
                _ if must_wait => self.send(&holding_queue(&receiver), &message),
                Message::Event { origin, roles, event } => {
                    self.deliver_event(origin, &roles, event)
                }
                Message::Rejected(rejected) => self.deliver_rejection(&rejected),
                Message::Start(start) => changed.extend(self.on_start(*start)),
                Message::Release { owner, numbers } => {
                    changed.extend(self.on_release(owner, numbers))
                }
                Message::Cancel(key) => {
                    self.on_cancel(key);
                    changed.insert(key);
                }
                Message::Continue(key) => {
                    self.on_continue(key);
                    changed.insert(key);
                }
                Message::Ended { item, outcome } => {
                    self.on_ended(item, outcome);
                    changed.insert(item.fan_out);
                }
            }
            self.db.suspensions.end_work(outer);
            // The other half is for the fan-outs.
            if self.meter.spent() >= budget / 2 {
                break;
            }
        }
        // The fan-outs have a separate budget, so the first fan-out advances even if the messages have
        // used up the whole turn.
        let meter = &Meter::new((budget / 2).max(MIN_ADVANCE_BUDGET));
        let mut advancing = self.with_meter(meter);
        changed.into_iter().for_each(|key| advancing.advance_fan_out(key));
        self.meter.charge(meter.spent());
        self.db.suspensions.end_work(before_turn);
    }

    /// Fires what is overdue in the instance that a message would move. Fails if some of it is left.
    fn catch_up_receiver(&mut self, message: &Message) -> Result<(), Reason> {
        let (machine, id) = if let Message::Event { event, .. } = message {
            (&event.machine, event.id.as_str())
        } else if let Message::Rejected(RejectedEvent { sender, .. }) = message {
            (&sender.machine, &*sender.id)
        } else {
            return Ok(());
        };
        if !self.db.has_due_timer(machine, self.entry.timestamp_ms) {
            return Ok(());
        }
        self.catch_up(machine, id)
    }

    /// Proposes the event of a `send` to its receiver.
    fn deliver_event(&mut self, origin: Origin, roles: &[String], event: Outgoing) {
        let Outgoing { machine, id, event, data, create } = event;

        let proposal = ProposeCommand {
            machine: machine.to_string(),
            id,
            trigger: Trigger::Event(event.to_string()),
            data,
            expect: Expect::default(),
            roles: Some(self.db.current_send_roles(&origin.instance.machine, &machine, roles)),
            create,
        };
        let entry = &self.entry.clone().with_actor(Some(origin.actor()));
        let source = Source::Instance(&origin);
        let accepted = self.with_entry(entry).propose_or_create(&proposal, source);
        let Err(rejected) = accepted else { return };
        let code = rejected.reason.code();
        let machine_id = self.db.catalog.get(&machine).map(Machine::id);
        self.db.statistics.count_rejection(machine_id, code);
        let rejected = RejectedEvent {
            sender: origin.instance,
            machine: machine.clone(),
            id: proposal.id,
            event,
            code: code.number(),
        };
        self.send(&machine, &Message::Rejected(rejected));
    }

    /// Gives `send.rejected` to the sender of a message. If that takes no transition for it, the event is
    /// recorded in its history as a rejection.
    fn deliver_rejection(&mut self, rejected: &RejectedEvent) {
        let entry = self.entry;
        let Some(mut sender) = self.load_at(&rejected.sender) else { return };
        let code = RejectionCode::from_number(rejected.code);
        let code = code.unwrap_or_else(|| broken_invariant("unknown rejection code"));
        let RejectedEvent { machine, id, event, .. } = rejected;
        let event = RejectedMessage { machine, id, event, code: code.as_str() }.to_event();

        let definition = sender.definition.clone();
        let transitions = definition.transitions(sender.record.state, SEND_REJECTED_EVENT);
        let decided = self
            .db
            .check_pace(&sender, entry.timestamp_ms)
            .and_then(|()| self.decide(&sender, Cause::SendRejected, transitions, &event));
        if let Ok(decided) = decided {
            return self.write_decided(&mut sender, decided, None);
        }
        let data = event.to_json();
        let trigger = &Trigger::Event(SEND_REJECTED_EVENT.to_owned());
        let details = Details::of(entry, Some(&data));
        self.record_rejection(&mut sender, trigger, code, details);
    }
}

/// The machine that a message changes, if that can be another than the one whose queue it is in.
fn receiver_of(db: &Database, message: &Message) -> Option<Arc<str>> {
    match message {
        Message::Event { event, .. } => Some(Arc::clone(&event.machine)),
        Message::Rejected(rejected) => Some(Arc::clone(&rejected.sender.machine)),
        Message::Ended { item, .. } => machine_of_fan_out(db, item.fan_out),
        Message::Start(_) | Message::Cancel(_) | Message::Continue(_) | Message::Release { .. } => {
            None
        }
    }
}

/// New messages must not overtake those that are still held.
fn must_hold(db: &Database, receiver: &str) -> bool {
    db.suspensions.contains(receiver) || db.outbox.len_of(&holding_queue(receiver)) > 0
}
