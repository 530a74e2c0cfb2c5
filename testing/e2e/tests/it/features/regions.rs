//! The scooters of `docs/guides/regions.md` under load, while leaders are killed. Rentals race with
//! firmware updates and never overlap one, and each count agrees with the feed up to its position.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use quorate_api::feed::Start;
use quorate_api::instance::Count;
use quorate_client::{Client, Task, TaskError, in_state};
use quorate_e2e::{Cluster, TIMEOUT};
use serde_json::{Value, json};
use tokio::task::{JoinSet, block_in_place};
use tokio::time::{sleep, timeout};

use super::job_queue::connect;
use crate::workload::random::env_number;

const GUIDE: &str = include_str!("../../../../../docs/guides/regions.md");
const TASKS: &str =
    "tasks.flash = { lease = '3s', retry.attempts = 100, output.overlapped.type = 'bool' }";
const CALLERS: usize = 64;
const ROUNDS: usize = 3;
const KILLS: usize = 5;

/// What the riders know without asking the cluster.
struct Fleet {
    /// For each scooter, whether a `rent` was acknowledged and no `return` was sent since.
    is_ridden: Vec<AtomicBool>,
    visits: AtomicUsize,
    refusals: AtomicUsize,
}

/// Set `E2E_DEVICES` for a longer run.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run under load"]
async fn no_update_overlaps_a_rental_and_the_counts_are_exact() {
    let devices = env_number("E2E_DEVICES").map_or(500, |count| usize::try_from(count).unwrap());
    let mut cluster = Cluster::start(3).unwrap();
    let client = connect(&cluster.endpoints());
    let (definition, _) = GUIDE.split_once("```toml").unwrap().1.split_once("```").unwrap();
    // With a short timer, scooters also go offline during the test.
    let definition = format!("{TASKS}\n{}", definition.replace("after.5m", "after.2s"));
    client.apply("scooter", &definition).await.unwrap();
    let create = |device: usize| client.create("scooter", json!({})).id(device.to_string());
    client.propose_all((0..devices).map(create)).await.unwrap();

    let fleet = Arc::new(Fleet {
        is_ridden: (0..devices).map(|_| AtomicBool::new(false)).collect(),
        visits: AtomicUsize::new(0),
        refusals: AtomicUsize::new(0),
    });
    let seen = Arc::clone(&fleet);
    let worker = client.worker("scooter").concurrency(100);
    let worker = worker.task("flash", move |task| flash(task, Arc::clone(&seen)));
    let worker = tokio::spawn(async move { worker.run().await });
    let mut callers = JoinSet::new();
    for first in 0..CALLERS {
        callers.spawn(ride(client.clone(), Arc::clone(&fleet), first));
    }

    let mut counts = Vec::new();
    for kill in 1..=KILLS {
        while fleet.visits.load(SeqCst) < ROUNDS * devices * kill / (KILLS + 1) {
            callers.try_join_next().transpose().unwrap();
            counts.push(client.count("scooter").await.unwrap());
            sleep(Duration::from_millis(50)).await;
        }
        block_in_place(|| {
            let leader = cluster.leader().unwrap();
            cluster.kill(leader).unwrap();
            cluster.start_node(leader).unwrap();
            cluster.wait_ready(leader).unwrap();
        });
    }
    callers.join_all().await;
    counts.push(client.count("scooter").await.unwrap());
    worker.abort();

    let ridden = fleet.is_ridden.iter().filter(|it| it.load(SeqCst)).count() as u64;
    assert_eq!(counts.last().unwrap().states["Active.Rental.Rented"], ridden);
    // This event marks the end of the feed for `check`.
    client.propose("scooter", "0", "retire").await.unwrap();
    let updates = check(&client, &counts).await;
    let refusals = fleet.refusals.load(SeqCst);
    assert!(updates > 0 && refusals > 0 && ridden > 0, "rentals and updates have not raced");
    let counts = counts.len();
    println!(
        "{devices} devices, {updates} updates, {refusals} refused rentals, {counts} exact counts"
    );
}

/// Visits every scooter of one caller in each round, and tries to rent it while an update is released.
async fn ride(client: Client, fleet: Arc<Fleet>, first: usize) {
    for _ in 0..ROUNDS {
        for (device, is_ridden) in fleet.is_ridden.iter().enumerate().skip(first).step_by(CALLERS) {
            let id = device.to_string();
            let propose = async |event| client.propose("scooter", &id, event).await;
            if is_ridden.swap(false, SeqCst) {
                propose("return").await.unwrap();
            }
            propose("ping").await.unwrap();
            let (rental, release) = tokio::join!(propose("rent"), propose("release"));
            // An earlier release may still be pending.
            assert!(release.err().is_none_or(|error| error.rejection().is_some()));
            match rental {
                Ok(_) => is_ridden.store(true, SeqCst),
                Err(error) => {
                    let code = error.rejection().and_then(|it| it.error_code.as_deref());
                    assert_eq!(code, Some("unavailable"), "{error}");
                    fleet.refusals.fetch_add(1, SeqCst);
                }
            }
            fleet.visits.fetch_add(1, SeqCst);
        }
    }
}

/// Reports whether the scooter had a rider. Only the reports that the cluster accepts are checked,
/// because an attempt that has lost its lease may run at any time.
async fn flash(task: Task, fleet: Arc<Fleet>) -> Result<Value, TaskError> {
    let is_ridden = &fleet.is_ridden[task.instance.parse::<usize>().unwrap()];
    let was_ridden = is_ridden.load(SeqCst);
    sleep(Duration::from_millis(20)).await;
    Ok(json!({ "overlapped": was_ridden || is_ridden.load(SeqCst) }))
}

/// Replays the feed, compares it with `counts`, and returns the number of completed updates.
async fn check(client: &Client, counts: &[Count]) -> usize {
    let mut counts = counts.iter().peekable();
    let mut states = HashMap::<String, String>::new();
    let mut recounted = BTreeMap::<String, u64>::new();
    let mut updates = 0;
    let mut watch = client.watch("scooter").from(Start::Oldest).await.unwrap();
    while counts.peek().is_some() {
        let event = timeout(TIMEOUT, watch.next()).await.unwrap().unwrap();
        while let Some(count) = counts.next_if(|it| it.position.unwrap().log < event.position.log) {
            for (leaf, instances) in &count.states {
                assert_eq!(*instances, recounted.get(leaf).copied().unwrap_or(0), "{count:?}");
            }
        }
        let event = json!(event);
        let Some(state) = event["to"].as_str().map(str::to_owned) else { continue };
        assert!(!in_state(&state, "Active.Firmware.Updating,Active.Rental.Rented"), "{event}");
        if event["event"] == "(done flash)" {
            assert_eq!(event["data"]["output"]["overlapped"], false, "{event}");
            updates += 1;
        }
        state.split(',').for_each(|leaf| *recounted.entry(leaf.to_owned()).or_default() += 1);
        if let Some(before) = states.insert(event["id"].as_str().unwrap().to_owned(), state) {
            before.split(',').for_each(|leaf| *recounted.get_mut(leaf).unwrap() -= 1);
        }
    }
    updates
}
