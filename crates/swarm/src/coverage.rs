//! Counts each kind of command against each situation in which it has found its instance.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::instance::Instance;
use quorate_api::relations::FanOutStatus;
use quorate_api::task::{Task, TaskStatus};
use quorate_machine::task::TaskReply;
use quorate_machine::{DefineOutcome, Reply, TableOutcome, View};
use strum::VariantArray;

use crate::commands::{Kind, Subject};

/// Something that is true of an instance, its machine or the cluster. Several can hold at once.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, VariantArray)]
enum Situation {
    MachineMissing,
    InstanceMissing,
    Final,
    OldVersion,
    TimerOverdue,
    EventDeferred,
    TaskReady,
    TaskScheduled,
    TaskLeased,
    TaskRetried,
    TaskFailed,
    TaskCancelling,
    ItemLeased,
    ItemRetried,
    FanOutHalfStarted,
    FanOutStopping,
    FanOutBlocked,
    ParentWaiting,
    ParentGone,
    MessageUnderWay,
    IndexBuilding,
    AboveQuota,
    AboveWatermark,
    Compacting,
    Suspended,
}

impl Situation {
    fn holds(self, view: &View, subject: &Subject, now_ms: u64) -> bool {
        let machine = subject.machine;
        let instance =
            |test: &dyn Fn(&Instance) -> bool| subject.instance.as_ref().is_some_and(test);
        let has_task = |status| subject.tasks().any(|task| task.status == status);
        let is_retried = |task: &Task| task.lease.is_some() && task.attempt > 1;
        let mut fan_outs = subject.instance.iter().flat_map(|instance| &instance.fan_outs);
        let parent = subject.instance.as_ref().and_then(|instance| instance.parent.as_ref());
        match self {
            Situation::MachineMissing => view.definition(machine, None).is_err(),
            Situation::InstanceMissing => subject.instance.is_none(),
            Situation::Final => instance(&|it| it.is_final),
            Situation::OldVersion => instance(&|it| {
                view.definition(machine, None).is_ok_and(|latest| latest.version() > it.version)
            }),
            Situation::TimerOverdue => {
                instance(&|it| it.timers.iter().any(|timer| timer.deadline_ms <= now_ms))
            }
            Situation::EventDeferred => instance(&|it| !it.deferred.is_empty()),
            Situation::TaskReady => has_task(TaskStatus::Ready),
            Situation::TaskScheduled => has_task(TaskStatus::Scheduled),
            Situation::TaskLeased => has_task(TaskStatus::Running),
            Situation::TaskRetried => subject.tasks().any(is_retried),
            Situation::TaskFailed => has_task(TaskStatus::Failed),
            Situation::TaskCancelling => has_task(TaskStatus::Cancelling),
            Situation::ItemLeased => subject.items.iter().any(|task| task.lease.is_some()),
            Situation::ItemRetried => subject.items.iter().any(is_retried),
            Situation::FanOutHalfStarted => fan_outs.any(|it| {
                let started = it.running + it.completed + it.failed;
                it.status == FanOutStatus::Running && (1..it.total).contains(&started)
            }),
            Situation::FanOutStopping => fan_outs.any(|it| it.status == FanOutStatus::Stopping),
            Situation::FanOutBlocked => fan_outs.any(|it| it.problem.is_some()),
            Situation::ParentWaiting => parent.is_some_and(|it| it.waiting),
            Situation::ParentGone => {
                parent.is_some_and(|it| it.waiting && view.instance(&it.machine, &it.id).is_err())
            }
            Situation::MessageUnderWay => view.pending_messages(machine) > 0,
            Situation::IndexBuilding => view.is_building_indexes(machine),
            Situation::AboveQuota => {
                let usage = view.storage_usage();
                usage.used_bytes >= usage.settings.quota_bytes
            }
            Situation::AboveWatermark => view.storage_usage().watermark_reached,
            Situation::Compacting => view.storage_usage().compacting,
            Situation::Suspended => view.suspended_machines().iter().any(|it| it == machine),
        }
    }
}

/// What some runs have done.
#[derive(Default, Debug)]
pub struct Coverage {
    /// The number of generated commands.
    pub commands: u64,
    /// How many of them were accepted. Rejections alone would hit every pair, and test little.
    pub accepted: u64,
    pairs: BTreeMap<(Kind, Situation), u64>,
    accepted_kinds: BTreeSet<Kind>,
}

impl Coverage {
    /// The number of pairs of a kind of command and a situation. All are possible.
    pub const PAIRS: usize = Kind::VARIANTS.len() * Situation::VARIANTS.len();

    pub(crate) fn count_command(
        &mut self,
        kind: Kind,
        view: &View,
        subject: &Subject,
        now_ms: u64,
    ) {
        self.commands += 1;
        for situation in Situation::VARIANTS.iter().filter(|it| it.holds(view, subject, now_ms)) {
            *self.pairs.entry((kind, *situation)).or_default() += 1;
        }
    }

    pub(crate) fn count_reply(&mut self, kind: Kind, reply: &Reply) {
        if is_accepted(reply) {
            self.accepted += 1;
            self.accepted_kinds.insert(kind);
        }
    }

    /// Describes each pair that was never hit, and each kind of command that was never accepted.
    pub fn gaps(&self) -> Vec<String> {
        let mut gaps = Vec::new();
        for kind in Kind::VARIANTS {
            let missed =
                Situation::VARIANTS.iter().filter(|it| !self.pairs.contains_key(&(*kind, **it)));
            gaps.extend(missed.map(|situation| format!("{kind:?} never met {situation:?}")));
            if !self.accepted_kinds.contains(kind) {
                gaps.push(format!("{kind:?} was never accepted"));
            }
        }
        gaps
    }

    /// Returns the number of pairs that were hit.
    pub fn pairs_hit(&self) -> usize {
        self.pairs.len()
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "all other replies report a success")]
fn is_accepted(reply: &Reply) -> bool {
    match reply {
        Reply::Rejected(_) => false,
        Reply::Defined(defined) => defined.outcome == DefineOutcome::New,
        Reply::Table(changed) => {
            matches!(changed.outcome, TableOutcome::Done | TableOutcome::Selected { len: 1.. })
        }
        Reply::Transacted(transacted) => transacted.failed.is_none(),
        Reply::Migrated(migrated) => migrated.moved > 0,
        Reply::Bulk(bulk) => bulk.counts.committed > 0,
        Reply::Task(TaskReply::Resolved(step)) => step.resolved > 0,
        _ => true,
    }
}
