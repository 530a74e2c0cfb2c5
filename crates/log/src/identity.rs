//! The identity of a node: the file NODE names the owner of the data folder; the file PEERS holds the number of the
//! node's starts and its known peers.
//!
//! A node that has lost its disk has forgotten its votes; under its old id it could vote twice. So every data folder
//! has a random incarnation, which the peers remember. A node that starts from an older copy of its folder has
//! forgotten some votes and entries. So every start has a number and a random value, which the peers remember too.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut};
use quorate_core::types::{ClusterId, NUMBER_MAX, NodeId, StartId};

use crate::data_dir::DataDir;
use crate::disk::Disk;
use crate::error::LogError;
use crate::given_up::GivenUp;
use crate::manifest::MANIFEST_FILE;
use crate::segment::SEGMENT_DIR;
use crate::small_file;

/// The expected owner of a data folder.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Wanted {
    /// The cluster to which the data folder must belong.
    pub cluster: ClusterId,
    /// The node to which the data folder must belong.
    pub node: NodeId,
}

/// The durable identity of one node: cluster, node id, and the random incarnation of this data folder.
#[derive(Debug)]
pub struct Identity<D: Disk> {
    disk: D,
    wanted: Wanted,
    incarnation: u128,
    met: Met,
}

/// The content of the file `PEERS`: the id of this node's current run, and the identities of its known peers.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Met {
    /// The id of this node's current start (one run of the process): a number and a random value.
    start: StartId,
    /// Whether a peer may have seen this node's current start number. A restart increases the number only if this flag is set.
    ///
    /// Peers recognise an old copy of the data folder by its low start number. If every restart increased the number, repeated restarts of an old
    /// copy would hide its age.
    shown: bool,
    /// The incarnation and the newest start of each known peer.
    peers: BTreeMap<NodeId, (u128, StartId)>,
}

impl<D: Disk + Clone> Identity<D> {
    /// Reads the identity in the folder, or creates one with the incarnation `fresh` (128 random bits). Also returns
    /// whether it was created. The number of this start is durable before any peer sees it.
    ///
    /// # Errors
    /// [`LogError::OtherCluster`] and [`LogError::OtherNode`] if the folder has another owner; [`LogError::GivenUp`];
    /// [`LogError::Corrupt`] if one of the two files is damaged.
    pub fn open_or_create(
        dir: &DataDir<D>,
        wanted: Wanted,
        fresh: u128,
    ) -> Result<(Identity<D>, bool), LogError> {
        let disk = dir.disk().clone();
        let (incarnation, created) = match small_file::read(&disk, NODE_FILE, NODE_MAGIC)? {
            Some(body) => {
                let incarnation = read_node(&body, wanted)?;
                if let Some(GivenUp { cluster, .. }) = GivenUp::read(&disk)? {
                    return Err(LogError::GivenUp { by: cluster });
                }
                (incarnation, false)
            }
            None => {
                refuse_without_node(&disk)?;
                name_store(&disk, wanted, fresh)?;
                (fresh, true)
            }
        };
        let met = match small_file::read(&disk, PEERS_FILE, PEERS_MAGIC)? {
            Some(body) => read_met(&body, wanted)?,
            None => {
                let what = "the file is missing: the known incarnations of the peers are lost";
                return Err(LogError::corrupt(PEERS_FILE, 0, what));
            }
        };
        assert!(!created || incarnation == fresh, "a new store has the incarnation that it was given");
        let mut identity = Identity { disk, wanted, incarnation, met };
        if identity.met.shown {
            match identity.start_above(identity.met.start.number, value_of(fresh)) {
                // If the disk is too full to store a new `StartId`, the node reuses the previous one. Peers accept an unchanged `StartId`.
                Ok(()) | Err(LogError::Full { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok((identity, created))
    }

    /// The id of this node's current start (one run of the process). The node sends it to its peers in the handshake.
    pub fn start(&self) -> StartId {
        self.met.start
    }

    /// Durably raises this node's start number above `known`, with `value` as the random part of the new `StartId`. Changes
    /// nothing if the number is above `known` already.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if `known` is the highest possible number. [`LogError::Full`], [`LogError::Io`].
    pub fn start_above(&mut self, known: u64, value: u64) -> Result<(), LogError> {
        if known < self.met.start.number {
            return Ok(());
        }
        let number = known.saturating_add(1);
        if number > NUMBER_MAX {
            return Err(LogError::corrupt(
                PEERS_FILE,
                0,
                "the start counter of this node has reached its maximum",
            ));
        }
        let start = StartId::new(self.incarnation, number, value);
        let met = Met { start, shown: false, ..self.met.clone() };
        self.replace(met)
    }

    fn replace(&mut self, met: Met) -> Result<(), LogError> {
        let body = met.body(self.wanted);
        small_file::replace(&self.disk, PEERS_FILE, PEERS_MAGIC, &body)?;
        self.met = met;
        Ok(())
    }

    /// The random incarnation of this data folder.
    pub fn incarnation(&self) -> u128 {
        self.incarnation
    }

    /// The known incarnation of a peer.
    pub fn known_incarnation(&self, node: NodeId) -> Option<u128> {
        self.met.peers.get(&node).map(|(incarnation, _)| *incarnation)
    }

    /// Durably records the incarnation and the `StartId` that a peer sent in a handshake. Also records that the peer now knows
    /// this node's `StartId`. Writes the file PEERS only if something is new.
    ///
    /// # Errors
    /// [`LogError::OtherIncarnation`] if the peer is known with another incarnation, and [`LogError::OlderStart`] if
    /// a newer start is known: nothing changes. [`LogError::TooManyPeers`] if [`PEERS_LEN_MAX`] are known.
    /// [`LogError::Full`], [`LogError::Io`].
    pub fn remember(&mut self, node: NodeId, incarnation: u128, start: StartId) -> Result<(), LogError> {
        let known = self.met.peers.get(&node).copied();
        match known {
            Some((known, _)) if known != incarnation => {
                return Err(LogError::OtherIncarnation { node, known, shown: incarnation });
            }
            Some((_, known)) if !start.follows(known) => {
                return Err(LogError::OlderStart { node, known, shown: start });
            }
            Some((_, known)) if known == start && self.met.shown => return Ok(()),
            None if self.met.peers.len() >= PEERS_LEN_MAX => {
                return Err(LogError::TooManyPeers { max: PEERS_LEN_MAX });
            }
            Some(_) | None => {}
        }
        let mut met = Met { shown: true, ..self.met.clone() };
        met.peers.insert(node, (incarnation, start));
        match self.replace(met.clone()) {
            // A full disk is no reason to refuse a known peer. The peer's new `StartId` is then kept only in memory.
            Err(LogError::Full { .. }) if known.is_some() => self.met = met,
            replaced => replaced?,
        }
        assert!(self.known_incarnation(node) == Some(incarnation), "what was remembered is known");
        Ok(())
    }
}

impl Met {
    /// Encodes the body of the file PEERS.
    fn body(&self, wanted: Wanted) -> Vec<u8> {
        let mut body = owner(wanted);
        body.put_u64_le(self.start.number);
        body.put_u64_le(self.start.value);
        body.put_u8(u8::from(self.shown));
        for (node, (incarnation, start)) in &self.peers {
            body.put_u64_le(node.get());
            body.put_u128_le(*incarnation);
            body.put_u64_le(start.number);
            body.put_u64_le(start.value);
        }
        body
    }
}

/// Derives the random part of a `StartId` from 128 random bits.
#[expect(clippy::cast_possible_truncation, reason = "any 64 of the random bits make a value")]
fn value_of(fresh: u128) -> u64 {
    fresh as u64
}

/// Durably records the node and the cluster to which a new data folder belongs. Writes the file `PEERS` (with no peers yet) before the file `NODE`,
/// so a crash cannot leave `NODE` without `PEERS`.
pub(crate) fn name_store<D: Disk>(disk: &D, wanted: Wanted, incarnation: u128) -> Result<(), LogError> {
    let start = StartId::new(incarnation, 1, value_of(incarnation));
    let met = Met { start, shown: false, peers: BTreeMap::new() };
    small_file::replace(disk, PEERS_FILE, PEERS_MAGIC, &met.body(wanted))?;
    let mut body = owner(wanted);
    body.put_u128_le(incarnation);
    small_file::replace(disk, NODE_FILE, NODE_MAGIC, &body)
}

/// The owner of a data folder, as the file NODE says; `None` if there is no such file. Takes no lock.
///
/// # Errors
/// If the file is damaged or cannot be read.
pub fn owner_of<D: Disk + Clone>(disk: &D) -> Result<Option<Wanted>, LogError> {
    let Some(body) = small_file::read(disk, NODE_FILE, NODE_MAGIC)? else { return Ok(None) };
    let mut body = body.as_slice();
    if body.len() < OWNER_LEN {
        return Err(LogError::corrupt(NODE_FILE, 0, "the file is too short"));
    }
    let mut cluster = ClusterId([0; 16]);
    body.copy_to_slice(&mut cluster.0);
    let node = NodeId::checked(body.get_u64_le());
    let node = node.ok_or_else(|| LogError::corrupt(NODE_FILE, 0, "the node id is out of range"))?;
    Ok(Some(Wanted { cluster, node }))
}

/// Refuses a folder that has a log or known peers but no file NODE. NODE is written before both, so the identity was
/// lost. The peers would refuse this node if it created a new identity.
fn refuse_without_node<D: Disk>(disk: &D) -> Result<(), LogError> {
    let names = disk.list("").map_err(|error| LogError::io("cannot list", "the data directory", error))?;
    let segments = disk.list(SEGMENT_DIR).map_err(|error| LogError::io("cannot list", SEGMENT_DIR, error))?;
    let met = has_met_peers(disk)?;
    let left = names.into_iter().find(|name| name == MANIFEST_FILE || (met && name == PEERS_FILE));
    let left = left.or_else(|| segments.into_iter().next().map(|name| format!("{SEGMENT_DIR}/{name}")));
    let Some(left) = left else { return Ok(()) };
    let what = format!(
        "the file is missing, but a log is here ({left}): restore the file; a node that has lost its data must join under a new id"
    );
    Err(LogError::corrupt(NODE_FILE, 0, what))
}

/// Whether this node has known peers. A node connects to peers only after its log was opened. So a folder with peers
/// and without a log belongs to a node that has lost its votes and entries, not to a new node.
pub(crate) fn has_met_peers<D: Disk>(disk: &D) -> Result<bool, LogError> {
    Ok(peers_body(disk)?.is_some_and(|peers| !peers.is_empty()))
}

/// Reads the encoded list of peers from the file `PEERS`; `None` if there is no such file. Does not check the cluster id and the node id in the file.
pub(crate) fn peers_body<D: Disk>(disk: &D) -> Result<Option<Vec<u8>>, LogError> {
    let Some(mut body) = small_file::read(disk, PEERS_FILE, PEERS_MAGIC)? else { return Ok(None) };
    if body.len() < MET_HEAD_LEN {
        return Err(LogError::corrupt(PEERS_FILE, 0, "the file is too short"));
    }
    Ok(Some(body.split_off(MET_HEAD_LEN)))
}

/// Fails if the file PEERS is an older copy: if it lacks a peer of `known`, or has a different incarnation or an older
/// start for that peer.
pub(crate) fn refuse_fewer_peers<D: Disk>(disk: &D, known: &[u8]) -> Result<(), LogError> {
    let found = peers_body(disk)?.unwrap_or_default();
    let store = |peer: &[u8]| peer.get(..STORE_LEN).map(<[u8]>::to_vec);
    let starts =
        |peer: &[u8]| peer.get(STORE_LEN..).filter(|rest| rest.len() >= 8).map(|mut rest| rest.get_u64_le());
    let is_known = |peer: &[u8]| {
        found.chunks(PEER_LEN).any(|other| store(other) == store(peer) && starts(other) >= starts(peer))
    };
    let missing = known.chunks(PEER_LEN).find(|peer| !is_known(peer));
    if missing.is_some() {
        let what = "the file lacks peers that were known when the node was stopped: it is an older copy";
        return Err(LogError::corrupt(PEERS_FILE, 0, what));
    }
    Ok(())
}

/// Encodes the owner of the data folder: cluster id and node id. The bodies of the files NODE and PEERS begin with these bytes.
fn owner(wanted: Wanted) -> Vec<u8> {
    let mut body = wanted.cluster.0.to_vec();
    body.put_u64_le(wanted.node.get());
    body
}

/// Reads the cluster id and the node id from the beginning of `body`. Fails if they differ from `wanted`.
fn check_owner(file: &str, body: &mut &[u8], wanted: Wanted) -> Result<(), LogError> {
    if body.len() < OWNER_LEN {
        return Err(LogError::corrupt(file, 0, "the file is too short"));
    }
    let mut found = ClusterId([0; 16]);
    body.copy_to_slice(&mut found.0);
    let node = NodeId::checked(body.get_u64_le())
        .ok_or_else(|| LogError::corrupt(file, 0, "the node id is out of range"))?;
    if found != wanted.cluster {
        return Err(LogError::OtherCluster { file: file.to_owned(), found, wanted: wanted.cluster });
    }
    if node != wanted.node {
        return Err(LogError::OtherNode { found: node, wanted: wanted.node });
    }
    Ok(())
}

fn read_node(mut body: &[u8], wanted: Wanted) -> Result<u128, LogError> {
    check_owner(NODE_FILE, &mut body, wanted)?;
    match <[u8; 16]>::try_from(body) {
        Ok(bytes) => Ok(u128::from_le_bytes(bytes)),
        Err(_) => Err(LogError::corrupt(NODE_FILE, 0, "the file has the wrong length for a node identity")),
    }
}

fn read_met(mut body: &[u8], wanted: Wanted) -> Result<Met, LogError> {
    let unsound = || LogError::corrupt(PEERS_FILE, 0, "a number in the file is out of range");
    check_owner(PEERS_FILE, &mut body, wanted)?;
    if body.len() < MET_HEAD_LEN - OWNER_LEN {
        return Err(LogError::corrupt(PEERS_FILE, 0, "the file is too short"));
    }
    let start = take_start(&mut body).ok_or_else(unsound)?;
    let shown = body.get_u8() != 0;
    let mut peers = BTreeMap::new();
    for mut peer in body.chunks(PEER_LEN) {
        if peer.len() < PEER_LEN || peers.len() >= PEERS_LEN_MAX {
            return Err(LogError::corrupt(
                PEERS_FILE,
                0,
                "the file has the wrong length for a list of peers",
            ));
        }
        let node = NodeId::checked(peer.get_u64_le()).ok_or_else(unsound)?;
        let incarnation = peer.get_u128_le();
        peers.insert(node, (incarnation, take_start(&mut peer).ok_or_else(unsound)?));
    }
    Ok(Met { start, shown, peers })
}

/// Decodes a `StartId`; `None` if its number is too high. The caller must ensure that `body` has at least 16 bytes.
fn take_start(body: &mut &[u8]) -> Option<StartId> {
    let start = StartId { number: body.get_u64_le(), value: body.get_u64_le() };
    (start.number <= NUMBER_MAX).then_some(start)
}

/// How many peers a node can know during its whole life.
pub const PEERS_LEN_MAX: usize = 4096;
pub(crate) const NODE_FILE: &str = "NODE";
const NODE_MAGIC: [u8; 8] = *b"QRTENOD\n";
pub(crate) const PEERS_FILE: &str = "PEERS";
const PEERS_MAGIC: [u8; 8] = *b"QRTEPEE\n";
const OWNER_LEN: usize = 24;
/// The length of the fields before the first peer in the file PEERS: cluster id, node id, this node's `StartId`, and the flag `shown`.
const MET_HEAD_LEN: usize = OWNER_LEN + 16 + 1;
/// The length of a peer's id and incarnation.
const STORE_LEN: usize = 24;
pub(crate) const PEER_LEN: usize = STORE_LEN + 16;
