//! Starts a node: checks the settings, opens the data directory, creates and connects all parts, and passes them to the supervisor (`watch.rs`),
//! which runs and stops them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_raft::bootstrap::{Bootstrap, BootstrapConfig};
use quorate_raft::config::Config as RaftConfig;
use quorate_raft::entry::HardState;
use quorate_raft::level::Level;
use quorate_raft::raft::Raft;
use quorate_raft::snapshot::SnapshotId;
use quorate_raft::stored::Stored;
use quorate_raft::types::{ClusterId, GroupId, MAX_NODE_ID, NodeId};
use quorate_replica::apply::{Applier, SkippedEntry};
use quorate_replica::config::ReplicaConfig;
use quorate_replica::input::Input;
use quorate_replica::replica::Replica;
use quorate_replica::session::{KEY_DELAY_MS, SessionLimits};
use quorate_replica::state_machine::StateMachine;
use quorate_replica::status::Histogram;
use quorate_replica::wire;
use quorate_replica::wire::MAX_ENVELOPE_BYTES;
use quorate_transport::{
    Direction, Endpoint, Inbound, Lane, Link, LinkEvent, Listener, SharedBootstrap, StorageIdentity,
    TransportConfig,
};
use quorate_wal::{
    DataDir, Identity, Log, LogError, LogOptions, NodeRecord, Owner, RealDisk, SnapshotFile, SnapshotOptions,
};
use ring::digest::{SHA256, digest};
use tokio::runtime::Handle;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::config::Config;
use crate::error::{NodeError, StartError, not_restored};
use crate::net::address_book;
use crate::net::identity::{KnownPeers, random_u128};
use crate::net::peers::{Connect, KnownMembers, Peers};
use crate::node::backup::BackupSource;
use crate::node::{Inner, Listen, Node, NodeBuilder};
use crate::runtime::bootstrap::find_cluster;
use crate::runtime::clock::Clock;
use crate::runtime::event::Mail;
use crate::runtime::event_loop::{Jobs, Loop};
use crate::runtime::inbox_budget::InboxBudget;
use crate::runtime::supervisor::{NodeParts, Shutdown, Watched, Workers};
use crate::runtime::tickets::Tickets;
use crate::runtime::workers::log::{
    ApplierJob, ApplierWorker, LogJob, LogWorker, MAX_APPLIER_QUEUE_LEN, MAX_LOG_QUEUE_LEN,
    MAX_READER_QUEUE_LEN, ReaderWorker, SpareWorker,
};
use crate::runtime::workers::snapshot::{
    ChunkJob, ChunkWorker, MAX_CHUNK_QUEUE_LEN, MAX_WRITE_QUEUE_LEN, SnapshotWorker,
};
use crate::status::{NodeStatus, Published};
use crate::telemetry::metrics::{Metrics, Recent};
use crate::telemetry::traces::MAX_TRACES_LEN;

/// The locked data directory.
enum DataDirState {
    /// The node belongs to no cluster yet, so it has no log.
    Empty(DataDir<RealDisk>, NodeRecord),
    Open(Box<Log<RealDisk>>),
}

/// A node whose connections and main loop exist, and whose worker threads are not started yet.
struct Wired<S: StateMachine> {
    plan: Plan,
    main_loop: Loop,
    directory: DataDirState,
    applier: Applier<S>,
    shared: SharedParts,
    raft: RaftConfig,
    shutdown: Shutdown,
}

/// The node's id and cluster settings, after they have passed validation.
struct Plan {
    node: NodeId,
    directory: PathBuf,
    /// The hash of the cluster token.
    token: u128,
    /// The cluster that the node joins, if it is no initial member.
    joins: Option<ClusterId>,
    /// The addresses of the members in the settings; empty for a node that joins.
    members: Vec<(u64, String)>,
    /// The initial voters; empty for a node that joins.
    voters: BTreeSet<NodeId>,
}

impl Plan {
    fn data_error(&self, source: LogError) -> StartError {
        StartError::Data { directory: self.directory.clone(), source }
    }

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
    /// as the node runs. [`Node::ready`] waits until a leader is elected, which for a new cluster takes all initial members.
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
                // If the caller has stopped waiting, `send` drops the node, which stops it.
                match wire(self, plan, machine, &handle).await {
                    Ok((wired, inner)) if matches!(wired.directory, DataDirState::Empty(..)) => {
                        drop(sender.send(Ok(Node::new(inner))));
                        let shutdown = wired.shutdown.clone();
                        match wired.bootstrap().await {
                            Ok(watched) => watched.until_the_end().await,
                            Err(cause) => shutdown.finish(cause).await,
                        }
                    }
                    Ok((wired, inner)) => match wired.start() {
                        Ok(watched) => {
                            drop(sender.send(Ok(Node::new(inner))));
                            watched.until_the_end().await;
                        }
                        Err(error) => drop(sender.send(Err(error))),
                    },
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

impl<S: StateMachine> Wired<S> {
    /// Waits until the node knows its cluster, creates its log, and starts it.
    async fn bootstrap(mut self) -> Result<Watched, NodeError> {
        let (node, bootstrap) = (self.plan.node.get(), Arc::clone(&self.main_loop.bootstrap));
        tracing::info!(
            node,
            "the data directory is empty: asking all initial members whether a cluster exists"
        );
        let cluster =
            find_cluster(&bootstrap, &mut self.main_loop, &self.applier, &mut self.shared.applier_queue)
                .await?;
        let DataDirState::Empty(dir, record) = self.directory else {
            unreachable!("only an empty node bootstraps")
        };
        let opened = record.bootstrap(&dir, &cluster).and_then(|()| {
            open_log(
                dir,
                Owner { cluster: cluster.id, node: self.plan.node },
                record.incarnation,
                &self.main_loop.config,
                self.shared.options.max_level,
            )
        });
        let (log, stored, identity) =
            opened.map_err(|error| NodeError::Bootstrap(self.plan.data_error(error).to_string()))?;
        tracing::info!(node, cluster = %cluster.id, founder = !stored.hard_state.rolled_back, "bootstrapped");
        self.directory = DataDirState::Open(Box::new(log));
        self.shared.options.cluster = cluster.id;
        self.main_loop.known_peers.attach(identity, stored.hard_state.rolled_back);
        self.main_loop.replica.on_bootstrapped(Raft::new(self.raft.clone(), stored));
        bootstrap.with(Bootstrap::on_persisted);
        let membership = self.main_loop.replica.raft().membership();
        self.main_loop.link(&membership);
        if membership.voters.len() == 1 {
            // The only voter has waited long enough already.
            let _ = self.shared.inbox.try_send(Mail::Done(Input::Campaign));
        }
        self.start().map_err(|error| NodeError::Bootstrap(error.to_string()))
    }

    /// Starts the worker threads and the main loop.
    fn start(self) -> Result<Watched, StartError> {
        let Wired { plan, main_loop, directory, applier, shared, shutdown, .. } = self;
        let DataDirState::Open(log) = directory else { unreachable!("a node starts after its bootstrap") };
        if main_loop.replica.raft().is_rolled_back() {
            tracing::info!(
                node = plan.node.get(),
                "this node is new or has lost data: it neither votes nor counts until the other voters have committed a new entry without it"
            );
        }
        let workers = workers(shared, *log, applier, &main_loop.metrics);
        Watched::start(NodeParts { main_loop, workers, shutdown })
    }
}

/// Creates all parts of a node and connects them.
#[expect(clippy::too_many_lines, reason = "one line for each part: they read best in one list")]
async fn wire<S: StateMachine>(
    builder: NodeBuilder<S>,
    plan: Plan,
    machine: S,
    links: &Handle,
) -> Result<(Wired<S>, Inner), StartError> {
    let skipped = builder
        .skipped
        .iter()
        .map(|name| name.parse::<SkippedEntry>())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| error.to_string());
    let skipped = skipped.map_err(StartError::Config)?;
    let picks_port = matches!(builder.listen, Listen::OwnPeerAddress);
    let listener = listen(links, builder.listen, plan.own_address()).await?;
    let listens = listener.local_addr().to_string();
    let config = builder.config;
    let understood = Level::supported_with(machine.max_feature_level());
    let welcome = Arc::new(KnownMembers::default());
    let known_peers = Arc::new(KnownPeers::new(Arc::clone(&welcome)));
    // Nobody can know the address of a single node that listens on any free port, so it need not wait for calls.
    let is_hidden = plan.own_address() == ALONE && picks_port;
    let Opened { disk, directory, stored, bootstrap, incarnation } =
        open(&plan, &config, understood, &known_peers, is_hidden)?;
    let bootstrap = Arc::new(SharedBootstrap::new(bootstrap));

    let (inbox, mails) = mpsc::channel(config.max_inbox_len);
    let inbox_budget = Arc::new(InboxBudget::new(config.max_inbox_bytes, config.max_pending_bytes));
    let stop = CancellationToken::new();
    let links_stop = CancellationToken::new();
    let tasks = TaskTracker::new();
    let metrics = Arc::new(Metrics::default());
    let clock = Clock::start(config.tick);

    let endpoint = endpoint(&plan, &config, incarnation, &bootstrap, &known_peers, Arc::clone(&welcome))?;
    let endpoint = Arc::new(Endpoint { tls: builder.tls.clone(), ..endpoint });
    if let Some(tls) = builder.tls.clone() {
        links.spawn(tls.reload_periodically());
    }
    let connect = connect(&endpoint, &inbox, &tasks, links.clone(), incarnation);
    let inbound = {
        let _runtime = links.enter();
        listener.serve(endpoint, inbox.clone(), decode, &tasks, links_stop.clone())
    };
    let peers = Arc::new(Peers::new(connect, links_stop.clone(), welcome));

    let chunk_bytes = config.snapshot_chunk_bytes;
    let (cluster, group) = (bootstrap.cluster().unwrap_or(ClusterId::NIL), GroupId::default());
    let options = SnapshotOptions { cluster, group, chunk_bytes, max_level: understood };
    let held = Level {
        engine: config.max_engine_level.unwrap_or(u16::MAX),
        machine: config.max_feature_level.unwrap_or(u16::MAX),
    };
    let features = understood.pointwise_min(held);
    let mut applier = Applier::new(machine, understood, SessionLimits::default());
    applier.skip(skipped);
    let found = restore(&mut applier, &disk, &options).map_err(|source| plan.data_error(source))?;
    let addresses = plan.addresses(&listens);
    let (raft, replica) = replica_config(&plan, &config, addresses.clone(), features, incarnation)?;
    let mut replica = Replica::new(replica, Raft::new(raft.clone(), stored));
    if let Some(name) = found {
        replica.step(Input::SnapshotTaken { name });
    }
    let reached = addresses.get(&plan.node).or(builder.advertise.as_ref()).cloned().unwrap_or(listens);
    let status = first_status(&plan, &replica, reached, builder.api_address, features);
    let status = NodeStatus { bootstrapping: bootstrap.cluster().is_none(), ..status };
    let published = Published { status, replica: replica.status().metrics };
    let (published_sender, published) = watch::channel(Arc::new(published));
    let backups = BackupSource::new(disk.clone(), options);
    let (log_jobs, log_queue) = mpsc::channel(MAX_LOG_QUEUE_LEN);
    let (applier_jobs, applier_queue) = mpsc::channel(MAX_APPLIER_QUEUE_LEN);
    let (chunk_jobs, chunk_queue) = mpsc::channel(MAX_CHUNK_QUEUE_LEN);
    let jobs = Jobs { log: log_jobs, applier: applier_jobs, chunks: chunk_jobs };
    let shared = SharedParts {
        disk,
        options,
        peers: Arc::clone(&peers),
        inbox: inbox.clone(),
        clock: clock.clone(),
        log_queue,
        applier_queue,
        chunk_queue,
    };
    let (traces, _) = broadcast::channel(MAX_TRACES_LEN);
    let main_loop = Loop {
        replica,
        config: config.clone(),
        clock,
        inbox: mails,
        inbox_budget: Arc::clone(&inbox_budget),
        peers,
        inbound,
        known_peers,
        bootstrap: Arc::clone(&bootstrap),
        jobs,
        directory: address_book::Directory::new(plan.node, addresses)
            .advertising(builder.advertise)
            .cached_in(&builder.directory),
        tls: builder.tls,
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
    let stops = stop.clone();
    let inner = Inner {
        inbox,
        inbox_budget,
        config,
        published,
        ended,
        stop: stops,
        metrics,
        bootstrap,
        backups,
        traces,
    };
    let shutdown = Shutdown { node: plan.node, tasks, links_stop, stop, ended: ended_sender };
    Ok((Wired { plan, main_loop, directory, applier, shared, raft, shutdown }, inner))
}

/// The handles that the worker threads of a node share, and the queues of jobs from the main loop.
struct SharedParts {
    disk: RealDisk,
    options: SnapshotOptions,
    peers: Arc<Peers>,
    inbox: mpsc::Sender<Mail>,
    clock: Clock,
    log_queue: mpsc::Receiver<LogJob>,
    applier_queue: mpsc::Receiver<ApplierJob>,
    chunk_queue: mpsc::Receiver<ChunkJob>,
}

/// Creates the worker threads of a node.
fn workers<S: StateMachine>(
    shared: SharedParts,
    log: Log<RealDisk>,
    applier: Applier<S>,
    metrics: &Arc<Metrics>,
) -> Workers<S> {
    let SharedParts { disk, options, peers, inbox, clock, log_queue, applier_queue, chunk_queue } = shared;
    let (reader_jobs, reader_queue) = mpsc::channel(MAX_READER_QUEUE_LEN);
    let (write_jobs, write_queue) = mpsc::channel(MAX_WRITE_QUEUE_LEN);
    // A capacity of 1 is enough: the log thread requests only one preallocated segment file at a time.
    let (spare_jobs, spare_queue) = mpsc::channel(1);
    let (spares_in, spares) = mpsc::channel(1);
    Workers {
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
        chunks: ChunkWorker { disk, options, jobs: chunk_queue, inbox, arriving: None },
    }
}

/// Restores the newest snapshot, if there is one, so that only the later entries are applied again.
fn restore<S: StateMachine>(
    applier: &mut Applier<S>,
    disk: &RealDisk,
    options: &SnapshotOptions,
) -> Result<Option<SnapshotId>, LogError> {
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
        return refuse(format!("node ids are numbers from 1 to {MAX_NODE_ID}, not {}", builder.id));
    };
    if let Some(Err(error)) = builder.tls.as_ref().map(|tls| tls.check_node(builder.id)) {
        return refuse(error.to_string());
    }
    let (directory, token, joins) = (builder.directory.clone(), token_hash(&builder.cluster), builder.joins);
    if joins.is_some() {
        return Ok(Plan { node, directory, token, joins, members: Vec::new(), voters: BTreeSet::new() });
    }
    let mut members = builder.members.clone();
    if members.is_empty() {
        members.push((builder.id, ALONE.to_string()));
    }
    if members.len() > MAX_ENCODED_MEMBERS {
        return refuse(format!("{} members, the limit is {MAX_ENCODED_MEMBERS}", members.len()));
    }
    members.sort();
    let mut voters = BTreeSet::new();
    for (id, _) in &members {
        let Some(id) = NodeId::checked(*id) else {
            return refuse(format!("a member has id {id}: node ids are numbers from 1 to {MAX_NODE_ID}"));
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
    Ok(Plan { node, directory, token, joins, members, voters })
}

/// The node id and the cluster of the data in a directory; `None` if there is none. A node that has joined finds its
/// identity there at the next start.
///
/// # Errors
/// If the directory cannot be read or its identity is damaged.
pub fn identity_in(directory: &Path) -> Result<Option<(u64, ClusterId)>, StartError> {
    Ok(record_in(directory)?.and_then(|record| Some((record.node.get(), record.cluster?.id))))
}

/// Whether the data in a directory is that of a node that formed a cluster with this token on its own, rather than of a node that joined one.
///
/// # Errors
/// If the directory cannot be read or its identity is damaged.
pub fn founded_alone(directory: &Path, token: &str) -> Result<bool, StartError> {
    let Some(NodeRecord { node, cluster: Some(cluster), .. }) = record_in(directory)? else {
        return Ok(false);
    };
    Ok(cluster.id.has_token(token_hash(token)) && cluster.founders.into_keys().eq([node]))
}

fn record_in(directory: &Path) -> Result<Option<NodeRecord>, StartError> {
    if !directory.is_dir() {
        return Ok(None);
    }
    let found = RealDisk::open(directory).and_then(|disk| NodeRecord::read(&disk));
    found.map_err(|source| StartError::Data { directory: directory.to_path_buf(), source })
}

/// The hash of a cluster token, which cluster ids and bootstrap probes are derived from.
pub(crate) fn token_hash(token: &str) -> u128 {
    u128::from_le_bytes(short_hash(token.as_bytes()))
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

/// What a node finds in its data directory.
struct Opened {
    disk: RealDisk,
    directory: DataDirState,
    stored: Stored,
    bootstrap: Bootstrap,
    incarnation: u128,
}

/// Opens the data directory, and its log if the cluster is known. With `forms_at_once`, a single empty node forms its cluster here. This blocks the
/// node's own thread, on which nothing else runs yet.
fn open(
    plan: &Plan,
    config: &Config,
    max_level: Level,
    known_peers: &KnownPeers,
    forms_at_once: bool,
) -> Result<Opened, StartError> {
    let (node, token, fresh, random) = (plan.node, plan.token, random_u128()?, random_u128()?);
    let open = || -> Result<Opened, LogError> {
        let disk = RealDisk::open(&plan.directory)?;
        let dir = DataDir::open(disk.clone())?;
        let record = NodeRecord::open_or_create(&dir, node, fresh)?;
        let cluster = match (plan.joins, &record.cluster) {
            (Some(cluster), _) => cluster,
            (None, Some(cluster)) if cluster.id.has_token(token) => cluster.id,
            (None, Some(cluster)) => return Err(LogError::TokenMismatch { found: cluster.id }),
            (None, None) => {
                let (incarnation, members) = (record.incarnation, plan.voters.clone());
                let mut bootstrap =
                    Bootstrap::new(BootstrapConfig { node, incarnation, token, members, random });
                if forms_at_once {
                    bootstrap.allow_forming();
                }
                let Some(cluster) = bootstrap.decision() else {
                    let stored = Stored::from_entries(HardState::default(), Vec::new());
                    return Ok(Opened {
                        disk,
                        directory: DataDirState::Empty(dir, record),
                        stored,
                        bootstrap,
                        incarnation,
                    });
                };
                record.bootstrap(&dir, cluster)?;
                cluster.id
            }
        };
        let (log, stored, identity) = open_log(dir, Owner { cluster, node }, fresh, config, max_level)?;
        let (bootstrap, incarnation) =
            (Bootstrap::member(identity.cluster().clone()), identity.incarnation());
        known_peers.attach(identity, stored.hard_state.rolled_back);
        Ok(Opened { disk, directory: DataDirState::Open(Box::new(log)), stored, bootstrap, incarnation })
    };
    open().map_err(|source| plan.data_error(source))
}

/// Opens or creates the log of a node whose cluster is known. `fresh` is 128 random bits.
fn open_log(
    dir: DataDir<RealDisk>,
    wanted: Owner,
    fresh: u128,
    config: &Config,
    max_level: Level,
) -> Result<(Log<RealDisk>, Stored, Identity<RealDisk>), LogError> {
    let (identity, _) = Identity::open_or_create(&dir, wanted, fresh)?;
    let options = LogOptions {
        segment_bytes: config.segment_bytes,
        max_window_bytes: config.max_window_bytes,
        allow_damage: true,
        max_level,
        ..identity.log_options()
    };
    let (log, stored) = Log::open(dir, options)?;
    for note in log.warnings() {
        tracing::warn!("damage: {note}");
    }
    Ok((log, stored, identity))
}

fn endpoint(
    plan: &Plan,
    config: &Config,
    incarnation: u128,
    bootstrap: &Arc<SharedBootstrap>,
    known_peers: &Arc<KnownPeers>,
    welcome: Arc<KnownMembers>,
) -> Result<Endpoint, StartError> {
    let limits = TransportConfig {
        max_peer_queue_len: config.max_peer_queue_len,
        max_wire_version: config.max_wire_version,
        ..TransportConfig::default()
    };
    limits.validate().map_err(|error| StartError::Config(error.to_string()))?;
    let own = quorate_transport::Identity {
        cluster: ClusterId::NIL,
        group: GroupId::default(),
        node: plan.node,
        incarnation,
    };
    let [shown, behind, known_peers] = [(); 3].map(|()| Arc::clone(known_peers));
    let start = move || shown.start();
    let check_peer =
        move |peer: NodeId, shown: StorageIdentity, opener: Direction| known_peers.check(peer, shown, opener);
    let is_member = move |peer: NodeId| welcome.is_member(peer);
    Ok(Endpoint {
        identity: own,
        bootstrap: Arc::clone(bootstrap),
        is_rolled_back: Arc::new(move || behind.is_behind()),
        incarnation_for: Arc::new(move |peer| incarnation_for(incarnation, peer)),
        config: limits,
        tls: None,
        start: Arc::new(start),
        check_peer: Arc::new(check_peer),
        is_member: Arc::new(is_member),
    })
}

/// Derives the incarnation (the random id of the data directory) that this node presents to `peer`: the first 16 bytes of SHA-256 over the real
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
    mac_key: u128,
) -> Box<Connect> {
    let (endpoint, inbox, tasks) = (Arc::clone(endpoint), inbox.clone(), tasks.clone());
    Box::new(move |peer, lane, address, stop| {
        let _runtime = links.enter();
        let wrap = move |event| on_link_event(lane, event, mac_key);
        Link::start(Arc::clone(&endpoint), peer, lane, address, inbox.clone(), wrap, &tasks, stop)
    })
}

/// Converts an event of a peer link into an item for the main loop's inbox. A connect or disconnect may lose messages, so the Raft core must probe
/// the peer. On the snapshot link both events are ignored, because lost snapshot chunks are requested again anyway.
#[allow(clippy::needless_pass_by_value)] // The shape that the link wants.
fn on_link_event(lane: Lane, event: LinkEvent, mac_key: u128) -> Mail {
    match event {
        LinkEvent::Up { .. } | LinkEvent::Down { .. } | LinkEvent::Unreachable { .. }
            if lane == Lane::Bulk =>
        {
            Mail::Nothing
        }
        LinkEvent::Up { peer, start, .. } => Mail::Linked(peer, start),
        // The peer claims to know a later start of this node. A hostile peer could lie, so check that the start id was made
        // with this node's secret key.
        LinkEvent::StaleStart { peer, known } if known.is_signed_by(mac_key) => {
            Mail::Done(Input::StaleStart { peer, known: known.number })
        }
        LinkEvent::StaleStart { peer, .. } => {
            tracing::warn!(%peer, "ignored a peer that refuses this node with an invalid start");
            Mail::Nothing
        }
        LinkEvent::Down { peer, .. } => Mail::Done(Input::Dropped { peer }),
        LinkEvent::Unreachable { peer } => Mail::Done(Input::ConnectionRefused { peer }),
    }
}

/// Decodes the frames of a peer in the task of the connection, so that the loop has less work.
fn decode(inbound: Inbound) -> Result<Mail, String> {
    let decoded = inbound.frames.into_iter();
    let decoded = decoded.map(|frame| wire::decode(frame.kind, frame.body));
    let messages = decoded.collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?;
    Ok(Mail::Received { from: inbound.from, messages, room: inbound.permit })
}

fn replica_config(
    plan: &Plan,
    config: &Config,
    addresses: BTreeMap<NodeId, String>,
    features: Level,
    mac_key: u128,
) -> Result<(RaftConfig, ReplicaConfig), StartError> {
    let session = random_u128()?;
    #[allow(clippy::cast_possible_truncation)] // Any 64 of the random bits make a seed.
    let seed = session as u64;
    let raft = RaftConfig {
        seed,
        addresses,
        election_timeout_ticks: config.ticks(config.election_timeout),
        heartbeat_ticks: config.ticks(config.heartbeat),
        priority: config.priority,
        max_append_bytes: config.max_append_bytes,
        max_inflight_appends: config.max_inflight_appends,
        max_inflight_bytes: config.max_inflight_bytes,
        max_uncommitted_bytes: config.max_uncommitted_bytes,
        max_command_bytes: config.max_command_bytes + MAX_ENVELOPE_BYTES,
        max_window_bytes: config.max_window_bytes,
        features,
        mac_key,
        startup_grace_ticks: config.ticks(config.election_timeout),
        max_clock_skew_ms: u64::try_from(config.max_clock_skew.as_millis()).unwrap_or(u64::MAX),
        lease: config.lease(),
        ..RaftConfig::new(plan.node)
    };
    raft.validate().map_err(|error| StartError::Config(error.to_string()))?;
    let replica = ReplicaConfig {
        max_command_bytes: config.max_command_bytes,
        tick_us: u64::try_from(config.tick.as_micros()).unwrap_or(u64::MAX),
        proposal_timeout_ticks: config
            .ticks(config.proposal_timeout.min(Duration::from_millis(KEY_DELAY_MS))),
        read_timeout_ticks: config.ticks(config.read_timeout),
        retry_delay_ticks: config.ticks(RETRY_PAUSE),
        forward_retry_ticks: config.ticks(config.election_timeout),
        max_pending_bytes: config.max_pending_bytes,
        min_snapshot_log_bytes: config.min_snapshot_log_bytes,
        min_snapshot_entries: config.min_snapshot_entries,
        snapshot_retry_ticks: config.ticks(SNAPSHOT_RETRY),
        snapshot_pin_ticks: config.ticks(SNAPSHOT_PIN),
        snapshot_send_bytes_per_tick: config.per_tick(config.snapshot_send_bytes_per_second),
        ..ReplicaConfig::new(session.max(1), seed)
    };
    replica.validate().map_err(|error| StartError::Config(error.to_string()))?;
    Ok((raft, replica))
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
        max_feature_level: u64::from(features.machine),
        ..NodeStatus::default()
    };
    fixed.now(&replica.status(), &Histogram::default(), Vec::new())
}

/// A cluster of one has no peers and listens on any free local port.
const ALONE: &str = "127.0.0.1:0";
/// Chunks of a snapshot that do not arrive within this time are requested again.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(4);
/// How long a snapshot is kept for a peer that has stopped requesting chunks: longer than a restart of the peer.
const SNAPSHOT_PIN: Duration = Duration::from_secs(120);
/// The largest number of members.
const MAX_ENCODED_MEMBERS: usize = 31;
/// How long the node waits before it retries a refused proposal or read. A random time of up to the same length is added.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

#[cfg(test)]
mod tests {
    use quorate_raft::types::NodeId;

    /// Peers store both values. They would refuse a node if a newer version of Quorate computed other values.
    #[test]
    fn the_hash_of_a_token_and_the_incarnation_for_a_peer_never_change() {
        let two = NodeId::new(2);
        assert_eq!(super::token_hash("shop").to_le_bytes()[..4], [0x8d, 0x90, 0x1, 0xd3]);
        assert_eq!(super::incarnation_for(7, two), 0xb94052c2cd8e3ea96becf0400ad153b7);
    }
}
