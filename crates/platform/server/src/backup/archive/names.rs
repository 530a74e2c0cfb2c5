//! The names of the objects. They say so much that a restore can be planned from a listing.
//!
//! Other programs may put files into the location later. Only a name of exactly one of these forms
//! counts as the archive's, and may be deleted.

use std::collections::BTreeMap;

use quorate::on_disk::FileInfo;

use super::{Archive, Link};
use crate::backup::Result;

/// The marker that names the cluster which may write here.
pub(in crate::backup) const OWNER: &str = "owner";
/// Left by a leader that could not continue the archive, because it has another history.
pub(in crate::backup) const DISPUTED: &str = "disputed";
/// The end mark.
pub(in crate::backup) const HEAD: &str = "head";

pub(super) const DIRECTORIES: [&str; 4] =
    [BaseName::DIRECTORY, PartName::DIRECTORY, SegmentName::DIRECTORY, PurgesName::DIRECTORY];

/// The numbers in names are below this bound, so that no arithmetic on them overflows.
pub(in crate::backup) const NUMBER_LIMIT: u64 = 1 << 62;

/// Files are split into objects of this size. Unlike the parts of a multipart upload, those that an
/// interrupted upload leaves behind can be found, reused and deleted.
pub(in crate::backup) const PART_BYTES: u64 = 4 << 20;

/// A name that consists of a directory and numbers.
pub(in crate::backup) trait Name<const N: usize>: Copy + Ord {
    const DIRECTORY: &str;

    fn to_numbers(self) -> [u64; N];

    fn from_numbers(numbers: [u64; N]) -> Self;

    fn name(self) -> String {
        let numbers = self.to_numbers().map(|number| format!("{number:015}"));
        format!("{}/{}", Self::DIRECTORY, numbers.join("-"))
    }

    fn parse(name: &str) -> Option<Self> {
        let numbers = name.strip_prefix(Self::DIRECTORY)?.strip_prefix('/')?.split('-');
        let parse = |text: &str| text.parse().ok().filter(|number| *number < NUMBER_LIMIT);
        let numbers: Vec<u64> = numbers.map(parse).collect::<Option<_>>()?;
        let parsed = Self::from_numbers(numbers.try_into().ok()?);
        // An unrelated file such as `purges/2024-01-31-08` consists of four numbers too.
        (parsed.name() == name).then_some(parsed)
    }
}

/// Names a [`Base`](super::objects::Base).
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::backup) struct BaseName {
    /// Its last entry.
    pub(in crate::backup) link: Link,
    /// The log time just before it was taken. No later entry has a timestamp up to this one.
    pub(in crate::backup) complete_ms: u64,
    /// The timestamp of its last entry.
    pub(in crate::backup) time_ms: u64,
    /// At least the purges below this number have been applied to it.
    pub(in crate::backup) purges: u64,
    /// A random number. Only bases of the same series share files.
    pub(in crate::backup) series: u64,
}

/// Names a piece of a file of the store.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::backup) struct PartName {
    pub(in crate::backup) series: u64,
    checksum: [u64; 2],
    pub(in crate::backup) offset: u64,
    pub(in crate::backup) bytes: u64,
}

/// Names the log entries after `from`, up to `to`.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::backup) struct SegmentName {
    pub(in crate::backup) from: Link,
    pub(in crate::backup) to: Link,
    /// No later entry has a timestamp up to this one.
    pub(in crate::backup) complete_ms: u64,
}

/// Names the [`Purge`](quorate_machine::Purge)s with the numbers `first..end`.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::backup) struct PurgesName {
    pub(in crate::backup) first: u64,
    pub(in crate::backup) end: u64,
    /// All of them were applied by this entry.
    pub(in crate::backup) link: Link,
}

impl Name<6> for BaseName {
    const DIRECTORY: &str = "base";

    fn to_numbers(self) -> [u64; 6] {
        [self.link.index, self.link.hash, self.complete_ms, self.time_ms, self.purges, self.series]
    }

    fn from_numbers([index, hash, complete_ms, time_ms, purges, series]: [u64; 6]) -> BaseName {
        BaseName { link: Link { index, hash }, complete_ms, time_ms, purges, series }
    }
}

impl Name<5> for PartName {
    const DIRECTORY: &str = "files";

    fn to_numbers(self) -> [u64; 5] {
        [self.series, self.checksum[0], self.checksum[1], self.offset, self.bytes]
    }

    fn from_numbers([series, high, low, offset, bytes]: [u64; 5]) -> PartName {
        PartName { series, checksum: [high, low], offset, bytes }
    }
}

impl Name<5> for SegmentName {
    const DIRECTORY: &str = "log";

    fn to_numbers(self) -> [u64; 5] {
        [self.from.index, self.to.index, self.complete_ms, self.from.hash, self.to.hash]
    }

    fn from_numbers([after, last, complete_ms, from, to]: [u64; 5]) -> SegmentName {
        SegmentName {
            from: Link { index: after, hash: from },
            to: Link { index: last, hash: to },
            complete_ms,
        }
    }
}

impl Name<4> for PurgesName {
    const DIRECTORY: &str = "purges";

    fn to_numbers(self) -> [u64; 4] {
        [self.first, self.end, self.link.index, self.link.hash]
    }

    fn from_numbers([first, end, index, hash]: [u64; 4]) -> PurgesName {
        PurgesName { first, end, link: Link { index, hash } }
    }
}

impl BaseName {
    /// The part that holds the byte at `offset` of one of this base's files.
    pub(in crate::backup) fn part_at(self, file: &FileInfo, offset: u64) -> PartName {
        let offset = offset - offset % PART_BYTES;
        let half = |bits: u128| {
            u64::try_from(bits % u128::from(NUMBER_LIMIT)).expect("it is below the limit")
        };
        PartName {
            series: self.series,
            checksum: [file.checksum >> 64, file.checksum].map(half),
            offset,
            bytes: PART_BYTES.min(file.bytes - offset),
        }
    }

    pub(in crate::backup) fn parts(self, file: &FileInfo) -> Vec<PartName> {
        (0..file.bytes.div_ceil(PART_BYTES))
            .map(|number| self.part_at(file, number * PART_BYTES))
            .collect()
    }
}

impl Archive {
    /// Lists the objects of one kind, with their sizes.
    pub(in crate::backup) async fn names<const N: usize, T: Name<N>>(
        &self,
    ) -> Result<BTreeMap<T, u64>> {
        let objects = self.list_directory(T::DIRECTORY).await?.into_iter();
        Ok(objects.filter_map(|(name, bytes)| Some((T::parse(&name)?, bytes))).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::{Name, PurgesName};

    #[test]
    fn only_names_of_the_exact_form_belong_to_the_archive() {
        let purges = PurgesName::from_numbers([2024, 1, 31, 8]);
        let own = purges.name();
        assert_eq!(PurgesName::parse(&own), Some(purges));
        for foreign in ["purges/2024-01-31-08", &format!("{own}.bak"), &own.replace('/', "/copy/")]
        {
            assert_eq!(PurgesName::parse(foreign), None, "{foreign}");
        }
    }
}
