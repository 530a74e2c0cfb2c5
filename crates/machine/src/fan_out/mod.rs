//! Fan-outs: runs the children or the tasks of an invocation, and gives the parent their outcome
//! (`docs/reference/children.md`, ADR 81).
//!
//! ```text
//!   state entered ──▶ running ───── all items have ended ─────▶ ended: onDone
//!                        │
//!                        │ an item fails, or the state is exited
//!                        ▼
//!                     stopping ──── all items have ended ─────▶ ended: onError or invoke.stopped
//! ```
//!
//! A fan-out has records of its own, so its parent is written only twice: when it starts, and when
//! it ends. In between, messages from the [outbox](crate::outbox) update its counts, and
//! [`Apply::advance_fan_out`] then does whatever has become possible, in bounded steps.
//!
//! | file | contents |
//! |---|---|
//! | `record` | the keys and records |
//! | `start`, `cancel` | creates items, and cancels them |
//! | `finish` | tells the parent |
//! | `query` | reads |
//! | `audit` | recounts, for tests |

mod audit;
mod cancel;
mod finish;
mod query;
mod record;
mod start;

use std::ops::Range;

pub(crate) use self::audit::audit_fan_outs;
pub(crate) use self::query::{blocked_fan_outs, describe_fan_outs, list_items};
pub(crate) use self::record::machine_of_fan_out;
use self::record::{
    FanOut, ItemStatus, Phase, Work, definition_of, fan_outs_of, indexed_fan_out, read_fan_out,
    read_item,
};
use crate::error::{ItemError, Reason};
use crate::events::{Address, COMPACTION_DELAY_MS, EventId};
use crate::instance::Apply;
use crate::outbox::{FanOutKey, ItemKey, Message, Outcome, holding_queue};

/// The most fan-outs that one message releases, or that are retried in one entry.
const MAX_FAN_OUTS_PER_STEP: usize = 64;

impl Apply<'_> {
    /// Handles [`Message::Cancel`].
    pub(crate) fn on_cancel(&mut self, key: FanOutKey) {
        self.update_fan_out(key, FanOut::stop);
    }

    /// Handles [`Message::Continue`].
    pub(crate) fn on_continue(&mut self, key: FanOutKey) {
        self.update_fan_out(key, |fan_out| fan_out.is_scheduled = false);
    }

    /// Handles [`Message::Ended`].
    pub(crate) fn on_ended(&mut self, key: ItemKey, outcome: Outcome) {
        // A fan-out is removed only after all its items have ended, and each reports once.
        let mut fan_out = indexed_fan_out(self.db, key.fan_out, self.meter);
        let mut item = read_item(self.db, key, self.meter);
        let outcome = outcome.and_then(|output| self.accept_output(&fan_out, output));
        fan_out.count(&outcome);
        item.status = ItemStatus::Ended(outcome);
        self.write_item(key, &mut item);
        self.write_fan_out(&mut fan_out);
    }

    /// Checks the output of a child against what the parent expects. A task has checked its own.
    fn accept_output(&self, fan_out: &FanOut, output: String) -> Outcome {
        let declared = definition_of(self.db, fan_out).map(|it| it.fan_out(fan_out.id));
        let Some(declared) = declared.filter(|it| it.work.child().is_some()) else {
            return Ok(output);
        };
        let accepted = declared.accept_output(&output, self.meter);
        accepted
            .map_err(|error| ItemError::Output(Reason::invalid_output(declared.done_name(), error)))
    }

    /// Handles [`Message::Release`], and returns the fan-outs that it has changed.
    pub(crate) fn on_release(&mut self, owner: EventId, numbers: Range<u64>) -> Vec<FanOutKey> {
        let mut found =
            fan_outs_of(self.db, owner, &numbers, MAX_FAN_OUTS_PER_STEP + 1, self.meter);
        if found.len() > MAX_FAN_OUTS_PER_STEP
            && let Some(next) = found.pop()
        {
            let rest = Message::Release { owner, numbers: next.key.number..numbers.end };
            self.send(&next.parent.instance.machine, &rest);
        }
        for fan_out in &mut found {
            fan_out.stop();
            fan_out.is_released = true;
            self.write_fan_out(fan_out);
        }
        found.iter().map(|fan_out| fan_out.key).collect()
    }

    fn update_fan_out(&mut self, key: FanOutKey, change: impl FnOnce(&mut FanOut)) {
        if let Some(mut fan_out) = read_fan_out(self.db, key, self.meter) {
            change(&mut fan_out);
            self.write_fan_out(&mut fan_out);
        }
    }

    /// Does what a fan-out can do now, as far as the budget goes. It sends itself a message for the
    /// rest, which so waits behind the other messages of its machine.
    pub(crate) fn advance_fan_out(&mut self, key: FanOutKey) {
        let Some(mut fan_out) = read_fan_out(self.db, key, self.meter) else { return };
        if let Some(queue) = self.suspended_machine(&fan_out).map(holding_queue) {
            if !fan_out.is_scheduled {
                fan_out.is_scheduled = true;
                self.send(&queue, &Message::Continue(key));
                self.write_fan_out(&mut fan_out);
            }
            return;
        }
        let outer = self.db.suspensions.begin_work(&fan_out.parent.instance.machine);
        self.take_step(fan_out);
        self.db.suspensions.end_work(outer);
    }

    /// The machine of the parent or of the children, if the fan-out must wait for it to be resumed.
    fn suspended_machine<'a>(&self, fan_out: &'a FanOut) -> Option<&'a str> {
        let children = match &fan_out.work {
            Work::Children { machine, .. } if fan_out.can_start() || fan_out.can_cancel() => {
                Some(&**machine)
            }
            Work::Children { .. } | Work::Tasks { .. } => None,
        };
        let mut machines = std::iter::once(&*fan_out.parent.instance.machine).chain(children);
        machines.find(|machine| self.db.suspensions.contains(machine))
    }

    fn take_step(&mut self, mut fan_out: FanOut) {
        let key = fan_out.key;
        if fan_out.can_start() && !self.meter.is_exhausted() {
            self.start_items(&mut fan_out);
        }
        if fan_out.can_cancel() && !self.meter.is_exhausted() {
            self.cancel_items(&mut fan_out);
        }
        if fan_out.can_finish() && !self.meter.is_exhausted() {
            self.finish_fan_out(&mut fan_out);
        }
        let is_obsolete = fan_out.phase == Phase::Ended && fan_out.is_released;
        if is_obsolete && self.remove_fan_out(&mut fan_out) {
            return self.compact_if_purged(&fan_out.parent.instance);
        }
        let has_work = fan_out.can_start() || fan_out.can_cancel() || fan_out.can_finish();
        if (has_work || is_obsolete) && !fan_out.is_scheduled {
            fan_out.is_scheduled = true;
            self.send(&fan_out.parent.instance.machine, &Message::Continue(key));
        }
        self.write_fan_out(&mut fan_out);
    }

    /// Call this after removing data of `parent`. That may have had to wait for its children or for the
    /// end of a suspension, so the compaction after a purge may be over.
    fn compact_if_purged(&mut self, parent: &Address) {
        let db = &mut *self.db;
        if db.events.was_purged(&db.storage, parent) {
            db.events.compact_after(COMPACTION_DELAY_MS);
        }
    }

    /// Lets the blocked fan-outs whose time has come try again.
    pub(crate) fn retry_blocked(&mut self) {
        let now_ms = self.entry.timestamp_ms;
        let db = &mut *self.db;
        for key in db.schedule.take_due(&db.storage, now_ms, MAX_FAN_OUTS_PER_STEP, self.meter) {
            self.update_fan_out(key, FanOut::unblock);
            self.advance_fan_out(key);
        }
    }
}
