//! Validates messages from peers before the replica uses them. The replica ignores an invalid message, and the runtime closes the connection to its
//! sender. Messages of the Raft protocol are validated in `quorate_raft`.

use quorate_raft::types::NodeId;

use crate::apply::divergence::is_well_formed;
use crate::replica::Replica;
use crate::request::{CommandEnvelope, CommandKind, RequestId};
use crate::state_machine::DecodeError;
use crate::wire::PeerMessage;

impl Replica {
    /// The reason why no correct peer sends this message, or `None` if the message is valid.
    pub(crate) fn validate_message(&self, from: NodeId, message: &PeerMessage) -> Option<&'static str> {
        match message {
            PeerMessage::Raft(envelope) => {
                let fits = envelope.from == from && envelope.to == self.raft.node();
                (!fits).then_some("the sender or receiver of a message is not that of its connection")
            }
            PeerMessage::Forward { proposals } => {
                let is_valid = |envelope: CommandEnvelope| {
                    envelope.request_id.is_some() && envelope.check_caller().is_ok()
                };
                let mut commands = proposals.iter().map(|(_, command, _)| CommandEnvelope::decode(command));
                let all = commands.all(|envelope| envelope.is_ok_and(is_valid));
                (!all).then_some("a forwarded command is invalid or not allowed for callers")
            }
            PeerMessage::StateChecksums { checksums } => (!is_well_formed(checksums))
                .then_some("there are too many state marks, or they are out of order or have wrong indices"),
            PeerMessage::ForwardResponses { .. }
            | PeerMessage::ForwardRead { .. }
            | PeerMessage::StatusRequest { .. }
            | PeerMessage::StatusResponse { .. }
            | PeerMessage::SnapshotChunkRequest { .. }
            | PeerMessage::SnapshotChunk { .. }
            | PeerMessage::SnapshotGone { .. }
            | PeerMessage::SnapshotFetching { .. }
            | PeerMessage::MemberAddresses { .. }
            | PeerMessage::AdminRequest { .. } => None,
        }
    }
}

impl CommandEnvelope {
    /// Checks that a caller may propose this command. Forwarded commands pass the same check.
    pub(crate) fn check_caller(&self) -> Result<(), DecodeError> {
        self.check()?;
        let refuse = |what: &str| Err(DecodeError::new(what));
        let opens = matches!(self.request_id, Some(RequestId::Session { sequence: 0, .. }));
        match self.kind {
            CommandKind::RaiseLevel => refuse("only leaders may raise the feature level"),
            CommandKind::Wake => refuse("only leaders may wake the state machine"),
            CommandKind::OpenSession if !opens => refuse("a session is opened with its id and sequence 0"),
            CommandKind::OpenSession | CommandKind::User => Ok(()),
        }
    }
}
