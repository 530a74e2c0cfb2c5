//! Delivers messages, and returns those that are rejected (`docs/reference/messages.md`).

use std::sync::Arc;

use quorate_api::incident::WorkKind;
use quorate_api::proposal::Expect;
use quorate_definition::Handler;
use quorate_definition::message::{RejectedMessage, SEND_REJECTED_EVENT};

use crate::blocked::{Hold, Subject};
use crate::catalog::Machine;
use crate::chart::{Cause, Outgoing, Trigger};
use crate::choice::Choice;
use crate::error::{Failure, Reason};
use crate::instance::{Apply, Demand, ProposeCommand};
use crate::invocation::is_unhandled;
use crate::job::{Job, Message, Sender};
use crate::transition::Source;

impl Apply<'_> {
    /// Does [`Job::Deliver`]. `hold` is set if the job was blocked. Returns whether the message must
    /// wait.
    pub(crate) fn deliver(&mut self, message: Box<Message>, hold: Option<Hold>) -> bool {
        (self.on_step)(Choice::Deliver(message.name(hold.is_some())));
        let entry = self.anonymous_entry().with_actor(message.actor());
        let result = self
            .with_entry(&entry)
            .in_machine(&message.event.machine, |apply| apply.propose_message(&message));
        match result {
            Ok(()) => self.blocked_mut().lift(&message.owner().machine, hold),
            Err(reason) if reason.passes() => {
                let subject = self.subject_of(&message);
                self.blocked_mut().set_aside(
                    subject,
                    Job::Deliver(message),
                    Failure::Rejected(reason.into()),
                    hold,
                );
                return true;
            }
            Err(reason) => {
                let machine = self.db.catalog.get(&message.event.machine).map(Machine::id);
                self.db.statistics.count_rejection(machine, reason.code());
                self.return_message(message, reason, hold);
            }
        }
        false
    }

    fn propose_message(&mut self, message: &Message) -> Result<(), Reason> {
        let Outgoing { machine, id, event, data, create } = &message.event;
        let source = match &message.sender {
            Sender::Instance { origin, creating_runs } => {
                if !creating_runs.is_empty() && self.load_current(machine, id).is_none() {
                    self.check_children_created(origin.instance.created, creating_runs, machine)?;
                }
                Source::Instance(origin)
            }
            // The id may belong to another instance by now.
            Sender::Caller { receiver, .. } if self.load_at(receiver).is_none() => {
                return Err(self.not_found(machine, id).reason);
            }
            Sender::Caller { .. } => Source::Retry(message.signature()),
        };
        let proposal = ProposeCommand {
            machine: machine.to_string(),
            id: id.clone(),
            trigger: Trigger::Event(event.to_string()),
            data: data.clone(),
            expect: Expect::default(),
            roles: self.db.current_roles(message),
            create: create.clone(),
        };
        self.propose_or_create(&proposal, source).map(drop).map_err(|rejected| rejected.reason)
    }

    /// Does [`Job::Return`]. Unless the sender handles `send.rejected`, the message becomes an incident.
    pub(crate) fn return_message(
        &mut self,
        message: Box<Message>,
        rejection: Reason,
        hold: Option<Hold>,
    ) {
        let owner = message.owner();
        let handled = self.tell_sender(&message, &rejection);
        let is_erased = self.db.catalog.get(&owner.machine).is_none()
            || self.db.events.was_purged(&self.db.storage, owner);
        if handled == Ok(true) || is_erased {
            self.compact_if_purged(owner);
            return self.blocked_mut().lift(&owner.machine, hold);
        }
        let subject = self.subject_of(&message);
        let (job, failure) = match handled {
            Err(reason) if reason.passes() => {
                (Job::Return(message, rejection), Failure::Transition(reason.into()))
            }
            Err(reason) => (Job::Deliver(message), Failure::Transition(reason.into())),
            Ok(_) => (Job::Deliver(message), Failure::Rejected(rejection.into())),
        };
        self.blocked_mut().set_aside(subject, job, failure, hold);
    }

    /// Gives `send.rejected` to the sender of a message, and returns whether the sender has handled it.
    fn tell_sender(&mut self, message: &Message, rejection: &Reason) -> Result<bool, Reason> {
        let Some(mut sender) = message.origin().and_then(|origin| self.load_at(&origin.instance))
        else {
            return Ok(false);
        };
        sender.check_caught_up(self.entry.timestamp_ms)?;
        let definition = Arc::clone(&sender.definition);
        let Some(key) = definition.event(SEND_REJECTED_EVENT) else { return Ok(false) };
        let Outgoing { machine, id, event, .. } = &message.event;
        let event =
            RejectedMessage { machine, id, event, code: rejection.code().as_str() }.to_event();
        let transitions = definition.transitions(sender.record.state, SEND_REJECTED_EVENT);
        match self.decide(&sender, Cause::SendRejected, transitions, &event) {
            Ok(decided) => {
                self.db.admit(Demand::Step(&sender, decided.change.to))?;
                self.write_decided(&mut sender, decided);
                Ok(true)
            }
            // An `ignore` at the top level also covers what an instance sends as it ends.
            Err(reason) if is_unhandled(&reason) => {
                // The guards before an `ignore` are not tried in an instance that has ended.
                let ignores = |handler: &Handler| {
                    *handler == Handler::Ignore || (handler.ignores_rest() && !sender.is_final())
                };
                let states =
                    definition.ancestors(sender.record.state).map(|state| definition.node(state));
                Ok(states
                    .chain([definition.root()])
                    .any(|state| state.handler(key).is_some_and(ignores)))
            }
            Err(reason) => Err(reason),
        }
    }

    fn subject_of(&self, message: &Message) -> Subject {
        let Outgoing { machine, id, event, .. } = &message.event;
        let owner = self.db.load_at(message.owner(), self.meter);
        Subject {
            kind: if message.origin().is_some() {
                WorkKind::Message
            } else {
                WorkKind::DeferredEvent
            },
            instance: message.owner().clone(),
            ancestors: owner.map(|owner| owner.ancestors().to_vec()).unwrap_or_default(),
            state: Arc::default(),
            name: Arc::clone(event),
            target: message.origin().map(|_| format!("{machine}/{id}")),
        }
    }
}
