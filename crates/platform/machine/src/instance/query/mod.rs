//! Read-only queries about machines and instances. They return the types of the HTTP API.

mod changes;
mod count;
mod describe;
mod history;
mod list;
mod stream;
mod usage;

use quorate_api::definition::MachineSummary;
use quorate_api::feed::EventFilter;
use quorate_api::instance as api;
use quorate_definition::meter::Meter;
use quorate_definition::{BUILT_IN, did_you_mean, field};

pub use self::changes::ChangeFilter;
pub use self::count::Tally;
pub use self::list::{Filter, MAX_LIST_SCAN};
pub use self::usage::StateUsage;
use super::Database;
use super::population::Population;
use super::record::{Instance, RegionRecord};
use super::relations::ParentLink;
use crate::catalog::Machine;
use crate::error::{MAX_SUGGESTION_CANDIDATES, QueryError};

impl Database {
    pub(crate) fn find<'a>(&self, machine: &str, id: &'a str) -> Result<Instance<'a>, QueryError> {
        self.load(self.catalog.find(machine)?, id, &Meter::default()).ok_or_else(|| {
            QueryError::InstanceNotFound { machine: machine.to_owned(), id: id.to_owned() }
        })
    }

    /// Describes an instance, without its invocations and its blocked work.
    pub(crate) fn describe_instance(&self, instance: &Instance<'_>) -> api::Instance {
        let Instance { record, definition, .. } = instance;
        let describe_region = |region: &RegionRecord| api::Region {
            name: definition
                .region(region.leaf)
                .map_or("", |it| definition.node(it).name())
                .to_owned(),
            state: definition.state_name(region.leaf).to_owned(),
            since_ms: region.since_ms,
        };
        let spawned_count: u64 = record.runs.spawned.iter().map(|group| group.open).sum();
        api::Instance {
            machine: definition.name().to_owned(),
            id: instance.id.to_owned(),
            state: instance.state_name().to_owned(),
            regions: record.regions.iter().map(describe_region).collect(),
            is_final: instance.is_final(),
            revision: record.revision,
            version: record.version,
            allowed: definition.allowed(&instance.configuration).map(str::to_owned).collect(),
            context: field::to_json(definition.context(), &record.context),
            deadline_ms: record.timers.scheduled().next().map(|timer| timer.at_ms),
            timers: record.timers.scheduled().map(|timer| timer.describe(definition)).collect(),
            tasks: Vec::new(),
            parent: record.relations().parent.as_ref().map(ParentLink::describe),
            invocations: Vec::new(),
            spawned_count: (spawned_count > 0).then_some(spawned_count),
            undo_log: Vec::new(),
            incidents: Vec::new(),
            waiting: Vec::new(),
            deferred: instance.describe_deferred(&self.storage),
            deferred_count: instance.has_deferred().then_some(record.relations().deferred.len),
            streams: self.describe_streams(instance),
            created_ms: record.created_ms,
            since_ms: record.since_ms,
            changed_ms: record.changed_ms,
            index: record.position.index,
            etag: self.etag(record),
        }
    }

    pub(crate) fn describe_machine(&self, machine: &Machine) -> MachineSummary {
        let latest = machine.latest();
        let loaded = machine.versions().map(|version| version.definition.version());
        let mut versions: Vec<_> = loaded.chain(machine.retired_versions()).collect();
        versions.sort_unstable();
        MachineSummary {
            machine: latest.name().to_owned(),
            version: latest.version(),
            versions,
            hash: latest.hash().to_string(),
            description: latest.description().map(str::to_owned),
            instances: self.population(machine).total(),
            outdated: self.population(machine).outdated(),
            built_in: latest.name() == BUILT_IN && latest.version() == 1,
        }
    }

    /// Implements [`View::check_filter`](crate::View::check_filter).
    pub(crate) fn check_filter(
        &self,
        filter: &EventFilter,
        is_visible: impl Fn(&str) -> bool,
    ) -> Result<(), QueryError> {
        let named = filter.machine.as_ref().map(|name| self.find_population(name)).transpose()?;
        let Some(state) = &filter.state else { return Ok(()) };
        if let Some(population) = named {
            return population.check_state(state);
        }
        let visible = || {
            let machines = self.catalog.machines().filter(|machine| is_visible(machine.name()));
            machines.map(|machine| self.population(machine))
        };
        if visible().any(|population| population.has_state(state)) {
            return Ok(());
        }
        let names = visible().flat_map(Population::state_names).take(MAX_SUGGESTION_CANDIDATES);
        let suggestion = did_you_mean(state, names).map(str::to_owned);
        Err(QueryError::UnknownStateInAnyMachine { state: state.clone(), suggestion })
    }
}
