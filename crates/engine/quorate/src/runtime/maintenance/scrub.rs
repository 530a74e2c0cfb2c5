//! Reads the log, the checkpoint file and the storage again and again, so that damage is found while
//! there are good copies: the node's own state for the first two, and the peers for the storage.

use std::ops::ControlFlow;
use std::sync::{Arc, mpsc as blocking};
use std::time::{Duration, SystemTime};

use quorate_raft::types::Index;
use quorate_replica::input::Input;
use quorate_replica::state_machine::Storage;
use quorate_wal::{RealDisk, SegmentScrub, SnapshotOptions, scrub_checkpoint};
use tokio::sync::mpsc;

use super::{Shared, Sleeper};
use crate::error::NodeError;
use crate::runtime::event::Inbox;
use crate::runtime::workers::log::LogJob;
use crate::runtime::workers::offer;
use crate::telemetry::metrics::Counters;

/// Each pass counts as this many bytes more, so that a small store is not read all the time.
const BYTES_PER_PASS: u64 = 16 << 20;
/// How much of the log is read between two pauses.
const BYTES_PER_STEP: u64 = 1 << 20;
/// If the log thread takes longer to list its segments, the pass starts again.
const PLAN_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct ScrubWorker {
    /// `None` for a database, whose files the node cannot check.
    pub(in crate::runtime) storage: Option<Arc<dyn Storage>>,
    pub(in crate::runtime) disk: RealDisk,
    pub(in crate::runtime) options: SnapshotOptions,
    /// Weak, so that the log thread exits with the event loop.
    pub(in crate::runtime) log: mpsc::WeakSender<LogJob>,
    pub(in crate::runtime) inbox: Inbox,
    /// At least 1.
    pub(in crate::runtime) bytes_per_second: u64,
    pub(in crate::runtime) shared: Arc<Shared>,
    pub(in crate::runtime) counters: Arc<Counters>,
    pub(in crate::runtime) sleeper: Sleeper,
}

impl ScrubWorker {
    /// Runs until the event loop has exited.
    pub(crate) fn run(self) -> Result<(), NodeError> {
        while self.pass().is_continue() {}
        Ok(())
    }

    fn pass(&self) -> ControlFlow<()> {
        // The pause comes first, because a node that has just started needs its disk to catch up.
        self.pause(BYTES_PER_PASS)?;
        let (reply, plan) = blocking::sync_channel(1);
        self.tell_log(LogJob::PlanScrub(reply));
        let Ok(segments) = plan.recv_timeout(PLAN_TIMEOUT) else {
            return ControlFlow::Continue(());
        };
        for segment in segments {
            self.scrub_segment(segment)?;
        }
        self.scrub_checkpoint()?;
        while let Some(bytes) = self.storage.as_deref().and_then(Storage::scrub) {
            self.on_read(bytes)?;
        }
        self.shared.status().scrubbed_at = Some(SystemTime::now());
        ControlFlow::Continue(())
    }

    fn scrub_segment(&self, mut scrub: SegmentScrub) -> ControlFlow<()> {
        loop {
            match scrub.step(&self.disk, BYTES_PER_STEP) {
                Ok(Some(bytes)) => self.on_read(bytes)?,
                Ok(None) => break,
                Err(error) if !error.is_damage() => {
                    tracing::warn!(%error, "cannot scrub the log");
                    break;
                }
                Err(error) => {
                    self.tell_log(LogJob::RetireSegment { segment: scrub.segment(), error });
                    break;
                }
            }
        }
        ControlFlow::Continue(())
    }

    fn scrub_checkpoint(&self) -> ControlFlow<()> {
        let Some(last) = self.shared.checkpoint() else { return ControlFlow::Continue(()) };
        match scrub_checkpoint(&self.disk, &self.options, last) {
            Ok(bytes) => self.on_read(bytes)?,
            // A newer checkpoint has just replaced it.
            Err(_) if self.shared.checkpoint() != Some(last) => {}
            Err(error) if !error.is_damage() => {
                tracing::warn!(%error, "cannot scrub the checkpoint file");
            }
            Err(error) => {
                tracing::error!(%error, "the checkpoint file is damaged and will be replaced: check the disk");
                self.counters.log_scrub_errors.inc();
                self.inbox.report(Input::LogDamaged { through: Index(0) });
            }
        }
        ControlFlow::Continue(())
    }

    /// If the log thread is too busy for the job, the next pass repeats it.
    fn tell_log(&self, job: LogJob) {
        if let Some(log) = self.log.upgrade() {
            offer(&log, job);
        }
    }

    fn on_read(&self, bytes: u64) -> ControlFlow<()> {
        self.counters.scrubbed_bytes.inc_by(bytes);
        self.pause(bytes)
    }

    /// Sleeps for as long as `bytes` take at the configured rate. Breaks if the thread must exit.
    fn pause(&self, bytes: u64) -> ControlFlow<()> {
        let duration = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        if self.sleeper.sleep(duration) {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    }
}
