//! Every command in the log has decoded once. So one that no longer does means that the binary has
//! changed, and the node stops rather than lose an acknowledged write (ADR 11).

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use bytes::Bytes;
use quorate_raft::types::EntryId;

use crate::apply::applier::panic_message;
use crate::apply::skip::SkippedEntry;
use crate::request::{CommandEnvelope, CommandKind};
use crate::state_machine::{Codec, DecodeError};
use crate::wire::group;

/// A committed command that this binary cannot decode. It has not been applied, and is still in the
/// log.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "the committed command in entry {entry} cannot be decoded: {source}. Nothing is lost: start the \
     release that wrote it, or one that still reads its format. Only to discard the command for \
     good, skip the entry {name} on all nodes"
)]
#[non_exhaustive]
pub struct UndecodableCommand {
    /// The term and the index of its entry.
    pub entry: EntryId,
    /// The argument for `NodeBuilder::skip_entry`, of the form `term:index:checksum`.
    pub name: String,
    /// The error of the codec.
    pub source: DecodeError,
}

/// Leaves the applier with an [`UndecodableCommand`] as the panic payload. Unwinding ends the thread
/// that owns the state, so no read, snapshot or checkpoint can see a part of the entry.
pub(super) fn stop_at(skip: &SkippedEntry, source: DecodeError) -> ! {
    let (entry, name) = (skip.entry(), skip.to_string());
    resume_unwind(Box::new(UndecodableCommand { entry, name, source }))
}

/// Decodes a command that spans all of `bytes`.
///
/// # Errors
///
/// Returns the error of the codec, or the message of its panic.
pub fn decode_command<C: Codec>(bytes: &Bytes) -> Result<C, DecodeError> {
    catch_unwind(AssertUnwindSafe(|| C::decode(bytes))).unwrap_or_else(|panic| {
        Err(DecodeError::new(format!("`decode` panicked: {}", panic_message(panic.as_ref()))))
    })
}

/// Checks that all of the state machine's commands in an encoded envelope decode as `C`.
pub(crate) fn check_envelope<C: Codec>(bytes: &Bytes) -> Result<(), DecodeError> {
    let envelope = CommandEnvelope::decode(bytes)?;
    match envelope.kind {
        CommandKind::User => decode_command::<C>(&envelope.body).map(drop),
        CommandKind::Group | CommandKind::Pack => group::decode_commands(&envelope.body)?
            .iter()
            .try_for_each(|(_, body)| decode_command::<C>(body).map(drop)),
        CommandKind::OpenSession
        | CommandKind::Maintenance
        | CommandKind::QueryLevel
        | CommandKind::Quiesce
        | CommandKind::RaiseLevel
        | CommandKind::Wake => Ok(()),
    }
}
