//! Does the jobs of runs. `invocation` decides, and this file writes the transitions of parents and
//! children.

use std::sync::Arc;

use quorate_api::incident::WorkKind;
use quorate_api::proposal::Expect;

use super::propose::Source;
use crate::blocked::{Hold, Subject};
use crate::chart::Trigger;
use crate::choice::{Choice, InstanceChoice, RunChoice};
use crate::error::{Applied, Failure, Reason};
use crate::instance::{Accepted, Apply, LinkStatus, NewInstance, ParentLink, ProposeCommand};
use crate::invocation::{Cancellation, Remedy, Run};
use crate::job::{ChildReport, ItemKey, Job, RunKey};

fn create_child(apply: &mut Apply<'_>, new: NewInstance<'_>) -> Result<(), Reason> {
    apply.create(new).map(drop).map_err(|rejected| rejected.reason)
}

impl Apply<'_> {
    /// Saves a run that has changed. If it has an outcome, its parent takes `onDone` or `onError`. Returns
    /// why the run is blocked, if the parent cannot do that.
    pub(crate) fn conclude_run(&mut self, run: Run) -> Option<Reason> {
        // Only an operator retries an incident, although the cancelled items of its run still end.
        if run.is_incident() {
            self.save_run(run);
            return None;
        }
        self.take_outcome(run)
    }

    fn take_outcome(&mut self, run: Run) -> Option<Reason> {
        let address = run.parent().clone();
        match self.finish_run(run, &address) {
            Ok(Some((mut parent, decided))) => self.write_decided(&mut parent, decided),
            Ok(None) => {}
            Err(reason) => return Some(reason),
        }
        None
    }

    /// Does [`Job::AdvanceRun`].
    pub(crate) fn advance_run(&mut self, key: RunKey, hold: Option<Hold>) {
        let Some(run) = Run::read(&self.db.storage, key, self.meter) else { return };
        (self.on_step)(Choice::Instance(run.parent().name(), InstanceChoice::CatchUp));
        let is_caught_up = self.catch_up(&run.parent().machine, &run.parent().id).is_ok();
        // A timer may just have closed the run.
        let Some(mut run) = Run::read(&self.db.storage, key, self.meter) else { return };
        (self.on_step)(Choice::Run(key.number, RunChoice::Advance));
        if run.begin_job(hold) && is_caught_up {
            self.work_on_run(run, Self::conclude_run);
        } else {
            self.save_run(run);
        }
    }

    fn work_on_run(&mut self, mut run: Run, conclude: fn(&mut Self, Run) -> Option<Reason>) {
        match self.work_on_items(&mut run, create_child) {
            Ok(()) => drop(conclude(self, run)),
            Err(failure) => self.block_run(run, failure),
        }
    }

    /// Does [`Job::ReportChild`], and returns whether the report must wait.
    pub(crate) fn report_child(&mut self, report: Box<ChildReport>, hold: Option<Hold>) -> bool {
        let ChildReport { child, parent, item, .. } = &*report;
        (self.on_step)(Choice::Run(item.run.number, RunChoice::TakeReport(item.index)));
        let result = self.in_machine(&parent.machine, |apply| {
            let outcome = apply.reported_outcome(&report)?;
            apply.catch_up(&parent.machine, &parent.id)?;
            if let Some(run) = apply.settle_children(&report, outcome) {
                apply.conclude_run(run);
            }
            Ok(())
        });
        let Err(reason) = result else {
            self.blocked_mut().lift(&child.machine, hold);
            return false;
        };
        let subject = Subject {
            kind: WorkKind::Message,
            instance: child.clone(),
            ancestors: Vec::new(),
            state: Arc::default(),
            name: "(outcome)".into(),
            target: Some(format!("{}/{}", parent.machine, parent.id)),
        };
        self.blocked_mut().set_aside(subject, Job::ReportChild(report), reason.into(), hold);
        true
    }

    /// Does [`Job::CancelChild`].
    pub(crate) fn cancel_child(&mut self, key: ItemKey) {
        let Some(cancellation) = self.cancellation(key) else { return };
        (self.on_step)(Choice::Run(key.run.number, RunChoice::CancelChild(key.index)));
        let entry = self.anonymous_entry().with_actor(Some(cancellation.parent.actor()));
        let result = self
            .with_entry(&entry)
            .in_machine(&cancellation.machine, |apply| apply.ask_child_to_stop(key, &cancellation));
        self.settle_cancellation(key, result);
    }

    fn ask_child_to_stop(
        &mut self,
        key: ItemKey,
        cancellation: &Cancellation,
    ) -> Result<(), Reason> {
        let Cancellation { parent, machine, id, event, roles } = cancellation;
        // If the child has ended or was deleted, its outcome is on its way, and the id may belong to
        // another instance by now.
        let is_awaited = |link: &ParentLink| link.item == key && link.status == LinkStatus::Awaited;
        let Some(mut child) =
            self.load_current(machine, id).filter(|it| it.parent().is_some_and(is_awaited))
        else {
            return Ok(());
        };
        let Some(event) = event else {
            self.detach_child(&mut child, Failure::Abandoned);
            self.save_without_revision(&mut child);
            return Ok(());
        };
        let proposal = ProposeCommand {
            machine: machine.to_string(),
            id: id.clone(),
            trigger: Trigger::Event(event.to_string()),
            data: None,
            expect: Expect::default(),
            roles: Some(roles.clone()),
            create: None,
        };
        match self.propose(&proposal, Source::Instance(parent)) {
            Ok(Accepted::Committed(_)) => Ok(()),
            // The child goes on as if nothing had happened, so it must be asked again.
            Ok(Accepted::Ignored(_) | Accepted::Deferred(_)) => Err(Reason::CancelIgnored),
            Err(rejected) => Err(rejected.reason),
        }
    }

    /// Applies the command with which an operator abandons a child.
    pub(crate) fn abandon(&mut self, machine: &str, id: &str) -> Applied<()> {
        let Some(mut child) = self.load_current(machine, id) else {
            return Err(self.not_found(machine, id));
        };
        if child.parent().is_none() {
            return Err(child.reject(self.entry, Reason::NoParent));
        }
        self.detach_child(&mut child, Failure::Abandoned);
        self.save_without_revision(&mut child);
        Ok(())
    }

    /// Does [`Job::RepairItem`] for a retry that has had to wait.
    pub(crate) fn continue_retry(&mut self, key: ItemKey) {
        let parent = self.known_run(key.run).parent().clone();
        (self.on_step)(Choice::Instance(parent.name(), InstanceChoice::CatchUp));
        if self.catch_up(&parent.machine, &parent.id).is_ok() && self.is_retry_waiting(key) {
            (self.on_step)(Choice::Run(key.run.number, RunChoice::RetryItem(key.index)));
            // Only a retry that runs the work again needs a place.
            self.repair_item(key, &Remedy::Retry { rerun: true })
                .expect("a failure becomes an incident");
        }
    }

    /// The parent must have caught up.
    pub(crate) fn repair_item(&mut self, key: ItemKey, remedy: &Remedy) -> Result<(), Failure> {
        let mut run = self.known_run(key.run);
        self.remedy_item(&mut run, key.index, remedy, create_child)?;
        self.conclude_run(run);
        Ok(())
    }

    /// The parent must have caught up.
    pub(crate) fn repair_run(&mut self, key: RunKey, remedy: &Remedy) -> Result<(), Failure> {
        let mut run = self.known_run(key);
        self.remedy_run(&mut run, remedy)?;
        self.work_on_run(run, Self::take_outcome);
        Ok(())
    }
}
