//! The outcome of a change to the principals or the settings.

use serde::{Deserialize, Serialize};

/// The outcome of a command that changes the principals or a setting of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TableOutcome {
    /// The change was made, or was already in effect.
    Done,
    /// The name or the token of the new principal is already in use, or the principal already has a
    /// different public key.
    AlreadyExists,
    /// No principal has this name, or the machine to resume is not suspended.
    Unknown,
    /// The maximum number of principals is reached.
    LimitReached {
        /// The maximum number of principals.
        max_len: usize,
    },
    /// The command fails [`Command::check`](crate::Command::check).
    Invalid,
    /// The requester is no longer an operator.
    Forbidden,
    /// The change would leave the cluster without an operator.
    NoOperator,
    /// The change would lock the requester out: the first principal to be added must be the
    /// requester's own certificate, because all other certificates then lose their rights.
    Lockout,
}
