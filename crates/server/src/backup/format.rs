//! The objects of an archive. Only `head` is ever replaced.
//!
//! The location may also hold other people's files. Only a name of exactly one of these forms counts
//! as the archive's, and may be deleted.
//!
//! | name | contents |
//! |---|---|
//! | `head` | a [`Head`] |
//! | `base/INDEX-TIME-TAKEN` | a [`Base`] |
//! | `files/CHECKSUM-PART.quorate` | up to 8 MiB of a file of the store, as it is |
//! | `log/FIRST-LAST-TIME` | consecutive log entries, as `Entry::encode` writes them |
//! | `purges/FIRST-END` | the [`Purge`](quorate_machine::Purge)s with these numbers |
//!
//! All but the files have this frame. The checksum covers the name, the cluster and the body.
//!
//! ```text
//! object = "QARC" format:u8 cluster:[u8; 16] xxh3:u64 body
//! body   = length:u32 lz4(contents)
//! ```

use bytes::{Bytes, BytesMut};
use quorate::{ClusterId, Entry, FORMAT_VERSION, FileInfo, SnapshotMeta};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3Default;

use super::{Archive, ArchiveError, Result, blocking};

const MAGIC: &[u8; 4] = b"QARC";
pub(super) const HEAD: &str = "head";
pub(super) const FILES: &str = "files";
/// Other programs also name files by a hash and a number, as S3 does with its etags.
const PART_SUFFIX: &str = ".quorate";

/// Files are split into objects of this size. Unlike the parts of a multipart upload, those that an
/// interrupted upload leaves behind can be found, reused and deleted.
pub(super) const PART_BYTES: u64 = 8 << 20;

/// How far the archive reaches. It is written after the objects that it counts, so that a reader can
/// tell a lost object from one that was never uploaded.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Head {
    /// The index, the term and the timestamp of the last entry that was uploaded.
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) timestamp_ms: u64,
    /// No later entry has a timestamp up to this one. It advances while the cluster is idle.
    pub(super) complete_ms: u64,
    /// The number of purges that were uploaded, or that came before the archive.
    pub(super) purges: u64,
    /// The index after which the log has been uploaded without a gap.
    pub(super) continuous_from: u64,
    pub(super) gaps: Vec<Gap>,
}

/// Entries that the nodes had to remove before they could be uploaded, or that begin with one that
/// `node.skip` names.
#[derive(Copy, Clone, Debug, Serialize, Deserialize)]
pub(super) struct Gap {
    /// The `index` and the `complete_ms` of the head before the gap.
    pub(super) after: u64,
    pub(super) complete_ms: u64,
    /// The last entry that is missing.
    pub(super) through: u64,
}

/// A checkpoint. It is written after its files.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Base {
    /// An encoded [`SnapshotMeta`].
    pub(super) meta: Vec<u8>,
    pub(super) state: Vec<u8>,
    /// The name, the size and the checksum of each file.
    pub(super) files: Vec<(String, u64, u128)>,
    /// At least the purges below this number have been applied to it.
    pub(super) purges: u64,
    /// The last compaction that its files reflect.
    pub(super) compacted_index: u64,
}

impl Base {
    pub(super) fn meta(&self, name: &str) -> Result<SnapshotMeta> {
        SnapshotMeta::decode(&mut self.meta.clone().into()).map_err(|_| unreadable(name))
    }

    pub(super) fn files(&self) -> Vec<FileInfo> {
        let files = self.files.iter().cloned();
        files.map(|(name, bytes, checksum)| FileInfo { name, bytes, checksum }).collect()
    }
}

pub(super) fn part_name(file: &FileInfo, part: u64) -> String {
    format_part_name(file.checksum, part)
}

fn format_part_name(checksum: u128, part: u64) -> String {
    format!("{FILES}/{checksum:032x}-{part}{PART_SUFFIX}")
}

/// Whether [`part_name`] can have returned `name`.
pub(super) fn is_part_name(name: &str) -> bool {
    let reformat = || {
        let stem = name.strip_prefix(FILES)?.strip_prefix('/')?.strip_suffix(PART_SUFFIX)?;
        let (checksum, part) = stem.split_once('-')?;
        Some(format_part_name(u128::from_str_radix(checksum, 16).ok()?, part.parse().ok()?))
    };
    reformat().is_some_and(|own| own == name)
}

/// The names and the sizes of the objects that hold a file.
pub(super) fn parts(file: &FileInfo) -> impl Iterator<Item = (String, u64)> {
    let part = |number| (part_name(file, number), PART_BYTES.min(file.bytes - number * PART_BYTES));
    (0..file.bytes.div_ceil(PART_BYTES)).map(part)
}

/// A name that consists of numbers. It sorts by them, and a listing needs no other request.
pub(super) trait Name<const N: usize>: Copy + Ord {
    const DIRECTORY: &str;

    fn to_numbers(self) -> [u64; N];

    fn from_numbers(numbers: [u64; N]) -> Self;

    fn name(self) -> String {
        let numbers = self.to_numbers().map(|number| format!("{number:015}"));
        format!("{}/{}", Self::DIRECTORY, numbers.join("-"))
    }

    fn parse(name: &str) -> Option<Self> {
        let numbers = name.strip_prefix(Self::DIRECTORY)?.strip_prefix('/')?.split('-');
        // With this bound, no arithmetic on a name overflows.
        let parse = |text: &str| text.parse().ok().filter(|number| *number < 1 << 62);
        let numbers: Vec<u64> = numbers.map(parse).collect::<Option<_>>()?;
        let parsed = Self::from_numbers(numbers.try_into().ok()?);
        // Somebody else's `log/2024-01-31` consists of three numbers too.
        (parsed.name() == name).then_some(parsed)
    }
}

#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct BaseName {
    /// The index and the timestamp of its last entry.
    pub(super) index: u64,
    pub(super) time_ms: u64,
    /// When it was taken, which is later if the cluster was idle.
    pub(super) taken_ms: u64,
}

/// Two leaders may upload segments that overlap. Committed entries are the same in both.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct SegmentName {
    pub(super) first: u64,
    pub(super) last: u64,
    /// The timestamp of the last entry.
    pub(super) time_ms: u64,
}

#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct PurgesName {
    pub(super) first: u64,
    pub(super) end: u64,
}

impl Name<3> for BaseName {
    const DIRECTORY: &str = "base";

    fn to_numbers(self) -> [u64; 3] {
        [self.index, self.time_ms, self.taken_ms]
    }

    fn from_numbers([index, time_ms, taken_ms]: [u64; 3]) -> BaseName {
        BaseName { index, time_ms, taken_ms }
    }
}

impl Name<3> for SegmentName {
    const DIRECTORY: &str = "log";

    fn to_numbers(self) -> [u64; 3] {
        [self.first, self.last, self.time_ms]
    }

    fn from_numbers([first, last, time_ms]: [u64; 3]) -> SegmentName {
        SegmentName { first, last, time_ms }
    }
}

impl Name<2> for PurgesName {
    const DIRECTORY: &str = "purges";

    fn to_numbers(self) -> [u64; 2] {
        [self.first, self.end]
    }

    fn from_numbers([first, end]: [u64; 2]) -> PurgesName {
        PurgesName { first, end }
    }
}

fn checksum(name: &str, cluster: ClusterId, body: &[u8]) -> [u8; 8] {
    let mut hasher = Xxh3Default::new();
    [name.as_bytes(), &cluster.0, body].iter().for_each(|part| hasher.update(part));
    hasher.digest().to_le_bytes()
}

fn seal(name: &str, cluster: ClusterId, contents: &[u8]) -> Vec<u8> {
    let body = lz4_flex::compress_prepend_size(contents);
    [MAGIC, &[FORMAT_VERSION][..], &cluster.0, &checksum(name, cluster, &body), &body].concat()
}

/// Checks the frame of an object, and returns its cluster and its contents.
fn unseal(name: &str, object: &[u8]) -> Result<(ClusterId, Vec<u8>)> {
    let split = || {
        let (format, rest) = object.strip_prefix(MAGIC)?.split_first()?;
        let (cluster, rest) = rest.split_first_chunk()?;
        Some((*format, ClusterId(*cluster), rest.split_first_chunk()?))
    };
    let (format, cluster, (expected, body)) =
        split().ok_or_else(|| ArchiveError::damaged(name, "was not written by Quorate"))?;
    if format != FORMAT_VERSION {
        return Err(ArchiveError::OtherFormat(format));
    }
    if checksum(name, cluster, body) != *expected {
        return Err(ArchiveError::damaged(name, "does not match its checksum"));
    }
    Ok((cluster, lz4_flex::decompress_size_prepended(body).map_err(|_| unreadable(name))?))
}

fn unreadable(name: &str) -> ArchiveError {
    ArchiveError::damaged(name, "cannot be decoded")
}

/// An archive, and the cluster whose objects it must hold.
#[derive(Clone, Debug)]
pub(super) struct Objects {
    pub(super) archive: Archive,
    pub(super) cluster: ClusterId,
}

impl Archive {
    /// Returns the head, and the cluster that has written it. `None` if there is no archive yet.
    pub(super) async fn read_head(&self) -> Result<Option<(ClusterId, Head)>> {
        let Some(object) = self.get(HEAD).await? else { return Ok(None) };
        let (cluster, contents) = unseal(HEAD, &object)?;
        Ok(Some((cluster, postcard::from_bytes(&contents).map_err(|_| unreadable(HEAD))?)))
    }

    /// Lists the objects of one kind, in ascending order.
    pub(super) async fn names<const N: usize, T: Name<N>>(&self) -> Result<Vec<T>> {
        let objects = self.list_directory(T::DIRECTORY).await?;
        let mut names: Vec<T> = objects.iter().filter_map(|(name, _)| T::parse(name)).collect();
        names.sort_unstable();
        Ok(names)
    }
}

impl Objects {
    pub(super) fn check_cluster(&self, name: &str, found: ClusterId) -> Result<()> {
        if found == self.cluster {
            return Ok(());
        }
        Err(ArchiveError::OtherCluster { object: name.to_owned(), found, expected: self.cluster })
    }

    async fn read_contents(&self, name: &str) -> Result<Vec<u8>> {
        let (cluster, contents) = unseal(name, &self.archive.get_existing(name).await?)?;
        self.check_cluster(name, cluster).map(|()| contents)
    }

    pub(super) async fn read<T: DeserializeOwned>(&self, name: &str) -> Result<T> {
        postcard::from_bytes(&self.read_contents(name).await?).map_err(|_| unreadable(name))
    }

    pub(super) async fn write(&self, name: &str, value: &(impl Serialize + Sync)) -> Result<()> {
        let contents = postcard::to_stdvec(value).map_err(ArchiveError::node)?;
        self.archive.put(name, seal(name, self.cluster, &contents)).await
    }

    /// Reads a segment, and checks that it has the entries that its name promises.
    pub(super) async fn read_segment(&self, segment: SegmentName) -> Result<Vec<Entry>> {
        let name = segment.name();
        let mut bytes = Bytes::from(self.read_contents(&name).await?);
        let next = |index| {
            let entry = Entry::decode(&mut bytes).ok().filter(|entry| entry.id.index.0 == index);
            entry.ok_or_else(|| unreadable(&name))
        };
        (segment.first..=segment.last).map(next).collect()
    }

    /// Writes consecutive entries, of which there must be at least one.
    pub(super) async fn write_segment(&self, entries: Vec<Entry>) -> Result<()> {
        let cluster = self.cluster;
        let encode = move || {
            let first = &entries[0];
            let last = &entries[entries.len() - 1];
            let numbers = [first.id.index.0, last.id.index.0, last.timestamp_ms];
            let name = SegmentName::from_numbers(numbers).name();
            let mut contents =
                BytesMut::with_capacity(entries.iter().map(Entry::encoded_len).sum());
            entries.iter().for_each(|entry| entry.encode(&mut contents));
            Ok((seal(&name, cluster, &contents), name))
        };
        let (object, name) = blocking(encode).await?;
        self.archive.put(&name, object).await
    }
}

#[cfg(test)]
mod tests {
    use super::{Name, SegmentName, format_part_name, is_part_name};

    #[test]
    fn only_names_of_the_exact_form_belong_to_the_archive() {
        let part = format_part_name(0xab, 3);
        assert!(is_part_name(&part));
        for foreign in [
            "files/invoice-1.pdf",
            "files/ab-3.quorate",
            "files/d41d8cd98f00b204e9800998ecf8427e-3",
            &format!("{part}.bak"),
            &part.replace("files/", "files/copy/"),
        ] {
            assert!(!is_part_name(foreign), "{foreign}");
        }
        let segment = SegmentName { first: 2024, last: 1, time_ms: 31 };
        assert_eq!(SegmentName::parse(&segment.name()), Some(segment));
        assert_eq!(SegmentName::parse("log/2024-01-31"), None);
    }
}
