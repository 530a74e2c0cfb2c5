//! Which items a run has, and when they may start.

use quorate_api::incident::WaitReason;
use quorate_api::task::error_code;
use quorate_machine::RunChoice;

use super::{EarlierRun, Item, ItemId};
use crate::declared::random::chart::{ForEach, Invoked};
use crate::declared::random::data::{Effect, MAX_TRIES};
use crate::declared::random::model::Model;
use crate::declared::random::model::blocked::Work;
use crate::declared::random::model::coverage::{INPUT_INVALID, ITEM_NEVER_STARTED, OUTCOMES_READ};
use crate::declared::random::model::scheduler::ONLY_ACCEPTED_WORK;
use crate::declared::random::observe::{Cause, Step};

impl Model {
    /// Follows one job of a run.
    pub(in crate::declared::random::model) fn advance_run(&mut self, number: u64) {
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
        if self.runs[&number].is_complete() {
            self.conclude(number);
        } else if has_tried || !self.may_start_item(number) {
            self.blocked.remove(&Work::Run(number));
        }
    }

    fn follow_run(&mut self, number: u64, choice: RunChoice) -> Result<(), Cause> {
        let run = &self.runs[&number];
        let is_wanted = !run.is_cancelled || run.is_abandoning();
        match choice {
            RunChoice::CancelItem(index) if run.is_cancelled => {
                let id = ItemId { run: number, index };
                if is_wanted && self.open_item(id).is_some_and(|item| item.child.is_none()) {
                    // A child must be created before it can be abandoned, so its incident stays.
                    self.item_mut(id).is_cancelled = true;
                } else {
                    self.cancel_item(id);
                }
            }
            RunChoice::CountItems => {
                let values = match self.values_of(number) {
                    Err(Cause::Incident(_)) if !is_wanted => Vec::new(),
                    values => values?,
                };
                self.run_mut(number).values = Some(values);
            }
            RunChoice::SkipItems => {
                let is_needed = is_wanted
                    || (self.instance_at(run.parent).is_some()
                        && self.readable_runs().contains(&number));
                let started = run.items.len();
                self.require(
                    !is_needed || self.is_purged(run.parent),
                    "the outcomes of a run are complete",
                    number,
                );
                self.run_mut(number).values.get_or_insert_default().truncate(started);
            }
            RunChoice::StartItem if run.values.is_some() && self.may_start_item(number) => {
                self.start_item(number)?
            }
            RunChoice::StartItem => {
                self.require(false, "a run starts each item once, within `maxConcurrency`", number)
            }
            RunChoice::Open
            | RunChoice::Advance
            | RunChoice::CancelItem(_)
            | RunChoice::CancelChild(_)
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
        has_room || run.is_cancelled
    }

    pub(super) fn may_start_item(&self, number: u64) -> bool {
        self.has_unstarted_items(number) && self.has_place(number)
    }

    /// Evaluates `forEach`, which no migration changes.
    pub(super) fn values_of(&self, number: u64) -> Result<Vec<u64>, Cause> {
        let run = &self.runs[&number];
        let invalid = Cause::incident(error_code::INPUT_INVALID);
        match (run.origin.invoke().for_each, run.source) {
            (None, _) => Ok(vec![0]),
            (Some(ForEach::Count(field)), _) => {
                Ok((0..run.context[field].ok_or(invalid)? % (MAX_TRIES + 1)).collect())
            }
            (Some(ForEach::Outcomes(..)), EarlierRun::None) => Ok(Vec::new()),
            (Some(ForEach::Outcomes(..)), EarlierRun::Lost) => Err(invalid),
            (Some(ForEach::Outcomes(_, effects)), EarlierRun::Number(earlier)) => {
                let earlier = &self.runs[&earlier];
                if !earlier.is_complete() {
                    // The earlier run may only be stopped once this one has ended.
                    let gives_up =
                        run.is_cancelled && !run.is_abandoning() && !earlier.is_cancelled;
                    return gives_up.then(Vec::new).ok_or(Cause::Waiting(WaitReason::Invocation));
                }
                let selected =
                    (0..).zip(&earlier.items).filter(|(_, item)| effects.contains(&item.effect));
                Ok(selected.map(|(index, _)| index).collect())
            }
        }
    }

    /// The first task starts with its run, unless it takes a search through earlier outcomes.
    pub(super) fn start_first_task(&mut self, number: u64) {
        if let Invoked::Task(_) = self.runs[&number].origin.invoke().work
            && let Ok(values) = self.values_of(number)
        {
            let is_at_hand = values.first() == Some(&0);
            self.run_mut(number).values = Some(values);
            if is_at_hand {
                self.start_item(number).expect("only children wait");
            }
        }
    }

    fn start_item(&mut self, number: u64) -> Result<(), Cause> {
        let run = self.runs[&number].clone();
        let id =
            ItemId { run: number, index: u32::try_from(run.items.len()).expect("there are few") };
        self.run_mut(number).items.push(Item::default());
        self.count(OUTCOMES_READ, run.source != EarlierRun::None && !run.is_cancelled);
        if run.is_cancelled && !run.is_abandoning() {
            self.count(ITEM_NEVER_STARTED, true);
            self.end_item(id, Effect::NotStarted, None);
        } else if let Invoked::Task(name) = run.origin.invoke().work {
            let arguments = self.arguments(id);
            let is_valid = arguments.input.is_some();
            self.item_mut(id).task =
                Some(self.create_task(id, run.parent, name, &run.current.state, arguments));
            if !is_valid {
                self.count(INPUT_INVALID, true);
                self.raise_on_item(id, Effect::NotStarted, error_code::INPUT_INVALID);
            }
        } else if !self.start_child(id) {
            self.run_mut(number).items.pop();
            return Err(Cause::Waiting(WaitReason::Limit));
        }
        Ok(())
    }
}
