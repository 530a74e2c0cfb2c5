//! The thread that merges runs (size-tiered compaction).
//!
//! Two rules choose the runs of a tree to merge:
//!
//! - A run is merged with all newer ones once they have twice its size. The number of runs, and how
//!   often an entry is rewritten, then both grow with the logarithm of the size.
//! - All runs are merged once a third of the tree is garbage. That bounds the space.
//!
//! A merge goes through the keys in *steps*. Each writes one file, and then a manifest in which the
//! inputs begin after the last key of the output. So the inputs are freed as the merge goes, a crash
//! loses only one step, and a small merge can overtake a large one. A file that overlaps no other is
//! moved to the output as it is, so keys that only grow are written once.

use std::io::{self, ErrorKind};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorate_raft::types::Index;

use super::damage::is_damage;
use super::directory::{Directory, RunWriter};
use super::file::{TableFile, entry_bytes};
use super::merge::Merge;
use super::version::{Run, Version};
use super::{lock, successor};
use crate::Slice;

/// Smaller runs count as this large, so that they do not form tiers of their own.
const MIN_RUN_BYTES: u64 = 64 << 10;
/// Less garbage than this is not worth a merge.
const MIN_GARBAGE_BYTES: u64 = 256 << 10;
/// Commits wait while a tree has this many runs. Every lookup has to visit each of them.
const MAX_RUNS: usize = 64;
/// A step ends after reading this many files' worth of entries, even if it has written little.
const MAX_STEP_FILES: u64 = 8;
/// How long to wait after a compaction has failed, and before the first one.
const PAUSE: Duration = Duration::from_secs(2);

/// Tells the compaction thread when to look for work, and commits when to wait for it.
#[derive(Default)]
pub(super) struct Schedule {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    has_changed: bool,
    has_committed: bool,
    /// Whether the last step has found the disk full.
    is_full: bool,
    /// The newest request for a full compaction.
    request: Index,
}

impl Schedule {
    pub(super) fn request(&self, request: Index) {
        self.update(|state| state.request = state.request.max(request));
    }

    /// The request was about other contents.
    pub(super) fn on_replaced(&self) {
        self.update(|state| state.request = Index(0));
    }

    pub(super) fn on_commit(&self) {
        self.update(|state| state.has_committed = true);
    }

    pub(super) fn on_change(&self) {
        self.update(|_| ());
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = lock(&self.state);
        change(&mut state);
        state.has_changed = true;
        self.changed.notify_all();
    }

    /// Slows commits down to the speed of compactions.
    pub(super) fn wait_for_compactions(&self, directory: &Directory) -> io::Result<()> {
        let mut state = lock(&self.state);
        loop {
            directory.check()?;
            // Waiting does not help with the runs that damage keeps from being merged.
            if directory.latest()?.trees.values().all(|runs| intact(runs).len() < MAX_RUNS) {
                return Ok(());
            }
            if state.is_full {
                return Err(io::Error::new(
                    ErrorKind::StorageFull,
                    "no space to compact the store",
                ));
            }
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Waits until `is_over`, the store has failed, or `timeout` has passed.
    fn wait(&self, directory: &Directory, timeout: Duration, is_over: impl Fn(&State) -> bool) {
        let deadline = Instant::now() + timeout;
        let mut state = lock(&self.state);
        while !is_over(&state)
            && directory.check().is_ok()
            && let Some(left) = deadline.checked_duration_since(Instant::now())
        {
            state =
                self.changed.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
        state.has_changed = false;
    }
}

/// Runs until the store is closed or has failed.
pub(super) fn run(directory: &Directory) {
    let schedule = &directory.schedule;
    // After a restart, compactions would compete with the replay of the log.
    schedule.wait(directory, PAUSE, |state| state.has_committed);
    let mut compactor = Compactor { directory, jobs: Vec::new(), request: None };
    while directory.check().is_ok() {
        let result = directory.check_space(compactor.step());
        let is_full = result.as_ref().is_err_and(|error| error.kind() == ErrorKind::StorageFull);
        let was_full = std::mem::replace(&mut lock(&schedule.state).is_full, is_full);
        let error = match result {
            Ok(true) => continue,
            Ok(false) => {
                schedule.wait(directory, Duration::from_secs(3_600), |state| state.has_changed);
                continue;
            }
            Err(error) => error,
        };
        // The steps so far have left valid runs, from which new jobs can start.
        compactor = Compactor { directory, jobs: Vec::new(), request: None };
        if is_full && !was_full {
            tracing::warn!(%error, "there is no space to compact the store");
        }
        if is_full || is_damage(&error) {
            // A commit that waits for this thread need not wait any longer.
            schedule.on_change();
            schedule.wait(directory, PAUSE, |_| false);
        } else if error.kind() != ErrorKind::Interrupted && directory.check().is_ok() {
            tracing::error!(%error, "cannot compact the store");
            directory.fail(&error);
        }
    }
}

struct Compactor<'a> {
    directory: &'a Directory,
    /// The merges that have begun. No two of them share a run.
    jobs: Vec<Job>,
    /// The request for a full compaction that is being carried out.
    request: Option<Index>,
}

impl Compactor<'_> {
    /// Does one step of the smallest job. Returns false if there is nothing to do.
    fn step(&mut self) -> io::Result<bool> {
        let Ok(version) = self.directory.latest() else { return Ok(false) };
        let request = lock(&self.directory.schedule.state).request;
        if self.request.is_none() && request > version.compacted && !self.directory.is_damaged() {
            self.request = Some(request);
            let all = |(tree, runs): (&u8, &Vec<Run>)| Job::new(self.directory, *tree, runs, true);
            let jobs = version.trees.iter().filter(|(_, runs)| !runs.is_empty()).map(all);
            self.jobs = jobs.map(|job| Job { is_requested: true, ..job }).collect();
        }
        self.plan(&version);
        // It would keep the inputs of this step.
        drop(version);

        if let Some(at) = (0..self.jobs.len()).min_by_key(|at| self.jobs[*at].remaining_bytes) {
            if self.jobs[at].step(self.directory)? {
                self.jobs.swap_remove(at);
            }
        } else if self.request.is_none() {
            return Ok(false);
        }
        if !self.jobs.iter().any(|job| job.is_requested)
            && let Some(request) = self.request.take()
        {
            self.directory.edit(|version| {
                version.compacted = request;
                Ok(())
            })?;
        }
        Ok(true)
    }

    /// Starts the merges that are due, among the runs that are newer than those of any job.
    fn plan(&mut self, version: &Version) {
        for (tree, all) in &version.trees {
            let is_free = |run: &&Run| !self.jobs.iter().any(|job| job.inputs.contains(&run.id));
            let runs = &all[..intact(all).iter().take_while(is_free).count()];
            let len = if runs.len() == all.len() && has_much_garbage(runs) {
                runs.len()
            } else {
                outgrown_len(runs)
            };
            if len > 0 {
                self.jobs.push(Job::new(self.directory, *tree, &runs[..len], len == all.len()));
            }
        }
    }
}

/// Returns the runs that are newer than any with a damaged file.
fn intact(runs: &[Run]) -> &[Run] {
    let is_intact = |run: &&Run| !run.files.iter().any(|file| file.is_damaged());
    &runs[..runs.iter().take_while(is_intact).count()]
}

fn has_much_garbage(runs: &[Run]) -> bool {
    let garbage_bytes: u64 = runs.iter().map(|run| run.garbage_bytes).sum();
    garbage_bytes >= MIN_GARBAGE_BYTES.max(runs.iter().map(Run::entry_bytes).sum::<u64>() / 3)
}

/// Returns the number of runs up to the oldest one that the newer ones have outgrown, or 0.
fn outgrown_len(runs: &[Run]) -> usize {
    let mut len = 0;
    let mut newer_bytes = 0;
    for (at, run) in runs.iter().enumerate() {
        let bytes = run.entry_bytes().max(MIN_RUN_BYTES);
        if newer_bytes >= 2 * bytes {
            len = at + 1;
        }
        newer_bytes += bytes;
    }
    len
}

/// A merge of adjacent runs. Its output is a run directly behind them.
struct Job {
    tree: u8,
    inputs: Vec<u64>,
    output: u64,
    merge: Merge,
    /// Whether there is no older run, so that tombstones have nothing left to hide.
    is_oldest: bool,
    is_requested: bool,
    remaining_bytes: u64,
}

/// What one step has done.
struct Step {
    files: Vec<Arc<TableFile>>,
    /// The key from which the inputs continue, or `None` if they are used up.
    next: Option<Slice>,
    freed_bytes: u64,
}

impl Job {
    fn new(directory: &Directory, tree: u8, runs: &[Run], is_oldest: bool) -> Job {
        Job {
            tree,
            inputs: runs.iter().map(|run| run.id).collect(),
            output: directory.next_run_id(),
            merge: Merge::all(runs),
            is_oldest,
            is_requested: false,
            remaining_bytes: runs.iter().map(Run::entry_bytes).sum(),
        }
    }

    /// Returns whether the job is complete.
    fn step(&mut self, directory: &Directory) -> io::Result<bool> {
        let step = self.write(directory)?;
        let is_complete = step.next.is_none();
        self.merge.release_files();
        directory.edit(|version| self.apply(version.trees.entry(self.tree).or_default(), step))?;
        Ok(is_complete)
    }

    fn write(&mut self, directory: &Directory) -> io::Result<Step> {
        let mut writer = RunWriter::new(directory)?;
        let file_bytes = writer.file_bytes();
        let is_oldest = self.is_oldest;
        // Small files are rewritten, or each commit would leave one behind for ever.
        let may_move = |file: &TableFile| {
            file.meta.entry_bytes >= file_bytes / 4 && !(is_oldest && file.meta.has_tombstones)
        };
        let mut read_bytes = 0;
        let mut freed_bytes = 0;
        let mut has_written = false;
        let next = loop {
            if let Some(file) = self.merge.take_file(may_move)? {
                let next = successor(&file.meta.last_key);
                self.remaining_bytes = self.remaining_bytes.saturating_sub(file.meta.entry_bytes);
                writer.push(file)?;
                if has_written {
                    break Some(next);
                }
                continue;
            }
            let Some((key, value)) = self.merge.next().transpose()? else { break None };
            let bytes = entry_bytes(&key, value.as_deref());
            let files_before = writer.finished_len();
            read_bytes += bytes;
            if value.is_none() && is_oldest {
                freed_bytes += bytes;
            } else {
                has_written = true;
                writer.write(key.clone(), value)?;
            }
            if writer.finished_len() > files_before
                || read_bytes + self.merge.shadowed_bytes >= MAX_STEP_FILES * file_bytes
            {
                break Some(successor(&key));
            }
        };
        let shadowed_bytes = std::mem::take(&mut self.merge.shadowed_bytes);
        self.remaining_bytes = self.remaining_bytes.saturating_sub(read_bytes + shadowed_bytes);
        Ok(Step { files: writer.finish()?, next, freed_bytes: freed_bytes + shadowed_bytes })
    }

    /// Moves the keys of a step from the inputs to the output.
    fn apply(&self, runs: &mut Vec<Run>, step: Step) -> io::Result<()> {
        let first = runs.iter().position(|run| run.id == self.inputs[0]);
        let inputs = first.map(|first| first..first + self.inputs.len()).filter(|inputs| {
            runs.get(inputs.clone())
                .is_some_and(|runs| runs.iter().map(|run| &run.id).eq(&self.inputs))
        });
        // An install or a repair has replaced the inputs.
        let inputs = inputs.ok_or(ErrorKind::Interrupted)?;
        if runs.get(inputs.end).is_none_or(|run| run.id != self.output) {
            let files = Arc::default();
            let from = Slice::default();
            runs.insert(inputs.end, Run { id: self.output, files, from, garbage_bytes: 0 });
        }
        let (newer, older) = runs.split_at_mut(inputs.end);
        let output = &mut older[0];
        output.files = output.files.iter().cloned().chain(step.files).collect();
        for input in &mut newer[inputs.start..] {
            output.garbage_bytes += std::mem::take(&mut input.garbage_bytes);
            step.next.iter().for_each(|next| input.trim(next));
        }
        output.garbage_bytes = output.garbage_bytes.saturating_sub(step.freed_bytes);
        if step.next.is_none() {
            if self.is_oldest {
                output.garbage_bytes = 0;
            }
            let end = inputs.end + usize::from(output.files.is_empty());
            runs.drain(inputs.start..end);
        }
        Ok(())
    }
}
