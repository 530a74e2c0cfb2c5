//! The records and indexes of blocked work. They count towards the storage quota.
//!
//! | key | value |
//! |---|---|
//! | `RECORD` machine, status, number | a [`Blocked`] |
//! | `BY_INSTANCE` machine, id, status, number | the machine |
//! | `BY_ANCESTOR` the event that created an ancestor, number | the machine of the incident |
//! | `CAUSE` machine, kind, state, name, code | a [`CauseCount`] |

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::incident::{IncidentAction, WorkKind};
use quorate_definition::meter::Meter;
use quorate_store::Slice;
use serde::{Deserialize, Serialize};

use super::{Backlog, BlockedWork, BlockedWriter, Notice};
use crate::cost::{WRITE_COST, record_cost};
use crate::error::Failure;
use crate::events::{Address, EventId};
use crate::job::{Job, OpenWork};
use crate::storage::audit::Audit;
use crate::storage::key::{Key, kind};
use crate::storage::record::{decode, to_slice};
use crate::storage::{Storage, broken_invariant};

const RECORD: u8 = kind::BLOCKED;
const BY_INSTANCE: u8 = kind::BLOCKED + 1;
const BY_ANCESTOR: u8 = kind::BLOCKED + 2;
const CAUSE: u8 = kind::BLOCKED + 3;

/// The bytes that the keys of one blocked-work record count against the storage quota.
const KEY_BYTES: u64 = 128;

/// Identifies the record of a piece of blocked work. The owner of the work, such as an instance,
/// keeps the handle, so that it can remove the record once the work is done or cancelled.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct BlockHandle {
    status: Status,
    pub(crate) number: u64,
    pub(super) since_ms: u64,
    /// The number of times that the work has failed as an incident. 0 for waiting work.
    pub(super) failures: u32,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Status {
    Waiting,
    Incident,
}

/// Describes blocked work for operators.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Subject {
    pub(crate) kind: WorkKind,
    /// The instance that has caused the work.
    pub(crate) instance: Address,
    pub(crate) ancestors: Vec<EventId>,
    /// The path of the state that the blocked work belongs to, or empty if it belongs to none.
    pub(crate) state: Arc<str>,
    /// The name of the invocation, the timer or the event.
    pub(crate) name: Arc<str>,
    /// The id of the task, or `MACHINE/ID` of the child or the receiver.
    pub(crate) target: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Blocked {
    pub(crate) block: BlockHandle,
    pub(crate) subject: Subject,
    pub(crate) failure: Failure,
    pub(super) failed_ms: u64,
    /// The log index at which the work became blocked. Only a change of status resets it.
    pub(crate) since_index: u64,
    /// The job that retries the work.
    pub(crate) job: Job,
}

/// The number of incidents that have the same cause.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct CauseCount {
    pub(super) count: u64,
    pub(super) kind: WorkKind,
    pub(super) state: Arc<str>,
    pub(super) name: Arc<str>,
    pub(super) code: String,
}

pub(super) fn records_of(machine: &str, status: Status) -> Key {
    Key::new(RECORD).text(machine).bytes(&[status as u8])
}

pub(super) fn by_instance(machine: &str, id: &str, status: Status) -> Key {
    Key::new(BY_INSTANCE).text(machine).text(id).bytes(&[status as u8])
}

pub(super) fn by_ancestor(ancestor: EventId) -> Key {
    Key::new(BY_ANCESTOR).number(ancestor.0)
}

pub(super) fn causes_of(machine: &str) -> Key {
    Key::new(CAUSE).text(machine)
}

impl BlockHandle {
    pub(crate) fn is_incident(self) -> bool {
        self.status == Status::Incident
    }

    pub(crate) fn is_waiting(self) -> bool {
        self.status == Status::Waiting
    }
}

impl Blocked {
    pub(crate) fn read(
        storage: &Storage,
        machine: &str,
        status: Status,
        number: u64,
        meter: &Meter,
    ) -> Option<Blocked> {
        let record = storage.get(&records_of(machine, status).number(number))?;
        meter.charge(record_cost(record.len()));
        Some(decode(&record))
    }

    pub(crate) fn notice(&self, action: IncidentAction) -> Notice {
        Notice {
            action,
            number: self.block.number,
            subject: self.subject.clone(),
            code: self.failure.code().to_owned(),
        }
    }

    fn index_keys(&self) -> impl Iterator<Item = Key> {
        let Subject { instance, ancestors, .. } = &self.subject;
        let own = by_instance(&instance.machine, &instance.id, self.block.status);
        let inherited =
            ancestors.iter().filter(|_| self.block.is_incident()).copied().map(by_ancestor);
        std::iter::once(own).chain(inherited).map(|prefix| prefix.number(self.block.number))
    }

    fn cause_key(&self) -> Key {
        let Subject { kind, instance, state, name, .. } = &self.subject;
        causes_of(&instance.machine)
            .bytes(&[*kind as u8])
            .text(state)
            .text(name)
            .text(self.failure.code())
    }
}

impl BlockedWriter<'_> {
    /// Records failed work as waiting if the failure is transient, and otherwise as an incident.
    /// `previous` is the handle from an earlier failure of the same work. If the status is the same
    /// as then, the work keeps its sequence number.
    pub(crate) fn block(
        &mut self,
        subject: Subject,
        job: Job,
        failure: Failure,
        previous: Option<BlockHandle>,
    ) -> BlockHandle {
        let status = if failure.is_transient() { Status::Waiting } else { Status::Incident };
        let machine = Arc::clone(&subject.instance.machine);
        let continued = previous.filter(|block| block.status == status);
        let now_ms = self.entry.timestamp_ms;
        let stored = previous.and_then(|block| self.remove(&machine, block));
        let stored = stored.filter(|_| continued.is_some());
        let since_index = stored.as_ref().map_or(self.entry.entry.index.0, |it| it.since_index);
        let mut block = continued.unwrap_or_else(|| {
            self.work.last_number += 1;
            BlockHandle { status, number: self.work.last_number, since_ms: now_ms, failures: 0 }
        });
        block.failures = block.failures.saturating_add(block.is_incident().into());
        let blocked = Blocked { block, subject, failure, failed_ms: now_ms, since_index, job };
        if block.is_incident() && stored.is_none() {
            self.meter.charge(2 * WRITE_COST);
            self.work.add_notice(blocked.notice(IncidentAction::Raised));
        }

        let record = to_slice(&blocked);
        self.meter.charge(WRITE_COST + record_cost(record.len()));
        self.quota.resize_job(0, KEY_BYTES + record.len() as u64);
        self.storage.insert(records_of(&machine, status).number(block.number), record);
        for key in blocked.index_keys() {
            self.storage.insert(key, (*machine).into());
        }
        self.count(&blocked, 1);
        block
    }

    /// Unblocks work that has been done or cancelled, by removing its record.
    pub(crate) fn unblock(&mut self, machine: &str, block: Option<BlockHandle>) {
        if block.and_then(|block| self.remove(machine, block)).is_some() {
            self.work.note_change();
            let Backlog { incidents, waiting, .. } = self.work.machines[machine];
            if incidents + waiting == 0 {
                self.work.machines.remove_mut(machine);
            }
        }
    }

    fn remove(&mut self, machine: &str, block: BlockHandle) -> Option<Blocked> {
        let key = records_of(machine, block.status).number(block.number);
        let record = self.storage.get(&key)?;
        self.meter.charge(record_cost(record.len()));
        self.quota.resize_job(KEY_BYTES + record.len() as u64, 0);
        self.storage.delete(key);
        let blocked: Blocked = decode(&record);
        blocked.index_keys().for_each(|key| self.storage.delete(key));
        self.count(&blocked, -1);
        Some(blocked)
    }

    fn count(&mut self, blocked: &Blocked, change: i64) {
        let add = |count: u64| {
            count
                .checked_add_signed(change)
                .unwrap_or_else(|| broken_invariant("blocked work is not counted"))
        };
        let Subject { kind, instance, state, name, .. } = &blocked.subject;
        let job = &blocked.job;
        match blocked.block.status {
            Status::Waiting => self.work.waiting_work.count_job(job, change),
            Status::Incident => self.work.failed_work.count_job(job, change),
        }
        let mut backlog = self.work.machines.get(&instance.machine).copied().unwrap_or_default();
        if blocked.block.is_waiting() {
            backlog.waiting = add(backlog.waiting);
        } else {
            backlog.incidents = add(backlog.incidents);
            let key = blocked.cause_key();
            let count = add(self.storage.get(&key).map_or(0, |record| decode(&record)));
            if count == 0 {
                self.storage.delete(key);
            } else {
                let code = blocked.failure.code().to_owned();
                let cause = CauseCount {
                    count,
                    kind: *kind,
                    state: state.clone(),
                    name: name.clone(),
                    code,
                };
                self.storage.put(key, to_slice(&cause));
            }
        }
        self.work.machines.insert_mut(Arc::clone(&instance.machine), backlog);
    }
}

impl BlockedWork {
    /// Checks the counters and indexes of blocked work against its records, which it returns.
    pub(crate) fn audit(&self, storage: &Storage, audit: &mut Audit) -> Vec<Blocked> {
        let mut all = Vec::new();
        let mut causes: BTreeMap<Slice, u64> = BTreeMap::new();
        let mut counts: BTreeMap<Arc<str>, [u64; 2]> = BTreeMap::new();
        for (_, record) in audit.records(storage, &Key::new(RECORD)) {
            let blocked: Blocked = decode(&record);
            audit.quota_bytes += KEY_BYTES + record.len() as u64;
            blocked.index_keys().for_each(|key| audit.expect_key(key));
            counts.entry(blocked.subject.instance.machine.clone()).or_default()
                [blocked.block.status as usize] += 1;
            if blocked.block.is_incident() {
                *causes.entry(blocked.cause_key().into()).or_default() += 1;
            }
            all.push(blocked);
        }
        for (status, stored) in
            [(Status::Waiting, &self.waiting_work), (Status::Incident, &self.failed_work)]
        {
            let mut recounted = OpenWork::default();
            let jobs = all.iter().filter(|it| it.block.status == status).map(|it| &it.job);
            jobs.for_each(|job| recounted.count_job(job, 1));
            audit.compare("blocked work of versions", stored, &recounted);
        }
        for (key, count) in causes {
            audit.compare(
                "incidents of a cause",
                storage.get(&key).map(|it| decode(&it)),
                Some(count),
            );
            audit.expect_key(key);
        }
        let stored =
            self.machines.iter().map(|(name, it)| (name.clone(), [it.waiting, it.incidents]));
        audit.compare("blocked work of machines", stored.collect(), counts);
        audit.require("all notices are in the feed", self.notices.is_empty(), &self.notices);
        all
    }
}
