//! Generates client load during faults, and checks the answers. Each client proposes events to its own instances, and retries with the same
//! idempotency key until it gets an answer. Afterwards each proposal must be on every node exactly once. Between these proposals, the clients read
//! and write shared instances ([`crate::workload::contention`]). All calls are recorded and checked for linearizability ([`crate::workload::history`]). Other threads send
//! stale reads to every node; these reads are checked separately ([`crate::workload::stale_reads`]).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use quorate_api::instance::CreateInstance;
use quorate_api::outcome::Outcome;
use quorate_api::proposal::Propose;
use quorate_client::{Client, ClientConfig, Endpoint, RequestId, RetryPolicy, WriteOptions};
use quorate_e2e::{BOUND, Cluster};
use quorate_sim::check::linearizable::history::{Call, Event};
use tokio::task::JoinHandle;

use crate::workload::contention::{Shared, Worker};
use crate::workload::history::{
    EVENTS, Process, Record, Recorder, changes, told_of_creation, told_of_proposal,
};
use crate::workload::stale_reads::{self, Glance, Readers};

/// The number of transitions after which a client creates a new instance. It is low enough that the history of an instance keeps all of them.
const LIFE_LEN: usize = 600;
/// The timeout of one attempt of a request. It is shorter than the default, so that a client soon switches from a hanging node to another node.
const ATTEMPT: Duration = Duration::from_secs(3);

/// An instance that only one client writes to, with the idempotency keys of its acknowledged proposals, in order.
pub(crate) struct Life {
    id: String,
    keys: Vec<String>,
}

/// A set of background clients that write to a cluster, read from it, and record the answers.
pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    tally: Arc<Tally>,
    recorder: Recorder,
    clients: Vec<JoinHandle<Vec<Life>>>,
    readers: Readers,
}

/// Statistics of the writes that the clients make to their own (not shared) instances.
#[derive(Default)]
pub(crate) struct Tally {
    /// The number of acknowledged proposals.
    count: AtomicUsize,
    /// The number of calls for which the client library returned an error despite its own retries. The test then repeats the call.
    failed: AtomicUsize,
    /// The longest time of a call from its first attempt to its answer, in milliseconds.
    slowest_ms: AtomicU64,
}

/// All answers that the clients received, for the checks after the load has stopped.
pub(crate) struct Told {
    lives: Vec<Life>,
    glances: Vec<Glance>,
    recorder: Recorder,
}

impl Load {
    /// Starts `clients` clients that know all nodes.
    pub(crate) fn start(cluster: &Cluster, clients: usize) -> Load {
        Load::start_at(&cluster.endpoints(), clients)
    }

    /// Starts `clients` clients that know these endpoints, separated by commas.
    pub(crate) fn start_at(endpoints: &str, clients: usize) -> Load {
        let (stop, tally) = (Arc::new(AtomicBool::new(false)), Arc::new(Tally::default()));
        let (recorder, shared) = (Recorder::new(), Arc::new(Shared::default()));
        let run = |number| {
            let worker = Worker::new(endpoints, number, &recorder, Arc::clone(&shared));
            let (client, process, tally) = (connect(endpoints), recorder.process(), Arc::clone(&tally));
            tokio::spawn(OwnClient { number, client, process, tally }.run(worker, Arc::clone(&stop)))
        };
        let clients = (0..clients).map(run).collect();
        let readers = Readers::start(&Endpoint::parse_list(endpoints).expect("addresses"), &recorder);
        Load { stop, tally, recorder, clients, readers }
    }

    /// Waits until `more` further proposals are acknowledged, and returns the time that this took. Panics if none is for [`BOUND`].
    pub(crate) async fn progress(&self, more: usize) -> Duration {
        let acknowledged = || self.tally.count.load(Ordering::Relaxed);
        let (begin, target) = (Instant::now(), acknowledged() + more);
        let (mut count, mut counted_at) = (0, begin);
        while acknowledged() < target {
            if acknowledged() > count {
                (count, counted_at) = (acknowledged(), Instant::now());
            }
            assert!(
                counted_at.elapsed() < BOUND,
                "{} of {more} more acknowledgements are missing",
                target - count
            );
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        begin.elapsed()
    }

    /// Returns the number of calls that failed after all retries, and the duration of the slowest call.
    pub(crate) fn failures(&self) -> (usize, Duration) {
        let slowest_ms = self.tally.slowest_ms.load(Ordering::Relaxed);
        (self.tally.failed.load(Ordering::Relaxed), Duration::from_millis(slowest_ms))
    }

    /// The recorder of the history, so that a test can add its own calls.
    pub(crate) fn recorder(&self) -> &Recorder {
        &self.recorder
    }

    /// Ends the load. Each client first waits for its current answer.
    pub(crate) async fn stop(self) -> Told {
        self.stop.store(true, Ordering::Relaxed);
        let mut lives = Vec::new();
        for client in self.clients {
            lives.extend(client.await.expect("no client panics"));
        }
        let readers = self.readers;
        let glances = tokio::task::spawn_blocking(|| readers.stop()).await.expect("no reader panics");
        Told { lives, glances, recorder: self.recorder }
    }
}

impl Told {
    /// The number of acknowledged proposals.
    pub(crate) fn total(&self) -> usize {
        self.lives.iter().map(|life| life.keys.len()).sum()
    }

    /// Checks that the state of every node has exactly the acknowledged proposals, in order. Also reads each instance through each node. Then checks
    /// that the history of all client calls, including these reads, is linearizable. Returns that history.
    pub(crate) async fn verify(&self, cluster: &Cluster) -> Record {
        let process = self.recorder.process();
        for node in cluster.members() {
            let client = connect_patiently(&cluster.endpoint(node));
            for life in &self.lives {
                verify(&client, life).await;
            }
            for id in self.recorder.instances() {
                assert!(process.read(&client, &id).await.is_some(), "node {} serves reads", node + 1);
            }
        }
        let first = cluster.members().first().copied().expect("a cluster has members");
        stale_reads::check(&connect_patiently(&cluster.endpoint(first)), &self.glances).await;
        let record = self.recorder.record();
        record.check();
        record
    }
}

/// One client with its own instances.
struct OwnClient {
    number: usize,
    client: Client,
    process: Process,
    tally: Arc<Tally>,
}

impl OwnClient {
    /// Creates one instance after the other and proposes `LIFE_LEN` events to each. After each proposal, makes one call on a shared instance.
    async fn run(self, mut worker: Worker, stop: Arc<AtomicBool>) -> Vec<Life> {
        let mut lives = Vec::new();
        while !stop.load(Ordering::Relaxed) {
            let mut life = Life { id: format!("job-{}-{}", self.number, lives.len()), keys: Vec::new() };
            self.create(&life.id).await;
            while life.keys.len() < LIFE_LEN && !stop.load(Ordering::Relaxed) {
                let event = EVENTS[life.keys.len() % EVENTS.len()];
                let key = format!("{}-{}-{}", self.number, lives.len(), life.keys.len());
                self.propose(&life.id, &key, event).await;
                life.keys.push(key);
                self.tally.count.fetch_add(1, Ordering::Relaxed);
                worker.act().await;
            }
            lives.push(life);
        }
        lives
    }

    async fn create(&self, id: &str) {
        self.process.call(id, Call::Create);
        let create = CreateInstance { id: Some(id.to_owned()), ..CreateInstance::default() };
        let options = with_key(format!("create-{id}"));
        let begin = Instant::now();
        loop {
            let answer = self.client.create("lifecycle", &create, &options).await;
            if answer.is_ok() {
                self.process.answer(told_of_creation(&answer));
                return self.took(begin);
            }
            self.failed().await;
        }
    }

    /// Proposes a valid event, and retries with the same key until there is an answer. So the event is applied once even if a node is killed.
    async fn propose(&self, id: &str, key: &str, (name, event): (&str, Event)) {
        self.process.call(id, Call::Propose { event, revision: None });
        let propose = Propose { event: Some(name.to_owned()), ..Propose::default() };
        let options = with_key(key.to_owned());
        let begin = Instant::now();
        loop {
            let answer = self.client.propose("lifecycle", id, &propose, &options).await;
            match &answer {
                Ok(told) => {
                    let legal = matches!(told.outcome, Outcome::Committed(_));
                    assert!(legal, "{id}: {name} is legal at {key}, yet: {answer:?}");
                    self.process.answer(told_of_proposal(&answer));
                    return self.took(begin);
                }
                Err(_) => self.failed().await,
            }
        }
    }

    fn took(&self, begin: Instant) {
        let ms = u64::try_from(begin.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.tally.slowest_ms.fetch_max(ms, Ordering::Relaxed);
    }

    async fn failed(&self) {
        self.tally.failed.fetch_add(1, Ordering::Relaxed);
        pause().await;
    }
}

/// Sleeps between two attempts of a request, so that a client does not retry a dead node in a busy loop.
pub(crate) async fn pause() {
    tokio::time::sleep(Duration::from_millis(20)).await;
}

pub(crate) fn with_key(key: String) -> WriteOptions {
    WriteOptions::default().with_request_id(RequestId::Key(key))
}

/// Creates a client. `endpoints` is a comma-separated list of server addresses.
pub(crate) fn connect(endpoints: &str) -> Client {
    connect_with(endpoints, RetryPolicy::default())
}

/// A client of these endpoints with up to 40 attempts for each call: the leader may change at any moment, and on a slow
/// machine the election takes long.
pub(crate) fn connect_patiently(endpoints: &str) -> Client {
    connect_with(endpoints, RetryPolicy::new().with_max_attempts(40))
}

pub(crate) fn connect_with(endpoints: &str, retry: RetryPolicy) -> Client {
    let endpoints = Endpoint::parse_list(endpoints).expect("addresses");
    let mut config = ClientConfig::new(endpoints).with_retry(retry);
    (config.request_timeout, config.generate_keys) = (ATTEMPT, false);
    Client::new(config).expect("a client")
}

/// Checks that the state of one node has exactly the acknowledged proposals, in order.
async fn verify(client: &Client, life: &Life) {
    let (Life { id, keys }, node) = (life, &client.endpoints()[0]);
    let mut seen: Vec<String> = Vec::new();
    let (changes, rejected) = changes(client, id).await;
    assert_eq!(rejected, 0, "{id} at {node}: each proposal was legal, once");
    for (change, revision) in changes.into_iter().zip(1..) {
        assert_eq!(change.standing.revision, revision, "{id} at {node}: no revision is left out");
        if revision > 1 {
            seen.push(change.key.expect("each had a key"));
        }
    }
    assert_eq!(&seen, keys, "{id} at {node}: each key once, in the order of the client");
}
