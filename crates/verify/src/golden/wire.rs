//! The simulated network for scripted test scenarios (golden scripts). It carries encoded messages, which a script can drop, hold or duplicate.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use quorate_raft::message::Envelope;
use quorate_raft::types::NodeId;
use quorate_sim::world::message_format::kind;

/// All messages under way.
#[derive(Debug, Default)]
pub(super) struct Wire {
    flying: VecDeque<Flying>,
    held: Vec<Flying>,
    rules: Vec<Rule>,
}

/// A message under way. It was encoded when it was sent and is decoded when it arrives.
#[derive(Clone, Debug)]
pub(super) struct Flying {
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    kind: &'static str,
    bytes: Bytes,
}

/// Selects messages by kind (`any`: all kinds) and by link (`None`: all links).
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Filter {
    pub(super) kind: String,
    pub(super) link: Option<(NodeId, NodeId)>,
}

#[derive(Debug)]
struct Rule {
    filter: Filter,
    treatment: Treatment,
}

/// What a script does with the messages that match a filter.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(super) enum Treatment {
    Drop,
    Hold,
    Copy,
    Duplicate,
}

impl Filter {
    fn matches(&self, flying: &Flying) -> bool {
        let kind = self.kind == "any" || self.kind == flying.kind;
        kind && self.link.is_none_or(|link| link == (flying.from, flying.to))
    }
}

impl Flying {
    /// The message, read from its bytes.
    pub(super) fn arrive(&self) -> Result<Envelope, String> {
        Envelope::decode(&mut self.bytes.clone())
            .map_err(|error| format!("a message does not decode: {error}"))
    }
}

impl Wire {
    /// Encodes a message and puts it in flight. The first matching rule may drop, hold or duplicate it.
    pub(super) fn send(&mut self, envelope: &Envelope) {
        let mut bytes = BytesMut::new();
        envelope.encode(&mut bytes);
        let flying = Flying {
            from: envelope.from,
            to: envelope.to,
            kind: kind(&envelope.message),
            bytes: bytes.freeze(),
        };
        let rule = self.rules.iter().find(|rule| rule.filter.matches(&flying));
        match rule.map(|rule| rule.treatment) {
            Some(Treatment::Drop) => {}
            Some(Treatment::Hold) => self.held.push(flying),
            Some(Treatment::Copy) => {
                self.held.push(flying.clone());
                self.flying.push_back(flying);
            }
            Some(Treatment::Duplicate) => {
                self.flying.push_back(flying.clone());
                self.flying.push_back(flying);
            }
            None => self.flying.push_back(flying),
        }
    }

    /// The next message that arrives.
    pub(super) fn next(&mut self) -> Option<Flying> {
        self.flying.pop_front()
    }

    /// Removes and returns the messages in flight that match `filter`.
    pub(super) fn take(&mut self, filter: &Filter) -> Vec<Flying> {
        let (taken, stay): (Vec<Flying>, Vec<Flying>) =
            self.flying.drain(..).partition(|flying| filter.matches(flying));
        self.flying = stay.into();
        taken
    }

    /// Drops all messages in flight.
    pub(super) fn lose(&mut self) {
        self.flying.clear();
    }

    /// Applies `treatment` to all future messages that match `filter`.
    pub(super) fn treat(&mut self, filter: Filter, treatment: Treatment) {
        self.rules.push(Rule { filter, treatment });
    }

    /// Removes all rules that drop, hold or duplicate messages.
    pub(super) fn pass(&mut self) {
        self.rules.clear();
    }

    /// Sends the messages that were kept back.
    pub(super) fn release(&mut self, reversed: bool) {
        if reversed {
            self.held.reverse();
        }
        self.flying.extend(self.held.drain(..));
    }
}
