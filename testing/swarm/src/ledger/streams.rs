//! Follows each stream with a cursor, as a reader does, and compares its records with what the
//! writers were told.
//!
//! The reply to an append gives the offsets of its items. The items of transitions have only an order,
//! which comes from the journal.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use quorate_api::stream::{
    Appended, AttemptEnd, StreamCursor, StreamExtent, StreamPage, StreamRecord,
};
use quorate_api::task::{Lease, TaskStatus};
use quorate_definition::meter::Meter;
use quorate_machine::{AppendCommand, Command, Definition, QueryError, Reply, StreamStart, View};
use quorate_sim::check::Violation;
use serde_json::Value;

use super::feed::steps_of;
use super::{Address, Check, Counter, Ledger, address};
use crate::abstentions::{Excuse, Subject, Tally};
use crate::commands::imported_item;
use crate::definitions::chart::STREAM;

const ONCE: &str = "a reader gets each item once and in order";
const FENCED: &str = "an append needs the lease";
const ATTEMPTS_END: &str = "a reader learns how each attempt has ended";
const TRUE_END: &str = "the end of a stream says why";
const RETAINED: &str = "a stream keeps what its retention says";
const FITS: &str = "unless a deployment is forced, old items fit their stream";

/// Pages are small, so that the reader needs its cursor.
const PAGE_RECORDS: usize = 16;

/// How long after its `maxAge` a record may stay.
const EXPIRY_LAG_MS: u64 = 1_000;

/// The streams of one instance, by name.
#[derive(Clone, Debug, Default)]
pub(super) struct Streams(BTreeMap<String, Stream>);

#[derive(Clone, Debug, Default)]
struct Stream {
    /// The number of items that writers and transitions have appended.
    length: u64,
    /// The unread items of appends, by offset.
    appended: BTreeMap<u64, (Value, Option<Lease>)>,
    /// The `text` of the unread items of transitions.
    tags: VecDeque<String>,
    /// The offset of the first item of each attempt whose end has not been read.
    attempts: BTreeMap<Lease, u64>,
    /// The offsets below this one belong to an import. The reader starts here.
    imported_end: u64,
    /// The records below this offset have seen the time go back, so their times do not tell their age.
    undated_end: u64,
    cursor: Option<StreamCursor>,
    /// Those that have been read, and had not expired at the last read.
    records: VecDeque<StreamRecord>,
    /// The oldest offset at the last read.
    first_offset: u64,
    /// The retentions that it has had since the last read. The last is the present one.
    retentions: Vec<Retention>,
    has_changed: bool,
    /// Whether it was created or has received items since the last read. It then has the newest
    /// retention of its machine.
    has_grown: bool,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
struct Retention {
    max_items: Option<u64>,
    max_age_ms: Option<u64>,
}

impl Streams {
    /// Notes the offsets that the import of the instance has reserved.
    pub(super) fn reserve(&mut self, extents: &BTreeMap<String, StreamExtent>) {
        for (name, extent) in extents {
            let stream = self.0.entry(name.clone()).or_default();
            stream.length = extent.length;
            stream.imported_end = extent.next_offset;
            stream.first_offset = extent.next_offset;
            stream.has_grown = true;
        }
    }

    /// Notes a revision, which has appended items with these `tags`.
    pub(super) fn note_revision(&mut self, definition: &Definition, tags: &[String]) {
        for declared in definition.streams() {
            let stream = self.0.entry(declared.name.to_string()).or_default();
            if *declared.name == *STREAM {
                stream.length += tags.len() as u64;
                stream.has_grown |= !tags.is_empty();
                stream.tags.extend(tags.iter().cloned());
            }
        }
        self.0.values_mut().for_each(|it| it.has_changed = true);
    }

    pub(super) fn note_time_reset(&mut self) {
        self.0.values_mut().for_each(|it| it.undated_end = it.next_offset());
    }

    pub(super) fn cursor(&self, name: &str) -> Option<StreamCursor> {
        self.0.get(name)?.cursor
    }
}

impl Stream {
    fn next_offset(&self) -> u64 {
        self.cursor.map_or(self.imported_end, |it| it.offset)
    }

    fn retained_items(&self) -> u64 {
        self.records.iter().filter(|it| it.item.is_some()).count() as u64
    }

    /// Forgets the records below `first_offset`, and checks that the newest of them had to go.
    /// Returns whether there were any.
    fn expire(
        &mut self,
        first_offset: u64,
        now_ms: u64,
        tally: &mut Tally,
    ) -> Result<bool, Violation> {
        let has_expired = first_offset > self.first_offset;
        if has_expired {
            let newest = self.records.iter().find(|it| it.offset + 1 == first_offset);
            // A record that the reader has missed is no older than the current step.
            let time_ms = newest.map_or(now_ms, |it| it.time_ms);
            let is_undated = first_offset <= self.undated_end;
            self.records.retain(|it| it.offset >= first_offset);
            self.first_offset = first_offset;
            let is_due = self.retentions.iter().any(|it| {
                it.max_items.is_some_and(|max| max <= self.retained_items())
                    || it.max_age_ms.is_some_and(|age_ms| time_ms + age_ms <= now_ms)
            });
            let has_age = self.retentions.iter().any(|it| it.max_age_ms.is_some());
            tally.offer(Subject::Retention, 1);
            ensure!(
                is_due || tally.excuses(Excuse::RecordTimeReset, is_undated && has_age),
                RETAINED,
                "a record has expired early: {self:?} at {now_ms}"
            );
        }
        self.retentions.drain(..self.retentions.len().saturating_sub(1));
        Ok(has_expired)
    }
}

/// The newest version of a machine that declares a stream.
fn declaring(view: &View, machine: &str, stream: &str) -> Arc<Definition> {
    let summary = view.machines().into_iter().find(|it| it.machine == machine);
    let versions = summary.into_iter().flat_map(|it| it.versions).rev();
    let mut definitions = versions.filter_map(|it| view.definition(machine, Some(it)).ok());
    definitions.find(|it| it.stream(stream).is_some()).expect("a stream stays declared")
}

/// Reads all records from `start` on, or from the oldest if that has expired, as one page.
fn read_to_end(
    view: &View,
    (machine, id): &Address,
    name: &str,
    mut start: StreamStart,
) -> Result<StreamPage, QueryError> {
    let mut records = Vec::new();
    loop {
        let mut page = match view.read_stream(machine, id, name, start, PAGE_RECORDS) {
            Err(QueryError::OffsetExpired { .. }) => {
                view.read_stream(machine, id, name, StreamStart::Oldest, PAGE_RECORDS)?
            }
            result => result?,
        };
        records.append(&mut page.records);
        if !page.more {
            page.records = records;
            return Ok(page);
        }
        start = StreamStart::After(page.cursor);
    }
}

/// The appends of a command that have taken effect.
fn accepted_appends<'a>(
    command: &'a Command,
    reply: &'a Reply,
) -> impl Iterator<Item = (&'a AppendCommand, &'a Appended)> {
    // A transaction that has failed has only the reply of that step.
    let replies = if let Reply::Transacted(it) = reply {
        &it.replies[..]
    } else {
        std::slice::from_ref(reply)
    };
    steps_of(command).iter().zip(replies).filter_map(|step| match step {
        (Command::Append(append), Reply::Appended(appended)) => Some((append, appended)),
        _ => None,
    })
}

/// # Writers
impl Ledger {
    /// Call this before the ledger follows the command, whose later steps may end the attempts.
    pub(super) fn check_leases_of_appends(&self, command: &Command, reply: &Reply) -> Check {
        for (append, _) in accepted_appends(command, reply) {
            let Some(lease) = append.lease else { continue };
            let task = self.tasks.get(&lease.number).filter(|it| it.lease == Some(lease));
            let is_valid = task.is_some_and(|it| {
                self.is_wanted(it)
                    && self.runs[it.run].parent == address(&append.machine, &append.id)
            });
            ensure!(is_valid, FENCED, "an append was accepted without it: {append:?}");
        }
        Ok(())
    }

    pub(super) fn note_appends(&mut self, command: &Command, reply: &Reply) {
        if matches!(command, Command::PauseCluster) {
            let open = self.all_streams().flat_map(|(_, _, it)| it.attempts.keys().copied());
            let running: Vec<_> = open.filter(|it| !self.succeeded_leases.contains(it)).collect();
            self.incomplete_leases.extend(running);
        }
        for (append, appended) in accepted_appends(command, reply) {
            let account = self.account(&address(&append.machine, &append.id));
            let stream = account.streams.0.entry(append.stream.clone()).or_default();
            stream.has_grown = true;
            stream.has_changed = true;
            stream.length += append.items.len() as u64;
            for (offset, item) in (appended.offset..).zip(&append.items) {
                stream.appended.insert(offset, (item.parse().expect("it is JSON"), append.lease));
            }
            if let Some(lease) = append.lease {
                stream.attempts.entry(lease).or_insert(appended.offset);
            }
        }
    }
}

/// # Readers
impl Ledger {
    /// Reads the streams that the current step may have written to.
    pub(super) fn follow_streams(&mut self, view: &View) -> Check {
        self.read_streams(view, |stream| stream.has_changed || !stream.attempts.is_empty())
    }

    fn all_streams(&self) -> impl Iterator<Item = (&Address, &String, &Stream)> {
        self.instances.iter().flat_map(|(address, account)| {
            account.streams.0.iter().map(move |(name, stream)| (address, name, stream))
        })
    }

    fn read_streams(&mut self, view: &View, selects: fn(&Stream) -> bool) -> Check {
        let selected: Vec<_> = self
            .all_streams()
            .filter(|(_, _, stream)| selects(stream))
            .map(|(address, name, _)| (address.clone(), name.clone()))
            .collect();
        for (address, name) in selected {
            let account = self.account(&address);
            let mut stream = account.streams.0.remove(&name).expect("it was selected");
            if std::mem::take(&mut stream.has_grown) {
                let definition = declaring(view, address.0, &name);
                stream.retentions.extend(
                    definition
                        .stream(&name)
                        .map(|it| Retention { max_items: it.max_items, max_age_ms: it.max_age_ms }),
                );
            }
            self.read_stream(view, &address, &name, &mut stream)?;
            self.account(&address).streams.0.insert(name, stream);
        }
        Ok(())
    }

    fn read_stream(
        &mut self,
        view: &View,
        address: &Address,
        name: &str,
        stream: &mut Stream,
    ) -> Check {
        let start =
            stream.cursor.map_or(StreamStart::Offset(stream.imported_end), StreamStart::After);
        let page = read_to_end(view, address, name, start).map_err(|error| {
            Violation::safety(
                ONCE,
                format!("a read has failed: {error} for {address:?} {stream:?}"),
            )
        })?;
        let offsets = stream.next_offset().max(page.first_offset)..page.next_offset;
        ensure!(
            page.length == stream.length && page.records.iter().map(|it| it.offset).eq(offsets),
            ONCE,
            "the length or the offsets are wrong: {address:?} has {page:?} for {stream:?}"
        );
        let has_missed_records = page.first_offset > stream.next_offset();
        // Going backwards leaves over just the items that have expired unread.
        for record in page.records.iter().rev().filter(|it| it.item.is_some()) {
            self.check_stream_item(stream, record)?;
        }
        ensure!(
            stream.appended.range(page.first_offset..).next().is_none()
                && (stream.tags.is_empty() || has_missed_records),
            ONCE,
            "an item has vanished: {address:?} has {page:?} for {stream:?}"
        );
        self.check_attempts(view, address, stream, &page.records, has_missed_records)?;
        self.check_end(address, stream, &page)?;

        stream.appended.clear();
        stream.tags.clear();
        stream.has_changed = false;
        stream.cursor = Some(page.cursor);
        stream.records.extend(page.records);
        if stream.expire(page.first_offset, self.now_ms, &mut self.tally)? {
            self.count(Counter::RecordExpired);
        }
        Ok(())
    }

    fn check_stream_item(&mut self, stream: &mut Stream, record: &StreamRecord) -> Check {
        let item = record.item.as_ref().expect("the record is an item");
        let attempt = record.attempt.as_ref().map(|it| (it.task_id, it.first_offset));
        let is_expected = match stream.appended.remove(&record.offset) {
            // The stored item also has the defaults of its type.
            Some((sent, lease)) => {
                sent.as_object().is_some_and(|it| it.iter().all(|(key, value)| item[key] == *value))
                    && attempt == lease.map(|it| (self.tasks[&it.number].id, stream.attempts[&it]))
            }
            None => {
                attempt.is_none() && stream.tags.pop_back().is_some_and(|tag| item["text"] == tag)
            }
        };
        ensure!(
            is_expected && record.time_ms == self.now_ms,
            ONCE,
            "nobody has appended this: {record:?} in {stream:?}"
        );
        self.count(Counter::ItemRead);
        Ok(())
    }

    fn check_attempts(
        &mut self,
        view: &View,
        (machine, _): &Address,
        stream: &mut Stream,
        records: &[StreamRecord],
        has_missed_records: bool,
    ) -> Check {
        let mut ends = 0;
        for (lease, first_offset) in stream.attempts.clone() {
            let task = &self.tasks[&lease.number];
            let held = view.task(machine, task.id).ok();
            let last = records.iter().rfind(|record| {
                record.attempt.as_ref().is_some_and(|it| it.first_offset == first_offset)
            });
            let has_succeeded = self.succeeded_leases.contains(&lease);
            // An attempt with an invalid output stays open until its repair.
            let is_open = held.as_ref().is_some_and(|it| {
                (it.status == TaskStatus::Running && it.lease == Some(lease))
                    || (it.status == TaskStatus::Failed && has_succeeded)
            });
            let Some(end) = last.and_then(|it| it.ended) else {
                ensure!(
                    is_open || (has_missed_records && last.is_none()),
                    ATTEMPTS_END,
                    "an attempt has no end: {lease} with {held:?} in {stream:?}"
                );
                if !is_open {
                    stream.attempts.remove(&lease);
                }
                continue;
            };
            ensure!(
                !is_open
                    && (end != AttemptEnd::Incomplete || has_succeeded)
                    && (end != AttemptEnd::Completed
                        || (has_succeeded && !self.incomplete_leases.contains(&lease))),
                ATTEMPTS_END,
                "an end is false: {last:?} for {task:?}"
            );
            stream.attempts.remove(&lease);
            ends += 1;
            self.count(Counter::AttemptEnded);
        }
        ensure!(
            records.iter().filter(|it| it.ended.is_some()).count() == ends,
            ATTEMPTS_END,
            "an end is not the last record of an open attempt: {records:?}"
        );
        Ok(())
    }

    fn check_end(&self, address: &Address, stream: &Stream, page: &StreamPage) -> Check {
        let account = &self.instances[address];
        let has_ended = stream.attempts.is_empty() && account.is_final();
        let expected = has_ended.then(|| account.states.name());
        ensure!(
            page.end.as_ref().map(|it| it.state.as_str()) == expected,
            TRUE_END,
            "an end is wrong: {address:?} has {page:?}, not {expected:?}"
        );
        Ok(())
    }

    /// Checks that a new reader gets what the first one got, and that no reader outlives its instance.
    pub(super) fn reread_streams(&mut self, view: &View) -> Check {
        self.read_streams(view, |_| true)?;
        for (address, name, stream) in self.all_streams() {
            let page = read_to_end(view, address, name, StreamStart::Offset(stream.imported_end));
            ensure!(
                page.as_ref().is_ok_and(|it| stream.records == it.records),
                ONCE,
                "a record has changed: {address:?} has {page:?} for {stream:?}"
            );
            check_imported(view, address, name, stream)?;
            let definition = declaring(view, address.0, name);
            let Some(declared) = definition.stream(name).filter(|_| !self.may_misfit) else {
                continue;
            };
            for item in stream.records.iter().filter_map(|it| it.item.as_ref()) {
                let read = declared.read_item(&item.to_string(), &Meter::new(usize::MAX));
                ensure!(read.is_ok(), FITS, "an item does not fit: {item} of {address:?}");
            }
        }
        for ((machine, id), cursor) in &self.orphaned_cursors {
            let page = view.read_stream(machine, id, STREAM, StreamStart::After(*cursor), 1);
            ensure!(page.is_err(), ONCE, "a reader continues in another instance: {page:?}");
        }
        Ok(())
    }

    /// The registry must be at rest, and all streams must have been read since.
    pub(super) fn check_nothing_outstays(&mut self) -> Check {
        let mut tally = Tally::default();
        for (address, _, stream) in self.all_streams() {
            let (Some(retention), Some(oldest)) =
                (stream.retentions.last(), stream.records.front())
            else {
                continue;
            };
            let age_ms = self.now_ms.saturating_sub(oldest.time_ms);
            let is_within = retention.max_items.is_none_or(|max| stream.retained_items() <= max)
                && retention.max_age_ms.is_none_or(|max_ms| age_ms < max_ms + EXPIRY_LAG_MS);
            tally.offer(
                Subject::Retention,
                retention.max_items.or(retention.max_age_ms).is_some().into(),
            );
            ensure!(
                is_within || tally.excuses(Excuse::ImportedRecords, stream.imported_end > 0),
                RETAINED,
                "a record has not expired: {address:?} has {stream:?} at {}",
                self.now_ms
            );
        }
        self.tally.add(&tally.0);
        Ok(())
    }
}

/// Checks that a reserved offset has its imported item, or says why it has none.
fn check_imported(view: &View, (machine, id): &Address, name: &str, stream: &Stream) -> Check {
    for offset in (0..stream.imported_end).take(PAGE_RECORDS) {
        let page = view.read_stream(machine, id, name, StreamStart::Offset(offset), 1);
        let is_right = match &page {
            Ok(page) => {
                let item = page.records.first().and_then(|it| it.item.as_ref());
                item.is_some_and(|it| it["text"] == imported_item(offset)["text"])
            }
            Err(error) => {
                matches!(
                    error,
                    QueryError::OffsetExpired { .. } | QueryError::StreamImporting { .. }
                )
            }
        };
        ensure!(is_right, ONCE, "an imported record is wrong: {page:?} at {offset}");
    }
    Ok(())
}
