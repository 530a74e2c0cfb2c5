//! Both ends of a snapshot transfer (ADR 9).
//!
//! The fetching node requests a window of chunks at a time, so it sets the pace and never receives
//! more than it can store. The serving node keeps the snapshot, and the log after it, while
//! requests keep arriving. It need not be the leader, so a leader change does not interrupt a
//! transfer.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_raft::snapshot::SnapshotId;
use quorate_raft::types::{EntryId, NodeId};

use crate::config::ReplicaConfig;

/// The snapshot that this node fetches. There is at most one.
#[derive(Debug, Default)]
pub(crate) struct SnapshotFetcher {
    pub(crate) fetch: Option<SnapshotFetch>,
    /// The disk was full, so this node starts no snapshot transfer before this tick.
    pub(crate) not_before: u64,
    /// The snapshot that did not fit on the disk, until the next transfer starts.
    pub(crate) too_large: Option<EntryId>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SnapshotFetch {
    /// The node from which the snapshot is fetched.
    pub(crate) source: NodeId,
    /// The last entry of the snapshot.
    pub(crate) last: EntryId,
    /// The name of the snapshot and the number of its chunks, once the first chunk is stored.
    pub(crate) known: Option<(SnapshotId, u64)>,
    /// The number of the first snapshot chunk that is not stored yet.
    stored: u64,
    /// All chunks below this number have arrived. At least `stored`.
    received: u64,
    /// Requested chunks that arrived ahead of an earlier one.
    out_of_order: BTreeMap<u64, Bytes>,
    /// The next chunk to request, at most `snapshot_window_len` past `stored`. A timeout rewinds it
    /// to the first missing chunk.
    requested: u64,
    /// When the retry timer was last restarted.
    progress_tick: u64,
    /// How many times in a row the wait for the next snapshot chunk has timed out.
    retries: u64,
    /// Whether all chunks are stored and the snapshot was passed to the Raft core.
    pub(crate) complete: bool,
}

impl SnapshotFetcher {
    /// Starts fetching an offered snapshot, and returns whether it did. A transfer in progress is
    /// never replaced, or frequent snapshots could restart it forever.
    pub(crate) fn on_offer(&mut self, source: NodeId, last: EntryId, tick: u64) -> bool {
        if self.fetch.is_some() || tick < self.not_before {
            return false;
        }
        let fetch = SnapshotFetch {
            source,
            last,
            known: None,
            stored: 0,
            received: 0,
            out_of_order: BTreeMap::new(),
            requested: 0,
            progress_tick: tick,
            retries: 0,
            complete: false,
        };
        self.fetch = Some(fetch);
        self.too_large = None;
        true
    }

    /// Returns the numbers of the snapshot chunks to request now, and marks them as requested.
    pub(crate) fn wanted(&mut self, config: &ReplicaConfig) -> Vec<u64> {
        let Some(fetch) = &mut self.fetch else { return Vec::new() };
        // Request only chunk 0 until it is stored: the total number of chunks is unknown before
        // that.
        let through = fetch
            .known
            .map_or(1, |(_, chunks)| chunks.min(fetch.stored + config.snapshot_window_len));
        let wanted = (fetch.requested..through)
            .filter(|chunk| !fetch.out_of_order.contains_key(chunk))
            .collect();
        fetch.requested = fetch.requested.max(through);
        wanted
    }

    /// Handles a received snapshot chunk. Returns the consecutive chunks that can be stored now. A
    /// chunk that was not requested is dropped.
    pub(crate) fn on_chunk(
        &mut self,
        from: NodeId,
        name: SnapshotId,
        chunk: u64,
        bytes: Bytes,
    ) -> Vec<(u64, Bytes)> {
        let Some(fetch) = &mut self.fetch else { return Vec::new() };
        let is_this = match fetch.known {
            Some((known, _)) => known == name,
            None => name.last == fetch.last,
        };
        let was_requested = (fetch.received..fetch.requested).contains(&chunk) && !fetch.complete;
        if from != fetch.source || !is_this || !was_requested {
            return Vec::new();
        }
        fetch.out_of_order.insert(chunk, bytes);
        let mut next = Vec::new();
        while let Some(bytes) = fetch.out_of_order.remove(&fetch.received) {
            next.push((fetch.received, bytes));
            fetch.received += 1;
        }
        assert!(
            fetch.out_of_order.keys().all(|out_of_order| *out_of_order < fetch.requested),
            "only requested chunks are kept"
        );
        next
    }

    /// Records that all chunks of snapshot `name` before chunk `next` are on disk; some may be left
    /// from an interrupted transfer. Returns the running transfer, or `None` if this node is not
    /// fetching that snapshot.
    pub(crate) fn on_stored(
        &mut self,
        name: SnapshotId,
        next: u64,
        chunks: u64,
        tick: u64,
    ) -> Option<&mut SnapshotFetch> {
        let is_this = |fetch: &&mut SnapshotFetch| {
            !fetch.complete
                && fetch.last == name.last
                && fetch.known.is_none_or(|(known, _)| known == name)
        };
        let fetch = self.fetch.as_mut().filter(is_this)?;
        fetch.known = Some((name, chunks));
        fetch.stored = fetch.stored.max(next);
        fetch.received = fetch.received.max(next);
        fetch.requested = fetch.requested.max(next);
        fetch.out_of_order = fetch.out_of_order.split_off(&fetch.received);
        fetch.progress_tick = tick;
        fetch.retries = 0;
        assert!(fetch.stored <= chunks, "no more chunks are stored than the snapshot has");
        Some(fetch)
    }

    /// Ends an unfinished download of the snapshot `last` from node `from`, because that node no
    /// longer has the snapshot.
    pub(crate) fn on_gone(&mut self, from: NodeId, last: EntryId) {
        self.fetch.take_if(|fetch| fetch.source == from && fetch.last == last && !fetch.complete);
    }

    /// After `snapshot_retry_ticks` without progress, marks the missing snapshot chunks to be
    /// requested again. After `MAX_RETRIES` failed retries, ends the transfer, so that another node
    /// can offer a snapshot. The stored chunks are kept.
    pub(crate) fn on_tick(&mut self, config: &ReplicaConfig, tick: u64) {
        let Some(fetch) = &mut self.fetch else { return };
        if fetch.complete || tick < fetch.progress_tick + config.snapshot_retry_ticks {
            return;
        }
        fetch.progress_tick = tick;
        fetch.retries += 1;
        // Earlier chunks have arrived, even if they are not on disk yet.
        fetch.requested = fetch.received;
        if fetch.retries > MAX_RETRIES {
            self.fetch = None;
        }
    }

    /// The next tick at which a retry is due.
    pub(crate) fn next_tick(&self, config: &ReplicaConfig) -> Option<u64> {
        let fetch = self.fetch.as_ref().filter(|fetch| !fetch.complete)?;
        Some(fetch.progress_tick + config.snapshot_retry_ticks)
    }
}

/// The sending side of snapshot transfers. It queues the requests of peers for snapshot chunks, and
/// limits the send rate.
#[derive(Debug, Default)]
pub(crate) struct SnapshotServer {
    /// The requests of peers for snapshot chunks, oldest first. Invariant: the queue holds at most
    /// `max_snapshot_requests_len` requests.
    requests: VecDeque<ChunkRequest>,
    /// The number of snapshot chunks that are being read from disk.
    reading: usize,
    /// How many bytes the rate limit allows to be sent now. Negative after a chunk that was larger
    /// than the remaining credit.
    credit_bytes: i64,
    /// For each peer: the snapshot that it is fetching (from any node), and the tick of its last
    /// message about that snapshot.
    pins: BTreeMap<NodeId, (EntryId, u64)>,
}

/// A peer's request for one chunk of a snapshot.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) struct ChunkRequest {
    pub(crate) to: NodeId,
    pub(crate) last: EntryId,
    pub(crate) chunk: u64,
}

impl SnapshotServer {
    /// Queues a peer's request for a snapshot chunk. If too many requests are queued, the request
    /// is dropped, and the peer repeats it later.
    pub(crate) fn on_request(&mut self, request: ChunkRequest, config: &ReplicaConfig, tick: u64) {
        self.on_fetching(request.to, request.last, tick);
        let of_peer = self.requests.iter().filter(|other| other.to == request.to).count();
        let has_capacity = self.requests.len() < config.max_snapshot_requests_len
            && of_peer < MAX_REQUESTS_PER_PEER;
        if has_capacity && !self.requests.contains(&request) {
            self.requests.push_back(request);
        }
    }

    /// Pins the snapshot `last`, and the log after it, for a while.
    pub(crate) fn on_fetching(&mut self, peer: NodeId, last: EntryId, tick: u64) {
        self.pins.insert(peer, (last, tick));
    }

    /// Removes the pin of `peer` if it is for the snapshot `last`, and returns whether it was.
    pub(crate) fn unpin(&mut self, peer: NodeId, last: EntryId) -> bool {
        let is_pinned = self.pins.get(&peer).is_some_and(|(pinned, _)| *pinned == last);
        if is_pinned {
            self.pins.remove(&peer);
        }
        is_pinned
    }

    /// Refills the byte credit of the rate limit. Unpins the snapshots that no peer has asked about
    /// for `snapshot_pin_ticks`.
    pub(crate) fn on_tick(&mut self, elapsed: u64, config: &ReplicaConfig, tick: u64) {
        let more = config.snapshot_send_bytes_per_tick.saturating_mul(elapsed);
        let more = i64::try_from(more).unwrap_or(i64::MAX);
        // Saved-up credit would allow a large burst.
        let most = i64::try_from(config.snapshot_send_bytes_per_tick).unwrap_or(i64::MAX);
        self.credit_bytes = self.credit_bytes.saturating_add(more).min(most);
        self.pins.retain(|_, (_, at)| *at + config.snapshot_pin_ticks > tick);
    }

    /// Takes the oldest request for a snapshot chunk from the queue. Returns `None` if the queue is
    /// empty, if the limit on the send rate is reached, or if too many disk reads are running.
    pub(crate) fn next(&mut self) -> Option<ChunkRequest> {
        if self.credit_bytes <= 0 || self.reading >= MAX_READS {
            return None;
        }
        let request = self.requests.pop_front()?;
        self.reading += 1;
        Some(request)
    }

    /// Records that a snapshot chunk was read from disk, and charges its `bytes` to the rate limit.
    pub(crate) fn on_read(&mut self, bytes: usize) {
        self.reading = self.reading.checked_sub(1).expect("only requested chunks are read");
        self.credit_bytes =
            self.credit_bytes.saturating_sub(i64::try_from(bytes).unwrap_or(i64::MAX));
    }

    /// Whether requests for snapshot chunks are waiting because this node has reached its send rate
    /// limit.
    pub(crate) fn waits_for_credit(&self) -> bool {
        !self.requests.is_empty() && self.credit_bytes <= 0
    }

    /// The peers that fetch a snapshot, each with its last entry.
    pub(crate) fn pins(&self) -> Vec<(NodeId, EntryId)> {
        self.pins.iter().map(|(peer, (last, _))| (*peer, *last)).collect()
    }

    /// The snapshots that peers fetch.
    pub(crate) fn pinned(&self) -> Vec<EntryId> {
        self.pins.values().map(|(last, _)| *last).collect()
    }
}

/// A node ends a snapshot download after this many retries without progress. It can then fetch a
/// snapshot from another node.
const MAX_RETRIES: u64 = 3;
/// Keeps one peer from filling the shared queue.
const MAX_REQUESTS_PER_PEER: usize = 32;
/// The maximum number of snapshot chunks that are read from disk at the same time. Each chunk stays
/// in memory until it is sent.
const MAX_READS: usize = 4;
