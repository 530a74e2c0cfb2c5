//! Keeps the log free of commands before a full-stop upgrade, so that all nodes stop at one
//! checkpoint (ADR 12).
//!
//! A node holds commands back while the last one that it has received since its start asks for that.
//! The hold thus survives a change of leader, and ends everywhere once any leader appends a command.

use quorate_raft::entry::{Entry, Payload};
use quorate_raft::types::Index;

use crate::replica::Replica;
use crate::request::CommandKind;

#[derive(Debug, Default)]
pub(crate) struct Quiescence {
    is_applied: bool,
    /// The number of the last request for a hold that this leader has submitted.
    submitted: Option<u64>,
}

impl Quiescence {
    /// `replay_end` is the last index that the log had at the start.
    pub(crate) fn on_dispatched(&mut self, entries: &[Entry], replay_end: Index) {
        for entry in entries.iter().rev() {
            if let Payload::Command(command) = &entry.payload {
                self.is_applied =
                    entry.id.index > replay_end && is_quiesce(command) && command.ends_with(&[1]);
                return;
            }
        }
    }
}

impl Replica {
    /// Whether this node appends no commands while it leads.
    pub fn is_quiesced(&self) -> bool {
        let Quiescence { is_applied, submitted } = self.quiescence;
        is_applied || submitted.is_some_and(|number| self.proposals.requests.contains(number))
    }

    /// Whether this leader may append the encoded `command` of the request `number` now.
    pub(super) fn may_submit(&mut self, number: u64, command: &[u8]) -> bool {
        if is_quiesce(command) {
            self.quiescence.submitted = Some(number);
            return true;
        }
        !self.is_quiesced()
    }
}

fn is_quiesce(command: &[u8]) -> bool {
    command.get(1) == Some(&(CommandKind::Quiesce as u8))
}
