//! Creates a new cluster from a backup. As after the loss of a quorum, the new cluster starts with one member and a new cluster id.

use std::path::Path;

use quorate_raft::level::Level;
use quorate_raft::types::{EntryId, NodeId};
use quorate_wal::{LogError, RealDisk, SnapshotFile, bootstrap_from_backup};

use super::{
    LastEntry, Recovered, RecoveryError, alone, beside, founding, give_name, make_room, new_cluster,
    remove_unfinished, system,
};

/// Creates a new cluster from the file `backup` ([`Backup`](crate::Backup)), in the new directory `into`. Its only member is
/// `node`, by default the voter with the lowest id in the backup. Start that node with the token in [`Recovered`], and add other members. The
/// members of the old cluster may join under their old ids, in any order.
///
/// The whole backup is checked while it is copied. `max_feature_level` is [`StateMachine::max_feature_level`] of the binary for
/// the new cluster.
///
/// # Errors
/// [`RecoveryError::Backup`] if the backup cannot be used. An error never leaves an incomplete directory `into`.
///
/// [`StateMachine::max_feature_level`]: crate::StateMachine::max_feature_level
pub fn restore(
    backup: &Path,
    into: &Path,
    node: Option<NodeId>,
    max_feature_level: u16,
) -> Result<Recovered, RecoveryError> {
    let max_level = Level::supported_with(max_feature_level);
    let opened = RealDisk::directory_of(backup)
        .and_then(|(disk, name)| SnapshotFile::open_backup(&disk, &name, max_level));
    let backup = opened.map_err(RecoveryError::Backup)?;
    let beside = beside(into)?;
    make_room(into, &beside)?;
    let last = write(backup, node, &beside);
    let (mark, last) = last.inspect_err(|_| {
        // Ignore a failed cleanup: the write error is more useful, and the next call tries the cleanup again.
        let _ = remove_unfinished(&beside);
    })?;
    give_name(&beside, into)?;
    Ok(Recovered {
        cluster: mark.cluster,
        token: mark.token,
        node: mark.founder,
        last,
        directory: into.to_owned(),
    })
}

/// Writes the new cluster's data directory from the backup, at the temporary path `beside`.
fn write(
    backup: SnapshotFile<RealDisk>,
    node: Option<NodeId>,
    beside: &Path,
) -> Result<(quorate_wal::Tombstone, EntryId), RecoveryError> {
    let meta = backup.meta();
    let node = node.or(meta.membership.voters.first().copied()).expect("a membership has a voter");
    let mark = new_cluster(node).map_err(|error| system("generate a cluster id for", beside, &error))?;
    let before = LastEntry { id: meta.last, timestamp_ms: meta.timestamp_ms, uptime_ms: meta.uptime_ms };
    // Do not copy the addresses from the backup: they belong to the old nodes, which may still run.
    let mut membership = alone(node, &meta.membership, meta.membership.highest_id());
    membership.addresses.clear();
    let founding = founding(&mark, &before, membership, beside)?;
    let failed = |source| {
        if matches!(source, LogError::Corrupt { .. }) {
            return RecoveryError::Backup(source);
        }
        RecoveryError::Data { directory: beside.to_owned(), source }
    };
    let disk = RealDisk::open(beside).map_err(failed)?;
    bootstrap_from_backup(backup, &disk, &founding).map_err(failed)?;
    Ok((mark, founding.entry.id))
}
