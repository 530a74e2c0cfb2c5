//! A job queue under faults. Leaders and worker processes are killed and paused. A task may start
//! several times, but it completes exactly once, and never starts again after that.

use std::collections::HashMap;
use std::ops::Range;
use std::process::Command;
use std::time::{Duration, Instant};

use quorate_api::feed::Start;
use quorate_api::task::{Lease, TaskCounts, TaskId};
use quorate_client::{Client, ClientConfig, Endpoint, Task, TaskError, WaitOutcome, WorkerError};
use quorate_e2e::fault::process::{pause, signal};
use quorate_e2e::process::Daemon;
use quorate_e2e::{Cluster, TIMEOUT, wait_until};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::workload::random::env_number;

const DEFINITION: &str = r#"
format = 1
machine = "job"
version = 1
initial = "Working"
context.tenant = { type = "int", default = 0 }
context.priority = { type = "int", default = 0 }
context.stall = { type = "bool", default = false }

[tasks.work]
output.lease = { type = "string" }
lease = "3s"
retry = { attempts = 100, delay = "10ms", maxDelay = "100ms" }
key = "ctx.tenant"
priority = "ctx.priority"
concurrency.perKey = 100

[states]
Working.invoke = { task = "work", onDone = "Done" }
Done.type = "final"
"#;

/// With the endpoints in this variable, the test binary is a worker process.
pub(super) const WORKER_VARIABLE: &str = "E2E_WORKER_ENDPOINTS";
const TEST: &str = "features::job_queue::every_task_completes_once_while_leaders_and_workers_fail";
const WORKERS: usize = 3;
/// Each round creates jobs, and injects one fault while they run.
const MAX_JOBS_PER_ROUND: u64 = 2_500;
/// What a worker prints when the cluster has refused a late outcome.
const FENCED: &str = "fenced";

#[derive(Clone, Copy)]
enum Fault {
    KillWorker,
    PauseWorker,
    KillLeader,
    PauseLeader,
}

const FAULTS: [Fault; 4] =
    [Fault::KillWorker, Fault::PauseWorker, Fault::KillLeader, Fault::PauseLeader];

/// The line that a worker prints when a handler starts.
#[derive(Debug, Serialize, Deserialize)]
struct Started {
    instance: String,
    id: TaskId,
    lease: Lease,
}

/// Set `E2E_JOBS` for a longer run.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run under load"]
async fn every_task_completes_once_while_leaders_and_workers_fail() {
    if let Ok(endpoints) = std::env::var(WORKER_VARIABLE) {
        return work(&endpoints).await;
    }
    let jobs = env_number("E2E_JOBS").unwrap_or(400);
    let rounds = jobs.div_ceil(MAX_JOBS_PER_ROUND).max(FAULTS.len() as u64);
    let mut cluster = Cluster::start(3).unwrap();
    let client = connect(&cluster.endpoints());
    client.apply("job", DEFINITION).await.unwrap();
    let mut workers: Vec<_> = (0..WORKERS).map(|_| spawn_worker(&cluster)).collect();
    let mut killed_workers = Vec::new();

    for (round, fault) in (0..rounds).zip(FAULTS.into_iter().cycle()) {
        let first = jobs * round / rounds;
        let end = jobs * (round + 1) / rounds;
        // The first job stalls, so that a worker that is hit holds at least one lease.
        let stall = matches!(fault, Fault::KillWorker | Fault::PauseWorker);
        client.create("job", json!({ "stall": stall })).id(first.to_string()).await.unwrap();
        let holder = worker_of(&workers, first);
        let leader = cluster.leader().unwrap();
        let producer = tokio::spawn(produce(client.clone(), first + 1..end));
        wait_done(&client, first + (end - first) / 5).await;
        match fault {
            Fault::KillWorker => {
                signal(workers[holder].pid(), "KILL").unwrap();
                killed_workers
                    .push(std::mem::replace(&mut workers[holder], spawn_worker(&cluster)));
            }
            Fault::KillLeader => {
                cluster.kill(leader).unwrap();
                cluster.start_node(leader).unwrap();
                cluster.wait_ready(leader).unwrap();
            }
            Fault::PauseWorker => {
                pause(workers[holder].pid()).unwrap();
                let waited = client.wait("job", &first.to_string()).max_wait(TIMEOUT).await;
                assert!(matches!(waited, Ok(WaitOutcome::Reached(_))), "{waited:?}");
                signal(workers[holder].pid(), "CONT").unwrap();
            }
            Fault::PauseLeader => {
                pause(cluster.pid(leader).unwrap()).unwrap();
                cluster.wait_leader((leader + 1) % 3, |new| new != leader).unwrap();
                signal(cluster.pid(leader).unwrap(), "CONT").unwrap();
            }
        }
        producer.await.unwrap();
    }
    wait_done(&client, jobs).await;
    for worker in &mut workers {
        worker.wait_until(|| true).expect("no fault ends a worker by itself");
    }

    workers.extend(killed_workers);
    let output = || workers.iter().map(|it| it.output().unwrap() + "\n").collect::<String>();
    wait_until("a paused worker's outcome is refused", || output().contains(FENCED)).unwrap();
    let starts = check(&client, jobs, &output()).await;
    let fenced = output().matches(FENCED).count();
    println!("{jobs} tasks, {rounds} faults, {starts} starts, {fenced} late outcomes refused");
}

/// Compares the feed with what the workers have printed, and returns the number of starts.
async fn check(client: &Client, jobs: u64, output: &str) -> usize {
    let mut starts: HashMap<String, Vec<Started>> = HashMap::new();
    for start in output.lines().filter_map(|line| serde_json::from_str::<Started>(line).ok()) {
        let earlier = starts.entry(start.instance.clone()).or_default();
        let is_new_attempt = earlier.iter().all(|it| it.id == start.id && it.lease != start.lease);
        assert!(is_new_attempt, "{start:?} after {earlier:?}");
        earlier.push(start);
    }
    assert_eq!(starts.len() as u64, jobs);
    let count = starts.values().map(Vec::len).sum();

    let mut watch = client.watch("job").from(Start::Oldest).await.unwrap();
    while !starts.is_empty() {
        let event = json!(timeout(TIMEOUT, watch.next()).await.unwrap().unwrap());
        if event["to"] == "Done" {
            let attempts = starts.remove(event["id"].as_str().unwrap());
            let attempts = attempts.unwrap_or_else(|| panic!("a second completion: {event}"));
            let last = attempts.iter().map(|it| it.lease).max_by_key(|lease| lease.serial);
            assert_eq!(event["data"]["output"]["lease"], json!(last), "{attempts:?}");
        }
    }
    let queue = client.task_queues(Some("job")).await.unwrap().queues.remove(0);
    assert_eq!(queue.completed, jobs);
    assert_eq!(queue.counts, TaskCounts::default());
    count
}

pub(super) fn connect(endpoints: &str) -> Client {
    let config = ClientConfig::new(Endpoint::parse_list(endpoints).unwrap());
    Client::new(config.with_retry_timeout(TIMEOUT)).unwrap()
}

async fn produce(client: Client, numbers: Range<u64>) {
    let create = |number: u64| {
        let context = json!({ "tenant": number % 7, "priority": number % 3 });
        client.create("job", context).id(number.to_string())
    };
    client.propose_all(numbers.map(create)).await.unwrap();
}

async fn wait_done(client: &Client, jobs: u64) {
    let begin = Instant::now();
    while client.count("job").await.unwrap().states["Done"] < jobs {
        assert!(begin.elapsed() < TIMEOUT, "{:?}", client.task_queues(None).await);
        sleep(Duration::from_millis(10)).await;
    }
}

/// Waits until a worker has started a job, and returns its position.
fn worker_of(workers: &[Daemon], job: u64) -> usize {
    let text = format!(r#""instance":"{job}""#);
    let find = || workers.iter().position(|worker| worker.output().unwrap().contains(&text));
    wait_until("a worker has the job", || find().is_some()).unwrap();
    find().unwrap()
}

fn spawn_worker(cluster: &Cluster) -> Daemon {
    Daemon::spawn(&mut worker_command(TEST, cluster)).unwrap()
}

/// Returns a command that runs the ignored test `test` as a worker process.
pub(super) fn worker_command(test: &str, cluster: &Cluster) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", test, "--ignored", "--nocapture", "--quiet"]);
    command.env(WORKER_VARIABLE, cluster.endpoints());
    command
}

/// The main function of a worker process.
async fn work(endpoints: &str) {
    let worker = connect(endpoints).worker("job").concurrency(40).on_error(|error| {
        if matches!(error, WorkerError::LeaseLost { .. }) {
            println!("{FENCED}");
        }
    });
    worker.task("work", handle).run().await.unwrap();
}

async fn handle(task: Task) -> Result<Value, TaskError> {
    let started = Started { instance: task.instance.clone(), id: task.id, lease: task.lease };
    println!("{}", json!(started));
    if task.input["stall"] == true && task.attempt == 1 {
        task.cancelled().await;
    }
    // Handlers of different lengths spread the requests, so that a fault hits some in each phase.
    sleep(Duration::from_millis(task.id.number % 80)).await;
    Ok(json!({ "lease": task.lease }))
}
