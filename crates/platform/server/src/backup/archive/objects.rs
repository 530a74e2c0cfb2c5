//! The contents of the objects. Each has this frame, whose checksum covers the object's name and all
//! that follows the magic number.
//!
//! ```text
//! object = "QARC" format:u8 cluster:[u8; 16] xxh3:u64 body
//! ```
//!
//! The body of a part is a piece of a file, which the store has compressed already. Any other body is
//! a value in the postcard encoding, compressed with LZ4 and prefixed with its length.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use quorate::ClusterId;
use quorate::internal::{Entry, FIRST_FORMAT, SnapshotMeta, is_readable};
use quorate::on_disk::FileInfo;
use quorate_api::feed::Position;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3Default;

use super::names::{BaseName, Name, OWNER, PartName, SegmentName};
use super::{Archive, Link};
use crate::backup::upload::Checkpoint;
use crate::backup::{ArchiveError, Result};

const MAGIC: &[u8; 4] = b"QARC";
const MAX_READ_ATTEMPTS: usize = 5;
/// The size of the frame around a body.
pub(in crate::backup) const FRAME_BYTES: u64 = 29;

/// The end mark: how far the archive reaches at least. A chain cannot show that its end is missing.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(in crate::backup) struct Head {
    /// The last entry that was uploaded.
    pub(in crate::backup) link: Link,
    /// The index of the oldest base that has not expired. `None` until the first base is complete.
    pub(in crate::backup) first_index: Option<u64>,
    /// The name of the last base that was written. If a listing lacks it, its files are no garbage.
    pub(in crate::backup) newest_base: Option<String>,
    /// The series of the base before that one, unless a gap or damage lies between them. A listing
    /// would not tell the next leader about the damage.
    pub(in crate::backup) fallback_series: Option<u64>,
    /// The number of purges that were uploaded, or that came before the archive.
    pub(in crate::backup) purges: u64,
    /// The indexes after which the next entry is known to be absent: the nodes had removed it before
    /// it could be uploaded, or `node.skip` names it.
    pub(in crate::backup) gaps: Vec<Range<u64>>,
    /// Whether the leader has found damage that no new base has made up for yet. It tells the next one.
    pub(in crate::backup) is_damaged: bool,
}

/// A checkpoint. It is written after its files.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::backup) struct Base {
    /// See [`Segment::position`].
    pub(in crate::backup) position: Option<Position>,
    /// An encoded [`SnapshotMeta`].
    pub(in crate::backup) meta: Vec<u8>,
    pub(in crate::backup) state: Vec<u8>,
    /// The name, the size and the checksum of each file.
    pub(in crate::backup) files: Vec<(String, u64, u128)>,
    /// The last compaction that its files reflect.
    pub(in crate::backup) compacted_index: u64,
}

/// Consecutive log entries. In the object, they follow the position as `Entry::encode` writes them.
pub(in crate::backup) struct Segment {
    /// The end of the writer's feed. By this, a node can tell whether the object is from its own
    /// history, even if its log no longer has the entries.
    pub(in crate::backup) position: Option<Position>,
    pub(in crate::backup) entries: Vec<Entry>,
}

impl Base {
    /// It has no position or compacted index, which only a leader needs to continue an archive.
    pub(in crate::backup) fn of(checkpoint: &impl Checkpoint) -> Base {
        let mut meta = BytesMut::new();
        checkpoint.meta().encode(&mut meta);
        let files = checkpoint.files().iter();
        Base {
            position: None,
            meta: meta.into(),
            state: checkpoint.state().to_vec(),
            files: files.map(|file| (file.name.clone(), file.bytes, file.checksum)).collect(),
            compacted_index: 0,
        }
    }

    pub(in crate::backup) fn meta(&self, name: BaseName) -> Result<SnapshotMeta> {
        SnapshotMeta::decode(&mut self.meta.clone().into()).map_err(|_| unreadable(&name.name()))
    }

    /// The size of its files.
    pub(in crate::backup) fn bytes(&self) -> u64 {
        self.files.iter().map(|(_, bytes, _)| bytes).sum()
    }

    pub(in crate::backup) fn files(&self) -> Vec<FileInfo> {
        let files = self.files.iter().cloned();
        files.map(|(name, bytes, checksum)| FileInfo { name, bytes, checksum }).collect()
    }

    pub(in crate::backup) fn parts(&self, name: BaseName) -> Vec<PartName> {
        self.files().iter().flat_map(|file| name.parts(file)).collect()
    }
}

fn checksum(name: &str, format: u8, cluster: ClusterId, body: &[u8]) -> [u8; 8] {
    let mut hasher = Xxh3Default::new();
    [name.as_bytes(), &[format], &cluster.0, body].iter().for_each(|part| hasher.update(part));
    hasher.digest().to_le_bytes()
}

/// Puts the frame around a body.
pub(in crate::backup) fn seal(name: &str, cluster: ClusterId, body: &[u8]) -> Vec<u8> {
    let checksum = checksum(name, FIRST_FORMAT, cluster, body);
    [MAGIC, &[FIRST_FORMAT][..], &cluster.0, &checksum, body].concat()
}

/// Returns the body that holds a value.
pub(in crate::backup) fn encode(value: &impl Serialize) -> Result<Vec<u8>> {
    Ok(lz4_flex::compress_prepend_size(&postcard::to_stdvec(value).map_err(ArchiveError::node)?))
}

/// Checks the frame of an object, and returns its cluster and its body.
pub(super) fn unseal(name: &str, object: &Bytes) -> Result<(ClusterId, Bytes)> {
    let split = || {
        let (format, rest) = object.strip_prefix(MAGIC)?.split_first()?;
        let (cluster, rest) = rest.split_first_chunk()?;
        Some((*format, ClusterId(*cluster), rest.split_first_chunk()?))
    };
    let (format, cluster, (expected, body)) =
        split().ok_or_else(|| ArchiveError::damaged(name, "has no valid header"))?;
    if checksum(name, format, cluster, body) != *expected {
        return Err(ArchiveError::damaged(name, "does not match its checksum"));
    }
    if !is_readable(format) {
        return Err(ArchiveError::OtherFormat(format));
    }
    Ok((cluster, object.slice_ref(body)))
}

fn unreadable(name: &str) -> ArchiveError {
    ArchiveError::damaged(name, "cannot be decoded")
}

/// Turns the damage of an object into `None`, for a reader that can do without it.
pub(in crate::backup) fn if_intact<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is_damage() => Ok(None),
        result => result.map(Some),
    }
}

/// An archive, and the cluster whose objects it must hold.
#[derive(Clone, Debug)]
pub(in crate::backup) struct Objects {
    pub(in crate::backup) archive: Archive,
    pub(in crate::backup) cluster: ClusterId,
}

impl Objects {
    /// An object that keeps failing while the store serves another counts as damaged. It may be on a
    /// bad sector, or in cold storage.
    async fn download(&self, name: &str) -> Result<Option<Bytes>> {
        let mut attempts = 0;
        loop {
            let error = match self.archive.get(name).await {
                Ok(object) => return Ok(object),
                Err(error) => error,
            };
            self.archive.get(OWNER).await?;
            attempts += 1;
            if attempts == MAX_READ_ATTEMPTS {
                return Err(ArchiveError::damaged(name, &format!("is unreadable ({error})")));
            }
        }
    }

    /// Reads any object, and checks its frame.
    pub(in crate::backup) async fn read_body(&self, name: &str) -> Result<Bytes> {
        let object = self.download(name).await?.ok_or_else(|| ArchiveError::missing(name))?;
        match unseal(name, &object) {
            Ok((found, body)) if found == self.cluster => Ok(body),
            Ok((found, _)) => Err(ArchiveError::OtherCluster {
                object: name.to_owned(),
                found,
                expected: self.cluster,
            }),
            // The owner of the archive is known, so this is only one bad object among good ones.
            Err(ArchiveError::OtherFormat(format)) => {
                Err(ArchiveError::damaged(name, &format!("has format {format}")))
            }
            Err(error) => Err(error),
        }
    }

    pub(in crate::backup) async fn write_body(&self, name: &str, body: &[u8]) -> Result<()> {
        self.archive.put(name, seal(name, self.cluster, body)).await
    }

    async fn read_contents(&self, name: &str) -> Result<Vec<u8>> {
        lz4_flex::decompress_size_prepended(&self.read_body(name).await?)
            .map_err(|_| unreadable(name))
    }

    pub(in crate::backup) async fn read<T: DeserializeOwned>(&self, name: &str) -> Result<T> {
        postcard::from_bytes(&self.read_contents(name).await?).map_err(|_| unreadable(name))
    }

    pub(in crate::backup) async fn write(
        &self,
        name: &str,
        value: &(impl Serialize + Sync),
    ) -> Result<()> {
        self.write_body(name, &encode(value)?).await
    }

    /// Reads a segment, and checks that its entries connect the links in its name.
    pub(in crate::backup) async fn read_segment(&self, segment: SegmentName) -> Result<Segment> {
        let name = segment.name();
        let contents = Bytes::from(self.read_contents(&name).await?);
        let (position, rest) =
            postcard::take_from_bytes(&contents).map_err(|_| unreadable(&name))?;
        let mut rest = contents.slice_ref(rest);
        let next = |index| {
            let entry = Entry::decode(&mut rest).ok().filter(|entry| entry.id.index.0 == index);
            entry.ok_or_else(|| unreadable(&name))
        };
        let entries: Vec<_> =
            (segment.from.index + 1..=segment.to.index).map(next).collect::<Result<_>>()?;
        if segment.from.after(&entries) != segment.to {
            return Err(ArchiveError::damaged(&name, "does not match its hash"));
        }
        Ok(Segment { position, entries })
    }

    pub(in crate::backup) async fn write_segment(
        &self,
        name: SegmentName,
        segment: &Segment,
    ) -> Result<()> {
        let position = postcard::to_stdvec(&segment.position).map_err(ArchiveError::node)?;
        let mut contents = BytesMut::from(&position[..]);
        segment.entries.iter().for_each(|entry| entry.encode(&mut contents));
        self.write_body(&name.name(), &lz4_flex::compress_prepend_size(&contents)).await
    }
}
