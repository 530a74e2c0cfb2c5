//! Queries about incidents and waiting work.

use quorate_api::incident::{BlockedCounts, Incident, IncidentFilter, IncidentList, WaitingList};
use quorate_definition::meter::Meter;
use quorate_raft::types::EntryId;
use quorate_replica::state_machine::Context;

use super::View;
use crate::blocked::{Blocked, BlockedWork, Status};
use crate::error::{QueryError, reading};
use crate::events::{Address, EventId};
use crate::instance::{Apply, Database, Instance, LinkStatus, describe_queues};
use crate::repair::describe_with_input;

/// The maximum number of incidents, and also of waiting jobs, in the description of an instance.
const MAX_DESCRIBED: usize = 20;

fn read_cursor(cursor: Option<&str>) -> Result<u64, QueryError> {
    cursor.map_or(Ok(0), |text| text.parse().map_err(|_| QueryError::InvalidCursor))
}

impl View {
    /// Returns the machines that have incidents or waiting work, sorted by name, without reading
    /// the disk. They can include deleted machines, whose messages are still delivered.
    pub fn blocked_counts(&self) -> Vec<BlockedCounts> {
        self.db.blocked.counts().collect()
    }

    /// Returns at most `limit` incidents of a machine. `cursor` comes from the previous page.
    ///
    /// ```
    /// let registry = quorate_machine::Registry::new();
    /// assert_eq!(registry.incidents("lifecycle", &Default::default(), 100, None)?.total, 0);
    /// # Ok::<(), quorate_machine::QueryError>(())
    /// ```
    ///
    /// # Errors
    /// If the machine does not exist, the cursor is not valid, or the store fails.
    pub fn incidents(
        &self,
        machine: &str,
        filter: &IncidentFilter,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<IncidentList, QueryError> {
        self.db.catalog.find(machine)?;
        let storage = &self.db.storage;
        reading(|| {
            let (page, mut next) = Blocked::page(
                storage,
                machine,
                Status::Incident,
                filter,
                read_cursor(cursor)?,
                limit,
            );
            let shown = page
                .into_iter()
                .filter(|it| !self.db.events.was_purged(storage, &it.subject.instance));
            let entry = &Context::new(EntryId::default(), self.db.now_ms());
            let (db, meter) = (&mut self.db.clone(), &Meter::default());
            let apply = &mut Apply::new(db, entry, meter, &|| {});
            let mut incidents = Vec::new();
            for incident in shown {
                // End the page early if evaluating the incidents' inputs has used up the budget.
                if meter.is_exhausted() {
                    next = Some(incident.block.number);
                    break;
                }
                incidents.push(describe_with_input(apply, incident));
            }
            Ok(IncidentList {
                total: self.db.blocked.len_of(machine, Status::Incident),
                causes: if cursor.is_none() {
                    BlockedWork::causes(storage, machine)
                } else {
                    Vec::new()
                },
                incidents,
                cursor: next.map(|number| number.to_string()),
            })
        })
    }

    /// Returns a page of at most `limit` waiting jobs of a machine, starting at `cursor`.
    ///
    /// # Errors
    /// If the machine is unknown and has no waiting jobs, `cursor` is invalid, or the store fails.
    pub fn waiting_work(
        &self,
        machine: &str,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<WaitingList, QueryError> {
        let total = self.db.blocked.len_of(machine, Status::Waiting);
        if total == 0 {
            self.db.catalog.find(machine)?;
        }
        let storage = &self.db.storage;
        reading(|| {
            let (page, next) = Blocked::page(
                storage,
                machine,
                Status::Waiting,
                &IncidentFilter::default(),
                read_cursor(cursor)?,
                limit,
            );
            Ok(WaitingList {
                total,
                waiting: page.into_iter().map(|it| it.describe_waiting(storage)).collect(),
                cursor: next.map(|number| number.to_string()),
            })
        })
    }

    pub(super) fn describe_blocked(
        &self,
        instance: &Instance<'_>,
        incidents_from: u64,
        described: &mut quorate_api::instance::Instance,
    ) {
        let Database { blocked, storage, .. } = &self.db;
        let address = instance.address();
        let own = |status, from_index| {
            blocked.of_instance(storage, &address, status, from_index, MAX_DESCRIBED).into_iter()
        };
        described.waiting =
            own(Status::Waiting, 0).map(|it| it.describe_waiting(storage)).collect();
        described.waiting.extend(describe_queues(instance));
        described.incidents =
            own(Status::Incident, incidents_from).map(Blocked::describe_incident).collect();
        // Add the incidents of descendants, if the definition names other machines or if runs are left
        // from an earlier version. What a child has spawned can outlast the child's own run.
        let runs = &instance.record.runs;
        let has_runs = !runs.latest.is_empty() || runs.stopping > 0 || !runs.spawned.is_empty();
        if has_runs || !instance.definition.reached_machines().is_empty() {
            described.incidents.extend(self.incidents_below(address.created, incidents_from));
        }
    }

    fn incidents_below(&self, ancestor: EventId, from_index: u64) -> Vec<Incident> {
        let meter = &Meter::default();
        let all = self
            .db
            .blocked
            .of_descendants(&self.db.storage, ancestor, meter)
            .take_while(|_| !meter.is_exhausted())
            .filter(|it| it.since_index >= from_index);
        let attached = all.filter(|it| !self.is_detached(&it.subject.instance, ancestor, meter));
        attached.take(MAX_DESCRIBED).map(Blocked::describe_incident).collect()
    }

    /// Whether the child instance at `address` no longer reports to the instance that the event
    /// `ancestor` has created, because it or an instance between them was abandoned or purged.
    fn is_detached(&self, address: &Address, ancestor: EventId, meter: &Meter) -> bool {
        if address.created == ancestor {
            return false;
        }
        let Some(instance) = self.db.load_at(address, meter) else {
            return self.db.events.was_purged(&self.db.storage, address);
        };
        instance.parent().is_none_or(|link| {
            link.status == LinkStatus::Abandoned || self.is_detached(&link.address, ancestor, meter)
        })
    }
}
