//! Assembles the parts of a node and hands them to the supervisor.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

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
use quorate_transport::SharedBootstrap;
use quorate_wal::{SnapshotOptions, StateStorage};
use tokio::runtime::{self, Handle};
use tokio::sync::{Semaphore, broadcast, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::appeal::Appeal;
use super::clock::Clock;
use super::comparison::Comparison;
use super::event::Event;
use super::event_loop::EventLoop;
use super::executor::Executor;
use super::inbox_budget::InboxBudget;
use super::state_dir::StateDir;
use super::storage::{self, Opened, Storage};
use super::supervisor::{Shutdown, Supervisor};
use super::tickets::Tickets;
use super::waiters::MAX_WAITERS;
use super::workers::{self, WorkerContext};
use crate::builder::{ANY_LOCAL_PORT, NodeOptions};
use crate::config::Config;
use crate::error::{ConfigError, StartError};
use crate::net::address_book::AddressBook;
use crate::net::identity::{IdentityStore, random_u128};
use crate::net::{self, Network};
use crate::node::{BackupSource, Inner, MAX_CONCURRENT_READS, Node};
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
        Supervisor::start(event_loop, workers.into_workers(*log, applier), shutdown)
    }
}

/// Starts a node on a thread of its own, and returns once it is running.
pub(crate) async fn start<S: StateMachine>(
    options: NodeOptions,
    machine: S,
) -> Result<Node<S>, StartError> {
    let members = options.validate()?;
    let thread_name = format!("{} loop", options.id);
    let (sender, started) = oneshot::channel();
    let body = move || match runtimes(options.id) {
        Ok((event_loop, links)) => {
            let failed =
                event_loop.block_on(run(options, members, machine, links.handle(), sender));
            // Handshakes write to the data directory, so they must end before the caller moves it.
            drop(links);
            if let Some((sender, error)) = failed {
                drop(sender.send(Err(error)));
            }
        }
        Err(source) => {
            drop(sender.send(Err(StartError::System { operation: "create a runtime", source })))
        }
    };
    std::thread::Builder::new()
        .name(thread_name)
        .spawn(body)
        .map_err(StartError::system("spawn a thread"))?;
    started.await.unwrap_or_else(|_| {
        Err(StartError::System {
            operation: "start the node",
            source: io::Error::other("its thread panicked"),
        })
    })
}

/// Creates the runtimes for the event loop and for peer connections. They are separate so that
/// neither the application's tasks nor handshakes, checksums and decoding can delay a heartbeat.
/// The first has no I/O driver, which makes its wake-ups cheaper.
fn runtimes(node: NodeId) -> io::Result<(runtime::Runtime, runtime::Runtime)> {
    let event_loop = runtime::Builder::new_current_thread().enable_time().build()?;
    let links = runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name(format!("{node} links"))
        .enable_all()
        .build()?;
    Ok((event_loop, links))
}

type Started<S> = oneshot::Sender<Result<Node<S>, StartError>>;

/// Runs a node from start to shutdown. If the caller has stopped waiting, sending to `started`
/// drops the only handle, which stops the node. If the start fails, returns `started` with the error.
async fn run<S: StateMachine>(
    options: NodeOptions,
    members: BTreeMap<NodeId, String>,
    machine: S,
    links: &Handle,
    started: Started<S>,
) -> Option<(Started<S>, StartError)> {
    let (assembled, node) = match assemble(options, members, machine, links).await {
        Ok(parts) => parts,
        Err(error) => return Some((started, error)),
    };
    if let Storage::Empty(..) = assembled.storage {
        // Bootstrapping waits for the other members, so the caller gets its handle first.
        drop(started.send(Ok(node)));
        let shutdown = assembled.shutdown.clone();
        match assembled.bootstrap().await {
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
async fn assemble<S: StateMachine>(
    mut options: NodeOptions,
    mut members: BTreeMap<NodeId, String>,
    mut machine: S,
    links: &Handle,
) -> Result<(Assembled<S>, Node<S>), StartError> {
    let id = options.id;
    let config = options.config.clone();
    let skipped_entries =
        options.skipped_entries.iter().map(|name| name.parse()).collect::<Result<Vec<_>, _>>();
    let skipped_entries = skipped_entries.map_err(|error| ConfigError::new("skip_entry", error))?;
    let init_policy = options.init_policy();
    let listener =
        net::listen(std::mem::take(&mut options.listen), options.own_address(), links).await?;
    let bound_address = listener.local_addr().to_string();
    for address in members.values_mut().filter(|address| *address == ANY_LOCAL_PORT) {
        address.clone_from(&bound_address);
    }

    let state_dir = StateDir(options.data_dir.clone());
    let has_database = machine.database().is_some();
    if has_database || machine.on_disk().is_some() {
        let directory = options.data_dir.clone();
        state_dir.check_not_foreign().map_err(|source| StartError::Data { directory, source })?;
    }
    let supported = Level::supported_with(machine.max_feature_level());
    let identities = Arc::new(IdentityStore::new());
    let mut applier = Applier::new(machine, supported, SessionLimits::default());
    applier.skip(skipped_entries);
    let Opened { disk, storage, state, stored, bootstrap, incarnation } = storage::open(
        &options,
        &mut applier,
        members.keys().copied().collect(),
        supported,
        &identities,
    )?;
    let bootstrap = Arc::new(SharedBootstrap::new(bootstrap));
    let (inbox, events) = mpsc::channel(config.max_inbox_len);
    let Network { peers, inbound, tasks, stop: stop_network } =
        Network::start(&options, listener, incarnation, &bootstrap, &identities, &inbox, links)?;

    let snapshot_options = SnapshotOptions {
        cluster: bootstrap.cluster().unwrap_or(ClusterId::NIL),
        group: GroupId::default(),
        chunk_bytes: config.snapshot_chunk_bytes,
        max_level: supported,
    };
    let unusable = |source| StartError::Data { directory: options.data_dir.clone(), source };
    let loaded =
        storage::load_state(&mut applier, &state_dir, &disk, &snapshot_options, state, &stored)
            .map_err(unusable)?;
    let outvoted = storage::check_divergence(&applier, &disk, &stored).map_err(unusable)?;

    let features = config.cap_level(supported);
    let (raft_config, replica_config) =
        replica_config(id, &config, members.clone(), features, incarnation)?;
    let raft_config = RaftConfig { checkpoints: state != StateStorage::InMemory, ..raft_config };
    let mut replica = Replica::new(replica_config, Raft::new(raft_config.clone(), stored))
        .with_command_type::<S::Command>()
        .with_replies_of::<S>();
    if config.retain_log {
        replica.step(Input::RetainLog(Some(Index(0))));
    }
    let maintenance = Arc::new(super::maintenance::Shared::default());
    *maintenance.outvoted_at() = outvoted.map(|mark| mark.index);
    if let Some(Input::CheckpointTaken { name }) = &loaded {
        maintenance.set_checkpoint(name.last);
    }
    if let Some(input) = loaded {
        replica.step(input);
    }

    let metadata = watch::Sender::default();
    let info = NodeInfo {
        metadata: metadata.subscribe(),
        peer_address: members
            .get(&id)
            .or(options.advertise.as_ref())
            .cloned()
            .unwrap_or(bound_address),
        api_address: options.api_address,
        max_feature_level: features.machine,
    };
    let status = NodeStatus {
        bootstrapping: bootstrap.cluster().is_none(),
        ..NodeStatus::new(&info, &replica)
    };
    let addresses = AddressBook::new(id, members).advertising(options.advertise).cached_in(
        &options.data_dir,
        &tasks,
        stop_network.clone(),
    );
    let (publisher, published) = watch::channel(Arc::new(Published {
        status,
        replica: replica.status().metrics,
        members: Member::list(&replica.raft().membership(), &addresses),
        snapshot_through: 0,
    }));
    let (exit_sender, exit) = watch::channel(None);
    let inner = Inner {
        executor: Executor(links.clone()),
        inbox: inbox.clone(),
        inbox_budget: Arc::new(InboxBudget::new(config.max_inbox_bytes, config.max_pending_bytes)),
        read_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_READS)),
        wait_permits: Semaphore::new(MAX_WAITERS),
        index_wait_permits: Semaphore::new(MAX_WAITERS),
        recovered: CancellationToken::new(),
        config: config.clone(),
        published,
        metadata,
        exit,
        stop: CancellationToken::new(),
        counters: Arc::new(Counters::default()),
        bootstrap: Arc::clone(&bootstrap),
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
        disk,
        state,
        state_dir: state_dir.clone(),
        stop: inner.stop.clone(),
        snapshot_options,
        peers: Arc::clone(&peers),
        inbox,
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
        inbox: events,
        inbox_budget: Arc::clone(&inner.inbox_budget),
        peers,
        inbound,
        identities,
        bootstrap,
        jobs,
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
        appeal: outvoted.map(Appeal::new),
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
    };
    let node = Node::new(inner);
    links.spawn(node.recover());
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
        snapshot_retry_ticks: config.ticks(SNAPSHOT_RETRY_INTERVAL),
        snapshot_pin_ticks: config.ticks(SNAPSHOT_PIN_DURATION),
        snapshot_send_bytes_per_tick: config.per_tick(config.snapshot_send_bytes_per_second),
        ..ReplicaConfig::new(session.max(1), seed)
    };
    replica.validate().map_err(|error| ConfigError::new("config", error))?;
    Ok((raft, replica))
}
