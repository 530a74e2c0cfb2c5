//! Describes fan-outs and their items for clients.

use std::collections::BTreeMap;

use quorate_api::relations::{self as api, FanOutItemStatus, FanOutStatus};
use quorate_api::task::TaskId;
use quorate_definition::meter::Meter;

use super::MAX_FAN_OUTS_PER_STEP;
use super::record::{
    FanOut, Item, ItemStatus, Phase, Problem, Target, Work, fan_outs_of, indexed_fan_out,
    items_from,
};
use crate::error::{ItemError, PAGE_BYTES, Reason};
use crate::instance::{Database, Instance};
use crate::schedule::Schedule;

/// How many blocked fan-outs one query looks at, and how many of one machine it reports.
const MAX_BLOCKED_SCAN: usize = 1_000;
const MAX_BLOCKED_PER_MACHINE: usize = 3;

impl Work {
    /// The machine of the children, and the name of the tasks.
    fn names(&self) -> (Option<String>, Option<String>) {
        match self {
            Work::Children { machine, .. } => (Some(machine.to_string()), None),
            Work::Tasks { name } => (None, Some(name.to_string())),
        }
    }
}

impl FanOut {
    fn describe(&self) -> api::FanOut {
        let (machine, task) = self.work.names();
        api::FanOut {
            number: self.key.number,
            state: self.state.to_string(),
            machine,
            task,
            status: match self.phase {
                Phase::Running => FanOutStatus::Running,
                Phase::Stopping => FanOutStatus::Stopping,
                Phase::Ended => FanOutStatus::Ended,
            },
            total: self.total,
            running: self.running(),
            completed: self.completed,
            failed: self.failed,
            error: self.error.as_ref().map(ItemError::describe),
            problem: self.describe_blocked().map(|blocked| blocked.problem),
        }
    }

    fn describe_blocked(&self) -> Option<api::BlockedFanOut> {
        let (child_machine, task) = self.work.names();
        let name = child_machine.or(task).unwrap_or_default();
        let (problem, action) = match &self.blocked.as_ref()?.problem {
            Problem::Quota
            | Problem::Transition(Reason::QuotaExceeded { .. } | Reason::DiskSpaceLow) => (
                format!("the storage quota or the disk space leaves no room to go on with {name}"),
                "delete instances, or raise the quota; it then goes on by itself".to_owned(),
            ),
            Problem::CancelRejected { id, reason } => (
                format!("its child {name}/{id} rejects the cancellation: {reason}"),
                format!("let the child handle the event, or run `quorate abandon {name}/{id}`"),
            ),
            Problem::Transition(reason) => {
                let problem = match (&self.error, reason) {
                    (Some(error), Reason::NotHandled { .. } | Reason::GuardFalse { .. }) => {
                        let error = error.describe();
                        format!(
                            "{name} has failed, and no `onError` applies ({}: {})",
                            error.code, error.message
                        )
                    }
                    (Some(_), _) => {
                        format!("{name} has failed, but `onError` cannot be taken: {reason}")
                    }
                    (None, _) => format!("{name} is done, but `onDone` cannot be taken: {reason}"),
                };
                let action = "migrate the instance to a version that can take the transition, or \
                              move it on with another event";
                (problem, action.to_owned())
            }
        };
        let parent = &self.parent.instance;
        let machine = parent.machine.to_string();
        Some(api::BlockedFanOut { machine, id: parent.id.to_string(), problem, action })
    }

    fn describe_item(&self, index: u32, item: Item) -> api::FanOutItem {
        let (machine, task) = self.work.names();
        let (status, outcome) = match item.status {
            ItemStatus::Running => (FanOutItemStatus::Running, None),
            ItemStatus::Cancelling => (FanOutItemStatus::Cancelling, None),
            ItemStatus::CancelRejected => (FanOutItemStatus::CancelRejected, None),
            ItemStatus::Ended(outcome @ Ok(_)) => (FanOutItemStatus::Completed, Some(outcome)),
            ItemStatus::Ended(outcome @ Err(_)) => (FanOutItemStatus::Failed, Some(outcome)),
        };
        api::FanOutItem {
            fan_out: self.key.number,
            index,
            machine,
            task,
            id: match item.target {
                Target::None => None,
                Target::Child { id } => Some(id),
                Target::Task { number, epoch } => Some(TaskId { number, epoch }.to_string()),
            },
            status,
            output: outcome.as_ref().and_then(|it| serde_json::from_str(it.as_ref().ok()?).ok()),
            error: outcome.and_then(|it| Some(it.err()?.describe())),
        }
    }
}

/// Reads the fan-outs of an instance from the number `first` on, without those that are being
/// removed.
fn listed_fan_outs(db: &Database, instance: &Instance<'_>, first: u64) -> Vec<FanOut> {
    if !instance.record.relations().has_fan_outs {
        return Vec::new();
    }
    let owner = instance.record.history.created();
    let mut fan_outs =
        fan_outs_of(db, owner, &(first..u64::MAX), 4 * MAX_FAN_OUTS_PER_STEP, &Meter::default());
    fan_outs.retain(|fan_out| !fan_out.is_released);
    fan_outs
}

pub(crate) fn describe_fan_outs(db: &Database, instance: &Instance<'_>) -> Vec<api::FanOut> {
    listed_fan_outs(db, instance, 0).iter().map(FanOut::describe).collect()
}

/// Implements [`View::children`](crate::View::children). `from` is the number of a fan-out and
/// the index of an item.
pub(crate) fn list_items(
    db: &Database,
    instance: &Instance<'_>,
    from: (u64, u32),
    limit: usize,
) -> api::ChildList {
    let mut page = api::ChildList { items: Vec::new(), cursor: None };
    let mut bytes = 0;
    for fan_out in listed_fan_outs(db, instance, from.0) {
        let number = fan_out.key.number;
        let first = fan_out.item(if number == from.0 { from.1 } else { 0 });
        for (index, record) in items_from(db, first) {
            if page.items.len() >= limit.max(1) || bytes >= PAGE_BYTES {
                page.cursor = Some(format!("{number}.{index}"));
                return page;
            }
            bytes += record.len();
            page.items.push(fan_out.describe_item(index, Item::decode(&record, &Meter::default())));
        }
    }
    page
}

/// Implements [`View::blocked_fan_outs`](crate::View::blocked_fan_outs).
pub(crate) fn blocked_fan_outs(db: &Database) -> Vec<api::BlockedFanOut> {
    if db.schedule.wake_at_ms().is_none() {
        return Vec::new();
    }
    let mut keys: Vec<_> =
        Schedule::entries(&db.storage).take(MAX_BLOCKED_SCAN).map(|(_, key)| key).collect();
    keys.sort_unstable();
    let mut by_machine: BTreeMap<String, Vec<_>> = BTreeMap::new();
    for key in keys {
        let blocked = indexed_fan_out(db, key, &Meter::default()).describe_blocked();
        let Some(blocked) = blocked else { continue };
        let of_machine = by_machine.entry(blocked.machine.clone()).or_default();
        if of_machine.len() < MAX_BLOCKED_PER_MACHINE {
            of_machine.push(blocked);
        }
    }
    by_machine.into_values().flatten().collect()
}
