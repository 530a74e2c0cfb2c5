//! The log threads of a running node. The write of a batch and its sync are separate events, so a
//! crash can happen between them.

use quorate_persist::log::{self, Synced};
use quorate_raft::types::{EntryId, Index};
use quorate_replica::effect::FetchPurpose;
use quorate_replica::input::Input;
use quorate_replica::wire::PeerMessage;
use quorate_wal::{LogError, ReadPlan};

use super::checkpoints::is_unlucky;
use crate::check::Violation;
use crate::node::process::{Process, Stopped};
use crate::world::env::Env;
use crate::world::event::{Event, Fetch, Work};

impl Process {
    pub(super) fn wake_log(&mut self, env: &mut Env) {
        if !self.log_is_busy && self.writer.has_queued() {
            self.log_is_busy = true;
            let delay = env.delays.between(1, 50);
            env.after(delay, Event::Work(self.pid, Work::LogWrite));
        }
    }

    /// Writes the next batch to the log, and schedules the sync as a separate event.
    pub(crate) fn log_write(&mut self, env: &mut Env) -> Stopped {
        if let Err(error) = self.writer.write(self.limits.max_sync_writes) {
            return self.stops(env, &error);
        }
        if is_unlucky(env) {
            env.count("power lost between write and sync");
            return Stopped::Power;
        }
        let mean_us = env.sync_mean_us(self.pid.node);
        let sync_us = 50 + env.delays.exponential(mean_us);
        env.after(sync_us, Event::Work(self.pid, Work::LogSync));
        Stopped::No
    }

    /// The log worker's sync returns: the messages that waited for it leave.
    pub(crate) fn log_sync(&mut self, env: &mut Env) -> Result<Stopped, Violation> {
        let node = self.pid.node;
        let Synced { through, messages, refused } = match self.writer.sync() {
            Ok(synced) => synced,
            Err(error) => return Ok(self.stops(env, &error)),
        };
        env.log_node(node, || format!("sync {through:?}"));
        env.checks.on_durable(node, through)?;
        for envelope in messages {
            self.send(env, envelope.to, &PeerMessage::Raft(envelope))?;
        }
        if let Err(error) = self.prepare_next_segment() {
            return Ok(self.stops(env, &error));
        }
        self.log_is_busy = false;
        self.enqueue(env, Input::Persisted(through));
        if let Some(from) = refused {
            env.log_node(node, || format!("has no disk space for {from:?} and later writes"));
            env.checks.on_disk_full(node, from);
            self.enqueue(env, Input::DiskFull { from });
        }
        self.wake_log(env);
        Ok(Stopped::No)
    }

    /// Simulates the thread that preallocates log segments. One call prepares a segment file, and
    /// the following call gives that file to the log.
    fn prepare_next_segment(&mut self) -> Result<(), LogError> {
        if let Some(spare) = self.spare.take() {
            self.writer.log.set_preallocated(spare);
        }
        if let Some(bytes) = self.writer.log.preallocation_due() {
            self.spare = Some(log::preallocate(&self.disk, bytes)?);
        }
        Ok(())
    }

    /// Looks up the positions of the wanted entries in the log. The entries are read in a later
    /// event, while writes continue.
    pub(crate) fn plan(&mut self, env: &mut Env, wanted: Fetch) -> Stopped {
        let Fetch { purpose, from, through, max_bytes } = wanted;
        match self.writer.log.plan(from, through, max_bytes) {
            Some(plan) => {
                let delay = env.delays.between(50, 2_000);
                let read = Work::FetchRead { purpose, plan: Box::new(plan) };
                env.after(delay, Event::Work(self.pid, read));
            }
            // The wanted entries have been compacted.
            None if from <= self.writer.log.base().index => {
                self.enqueue(env, Input::Fetched { purpose, entries: Vec::new() });
            }
            // The wanted entries are not written yet: retry later.
            None => env.after(1_000, Event::Work(self.pid, Work::FetchPlan(wanted))),
        }
        Stopped::No
    }

    /// Reads the log entries that `plan` lists from the disk, and gives them to the replica.
    pub(crate) fn read_back(
        &mut self,
        env: &mut Env,
        purpose: FetchPurpose,
        plan: &ReadPlan,
    ) -> Stopped {
        match log::fetch(&self.disk, purpose, plan) {
            Ok(input) => self.report(env, input),
            Err(error) => self.stops(env, &error),
        }
    }

    /// Compacts the log up to `through`.
    pub(crate) fn compact(&mut self, env: &mut Env, through: Index, keep: &[EntryId]) -> Stopped {
        let before = self.writer.log.base();
        let input = match self.writer.compact(through, keep) {
            Ok(input) => input,
            Err(failure) => return self.fails(env, failure),
        };
        let base = self.writer.log.base();
        if base != before {
            env.count("log compacted");
            env.log(self.pid.node, || format!("compacts its log up to {base}"));
        }
        self.report(env, input)
    }

    /// Starts a new segment, so that the entries up to `through` can be deleted.
    pub(crate) fn close_segment(&mut self, env: &mut Env, through: Index) -> Stopped {
        match self.writer.close_segment(through) {
            Ok(true) => env.count("maintenance: segment closed"),
            Ok(false) => {}
            Err(error) => return self.stops(env, &error),
        }
        Stopped::No
    }

    /// Scrubs the log. The damage that it finds is what a corruption has left behind, whether or not
    /// the peers have repaired those entries yet.
    pub(crate) fn scrub(&mut self, env: &mut Env, has_read_error: bool) -> Stopped {
        // The earlier segments go with the newest damaged one.
        let damaged = self.writer.log.plan_scrub().into_iter().rev().find_map(|mut scrub| {
            (has_read_error || scrub.step(&self.disk, u64::MAX).is_err()).then(|| scrub.segment())
        });
        match damaged.map_or(Ok(None), |segment| self.writer.retire_segment(segment)) {
            Ok(Some(input)) => {
                env.count("maintenance: segment retired");
                self.report(env, input)
            }
            Ok(None) => Stopped::No,
            Err(error) => self.stops(env, &error),
        }
    }
}
