//! Migrations move instances from older versions of a machine to the newest version. An instance
//! may pass through several versions, following the `migrate` rules of each, but its history
//! records a single migration.
//!
//! `chain` computes what becomes of one instance, and `plan` is the dry run. This file has the
//! command, which migrates one batch.

mod chain;
mod plan;

use quorate_definition::meter::ITEMS_PER_UNIT;
use serde::{Deserialize, Serialize};

use self::chain::Chain;
pub(crate) use self::plan::plan_migration;
use crate::cost::{LOOKUP_COST, VERSION_COST};
use crate::error::{Applied, Reason, Rejected};
use crate::events::EventId;
use crate::instance::Apply;

/// The reply to `Migrate`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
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

impl Apply<'_> {
    /// Migrates one batch of instances to the newest version: version by version, and within a
    /// version in the order in which the instances entered their states. `after` is the cursor that
    /// the previous batch returned, and `target` the version that the caller takes for the newest.
    pub(crate) fn migrate(
        &mut self,
        name: &str,
        after: Option<&str>,
        target: Option<u64>,
    ) -> Applied<Migrated> {
        let Apply { entry, meter, .. } = *self;
        let Some(machine) = self.db.catalog.get(name).cloned() else {
            return Err(Rejected::machine_not_found(entry, name));
        };
        let latest = machine.latest().version();
        if target.is_some_and(|target| target != latest) {
            return Err(Rejected::new(entry, name, Reason::NotLatestVersion { latest }));
        }
        let chain = Chain::new(&machine);
        meter.charge(VERSION_COST * machine.versions().len());
        let mut reply = Migrated {
            version: latest,
            moved: 0,
            failed: 0,
            failure: None,
            next: None,
            index: entry.entry.index.0,
            term: entry.entry.term.0,
        };
        let (first, resume) = after.and_then(read_cursor).unwrap_or_default();
        let in_use = self.db.population(&machine).versions_in_use().map(|old| old.version());
        let versions: Vec<u64> =
            in_use.filter(|version| (first..latest).contains(version)).collect();
        let max_scanned = self.db.limits().max_instances_per_migration_step;
        let mut scanned = 0;
        for version in versions {
            let mut last = resume.filter(|_| version == first);
            if meter.is_exhausted() {
                reply.next = Some(write_cursor(version, last));
                break;
            }
            meter.charge(machine.definition(version).state_count() / ITEMS_PER_UNIT);
            let population = self.db.population(&machine);
            let occupied = population.occupied_in_version(version);
            // One more than fit in the batch, to learn whether another batch is needed.
            let oldest = self.db.by_age(population, &occupied, last, meter);
            let oldest: Vec<_> = oldest.take(max_scanned + 1 - scanned).collect();
            for (entered, id) in oldest {
                if scanned == max_scanned || meter.is_exhausted() {
                    reply.next = Some(write_cursor(version, last));
                    return Ok(reply);
                }
                scanned += 1;
                last = Some(entered);
                self.migrate_instance(&chain, &id, &mut reply);
            }
        }
        Ok(reply)
    }

    /// Migrates one instance, and counts the result in `reply`.
    fn migrate_instance(&mut self, chain: &Chain<'_>, id: &str, reply: &mut Migrated) {
        let Apply { entry, meter, .. } = *self;
        meter.charge(LOOKUP_COST);
        // The instance is deleted instead if its retention time in a final state has expired.
        let Some(mut instance) = self.load_current(chain.machine.name(), id) else { return };
        let now_ms = entry.timestamp_ms;
        let migrated = instance
            .check_caught_up(now_ms)
            .and_then(|()| chain.migrate(&instance, &self.db.zones, now_ms, meter));
        match migrated {
            Ok(migrated) => {
                self.write_migration(&mut instance, migrated);
                reply.moved += 1;
            }
            Err(reason) => {
                reply.failed += 1;
                reply.failure.get_or_insert_with(|| {
                    let mut rejected = instance.reject(entry, reason);
                    // The instance did not reject an event, so its allowed events are of no help.
                    rejected.instance.iter_mut().for_each(|state| state.allowed = None);
                    (id.to_owned(), *rejected)
                });
            }
        }
    }
}

/// A cursor names a version, and the last instance of that version that was tried, if any.
fn write_cursor(version: u64, last: Option<EventId>) -> String {
    format!("{version} {}", last.map(|last| last.0.to_string()).unwrap_or_default())
}

fn read_cursor(cursor: &str) -> Option<(u64, Option<EventId>)> {
    let (version, last) = cursor.split_once(' ')?;
    Some((version.parse().ok()?, last.parse().ok().map(EventId)))
}
