//! Counts each kind of command against each situation in which it has found its instance.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use quorate_api::incident::{WaitReason, WorkKind};
use quorate_api::instance::Instance;
use quorate_api::relations::InvocationStatus;
use quorate_api::task::{Task, TaskStatus};

use quorate_machine::{DefineOutcome, Reply, TableOutcome, View};
use strum::VariantArray;

use crate::commands::{Kind, Subject};
use crate::edits::Edit;
use crate::ledger::{Case, Counter, Ledger};

/// How often each edit must be accepted, and each case of a deployment be met.
const MIN_OCCURRENCES: u64 = 10;

/// Something that is true of an instance, its machine or the cluster. Several can hold at the same
/// time.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, VariantArray)]
enum Situation {
    MachineMissing,
    InstanceMissing,
    Final,
    OldVersion,
    InRegions,
    WorkSpawned,
    FinalWithSpawnedWork,
    TimerOverdue,
    EventDeferred,
    RecordsExpired,
    TaskReady,
    TaskScheduled,
    TaskLeased,
    TaskRetried,
    TaskFailed,
    TaskCancelling,
    ItemLeased,
    ItemRetried,
    InvocationHalfStarted,
    InvocationStopping,
    EffectsLogged,
    Undoing,
    ChildIncident,
    TimerIncident,
    MessageIncident,
    DeferredEventIncident,
    TransitionIncident,
    WaitingForQuota,
    WaitingForLimit,
    WaitingForInvocation,
    CancelDeferred,
    ParentWaiting,
    ParentGone,
    JobQueued,
    IndexBuilding,
    AboveQuota,
    AboveWatermark,
    Compacting,
    Suspended,
    TestClock,
}

impl Situation {
    fn holds(self, view: &View, subject: &Subject, now_ms: u64) -> bool {
        let machine = subject.machine;
        let instance =
            |test: &dyn Fn(&Instance) -> bool| subject.instance.as_ref().is_some_and(test);
        let has_task = |status| subject.tasks().any(|task| task.status == status);
        let is_retried = |task: &Task| task.lease.is_some() && task.attempt > 1;
        let has_incident = |kind| instance(&|it| it.incidents.iter().any(|it| it.kind == kind));
        let waits_for = |reason| instance(&|it| it.waiting.iter().any(|it| it.reason == reason));
        let mut runs = subject.instance.iter().flat_map(|instance| &instance.invocations);
        let parent = subject.instance.as_ref().and_then(|instance| instance.parent.as_ref());
        match self {
            Situation::MachineMissing => view.definition(machine, None).is_err(),
            Situation::InstanceMissing => subject.instance.is_none(),
            Situation::Final => instance(&|it| it.is_final),
            Situation::InRegions => instance(&|it| !it.regions.is_empty()),
            Situation::WorkSpawned => instance(&|it| it.spawned_count.is_some()),
            Situation::FinalWithSpawnedWork => {
                instance(&|it| it.is_final && it.spawned_count.is_some())
            }
            Situation::OldVersion => instance(&|it| {
                view.definition(machine, None).is_ok_and(|latest| latest.version() > it.version)
            }),
            Situation::TimerOverdue => instance(&|it| {
                it.timers.iter().any(|timer| timer.deadline_ms <= view.time_at(now_ms))
            }),
            Situation::EventDeferred => instance(&|it| !it.deferred.is_empty()),
            Situation::RecordsExpired => {
                instance(&|it| it.streams.values().any(|extent| extent.first_offset > 0))
            }
            Situation::TaskReady => has_task(TaskStatus::Ready),
            Situation::TaskScheduled => has_task(TaskStatus::Scheduled),
            Situation::TaskLeased => has_task(TaskStatus::Running),
            Situation::TaskRetried => subject.tasks().any(is_retried),
            Situation::TaskFailed => has_task(TaskStatus::Failed),
            Situation::TaskCancelling => has_task(TaskStatus::Cancelling),
            Situation::ItemLeased => subject.items.iter().any(|task| task.lease.is_some()),
            Situation::ItemRetried => subject.items.iter().any(is_retried),
            Situation::InvocationHalfStarted => runs.any(|it| {
                let started = it.running + it.completed + it.failed + it.incidents;
                it.status == InvocationStatus::Running && (1..it.total).contains(&started)
            }),
            Situation::InvocationStopping => runs.any(|it| it.status == InvocationStatus::Stopping),
            Situation::EffectsLogged => {
                instance(&|it| it.undo_log.iter().any(|run| run.entries > 0))
            }
            Situation::Undoing => runs.any(|it| it.status == InvocationStatus::Undoing),
            Situation::ChildIncident => has_incident(WorkKind::Child),
            Situation::TimerIncident => has_incident(WorkKind::Timer),
            Situation::MessageIncident => has_incident(WorkKind::Message),
            Situation::DeferredEventIncident => has_incident(WorkKind::DeferredEvent),
            Situation::TransitionIncident => has_incident(WorkKind::Transition),
            Situation::WaitingForQuota => waits_for(WaitReason::Quota),
            Situation::WaitingForLimit => waits_for(WaitReason::Limit),
            Situation::WaitingForInvocation => waits_for(WaitReason::Invocation),
            Situation::CancelDeferred => parent.is_some_and(|parent| {
                let actor = Some(format!("{}/{}", parent.machine, parent.id));
                instance(&|it| {
                    it.deferred.iter().any(|it| it.event == "cancel" && it.actor == actor)
                })
            }),
            Situation::ParentWaiting => parent.is_some_and(|it| it.waiting),
            Situation::ParentGone => {
                parent.is_some_and(|it| it.waiting && view.instance(&it.machine, &it.id).is_err())
            }
            Situation::JobQueued => view.queued_jobs().iter().any(|(name, _)| name == machine),
            Situation::IndexBuilding => view.is_building_indexes(machine),
            Situation::AboveQuota => {
                let usage = view.storage_usage();
                usage.used_bytes >= usage.settings.quota_bytes
            }
            Situation::AboveWatermark => view.storage_usage().watermark_reached,
            Situation::Compacting => view.storage_usage().compacting,
            Situation::TestClock => view.test_time_ms().is_some(),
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
    checked: BTreeMap<Counter, u64>,
    cases: BTreeMap<Case, u64>,
    /// The edits that `apply` has accepted without a break or a warning.
    edits: BTreeMap<Edit, u64>,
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

    /// `edits` are those of the latest deployment.
    pub(crate) fn count_reply(&mut self, kind: Kind, reply: &Reply, edits: &[Edit]) {
        if is_accepted(reply) && matches!(reply, Reply::Defined(it) if it.breaks + it.warnings == 0)
        {
            edits.iter().for_each(|edit| *self.edits.entry(*edit).or_default() += 1);
        }
        if is_accepted(reply) {
            self.accepted += 1;
            self.accepted_kinds.insert(kind);
        }
    }

    pub(crate) fn count_ledger(&mut self, ledger: &Ledger) {
        for (case, count) in &ledger.cases {
            *self.cases.entry(*case).or_default() += count;
        }
        for (counter, count) in &ledger.counters {
            *self.checked.entry(*counter).or_default() += count;
        }
    }

    /// Returns the counters of the ledger that no run has hit.
    pub fn missing_counters(&self) -> Vec<&'static str> {
        let missing = Counter::VARIANTS.iter().filter(|it| !self.checked.contains_key(it));
        missing.map(Into::into).collect()
    }

    /// Describes how often the ledger has checked each kind of work.
    pub fn describe_ledger(&self) -> String {
        format!("{:?}", self.checked)
    }

    /// Describes how often each edit was accepted without a warning, and each case of a deployment was met.
    pub fn describe_deployments(&self) -> String {
        format!("{:?} and {:?}", self.edits, self.cases)
    }

    /// Describes each pair that was never hit, each kind of command that was never accepted, each kind of
    /// work that the ledger has never checked, and each rare edit or case of a deployment.
    pub fn gaps(&self) -> Vec<String> {
        let missing = self.missing_counters().into_iter();
        let mut gaps: Vec<_> = missing.map(|it| format!("no run has hit {it:?}")).collect();
        gaps.extend(describe_rare(&self.edits).chain(describe_rare(&self.cases)));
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

fn describe_rare<T: VariantArray + Ord + Debug>(
    counts: &BTreeMap<T, u64>,
) -> impl Iterator<Item = String> {
    T::VARIANTS.iter().filter_map(|variant| {
        let count = counts.get(variant).copied().unwrap_or(0);
        (count < MIN_OCCURRENCES).then(|| format!("{variant:?} occurred only {count} times"))
    })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "all other replies report a success")]
fn is_accepted(reply: &Reply) -> bool {
    match reply {
        Reply::Rejected(_) => false,
        Reply::Defined(defined) => defined.outcome == DefineOutcome::New,
        Reply::Table(changed) => changed.outcome == TableOutcome::Done,
        Reply::Transacted(transacted) => transacted.failed.is_none(),
        Reply::Job(job) => job.counts.changed > 0,
        _ => true,
    }
}
