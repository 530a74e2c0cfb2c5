//! Inspects the data directories of stopped nodes. Each directory is locked and opened as at the start of a node, but all changes stay in memory.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_raft::entry::{Entry, Membership};
use quorate_raft::level::Level;
use quorate_raft::stored::Stored;
use quorate_raft::types::{ClusterId, EntryId, Index, NodeId, Term};
use quorate_wal::{DataDir, Log, LogError, LogOptions, Overlay, RealDisk, Tombstone, owner_of};

/// The data directories of stopped nodes, each locked as long as this value lives.
pub struct Survey {
    pub(super) survivors: Vec<Survivor>,
}

/// The data directory of one remaining node of the old cluster.
pub struct Survivor {
    /// The path of the data directory.
    pub directory: PathBuf,
    /// The content of the directory, or the reason why it cannot be read.
    pub found: Result<Found, LogError>,
}

/// The data that was found in the directory of a stopped node.
pub struct Found {
    /// The cluster that the directory belongs to.
    pub cluster: ClusterId,
    /// The node that the directory belongs to.
    pub node: NodeId,
    /// The newest known members, committed or not.
    pub membership: Arc<Membership>,
    /// The timestamp of the last entry.
    pub(super) timestamp_ms: u64,
    /// The cluster's uptime (its total time with a leader) as recorded in the last entry, in milliseconds.
    pub(super) uptime_ms: u64,
    /// The new cluster that replaces this directory's cluster, if an earlier recovery has already created one.
    pub given_up: Option<Tombstone>,
    pub(super) log: Log<Overlay<RealDisk>>,
    pub(super) stored: Stored,
    pub(super) disk: RealDisk,
}

impl Found {
    /// The highest known term.
    pub fn term(&self) -> Term {
        self.stored.hard_state.term
    }

    /// The last entry. It may be committed or not.
    pub fn last(&self) -> EntryId {
        self.stored.last
    }

    /// The last entry that the newest snapshot covers. All entries up to it are committed.
    pub fn snapshot(&self) -> Option<EntryId> {
        self.stored.snapshot.as_ref().map(|meta| meta.last)
    }

    /// A description of the damage; `None` if all data is intact.
    pub fn damage(&self) -> Option<String> {
        if let Some(covered) = self.stored.snapshot_lost {
            return Some(format!("its snapshot is lost, with all entries up to {covered}"));
        }
        let (first, last) = (self.stored.damaged.first()?, self.stored.damaged.last()?);
        Some(format!("damaged entries: {}, from {first} to {last}", self.stored.damaged.len()))
    }
}

impl Survey {
    /// Reads the data directories of stopped nodes.
    ///
    /// Pass as `max_feature_level` the [`StateMachine::max_feature_level`] of the program that will run the recovered cluster. If the data in a
    /// directory needs a higher feature level, the directory cannot be used, and [`Survivor::found`] holds the error.
    ///
    /// [`StateMachine::max_feature_level`]: crate::StateMachine::max_feature_level
    pub fn of(directories: &[PathBuf], max_feature_level: u16) -> Survey {
        let max_level = Level::supported_with(max_feature_level);
        let look = |directory: &PathBuf| Survivor {
            directory: directory.clone(),
            found: look(directory, max_level),
        };
        Survey { survivors: directories.iter().map(look).collect() }
    }

    /// The inspected directories, in the order in which they were passed to `Survey::of`.
    pub fn survivors(&self) -> &[Survivor] {
        &self.survivors
    }

    /// Iterates over the contents of the surveyed data directories. Skips the directories that could not be read.
    pub(super) fn found(&self) -> impl Iterator<Item = &Found> {
        self.survivors.iter().filter_map(|survivor| survivor.found.as_ref().ok())
    }

    /// Returns the intact directory with the most up-to-date log, compared by the term and then the index of the last entry.
    pub fn best(&self) -> Option<&Found> {
        let whole = self.found().filter(|found| found.damage().is_none());
        whole.max_by_key(|found| (found.last(), std::cmp::Reverse(found.node)))
    }

    /// Returns the content of the file TOMBSTONE from the first surveyed data directory that has this file, or `None`. An earlier recovery wrote the file
    /// to record which new cluster replaces the old one. That recovery may be unfinished.
    pub fn mark(&self) -> Option<&Tombstone> {
        self.found().find_map(|found| found.given_up.as_ref())
    }

    pub(super) fn disks(&self) -> impl Iterator<Item = (&Path, &RealDisk)> {
        let found = |survivor: &'_ Survivor| survivor.found.is_ok();
        self.survivors.iter().filter(move |survivor| found(survivor)).filter_map(|survivor| {
            survivor.found.as_ref().ok().map(|found| (survivor.directory.as_path(), &found.disk))
        })
    }

    /// The highest node id that the old cluster ever used, according to its surviving data directories.
    pub(super) fn id_highest(&self) -> u64 {
        let known = self.found().flat_map(|found| &found.stored.memberships);
        let own = self.found().map(|found| found.node.get());
        known.map(|(_, membership)| membership.highest_id()).chain(own).max().unwrap_or_default()
    }
}

fn look(directory: &Path, max_level: Level) -> Result<Found, LogError> {
    let missing =
        |what: &str| LogError::Corrupt { file: "NODE".to_owned(), offset: 0, reason: what.to_owned() };
    if !directory.is_dir() {
        return Err(missing("there is no such directory"));
    }
    let disk = RealDisk::open(directory)?;
    let owner = owner_of(&disk)?.ok_or_else(|| missing("this is not the data directory of a node"))?;
    let overlay = Overlay::new(disk.clone());
    let dir = DataDir::open(overlay)?;
    let given_up = Tombstone::read(&disk)?;
    let options = LogOptions { allow_damage: true, max_level, ..LogOptions::new(owner.cluster, None) };
    let (log, stored) = Log::open(dir, options)?;
    let newest = stored.memberships.last();
    let membership = newest.map_or_else(Arc::default, |(_, membership)| Arc::clone(membership));
    let (timestamp_ms, uptime_ms) = times_of(&log, &stored)?;
    let (cluster, node) = (owner.cluster, owner.node);
    Ok(Found { cluster, node, membership, timestamp_ms, uptime_ms, given_up, log, stored, disk })
}

/// Timestamp and uptime of the last entry, in the log or covered by the snapshot.
fn times_of(log: &Log<Overlay<RealDisk>>, stored: &Stored) -> Result<(u64, u64), LogError> {
    let covered = stored.snapshot.as_ref().map_or((0, 0), |meta| (meta.timestamp_ms, meta.uptime_ms));
    let at_least_covered =
        |entry: &Entry| (entry.timestamp_ms.max(covered.0), entry.uptime_ms.max(covered.1));
    if let Some(entry) = stored.tail.last() {
        return Ok(at_least_covered(entry));
    }
    if stored.last.index == Index(0) || !stored.damaged.is_empty() {
        return Ok(covered);
    }
    let entries =
        log.plan(stored.last.index, stored.last.index, 1).map(|plan| plan.read(log.disk())).transpose()?;
    let newest = entries.as_ref().and_then(|entries| entries.last());
    Ok(newest.map_or(covered, at_least_covered))
}
