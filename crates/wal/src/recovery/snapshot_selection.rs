//! Chooses the snapshot from which a node starts. Also decides whether the log can be opened if a snapshot is damaged or missing.
//! `docs/log-format.md` lists the possible cases.

use quorate_raft::snapshot::SnapshotMeta;
use quorate_raft::types::{EntryId, Index};

use crate::disk::Disk;
use crate::error::{LogError, Note};
use crate::format::segment::SEGMENT_DIR;
use crate::log::index::LogIndex;
use crate::snapshot;
use crate::snapshot::file::{Origin, SNAPSHOT_DIR, SnapshotFile, SnapshotOptions, file_name};

/// The result of the search for the snapshot from which a node starts.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Meeting {
    /// The newest intact snapshot that leaves no gap before the log.
    pub(crate) snapshot: Option<SnapshotMeta>,
    /// Whether the snapshot came from a peer and a crash interrupted its install.
    pub(crate) unfinished: bool,
    /// The last entry that a lost snapshot is known to have covered. `None` unless the log is compacted and no usable snapshot is left.
    pub(crate) lost: Option<EntryId>,
    /// Snapshots that cannot be used: damaged, or they end before the log begins.
    aside: Vec<(EntryId, Origin)>,
    pub(crate) notes: Vec<Note>,
}

impl Meeting {
    /// Finds the newest intact snapshot that leaves no gap before the log. Changes nothing. With `damage_kept`, damaged
    /// snapshots are skipped, and it is not an error if no snapshot is left.
    pub(crate) fn find<D: Disk + Clone>(
        disk: &D,
        options: &SnapshotOptions,
        index: &LogIndex,
        damage_kept: bool,
    ) -> Result<Meeting, LogError> {
        let mut meeting = Meeting::default();
        let (base, mut covered) = (index.base(), index.base());
        for last in aside_taken(disk)? {
            check_taken(last, index)?;
            covered = newer(covered, last);
        }
        for (last, origin) in snapshot::list(disk)?.into_iter().rev() {
            if origin == Origin::Taken {
                check_taken(last, index)?;
            }
            let meta = match whole(disk, options, last, origin) {
                Ok(meta) => meta,
                Err(LogError::Corrupt { file, offset, what }) if damage_kept => {
                    meeting.notes.push(Note { file, offset, what });
                    meeting.aside.push((last, origin));
                    if holds(index, last) {
                        covered = newer(covered, last);
                    }
                    continue;
                }
                Err(error) => return Err(error),
            };
            if last.index < base.index {
                let what = format!("the snapshot ends with {last}, but the log begins after {base}");
                if !damage_kept {
                    return Err(LogError::corrupt(&file_name(last, origin), 0, what)); // Rule R6 in docs/log-format.md.
                }
                meeting.notes.push(Note { file: file_name(last, origin), offset: 0, what });
                meeting.aside.push((last, origin));
                continue;
            }
            meeting.unfinished = !holds(index, last);
            if meeting.unfinished && (last.index == base.index || !meeting.aside.is_empty()) {
                let what = format!("the log does not hold {last}, with which this snapshot ends"); // Case D18 in docs/log-format.md.
                return Err(LogError::corrupt(&file_name(last, origin), 0, what));
            }
            meeting.snapshot = Some(meta);
            return Ok(meeting);
        }
        if base.index > Index(0) {
            let what = format!(
                "the log begins after {base}, and the snapshot of the earlier entries is missing or damaged"
            );
            if !damage_kept {
                return Err(LogError::corrupt(SNAPSHOT_DIR, 0, what)); // Rule R6 in docs/log-format.md.
            }
            meeting.notes.push(Note { file: SNAPSHOT_DIR.to_owned(), offset: 0, what });
            meeting.lost = Some(covered);
        }
        Ok(meeting)
    }

    /// Renames the snapshots that cannot be used, so that no start reads them again. They are kept for an
    /// investigation until a newer snapshot exists. The renames need not be durable: the next start repeats them.
    pub(crate) fn put_aside<D: Disk>(&self, disk: &D) -> Result<(), LogError> {
        for (last, origin) in &self.aside {
            let name = file_name(*last, *origin);
            let renamed = disk.rename(&name, &format!("{name}{ASIDE}"));
            renamed.map_err(|error| LogError::io("cannot rename", &name, error))?;
        }
        Ok(())
    }
}

/// Removes the unusable snapshots (files `*.aside`) that end at or before the entry `newest`. Called when a newer
/// snapshot is durable.
pub(crate) fn remove_aside<D: Disk>(disk: &D, newest: EntryId) -> Result<(), LogError> {
    for (last, origin) in list_aside(disk)? {
        if last.index <= newest.index {
            let name = format!("{}{ASIDE}", file_name(last, origin));
            disk.remove(&name).map_err(|error| LogError::io("cannot remove", &name, error))?;
        }
    }
    Ok(())
}

/// Reads and checks a whole snapshot, and returns its metadata.
fn whole<D: Disk + Clone>(
    disk: &D,
    options: &SnapshotOptions,
    last: EntryId,
    origin: Origin,
) -> Result<SnapshotMeta, LogError> {
    let found = SnapshotFile::open_as(disk, options, last, origin)?;
    let meta = found.meta().clone();
    found.check()?;
    Ok(meta)
}

/// Checks that the log is consistent with a snapshot that this node took. The snapshot's last entry, `last`, must be in the log or already compacted.
/// The check also works for a damaged snapshot, because `last` comes from the file name. See case D18 in `docs/log-format.md`.
fn check_taken(last: EntryId, index: &LogIndex) -> Result<(), LogError> {
    if last.index < index.base().index || holds(index, last) {
        return Ok(());
    }
    let what = format!(
        "the log ends with {} and does not hold {last}, of which this node took a snapshot",
        index.last()
    );
    Err(LogError::corrupt(SEGMENT_DIR, 0, what))
}

fn holds(index: &LogIndex, id: EntryId) -> bool {
    (index.base().index..=index.last().index).contains(&id.index) && index.term_at(id.index) == id.term
}

fn newer(one: EntryId, other: EntryId) -> EntryId {
    if other.index > one.index { other } else { one }
}

/// The last entry of each unusable snapshot (file `*.aside`) that this node took itself.
fn aside_taken<D: Disk>(disk: &D) -> Result<Vec<EntryId>, LogError> {
    let taken = |(last, origin)| (origin == Origin::Taken).then_some(last);
    Ok(list_aside(disk)?.into_iter().filter_map(taken).collect())
}

fn list_aside<D: Disk>(disk: &D) -> Result<Vec<(EntryId, Origin)>, LogError> {
    let names = disk.list(SNAPSHOT_DIR).map_err(|error| LogError::io("cannot list", SNAPSHOT_DIR, error))?;
    Ok(names.iter().filter_map(|name| snapshot::parse_name(name.strip_suffix(ASIDE)?)).collect())
}

/// The suffix that is added to the file name of an unusable snapshot.
const ASIDE: &str = ".aside";
