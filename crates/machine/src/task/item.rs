//! The tasks that are items of a fan-out.
//!
//! They are scheduled, leased and retried like any other. But they do not move their instance:
//! each reports its outcome through the outbox, as a child does.

use std::sync::Arc;

use quorate_definition::Definition;
use quorate_definition::expr::Scope;
use quorate_definition::fan_out::FanOut;
use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;
use serde::{Deserialize, Serialize};

use super::command::Output;
use super::keys::Part;
use super::record::{Effect, Phase, Task};
use super::transition::done_event;
use super::{TaskReader, TaskWriter};
use crate::error::{Failure, ItemError, Reason};
use crate::events::Address;
use crate::outbox::{ItemKey, Message, Outcome};
use crate::storage::broken_invariant;
use crate::storage::key::text_of;

/// Ties a task to its fan-out.
#[derive(Copy, Clone, Debug, Serialize, Deserialize)]
pub(super) struct ItemLink {
    pub(super) key: ItemKey,
    /// The version of the definition that declares the output.
    version: u64,
    /// Whether a failure ends the item. Otherwise the task waits for an operator.
    pub(super) reports_failure: bool,
}

/// A task that a fan-out wants to create.
pub(crate) struct NewItem<'a> {
    pub(crate) key: ItemKey,
    pub(crate) parent: &'a Address,
    pub(crate) definition: &'a Definition,
    pub(crate) fan_out: &'a FanOut,
}

impl TaskReader<'_> {
    /// Checks the output of an item, and returns its declared fields as JSON.
    pub(super) fn item_output(
        &self,
        task: &Task,
        link: ItemLink,
        output: &Output,
        meter: &Meter,
    ) -> Result<String, Reason> {
        let queue = self.tasks.queue(task.queue);
        // The parent and its machine can be deleted before the fan-out has cancelled its tasks.
        let machine = self.db.catalog.get(&queue.machine).filter(|_| !queue.is_dropped);
        let Some(machine) = machine else { return Ok("{}".to_owned()) };
        let declared = machine.definition(link.version).task(&queue.name);
        let declared = declared.unwrap_or_else(|| broken_invariant("a task is not declared"));
        Ok(done_event(declared, output, meter)?.values[0].to_string())
    }

    /// The outcome of an item that has been cancelled.
    pub(super) fn cancelled_outcome(
        &self,
        task: &Task,
        link: ItemLink,
        output: Option<&str>,
        failure: Option<Failure>,
        meter: &Meter,
    ) -> Outcome {
        match task.effect {
            Effect::NotStarted => Err(ItemError::NotStarted),
            Effect::Unknown => Err(ItemError::Unknown),
            Effect::Failed => {
                let failure = failure.or_else(|| self.last_failure(task, meter));
                Err(failure.map_or(ItemError::Unknown, ItemError::Task))
            }
            // The work was done, which a compensation must learn even if the output is not valid.
            Effect::Completed => {
                let output = output.map_or(Output::None, |text| Output::Json(text.into()));
                Ok(self.item_output(task, link, &output, meter).unwrap_or_else(|_| "{}".into()))
            }
        }
    }
}

impl TaskWriter<'_> {
    /// Creates a task, and returns its number. `scope` has the variables of the item.
    pub(crate) fn create_item(
        &mut self,
        entry: &Context,
        new: &NewItem<'_>,
        scope: &Scope<'_>,
    ) -> Result<u64, Failure> {
        let NewItem { key, parent, definition, fan_out } = *new;
        let declared = fan_out.work.task().expect("the items are tasks");
        let task_key = declared.eval_key(scope)?;
        let priority = declared.eval_priority(scope)?;
        let input = fan_out.eval_input(definition.context(), scope)?;
        let reports_failure = !fan_out.fail_fast || !fan_out.on_error.is_empty();

        let mut task =
            self.new_task(entry, parent, &declared.name, definition.shared_state(fan_out.state), 0);
        task.key = task_key.into();
        task.priority = priority;
        task.item = Some(ItemLink { key, version: definition.version(), reports_failure });
        self.write_part(&mut task, Part::Input, input.as_bytes(), scope.meter);
        self.write_task(None, Some(&task), scope.meter);
        Ok(task.number)
    }

    /// Cancels the task with this number, unless it has ended. If a worker holds it, it reports its
    /// outcome when that attempt ends, unless `parent` has been purged.
    pub(crate) fn cancel_item(&mut self, parent: &Address, number: u64, meter: &Meter) {
        let Some(task) = self.read().read_task(number, meter) else { return };
        let link = task.item.unwrap_or_else(|| broken_invariant("a task is not an item"));
        if self.db.events.was_purged(&self.db.storage, parent) {
            return self.end_item(&task, link, Err(ItemError::Unknown), meter);
        }
        if let Some(grant) = task.grant() {
            let cancelling = Task { phase: Phase::Cancelling(grant.clone()), ..task.clone() };
            return self.write_task(Some(&task), Some(&cancelling), meter);
        }
        let output = self.read().read_part(&task, Part::Output, meter);
        let output = output.as_deref().map(text_of);
        let outcome = self.read().cancelled_outcome(&task, link, output, None, meter);
        self.end_item(&task, link, outcome, meter);
    }

    /// Ends an item with an output that [`TaskReader::item_output`] has accepted.
    pub(super) fn complete_item(
        &mut self,
        task: &Task,
        link: ItemLink,
        output: String,
        meter: &Meter,
    ) {
        self.tasks.queue_mut(task.queue).statistics.completed += 1;
        self.end_item(task, link, Ok(output), meter);
    }

    /// Removes a task, and sends its outcome to its fan-out.
    pub(super) fn end_item(
        &mut self,
        task: &Task,
        link: ItemLink,
        outcome: Outcome,
        meter: &Meter,
    ) {
        let machine = Arc::clone(&self.tasks.queue(task.queue).machine);
        self.write_task(Some(task), None, meter);
        self.db.send(&machine, &Message::Ended { item: link.key, outcome }, meter);
    }
}
