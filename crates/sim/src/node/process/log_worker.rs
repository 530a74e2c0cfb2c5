//! The log worker of a running node. The write of a batch and its sync are separate events, so a crash can happen between them.
//! Messages that wait for durability are sent after the sync.

use quorate_replica::input::Input;
use quorate_replica::wire::PeerMessage;
use quorate_wal::{LogError, PreallocatedSegment, WriteRequest};

use crate::check::Violation;
use crate::node::process::{Running, Stopped};
use crate::world::env::Scene;
use crate::world::event::{Event, Work};

impl Running {
    /// Writes the next batch to the log, and schedules the sync as a separate event.
    pub(crate) fn log_write(&mut self, scene: &mut Scene) -> Stopped {
        assert!(self.writing.is_empty(), "the log worker does one batch at a time");
        let count = self.writes.len().min(scene.profile.limits.max_sync_writes);
        self.writing = self.writes.drain(..count).collect();
        let batch: Vec<WriteRequest<'_>> = self.writing.iter().map(WriteRequest::from).collect();
        match self.log.write(&batch) {
            Ok(()) => {}
            Err(LogError::Full { .. }) => self.on_full(scene),
            Err(error) => {
                scene.mark(self.life.node, || format!("stops: {error}"));
                return Stopped::Disk;
            }
        }
        if scene.is_faulty() && scene.delays.chance(scene.profile.faults.crash_before_sync_per_mille) {
            scene.count("power lost between write and sync");
            return Stopped::Power;
        }
        let mean_us = scene.sync_mean_us(self.life.node);
        let sync_us = 50 + scene.delays.exponential(mean_us);
        scene.after(sync_us, Event::Work(self.life, Work::LogSync));
        Stopped::No
    }

    /// Handles a full disk: drops the unwritten part of the batch and all later writes. The core is notified after the sync.
    fn on_full(&mut self, scene: &mut Scene) {
        let written = self.log.written();
        let first = self.writing.iter().find(|write| write.number > written).map(|write| write.number);
        self.refused = Some(first.expect("a batch that found no room has a write that did not"));
        self.refuses = true;
        self.writing.retain(|write| write.number <= written);
        self.writes.clear();
        scene.mark(self.life.node, || format!("finds no room on its disk from {:?} on", self.refused));
    }

    /// The log worker's sync returns: the messages that waited for it leave.
    pub(crate) fn log_sync(&mut self, scene: &mut Scene) -> Result<Stopped, Violation> {
        let node = self.life.node;
        let durable = match self.log.sync() {
            Ok(durable) => durable,
            Err(error) => {
                scene.mark(node, || format!("stops: {error}"));
                return Ok(Stopped::Disk);
            }
        };
        scene.mark(node, || format!("sync {:?}", durable.number()));
        scene.checks.on_durable(node, durable.number())?;
        for write in std::mem::take(&mut self.writing) {
            for envelope in write.barrier.release(durable) {
                self.send(scene, envelope.to, &PeerMessage::Raft(envelope))?;
            }
        }
        if let Err(error) = self.prepare_next_segment() {
            scene.mark(node, || format!("stops: {error}"));
            return Ok(Stopped::Disk);
        }
        self.log_is_busy = false;
        self.take(scene, Input::Persisted(durable.number()));
        if let Some(from) = self.refused.take() {
            scene.checks.on_no_room(node, from);
            self.take(scene, Input::DiskFull { from });
        }
        self.wake_log(scene);
        Ok(Stopped::No)
    }

    /// Simulates the thread that preallocates log segments. One call prepares a segment file, and the following call gives that file to the log.
    fn prepare_next_segment(&mut self) -> Result<(), LogError> {
        if let Some(spare) = self.spare.take() {
            self.log.set_preallocated(spare);
        }
        if let Some(len) = self.log.preallocation_due() {
            self.spare = Some(match PreallocatedSegment::prepare(&self.disk, len) {
                Err(LogError::Full { .. }) => None,
                prepared => Some(prepared?),
            });
        }
        Ok(())
    }
}
