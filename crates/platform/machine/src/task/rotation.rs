//! Decides which task starts next: round robin over the keys, within each priority.
//!
//! Each key has its own sorted list of ready tasks. The *rotation* of a queue has one entry for
//! each key that may start a task now, sorted by the priority of that task and then by the key's
//! turn. A start moves the key to the back. A key that is blocked by a limit is not in the
//! rotation, so a poll reads only the front of it, however many keys and tasks wait.
//!
//! Seeks in the table dominate the cost of starting a task, and with many keys every start would
//! need one. A key's record therefore holds its first ready tasks inline (the *front*), and only
//! later tasks have `READY` entries. One seek refills the front when it is empty.
//!
//! Regular tasks and suspects ([`Lane`]) have separate lists and rotations, but share limits.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_store::Slice;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::keys::{Lane, PerLane, Position, QueueId};
use super::queue::{Queue, remaining};
use super::record::{Phase, Task};
use super::{TaskReader, TaskWriter, keys};
use crate::cost::{INDEX_ENTRY_COST, LOOKUP_COST, SEEK_COST};
use crate::storage::audit::Audit;
use crate::storage::broken_invariant;
use crate::storage::key::{last_number, text_of};
use crate::storage::record::{decode, to_slice};

/// The counts and ready tasks of one task key, stored while it has open tasks or recent starts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct KeyState {
    open: u64,
    leased: u64,
    recent_starts: u64,
    /// The sequence number of the key's last start, or of its first task if it has had no start.
    pub(super) last_start: u64,
    /// A lower bound for the numbers of the key's open tasks. The search for the oldest one starts
    /// here, so that it never scans the tombstones of finished tasks.
    oldest: u64,
    lanes: PerLane<ReadyList>,
}

/// The ready tasks of one task key: either its regular tasks or its suspects.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct ReadyList {
    len: usize,
    /// The first ready tasks of the key, in order. It is empty only if there are none.
    #[serde(serialize_with = "write_front", deserialize_with = "read_front")]
    front: VecDeque<ReadyTask>,
    /// The key's position in the rotation, if it may start a task.
    position: Option<Position>,
}

#[derive(Copy, Clone, Debug, Serialize, Deserialize)]
struct ReadyTask {
    number: u64,
    /// The task's position among the tasks of its key.
    position: Position,
    /// The sequence number that the task key has in the rotation while this task is its next one.
    /// Storing it per task gives each priority its own turn; otherwise a key's urgent tasks would
    /// starve its less urgent ones.
    turn: u64,
}

/// Serializes a task key's first ready tasks with fixed-width numbers. Every change to a task
/// rewrites this list, and copying is faster than encoding varints.
fn write_front<S: Serializer>(front: &VecDeque<ReadyTask>, out: S) -> Result<S::Ok, S::Error> {
    let encode = |&ReadyTask { number, position, turn }| {
        [number, position.priority.0.cast_unsigned(), position.sequence, turn].map(u64::to_le_bytes)
    };
    let tasks: Vec<_> = front.iter().map(encode).collect();
    out.serialize_bytes(tasks.as_flattened().as_flattened())
}

fn read_front<'a, D: Deserializer<'a>>(source: D) -> Result<VecDeque<ReadyTask>, D::Error> {
    let (numbers, _) = <&[u8]>::deserialize(source)?.as_chunks();
    let (tasks, _) = numbers.as_chunks::<4>();
    let tasks = tasks.iter().map(|task| {
        let [number, priority, sequence, turn] = task.map(u64::from_le_bytes);
        let position = Position { priority: Reverse(priority.cast_signed()), sequence };
        ReadyTask { number, position, turn }
    });
    Ok(tasks.collect())
}

/// The next task that a key may start, and the key's resulting position in the rotation.
pub(super) struct Candidate {
    pub(super) number: u64,
    position: Position,
}

impl KeyState {
    /// Returns how many of the key's ready tasks in `lane` the per-key limits allow to start now.
    pub(super) fn capacity(&self, queue: &Queue, lane: Lane) -> u64 {
        (self.lanes[lane].len as u64).min(self.free_slots(queue))
    }

    /// The number of further starts that the per-key limits allow.
    pub(super) fn free_slots(&self, queue: &Queue) -> u64 {
        let limits = queue.limits();
        let max_running = if queue.settings.ordered { Some(1) } else { limits.max_running_per_key };
        let by_leases = remaining(max_running, self.leased);
        let by_rate = remaining(limits.rate.and_then(|rate| rate.per_key), self.recent_starts);
        by_leases.min(by_rate)
    }
}

impl Task {
    fn ready_position(&self, lane: Lane) -> Option<Position> {
        let Phase::Ready { sequence, .. } = self.phase else { return None };
        let own_lane = if self.is_suspect { Lane::Suspects } else { Lane::Regular };
        (lane == own_lane).then_some(Position { priority: Reverse(self.priority), sequence })
    }
}

impl TaskReader<'_> {
    pub(super) fn key_state(&self, queue: QueueId, key: &str) -> Option<KeyState> {
        self.meter.charge(LOOKUP_COST);
        self.storage.get(&keys::key_states(queue).text(key)).map(|record| decode(&record))
    }

    /// Reads the first `max` entries of a queue's rotation, or just the entry of the key `only`.
    pub(super) fn rotation_front(
        &self,
        queue: QueueId,
        lane: Lane,
        only: Option<&str>,
        max: usize,
    ) -> Vec<(Position, Arc<str>)> {
        if let Some(key) = only {
            let position = self.key_state(queue, key).and_then(|state| state.lanes[lane].position);
            return position.map(|position| (position, key.into())).into_iter().collect();
        }
        let len = max.min(self.tasks.queue(queue).eligible_keys[lane]);
        self.meter.charge(SEEK_COST + len);
        let entries = self.storage.scan(&keys::rotation(queue, lane)).take(len);
        entries.map(|(entry, key)| (keys::position_of(&entry), text_of(&key).into())).collect()
    }

    /// Returns the next task of the task key `key`, or `None` if its limits let none start now.
    pub(super) fn candidate(
        &self,
        id: QueueId,
        lane: Lane,
        key: &str,
        state: &mut KeyState,
    ) -> Option<Candidate> {
        let first = *state.lanes[lane].front.front()?;
        let queue = self.tasks.queue(id);
        if state.free_slots(queue) == 0 {
            return None;
        }
        if !queue.settings.ordered {
            let position = Position { priority: first.position.priority, sequence: first.turn };
            return Some(Candidate { number: first.number, position });
        }
        let oldest = self.oldest_task(id, key, state.oldest);
        state.oldest = oldest.number;
        let mut position = oldest.ready_position(lane)?;
        position.sequence = position.sequence.max(state.last_start);
        Some(Candidate { number: oldest.number, position })
    }

    /// Whether the queue has a suspect that may start, and the worker holds none.
    pub(super) fn has_suspect_for(&self, id: QueueId, worker: &str) -> bool {
        if self.tasks.queue(id).eligible_keys[Lane::Suspects] == 0 {
            return false;
        }
        self.meter.charge(LOOKUP_COST);
        self.storage.get(&keys::suspect_of(worker)).is_none()
    }

    fn oldest_task(&self, queue: QueueId, key: &str, from: u64) -> Task {
        if let Some(task) = self.read_task(from).filter(|task| *task.key == *key) {
            return task;
        }
        self.meter.charge(SEEK_COST);
        let open = keys::open(queue, key);
        let first = self.storage.scan_from(&open, &open.clone().number(from)).next();
        let (entry, _) = first.unwrap_or_else(|| broken_invariant("a key has lost its tasks"));
        self.indexed_task(last_number(&entry))
    }

    /// Checks a queue's per-key counts, ready lists and rotations against its `tasks`.
    pub(super) fn audit_keys(&self, id: QueueId, tasks: &[&Task], audit: &mut Audit) {
        let queue = self.tasks.queue(id);
        let starts = audit.records(self.storage, &keys::starts(id));
        audit.compare("recent starts of a queue", queue.recent_starts, starts.len() as u64);
        let started_keys = starts.iter().map(|(_, key)| text_of(key));
        let all_keys: BTreeSet<&str> =
            tasks.iter().map(|task| &*task.key).chain(started_keys.clone()).collect();
        let mut eligible_keys = PerLane::<usize>::default();
        for key in all_keys {
            audit.expect_key(keys::key_states(id).text(key));
            let Some(mut state) = self.key_state(id, key) else { continue };
            let own = tasks.iter().filter(|task| *task.key == *key);
            let leased = own.clone().filter(|task| task.terms().is_some()).count();
            let started = started_keys.clone().filter(|started| *started == key).count();
            audit.compare("open tasks of a key", state.open, own.clone().count() as u64);
            audit.compare("leased tasks of a key", state.leased, leased as u64);
            audit.compare("recent starts of a key", state.recent_starts, started as u64);

            for lane in Lane::ALL {
                let list = state.lanes[lane].clone();
                let ready: BTreeSet<_> =
                    own.clone().filter_map(|task| task.ready_position(lane)).collect();
                audit.compare("ready tasks of a key", list.len, ready.len());
                let mut ready = ready.into_iter();
                for task in &list.front {
                    audit.compare("the front of a key", Some(task.position), ready.next());
                }
                for position in ready {
                    audit.expect_key(keys::ready(id, lane, key).bytes(&position.to_bytes()));
                }
                if let Some(position) = list.position {
                    audit.expect_key(keys::rotation(id, lane).bytes(&position.to_bytes()));
                    eligible_keys[lane] += 1;
                }
                if queue.recheck_from.is_none() {
                    let may_start = self.candidate(id, lane, key, &mut state).is_some();
                    audit.compare("a key is in the rotation", list.position.is_some(), may_start);
                }
            }
        }
        audit.compare("keys in the rotation", &queue.eligible_keys, &eligible_keys);
    }
}

/// Changes the state of one task key. [`finish`](Self::finish) saves it and updates the rotation.
#[must_use]
pub(super) struct KeyWriter<'a> {
    writer: TaskWriter<'a>,
    queue: QueueId,
    key: &'a str,
    state: KeyState,
    is_new: bool,
}

impl<'a> KeyWriter<'a> {
    pub(super) fn new(writer: TaskWriter<'a>, queue: QueueId, key: &'a str) -> Self {
        let stored = writer.read().key_state(queue, key);
        KeyWriter::with_state(writer, queue, key, stored)
    }

    /// Like [`new`](Self::new), for a caller that has just read the state of the key.
    pub(super) fn with_state(
        writer: TaskWriter<'a>,
        queue: QueueId,
        key: &'a str,
        stored: Option<KeyState>,
    ) -> Self {
        let is_new = stored.is_none();
        let mut state = stored.unwrap_or_default();
        if is_new {
            // Put a new key last in the rotation, or a key that keeps emptying would stay first.
            state.last_start = writer.tasks.next_sequence();
        }
        KeyWriter { writer, queue, key, state, is_new }
    }

    /// Updates the key's counts and ready lists for a change of one task. `None` means no task.
    pub(super) fn update(&mut self, old: Option<&Task>, new: Option<&Task>) {
        let open = |task: &Task| Slice::from(keys::open(task.queue, &task.key).number(task.number));
        match (old, new) {
            (None, Some(new)) => {
                if self.state.open == 0 || new.number < self.state.oldest {
                    self.state.oldest = new.number;
                }
                self.state.open += 1;
                self.writer.storage.insert(open(new), Slice::new(&[]));
            }
            (Some(old), None) => {
                self.state.open -= 1;
                self.writer.storage.delete(open(old));
            }
            (Some(_), Some(_)) | (None, None) => {}
        }

        let was_leased = old.and_then(Task::terms).is_some();
        let is_leased = new.and_then(Task::terms).is_some();
        if is_leased && !was_leased {
            self.count_start();
        } else if was_leased && !is_leased {
            self.state.leased -= 1;
        }

        for lane in Lane::ALL {
            let old_position = old.and_then(|task| task.ready_position(lane));
            let new_position = new.and_then(|task| task.ready_position(lane));
            if old_position == new_position {
                continue;
            }
            if let Some(position) = old_position {
                self.remove_ready(lane, position, is_leased);
            }
            if let Some((task, position)) = new.zip(new_position) {
                self.add_ready(
                    lane,
                    ReadyTask { number: task.number, position, turn: position.sequence },
                );
            }
        }
    }

    fn count_start(&mut self) {
        let tasks = &mut *self.writer.tasks;
        self.state.leased += 1;
        self.state.last_start = tasks.next_sequence();
        let Some(rate) = tasks.queue(self.queue).limits().rate else { return };
        let now_ms = tasks.now_ms();
        self.state.recent_starts += 1;
        tasks.queue_mut(self.queue).recent_starts += 1;
        tasks.wake_by(self.queue, now_ms.saturating_add(rate.per_ms));
        let entry = keys::starts(self.queue).number(now_ms).number(self.state.last_start);
        self.writer.storage.insert(entry, self.key.into());
    }

    /// Deletes the index entry of a task start that has left the rate limit's window.
    pub(super) fn forget_start(&mut self, entry: Slice) {
        self.state.recent_starts -= 1;
        self.writer.tasks.queue_mut(self.queue).recent_starts -= 1;
        self.writer.storage.delete(entry);
    }

    fn ready_entry(&self, lane: Lane, position: Position) -> Slice {
        keys::ready(self.queue, lane, self.key).bytes(&position.to_bytes()).into()
    }

    fn add_ready(&mut self, lane: Lane, task: ReadyTask) {
        let ReadyList { len, front, .. } = &mut self.state.lanes[lane];
        let has_rest = *len > front.len();
        *len += 1;
        let index = front.partition_point(|other| other.position < task.position);
        // A task that sorts after all of `front` goes to the table if later tasks may be there.
        let belongs_to_rest = has_rest && index == front.len();
        front.insert(index, task);
        if belongs_to_rest || front.len() > self.writer.storage.limits.max_tasks_in_key_record {
            let last = front.pop_back().expect("one was just added");
            let entry = self.ready_entry(lane, last.position);
            self.writer.storage.insert(entry, to_slice(&last));
        }
    }

    fn remove_ready(&mut self, lane: Lane, position: Position, has_started: bool) {
        self.state.lanes[lane].len -= 1;
        let index = self.state.lanes[lane].front.iter().position(|task| task.position == position);
        let Some(removed) = index.and_then(|index| self.state.lanes[lane].front.remove(index))
        else {
            let entry = self.ready_entry(lane, position);
            return self.writer.storage.delete(entry);
        };
        if self.state.lanes[lane].front.is_empty() && self.state.lanes[lane].len > 0 {
            self.refill_front(lane, position);
        }
        if index == Some(0)
            && let Some(next) = self.state.lanes[lane].front.front_mut()
            && next.position.priority == position.priority
        {
            // After a start, the key goes last in the rotation. Otherwise it keeps its position.
            next.turn = if has_started { self.state.last_start } else { removed.turn };
        }
    }

    /// Moves the key's next ready tasks, those behind `after`, from the table into its record.
    fn refill_front(&mut self, lane: Lane, after: Position) {
        let len =
            self.state.lanes[lane].len.min(self.writer.storage.limits.max_tasks_in_key_record);
        self.writer.meter.charge(SEEK_COST + len);
        let rest = keys::ready(self.queue, lane, self.key);
        let from = self.ready_entry(lane, after);
        let entries: Vec<_> = self.writer.storage.scan_from(&rest, &from).take(len).collect();
        for (entry, task) in entries {
            self.state.lanes[lane].front.push_back(decode(&task));
            self.writer.storage.delete(entry);
        }
    }

    /// Saves the task key's state and updates its entries in the rotations. Returns its position in
    /// the rotation for regular (non-suspect) tasks, or `None` if it may not start one.
    pub(super) fn finish(self) -> Option<Position> {
        let KeyWriter { writer, queue, key, mut state, is_new, .. } = self;
        writer.meter.charge(3 * INDEX_ENTRY_COST);
        for lane in Lane::ALL {
            let position =
                writer.read().candidate(queue, lane, key, &mut state).map(|it| it.position);
            if position == state.lanes[lane].position {
                continue;
            }
            let eligible_keys = &mut writer.tasks.queue_mut(queue).eligible_keys[lane];
            if let Some(old) = state.lanes[lane].position {
                *eligible_keys -= 1;
                writer.storage.delete(keys::rotation(queue, lane).bytes(&old.to_bytes()));
            }
            if let Some(new) = position {
                *eligible_keys += 1;
                writer
                    .storage
                    .insert(keys::rotation(queue, lane).bytes(&new.to_bytes()), key.into());
            }
            state.lanes[lane].position = position;
        }
        let entry = keys::key_states(queue).text(key);
        if state.open == 0 && state.recent_starts == 0 {
            writer.storage.delete(entry);
        } else if is_new {
            writer.storage.insert(entry, to_slice(&state));
        } else {
            writer.storage.put(entry, to_slice(&state));
        }
        state.lanes[Lane::Regular].position
    }
}
