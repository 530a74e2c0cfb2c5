//! Restores an archive, and verifies it.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use quorate::recovery::{BackupContents, Recovered, RestoreOptions, restore_parts};
use quorate::{Entry, FileInfo, Files, read_verified};
use quorate_machine::{Command, Purge};
use tokio::runtime::Handle;

use super::format::{Base, BaseName, Name, Objects, PART_BYTES, SegmentName, part_name};
use super::listing::{Listing, RestorableRange, timestamp};
use super::{Archive, ArchiveError, ArchiveSummary, Result, blocking};

/// The number of objects that are downloaded at a time. Most segments are small.
const CONCURRENT_READS: usize = 8;

/// The state that a restore goes back to.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum RestorePoint {
    /// The newest state that the archive has.
    Latest,
    /// The state after all entries with a timestamp up to this one, in milliseconds since the Unix
    /// epoch. Those are the times that the history and the feed show.
    Time(u64),
    /// The state after the entry with this log index.
    Index(u64),
}

impl fmt::Display for RestorePoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RestorePoint::Latest => f.write_str("the latest state"),
            RestorePoint::Time(time_ms) => timestamp(*time_ms).fmt(f),
            RestorePoint::Index(index) => write!(f, "index {index}"),
        }
    }
}

/// The result of [`Archive::restore`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Restored {
    /// The new cluster.
    pub cluster: Recovered,
    /// The index of the last entry that it has of the old one.
    pub index: u64,
    /// The timestamp of that entry, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The number of later purges that it repeats before it serves a request.
    pub purges: u64,
}

impl Archive {
    /// Creates a new cluster with one node in the directory `into`, which must be empty or absent.
    /// Instances that were purged after `point` are purged in it too.
    ///
    /// # Errors
    /// Fails if the archive does not cover `point`, or if an object that it takes to get there is
    /// missing or damaged. It never restores another moment instead, and leaves nothing in `into`.
    pub async fn restore(
        &self,
        point: RestorePoint,
        into: impl Into<PathBuf>,
        options: RestoreOptions,
    ) -> Result<Restored> {
        let listing = Listing::read(self).await?;
        let (name, index) = listing.find(point).await?;
        let base: Base = listing.objects.read(&name.name()).await?;
        let meta = base.meta(&name.name())?;
        let segments = listing.segments_after(name.index);
        let segments: Vec<_> = segments.take_while(|segment| segment.first <= index).collect();
        let mut last = None;
        if let Some(segment) = segments.iter().find(|segment| segment.last >= index) {
            let entries = listing.objects.read_segment(*segment).await?;
            last = entries.into_iter().find(|it| it.id.index.0 == index && index > name.index);
        }
        let time_ms = last.as_ref().map_or(meta.timestamp_ms, |entry| entry.timestamp_ms);
        let purges = listing.purges_from(base.purges).await?;
        let later = purges.into_iter().filter(|purge| purge.index > index);
        let commands: Vec<Command> = later.map(repeat).collect();

        let into = into.into();
        let objects = listing.objects;
        blocking(move || {
            let download = Download::new(&objects.archive, base.files());
            let mut batches = Box::pin(entries(&objects, segments, name.index, index));
            let mut next_batch = || Handle::current().block_on(batches.next());
            let log = &mut std::iter::from_fn(|| Some(download.note(next_batch()?)));
            let contents = BackupContents { meta, state: &mut &*base.state, files: &download, log };
            let cluster = restore_parts(contents, last.as_ref(), &commands, into, &options)
                .map_err(|error| download.explain(ArchiveError::Recovery(error.into())))?;
            Ok(Restored { cluster, index, time_ms, purges: commands.len() as u64 })
        })
        .await
    }

    /// Reads everything that a restore could need, and compares the checksums.
    ///
    /// # Errors
    /// Returns the first object that is missing, damaged, or from another cluster.
    pub async fn verify(&self) -> Result<ArchiveSummary> {
        let listing = Listing::read(self).await?;
        let objects = &listing.objects;
        listing.ranges().iter().try_for_each(|range| listing.check_end(range))?;
        let mut checked = BTreeSet::new();
        let mut first_purge = u64::MAX;
        for name in &listing.bases {
            let base: Base = objects.read(&name.name()).await?;
            base.meta(&name.name())?;
            first_purge = first_purge.min(base.purges);
            let mut files = base.files();
            files.retain(|file| checked.insert(file.checksum));
            let archive = self.clone();
            blocking(move || Download::new(&archive, files).verify()).await?;
        }
        listing.purges_from(first_purge).await?;
        let segments = stream::iter(listing.segments.clone()).map(|it| objects.read_segment(it));
        segments.buffered(CONCURRENT_READS).try_for_each(async |_| Ok(())).await?;
        Ok(listing.summary())
    }
}

/// The command that repeats a purge.
fn repeat(Purge { machine, id, .. }: Purge) -> Command {
    Command::Purge { machine, id, force: true, etag: None }
}

/// Streams the entries with `after < index <= through`, each of them once.
fn entries(
    objects: &Objects,
    segments: Vec<SegmentName>,
    mut after: u64,
    through: u64,
) -> impl Stream<Item = Result<Vec<Entry>>> {
    let read = stream::iter(segments).map(|segment| objects.read_segment(segment));
    let batches = read.buffered(CONCURRENT_READS).map_ok(move |mut entries| {
        entries.retain(|entry| (after + 1..=through).contains(&entry.id.index.0));
        after += entries.len() as u64;
        entries
    });
    batches.try_filter(|entries| std::future::ready(!entries.is_empty()))
}

impl Listing {
    /// Returns the index of the last entry up to `point`, and the newest base from which it can be
    /// reached.
    async fn find(&self, point: RestorePoint) -> Result<(BaseName, u64)> {
        let ranges = self.ranges();
        let covers = |range: &&RestorableRange| match point {
            RestorePoint::Latest => range.last_index >= self.head.index,
            RestorePoint::Time(time_ms) => (range.first_ms..=range.last_ms).contains(&time_ms),
            RestorePoint::Index(index) => (range.first_index..=range.last_index).contains(&index),
        };
        let Some(range) = ranges.iter().rfind(covers) else {
            if point == RestorePoint::Latest {
                ranges.last().map_or(Ok(()), |range| self.check_end(range))?;
            }
            let covered = ranges.iter().map(ToString::to_string).collect::<Vec<_>>().join(", and ");
            return Err(ArchiveError::NotCovered { wanted: point, covered });
        };
        let index = match point {
            RestorePoint::Latest => range.last_index,
            RestorePoint::Index(index) => index,
            RestorePoint::Time(time_ms) => self.index_at(range, time_ms).await?,
        };
        let base = self.bases.iter().rfind(|base| base.index <= index);
        Ok((*base.expect("a range starts with a base"), index))
    }

    /// The index of the last entry with a timestamp up to `time_ms`, which is within `range`.
    async fn index_at(&self, range: &RestorableRange, time_ms: u64) -> Result<u64> {
        let mut segments = self.segments_after(range.first_index);
        let Some(segment) = segments.find(|segment| segment.time_ms > time_ms) else {
            return Ok(range.last_index);
        };
        let entries = self.objects.read_segment(segment).await?;
        let earlier = entries.partition_point(|entry| entry.timestamp_ms <= time_ms) as u64;
        Ok((segment.first + earlier).saturating_sub(1).max(range.first_index))
    }

    /// Reads all purges from the one with this number.
    async fn purges_from(&self, mut next: u64) -> Result<Vec<Purge>> {
        let mut purges = Vec::new();
        for name in &self.purges {
            if (name.first..name.end).contains(&next) {
                let read: Vec<Purge> = self.objects.read(&name.name()).await?;
                purges.extend(read.into_iter().filter(|purge| purge.number >= next));
                next = name.end;
            }
        }
        if next < self.head.purges {
            return Err(ArchiveError::Incomplete(format!("the purges from number {next} are")));
        }
        Ok(purges)
    }
}

/// Reads the files of a base, on a thread that may block.
struct Download<'a> {
    archive: &'a Archive,
    files: Vec<FileInfo>,
    /// The name and the contents of the part that was read last. Files are read front to back.
    part: RefCell<(String, Bytes)>,
    /// The cause of the `io::Error` that was returned last.
    error: RefCell<Option<ArchiveError>>,
}

impl<'a> Download<'a> {
    fn new(archive: &'a Archive, files: Vec<FileInfo>) -> Download<'a> {
        Download { archive, files, part: RefCell::default(), error: RefCell::default() }
    }

    /// Converts an error for code that knows nothing of archives, and keeps the original.
    fn note<T>(&self, result: Result<T>) -> io::Result<T> {
        result.map_err(|error| io::Error::other(self.error.borrow_mut().insert(error).to_string()))
    }

    /// Returns the error that has caused `consequence`, if the archive has.
    fn explain(&self, consequence: ArchiveError) -> ArchiveError {
        self.error.take().unwrap_or(consequence)
    }

    fn verify(&self) -> Result<()> {
        for (number, file) in self.files.iter().enumerate() {
            read_verified(self, number, |_, _| Ok(())).map_err(|_| {
                let reason = "or a later part of that file does not match its checksum";
                self.explain(ArchiveError::damaged(&part_name(file, 0), reason))
            })?;
        }
        Ok(())
    }

    fn read_at(&self, file: &FileInfo, mut offset: u64, mut buffer: &mut [u8]) -> Result<()> {
        let mut part = self.part.borrow_mut();
        while !buffer.is_empty() {
            let name = part_name(file, offset / PART_BYTES);
            if part.0 != name {
                part.1 = Handle::current().block_on(self.archive.get_existing(&name))?;
                part.0 = name;
            }
            let start = usize::try_from(offset % PART_BYTES).expect("a part is small");
            let rest = part.1.get(start..).filter(|rest| !rest.is_empty());
            let mut rest = rest.ok_or_else(|| ArchiveError::damaged(&part.0, "is too short"))?;
            offset += io::copy(&mut io::Read::take(&mut rest, buffer.len() as u64), &mut buffer)
                .expect("copying between slices cannot fail");
        }
        Ok(())
    }
}

impl Files for Download<'_> {
    fn list(&self) -> &[FileInfo] {
        &self.files
    }

    fn read(&self, file: usize, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.note(self.read_at(&self.files[file], offset, buffer))
    }
}
