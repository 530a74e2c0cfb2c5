//! Messages, as `docs/guides/messages.md` describes them.

use quorate_api::incident::{WaitReason, WorkKind};
use quorate_machine::{Expect, ProposeCommand, RejectionCode, Trigger};

use super::blocked::Work;
use super::coverage::{MESSAGE_AWAITED_CHILD, MESSAGE_DELIVERED, MESSAGE_HELD, REJECTION_HANDLED};
use super::{Address, Instance, Model, Selected, Source};
use crate::definitions::chart::{Chart, Handler, REJECTED, ROOT};
use crate::definitions::data::{Context, payload_text};
use crate::model::Key;
use crate::model::observe::{Cause, ChosenMessage, Envelope, Step, Subject};

/// What a `send` has yielded.
#[derive(Clone)]
pub(super) struct Outgoing {
    pub(super) receiver: Key,
    pub(super) event: &'static str,
    pub(super) payload: Option<u64>,
    pub(super) create: Option<Context>,
}

/// An event that an instance has sent, or that a caller has had deferred.
#[derive(Clone, Debug)]
pub(super) struct Message {
    pub(super) envelope: Envelope,
    /// The sender, or the receiver of a caller's event.
    pub(super) owner: Address,
    create: Option<Context>,
    /// The runs of the sender that may create the receiver.
    runs: Vec<u64>,
    /// Set while it is on its way back to the sender.
    rejection: Option<RejectionCode>,
    /// Whether it has been an incident. An incident blocks no later message, so it is unordered.
    was_incident: bool,
    /// The sequence number of its last retry that had to queue. One revision can send messages that
    /// look alike, and retries change their order.
    requeued: Option<u64>,
    /// Whether it was deferred in an instance that is deleted, and the receiver's machine has yet
    /// to hand it back to the sender's.
    pub(super) is_dropped: bool,
}

impl Message {
    pub(super) fn new(envelope: Envelope, owner: Address) -> Message {
        Message {
            envelope,
            owner,
            create: None,
            runs: Vec::new(),
            rejection: None,
            was_incident: false,
            requeued: None,
            is_dropped: false,
        }
    }

    pub(super) fn is_from_caller(&self) -> bool {
        self.envelope.sender.is_none()
    }

    fn travels(&self, from: Address, to: Key) -> bool {
        !self.is_from_caller()
            && self.rejection.is_none()
            && self.owner == from
            && self.envelope.receiver == to
    }
}

impl Model {
    /// `spawned` are the runs that the same revision has spawned.
    pub(super) fn send(&mut self, sender: &Instance, outgoing: &Outgoing, spawned: &[u64]) {
        let Outgoing { receiver, event, payload, create } = *outgoing;
        let envelope = Envelope {
            sender: Some((sender.key, sender.revision)),
            receiver,
            event: event.to_owned(),
            payload,
            time_ms: self.now_ms,
        };
        let mut runs = self.runs_with_children(sender, receiver.machine);
        runs.extend(spawned.iter().filter(|it| self.may_create(**it, receiver)));
        let number = self.next_sequence();
        self.messages
            .insert(number, Message { create, runs, ..Message::new(envelope, sender.address()) });
    }

    /// Sends a deferred event on its way back.
    pub(super) fn reject_later(&mut self, message: Message, code: RejectionCode) {
        let number = self.next_sequence();
        self.messages.insert(number, Message { rejection: Some(code), ..message });
    }

    /// Hands a message that was deferred in a deleted instance to the machine of its sender.
    pub(super) fn bounce(&mut self, chosen: &ChosenMessage) {
        let mut dropped = self.messages.values_mut().filter(|it| it.is_dropped);
        match dropped.find(|it| it.envelope == chosen.envelope) {
            Some(message) => message.is_dropped = false,
            None => self.require(false, "only the messages of deleted instances bounce", chosen),
        }
    }

    /// Whether a message or a report between these two instances waits.
    pub(super) fn is_held_up(&self, from: Address, to: Key) -> bool {
        self.messages
            .iter()
            .any(|(number, it)| it.travels(from, to) && self.is_waiting(&Work::Message(*number)))
            || self.reports.iter().any(|(number, it)| {
                it.child == from && it.parent == to && self.is_waiting(&Work::Report(*number))
            })
    }

    /// Whether a message is on its way to the machine of `old` or back, with an event that `new` no
    /// longer knows.
    pub(super) fn may_drop_messages(&self, old: &Chart, new: &Chart) -> bool {
        self.messages.iter().any(|(number, it)| {
            let Envelope { receiver, event, .. } = &it.envelope;
            let is_under_way = !it.is_from_caller()
                && !it.is_dropped
                && !self.is_incident(&Work::Message(*number));
            is_under_way && receiver.machine == old.machine && old.knows(event) && !new.knows(event)
        })
    }

    /// Checks that the message or report with this sequence number overtakes no other.
    pub(super) fn check_order(&mut self, number: u64, from: Address, to: Key) {
        let overtakes =
            self.messages.range(..number).any(|(_, it)| it.travels(from, to) && !it.was_incident)
                || self.reports.range(..number).any(|(_, it)| it.child == from && it.parent == to);
        self.require(!overtakes, "messages arrive in order", (from, to));
    }

    pub(super) fn ready_messages(&self) -> impl Iterator<Item = (&'static str, Work)> {
        let free = self.messages.iter().filter(|(_, it)| {
            it.rejection.is_some() || !self.is_held_up(it.owner, it.envelope.receiver)
        });
        free.map(|(number, it)| (it.owner.key.machine, Work::Message(*number)))
    }

    pub(super) fn find_message(&self, chosen: &ChosenMessage, is_rejected: bool) -> Option<Work> {
        let twins = self.messages.iter().filter(|(_, it)| {
            it.envelope == chosen.envelope && it.rejection.is_some() == is_rejected
        });
        twins
            .map(|(number, it)| (Work::Message(*number), it.requeued))
            .filter(|(work, _)| {
                !self.is_incident(work) && self.is_waiting(work) == chosen.is_blocked
            })
            .min_by_key(|(work, requeued)| {
                (self.blocked.get(work).map(|it| (it.tried_ms, it.progress)), *requeued)
            })
            .map(|(work, _)| work)
    }

    /// Retries a message that is an incident. It may have to queue behind one that waits.
    pub(super) fn resend(&mut self, number: u64) {
        if matches!(self.steps.front(), Some(Step::Deliver(_))) {
            self.steps.pop_front();
            self.forward(number);
        } else {
            self.blocked.remove(&Work::Message(number));
            let sequence = self.next_sequence();
            self.messages.get_mut(&number).expect("it is an incident").requeued = Some(sequence);
        }
    }

    /// Delivers a message to its receiver, and back to its sender if it is rejected.
    pub(super) fn forward(&mut self, number: u64) {
        let mut message = self.messages[&number].clone();
        let mut cause = None;
        if message.rejection.is_none() {
            if !message.was_incident {
                self.check_order(number, message.owner, message.envelope.receiver);
            }
            match self.deliver(&message) {
                Ok(wait) => cause = wait.map(Cause::Waiting),
                Err(code) => message.rejection = Some(code),
            }
        }
        if let Some(code) = message.rejection {
            cause = self.tell_sender(&message, code).filter(|_| !self.is_purged(message.owner));
        }
        let Some(cause) = cause else { return self.discard(&Work::Message(number)) };

        let Envelope { receiver, event, .. } = &message.envelope;
        if cause.passes() {
            self.count(
                MESSAGE_HELD,
                self.messages
                    .range(number + 1..)
                    .any(|(_, it)| it.travels(message.owner, *receiver)),
            );
        } else {
            message.rejection = None;
            message.was_incident = true;
        }
        let subject = if message.is_from_caller() {
            Subject::new(WorkKind::DeferredEvent, event)
        } else {
            Subject { target: Some(receiver.to_string()), ..Subject::new(WorkKind::Message, event) }
        };
        self.block(Work::Message(number), message.owner, subject, cause);
        self.messages.insert(number, message);
    }

    /// Returns what the message must wait for, if anything.
    fn deliver(&mut self, message: &Message) -> Result<Option<WaitReason>, RejectionCode> {
        let Envelope { receiver, ref event, payload, .. } = message.envelope;
        self.fire_timers(receiver);
        if message.is_from_caller() {
            self.instance_at(message.owner).ok_or(RejectionCode::InstanceNotFound)?;
        } else if !self.instances.contains_key(&receiver)
            && message.runs.iter().any(|number| self.has_unstarted_items(*number))
        {
            self.count(MESSAGE_AWAITED_CHILD, true);
            return Ok(Some(WaitReason::Invocation));
        }
        let proposal = ProposeCommand {
            machine: receiver.machine.to_owned(),
            id: receiver.id.to_owned(),
            trigger: Trigger::Event(event.clone()),
            data: payload.map(payload_text),
            expect: Expect::default(),
            roles: None,
            create: message.create.as_ref().map(Context::text),
        };
        let outcome = self.create_and_propose(&proposal, Source::Message(message));
        self.count(MESSAGE_DELIVERED, outcome.is_ok());
        outcome.map(|_| None)
    }

    /// Raises `send.rejected`. Returns why the message is blocked, unless the sender handles that.
    fn tell_sender(&mut self, message: &Message, code: RejectionCode) -> Option<Cause> {
        let unhandled = Some(Cause::incident(code.as_str()));
        if message.is_from_caller() {
            return unhandled;
        }
        self.fire_timers(message.owner.key);
        let Some(sender) = self.instance_at(message.owner) else { return unhandled };
        if sender.has_ended() {
            let handler = sender.chart.states[ROOT].on.get(REJECTED);
            return unhandled.filter(|_| !matches!(handler, Some(Handler::Ignore)));
        }
        let step = match self.select_handler(sender, REJECTED, None) {
            Ok(Some(Selected::Take(step))) => self.check_step(sender, *step),
            Ok(Some(Selected::Ignore | Selected::Defer)) => return None,
            Ok(None) => return unhandled,
            Err(code) => Err(code),
        };
        let Ok(step) = step else { return Some(Cause::failed_transition()) };
        self.count(REJECTION_HANDLED, true);
        self.commit(step);
        None
    }
}
