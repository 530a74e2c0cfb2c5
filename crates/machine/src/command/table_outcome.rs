//! The outcome of a change to the table of principals or the table of webhooks.

/// The outcome of a command that changes the table of principals (`Access`) or of webhooks (`Webhook`).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TableOutcome {
    /// The command succeeded: the principal or webhook was changed as requested, or needed no change.
    Done,
    /// The name or the token of the new principal is already in use, or the principal already has a different public key.
    AlreadyExists,
    /// No principal or webhook has the requested name. Also returned if the leader reports delivery progress for a webhook, but an operator has
    /// meanwhile set a new delivery position.
    Unknown,
    /// The maximum number of principals or webhooks is reached.
    LimitReached {
        /// The limit that was reached: the maximum number of principals or of webhooks.
        max_len: usize,
    },
    /// The command is invalid, or the feature level of the cluster is too low for it. The caller should check both before proposing.
    Invalid,
    /// The requester is no longer an operator.
    Forbidden,
    /// The change would leave the cluster without an operator.
    NoOperator,
    /// The first principal is not the requester's certificate, so the requester would lose its rights.
    Lockout,
}
