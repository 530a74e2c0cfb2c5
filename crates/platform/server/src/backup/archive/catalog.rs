//! What an archive has, less what has turned out to be unusable.

use std::collections::{BTreeMap, BTreeSet};

use quorate::internal::Entry;
use serde::Serialize;
use tokio::time::Instant;

use super::chain::Chain;
use super::names::{BaseName, DISPUTED, HEAD, Name, PurgesName, SegmentName};
use super::objects::{Head, Objects, if_intact};
use super::{Archive, Link, RestorableRange};
use crate::backup::{ArchiveError, BaseSummary, Result};

const DISPUTE_WARNING: &str = "a leader has found another history than its own in this archive, so a copy of a node has been running. Check that its data is not the copy's";

/// What an archive holds.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct ArchiveSummary {
    /// The id of the cluster that has written it: 32 hex digits.
    pub cluster: String,
    /// The number of bases.
    pub bases: u64,
    /// What the newest of them holds. Only [`Archive::verify`] reads that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub newest_base: Option<BaseSummary>,
    /// The periods that can be restored, oldest first. There are several if the log has gaps,
    /// or is forked.
    pub ranges: Vec<RestorableRange>,
    /// The first index at which the archive has two different entries, if there is one.
    pub fork_index: Option<u64>,
    /// What else an operator should know before relying on it.
    pub warnings: Vec<String>,
}

/// Two different entries at one index.
pub(in crate::backup) struct Fork {
    pub(in crate::backup) index: u64,
    /// The earlier of their timestamps.
    pub(in crate::backup) time_ms: u64,
    segments: [SegmentName; 2],
}

impl Fork {
    pub(in crate::backup) fn error(&self) -> ArchiveError {
        let [object, other] = self.segments.map(Name::name);
        ArchiveError::Forked { object, other }
    }
}

/// The objects of an archive with their sizes, except for the parts of files.
pub(in crate::backup) struct Catalog {
    pub(in crate::backup) objects: Objects,
    /// When the listing began.
    pub(in crate::backup) listed_at: Instant,
    /// `None` if it is missing or damaged.
    pub(in crate::backup) head: Option<Head>,
    pub(in crate::backup) bases: BTreeMap<BaseName, u64>,
    pub(in crate::backup) segments: BTreeMap<SegmentName, u64>,
    pub(in crate::backup) purges: BTreeMap<PurgesName, u64>,
    /// The names of the bases and segments that are left out of the chain.
    pub(in crate::backup) unusable: BTreeSet<String>,
    /// Why they are.
    pub(in crate::backup) damage: Vec<ArchiveError>,
    pub(in crate::backup) is_disputed: bool,
}

impl Archive {
    /// Returns which moments can be restored, provided that the objects are intact. It reads only
    /// those that overlap.
    ///
    /// # Errors
    /// [`ArchiveError::Empty`] if there is no base, or if the store fails.
    pub async fn list(&self) -> Result<ArchiveSummary> {
        let mut catalog = Catalog::open(self).await?;
        let fork = catalog.find_fork(&mut BTreeSet::new()).await?;
        Ok(catalog.summary(fork.as_ref()))
    }
}

impl Catalog {
    /// Lists an archive of any cluster. It must have a base.
    pub(in crate::backup) async fn open(archive: &Archive) -> Result<Catalog> {
        let (_, cluster) = archive.find_owner().await?.ok_or(ArchiveError::Empty)?;
        let catalog = Catalog::list(&Objects { archive: archive.clone(), cluster }).await?;
        if catalog.bases.is_empty() { Err(ArchiveError::Empty) } else { Ok(catalog) }
    }

    pub(in crate::backup) async fn list(objects: &Objects) -> Result<Catalog> {
        let listed_at = Instant::now();
        // In this order, each object comes before those that it builds on, even during an upload.
        let head = if_intact(objects.read(HEAD).await)?;
        let bases = objects.archive.names().await?;
        let purges = objects.archive.names().await?;
        let segments = list_segments(&objects.archive).await?;
        let mut catalog = Catalog {
            objects: objects.clone(),
            listed_at,
            head,
            bases,
            segments,
            purges,
            unusable: BTreeSet::new(),
            damage: Vec::new(),
            is_disputed: objects.archive.get(DISPUTED).await?.is_some(),
        };
        // A directory is listed in any order, which can miss one new file and still find the next.
        let last_index = catalog.last_index();
        if catalog.chain().links().next_back().is_some_and(|link| link.index < last_index) {
            let again = list_segments(&objects.archive).await?;
            catalog.segments.extend(again.into_iter().filter(|(it, _)| it.to.index <= last_index));
        }
        Ok(catalog)
    }

    /// Handles the result of reading something that the base or segment `name` needs. Damage makes
    /// that unusable, and gives `None`.
    pub(in crate::backup) fn note<T>(
        &mut self,
        name: String,
        result: Result<T>,
    ) -> Result<Option<T>> {
        match result {
            Err(error) if error.is_damage() => {
                self.unusable.insert(name);
                self.damage.push(error);
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    fn usable<const N: usize, T: Name<N>>(&self, objects: &BTreeMap<T, u64>) -> Vec<T> {
        let unusable: BTreeSet<T> =
            self.unusable.iter().filter_map(|name| T::parse(name)).collect();
        objects.keys().copied().filter(|name| !unusable.contains(name)).collect()
    }

    pub(in crate::backup) fn chain(&self) -> Chain {
        Chain::new(self.usable(&self.bases).into_iter(), self.usable(&self.segments).into_iter())
    }

    /// The entries at which an object says that the log has ended at some time.
    pub(in crate::backup) fn links(&self) -> impl Iterator<Item = Link> {
        let head = self.head.iter().map(|head| head.link);
        head.chain(self.bases.keys().map(|it| it.link)).chain(self.segments.keys().map(|it| it.to))
    }

    /// The index that the archive would reach if nothing were missing.
    pub(in crate::backup) fn last_index(&self) -> u64 {
        self.links().map(|link| link.index).max().unwrap_or(0)
    }

    /// Whether `range` goes as far as the archive would if nothing were missing.
    pub(in crate::backup) fn reaches_latest(&self, range: Option<&RestorableRange>) -> bool {
        range.is_some_and(|range| range.last_index == self.last_index())
    }

    pub(in crate::backup) fn summary(&self, fork: Option<&Fork>) -> ArchiveSummary {
        let chain = self.chain();
        let fork_index = fork.map(|fork| fork.index);
        let ends = chain.main_ends(fork_index.unwrap_or(u64::MAX));
        let last_index = self.last_index();
        let is_short = ends.iter().all(|end| end.index < last_index);
        let short = is_short.then(|| {
            format!("the log continues to index {last_index}, but no base backup leads there")
        });
        ArchiveSummary {
            cluster: self.objects.cluster.to_string(),
            bases: self.bases.len() as u64,
            newest_base: None,
            ranges: ends.into_iter().map(|end| chain.range(end)).collect(),
            fork_index,
            warnings: self.dispute().into_iter().chain(short).collect(),
        }
    }

    pub(in crate::backup) fn dispute(&self) -> Option<String> {
        self.is_disputed.then(|| DISPUTE_WARNING.to_owned())
    }

    /// Whether the log stops after `index` for a known reason, and not because an object is lost.
    pub(in crate::backup) fn has_gap_after(&self, index: u64) -> bool {
        self.head.iter().flat_map(|head| &head.gaps).any(|gap| gap.contains(&index))
    }

    /// The error for a chain that ends too early, at `index`.
    pub(in crate::backup) fn missing_after(index: u64) -> ArchiveError {
        ArchiveError::missing(&format!("{}/{index:015}-*", SegmentName::DIRECTORY))
    }

    /// The number of the first purge from `next` on that no object has.
    pub(in crate::backup) fn end_of_purges(&self, next: u64) -> u64 {
        let extend = |next, it: &PurgesName| if it.first <= next { it.end.max(next) } else { next };
        self.purges.keys().fold(next, extend)
    }

    /// Compares the segments that overlap, and returns the first fork. `agreeing` remembers the pairs
    /// that need not be read again.
    pub(in crate::backup) async fn find_fork(
        &mut self,
        agreeing: &mut BTreeSet<[SegmentName; 2]>,
    ) -> Result<Option<Fork>> {
        let mut first: Option<Fork> = None;
        let mut open: Vec<SegmentName> = Vec::new();
        for segment in self.usable(&self.segments) {
            if first.as_ref().is_some_and(|fork| fork.index <= segment.from.index + 1) {
                break;
            }
            // The earlier segments agree with each other, so the longest intact one stands for all.
            open.retain(|earlier| earlier.to.index > segment.from.index);
            open.sort_by_key(|earlier| std::cmp::Reverse(earlier.to.index));
            for &earlier in &open {
                let segments = [earlier, segment];
                if agreeing.contains(&segments) {
                    break;
                }
                let Some(ours) = self.entries(segment).await? else { break };
                let Some(theirs) = self.entries(earlier).await? else { continue };
                let common = theirs.iter().filter(|it| it.id.index.0 > segment.from.index);
                if let Some((entry, other)) = common.zip(&ours).find(|(a, b)| a != b) {
                    let time_ms = entry.timestamp_ms.min(other.timestamp_ms);
                    let fork = Fork { index: entry.id.index.0, time_ms, segments };
                    first = first.into_iter().chain([fork]).min_by_key(|fork| fork.index);
                } else {
                    agreeing.insert(segments);
                }
                break;
            }
            open.push(segment);
        }
        Ok(first.map(|fork| self.trace_back(fork)))
    }

    /// If one of the histories has begun anew after a gap, its base is already past the fork.
    fn trace_back(&self, fork: Fork) -> Fork {
        let chain = self.chain();
        match fork.segments.map(|segment| chain.origin(segment.from)) {
            [Some(one), Some(other)] if one != other => {
                let later = one.max(other);
                Fork { index: later.link.index, time_ms: later.time_ms.min(fork.time_ms), ..fork }
            }
            _ => fork,
        }
    }

    /// Reads a segment. `None` if it is unusable.
    pub(in crate::backup) async fn entries(
        &mut self,
        segment: SegmentName,
    ) -> Result<Option<Vec<Entry>>> {
        if self.unusable.contains(&segment.name()) {
            return Ok(None);
        }
        let read = self.objects.read_segment(segment).await;
        Ok(self.note(segment.name(), read)?.map(|segment| segment.entries))
    }
}

async fn list_segments(archive: &Archive) -> Result<BTreeMap<SegmentName, u64>> {
    let mut segments = archive.names().await?;
    segments.retain(|it: &SegmentName, _| it.from.index < it.to.index);
    Ok(segments)
}
