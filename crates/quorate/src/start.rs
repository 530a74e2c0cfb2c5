//! Starts a node: checks the settings, opens the data directory, creates and connects all parts, and passes them to the supervisor (`watch.rs`),
//! which runs and stops them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_core::config::Config as RaftConfig;
use quorate_core::entry::Membership;
use quorate_core::level::Level;
use quorate_core::raft::Raft;
use quorate_core::snapshot::SnapshotName;
use quorate_core::stored::Stored;
use quorate_core::types::{ClusterId, GroupId, NODE_ID_MAX, NodeId};
use quorate_log::{
    DataDir, Identity, Log, LogError, LogOptions, RealDisk, SnapshotFile, SnapshotOptions, Wanted,
};
use quorate_replica::applier::Applier;
use quorate_replica::command_codec::ENVELOPE_BYTES_MAX;
use quorate_replica::config::ReplicaConfig;
use quorate_replica::input::Input;
use quorate_replica::peer_codec;
use quorate_replica::replica::Replica;
use quorate_replica::session::{KEY_DELAY_MS, SessionLimits};
use quorate_replica::state_machine::StateMachine;
use quorate_replica::status::Histogram;
use quorate_transport::{Endpoint, Inbound, Lane, Link, LinkEvent, Listener, Opener, Shown, TransportConfig};
use ring::digest::{SHA256, digest};
use tokio::runtime::Handle;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::backup::BackupSource;
use crate::clock::Clock;
use crate::config::Config;
use crate::directory::Directory;
use crate::error::{StartError, not_restored};
use crate::inbox_budget::InboxBudget;
use crate::known_peers::{KnownPeers, random_u128};
use crate::mail::Mail;
use crate::metrics::{Metrics, Recent};
use crate::node::{Inner, Listen, Node, NodeBuilder};
use crate::peers::{Connect, KnownMembers, Peers};
use crate::runtime::{Jobs, Loop};
use crate::snapshot_workers::{PIECE_QUEUE_LEN_MAX, PieceWorker, SnapshotWorker, WRITE_QUEUE_LEN_MAX};
use crate::status::{NodeStatus, Published};
use crate::tickets::Tickets;
use crate::traces::TRACES_LEN_MAX;
use crate::watch::{NodeParts, Watched, Workers};
use crate::workers::{
    APPLIER_QUEUE_LEN_MAX, ApplierWorker, LOG_QUEUE_LEN_MAX, LogWorker, READER_QUEUE_LEN_MAX, ReaderWorker,
    SpareWorker,
};

/// The opened data directory.
struct OpenedFolder {
    disk: RealDisk,
    log: Log<RealDisk>,
    stored: Stored,
    identity: Identity<RealDisk>,
    incarnation: u128,
}

/// The node's id and cluster settings, after they have passed validation.
struct Plan {
    node: NodeId,
    cluster: ClusterId,
    /// The addresses of the members in the settings; empty for a node that joins.
    members: Vec<(u64, String)>,
    /// The initial voters; empty for a node that joins.
    voters: BTreeSet<NodeId>,
}

impl Plan {
    /// The default address to listen on.
    fn own_address(&self) -> String {
        let own = self.members.iter().find(|(id, _)| *id == self.node.get());
        own.map_or_else(|| ALONE.to_owned(), |(_, address)| address.clone())
    }

    /// Returns the peer addresses of the configured members. A single node without a configured address gets `listens`, the
    /// address of its bound socket.
    fn addresses(&self, listens: &str) -> BTreeMap<NodeId, String> {
        let address = |address: &str| if address == ALONE { listens.to_owned() } else { address.to_owned() };
        let known = self.members.iter();
        known.filter_map(|(id, known)| Some((NodeId::checked(*id)?, address(known)))).collect()
    }
}

impl<S: StateMachine> NodeBuilder<S> {
    /// Starts the node: opens or creates its log, listens for peers, and takes part in the cluster. Returns as soon
    /// as the node runs. [`Node::ready`] waits until a leader is elected.
    ///
    /// # Errors
    /// If the settings contradict each other, if the address or the data directory cannot be used, or if the log is
    /// damaged.
    pub async fn start(self, machine: S) -> Result<Node<S>, StartError> {
        let plan = check(&self)?;
        // The node's main loop gets its own thread and runtime, so that the application's tasks cannot delay a heartbeat.
        // This runtime handles no sockets, which makes each wake-up cheaper.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let runtime =
            runtime.map_err(|source| StartError::System { what: "a runtime for the node", source })?;
        // Peer connections run on a separate thread, so that handshakes, checksums and decoding cannot delay the main loop's heartbeats.
        let links = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name(format!("{} links", plan.node))
            .enable_all()
            .build();
        let links =
            links.map_err(|source| StartError::System { what: "a runtime for connections", source })?;
        let name = format!("{} loop", plan.node);
        let (sender, started) = oneshot::channel();
        let body = move || {
            let handle = links.handle().clone();
            runtime.block_on(async move {
                let wired = wire(self, plan, machine, &handle).await;
                match wired.and_then(|(parts, inner)| Ok((Watched::start(parts)?, Node::new(inner)))) {
                    Ok((watched, node)) => {
                        // If the caller has stopped waiting, the node is dropped here and stops.
                        drop(sender.send(Ok(node)));
                        watched.until_the_end().await;
                    }
                    Err(error) => drop(sender.send(Err(error))),
                }
            });
            // The connection tasks have ended. Drop their runtime here, outside `block_on`, because Tokio forbids dropping a runtime in async code.
            drop(links);
        };
        let spawned = std::thread::Builder::new().name(name).spawn(body);
        spawned.map_err(|source| StartError::System { what: "a thread", source })?;
        started.await.unwrap_or_else(|_| {
            let source = std::io::Error::other("it panicked: see the message above");
            Err(StartError::System { what: "to start the node", source })
        })
    }
}

/// Creates all parts of a node and connects them.
#[expect(clippy::too_many_lines, reason = "one line for each part: they read best in one list")]
async fn wire<S: StateMachine>(
    builder: NodeBuilder<S>,
    plan: Plan,
    machine: S,
    links: &Handle,
) -> Result<(NodeParts<S>, Inner), StartError> {
    let skipped = builder.skipped.iter().map(|name| name.parse()).collect::<Result<Vec<_>, String>>();
    let skipped = skipped.map_err(StartError::Config)?;
    let listener = listen(links, builder.listen, plan.own_address()).await?;
    let listens = listener.local_addr().to_string();
    let config = builder.config;
    let understood = Level::supported_with(machine.feature_level_max());
    let opened = open(&builder.directory, &plan, &config, understood)?;

    let (inbox, mails) = mpsc::channel(config.inbox_len_max);
    let inbox_budget = Arc::new(InboxBudget::new(config.inbox_bytes_max, config.pending_bytes_max));
    let stop = CancellationToken::new();
    let links_stop = CancellationToken::new();
    let tasks = TaskTracker::new();
    let metrics = Arc::new(Metrics::default());
    let clock = Clock::start(config.tick);

    let welcome = Arc::new(KnownMembers::default());
    let seal_key = opened.incarnation;
    let known_peers = Arc::new(KnownPeers::new(opened.identity, Arc::clone(&welcome)));
    let endpoint =
        endpoint(&plan, &config, opened.incarnation, Arc::clone(&known_peers), Arc::clone(&welcome))?;
    let endpoint = Arc::new(Endpoint { tls: builder.tls.clone(), ..endpoint });
    if let Some(tls) = builder.tls {
        links.spawn(tls.keep_current());
    }
    let connect = connect(&endpoint, &inbox, &tasks, links.clone(), opened.incarnation);
    let inbound = {
        let _runtime = links.enter();
        listener.serve(endpoint, inbox.clone(), decode, &tasks, links_stop.clone())
    };
    let peers = Arc::new(Peers::new(connect, links_stop.clone(), welcome));

    let piece_bytes = config.snapshot_piece_bytes;
    let (cluster, group) = (plan.cluster, GroupId::default());
    let options = SnapshotOptions { cluster, group, piece_bytes, level_max: understood };
    let held = Level {
        engine: config.engine_level_max.unwrap_or(u16::MAX),
        machine: config.feature_level_max.unwrap_or(u16::MAX),
    };
    let features = understood.or_lower(held);
    let mut applier = Applier::new(machine, understood, SessionLimits::default());
    applier.skip(skipped);
    let found = restore(&mut applier, &opened.disk, &options);
    let found = found.map_err(|source| StartError::Data { directory: builder.directory.clone(), source })?;
    let addresses = plan.addresses(&listens);
    let mut replica = replica(&plan, &config, addresses.clone(), opened.stored, features, seal_key)?;
    if let Some(name) = found {
        replica.step(Input::SnapshotTaken { name });
    }
    let reached = addresses.get(&plan.node).cloned().unwrap_or(listens);
    let status = first_status(&plan, &replica, reached, builder.api_address, features);
    let published = Published { status, replica: replica.status().metrics };
    let (published_sender, published) = watch::channel(Arc::new(published));
    let (log, disk) = (opened.log, opened.disk);
    let backups = BackupSource::new(disk.clone(), options);
    let ground = SharedParts {
        log,
        disk,
        options,
        peers: Arc::clone(&peers),
        inbox: inbox.clone(),
        clock: clock.clone(),
    };
    let (workers, jobs) = workers(ground, applier, &metrics);
    let (traces, _) = broadcast::channel(TRACES_LEN_MAX);
    let main_loop = Loop {
        replica,
        config: config.clone(),
        clock,
        inbox: mails,
        inbox_budget: Arc::clone(&inbox_budget),
        peers,
        inbound,
        known_peers,
        jobs,
        directory: Directory::new(plan.node, addresses),
        published: published_sender,
        metrics: Arc::clone(&metrics),
        stop: stop.clone(),
        proposals: Tickets::new(),
        reads: Tickets::new(),
        questions: Tickets::new(),
        operators: Tickets::new(),
        traces: traces.clone(),
        ticked: 0,
        published_at: Instant::now(),
        fsyncs: Recent::fsyncs(Instant::now()),
        commits: Recent::proposals(Instant::now()),
        stood_ticks: 0,
        left: false,
        is_refused: false,
    };
    main_loop.link(&main_loop.replica.raft().membership());
    let (ended_sender, ended) = watch::channel(None);
    let cluster = plan.cluster;
    let stops = stop.clone();
    let inner = Inner {
        inbox,
        inbox_budget,
        config,
        published,
        ended,
        stop: stops,
        metrics,
        cluster,
        backups,
        traces,
    };
    let node = plan.node;
    Ok((NodeParts { node, main_loop, workers, tasks, links_stop, stop, ended: ended_sender }, inner))
}

/// The handles that the worker threads of a node share.
struct SharedParts {
    log: Log<RealDisk>,
    disk: RealDisk,
    options: SnapshotOptions,
    peers: Arc<Peers>,
    inbox: mpsc::Sender<Mail>,
    clock: Clock,
}

/// Creates the worker threads of a node, and the queues for their jobs.
fn workers<S: StateMachine>(
    ground: SharedParts,
    applier: Applier<S>,
    metrics: &Arc<Metrics>,
) -> (Workers<S>, Jobs) {
    let SharedParts { log, disk, options, peers, inbox, clock } = ground;
    let (log_jobs, log_queue) = mpsc::channel(LOG_QUEUE_LEN_MAX);
    let (reader_jobs, reader_queue) = mpsc::channel(READER_QUEUE_LEN_MAX);
    let (applier_jobs, applier_queue) = mpsc::channel(APPLIER_QUEUE_LEN_MAX);
    let (write_jobs, write_queue) = mpsc::channel(WRITE_QUEUE_LEN_MAX);
    let (piece_jobs, piece_queue) = mpsc::channel(PIECE_QUEUE_LEN_MAX);
    // A capacity of 1 is enough: the log thread requests only one preallocated segment file at a time.
    let (spare_jobs, spare_queue) = mpsc::channel(1);
    let (spares_in, spares) = mpsc::channel(1);
    let workers = Workers {
        log: LogWorker {
            refuses: false,
            log,
            jobs: log_queue,
            reader: reader_jobs,
            spare_jobs,
            spares,
            peers,
            inbox: inbox.clone(),
            metrics: Arc::clone(metrics),
        },
        reader: ReaderWorker { disk: disk.clone(), jobs: reader_queue, inbox: inbox.clone() },
        spare: SpareWorker { disk: disk.clone(), jobs: spare_queue, spares: spares_in },
        applier: ApplierWorker {
            applier,
            jobs: applier_queue,
            inbox: inbox.clone(),
            clock,
            disk: disk.clone(),
            options,
            writer: write_jobs,
            metrics: Arc::clone(metrics),
        },
        snapshots: SnapshotWorker { disk: disk.clone(), options, jobs: write_queue, inbox: inbox.clone() },
        pieces: PieceWorker { disk, options, jobs: piece_queue, inbox, arriving: None },
    };
    (workers, Jobs { log: log_jobs, applier: applier_jobs, pieces: piece_jobs })
}

/// Restores the newest snapshot, if there is one, so that only the later entries are applied again.
fn restore<S: StateMachine>(
    applier: &mut Applier<S>,
    disk: &RealDisk,
    options: &SnapshotOptions,
) -> Result<Option<SnapshotName>, LogError> {
    let Some(found) = SnapshotFile::newest(disk, options)? else { return Ok(None) };
    let (name, meta) = (found.name(), found.meta().clone());
    let restored = applier.restore(&meta, &mut found.into_reader());
    restored.map_err(|error| not_restored(meta.last, &error))?;
    Ok(Some(name))
}

fn check<S>(builder: &NodeBuilder<S>) -> Result<Plan, StartError> {
    let refuse = |what: String| Err(StartError::Config(what));
    if let Err(what) = builder.config.validate() {
        return refuse(what);
    }
    let Some(node) = NodeId::checked(builder.id) else {
        return refuse(format!("node ids are numbers from 1 to {NODE_ID_MAX}, not {}", builder.id));
    };
    if let Some(Err(error)) = builder.tls.as_ref().map(|tls| tls.check_node(builder.id)) {
        return refuse(error.to_string());
    }
    if let Some(cluster) = builder.joins {
        return Ok(Plan { node, cluster, members: Vec::new(), voters: BTreeSet::new() });
    }
    let mut members = builder.members.clone();
    if members.is_empty() {
        members.push((builder.id, ALONE.to_string()));
    }
    if members.len() > MEMBERS_LEN_MAX {
        return refuse(format!("{} members, the limit is {MEMBERS_LEN_MAX}", members.len()));
    }
    members.sort();
    let mut voters = BTreeSet::new();
    for (id, _) in &members {
        let Some(id) = NodeId::checked(*id) else {
            return refuse(format!("a member has id {id}: node ids are numbers from 1 to {NODE_ID_MAX}"));
        };
        if !voters.insert(id) {
            return refuse(format!("two members have the id {}", id.get()));
        }
    }
    if !voters.contains(&node) {
        return refuse(format!(
            "this node, {}, is not among the members: list all of them, itself included",
            builder.id
        ));
    }
    let cluster = cluster_id(&builder.cluster, &voters);
    Ok(Plan { node, cluster, members, voters })
}

/// The node id and the cluster of the data in a directory; `None` if there is none. A node that has joined finds its
/// identity there at the next start.
///
/// # Errors
/// If the directory cannot be read or its identity is damaged.
pub fn identity_in(directory: &Path) -> Result<Option<(u64, ClusterId)>, StartError> {
    if !directory.is_dir() {
        return Ok(None);
    }
    let found = RealDisk::open(directory).and_then(|disk| quorate_log::owner_of(&disk));
    let found = found.map_err(|source| StartError::Data { directory: directory.to_path_buf(), source })?;
    Ok(found.map(|owner| (owner.node.get(), owner.cluster)))
}

/// Computes the id of a new cluster whose only member is node `id`. `token` is the cluster token, as passed to `NodeBuilder::cluster`. Returns `None`
/// if `id` is not a valid node id.
pub fn cluster_of_one(token: &str, id: u64) -> Option<ClusterId> {
    NodeId::checked(id).map(|node| cluster_id(token, &BTreeSet::from([node])))
}

/// Computes the cluster id: the first 16 bytes of SHA-256 over `token` (from `NodeBuilder::cluster`) and the ids of the
/// initial members. All members get the same id without communicating.
pub(crate) fn cluster_id(token: &str, voters: &BTreeSet<NodeId>) -> ClusterId {
    let mut bytes = [&(token.len() as u64).to_le_bytes(), token.as_bytes()].concat();
    bytes.extend(voters.iter().flat_map(|voter| voter.get().to_le_bytes()));
    ClusterId(short_hash(&bytes))
}

/// The first 16 bytes of the SHA-256 of `bytes`.
fn short_hash(bytes: &[u8]) -> [u8; 16] {
    *digest(&SHA256, bytes).as_ref().first_chunk().expect("a SHA-256 has 32 bytes")
}

/// Binds the socket that accepts peer connections. The work runs on `links`, the Tokio runtime for these connections.
async fn listen(links: &Handle, listen: Listen, own_address: String) -> Result<Listener, StartError> {
    links.spawn(bind(listen, own_address)).await.unwrap_or_else(|error| {
        Err(StartError::System { what: "to listen for peers", source: std::io::Error::other(error) })
    })
}

async fn bind(listen: Listen, own_address: String) -> Result<Listener, StartError> {
    let address = match listen {
        Listen::On(listener) => {
            let source = match Listener::from_std(listener) {
                Ok(listener) => return Ok(listener),
                Err(source) => source,
            };
            return Err(StartError::System { what: "a non-blocking socket", source });
        }
        Listen::At(address) => address,
        Listen::OwnPeerAddress => own_address,
    };
    Listener::bind(&address).await.map_err(|source| StartError::Listen { address, source })
}

/// Opens the data directory. This blocks the node's own thread, on which nothing else runs yet.
fn open(
    directory: &Path,
    plan: &Plan,
    config: &Config,
    level_max: Level,
) -> Result<OpenedFolder, StartError> {
    let wanted = Wanted { cluster: plan.cluster, node: plan.node };
    // A node that joins starts with an empty log and no members. The leader sends both.
    let bootstrap = (!plan.voters.is_empty()).then(|| Membership::of_voters(plan.voters.iter().copied()));
    let options = LogOptions {
        segment_bytes: config.segment_bytes,
        window_bytes_max: config.window_bytes_max,
        opens_damaged: true,
        level_max,
        ..LogOptions::new(plan.cluster, bootstrap)
    };
    let incarnation = random_u128()?;
    let open = || -> Result<OpenedFolder, LogError> {
        let disk = RealDisk::open(directory)?;
        let dir = DataDir::open(disk.clone())?;
        let (identity, _) = Identity::open_or_create(&dir, wanted, incarnation)?;
        let (log, stored) = Log::open(dir, options)?;
        for note in log.notes() {
            tracing::warn!("damage: {note}");
        }
        let incarnation = identity.incarnation();
        Ok(OpenedFolder { disk, log, stored, identity, incarnation })
    };
    open().map_err(|source| StartError::Data { directory: directory.to_path_buf(), source })
}

fn endpoint(
    plan: &Plan,
    config: &Config,
    incarnation: u128,
    known_peers: Arc<KnownPeers>,
    welcome: Arc<KnownMembers>,
) -> Result<Endpoint, StartError> {
    let limits = TransportConfig {
        peer_queue_len_max: config.peer_queue_len_max,
        wire_version_max: config.wire_version_max,
        ..TransportConfig::default()
    };
    limits.validate().map_err(StartError::Config)?;
    let own = quorate_transport::Identity {
        cluster: plan.cluster,
        group: GroupId::default(),
        node: plan.node,
        incarnation,
    };
    let shown = Arc::clone(&known_peers);
    let start = move || shown.start();
    let check_peer = move |peer: NodeId, shown: Shown, opener: Opener| known_peers.check(peer, shown, opener);
    let is_member = move |peer: NodeId| welcome.is_member(peer);
    Ok(Endpoint {
        identity: own,
        incarnation_for: Arc::new(move |peer| incarnation_for(incarnation, peer)),
        config: limits,
        tls: None,
        start: Arc::new(start),
        check_peer: Arc::new(check_peer),
        is_member: Arc::new(is_member),
    })
}

/// Derives the incarnation (the random id of the data folder) that this node presents to `peer`: the first 16 bytes of SHA-256 over the real
/// incarnation and the peer's id. Each peer sees a different value, so it cannot use that value to impersonate this node to another peer.
fn incarnation_for(incarnation: u128, peer: NodeId) -> u128 {
    u128::from_le_bytes(short_hash(&[&incarnation.to_le_bytes()[..], &peer.get().to_le_bytes()].concat()))
}

/// Returns a function that starts a link to a peer. The link keeps reconnecting until it is cancelled.
fn connect(
    endpoint: &Arc<Endpoint>,
    inbox: &mpsc::Sender<Mail>,
    tasks: &TaskTracker,
    links: Handle,
    seal_key: u128,
) -> Box<Connect> {
    let (endpoint, inbox, tasks) = (Arc::clone(endpoint), inbox.clone(), tasks.clone());
    Box::new(move |peer, lane, address, stop| {
        let _runtime = links.enter();
        let wrap = move |event| on_link_event(lane, event, seal_key);
        Link::start(Arc::clone(&endpoint), peer, lane, address, inbox.clone(), wrap, &tasks, stop)
    })
}

/// Converts an event of a peer link into an item for the main loop's inbox. A connect or disconnect may lose messages, so the Raft core must probe
/// the peer. On the snapshot link both events are ignored, because lost snapshot pieces are requested again anyway.
#[allow(clippy::needless_pass_by_value)] // The shape that the link wants.
fn on_link_event(lane: Lane, event: LinkEvent, seal_key: u128) -> Mail {
    match event {
        LinkEvent::Up { .. } | LinkEvent::Down { .. } | LinkEvent::Unreachable { .. }
            if lane == Lane::Bulk =>
        {
            Mail::Nothing
        }
        LinkEvent::Up { peer, start, .. } => Mail::Linked(peer, start),
        // The peer claims to know a later start of this node. A hostile peer could lie, so check that the start id was made
        // with this node's secret key.
        LinkEvent::OlderStart { peer, known } if known.is_of(seal_key) => {
            Mail::Done(Input::OlderStart { peer, known: known.number })
        }
        LinkEvent::OlderStart { peer, .. } => {
            tracing::warn!(%peer, "ignored a peer that refuses this node with an invalid start");
            Mail::Nothing
        }
        LinkEvent::Disowned => Mail::Done(Input::Disowned),
        LinkEvent::Down { peer, .. } => Mail::Done(Input::Dropped { peer }),
        LinkEvent::Unreachable { peer } => Mail::Done(Input::ConnectionRefused { peer }),
    }
}

/// Decodes the frames of a peer in the task of the connection, so that the loop has less work.
fn decode(inbound: Inbound) -> Result<Mail, String> {
    let decoded = inbound.frames.into_iter();
    let decoded = decoded.map(|frame| peer_codec::decode(frame.kind, frame.body));
    let messages = decoded.collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?;
    Ok(Mail::Received { from: inbound.from, messages, room: inbound.room })
}

fn replica(
    plan: &Plan,
    config: &Config,
    addresses: BTreeMap<NodeId, String>,
    stored: Stored,
    features: Level,
    seal_key: u128,
) -> Result<Replica, StartError> {
    let session = random_u128()?;
    #[allow(clippy::cast_possible_truncation)] // Any 64 of the random bits make a seed.
    let seed = session as u64;
    let raft = RaftConfig {
        seed,
        addresses,
        election_timeout_ticks: config.ticks(config.election_timeout),
        heartbeat_ticks: config.ticks(config.heartbeat),
        priority: config.priority,
        append_bytes_max: config.append_bytes_max,
        inflight_appends_max: config.inflight_appends_max,
        inflight_bytes_max: config.inflight_bytes_max,
        uncommitted_bytes_max: config.uncommitted_bytes_max,
        command_bytes_max: config.command_bytes_max + ENVELOPE_BYTES_MAX,
        window_bytes_max: config.window_bytes_max,
        features,
        seal_key,
        greeting_ticks: config.ticks(config.election_timeout),
        clock_skew_max_ms: u64::try_from(config.clock_skew_max.as_millis()).unwrap_or(u64::MAX),
        lease: config.lease(),
        ..RaftConfig::new(plan.node)
    };
    raft.validate().map_err(|error| StartError::Config(error.to_string()))?;
    let replica = ReplicaConfig {
        command_bytes_max: config.command_bytes_max,
        tick_us: u64::try_from(config.tick.as_micros()).unwrap_or(u64::MAX),
        proposal_timeout_ticks: config
            .ticks(config.proposal_timeout.min(Duration::from_millis(KEY_DELAY_MS))),
        read_timeout_ticks: config.ticks(config.read_timeout),
        retry_pause_ticks: config.ticks(RETRY_PAUSE),
        forward_retry_ticks: config.ticks(config.election_timeout),
        pending_bytes_max: config.pending_bytes_max,
        snapshot_log_bytes_min: config.snapshot_log_bytes_min,
        snapshot_entries_min: config.snapshot_entries_min,
        snapshot_retry_ticks: config.ticks(SNAPSHOT_RETRY),
        snapshot_pin_ticks: config.ticks(SNAPSHOT_PIN),
        snapshot_send_bytes_per_tick: config.per_tick(config.snapshot_send_bytes_per_second),
        ..ReplicaConfig::new(session.max(1), seed)
    };
    replica.validate().map_err(StartError::Config)?;
    Ok(Replica::new(replica, Raft::new(raft, stored)))
}

fn first_status(
    plan: &Plan,
    replica: &Replica,
    peer_address: String,
    api_address: String,
    features: Level,
) -> NodeStatus {
    let fixed = NodeStatus {
        node: plan.node.get(),
        version: env!("CARGO_PKG_VERSION").to_string(),
        peer_address,
        api_address,
        voter: true,
        feature_level_max: u64::from(features.machine),
        ..NodeStatus::default()
    };
    fixed.now(&replica.status(), &Histogram::default(), Vec::new())
}

/// A cluster of one has no peers and listens on any free local port.
const ALONE: &str = "127.0.0.1:0";
/// Pieces of a snapshot that do not arrive within this time are requested again.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(4);
/// How long a snapshot is kept for a peer that has stopped requesting pieces: longer than a restart of the peer.
const SNAPSHOT_PIN: Duration = Duration::from_secs(120);
/// The largest number of members.
const MEMBERS_LEN_MAX: usize = 31;
/// How long the node waits before it retries a refused proposal or read. A random time of up to the same length is added.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

#[cfg(test)]
mod tests {
    use quorate_core::types::NodeId;

    /// Peers store both values. They would refuse a node if a newer version of Quorate computed other values.
    #[test]
    fn the_cluster_id_and_the_incarnation_for_a_peer_never_change() {
        let [one, two] = [1, 2].map(|id| NodeId::checked(id).unwrap());
        let cluster = super::cluster_id("shop", &[one, two].into());
        assert_eq!(u128::from_be_bytes(cluster.0), 0xf054cb3d5417f4ebf5bbcff6488687e6);
        assert_eq!(super::incarnation_for(7, two), 0xb94052c2cd8e3ea96becf0400ad153b7);
    }
}
