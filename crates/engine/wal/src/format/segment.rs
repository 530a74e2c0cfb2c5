//! Segment files: their names, their header sector, and their atomic creation.
//!
//! ```text
//!  0       8         12      16        32        40       48                           72      80           96      508   512
//!  ├───────┼─────────┼───────┼─────────┼─────────┼────────┼────────────────────────────┼───────┼────────────┼───────┼─────┤
//!  │ magic │ version │ group │ cluster │ segment │ length │ previous: end, term, index │ batch │ term, vote │ zeros │ CRC │
//!  └───────┴─────────┴───────┴─────────┴─────────┴────────┴────────────────────────────┴───────┴────────────┴───────┴─────┘
//! ```

use std::io;

use bytes::{Buf, BufMut};
use quorate_raft::entry::HardState;
use quorate_raft::types::{ClusterId, EntryId, GroupId, Index};

use crate::disk::Disk;
use crate::error::LogError;
use crate::format::record::SECTOR;
use crate::format::version;
use crate::log::preallocate::{PREALLOCATED_FILE, PreallocatedSegment};

/// A position in the log: segment number and byte offset. Positions are ordered as the log was
/// written.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Position {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
}

/// The first sector of a segment: the state of the log when the segment was created. The sector is
/// durable before the segment gets its name.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) struct SegmentHeader {
    pub(crate) cluster: ClusterId,
    pub(crate) group: GroupId,
    /// The number of the segment, as in its file name.
    pub(crate) segment: u64,
    /// The length of the file in bytes.
    pub(crate) len: u64,
    /// Where the last batch of the previous segment ends; 0 in the first segment.
    pub(crate) previous_end: u64,
    /// The last entry of the log when the segment was created. The first entry in the segment has
    /// the next index, or a lower one after a truncation.
    pub(crate) previous: EntryId,
    /// The number of the first batch in the segment.
    pub(crate) batch: u64,
    /// Term and vote. Each segment repeats them, so that compaction may remove the older segments.
    pub(crate) hard_state: HardState,
}

/// The summary of a segment that the log keeps in memory. Compaction uses it to decide which
/// segments to remove.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) struct SegmentSummary {
    pub(crate) segment: u64,
    /// The last entry of the log when the segment was created.
    pub(crate) previous: EntryId,
    /// The lowest index of all entries in the segment, truncated entries included; `None` if the
    /// segment holds no entry.
    pub(crate) lowest: Option<Index>,
}

impl SegmentSummary {
    pub(crate) fn note(&mut self, index: Index) {
        self.lowest = Some(self.lowest.map_or(index, |lowest| lowest.min(index)));
    }
}

impl SegmentHeader {
    /// Encodes the segment header as one sector.
    pub(crate) fn encode(&self) -> [u8; SECTOR] {
        let mut sector = [0; SECTOR];
        let mut out = &mut sector[..];
        out.put_slice(MAGIC);
        out.put_u32_le(version::FIRST);
        out.put_u32_le(self.group.0);
        out.put_slice(&self.cluster.0);
        for number in [
            self.segment,
            self.len,
            self.previous_end,
            self.previous.term.0,
            self.previous.index.0,
            self.batch,
            self.hard_state.to_words()[0],
            self.hard_state.to_words()[1],
        ] {
            out.put_u64_le(number);
        }
        let checksum = crc32c::crc32c(&sector[..CHECKED]);
        sector[CHECKED..].copy_from_slice(&checksum.to_le_bytes());
        sector
    }

    /// Decodes the header sector of the file `file`.
    pub(crate) fn decode(file: &str, sector: &[u8; SECTOR]) -> Result<SegmentHeader, LogError> {
        let mut fields = &sector[..CHECKED];
        let mut checksum = &sector[CHECKED..];
        let whole = checksum.get_u32_le() == crc32c::crc32c(fields);
        if fields[..8] != *MAGIC {
            return Err(LogError::corrupt(file, 0, "not a log segment (bad magic number)"));
        }
        fields.advance(8);
        let found = fields.get_u32_le();
        if !whole {
            return Err(LogError::corrupt(file, 0, "segment header checksum mismatch"));
        }
        version::check(file, found)?;
        let group = GroupId(fields.get_u32_le());
        let mut cluster = ClusterId([0; 16]);
        fields.copy_to_slice(&mut cluster.0);
        Ok(SegmentHeader {
            cluster,
            group,
            segment: fields.get_u64_le(),
            len: fields.get_u64_le(),
            previous_end: fields.get_u64_le(),
            previous: EntryId::new(fields.get_u64_le(), fields.get_u64_le()),
            batch: fields.get_u64_le(),
            hard_state: HardState::from_words([fields.get_u64_le(), fields.get_u64_le()])
                .ok_or_else(|| LogError::corrupt(file, 0, "term or vote is out of range"))?,
        })
    }
}

/// Creates a segment, using the preallocated file if there is one.
///
/// The header is synced under a temporary name before the file is renamed, so a segment always has
/// a valid header. A crash leaves at most a temporary file, which recovery removes.
///
/// # Errors
/// [`LogError::Full`] if there is no space, in which case nothing is left behind. Any other error
/// is fatal.
pub(crate) fn create<D: Disk>(
    disk: &D,
    header: &SegmentHeader,
    preallocated: Option<PreallocatedSegment<D::File>>,
) -> Result<D::File, LogError> {
    assert!(header.len.is_multiple_of(SECTOR as u64), "a segment is made of whole sectors");
    assert!(header.len > SECTOR as u64, "a segment is longer than its header");
    let name = segment_name(header.segment);
    let (file, tmp_name) = match preallocated {
        Some(preallocated) => {
            assert!(
                preallocated.len == header.len,
                "the preallocated file has the segment's length"
            );
            (preallocated.file, PREALLOCATED_FILE.to_owned())
        }
        None => {
            let tmp_name = format!("{name}{TMP_SUFFIX}");
            (reserve(disk, &tmp_name, header.len)?, tmp_name)
        }
    };
    let failed = |error| LogError::io("cannot create", &tmp_name, error);
    disk.write_at(&file, &header.encode(), 0).map_err(failed)?;
    disk.sync(&file).map_err(failed)?;
    disk.rename(&tmp_name, &name).map_err(failed)?;
    disk.sync_dir(SEGMENT_DIR).map_err(failed)?;
    Ok(file)
}

/// Creates a temporary file of `len` bytes with reserved space. An older file with this name is
/// removed.
pub(crate) fn reserve<D: Disk>(disk: &D, name: &str, len: u64) -> Result<D::File, LogError> {
    let segment = name.trim_end_matches(TMP_SUFFIX);
    let failed = |error| LogError::io("cannot create", name, error);
    match disk.remove(name) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
        Ok(()) | Err(_) => {}
    }
    let file = disk.create(name).map_err(|error| full_or(segment, len, error, failed))?;
    if let Err(error) = disk.allocate(&file, len) {
        // Frees the space that was allocated. If this fails, the next startup removes the file.
        let _ = disk.remove(name);
        return Err(full_or(segment, len, error, failed));
    }
    Ok(file)
}

fn full_or(
    name: &str,
    bytes: u64,
    error: io::Error,
    otherwise: impl FnOnce(io::Error) -> LogError,
) -> LogError {
    if [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded].contains(&error.kind()) {
        LogError::Full { file: name.to_owned(), bytes }
    } else {
        otherwise(error)
    }
}

/// The file name of a segment.
pub(crate) fn segment_name(segment: u64) -> String {
    format!("{SEGMENT_DIR}/{segment:016x}{SUFFIX}")
}

/// The number of the segment with this file name, or `None` if no segment has such a name.
pub(crate) fn segment_of_name(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(SUFFIX)?;
    let segment = u64::from_str_radix(digits, 16).ok()?;
    (segment_name(segment).strip_prefix(SEGMENT_DIR)?.strip_prefix('/')? == name).then_some(segment)
}

/// The number of the first segment of a new log.
pub(crate) const FIRST_SEGMENT: u64 = 1;
/// The value of `previous_end` in the header of a segment that has no predecessor, because it
/// begins the log after a received snapshot.
pub(crate) const NO_PREDECESSOR: u64 = u64::MAX;
/// The smallest permitted length of a segment, in bytes.
pub(crate) const MIN_SEGMENT_BYTES: u64 = 4096;
/// The longest segment in bytes: recovery holds one segment in memory.
pub(crate) const MAX_SEGMENT_BYTES: usize = 1 << 30;
/// The directory of the segments.
pub(crate) const SEGMENT_DIR: &str = "wal";
/// The file name suffix of a temporary file that is still being written.
pub(crate) const TMP_SUFFIX: &str = ".tmp";
const SUFFIX: &str = ".seg";
const MAGIC: &[u8; 8] = b"QRTELOG\n";
/// The offset of the header's checksum, which covers all bytes before it.
const CHECKED: usize = SECTOR - 4;
