//! Tells the parent that all items of a fan-out have ended.

use std::sync::Arc;

use quorate_api::task::TaskId;
use quorate_definition::fan_out::{FanOutId, ItemResult, MAX_COLLECTED_ITEMS};
use quorate_definition::task::StoppedOutcome;
use quorate_definition::{Definition, Transition};

use super::MAX_FAN_OUTS_PER_STEP;
use super::record::{
    FanOut, Item, ItemStatus, Phase, Problem, Target, Work, fan_outs_of, read_item,
};
use crate::chart::Cause;
use crate::error::{ItemError, MAX_OUTPUT_BYTES, Reason};
use crate::instance::{Apply, Instance};
use crate::invocation::{Decided, StoppedItem};
use crate::outbox::{Message, Outcome};

impl Apply<'_> {
    /// Ends a fan-out whose items have all ended, or blocks it if the parent cannot take the outcome.
    /// If the parent must catch up first, a later entry calls this again.
    pub(super) fn finish_fan_out(&mut self, fan_out: &mut FanOut) {
        let address = fan_out.parent.instance.clone();
        if let Some(mut parent) = self.load_at(&address) {
            if parent.check_caught_up(self.entry.timestamp_ms).is_err() {
                return;
            }
            let open = &parent.record.relations().fan_outs;
            match open.iter().find(|open| open.number == fan_out.key.number).map(|open| open.id) {
                Some(id) => match self.decide_fan_out(fan_out, &parent, id) {
                    Ok(decided) => {
                        parent.record.relations_mut().fan_outs.retain(|open| open.id != id);
                        self.write_decided(&mut parent, decided, None);
                    }
                    Err(reason) => {
                        return fan_out.block(Problem::Transition(reason), self.entry.timestamp_ms);
                    }
                },
                None => self.report_stopped(fan_out, &mut parent),
            }
            self.release_old(fan_out);
        }
        self.release_capture(&fan_out.parent);
        fan_out.phase = Phase::Ended;
        fan_out.blocked = None;
    }

    /// Decides `onDone` or `onError` of `id`, the declaration in the parent's present version.
    fn decide_fan_out(
        &self,
        fan_out: &FanOut,
        parent: &Instance<'_>,
        id: FanOutId,
    ) -> Result<Decided, Reason> {
        let Apply { entry, meter, .. } = *self;
        // This is a step of a loop like any other, but nobody could propose it again.
        self.db.check_pace(parent, entry.timestamp_ms)?;
        let definition: &Definition = &parent.definition;
        let declared = definition.fan_out(id);

        if let Some(error) = &fan_out.error {
            let event = declared.error_event(error.code(), &error.message());
            let cause = Cause::FanOutError(id);
            return self.decide(parent, cause, &declared.on_error, &event);
        }

        let outcomes =
            if declared.collects_results() { self.outcomes(fan_out)? } else { Vec::new() };
        let messages: Vec<_> =
            outcomes.iter().map(|it| it.as_ref().err().map(ItemError::message)).collect();
        let results = outcomes.iter().zip(&messages).map(|(outcome, message)| match outcome {
            Ok(output) => ItemResult::Output(output),
            Err(error) => ItemResult::Error {
                code: error.code(),
                message: message.as_deref().unwrap_or_default(),
            },
        });
        let results: Vec<_> = results.collect();
        let event = declared.done_event(fan_out.completed, fan_out.failed, &results, meter);
        let event = event.map_err(|error| Reason::invalid_output(declared.done_name(), error))?;
        // Without `onDone` it takes an empty transition, so that the history has the outcome.
        let empty = declared.on_done.is_empty().then(Transition::default);
        let transitions = declared.on_done.iter().chain(&empty);
        self.decide(parent, Cause::FanOutDone(id), transitions, &event)
    }

    /// Reads the outcomes of all items, unless they are too many for an event.
    fn outcomes(&self, fan_out: &FanOut) -> Result<Vec<Outcome>, Reason> {
        // A migration can ask for the outputs of a fan-out that has started without collecting them.
        if fan_out.total > MAX_COLLECTED_ITEMS {
            return Err(Reason::ItemCount {
                count: fan_out.total.into(),
                max: MAX_COLLECTED_ITEMS,
            });
        }
        if fan_out.result_bytes > MAX_OUTPUT_BYTES as u64 {
            return Err(Reason::OutputTooLarge { bytes: fan_out.result_bytes });
        }
        let items =
            (0..fan_out.started).map(|index| read_item(self.db, fan_out.item(index), self.meter));
        Ok(items.filter_map(|item| item.status.into_outcome()).collect())
    }

    /// Gives the outcomes of a cancelled fan-out to the parent's next `invoke.stopped`.
    fn report_stopped(&mut self, fan_out: &FanOut, parent: &mut Instance<'_>) {
        let (name, is_child) = match &fan_out.work {
            Work::Tasks { name } => (name, false),
            Work::Children { machine, .. } => (machine, true),
        };
        let stopped = |Item { target, status, .. }| {
            let id = match target {
                Target::None => return None,
                Target::Child { id } => id,
                Target::Task { number, epoch } => TaskId { number, epoch }.to_string(),
            };
            let outcome = status.into_outcome()?;
            let kind = stopped_outcome(&outcome);
            Some(StoppedItem {
                id,
                name: Arc::clone(name),
                is_child,
                outcome: kind,
                output: outcome.ok(),
            })
        };
        let max_items = u32::try_from(self.db.limits().max_stopped_tasks).unwrap_or(u32::MAX);
        let count =
            if parent.definition.has_stopped_event() { fan_out.started.min(max_items) } else { 0 };
        let items = (0..count).map(|index| read_item(self.db, fan_out.item(index), self.meter));
        let items = items.filter_map(stopped).collect();
        parent.record.relations_mut().stopping -= 1;
        self.on_fan_out_stopped(parent, items);
    }

    /// Releases the oldest of a parent's ended fan-outs, beyond those that it keeps for listing.
    fn release_old(&mut self, newest: &FanOut) {
        let db = &*self.db;
        let owner = newest.key.owner;
        let mut ended = fan_outs_of(db, owner, &(0..u64::MAX), MAX_FAN_OUTS_PER_STEP, self.meter);
        ended.retain(|fan_out| fan_out.phase == Phase::Ended && !fan_out.is_released);
        ended.truncate((ended.len() + 1).saturating_sub(db.limits().max_ended_fan_outs));
        for FanOut { key, .. } in ended {
            let message = Message::Release { owner, numbers: key.number..key.number + 1 };
            self.send(&newest.parent.instance.machine, &message);
        }
    }
}

impl ItemStatus {
    fn into_outcome(self) -> Option<Outcome> {
        if let ItemStatus::Ended(outcome) = self { Some(outcome) } else { None }
    }
}

fn stopped_outcome(outcome: &Outcome) -> StoppedOutcome {
    match outcome {
        // The child has done its work, whatever it has reported about it.
        Ok(_) | Err(ItemError::Output(_)) => StoppedOutcome::Completed,
        Err(ItemError::Task(failure)) if failure.is_lost_lease() => StoppedOutcome::Unknown,
        Err(ItemError::Task(_) | ItemError::Child { .. }) => StoppedOutcome::Failed,
        Err(ItemError::Deleted | ItemError::Abandoned | ItemError::Unknown) => {
            StoppedOutcome::Unknown
        }
        Err(
            ItemError::Input(_)
            | ItemError::Rejected(_)
            | ItemError::TooDeep
            | ItemError::NotStarted,
        ) => StoppedOutcome::NotStarted,
    }
}
