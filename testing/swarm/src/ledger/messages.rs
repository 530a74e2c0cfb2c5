//! Accounts for messages.
//!
//! A delivery shows the tag of its message. An incident, a wait or a rejection shows only the two
//! instances and the event, so these are counted.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::incident::{Incident, WorkKind};
use quorate_api::relations::EventCause;
use quorate_definition::Handler;
use quorate_definition::message::SEND_REJECTED_EVENT;
use quorate_machine::LogPosition;
use serde_json::Value;

use super::feed::Record;
use super::{Account, Address, Backlog, Check, Described, address, parse_address};
use crate::abstentions::{Excuse, Tally};
use crate::definitions::journal::Sent;

const ONCE: &str = "each message is delivered once and in order";

/// The sender, the receiver and the event.
pub(super) type Route = (Address, Address, String);

#[derive(Clone, Debug, Default)]
pub(super) struct Messages {
    routes: BTreeMap<Route, Undelivered>,
    sent: u64,
    /// The senders whose last revisions a purge has hidden.
    hidden: BTreeSet<Address>,
}

#[derive(Clone, Debug, Default)]
struct Undelivered {
    messages: Vec<Message>,
    /// How many of them their sender has handled as rejected, or an operator has discarded.
    ended: usize,
    /// How many of them have been counted as abstentions.
    excused: usize,
}

#[derive(Clone, Debug)]
struct Message {
    sequence: u64,
    /// See [`Account::created`].
    sender: LogPosition,
    revision: u64,
    tag: String,
    /// Why it may have ended without a trace.
    excuse: Option<Excuse>,
    /// Whether an operator has purged its sender, or deleted the sender's machine.
    is_erased: bool,
    /// Whether it is an incident that an operator has retried, which is exempt from ordering.
    is_retried: bool,
    /// Whether that may be so, because a retried incident has shown no tag.
    may_be_retried: bool,
    overtaken: Overtaken,
}

/// Whether a later message between the same two instances has been delivered.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Overtaken {
    No,
    /// Yes, in a state that may have deferred this one.
    WhileDeferred,
    /// Yes, so this one must have been rejected or ignored.
    Yes,
}

pub(super) fn data_of(record: &Record) -> Value {
    record.data.as_ref().and_then(|data| data.parse().ok()).unwrap_or_default()
}

fn route_of(incident: &Incident) -> Route {
    let receiver = parse_address(incident.target.as_deref()).expect("a message has a receiver");
    (address(&incident.machine, &incident.instance), receiver, incident.name.clone())
}

impl Undelivered {
    /// Notes that `len` messages are not found. Each counts once, however often it is looked for.
    fn count_excused(&mut self, excuse: Excuse, len: usize, tally: &mut Tally) {
        tally.abstain(excuse, len.saturating_sub(self.excused) as u64);
        self.excused = self.excused.max(len);
    }
}

impl Messages {
    pub(super) fn send(
        &mut self,
        accounts: &BTreeMap<Address, Account>,
        from: &Address,
        sent: Sent<'_>,
    ) {
        let sender = &accounts[from];
        let to = address(sent.machine, sent.id);
        let may_be_ignored =
            accounts.get(&to).is_some_and(|it| it.may(&Handler::Ignore, sent.event));
        self.sent += 1;
        let message = Message {
            sequence: self.sent,
            sender: sender.created,
            revision: sender.revision,
            tag: sent.tag,
            excuse: may_be_ignored.then_some(Excuse::MessageMayBeIgnored),
            is_erased: false,
            is_retried: false,
            may_be_retried: false,
            overtaken: Overtaken::No,
        };
        self.routes
            .entry((from.clone(), to, sent.event.to_owned()))
            .or_default()
            .messages
            .push(message);
    }

    pub(super) fn deliver(
        &mut self,
        cause: &EventCause,
        to: &Address,
        receiver: &Account,
        event: &str,
        record: &Record,
        tally: &mut Tally,
    ) -> Check {
        let route = (address(&cause.machine, &cause.id), to.clone(), event.to_owned());
        let data = data_of(record);
        let open = &mut self.routes.entry(route.clone()).or_default().messages;
        let Some(index) =
            open.iter().position(|it| it.revision == cause.revision && data["text"] == it.tag)
        else {
            ensure!(
                tally.excuses(Excuse::MessageHiddenByPurge, self.hidden.contains(&route.0)),
                ONCE,
                "no such message is under way: {route:?} in {record:?}"
            );
            return Ok(());
        };
        let message = open.remove(index);
        if message.is_retried {
            return Ok(());
        }
        let was_deferred = record.deferred_ms.is_some();
        let allowed = if was_deferred { Overtaken::WhileDeferred } else { Overtaken::No };
        ensure!(
            message.overtaken <= allowed
                || tally.excuses(Excuse::UnknownMessageRetried, message.may_be_retried),
            ONCE,
            "a message was overtaken: {route:?} {message:?} in {record:?}"
        );
        if message.may_be_retried {
            return Ok(());
        }
        let channel = self.routes.iter_mut().filter(|(it, _)| it.0 == route.0 && it.1 == route.1);
        for ((_, _, other), open) in channel {
            let may_stay =
                receiver.may(&Handler::Defer, other) && !(was_deferred && other == event);
            let overtaken = if may_stay { Overtaken::WhileDeferred } else { Overtaken::Yes };
            for earlier in open
                .messages
                .iter_mut()
                .filter(|it| it.sender == message.sender && it.sequence < message.sequence)
            {
                earlier.overtaken = earlier.overtaken.max(overtaken);
            }
        }
        Ok(())
    }

    /// Notes that a sender has handled `send.rejected`.
    pub(super) fn note_return(
        &mut self,
        sender: &Address,
        record: &Record,
        tally: &mut Tally,
    ) -> Check {
        let data = data_of(record);
        let field = |name: &str| data[name].as_str().expect("the event names its message");
        let route =
            (sender.clone(), address(field("machine"), field("id")), field("event").to_owned());
        let open = self.routes.entry(route).or_default();
        open.ended += 1;
        ensure!(
            open.ended <= open.messages.len()
                || tally.excuses(Excuse::MessageHiddenByPurge, self.hidden.contains(sender)),
            ONCE,
            "too many rejections: {sender:?} has {record:?}"
        );
        Ok(())
    }

    pub(super) fn note_retry(&mut self, incident: &Incident) {
        let open = self.routes.entry(route_of(incident)).or_default();
        let tag = incident.input.as_ref().and_then(|data| data["text"].as_str());
        for message in &mut open.messages {
            message.is_retried |= tag == Some(&message.tag);
            message.may_be_retried |= tag.is_none();
        }
    }

    pub(super) fn discard(&mut self, incident: &Incident) {
        self.routes.entry(route_of(incident)).or_default().ended += 1;
    }

    /// Excuses the messages, and the rejections, that an instance ignores in its new state.
    pub(super) fn note_state(&mut self, address: &Address, account: &Account) {
        let definition = &account.definition;
        // These handlers apply even after the instance has ended.
        let states = definition.active_states(&account.states).map(|it| definition.node(it));
        let mut handlers = states
            .chain([definition.root()])
            .filter_map(|state| state.handler(definition.event(SEND_REJECTED_EVENT)?));
        let ignores_rejections = handlers.any(|it| *it == Handler::Ignore || it.ignores_rest());
        self.excuse(Excuse::MessageMayBeIgnored, |(from, to, event)| {
            (ignores_rejections && from == address)
                || (to == address && account.may(&Handler::Ignore, event))
        });
    }

    pub(super) fn note_hidden_revisions(&mut self, address: &Address) {
        self.hidden.insert(address.clone());
        self.excuse(Excuse::MessageHiddenByPurge, |(_, to, _)| to == address);
    }

    fn excuse(&mut self, excuse: Excuse, selects: impl Fn(&Route) -> bool) {
        for (_, open) in self.routes.iter_mut().filter(|(route, _)| selects(route)) {
            open.messages.iter_mut().for_each(|it| it.excuse = Some(excuse));
        }
    }

    pub(super) fn erase(&mut self, is_erased: impl Fn(&Address) -> bool) {
        for (_, open) in self.routes.iter_mut().filter(|((sender, ..), _)| is_erased(sender)) {
            open.messages.iter_mut().for_each(|it| it.is_erased = true);
        }
    }

    /// Checks that each undelivered message is deferred, waiting or an incident, and is so only once.
    /// On the routes in `cancellations`, one of the deferred events may not be a message.
    pub(super) fn balance(
        &mut self,
        described: &Described,
        backlog: &Backlog,
        cancellations: &BTreeSet<Route>,
        tally: &mut Tally,
    ) -> Check {
        let mut listed: BTreeMap<Route, usize> = BTreeMap::new();
        let mut held: BTreeMap<(Address, Address), u64> = BTreeMap::new();
        for incident in backlog.incidents.iter().filter(|it| it.kind == WorkKind::Message) {
            *listed.entry(route_of(incident)).or_default() += 1;
        }
        for work in backlog.waiting.iter().filter(|it| it.kind == WorkKind::Message) {
            let from = address(&work.machine, &work.instance);
            let to = parse_address(work.target.as_deref()).expect("a message has a receiver");
            *held.entry((from.clone(), to.clone())).or_default() += work.held;
            // The outcome of a child waits in the same way, but belongs to its run.
            *listed.entry((from, to, work.name.clone())).or_default() +=
                usize::from(work.name != "(outcome)");
        }
        for (to, instance) in described {
            for deferred in &instance.deferred {
                if let Some(from) = parse_address(deferred.actor.as_deref()) {
                    *listed.entry((from, to.clone(), deferred.event.clone())).or_default() += 1;
                }
            }
        }
        for route in listed.keys() {
            self.routes.entry(route.clone()).or_default();
        }
        for (route, open) in &mut self.routes {
            let (from, to, _) = route;
            let listed = listed.get(route).copied().unwrap_or(0);
            ensure!(
                listed + open.ended
                    <= open.messages.len() + usize::from(cancellations.contains(route))
                    || tally.excuses(Excuse::MessageHiddenByPurge, self.hidden.contains(from)),
                ONCE,
                "a message is listed too often: {listed} of {route:?} {open:?}"
            );
            // A queued job may have the message. Each run ends at rest, so this only postpones the check.
            if backlog.is_busy(from.0) || backlog.is_busy(to.0) {
                continue;
            }
            let wanted = || open.messages.iter().filter(|it| !it.is_erased);
            if described.get(to).is_some_and(super::deferred::has_unlisted) {
                open.count_excused(
                    Excuse::MessagesUnlisted,
                    wanted().count().saturating_sub(listed + open.ended),
                    tally,
                );
                continue;
            }
            let expected = wanted().filter(|it| it.excuse.is_none()).count();
            let excuse = wanted().find_map(|it| it.excuse);
            let unfound = wanted().count().saturating_sub(listed + open.ended);
            let missing = expected.saturating_sub(listed + open.ended);
            let held = held.get_mut(&(from.clone(), to.clone()));
            ensure!(
                missing as u64 <= held.as_deref().copied().unwrap_or(0),
                ONCE,
                "a message has vanished: {listed} of {route:?} {open:?}"
            );
            if let Some(excuse) = excuse {
                open.count_excused(excuse, unfound - missing, tally);
            }
            match held {
                Some(held) => *held -= missing as u64,
                None if listed == 0 => *open = Undelivered::default(),
                None => {}
            }
        }
        self.routes.retain(|_, open| !open.messages.is_empty());
        Ok(())
    }
}
