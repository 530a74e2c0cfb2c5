//! What follows when an item ends, fails or is cancelled. Tasks and children have the same rules.

use quorate_api::task::error_code;
use quorate_machine::task::Output;

use super::{Ending, ItemId};
use crate::definitions::data::{Effect, parse_payload};
use crate::model::Model;
use crate::model::blocked::Work;
use crate::model::coverage::{
    FAILED_AGAIN, FAILURE_WAS_OUTCOME, ITEM_NEVER_STARTED, OUTPUT_INVALID, UNDO_INCIDENT,
};
use crate::model::observe::{Cause, Subject};

impl Model {
    /// Returns the one field that all generated outputs declare, or `None` if `output` is invalid.
    /// An undo task may return anything.
    pub(in crate::model) fn accept_output(&self, id: ItemId, output: &Output) -> Option<u64> {
        if self.runs[&id.run].undo.is_some() {
            return Some(0);
        }
        let Output::Json(text) = output else { return None };
        parse_payload(text)
    }

    /// Returns false if the item becomes an incident instead of ending.
    pub(in crate::model) fn settle_item(&mut self, id: ItemId, ending: Ending) -> bool {
        let Ending { effect, result } = ending;
        let run = &self.runs[&id.run];
        let Some(code) = result.as_ref().err().filter(|_| !run.is_cancelled) else {
            self.end_item(id, effect, result.ok());
            return true;
        };
        if run.undo.is_some() {
            self.count(UNDO_INCIDENT, true);
            self.raise_on_item(id, effect, code);
        } else if code == error_code::INPUT_INVALID || code == error_code::OUTPUT_INVALID {
            self.item_mut(id).has_kept_output = code == error_code::OUTPUT_INVALID;
            self.count(OUTPUT_INVALID, effect == Effect::Completed);
            self.raise_on_item(id, effect, code);
        } else if run.current.invoke().fail_fast {
            match self.match_on_error(id.run, code) {
                Ok(()) => {
                    self.end_item(id, effect, None);
                    self.run_mut(id.run).error = Some(code.clone());
                    self.cancel_run(id.run);
                }
                Err(code) => self.raise_on_item(id, effect, code),
            }
        } else {
            self.count(FAILURE_WAS_OUTCOME, true);
            self.end_item(id, effect, None);
        }
        self.open_item(id).is_none()
    }

    pub(in crate::model) fn end_item(&mut self, id: ItemId, effect: Effect, output: Option<u64>) {
        let item = self.item_mut(id);
        item.effect = effect;
        item.output = output;
        item.has_ended = true;
        if let Some(task) = item.task {
            if effect == Effect::NotStarted && self.tasks.has_had_lease(task.number) {
                self.item_mut(id).effect = Effect::Unknown;
            }
            self.tasks.remove(task.number);
        }
        self.progress += 1;
        self.unblock_item(id);
    }

    pub(super) fn raise_on_item(&mut self, id: ItemId, effect: Effect, code: &str) {
        self.count(FAILED_AGAIN, self.incident_ids.contains_key(&Work::Item(id)));
        self.item_mut(id).effect = effect;
        if let Some(task) = self.item_mut(id).task {
            self.tasks.mark_failed(task.number, code);
        }
        self.unblock_item(id);
        self.item_mut(id).has_failed = true;
        let run = &self.runs[&id.run];
        let item = &run.items[id.index as usize];
        let target =
            item.task.map(|task| task.to_string()).or(item.child.map(|key| key.to_string()));
        let subject = Subject { target, ..run.item_subject() };
        self.block(Work::Item(id), run.parent, subject, Cause::incident(code));
    }

    pub(super) fn unblock_item(&mut self, id: ItemId) {
        self.item_mut(id).has_failed = false;
        self.blocked.remove(&Work::Item(id));
    }

    /// The first task is cancelled immediately, and the other items when the registry gets to them.
    pub(super) fn cancel_run(&mut self, number: u64) {
        let had_unstarted_items = self.has_unstarted_items(number);
        self.run_mut(number).is_cancelled = true;
        self.count(ITEM_NEVER_STARTED, had_unstarted_items && !self.has_unstarted_items(number));
        self.blocked.remove(&Work::Run(number));
        let first = ItemId { run: number, index: 0 };
        if self.open_item(first).is_some_and(|item| item.task.is_some()) {
            self.cancel_item(first);
        }
    }

    pub(in crate::model) fn cancel_item(&mut self, id: ItemId) {
        let Some(item) = self.open_item(id).cloned() else { return };
        self.item_mut(id).is_cancelled = true;
        if let Some(task) = item.task {
            self.cancel_task(task.number);
        } else if item.has_failed {
            self.end_item(id, item.effect, None);
        } else {
            self.item_mut(id).must_ask_child = true;
        }
    }
}
