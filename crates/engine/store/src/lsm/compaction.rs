//! Merges runs (size-tiered compaction).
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

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex};

use quorate_raft::types::Index;

use super::damage::is_damage;
use super::directory::{Directory, RunWriter};
use super::file::{TableFile, entry_bytes};
use super::garbage::has_much_garbage;
use super::merge::Merge;
use super::version::{Run, Version};
use super::{lock, successor};
use crate::Slice;

/// Commits compact first while a tree has this many runs. Every lookup has to visit each of them.
const MAX_RUNS: usize = 64;
/// A step ends after reading this many files' worth of entries, even if it has written little.
const MAX_STEP_FILES: u64 = 8;

/// The compactions of a store. They advance only when a caller asks for a step.
#[derive(Default)]
pub(super) struct Compactor {
    /// The newest request for a full compaction.
    request: Mutex<Index>,
    /// Held while waiting for `work`. A mutex is not fair, so a thread that takes one step after
    /// another could otherwise keep a commit waiting until all merges are complete.
    turn: Mutex<()>,
    work: Mutex<Work>,
}

impl Compactor {
    pub(super) fn request(&self, request: Index) {
        let mut newest = lock(&self.request);
        *newest = request.max(*newest);
    }

    /// The request was about other contents.
    pub(super) fn on_replaced(&self) {
        *lock(&self.request) = Index(0);
    }

    /// Waits for the running step, and drops the merges that have begun.
    pub(super) fn stop(&self) {
        let _turn = lock(&self.turn);
        *lock(&self.work) = Work::default();
    }

    /// Returns false if there was nothing to do.
    pub(super) fn step(&self, directory: &Directory) -> io::Result<bool> {
        let turn = lock(&self.turn);
        let mut slot = lock(&self.work);
        drop(turn);
        directory.check()?;
        // A failure or a panic drops the jobs. The steps so far have left valid runs, from which new
        // jobs can start.
        let mut work = std::mem::take(&mut *slot);
        let request = *lock(&self.request);
        match directory.check_space(work.step(directory, request)) {
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(true),
            result => result.inspect(|_| *slot = work),
        }
    }

    /// Slows commits down to the speed of compactions.
    pub(super) fn catch_up(&self, directory: &Directory) -> io::Result<()> {
        // Nothing helps with the runs that damage keeps from being merged.
        while directory.latest()?.trees.values().any(|runs| intact(runs).len() >= MAX_RUNS) {
            match self.step(directory) {
                Ok(true) => {}
                Err(error) if !is_damage(&error) => return Err(error),
                Ok(false) | Err(_) => break,
            }
        }
        Ok(())
    }
}

#[derive(Default)]
struct Work {
    /// The merges that have begun. No two of them share a run.
    jobs: Vec<Job>,
    /// The request for a full compaction that is being carried out.
    request: Option<Index>,
    /// The runs that each tree had when its garbage was last measured.
    measured: BTreeMap<u8, Vec<u64>>,
}

impl Work {
    /// Does one step of the smallest job. Returns false if there is nothing to do.
    fn step(&mut self, directory: &Directory, request: Index) -> io::Result<bool> {
        let Ok(version) = directory.latest() else { return Ok(false) };
        if self.request.is_none() && request > version.compacted && !directory.is_damaged() {
            self.request = Some(request);
            let all = |(tree, runs): (&u8, &Vec<Run>)| Job::new(directory, *tree, runs, true);
            let jobs = version.trees.iter().filter(|(_, runs)| !runs.is_empty()).map(all);
            self.jobs = jobs.map(|job| Job { is_requested: true, ..job }).collect();
        }
        self.plan(directory, &version)?;
        // It would keep the inputs of this step.
        drop(version);

        if let Some(at) = (0..self.jobs.len()).min_by_key(|at| self.jobs[*at].remaining_bytes) {
            if self.jobs[at].step(directory)? {
                self.jobs.swap_remove(at);
            }
        } else if self.request.is_none() {
            return Ok(false);
        }
        if !self.jobs.iter().any(|job| job.is_requested)
            && let Some(request) = self.request.take()
        {
            directory.edit(|version| {
                version.compacted = request;
                Ok(())
            })?;
        }
        Ok(true)
    }

    /// Starts the merges that are due, among the runs that are newer than those of any job.
    fn plan(&mut self, directory: &Directory, version: &Version) -> io::Result<()> {
        for (tree, all) in &version.trees {
            let is_free = |run: &&Run| !self.jobs.iter().any(|job| job.inputs.contains(&run.id));
            let runs = &all[..intact(all).iter().take_while(is_free).count()];
            let mut len = outgrown_len(runs, directory.tuning.min_run_bytes);
            let ids = || all.iter().map(|run| run.id).collect();
            if len < all.len()
                && runs.len() == all.len()
                && self.measured.insert(*tree, ids()) != Some(ids())
                && has_much_garbage(all, directory.tuning.min_garbage_bytes)?
            {
                len = all.len();
            }
            if len > 0 {
                self.jobs.push(Job::new(directory, *tree, &runs[..len], len == all.len()));
            }
        }
        Ok(())
    }
}

/// Returns the runs that are newer than any with a damaged file.
fn intact(runs: &[Run]) -> &[Run] {
    let is_intact = |run: &&Run| !run.files.iter().any(|file| file.is_damaged());
    &runs[..runs.iter().take_while(is_intact).count()]
}

/// Returns the number of runs up to the oldest one that the newer ones have outgrown, or 0.
fn outgrown_len(runs: &[Run], min_run_bytes: u64) -> usize {
    let mut len = 0;
    let mut newer_bytes = 0;
    for (at, run) in runs.iter().enumerate() {
        let bytes = run.entry_bytes().max(min_run_bytes);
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
        if is_complete {
            let _ = directory.resize_reserve();
        }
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
            if value.is_some() || !is_oldest {
                has_written = true;
                writer.write(&key, value.as_deref())?;
            }
            if writer.finished_len() > files_before
                || read_bytes + self.merge.shadowed_bytes >= MAX_STEP_FILES * file_bytes
            {
                break Some(successor(&key));
            }
        };
        let shadowed_bytes = std::mem::take(&mut self.merge.shadowed_bytes);
        self.remaining_bytes = self.remaining_bytes.saturating_sub(read_bytes + shadowed_bytes);
        Ok(Step { files: writer.finish()?, next })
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
            runs.insert(inputs.end, Run { id: self.output, files, from });
        }
        let (newer, older) = runs.split_at_mut(inputs.end);
        let output = &mut older[0];
        output.files = output.files.iter().cloned().chain(step.files).collect();
        if let Some(next) = &step.next {
            newer[inputs.start..].iter_mut().for_each(|input| input.trim(next));
        } else {
            let end = inputs.end + usize::from(output.files.is_empty());
            runs.drain(inputs.start..end);
        }
        Ok(())
    }
}
