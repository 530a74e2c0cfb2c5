//! The table keys of tasks. Their first bytes are 48 to 63, and numbers are big-endian.
//!
//! | key | value |
//! |---|---|
//! | `TASK` task | the [`Task`](super::record::Task) |
//! | `PART` part, task | one of its large [parts](Part) |
//! | `STATUS` queue, status, [rank](super::record::Phase::rank), task | nothing |
//! | `KEY` queue, key | the counts of a key, and its first ready tasks |
//! | `OPEN` queue, key, task | nothing; the order of creation, for `ordered` |
//! | `READY` queue, key, priority, sequence | one of its further ready tasks |
//! | `ROTATION` queue, priority, sequence | a key that may start a task |
//! | `START` queue, time, sequence | the key of a start that still counts towards the rate |
//! | `BY_WORKER` queue, worker, task | nothing; the task is cancelling |
//! | `BY_INSTANCE` instance, task | nothing; the task is cancelling |
//! | `STOPPED` instance | the outcomes for its next `invoke.stopped` |
//!
//! A task is given by its number, and an instance by the event that created it.

use std::cmp::Reverse;

use quorate_api::task::TaskStatus;
use quorate_store::Slice;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::store::key::last_number;
use crate::store::log::EventId;
use crate::store::{View, broken_invariant};

const TASK: u8 = 48;
const PART: u8 = 49;
const STATUS: u8 = 50;
const KEY: u8 = 51;
const OPEN: u8 = 52;
const READY: u8 = 53;
const ROTATION: u8 = 54;
const START: u8 = 55;
const BY_WORKER: u8 = 56;
const BY_INSTANCE: u8 = 57;
const STOPPED: u8 = 58;

/// Ends a text within a key. UTF-8 never has this byte, whereas the key of a task may contain zeros.
const END_OF_TEXT: u8 = 0xfe;

/// Stands for a queue in keys. It is never reused.
pub(super) type QueueId = u64;

/// The parts of a task that can be large. Each has a key of its own, so that starting an attempt or
/// renewing a lease copies none of them.
#[derive(Copy, Clone, Debug)]
pub(super) enum Part {
    /// JSON. It is missing if it could not be evaluated.
    Input,
    /// JSON.
    Progress,
    /// The JSON that a worker reported, if it could not be applied.
    Output,
    /// The last [`Failure`](super::Failure).
    Error,
    /// The recent [attempts](super::record::Attempt) that have ended.
    Attempts,
}

impl Part {
    pub(super) const ALL: [Part; 5] =
        [Part::Input, Part::Progress, Part::Output, Part::Error, Part::Attempts];
}

/// A position among those that wait: higher priorities first, and then first in, first out.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) priority: Reverse<i64>,
    pub(super) sequence: u64,
}

/// A key of the table, or the start of some.
#[derive(Clone, Debug)]
pub(super) struct Prefix(SmallVec<[u8; 64]>);

impl Prefix {
    fn new(kind: u8) -> Prefix {
        Prefix(SmallVec::from_slice(&[kind]))
    }

    fn bytes(mut self, bytes: &[u8]) -> Prefix {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(super) fn number(self, number: u64) -> Prefix {
        self.bytes(&number.to_be_bytes())
    }

    pub(super) fn text(self, text: &str) -> Prefix {
        self.bytes(text.as_bytes()).bytes(&[END_OF_TEXT])
    }

    /// Appends bytes that sort as positions do.
    pub(super) fn position(self, position: Position) -> Prefix {
        self.number((position.priority.0 ^ i64::MAX).cast_unsigned()).number(position.sequence)
    }

    /// The least key after all that start with this prefix.
    fn end(&self) -> Prefix {
        let last = self.0.iter().rposition(|byte| *byte < u8::MAX).expect("no kind is 255");
        Prefix(SmallVec::from_slice(&self.0[..last])).bytes(&[self.0[last] + 1])
    }
}

impl std::ops::Deref for Prefix {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl From<Prefix> for Slice {
    fn from(key: Prefix) -> Slice {
        Slice::new(&key)
    }
}

pub(super) fn task(number: u64) -> Prefix {
    Prefix::new(TASK).number(number)
}

pub(super) fn part(part: Part, number: u64) -> Prefix {
    Prefix::new(PART).bytes(&[part as u8]).number(number)
}

pub(super) fn status(queue: QueueId, status: TaskStatus) -> Prefix {
    Prefix::new(STATUS).number(queue).bytes(&[status as u8])
}

pub(super) fn key_states(queue: QueueId) -> Prefix {
    Prefix::new(KEY).number(queue)
}

pub(super) fn open(queue: QueueId, key: &str) -> Prefix {
    Prefix::new(OPEN).number(queue).text(key)
}

pub(super) fn ready(queue: QueueId, key: &str) -> Prefix {
    Prefix::new(READY).number(queue).text(key)
}

pub(super) fn rotation(queue: QueueId) -> Prefix {
    Prefix::new(ROTATION).number(queue)
}

pub(super) fn starts(queue: QueueId) -> Prefix {
    Prefix::new(START).number(queue)
}

pub(super) fn by_worker(queue: QueueId, worker: &str) -> Prefix {
    Prefix::new(BY_WORKER).number(queue).text(worker)
}

pub(super) fn by_instance(instance: EventId) -> Prefix {
    Prefix::new(BY_INSTANCE).number(instance.0)
}

pub(super) fn stopped(instance: EventId) -> Prefix {
    Prefix::new(STOPPED).number(instance.0)
}

/// The number before the last one: the rank of a `STATUS` key, or the time of a `START` key.
pub(super) fn rank_of(key: &[u8]) -> u64 {
    last_number(&key[..key.len().saturating_sub(size_of::<u64>())])
}

/// The position that a key ends with.
pub(super) fn position_of(key: &[u8]) -> Position {
    let priority = Reverse(rank_of(key).cast_signed() ^ i64::MAX);
    Position { priority, sequence: last_number(key) }
}

/// Reads a value that is a text, or the text at the end of a key.
pub(super) fn text_of(bytes: &[u8]) -> &str {
    let bytes = bytes.strip_suffix(&[END_OF_TEXT]).unwrap_or(bytes);
    str::from_utf8(bytes).unwrap_or_else(|_| broken_invariant("a task has invalid text"))
}

/// Iterates over the entries under `prefix`.
pub(super) fn scan<'a>(
    view: &'a View,
    prefix: &Prefix,
) -> impl Iterator<Item = (Slice, Slice)> + use<'a> {
    scan_from(view, prefix, prefix)
}

/// Iterates over the entries under `prefix`, from the key `from`.
pub(super) fn scan_from<'a>(
    view: &'a View,
    prefix: &Prefix,
    from: &[u8],
) -> impl Iterator<Item = (Slice, Slice)> + use<'a> {
    view.range(from.max(prefix), &prefix.end())
}
