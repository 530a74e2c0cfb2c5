//! Blocked work: accepted work that cannot run now (`docs/reference/incidents.md`, ADR 99).
//!
//! After a transient error, the work is *waiting*, and the scheduler retries it. Otherwise it is an
//! *incident*, and an operator must repair it. Both have the same record, which holds the job.
//! [`BlockedWriter::block`] is the one function that decides between them.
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

/// The metadata of blocked work. It grows with the definitions, not with the work. A clone is
/// cheap.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct BlockedWork {
    /// The machines that have blocked work, by name, because work can outlive its machine.
    #[serde(with = "crate::storage::record::map")]
    machines: SharedMap<Arc<str>, Backlog>,
    last_number: u64,
    /// The version dependencies of waiting jobs. `failed_work` has those of incidents.
    pub(crate) waiting_work: OpenWork,
    pub(crate) failed_work: OpenWork,
    /// A counter of the changes that may have removed the cause of a wait.
    changes: u64,
    /// The incident events that the current command has yet to add to the feed. They are buffered,
    /// because an incident can arise in the middle of a transition, whose own event must come
    /// first.
    #[serde(skip)]
    notices: rpds::VectorSync<Notice>,
}

/// The blocked work of one machine.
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

/// Changes blocked work.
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

    /// The highest number given to blocked work so far.
    pub(crate) fn last_number(&self) -> u64 {
        self.last_number
    }

    pub(crate) fn has_incidents(&self, machine: &str) -> bool {
        self.machines.get(machine).is_some_and(|backlog| backlog.incidents > 0)
    }

    pub(crate) fn add_notice(&mut self, notice: Notice) {
        self.notices.push_back_mut(notice);
    }

    /// Drains the notices. Returns `None` if there are none, which saves an allocation per command.
    pub(crate) fn take_notices(&mut self) -> Option<rpds::VectorSync<Notice>> {
        (!self.notices.is_empty()).then(|| std::mem::take(&mut self.notices))
    }
}
