//! Chooses the snapshot from which a node starts. Also decides whether the log can be opened if a
//! snapshot is damaged or missing. `docs/internals/log-format.md` lists the possible cases.

use quorate_raft::snapshot::SnapshotMeta;
use quorate_raft::types::{EntryId, Index};

use crate::disk::Disk;
use crate::error::{LogError, Warning};
use crate::format::segment::SEGMENT_DIR;
use crate::log::index::LogIndex;
use crate::recovery::open::{LogOptions, StateStorage};
use crate::snapshot;
use crate::snapshot::file::{Origin, SNAPSHOT_DIR, SnapshotFile, SnapshotOptions, file_name};

/// The result of the search for the snapshot from which a node starts.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct SnapshotSelection {
    /// The newest intact snapshot that leaves no gap before the log.
    pub(crate) snapshot: Option<SnapshotMeta>,
    /// Whether the snapshot came from a peer and a crash interrupted its install.
    pub(crate) unfinished: bool,
    /// The last entry that a lost snapshot is known to have covered. `None` unless the log is
    /// compacted and no usable snapshot is left.
    pub(crate) lost: Option<EntryId>,
    /// Snapshots that cannot be used: damaged, or they end before the log begins.
    unusable: Vec<(EntryId, Origin)>,
    pub(crate) warnings: Vec<Warning>,
}

impl SnapshotSelection {
    /// Finds the newest intact snapshot that leaves no gap before the log. Changes nothing. With
    /// `allow_damage`, damaged snapshots are skipped, and it is not an error if no snapshot is
    /// left. A checkpoint counts only if it matches `storage`, and nothing counts that `baseline`
    /// does not accept.
    pub(crate) fn find<D: Disk + Clone>(
        disk: &D,
        options: &SnapshotOptions,
        index: &LogIndex,
        &LogOptions { storage, allow_damage, baseline, .. }: &LogOptions,
    ) -> Result<SnapshotSelection, LogError> {
        let mut selection = SnapshotSelection::default();
        let base = index.base();
        let mut covered = index.base();
        for last in quarantined_local(disk)? {
            check_taken(last, index)?;
            covered = newer(covered, last);
        }
        let files = snapshot::list(disk)?;
        let has_checkpoints = files.iter().any(|(_, origin)| *origin == Origin::Checkpoint);
        for (last, origin) in files.into_iter().rev() {
            if origin != Origin::Received {
                check_taken(last, index)?;
            }
            // Other checkpoints are left alone. The storage may merely not be mounted.
            if origin == Origin::Checkpoint {
                covered = newer(covered, last);
                let may_match = match storage {
                    StateStorage::InMemory => false,
                    StateStorage::OnDisk(id) => id.index == last.index,
                    StateStorage::Unknown => true,
                };
                if !may_match || last.index < base.index {
                    continue;
                }
            }
            let meta = match verify(disk, options, last, origin) {
                Ok(meta) => meta,
                Err(LogError::Corrupt { file, offset, reason }) if allow_damage => {
                    selection.warnings.push(Warning { file, offset, reason });
                    selection.unusable.push((last, origin));
                    if index.holds(last) {
                        covered = newer(covered, last);
                    }
                    continue;
                }
                Err(error) => return Err(error),
            };
            if origin == Origin::Checkpoint
                && matches!(storage, StateStorage::OnDisk(id) if id != meta.checkpoint_id())
            {
                continue;
            }
            if !baseline.accepts(&meta) {
                // A checkpoint stays until a peer's snapshot has replaced its storage.
                selection.unusable.extend((origin != Origin::Checkpoint).then_some((last, origin)));
                continue;
            }
            if last.index < base.index {
                let reason =
                    format!("the snapshot ends with {last}, but the log begins after {base}");
                if !allow_damage {
                    return Err(LogError::corrupt(&file_name(last, origin), 0, reason)); // Rule R6 in docs/internals/log-format.md.
                }
                selection.warnings.push(Warning {
                    file: file_name(last, origin),
                    offset: 0,
                    reason,
                });
                selection.unusable.push((last, origin));
                continue;
            }
            selection.unfinished = !index.holds(last);
            if selection.unfinished && (last.index == base.index || !selection.unusable.is_empty())
            {
                let reason =
                    format!("the log does not contain {last}, the last entry of this snapshot"); // Case D18 in docs/internals/log-format.md.
                return Err(LogError::corrupt(&file_name(last, origin), 0, reason));
            }
            selection.snapshot = Some(meta);
            return Ok(selection);
        }
        if base.index > Index(0) {
            let what = if has_checkpoints {
                "the state machine's storage is missing or damaged, or belongs to another log"
            } else {
                "the snapshot of the earlier entries is missing or damaged"
            };
            let reason = format!("the log begins after {base}, and {what}");
            if !allow_damage {
                return Err(LogError::corrupt(SNAPSHOT_DIR, 0, reason)); // Rule R6 in docs/internals/log-format.md.
            }
            // It is no damage if an upgrade has chosen the state of another node.
            if base != baseline.last_command {
                selection.warnings.push(Warning {
                    file: SNAPSHOT_DIR.to_owned(),
                    offset: 0,
                    reason,
                });
            }
            selection.lost = Some(covered);
        }
        Ok(selection)
    }

    /// Renames unusable snapshots so that they are not read again. They are kept for investigation
    /// until a newer snapshot exists. The renames need not be durable, because the next startup
    /// would repeat them.
    pub(crate) fn quarantine<D: Disk>(&self, disk: &D) -> Result<(), LogError> {
        for (last, origin) in &self.unusable {
            let name = file_name(*last, *origin);
            let renamed = disk.rename(&name, &format!("{name}{QUARANTINE_SUFFIX}"));
            renamed.map_err(|error| LogError::io("cannot rename", &name, error))?;
        }
        Ok(())
    }
}

/// Removes the unusable snapshots (files `*.quarantined`) that end at or before the entry `newest`.
/// Called when a newer snapshot is durable.
pub(crate) fn remove_quarantined<D: Disk>(disk: &D, newest: EntryId) -> Result<(), LogError> {
    for (last, origin) in list_quarantined(disk)? {
        if last.index <= newest.index {
            let name = format!("{}{QUARANTINE_SUFFIX}", file_name(last, origin));
            disk.remove(&name).map_err(|error| LogError::io("cannot remove", &name, error))?;
        }
    }
    Ok(())
}

/// Reads and checks a snapshot, and returns its metadata.
fn verify<D: Disk + Clone>(
    disk: &D,
    options: &SnapshotOptions,
    last: EntryId,
    origin: Origin,
) -> Result<SnapshotMeta, LogError> {
    let found = SnapshotFile::open_as(disk, options, last, origin)?;
    let meta = found.meta().clone();
    found.check_up_to(MAX_CHECKED_ATTACHMENT_BYTES)?;
    Ok(meta)
}

/// Checks that the log is consistent with a snapshot that this node took. The snapshot's last
/// entry, `last`, must be in the log or already compacted. The check also works for a damaged
/// snapshot, because `last` comes from the file name. See case D18 in
/// `docs/internals/log-format.md`.
fn check_taken(last: EntryId, index: &LogIndex) -> Result<(), LogError> {
    if last.index < index.base().index || index.holds(last) {
        return Ok(());
    }
    let reason = format!(
        "the log ends with {} and does not contain {last}, the last entry of a snapshot that this node took",
        index.last()
    );
    Err(LogError::corrupt(SEGMENT_DIR, 0, reason))
}

fn newer(one: EntryId, other: EntryId) -> EntryId {
    if other.index > one.index { other } else { one }
}

/// The last entry of each unusable snapshot (file `*.quarantined`) that this node took itself.
fn quarantined_local<D: Disk>(disk: &D) -> Result<Vec<EntryId>, LogError> {
    let taken = |(last, origin)| (origin != Origin::Received).then_some(last);
    Ok(list_quarantined(disk)?.into_iter().filter_map(taken).collect())
}

fn list_quarantined<D: Disk>(disk: &D) -> Result<Vec<(EntryId, Origin)>, LogError> {
    let names = disk
        .list(SNAPSHOT_DIR)
        .map_err(|error| LogError::io("cannot list", SNAPSHOT_DIR, error))?;
    Ok(names
        .iter()
        .filter_map(|name| snapshot::parse_name(name.strip_suffix(QUARANTINE_SUFFIX)?))
        .collect())
}

/// Reading all attachments would keep a node with a large state from answering for a long time. They
/// were verified when they arrived, and the storage checks whatever it reads.
const MAX_CHECKED_ATTACHMENT_BYTES: u64 = 1 << 20;
const QUARANTINE_SUFFIX: &str = ".quarantined";
