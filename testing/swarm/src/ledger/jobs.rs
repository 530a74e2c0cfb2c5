//! Follows a bulk job through its steps.

use quorate_api::incident::WorkKind;
use quorate_machine::{BulkJob, Command, RepairAction, Reply, View};

use super::{Address, Case, Check, Ledger, incidents};
use crate::abstentions::Excuse;
use crate::checked::starts_job;

/// A job, as it was after the last entry.
#[derive(Clone, Debug)]
pub(super) struct Job {
    pub(super) command: Command,
    record: BulkJob,
}

impl Ledger {
    /// The command that cancels the running job.
    pub(crate) fn cancellation(&self) -> Option<Command> {
        let BulkJob { machine, id, .. } = &self.job.as_ref()?.record;
        Some(Command::CancelJob { machine: machine.to_string(), id: *id })
    }

    pub(super) fn is_repairing(&self) -> bool {
        self.job.as_ref().is_some_and(|job| matches!(job.command, Command::Repair(_)))
    }

    pub(crate) fn before_wake(&mut self, view: &View) -> Check {
        let command = self.job.as_ref().map(|job| job.command.clone());
        command.map_or(Ok(()), |command| self.before_job_step(view, &command))
    }

    /// If a retried task loses its lease, its incident returns under the earlier id, and a running
    /// job can retry it again in the same entry. The feed does not say which task that is.
    pub(super) fn note_unseen_retry(&mut self, address: &Address) {
        let tasks = self.tasks.values_mut().filter(|it| it.lease.is_some() && it.attempts > 0);
        for task in tasks.filter(|it| self.runs[it.run].parent == *address) {
            task.attempts = 0;
            self.tally.abstain(Excuse::MayBeRetried, 1);
        }
    }

    pub(super) fn before_job_step(&mut self, view: &View, command: &Command) -> Check {
        if let Command::Migrate(migrate) = command {
            return self.before_migration(view, migrate);
        }
        let Command::Repair(repair) = command else { return Ok(()) };
        self.repairable = incidents(view, &repair.machine, &repair.filter);
        self.repairable.retain(|it| repair.ids.is_empty() || repair.ids.contains(&it.id));
        for incident in self.repairable.clone() {
            match incident.kind {
                WorkKind::Message if matches!(repair.action, RepairAction::Retry { .. }) => {
                    self.messages.note_retry(&incident)
                }
                WorkKind::Task | WorkKind::Child => self.note_repair(&incident, &repair.action),
                WorkKind::Message
                | WorkKind::Timer
                | WorkKind::DeferredEvent
                | WorkKind::Transition => {}
            }
        }
        Ok(())
    }

    pub(super) fn note_job_start(&mut self, command: &Command, reply: &Reply) {
        if starts_job(command)
            && let Reply::Job(record) = reply
        {
            self.deferred.note_job(command, record.counts.deferred, &mut self.tally);
            self.job = Some(Job { command: command.clone(), record: (**record).clone() });
        }
    }

    /// Reads what the job has done in an entry. Call this before the feed is followed.
    pub(super) fn read_job(&mut self, view: &View) {
        let Some(job) = &mut self.job else { return };
        let Some(record) = view.bulk_job(job.record.id) else { return self.job = None };
        let deferred = record.counts.deferred - job.record.counts.deferred;
        self.deferred.note_job(&job.command, deferred, &mut self.tally);
        job.record = record.clone();
    }

    pub(super) fn forget_ended_job(&mut self) {
        let Some(job) = self.job.take_if(|job| !job.record.is_running()) else { return };
        let refusals = job.record.groups.iter().filter_map(|group| group.outcome.as_ref().err());
        refusals.filter_map(|(_, it)| Case::of_refusal(it)).for_each(|case| self.count_case(case));
    }
}
