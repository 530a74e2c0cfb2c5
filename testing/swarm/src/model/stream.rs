//! Streams, as `docs/reference/streams.md` describes them.
//!
//! Expiry by age, imports, and streams that a version changes are left to the ledger.

use quorate_api::stream::{AttemptEnd, StreamAttempt, StreamRecord};
use quorate_machine::{AppendCommand, RejectionCode};

use super::coverage::{self, APPEND_FENCED, END_WITHHELD, ITEM_EXPIRED};
use super::{Address, Instance, Model, Outcome, text};
use crate::definitions::chart::STREAM;
use crate::definitions::data::{Field, parse_payload};
use crate::model::Key;
use crate::model::observe::StreamSummary;

/// The stream of one instance. Its length is [`Field::Length`].
#[derive(Clone, Debug, Default)]
pub(super) struct Stream {
    /// Those that have not expired.
    records: Vec<StreamRecord>,
    next_offset: u64,
    /// The attempts that have appended, and have not ended.
    attempts: Vec<StreamAttempt>,
    /// The first offsets of the attempts whose workers have reported a failed append.
    incomplete: Vec<u64>,
}

impl Stream {
    fn push(&mut self, record: StreamRecord) {
        self.records.push(StreamRecord { offset: self.next_offset, ..record });
        self.next_offset += 1;
    }

    /// Returns the open attempt at the same task, or else opens `attempt`.
    fn open(&mut self, attempt: StreamAttempt) -> StreamAttempt {
        if let Some(open) = self.attempts.iter().find(|it| it.task_id == attempt.task_id) {
            return open.clone();
        }
        self.attempts.push(attempt.clone());
        attempt
    }
}

impl Model {
    pub(super) fn stream_summary(&self, instance: &Instance) -> Option<StreamSummary> {
        let stream = self.streams.get(&instance.address())?;
        let has_ended = instance.has_ended() && stream.attempts.is_empty();
        Some(StreamSummary {
            records: stream.records.clone(),
            ended_in: has_ended.then(|| instance.leaf.clone()),
        })
    }

    pub(super) fn append(&mut self, command: &AppendCommand) -> Outcome {
        let key = Key::new(&command.machine, &command.id);
        self.newest(key.machine)?;
        self.fire_timers(key);
        let instance = self.instances.get(&key).ok_or(RejectionCode::InstanceNotFound)?.clone();
        let owner = instance.address();
        let stream = self.streams.get(&owner).filter(|_| command.stream == STREAM);
        let offset = stream.ok_or(RejectionCode::StreamNotFound)?.next_offset;
        let attempt = command.lease.and_then(|lease| self.running_attempt(owner, lease, offset));
        if command.lease.is_some() && attempt.is_none() {
            self.count(APPEND_FENCED, true);
            return Err(RejectionCode::LeaseLost);
        }
        if instance.has_ended() {
            return Err(RejectionCode::Final);
        }
        let items: Option<Vec<u64>> = command.items.iter().map(|it| parse_payload(it)).collect();
        let items = items.ok_or(RejectionCode::PayloadInvalid)?;
        self.store_items(&instance, &items, attempt);
        let length = self.instance_mut(key).context[Field::Length].get_or_insert(0);
        *length += items.len() as u64;
        Ok(text::appended(offset, *length))
    }

    /// The first call for an instance creates its stream, even without items.
    pub(super) fn store_items(
        &mut self,
        instance: &Instance,
        items: &[u64],
        attempt: Option<StreamAttempt>,
    ) {
        let Some(max_items) = instance.chart.max_stream_items else { return };
        let stream = self.streams.entry(instance.address()).or_default();
        let attempt = attempt.map(|attempt| stream.open(attempt));
        for item in items {
            stream.push(StreamRecord {
                time_ms: self.now_ms,
                item: Some((*item).into()),
                attempt: attempt.clone(),
                ..StreamRecord::default()
            });
        }
        let mut has_expired = false;
        while stream.records.iter().filter(|it| it.item.is_some()).count() > max_items {
            stream.records.remove(0);
            has_expired = true;
        }
        let is_end_withheld = instance.has_ended() && !stream.attempts.is_empty();
        self.count(ITEM_EXPIRED, has_expired);
        self.count(END_WITHHELD, is_end_withheld);
    }

    /// Notes whether the present attempt at the task with this number reports a failed append.
    pub(super) fn note_failed_append(&mut self, owner: Address, number: u64, has_failed: bool) {
        if let Some(stream) = self.streams.get_mut(&owner).filter(|_| has_failed) {
            let attempt = stream.attempts.iter().find(|it| it.task_id.number == number);
            stream.incomplete.extend(attempt.map(|it| it.first_offset));
        }
    }

    /// Records the end of the present attempt at the task with this number, if that has appended.
    pub(super) fn end_attempt(&mut self, owner: Address, number: u64, end: AttemptEnd) {
        let Some(stream) = self.streams.get_mut(&owner) else { return };
        let Some(index) = stream.attempts.iter().position(|it| it.task_id.number == number) else {
            return;
        };
        let attempt = stream.attempts.remove(index);
        let has_gap = stream.incomplete.contains(&attempt.first_offset);
        let end =
            if has_gap && end == AttemptEnd::Completed { AttemptEnd::Incomplete } else { end };
        stream.push(StreamRecord {
            time_ms: self.now_ms,
            attempt: Some(attempt),
            ended: Some(end),
            ..StreamRecord::default()
        });
        self.count(coverage::of_attempt_end(end), true);
    }
}
