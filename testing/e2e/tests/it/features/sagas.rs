//! Sagas under faults. Leaders and worker processes are killed, workers are stopped for deployments,
//! and callers cancel twice. The handlers keep a ledger of their own, in which each charge that has
//! begun is committed or refunded under exactly one id.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_client::{Client, Task, TaskError, WaitOutcome};
use quorate_e2e::process::Daemon;
use quorate_e2e::{Cluster, TIMEOUT, wait_for, wait_until};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::job_queue::{WORKER_VARIABLE, connect, worker_command};
use crate::workload::random::env_number;

/// A deposit (part 0), and then two concurrent charges. A second cancel restarts the compensation.
const DEFINITION: &str = r#"
format = 1
machine = "order"
version = 1
initial = "Deposit"

[tasks]
charge = { lease = "3s", retry = { attempts = 100, delay = "10ms", maxDelay = "100ms" } }
refund = { lease = "3s", retry = { attempts = 100, delay = "10ms", maxDelay = "100ms" } }

[states]
Deposit.invoke = { name = "deposit", task = "charge", undo = "refund", input.part = "0", onDone = "Balance", onError = "Undoing" }
Deposit.on.cancel = "Undoing"
Balance.invoke = { name = "balance", task = "charge", undo = "refund", forEach = "[1, 2]", input.part = "item", onDone = "Paid", onError = "Undoing" }
Balance.on.cancel = "Undoing"
Undoing = { compensate = true, onDone = "Refunded", on.cancel = { target = "Undoing", reenter = true } }
Paid = { type = "final", commit = true }
Refunded.type = "final"
"#;

const TEST: &str = "features::sagas::each_begun_charge_is_committed_or_refunded_under_one_id";
/// Names the directory that has the ledger, and a file for each saga whose refund may finish.
const DIR_VARIABLE: &str = "E2E_LEDGER_DIR";
const SAGAS_PER_ROUND: u64 = 100;

#[derive(Clone, Copy, Debug)]
enum Fault {
    KillWorker,
    StopWorker,
    KillLeader,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Plan {
    /// The charge and the refund of part 1 each last until a fault and a cancel have hit them.
    Stall,
    /// The caller cancels twice, at arbitrary moments.
    Race,
    /// The charge of part 2 fails.
    Decline,
    Pay,
}

fn plan(saga: u64) -> Plan {
    match saga % 10 {
        0 => Plan::Stall,
        1 | 2 => Plan::Race,
        3 | 4 => Plan::Decline,
        _ => Plan::Pay,
    }
}

/// A line of the ledger. A handler writes one when it begins, and one when it ends.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Entry {
    saga: u64,
    part: u64,
    task: String,
    id: String,
    /// The serial number of the attempt's lease.
    serial: u32,
    input: Value,
    pid: u32,
    /// `None` at the beginning.
    succeeded: Option<bool>,
}

/// Follows the file to which all workers append.
struct Ledger {
    file: BufReader<File>,
    partial_line: String,
    entries: Vec<Entry>,
    /// The attempts that have begun and not ended, by task id and lease.
    running: BTreeMap<(String, u32), Entry>,
}

impl Ledger {
    fn create(dir: &Path) -> Ledger {
        let file = BufReader::new(File::create_new(dir.join("ledger")).unwrap());
        Ledger { file, partial_line: String::new(), entries: Vec::new(), running: BTreeMap::new() }
    }

    fn read(&mut self) -> &[Entry] {
        while self.file.read_line(&mut self.partial_line).unwrap() > 0
            && self.partial_line.ends_with('\n')
        {
            let entry: Entry = serde_json::from_str(&self.partial_line).unwrap();
            self.partial_line.clear();
            let attempt = (entry.id.clone(), entry.serial);
            match entry.succeeded {
                None => self.running.insert(attempt, entry.clone()),
                Some(_) => self.running.remove(&attempt),
            };
            self.entries.push(entry);
        }
        &self.entries
    }

    /// The running attempts of `task` that match `filter`.
    fn running(&mut self, task: &str, filter: impl Fn(&Entry) -> bool) -> Vec<Entry> {
        self.read();
        self.running.values().filter(|it| it.task == task && filter(it)).cloned().collect()
    }
}

/// Set `E2E_SAGAS` for a longer run.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run under load"]
async fn each_begun_charge_is_committed_or_refunded_under_one_id() {
    if let Ok(endpoints) = std::env::var(WORKER_VARIABLE) {
        return work(&endpoints).await;
    }
    let faults = [Fault::KillWorker, Fault::StopWorker, Fault::KillLeader];
    let sagas = env_number("E2E_SAGAS").unwrap_or(3 * SAGAS_PER_ROUND);
    assert!(sagas >= 3 * SAGAS_PER_ROUND && sagas.is_multiple_of(SAGAS_PER_ROUND));
    let dir = tempfile::tempdir().unwrap();
    let mut ledger = Ledger::create(dir.path());
    let mut cluster = Cluster::start(3).unwrap();
    let client = connect(&cluster.endpoints());
    client.apply("order", DEFINITION).await.unwrap();
    let mut command = worker_command(TEST, &cluster);
    command.env(DIR_VARIABLE, dir.path());
    let mut workers: Vec<_> = (0..3).map(|_| Daemon::spawn(&mut command).unwrap()).collect();
    let mut callers = JoinSet::new();
    // The number of running handlers that each kind of fault has hit, by task.
    let mut hits = BTreeMap::<_, usize>::new();

    // Each round injects its fault and cancels twice: during the charges, and during the refunds.
    for (round, fault) in (0..sagas / SAGAS_PER_ROUND).zip(faults.into_iter().cycle()) {
        let numbers = round * SAGAS_PER_ROUND..(round + 1) * SAGAS_PER_ROUND;
        let (stalling, others): (Vec<_>, Vec<_>) = numbers.partition(|it| plan(*it) == Plan::Stall);
        let is_stalled = |entry: &Entry| stalling.contains(&entry.saga) && entry.part == 1;
        for &saga in &stalling {
            callers.spawn(call(client.clone(), saga));
        }
        for (task, others) in ["charge", "refund"].into_iter().zip(others.chunks(others.len() / 2))
        {
            wait_until(&format!("each {task} stalls"), || {
                let stalled = ledger.running(task, is_stalled);
                stalling.iter().all(|saga| stalled.iter().any(|it| it.saga == *saga))
            })
            .unwrap();
            for &saga in others {
                callers.spawn(call(client.clone(), saga));
            }
            wait_until("other sagas are halfway", || {
                ledger.read().iter().any(|it| it.part == 2 && others.contains(&it.saga))
            })
            .unwrap();

            let pid = wait_for("a handler stalls", || Ok(ledger.running(task, is_stalled).pop()))
                .unwrap()
                .pid;
            let worker = workers.iter_mut().find(|worker| worker.pid() == pid).unwrap();
            *hits.entry(format!("{fault:?} {task}")).or_default() +=
                inject(fault, task, &mut cluster, worker, &mut ledger);
            if worker.has_exited() {
                ledger.running.retain(|_, attempt| attempt.pid != pid);
                *worker = Daemon::spawn(&mut command).unwrap();
            }

            *hits.entry(format!("Cancel {task}")).or_default() +=
                ledger.running(task, is_stalled).len();
            let cancel = |saga: &u64| client.propose("order", &saga.to_string(), "cancel");
            client.propose_all(stalling.iter().map(cancel)).await.unwrap();
        }
        for saga in stalling {
            File::create(dir.path().join(saga.to_string())).unwrap();
        }
    }
    callers.join_all().await;

    let mut paid = BTreeSet::new();
    for saga in 0..sagas {
        let end = client.wait("order", &saga.to_string()).max_wait(TIMEOUT).await.unwrap();
        let WaitOutcome::Reached(end) = end else { panic!("saga {saga}: {end:?}") };
        let is_paid = end.state == "Paid";
        assert!(plan(saga) == Plan::Race || is_paid == (plan(saga) == Plan::Pay), "{end:?}");
        paid.extend(is_paid.then_some(saga));
    }
    assert!(!workers.iter_mut().any(Daemon::has_exited), "a worker has ended by itself");
    assert!(hits.values().all(|count| *count > 0), "a fault has hit no handler: {hits:?}");
    check(ledger.read(), &paid);
    println!("{sagas} sagas, {} paid; handlers hit: {hits:?}", paid.len());
}

/// Injects a fault, and returns the number of handlers of `task` that it has hit.
fn inject(
    fault: Fault,
    task: &str,
    cluster: &mut Cluster,
    worker: &Daemon,
    ledger: &mut Ledger,
) -> usize {
    let pid = worker.pid();
    match fault {
        Fault::KillWorker => {
            worker.stop("KILL").unwrap();
            ledger.running(task, |it| it.pid == pid).len()
        }
        Fault::StopWorker => {
            let before = ledger.read().len();
            assert!(worker.stop("TERM").unwrap().success());
            let last = ledger.read()[before..].iter().filter(|it| it.pid == pid && it.task == task);
            last.filter(|it| plan(it.saga) == Plan::Stall && it.succeeded == Some(false)).count()
        }
        Fault::KillLeader => {
            let leader = cluster.leader().unwrap();
            cluster.kill(leader).unwrap();
            let hits = ledger.running(task, |_| true).len();
            cluster.start_node(leader).unwrap();
            cluster.wait_ready(leader).unwrap();
            hits
        }
    }
}

/// Checks the entries of each part of each saga, given the sagas that have committed.
fn check(ledger: &[Entry], paid: &BTreeSet<u64>) {
    let mut parts = BTreeMap::<_, Vec<&Entry>>::new();
    for entry in ledger {
        parts.entry((entry.saga, entry.part)).or_default().push(entry);
    }
    assert!(paid.iter().all(|&saga| (0..3).all(|part| parts.contains_key(&(saga, part)))));
    let mut outcomes = BTreeMap::<_, usize>::new();
    for ((saga, _), entries) in &parts {
        let (charges, refunds): (Vec<&Entry>, Vec<_>) =
            entries.iter().partition(|it| it.task == "charge");
        let succeeded_under_one_id = |attempts: &[&Entry]| {
            attempts.iter().any(|it| it.succeeded == Some(true))
                && attempts.iter().all(|it| it.id == attempts[0].id)
        };
        if paid.contains(saga) {
            assert!(succeeded_under_one_id(&charges) && refunds.is_empty(), "{entries:#?}");
            *outcomes.entry("committed").or_default() += 1;
            continue;
        }
        assert!(succeeded_under_one_id(&refunds), "{entries:#?}");
        assert!(charges.iter().all(|it| refunds[0].input["id"] == it.id), "{entries:#?}");

        // A known outcome is that of the last attempt, which has ended before the refund began.
        let outcome = refunds[0].input["outcome"].as_str().unwrap();
        if outcome != "unknown" {
            let serial = charges.iter().map(|it| it.serial).max();
            let mut earlier = entries.iter().take_while(|it| it.task == "charge");
            let succeeded = Some(outcome == "completed");
            let has_ended =
                earlier.any(|it| Some(it.serial) == serial && it.succeeded == succeeded);
            assert!(has_ended, "{entries:#?}");
        }
        *outcomes.entry(outcome).or_default() += 1;
    }
    let ids: BTreeSet<_> = ledger.iter().map(|it| &it.id).collect();
    let tasks: BTreeSet<_> = ledger.iter().map(|it| (it.saga, it.part, &it.task)).collect();
    assert_eq!(ids.len(), tasks.len(), "two tasks share an id");
    println!("{} charges, committed or refunded by outcome: {outcomes:?}", parts.len());
}

async fn call(client: Client, saga: u64) {
    let id = saga.to_string();
    client.create("order", json!({})).id(&id).await.unwrap();
    if plan(saga) == Plan::Race {
        for _ in 0..2 {
            sleep(Duration::from_millis(saga * 37 % 600)).await;
            // A saga that has ended rejects the event.
            if let Err(error) = client.propose("order", &id, "cancel").await {
                assert!(error.rejection().is_some(), "{error}");
            }
        }
    }
}

/// The main function of a worker process.
async fn work(endpoints: &str) {
    let mut terminate = signal(SignalKind::terminate()).unwrap();
    let worker = connect(endpoints).worker("order").concurrency(30);
    let worker = worker.stop_timeout(Duration::from_millis(100));
    worker.task("charge", handle).task("refund", handle).run_until(terminate.recv()).await.unwrap();
}

async fn handle(task: Task) -> Result<(), TaskError> {
    let dir = PathBuf::from(std::env::var_os(DIR_VARIABLE).unwrap());
    let is_charge = task.name == "charge";
    let input = json!(task.input);
    let saga = task.instance.parse().unwrap();
    let part = if is_charge { &input } else { &input["input"] }["part"].as_u64().unwrap();
    let mut ledger = File::options().append(true).open(dir.join("ledger")).unwrap();
    let mut record = |succeeded| {
        let entry = Entry {
            saga,
            part,
            task: task.name.clone(),
            id: task.id.to_string(),
            serial: task.lease.serial,
            input: input.clone(),
            pid: std::process::id(),
            succeeded,
        };
        // A single write keeps the lines of concurrent handlers apart.
        ledger.write_all(format!("{}\n", json!(entry)).as_bytes()).unwrap();
    };

    record(None);
    let result = match (plan(saga), part) {
        (Plan::Stall, 1) => stall(&task, &dir.join(&task.instance)).await,
        (Plan::Decline, 2) if is_charge => Err(TaskError::permanent("declined", "no funds")),
        _ => Ok(()),
    };
    // Handlers of different lengths spread the requests, so that a fault hits some in each phase.
    sleep(Duration::from_millis(task.id.number * 7 % 160)).await;
    record(Some(result.is_ok()));
    result
}

/// Waits until the file `gate` exists. Fails if the attempt is cancelled first.
async fn stall(task: &Task, gate: &Path) -> Result<(), TaskError> {
    while !task.is_cancelled() {
        if gate.exists() {
            return Ok(());
        }
        sleep(Duration::from_millis(20)).await;
    }
    Err(TaskError::new("interrupted", "the attempt was cancelled"))
}
