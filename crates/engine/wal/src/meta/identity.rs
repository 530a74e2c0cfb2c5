//! Node identity. `NODE` names the owner of the data directory, and `PEERS` records this node's
//! start counter and the peers it has met.
//!
//! Together they let peers notice when a node has lost its memory of votes and entries:
//!
//! - Each data directory has a random *incarnation*. A new incarnation means that the directory was
//!   wiped, and a replaced one can never come back.
//! - Each process start has a [`StartId`]. An older one means that the directory was restored from
//!   a copy.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut};
use quorate_raft::baseline::Baseline;
use quorate_raft::bootstrap::ClusterRecord;
use quorate_raft::entry::Membership;
use quorate_raft::types::{ClusterId, MAX_NUMBER, NodeId, StartId};

use crate::disk::Disk;
use crate::error::LogError;
use crate::format::segment::SEGMENT_DIR;
use crate::format::{small_file, version};
use crate::meta::data_dir::DataDir;
use crate::meta::diverged::DivergenceMark;
use crate::meta::manifest::MANIFEST_FILE;
use crate::meta::tombstone::Tombstone;
use crate::recovery::open::LogOptions;

/// The expected owner of a data directory.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Owner {
    /// The cluster to which the data directory must belong.
    pub cluster: ClusterId,
    /// The node to which the data directory must belong.
    pub node: NodeId,
}

/// The durable identity of one node: cluster, node id, and the random incarnation of this data
/// directory.
#[derive(Debug)]
pub struct Identity<D: Disk> {
    disk: D,
    expected: Owner,
    record: ClusterRecord,
    incarnation: u128,
    peers_file: PeersFile,
    /// New incarnations that this process has found at the addresses of known peers.
    returned: BTreeMap<NodeId, u128>,
}

/// The content of `NODE`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeRecord {
    /// The node that owns the directory.
    pub node: NodeId,
    /// The random id of the directory, which is also the node's secret key.
    pub incarnation: u128,
    /// The node's cluster; `None` until it is bootstrapped.
    pub cluster: Option<ClusterRecord>,
}

impl NodeRecord {
    /// Reads `NODE`; `None` if there is none. Takes no lock.
    ///
    /// # Errors
    /// If the file is damaged or cannot be read.
    pub fn read<D: Disk>(disk: &D) -> Result<Option<NodeRecord>, LogError> {
        let Some((version, body)) = small_file::read_versioned(disk, NODE_FILE, NODE_MAGIC)? else {
            return Ok(None);
        };
        let mut body = body.as_slice();
        let mut cluster = ClusterRecord::joined(ClusterId::NIL);
        if version >= version::WITH_BASELINE {
            let baseline = body.split_off(..Baseline::BYTES).and_then(Baseline::from_bytes);
            cluster.baseline =
                baseline.ok_or_else(|| LogError::corrupt(NODE_FILE, 0, "baseline is invalid"))?;
        }
        if body.len() < OWNER_LEN + 16 || !(body.len() - OWNER_LEN).is_multiple_of(16) {
            return Err(LogError::corrupt(NODE_FILE, 0, "file has the wrong length"));
        }
        let take_node = |body: &mut &[u8]| {
            NodeId::checked(body.get_u64_le())
                .ok_or_else(|| LogError::corrupt(NODE_FILE, 0, "node id is out of range"))
        };
        body.copy_to_slice(&mut cluster.id.0);
        let node = take_node(&mut body)?;
        let incarnation = body.get_u128_le();
        while !body.is_empty() {
            cluster.founders.insert(take_node(&mut body)?, body.get_u64_le());
        }
        Ok(Some(NodeRecord {
            node,
            incarnation,
            cluster: (cluster.id != ClusterId::NIL).then_some(cluster),
        }))
    }

    /// Reads `NODE`. If the directory is empty, first stores `fresh` (128 random bits) as the
    /// incarnation of `node`, without a cluster.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if the directory holds data but no identity. [`LogError::Full`],
    /// [`LogError::Io`].
    pub fn open_or_create<D: Disk>(
        dir: &DataDir<D>,
        node: NodeId,
        fresh: u128,
    ) -> Result<NodeRecord, LogError> {
        let found = NodeRecord::read(dir.disk())?;
        if found.as_ref().is_none_or(|found| found.cluster.is_none()) {
            check_directory_is_new(dir.disk())?;
        }
        if let Some(found) = found.filter(|found| found.cluster.is_some() || found.node == node) {
            // The previous process may have died between the rename and the sync of the directory;
            // `DataDir::open` has synced it since.
            return Ok(found);
        }
        let record = NodeRecord { node, incarnation: fresh, cluster: None };
        record.write(dir.disk())?;
        Ok(record)
    }

    /// Durably makes this node a member of `cluster`.
    ///
    /// # Errors
    /// [`LogError::Full`], [`LogError::Io`].
    ///
    /// # Panics
    /// If the node has a cluster already.
    pub fn bootstrap<D: Disk>(
        &self,
        dir: &DataDir<D>,
        cluster: &ClusterRecord,
    ) -> Result<(), LogError> {
        assert!(self.cluster.is_none(), "a directory never changes its cluster");
        write_identity(dir.disk(), self.node, cluster, self.incarnation)
    }

    /// Durably moves this node to the `baseline` of an upgrade. That is the upgrade's first write,
    /// after which the earlier release refuses the directory.
    ///
    /// # Errors
    /// [`LogError::Full`], [`LogError::Io`].
    ///
    /// # Panics
    /// If the node has no cluster.
    pub fn upgrade<D: Disk>(
        mut self,
        dir: &DataDir<D>,
        baseline: Baseline,
    ) -> Result<(), LogError> {
        self.cluster.as_mut().expect("only a member has data to upgrade").baseline = baseline;
        self.write(dir.disk())
    }

    fn write<D: Disk>(&self, disk: &D) -> Result<(), LogError> {
        let cluster = self.cluster.as_ref().map_or(ClusterId::NIL, |cluster| cluster.id);
        let mut body = encode_owner(Owner { cluster, node: self.node });
        body.put_u128_le(self.incarnation);
        for (node, incarnation) in self.cluster.iter().flat_map(|cluster| &cluster.founders) {
            body.put_u64_le(node.get());
            body.put_u64_le(*incarnation);
        }
        let baseline = self.cluster.as_ref().map(|cluster| cluster.baseline);
        match baseline.filter(|baseline| *baseline != Baseline::default()) {
            None => small_file::replace(disk, NODE_FILE, NODE_MAGIC, &body),
            Some(baseline) => {
                let body = [baseline.to_bytes(), body].concat();
                let version = version::WITH_BASELINE;
                small_file::replace_versioned(disk, NODE_FILE, NODE_MAGIC, version, &body)
            }
        }
    }
}

/// What a peer says about itself in a handshake.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct PeerIdentity {
    /// The incarnation of the peer's data directory.
    pub incarnation: u128,
    /// The peer's current start.
    pub start: StartId,
    /// Whether the peer neither votes nor counts, because it has lost data.
    pub rolled_back: bool,
}

/// The content of `PEERS`: the id of this node's current run, and the identities of its known
/// peers.
#[derive(Clone, PartialEq, Eq, Debug)]
struct PeersFile {
    /// The id of this node's current start (one run of the process): a number and a random value.
    start: StartId,
    /// Whether a peer may have seen the current start id. A restart increments the counter only
    /// then; otherwise repeated restarts of an old copy would hide its age.
    shown: bool,
    /// The incarnation and the newest start of each known peer.
    peers: BTreeMap<NodeId, (u128, StartId)>,
    /// Incarnations of peers that a later incarnation has replaced, oldest first.
    retired: Vec<(NodeId, (u128, StartId))>,
}

impl<D: Disk + Clone> Identity<D> {
    /// Reads the identity in the directory, or creates one with the incarnation `fresh` (128 random
    /// bits). Also returns whether it was created. The number of this start is durable before any
    /// peer sees it.
    ///
    /// # Errors
    /// [`LogError::ClusterMismatch`] and [`LogError::NodeMismatch`] if the directory has another
    /// owner; [`LogError::Tombstoned`]; [`LogError::Corrupt`] if one of the two files is damaged.
    pub fn open_or_create(
        dir: &DataDir<D>,
        expected: Owner,
        fresh: u128,
    ) -> Result<(Identity<D>, bool), LogError> {
        let disk = dir.disk().clone();
        let (record, incarnation, created) = match NodeRecord::read(&disk)? {
            Some(NodeRecord { node, incarnation, cluster: Some(record) }) => {
                check_owner(NODE_FILE, Owner { cluster: record.id, node }, expected)?;
                if let Some(Tombstone { cluster, .. }) = Tombstone::read(&disk)? {
                    return Err(LogError::Tombstoned { by: cluster });
                }
                (record, incarnation, false)
            }
            Some(_) | None => {
                check_directory_is_new(&disk)?;
                let record = ClusterRecord::joined(expected.cluster);
                write_identity(&disk, expected.node, &record, fresh)?;
                (record, fresh, true)
            }
        };
        let peers_file = match small_file::read(&disk, PEERS_FILE, PEERS_MAGIC)? {
            Some(body) => decode_peers_file(&body, expected)?,
            None => {
                let reason = "file is missing, so the incarnations of the peers are unknown";
                return Err(LogError::corrupt(PEERS_FILE, 0, reason));
            }
        };
        assert!(!created || incarnation == fresh, "a new directory has the given incarnation");
        let mut identity =
            Identity { disk, expected, record, incarnation, peers_file, returned: BTreeMap::new() };
        if identity.peers_file.shown {
            match identity.raise_start_above(identity.peers_file.start.number, value_of(fresh)) {
                // If the disk is too full to store a new `StartId`, the node reuses the previous
                // one. Peers accept an unchanged `StartId`.
                Ok(()) | Err(LogError::Full { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok((identity, created))
    }

    /// The cluster of this node.
    pub fn cluster(&self) -> &ClusterRecord {
        &self.record
    }

    /// The default options for this node's log. Only a founder's log begins with the initial
    /// members. Any other node may have had a log before, so it starts as rolled back.
    pub fn log_options(&self) -> LogOptions {
        let is_founder = self.record.is_founder(self.expected.node, self.incarnation);
        let bootstrap =
            is_founder.then(|| Membership::from_voters(self.record.founders.keys().copied()));
        LogOptions {
            rolled_back: !is_founder,
            baseline: self.record.baseline,
            ..LogOptions::new(self.record.id, bootstrap)
        }
    }

    /// Durably marks the directory's state as different from the quorum's.
    ///
    /// # Errors
    /// [`LogError::Full`] or [`LogError::Io`].
    pub fn mark_diverged(&self, mark: DivergenceMark) -> Result<(), LogError> {
        mark.write(&self.disk)
    }

    /// The id of this node's current start (one run of the process). The node sends it to its peers
    /// in the handshake.
    pub fn start(&self) -> StartId {
        self.peers_file.start
    }

    /// Durably raises this node's start number above `known`, with `value` as the random part of
    /// the new `StartId`. Changes nothing if the number is above `known` already.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if `known` is the highest possible number. [`LogError::Full`],
    /// [`LogError::Io`].
    pub fn raise_start_above(&mut self, known: u64, value: u64) -> Result<(), LogError> {
        if known < self.peers_file.start.number {
            return Ok(());
        }
        let number = known.saturating_add(1);
        if number > MAX_NUMBER {
            return Err(LogError::corrupt(PEERS_FILE, 0, "start counter has reached its maximum"));
        }
        let start = StartId::new(self.incarnation, number, value);
        let peers_file = PeersFile { start, shown: false, ..self.peers_file.clone() };
        self.replace(peers_file)
    }

    fn replace(&mut self, peers_file: PeersFile) -> Result<(), LogError> {
        let body = peers_file.body(self.expected);
        small_file::replace(&self.disk, PEERS_FILE, PEERS_MAGIC, &body)?;
        self.peers_file = peers_file;
        Ok(())
    }

    /// The random incarnation of this data directory.
    pub fn incarnation(&self) -> u128 {
        self.incarnation
    }

    /// The known incarnation of a peer.
    pub fn known_incarnation(&self, node: NodeId) -> Option<u128> {
        self.peers_file.peers.get(&node).map(|(incarnation, _)| *incarnation)
    }

    /// Decides whether to accept a peer that has connected to this node.
    ///
    /// Anyone can connect, so a new incarnation is accepted only after [`Identity::admit_outbound`]
    /// has found it at the peer's address.
    ///
    /// # Errors
    /// [`LogError::RetiredIncarnation`] if a later incarnation has replaced this one. Otherwise as
    /// [`Identity::remember`].
    pub fn admit_inbound(&mut self, node: NodeId, claim: PeerIdentity) -> Result<(), LogError> {
        self.admit(node, claim, false)
    }

    /// Decides whether to accept a peer that this node has dialed, and that may have come back with
    /// a new data directory.
    ///
    /// A new incarnation replaces the known one only once it is no longer rolled back. Until then
    /// it has promised nothing, so the old directory may still come back.
    ///
    /// # Errors
    /// As [`Identity::admit_inbound`].
    pub fn admit_outbound(&mut self, node: NodeId, claim: PeerIdentity) -> Result<(), LogError> {
        self.admit(node, claim, true)
    }

    fn admit(&mut self, node: NodeId, claim: PeerIdentity, dialed: bool) -> Result<(), LogError> {
        let PeerIdentity { incarnation, start, rolled_back } = claim;
        let Some(known) =
            self.peers_file.peers.get(&node).copied().filter(|known| known.0 != incarnation)
        else {
            return self.remember(node, incarnation, start);
        };
        if self
            .peers_file
            .retired
            .iter()
            .any(|(peer, retired)| (*peer, retired.0) == (node, incarnation))
        {
            return Err(LogError::RetiredIncarnation { node });
        }
        if dialed {
            self.returned.insert(node, incarnation);
        } else if self.returned.get(&node) != Some(&incarnation) {
            return Err(LogError::IncarnationMismatch {
                node,
                known: known.0,
                presented: incarnation,
            });
        }
        if rolled_back {
            return self.remember(node, known.0, known.1);
        }
        let mut peers_file = PeersFile { shown: true, ..self.peers_file.clone() };
        peers_file.peers.insert(node, (incarnation, start));
        peers_file.retired.push((node, known));
        peers_file.retired.drain(..peers_file.retired.len().saturating_sub(MAX_RETIRED_LEN));
        self.update(peers_file)
    }

    /// Updates a known peer. A full disk is no reason to refuse it, so the update is then kept in
    /// memory only.
    fn update(&mut self, peers_file: PeersFile) -> Result<(), LogError> {
        match self.replace(peers_file.clone()) {
            Err(LogError::Full { .. }) => self.peers_file = peers_file,
            replaced => replaced?,
        }
        Ok(())
    }

    /// Durably records the incarnation and the `StartId` that a peer sent in a handshake. Also
    /// records that the peer now knows this node's `StartId`. Writes `PEERS` only if something is
    /// new.
    ///
    /// # Errors
    /// [`LogError::IncarnationMismatch`] if the peer is known with another incarnation, and
    /// [`LogError::StaleStart`] if a newer start is known: nothing changes.
    /// [`LogError::TooManyPeers`] if [`MAX_PEERS_LEN`] are known. [`LogError::Full`],
    /// [`LogError::Io`].
    pub fn remember(
        &mut self,
        node: NodeId,
        incarnation: u128,
        start: StartId,
    ) -> Result<(), LogError> {
        let known = self.peers_file.peers.get(&node).copied();
        match known {
            Some((known, _)) if known != incarnation => {
                return Err(LogError::IncarnationMismatch { node, known, presented: incarnation });
            }
            Some((_, known)) if !start.follows(known) => {
                return Err(LogError::StaleStart { node, known, presented: start });
            }
            Some((_, known)) if known == start && self.peers_file.shown => return Ok(()),
            None if self.peers_file.peers.len() >= MAX_PEERS_LEN => {
                return Err(LogError::TooManyPeers { max: MAX_PEERS_LEN });
            }
            Some(_) | None => {}
        }
        let mut peers_file = PeersFile { shown: true, ..self.peers_file.clone() };
        peers_file.peers.insert(node, (incarnation, start));
        if known.is_some() {
            self.update(peers_file)?
        } else {
            self.replace(peers_file)?
        }
        assert!(self.known_incarnation(node) == Some(incarnation), "the peer was recorded");
        Ok(())
    }
}

impl PeersFile {
    /// Encodes the body of `PEERS`.
    fn body(&self, expected: Owner) -> Vec<u8> {
        let mut body = encode_owner(expected);
        body.put_u64_le(self.start.number);
        body.put_u64_le(self.start.value);
        body.put_u8(u8::from(self.shown));
        // The last record of a node is its current incarnation.
        let retired = self.retired.iter().map(|(node, known)| (node, known));
        for (node, (incarnation, start)) in retired.chain(&self.peers) {
            body.put_u64_le(node.get());
            body.put_u128_le(*incarnation);
            body.put_u64_le(start.number);
            body.put_u64_le(start.value);
        }
        body
    }
}

/// Derives the random part of a `StartId` from 128 random bits.
#[expect(clippy::cast_possible_truncation, reason = "any 64 of the random bits will do")]
fn value_of(fresh: u128) -> u64 {
    fresh as u64
}

/// Durably records the node and the cluster to which a new data directory belongs. Writes `PEERS`
/// (with no peers yet) before `NODE`, so a crash cannot leave `NODE` without `PEERS`.
pub(crate) fn write_identity<D: Disk>(
    disk: &D,
    node: NodeId,
    cluster: &ClusterRecord,
    incarnation: u128,
) -> Result<(), LogError> {
    let start = StartId::new(incarnation, 1, value_of(incarnation));
    let peers_file = PeersFile { start, shown: false, peers: BTreeMap::new(), retired: Vec::new() };
    small_file::replace(
        disk,
        PEERS_FILE,
        PEERS_MAGIC,
        &peers_file.body(Owner { cluster: cluster.id, node }),
    )?;
    NodeRecord { node, incarnation, cluster: Some(cluster.clone()) }.write(disk)
}

/// The owner of a data directory, as `NODE` says; `None` if the directory belongs to no cluster.
/// Takes no lock.
///
/// # Errors
/// If the file is damaged or cannot be read.
pub fn owner_of<D: Disk + Clone>(disk: &D) -> Result<Option<Owner>, LogError> {
    let found = NodeRecord::read(disk)?;
    Ok(found.and_then(|found| Some(Owner { cluster: found.cluster?.id, node: found.node })))
}

/// Fails if the directory has a log or known peers but no `NODE`. That file is written first, so it
/// must have been lost.
fn check_directory_is_new<D: Disk>(disk: &D) -> Result<(), LogError> {
    let names =
        disk.list("").map_err(|error| LogError::io("cannot list", "the data directory", error))?;
    let segments =
        disk.list(SEGMENT_DIR).map_err(|error| LogError::io("cannot list", SEGMENT_DIR, error))?;
    let peers_file = has_known_peers(disk)?;
    let left =
        names.into_iter().find(|name| name == MANIFEST_FILE || (peers_file && name == PEERS_FILE));
    let left =
        left.or_else(|| segments.into_iter().next().map(|name| format!("{SEGMENT_DIR}/{name}")));
    let Some(left) = left else { return Ok(()) };
    let reason = format!(
        "file is missing, but there is a log ({left}); restore the file, or empty the directory so that the node copies its data from its peers"
    );
    Err(LogError::corrupt(NODE_FILE, 0, reason))
}

/// Whether this node has known peers. A node connects to peers only after its log was opened. So a
/// directory with peers and without a log belongs to a node that has lost its votes and entries,
/// not to a new node.
pub(crate) fn has_known_peers<D: Disk>(disk: &D) -> Result<bool, LogError> {
    Ok(peers_body(disk)?.is_some_and(|peers| !peers.is_empty()))
}

/// Reads the encoded list of peers from `PEERS`; `None` if there is no such file. Does not check
/// the cluster id and the node id in the file.
pub(crate) fn peers_body<D: Disk>(disk: &D) -> Result<Option<Vec<u8>>, LogError> {
    let Some(mut body) = small_file::read(disk, PEERS_FILE, PEERS_MAGIC)? else { return Ok(None) };
    if body.len() < PEERS_HEADER_LEN {
        return Err(LogError::corrupt(PEERS_FILE, 0, "file is too short"));
    }
    Ok(Some(body.split_off(PEERS_HEADER_LEN)))
}

/// Fails if `PEERS` is an older copy: if it lacks a peer of `known`, or has a different incarnation
/// or an older start for that peer.
pub(crate) fn check_peers_not_stale<D: Disk>(disk: &D, known: &[u8]) -> Result<(), LogError> {
    let found = peers_body(disk)?.unwrap_or_default();
    let store = |peer: &[u8]| peer.get(..PEER_ID_LEN).map(<[u8]>::to_vec);
    let starts = |peer: &[u8]| {
        peer.get(PEER_ID_LEN..).filter(|rest| rest.len() >= 8).map(|mut rest| rest.get_u64_le())
    };
    let is_known = |peer: &[u8]| {
        found
            .chunks(PEER_LEN)
            .any(|other| store(other) == store(peer) && starts(other) >= starts(peer))
    };
    let missing = known.chunks(PEER_LEN).find(|peer| !is_known(peer));
    if missing.is_some() {
        let reason = "file is an older copy: it lacks peers that were known at shutdown";
        return Err(LogError::corrupt(PEERS_FILE, 0, reason));
    }
    Ok(())
}

/// Encodes the owner of the data directory: cluster id and node id. The bodies of the files NODE
/// and PEERS begin with these bytes.
fn encode_owner(expected: Owner) -> Vec<u8> {
    let mut body = expected.cluster.0.to_vec();
    body.put_u64_le(expected.node.get());
    body
}

/// Fails if `file` names another owner than `expected`.
fn check_owner(file: &str, found: Owner, expected: Owner) -> Result<(), LogError> {
    if found.cluster != expected.cluster {
        return Err(LogError::ClusterMismatch {
            file: file.to_owned(),
            found: found.cluster,
            expected: expected.cluster,
        });
    }
    if found.node != expected.node {
        return Err(LogError::NodeMismatch { found: found.node, expected: expected.node });
    }
    Ok(())
}

fn decode_peers_file(mut body: &[u8], expected: Owner) -> Result<PeersFile, LogError> {
    let out_of_range = || LogError::corrupt(PEERS_FILE, 0, "a field is out of range");
    if body.len() < PEERS_HEADER_LEN {
        return Err(LogError::corrupt(PEERS_FILE, 0, "file is too short"));
    }
    let mut cluster = ClusterId::NIL;
    body.copy_to_slice(&mut cluster.0);
    let node = NodeId::checked(body.get_u64_le()).ok_or_else(out_of_range)?;
    check_owner(PEERS_FILE, Owner { cluster, node }, expected)?;
    let start = take_start(&mut body).ok_or_else(out_of_range)?;
    let shown = body.get_u8() != 0;
    let mut peers = BTreeMap::new();
    let mut retired = Vec::new();
    for mut peer in body.chunks(PEER_LEN) {
        if peer.len() < PEER_LEN || peers.len() > MAX_PEERS_LEN {
            return Err(LogError::corrupt(PEERS_FILE, 0, "file has the wrong length"));
        }
        let node = NodeId::checked(peer.get_u64_le()).ok_or_else(out_of_range)?;
        let incarnation = peer.get_u128_le();
        let earlier =
            peers.insert(node, (incarnation, take_start(&mut peer).ok_or_else(out_of_range)?));
        retired.extend(earlier.map(|earlier| (node, earlier)));
    }
    Ok(PeersFile { start, shown, peers, retired })
}

/// Decodes a `StartId`; `None` if its number is too high. The caller must ensure that `body` has at
/// least 16 bytes.
fn take_start(body: &mut &[u8]) -> Option<StartId> {
    let start = StartId { number: body.get_u64_le(), value: body.get_u64_le() };
    (start.number <= MAX_NUMBER).then_some(start)
}

/// The maximum number of peers that a node can meet during its lifetime.
pub const MAX_PEERS_LEN: usize = 4096;
/// How many replaced incarnations of peers a node remembers.
const MAX_RETIRED_LEN: usize = 256;
pub(crate) const NODE_FILE: &str = "NODE";
pub(crate) const NODE_MAGIC: [u8; 8] = *b"QRTENOD\n";
pub(crate) const PEERS_FILE: &str = "PEERS";
const PEERS_MAGIC: [u8; 8] = *b"QRTEPEE\n";
const OWNER_LEN: usize = 24;
/// The length of the fields before the first peer in `PEERS`: cluster id, node id, this node's
/// `StartId`, and the flag `shown`.
const PEERS_HEADER_LEN: usize = OWNER_LEN + 16 + 1;
/// The length of a peer's id and incarnation.
const PEER_ID_LEN: usize = 24;
pub(crate) const PEER_LEN: usize = PEER_ID_LEN + 16;
