//! Finds blocked work, and describes it for clients.

use std::cmp::Reverse;

use quorate_api::incident::{self as api, IncidentFilter};
use quorate_definition::meter::Meter;
use quorate_definition::{MAX_ID_BYTES, is_within_path};

use super::BlockedWork;
use super::record::{
    Blocked, CauseCount, Status, Subject, by_ancestor, by_instance, causes_of, records_of,
};
use crate::error::truncated;
use crate::events::{Address, EventId};
use crate::storage::key::{last_number, text_of};
use crate::storage::record::decode;
use crate::storage::{Storage, broken_invariant};

/// The maximum number of incident causes listed per machine, since error codes are unbounded.
const MAX_CAUSES: usize = 1_000;

impl Blocked {
    pub(crate) fn matches(&self, filter: &IncidentFilter) -> bool {
        let matches = |expected: &Option<String>, found: &str| {
            expected.as_deref().is_none_or(|it| it == found)
        };
        filter.kind.is_none_or(|kind| kind == self.subject.kind)
            && filter
                .state
                .as_deref()
                .is_none_or(|state| is_within_path(&self.subject.state, state))
            && matches(&filter.instance, &self.subject.instance.id)
            && matches(&filter.name, &self.subject.name)
            && matches(&filter.code, self.failure.code())
    }

    /// Iterates over the sequence numbers of a machine's blocked work with `status`, from `first`
    /// upwards. If `id` is given, only the work of instances with that id is included.
    pub(crate) fn numbers(
        storage: &Storage,
        machine: &str,
        id: Option<&str>,
        status: Status,
        first: u64,
    ) -> impl Iterator<Item = u64> {
        let prefix = match id {
            Some(id) => by_instance(machine, truncated(id, MAX_ID_BYTES), status),
            None => records_of(machine, status),
        };
        storage.scan_from(&prefix, &prefix.clone().number(first)).map(|(key, _)| last_number(&key))
    }

    /// Returns a page of the blocked work that matches `filter`, and the next page's `first`.
    pub(crate) fn page(
        storage: &Storage,
        machine: &str,
        status: Status,
        filter: &IncidentFilter,
        first: u64,
        limit: usize,
    ) -> (Vec<Blocked>, Option<u64>) {
        let meter = &Meter::default();
        let mut page = Vec::new();
        for number in Blocked::numbers(storage, machine, filter.instance.as_deref(), status, first)
        {
            if page.len() >= limit.max(1) || meter.is_exhausted() {
                return (page, Some(number));
            }
            page.extend(
                Blocked::read(storage, machine, status, number, meter)
                    .filter(|it| it.matches(filter)),
            );
        }
        (page, None)
    }

    pub(crate) fn describe_incident(self) -> api::Incident {
        let Subject { kind, instance, state, name, target, .. } = self.subject;
        api::Incident {
            id: self.block.number,
            machine: instance.machine.to_string(),
            instance: instance.id.to_string(),
            kind,
            state: shown_state(&state),
            name: name.to_string(),
            target,
            input: None,
            error: self.failure.into(),
            created_ms: self.block.since_ms,
            failed_ms: self.failed_ms,
            failures: self.block.failures,
        }
    }

    pub(crate) fn describe_waiting(self, storage: &Storage) -> api::WaitingWork {
        let Subject { kind, instance, state, name, target, .. } = self.subject;
        let reason = self
            .failure
            .reason()
            .unwrap_or_else(|| broken_invariant("work waits without a reason"));
        api::WaitingWork {
            machine: instance.machine.to_string(),
            instance: instance.id.to_string(),
            kind,
            state: shown_state(&state),
            name: name.to_string(),
            target,
            reason: reason
                .wait_reason()
                .unwrap_or_else(|| broken_invariant("work waits for a lasting cause")),
            message: reason.to_string(),
            since_ms: self.block.since_ms,
            held: self.job.channel().map_or(0, |channel| channel.held_len(storage)),
        }
    }
}

impl BlockedWork {
    /// Returns the numbers of incidents and of waiting jobs per machine, sorted by machine name.
    pub(crate) fn counts(&self) -> impl Iterator<Item = api::BlockedCounts> {
        self.machines.iter().map(|(machine, backlog)| api::BlockedCounts {
            machine: machine.to_string(),
            incidents: backlog.incidents,
            waiting: backlog.waiting,
        })
    }

    pub(crate) fn len_of(&self, machine: &str, status: Status) -> u64 {
        self.machines.get(machine).map_or(0, |backlog| match status {
            Status::Waiting => backlog.waiting,
            Status::Incident => backlog.incidents,
        })
    }

    /// Returns the causes of a machine's incidents, the most frequent first.
    pub(crate) fn causes(storage: &Storage, machine: &str) -> Vec<api::IncidentCause> {
        let describe = |CauseCount { count, kind, state, name, code }| api::IncidentCause {
            kind,
            state: shown_state(&state),
            name: name.to_string(),
            code,
            count,
        };
        let records = storage.scan(&causes_of(machine)).take(MAX_CAUSES);
        let mut causes: Vec<_> = records.map(|(_, record)| describe(decode(&record))).collect();
        causes.sort_by_key(|cause| Reverse(cause.count));
        causes
    }

    /// Reads an instance's work that became blocked at log index `from_index` or later.
    pub(crate) fn of_instance(
        &self,
        storage: &Storage,
        instance: &Address,
        status: Status,
        from_index: u64,
        limit: usize,
    ) -> Vec<Blocked> {
        let Address { machine, id, created } = instance;
        if self.len_of(machine, status) == 0 {
            return Vec::new();
        }
        let meter = &Meter::default();
        let numbers = Blocked::numbers(storage, machine, Some(id), status, 0)
            .take_while(|_| !meter.is_exhausted());
        let all =
            numbers.filter_map(|number| Blocked::read(storage, machine, status, number, meter));
        let own = all.filter(|it| it.subject.instance.created == *created);
        own.filter(|it| it.since_index >= from_index).take(limit).collect()
    }

    /// Iterates over the incidents of an instance's descendants, oldest first.
    pub(crate) fn of_descendants(
        &self,
        storage: &Storage,
        ancestor: EventId,
        meter: &Meter,
    ) -> impl Iterator<Item = Blocked> {
        let entries = (!self.machines.is_empty()).then(|| storage.scan(&by_ancestor(ancestor)));
        entries.into_iter().flatten().filter_map(|(key, machine)| {
            Blocked::read(storage, text_of(&machine), Status::Incident, last_number(&key), meter)
        })
    }
}

fn shown_state(path: &str) -> Option<String> {
    (!path.is_empty()).then(|| path.to_owned())
}
