//! Sends stale reads during faults, and checks them. The linearizability check does not apply to stale reads. Instead, each
//! answer includes the node's applied index, and must show exactly the state that the log produces up to that index.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use quorate_api::instance::Instance;
use quorate_client::{Client, Endpoint};
use quorate_e2e::http_get;
use quorate_sim::check::linearizable::history::InstanceState;

use crate::workload::history::{Recorder, changes, standing};

/// How many of the most recently used instances each reader reads in turn.
const BUSY: usize = 4;
/// The pause between two stale reads on one node. It limits the read rate; correctness does not depend on it.
const PAUSE: Duration = Duration::from_millis(20);

/// The result of one stale read.
pub(crate) struct Glance {
    endpoint: String,
    id: String,
    /// The applied index of the node at the time of the read.
    applied: u64,
    saw: InstanceState,
}

/// Threads that send stale reads, one for each node.
pub(crate) struct Readers {
    stop: Arc<AtomicBool>,
    readers: Vec<JoinHandle<Vec<Glance>>>,
}

impl Readers {
    /// Starts one thread for each node in `endpoints`. Each thread keeps sending stale reads to its node.
    pub(crate) fn start(endpoints: &[Endpoint], recorder: &Recorder) -> Readers {
        let stop = Arc::new(AtomicBool::new(false));
        let reader = |endpoint: &Endpoint| {
            let (address, recorder, stop) =
                (endpoint.authority().to_owned(), recorder.clone(), Arc::clone(&stop));
            std::thread::spawn(move || {
                let mut glances = Vec::new();
                while !stop.load(Ordering::Relaxed) {
                    for id in recorder.latest(BUSY) {
                        // A node that is down or hangs gives no result.
                        glances.extend(glance(&address, id));
                        std::thread::sleep(PAUSE);
                    }
                }
                glances
            })
        };
        let readers = endpoints.iter().map(reader).collect();
        Readers { stop, readers }
    }

    /// Ends the readers and returns their results.
    pub(crate) fn stop(self) -> Vec<Glance> {
        self.stop.store(true, Ordering::Relaxed);
        self.readers.into_iter().flat_map(|reader| reader.join().expect("no reader panics")).collect()
    }
}

/// Reads the state of an instance on one node.
fn glance(address: &str, id: String) -> Option<Glance> {
    let path = format!("/v1/machines/lifecycle/instances/{id}?consistency=stale");
    let answer = http_get(address, &path).ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    if !head.starts_with("HTTP/1.1 200") {
        return None;
    }
    let applied = head.lines().find_map(|line| line.strip_prefix("quorate-applied: ")).expect("its age");
    let (_, applied) = applied.split_once(':').expect("term:index");
    let instance: Instance = serde_json::from_str(body).ok()?;
    Some(Glance {
        endpoint: address.to_owned(),
        id,
        applied: applied.trim().parse().expect("an index"),
        saw: standing(&instance.state, instance.revision),
    })
}

/// Compares each stale read with the complete history of its instance, which `client` reads.
pub(crate) async fn check(client: &Client, glances: &[Glance]) {
    let mut known: BTreeMap<&str, Vec<(u64, InstanceState)>> = BTreeMap::new();
    for glance in glances {
        if !known.contains_key(glance.id.as_str()) {
            let (changes, _) = changes(client, &glance.id).await;
            known.insert(&glance.id, changes.iter().map(|change| (change.index, change.standing)).collect());
        }
        let Glance { endpoint, id, applied, saw } = glance;
        assert_eq!(due(&known[id.as_str()], *applied), Some(*saw), "{id} at {applied} of {endpoint}");
    }
    println!("{} stale reads showed what the log says up to their entry", glances.len());
}

/// The state of an instance at the log index `applied`, computed from its `changes`.
fn due(changes: &[(u64, InstanceState)], applied: u64) -> Option<InstanceState> {
    changes.iter().rev().find(|(index, _)| *index <= applied).map(|(_, there)| *there)
}

#[test]
fn a_stale_read_that_shows_another_entrys_state_is_noticed() {
    let (first, second) = (standing("Init", 1), standing("Running", 2));
    let changes = [(10, first), (20, second)];
    assert_eq!(due(&changes, 9), None, "before it was created");
    assert_eq!(due(&changes, 10), Some(first));
    assert_eq!(due(&changes, 19), Some(first), "not a later change");
    assert_eq!(due(&changes, 20), Some(second), "nor one that is too old");
}
