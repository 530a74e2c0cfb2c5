//! The running hash that links the log across objects, and the moments that it leads to.
//!
//! The names of the objects form a graph. Its nodes are [`Link`]s, each segment is an edge, and a base
//! sits on a node. A restore follows a path from a base, so it cannot mix two histories. The graph has
//! short side branches where the uploads of two leaders, or two attempts, have overlapped.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, SystemTime};

use bytes::BytesMut;
use quorate::internal::Entry;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::names::{BaseName, NUMBER_LIMIT, SegmentName};

/// A log entry in one history.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub(in crate::backup) struct Link {
    pub(in crate::backup) index: u64,
    /// Covers all entries since the start of the chain, where it is a random number.
    pub(in crate::backup) hash: u64,
}

impl Link {
    /// The link of the last of `entries`, which directly follow this one.
    pub(in crate::backup) fn after(self, entries: &[Entry]) -> Link {
        let mut encoded = BytesMut::new();
        entries.iter().fold(self, |link, entry| {
            encoded.clear();
            entry.encode(&mut encoded);
            Link {
                index: link.index + 1,
                hash: xxh3_64_with_seed(&encoded, link.hash) % NUMBER_LIMIT,
            }
        })
    }

    /// What users call the history up to here.
    pub(in crate::backup) fn branch(self) -> String {
        format!("{:016x}", self.hash)
    }
}

/// A period in which every moment and every log index can be restored. Both ends are included.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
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
    /// Names the history that ends with this range: 16 hex digits. It matters only after a fork.
    pub branch: String,
}

impl fmt::Display for RestorableRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = timestamp(self.first_ms);
        let last = timestamp(self.last_ms);
        write!(f, "{first} to {last} (index {} to {})", self.first_index, self.last_index)
    }
}

pub(in crate::backup) fn timestamp(time_ms: u64) -> impl fmt::Display {
    // The formatter fails after the year 9999.
    const MAX_MS: u64 = 253_402_300_799_999;
    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(time_ms.min(MAX_MS));
    humantime::format_rfc3339_millis(time)
}

/// A base, and consecutive segments that follow it.
pub(in crate::backup) struct Route {
    pub(in crate::backup) base: BaseName,
    pub(in crate::backup) segments: Vec<SegmentName>,
}

/// The links that can be reached from a base.
pub(in crate::backup) struct Chain {
    nodes: BTreeMap<Link, Node>,
}

struct Node {
    /// The oldest base that leads here.
    origin: BaseName,
    /// The last step from there.
    segment: Option<SegmentName>,
    /// The newest base at this link.
    base: Option<BaseName>,
    complete_ms: u64,
    is_end: bool,
}

impl Chain {
    /// The names must be in ascending order.
    pub(super) fn new(
        bases: impl Iterator<Item = BaseName>,
        segments: impl Iterator<Item = SegmentName>,
    ) -> Chain {
        let new =
            |origin, segment| Node { origin, segment, base: None, complete_ms: 0, is_end: true };
        let mut nodes = BTreeMap::new();
        for base in bases {
            let node = nodes.entry(base.link).or_insert(new(base, None));
            node.base = Some(base);
            node.complete_ms = base.complete_ms;
        }
        for segment in segments {
            let Some(from) = nodes.get_mut(&segment.from) else { continue };
            from.is_end = false;
            let origin = from.origin;
            let node = nodes.entry(segment.to).or_insert(new(origin, Some(segment)));
            node.complete_ms = node.complete_ms.max(segment.complete_ms);
            if origin < node.origin {
                node.origin = origin;
                node.segment = Some(segment);
            }
        }
        Chain { nodes }
    }

    /// The links that no segment continues, in ascending order.
    pub(in crate::backup) fn ends(&self) -> Vec<Link> {
        self.nodes.iter().filter(|(_, node)| node.is_end).map(|(link, _)| *link).collect()
    }

    /// The ends that are more than a side branch of a longer history. From the index `fork` on, all are.
    pub(in crate::backup) fn main_ends(&self, fork: u64) -> Vec<Link> {
        let mut ends = self.ends();
        ends.sort_by_key(|end| (self.nodes[end].origin.link.index, Reverse(end.index)));
        let mut covered = None;
        ends.retain(|end| {
            let is_main = Some(end.index) > covered || end.index >= fork;
            covered = covered.max(Some(end.index));
            is_main
        });
        ends
    }

    /// All links that can be reached, in ascending order.
    pub(in crate::backup) fn links(&self) -> impl DoubleEndedIterator<Item = Link> {
        self.nodes.keys().copied()
    }

    /// The oldest base that leads to `link`.
    pub(super) fn origin(&self, link: Link) -> Option<BaseName> {
        self.nodes.get(&link).map(|node| node.origin)
    }

    /// The period that ends with `link`, which must be one of [`links`](Self::links).
    pub(in crate::backup) fn range(&self, link: Link) -> RestorableRange {
        let Node { origin, complete_ms, .. } = self.nodes[&link];
        RestorableRange {
            first_index: origin.link.index,
            first_ms: origin.time_ms,
            last_index: link.index,
            last_ms: complete_ms,
            branch: link.branch(),
        }
    }

    /// The newest period that ends before `index`.
    pub(in crate::backup) fn range_before(&self, index: u64) -> Option<RestorableRange> {
        self.links().rfind(|link| link.index < index).map(|link| self.range(link))
    }

    /// Goes back from `end` to the newest base that `suits`.
    pub(in crate::backup) fn route(
        &self,
        end: Link,
        suits: impl Fn(&BaseName) -> bool,
    ) -> Option<Route> {
        let mut segments = Vec::new();
        let mut node = self.nodes.get(&end)?;
        loop {
            if let Some(base) = node.base.filter(&suits) {
                segments.reverse();
                return Some(Route { base, segments });
            }
            let segment = node.segment?;
            segments.push(segment);
            node = &self.nodes[&segment.from];
        }
    }
}
