//! The one set of rules for an item that ends, whether it is a task or a child.

use quorate_definition::invocation::Invocation;
use quorate_definition::invocation::OutcomeKind;

use super::record::{Item, ItemStatus, Phase, Run, RunWork, Target};
use crate::error::{Failure, Reason};
use crate::instance::Apply;
use crate::job::{Job, Outcome};
use crate::task::Output;

impl Apply<'_> {
    /// Takes the outcome of an item. Returns the failure if the item becomes an incident instead of
    /// ending. The caller must then save the run.
    pub(super) fn settle_item(
        &mut self,
        run: &mut Run,
        item: Item,
        mut outcome: Outcome,
    ) -> Option<Failure> {
        outcome.result = outcome.result.and_then(|output| self.accept_output(run, &output));
        let failure = match (&outcome.result, run.phase) {
            (Err(failure), Phase::Undoing) => failure.clone(),
            (Err(failure), Phase::Running) if run.fail_fast || !failure.is_failure_of_work() => {
                let address = run.parent().clone();
                let parent = self.known_parent(&address);
                match self.match_on_error(&parent, parent.handlers_of(run), failure) {
                    Ok(()) => {
                        run.error = Some(failure.clone());
                        self.end_item(run, item, outcome);
                        self.stop_run(run, Phase::Failed);
                        return None;
                    }
                    Err(failure) => failure,
                }
            }
            _ => {
                self.end_item(run, item, outcome);
                return None;
            }
        };
        self.raise_on_item(run, item, outcome.kind, failure.clone());
        Some(failure)
    }

    /// Checks an output against its declaration, and returns the declared fields.
    pub(super) fn accept_output(&self, run: &Run, output: &str) -> Result<String, Failure> {
        if matches!(run.work, RunWork::Undo { .. }) {
            return Ok("{}".to_owned());
        }
        self.check_output(self.declaration_of(run).ok_or(Failure::Cancelled)?, output)
    }

    pub(super) fn check_output(
        &self,
        declared: &Invocation,
        output: &str,
    ) -> Result<String, Failure> {
        declared.accept_output(output, self.meter).map_err(|error| {
            Failure::Output(Reason::invalid_output(declared.done_name(), error).into())
        })
    }

    pub(crate) fn declares_output(&self, run: &Run) -> bool {
        !matches!(run.work, RunWork::Undo { .. })
            && self.declaration_of(run).is_some_and(|it| !it.output().is_empty())
    }

    /// Returns what a worker or an operator has reported, as JSON.
    pub(super) fn output_text(&self, run: &Run, output: &Output) -> Result<String, Failure> {
        // Undeclared output is ignored, whatever its size.
        if let Output::TooLarge(bytes) = *output
            && self.declares_output(run)
        {
            return Err(Failure::Output(Reason::OutputTooLarge { bytes }.into()));
        }
        Ok(output.text().unwrap_or("{}").to_owned())
    }

    pub(super) fn end_item(&mut self, run: &mut Run, mut item: Item, outcome: Outcome) {
        item.reported = None;
        run.ended += 1;
        run.begun += u32::from(outcome.kind != OutcomeKind::NotStarted);
        run.completed +=
            u32::from(outcome.kind == OutcomeKind::Completed && outcome.result.is_ok());
        self.blocked_mut().lift(&run.parent().machine, item.hold.take());
        self.set_status(run, item, ItemStatus::Ended(outcome));
    }

    pub(super) fn raise_on_item(
        &mut self,
        run: &mut Run,
        mut item: Item,
        kind: OutcomeKind,
        failure: Failure,
    ) {
        let job = Job::RepairItem(run.item_key(item.index));
        self.blocked_mut().lift(&run.parent().machine, item.hold.take_if(|hold| hold.is_waiting()));
        item.hold = Some(self.blocked_mut().set_aside(
            run.subject(Some(&item)),
            job,
            failure.clone(),
            item.hold.or(item.retried),
        ));
        run.incidents += 1;
        self.set_status(run, item, ItemStatus::Incident(Outcome::without_output(kind, failure)));
    }

    /// Notes that an item is running, which ends its incident if it has one.
    pub(super) fn resume_item(&mut self, run: &mut Run, mut item: Item) {
        item.retried = item.hold.filter(|hold| hold.is_incident()).or(item.retried);
        self.blocked_mut().lift(&run.parent().machine, item.hold.take());
        self.set_status(run, item, ItemStatus::Running);
    }

    fn set_status(&mut self, run: &mut Run, item: Item, status: ItemStatus) {
        run.incidents -= u32::from(matches!(item.status, ItemStatus::Incident(_)));
        self.save_item(run, Item { status, ..item });
        // Above the quota, the next item has waited for this one.
        let hold = run.hold.take_if(|hold| hold.is_waiting());
        self.blocked_mut().lift(&run.parent().machine, hold);
    }

    /// Starts no further items, and begins to cancel those that have started.
    pub(super) fn stop_run(&mut self, run: &mut Run, phase: Phase) {
        run.enter(phase);
        let hold = run.hold.take();
        self.blocked_mut().lift(&run.parent().machine, hold);
        // The first task is cancelled at once, just as it was started. Children are left to the job, so
        // that the messages of the same transition reach them first.
        if run.cancelled == 0 && run.can_cancel() && run.task_name().is_some() {
            self.cancel_next_item(run);
        }
    }

    pub(super) fn cancel_next_item(&mut self, run: &mut Run) {
        let item = self.item_of(run, run.cancelled);
        run.cancelled += 1;
        // A child that is to be abandoned must be created first, so its incident stays.
        if !(run.is_abandoning() && matches!(item.target, Target::None)) {
            self.cancel_item(run, item);
        }
    }

    /// Cancelling only asks. A child gets an event, and runs on to a final state of its own, so that it
    /// can undo its work. A task that a worker holds ends with that attempt.
    pub(super) fn cancel_item(&mut self, run: &mut Run, item: Item) {
        match (&item.status, &item.target) {
            (ItemStatus::Ended(_), _) => {}
            (_, Target::Task { number, .. }) => {
                let task = self.tasks().indexed_task(*number);
                self.cancel_task(run, item, &task);
            }
            (ItemStatus::Incident(outcome), _) => {
                let outcome = outcome.clone();
                self.end_item(run, item, outcome);
            }
            (ItemStatus::Running, _) => self
                .jobs_mut()
                .push(&run.parent().machine, &Job::CancelChild(run.item_key(item.index))),
        }
    }
}
