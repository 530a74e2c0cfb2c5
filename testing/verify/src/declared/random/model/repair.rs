//! What an operator's remedies do to incidents.

use std::collections::BTreeSet;

use quorate_api::incident::{IncidentFilter, WorkKind};
use quorate_machine::{Remedy, RepairCommand, Reply};

use super::blocked::Work;
use super::coverage::{DISCARDED, REPAIR_FAILED, RESOLVED, RETRIED};
use super::{Model, Outcome, text};
use crate::declared::random::observe::{BlockedSummary, Cause, Step};

const REPAIRS_SELECTION: &str = "an operator repairs what was selected";

fn matches(incident: &BlockedSummary, filter: &IncidentFilter) -> bool {
    filter.kind.is_none_or(|kind| kind == incident.subject.kind)
        && filter.instance.as_ref().is_none_or(|id| id == incident.instance.id)
        && filter.code.as_ref().is_none_or(|code| Cause::incident(code) == incident.cause)
}

impl Model {
    pub(super) fn repair(&mut self, command: &RepairCommand, reply: &Reply) -> Outcome {
        self.newest(&command.machine)?;
        let Reply::Repaired(actual) = reply else { return Ok(text::repaired(0, [])) };
        // A dry run shows no choices to follow, so the model only checks that it changes nothing.
        if command.dry_run {
            return Ok(text::of_reply(reply));
        }
        let mut repaired = 0;
        let mut failed = BTreeSet::new();
        let mut seen = BTreeSet::new();
        while let Some(&Step::Repair(id)) = self.steps.front() {
            self.steps.pop_front();
            let work = self.selection(command).find(|(_, other)| *other == id);
            self.require(work.is_some() && seen.insert(id), REPAIRS_SELECTION, id);
            if work.is_some_and(|(work, _)| self.remedy(&work, &command.remedy)) {
                repaired += 1;
            } else {
                failed.insert(id);
            }
        }
        let first = command.cursor.as_ref().map_or(0, |rest| rest.start);
        let end = actual.cursor.as_ref().map(|rest| rest.start);
        let is_passed_over =
            |id: &u64| *id >= first && end.is_none_or(|end| *id < end) && !seen.contains(id);
        let missed: Vec<_> = self.selection(command).filter(|(_, id)| is_passed_over(id)).collect();
        self.require(missed.is_empty(), REPAIRS_SELECTION, missed);
        self.count(REPAIR_FAILED, !failed.is_empty());
        failed.extend(command.ids.iter().copied().filter(is_passed_over));
        let counter = match command.remedy {
            Remedy::Retry { .. } | Remedy::RetryWith(_) => RETRIED,
            Remedy::Resolve(_) => RESOLVED,
            Remedy::Discard => DISCARDED,
        };
        self.count(counter, repaired > 0);
        Ok(text::repaired(repaired, failed))
    }

    /// The incidents that a command is about, with their ids.
    fn selection(&self, command: &RepairCommand) -> impl Iterator<Item = (Work, u64)> {
        let RepairCommand { machine, ids, filter, cursor, .. } = command;
        let spares_transitions =
            matches!(command.remedy, Remedy::Resolve(_)) && ids.is_empty() && filter.kind.is_none();
        (self.listed().into_iter())
            .filter(move |(_, it)| !spares_transitions || it.subject.kind != WorkKind::Transition)
            .filter(move |(_, it)| it.instance.machine == machine && matches(it, filter))
            .filter_map(|(work, it)| Some((work, it.id?)))
            .filter(|(_, id)| ids.is_empty() || ids.contains(id))
            .filter(|(_, id)| cursor.as_ref().is_none_or(|rest| rest.contains(id)))
    }

    /// Returns whether the remedy has ended the incident.
    fn remedy(&mut self, work: &Work, remedy: &Remedy) -> bool {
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
            (_, Remedy::Resolve(_) | Remedy::RetryWith(_))
            | (Work::Timeout(_), Remedy::Retry { .. })
            | (Work::Stopped(_), Remedy::Discard) => {}
            (Work::Message(number), Remedy::Retry { .. }) => self.resend(*number),
            (_, Remedy::Retry { .. }) => {
                // The model has caught up already, and needs no choice to know what to retry.
                self.steps.drain(..self.steps.len().min(2));
                self.retry_own_step(work);
            }
            (_, Remedy::Discard) => self.discard(work),
        }
        !remains(self)
    }

    pub(super) fn discard(&mut self, work: &Work) {
        self.blocked.remove(work);
        if let Work::Message(number) = work {
            self.messages.remove(number);
        }
    }
}
