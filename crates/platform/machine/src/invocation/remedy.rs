//! Applies an operator's remedy to an item or a run that is an incident.

use quorate_definition::invocation::OutcomeKind;
use serde::{Deserialize, Serialize};

use super::record::{Item, ItemStatus, Phase, Run, RunWork, Target};
use super::start::CreateChild;
use crate::chart::read_object;
use crate::error::{Failure, Reason};
use crate::instance::{Apply, Instance, LinkStatus};
use crate::job::{ItemKey, Job, Outcome};
use crate::storage::broken_invariant;
use crate::task::{Ending, Output};

/// What an operator does with an incident.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Remedy {
    /// Tries the work again. A task receives a fresh set of
    /// attempts, and a child gives its present result.
    Retry {
        /// Whether to repeat work that has been done, or may have been: to run a handler whose output
        /// does not fit, or to replace a deleted child.
        rerun: bool,
    },
    /// Runs a task or creates a child again, with another input.
    RetryWith {
        /// A JSON object.
        input: String,
        /// Whether to do so even if the handler has already succeeded.
        rerun: bool,
    },
    /// Completes a task or a child with this output.
    Resolve(Output),
    /// Gives the work up. This is refused if an instance would then wait for ever.
    Discard,
}

impl Apply<'_> {
    /// A retry waits if a limit or the quota prevents a new child. If this succeeds, the caller must save the run. If it fails,
    /// nothing has changed.
    pub(crate) fn remedy_item(
        &mut self,
        run: &mut Run,
        index: u32,
        remedy: &Remedy,
        create: CreateChild,
    ) -> Result<(), Failure> {
        if let Remedy::RetryWith { input, rerun } = remedy {
            self.replace_input(run, index, input, *rerun)?;
        }
        let Err(failure) = self.try_remedy(run, index, remedy, create) else { return Ok(()) };
        let mut item = self.item_of(run, index);
        let incident = item.hold.filter(|hold| hold.is_incident());
        let has_failed_again = matches!(remedy, Remedy::RetryWith { .. })
            || (matches!(remedy, Remedy::Retry { .. }) && !failure.is_failure_of_work());
        if failure.passes() {
            let job = Job::RepairItem(run.item_key(index));
            item.retried = incident.or(item.retried);
            item.hold = Some(self.blocked_mut().set_aside(
                run.subject(Some(&item)),
                job,
                failure,
                item.hold,
            ));
            self.save_item(run, item);
        } else if let ItemStatus::Incident(Outcome { kind, .. }) = item.status
            && (has_failed_again || incident.is_none())
        {
            // The incident shows the latest bad input or output. After a retry that has waited, it also
            // shows a refusal, because the operator has gone.
            self.raise_on_item(run, item, kind, failure);
        } else {
            return Err(failure);
        }
        Ok(())
    }

    fn try_remedy(
        &mut self,
        run: &mut Run,
        index: u32,
        remedy: &Remedy,
        create: CreateChild,
    ) -> Result<(), Failure> {
        let item = self.item_of(run, index);
        let is_wanted = !run.is_cancelled()
            || (run.is_abandoning() && matches!(item.target, Target::None) && !self.is_erased(run));
        let rerun = !matches!(remedy, Remedy::Retry { rerun: false });
        match (remedy, item.target.clone()) {
            _ if !is_wanted => self.cancel_item(run, item),
            (Remedy::Discard, _) if run.fail_fast && !run.is_cancelled() => {
                return Err(Reason::CannotDiscard.into());
            }
            (Remedy::Discard, _) => self.cancel_item(run, item),
            (Remedy::Resolve(output), _) => self.resolve_item(run, item, output)?,
            (_, Target::Task { number, .. }) => self.retry_task(run, item, number, rerun)?,
            (_, Target::Child { id }) => {
                self.retry_child(run, item, &id, rerun.then_some(create))?
            }
            (_, Target::None) => self.recreate_child(run, item, create)?,
        }
        Ok(())
    }

    pub(crate) fn is_retry_waiting(&self, key: ItemKey) -> bool {
        self.open_item(key).is_some_and(|(_, item)| matches!(item.status, ItemStatus::Incident(_)))
    }

    /// Replaces the input of an item. A task's must have the type of the version that opened the run.
    fn replace_input(
        &mut self,
        run: &mut Run,
        index: u32,
        input: &str,
        rerun: bool,
    ) -> Result<(), Failure> {
        let item = self.item_of(run, index);
        let definition = self.definition_of(run).ok_or(Reason::HasNoInput)?;
        match (&item.target, run.task_name().and_then(|name| definition.task(name))) {
            (Target::Task { number, .. }, Some(declared)) => {
                let given = read_object(Some(input), self.meter)?;
                let input = definition.accept_input(declared, &given, self.meter)?;
                let task = self.tasks().indexed_task(*number);
                if task.effect == OutcomeKind::Completed && !rerun {
                    return Err(Reason::NeedsRerun.into());
                }
                self.tasks_mut().replace_input(&task, &input);
            }
            (Target::Child { id }, _) if self.own_child(run, &item, id).is_some() => {
                return Err(Reason::HasNoInput.into());
            }
            _ => self.save_item(run, Item { input: Some(input.to_owned()), ..item }),
        }
        Ok(())
    }

    /// Returns the input of an item that has not ended, unless it cannot be computed.
    pub(crate) fn input_of(&mut self, key: ItemKey) -> Option<String> {
        let (mut run, item) = self.open_item(key)?;
        if let Target::Task { number, .. } = item.target {
            return self.tasks().input_text(&self.tasks().indexed_task(number));
        }
        self.definition_of(&run)?;
        item.input.clone().or_else(|| {
            self.with_capture(&mut run, |apply, _, template| {
                apply.with_variables(&item, template, |template| template.eval_input()).ok()
            })
        })
    }

    /// Checks an operator's output against the version that will read it, which is the parent's.
    fn accept_resolution(&self, run: &Run, output: &Output) -> Result<String, Failure> {
        let output = self.output_text(run, output)?;
        if matches!(run.phase, Phase::Cancelling | Phase::Undoing) {
            return self.accept_output(run, &output);
        }
        let parent = self.known_parent(run.parent());
        self.check_output(parent.definition.invocation(parent.handlers_of(run)), &output)
    }

    fn resolve_item(
        &mut self,
        run: &mut Run,
        mut item: Item,
        output: &Output,
    ) -> Result<(), Failure> {
        let outcome = Outcome::completed(self.accept_resolution(run, output)?);
        if let Target::Task { number, .. } = item.target {
            let ending = Ending::Completed(output);
            let task = self.tasks().indexed_task(number).after(ending);
            item = self.with_arguments(run, item, &task);
            self.remove_ended_task(run, &task, ending, self.tasks().recent_attempts(&task));
        }
        self.end_item(run, item, outcome);
        Ok(())
    }

    fn retry_task(
        &mut self,
        run: &mut Run,
        item: Item,
        number: u64,
        rerun: bool,
    ) -> Result<(), Failure> {
        let task = self.tasks().indexed_task(number);
        if task.effect == OutcomeKind::Completed && !rerun {
            let output = self.tasks().kept_output(&task).ok_or(Reason::NeedsRerun)?;
            return self.resolve_item(run, item, &Output::Json(output));
        }
        if !task.has_input() {
            return Err(Reason::NeedsInput.into());
        }
        self.tasks_mut().retry(&task);
        self.resume_item(run, item);
        Ok(())
    }

    /// Reads the child of an item, unless it has been deleted.
    fn own_child<'a>(&self, run: &Run, item: &Item, id: &'a str) -> Option<Instance<'a>> {
        let RunWork::Children { machine, .. } = &run.work else {
            broken_invariant("a task is a child")
        };
        let child = self.db.load(self.db.catalog.get(machine)?, id, self.meter)?;
        (child.parent()?.item == run.item_key(item.index)).then_some(child)
    }

    fn retry_child(
        &mut self,
        run: &mut Run,
        item: Item,
        id: &str,
        recreate: Option<CreateChild>,
    ) -> Result<(), Failure> {
        match (self.own_child(run, &item, id), recreate) {
            (Some(mut child), _) if child.is_final() => {
                let outcome = self.final_outcome(&child, self.entry.actor.as_deref());
                if child.record.runs.stopping == 0 {
                    self.settle_item(run, item, outcome);
                } else {
                    // A report waits for the items that the child has cancelled.
                    self.report_to_parent(&mut child, LinkStatus::Reported, Some(outcome));
                    self.save_without_revision(&mut child);
                    self.resume_item(run, item);
                }
            }
            (Some(mut child), _) => {
                child
                    .record
                    .relations_mut()
                    .parent
                    .iter_mut()
                    .for_each(|link| link.status = LinkStatus::Awaited);
                self.save_without_revision(&mut child);
                self.resume_item(run, item);
            }
            (None, Some(create)) => self.recreate_child(run, item, create)?,
            (None, None) => {
                let output = item.reported.clone().ok_or(Reason::NeedsRerun)?;
                self.resolve_item(run, item, &Output::Json(output))?;
            }
        }
        Ok(())
    }

    fn recreate_child(
        &mut self,
        run: &mut Run,
        item: Item,
        create: CreateChild,
    ) -> Result<(), Failure> {
        self.admit_item(run)?;
        self.with_capture(run, |apply, run, template| {
            apply.start_child(run, item, template, create)
        })
    }

    /// Prepares a run whose `forEach` or whose transition has failed for another try. If this succeeds,
    /// the caller must advance the run.
    pub(crate) fn remedy_run(&mut self, run: &mut Run, remedy: &Remedy) -> Result<(), Failure> {
        match remedy {
            Remedy::Retry { .. } => {}
            Remedy::RetryWith { .. } => return Err(Reason::HasNoInput.into()),
            Remedy::Resolve(output) if run.completed == 1 && run.only_item.is_some() => {
                let outcome = Outcome::completed(self.accept_resolution(run, output)?);
                let item = self.item_of(run, 0);
                self.save_item(run, Item { status: ItemStatus::Ended(outcome), ..item });
            }
            Remedy::Resolve(_) => return Err(Reason::NeedsNoOutput.into()),
            Remedy::Discard if run.total.is_none() && run.is_abandoning() => run.total = Some(0),
            Remedy::Discard => return Err(Reason::CannotDiscard.into()),
        }
        Ok(())
    }
}
