//! The table keys of tasks.
//!
//! | key | value |
//! |---|---|
//! | `TASK` task | the [`Task`](super::record::Task) |
//! | `PART` part, task | one of its large [parts](Part) |
//! | `STATUS` queue, status, [rank](super::record::Phase::rank), task | nothing |
//! | `KEY` queue, key | the counts of a key, and its first ready tasks |
//! | `OPEN` queue, key, task | nothing; the order of creation, for `ordered` |
//! | `READY` queue, [lane](Lane), key, priority, sequence | one of its further ready tasks |
//! | `ROTATION` queue, priority, sequence | a key that may start a task |
//! | `SUSPECT_ROTATION` queue, priority, sequence | a key that may start a suspect |
//! | `START` queue, time, sequence | the key of a start that still counts towards the rate |
//! | `BY_WORKER` queue, worker, task | nothing; the task is cancelling |
//! | `SUSPECT` worker | nothing; the worker holds the lease of a suspect |
//! | `RETRY` machine, task | nothing; the task waits for a delay, or as a suspect |
//!
//! In these keys, "task" is the task's number.

use std::cmp::Reverse;
use std::ops::{Index, IndexMut};

use quorate_api::task::TaskStatus;
use serde::{Deserialize, Serialize};

use crate::storage::key::{Key, kind, last_number, second_last_number};

const TASK: u8 = kind::TASKS;
const PART: u8 = kind::TASKS + 1;
const STATUS: u8 = kind::TASKS + 2;
const KEY: u8 = kind::TASKS + 3;
const OPEN: u8 = kind::TASKS + 4;
const READY: u8 = kind::TASKS + 5;
const ROTATION: u8 = kind::TASKS + 6;
const START: u8 = kind::TASKS + 7;
const BY_WORKER: u8 = kind::TASKS + 8;
const SUSPECT: u8 = kind::TASKS + 9;
const RETRY: u8 = kind::TASKS + 10;
const SUSPECT_ROTATION: u8 = kind::TASKS + 11;

/// Identifies a queue in table keys. An id is never reused.
pub(crate) type QueueId = u64;

/// The parts of a task that can be large. Each has its own table key, so that starting an attempt
/// or renewing a lease copies none of them.
#[derive(Copy, Clone, Debug)]
pub(super) enum Part {
    /// The task's input as JSON. It is missing if the input expression failed to evaluate.
    Input,
    /// The progress that a worker last reported, as JSON.
    Progress,
    /// The output that a worker reported, as JSON. It is stored only if it could not be applied.
    Output,
    /// The last [`Failure`](super::Failure).
    Error,
    /// The recent [attempts](crate::events::Attempt) that have ended.
    Attempts,
}

impl Part {
    pub(super) const ALL: [Part; 5] =
        [Part::Input, Part::Progress, Part::Output, Part::Error, Part::Attempts];
}

/// Separates ready suspects (tasks that may have crashed a worker) from other ready tasks, so that
/// a poll that is not allowed to start a suspect never has to skip over them.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(super) enum Lane {
    Regular,
    Suspects,
}

impl Lane {
    pub(super) const ALL: [Lane; 2] = [Lane::Regular, Lane::Suspects];
}

/// One value for each [`Lane`]: one for regular tasks, and one for suspects.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct PerLane<T>([T; Lane::ALL.len()]);

impl<T> Index<Lane> for PerLane<T> {
    type Output = T;

    fn index(&self, lane: Lane) -> &T {
        &self.0[lane as usize]
    }
}

impl<T> IndexMut<Lane> for PerLane<T> {
    fn index_mut(&mut self, lane: Lane) -> &mut T {
        &mut self.0[lane as usize]
    }
}

/// A position in a wait queue: higher priorities first, and then first in, first out.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) priority: Reverse<i64>,
    pub(super) sequence: u64,
}

impl Position {
    /// Encodes the position for a table key, so that byte order equals the order of positions.
    pub(super) fn to_bytes(self) -> [u8; 16] {
        let priority = (self.priority.0 ^ i64::MAX).cast_unsigned();
        (u128::from(priority) << 64 | u128::from(self.sequence)).to_be_bytes()
    }
}

pub(super) fn all_tasks() -> Key {
    Key::new(TASK)
}

pub(super) fn task(number: u64) -> Key {
    Key::new(TASK).number(number)
}

pub(super) fn part(part: Part, number: u64) -> Key {
    Key::new(PART).bytes(&[part as u8]).number(number)
}

pub(super) fn status(queue: QueueId, status: TaskStatus) -> Key {
    Key::new(STATUS).short_number(queue).bytes(&[status as u8])
}

pub(super) fn key_states(queue: QueueId) -> Key {
    Key::new(KEY).short_number(queue)
}

pub(super) fn open(queue: QueueId, key: &str) -> Key {
    Key::new(OPEN).short_number(queue).text(key)
}

pub(super) fn ready(queue: QueueId, lane: Lane, key: &str) -> Key {
    Key::new(READY).short_number(queue).bytes(&[lane as u8]).text(key)
}

/// Returns the table key prefix of a queue's rotation. Regular tasks and suspects differ in the
/// first byte, because an extra byte for `lane` would make the keys too long to be stored inline.
pub(super) fn rotation(queue: QueueId, lane: Lane) -> Key {
    let kind = match lane {
        Lane::Regular => ROTATION,
        Lane::Suspects => SUSPECT_ROTATION,
    };
    Key::new(kind).short_number(queue)
}

pub(super) fn suspect_of(worker: &str) -> Key {
    Key::new(SUSPECT).text(worker)
}

pub(super) fn retries(machine: &str) -> Key {
    Key::new(RETRY).text(machine)
}

pub(super) fn starts(queue: QueueId) -> Key {
    Key::new(START).short_number(queue)
}

pub(super) fn by_worker(queue: QueueId, worker: &str) -> Key {
    Key::new(BY_WORKER).short_number(queue).text(worker)
}

/// Decodes the priority and the sequence number at the end of a table key.
pub(super) fn position_of(key: &[u8]) -> Position {
    let priority = Reverse(second_last_number(key).cast_signed() ^ i64::MAX);
    Position { priority, sequence: last_number(key) }
}
