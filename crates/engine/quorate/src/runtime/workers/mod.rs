//! The threads that may block: [`log`] I/O, the [`applier`], and [`snapshot`] I/O. Each takes jobs
//! from its own bounded queue and reports the results to the event loop. The work on the disk
//! itself is in [`quorate_persist`], which the simulator runs too.

pub(crate) mod applier;
pub(crate) mod database;
pub(super) mod log;
pub(crate) mod snapshot;

use std::collections::VecDeque;
use std::sync::{Arc, mpsc as blocking};

use quorate_persist::SnapshotDir;
use quorate_persist::log::LogWriter;
use quorate_persist::transfer::{ChunkJob, Transfers};
use quorate_raft::types::{EntryId, Index};
use quorate_replica::apply::Applier;
use quorate_replica::state_machine::StateMachine;
use quorate_wal::{Log, RealDisk};
use tokio::sync::mpsc::{self, error::TrySendError};
use tokio_util::sync::CancellationToken;

use self::applier::{ApplierJob, ApplierWorker, MAX_APPLIER_QUEUE_LEN};
use self::database::{ExportWorker, MAX_EXPORT_QUEUE_LEN, Recipient};
use self::log::{BatchSize, LogJob, LogWorker, Preallocator, ReaderWorker};
use self::snapshot::{CheckpointWorker, ChunkWorker, PeerJob, SnapshotWorker};
use super::clock::Clock;
use super::event::{Inbox, LogRequest};
use super::maintenance::compaction::CompactionWorker;
use super::maintenance::repair::{RepairWorker, ScanResponse};
use super::maintenance::scrub::ScrubWorker;
use super::maintenance::space::SpaceWorker;
use super::maintenance::{Shared, Sleeper};
use super::proposals::ProposalQueue;
use super::state_dir::RealStateDir;
use super::waiters::Waiters;
use crate::config::Config;
use crate::error::NodeError;
use crate::net::peers::Peers;
use crate::telemetry::metrics::Counters;

/// Flow control keeps this queue far shorter. If it fills up, the disk has hung for minutes.
const MAX_LOG_QUEUE_LEN: usize = 65_536;
/// The replica has at most one read outstanding for each peer, and one for the applier.
const MAX_READER_QUEUE_LEN: usize = 256;
/// The replica requests only a few chunks at a time.
const MAX_CHUNK_QUEUE_LEN: usize = 1_024;
/// Each job of the repair thread pins a checkpoint, and each response holds a page.
const MAX_REPAIR_QUEUE_LEN: usize = 8;

/// The event loop's ends of the job queues.
pub(super) struct Jobs {
    log: mpsc::Sender<LogJob>,
    pub(super) applier: mpsc::Sender<ApplierJob>,
    chunks: mpsc::Sender<PeerJob>,
    pub(super) scan_responses: blocking::SyncSender<ScanResponse>,
    has_database: bool,
    /// Dropping these ends the threads that take no jobs.
    _running: [blocking::Sender<()>; 2],
}

/// The workers' ends of the job queues.
pub(super) struct Queues {
    log: mpsc::Receiver<LogJob>,
    pub(super) applier: mpsc::Receiver<ApplierJob>,
    chunks: mpsc::Receiver<PeerJob>,
    scan_responses: blocking::Receiver<ScanResponse>,
    space: Sleeper,
    scrub: Sleeper,
    scrub_to_log: mpsc::WeakSender<LogJob>,
}

pub(super) fn queues(has_database: bool) -> (Jobs, Queues) {
    let log = mpsc::channel(MAX_LOG_QUEUE_LEN);
    let applier = mpsc::channel(MAX_APPLIER_QUEUE_LEN);
    let chunks = mpsc::channel(MAX_CHUNK_QUEUE_LEN);
    let scan_responses = blocking::sync_channel(MAX_REPAIR_QUEUE_LEN);
    let space = blocking::channel();
    let scrub = blocking::channel();
    let jobs = Jobs {
        log: log.0,
        applier: applier.0,
        chunks: chunks.0,
        scan_responses: scan_responses.0,
        has_database,
        _running: [space.0, scrub.0],
    };
    let queues = Queues {
        log: log.1,
        applier: applier.1,
        chunks: chunks.1,
        scan_responses: scan_responses.1,
        space: Sleeper(space.1),
        scrub: Sleeper(scrub.1),
        scrub_to_log: jobs.log.downgrade(),
    };
    (jobs, queues)
}

impl Jobs {
    pub(super) fn log(&self, job: LogJob) -> Result<(), NodeError> {
        enqueue("log", &self.log, job)
    }

    pub(super) fn applier(&self, job: ApplierJob) -> Result<(), NodeError> {
        enqueue("applier", &self.applier, job)
    }

    pub(super) fn chunks(&self, job: ChunkJob<RealDisk>) -> Result<(), NodeError> {
        enqueue("chunks", &self.chunks, PeerJob::Chunk(job))
    }

    /// Asks for a snapshot of a state on disk, for the peers.
    pub(super) fn export(&self) -> Result<(), NodeError> {
        if self.has_database {
            self.applier(ApplierJob::Export(Recipient::Peers))
        } else {
            self.chunks(ChunkJob::Export)
        }
    }

    /// Queues a peer's scan, unless the queue is busy. The peer then asks again.
    pub(super) fn scan(&self, job: PeerJob) {
        offer(&self.chunks, job);
    }

    /// Queues the application's read of the log. If the queue is busy, that read fails.
    pub(super) fn plan_read(&self, request: LogRequest, through: Index) {
        offer(&self.log, LogJob::Plan { request, through });
    }
}

/// Queues a job that the replica does not limit. It must leave capacity for the limited jobs.
pub(super) fn offer<T>(queue: &mpsc::Sender<T>, job: T) {
    if queue.capacity() > queue.max_capacity() / 2 {
        let _ = queue.try_send(job);
    }
}

/// Queues a job without blocking. If the worker has exited, the supervisor knows why.
fn enqueue<T>(component: &'static str, queue: &mpsc::Sender<T>, job: T) -> Result<(), NodeError> {
    queue.try_send(job).map_err(|error| match error {
        TrySendError::Full(_) => NodeError::QueueFull { component },
        TrySendError::Closed(_) => NodeError::Exited { component },
    })
}

/// What the workers need besides the log and the applier.
pub(super) struct WorkerContext {
    pub(super) dir: SnapshotDir<RealDisk>,
    pub(super) state_dir: RealStateDir,
    pub(super) stop: CancellationToken,
    pub(super) peers: Arc<Peers>,
    pub(super) inbox: Inbox,
    pub(super) proposal_queue: Arc<ProposalQueue>,
    pub(super) clock: Clock,
    pub(super) counters: Arc<Counters>,
    pub(super) queues: Queues,
    /// The last entry of the log at the start.
    pub(super) log_end: EntryId,
    pub(super) config: Config,
    pub(super) maintenance: Arc<Shared>,
}

/// The workers of a node, ready to be run on threads.
pub(super) struct Workers<S: StateMachine> {
    pub(super) log: LogWorker,
    pub(super) reader: ReaderWorker,
    pub(super) preallocator: Preallocator,
    pub(super) applier: ApplierWorker<S>,
    pub(super) applier_jobs: mpsc::Receiver<ApplierJob>,
    pub(super) snapshots: SnapshotWorker,
    pub(super) chunks: ChunkWorker,
    pub(super) space: SpaceWorker,
    /// Which of these exist depends on where the state is.
    pub(super) checkpoints: Option<CheckpointWorker>,
    pub(super) compaction: Option<CompactionWorker>,
    pub(super) repair: Option<RepairWorker>,
    pub(super) scrub: Option<ScrubWorker>,
    pub(super) exports: Option<ExportWorker>,
}

impl WorkerContext {
    pub(super) fn into_workers<S: StateMachine>(
        self,
        log: Log<RealDisk>,
        mut applier: Applier<S>,
    ) -> Workers<S> {
        let WorkerContext {
            dir,
            state_dir,
            stop,
            peers,
            inbox,
            proposal_queue,
            clock,
            counters,
            queues,
            log_end,
            config,
            maintenance: shared,
        } = self;
        let storage = applier.storage().cloned();
        let SnapshotDir { disk, options } = dir.clone();
        let data_dir = state_dir.0.clone();
        let (repairs, repair_queue) = blocking::sync_channel(MAX_REPAIR_QUEUE_LEN);
        let (saved, checkpoints) = blocking::sync_channel(1);
        let (reader_jobs, reader_queue) = mpsc::channel(MAX_READER_QUEUE_LEN);
        // Only one snapshot, checkpoint and preallocation are in progress at a time.
        let (checkpoint_jobs, checkpoint_queue) = mpsc::channel(1);
        let (preallocate, preallocate_queue) = mpsc::channel(1);
        let (segments, preallocated) = mpsc::channel(1);
        // The queue has capacity for one job of each kind.
        let (snapshot_jobs, snapshot_queue) = mpsc::channel(2);
        let (export_jobs, export_queue) = mpsc::channel(MAX_EXPORT_QUEUE_LEN);
        let is_on_disk = applier.is_on_disk();
        let transfers = Transfers::new(dir.clone(), &applier);
        let awaits_digest = shared.outvoted_at().is_some();
        Workers {
            exports: applier.has_database().then(|| ExportWorker {
                dir: dir.clone(),
                jobs: export_queue,
                shared: Arc::clone(&shared),
                inbox: inbox.clone(),
                stop: stop.clone(),
            }),
            log: LogWorker {
                writer: LogWriter::new(log),
                jobs: queues.log,
                reader: reader_jobs,
                preallocate,
                preallocated,
                peers: Arc::clone(&peers),
                inbox: inbox.clone(),
                counters: Arc::clone(&counters),
                batch: BatchSize::default(),
            },
            reader: ReaderWorker { disk: disk.clone(), jobs: reader_queue, inbox: inbox.clone() },
            preallocator: Preallocator { disk: disk.clone(), jobs: preallocate_queue, segments },
            applier_jobs: queues.applier,
            applier: ApplierWorker {
                applier,
                inbox: inbox.clone(),
                proposal_queue,
                clock,
                dir: dir.clone(),
                stop: stop.clone(),
                snapshots: snapshot_jobs,
                checkpoints: checkpoint_jobs,
                exports: export_jobs,
                recipients: Vec::new(),
                state_dir: state_dir.clone(),
                counters: Arc::clone(&counters),
                maintenance: Arc::clone(&shared),
                backlog: VecDeque::new(),
                held_since: None,
                awaits_digest,
                waiters: Waiters::default(),
                log_end,
            },
            checkpoints: storage.clone().map(|storage| CheckpointWorker {
                dir: dir.clone(),
                state_dir,
                storage,
                shared: Arc::clone(&shared),
                repairs,
                saved,
                jobs: checkpoint_queue,
                inbox: inbox.clone(),
                counters: Arc::clone(&counters),
            }),
            compaction: storage.clone().map(|storage| CompactionWorker { storage, checkpoints }),
            repair: storage.clone().map(|storage| RepairWorker {
                storage,
                jobs: repair_queue,
                responses: queues.scan_responses,
                peers: Arc::clone(&peers),
                inbox: inbox.clone(),
                shared: Arc::clone(&shared),
                counters: Arc::clone(&counters),
                stop,
            }),
            scrub: (is_on_disk && config.scrub_bytes_per_second > 0).then(|| ScrubWorker {
                storage,
                disk,
                options,
                log: queues.scrub_to_log,
                inbox: inbox.clone(),
                bytes_per_second: config.scrub_bytes_per_second,
                shared: Arc::clone(&shared),
                counters,
                sleeper: queues.scrub,
            }),
            space: SpaceWorker {
                data_dir,
                reserved_bytes: config.reserved_bytes,
                shared: Arc::clone(&shared),
                inbox: inbox.clone(),
                sleeper: queues.space,
            },
            snapshots: SnapshotWorker {
                dir,
                jobs: snapshot_queue,
                shared: Arc::clone(&shared),
                inbox: inbox.clone(),
            },
            chunks: ChunkWorker { transfers, jobs: queues.chunks, inbox, shared, peers },
        }
    }
}
