//! The binary encoding of entries, memberships and messages, shared by the log and the wire
//! protocol.
//!
//! Integers are little-endian. Every length is checked against the input before anything is
//! allocated, so a forged length cannot exhaust memory. Decoded commands are zero-copy slices of
//! the input.
//!
//! ```text
//! id          term u64 | index u64
//! entry       kind u8 | id | timestamp_ms u64 | uptime_ms u64 | payload length u32 | payload
//!             kind: 0 no-op, 1 command, 2 membership
//! entries     count u32 | count × entry
//! nodes       count u16 | count × u64, strictly ascending
//! membership  voters: nodes | outgoing voters: nodes | learners: nodes
//!             | promotions: count u16 | count × (learner u64 | replaced voter u64, or 0)
//!             | addresses: count u16 | count × (node u64 | length u16 | UTF-8)
//!             | max_used_id u64 | reserved ids: nodes, only if bit 63 of max_used_id is set
//! health      priority u8 | disk_ticks u32 | flags u8 (1 in_cooldown, 2 full, 4 may_vote)
//!             | applied u64
//! envelope    format u8 (1) | kind u8 | from u64 | to u64 | term u64 | body
//!
//! kind                   body
//!  0 PreVoteRequest      last: id | two_voters u8
//!  1 PreVoteResponse     granted u8
//!  2 VoteRequest         last: id | two_voters u8 | forced u8 | transfer u8 | round u64
//!  3 VoteResponse        granted u8 | wall_ms u64 | steady_ms u64
//!  4 AppendRequest       prev: id | commit u64 | entries
//!  5 AppendResponse      matched u64
//!  6 AppendRejected      prev u64 | hint: id
//!  7 Heartbeat           commit u64 | round u64 | requests_lease u8 | last_acked: id | mac u64
//!                        | rollback id u64, or 0 | rejoin_at: id | steady_ms u64
//!  8 HeartbeatResponse   round u64 | health | wall_ms u64 | features 2 × u16 | promise_us u64
//!                        | rollback_id u64 | mac u64
//!  9 TimeoutNow          round u64
//! 10 SnapshotOffer       last: id | base u64
//! 11 RepairRequest       snapshot is lost u8 | lost_snapshot: id | count u32 | count × id
//! 12 RepairResponse      snapshot: id | entries
//! 13 VoteCatchUp         prev: id | entries
//! ```
//!
//! [`Message`] documents the fields. `forced`, `transfer` and `round` encode a [`CampaignReason`]:
//! (0, 0, 0) for a timeout, (1, 0, 0) for an operator's request, and (1, 1, round) for a leadership
//! transfer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::config::MAX_PRIORITY;
use crate::membership::change::MAX_ADDRESS_BYTES;
use crate::types::entry::{Entry, Membership, Payload};
use crate::types::level::Level;
use crate::types::message::{CampaignReason, Envelope, Message, PeerHealth, Rollback};
use crate::types::{EntryId, Index, MAX_NUMBER, NodeId, Term};

/// The reason why decoding failed.
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    /// The input ends before the encoded value is complete.
    #[error("unexpected end of input")]
    Truncated,
    /// The input has extra bytes after the end of the decoded value.
    #[error("trailing bytes")]
    Trailing,
    /// A field has an invalid value. The text names the field.
    #[error("invalid {0}")]
    Invalid(&'static str),
}

impl Entry {
    /// The number of bytes that `encode` writes.
    pub fn encoded_len(&self) -> usize {
        ENTRY_HEADER_BYTES + self.payload.encoded_len()
    }

    /// Encodes this entry and appends the bytes to `out`.
    ///
    /// # Panics
    /// If the entry's command has 2^32 bytes or more. `Config::validate` rules this out.
    pub fn encode(&self, out: &mut BytesMut) {
        let payload_len = u32::try_from(self.payload.encoded_len());
        let payload_len = payload_len.expect("commands are limited to less than 2^32 bytes");
        // Build the header in an array first: one append to `out` is much faster than one append
        // for each field.
        let mut header = [0; ENTRY_HEADER_BYTES];
        header[0] = match &self.payload {
            Payload::Noop { .. } => 0,
            Payload::Command(_) => 1,
            Payload::Membership(_) => 2,
        };
        let numbers = [self.id.term.0, self.id.index.0, self.timestamp_ms, self.uptime_ms];
        header[1..33].copy_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
        header[33..].copy_from_slice(&payload_len.to_le_bytes());
        out.extend_from_slice(&header);
        match &self.payload {
            Payload::Noop { epoch } => out.put_u64_le(*epoch),
            Payload::Command(command) => out.put_slice(command),
            Payload::Membership(membership) => membership.encode(out),
        }
    }

    /// Reads one entry from the front of `bytes`; later bytes are left unread. A command is not
    /// copied.
    ///
    /// # Errors
    /// If the bytes do not begin with an entry. How much of `bytes` was consumed is then undefined.
    pub fn decode(bytes: &mut Bytes) -> Result<Entry, DecodeError> {
        let mut from = Reader(bytes);
        let kind = from.u8()?;
        let id = from.id()?;
        let timestamp_ms = from.u64()?;
        let uptime_ms = from.u64()?;
        let len = from.len_u32(1)?;
        let mut payload = from.bytes(len)?;
        let payload = match kind {
            0 if len == 8 => Payload::Noop { epoch: Reader(&mut payload).u64()? },
            0 => return Err(DecodeError::Invalid("no-op length")),
            1 => Payload::Command(payload),
            2 => {
                let membership = Membership::decode(&mut payload)?;
                Reader(&mut payload).end()?;
                Payload::Membership(Arc::new(membership))
            }
            _ => return Err(DecodeError::Invalid("entry kind")),
        };
        Ok(Entry { id, timestamp_ms, uptime_ms, payload })
    }
}

impl Payload {
    /// The length of the encoded payload in bytes.
    pub(crate) fn encoded_len(&self) -> usize {
        match self {
            Payload::Noop { .. } => 8,
            Payload::Command(command) => command.len(),
            Payload::Membership(membership) => membership.encoded_len(),
        }
    }
}

impl Membership {
    /// The number of bytes that `encode` writes.
    pub fn encoded_len(&self) -> usize {
        let nodes = self.voters.len() + self.voters_outgoing.len() + self.learners.len();
        let addresses: usize = self.addresses.values().map(|address| 8 + 2 + address.len()).sum();
        let reserved =
            if self.reserved_ids.is_empty() { 0 } else { 2 + 8 * self.reserved_ids.len() };
        5 * 2 + 8 * nodes + 16 * self.promotions.len() + addresses + 8 + reserved
    }

    /// Encodes this membership and appends the bytes to `out`.
    ///
    /// # Panics
    /// If a list in the membership has more than [`MAX_ENCODED_MEMBERS`] nodes, or an address is
    /// too long.
    pub fn encode(&self, out: &mut BytesMut) {
        let put_len = |out: &mut BytesMut, len: usize, max_len: usize| {
            assert!(len <= max_len, "members and their addresses are bounded");
            out.put_u16_le(u16::try_from(len).expect("the limits fit in 16 bits"));
        };
        for list in [&self.voters, &self.voters_outgoing, &self.learners] {
            put_len(out, list.len(), MAX_ENCODED_MEMBERS);
            list.iter().for_each(|node| out.put_u64_le(node.get()));
        }
        put_len(out, self.promotions.len(), MAX_ENCODED_MEMBERS);
        for (learner, replaced) in &self.promotions {
            out.put_u64_le(learner.get());
            out.put_u64_le(replaced.map_or(0, NodeId::get));
        }
        put_len(out, self.addresses.len(), MAX_ENCODED_MEMBERS);
        for (node, address) in &self.addresses {
            out.put_u64_le(node.get());
            put_len(out, address.len(), MAX_ADDRESS_BYTES);
            out.put_slice(address.as_bytes());
        }
        if self.reserved_ids.is_empty() {
            return out.put_u64_le(self.max_used_id);
        }
        out.put_u64_le(self.max_used_id | HAS_RESERVED_IDS);
        put_len(out, self.reserved_ids.len(), MAX_ENCODED_MEMBERS);
        self.reserved_ids.iter().for_each(|node| out.put_u64_le(node.get()));
    }

    /// Reads one membership from the front of `bytes`. Ignores the rest.
    ///
    /// # Errors
    /// If the bytes do not begin with a valid membership: they are too short, a list is too long or
    /// not ascending, there is no voter, a learner is also a voter, or a promotion or an address
    /// belongs to a node that is not a member.
    pub fn decode(bytes: &mut Bytes) -> Result<Membership, DecodeError> {
        let mut from = Reader(bytes);
        let mut nodes = || Ok(from.by_node(|_| Ok(()))?.into_keys().collect::<BTreeSet<NodeId>>());
        let voters = nodes()?;
        let voters_outgoing = nodes()?;
        let learners = nodes()?;
        if voters.is_empty() {
            return Err(DecodeError::Invalid("voter set"));
        }
        if !learners.is_disjoint(&voters) {
            return Err(DecodeError::Invalid("learner set"));
        }
        let promotions = from.by_node(Reader::optional_node)?;
        let addresses = from.by_node(|from| {
            let len = usize::from(from.u16()?);
            if len > MAX_ADDRESS_BYTES {
                return Err(DecodeError::Invalid("address length"));
            }
            from.text(len)
        })?;
        let flagged = from.u64()?;
        let max_used_id = flagged & !HAS_RESERVED_IDS;
        let has_reserved = flagged != max_used_id;
        let reserved_ids = if has_reserved {
            from.by_node(|_| Ok(()))?.into_keys().collect()
        } else {
            BTreeSet::new()
        };
        if max_used_id > MAX_NUMBER || has_reserved && reserved_ids.is_empty() {
            return Err(DecodeError::Invalid("highest node id"));
        }
        let membership = Membership {
            voters,
            voters_outgoing,
            learners,
            promotions,
            addresses,
            max_used_id,
            reserved_ids,
        };
        if membership.is_valid() { Ok(membership) } else { Err(DecodeError::Invalid("membership")) }
    }
}

impl Envelope {
    /// Encodes this envelope and its message in the wire format, and appends the bytes to `out`.
    pub fn encode(&self, out: &mut BytesMut) {
        out.reserve(ENVELOPE_RESERVE_BYTES);
        out.put_slice(&[ENVELOPE_FORMAT, kind(&self.message)]);
        for number in [self.from.get(), self.to.get(), self.term.0] {
            out.put_u64_le(number);
        }
        match &self.message {
            Message::SnapshotOffer { last, base } => {
                put_id(out, *last);
                out.put_u64_le(base.0);
            }
            Message::PreVoteRequest { last, two_voters } => {
                put_id(out, *last);
                out.put_u8(u8::from(*two_voters));
            }
            Message::VoteRequest { last, reason, two_voters } => {
                put_id(out, *last);
                out.put_u8(u8::from(*two_voters));
                let (forced, transfer, round) = match reason {
                    CampaignReason::ElectionTimeout => (0, 0, 0),
                    CampaignReason::Operator => (1, 0, 0),
                    CampaignReason::Transfer { round } => (1, 1, *round),
                };
                out.put_slice(&[forced, transfer]);
                out.put_u64_le(round);
            }
            Message::PreVoteResponse { granted } => out.put_u8(u8::from(*granted)),
            Message::VoteResponse { granted, wall_ms, steady_ms } => {
                out.put_u8(u8::from(*granted));
                out.put_u64_le(*wall_ms);
                out.put_u64_le(*steady_ms);
            }
            Message::AppendRequest { prev, entries, commit } => {
                put_id(out, *prev);
                out.put_u64_le(commit.0);
                put_entries(out, entries);
            }
            Message::AppendResponse { matched } => out.put_u64_le(matched.0),
            Message::AppendRejected { prev, hint } => {
                out.put_u64_le(prev.0);
                put_id(out, *hint);
            }
            Message::Heartbeat {
                commit,
                round,
                requests_lease,
                last_acked,
                mac,
                rollback,
                steady_ms,
            } => {
                out.put_u64_le(commit.0);
                out.put_u64_le(*round);
                out.put_u8(u8::from(*requests_lease));
                put_id(out, *last_acked);
                out.put_u64_le(*mac);
                out.put_u64_le(rollback.map_or(0, |rollback| rollback.id));
                put_id(out, rollback.map_or(EntryId::ZERO, |rollback| rollback.rejoin_at));
                out.put_u64_le(*steady_ms);
            }
            Message::HeartbeatResponse {
                round,
                health,
                wall_ms,
                features,
                promise_us,
                rollback_id,
                mac,
            } => {
                out.put_u64_le(*round);
                let PeerHealth { priority, disk_ticks, in_cooldown, full, may_vote, applied } =
                    *health;
                out.put_u8(priority);
                out.put_u32_le(disk_ticks);
                out.put_u8(u8::from(in_cooldown) | u8::from(full) << 1 | u8::from(may_vote) << 2);
                out.put_u64_le(applied.0);
                out.put_u64_le(*wall_ms);
                out.put_slice(&features.to_bytes());
                for number in [promise_us, rollback_id, mac] {
                    out.put_u64_le(*number);
                }
            }
            Message::TimeoutNow { round } => out.put_u64_le(*round),
            Message::RepairRequest { wanted, lost_snapshot } => {
                out.put_u8(u8::from(lost_snapshot.is_some()));
                put_id(out, lost_snapshot.unwrap_or(EntryId::ZERO));
                out.put_u32_le(
                    u32::try_from(wanted.len()).expect("a repair request has fewer than 2^32 ids"),
                );
                wanted.iter().for_each(|id| put_id(out, *id));
            }
            Message::RepairResponse { entries, snapshot: id }
            | Message::VoteCatchUp { entries, prev: id } => {
                put_id(out, *id);
                put_entries(out, entries);
            }
        }
    }

    /// Reads one envelope, which must fill `bytes` completely.
    ///
    /// # Errors
    /// If the bytes are not exactly one envelope.
    pub fn decode(bytes: &mut Bytes) -> Result<Envelope, DecodeError> {
        let mut reader = Reader(bytes);
        if reader.u8()? != ENVELOPE_FORMAT {
            return Err(DecodeError::Invalid("envelope format"));
        }
        let kind = reader.u8()?;
        let from = reader.node()?;
        let to = reader.node()?;
        let term = reader.term()?;
        let message = reader.message(kind)?;
        reader.end()?;
        Ok(Envelope { from, to, term, message })
    }
}

fn kind(message: &Message) -> u8 {
    match message {
        Message::PreVoteRequest { .. } => 0,
        Message::PreVoteResponse { .. } => 1,
        Message::VoteRequest { .. } => 2,
        Message::VoteResponse { .. } => 3,
        Message::AppendRequest { .. } => 4,
        Message::AppendResponse { .. } => 5,
        Message::AppendRejected { .. } => 6,
        Message::Heartbeat { .. } => 7,
        Message::HeartbeatResponse { .. } => 8,
        Message::TimeoutNow { .. } => 9,
        Message::SnapshotOffer { .. } => 10,
        Message::RepairRequest { .. } => 11,
        Message::RepairResponse { .. } => 12,
        Message::VoteCatchUp { .. } => 13,
    }
}

/// Appends an id: its term, then its index.
pub fn put_id(out: &mut BytesMut, id: EntryId) {
    out.put_u64_le(id.term.0);
    out.put_u64_le(id.index.0);
}

fn put_entries(out: &mut BytesMut, entries: &[Entry]) {
    out.reserve(4 + entries.iter().map(Entry::encoded_len).sum::<usize>());
    out.put_u32_le(u32::try_from(entries.len()).expect("a message has fewer than 2^32 entries"));
    entries.iter().for_each(|entry| entry.encode(out));
}

/// A cursor over untrusted bytes. Every method fails with a [`DecodeError`] if the input ends early
/// or the value is out of range.
#[derive(Debug)]
pub struct Reader<'a>(pub &'a mut Bytes);

#[expect(clippy::missing_errors_doc, reason = "documented on the type")]
impl Reader<'_> {
    fn array<const LEN: usize>(&mut self) -> Result<[u8; LEN], DecodeError> {
        let array = *self.0.first_chunk().ok_or(DecodeError::Truncated)?;
        self.0.advance(LEN);
        Ok(array)
    }

    /// Reads one byte.
    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        self.array().map(u8::from_le_bytes)
    }

    /// Reads a little-endian `u16`.
    pub fn u16(&mut self) -> Result<u16, DecodeError> {
        self.array().map(u16::from_le_bytes)
    }

    /// Reads a little-endian `u32`.
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_le_bytes)
    }

    /// Reads a little-endian `u64`.
    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads a boolean: one byte that must be 0 or 1.
    pub fn bool(&mut self) -> Result<bool, DecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(DecodeError::Invalid("boolean")),
        }
    }

    /// Reads a term, an index or a round. Refuses values above [`MAX_NUMBER`], so that adding two
    /// of them cannot overflow.
    pub fn number(&mut self, what: &'static str) -> Result<u64, DecodeError> {
        let number = self.u64()?;
        if number > MAX_NUMBER { Err(DecodeError::Invalid(what)) } else { Ok(number) }
    }

    /// Reads a term: a `u64` of at most `MAX_NUMBER`.
    pub fn term(&mut self) -> Result<Term, DecodeError> {
        self.number("term").map(Term)
    }

    /// Reads a log index: a `u64` of at most `MAX_NUMBER`.
    pub fn index(&mut self) -> Result<Index, DecodeError> {
        self.number("index").map(Index)
    }

    /// Reads the id of an entry: its term, then its index.
    pub fn id(&mut self) -> Result<EntryId, DecodeError> {
        Ok(EntryId { term: self.term()?, index: self.index()? })
    }

    /// Reads an optional node id: 0 means `None`.
    pub fn optional_node(&mut self) -> Result<Option<NodeId>, DecodeError> {
        match self.u64()? {
            0 => Ok(None),
            number => NodeId::checked(number).map(Some).ok_or(DecodeError::Invalid("node id")),
        }
    }

    /// Reads a node id. Fails if it is 0 or too large.
    pub fn node(&mut self) -> Result<NodeId, DecodeError> {
        self.optional_node()?.ok_or(DecodeError::Invalid("node id"))
    }

    /// Reads `len` bytes without copying them.
    pub fn bytes(&mut self, len: usize) -> Result<Bytes, DecodeError> {
        if self.0.len() < len { Err(DecodeError::Truncated) } else { Ok(self.0.split_to(len)) }
    }

    /// Reads a UTF-8 string of `len` bytes.
    pub fn text(&mut self, len: usize) -> Result<String, DecodeError> {
        String::from_utf8(self.bytes(len)?.into()).map_err(|_| DecodeError::Invalid("UTF-8 string"))
    }

    /// Reads the length of a list whose items take at least `each` bytes. Fails if too few bytes
    /// remain for that many items.
    pub fn len_u32(&mut self, each: usize) -> Result<usize, DecodeError> {
        let len = usize::try_from(self.u32()?).map_err(|_| DecodeError::Invalid("length"))?;
        if self.0.len() < len.saturating_mul(each) { Err(DecodeError::Truncated) } else { Ok(len) }
    }

    /// Reads a `u32` count, then that many items with `item`. An item takes at least `each` bytes.
    pub fn list<T>(
        &mut self,
        each: usize,
        mut item: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        (0..self.len_u32(each)?).map(|_| item(self)).collect()
    }

    /// Fails if bytes are left over.
    pub fn end(&self) -> Result<(), DecodeError> {
        if self.0.is_empty() { Ok(()) } else { Err(DecodeError::Trailing) }
    }

    /// Reads a map from node ids to values, each value with `item`. The ids must be strictly
    /// ascending.
    fn by_node<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<BTreeMap<NodeId, T>, DecodeError> {
        let len = usize::from(self.u16()?);
        if len > MAX_ENCODED_MEMBERS {
            return Err(DecodeError::Invalid("member count"));
        }
        let mut items = BTreeMap::new();
        for _ in 0..len {
            let node = self.node()?;
            if items.last_key_value().is_some_and(|(last, _)| *last >= node) {
                return Err(DecodeError::Invalid("member order"));
            }
            items.insert(node, item(self)?);
        }
        Ok(items)
    }

    fn entries(&mut self) -> Result<Vec<Entry>, DecodeError> {
        self.list(ENTRY_HEADER_BYTES, |from| Entry::decode(from.0))
    }

    fn message(&mut self, kind: u8) -> Result<Message, DecodeError> {
        Ok(match kind {
            0 => Message::PreVoteRequest { last: self.id()?, two_voters: self.bool()? },
            1 => Message::PreVoteResponse { granted: self.bool()? },
            2 => {
                let last = self.id()?;
                let two_voters = self.bool()?;
                let reason = match (self.bool()?, self.bool()?, self.number("round")?) {
                    (false, false, 0) => CampaignReason::ElectionTimeout,
                    (true, false, 0) => CampaignReason::Operator,
                    (true, true, round) => CampaignReason::Transfer { round },
                    _ => return Err(DecodeError::Invalid("campaign reason")),
                };
                Message::VoteRequest { last, reason, two_voters }
            }
            3 => Message::VoteResponse {
                granted: self.bool()?,
                wall_ms: self.u64()?,
                steady_ms: self.u64()?,
            },
            4 => {
                let prev = self.id()?;
                let commit = self.index()?;
                Message::AppendRequest { prev, entries: self.entries()?, commit }
            }
            5 => Message::AppendResponse { matched: self.index()? },
            6 => Message::AppendRejected { prev: self.index()?, hint: self.id()? },
            7 => Message::Heartbeat {
                commit: self.index()?,
                round: self.number("round")?,
                requests_lease: self.bool()?,
                last_acked: self.id()?,
                mac: self.u64()?,
                rollback: match (self.number("rollback id")?, self.id()?) {
                    (0, EntryId::ZERO) => None,
                    (0, _) => return Err(DecodeError::Invalid("rejoin entry")),
                    (id, rejoin_at) => Some(Rollback { id, rejoin_at }),
                },
                steady_ms: self.u64()?,
            },
            8 => Message::HeartbeatResponse {
                round: self.number("round")?,
                health: self.health_report()?,
                wall_ms: self.u64()?,
                features: Level::from_bytes(self.u32()?.to_le_bytes()),
                promise_us: self.number("lease promise")?,
                rollback_id: self.number("rollback id")?,
                mac: self.u64()?,
            },
            9 => Message::TimeoutNow { round: self.number("round")? },
            10 => Message::SnapshotOffer { last: self.id()?, base: self.index()? },
            11 => {
                let lost_snapshot = match (self.bool()?, self.id()?) {
                    (true, rolled_back) => Some(rolled_back),
                    (false, EntryId::ZERO) => None,
                    (false, _) => return Err(DecodeError::Invalid("lost snapshot id")),
                };
                Message::RepairRequest { wanted: self.list(16, Reader::id)?, lost_snapshot }
            }
            12 => Message::RepairResponse { snapshot: self.id()?, entries: self.entries()? },
            13 => Message::VoteCatchUp { prev: self.id()?, entries: self.entries()? },
            _ => return Err(DecodeError::Invalid("message kind")),
        })
    }

    fn health_report(&mut self) -> Result<PeerHealth, DecodeError> {
        let priority = self.u8()?;
        let disk_ticks = self.u32()?;
        let flags = self.u8()?;
        if priority > MAX_PRIORITY || flags > 7 {
            return Err(DecodeError::Invalid("peer health"));
        }
        let [in_cooldown, full, may_vote] = [1, 2, 4].map(|flag| flags & flag != 0);
        Ok(PeerHealth { priority, disk_ticks, in_cooldown, full, may_vote, applied: self.index()? })
    }
}

/// The maximum number of nodes in one list of a membership.
pub const MAX_ENCODED_MEMBERS: usize = 1_024;
/// Set in an encoded `Membership::max_used_id` if the list of reserved ids follows.
const HAS_RESERVED_IDS: u64 = 1 << 63;
/// The first byte of an encoded envelope: the version of the wire format.
const ENVELOPE_FORMAT: u8 = 1;
/// The buffer space reserved before an envelope is encoded. Enough for any message without a list
/// of entries or entry ids.
const ENVELOPE_RESERVE_BYTES: usize = 128;
const ENTRY_HEADER_BYTES: usize = 1 + 8 + 8 + 8 + 8 + 4;
