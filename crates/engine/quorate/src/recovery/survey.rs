//! Reads the data directories of stopped nodes, and creates a new cluster from the best one.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use quorate_raft::entry::{Entry, Membership};
use quorate_raft::level::Level;
use quorate_raft::stored::Stored;
use quorate_raft::types::{ClusterId, EntryId, Index, NodeId, Term};
use quorate_replica::state_machine::Codec;
use quorate_wal::{
    DataDir, Log, LogError, LogOptions, Overlay, Owner, RealDisk, StateStorage, Tombstone,
    bootstrap_from_log, owner_of,
};

use super::new_cluster::{Destination, LastEntry, invalid, sole_voter};
use super::restore::first_entries;
use super::{Recovered, RecoveryError, RecoveryRefusal};
use crate::node::encode_decodable;
use crate::runtime::state_dir::RealStateDir;

/// The data directories of the nodes that survived the loss of a quorum. They stay locked until
/// this value is dropped.
///
/// # Examples
///
/// ```
/// use quorate::recovery::{DataLoss, Survey};
///
/// # use quorate::testing::{Counter, TestCluster};
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let cluster = TestCluster::start(3, Counter::default).await?;
/// # let node = cluster.node(cluster.leader().await);
/// # node.propose(1).await?;
/// # for node in cluster.nodes() { node.shutdown_now().await?; }
/// # let dir = tempfile::tempdir()?;
/// # let surviving_dir = cluster.data_dir(node.id());
/// # let new_dir = dir.path().join("new");
/// // Two of three nodes are gone for good.
/// let survey = Survey::open([surviving_dir], 1);
/// survey.check()?;
/// assert!(matches!(survey.data_loss(), DataLoss::Possible { .. }));
///
/// let best = survey.best().expect("a survey that passes its check has an intact directory");
/// let recovered = survey.recover(new_dir, best.cluster)?;
/// assert_eq!(recovered.node, best.node);
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Survey {
    survivors: Vec<Survivor>,
}

/// One of the directories in a [`Survey`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Survivor {
    /// The path of the directory.
    pub directory: PathBuf,
    /// What the directory contains, or why it cannot be read.
    pub data: Result<NodeData, LogError>,
}

/// The contents of a stopped node's data directory.
pub struct NodeData {
    /// The cluster that the directory belongs to.
    pub cluster: ClusterId,
    /// The node that the directory belongs to.
    pub node: NodeId,
    /// The latest membership in the log, whether committed or not.
    pub membership: Arc<Membership>,
    /// The cluster that replaced this one, if an earlier recovery has marked the directory.
    pub tombstone: Option<Tombstone>,
    last: LastEntry,
    log: Log<Overlay<RealDisk>>,
    stored: Stored,
    disk: RealDisk,
    /// `None` unless there is intact storage.
    state_dir: Option<RealStateDir>,
}

/// Data that a directory has lost.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Damage {
    /// The snapshot that the log builds on is unreadable, or the storage of an
    /// [`OnDisk`](crate::OnDisk) state machine is missing or damaged.
    Snapshot {
        /// The last entry that it covered.
        last: EntryId,
    },
    /// Some log entries are unreadable.
    Entries {
        /// How many.
        count: usize,
        /// The first of them.
        first: EntryId,
        /// The last of them.
        last: EntryId,
    },
}

impl Survey {
    /// Locks and reads the data directories of stopped nodes, without changing them. A directory
    /// that cannot be read is reported in [`Survivor::data`].
    ///
    /// `max_feature_level` is the [`max_feature_level`](crate::StateMachine::max_feature_level) of
    /// the binary that will run the new cluster. A directory that needs a higher level counts as
    /// unreadable.
    pub fn open(
        directories: impl IntoIterator<Item = impl AsRef<Path>>,
        max_feature_level: u16,
    ) -> Survey {
        Survey::open_verified(directories, max_feature_level, |_| Ok(()))
    }

    /// Like [`open`](Self::open), for a state on disk. For each node, `verify` receives the
    /// directory of its store or database, and should read all of it, as `LsmStore::verify` does.
    /// Storage for which it fails counts as lost, so no cluster is built on it.
    pub fn open_verified(
        directories: impl IntoIterator<Item = impl AsRef<Path>>,
        max_feature_level: u16,
        verify: impl Fn(&Path) -> io::Result<()>,
    ) -> Survey {
        let max_level = Level::supported_with(max_feature_level);
        let survivors = directories.into_iter().map(|directory| {
            let directory = directory.as_ref();
            Survivor {
                directory: directory.to_owned(),
                data: NodeData::read(directory, max_level, &verify),
            }
        });
        Survey { survivors: survivors.collect() }
    }

    /// Returns the directories, in the order in which they were passed to [`open`](Self::open).
    pub fn survivors(&self) -> &[Survivor] {
        &self.survivors
    }

    /// Returns the intact directory with the most up-to-date log, by the term and then the index of
    /// its last entry.
    pub fn best(&self) -> Option<&NodeData> {
        let intact = self.readable().filter(|data| data.damage().is_none());
        intact.max_by_key(|data| (data.last(), Reverse(data.node)))
    }

    /// Returns the tombstone that an earlier, possibly unfinished, recovery left in any of the
    /// directories.
    pub fn tombstone(&self) -> Option<&Tombstone> {
        self.readable().find_map(|data| data.tombstone.as_ref())
    }

    /// Creates a new cluster from the [best](Self::best) directory, in the directory `into`, which
    /// must be empty or absent.
    ///
    /// `old_cluster` is the id of the cluster to abandon; passing it confirms that you accept the
    /// [data loss](Self::data_loss). The old directories keep their data, but get a tombstone so
    /// that no node can start from them again.
    ///
    /// The call is idempotent: repeat it with the same arguments to complete an interrupted
    /// recovery.
    ///
    /// # Errors
    ///
    /// See [`RecoveryError`]. The old directories are only marked once the new one is complete.
    pub fn recover(
        &self,
        into: impl AsRef<Path>,
        old_cluster: ClusterId,
    ) -> Result<Recovered, RecoveryError> {
        self.recover_with::<()>(into, old_cluster, &[])
    }

    /// Like [`recover`](Self::recover), with `commands` of the state machine that the new cluster applies
    /// right after the entries of the old one.
    ///
    /// # Errors
    ///
    /// As `recover`, and [`RecoveryError::InvalidCommand`] if one of `commands` does not decode again.
    pub fn recover_with<C: Codec>(
        &self,
        into: impl AsRef<Path>,
        old_cluster: ClusterId,
        commands: &[C],
    ) -> Result<Recovered, RecoveryError> {
        let commands: Result<Vec<_>, _> = commands.iter().map(encode_decodable).collect();
        let commands = commands.map_err(RecoveryError::InvalidCommand)?;
        self.check()?;
        let best = self.best().ok_or(RecoveryRefusal::NoDirectories)?;
        if best.cluster != old_cluster {
            return Err(RecoveryRefusal::WrongClusterId { actual: best.cluster }.into());
        }
        // There are three durable steps: write the staging directory, write the tombstones, and
        // rename. After a crash, the next call starts over unless it finds a tombstone.
        let destination = Destination::new(into.as_ref())?;
        let (tombstone, last) = match self.tombstone() {
            Some(tombstone) => (tombstone.clone(), None),
            None => self
                .stage(best, &destination, &commands)
                .map(|(tombstone, last)| (tombstone, Some(last)))?,
        };
        self.finish(&destination, &tombstone)?;
        Ok(destination.into_recovered(tombstone, last, best.last.ahead_ms()))
    }

    fn stage(
        &self,
        best: &NodeData,
        destination: &Destination<'_>,
        commands: &[Bytes],
    ) -> Result<(Tombstone, EntryId), RecoveryError> {
        destination.prepare()?;
        let mut membership = sole_voter(best.node, &best.membership, self.max_used_id());
        membership.addresses.extend(
            best.membership.addresses.get(&best.node).map(|address| (best.node, address.clone())),
        );
        let (tombstone, mut plan) = destination.plan(best.node, best.last, membership)?;
        plan.first_entries = first_entries(&plan, commands);
        RealDisk::open(&destination.staging)
            .and_then(|disk| {
                best.state_dir.iter().try_for_each(|dir| dir.copy_to(&destination.staging))?;
                Ok(disk)
            })
            .and_then(|disk| bootstrap_from_log(&best.log, &best.stored, &disk, &plan))
            .map_err(|source| RecoveryError::Data {
                directory: destination.staging.clone(),
                source,
            })?;
        Ok((tombstone, plan.entry.id))
    }

    fn finish(
        &self,
        destination: &Destination<'_>,
        tombstone: &Tombstone,
    ) -> Result<(), RecoveryError> {
        let owner = Owner { cluster: tombstone.cluster, node: tombstone.founder };
        let holds_new_cluster = |directory: &Path| {
            directory.is_dir()
                && RealDisk::read_only(directory)
                    .and_then(|disk| owner_of(&disk))
                    .is_ok_and(|found| found == Some(owner))
        };
        let is_committed = holds_new_cluster(destination.path);
        if !is_committed && !holds_new_cluster(&destination.staging) {
            let reason = "does not contain the cluster that was already created from these directories: pass that cluster's \
                          directory, or, if it is gone and was never started, delete the TOMBSTONE file from each directory";
            return Err(invalid(destination.path, reason));
        }
        for Survivor { directory, data } in &self.survivors {
            let Ok(data) = data else { continue };
            tombstone
                .write(&data.disk)
                .map_err(|source| RecoveryError::Data { directory: directory.clone(), source })?;
        }
        if is_committed { Ok(()) } else { destination.commit() }
    }

    pub(super) fn readable(&self) -> impl Iterator<Item = &NodeData> {
        self.survivors.iter().filter_map(|survivor| survivor.data.as_ref().ok())
    }

    /// Returns the highest node id that any of the directories knows to have been used.
    fn max_used_id(&self) -> u64 {
        let memberships = self.readable().flat_map(|data| &data.stored.memberships);
        let own_ids = self.readable().map(|data| data.node.get());
        memberships
            .map(|(_, membership)| membership.highest_id())
            .chain(own_ids)
            .max()
            .unwrap_or_default()
    }
}

impl NodeData {
    /// Returns the highest term that the node has seen.
    pub fn term(&self) -> Term {
        self.stored.hard_state.term
    }

    /// Returns the last entry of the log, whether committed or not.
    pub fn last(&self) -> EntryId {
        self.last.id
    }

    /// Returns the last entry that the latest snapshot covers. All entries up to it are committed.
    pub fn snapshot(&self) -> Option<EntryId> {
        self.stored.snapshot.as_ref().map(|meta| meta.last)
    }

    /// Returns what the directory has lost, or `None` if it is intact.
    pub fn damage(&self) -> Option<Damage> {
        if let Some(last) = self.stored.snapshot_lost {
            return Some(Damage::Snapshot { last });
        }
        let damaged = &self.stored.damaged;
        Some(Damage::Entries {
            count: damaged.len(),
            first: *damaged.first()?,
            last: *damaged.last()?,
        })
    }

    /// Opens a directory as a starting node would, but keeps all changes in memory.
    fn read(
        directory: &Path,
        max_level: Level,
        verify: &dyn Fn(&Path) -> io::Result<()>,
    ) -> Result<NodeData, LogError> {
        let missing = |reason: &str| LogError::Corrupt {
            file: "NODE".to_owned(),
            offset: 0,
            reason: reason.to_owned(),
        };
        if !directory.is_dir() {
            return Err(missing("no such directory"));
        }
        let disk = RealDisk::open(directory)?;
        let Owner { cluster, node } =
            owner_of(&disk)?.ok_or_else(|| missing("not a data directory"))?;
        let dir = DataDir::open(Overlay::new(disk.clone()))?;
        let tombstone = Tombstone::read(&disk)?;
        let state_dir = Some(RealStateDir(directory.to_owned())).filter(|dir| {
            dir.seems_intact() && dir.current().and_then(|path| verify(&path)).is_ok()
        });
        let storage =
            if state_dir.is_some() { StateStorage::Unknown } else { StateStorage::InMemory };
        let (log, stored) = Log::open(
            dir,
            LogOptions { allow_damage: true, max_level, storage, ..LogOptions::new(cluster, None) },
        )?;
        let membership = stored
            .memberships
            .last()
            .map_or_else(Arc::default, |(_, membership)| Arc::clone(membership));
        let last = last_entry(&log, &stored)?;
        Ok(NodeData { cluster, node, membership, tombstone, last, log, stored, disk, state_dir })
    }
}

/// Finds the times of the last entry, which is either in the log or covered by the snapshot.
fn last_entry(log: &Log<Overlay<RealDisk>>, stored: &Stored) -> Result<LastEntry, LogError> {
    let (timestamp_ms, uptime_ms) =
        stored.snapshot.as_ref().map_or((0, 0), |meta| (meta.timestamp_ms, meta.uptime_ms));
    let from_snapshot = LastEntry { id: stored.last, timestamp_ms, uptime_ms };
    let from_entry = |entry: &Entry| LastEntry {
        id: stored.last,
        timestamp_ms: entry.timestamp_ms.max(timestamp_ms),
        uptime_ms: entry.uptime_ms.max(uptime_ms),
    };
    if let Some(entry) = stored.tail.last() {
        return Ok(from_entry(entry));
    }
    if stored.last.index == Index(0) || !stored.damaged.is_empty() {
        return Ok(from_snapshot);
    }
    let entries = log
        .plan(stored.last.index, stored.last.index, 1)
        .map(|plan| plan.read(log.disk()))
        .transpose()?;
    Ok(entries.as_ref().and_then(|entries| entries.last()).map_or(from_snapshot, from_entry))
}

impl fmt::Debug for NodeData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeData")
            .field("cluster", &self.cluster)
            .field("node", &self.node)
            .field("last", &self.last())
            .field("membership", &self.membership)
            .field("damage", &self.damage())
            .finish_non_exhaustive()
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Damage::Snapshot { last } => {
                write!(f, "the snapshot of all entries up to {last} is lost or damaged")
            }
            Damage::Entries { count, first, last } => {
                write!(f, "damaged entries: {count}, from {first} to {last}")
            }
        }
    }
}
