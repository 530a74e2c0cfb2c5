//! Blocked work: accepted work that cannot run now (`docs/reference/incidents.md`, ADR 19).
//!
//! After a transient error, the work is *waiting*, and the scheduler retries it. After any other
//! error it is an *incident*, which an operator must repair. Both kinds are stored with the job
//! that retries them. Only [`BlockedWriter::block`] decides which kind a failure becomes.
//!
//! | file | contents |
//! |---|---|
//! | `record` | the keys and records, and the only functions that write them |
//! | `retry` | when waiting work is tried again |
//! | `query` | reads |

mod query;
mod record;
mod retry;

use std::sync::Arc;

use quorate_api::incident::IncidentAction;
use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;
use serde::{Deserialize, Serialize};

pub(crate) use self::record::{BlockHandle, Blocked, Status, Subject};
use self::retry::Round;
use crate::job::OpenWork;
use crate::quota::Quota;
use crate::storage::{SharedMap, Storage};

/// The in-memory counters of blocked work. Their size grows with the number of definitions, not
/// with the amount of work. A clone is cheap.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct BlockedWork {
    /// Counts the blocked work per machine. The key is the name, as work can outlive its machine.
    #[serde(with = "crate::storage::record::map")]
    machines: SharedMap<Arc<str>, Backlog>,
    last_number: u64,
    /// Counts waiting jobs by the machine version they need. `failed_work` does so for incidents.
    pub(crate) waiting_work: OpenWork,
    pub(crate) failed_work: OpenWork,
    /// Counts state changes that may unblock waiting work. Retries back off while it is constant.
    changes: u64,
    /// The incident events that the current command has yet to add to the feed. They are buffered,
    /// because an incident can arise in the middle of a transition, whose own event must come
    /// first.
    #[serde(skip)]
    notices: rpds::VectorSync<Notice>,
}

/// One machine's counts of incidents and waiting work, and the progress of its retries.
#[derive(Copy, Clone, Debug, Default, Serialize, Deserialize)]
struct Backlog {
    incidents: u64,
    waiting: u64,
    round: Round,
}

/// A change to an incident, to be published in the feed.
#[derive(Debug)]
pub(crate) struct Notice {
    pub(crate) action: IncidentAction,
    pub(crate) number: u64,
    pub(crate) subject: Subject,
    pub(crate) code: String,
}

/// Blocks and unblocks work, and keeps its records, counters and quota usage consistent.
pub(crate) struct BlockedWriter<'a> {
    work: &'a mut BlockedWork,
    storage: &'a mut Storage,
    quota: &'a mut Quota,
    meter: &'a Meter,
    entry: &'a Context,
}

impl BlockedWork {
    pub(crate) fn writer<'a>(
        &'a mut self,
        storage: &'a mut Storage,
        quota: &'a mut Quota,
        meter: &'a Meter,
        entry: &'a Context,
    ) -> BlockedWriter<'a> {
        BlockedWriter { work: self, storage, quota, meter, entry }
    }

    /// The last sequence number assigned to an incident or to waiting work.
    pub(crate) fn last_number(&self) -> u64 {
        self.last_number
    }

    pub(crate) fn has_incidents(&self, machine: &str) -> bool {
        self.machines.get(machine).is_some_and(|backlog| backlog.incidents > 0)
    }

    pub(crate) fn add_notice(&mut self, notice: Notice) {
        self.notices.push_back_mut(notice);
    }

    /// Drains the buffered incident events, or returns `None` (without allocating) if empty.
    pub(crate) fn take_notices(&mut self) -> Option<rpds::VectorSync<Notice>> {
        (!self.notices.is_empty()).then(|| std::mem::take(&mut self.notices))
    }
}
