//! The outcome of a change to the table of principals or the table of hooks.

/// The outcome of `Access` and `Hook`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TableOutcome {
    /// The table is as wanted.
    Done,
    /// There is another principal with this name or this token.
    Exists,
    /// There is no principal or hook with this name.
    Unknown,
    /// The table is full.
    LimitReached {
        /// The limit.
        len_max: usize,
    },
    /// The command is invalid, or the cluster does not have the table yet. The caller should have checked this.
    Invalid,
}
