//! The requests that start bulk jobs.

use quorate_api::bulk::BulkKind;
use quorate_definition::expr::MAX_EXPRESSION_BYTES;
use quorate_definition::{MAX_ID_BYTES, check_path};
use serde::{Deserialize, Serialize};

use crate::chart::Trigger;
use crate::error::{CheckError, at_most, check_json, check_machine, malformed};
use crate::invocation::RepairAction;
use crate::migration::MigrateCommand;
use crate::repair::RepairCommand;

/// Starts a job that proposes an event to, or deletes, all instances that match a filter. The
/// filter is evaluated when the job reaches an instance.
///
/// ```
/// use quorate_machine::{BulkAction, BulkCommand, Command};
///
/// let all = BulkCommand::new("lifecycle", BulkAction::Delete { force: false, skip_undo: false });
/// assert!(Command::Bulk(BulkCommand { min_age_ms: 60_000, ..all }).check().is_ok());
/// ```
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BulkCommand {
    /// The machine's name.
    pub machine: String,
    /// Selects only instances whose id starts with this text.
    pub prefix: String,
    /// Selects only instances in this state.
    pub state: Option<String>,
    /// Selects only instances that satisfy this expression, in which `now` is the job's start time.
    pub condition: Option<String>,
    /// Selects only instances that had been in their state for this many milliseconds when the job
    /// started. 0 disables this filter.
    pub min_age_ms: u64,
    /// What to do with each instance.
    pub action: BulkAction,
}

/// What a [`BulkCommand`] does with each instance.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum BulkAction {
    /// Proposes a transition. The fields are those of a [`ProposeCommand`](crate::ProposeCommand).
    Propose {
        /// The event or the target state.
        trigger: Trigger,
        /// The data of the event, as a JSON object.
        data: Option<String>,
        /// The roles that the caller has for the machine. `None`: every role.
        roles: Option<Vec<String>>,
    },
    /// Deletes the instance.
    Delete {
        /// Whether to delete an instance even if its state is not final.
        force: bool,
        /// Whether to delete an instance even if its undo log has entries, which are discarded.
        skip_undo: bool,
    },
    /// Deletes the instance, and erases it as [`Command::Purge`](crate::Command::Purge) does.
    Purge {
        /// Whether to delete an instance even if its state is not final.
        force: bool,
        /// Whether to delete an instance even if its undo log has entries, which are discarded.
        skip_undo: bool,
    },
}

/// The request that started a bulk job, with one variant for each kind of job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum BulkOperation {
    Instances(BulkCommand),
    Migrate(MigrateCommand),
    Repair(Box<RepairCommand>),
    RetryTasks { machine: String, task: Option<String> },
}

impl BulkCommand {
    /// Creates a command that applies `action` to all instances of `machine`.
    pub fn new(machine: impl Into<String>, action: BulkAction) -> BulkCommand {
        let machine = machine.into();
        BulkCommand {
            machine,
            prefix: String::new(),
            state: None,
            condition: None,
            min_age_ms: 0,
            action,
        }
    }

    pub(crate) fn check(&self) -> Result<(), CheckError> {
        check_machine(&self.machine)?;
        at_most("prefix", self.prefix.len(), MAX_ID_BYTES)?;
        self.state.as_deref().map_or(Ok(()), check_path).map_err(malformed("state"))?;
        at_most("where", self.condition.as_ref().map_or(0, String::len), MAX_EXPRESSION_BYTES)?;
        let BulkAction::Propose { trigger, data, .. } = &self.action else { return Ok(()) };
        trigger.check()?;
        data.as_ref().map_or(Ok(()), |data| check_json("data", data))
    }
}

impl BulkOperation {
    pub(crate) fn machine(&self) -> &str {
        match self {
            BulkOperation::Instances(BulkCommand { machine, .. })
            | BulkOperation::Migrate(MigrateCommand { machine, .. })
            | BulkOperation::RetryTasks { machine, .. } => machine,
            BulkOperation::Repair(repair) => &repair.machine,
        }
    }

    pub(super) fn is_privileged(&self) -> bool {
        let BulkOperation::Instances(bulk) = self else { return false };
        match &bulk.action {
            BulkAction::Propose { trigger, .. } => matches!(trigger, Trigger::Force { .. }),
            BulkAction::Delete { force, skip_undo } => *force || *skip_undo,
            BulkAction::Purge { .. } => true,
        }
    }

    /// Returns the bulk job's kind and description. Both outlive the job, so they omit user data.
    pub(super) fn describe(&self) -> (BulkKind, String) {
        match self {
            BulkOperation::Instances(bulk) => match &bulk.action {
                BulkAction::Propose {
                    trigger: Trigger::Event(name) | Trigger::State(name),
                    ..
                } => (BulkKind::Propose, format!("propose {name}")),
                BulkAction::Propose { trigger: Trigger::Force { state, .. }, .. } => {
                    (BulkKind::Propose, format!("force {state}"))
                }
                BulkAction::Delete { .. } => (BulkKind::Delete, "delete".to_owned()),
                BulkAction::Purge { .. } => (BulkKind::Delete, "purge".to_owned()),
            },
            BulkOperation::Migrate(_) => (BulkKind::Migrate, "migrate".to_owned()),
            BulkOperation::Repair(repair) => {
                let verb = match repair.action {
                    RepairAction::Retry { .. } | RepairAction::RetryWith { .. } => "retry",
                    RepairAction::Resolve(_) => "resolve",
                    RepairAction::Discard => "discard",
                };
                (BulkKind::Repair, format!("{verb} incidents"))
            }
            BulkOperation::RetryTasks { .. } => (BulkKind::RetryTasks, "retry tasks".to_owned()),
        }
    }
}
