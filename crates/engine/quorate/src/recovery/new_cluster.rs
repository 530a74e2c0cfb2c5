//! What a restore and a recovery have in common: the identity and first entry of the new cluster,
//! and writing its data directory atomically.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_persist::failure::STATE_DIR;
use quorate_raft::entry::{Entry, HardState, Membership, Payload};
use quorate_raft::membership::MAX_MEMBERS;
use quorate_raft::types::{ClusterId, EntryId, NodeId};
use quorate_wal::{BootstrapPlan, Owner, Tombstone};

use super::{RECOVERED_TOKEN_PREFIX, Recovered, RecoveryError};
use crate::config::Config;
use crate::net::identity::{random_u128, token_hash};

const STAGING_SUFFIX: &str = ".unfinished";
/// Everything that an interrupted attempt can have left in the staging directory.
const STAGED_FILES: [&str; 10] = [
    "LOCK",
    "LOG",
    "NODE",
    "PEERS",
    "wal",
    "snapshot",
    STATE_DIR,
    "LOG.tmp",
    "NODE.tmp",
    "PEERS.tmp",
];

/// The last entry that the new cluster inherits from the old one.
#[derive(Copy, Clone)]
pub(super) struct LastEntry {
    pub(super) id: EntryId,
    pub(super) timestamp_ms: u64,
    pub(super) uptime_ms: u64,
}

impl LastEntry {
    /// How many milliseconds the entry's timestamp is ahead of this host's clock; 0 if it is not.
    pub(super) fn ahead_ms(&self) -> u64 {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.timestamp_ms.saturating_sub(u64::try_from(now.as_millis()).unwrap_or(u64::MAX))
    }
}

/// The new data directory. It is written under a temporary name next to `path`, so that renaming it
/// is atomic.
///
/// If `path` exists, it may be a mount point. The directory is then written inside it, and its
/// contents are moved up, with `NODE` last: no node starts on a log without that file.
pub(super) struct Destination<'a> {
    pub(super) path: &'a Path,
    pub(super) staging: PathBuf,
}

impl Destination<'_> {
    pub(super) fn new(path: &Path) -> Result<Destination<'_>, RecoveryError> {
        if path.is_dir() {
            return Ok(Destination { path, staging: path.join(STAGING_SUFFIX) });
        }
        let mut name = path
            .file_name()
            .ok_or_else(|| invalid(path, "is not a valid name for a new directory"))?
            .to_owned();
        name.push(STAGING_SUFFIX);
        Ok(Destination { path, staging: path.with_file_name(name) })
    }

    /// Checks that the destination is empty or absent, and cleans up after an interrupted attempt.
    pub(super) fn prepare(&self) -> Result<(), RecoveryError> {
        let is_allowed = |name: &OsStr| name == STAGING_SUFFIX || name == "lost+found";
        let is_empty = fs::read_dir(self.path)
            .is_ok_and(|entries| entries.flatten().all(|entry| is_allowed(&entry.file_name())));
        if self.path.exists() && !is_empty {
            return Err(invalid(self.path, "already exists: choose a new or an empty directory"));
        }
        self.remove_staging()
    }

    pub(super) fn remove_staging(&self) -> Result<(), RecoveryError> {
        let staging = &self.staging;
        if !staging.exists() {
            return Ok(());
        }
        let entries = fs::read_dir(staging).map_err(system("read", staging))?;
        if entries
            .flatten()
            .any(|entry| !STAGED_FILES.iter().any(|name| entry.file_name() == *name))
        {
            let reason =
                "is needed as a temporary directory, but contains unrelated files: move it away";
            return Err(invalid(staging, reason));
        }
        fs::remove_dir_all(staging).map_err(system("remove", staging))
    }

    /// Durably gives the staging directory its final name.
    pub(super) fn commit(&self) -> Result<(), RecoveryError> {
        if self.staging.starts_with(self.path) {
            return self.move_up().map_err(system("move the data into", self.path));
        }
        fs::rename(&self.staging, self.path).map_err(system("rename to", self.path))?;
        let absolute = self.path.canonicalize().map_err(system("resolve", self.path))?;
        let parent = absolute.parent().unwrap_or(&absolute);
        File::open(parent).and_then(|parent| parent.sync_all()).map_err(system("sync", parent))
    }

    fn move_up(&self) -> io::Result<()> {
        let move_up = |name: &OsStr| fs::rename(self.staging.join(name), self.path.join(name));
        let entries = fs::read_dir(&self.staging)?.collect::<io::Result<Vec<_>>>()?;
        for name in entries.iter().map(fs::DirEntry::file_name).filter(|name| name != "NODE") {
            move_up(&name)?;
        }
        File::open(self.path)?.sync_all()?;
        move_up("NODE".as_ref())?;
        fs::remove_dir(&self.staging)?;
        File::open(self.path)?.sync_all()
    }

    /// Generates a new cluster whose only member is `node`, and whose first entry directly follows
    /// `last`. Returns its identity, in the form of a tombstone for the old cluster, and the plan
    /// for its data directory.
    pub(super) fn plan(
        &self,
        node: NodeId,
        last: LastEntry,
        membership: Membership,
    ) -> Result<(Tombstone, BootstrapPlan), RecoveryError> {
        let random = || random_u128().map_err(system("generate an id for", self.path));
        let token = format!("{RECOVERED_TOKEN_PREFIX}{:032x}", random()?);
        let cluster = ClusterId::new(token_hash(&token), random()?);
        // Not the highest term that the old cluster has seen: a hostile member may have raised that
        // to the maximum.
        let term = last.id.term.next();
        let config = Config::default();
        let plan = BootstrapPlan {
            owner: Owner { cluster, node },
            incarnation: random()?,
            hard_state: HardState { term, vote: Some(node), rolled_back: false },
            entry: Entry {
                id: EntryId { term, index: last.id.index.next() },
                timestamp_ms: last.timestamp_ms,
                uptime_ms: last.uptime_ms,
                payload: Payload::Membership(Arc::new(membership)),
            },
            first_entries: Vec::new(),
            segment_bytes: config.segment_bytes,
            chunk_bytes: config.snapshot_chunk_bytes,
        };
        Ok((Tombstone { cluster, founder: node, token }, plan))
    }

    pub(super) fn into_recovered(
        self,
        tombstone: Tombstone,
        last: Option<EntryId>,
        ahead_ms: u64,
    ) -> Recovered {
        let Tombstone { cluster, founder: node, token } = tombstone;
        let time_ahead = Duration::from_millis(ahead_ms);
        Recovered { cluster, token, node, last, directory: self.path.to_owned(), time_ahead }
    }
}

/// Returns a membership in which `node` is the only voter.
///
/// The other members of `old` may rejoin under the ids in their certificates, which is safe because
/// the cluster id is new. No other id up to `max_used_id` is assigned again.
pub(super) fn sole_voter(node: NodeId, old: &Membership, max_used_id: u64) -> Membership {
    let mut membership = Membership::from_voters([node]);
    membership.max_used_id = max_used_id;
    let old_ids = old.members().into_iter().chain(old.reserved_ids.iter().copied());
    membership.reserved_ids = old_ids.filter(|id| *id != node).take(MAX_MEMBERS).collect();
    membership
}

pub(super) fn invalid(directory: &Path, reason: &'static str) -> RecoveryError {
    RecoveryError::InvalidDestination { directory: directory.to_owned(), reason }
}

fn system(operation: &'static str, directory: &Path) -> impl FnOnce(io::Error) -> RecoveryError {
    move |source| RecoveryError::System { operation, directory: directory.to_owned(), source }
}
