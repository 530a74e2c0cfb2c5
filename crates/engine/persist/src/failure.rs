//! What an error of a step means for the node.

use std::error::Error;
use std::io;

use quorate_raft::types::EntryId;
use quorate_replica::input::Input;
use quorate_wal::LogError;

/// The name of the state machine's directory within the data directory.
pub const STATE_DIR: &str = "state";

/// Why a step did not complete.
#[derive(Debug)]
pub enum Failure {
    /// The node keeps running, and the replica decides when to try again.
    Transient(Transient),
    /// The node must stop, because its disk has failed or its state cannot be restored.
    Fatal(LogError),
    /// The node must stop, because a snapshot needs a newer binary.
    BinaryTooOld(Box<dyn Error + Send + Sync>),
}

/// A failure that the node survives.
#[derive(Debug)]
pub struct Transient {
    /// What has failed, as a log message.
    pub what: &'static str,
    /// Why it has failed.
    pub cause: LogError,
    /// The inputs that tell the replica, in order.
    pub inputs: Vec<Input>,
}

impl Failure {
    pub(crate) fn transient(what: &'static str, cause: LogError, input: Input) -> Failure {
        Failure::Transient(Transient { what, cause, inputs: vec![input] })
    }

    /// A full disk is transient, and any other error is fatal.
    pub(crate) fn if_full(what: &'static str, cause: LogError, input: Input) -> Failure {
        let is_full = matches!(cause, LogError::Full { .. });
        if is_full { Failure::transient(what, cause, input) } else { Failure::Fatal(cause) }
    }
}

/// Converts an error of the state machine's storage.
pub fn state_error(source: io::Error) -> LogError {
    if source.kind() == io::ErrorKind::InvalidData {
        return LogError::StateDamaged { source };
    }
    LogError::Io { action: "cannot read or write", file: STATE_DIR.to_owned(), source }
}

/// Whether `error` says that the disk or its quota is exhausted.
pub fn is_full(error: &io::Error) -> bool {
    [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded].contains(&error.kind())
}

/// As [`state_error`], but [`LogError::Full`] if the storage has no space.
pub(crate) fn state_error_or_full(source: io::Error) -> LogError {
    let full = LogError::Full { file: STATE_DIR.to_owned(), bytes: 0 };
    if is_full(&source) { full } else { state_error(source) }
}

/// Tells whether reading the snapshot that ends at `last` failed because of the file or because of
/// the state machine.
pub(crate) fn snapshot_error(last: EntryId, error: &io::Error) -> LogError {
    let file = format!("the snapshot up to {last}");
    if error.kind() == io::ErrorKind::Unsupported {
        return LogError::StateUnreadable { file, reason: error.to_string() };
    }
    if error.raw_os_error().is_some() || error.get_ref().is_some_and(|cause| cause.is::<LogError>())
    {
        let reason = format!("cannot read the state: {error}");
        return LogError::Corrupt { file, offset: 0, reason };
    }
    let hint = "Run the binary that wrote the snapshot, or fix `StateMachine::restore`";
    LogError::StateUnreadable { file, reason: format!("cannot restore the state: {error}. {hint}") }
}

#[cfg(test)]
mod tests {
    use super::{EntryId, LogError, io, snapshot_error};

    #[test]
    fn only_read_errors_count_as_snapshot_corruption() {
        let corrupt = LogError::Corrupt {
            file: "f".to_owned(),
            offset: 0,
            reason: "a wrong checksum".to_owned(),
        };
        for (error, is_corrupt) in [
            (io::Error::new(io::ErrorKind::InvalidData, corrupt), true),
            (io::Error::from_raw_os_error(5), true),
            (io::Error::new(io::ErrorKind::InvalidData, "missing field"), false),
        ] {
            let classified = snapshot_error(EntryId::new(1, 1), &error);
            assert_eq!(matches!(classified, LogError::Corrupt { .. }), is_corrupt, "{error}");
        }
    }
}
