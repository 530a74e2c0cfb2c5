//! What an operator can do about an item or a run that is an incident.

use quorate_api::stream::AttemptEnd;
use quorate_api::task::error_code;
use quorate_machine::RepairAction;

use super::ItemId;
use crate::definitions::data::Effect;
use crate::model::Model;
use crate::model::blocked::Work;

impl Model {
    pub(in crate::model) fn remedy_item(&mut self, id: ItemId, remedy: &RepairAction) {
        let item = self.item_mut(id).clone();
        let run = &self.runs[&id.run];
        let is_wanted = !run.is_cancelled
            || (run.is_abandoning() && item.child.is_none() && !self.is_purged(run.parent));
        match (remedy, item.task) {
            _ if !is_wanted => self.cancel_item(id),
            (RepairAction::Discard, _) if run.undo.is_some() => {}
            (RepairAction::Discard, _) if run.is_spawned() => {
                self.cancel_item(id);
                self.close_run(id.run);
            }
            // Without this item, the parent would wait for ever.
            (RepairAction::Discard, _) if run.current.invoke().fail_fast && !run.is_cancelled => {}
            (RepairAction::Discard, _) => self.cancel_item(id),
            (RepairAction::Resolve(output), task) => {
                let owner = run.parent;
                if let Some(value) = self.accept_output(id, output) {
                    if let Some(task) = task {
                        self.end_attempt(owner, task.number, AttemptEnd::Completed);
                    }
                    self.end_item(id, Effect::Completed, Some(value));
                }
            }
            // All versions declare the same output, so the one that was kept is still incompatible.
            (RepairAction::Retry { rerun: false }, Some(_)) if item.effect == Effect::Completed => {
                if item.has_kept_output {
                    self.raise_on_item(id, item.effect, error_code::OUTPUT_INVALID);
                }
            }
            (RepairAction::Retry { .. }, Some(task)) => {
                if run.undo.is_none() && self.input(id).is_none() {
                    return;
                }
                self.retry_task(task.number);
                self.item_mut(id).has_kept_output = false;
                self.unblock_item(id);
            }
            (RepairAction::Retry { rerun }, None) => self.retry_child(id, *rerun),
            (RepairAction::RetryWith { .. }, _) => unreachable!("clients do not send it"),
        }
        self.conclude(id.run);
    }

    pub(in crate::model) fn remedy_run(&mut self, number: u64, remedy: &RepairAction) {
        match remedy {
            RepairAction::Retry { .. } => {}
            RepairAction::Resolve(output) => {
                let value = self.accept_output(ItemId { run: number, index: 0 }, output);
                let run = self.run_mut(number);
                match &mut run.items[..] {
                    [item] if item.output.is_some() && value.is_some() && run.total == Some(1) => {
                        item.output = value
                    }
                    _ => return,
                }
            }
            RepairAction::Discard
                if self.runs[&number].total.is_none() && self.runs[&number].is_closed =>
            {
                self.run_mut(number).total = Some(0)
            }
            RepairAction::Discard if self.runs[&number].is_spawned() => self.close_run(number),
            RepairAction::Discard | RepairAction::RetryWith { .. } => return,
        }
        self.advance_run(number, true);
    }

    /// Gives up the incident of a purged instance.
    pub(in crate::model) fn erase_incident(&mut self, run: u64, index: Option<u32>) {
        let item = index.map(|index| ItemId { run, index });
        let work = item.map_or(Work::Run(run), Work::Item);
        if !self.blocked.get(&work).is_some_and(|it| self.is_purged(it.owner)) {
            return self.require(false, "only a purge erases an incident", work);
        }
        match item {
            Some(item) => self.remedy_item(item, &RepairAction::Discard),
            None => self.remedy_run(run, &RepairAction::Discard),
        }
    }
}
