//! Replies to commands. They are cached for retries as part of the replicated state, so they stay
//! small.

use quorate_api::stream::Appended;
use serde::{Deserialize, Serialize};

use crate::bulk::BulkJob;
use crate::deployment::Defined;
use crate::error::{Applied, Failure, Rejected, TableOutcome};
use crate::instance::{Accepted, Committed, Created, Deferred, Deleted, Ignored};
use crate::task::TaskReply;
use crate::worker::TaskApplied;

/// The reply to a command.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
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
    /// The reply to commands that change the principals or a cluster setting, such as `Access`.
    Table(TableChanged),
    /// The reply to `Transact`.
    Transacted(Transacted),
    /// Reply to `Delete` and `Purge`: the instance was deleted.
    Deleted(Deleted),
    /// Reply to `Drop`: the machine was deleted.
    Dropped {
        /// The log index of the command.
        index: u64,
        /// The term of the log entry at `index`.
        term: u64,
    },
    /// Reply to a command that starts or cancels a bulk job: the job's status after the command.
    Job(Box<BulkJob>),
    /// The reply to `Task`.
    Task(TaskReply),
    /// Reply to `Propose`: the current state defers the event.
    Deferred(Deferred),
    /// Reply to `Abandon`: the parent no longer waits for the child.
    Abandoned,
    /// Reply to `Append`, and to an import of stream records: the records were stored.
    Appended(Appended),
}

/// The reply to a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Transacted {
    /// The reply to each step of the transaction. If a step was rejected, the list holds only that
    /// rejection.
    #[serde(with = "super::codec::steps")]
    pub replies: Vec<Reply>,
    /// The position of the rejected step, from 0. If it is set, the whole transaction was rolled
    /// back.
    pub failed: Option<u64>,
    /// The log index of the command.
    pub index: u64,
    /// The term of the log entry at `index`.
    pub term: u64,
}

/// The reply to a command that changes the principals or a setting of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TableChanged {
    /// Whether the change was made, or why not.
    pub outcome: TableOutcome,
    /// The log index of the command.
    pub index: u64,
    /// The term of the log entry at `index`.
    pub term: u64,
}

impl Reply {
    /// Returns the rejection of the command, or of a step of its transaction.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other replies contain no rejection")]
    pub fn rejection(&self) -> Option<&Rejected> {
        match self {
            Reply::Rejected(rejected) => Some(rejected),
            Reply::Transacted(all) => all.replies.first()?.rejection(),
            _ => None,
        }
    }

    /// Removes user data from the errors in this reply, if its log index is below `purged`. A reply
    /// does not identify its instance, so a purge redacts the replies about all instances.
    #[expect(clippy::wildcard_enum_match_arm, reason = "most replies hold only names and numbers")]
    pub(super) fn redact(&mut self, purged: u64) {
        match self {
            Reply::Rejected(rejected) if rejected.index < purged => rejected.reason.redact(),
            Reply::Transacted(all) => all.replies.iter_mut().for_each(|it| it.redact(purged)),
            Reply::Task(TaskReply::Polled { results, index, .. }) if *index < purged => {
                results.iter_mut().flat_map(|it| &mut it.error).for_each(Failure::redact);
            }
            _ => {}
        }
    }
}

impl<T: Into<Reply>> From<Applied<T>> for Reply {
    fn from(result: Applied<T>) -> Reply {
        result.map_or_else(|rejected| Reply::Rejected(*rejected), T::into)
    }
}

impl From<Accepted> for Reply {
    fn from(accepted: Accepted) -> Reply {
        match accepted {
            Accepted::Committed(committed) => Reply::Committed(committed),
            Accepted::Ignored(ignored) => Reply::Ignored(ignored),
            Accepted::Deferred(deferred) => Reply::Deferred(deferred),
        }
    }
}

impl From<TaskApplied> for Reply {
    fn from(applied: TaskApplied) -> Reply {
        match applied {
            TaskApplied::Reply(reply) => Reply::Task(reply),
            TaskApplied::Committed(committed) => Reply::Committed(committed),
        }
    }
}

impl From<Created> for Reply {
    fn from(reply: Created) -> Reply {
        Reply::Created(reply)
    }
}

impl From<Deleted> for Reply {
    fn from(reply: Deleted) -> Reply {
        Reply::Deleted(reply)
    }
}

impl From<BulkJob> for Reply {
    fn from(reply: BulkJob) -> Reply {
        Reply::Job(Box::new(reply))
    }
}
