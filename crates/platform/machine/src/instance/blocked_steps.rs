//! The automatic transitions of an instance that are [blocked](crate::blocked).

use std::sync::Arc;

use quorate_api::incident::{IncidentAction, WorkKind};
use quorate_definition::{TimerId, TimerKind};
use serde::{Deserialize, Serialize};

use super::apply::Apply;
use super::record::Instance;
use super::write::save_without_revision;
use crate::blocked::{BlockHandle, Notice, Subject};
use crate::chart::{RunningTimer, StateChange};
use crate::error::{Failure, Reason};
use crate::events::{Details, Event, EventKind};
use crate::job::{Job, Step};

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct BlockedStep {
    pub(crate) step: Step,
    pub(crate) block: BlockHandle,
    /// If the blocked transition is that of a timer: the timer as it was when it expired.
    pub(crate) timer: Option<RunningTimer>,
}

impl BlockedStep {
    /// Maps a blocked transition to a new version. `None` if its timer has no `successor` there.
    pub(crate) fn migrated(
        self,
        successor: impl Fn(TimerId) -> Option<TimerId>,
    ) -> Option<BlockedStep> {
        let Some(timer) = self.timer else { return Some(self) };
        let id = successor(timer.id)?;
        Some(BlockedStep {
            step: Step::Timer(id),
            timer: Some(RunningTimer { id, ..timer }),
            ..self
        })
    }
}

impl Instance<'_> {
    pub(crate) fn blocked_step(&self, step: Step) -> Option<BlockedStep> {
        self.blocked_steps().iter().find(|blocked| blocked.step == step).copied()
    }

    pub(crate) fn step_blocked_by(&self, block: BlockHandle) -> Option<BlockedStep> {
        self.blocked_steps().iter().find(|blocked| blocked.block.number == block.number).copied()
    }

    pub(crate) fn blocked_steps(&self) -> &[BlockedStep] {
        &self.record.relations().blocked_steps
    }

    pub(crate) fn is_timeout(&self, step: Step) -> bool {
        matches!(step, Step::Timer(id) if self.definition.timer(id).kind == TimerKind::Timeout)
    }

    /// Fails while a `timeout` transition is blocked: an expired state allows no other transition.
    /// A timeout in a region stops only a `change` that affects this region.
    pub(crate) fn check_not_timed_out(&self, change: Option<&StateChange>) -> Result<(), Reason> {
        let definition = &self.definition;
        let stops = |timer: RunningTimer| {
            let region = definition.timer(timer.id).state.and_then(|it| definition.region(it));
            region.is_none_or(|region| change.is_some_and(|it| it.affects(definition, region)))
        };
        let mut timeouts = self.blocked_steps().iter().filter(|it| self.is_timeout(it.step));
        if timeouts.any(|it| it.timer.is_some_and(stops)) { Err(Reason::TimedOut) } else { Ok(()) }
    }

    /// Describes work of the instance's current state, for the record that is kept if it fails.
    pub(crate) fn subject(&self, kind: WorkKind, name: &str) -> Subject {
        Subject {
            kind,
            instance: self.address(),
            ancestors: self.ancestors().to_vec(),
            state: self.configuration.shared_name(),
            name: name.into(),
            target: None,
        }
    }
}

/// Records that an automatic transition of an instance has failed, as waiting work or an incident.
pub(crate) fn block_step(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    step: Step,
    timer: Option<RunningTimer>,
    subject: Subject,
    reason: Reason,
) {
    let previous = instance.blocked_step(step).map(|blocked| blocked.block);
    let job = Job::RetryStep(instance.address());
    let block =
        apply.blocked_mut().block(subject, job, Failure::Transition(reason.into()), previous);
    let steps = &mut instance.relations_mut().blocked_steps;
    steps.retain(|other| other.step != step);
    steps.push(BlockedStep { step, block, timer });
}

/// Unblocks the instance's blocked automatic transitions for which `is_over` returns true.
pub(crate) fn unblock_steps(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    is_over: impl Fn(Step) -> bool,
) {
    let Some(relations) = &mut instance.record.relations else { return };
    for blocked in relations.blocked_steps.extract_if(.., |blocked| is_over(blocked.step)) {
        instance.guard.note_change();
        apply.blocked_mut().unblock(instance.definition.name(), Some(blocked.block));
    }
}

/// Replaces a migrating instance's blocked transitions with `kept`, and unblocks any not in `kept`.
pub(super) fn replace_blocked_steps(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    kept: Vec<BlockedStep>,
) {
    let Some(relations) = &mut instance.record.relations else { return };
    for old in std::mem::replace(&mut relations.blocked_steps, kept) {
        if instance.step_blocked_by(old.block).is_none() {
            apply.blocked_mut().unblock(instance.definition.name(), Some(old.block));
        }
    }
}

/// Publishes the buffered changes to incidents in the feed, and in the histories of their
/// instances.
pub(crate) fn publish_notices(apply: &mut Apply<'_>) {
    let Some(notices) = apply.db.blocked.take_notices() else { return };
    let same_instance = |a: &&Notice, b: &&Notice| a.subject.instance == b.subject.instance;
    for notices in notices.iter().collect::<Vec<_>>().chunk_by(same_instance) {
        let address = &notices[0].subject.instance;
        let Some(machine) = apply.db.catalog.get(&address.machine) else { continue };
        if apply.db.events.was_purged(&apply.db.storage, address) {
            continue;
        }
        let mut instance = apply.db.load_at(address, apply.meter);
        let definition =
            Arc::clone(instance.as_ref().map_or(machine.latest(), |it| &it.definition));
        for Notice { action, number, subject, code } in notices {
            let kind = EventKind::Incident {
                action: *action,
                incident: *number,
                work: subject.kind,
                name: &subject.name,
                code,
            };
            // Record no actor for a new incident: the caller that triggered it is not its cause.
            let details = if *action == IncidentAction::Raised {
                Details::default()
            } else {
                Details::of(apply.entry, None)
            };
            let mut event = Event::new(apply.entry, &definition, kind, details);
            event.id = &address.id;
            if let Some(Instance { record, .. }) = &mut instance {
                event.revision = record.revision;
                record.history.add_rejection(&mut apply.db.storage, &event, apply.meter);
            }
            apply.db.events.append_to_feed(&mut apply.db.storage, event);
        }
        if let Some(instance) = &mut instance {
            save_without_revision(apply, instance);
        }
    }
}
