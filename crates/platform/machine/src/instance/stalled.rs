//! The steps that an instance should have taken by itself, and that are [blocked](crate::blocked).

use std::sync::Arc;

use quorate_api::incident::{IncidentAction, WorkKind};
use quorate_definition::{TimerId, TimerKind};
use serde::{Deserialize, Serialize};

use super::apply::Apply;
use super::record::Instance;
use crate::blocked::{Hold, Notice, Subject};
use crate::chart::RunningTimer;
use crate::error::{Failure, Reason};
use crate::events::{Details, Event, EventKind};
use crate::job::{Job, Step};

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Stalled {
    pub(crate) step: Step,
    pub(crate) hold: Hold,
    /// If the step is a timer, that timer as it was when it expired.
    pub(crate) timer: Option<RunningTimer>,
}

impl Stalled {
    /// Translates the step for another version. Returns `None` if it is a timer that has no `successor`.
    pub(crate) fn migrated(
        self,
        successor: impl Fn(TimerId) -> Option<TimerId>,
    ) -> Option<Stalled> {
        let Some(timer) = self.timer else { return Some(self) };
        let id = successor(timer.id)?;
        Some(Stalled { step: Step::Timer(id), timer: Some(RunningTimer { id, ..timer }), ..self })
    }
}

impl Instance<'_> {
    pub(crate) fn stalled(&self, step: Step) -> Option<Stalled> {
        self.stalled_steps().iter().find(|stalled| stalled.step == step).copied()
    }

    pub(crate) fn stalled_by(&self, hold: Hold) -> Option<Stalled> {
        self.stalled_steps().iter().find(|stalled| stalled.hold.number == hold.number).copied()
    }

    pub(crate) fn stalled_steps(&self) -> &[Stalled] {
        &self.record.relations().stalled
    }

    pub(crate) fn is_timeout(&self, step: Step) -> bool {
        matches!(step, Step::Timer(id) if self.definition.timer(id).kind == TimerKind::Timeout)
    }

    /// Fails while a `timeout` is blocked. Its state has expired, so no other step may be taken in it.
    pub(crate) fn check_not_timed_out(&self) -> Result<(), Reason> {
        let is_blocked = self.stalled_steps().iter().any(|it| self.is_timeout(it.step));
        if is_blocked { Err(Reason::TimedOut) } else { Ok(()) }
    }

    /// Describes work that belongs to the current state.
    pub(crate) fn subject(&self, kind: WorkKind, name: &str) -> Subject {
        Subject {
            kind,
            instance: self.address(),
            ancestors: self.ancestors().to_vec(),
            state: self.definition.shared_state(self.record.state),
            name: name.into(),
            target: None,
        }
    }
}

impl Apply<'_> {
    /// Sets a step aside. The caller must then save the instance.
    pub(crate) fn stall(
        &mut self,
        instance: &mut Instance<'_>,
        step: Step,
        timer: Option<RunningTimer>,
        subject: Subject,
        reason: Reason,
    ) {
        let previous = instance.stalled(step).map(|stalled| stalled.hold);
        let job = Job::RetryStep(instance.address());
        let hold = self.blocked_mut().set_aside(
            subject,
            job,
            Failure::Transition(reason.into()),
            previous,
        );
        let stalled = &mut instance.record.relations_mut().stalled;
        stalled.retain(|other| other.step != step);
        stalled.push(Stalled { step, hold, timer });
    }

    /// Forgets the stalled steps that `is_over` selects. The caller must then save the instance.
    pub(crate) fn lift_stalled(
        &mut self,
        instance: &mut Instance<'_>,
        is_over: impl Fn(Step) -> bool,
    ) {
        let Some(relations) = &mut instance.record.relations else { return };
        for stalled in relations.stalled.extract_if(.., |stalled| is_over(stalled.step)) {
            self.blocked_mut().lift(instance.definition.name(), Some(stalled.hold));
        }
    }

    /// Gives a migrating instance the steps that its new version has kept, and cancels the others.
    pub(super) fn replace_stalled(&mut self, instance: &mut Instance<'_>, kept: Vec<Stalled>) {
        let Some(relations) = &mut instance.record.relations else { return };
        for old in std::mem::replace(&mut relations.stalled, kept) {
            if instance.stalled_by(old.hold).is_none() {
                self.blocked_mut().lift(instance.definition.name(), Some(old.hold));
            }
        }
    }

    /// Adds what has happened to incidents to the feed, and to the histories of their instances.
    pub(crate) fn publish_notices(&mut self) {
        let Some(notices) = self.db.blocked.take_notices() else { return };
        let same_instance = |a: &&Notice, b: &&Notice| a.subject.instance == b.subject.instance;
        for notices in notices.iter().collect::<Vec<_>>().chunk_by(same_instance) {
            let address = &notices[0].subject.instance;
            let Some(machine) = self.db.catalog.get(&address.machine) else { continue };
            if self.db.events.was_purged(&self.db.storage, address) {
                continue;
            }
            let mut instance = self.db.load_at(address, self.meter);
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
                // Whoever happens to set off a failure has nothing to do with it.
                let details = if *action == IncidentAction::Raised {
                    Details::default()
                } else {
                    Details::of(self.entry, None)
                };
                let mut event = Event::new(self.entry, &definition, kind, details);
                event.id = &address.id;
                if let Some(Instance { record, .. }) = &mut instance {
                    event.revision = record.revision;
                    record.history.add_rejection(&mut self.db.storage, &event, self.meter);
                }
                self.db.events.append_to_feed(&mut self.db.storage, event);
            }
            if let Some(instance) = &mut instance {
                self.save_without_revision(instance);
            }
        }
    }
}
