//! A job queue for each client under test, and the check of its histories.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_e2e::{TIMEOUT, wait_until};
use serde_json::{Value, json};

use super::driver::{Call, Driver};

/// A lease that ends within a test. A slow host may lose it at any time, which tests must allow
/// for. A job's lease doubles after each timeout, so that even such a host finishes the job.
pub(crate) const SHORT_LEASE: Duration = Duration::from_secs(2);
/// A lease that outlasts every test, so that a job that is stranded fails the test.
pub(crate) const LONG_LEASE: Duration = Duration::from_secs(3_600);

/// Every state accepts `finish`, so that only leases and keys keep a job from finishing twice.
const DEFINITION: &str = r#"
format = 1
machine = "$machine"
version = 1
initial = "Queued"
context.lease_ms = { type = "int", default = $lease_ms }
events.give_up.payload.reason = { type = "string", default = "" }

[states.Queued]
on = { start = "Running", park = "Parked", finish = "Done" }

[states.Running]
timeout = "ctx.lease_ms"
onTimeout = { target = "Queued", assign.lease_ms = "ctx.lease_ms * 2" }
on.heartbeat = { target = "Running", reenter = true }
on.finish = "Done"
on.fail = "Failed"
on.give_up = "Failed"
on.release = "Queued"
on.park = "Parked"

[states.Parked]
on = { unpark = "Queued", finish = "Done" }

[states.Failed]
on = { unpark = "Queued", finish = "Done" }

[states.Done]
on.finish = { target = "Done", reenter = true }
"#;

/// A machine of its own for one client. The jobs have the ids 0, 1, 2 and so on.
pub(crate) struct Queue {
    pub(crate) machine: String,
    /// The client under test.
    pub(crate) client: Driver,
    /// An independent client, through which the test reads and interferes.
    pub(crate) observer: Driver,
}

impl Queue {
    pub(crate) fn new(client: &'static str, endpoints: &str, lease: Duration) -> Queue {
        Queue::with_settings(client, &json!({ "endpoints": endpoints }), lease)
    }

    /// `settings` are the arguments of `connect`.
    pub(crate) fn with_settings(client: &'static str, settings: &Value, lease: Duration) -> Queue {
        let machine = client.replace('-', "_");
        let [client, observer] = [client, "rust"].map(Driver::start);
        client.connect(settings.clone());
        observer.connect(settings.clone());
        let lease = lease.as_millis().to_string();
        let definition = DEFINITION.replace("$machine", &machine).replace("$lease_ms", &lease);
        observer.call("apply", json!({ "machine": machine, "definition": definition })).unwrap();
        Queue { machine, client, observer }
    }

    /// Creates a job through the client under test.
    #[track_caller]
    pub(crate) fn create(&self, id: usize) {
        let job = json!({ "machine": self.machine, "id": id.to_string() });
        assert_eq!(self.client.call("create", job).unwrap()["outcome"], "created");
    }

    /// Creates jobs in one batch through the client under test.
    #[track_caller]
    pub(crate) fn create_all(&self, ids: std::ops::Range<usize>) {
        let line = |id: usize| json!({ "machine": self.machine, "id": id.to_string() });
        let lines: Vec<_> = ids.clone().map(line).collect();
        let results = self.client.call("propose_all", json!({ "lines": lines })).unwrap();
        assert_eq!(results.as_array().unwrap().len(), ids.len(), "{results}");
        for (result, id) in results.as_array().unwrap().iter().zip(ids) {
            assert!(result["outcome"] == "created" && result["id"] == *id.to_string(), "{result}");
        }
    }

    /// Proposes an event without a lease, as an operator would.
    #[track_caller]
    pub(crate) fn interfere(&self, id: &str, event: &str) {
        let proposal = json!({ "machine": self.machine, "id": id, "event": event });
        self.observer.call("propose", proposal).unwrap();
    }

    /// Starts a worker with this script. `changes` replace the other arguments of `work`.
    pub(crate) fn work(&self, script: &str, changes: &Value) -> Call {
        let mut args = json!({
            "name": self.client.name, "machine": self.machine, "script": script,
            "state": "Queued", "start": "start", "done": "finish", "error": "fail",
            "release": "release", "concurrency": 1, "grace_ms": TIMEOUT.as_millis(),
        });
        args.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        self.client.begin("work", args)
    }

    /// Stops a worker, and waits until its `run` has returned without an error.
    #[track_caller]
    pub(crate) fn stop(&self, worker: Call) {
        if self.client.has_finished(worker) {
            panic!("the worker has ended by itself: {:?}", self.client.finish(worker));
        }
        self.client.call("stop", json!({})).unwrap();
        self.client.finish(worker).unwrap();
    }

    /// The number of jobs in a state.
    pub(crate) fn count(&self, state: &str) -> u64 {
        let counts = self.observer.call("count", json!({ "machine": self.machine })).unwrap();
        counts[state].as_u64().unwrap()
    }

    /// Waits until `count` jobs are in a state, and then stops the worker.
    #[track_caller]
    pub(crate) fn stop_at(&self, worker: Call, count: usize, state: &str) {
        let reached = || self.client.has_finished(worker) || self.count(state) >= count as u64;
        wait_until(&format!("{count} jobs are {state}"), reached).unwrap();
        self.stop(worker);
    }

    /// Runs a worker until all `jobs` are done, and checks them.
    #[track_caller]
    pub(crate) fn drain(&self, jobs: usize) {
        self.stop_at(self.work("return", &json!({})), jobs, "Done");
        self.check(jobs);
    }

    /// The records of each job.
    pub(crate) fn histories(&self) -> BTreeMap<String, Vec<Value>> {
        let histories = self.observer.call("histories", json!({ "machine": self.machine }));
        serde_json::from_value(histories.unwrap()).unwrap()
    }

    /// The events that were proposed to a job. A rejected one is followed by `:` and its code.
    pub(crate) fn events(&self, id: &str) -> Vec<String> {
        let event = |record: &Value| {
            let event = record["event"].as_str()?;
            Some(record["code"].as_str().map_or(event.into(), |code| format!("{event}:{code}")))
        };
        self.histories()[id].iter().filter_map(event).collect()
    }

    /// Checks that exactly `jobs` jobs were created, and that each has finished exactly once, with
    /// the result of its handler.
    #[track_caller]
    pub(crate) fn check(&self, jobs: usize) {
        let (histories, finished) = (self.histories(), self.client.events("finished"));
        assert_eq!(histories.len(), jobs, "{:?}", histories.keys());
        for id in (0..jobs).map(|id| id.to_string()) {
            let (rejected, applied): (Vec<_>, Vec<_>) =
                histories[&id].iter().partition(|record| record["outcome"] == "rejected");
            let history = json!(histories[&id]);
            let finishes: Vec<_> = applied.iter().filter(|record| record["to"] == "Done").collect();
            let [finish] = finishes[..] else { panic!("job {id} must finish once: {history}") };
            assert_eq!(finish["from"], "Running", "job {id}: {history}");
            assert_eq!(finish["data"], json!({ "by": self.client.name }), "job {id}: {history}");
            assert!(finished.contains(&id), "no handler has finished job {id}: {history}");
            // A retry with a new key would be rejected for another reason, or after the finish.
            let starts = applied.iter().filter(|record| record["event"] == "start").count();
            let is_late = |record: &&Value| {
                record["code"] == "lease_lost" && (record["event"] != "finish" || starts > 1)
            };
            assert!(rejected.iter().all(is_late), "job {id}: {history}");
        }
    }
}

impl AsRef<str> for Queue {
    fn as_ref(&self) -> &str {
        self.client.name
    }
}
