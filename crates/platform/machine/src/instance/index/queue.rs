//! The FIFO queues of the instances whose `always` transitions wait for a limit.
//!
//! | key | value |
//! |---|---|
//! | `WAITER` machine, limit, ticket | a [`Waiter`] |
//! | `QUEUE_HEAD` machine, limit | a copy of the first waiter, to avoid scanning deleted keys |
//!
//! A [`Job::ServeQueue`] is pending whenever a queue's head has a free slot. Nothing is polled.

use quorate_api::incident::{self as api, WaitReason, WorkKind};
use quorate_definition::Definition;
use quorate_replica::request::TraceParent;
use serde::{Deserialize, Serialize};

use super::Indexed;
use super::occupancy::{keyed_limits, limit_key, occupants, table_key};
use crate::catalog::{Machine, MachineId};
use crate::chart::{ALWAYS, AwaitedLimits, Limit, Occupancy};
use crate::cost::{LOOKUP_COST, SEEK_COST};
use crate::error::Reason;
use crate::instance::population::counted_states;
use crate::instance::{Apply, Database, Instance};
use crate::job::{Job, LimitKey};
use crate::storage::Storage;
use crate::storage::audit::Audit;
use crate::storage::key::kind;
use crate::storage::record::{decode, to_slice};

/// The part of an instance's record that lists the state limits for which it waits for a slot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Queued {
    /// The instance's FIFO sequence number in all its wait queues. It is unique among instances.
    ticket: u64,
    /// The log time at which the instance started to wait for a slot.
    since_ms: u64,
    /// The state limits that the instance waits for, each with its `max`. Never empty.
    pub(in crate::instance) limits: Vec<(LimitKey, u64)>,
    /// The trace of the transition after which the instance started to wait.
    trace: Option<TraceParent>,
}

/// An entry in the wait queue of a state's limit.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Waiter {
    ticket: u64,
    pub(crate) id: String,
    /// The `max` of the state's limit, as the waiting instance's version declares it.
    max: u64,
}

impl Instance<'_> {
    /// Returns the instance's FIFO sequence number, if it waits for a slot in a state with a limit.
    pub(crate) fn ticket(&self) -> Option<u64> {
        self.record.relations().queued.as_ref().map(|queued| queued.ticket)
    }

    /// Returns the trace that the instance continues when it acquires the slot for which it waits.
    pub(crate) fn queued_trace(&self) -> Option<TraceParent> {
        self.record.relations().queued.as_ref()?.trace
    }
}

impl Occupancy for Database {
    fn occupants(&self, definition: &Definition, limit: &Limit) -> u64 {
        occupants(self, self.catalog.known(definition.name()), &key_of(definition, limit))
    }

    fn first_ticket(
        &self,
        definition: &Definition,
        limit: &Limit,
        own: Option<u64>,
    ) -> Option<u64> {
        let machine = self.catalog.known(definition.name());
        if self.population(machine).counts.queued == 0 {
            return None;
        }
        let limit = &key_of(definition, limit);
        let first = head(&self.storage, machine.id(), limit)?.ticket;
        if Some(first) != own {
            return Some(first);
        }
        next_after(&self.storage, machine.id(), limit, first).map(|next| next.ticket)
    }
}

fn key_of(definition: &Definition, limit: &Limit) -> LimitKey {
    limit_key(definition, limit.state, limit.per_value.as_ref())
}

fn head(storage: &Storage, machine: MachineId, limit: &LimitKey) -> Option<Waiter> {
    storage.get(&table_key(kind::QUEUE_HEAD, machine, limit)).map(|record| decode(&record))
}

fn next_after(
    storage: &Storage,
    machine: MachineId,
    limit: &LimitKey,
    ticket: u64,
) -> Option<Waiter> {
    let prefix = table_key(kind::WAITER, machine, limit);
    let (_, record) = storage.scan_from(&prefix, &prefix.clone().number(ticket + 1)).next()?;
    Some(decode(&record))
}

/// Returns the first instance in the wait queue of `limit`, if there is a free slot for it.
pub(crate) fn admissible_head(
    db: &Database,
    machine: &Machine,
    limit: &LimitKey,
) -> Option<Waiter> {
    head(&db.storage, machine.id(), limit).filter(|head| occupants(db, machine, limit) < head.max)
}

/// Adds an instance to the wait queue of each state limit that its record lists.
pub(super) fn insert(storage: &mut Storage, instance: &Instance<'_>) {
    let Some(Queued { ticket, limits, .. }) = &instance.record.relations().queued else { return };
    let machine = instance.machine_id;
    for (limit, max) in limits {
        let waiter = to_slice(&Waiter { ticket: *ticket, id: instance.id.to_owned(), max: *max });
        if head(storage, machine, limit).is_none_or(|head| *ticket < head.ticket) {
            storage.put(table_key(kind::QUEUE_HEAD, machine, limit), waiter.clone());
        }
        storage.put(table_key(kind::WAITER, machine, limit).number(*ticket), waiter);
    }
}

fn remove(storage: &mut Storage, machine: MachineId, Queued { ticket, limits, .. }: &Queued) {
    for (limit, _) in limits {
        storage.delete(table_key(kind::WAITER, machine, limit).number(*ticket));
        if head(storage, machine, limit).is_some_and(|head| head.ticket == *ticket) {
            let key = table_key(kind::QUEUE_HEAD, machine, limit);
            match next_after(storage, machine, limit, *ticket) {
                Some(next) => storage.put(key, to_slice(&next)),
                None => storage.delete(key),
            }
        }
    }
}

/// Moves an instance into the wait queues of the `awaited` limits, and out of all other wait
/// queues. The caller must save the instance.
pub(crate) fn set_queues(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    awaited: &AwaitedLimits,
) {
    let old = instance.record.relations().queued.clone();
    let new = (!awaited.limits.is_empty()).then(|| {
        let limits = awaited.limits.iter().map(|it| (key_of(&instance.definition, it), it.max));
        let limits = limits.collect();
        if let Some(old) = old.as_ref().filter(|_| awaited.keeps_ticket) {
            return Queued { limits, ..*old };
        }
        apply.db.instances.last_ticket += 1;
        Queued {
            ticket: apply.db.instances.last_ticket,
            since_ms: apply.entry.timestamp_ms,
            limits,
            trace: apply.trace,
        }
    });
    if old == new {
        return;
    }
    let counts = apply.db.instances.counts_mut(instance.machine_id);
    counts.queued = counts.queued + u64::from(new.is_some()) - u64::from(old.is_some());
    if let Some(old) = &old {
        remove(&mut apply.db.storage, instance.machine_id, old);
    }
    instance.relations_mut().queued.clone_from(&new);
    insert(&mut apply.db.storage, instance);
    for (limit, _) in old.into_iter().chain(new).flat_map(|queued| queued.limits) {
        apply.meter.charge(SEEK_COST);
        wake_queue(apply, instance, limit);
    }
}

/// Returns the state limits in which `instance` frees a slot by its pending save or deletion. The
/// result is empty if no instance of its machine waits for a slot.
pub(crate) fn vacated_limits(
    db: &Database,
    instance: &Instance<'_>,
    is_deleted: bool,
) -> Vec<LimitKey> {
    // Include the states without a limit and those in regions, because another version may declare
    // a limit for them.
    fn occupied(instance: Indexed<'_>) -> impl Iterator<Item = LimitKey> {
        let states =
            instance.leaves().flat_map(move |(it, _)| counted_states(instance.definition, it));
        let plain = states.map(move |state| limit_key(instance.definition, state, None));
        plain.chain(keyed_limits(instance))
    }
    let has_waiters = db.instances.machines[&instance.machine_id].queued > 0;
    let Some(old) = has_waiters.then(|| Indexed::stored(instance)).flatten() else {
        return Vec::new();
    };
    let new = (!is_deleted).then(|| Indexed::current(instance));
    let kept: Vec<_> = new.into_iter().flat_map(occupied).collect();
    occupied(old).filter(|limit| !kept.contains(limit)).collect()
}

/// Schedules a job to serve the wait queue of `limit`, if its first waiter has a free slot.
pub(crate) fn wake_queue(apply: &mut Apply<'_>, instance: &Instance<'_>, limit: LimitKey) {
    apply.meter.charge(LOOKUP_COST);
    let machine = apply.db.catalog.known(instance.definition.name());
    if admissible_head(apply.db, machine, &limit).is_some() {
        apply.jobs_mut().push(&instance.definition.shared_name(), &Job::ServeQueue(limit));
    }
}

/// Lists the state limits for which an instance waits, for the API.
pub(crate) fn describe_queues(instance: &Instance<'_>) -> Vec<api::WaitingWork> {
    let Some(queued) = &instance.record.relations().queued else { return Vec::new() };
    let describe = |(limit, max): &(LimitKey, u64)| api::WaitingWork {
        machine: instance.definition.name().to_owned(),
        instance: instance.id.to_owned(),
        kind: WorkKind::Transition,
        state: Some(instance.state_name().to_owned()),
        name: ALWAYS.to_owned(),
        target: None,
        reason: WaitReason::Limit,
        message: Reason::StateLimit { state: limit.state.to_string(), max: *max, group: None }
            .to_string(),
        since_ms: queued.since_ms,
        held: 0,
    };
    queued.limits.iter().map(describe).collect()
}

/// Checks that no slot stays free while an instance waits for it, given all queued `jobs`.
pub(crate) fn audit_queues(
    db: &Database,
    instances: &[Instance<'_>],
    jobs: &[Job],
    audit: &mut Audit,
) {
    for instance in instances {
        let machine = db.catalog.known(instance.definition.name());
        for (limit, _) in instance.record.relations().queued.iter().flat_map(|it| &it.limits) {
            let serves = |job: &Job| matches!(job, Job::ServeQueue(served) if served == limit);
            let is_served =
                admissible_head(db, machine, limit).is_none() || jobs.iter().any(serves);
            audit.require("a queue with a free slot is scheduled", is_served, limit);
        }
    }
}
