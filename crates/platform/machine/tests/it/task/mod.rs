//! The rules of `docs/reference/tasks.md`. The helpers speak the JSON of the HTTP API, and the
//! clock moves only when a test says so.

mod attempts;
mod cancellation;
mod flow_control;
mod leases;
mod operations;
mod purges;
mod random;
mod streams;
mod suspects;
mod test_clock;

use std::sync::{Arc, mpsc};

use quorate_api::history::HistoryRecord;
use quorate_api::task::{self as api, Lease, LeasedTask, TaskQueue};
use quorate_machine::task::{Operation, TaskCommand, TaskReply};
use quorate_machine::{
    BulkJob, Command, Limits, MigrateCommand, Reply, StateObserver, Topic, View,
};
use quorate_replica::state_machine::StateMachine;
use quorate_store::Table;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::support::{Driver, summary};

const CONTEXT: &str = r#"
    context.key = { type = "string", default = "" }
    context.n = { type = "int", default = 0 }
    context.note = { type = "string", optional = true }
"#;

/// A plain job queue, followed by `settings` for its task.
fn queue(settings: &str) -> String {
    format!(
        r#"
        states.A.invoke = {{ task = "work", onDone = "Done" }}
        states.A.on.cancel = "Cancelled"
        states.Cancelled.type = "final"
        [tasks.work]
        key = "ctx.key"
        priority = "ctx.n"
        {settings}
        "#
    )
}

/// A registry with the machine `m`, which starts in `A` and has the final state `Done`.
struct Jobs {
    driver: Driver,
    version: u64,
}

fn read<T: DeserializeOwned>(body: Value) -> T {
    serde_json::from_value(body).unwrap()
}

fn instances(tasks: &[LeasedTask]) -> String {
    tasks.iter().map(|task| task.instance.as_str()).collect::<Vec<_>>().join(" ")
}

fn failure(code: &str) -> Value {
    json!({ "action": "fail", "error": { "code": code, "message": "no", "stack": "at main" } })
}

fn permanent(code: &str) -> Value {
    let mut report = failure(code);
    report["permanent"] = true.into();
    report
}

fn success(output: Value) -> Value {
    Value::from_iter([("action", "complete".into()), ("output", output)])
}

impl Jobs {
    fn new(chart: &str) -> Jobs {
        Jobs::with_limits(chart, Limits::default())
    }

    fn with_limits(chart: &str, limits: Limits) -> Jobs {
        let mut driver = Driver::new(limits);
        driver.tick_ms = 0;
        driver.clock_offset_ms = 1_000_000;
        let mut jobs = Jobs { driver, version: 0 };
        jobs.define(chart);
        jobs
    }

    fn define(&mut self, chart: &str) {
        self.version += 1;
        let header =
            format!("format = 1\nmachine = 'm'\nversion = {}\ninitial = 'A'", self.version);
        let source = format!("{header}\n{CONTEXT}\nstates.Done.type = 'final'\n{chart}");
        assert!(self.driver.define(&source).ends_with("new"));
    }

    fn create(&mut self, id: &str, context: &Value) -> String {
        let context = Some(context.to_string());
        summary(&self.driver.apply(&Command::Create {
            machine: "m".into(),
            id: id.into(),
            context,
        }))
    }

    /// Creates instances. The first letter of an id is its key, and each `+` or `-` in it changes
    /// its priority.
    fn add(&mut self, ids: &str) {
        for id in ids.split(' ') {
            let n: i64 = id.chars().map(|it| i64::from(it == '+') - i64::from(it == '-')).sum();
            let reply = self.create(id, &json!({ "key": id[..1], "n": n }));
            assert!(reply.starts_with("created"), "{reply}");
        }
    }

    fn propose(&mut self, line: &str) -> String {
        self.driver.line(&format!("propose m/{line}"))
    }

    fn delete(&mut self, id: &str) {
        let delete = Command::Delete {
            machine: "m".into(),
            id: id.into(),
            force: true,
            skip_undo: true,
            etag: None,
        };
        self.driver.apply(&delete);
    }

    /// Migrates all instances, whatever becomes of their tasks.
    fn migrate(&mut self) -> BulkJob {
        self.driver.migrate(MigrateCommand {
            restart: true,
            force: true,
            ..MigrateCommand::new("m")
        })
    }

    /// Lets time pass, and applies the wake entries that are due. Returns their number.
    fn wait(&mut self, delay_ms: u64) -> u64 {
        self.driver.clock_offset_ms += delay_ms;
        self.driver.fire_timeouts()
    }

    fn command(&self, operation: impl Into<Operation>) -> Command {
        let operation = operation.into();
        Command::Task(TaskCommand { machine: "m".into(), operation })
    }

    fn send(&mut self, operation: impl Into<Operation>) -> TaskReply {
        match self.driver.apply(&self.command(operation)) {
            Reply::Task(reply) => reply,
            other => panic!("{}", summary(&other)),
        }
    }

    fn poll_with(&mut self, mut body: Value) -> Vec<LeasedTask> {
        body.as_object_mut().unwrap().entry("worker").or_insert("w".into());
        let TaskReply::Polled { leases, .. } = self.send(read::<api::Poll>(body)) else { panic!() };
        let now_ms = self.driver.now_ms();
        self.driver.registry.leased_tasks("m", &leases, now_ms).unwrap()
    }

    fn poll(&mut self, max: u32) -> Vec<LeasedTask> {
        self.poll_with(json!({ "tasks": ["work"], "max": max }))
    }

    fn start(&mut self) -> Lease {
        self.poll(1)[0].lease
    }

    /// Returns the result, followed by the error if there is one.
    fn report(&mut self, lease: Lease, mut report: Value) -> String {
        report["lease"] = json!(lease);
        let reply = self.send(api::ReportTasks { reports: vec![read(report)] });
        let TaskReply::Polled { mut results, .. } = reply else { panic!() };
        let api::ReportResult { result, error } = results.remove(0).into();
        let error = error.map(|error| format!(" {}: {}", error.code, error.message));
        format!("{}{}", result.as_str(), error.unwrap_or_default())
    }

    fn complete(&mut self, lease: Lease) -> String {
        self.report(lease, success(json!({})))
    }

    /// Completes all tasks that can start, `slots` at a time, and returns their instances.
    fn drain(&mut self, slots: u32) -> String {
        let mut all = Vec::new();
        loop {
            let tasks = self.poll(slots);
            if tasks.is_empty() {
                return instances(&all);
            }
            tasks.iter().for_each(|task| assert_eq!(self.complete(task.lease), "completed"));
            all.extend(tasks);
        }
    }

    fn renew(&mut self, lease: Lease, progress: Option<Value>) -> String {
        let reply = self.send(api::Renew { leases: vec![api::Renewal { lease, progress }] });
        let TaskReply::Renewed(results) = reply else { panic!() };
        format!("{} {}", results[0].status.as_str(), results[0].expires_in_ms)
    }

    fn repair(&mut self, body: Value) -> quorate_machine::BulkJob {
        self.driver.repair("m", body)
    }

    fn update(&mut self, body: Value) {
        self.send(Operation::update("work", read(body)));
    }

    fn get(&self, id: &str) -> quorate_api::instance::Instance {
        self.driver.registry.instance("m", id).unwrap()
    }

    /// The state of an instance, and the status and the last error of each of its tasks.
    fn status(&self, id: &str) -> String {
        let instance = self.get(id);
        let mut words = vec![instance.state.as_str()];
        for task in &instance.tasks {
            words.push(task.status.as_str());
            words.extend(task.error.iter().map(|error| error.code.as_str()));
        }
        words.join(" ")
    }

    fn queue(&self) -> TaskQueue {
        let queues = self.driver.registry.task_queues("m").unwrap();
        queues.into_iter().find(|queue| queue.task == "work").unwrap()
    }

    fn history(&self, id: &str) -> Vec<HistoryRecord<String>> {
        self.driver.registry.history("m", id, None, 1_000).unwrap().records
    }

    fn snapshot(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.driver.registry.snapshot(1)(&mut bytes).unwrap();
        bytes
    }

    /// The number of keys that tasks have in the table, which follows the header of a snapshot.
    fn stored_keys(&self) -> usize {
        let mut table = Table::in_memory();
        table.restore(&mut &self.snapshot()[5..]).unwrap();
        table.range(&[48], &[64]).count()
    }
}

/// Collects the topics that the registry reports as changed.
struct Changes(mpsc::Receiver<Topic>);

struct TopicSender(mpsc::Sender<Topic>);

impl Changes {
    fn of(jobs: &mut Jobs) -> Changes {
        let (sender, receiver) = mpsc::channel();
        jobs.driver.registry.observe_state(Arc::new(TopicSender(sender)));
        Changes(receiver)
    }

    fn take(&self) -> Vec<Topic> {
        self.0.try_iter().collect()
    }
}

impl StateObserver for TopicSender {
    fn changed(&self, _: &View, topics: &[Topic]) {
        topics.iter().for_each(|topic| self.0.send(*topic).unwrap());
    }
}
