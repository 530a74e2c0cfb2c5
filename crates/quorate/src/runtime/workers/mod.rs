//! The threads that may block: [`log`] I/O, the [`applier`], and [`snapshot`] I/O. Each takes jobs
//! from its own bounded queue and reports the results to the event loop.

pub(crate) mod applier;
pub(super) mod log;
pub(super) mod snapshot;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use quorate_replica::apply::Applier;
use quorate_replica::state_machine::StateMachine;
use quorate_wal::{Log, RealDisk, SnapshotOptions, StateStorage};
use tokio::sync::mpsc::{self, error::TrySendError};
use tokio_util::sync::CancellationToken;

use self::applier::{ApplierJob, ApplierWorker, MAX_APPLIER_QUEUE_LEN};
use self::log::{LogJob, LogWorker, Preallocator, ReaderWorker};
use self::snapshot::{CheckpointWorker, ChunkJob, ChunkWorker, SnapshotWorker};
use super::clock::Clock;
use super::event::Event;
use super::state_dir::StateDir;
use crate::error::NodeError;
use crate::net::peers::Peers;
use crate::telemetry::metrics::Counters;

/// Flow control keeps this queue far shorter. If it fills up, the disk has hung for minutes.
const MAX_LOG_QUEUE_LEN: usize = 65_536;
/// The replica has at most one read outstanding for each peer, and one for the applier.
const MAX_READER_QUEUE_LEN: usize = 256;
/// The replica requests only a few chunks at a time.
const MAX_CHUNK_QUEUE_LEN: usize = 1_024;

/// The event loop's ends of the job queues.
pub(super) struct Jobs {
    log: mpsc::Sender<LogJob>,
    pub(super) applier: mpsc::Sender<ApplierJob>,
    chunks: mpsc::Sender<ChunkJob>,
}

/// The workers' ends of the job queues.
pub(super) struct Queues {
    log: mpsc::Receiver<LogJob>,
    pub(super) applier: mpsc::Receiver<ApplierJob>,
    chunks: mpsc::Receiver<ChunkJob>,
}

pub(super) fn queues() -> (Jobs, Queues) {
    let log = mpsc::channel(MAX_LOG_QUEUE_LEN);
    let applier = mpsc::channel(MAX_APPLIER_QUEUE_LEN);
    let chunks = mpsc::channel(MAX_CHUNK_QUEUE_LEN);
    (
        Jobs { log: log.0, applier: applier.0, chunks: chunks.0 },
        Queues { log: log.1, applier: applier.1, chunks: chunks.1 },
    )
}

impl Jobs {
    pub(super) fn log(&self, job: LogJob) -> Result<(), NodeError> {
        enqueue("log", &self.log, job)
    }

    pub(super) fn applier(&self, job: ApplierJob) -> Result<(), NodeError> {
        enqueue("applier", &self.applier, job)
    }

    pub(super) fn chunks(&self, job: ChunkJob) -> Result<(), NodeError> {
        enqueue("chunks", &self.chunks, job)
    }
}

/// Queues a job without blocking. If the worker has exited, the supervisor knows why.
fn enqueue<T>(component: &'static str, queue: &mpsc::Sender<T>, job: T) -> Result<(), NodeError> {
    queue.try_send(job).map_err(|error| match error {
        TrySendError::Full(_) => NodeError::QueueFull { component },
        TrySendError::Closed(_) => NodeError::Exited { component },
    })
}

/// A snapshot stream that fails once the node is stopping, which should not take minutes.
struct Cancellable<'a, T>(T, &'a CancellationToken);

impl<T> Cancellable<'_, T> {
    fn check(&mut self) -> io::Result<&mut T> {
        if self.1.is_cancelled() {
            Err(io::Error::other(NodeError::Stopped))
        } else {
            Ok(&mut self.0)
        }
    }
}

impl<T: io::Read> io::Read for Cancellable<'_, T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.check()?.read(buffer)
    }
}

impl<T: io::Write> io::Write for Cancellable<'_, T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.check()?.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// What the workers need besides the log and the applier.
pub(super) struct WorkerContext {
    pub(super) disk: RealDisk,
    pub(super) state: StateStorage,
    pub(super) state_dir: StateDir,
    pub(super) stop: CancellationToken,
    pub(super) snapshot_options: SnapshotOptions,
    pub(super) peers: Arc<Peers>,
    pub(super) inbox: mpsc::Sender<Event>,
    pub(super) clock: Clock,
    pub(super) counters: Arc<Counters>,
    pub(super) queues: Queues,
}

/// The workers of a node, ready to be run on threads.
pub(super) struct Workers<S: StateMachine> {
    pub(super) log: LogWorker,
    pub(super) reader: ReaderWorker,
    pub(super) preallocator: Preallocator,
    pub(super) applier: ApplierWorker<S>,
    pub(super) snapshots: SnapshotWorker,
    pub(super) checkpoints: CheckpointWorker,
    pub(super) chunks: ChunkWorker,
}

impl WorkerContext {
    pub(super) fn into_workers<S: StateMachine>(
        self,
        log: Log<RealDisk>,
        applier: Applier<S>,
    ) -> Workers<S> {
        let WorkerContext {
            disk,
            state,
            state_dir,
            stop,
            snapshot_options: options,
            peers,
            inbox,
            clock,
            counters,
            queues,
        } = self;
        let (reader_jobs, reader_queue) = mpsc::channel(MAX_READER_QUEUE_LEN);
        // Only one snapshot, checkpoint and preallocation are in progress at a time.
        let (checkpoint_jobs, checkpoint_queue) = mpsc::channel(1);
        let (snapshot_jobs, snapshot_queue) = mpsc::channel(1);
        let (preallocate, preallocate_queue) = mpsc::channel(1);
        let (segments, preallocated) = mpsc::channel(1);
        Workers {
            log: LogWorker {
                log,
                jobs: queues.log,
                reader: reader_jobs,
                preallocate,
                preallocated,
                peers,
                inbox: inbox.clone(),
                counters: Arc::clone(&counters),
                disk_full: false,
            },
            reader: ReaderWorker { disk: disk.clone(), jobs: reader_queue, inbox: inbox.clone() },
            preallocator: Preallocator { disk: disk.clone(), jobs: preallocate_queue, segments },
            applier: ApplierWorker {
                applier,
                jobs: queues.applier,
                inbox: inbox.clone(),
                clock,
                disk: disk.clone(),
                options,
                state,
                stop: stop.clone(),
                snapshots: snapshot_jobs,
                checkpoints: checkpoint_jobs,
                counters: Arc::clone(&counters),
                backlog: VecDeque::new(),
                held_since: None,
            },
            checkpoints: CheckpointWorker {
                disk: disk.clone(),
                options,
                state_dir,
                jobs: checkpoint_queue,
                inbox: inbox.clone(),
                counters: Arc::clone(&counters),
            },
            snapshots: SnapshotWorker {
                disk: disk.clone(),
                options,
                state,
                stop,
                jobs: snapshot_queue,
                inbox: inbox.clone(),
                counters,
            },
            chunks: ChunkWorker { disk, options, jobs: queues.chunks, inbox, incoming: None },
        }
    }
}
