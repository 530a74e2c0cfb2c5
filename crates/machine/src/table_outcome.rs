//! The outcome of a change to the table of principals or the table of hooks.

/// The outcome of a command that changes the table of principals (`Access`) or of hooks (`Hook`).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TableOutcome {
    /// The change was applied, or the table already had the requested content.
    Done,
    /// There is another principal with this name or this token.
    Exists,
    /// There is no principal or hook with this name.
    Unknown,
    /// The table is full.
    LimitReached {
        /// The maximum number of entries in the table.
        len_max: usize,
    },
    /// The command is invalid, or the cluster does not have the table yet. The caller should have checked this.
    Invalid,
}
