//! Assembles the parts of a node and hands them to the supervisor.

use std::collections::BTreeMap;
use std::io;
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_persist::SnapshotDir;
use quorate_raft::config::Config as RaftConfig;
use quorate_raft::level::Level;
use quorate_raft::raft::Raft;
use quorate_raft::types::{ClusterId, GroupId, Index, NodeId, Term};
use quorate_replica::apply::Applier;
use quorate_replica::config::ReplicaConfig;
use quorate_replica::input::Input;
use quorate_replica::replica::Replica;
use quorate_replica::session::{KEY_DELAY_MS, SessionLimits};
use quorate_replica::state_machine::StateMachine;
use quorate_replica::wire::MAX_ENVELOPE_BYTES;
use quorate_transport::{JoinRequest, Listener, SharedBootstrap};
use quorate_wal::{SnapshotOptions, StateStorage};
use tokio::runtime::{self, Handle};
use tokio::sync::{Semaphore, broadcast, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::clock::Clock;
use super::comparison::Comparison;
use super::event::{Event, Inbox};
use super::event_loop::EventLoop;
use super::executor::Executor;
use super::identify::{Identified, Levels, identify};
use super::logging::ReplayLog;
use super::proposals::ProposalQueue;
use super::receiver::DrainingReceiver;
use super::shared_loop::Dispatcher;
use super::state_dir::RealStateDir;
use super::storage::{self, Loaded, Opened, Storage, load};
use super::supervisor::{Shutdown, Supervisor};
use super::tickets::Tickets;
use super::upgrade::PendingUpgrade;
use super::waiters::MAX_WAITERS;
use super::workers::{self, WorkerContext};
use crate::builder::NodeOptions;
use crate::config::Config;
use crate::error::{ConfigError, StartError};
use crate::net::address_book::AddressBook;
use crate::net::discovery::Seeds;
use crate::net::identity::{IdentityStore, random_u128};
use crate::net::{LocalNode, Network};
use crate::node::{BackupSource, Inner, MAX_CONCURRENT_READS, Node, answer_inquiries};
use crate::status::{Member, NodeInfo, NodeStatus, Published};
use crate::telemetry::metrics::{Counters, SlidingWindow};
use crate::telemetry::traces::TRACE_BUFFER_LEN;

/// A snapshot chunk that has not arrived after this long is requested again.
const SNAPSHOT_RETRY_INTERVAL: Duration = Duration::from_secs(4);
/// How long a snapshot is kept for a peer that has stopped fetching it. Covers a restart of the
/// peer.
const SNAPSHOT_PIN_DURATION: Duration = Duration::from_secs(120);
/// The delay before a rejected proposal or read is retried, plus up to as much again in jitter.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// A node that is connected to its peers, but whose workers are not running yet.
pub(super) struct Assembled<S: StateMachine> {
    pub(super) data_dir: PathBuf,
    pub(super) storage: Storage,
    pub(super) state: StateStorage,
    pub(super) event_loop: EventLoop,
    pub(super) applier: Applier<S>,
    pub(super) workers: WorkerContext,
    pub(super) raft_config: RaftConfig,
    pub(super) shutdown: Shutdown,
    pub(super) links: Handle,
    pub(super) seeds: Seeds,
    /// What an initial member asks of a cluster that has formed without it.
    pub(super) join_request: JoinRequest,
    /// Whether the list of peers names the ids, rather than implying them by its order.
    pub(super) has_listed_ids: bool,
}

impl<S: StateMachine> Assembled<S> {
    /// Starts the workers and the event loop.
    pub(super) fn spawn(self) -> Result<Supervisor, StartError> {
        let Assembled { storage, event_loop, applier, workers, shutdown, .. } = self;
        let Storage::Open(log) = storage else { unreachable!("workers start after the bootstrap") };
        if event_loop.replica.raft().is_rolled_back() {
            tracing::info!(
                node = shutdown.node.get(),
                "this node is new or has lost data: it will not vote or count towards a quorum until it has caught up"
            );
        }
        let raft = event_loop.replica.raft();
        if raft.last().term == Term(0) && raft.membership().voters.len() == 1 {
            // The only voter of a new cluster need not wait for an election timeout.
            let _ = workers.inbox.try_send(Event::Input(Input::Campaign));
        }
        let dispatcher = workers.inbox.dispatcher.clone();
        Supervisor::start(event_loop, workers.into_workers(*log, applier), &dispatcher, shutdown)
    }
}

/// Starts a node on a thread of its own, and returns once it is running.
pub(crate) async fn start<S: StateMachine>(
    mut options: NodeOptions,
    mut machine: S,
) -> Result<Node<S>, StartError> {
    options.validate()?;
    let skipped = options.skipped_entries.iter().map(|name| name.parse());
    let skipped = skipped.collect::<Result<Vec<_>, _>>();
    let skipped = skipped.map_err(|error| ConfigError::new("skip_entry", error))?;
    let has_database = machine.database().is_some();
    let has_storage = has_database || machine.on_disk().is_some();
    let supported = Level::supported_with(machine.max_feature_level());
    let baseline = if machine.has_one_level() { supported } else { Level::default() };
    let levels = Levels { max: supported, baseline };

    let identify = move |mut sender: Started<_>| {
        let result =
            new_runtime(runtime::Builder::new_current_thread().enable_all()).and_then(|runtime| {
                if has_storage {
                    let directory = options.data_dir.clone();
                    let checked = RealStateDir(directory.clone()).check_not_foreign();
                    checked.map_err(|source| StartError::Data { directory, source })?;
                }
                let result = runtime.block_on(async {
                    tokio::select! {
                        result = identify(&mut options, levels) => result,
                        () = sender.closed() => Err(abandoned("the caller has stopped waiting")),
                    }
                });
                // A name lookup may still be waiting for its server.
                runtime.shutdown_background();
                result
            });
        drop(sender.send(result.map(|(identified, socket)| (options, identified, socket))));
    };
    let (options, identified, socket) = on_thread("quorate start".to_owned(), identify).await?;

    let id = identified.id;
    let run = move |sender: Started<Node<S>>| match runtimes(id) {
        Ok((event_loop, links)) => {
            let mut applier = Applier::new(machine, supported, SessionLimits::default());
            applier.skip(skipped);
            let parts = Parts { options, identified, socket, applier, levels, has_database };
            let failed = event_loop.block_on(run(parts, links.handle(), sender));
            // Handshakes write to the data directory, so they must end before the caller moves it.
            drop(links);
            if let Some((sender, error)) = failed {
                drop(sender.send(Err(error)));
            }
        }
        Err(error) => drop(sender.send(Err(error))),
    };
    on_thread(format!("{id} loop"), run).await
}

/// Runs `body` on a new thread, and waits for the result that it sends.
async fn on_thread<T: Send + 'static>(
    name: String,
    body: impl FnOnce(Started<T>) + Send + 'static,
) -> Result<T, StartError> {
    let (sender, result) = oneshot::channel();
    std::thread::Builder::new()
        .name(name)
        .spawn(move || body(sender))
        .map_err(StartError::system("spawn a thread"))?;
    result.await.unwrap_or_else(|_| Err(abandoned("its thread panicked")))
}

fn abandoned(reason: &'static str) -> StartError {
    StartError::System { operation: "start the node", source: io::Error::other(reason) }
}

fn new_runtime(builder: &mut runtime::Builder) -> Result<runtime::Runtime, StartError> {
    builder.build().map_err(StartError::system("create a runtime"))
}

/// Creates the runtimes for the event loop and for peer connections. They are separate so that
/// neither the application's tasks nor handshakes, checksums and decoding can delay a heartbeat.
/// The first has no I/O driver, which makes its wake-ups cheaper.
fn runtimes(node: NodeId) -> Result<(runtime::Runtime, runtime::Runtime), StartError> {
    let event_loop = new_runtime(runtime::Builder::new_current_thread().enable_time())?;
    let mut links = runtime::Builder::new_multi_thread();
    let links =
        new_runtime(links.worker_threads(1).thread_name(format!("{node} links")).enable_all())?;
    Ok((event_loop, links))
}

type Started<T> = oneshot::Sender<Result<T, StartError>>;

/// What a node is assembled from.
struct Parts<S: StateMachine> {
    options: NodeOptions,
    identified: Identified,
    socket: TcpListener,
    applier: Applier<S>,
    levels: Levels,
    has_database: bool,
}

/// Runs a node from start to shutdown. If the caller has stopped waiting, sending to `started`
/// drops the only handle, which stops the node. If the start fails, returns `started` with the error.
async fn run<S: StateMachine>(
    parts: Parts<S>,
    links: &Handle,
    started: Started<Node<S>>,
) -> Option<(Started<Node<S>>, StartError)> {
    let (assembled, node) = match assemble(parts, links) {
        Ok(parts) => parts,
        Err(error) => return Some((started, error)),
    };
    if let Storage::Empty(..) | Storage::Outdated(..) = assembled.storage {
        // The node waits for the other members, so the caller gets its handle first.
        drop(started.send(Ok(node)));
        let shutdown = assembled.shutdown.clone();
        let is_empty = matches!(assembled.storage, Storage::Empty(..));
        match if is_empty { assembled.bootstrap().await } else { assembled.upgrade().await } {
            Ok(supervisor) => supervisor.run().await,
            Err(cause) => shutdown.finish(cause).await,
        }
    } else {
        match assembled.spawn() {
            Ok(supervisor) => {
                drop(started.send(Ok(node)));
                supervisor.run().await;
            }
            Err(error) => return Some((started, error)),
        }
    }
    None
}

/// Creates all parts of a node and connects them to each other.
fn assemble<S: StateMachine>(
    Parts { options, identified, socket, mut applier, levels, has_database }: Parts<S>,
    links: &Handle,
) -> Result<(Assembled<S>, Node<S>), StartError> {
    let supported = levels.max;
    let mut config = options.config.clone();
    config.auto_raise_feature_level &= levels.baseline != supported;
    let has_tls = options.tls.is_some();
    let has_listed_ids = options.peers.iter().all(|peer| peer.id.is_some());
    let state_dir = RealStateDir(options.data_dir.clone());
    let identities = Arc::new(IdentityStore::new());
    let Opened { disk, storage, state, stored, bootstrap, incarnation } =
        storage::open(&options, &mut applier, &identified, levels, &identities)?;
    let Identified { id, address, configured, initial, is_listed, seeds } = identified;
    let init_policy = options.init_policy(is_listed);
    let bootstrap = Arc::new(SharedBootstrap::new(bootstrap));
    let (queue, events) = mpsc::channel(config.max_inbox_len);
    let inbox = Inbox { queue, dispatcher: Dispatcher::default() };
    let (inquiries, received_inquiries) = mpsc::channel(1);
    let listener = {
        let _runtime = links.enter();
        Listener::from_std(socket).map_err(StartError::system("use the listener"))?
    };
    let local = LocalNode { id, incarnation, bootstrap, identities, inquiries };
    let Network { peers, inbound, tasks, stop: stop_network } =
        Network::start(&options, listener, &local, &inbox, links)?;
    let LocalNode { bootstrap, identities, .. } = local;
    let configured_ids = configured.keys().copied().collect();
    let addresses = AddressBook::new(id, configured).with_initial(initial).cached_in(
        &options.data_dir,
        &tasks,
        stop_network.clone(),
    );

    let snapshot_options = SnapshotOptions {
        cluster: bootstrap.cluster().unwrap_or(ClusterId::NIL),
        group: GroupId::default(),
        chunk_bytes: config.snapshot_chunk_bytes,
        max_level: supported,
    };
    let unusable = |source| StartError::Data { directory: options.data_dir.clone(), source };
    let snapshots = SnapshotDir { disk: disk.clone(), options: snapshot_options };
    let maintenance = Arc::new(super::maintenance::Shared::default());
    let (loaded, upgrade) = match &storage {
        Storage::Outdated(_, _, upgrade) => (Loaded::default(), Some(PendingUpgrade::new(upgrade))),
        Storage::Empty(..) | Storage::Open(_) => {
            let loaded = load(&mut applier, &snapshots, &state_dir, state, &stored, &maintenance);
            (loaded.map_err(unusable)?, None)
        }
    };
    let upgrade = watch::Sender::new(upgrade);

    let (raft_config, replica_config) =
        replica_config(id, &config, addresses.known_at_start(), supported, incarnation)?;
    let raft_config = RaftConfig { checkpoints: state != StateStorage::InMemory, ..raft_config };
    let mut replica = Replica::new(replica_config, Raft::new(raft_config.clone(), stored))
        .with_command_type::<S::Command>()
        .with_replies_of::<S>();
    if config.retain_log {
        replica.step(Input::RetainLog(Some(Index(0))));
    }
    if let Some(input) = loaded.input {
        replica.step(input);
    }

    let metadata = watch::Sender::default();
    let info = NodeInfo {
        metadata: metadata.subscribe(),
        peer_address: address.clone(),
        api_address: options.api_address,
        max_feature_level: supported.machine,
    };
    let status = NodeStatus {
        bootstrapping: bootstrap.cluster().is_none(),
        ..NodeStatus::new(&info, &replica)
    };
    let (publisher, published) = watch::channel(Arc::new(Published {
        status,
        replica: replica.status().metrics,
        members: Member::list(&replica.raft().membership(), &addresses),
        is_membership_committed: false,
        last: replica.raft().last(),
        snapshot_through: Index(0),
    }));
    let (exit_sender, exit) = watch::channel(None);
    let counters = Arc::new(Counters::default());
    let (proposal_queue, queued_proposals) =
        ProposalQueue::new(&config, inbox.dispatcher.clone(), Arc::clone(&counters));
    let inner = Inner {
        executor: Executor(links.clone()),
        inbox: inbox.clone(),
        proposal_queue: Arc::clone(&proposal_queue),
        read_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_READS)),
        wait_permits: Semaphore::new(MAX_WAITERS),
        index_wait_permits: Semaphore::new(MAX_WAITERS),
        recovered: CancellationToken::new(),
        config: config.clone(),
        published,
        metadata,
        exit,
        stop: CancellationToken::new(),
        counters,
        bootstrap: Arc::clone(&bootstrap),
        upgrade: upgrade.clone(),
        init_policy,
        incarnation,
        backups: BackupSource::new(
            disk.clone(),
            snapshot_options,
            applier.storage().cloned(),
            has_database,
        ),
        traces: broadcast::Sender::new(TRACE_BUFFER_LEN),
    };

    let clock = Clock::start(config.tick);
    let (jobs, queues) = workers::queues(has_database);
    let workers = WorkerContext {
        dir: snapshots,
        state_dir: state_dir.clone(),
        stop: inner.stop.clone(),
        peers: Arc::clone(&peers),
        inbox,
        proposal_queue: Arc::clone(&proposal_queue),
        clock: clock.clone(),
        counters: Arc::clone(&inner.counters),
        queues,
        log_end: replica.raft().last(),
        config: config.clone(),
        maintenance,
    };
    let event_loop = EventLoop {
        replica,
        info,
        config,
        clock,
        inbox: DrainingReceiver::new(events),
        proposal_queue,
        queued_proposals: DrainingReceiver::new(queued_proposals),
        new_proposals: Vec::new(),
        new_reads: Vec::new(),
        peers,
        inbound,
        identities,
        bootstrap,
        upgrade,
        jobs,
        applier: None,
        maintenance: Arc::clone(&workers.maintenance),
        addresses,
        tls: options.tls,
        publisher,
        counters: Arc::clone(&inner.counters),
        stop: inner.stop.clone(),
        proposals: Tickets::new(),
        reads: Tickets::new(),
        status_requests: Tickets::new(),
        admin_requests: Tickets::new(),
        traces: inner.traces.clone(),
        ticks: 0,
        published_at: Instant::now(),
        fsyncs: SlidingWindow::for_fsyncs(Instant::now()),
        commits: SlidingWindow::for_commits(Instant::now()),
        skipped_ticks: 0,
        removed: false,
        rejected_by_quorum: false,
        elections: Vec::new(),
        comparison: Comparison::default(),
        appeal: loaded.appeal,
        replay_log: ReplayLog::new(),
    };
    event_loop.update_links(&event_loop.replica.raft().membership());
    let shutdown = Shutdown {
        node: id,
        tasks,
        stop_network,
        stop: inner.stop.clone(),
        state_dir,
        exit: exit_sender,
    };
    let assembled = Assembled {
        data_dir: options.data_dir,
        storage,
        state,
        event_loop,
        applier,
        workers,
        raft_config,
        shutdown,
        links: links.clone(),
        seeds: seeds.clone(),
        join_request: JoinRequest { id: Some(id), address, max_level: supported },
        has_listed_ids,
    };
    let node = Node::new(inner);
    links.spawn(node.recover());
    links.spawn(answer_inquiries(Arc::downgrade(&node.inner), has_tls, received_inquiries));
    let Inner { bootstrap, published, inbox, .. } = &*node.inner;
    links.spawn(seeds.clone().warn_of_non_members(published.clone()));
    links.spawn(seeds.find_moved_members(
        configured_ids,
        Arc::clone(bootstrap),
        published.clone(),
        inbox.queue.clone(),
    ));
    Ok((assembled, node))
}

/// Derives the settings of the Raft core and of the replica, which count in ticks, from `config`.
fn replica_config(
    node: NodeId,
    config: &Config,
    addresses: BTreeMap<NodeId, String>,
    features: Level,
    mac_key: u128,
) -> Result<(RaftConfig, ReplicaConfig), StartError> {
    let session = random_u128().map_err(StartError::system("get random bytes"))?;
    #[expect(clippy::cast_possible_truncation, reason = "any 64 random bits will do")]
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
        epoch_seed: seed,
        startup_grace_ticks: config.ticks(config.election_timeout),
        max_clock_skew_ms: u64::try_from(config.max_clock_skew.as_millis()).unwrap_or(u64::MAX),
        max_clock_leap_ms: u64::try_from(config.max_clock_leap.as_millis()).unwrap_or(u64::MAX),
        lease: config.lease(),
        ..RaftConfig::new(node)
    };
    raft.validate().map_err(|error| ConfigError::new("config", error))?;
    let replica = ReplicaConfig {
        max_command_bytes: config.max_command_bytes,
        tick_us: u64::try_from(config.tick.as_micros()).unwrap_or(u64::MAX),
        proposal_timeout_ticks: config
            .ticks(config.proposal_timeout.min(Duration::from_millis(KEY_DELAY_MS))),
        read_timeout_ticks: config.ticks(config.read_timeout),
        retry_delay_ticks: config.ticks(RETRY_DELAY),
        forward_retry_ticks: config.ticks(config.election_timeout),
        max_pending_bytes: config.max_pending_bytes,
        min_snapshot_log_bytes: config.min_snapshot_log_bytes,
        min_snapshot_entries: config.min_snapshot_entries,
        checkpoint_interval_ticks: config.ticks(config.checkpoint_interval),
        auto_raise_level: config.auto_raise_feature_level,
        snapshot_retry_ticks: config.ticks(SNAPSHOT_RETRY_INTERVAL),
        snapshot_pin_ticks: config.ticks(SNAPSHOT_PIN_DURATION),
        snapshot_send_bytes_per_tick: config.per_tick(config.snapshot_send_bytes_per_second),
        ..ReplicaConfig::new(session.max(1), seed)
    };
    replica.validate().map_err(|error| ConfigError::new("config", error))?;
    Ok((raft, replica))
}
