//! The real log over a simulated disk, opened as a node opens it.

use quorate_raft::bootstrap::ClusterRecord;
use quorate_raft::entry::{Entry, Membership};
use quorate_raft::level::Level;
use quorate_raft::stored::Stored;
use quorate_raft::types::{ClusterId, EntryId, GroupId, Index, NodeId, StartId};
use quorate_wal::{
    DataDir, Identity, Log, LogError, LogOptions, NodeRecord, Owner, SnapshotOptions, StateStorage,
    owner_of,
};

use crate::disk::SimDisk;
use crate::rng::Rng;
use crate::runner::profile::Limits;

/// The contents of a node's opened data directory.
pub(crate) struct Opened {
    /// The opened write-ahead log.
    pub(crate) log: Log<SimDisk>,
    /// The recovered state from which the Raft core starts.
    pub(crate) stored: Stored,
    /// All undamaged entries of the log.
    pub(crate) entries: Vec<Entry>,
    /// The identity of the node that owns the data directory.
    pub(crate) identity: Identity<SimDisk>,
}

/// Opens a node's data directory. A new directory joins `wanted.cluster` and gets `incarnation`.
/// The node's binary supports feature levels up to `max_level`.
pub(crate) fn open_directory(
    disk: &SimDisk,
    wanted: Owner,
    incarnation: u128,
    limits: &Limits,
    max_level: Level,
    storage: StateStorage,
) -> Result<Opened, LogError> {
    let dir = DataDir::open(disk.clone())?;
    let (identity, _) = Identity::open_or_create(&dir, wanted, incarnation)?;
    let Limits { max_window_bytes, segment_bytes, .. } = *limits;
    let options = LogOptions {
        segment_bytes,
        max_window_bytes,
        allow_damage: true,
        max_level,
        storage,
        ..identity.log_options()
    };
    let (log, stored) = Log::open(dir, options)?;
    let entries = held(&log, disk, &stored)?;
    Ok(Opened { log, stored, entries, identity })
}

/// Returns the `StartId` that a process would use if it started on this disk. If a new id is
/// needed, it is generated from 0 instead of a random number. Does not change the disk.
pub(crate) fn next_start(disk: &SimDisk) -> Option<StartId> {
    let dir = DataDir::open(disk.fork(Rng::new(0))).ok()?;
    let (identity, _) = Identity::open_or_create(&dir, owner_of(dir.disk()).ok()??, 0).ok()?;
    Some(identity.start())
}

/// Opens a node's log. `voters` are the initial voters, or empty for a joining node. Returns the
/// log, the recovered state and all undamaged entries.
pub fn open(
    disk: &SimDisk,
    voters: &[NodeId],
    max_window_bytes: usize,
    segment_bytes: u64,
) -> Result<(Log<SimDisk>, Stored, Vec<Entry>), LogError> {
    let record = NodeRecord::read(disk)?.and_then(|record| record.cluster);
    let ClusterRecord { id: cluster, baseline, .. } =
        record.unwrap_or(ClusterRecord::joined(CLUSTER));
    let storage = disk.state_storage();
    let options = LogOptions {
        cluster,
        storage,
        baseline,
        ..options(voters, max_window_bytes, segment_bytes)
    };
    let (log, stored) = Log::open(DataDir::open(disk.clone())?, options)?;
    let entries = held(&log, disk, &stored)?;
    Ok((log, stored, entries))
}

/// All undamaged entries of the log: the older entries, read from the disk, followed by
/// `stored.tail`.
fn held(log: &Log<SimDisk>, disk: &SimDisk, stored: &Stored) -> Result<Vec<Entry>, LogError> {
    let before = stored.tail.first().map_or(stored.last.index, |first| first.id.index.prev());
    let mut entries = Vec::new();
    let mut next = stored.base.index.next();
    for damaged in &stored.damaged {
        entries.extend(read(log, disk, next, damaged.index.prev())?);
        next = damaged.index.next();
    }
    entries.extend(read(log, disk, next, before)?);
    entries.extend_from_slice(&stored.tail);
    Ok(entries)
}

fn options(voters: &[NodeId], max_window_bytes: usize, segment_bytes: u64) -> LogOptions {
    let bootstrap = (!voters.is_empty()).then(|| Membership::from_voters(voters.iter().copied()));
    LogOptions {
        segment_bytes,
        max_window_bytes,
        allow_damage: true,
        ..LogOptions::new(CLUSTER, bootstrap)
    }
}

/// The ids of all entries of a log, damaged or not.
pub(crate) fn ids_of(stored: &Stored) -> Vec<EntryId> {
    let mut ids = Vec::new();
    let ends =
        stored.term_starts.iter().skip(1).map(|next| next.index).chain([stored.last.index.next()]);
    for (first, end) in stored.term_starts.iter().zip(ends) {
        ids.extend(
            (first.index.0..end.0).map(|index| EntryId { term: first.term, index: Index(index) }),
        );
    }
    ids
}

/// The snapshot settings for the scripted protocol tests in `golden`. They split a snapshot into
/// very small chunks.
pub const SNAPSHOTS: SnapshotOptions =
    SnapshotOptions { cluster: CLUSTER, group: GroupId(0), chunk_bytes: 64, max_level: Level::MAX };

/// The snapshot settings for simulated nodes, with the chunk size of the run.
pub(crate) fn snapshot_options(
    cluster: ClusterId,
    limits: &Limits,
    max_level: Level,
) -> SnapshotOptions {
    SnapshotOptions { cluster, chunk_bytes: limits.chunk_bytes, max_level, ..SNAPSHOTS }
}

/// Reads all entries in `from..=through` from the log.
pub fn read(
    log: &Log<SimDisk>,
    disk: &SimDisk,
    from: Index,
    through: Index,
) -> Result<Vec<Entry>, LogError> {
    let mut entries: Vec<Entry> = Vec::new();
    let mut next = from;
    while next <= through {
        let plan = log.plan(next, through, usize::MAX).expect("the range is in the log");
        entries.extend(plan.read(disk)?);
        next = entries.last().expect("a plan reads at least one entry").id.index.next();
    }
    Ok(entries)
}

/// The id of the clusters in scripted tests, which skip the bootstrap.
const CLUSTER: ClusterId = ClusterId(*b"simulated cluste");
