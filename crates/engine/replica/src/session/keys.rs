//! Idempotency keys with their replies.
//!
//! The table holds half a million keys. So the keys of a principal are packed into chunks, oldest
//! first, in the encoding that snapshots use: a clone shares the chunks, and writing it copies them
//! without decoding. A checkpoint saves only the chunks that have changed.
//!
//! The limit in bytes evicts only replies. Their keys move to a second queue of the principal, and
//! stay there until the table has too many keys.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Weak};

use crate::request::PrincipalId;
use crate::session::fair_share::{Usage, victim};
use crate::session::table::{RECORD_OVERHEAD_BYTES, SessionLimits};

/// A chunk has at most this size, unless it holds a single longer record.
const CHUNK_BYTES: usize = 8 << 10;
/// The reply length that stands for a skipped command.
const SKIPPED: u32 = u32::MAX;
/// The reply length that stands for an evicted reply.
const EVICTED: u32 = u32::MAX - 1;
/// The first position in [`PrincipalKeys::bare`]. The other queue never gets this far, so a position
/// also names its queue.
const FIRST_BARE_POSITION: u64 = 1 << 63;

/// The keys of all principals.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Keys {
    pub(crate) shares: BTreeMap<PrincipalId, PrincipalKeys>,
    /// [`PrincipalKeys::since_ms`] for the principals that have no share.
    pub(crate) since_ms: u64,
    len: usize,
    /// The bytes charged for all records that have their replies.
    bytes: usize,
    index: Index,
}

/// The keys of one principal.
#[derive(Clone, Debug)]
pub(crate) struct PrincipalKeys {
    /// Every key that the principal logged at or after this cluster uptime is still stored.
    pub(crate) since_ms: u64,
    /// The uptime of the newest record; 0 if there is none.
    newest_ms: u64,
    /// The older keys, whose replies have been evicted.
    bare: Queue,
    /// The newer keys, with their replies.
    whole: Queue,
}

/// Records in the order of the log.
#[derive(Clone, Debug, Default)]
struct Queue {
    len: usize,
    /// The bytes charged for the records.
    bytes: usize,
    /// Invariant: each chunk ends with a record that is still in the queue.
    chunks: VecDeque<Arc<Vec<u8>>>,
    /// The position of the oldest record: `CHUNK_BYTES` for each chunk that was ever dropped, plus
    /// the offset in the first chunk.
    front: u64,
}

/// Names a chunk: its principal, and its position divided by `CHUNK_BYTES`.
pub(crate) type ChunkId = (PrincipalId, u64);

/// The chunks that the storage of a state machine on disk has. A chunk that is changed while it has
/// a weak reference moves to a new allocation, so comparing addresses finds the changes.
#[derive(Debug, Default)]
pub(crate) struct SavedChunks(BTreeMap<ChunkId, Weak<Vec<u8>>>);

impl SavedChunks {
    /// Passes each chunk that has changed to `save`, with `None` if it is gone.
    pub(crate) fn update(&mut self, keys: &Keys, mut save: impl FnMut(ChunkId, Option<&[u8]>)) {
        let mut before = std::mem::take(&mut self.0);
        for (principal, share) in &keys.shares {
            for (number, chunk) in share.queues().flat_map(Queue::numbered_chunks) {
                let id = (*principal, number);
                let now = Arc::downgrade(chunk);
                if before.remove(&id).is_none_or(|saved| !saved.ptr_eq(&now)) {
                    save(id, Some(chunk));
                }
                self.0.insert(id, now);
            }
        }
        before.into_keys().for_each(|id| save(id, None));
    }
}

/// Finds records by key. It is derived from the shares, so it is neither cloned nor compared.
#[derive(Debug, Default)]
struct Index {
    /// Random, so that clients cannot choose keys that collide. It never affects a result.
    hasher: RandomState,
    /// The hash of each key, with the share and the position of its record. Built on first use.
    entries: Option<BTreeSet<(u64, PrincipalId, u64)>>,
}

/// A key and its reply. The encoding is a [`Header`], the key and the reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Record<'a> {
    /// The cluster uptime at which the key was logged.
    pub(crate) uptime_ms: u64,
    pub(crate) command_hash: u64,
    pub(crate) key: &'a [u8],
    pub(crate) outcome: Outcome<'a>,
}

/// What a retry with a known key gets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome<'a> {
    Reply(&'a [u8]),
    Skipped,
    Evicted,
}

/// The uptime and the command hash as `u64`, then the lengths of the key and the reply as `u32`,
/// all little-endian.
pub(crate) struct Header(pub(crate) [u8; Header::BYTES]);

impl Keys {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&mut self, key: &[u8]) -> Option<Record<'_>> {
        let hash = self.index.hasher.hash_one(key);
        let entries = self.index.entries(&self.shares).range((hash, PrincipalId(0), 0)..);
        entries
            .take_while(|(other, ..)| *other == hash)
            .map(|(_, principal, position)| self.shares[principal].at(*position))
            .find(|record| record.key == key)
    }

    /// Returns the uptime since which `principal` has lost no key.
    pub(crate) fn complete_since_ms(&self, principal: PrincipalId) -> u64 {
        self.shares.get(&principal).map_or(self.since_ms, |share| share.since_ms)
    }

    /// Returns the share of a principal, and creates it if necessary.
    pub(crate) fn share(&mut self, principal: PrincipalId) -> &mut PrincipalKeys {
        // The principal may have had a share before, which was dropped with its keys.
        let since_ms = self.since_ms;
        self.shares.entry(principal).or_insert_with(|| PrincipalKeys::new(since_ms))
    }

    /// Appends a record. Returns false if it is older than the last one of its principal.
    #[must_use]
    pub(crate) fn push(&mut self, principal: PrincipalId, record: Record<'_>) -> bool {
        let share = self.share(principal);
        let is_bare = record.outcome == Outcome::Evicted;
        if record.uptime_ms < share.newest_ms || (is_bare && share.whole.len > 0) {
            return false;
        }
        share.newest_ms = record.uptime_ms;
        let position = if is_bare { share.bare.push(record) } else { share.whole.push(record) };
        self.len += 1;
        self.bytes += record.charged_bytes();
        if let Some(entries) = &mut self.index.entries {
            entries.insert((self.index.hasher.hash_one(record.key), principal, position));
        }
        true
    }

    /// Restores the records of a principal from its chunks and its [`PrincipalKeys::fronts`].
    /// Returns false if they are invalid.
    #[must_use]
    pub(crate) fn load_chunks(
        &mut self,
        principal: PrincipalId,
        [bare_front, whole_front]: [u64; 2],
        chunks: Vec<(u64, Vec<u8>)>,
    ) -> bool {
        let (bare, whole) =
            chunks.into_iter().partition(|(number, _)| *number >= split(FIRST_BARE_POSITION).0);
        let queues = Queue::load(bare_front, bare).zip(Queue::load(whole_front, whole));
        let are_apart = whole_front < FIRST_BARE_POSITION && FIRST_BARE_POSITION <= bare_front;
        let Some((bare, whole)) = queues.filter(|_| are_apart) else { return false };
        self.len += bare.len + whole.len;
        self.bytes += bare.bytes + whole.bytes;
        let share = self.share(principal);
        share.bare = bare;
        share.whole = whole;
        share.newest_ms = share.records().last().map_or(0, |(_, record)| record.uptime_ms);
        true
    }

    /// Replaces the replies for which `redact` returns a new one. It receives the command hash and
    /// the reply. This also drops the evicted records at the start of each first chunk.
    pub(crate) fn redact(&mut self, redact: impl Fn(u64, &[u8]) -> Option<Vec<u8>>) {
        let old = std::mem::replace(self, Keys { since_ms: self.since_ms, ..Keys::default() });
        for (principal, share) in old.shares {
            self.share(principal).since_ms = share.since_ms;
            for (_, record) in share.records() {
                let redacted = record.reply().and_then(|reply| redact(record.command_hash, reply));
                let outcome = redacted.as_deref().map_or(record.outcome, Outcome::Reply);
                let record = Record { outcome, ..record };
                assert!(self.push(principal, record), "the records are still in order");
            }
        }
    }

    /// Whether some key has two records.
    pub(crate) fn has_duplicates(&mut self) -> bool {
        let entries = self.index.entries(&self.shares);
        let key = |(_, principal, position): &(u64, PrincipalId, u64)| {
            self.shares[principal].at(*position).key
        };
        let mut rest = entries.iter();
        while let Some(entry) = rest.next() {
            let mut same_hash = rest.clone().take_while(|other| other.0 == entry.0);
            if same_hash.any(|other| key(other) == key(entry)) {
                return true;
            }
        }
        false
    }

    /// Evicts keys and replies until the table is within its limits. `current` has just added a key.
    pub(crate) fn trim(&mut self, limits: &SessionLimits, current: PrincipalId, uptime_ms: u64) {
        if self.shares.len() > limits.max_principals_len {
            let others = self.shares.iter().filter(|(principal, _)| **principal != current);
            let idle =
                others.min_by_key(
                    |(_, share)| {
                        if share.len() > 0 { share.newest_ms } else { share.since_ms }
                    },
                );
            let idle = *idle.expect("there are at least two principals").0;
            while self.evict(idle) {}
            let share = self.shares.remove(&idle).expect("it was found above");
            self.since_ms = self.since_ms.max(share.since_ms);
        }
        while self.len > limits.max_keys_len {
            let principal = self.victim(limits.max_keys_len, uptime_ms, |share| {
                Some((share.len(), share.oldest()?))
            });
            assert!(self.evict(principal), "the victim has a key");
        }
        while self.bytes > limits.max_keys_bytes {
            let principal = self.victim(limits.max_keys_bytes, uptime_ms, |share| {
                Some((share.whole.bytes, share.whole.oldest()?))
            });
            let whole = &self.shares[&principal].whole;
            let is_only_reply = whole.len == 1 && whole.bytes == self.bytes;
            if is_only_reply {
                return;
            }
            self.evict_reply(principal);
        }
    }

    /// Chooses the share to evict from. `usage` returns a share's part of `limit`, and its oldest
    /// record.
    fn victim(
        &self,
        limit: usize,
        uptime_ms: u64,
        usage: impl Fn(&PrincipalKeys) -> Option<(usize, Record<'_>)>,
    ) -> PrincipalId {
        let usages = self.shares.iter().filter_map(|(principal, share)| {
            let (size, oldest) = usage(share)?;
            Some(Usage { principal: *principal, size, oldest: (oldest.uptime_ms, principal.0) })
        });
        victim(usages, self.shares.len(), limit, uptime_ms).expect("a full table has records")
    }

    /// Evicts the oldest key of a principal. Returns false if it has none.
    fn evict(&mut self, principal: PrincipalId) -> bool {
        let share =
            self.shares.get_mut(&principal).expect("only principals with a share lose keys");
        let queue = if share.bare.len > 0 { &mut share.bare } else { &mut share.whole };
        let Some(oldest) = queue.oldest() else { return false };
        if let Some(entries) = &mut self.index.entries {
            let entry = (self.index.hasher.hash_one(oldest.key), principal, queue.front);
            assert!(entries.remove(&entry), "each record is in the index");
        }
        self.len -= 1;
        self.bytes -= oldest.charged_bytes();
        share.since_ms = share.since_ms.max(oldest.uptime_ms.saturating_add(1));
        queue.pop();
        if share.len() == 0 {
            share.newest_ms = 0;
        }
        true
    }

    /// Evicts the oldest reply of a principal, and keeps its key.
    fn evict_reply(&mut self, principal: PrincipalId) {
        let share = self.shares.get_mut(&principal).expect("the victim has a share");
        let oldest = share.whole.oldest().expect("the victim has a reply");
        let position = share.bare.push(Record { outcome: Outcome::Evicted, ..oldest });
        if let Some(entries) = &mut self.index.entries {
            let hash = self.index.hasher.hash_one(oldest.key);
            assert!(
                entries.remove(&(hash, principal, share.whole.front)),
                "each record is in the index"
            );
            entries.insert((hash, principal, position));
        }
        self.bytes -= oldest.charged_bytes();
        share.whole.pop();
    }
}

impl PrincipalKeys {
    fn new(since_ms: u64) -> PrincipalKeys {
        let bare = Queue { front: FIRST_BARE_POSITION, ..Queue::default() };
        PrincipalKeys { since_ms, newest_ms: 0, bare, whole: Queue::default() }
    }

    pub(crate) fn len(&self) -> usize {
        self.bare.len + self.whole.len
    }

    /// The positions at which the two queues begin.
    pub(crate) fn fronts(&self) -> [u64; 2] {
        [self.bare.front, self.whole.front]
    }

    /// The encoded records, oldest first, in pieces.
    pub(crate) fn encoded(&self) -> impl Iterator<Item = &[u8]> {
        self.queues().flat_map(Queue::encoded)
    }

    fn queues(&self) -> impl Iterator<Item = &Queue> {
        [&self.bare, &self.whole].into_iter()
    }

    fn records(&self) -> impl Iterator<Item = (u64, Record<'_>)> {
        self.queues().flat_map(Queue::records)
    }

    fn oldest(&self) -> Option<Record<'_>> {
        self.queues().find_map(Queue::oldest)
    }

    fn at(&self, position: u64) -> Record<'_> {
        if position < FIRST_BARE_POSITION {
            self.whole.at(position)
        } else {
            self.bare.at(position)
        }
    }
}

impl Queue {
    /// Returns `None` if the chunks are invalid.
    fn load(front: u64, chunks: Vec<(u64, Vec<u8>)>) -> Option<Queue> {
        let mut queue = Queue { front, ..Queue::default() };
        let (first, mut offset) = split(front);
        for (expected, (number, chunk)) in (first..).zip(chunks) {
            let mut rest = chunk.get(std::mem::take(&mut offset)..)?;
            if number != expected || rest.is_empty() {
                return None;
            }
            while !rest.is_empty() {
                queue.bytes += Record::split_off(&mut rest)?.charged_bytes();
                queue.len += 1;
            }
            queue.chunks.push_back(Arc::new(chunk));
        }
        Some(queue)
    }

    fn numbered_chunks(&self) -> impl Iterator<Item = (u64, &Arc<Vec<u8>>)> {
        (split(self.front).0..).zip(&self.chunks)
    }

    fn encoded(&self) -> impl Iterator<Item = &[u8]> {
        let mut offset = split(self.front).1;
        self.chunks.iter().map(move |chunk| &chunk[std::mem::take(&mut offset)..])
    }

    /// The records with their positions, oldest first.
    fn records(&self) -> impl Iterator<Item = (u64, Record<'_>)> {
        let mut position = self.front;
        (0..self.len).map(move |_| {
            let next = self.after(position);
            let position = std::mem::replace(&mut position, next);
            (position, self.at(position))
        })
    }

    fn oldest(&self) -> Option<Record<'_>> {
        (self.len > 0).then(|| self.at(self.front))
    }

    fn at(&self, position: u64) -> Record<'_> {
        let (header, body) = self.bytes_from(position).split_first_chunk().expect("a whole record");
        Header(*header).record(body)
    }

    /// The position that follows the record at `position`.
    fn after(&self, position: u64) -> u64 {
        match self.at(position).encoded_len() {
            len if len < self.bytes_from(position).len() => position + len as u64,
            _ => (split(position).0 + 1) * CHUNK_BYTES as u64,
        }
    }

    /// The rest of the chunk that contains `position`.
    fn bytes_from(&self, position: u64) -> &[u8] {
        let (number, offset) = split(position);
        let index = usize::try_from(number - split(self.front).0).expect("the chunk is in memory");
        &self.chunks[index][offset..]
    }

    /// Appends a record, and returns its position.
    fn push(&mut self, record: Record<'_>) -> u64 {
        let len = record.encoded_len();
        if self.chunks.back().is_none_or(|chunk| chunk.len() + len > CHUNK_BYTES) {
            self.chunks.push_back(Arc::default());
        }
        let number = split(self.front).0 + self.chunks.len() as u64 - 1;
        let chunk = Arc::make_mut(self.chunks.back_mut().expect("there is a chunk with room"));
        let offset = chunk.len();
        chunk.reserve_exact(len.max(CHUNK_BYTES - offset));
        record.encode(chunk);
        self.len += 1;
        self.bytes += record.charged_bytes();
        number * CHUNK_BYTES as u64 + offset as u64
    }

    fn pop(&mut self) {
        self.len -= 1;
        self.bytes -= self.at(self.front).charged_bytes();
        self.front = self.after(self.front);
        if split(self.front).1 == 0 {
            self.chunks.pop_front();
        }
    }
}

/// Splits a position into the number of a chunk and the offset in it.
fn split(position: u64) -> (u64, usize) {
    let offset = usize::try_from(position % CHUNK_BYTES as u64).expect("less than CHUNK_BYTES");
    (position / CHUNK_BYTES as u64, offset)
}

/// Shares with equal records are equal, even if their chunks differ.
impl PartialEq for PrincipalKeys {
    fn eq(&self, other: &PrincipalKeys) -> bool {
        self.since_ms == other.since_ms && self.encoded().flatten().eq(other.encoded().flatten())
    }
}

impl Eq for PrincipalKeys {}

impl Index {
    fn entries(
        &mut self,
        shares: &BTreeMap<PrincipalId, PrincipalKeys>,
    ) -> &BTreeSet<(u64, PrincipalId, u64)> {
        let hasher = &self.hasher;
        self.entries.get_or_insert_with(|| {
            let entries = shares.iter().flat_map(|(principal, share)| {
                share.records().map(|(at, record)| (hasher.hash_one(record.key), *principal, at))
            });
            entries.collect()
        })
    }
}

impl Clone for Index {
    fn clone(&self) -> Index {
        Index::default()
    }
}

impl PartialEq for Index {
    fn eq(&self, _: &Index) -> bool {
        true
    }
}

impl Eq for Index {}

impl<'a> Record<'a> {
    /// Takes a record from the start of `bytes`, unless they are too short.
    fn split_off(bytes: &mut &'a [u8]) -> Option<Record<'a>> {
        let (header, rest) = bytes.split_first_chunk()?;
        let header = Header(*header);
        let body;
        (body, *bytes) = rest.split_at_checked(header.key_len() + header.reply_len())?;
        Some(header.record(body))
    }

    fn reply(&self) -> Option<&'a [u8]> {
        if let Outcome::Reply(reply) = self.outcome { Some(reply) } else { None }
    }

    fn encoded_len(&self) -> usize {
        Header::BYTES + self.key.len() + self.reply().map_or(0, <[u8]>::len)
    }

    /// The size that counts against `max_keys_bytes`. It covers the index entry too.
    pub(crate) fn charged_bytes(&self) -> usize {
        if self.outcome == Outcome::Evicted {
            return 0;
        }
        RECORD_OVERHEAD_BYTES + 2 * self.key.len() + self.reply().map_or(0, <[u8]>::len)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let len = |bytes: &[u8]| u32::try_from(bytes.len()).expect("a key or reply fits a frame");
        out.extend_from_slice(&self.uptime_ms.to_le_bytes());
        out.extend_from_slice(&self.command_hash.to_le_bytes());
        out.extend_from_slice(&len(self.key).to_le_bytes());
        let reply_len = match self.outcome {
            Outcome::Reply(reply) => len(reply),
            Outcome::Skipped => SKIPPED,
            Outcome::Evicted => EVICTED,
        };
        out.extend_from_slice(&reply_len.to_le_bytes());
        out.extend_from_slice(self.key);
        out.extend_from_slice(self.reply().unwrap_or_default());
    }
}

impl Header {
    pub(crate) const BYTES: usize = 24;

    pub(crate) fn key_len(&self) -> usize {
        u32::from_le_bytes(self.0.as_chunks().0[4]) as usize
    }

    pub(crate) fn reply_len(&self) -> usize {
        match self.reply_field() {
            SKIPPED | EVICTED => 0,
            len => len as usize,
        }
    }

    fn reply_field(&self) -> u32 {
        u32::from_le_bytes(self.0.as_chunks().0[5])
    }

    /// Returns the record whose key and reply are at the start of `body`.
    pub(crate) fn record<'a>(&self, body: &'a [u8]) -> Record<'a> {
        let (key, rest) = body.split_at(self.key_len());
        let [uptime_ms, command_hash] = [0, 1].map(|n| u64::from_le_bytes(self.0.as_chunks().0[n]));
        let outcome = match self.reply_field() {
            SKIPPED => Outcome::Skipped,
            EVICTED => Outcome::Evicted,
            len => Outcome::Reply(&rest[..len as usize]),
        };
        Record { uptime_ms, command_hash, key, outcome }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, VecDeque};

    use super::{CHUNK_BYTES, Header, Keys, Outcome, PrincipalId, Record, SavedChunks};
    use crate::hash::mix;

    type Stored = ([u8; 8], Outcome<'static>);
    static REPLY: [u8; 3 * CHUNK_BYTES] = [7; 3 * CHUNK_BYTES];

    fn record((key, outcome): &Stored) -> Record<'_> {
        let uptime_ms = u64::from_le_bytes(*key);
        Record { uptime_ms, command_hash: !uptime_ms, key, outcome: *outcome }
    }

    #[test]
    fn keys_of_any_size_are_found_until_they_are_evicted_and_clones_are_unaffected() {
        let mut keys = Keys::default();
        let mut model = [const { VecDeque::<Stored>::new() }; 2];
        let mut copies = Vec::new();
        let mut saved = SavedChunks::default();
        let mut storage = BTreeMap::new();
        let fills_a_chunk = CHUNK_BYTES - Header::BYTES - 8;
        for step in 0..6_000_u64 {
            let [share, action, size, len, ..] = mix(1, step).to_le_bytes().map(usize::from);
            let principal = PrincipalId(share as u64 % 2);
            let queue = &mut model[share % 2];
            // Alternate between growing and running empty.
            if action < [60, 220][usize::from(step % 2_000 >= 1_000)] {
                keys.share(principal);
                assert_eq!(keys.evict(principal), !queue.is_empty());
                assert!(queue.pop_front().is_none_or(|(key, _)| keys.get(&key).is_none()));
            } else if action % 4 == 0
                && let Some((_, outcome)) = queue.iter_mut().find(|(_, it)| *it != Outcome::Evicted)
            {
                keys.evict_reply(principal);
                *outcome = Outcome::Evicted;
            } else {
                let outcome = match size {
                    0..4 => Outcome::Skipped,
                    4..10 => Outcome::Reply(&REPLY[..fills_a_chunk - 1 + size % 3]),
                    10 => Outcome::Reply(&REPLY),
                    _ => Outcome::Reply(&REPLY[..len]),
                };
                let stored = (step.to_le_bytes(), outcome);
                assert!(keys.push(principal, record(&stored)));
                assert_eq!(keys.get(&stored.0), Some(record(&stored)));
                queue.push_back(stored);
            }
            if step % 250 == 0 {
                saved.update(&keys, |id, chunk| match chunk {
                    Some(chunk) => drop(storage.insert(id, chunk.to_vec())),
                    None => drop(storage.remove(&id)),
                });
                let mut loaded = Keys::default();
                for (&principal, share) in &keys.shares {
                    let own = storage.range((principal, 0)..(principal, u64::MAX));
                    let chunks = own.map(|((_, number), chunk)| (*number, chunk.clone())).collect();
                    assert!(loaded.load_chunks(principal, share.fronts(), chunks));
                }
                assert_eq!(loaded.bytes, keys.bytes);
                copies.extend([(keys.clone(), model.clone()), (loaded, model.clone())]);
            }
        }
        for (mut keys, model) in copies {
            assert_eq!(keys.len(), model.iter().flatten().count());
            assert!(!keys.has_duplicates());
            for stored in model.iter().flatten() {
                assert_eq!(keys.get(&stored.0), Some(record(stored)));
            }
            for (principal, share) in &keys.shares {
                let mut expected = Vec::new();
                let queue = &model[usize::from(principal.0 == 1)];
                queue.iter().for_each(|stored| record(stored).encode(&mut expected));
                assert!(share.encoded().collect::<Vec<_>>().concat() == expected);
            }
        }
    }

    #[test]
    fn duplicates_and_records_out_of_order_are_detected() {
        let mut keys = Keys::default();
        let [old, new] = [1_u64, 2].map(|n| (n.to_le_bytes(), Outcome::Skipped));
        assert!(keys.push(PrincipalId(1), record(&new)));
        assert!(!keys.push(PrincipalId(1), record(&old)));
        assert!(keys.push(PrincipalId(2), record(&old)) && !keys.has_duplicates());
        assert!(keys.push(PrincipalId(2), record(&new)) && keys.has_duplicates());
    }
}
