//! The command, the cursor and the reply of a migration.

use std::fmt;

use quorate_api::migration::MigrationCounts;
use quorate_definition::expr::MAX_EXPRESSION_BYTES;
use serde::{Deserialize, Serialize};

use crate::error::{CheckError, Reason, at_most, check_machine, malformed};
use crate::events::EventId;

/// One step of moving instances to the newest version of their machine.
///
/// An instance whose work would be repeated or dropped is refused with a [`Hazard`](crate::Hazard), and
/// stays as it is.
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
    /// Rejects the command unless this is the newest version.
    pub version: Option<u64>,
    /// Only instances that satisfy this expression in their old version.
    pub condition: Option<String>,
    /// The most instances to migrate in this step. Unfinished ones come first.
    pub limit: Option<u64>,
    /// Whether to cancel the runs that do not correspond to the new invocations or that have an
    /// incident, and to start the new invocations.
    pub restart: bool,
    /// Whether to migrate instances even if work may be repeated, skipped or become an incident, or a
    /// timer would fire.
    pub force: bool,
    /// Whether to accept [`Reason::DataLoss`], [`Reason::StreamTypeChanged`] and
    /// [`Reason::StreamInUse`].
    pub allow_data_loss: bool,
    /// Whether only to find out what would happen.
    pub dry_run: bool,
    /// The [cursor](Migrated::next) of the previous step.
    pub after: Option<String>,
}

impl MigrateCommand {
    /// The first step of migrating all instances that can keep their work.
    pub fn new(machine: impl Into<String>) -> MigrateCommand {
        MigrateCommand {
            machine: machine.into(),
            version: None,
            condition: None,
            limit: None,
            restart: false,
            force: false,
            allow_data_loss: false,
            dry_run: false,
            after: None,
        }
    }

    pub(crate) fn check(&self) -> Result<(), CheckError> {
        check_machine(&self.machine)?;
        at_most("where", self.condition.as_ref().map_or(0, String::len), MAX_EXPRESSION_BYTES)?;
        if self.limit == Some(0) {
            return Err(malformed("limit")("must be at least 1"));
        }
        // With the cursor of a dry run, a migration would silently skip instances.
        let is_own = |text: &str| Cursor::parse(text).is_some_and(|it| it.dry_run == self.dry_run);
        if !self.after.as_deref().is_none_or(is_own) {
            return Err(malformed("cursor")(
                "pass that of the previous step of this migration, unchanged",
            ));
        }
        Ok(())
    }
}

/// The reply to a [`MigrateCommand`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Migrated {
    /// The newest version, to which the instances have moved.
    pub version: u64,
    /// The number of instances that were migrated.
    pub moved: u64,
    /// The number of instances that were refused.
    pub failed: u64,
    /// All these instances, grouped by what has happened to them.
    pub groups: Vec<MigratedGroup>,
    /// The cursor to pass as `after` in the next step. `None`: no instances are left to try.
    pub next: Option<String>,
    /// The log index of the command.
    pub index: u64,
    /// The term of the log entry at `index`.
    pub term: u64,
}

/// Instances that had the same version and state, and have the same new state or were all refused.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MigratedGroup {
    /// The old version.
    pub version: u64,
    /// The versions whose `migrate` sections assign or rename something on the way, in order. Only
    /// the last 16 are listed.
    pub rules: Vec<u64>,
    /// The path of the old state.
    pub state: String,
    /// The path of the new state, or the id of the first refused instance with the reason.
    pub outcome: Result<String, (String, Reason)>,
    /// The number of instances.
    pub instances: u64,
    /// What has happened to their items.
    #[serde(with = "MigrationCountsDef")]
    pub items: MigrationCounts,
}

/// The stored form of the counts, which must not change with the HTTP API.
#[derive(Serialize, Deserialize)]
#[serde(remote = "MigrationCounts")]
struct MigrationCountsDef {
    kept: u64,
    cancelled: u64,
    started: u64,
    timers: u64,
}

impl Migrated {
    /// The id of the first instance that was refused, and the reason.
    pub fn failure(&self) -> Option<&(String, Reason)> {
        self.groups.iter().find_map(|group| group.outcome.as_ref().err())
    }

    /// Asks for the `rules` only if this starts a group.
    pub(super) fn add(&mut self, new: MigratedGroup, rules: impl FnOnce() -> Vec<u64>) {
        let to = new.outcome.as_ref().ok();
        let total = if to.is_some() { &mut self.moved } else { &mut self.failed };
        *total += new.instances;
        let is_alike = |it: &&mut MigratedGroup| {
            it.version == new.version && it.state == new.state && it.outcome.as_ref().ok() == to
        };
        let Some(group) = self.groups.iter_mut().find(is_alike) else {
            return self.groups.push(MigratedGroup { rules: rules(), ..new });
        };
        group.instances += new.instances;
        group.items += new.items;
    }
}

/// The instances of one version that have finished, or those that have not. A migration goes through
/// the cohorts in their order, so a `limit` tries a new version on instances that still have work to do.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct Cohort {
    pub(super) is_finished: bool,
    pub(super) version: u64,
}

/// Where a step has stopped.
#[derive(Copy, Clone, Debug, Default)]
pub(super) struct Cursor {
    pub(super) dry_run: bool,
    pub(super) cohort: Cohort,
    /// The instances of the cohort that entered their state before this event have been tried.
    pub(super) next: EventId,
    /// How many steps in a row have ended at a busy instance.
    pub(super) retries: u64,
}

impl Cursor {
    pub(super) fn parse(text: &str) -> Option<Cursor> {
        let numbers: Vec<u64> =
            text.splitn(6, '-').map(|it| it.parse().ok()).collect::<Option<_>>()?;
        let [dry_run, is_finished, version, next, retries] = numbers[..] else { return None };
        let cohort = Cohort { is_finished: is_finished > 0, version };
        let cursor = Cursor { dry_run: dry_run > 0, cohort, next: EventId(next), retries };
        (cursor.to_string() == text).then_some(cursor)
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Cursor { dry_run, cohort: Cohort { is_finished, version }, next, retries } = *self;
        write!(f, "{}-{}-{version}-{}-{retries}", u8::from(dry_run), u8::from(is_finished), next.0)
    }
}
