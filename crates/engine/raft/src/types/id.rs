//! Newtypes for ids, terms and indices. Arithmetic on them panics instead of wrapping.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;

use crate::types::mac;

/// The highest term, index or round allowed in a log or a message. Real values are far lower, and
/// adding two values cannot overflow.
pub const MAX_NUMBER: u64 = 1 << 62;

/// The highest valid node id. JSON clients can represent every id exactly.
pub const MAX_NODE_ID: u64 = 1 << 53;

/// The id of a node, from 1 to [`MAX_NODE_ID`]. A cluster never reuses an id.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(try_from = "u64", into = "u64"))]
pub struct NodeId(u64);

impl NodeId {
    /// Creates an id from a trusted number.
    ///
    /// # Panics
    /// If `number` is zero or above [`MAX_NODE_ID`]. Use [`NodeId::checked`] or `TryFrom` for
    /// untrusted input.
    pub const fn new(number: u64) -> NodeId {
        assert!(
            number != 0 && number <= MAX_NODE_ID,
            "a node id must be between 1 and MAX_NODE_ID"
        );
        NodeId(number)
    }

    /// Creates an id, or returns `None` if `number` is zero or above [`MAX_NODE_ID`].
    pub const fn checked(number: u64) -> Option<NodeId> {
        if number == 0 || number > MAX_NODE_ID { None } else { Some(NodeId(number)) }
    }

    /// The node id as an integer.
    pub const fn get(self) -> u64 {
        self.0
    }
}

/// The error for a number or string that is not a valid [`NodeId`].
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a node id must be an integer from 1 to {MAX_NODE_ID}")]
#[non_exhaustive]
pub struct InvalidNodeId;

impl TryFrom<u64> for NodeId {
    type Error = InvalidNodeId;

    fn try_from(number: u64) -> Result<NodeId, InvalidNodeId> {
        NodeId::checked(number).ok_or(InvalidNodeId)
    }
}

impl From<NodeId> for u64 {
    fn from(node: NodeId) -> u64 {
        node.0
    }
}

/// Parses `3`, or `n3` as written by `Display`.
impl FromStr for NodeId {
    type Err = InvalidNodeId;

    fn from_str(text: &str) -> Result<NodeId, InvalidNodeId> {
        text.strip_prefix('n').unwrap_or(text).parse::<u64>().map_err(|_| InvalidNodeId)?.try_into()
    }
}

/// Raft's logical clock (thesis 3.3). No leader has term 0: only the bootstrap entry carries it.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(transparent))]
pub struct Term(pub u64);

impl Term {
    /// The term after this one.
    ///
    /// # Panics
    /// If the term is `u64::MAX`: terms never wrap (a wrapped term would let an old leader win).
    #[must_use]
    pub fn next(self) -> Term {
        Term(self.0.checked_add(1).expect("terms do not overflow"))
    }
}

/// The position of an entry in the log. The first entry has index 1; index 0 means "before the
/// first entry".
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(transparent))]
pub struct Index(pub u64);

impl Index {
    /// The index after this one.
    ///
    /// # Panics
    /// If the index is `u64::MAX`.
    #[must_use]
    pub fn next(self) -> Index {
        self.plus(1)
    }

    /// The index before this one.
    ///
    /// # Panics
    /// If the index is 0.
    #[must_use]
    pub fn prev(self) -> Index {
        Index(self.0.checked_sub(1).expect("index 0 has no predecessor"))
    }

    /// This index plus `count`.
    ///
    /// # Panics
    /// If the result does not fit.
    #[must_use]
    pub fn plus(self, count: u64) -> Index {
        Index(self.0.checked_add(count).expect("indices do not overflow"))
    }
}

/// The id of an entry. Term and index together identify one entry forever (Log Matching, thesis
/// 3.5).
///
/// Ids are ordered as logs are compared in votes: by term first, then by index (thesis 3.6.1).
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct EntryId {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The position of the entry in the log.
    pub index: Index,
}

impl EntryId {
    /// The id `0:0`, which marks the position before the first entry.
    pub const ZERO: EntryId = EntryId { term: Term(0), index: Index(0) };

    /// Creates the id of the entry with this `term` and `index`.
    pub const fn new(term: u64, index: u64) -> EntryId {
        EntryId { term: Term(term), index: Index(index) }
    }
}

/// The random id of a cluster. A node refuses messages and files that carry the id of another
/// cluster.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub [u8; 16]);

/// The id of a Raft group within a cluster. Always 0 for now. The binary formats include it, so
/// that a future version can run many groups on one log.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct GroupId(pub u32);

/// Identifies one start of a node's process. Each start has a higher `number` than the one before,
/// and peers remember the newest id. If a node presents a lower `number`, or the same `number` with
/// another `value`, it runs on an older copy of its data directory, or two processes run on copies
/// of that directory.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct StartId {
    /// How many times the node has started on this data directory. Starts that no peer has seen are
    /// not counted.
    pub number: u64,
    /// 32 random bits, followed by 32 bits of a [MAC](crate::mac) over them and `number`. The node
    /// can thus verify that it created this id.
    pub value: u64,
}

impl StartId {
    /// Creates the id for a node's start with the counter `number`, authenticated with the secret
    /// `key` of the data directory. `random` distinguishes starts with equal numbers.
    pub fn new(key: u128, number: u64, random: u64) -> StartId {
        let random = random >> 32;
        StartId { number, value: random << 32 | mac::mac(key, [number, random]) >> 32 }
    }

    /// Whether this start id was created with the secret `key` of a node's data directory. A peer
    /// cannot forge such an id.
    pub fn is_signed_by(self, key: u128) -> bool {
        self == StartId::new(key, self.number, self.value)
    }

    /// Whether this start id equals the start id `known` or has a higher `number`.
    pub fn follows(self, known: StartId) -> bool {
        self == known || self.number > known.number
    }
}

/// The sequence number of a node's disk write. The same log index may be written twice with
/// different entries, so only this number tells which write has completed (etcd/raft's "append ABA
/// race").
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct WriteNumber(pub u64);

/// Hashes nothing: the model checker identifies states by their hash, and states that differ only
/// in write numbers behave identically.
impl Hash for WriteNumber {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<Term> for u64 {
    fn from(term: Term) -> u64 {
        term.0
    }
}

impl From<Index> for u64 {
    fn from(index: Index) -> u64 {
        index.0
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "t{}", self.0)
    }
}

impl fmt::Debug for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Debug for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{}", self.0)
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.term.0, self.index.0)
    }
}

impl fmt::Debug for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl ClusterId {
    /// Stands for "no cluster yet" in files and handshakes.
    pub const NIL: ClusterId = ClusterId([0; 16]);

    /// Creates the id of a new cluster: 96 bits of `random`, and 32 bits that tie the id to
    /// `token`, a hash of the cluster token.
    pub fn new(token: u128, random: u128) -> ClusterId {
        let random = random >> 32;
        let words = [random >> 64, random & u128::from(u64::MAX)];
        let tag =
            mac::mac(token, words.map(|word| u64::try_from(word).expect("the value has 64 bits")));
        ClusterId((random << 32 | u128::from(tag >> 32)).to_be_bytes())
    }

    /// Whether this id was created with `token`, a hash of the cluster token.
    pub fn has_token(self, token: u128) -> bool {
        self == ClusterId::new(token, u128::from_be_bytes(self.0))
    }
}

/// The error for a string that is not a valid [`ClusterId`].
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a cluster id must be 32 hexadecimal digits")]
#[non_exhaustive]
pub struct InvalidClusterId;

impl FromStr for ClusterId {
    type Err = InvalidClusterId;

    fn from_str(text: &str) -> Result<ClusterId, InvalidClusterId> {
        hex::FromHex::from_hex(text).map(ClusterId).map_err(|_| InvalidClusterId)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// Writes a string of 32 hexadecimal digits.
#[cfg(feature = "serde")]
impl serde::Serialize for ClusterId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(feature = "serde")]
impl<'de> serde::Deserialize<'de> for ClusterId {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<ClusterId, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Debug for WriteNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "w{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::{ClusterId, MAX_NODE_ID, NodeId, StartId};

    #[test]
    fn node_ids_parse_with_or_without_prefix() {
        assert_eq!("3".parse(), Ok(NodeId::new(3)));
        assert_eq!(NodeId::new(3).to_string().parse(), Ok(NodeId::new(3)));
        for text in ["", "n", "0", "-1", "x3", &(MAX_NODE_ID + 1).to_string()] {
            assert!(text.parse::<NodeId>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn cluster_ids_are_exactly_32_hex_digits() {
        let text = "000102030405060708090a0b0c0d0eff";
        assert_eq!(text.parse::<ClusterId>().map(|id| id.to_string()).as_deref(), Ok(text));
        // `u128::from_str_radix` would accept the sign.
        for text in [&text[1..], &format!("+{}", &text[1..]), &format!("{text}0")] {
            assert!(text.parse::<ClusterId>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_start_follows_only_itself_and_earlier_starts() {
        let start = |number, value| StartId { number, value };
        let known = start(5, 1);
        assert!(known.follows(known) && start(6, 0).follows(known));
        assert!(!start(4, 1).follows(known), "an older copy of the data directory");
        assert!(!start(5, 2).follows(known), "a second process on a copy");
    }
}
