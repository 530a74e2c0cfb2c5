//! Background clients that write through faults. Each proposes events to its own instances, and
//! retries with the same idempotency key until it gets a response. Afterwards, every node must have
//! each proposal exactly once. The clients also use [shared instances](super::contention), while
//! other threads send [stale reads](super::stale_reads). All calls are [checked for
//! linearizability](super::history).
//!
//! The clients run at full speed only while the test waits for [progress](Load::progress), and a
//! little beyond. At other times they pause between calls, and leave the CPU to other tests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use quorate_client::{Accepted, Client, ClientConfig, Endpoint, RetryPolicy};
use quorate_e2e::{Cluster, TIMEOUT};
use quorate_sim::check::linearizable::history::{Call, Event};
use tokio::task::JoinHandle;

use crate::workload::contention::{Shared, Worker};
use crate::workload::history::{
    EVENTS, Process, Recorder, changes, creation_output, proposal_output,
};
use crate::workload::stale_reads::{self, Readers};

/// The number of clients; each has its own instances.
const CLIENTS: usize = 4;
/// Enough acknowledged proposals to show that the cluster makes progress.
const PROGRESS: usize = 12;
/// The pause between two proposals of a client while the test waits for something else.
const IDLE_PAUSE: Duration = Duration::from_millis(250);
/// The number of transitions after which a client creates a new instance. It is low enough that the
/// history of an instance keeps all of them.
const PROPOSALS_PER_INSTANCE: usize = 600;
/// The timeout of one attempt of a request. It is shorter than the default, so that a client soon
/// switches from a hanging node to another node.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);

/// An instance that only one client writes to, with the idempotency keys of its acknowledged
/// proposals, in order.
struct OwnedInstance {
    id: String,
    keys: Vec<String>,
}

/// A set of background clients that write to a cluster, read from it, and record the responses.
pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    stats: Arc<Stats>,
    recorder: Recorder,
    clients: Vec<JoinHandle<Vec<OwnedInstance>>>,
    readers: Readers,
}

/// Statistics of the writes that the clients make to their own (not shared) instances.
#[derive(Default)]
struct Stats {
    /// The number of acknowledged proposals.
    count: AtomicUsize,
    /// The number of calls for which the client library returned an error despite its own retries.
    /// The test then repeats the call.
    failed: AtomicUsize,
    /// The value of `count` up to which the clients do not pause.
    wanted: AtomicUsize,
}

impl Load {
    /// Starts clients that know all nodes, and waits until they make progress.
    pub(crate) async fn start(cluster: &Cluster) -> Load {
        let endpoints = &cluster.endpoints();
        let stop = Arc::new(AtomicBool::new(false));
        let stats = Arc::new(Stats::default());
        let recorder = Recorder::new();
        let shared = Arc::new(Shared::default());
        let run = |number| {
            let worker = Worker::new(endpoints, number, &recorder, Arc::clone(&shared));
            let client = connect(endpoints);
            let process = recorder.process();
            let stats = Arc::clone(&stats);
            tokio::spawn(Writer { number, client, process, stats }.run(worker, Arc::clone(&stop)))
        };
        let clients = (0..CLIENTS).map(run).collect();
        let readers = Readers::start(&Endpoint::parse_list(endpoints).unwrap(), &recorder);
        let load = Load { stop, stats, recorder, clients, readers };
        load.progress().await;
        load
    }

    /// Waits until some more proposals are acknowledged. Panics after [`TIMEOUT`].
    pub(crate) async fn progress(&self) {
        let acknowledged = || self.stats.count.load(Ordering::Relaxed);
        let start = Instant::now();
        let target = acknowledged() + PROGRESS;
        // The clients continue beyond the target, so that the next fault hits requests in flight.
        self.stats.wanted.store(target + PROGRESS, Ordering::Relaxed);
        while acknowledged() < target {
            assert!(start.elapsed() < TIMEOUT, "the clients make no progress");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// The number of calls that failed after all retries of the client library.
    pub(crate) fn failures(&self) -> usize {
        self.stats.failed.load(Ordering::Relaxed)
    }

    /// Waits for progress once more, and stops the clients. Checks that the state of every node has
    /// exactly the acknowledged proposals, in order, and reads each instance through each node. Then
    /// checks that the history of all calls, including these reads, is linearizable.
    pub(crate) async fn verify(self, cluster: &Cluster) {
        self.progress().await;
        self.stop.store(true, Ordering::Relaxed);
        let mut instances = Vec::new();
        for client in self.clients {
            instances.extend(client.await.unwrap());
        }
        let readers = self.readers;
        let stale_reads = tokio::task::spawn_blocking(|| readers.stop()).await.unwrap();

        let process = self.recorder.process();
        for node in cluster.members() {
            let client = connect_with_retries(&cluster.endpoint(node));
            for instance in &instances {
                verify(&client, instance).await;
            }
            for id in self.recorder.instances() {
                assert!(
                    process.read(&client, &id).await.is_some(),
                    "node {} serves reads",
                    node + 1
                );
            }
        }
        let first = cluster.members().first().copied().unwrap();
        stale_reads::check(&connect_with_retries(&cluster.endpoint(first)), &stale_reads).await;
        self.recorder.check();
    }
}

/// One client with its own instances.
struct Writer {
    number: usize,
    client: Client,
    process: Process,
    stats: Arc<Stats>,
}

impl Writer {
    /// Creates instances in turn and proposes events to each. Makes one call on a shared instance
    /// after each proposal.
    async fn run(self, mut worker: Worker, stop: Arc<AtomicBool>) -> Vec<OwnedInstance> {
        let mut instances = Vec::new();
        while !stop.load(Ordering::Relaxed) {
            let mut instance = OwnedInstance {
                id: format!("job-{}-{}", self.number, instances.len()),
                keys: Vec::new(),
            };
            self.create(&instance.id).await;
            while instance.keys.len() < PROPOSALS_PER_INSTANCE && !stop.load(Ordering::Relaxed) {
                let event = EVENTS[instance.keys.len() % EVENTS.len()];
                let key = format!("{}-{}-{}", self.number, instances.len(), instance.keys.len());
                self.propose(&instance.id, &key, event).await;
                instance.keys.push(key);
                let count = self.stats.count.fetch_add(1, Ordering::Relaxed);
                worker.act().await;
                if count >= self.stats.wanted.load(Ordering::Relaxed) {
                    tokio::time::sleep(IDLE_PAUSE).await;
                }
            }
            instances.push(instance);
        }
        instances
    }

    async fn create(&self, id: &str) {
        self.process.call(id, Call::Create);
        let key = format!("create-{id}");
        loop {
            let response = self.client.create("lifecycle", ()).id(id).key(&key).await;
            if response.as_ref().err().is_none_or(|error| error.rejection().is_some()) {
                self.process.complete(creation_output(&response));
                return;
            }
            self.failed().await;
        }
    }

    /// Proposes a valid event, and retries with the same key until there is a response. So the
    /// event is applied once even if a node is killed.
    async fn propose(&self, id: &str, key: &str, (name, event): (&str, Event)) {
        self.process.call(id, Call::Propose { event, revision: None });
        loop {
            let response = self.client.propose("lifecycle", id, name).key(key).await;
            match &response {
                Ok(reply) if matches!(reply.outcome, Accepted::Committed(_)) => {
                    self.process.complete(proposal_output(&response));
                    return;
                }
                Err(error) if error.rejection().is_none() => self.failed().await,
                Ok(_) | Err(_) => panic!("{id}: {name} should be allowed at {key}: {response:?}"),
            }
        }
    }

    async fn failed(&self) {
        self.stats.failed.fetch_add(1, Ordering::Relaxed);
        pause().await;
    }
}

/// Sleeps between two attempts of a request, so that a client does not retry a dead node in a busy
/// loop.
pub(crate) async fn pause() {
    tokio::time::sleep(Duration::from_millis(20)).await;
}

/// Creates a client. `endpoints` is a comma-separated list of server addresses.
pub(crate) fn connect(endpoints: &str) -> Client {
    connect_with(endpoints, RetryPolicy::default())
}

/// Creates a client that makes up to 40 attempts per call, because an election can take long on a
/// slow host.
///
/// Its writes have idempotency keys. Without one, the client could not repeat a write that it has
/// sent on a pooled connection to a node that was just killed.
pub(crate) fn connect_with_retries(endpoints: &str) -> Client {
    Client::new(client_config(endpoints, RetryPolicy::new().with_max_attempts(40))).unwrap()
}

/// Creates a client whose writes have no idempotency key unless the caller sets one.
pub(crate) fn connect_with(endpoints: &str, retry: RetryPolicy) -> Client {
    let mut config = client_config(endpoints, retry);
    config.generate_keys = false;
    Client::new(config).unwrap()
}

fn client_config(endpoints: &str, retry: RetryPolicy) -> ClientConfig {
    let mut config = ClientConfig::new(Endpoint::parse_list(endpoints).unwrap()).with_retry(retry);
    config.request_timeout = ATTEMPT_TIMEOUT;
    config
}

/// Checks that the state of one node has exactly the acknowledged proposals, in order.
async fn verify(client: &Client, instance: &OwnedInstance) {
    let OwnedInstance { id, keys } = instance;
    let node = &client.endpoints()[0];
    let mut seen: Vec<String> = Vec::new();
    let (changes, rejected) = changes(client, id).await;
    assert_eq!(rejected, 0, "{id} at {node}: a proposal was applied twice");
    for (change, revision) in changes.into_iter().zip(1..) {
        assert_eq!(
            change.instance_state.revision, revision,
            "{id} at {node}: a revision is missing"
        );
        if revision > 1 {
            seen.push(change.key.unwrap());
        }
    }
    assert_eq!(&seen, keys, "{id} at {node}: keys are missing, repeated or out of order");
}
