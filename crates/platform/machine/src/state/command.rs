//! The commands of the registry, and their stateless validation.

use std::sync::Arc;

use quorate_api::definition::HOUSEKEEPING;
use quorate_api::storage::StorageChange;
use quorate_api::stream::Append;
use quorate_api::token::Etag;
use quorate_definition::{BUILT_IN, Definition, MAX_NAME_BYTES};
use quorate_replica::state_machine::Codec;
use serde::{Deserialize, Serialize};

use crate::access::{AccessChange, Requester, SignedProposal};
use crate::bulk::{BulkCommand, BulkOperation};
use crate::catalog::MAX_DEFINITION_BYTES;
use crate::deployment::DefineCommand;
use crate::error::{CheckError, at_most, check_instance, check_json, check_machine, malformed};
use crate::instance::{Import, ImportCommand, NewInstance, ProposeCommand};
use crate::migration::MigrateCommand;
use crate::repair::RepairCommand;
use crate::stream::{AppendCommand, StoredRecord};
use crate::task::{Operation, TaskCommand};
use crate::test_clock::ClockCommand;
use crate::time_zone::TimeZones;

/// The maximum number of steps in a transaction.
pub const MAX_TRANSACTION_STEPS: usize = 128;

/// A command for the [`Registry`](crate::Registry).
///
/// The log stores a variant by its number, so add new ones at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Adds versions of machines atomically, if they are compatible with the versions in use.
    Define(DefineCommand),
    /// Creates an instance in the initial state of the newest version.
    Create {
        /// The machine's name.
        machine: String,
        /// The instance's id.
        id: String,
        /// The context values that differ from the defaults: a JSON object of at most
        /// [`MAX_DATA_BYTES`](crate::MAX_DATA_BYTES) bytes.
        context: Option<String>,
    },
    /// Proposes a transition.
    Propose(ProposeCommand),
    /// Proposes a transition that a principal has signed.
    Signed(SignedProposal),
    /// Imports an instance in a given state, or records of its streams.
    Import(ImportCommand),
    /// Polls for tasks, reports their outcomes, renews leases or manages task queues.
    Task(TaskCommand),
    /// Applies several creations, proposals, appends and completions of tasks atomically: at most
    /// [`MAX_TRANSACTION_STEPS`] steps and 1 MiB.
    Transact(#[serde(with = "super::codec::steps")] Vec<Command>),
    /// Deletes an instance with its history.
    Delete {
        /// The machine's name.
        machine: String,
        /// The instance's id.
        id: String,
        /// Whether to delete the instance even if its state is not final.
        force: bool,
        /// Whether to discard the instance's undo log, leaving its saga steps uncompensated.
        skip_undo: bool,
        /// Rejects the command unless the instance has this etag.
        etag: Option<Etag>,
    },
    /// Starts a bulk job that proposes an event to, or deletes, the instances that match a filter.
    Bulk(BulkCommand),
    /// Deletes a machine without instances, with all its versions.
    Drop {
        /// The machine's name.
        machine: String,
        /// Whether to delete the machine even if others refer to it, or it has messages in flight.
        force: bool,
    },
    /// Starts a bulk job that moves instances of older versions to the newest version.
    Migrate(MigrateCommand),
    /// Changes the principals without an authorization check, for applications that embed the
    /// registry.
    Access(AccessChange),
    /// Changes the principals on behalf of a caller. Refused if the caller is no longer an operator
    /// when the command is applied, or if the change would lock out the caller or all operators.
    AccessBy {
        /// The change to apply.
        change: AccessChange,
        /// The caller, as authenticated by the node that received the request.
        requester: Requester,
    },
    /// Changes the storage quota or the retention of the feed.
    Configure(#[serde(with = "StorageChangeDef")] StorageChange),
    /// Installs a time zone database, unless the registry has the same release or a later one.
    UpdateTimeZones(Arc<TimeZones>),
    /// Detaches a child from its parent. The child keeps running, and the parent treats it as
    /// failed. This has no effect if the child has already reported its outcome.
    Abandon {
        /// The machine of the child.
        machine: String,
        /// The id of the child.
        id: String,
    },
    /// Like `Delete`, but also hides the instance's events from the feed, and ends its tasks
    /// immediately. A compaction then removes its data from the disks. Without an `etag`, it also
    /// succeeds if the instance has been deleted already; the reply then has an empty state and
    /// revision 0.
    Purge {
        /// The machine's name.
        machine: String,
        /// The instance's id.
        id: String,
        /// Whether to delete the instance even if its state is not final.
        force: bool,
        /// Whether to discard the instance's undo log, leaving its saga steps uncompensated.
        skip_undo: bool,
        /// Rejects the command unless the instance has this etag.
        etag: Option<Etag>,
    },
    /// Starts to remove all deleted and purged data from the event log, and then from the files of
    /// every node. [`View::storage_usage`](crate::View::storage_usage) shows the progress.
    Compact,
    /// Sets whether the disk watermark is reached. While it is, the registry rejects new work.
    Watermark {
        /// Whether too few nodes have enough free disk space.
        is_reached: bool,
    },
    /// Ends the [suspension](quorate_replica::state_machine::StateMachine::suspend) of a machine.
    /// The outcome is [`Unknown`](crate::TableOutcome::Unknown) if the machine is not suspended.
    Resume {
        /// The name of a machine, which may have been deleted, or [`HOUSEKEEPING`].
        machine: String,
    },
    /// Starts a bulk job that retries, resolves or discards incidents.
    Repair(Box<RepairCommand>),
    /// Records the location of the continuous backup, so that any leader can detect a lost backup.
    SetBackupLocation {
        /// The location's hash, for [`View::backup_location`](crate::View::backup_location).
        hash: u64,
    },
    /// Suspends all background work; see [`View::is_paused`](crate::View::is_paused). A cluster
    /// that was restored from a backup applies this first, because its open work may already have
    /// been done. It also marks the stream output of running attempts as incomplete.
    PauseCluster,
    /// Undoes `PauseCluster`. The outcome is [`Unknown`](crate::TableOutcome::Unknown) if the
    /// cluster is not paused.
    ResumeCluster,
    /// Appends items to a stream of an instance.
    Append(AppendCommand),
    /// Starts or moves the test clock.
    Clock(ClockCommand),
    /// Starts a bulk job that ends the delays of all tasks that wait for a retry.
    RetryTasks {
        /// The machine's name.
        machine: String,
        /// Selects only the tasks with this name.
        task: Option<String>,
    },
    /// Cancels a bulk job that is still running. The changes that the job has made are not undone.
    CancelJob {
        /// The machine's name.
        machine: String,
        /// The id of the job.
        id: u64,
    },
    /// Suspends a machine until a `Resume`: its background work waits, and it rejects proposals. The
    /// outcome is [`Unknown`](crate::TableOutcome::Unknown) if the machine does not exist.
    Suspend {
        /// The machine's name.
        machine: String,
    },
}

/// The log encoding of `StorageChange`. Its JSON form omits unset fields, which postcard cannot do.
#[derive(Serialize, Deserialize)]
#[serde(remote = "StorageChange")]
struct StorageChangeDef {
    quota_bytes: Option<u64>,
    feed_max_age_ms: Option<u64>,
    feed_max_bytes: Option<u64>,
}

impl Command {
    /// Builds the command that adds one definition, even if it is incompatible with other machines.
    pub fn force_define(definition: &Definition) -> Command {
        Command::Define(DefineCommand::new([definition], true))
    }

    /// Builds an `Import` command if `import` is set, and otherwise a `Create` command.
    pub fn creation(
        machine: String,
        id: String,
        context: Option<String>,
        import: Option<Import>,
    ) -> Command {
        match import {
            Some(import) => {
                Command::Import(ImportCommand::Instance { machine, id, context, import })
            }
            None => Command::Create { machine, id, context },
        }
    }

    /// Builds an append that is exempt from role checks, or an import if `body` has records.
    ///
    /// # Errors
    /// If `body.records` is combined with items or a lease, or has gaps or a malformed record.
    pub fn append(
        machine: String,
        id: String,
        stream: String,
        body: Append,
    ) -> Result<Command, CheckError> {
        let Append { items, lease, records } = body;
        let Some(offset) = records.first().map(|record| record.offset) else {
            let items = items.iter().map(ToString::to_string).collect();
            let append = AppendCommand { machine, id, stream, items, lease, roles: None };
            return Ok(Command::Append(append));
        };
        if !items.is_empty() || lease.is_some() {
            return Err(malformed("records")("cannot be combined with `items` or `lease`"));
        }
        let records = StoredRecord::from_export(records)?;
        Ok(Command::Import(ImportCommand::Records { machine, id, stream, offset, records }))
    }

    /// Validates names, ids, sizes and JSON, without looking at any state. Call this before
    /// proposing, to keep invalid commands out of the log; `apply` repeats it.
    ///
    /// # Errors
    /// Returns the first violation.
    pub fn check(&self) -> Result<(), CheckError> {
        match self {
            Command::Define(command) => command.check(),
            Command::Create { machine, id, context } => {
                check_instance(machine, id)?;
                context.as_ref().map_or(Ok(()), |context| check_json("context", context))
            }
            Command::Propose(proposal) => proposal.check(),
            Command::Import(import) => import.check(),
            Command::Append(append) => append.check(),
            Command::Task(command) => command.check(),
            Command::Transact(steps) => check_steps(steps),
            Command::Bulk(bulk) => bulk.check(),
            Command::Repair(repair) => repair.check(),
            Command::Delete { machine, id, .. }
            | Command::Purge { machine, id, .. }
            | Command::Abandon { machine, id } => check_instance(machine, id),
            Command::Drop { machine, .. } if machine == BUILT_IN => Err(CheckError::Malformed {
                detail: format!("cannot delete the built-in machine {BUILT_IN:?}"),
            }),
            Command::Resume { machine } if machine == HOUSEKEEPING => Ok(()),
            Command::Drop { machine, .. }
            | Command::Resume { machine }
            | Command::Suspend { machine }
            | Command::CancelJob { machine, .. } => check_machine(machine),
            Command::RetryTasks { machine, task } => {
                at_most("task", task.as_ref().map_or(0, String::len), MAX_NAME_BYTES)?;
                check_machine(machine)
            }
            Command::Migrate(migrate) => migrate.check(),
            Command::Signed(signed) => signed.parse().map(|_| ()),
            Command::Access(change) | Command::AccessBy { change, .. } => change.check(),
            Command::UpdateTimeZones(zones) => zones.check(),
            Command::Clock(command) => command.check(),
            Command::Configure(_)
            | Command::Compact
            | Command::Watermark { .. }
            | Command::SetBackupLocation { .. }
            | Command::PauseCluster
            | Command::ResumeCluster => Ok(()),
        }
    }

    /// Returns the machine that must not be suspended, because the command relies on its overdue
    /// timers firing first. Signed proposals and transaction steps are checked when applied.
    pub(super) fn machine_that_must_run(&self) -> Option<&str> {
        match self {
            Command::Create { machine, .. }
            | Command::Import(
                ImportCommand::Instance { machine, .. } | ImportCommand::Records { machine, .. },
            )
            | Command::Append(AppendCommand { machine, .. })
            | Command::Migrate(MigrateCommand { machine, .. })
            | Command::RetryTasks { machine, .. }
            | Command::Abandon { machine, .. } => Some(machine),
            Command::Propose(proposal) => Some(&proposal.machine),
            Command::Bulk(bulk) => Some(&bulk.machine),
            Command::Repair(repair) => Some(&repair.machine),
            // Allow renewals in a suspended machine, so that workers keep their leases and can
            // report after it is resumed. The other three operations change no instance.
            Command::Task(TaskCommand {
                operation:
                    Operation::Update { .. }
                    | Operation::Renew(_)
                    | Operation::Pause(_)
                    | Operation::Retry { .. },
                ..
            }) => None,
            Command::Task(command) => Some(&command.machine),
            Command::Signed(_)
            | Command::Transact(_)
            | Command::Define(_)
            | Command::Delete { .. }
            | Command::Purge { .. }
            | Command::Drop { .. }
            | Command::Access(_)
            | Command::AccessBy { .. }
            | Command::Configure(_)
            | Command::UpdateTimeZones(_)
            | Command::Clock(_)
            | Command::CancelJob { .. }
            | Command::Compact
            | Command::Watermark { .. }
            | Command::SetBackupLocation { .. }
            | Command::PauseCluster
            | Command::ResumeCluster
            | Command::Suspend { .. }
            | Command::Resume { .. } => None,
        }
    }

    /// Converts the command into the operation of a bulk job, or `None` if it starts no bulk job.
    #[expect(clippy::wildcard_enum_match_arm, reason = "most commands start no job")]
    pub(super) fn into_bulk_operation(self) -> Option<BulkOperation> {
        match self {
            Command::Bulk(bulk) => Some(BulkOperation::Instances(bulk)),
            Command::Migrate(migrate) => Some(BulkOperation::Migrate(migrate)),
            Command::Repair(repair) => Some(BulkOperation::Repair(repair)),
            Command::RetryTasks { machine, task } => {
                Some(BulkOperation::RetryTasks { machine, task })
            }
            _ => None,
        }
    }

    /// Returns the instance to create, if the command is a `Create` or the import of an instance.
    pub(super) fn new_instance(&self) -> Option<NewInstance<'_>> {
        let (machine, id, context, import) = if let Command::Create { machine, id, context } = self
        {
            (machine, id, context, None)
        } else if let Command::Import(ImportCommand::Instance { machine, id, context, import }) =
            self
        {
            (machine, id, context, Some(import))
        } else {
            return None;
        };
        Some(NewInstance {
            machine,
            id,
            context: context.as_deref(),
            import,
            origin: None,
            parent: None,
        })
    }
}

fn check_steps(steps: &[Command]) -> Result<(), CheckError> {
    if steps.is_empty() || steps.len() > MAX_TRANSACTION_STEPS {
        let detail = format!(
            "a transaction must have 1 to {MAX_TRANSACTION_STEPS} steps, found {}",
            steps.len()
        );
        return Err(CheckError::Malformed { detail });
    }
    let mut bytes = Vec::new();
    for (index, step) in steps.iter().enumerate() {
        let in_step = |error| match error {
            CheckError::Malformed { detail } => {
                CheckError::Malformed { detail: format!("step {index}: {detail}") }
            }
            too_large @ CheckError::TooLarge { .. } => too_large,
        };
        step.check().map_err(in_step)?;
        if !matches!(
            step,
            Command::Create { .. } | Command::Propose(_) | Command::Import(_) | Command::Append(_)
        ) && !matches!(step, Command::Task(command) if command.is_step())
        {
            let detail = format!(
                "step {index} must be a creation, a proposal, an append or the completion of a task"
            );
            return Err(CheckError::Malformed { detail });
        }
        step.encode(&mut bytes);
    }
    at_most("transaction", bytes.len(), MAX_DEFINITION_BYTES)
}
