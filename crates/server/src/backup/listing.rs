//! Works out from the names of its objects which moments an archive can restore.

use std::fmt;
use std::time::{Duration, SystemTime};

use serde::Serialize;

use super::format::{BaseName, HEAD, Head, Objects, PurgesName, SegmentName};
use super::{Archive, ArchiveError, Result};

/// What an archive holds.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct ArchiveSummary {
    /// The id of the cluster that has written it: 32 hex digits.
    pub cluster: String,
    /// The number of bases.
    pub bases: u64,
    /// The periods that can be restored, oldest first. There are several if the log has gaps.
    pub ranges: Vec<RestorableRange>,
}

/// A period in which every moment and every log index can be restored. Both ends are included.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct RestorableRange {
    /// The first log index.
    pub first_index: u64,
    /// The first moment, in milliseconds since the Unix epoch.
    pub first_ms: u64,
    /// The last log index.
    pub last_index: u64,
    /// The last moment, in milliseconds since the Unix epoch.
    pub last_ms: u64,
}

impl fmt::Display for RestorableRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = timestamp(self.first_ms);
        let last = timestamp(self.last_ms);
        write!(f, "{first} to {last} (index {} to {})", self.first_index, self.last_index)
    }
}

pub(super) fn timestamp(time_ms: u64) -> impl fmt::Display {
    // The formatter fails after the year 9999.
    const MAX_MS: u64 = 253_402_300_799_999;
    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(time_ms.min(MAX_MS));
    humantime::format_rfc3339_millis(time)
}

/// The objects of an archive that has at least one base. All lists are in ascending order.
pub(super) struct Listing {
    pub(super) objects: Objects,
    pub(super) head: Head,
    pub(super) bases: Vec<BaseName>,
    pub(super) segments: Vec<SegmentName>,
    pub(super) purges: Vec<PurgesName>,
}

impl Archive {
    /// Returns which moments can be restored, without reading the data.
    ///
    /// # Errors
    /// [`ArchiveError::Empty`] if nothing can, or if the store fails.
    pub async fn list(&self) -> Result<ArchiveSummary> {
        Ok(Listing::read(self).await?.summary())
    }
}

impl Listing {
    pub(super) async fn read(archive: &Archive) -> Result<Listing> {
        // The head comes first, so that the lists have all that it counts, even during an upload.
        let head = archive.read_head().await?;
        let bases = archive.names().await?;
        if bases.is_empty() {
            return Err(ArchiveError::Empty);
        }
        let (cluster, head) = head.ok_or_else(|| ArchiveError::Incomplete(format!("{HEAD} is")))?;
        Ok(Listing {
            objects: Objects { archive: archive.clone(), cluster },
            head,
            bases,
            segments: archive.names().await?,
            purges: archive.names().await?,
        })
    }

    pub(super) fn summary(&self) -> ArchiveSummary {
        ArchiveSummary {
            cluster: self.objects.cluster.to_string(),
            bases: self.bases.len() as u64,
            ranges: self.ranges(),
        }
    }

    /// Iterates over the segments that continue the log after `index`, as far as it has no hole.
    pub(super) fn segments_after(&self, mut index: u64) -> impl Iterator<Item = SegmentName> {
        self.segments.iter().copied().filter(move |segment| {
            let continues = segment.first <= index + 1 && index < segment.last;
            if continues {
                index = segment.last;
            }
            continues
        })
    }

    pub(super) fn ranges(&self) -> Vec<RestorableRange> {
        let mut ranges: Vec<RestorableRange> = Vec::new();
        for base in &self.bases {
            if ranges.last().is_some_and(|range| base.index <= range.last_index) {
                continue;
            }
            let end = self.segments_after(base.index).last();
            let (last_index, time_ms) =
                end.map_or((base.index, base.time_ms), |end| (end.last, end.time_ms));
            ranges.push(RestorableRange {
                first_index: base.index,
                first_ms: base.time_ms,
                last_index,
                last_ms: self.complete_ms(last_index, time_ms),
            });
        }
        ranges
    }

    /// The last moment that the log up to an entry certainly covers. The next entry can have the
    /// same timestamp, unless the head says otherwise.
    fn complete_ms(&self, index: u64, time_ms: u64) -> u64 {
        let gaps = self.head.gaps.iter().map(|gap| (gap.after, gap.complete_ms));
        let marks = gaps.chain([(self.head.index, self.head.complete_ms)]);
        let reached = marks.filter(|(mark, _)| *mark <= index).map(|(_, complete_ms)| complete_ms);
        reached.fold(time_ms.saturating_sub(1), u64::max)
    }

    /// Checks that the log ends after a range only because it was not uploaded any further.
    pub(super) fn check_end(&self, range: &RestorableRange) -> Result<()> {
        let end = range.last_index;
        let is_at_gap = self.head.gaps.iter().any(|gap| (gap.after..gap.through).contains(&end));
        if end >= self.head.index || is_at_gap {
            return Ok(());
        }
        Err(ArchiveError::Incomplete(format!("the log entries after index {end} are")))
    }
}
