//! A billing run is cancelled halfway, while leaders are killed and a worker crashes. The definition
//! and two handlers are all that it takes to undo it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_api::task::TaskId;
use quorate_client::{Client, Task, TaskError, WaitOutcome, WorkerError};
use quorate_e2e::{Cluster, TIMEOUT};
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Duration, sleep, timeout};

use super::job_queue::connect;
use crate::workload::random::env_number;

const DEFINITION: &str = include_str!("../../../../../examples/machines/billing.toml");
const CONCURRENCY: usize = 40;

/// What the handlers have done, by customer. It does not depend on the cluster's record of outcomes.
#[derive(Default)]
struct Books {
    /// The task of each customer for whom a charge has started.
    started: BTreeMap<u64, TaskId>,
    charged: BTreeSet<u64>,
    /// The charges whose handlers never return.
    silent: BTreeSet<u64>,
    /// The numbers of the tasks that have lost a lease by accident, as can happen on a busy host.
    lost: BTreeSet<u64>,
    /// The task that undoes the charge of each customer.
    undone: BTreeMap<u64, TaskId>,
    /// The customers whose undo task was not told that the charge has failed.
    refunded: BTreeSet<u64>,
    /// The number of charges that wait for their cancellation.
    in_flight: usize,
    /// A panic in a handler would only fail its attempt.
    violations: Vec<String>,
}

struct Bank {
    customers: u64,
    books: watch::Sender<Books>,
}

/// Set `E2E_CHARGES` for a longer run.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run under load"]
async fn exactly_those_who_may_have_been_charged_are_refunded() {
    let customers = env_number("E2E_CHARGES").unwrap_or(400);
    assert!(customers >= 4 * CONCURRENCY as u64, "some charges must never start");
    let bank = Arc::new(Bank { customers, books: watch::Sender::default() });
    let mut cluster = Cluster::start(3).unwrap();
    let client = connect(&cluster.endpoints());
    client.apply("billing", DEFINITION).await.unwrap();
    client.create("billing", json!({ "customers": customers })).id("1").await.unwrap();
    let first_worker = spawn_worker(&client, &bank);

    bank.wait_for(|books| books.started.len() as u64 >= customers / 8).await;
    kill_leader(&mut cluster);
    bank.wait_for(|books| books.in_flight + books.silent.len() >= CONCURRENCY).await;
    client.propose("billing", "1", "cancel").await.unwrap();
    kill_leader(&mut cluster);

    bank.wait_for(|books| books.in_flight == 0).await;
    let silent = bank.books.borrow().silent.len() as u64;
    timeout(TIMEOUT, wait_for_reports(&client, silent)).await.unwrap();
    first_worker.abort();
    let second_worker = spawn_worker(&client, &bank);
    bank.wait_for(|books| books.undone.len() as u64 >= customers / 8).await;
    kill_leader(&mut cluster);

    let end = client.wait("billing", "1").state("Refunded").max_wait(TIMEOUT).await.unwrap();
    assert!(matches!(end, WaitOutcome::Reached(_)), "{end:?}");
    second_worker.abort();
    assert_eq!(client.incident_summary().await.unwrap().machines, []);
    check(&bank.books.borrow(), customers);
}

fn check(books: &Books, customers: u64) {
    assert!(books.violations.is_empty(), "{:?}", books.violations);
    assert!(books.started.keys().all(|customer| books.undone.contains_key(customer)));
    for customer in 0..customers {
        let is_due = books.charged.contains(&customer) || books.silent.contains(&customer);
        let is_doubtful =
            books.started.get(&customer).is_some_and(|id| books.lost.contains(&id.number));
        if is_due || !is_doubtful {
            assert_eq!(books.refunded.contains(&customer), is_due, "customer {customer}");
        }
    }
    assert!((books.started.len() as u64) < customers, "the cancellation has stopped no charge");
    assert!(!books.silent.is_subset(&books.charged) && !books.silent.is_disjoint(&books.charged));
    println!(
        "{customers} customers: {} started, {} charged, {} more may have been, {} refunded; {} leases lost by accident",
        books.started.len(),
        books.charged.len(),
        books.silent.difference(&books.charged).count(),
        books.refunded.len(),
        books.lost.len(),
    );
}

fn kill_leader(cluster: &mut Cluster) {
    let leader = cluster.leader().unwrap();
    cluster.kill(leader).unwrap();
    cluster.start_node(leader).unwrap();
    cluster.wait_ready(leader).unwrap();
}

/// Waits until only the silent charges still hold a lease.
async fn wait_for_reports(client: &Client, silent: u64) {
    loop {
        let queues = client.task_queues(Some("billing")).await.unwrap().queues;
        let counts = queues.iter().find(|queue| queue.task == "charge").unwrap().counts;
        if counts.running + counts.cancelling <= silent {
            return;
        }
        sleep(Duration::from_millis(20)).await;
    }
}

fn spawn_worker(client: &Client, bank: &Arc<Bank>) -> JoinHandle<()> {
    let charging = Arc::clone(bank);
    let refunding = Arc::clone(bank);
    let books = bank.books.clone();
    let worker = client
        .worker("billing")
        .concurrency(CONCURRENCY)
        .task("charge", move |task: Task| Arc::clone(&charging).charge(task))
        .task("refund", move |task: Task| Arc::clone(&refunding).refund(task))
        .on_error(move |error| {
            if let WorkerError::LeaseLost { lease, .. } = error {
                books.send_if_modified(|books| books.lost.insert(lease.number));
            }
        });
    tokio::spawn(async move { worker.run().await.unwrap() })
}

impl Bank {
    async fn wait_for(&self, condition: impl FnMut(&Books) -> bool) {
        let mut books = self.books.subscribe();
        timeout(TIMEOUT, books.wait_for(condition)).await.unwrap().unwrap();
    }

    /// Declines every fifth card. The charges of the second half last until they are cancelled, and
    /// then go through all the same. Every third of those never reports.
    async fn charge(self: Arc<Self>, task: Task) -> Result<(), TaskError> {
        let customer = task.input["customer"].as_u64().unwrap();
        let is_declined = customer.is_multiple_of(5);
        let is_late = customer >= self.customers / 2;
        let is_silent = is_late && customer.is_multiple_of(3);
        self.books.send_modify(|books| {
            if books.started.insert(customer, task.id).is_some_and(|earlier| earlier != task.id) {
                books.violations.push(format!("{customer} has two charges"));
            }
            books.lost.extend((task.attempt > 1).then_some(task.id.number));
            books.in_flight += usize::from(is_late);
        });
        if is_late {
            task.cancelled().await;
        } else {
            spread(customer).await;
        }
        self.books.send_modify(|books| {
            books.charged.extend((!is_declined).then_some(customer));
            books.silent.extend(is_silent.then_some(customer));
            books.in_flight -= usize::from(is_late);
            if !books.undone.is_empty() {
                books.violations.push(format!("a refund has overtaken the charge of {customer}"));
            }
        });
        if is_silent {
            std::future::pending::<()>().await;
        }
        if is_declined { Err(TaskError::permanent("declined", "no funds")) } else { Ok(()) }
    }

    async fn refund(self: Arc<Self>, task: Task) -> Result<(), TaskError> {
        let customer = task.input["input"]["customer"].as_u64().unwrap();
        self.books.send_modify(|books| {
            // Another attempt of the same task has the same idempotency key.
            if books.undone.insert(customer, task.id).is_some_and(|earlier| earlier != task.id) {
                books.violations.push(format!("{customer} has two refunds"));
            }
            if books.started.get(&customer).is_some_and(|id| json!(id) != task.input["id"]) {
                books.violations.push(format!("the refund of {customer} names another charge"));
            }
            books.refunded.extend((task.input["outcome"] != "failed").then_some(customer));
        });
        spread(customer).await;
        Ok(())
    }
}

/// Handlers of different lengths spread the requests, so that a fault hits some in each phase.
async fn spread(customer: u64) {
    sleep(Duration::from_millis(customer * 7 % 160)).await;
}
