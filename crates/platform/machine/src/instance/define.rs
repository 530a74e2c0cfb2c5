//! Adds versions and deletes machines, with the matching changes to counts, indexes and queues.

use std::sync::Arc;

use quorate_definition::Definition;
use quorate_replica::state_machine::Context;

use super::Database;
use super::population::Population;
use super::quota::Demand;
use crate::catalog::{Catalog, DefineOutcome, Machine};
use crate::error::{Applied, Reason, Rejected};
use crate::events::EventKind;

impl Database {
    /// Checks whether a definition is new, and within the limits and the storage quota. `catalog`
    /// includes the earlier definitions of the same command.
    pub(crate) fn check_definition(
        &self,
        catalog: &Catalog,
        definition: &Definition,
        author: Option<&str>,
    ) -> DefineOutcome {
        let name = definition.name();
        let population = self.catalog.get(name).map(|machine| self.population(machine));
        let in_use = population.into_iter().flat_map(Population::versions_in_use);
        let states_in_use = in_use.map(|version| version.state_count()).sum();
        let outcome = catalog.check(definition, author, states_in_use, self.limits());
        if outcome != DefineOutcome::New {
            return outcome;
        }
        if self.quota.is_watermark_reached {
            return DefineOutcome::DiskSpaceLow;
        }
        if self.admit(Demand::NewData).is_err() {
            return DefineOutcome::Full { max_bytes: self.quota.settings().quota_bytes };
        }
        DefineOutcome::New
    }

    /// Adds a definition as the newest version of its machine. The caller must have validated it.
    pub(crate) fn define(
        &mut self,
        entry: &Context,
        definition: &Arc<Definition>,
        author: Option<&str>,
    ) {
        let name = definition.name();
        self.catalog.add(&mut self.storage, definition, author);
        self.instances.add_version(self.catalog.known(name));
        self.events.append_machine_event(&mut self.storage, entry, definition, EventKind::Defined);
        self.plan_indexes(name);
        self.tasks.define(definition);
    }

    /// Checks that a machine exists, and has no instances.
    pub(crate) fn check_empty(&self, entry: &Context, name: &str) -> Applied<()> {
        let Some(machine) = self.catalog.get(name) else {
            return Err(Rejected::machine_not_found(entry, name));
        };
        let instances = self.population(machine).total();
        if instances > 0 {
            return Err(Rejected::new(entry, name, Reason::InUse { instances }));
        }
        Ok(())
    }

    /// Deletes a machine without instances, and returns it.
    pub(crate) fn drop_machine(&mut self, entry: &Context, name: &str) -> Machine {
        let machine = self.catalog.remove(&mut self.storage, name);
        self.instances.machines.remove_mut(&machine.id());
        self.instances.deadlines.forget(name);
        self.statistics.remove_machine(&mut self.storage, machine.id());
        let kind = EventKind::Deleted { from: "" };
        self.events.append_machine_event(&mut self.storage, entry, machine.latest(), kind);
        machine
    }
}
