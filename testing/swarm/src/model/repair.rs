//! Models the effect of an operator's repair actions on incidents.

use std::collections::BTreeSet;

use quorate_api::incident::{IncidentFilter, WorkKind};
use quorate_machine::{RepairAction, RepairCommand};

use super::Model;
use super::blocked::Work;
use super::bulk::Job;
use super::coverage::{DISCARDED, REPAIR_FAILED, RESOLVED, RETRIED};
use crate::definitions::chart::TIMEOUT;
use crate::model::observe::{BlockedSummary, Cause, JobPosition, Step};

const REPAIRS_SELECTION: &str = "an operator repairs what was selected";

fn matches(incident: &BlockedSummary, filter: &IncidentFilter) -> bool {
    filter.kind.is_none_or(|kind| kind == incident.subject.kind)
        && filter.instance.as_ref().is_none_or(|id| id == incident.instance.id)
        && filter.code.as_ref().is_none_or(|code| Cause::incident(code) == incident.cause)
}

impl Model {
    pub(super) fn repair(
        &mut self,
        command: &RepairCommand,
        job: &mut Job,
        pause: Option<JobPosition>,
    ) {
        let before = job.counts;
        let mut seen = BTreeSet::new();
        while let Some(&Step::Repair(id)) = self.steps.front() {
            self.steps.pop_front();
            let work = self.selection(command).find(|(_, other)| *other == id);
            self.require(
                work.is_some() && job.passes(id, pause) && seen.insert(id),
                REPAIRS_SELECTION,
                id,
            );
            if work.is_some_and(|(work, _)| self.remedy(&work, &command.action)) {
                job.counts.changed += 1;
            } else {
                job.counts.failed += 1;
            }
        }
        let is_passed_over = |id: &&u64| job.passes(**id, pause) && !seen.contains(id);
        let is_missed = |id: &u64| job.numbers.contains(id) && is_passed_over(&id);
        let missed: Vec<_> = self.selection(command).filter(|(_, id)| is_missed(id)).collect();
        self.require(missed.is_empty(), REPAIRS_SELECTION, missed);
        self.count(REPAIR_FAILED, job.counts.failed > before.failed);
        job.counts.failed += command.ids.iter().filter(is_passed_over).count() as u64;
        let counter = match command.action {
            RepairAction::Retry { .. } | RepairAction::RetryWith { .. } => RETRIED,
            RepairAction::Resolve(_) => RESOLVED,
            RepairAction::Discard => DISCARDED,
        };
        self.count(counter, job.counts.changed > before.changed);
    }

    /// The incidents that a command is about, with their ids.
    fn selection(&self, command: &RepairCommand) -> impl Iterator<Item = (Work, u64)> {
        let RepairCommand { machine, ids, filter, .. } = command;
        let spares_transitions = matches!(command.action, RepairAction::Resolve(_))
            && ids.is_empty()
            && filter.kind.is_none();
        (self.listed().into_iter())
            .filter(move |(_, it)| !spares_transitions || it.subject.kind != WorkKind::Transition)
            .filter(move |(_, it)| it.instance.machine == machine && matches(it, filter))
            .filter_map(|(work, it)| Some((work, it.id?)))
            .filter(|(_, id)| ids.is_empty() || ids.contains(id))
    }

    /// Returns whether the repair action has resolved the incident.
    fn remedy(&mut self, work: &Work, remedy: &RepairAction) -> bool {
        // A timer can leave its state, enter it again, and then fail as another incident.
        let remains =
            |model: &Model| model.is_incident(work) && model.incident_ids.contains_key(work);
        self.fire_timers(self.blocked[work].owner.key);
        if !remains(self) {
            return false;
        }
        match (work, remedy) {
            (Work::Item(item), _) => self.remedy_item(*item, remedy),
            (Work::Run(number), _) => self.remedy_run(*number, remedy),
            (_, RepairAction::Resolve(_) | RepairAction::RetryWith { .. })
            | (Work::Timer { name: TIMEOUT, .. }, RepairAction::Discard)
            | (Work::Compensation(_) | Work::Always(_) | Work::Cancel(_), RepairAction::Discard) => {
            }
            (Work::Message(number), RepairAction::Retry { .. }) => self.resend(*number),
            (_, RepairAction::Retry { .. }) => {
                // The model has caught up already, and needs no choice to know what to retry.
                let is_own = |step: &&Step| matches!(step, Step::Retry | Step::CatchUp(_));
                self.steps.drain(..self.steps.iter().take_while(is_own).count());
                self.retry_own_step(work);
            }
            (_, RepairAction::Discard) => self.discard(work),
        }
        !remains(self)
    }

    /// Tries a transition again that an instance should have taken by itself.
    fn retry_own_step(&mut self, work: &Work) {
        let owner = self.blocked[work].owner;
        if let Some(timer) = self.expired_timers.get(work).cloned() {
            self.take_timer(owner.key, &timer, true);
        } else if *work == Work::Compensation(owner) {
            self.compensate(owner.key);
        } else if *work == Work::Always(owner) {
            self.take_always(owner.key);
        } else {
            let now_ms = self.now_ms;
            self.instance_mut(owner.key).release_deferred(now_ms);
            self.fire_timers(owner.key);
        }
    }

    pub(super) fn discard(&mut self, work: &Work) {
        self.blocked.remove(work);
        if let Work::Message(number) = work {
            self.messages.remove(number);
        }
    }
}
