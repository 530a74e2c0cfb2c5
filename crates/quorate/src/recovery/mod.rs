//! Recovery after the permanent loss of a quorum: inspects the data of the remaining nodes and creates a new cluster
//! from the best copy. Raft has no rule for this case (thesis 4.3), so an operator must decide.
//!
//! A [`Survey`] changes nothing. [`Survey::recover`] writes a new directory and changes no entry of an old one. The new
//! cluster has an id of its own, so a dead node that returns can never connect to it. The old directories are marked, so
//! that no node votes in the old cluster again. `docs/lost-quorum.md` tells when to use this.
//!
//! [`restore`] makes a new cluster from a backup in the same way.

mod checks;
mod restore;
mod survey;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_raft::entry::{Entry, HardState, Membership, Payload};
use quorate_raft::membership::MAX_MEMBERS;
use quorate_raft::types::{ClusterId, EntryId, NodeId};
use quorate_wal::{BootstrapPlan, LogError, Owner, RealDisk, Tombstone, bootstrap_from_log, owner_of};

use crate::config::Config;
use crate::error::StartError;
use crate::net::identity::random_u128;
use crate::runtime::start::token_hash;

pub use checks::{Loss, Refusal};
pub use restore::restore;
pub use survey::{Found, Survey, Survivor};

/// The new cluster that a recovery or a restore has created.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recovered {
    /// The id of the new cluster.
    pub cluster: ClusterId,
    /// The token from which the new cluster's id is computed. Pass it to [`crate::NodeBuilder::cluster`] when you start the node.
    pub token: String,
    /// The only member of the new cluster. After a recovery it keeps its old id; after a restore see [`restore`].
    pub node: NodeId,
    /// The last entry of the new cluster's log. It holds the new membership; all entries before it come from the old cluster. Zero if `recover` was
    /// called again and an earlier call had already written this log.
    pub last: EntryId,
    /// The new data directory.
    pub directory: PathBuf,
}

/// Why no new cluster was created.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The checks of the old data directories do not allow a recovery.
    #[error("{0}")]
    Refused(Refusal),
    /// The path for the new cluster's data directory cannot be used: it is already in use, or an earlier recovery has created the new cluster at another path.
    #[error("{} {what}", .directory.display())]
    Taken {
        /// The path at which the recovery cannot create the new cluster's data directory.
        directory: PathBuf,
        /// Why the path cannot be used, with advice.
        what: &'static str,
    },
    /// The backup cannot be used: it is damaged, incomplete, or too new for this program.
    #[error("{0}")]
    Backup(LogError),
    /// A directory cannot be read or written.
    #[error("cannot use the data directory {}: {source}", .directory.display())]
    Data {
        /// The directory that cannot be read or written.
        directory: PathBuf,
        /// The error from reading or writing the directory.
        source: LogError,
    },
    /// A call to the operating system failed, for example the renaming or removal of a directory.
    #[error("cannot {doing} {}: {source}", .directory.display())]
    System {
        /// The failed operation.
        doing: &'static str,
        /// The directory on which the operation failed.
        directory: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
}

impl Survey {
    /// Creates a new cluster in the new directory `into`, from the most up-to-date surviving directory. The caller passes the old cluster's id as
    /// `give_up`, to confirm that writes may be lost. Calling again completes an interrupted recovery, and does not change a finished one.
    ///
    /// There are three durable steps: (1) write the new directory under a temporary name, (2) mark each old directory as given up, (3) rename the new
    /// directory to `into`. If a crash occurs before any directory is marked, the next call starts over. Otherwise it continues with step 2.
    ///
    /// # Errors
    /// See [`RecoveryError`]. Old directories are marked only after the new directory is complete.
    pub fn recover(&self, into: &Path, give_up: ClusterId) -> Result<Recovered, RecoveryError> {
        self.check(Some(give_up)).map_err(RecoveryError::Refused)?;
        let beside = beside(into)?;
        if let Some(mark) = self.mark() {
            return self.finish(into, &beside, mark.clone());
        }
        make_room(into, &beside)?;
        let best = self.best().expect("a survey that passed its check has a best survivor");
        let mark =
            new_cluster(best.node).map_err(|error| system("generate a cluster id for", into, &error))?;
        let last = self.write(best, &beside, &mark)?;
        Ok(Recovered { last, ..self.finish(into, &beside, mark)? })
    }

    /// Writes the new cluster's data directory at the temporary path `beside`, from the old directory `best`.
    fn write(&self, best: &Found, beside: &Path, mark: &Tombstone) -> Result<EntryId, RecoveryError> {
        let before =
            LastEntry { id: best.stored.last, timestamp_ms: best.timestamp_ms, uptime_ms: best.uptime_ms };
        let membership = alone(mark.founder, &best.membership, self.id_highest());
        let founding = founding(mark, &before, membership, beside)?;
        let failed = |source| RecoveryError::Data { directory: beside.to_owned(), source };
        let disk = RealDisk::open(beside).map_err(failed)?;
        bootstrap_from_log(&best.log, &best.stored, &disk, &founding).map_err(failed)?;
        Ok(founding.entry.id)
    }

    /// Completes a recovery. Writes the file TOMBSTONE into each surviving data directory of the old cluster, so that no node starts on it again. Then
    /// renames the data directory of the new cluster to `into`.
    fn finish(&self, into: &Path, beside: &Path, mark: Tombstone) -> Result<Recovered, RecoveryError> {
        let owner = Owner { cluster: mark.cluster, node: mark.founder };
        let is_new = |directory: &Path| {
            directory.is_dir()
                && RealDisk::read_only(directory)
                    .and_then(|disk| owner_of(&disk))
                    .is_ok_and(|found| found == Some(owner))
        };
        let named = is_new(into);
        if !named && !is_new(beside) {
            let what = "does not hold the new cluster for which these directories were given up already: name the directory of that cluster, or \
                        remove the file TOMBSTONE in each directory if that cluster was never created";
            return Err(RecoveryError::Taken { directory: into.to_owned(), what });
        }
        for (directory, disk) in self.disks() {
            let written = mark.write(disk);
            written.map_err(|source| RecoveryError::Data { directory: directory.to_owned(), source })?;
        }
        if !named {
            give_name(beside, into)?;
        }
        Ok(Recovered {
            cluster: mark.cluster,
            token: mark.token,
            node: mark.founder,
            last: EntryId::ZERO,
            directory: into.to_owned(),
        })
    }
}

/// The id, timestamp and uptime of the last entry that the new cluster inherits from the old cluster.
struct LastEntry {
    id: EntryId,
    timestamp_ms: u64,
    uptime_ms: u64,
}

/// Builds the initial data of the new cluster. Its first own entry holds the new membership, and directly follows the old cluster's last entry.
fn founding(
    mark: &Tombstone,
    before: &LastEntry,
    membership: Membership,
    beside: &Path,
) -> Result<BootstrapPlan, RecoveryError> {
    let (node, config) = (mark.founder, Config::default());
    // The new cluster starts with the term of the old cluster's last entry, plus one. Do not use the old cluster's highest known term: a hostile
    // member may have raised it to the maximum.
    let term = before.id.term.next();
    Ok(BootstrapPlan {
        owner: Owner { cluster: mark.cluster, node },
        incarnation: random_u128().map_err(|error| system("generate an incarnation for", beside, &error))?,
        hard_state: HardState { term, vote: Some(node), rolled_back: false },
        entry: Entry {
            id: EntryId { term, index: before.id.index.next() },
            timestamp_ms: before.timestamp_ms,
            uptime_ms: before.uptime_ms,
            payload: Payload::Membership(Arc::new(membership)),
        },
        segment_bytes: config.segment_bytes,
        chunk_bytes: config.snapshot_chunk_bytes,
    })
}

/// The membership of the new cluster: `node` is the only voter. The other members of `before` may join under their old ids, which their
/// certificates name. That is safe because the cluster id is new. No other id up to `id_highest` is assigned again.
fn alone(node: NodeId, before: &Membership, id_highest: u64) -> Membership {
    let mut membership = Membership::from_voters([node]);
    membership.max_used_id = id_highest;
    let old_ids = before.members().into_iter().chain(before.reserved_ids.iter().copied());
    membership.reserved_ids = old_ids.filter(|id| *id != node).take(MAX_MEMBERS).collect();
    membership.addresses = before
        .addresses
        .iter()
        .filter(|(known, _)| **known == node)
        .map(|(id, at)| (*id, at.clone()))
        .collect();
    membership
}

/// The id and the token of a new cluster.
fn new_cluster(founder: NodeId) -> Result<Tombstone, StartError> {
    let token = format!("recovered-{:032x}", random_u128()?);
    Ok(Tombstone { cluster: ClusterId::new(token_hash(&token), random_u128()?), founder, token })
}

/// The temporary name of the new directory. It is on the same file system, so that the final rename is atomic.
fn beside(into: &Path) -> Result<PathBuf, RecoveryError> {
    let Some(name) = into.file_name() else {
        let what = "is not a valid name for a new directory";
        return Err(RecoveryError::Taken { directory: into.to_owned(), what });
    };
    let mut name = name.to_owned();
    name.push(BESIDE);
    Ok(into.with_file_name(name))
}

/// Checks that the new directory does not exist, and removes the temporary directory of an interrupted recovery.
fn make_room(into: &Path, beside: &Path) -> Result<(), RecoveryError> {
    if into.exists() {
        let what = "exists already: name a directory that does not exist, preferably on the same file system";
        return Err(RecoveryError::Taken { directory: into.to_owned(), what });
    }
    remove_unfinished(beside)
}

/// Gives the complete new directory its final name, durably.
fn give_name(beside: &Path, into: &Path) -> Result<(), RecoveryError> {
    std::fs::rename(beside, into).map_err(|source| failed("rename to", into, source))?;
    let parent = into.canonicalize().map_err(|source| failed("find", into, source))?;
    let parent = parent.parent().unwrap_or(&parent);
    let synced = File::open(parent).and_then(|parent| parent.sync_all());
    synced.map_err(|source| failed("sync", parent, source))
}

/// Removes the temporary directory of an interrupted recovery. Fails if the directory holds files that a recovery does not create.
fn remove_unfinished(beside: &Path) -> Result<(), RecoveryError> {
    if !beside.exists() {
        return Ok(());
    }
    let names = std::fs::read_dir(beside).map_err(|source| failed("read", beside, source))?;
    let known = ["LOCK", "LOG", "NODE", "PEERS", "wal", "snapshot", "LOG.tmp", "NODE.tmp", "PEERS.tmp"];
    let strangers = names.flatten().any(|entry| !known.iter().any(|name| entry.file_name() == **name));
    if strangers {
        let what = "is needed as a temporary directory, but holds files that are not from an interrupted recovery: move it away";
        return Err(RecoveryError::Taken { directory: beside.to_owned(), what });
    }
    std::fs::remove_dir_all(beside).map_err(|source| failed("remove", beside, source))
}

fn failed(doing: &'static str, directory: &Path, source: io::Error) -> RecoveryError {
    RecoveryError::System { doing, directory: directory.to_owned(), source }
}

fn system(doing: &'static str, directory: &Path, error: &StartError) -> RecoveryError {
    failed(doing, directory, io::Error::other(error.to_string()))
}

/// The suffix of the new data directory's name until the recovery is complete.
const BESIDE: &str = ".unfinished";
