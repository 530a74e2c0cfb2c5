//! Validates messages from peers (ADR 22). The replica drops an invalid message, and the runtime
//! closes the connection it came on. `quorate_raft` validates Raft's own messages.

use quorate_raft::types::NodeId;

use crate::apply::divergence::is_well_formed;
use crate::replica::Replica;
use crate::request::{CommandEnvelope, CommandKind, RequestId};
use crate::state_machine::DecodeError;
use crate::wire::PeerMessage;

impl Replica {
    /// Returns why no correct peer would send this message, or `None` if it is valid.
    pub(crate) fn validate_message(
        &self,
        from: NodeId,
        message: &PeerMessage,
    ) -> Option<&'static str> {
        match message {
            PeerMessage::Raft(envelope) => {
                let fits = envelope.from == from && envelope.to == self.raft.node();
                (!fits).then_some("the message's sender or receiver does not match its connection")
            }
            PeerMessage::Forward { proposals } => {
                let is_valid = |envelope: CommandEnvelope| {
                    envelope.request_id.is_some() && envelope.check_caller().is_ok()
                };
                let mut commands =
                    proposals.iter().map(|(_, command, _)| CommandEnvelope::decode(command));
                let all = commands.all(|envelope| envelope.is_ok_and(is_valid));
                (!all).then_some("a forwarded command is invalid or not allowed for callers")
            }
            PeerMessage::StateChecksums { checksums } => (!is_well_formed(checksums))
                .then_some("state checksums are too many, out of order, or at invalid indices"),
            PeerMessage::ForwardResponses { .. }
            | PeerMessage::ForwardRead { .. }
            | PeerMessage::ChecksumRequest { .. }
            | PeerMessage::ChecksumResponse { .. }
            | PeerMessage::StatusRequest { .. }
            | PeerMessage::StatusResponse { .. }
            | PeerMessage::SnapshotChunkRequest { .. }
            | PeerMessage::SnapshotChunk { .. }
            | PeerMessage::SnapshotGone { .. }
            | PeerMessage::SnapshotInUse { .. }
            | PeerMessage::SnapshotReleased { .. }
            | PeerMessage::ScanRequest { .. }
            | PeerMessage::ScanResponse { .. }
            | PeerMessage::MemberAddresses { .. }
            | PeerMessage::AdminRequest { .. } => None,
        }
    }
}

impl CommandEnvelope {
    /// Checks that a caller may propose this command. Forwarded commands pass the same check.
    pub(crate) fn check_caller(&self) -> Result<(), DecodeError> {
        self.check()?;
        let invalid = |what: &str| Err(DecodeError::new(what));
        let opens = matches!(self.request_id, Some(RequestId::Session { sequence: 0, .. }));
        match self.kind {
            CommandKind::RaiseLevel => invalid("only leaders may raise the feature level"),
            CommandKind::Wake => invalid("only leaders may wake the state machine"),
            CommandKind::OpenSession if !opens => {
                invalid("a session is opened with its id and sequence 0")
            }
            CommandKind::OpenSession
            | CommandKind::User
            | CommandKind::Group
            | CommandKind::Pack
            | CommandKind::QueryLevel
            | CommandKind::Quiesce
            | CommandKind::Maintenance => Ok(()),
        }
    }
}
