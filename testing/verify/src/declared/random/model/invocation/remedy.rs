//! What an operator can do about an item or a run that is an incident.

use quorate_api::task::error_code;
use quorate_machine::Remedy;

use super::ItemId;
use crate::declared::random::data::Effect;
use crate::declared::random::model::Model;
use crate::declared::random::model::blocked::Work;

impl Model {
    pub(in crate::declared::random::model) fn remedy_item(&mut self, id: ItemId, remedy: &Remedy) {
        let item = self.item_mut(id).clone();
        let run = &self.runs[&id.run];
        let is_wanted = !run.is_cancelled
            || (run.is_abandoning() && item.child.is_none() && !self.is_purged(run.parent));
        match (remedy, item.task) {
            _ if !is_wanted => self.cancel_item(id),
            (Remedy::Discard, _) if run.undo.is_some() => {}
            // Without this item, the parent would wait for ever.
            (Remedy::Discard, _) if run.current.invoke().fail_fast && !run.is_cancelled => {}
            (Remedy::Discard, _) => self.cancel_item(id),
            (Remedy::Resolve(output), _) => {
                if let Some(value) = self.accept_output(id, output) {
                    self.end_item(id, Effect::Completed, Some(value));
                }
            }
            // All versions declare the same output, so the one that was kept still does not fit.
            (Remedy::Retry { rerun: false }, Some(_)) if item.effect == Effect::Completed => {
                if item.has_kept_output {
                    self.raise_on_item(id, item.effect, error_code::OUTPUT_INVALID);
                }
            }
            (Remedy::Retry { .. }, Some(task)) => {
                if run.undo.is_none() && self.input(id).is_none() {
                    return self.raise_on_item(id, item.effect, error_code::INPUT_INVALID);
                }
                self.retry_task(task.number);
                self.item_mut(id).has_kept_output = false;
                self.unblock_item(id);
            }
            (Remedy::Retry { rerun }, None) => self.retry_child(id, *rerun),
            (Remedy::RetryWith { .. }, _) => unreachable!("only the swarm draws it"),
        }
        self.conclude(id.run);
    }

    /// Goes on with a retry that has waited, or else with a cancellation.
    pub(in crate::declared::random::model) fn continue_item(&mut self, id: ItemId) {
        if self.is_waiting(&Work::Item(id)) && self.item_mut(id).has_failed {
            self.remedy_item(id, &Remedy::Retry { rerun: true });
        } else {
            self.cancel_child(id);
        }
    }

    pub(in crate::declared::random::model) fn remedy_run(&mut self, number: u64, remedy: &Remedy) {
        match remedy {
            Remedy::Retry { .. } => {}
            Remedy::Resolve(output) => {
                let value = self.accept_output(ItemId { run: number, index: 0 }, output);
                let run = self.run_mut(number);
                match &mut run.items[..] {
                    [item] if item.output.is_some() && value.is_some() && run.total == Some(1) => {
                        item.output = value
                    }
                    _ => return,
                }
            }
            Remedy::Discard
                if self.runs[&number].total.is_none() && self.runs[&number].is_closed =>
            {
                self.run_mut(number).total = Some(0)
            }
            Remedy::Discard | Remedy::RetryWith { .. } => return,
        }
        self.advance_run(number, true);
    }

    /// Gives up the incident of a purged instance.
    pub(in crate::declared::random::model) fn erase_incident(
        &mut self,
        run: u64,
        index: Option<u32>,
    ) {
        let item = index.map(|index| ItemId { run, index });
        let work = item.map_or(Work::Run(run), Work::Item);
        if !self.blocked.get(&work).is_some_and(|it| self.is_purged(it.owner)) {
            return self.require(false, "only a purge erases an incident", work);
        }
        match item {
            Some(item) => self.remedy_item(item, &Remedy::Discard),
            None => self.remedy_run(run, &Remedy::Discard),
        }
    }
}
