//! The job queues. Each machine has two FIFO lanes. Queued jobs count towards the storage quota.
//!
//! | key | value |
//! |---|---|
//! | `JOB` machine, lane, sequence number | a [`Job`] that this machine has caused |
//! | `CHANNEL` channel | the sequence numbers of its held jobs; exists while a job of it waits |
//! | `HELD_JOB` channel, sequence number | a [`Job`] that must not overtake the waiting one |

use std::ops::Range;
use std::sync::Arc;

use quorate_definition::meter::Meter;
use serde::{Deserialize, Serialize};

use super::{Channel, ChildReport, Job, OpenWork, RunKey};
use crate::cost::{LOOKUP_COST, record_cost};
use crate::quota::Quota;
use crate::storage::audit::Audit;
use crate::storage::key::{Key, kind};
use crate::storage::record::{decode, to_slice};
use crate::storage::{SharedMap, Storage, broken_invariant};

/// One of the two queues of a machine.
#[derive(Copy, Clone, Debug, Default)]
pub(crate) enum JobLane {
    /// The jobs that create the children of [deeply nested](Self::DEEP) instances.
    Creations,
    #[default]
    Others,
}

impl JobLane {
    /// The number of ancestors from which on an instance may be part of a runaway recursion. The jobs
    /// of all other instances run in the order in which they were queued.
    pub(crate) const DEEP: usize = 2;
}

const LANES: [JobLane; 2] = [JobLane::Creations, JobLane::Others];

/// The in-memory metadata of the job queues. A clone is cheap.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Jobs {
    /// The sequence numbers of each machine's jobs, by lane. At least one lane has a job.
    #[serde(with = "crate::storage::record::map")]
    queues: SharedMap<Arc<str>, [Range<u64>; 2]>,
    /// The number of sender-receiver channels with a waiting job. If 0, no channel is looked up.
    blocked_channels: u64,
    /// Counts, for each version, the jobs and runs that keep the version in use.
    pub(crate) open_work: OpenWork,
    /// Counts the messages that their receivers have deferred. They remain dependencies, because a
    /// deferred message that is rejected later can be retried against any version of the receiver.
    pub(crate) deferred_work: OpenWork,
    /// How many more jobs the scheduler may pop for the machine that it is serving. Otherwise 0.
    #[serde(skip)]
    allowance: u64,
    /// The lane from which it may pop them.
    #[serde(skip)]
    served: JobLane,
}

pub(crate) struct JobWriter<'a> {
    jobs: &'a mut Jobs,
    storage: &'a mut Storage,
    quota: &'a mut Quota,
    meter: &'a Meter,
}

fn job_key(machine: &str, lane: JobLane, sequence: u64) -> Key {
    Key::new(kind::JOB).text(machine).bytes(&[lane as u8]).number(sequence)
}

impl Channel {
    fn key(&self, kind: u8) -> Key {
        Key::new(kind).number(self.sender.0).text(&self.machine).text(&self.id)
    }

    fn held(&self, storage: &Storage) -> Option<Range<u64>> {
        storage.get(&self.key(kind::CHANNEL)).map(|record| decode(&record))
    }

    /// The number of jobs that are queued behind the waiting job of this channel.
    pub(crate) fn held_len(&self, storage: &Storage) -> u64 {
        self.held(storage).map_or(0, |held| held.end - held.start)
    }
}

impl Jobs {
    pub(crate) fn writer<'a>(
        &'a mut self,
        storage: &'a mut Storage,
        quota: &'a mut Quota,
        meter: &'a Meter,
    ) -> JobWriter<'a> {
        JobWriter { jobs: self, storage, quota, meter }
    }

    /// The machines that have jobs, sorted by name.
    pub(crate) fn machines(&self) -> impl Iterator<Item = &Arc<str>> {
        self.queues.keys()
    }

    /// Allows the next `len` jobs of `lane` to be popped. After that, `pop` returns `None`. Returns
    /// what was left of the previous allowance.
    pub(crate) fn allow(&mut self, lane: JobLane, len: u64) -> u64 {
        self.served = lane;
        std::mem::replace(&mut self.allowance, len)
    }

    fn sequences(&self, machine: &str, lane: JobLane) -> Range<u64> {
        self.queues.get(machine).map_or(0..0, |lanes| lanes[lane as usize].clone())
    }

    pub(crate) fn len_in(&self, machine: &str, lane: JobLane) -> u64 {
        let sequences = self.sequences(machine, lane);
        sequences.end - sequences.start
    }

    pub(crate) fn len_of(&self, machine: &str) -> u64 {
        LANES.iter().map(|lane| self.len_in(machine, *lane)).sum()
    }

    fn keys(&self, machine: &str) -> impl Iterator<Item = Key> {
        LANES.into_iter().flat_map(move |lane| {
            self.sequences(machine, lane).map(move |sequence| job_key(machine, lane, sequence))
        })
    }

    /// Reads the jobs of a machine, lane by lane and oldest first.
    pub(crate) fn read(
        &self,
        storage: &Storage,
        machine: &str,
        meter: &Meter,
    ) -> impl Iterator<Item = Job> {
        self.keys(machine).map(|key| {
            let record = storage.get(&key).unwrap_or_else(|| broken_invariant("a job is missing"));
            meter.charge(record_cost(record.len()));
            decode(&record)
        })
    }

    /// Audits the job queues, and returns all their jobs. `channels` lists each sender-receiver
    /// channel that has a waiting job.
    pub(crate) fn audit(
        &self,
        storage: &Storage,
        channels: &[Channel],
        audit: &mut Audit,
    ) -> Vec<Job> {
        self.machines().flat_map(|it| self.keys(it)).for_each(|key| audit.expect_key(key));
        let mut jobs = Vec::new();
        for (_, record) in
            storage.scan(&Key::new(kind::JOB)).chain(storage.scan(&Key::new(kind::HELD_JOB)))
        {
            audit.quota_bytes += record.len() as u64;
            jobs.push(decode(&record));
        }
        let draining = jobs
            .iter()
            .filter_map(|job| if let Job::Drain(channel) = job { Some(channel) } else { None });
        let blocked: Vec<_> = channels.iter().chain(draining).collect();
        audit.compare("blocked channels", self.blocked_channels, blocked.len() as u64);
        for channel in blocked {
            audit.expect_key(channel.key(kind::CHANNEL));
            for sequence in channel.held(storage).unwrap_or_default() {
                audit.expect_key(channel.key(kind::HELD_JOB).number(sequence));
            }
        }
        jobs
    }
}

impl JobWriter<'_> {
    /// Appends a job to the queue of the machine that has caused it.
    pub(crate) fn push(&mut self, machine: &Arc<str>, job: &Job) {
        self.push_to(machine, JobLane::Others, job);
    }

    pub(crate) fn push_to(&mut self, machine: &Arc<str>, lane: JobLane, job: &Job) {
        if !self.jobs.queues.contains_key(machine) {
            self.jobs.queues.insert_mut(Arc::clone(machine), [0..0, 0..0]);
        }
        let lanes = self.jobs.queues.get_mut(machine).expect("it was just added");
        let queue = &mut lanes[lane as usize];
        let key = job_key(machine, lane, queue.end);
        queue.end += 1;
        self.insert(key, job);
    }

    pub(crate) fn pop(&mut self, machine: &str) -> Option<Job> {
        self.pop_if(machine, |_, _| true)
    }

    /// Pops the next job of `machine` if it is a child's report to `run` that can be applied now.
    pub(crate) fn pop_report(&mut self, machine: &str, run: RunKey) -> Option<Box<ChildReport>> {
        let job = self.pop_if(machine, |jobs, job| {
        matches!(job, Job::ReportChild(report) if report.item.run == run && !report.awaits_items)
            && job.channel().is_some_and(|channel| jobs.held_in(&channel).is_none())
    });
        if let Some(Job::ReportChild(report)) = job { Some(report) } else { None }
    }

    fn pop_if(
        &mut self,
        machine: &str,
        is_wanted: impl FnOnce(&Self, &Job) -> bool,
    ) -> Option<Job> {
        let rest = self.jobs.allowance.checked_sub(1)?;
        let lane = self.jobs.served;
        let key = job_key(machine, lane, self.jobs.sequences(machine, lane).next()?);
        let job = self.take_if(key, is_wanted)?;
        self.jobs.allowance = rest;
        let lanes = self.jobs.queues.get_mut(machine).expect("it was just read");
        lanes[lane as usize].start += 1;
        if lanes.iter().all(Range::is_empty) {
            self.jobs.queues.remove_mut(machine);
        }
        Some(job)
    }

    /// Returns the sequence numbers of the jobs held back in `channel`, or `None` if not blocked.
    fn held_in(&self, channel: &Channel) -> Option<Range<u64>> {
        if self.jobs.blocked_channels == 0 {
            return None;
        }
        self.meter.charge(LOOKUP_COST);
        channel.held(self.storage)
    }

    /// Blocks `channel` because one of its jobs must wait. Later jobs are held back to keep order.
    pub(crate) fn block(&mut self, channel: &Channel) {
        self.jobs.blocked_channels += 1;
        self.storage.insert(channel.key(kind::CHANNEL), to_slice(&(0..0_u64)));
    }

    /// Holds `job` back and returns true if an earlier job is blocking `channel`.
    pub(crate) fn hold_if_blocked(&mut self, channel: &Channel, job: &Job) -> bool {
        let Some(held) = self.held_in(channel) else { return false };
        self.insert(channel.key(kind::HELD_JOB).number(held.end), job);
        self.storage.put(channel.key(kind::CHANNEL), to_slice(&(held.start..held.end + 1)));
        true
    }

    /// Pops the next job that was held back in `channel`. If none is left, unblocks the channel.
    pub(crate) fn pop_held(&mut self, channel: &Channel) -> Option<Job> {
        self.meter.charge(LOOKUP_COST);
        let mut held =
            channel.held(self.storage).unwrap_or_else(|| broken_invariant("a channel is missing"));
        let Some(sequence) = held.next() else {
            self.jobs.blocked_channels -= 1;
            self.storage.delete(channel.key(kind::CHANNEL));
            return None;
        };
        self.storage.put(channel.key(kind::CHANNEL), to_slice(&held));
        self.take_if(channel.key(kind::HELD_JOB).number(sequence), |_, _| true)
    }

    fn insert(&mut self, key: Key, job: &Job) {
        let record = to_slice(job);
        self.meter.charge(record_cost(record.len()));
        self.jobs.open_work.count_job(job, 1);
        self.quota.resize_job(0, record.len() as u64);
        self.storage.insert(key, record);
    }

    fn take_if(&mut self, key: Key, is_wanted: impl FnOnce(&Self, &Job) -> bool) -> Option<Job> {
        let record = self.storage.get(&key).unwrap_or_else(|| broken_invariant("a job is missing"));
        self.meter.charge(record_cost(record.len()));
        let job = decode(&record);
        if !is_wanted(self, &job) {
            return None;
        }
        self.jobs.open_work.count_job(&job, -1);
        self.quota.resize_job(record.len() as u64, 0);
        self.storage.delete(key);
        Some(job)
    }
}
