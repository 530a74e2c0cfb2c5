//! Which items a run has, and when they may start.

use quorate_api::task::error_code;
use quorate_machine::RunChoice;

use super::{Item, ItemId};
use crate::definitions::chart::Invoked;
use crate::definitions::data::{Effect, MAX_TRIES};
use crate::model::Model;
use crate::model::blocked::Work;
use crate::model::coverage::INPUT_INVALID;
use crate::model::observe::{Cause, Step};
use crate::model::scheduler::ONLY_ACCEPTED_WORK;

impl Model {
    /// Follows one job of a run, or the repair of its incident.
    pub(in crate::model) fn advance_run(&mut self, number: u64, is_repair: bool) {
        if self.runs.get(&number).is_none_or(|run| run.has_ended) {
            return;
        }
        let mut result = Ok(());
        let mut has_tried = false;
        while let Some(&Step::Run(other, choice)) = self.steps.front()
            && other == number
            && result.is_ok()
        {
            if !matches!(
                choice,
                RunChoice::CancelItem(_)
                    | RunChoice::CountItems
                    | RunChoice::StartItem
                    | RunChoice::SkipItems
            ) {
                break;
            }
            self.steps.pop_front();
            has_tried |= choice == RunChoice::CountItems;
            result = self.follow_run(number, choice);
        }
        if let Err(cause) = result {
            return self.block_run(number, cause);
        }
        let run = &self.runs[&number];
        if run.owes_transition() && is_repair {
            self.finish_run(number);
        } else if run.owes_transition() || run.is_complete() {
            self.conclude(number);
        } else if has_tried || !self.may_start_item(number) {
            self.blocked.remove(&Work::Run(number));
        }
    }

    fn follow_run(&mut self, number: u64, choice: RunChoice) -> Result<(), Cause> {
        let run = &self.runs[&number];
        match choice {
            RunChoice::CancelItem(index) if run.is_cancelled => {
                let id = ItemId { run: number, index };
                if run.is_abandoning()
                    && self.open_item(id).is_some_and(|item| item.child.is_none())
                {
                    // A child must be created before it can be abandoned, so its incident stays.
                    self.item_mut(id).is_cancelled = true;
                } else {
                    self.cancel_item(id);
                }
            }
            RunChoice::CountItems => self.run_mut(number).total = Some(self.count_items(number)?),
            RunChoice::SkipItems => {
                let is_needed = run.has_unstarted_items() && !self.is_purged(run.parent);
                let started = run.items.len();
                self.require(!is_needed, "a run starts all items that are wanted", number);
                self.run_mut(number).total = Some(started);
            }
            RunChoice::StartItem if run.total.is_some() && self.may_start_item(number) => {
                self.start_item(number)
            }
            RunChoice::StartItem => {
                self.require(false, "a run starts each item once, within `maxConcurrency`", number)
            }
            RunChoice::Open
            | RunChoice::Advance
            | RunChoice::CancelItem(_)
            | RunChoice::CancelChild(_)
            | RunChoice::CancelSpawned
            | RunChoice::RetryItem(_)
            | RunChoice::TakeReport(_)
            | RunChoice::Erase(_) => self.require(false, ONLY_ACCEPTED_WORK, choice),
        }
        Ok(())
    }

    /// An incident keeps its slot.
    fn has_place(&self, number: u64) -> bool {
        let run = &self.runs[&number];
        let running = self.open_items(number);
        let has_room = run.origin.invoke().max_concurrency.is_none_or(|max| running.count() < max);
        has_room || run.is_cancelled || run.undo.is_some()
    }

    pub(super) fn may_start_item(&self, number: u64) -> bool {
        self.has_unstarted_items(number) && self.has_place(number)
    }

    /// Evaluates `forEach`, which no migration changes.
    pub(super) fn count_items(&self, number: u64) -> Result<usize, Cause> {
        let run = &self.runs[&number];
        let Some(field) = run.origin.invoke().for_each else { return Ok(1) };
        let value = run.context[field].ok_or(Cause::incident(error_code::INPUT_INVALID))?;
        Ok((value % (MAX_TRIES + 1)) as usize)
    }

    /// The first task starts with its run.
    pub(super) fn start_first_task(&mut self, number: u64) {
        if let Invoked::Task(_) = self.runs[&number].origin.invoke().work
            && let Ok(total) = self.count_items(number)
        {
            self.run_mut(number).total = Some(total);
            if total > 0 {
                self.start_item(number);
            }
        }
    }

    fn start_item(&mut self, number: u64) {
        let run = self.runs[&number].clone();
        let id =
            ItemId { run: number, index: u32::try_from(run.items.len()).expect("there are few") };
        self.run_mut(number).items.push(Item::default());
        if let Some(undo) = &run.undo {
            let arguments = undo.entries[id.index as usize].clone();
            self.item_mut(id).task =
                Some(self.create_task(id, run.parent, run.name, &undo.state, arguments));
        } else if let Invoked::Task(name) = run.origin.invoke().work {
            let arguments = self.arguments(id);
            let is_valid = arguments.input.is_some();
            self.item_mut(id).task =
                Some(self.create_task(id, run.parent, name, &run.current.state, arguments));
            if !is_valid {
                self.count(INPUT_INVALID, true);
                self.raise_on_item(id, Effect::NotStarted, error_code::INPUT_INVALID);
            }
        } else {
            self.start_child(id);
        }
    }
}
