//! The first phase of a start: the node finds its id and its address, and joins its cluster if that
//! exists already (ADR 4).
//!
//! | Data directory | Own address | The node |
//! |---|---|---|
//! | has a cluster | any | uses the id that the directory remembers |
//! | is empty | is listed, and no listed node is in a cluster | is an initial member |
//! | is empty | otherwise | joins, and gets its id from the cluster |
//!
//! An initial member continues with [`bootstrap`](super::bootstrap). A list with ids needs no survey
//! here, because the id of a listed node does not depend on the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use quorate_raft::level::Level;
use quorate_raft::types::NodeId;
use quorate_transport::{JoinRequest, bind_listener};
use quorate_wal::{DataDir, LogError, NodeRecord, RealDisk};
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::builder::{Listen, NodeOptions, Peer};
use crate::error::{ConfigError, StartError};
use crate::net::address_book::is_dialable;
use crate::net::discovery::Seeds;
use crate::net::identity::{NodeIdentity, random_u128, token_hash};

/// The address of a node that has no list of peers.
const ANY_LOCAL_PORT: &str = "127.0.0.1:0";
/// How long a name server may delay the comparison of two addresses.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// The feature levels of the binary.
#[derive(Copy, Clone)]
pub(super) struct Levels {
    /// The highest one that it supports.
    pub(super) max: Level,
    /// The same if it supports no other, and otherwise the default. Its cluster's baseline must have
    /// this level.
    pub(super) baseline: Level,
}

/// Who a node is, and what its settings say about the others.
pub(super) struct Identified {
    pub(super) id: NodeId,
    /// The address at which peers reach this node.
    pub(super) address: String,
    /// The addresses that the settings tie to an id.
    pub(super) configured: BTreeMap<NodeId, String>,
    /// The initial members, if this node is about to form a cluster with them.
    pub(super) initial: BTreeMap<NodeId, String>,
    /// Whether the settings would make this node an initial member.
    pub(super) is_listed: bool,
    pub(super) seeds: Seeds,
}

/// Binds the node's socket and identifies the node. If it joins, its data directory remembers that.
pub(super) async fn identify(
    options: &mut NodeOptions,
    Levels { max: max_level, baseline: level }: Levels,
) -> Result<(Identified, TcpListener), StartError> {
    let stored = NodeIdentity::read(&options.data_dir)?;
    let known_id = known_id(options, stored)?;
    let (listener, address) = bind(options, known_id)?;
    let mut peers = options.peers.clone();
    for own in peers.iter_mut().filter(|peer| peer.id.is_some() && peer.id == known_id) {
        own.address.clone_from(&address);
    }
    let others = peers.iter().map(|peer| peer.address.clone()).filter(|other| *other != address);
    let token = token_hash(&options.cluster_token);
    let seeds = Seeds { addresses: others.collect(), token, tls: options.tls.clone(), level };
    if peers.is_empty() {
        peers.push(Peer::from((known_id.unwrap_or(NodeId::new(1)), &address)));
    }
    let has_ids = peers[0].id.is_some();
    let numbered = peers.iter().zip((1..).map(NodeId::new));
    let mut initial: BTreeMap<_, _> = numbered
        .map(|(peer, position)| (peer.id.unwrap_or(position), peer.address.clone()))
        .collect();
    let listed_id = match known_id {
        Some(id) if has_ids && initial.contains_key(&id) => Some(id),
        _ => initial.iter().find(|(_, listed)| **listed == address).map(|(id, _)| *id),
    };

    let find_id = async {
        if let Some(stored) = stored {
            if !has_ids {
                seeds.survey().await.check(Some(stored.cluster))?;
            }
            return Ok((stored.node, false));
        }
        if listed_id.is_none() {
            check_spelling(&address, &seeds.addresses).await?;
        }
        if let Some(listed) = listed_id
            && (has_ids || !seeds.survey().await.has_cluster())
        {
            match check_listed_id(known_id, listed, &address) {
                Ok(()) => return Ok((listed, true)),
                Err(error) if has_ids => return Err(error.into()),
                Err(error) => tracing::warn!("unless the cluster exists already, {error}"),
            }
        }
        let request = JoinRequest { id: known_id, address: address.clone(), max_level };
        Ok::<_, StartError>((join(options, &seeds, &request, listed_id).await?, false))
    };
    let (id, is_initial) = tokio::select! {
        found = find_id => found?,
        error = turn_away(&listener) => return Err(StartError::system("use the listener")(error)),
    };
    if let Some(listed) = listed_id.filter(|_| has_ids) {
        check_listed_id(Some(id), listed, &address)?;
    }

    let mut configured = if has_ids { initial.clone() } else { BTreeMap::new() };
    if is_dialable(&address) {
        configured.insert(id, address.clone());
    }
    if !is_initial {
        initial.clear();
    }
    let is_listed = listed_id.is_some();
    Ok((Identified { id, address, configured, initial, is_listed, seeds }, listener))
}

/// Returns the id that the builder, the certificate or the data directory names. They must agree.
fn known_id(
    options: &NodeOptions,
    stored: Option<NodeIdentity>,
) -> Result<Option<NodeId>, StartError> {
    match (options.given_id()?, stored.map(|stored| stored.node)) {
        (Some(expected), Some(found)) if expected != found => Err(StartError::Data {
            directory: options.data_dir.clone(),
            source: LogError::NodeMismatch { found, expected },
        }),
        (given, stored) => Ok(given.or(stored)),
    }
}

fn check_listed_id(id: Option<NodeId>, listed: NodeId, address: &str) -> Result<(), ConfigError> {
    let Some(id) = id.filter(|id| *id != listed) else { return Ok(()) };
    let (id, listed) = (id.get(), listed.get());
    let message = format!(
        "this is node {id}, but its address {address} is listed as that of node {listed}: correct the address, the id, or \
         the list of peers, which numbers its addresses from 1 unless it has ids"
    );
    Err(ConfigError::new("peers", message))
}

/// Refuses an address that is listed under another name, such as `localhost` for `127.0.0.1`. The
/// node would join as a second member on the socket of the listed one.
async fn check_spelling(address: &str, listed: &[String]) -> Result<(), ConfigError> {
    let resolve = async |address: &str| -> BTreeSet<SocketAddr> {
        let found = timeout(LOOKUP_TIMEOUT, lookup_host(address)).await.ok().and_then(Result::ok);
        let (v4, v6): (BTreeSet<_>, _) = found.into_iter().flatten().partition(SocketAddr::is_ipv4);
        if v4.is_empty() { v6 } else { v4 }
    };
    let own = resolve(address).await;
    for other in listed {
        if !own.is_empty() && resolve(other).await == own {
            let message =
                format!("{address} is listed as {other}: spell it as in the list of peers");
            return Err(ConfigError::new("address", message));
        }
    }
    Ok(())
}

/// Returns the socket for peers, and the address at which they reach it.
fn bind(
    options: &mut NodeOptions,
    id: Option<NodeId>,
) -> Result<(TcpListener, String), StartError> {
    let listed = options.peers.iter().find(|peer| peer.id.is_some() && peer.id == id);
    let address = listed.map(|peer| peer.address.clone()).or(options.address.clone());
    let bind = |address: &str| {
        bind_listener(address)
            .map_err(|source| StartError::Listen { address: address.to_owned(), source })
    };
    let listener = match (std::mem::take(&mut options.listen), &address) {
        (Listen::Socket(socket), _) => socket,
        (Listen::Address(listen), _) => bind(&listen)?,
        (Listen::Default, Some(address)) => bind(address)?,
        (Listen::Default, None) if options.peers.is_empty() => bind(ANY_LOCAL_PORT)?,
        (Listen::Default, None) => {
            let message = "a node with peers needs its own address: call `NodeBuilder::address`";
            return Err(ConfigError::new("address", message).into());
        }
    };
    let bound = listener.local_addr().map_err(StartError::system("use the listener"))?;
    let address = match address {
        Some(address) => match address.strip_suffix(":0") {
            Some(host) => format!("{host}:{}", bound.port()),
            None => address,
        },
        None => bound.to_string(),
    };
    Ok((listener, address))
}

/// Joins the cluster of the seeds, and stores the node's id and its cluster in the data directory.
async fn join(
    options: &NodeOptions,
    seeds: &Seeds,
    request: &JoinRequest,
    listed_id: Option<NodeId>,
) -> Result<NodeId, StartError> {
    if !is_dialable(&request.address) {
        let message = format!(
            "other nodes cannot connect to {}: give this node an address with its host's name or IP address",
            request.address
        );
        return Err(ConfigError::new("address", message).into());
    }
    let unusable = |source| StartError::Data { directory: options.data_dir.clone(), source };
    let incarnation = random_u128().map_err(StartError::system("get random bytes"))?;
    let dir = RealDisk::open(&options.data_dir).and_then(DataDir::open).map_err(unusable)?;
    // The directory must prove usable before the cluster gets a new member. An initial member keeps
    // its incarnation here, because it may have helped to form the cluster just before a restart.
    let likely_id = request.id.or(listed_id).unwrap_or(NodeId::new(1));
    NodeRecord::open_or_create(&dir, likely_id, incarnation).map_err(unusable)?;
    // A listed node asks for the id of its position in the list, because other listed nodes may
    // already have assumed theirs.
    let preferred = JoinRequest { id: request.id.or(listed_id), ..request.clone() };
    let (id, cluster) = match seeds.join(&preferred).await {
        Err(StartError::JoinRefused { .. }) if preferred != *request => seeds.join(request).await?,
        joined => joined?,
    };
    let record = NodeRecord::open_or_create(&dir, id, incarnation).map_err(unusable)?;
    if record.cluster.is_some() {
        // Another process has used the directory between the first read and the lock.
        return Err(unusable(LogError::InUse));
    }
    record.bootstrap(&dir, &cluster).map_err(unusable)?;
    Ok(id)
}

/// Closes each incoming connection, so that nodes that start together do not wait for each other's
/// replies. Returns only if the socket is unusable.
async fn turn_away(listener: &TcpListener) -> std::io::Error {
    let register = || {
        listener.set_nonblocking(true)?;
        tokio::net::TcpListener::from_std(listener.try_clone()?)
    };
    match register() {
        Ok(listener) => {
            while listener.accept().await.is_ok() {}
            std::future::pending().await
        }
        Err(error) => error,
    }
}
