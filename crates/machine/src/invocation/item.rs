//! The tasks that are items of a fan-out.
//!
//! They are scheduled, leased and retried like any other. But they do not move their instance:
//! each reports its outcome through the outbox, as a child does.

use std::sync::Arc;

use quorate_definition::Definition;
use quorate_definition::expr::Scope;
use quorate_definition::fan_out::FanOut;

use super::decide::done_event;
use crate::error::{Failure, ItemError, Reason};
use crate::events::Address;
use crate::instance::Apply;
use crate::outbox::{ItemKey, Message, Outcome};
use crate::storage::broken_invariant;
use crate::task::{Arguments, Effect, ItemLink, NewTask, Output, Task};

/// A task that a fan-out wants to create.
pub(crate) struct NewItem<'a> {
    pub(crate) key: ItemKey,
    pub(crate) parent: &'a Address,
    pub(crate) definition: &'a Definition,
    pub(crate) fan_out: &'a FanOut,
}

impl Apply<'_> {
    /// Checks the output of an item, and returns its declared fields as JSON.
    pub(crate) fn item_output(
        &self,
        task: &Task,
        link: ItemLink,
        output: &Output,
    ) -> Result<String, Reason> {
        let tasks = &self.db.tasks;
        // The parent and its machine can be deleted before the fan-out has cancelled its tasks.
        let machine =
            self.db.catalog.get(tasks.machine_of(task)).filter(|_| !tasks.has_lost_machine(task));
        let Some(machine) = machine else { return Ok("{}".to_owned()) };
        let declared = machine.definition(link.version).task(tasks.name_of(task));
        let declared = declared.unwrap_or_else(|| broken_invariant("a task is not declared"));
        Ok(done_event(declared, output, self.meter)?.values[0].to_string())
    }

    /// The outcome of an item that has been cancelled.
    pub(crate) fn cancelled_outcome(
        &self,
        task: &Task,
        link: ItemLink,
        output: Option<&str>,
        failure: Option<Failure>,
    ) -> Outcome {
        match task.effect {
            Effect::NotStarted => Err(ItemError::NotStarted),
            Effect::Unknown => Err(ItemError::Unknown),
            Effect::Failed => {
                let failure = failure.or_else(|| self.tasks().last_failure(task));
                Err(failure.map_or(ItemError::Unknown, ItemError::Task))
            }
            // The work was done, which a compensation must learn even if the output is not valid.
            Effect::Completed => {
                let output = output.map_or(Output::None, |text| Output::Json(text.into()));
                Ok(self.item_output(task, link, &output).unwrap_or_else(|_| "{}".into()))
            }
        }
    }

    /// Creates a task, and returns its number. `scope` has the variables of the item.
    pub(crate) fn create_item(
        &mut self,
        new: &NewItem<'_>,
        scope: &Scope<'_>,
    ) -> Result<u64, Failure> {
        let NewItem { key, parent, definition, fan_out } = *new;
        let declared = fan_out.work.task().expect("the items are tasks");
        let arguments = Arguments::evaluate(declared, scope, || {
            fan_out.eval_input(definition.context(), scope)
        });
        arguments.check()?;
        let reports_failure = !fan_out.fail_fast || !fan_out.on_error.is_empty();

        let new = NewTask {
            epoch: self.entry.epoch,
            instance: parent,
            name: &declared.name,
            state: definition.shared_state(fan_out.state),
            delay_ms: 0,
            item: Some(ItemLink { key, version: definition.version(), reports_failure }),
        };
        Ok(self.tasks_mut().create(new, arguments))
    }

    /// Cancels the task with this number, unless it has ended. If a worker holds it, it reports its
    /// outcome when that attempt ends, unless `parent` has been purged.
    pub(crate) fn cancel_item(&mut self, parent: &Address, number: u64) {
        let Some(task) = self.tasks().read_task(number) else { return };
        let link = task.item.unwrap_or_else(|| broken_invariant("a task is not an item"));
        if self.db.events.was_purged(&self.db.storage, parent) {
            return self.end_item(&task, link, Err(ItemError::Unknown));
        }
        if self.tasks_mut().cancel_attempt(&task) {
            return;
        }
        let output = self.tasks().kept_output(&task);
        let output = output.as_deref();
        let outcome = self.cancelled_outcome(&task, link, output, None);
        self.end_item(&task, link, outcome);
    }

    /// Ends an item with an output that [`Apply::item_output`] has accepted.
    pub(crate) fn complete_item(&mut self, task: &Task, link: ItemLink, output: String) {
        self.tasks_mut().count_completed(task);
        self.end_item(task, link, Ok(output));
    }

    /// Removes a task, and sends its outcome to its fan-out.
    pub(crate) fn end_item(&mut self, task: &Task, link: ItemLink, outcome: Outcome) {
        let machine = Arc::clone(self.db.tasks.machine_of(task));
        self.tasks_mut().remove(task);
        self.send(&machine, &Message::Ended { item: link.key, outcome });
    }
}
