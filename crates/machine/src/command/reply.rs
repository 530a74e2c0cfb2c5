//! Replies to commands. They are cached for retries as part of the replicated state, so they stay
//! small.

use quorate_api::deletion::Deleted;
use quorate_api::outcome::{Committed, Created, Ignored, Rejection};
use quorate_definition::Hash;

use crate::command::bulk::BulkReply;
use crate::command::reason::Reason;
use crate::command::table_outcome::TableOutcome;
use crate::task::TaskReply;

/// The reply to a command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// The reply to `Define`.
    Defined(Defined),
    /// Reply to `Create`: the instance was created.
    Created(Created),
    /// Reply to `Propose`: the instance has made a transition.
    Committed(Committed),
    /// Reply to `Propose`: the current state ignores the event.
    Ignored(Ignored),
    /// The command was rejected.
    Rejected(Rejected),
    /// The reply to `Access`, `AccessBy` and `Webhook`.
    Table(TableChanged),
    /// Reply to `Delete`: the instance was deleted.
    Deleted(Deleted),
    /// The reply to `Transact`.
    Transacted(Transacted),
    /// Reply to `Drop`: the machine was deleted.
    Dropped {
        /// The log index of the command.
        index: u64,
        /// The term of the log entry at `index`.
        term: u64,
    },
    /// The reply to `Migrate`.
    Migrated(Migrated),
    /// The reply to `Bulk`.
    Bulk(BulkReply),
    /// The reply to `Task`.
    Task(TaskReply),
}

/// The reply to `Migrate`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Migrated {
    /// The newest version, to which the instances have moved.
    pub version: u64,
    /// The number of instances that were migrated.
    pub moved: u64,
    /// The number of instances that could not be migrated.
    pub failed: u64,
    /// The id of the first instance that could not be migrated, and the reason.
    pub failure: Option<(String, Rejected)>,
    /// The cursor to pass as `after` in the next `Migrate` command. `None`: no instances are left
    /// to try.
    pub next: Option<String>,
    /// The log index of the command.
    pub index: u64,
    /// The term of the log entry at `index`.
    pub term: u64,
}

/// The reply to a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transacted {
    /// The reply to each step of the transaction. If a step was rejected, the list holds only that
    /// rejection.
    pub replies: Vec<Reply>,
    /// The position of the rejected step, from 0. If it is set, the whole transaction was rolled
    /// back.
    pub failed: Option<u64>,
    /// The log index of the command.
    pub index: u64,
    /// The term of the log entry at `index`.
    pub term: u64,
}

/// The reply to `Access` and `Webhook`, which change the principals and the table of webhooks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TableChanged {
    /// Whether the change was made, or why not.
    pub outcome: TableOutcome,
    /// The log index of the command.
    pub index: u64,
    /// The term of the log entry at `index`.
    pub term: u64,
}

/// The reply to `Define`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Defined {
    /// Whether the definition was added, or why not.
    pub outcome: DefineOutcome,
    /// The name of the machine; empty if the definition is invalid.
    pub machine: String,
    /// The version of the definition; 0 if it is invalid.
    pub version: u64,
    /// The hash of the definition, as the caller gave it in the `Define` command.
    pub hash: Hash,
    /// The log index of the command.
    pub index: u64,
    /// The term of the log entry at `index`.
    pub term: u64,
}

/// The outcome of `Define`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DefineOutcome {
    /// The definition was added. New instances use it.
    New,
    /// The registry already has exactly this definition, so nothing changed.
    Unchanged,
    /// The definition was not added, because the registry already has a different definition with
    /// the same machine name and version.
    VersionTaken {
        /// The hash of the existing definition.
        hash: Hash,
    },
    /// The definition was not added, because the registry already has a newer version of this
    /// machine.
    NotNewer {
        /// The newest version of the machine.
        latest: u64,
    },
    /// The hash in the command does not match the definition.
    HashMismatch {
        /// The hash that the registry computed from the definition's text.
        actual: Hash,
    },
    /// The text is not a definition in canonical form.
    /// [`Definition::from_canonical_json`](crate::Definition::from_canonical_json) returns the
    /// error.
    Invalid,
    /// `migrate.states` renames a state that the older version does not have.
    UnknownOldState {
        /// The first unknown name.
        state: String,
        /// The older version, from `migrate.from`.
        version: u64,
    },
    /// The registry has reached its limit of definitions.
    LimitReached {
        /// The maximum number of definitions.
        max_definitions: usize,
    },
    /// The principal has reached its share of the limit of definitions.
    ShareReached {
        /// The number of definitions that the principal has added.
        held: usize,
    },
    /// The new version and the versions that have instances would together exceed
    /// [`MAX_STATES_IN_USE`](crate::MAX_STATES_IN_USE).
    TooManyStatesInUse,
    /// The storage quota is used up, or the definitions have reached their total size limit.
    Full {
        /// The limit that was reached, in bytes.
        max_bytes: u64,
    },
}

/// The reply to a rejected command. Convert it with `Rejection::from` or
/// [`View::describe`](crate::View::describe) to get a message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rejected {
    /// The machine that the command addressed. Empty if the command was rejected before it was
    /// read.
    pub machine: String,
    /// The reason for the rejection.
    pub reason: Reason,
    /// The state of the instance, if it exists.
    pub instance: Option<InstanceState>,
    /// The log index of the command.
    pub index: u64,
    /// The term of the log entry at `index`.
    pub term: u64,
}

/// The instance that a rejected command addressed, at the time of the rejection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InstanceState {
    /// The current state of the instance.
    pub state: String,
    /// The revision of the instance: 1 at the creation, one more for each transition.
    pub revision: u64,
    /// The version of the definition.
    pub version: u64,
    /// The events that have a transition from `state`, sorted by name. `None` if their names exceed
    /// 4 KiB, and for a failed migration.
    pub allowed: Option<Vec<String>>,
}

impl Rejected {
    /// Returns whether [`View::describe`](crate::View::describe) can add to this rejection:
    /// a "did you mean" hint, the error in a `where` expression, or a list of allowed events that
    /// was too long for the reply. Otherwise, `Rejection::from` gives the same result without a
    /// read.
    pub fn needs_lookup(&self) -> bool {
        self.instance.as_ref().is_some_and(|instance| instance.allowed.is_none())
            || self.reason.unknown_name().is_some()
            || matches!(self.reason, Reason::InvalidCondition { .. })
    }
}

impl From<Rejected> for Rejection {
    fn from(rejected: Rejected) -> Rejection {
        let Rejected { machine: _, reason, instance, index, term } = rejected;
        let mut rejection = Rejection::new(reason.code(), reason.to_string());
        (rejection.index, rejection.term) = (Some(index), Some(term));
        if let Some(InstanceState { state, revision, version, allowed }) = instance {
            (rejection.state, rejection.allowed) = (Some(state), allowed);
            (rejection.revision, rejection.version) = (Some(revision), Some(version));
        }
        rejection
    }
}
