//! Tracks the streams to which an attempt has appended, so that its end is recorded in each.

use quorate_api::stream::{AttemptEnd, StreamAttempt};
use quorate_api::task::TaskStatus;
use quorate_definition::invocation::OutcomeKind;
use serde::{Deserialize, Serialize};

use super::{Ending, Failure, Task, TaskWriter, Tasks, keys};
use crate::storage::key::last_number;

/// Tracks the stream appends of a task attempt until its end is recorded in those streams. The
/// attempt is either running, or has reported an invalid output that awaits a repair.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Appends {
    /// The streams that the attempt has appended to, each with the offset of its first item there.
    pub(crate) first_offsets: Vec<(String, u64)>,
    /// The bytes that the attempt has appended while the storage quota was exceeded.
    pub(crate) used_allowance: u64,
    /// Whether some of the items that the attempt tried to append may be missing.
    pub(crate) is_incomplete: bool,
}

impl Task {
    pub(crate) fn first_offset_in(&self, stream: &str) -> Option<u64> {
        let mut all = self.appends.first_offsets.iter();
        all.find(|(name, _)| name == stream).map(|(_, offset)| *offset)
    }

    pub(crate) fn without_appends(&self) -> Task {
        Task { appends: Appends::default(), ..self.clone() }
    }
}

impl Tasks {
    pub(crate) fn stream_attempt(&self, task: &Task, first_offset: u64) -> StreamAttempt {
        let name = self.queue(task.queue).name.to_string();
        StreamAttempt { task: name, task_id: task.id(), number: task.attempt, first_offset }
    }
}

impl TaskWriter<'_> {
    /// Records that the task's attempt appended to `stream`, with `over_quota` bytes above the
    /// quota. The task is rewritten only for its first append to a stream, or if `over_quota > 0`.
    pub(crate) fn note_append(&mut self, old: &Task, stream: &str, first: u64, over_quota: u64) {
        let is_first = old.first_offset_in(stream).is_none();
        if is_first || over_quota > 0 {
            let mut new = old.clone();
            new.appends.first_offsets.extend(is_first.then(|| (stream.to_owned(), first)));
            new.appends.used_allowance += over_quota;
            self.write_task(Some(old), Some(&new));
        }
    }

    /// Marks the appends of all running attempts of a machine as incomplete.
    pub(crate) fn mark_appends_incomplete(&mut self, machine: &str) {
        let mut numbers = Vec::new();
        for (id, _) in self.tasks.of_machine(machine) {
            let prefix = keys::status(id, TaskStatus::Running);
            numbers.extend(self.storage.scan(&prefix).map(|(entry, _)| last_number(&entry)));
        }
        for number in numbers {
            let old = self.read().indexed_task(number);
            let mut new = old.clone();
            new.appends.is_incomplete = true;
            self.write_task(Some(&old), Some(&new));
        }
    }
}

impl Ending<'_> {
    /// The end of the attempt as reported to stream readers. `None` if the handler has succeeded,
    /// because the end then depends on whether its output is accepted.
    pub(crate) fn without_success(self) -> Option<AttemptEnd> {
        match self {
            Ending::Completed(_) => None,
            Ending::Failed { .. } if self.effect() == OutcomeKind::Completed => None,
            Ending::Failed { failure: Failure::Timeout, .. } => Some(AttemptEnd::TimedOut),
            Ending::Failed { failure: Failure::LeaseExpired, .. } => Some(AttemptEnd::LeaseExpired),
            Ending::Failed { .. } => Some(AttemptEnd::Failed),
            Ending::Released { .. } => Some(AttemptEnd::Released),
        }
    }
}
