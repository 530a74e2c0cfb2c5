//! A job queue for each client under test, and the check of its histories.

use std::collections::{BTreeMap, BTreeSet};

use quorate_e2e::{TIMEOUT, wait_until};
use serde_json::{Value, json};

use super::driver::{Call, Driver};

/// A lease that ends within a test. A slow host may lose it at any time, which tests must allow
/// for.
pub(crate) const SHORT_LEASE: &str = "lease = '2s'";
/// A lease that is neither renewed nor ends during a test, so that a task that is stranded fails
/// the test.
pub(crate) const LONG_LEASE: &str = "lease = '1h'\ntimeout = '1h'";

const DEFINITION: &str = r#"
format = 1
machine = "$machine"
version = 1
initial = "Working"
context.script = { type = "string", default = "[[]]" }
context.tenant = { type = "string", default = "acme" }

[tasks.work]
output.by = { type = "string", default = "" }
retry = { attempts = 100, delay = "10ms", maxDelay = "10ms" }
key = "ctx.tenant"
$task_settings

[states.Working]
on.cancel = "Cancelling"
invoke.task = "work"
invoke.onDone = "Done"
invoke.onError = [{ guard = "event.error.code == 'declined'", target = "Undoing" }]

[states]
Undoing.invoke = { task = "undo", input.script = "'[[]]'", onDone = "Undone" }
Cancelling = { compensate = true, onDone = "Cancelled" }
Done.type = "final"
Undone.type = "final"
Cancelled.type = "final"
"#;

/// A machine of its own for one client. Each instance is a job, which invokes the task `work`.
pub(crate) struct Queue {
    pub(crate) machine: String,
    /// The client under test.
    pub(crate) client: Driver,
    /// An independent client, through which the test reads and interferes.
    pub(crate) observer: Driver,
}

impl Queue {
    /// `task_settings` are further lines of `[tasks.work]`.
    pub(crate) fn new(client: &'static str, endpoints: &str, task_settings: &str) -> Queue {
        Queue::with_settings(client, &json!({ "endpoints": endpoints }), task_settings)
    }

    /// `settings` are the arguments of `connect`.
    pub(crate) fn with_settings(
        client: &'static str,
        settings: &Value,
        task_settings: &str,
    ) -> Queue {
        Queue::named(client.replace('-', "_"), client, settings, task_settings)
    }

    /// Creates a further machine for the worker of another queue. It has a [`LONG_LEASE`].
    pub(crate) fn further(machine: &str, endpoints: &str) -> Queue {
        Queue::named(machine.to_owned(), "rust", &json!({ "endpoints": endpoints }), LONG_LEASE)
    }

    fn named(
        machine: String,
        client: &'static str,
        settings: &Value,
        task_settings: &str,
    ) -> Queue {
        let [client, observer] = [client, "rust"].map(Driver::start);
        client.connect(settings.clone());
        observer.connect(settings.clone());
        let definition =
            DEFINITION.replace("$machine", &machine).replace("$task_settings", task_settings);
        observer.call("apply", json!({ "machine": machine, "definition": definition })).unwrap();
        Queue { machine, client, observer }
    }

    /// Applies version 2, in which jobs invoke `task` instead of `work`. It declares no output.
    pub(crate) fn replace_task(&self, task: &str) {
        let definition = format!(
            r#"
            format = 1
            machine = "{}"
            version = 2
            initial = "Working"
            context.script = {{ type = "string", default = "[[]]" }}
            states.Working.invoke = {{ task = "{task}", onDone = "Done" }}
            states.Done.type = "final"
            "#,
            self.machine
        );
        let args = json!({ "machine": self.machine, "definition": definition });
        self.observer.call("apply", args).unwrap();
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

    /// Creates a job whose handler follows `script`, which has a list of steps for each attempt.
    #[track_caller]
    pub(crate) fn create_scripted(&self, id: &str, script: &Value) {
        self.create_with(id, &json!({ "script": script.to_string() }));
    }

    #[track_caller]
    pub(crate) fn create_with(&self, id: &str, context: &Value) {
        let job = json!({ "machine": self.machine, "id": id, "context": context });
        self.observer.call("create", job).unwrap();
    }

    /// Moves a job out of its state, which cancels its task.
    #[track_caller]
    pub(crate) fn cancel(&self, id: &str) {
        let proposal = json!({ "machine": self.machine, "id": id, "event": "cancel" });
        self.observer.call("propose", proposal).unwrap();
    }

    /// Ends the `hold` or `ignore` step of a job's handler.
    pub(crate) fn resume(&self, id: &str) {
        self.client.call("resume", json!({ "instance": id })).unwrap();
    }

    /// Starts a worker with one slot. `changes` replace arguments of `work`.
    pub(crate) fn work(&self, changes: &Value) -> Call {
        let mut args = json!({
            "name": self.client.name, "machines": [self.machine], "tasks": ["work", "undo"],
            "concurrency": 1, "stop_timeout_ms": TIMEOUT.as_millis(),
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
        self.stop_at(self.work(&json!({})), jobs, "Done");
        self.check(jobs);
    }

    /// The records of each job.
    pub(crate) fn histories(&self) -> BTreeMap<String, Vec<Value>> {
        let histories = self.observer.call("histories", json!({ "machine": self.machine }));
        serde_json::from_value(histories.unwrap()).unwrap()
    }

    /// The first record with this event in the history of a job.
    #[track_caller]
    pub(crate) fn record(&self, id: &str, event: &str) -> Value {
        let history = &self.histories()[id];
        let found = history.iter().find(|record| record["event"] == event);
        found.unwrap_or_else(|| panic!("{id} has no {event}: {history:?}")).clone()
    }

    pub(crate) fn get(&self, id: &str) -> Value {
        self.observer.call("get", json!({ "machine": self.machine, "id": id })).unwrap()
    }

    /// The open task of a job, or null.
    pub(crate) fn task(&self, id: &str) -> Value {
        self.get(id)["tasks"][0].clone()
    }

    /// Waits until the open task of a job has this status, and returns it.
    #[track_caller]
    pub(crate) fn wait_status(&self, id: &str, status: &str) -> Value {
        let reached = wait_until(status, || self.task(id)["status"] == status);
        assert!(reached.is_ok(), "the task is not {status}: {}", self.get(id));
        self.task(id)
    }

    /// Waits until a job is in a final state, and returns the record of the transition to it.
    #[track_caller]
    pub(crate) fn wait_end(&self, id: &str, state: &str) -> Value {
        let reached = wait_until(state, || self.get(id)["state"] == state);
        assert!(reached.is_ok(), "the job is not {state}: {}", self.get(id));
        self.histories()[id].iter().find(|record| record["to"] == state).unwrap().clone()
    }

    /// Checks that the jobs 0 to `jobs - 1` and no others were created, and that each has completed
    /// exactly once, with the output of its handler.
    #[track_caller]
    pub(crate) fn check(&self, jobs: usize) {
        let histories = self.histories();
        let finished = self.client.events("finished");
        assert_eq!(histories.len(), jobs, "{:?}", histories.keys());
        for id in (0..jobs).map(|id| id.to_string()) {
            let history = json!(histories[&id]);
            let ends: Vec<_> = histories[&id].iter().filter(|it| it["to"] == "Done").collect();
            let [end] = ends[..] else { panic!("job {id} must complete once: {history}") };
            assert_eq!(end["data"]["output"]["by"], self.client.name, "job {id}: {history}");
            assert!(finished.contains(&id), "no handler has finished job {id}: {history}");
            // A creation that is retried with a new key would be rejected.
            let is_duplicate = |record: &Value| record["code"] == "already_exists";
            assert!(!histories[&id].iter().any(is_duplicate), "job {id}: {history}");
            let starts = self.client.starts(&id);
            let attempts: BTreeSet<_> = starts.iter().map(|it| it["attempt"].as_u64()).collect();
            assert_eq!(attempts.len(), starts.len(), "an attempt has run twice: {starts:?}");
        }
    }
}

impl AsRef<str> for Queue {
    fn as_ref(&self) -> &str {
        self.client.name
    }
}
