//! Sends stale reads during faults, and checks them. The linearizability check does not apply to
//! stale reads. Instead, each response includes the node's applied index, and must show exactly the
//! state that the log produces up to that index.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use quorate_api::instance::Instance;
use quorate_client::{Client, Endpoint};
use quorate_e2e::http;
use quorate_sim::check::linearizable::history::InstanceState;

use crate::workload::history::{Recorder, changes, instance_state};

/// How many of the most recently used instances each reader reads in turn.
const RECENT_INSTANCES: usize = 4;
/// The pause between two stale reads on one node. It limits the read rate; correctness does not
/// depend on it.
const PAUSE: Duration = Duration::from_millis(100);

/// The result of one stale read.
pub(crate) struct StaleRead {
    endpoint: String,
    id: String,
    /// The applied index of the node at the time of the read.
    applied: u64,
    observed: InstanceState,
}

/// Threads that send stale reads, one for each node.
pub(crate) struct Readers {
    stop: Arc<AtomicBool>,
    readers: Vec<JoinHandle<Vec<StaleRead>>>,
}

impl Readers {
    /// Starts one thread for each node in `endpoints`. Each thread keeps sending stale reads to its
    /// node.
    pub(crate) fn start(endpoints: &[Endpoint], recorder: &Recorder) -> Readers {
        let stop = Arc::new(AtomicBool::new(false));
        let reader = |endpoint: &Endpoint| {
            let address = endpoint.authority().to_owned();
            let recorder = recorder.clone();
            let stop = Arc::clone(&stop);
            std::thread::spawn(move || {
                let mut stale_reads = Vec::new();
                while !stop.load(Ordering::Relaxed) {
                    for id in recorder.latest(RECENT_INSTANCES) {
                        // A node that is down or hangs gives no result.
                        stale_reads.extend(read_stale(&address, id));
                        std::thread::sleep(PAUSE);
                    }
                }
                stale_reads
            })
        };
        let readers = endpoints.iter().map(reader).collect();
        Readers { stop, readers }
    }

    /// Ends the readers and returns their results.
    pub(crate) fn stop(self) -> Vec<StaleRead> {
        self.stop.store(true, Ordering::Relaxed);
        self.readers.into_iter().flat_map(|reader| reader.join().unwrap()).collect()
    }
}

/// Reads the state of an instance on one node.
fn read_stale(address: &str, id: String) -> Option<StaleRead> {
    let path = format!("/v1/machines/lifecycle/instances/{id}?consistency=stale");
    let response = http::get(address, &path).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    if !head.starts_with("HTTP/1.1 200") {
        return None;
    }
    let applied = head.lines().find_map(|line| line.strip_prefix("quorate-applied: ")).unwrap();
    let (_, applied) = applied.split_once(':').unwrap();
    let instance: Instance = serde_json::from_str(body).ok()?;
    Some(StaleRead {
        endpoint: address.to_owned(),
        id,
        applied: applied.trim().parse().unwrap(),
        observed: instance_state(&instance.state, instance.revision),
    })
}

/// Compares each stale read with the complete history of its instance, which `client` reads.
pub(crate) async fn check(client: &Client, stale_reads: &[StaleRead]) {
    let mut histories: BTreeMap<&str, Vec<(u64, InstanceState)>> = BTreeMap::new();
    for read in stale_reads {
        if !histories.contains_key(read.id.as_str()) {
            let (changes, _) = changes(client, &read.id).await;
            histories.insert(
                &read.id,
                changes.iter().map(|change| (change.index, change.instance_state)).collect(),
            );
        }
        let StaleRead { endpoint, id, applied, observed } = read;
        assert_eq!(
            state_at(&histories[id.as_str()], *applied),
            Some(*observed),
            "{id} at {applied} of {endpoint}"
        );
    }
    println!("{} stale reads matched the log", stale_reads.len());
}

/// The state of an instance at the log index `applied`, computed from its `changes`.
fn state_at(changes: &[(u64, InstanceState)], applied: u64) -> Option<InstanceState> {
    changes.iter().rev().find(|(index, _)| *index <= applied).map(|(_, state)| *state)
}

#[test]
fn the_state_at_an_index_is_that_of_the_last_change_before_it() {
    let (first, second) = (instance_state("Init", 1), instance_state("Running", 2));
    let changes = [(10, first), (20, second)];
    assert_eq!(state_at(&changes, 9), None, "before it was created");
    assert_eq!(state_at(&changes, 10), Some(first));
    assert_eq!(state_at(&changes, 19), Some(first), "not a later change");
    assert_eq!(state_at(&changes, 20), Some(second), "not an earlier change");
}
