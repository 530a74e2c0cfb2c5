//! The command that starts a migration, and the summary of its results.

use quorate_api::migration::{MigrationCounts, MigrationOverride, MigrationRefusal, MigrationRow};
use quorate_definition::expr::MAX_EXPRESSION_BYTES;
use serde::{Deserialize, Serialize};

use crate::error::{CheckError, Reason, at_most, check_machine, malformed};

/// Starts a bulk job that moves instances to the newest version of their machine.
///
/// An instance whose work would be repeated or dropped is refused with a [`Hazard`](crate::Hazard),
/// and stays as it is.
///
/// ```
/// use quorate_machine::{Command, MigrateCommand};
///
/// let canary = MigrateCommand { limit: Some(10), ..MigrateCommand::new("order") };
/// assert!(Command::Migrate(canary).check().is_ok());
/// ```
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MigrateCommand {
    /// The machine's name.
    pub machine: String,
    /// If set, the command is rejected unless this is the machine's newest version.
    pub version: Option<u64>,
    /// If set, selects only instances that satisfy this expression in their old version.
    pub condition: Option<String>,
    /// The maximum number of instances to migrate. If set, only unfinished instances are selected.
    pub limit: Option<u64>,
    /// Whether to cancel the runs that match no new invocation or have an incident, and to start
    /// the new invocations.
    pub restart: bool,
    /// Whether to migrate instances even if work may be repeated, skipped or become an incident, or
    /// a timer would fire.
    pub force: bool,
    /// Whether to migrate instances that would be refused with [`Reason::DataLoss`].
    pub allow_data_loss: bool,
}

impl MigrateCommand {
    /// Builds a command that migrates all instances of `machine`, with all safety checks enabled.
    pub fn new(machine: impl Into<String>) -> MigrateCommand {
        MigrateCommand {
            machine: machine.into(),
            version: None,
            condition: None,
            limit: None,
            restart: false,
            force: false,
            allow_data_loss: false,
        }
    }

    pub(crate) fn check(&self) -> Result<(), CheckError> {
        check_machine(&self.machine)?;
        at_most("where", self.condition.as_ref().map_or(0, String::len), MAX_EXPRESSION_BYTES)?;
        if self.limit == Some(0) {
            return Err(malformed("limit")("must be at least 1"));
        }
        Ok(())
    }
}

/// A summary of the instances that had the same version and state, and the same migration result.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MigratedGroup {
    /// The old version.
    pub version: u64,
    /// The versions on the migration path whose `migrate` sections assign or rename something, in
    /// order. Only the last 16 are listed.
    pub rules: Vec<u64>,
    /// The path of the old state.
    pub state: String,
    /// The path of the new state, or the id of the first refused instance with the reason.
    pub outcome: Result<String, (String, Reason)>,
    /// The number of instances in this group.
    pub instances: u64,
    /// How many tasks and children of these instances were kept, cancelled and started.
    #[serde(with = "MigrationCountsDef")]
    pub items: MigrationCounts,
}

/// The stored encoding of `MigrationCounts`, which must stay stable when the HTTP API changes.
#[derive(Serialize, Deserialize)]
#[serde(remote = "MigrationCounts")]
struct MigrationCountsDef {
    kept: u64,
    cancelled: u64,
    started: u64,
    timers: u64,
}

impl From<MigratedGroup> for MigrationRow {
    fn from(group: MigratedGroup) -> MigrationRow {
        let MigratedGroup { version, rules, state, outcome, instances, items } = group;
        let refusal = outcome.as_ref().err().map(|(id, reason)| MigrationRefusal {
            id: id.clone(),
            code: reason.code(),
            detail: reason.to_string(),
            allowed_by: override_for(reason),
        });
        MigrationRow { version, rules, state, to: outcome.ok(), instances, items, refusal }
    }
}

fn override_for(reason: &Reason) -> Option<MigrationOverride> {
    if matches!(reason, Reason::DataLoss { .. }) {
        return Some(MigrationOverride::AllowDataLoss);
    }
    let Reason::Hazard(hazard) = reason else { return None };
    Some(hazard.allowed_by())
}
