//! The work that a write causes: invocations, messages and deferred events, and what happens when
//! it must wait or fails.

mod children;
mod compensation;
mod deferred;
mod deployments;
mod incidents;
mod invocations;
mod isolation;
mod limits;
mod messages;
mod migration;
mod operations;
mod parent_cancel;
mod peers;
mod regions;
mod shapes;
mod spawn;
mod suspensions;
mod waiting;

use quorate_api::history::{HistoryKind, HistoryRecord};
use quorate_api::incident::IncidentFilter;
use quorate_api::instance::Instance;
use quorate_api::relations::InvocationItem;
use quorate_api::task::{self as api, LeasedTask};
use quorate_machine::task::{Operation, TaskCommand, TaskReply};
use quorate_machine::{Command, Limits, MigrateCommand, Reply};
use quorate_replica::state_machine::StateMachine;
use serde_json::{Value, json};

use crate::store::snapshot::snapshot_bytes;
use crate::support::{Driver, summary};

/// A child that works until it is told to end, and needs an event to finish its compensation.
const CHILD: &str = r#"
    context.n = { type = "int", default = 0 }
    states.A.on = { finish = "Done", fail = "Failed", cancel = "Undoing", stick = "Stuck" }
    states.Stuck.on.finish = "Done"
    states.Undoing.on = { undone = "Cancelled", cancel = "ignore" }
    states.Done = { type = "final", output.square = "ctx.n * ctx.n", retain = "1h" }
    states.Failed = { type = "final", error = "broken" }
    states.Cancelled = { type = "final", error = "cancelled" }
"#;

/// A parent that invokes `ctx.n` children with these further `keys`.
fn parent(keys: &str) -> String {
    format!(
        r#"
        context.n = {{ type = "int", default = 2 }}
        context.code = {{ type = "string", optional = true }}
        states.A.on.stop = "Stopping"
        states.Stopping = {{ compensate = true, onDone = "Stopped" }}
        states.Done.on.again = "A"
        states.Failed.type = "final"
        states.Stopped = {{ type = "final", retain = "1h" }}

        [states.A.invoke]
        machine = "child"
        forEach = "ctx.n"
        input.n = "item"
        onDone = "Done"
        onError = {{ target = "Failed", assign.code = "event.error.code" }}
        {keys}
        "#
    )
}

/// A registry whose machines start in `A`. Instances are written `MACHINE/ID`. Each command is
/// followed by the wake entries that are due, as in a cluster, and by an audit.
struct Machines {
    driver: Driver,
}

fn split(target: &str) -> (String, String) {
    let (machine, id) = target.split_once('/').unwrap();
    (machine.to_owned(), id.to_owned())
}

fn creation(target: &str) -> Command {
    let (machine, id) = split(target);
    Command::Create { machine, id, context: None }
}

/// The name that a variant has in JSON.
fn name_of(variant: impl serde::Serialize) -> String {
    json!(variant).as_str().unwrap().to_owned()
}

impl Machines {
    fn new(charts: &[(&str, &str)]) -> Machines {
        Machines::with_limits(charts, Limits::default())
    }

    fn with_limits(charts: &[(&str, &str)], limits: Limits) -> Machines {
        let mut driver = Driver::new(limits);
        driver.tick_ms = 0;
        driver.clock_offset_ms = 1_000_000;
        let mut machines = Machines { driver };
        charts.iter().for_each(|(name, chart)| machines.define(name, 1, chart));
        machines
    }

    /// Like [`new`](Self::new), and has the instance `m/p`.
    fn start(charts: &[(&str, &str)]) -> Machines {
        let mut machines = Machines::new(charts);
        machines.create("m/p", json!({}));
        machines
    }

    /// Has the instance `parent/p` of [`parent`], with its children `child/p.1.0` and `child/p.1.1`.
    fn family(keys: &str) -> Machines {
        let mut machines = Machines::new(&[("child", CHILD), ("parent", &parent(keys))]);
        machines.create("parent/p", json!({}));
        machines
    }

    fn define(&mut self, name: &str, version: u64, chart: &str) {
        let header = format!("format = 1\nmachine = '{name}'\nversion = {version}\ninitial = 'A'");
        let reply = self.driver.define(&format!("{header}\n{chart}"));
        assert!(reply.ends_with("new"), "{reply}");
    }

    fn apply(&mut self, command: &Command) -> String {
        let reply = summary(&self.driver.apply(command));
        self.wait(0);
        reply
    }

    #[expect(clippy::needless_pass_by_value, reason = "callers write `json!(…)`")]
    fn create(&mut self, target: &str, context: Value) -> String {
        let (machine, id) = split(target);
        self.apply(&Command::Create { machine, id, context: Some(context.to_string()) })
    }

    fn propose(&mut self, line: &str) -> String {
        self.apply(&crate::support::propose(line))
    }

    fn delete(&mut self, target: &str) -> String {
        let (machine, id) = split(target);
        self.apply(&Command::Delete { machine, id, force: true, skip_undo: false, etag: None })
    }

    fn abandon(&mut self, target: &str) -> String {
        let (machine, id) = split(target);
        self.apply(&Command::Abandon { machine, id })
    }

    fn migrate(&mut self, machine: &str) -> String {
        self.apply(&Command::Migrate(MigrateCommand::new(machine)))
    }

    fn wait(&mut self, delay_ms: u64) -> u64 {
        self.driver.clock_offset_ms += delay_ms;
        let entries = self.driver.fire_timeouts();
        assert_eq!(self.driver.registry.audit(), Vec::<String>::new());
        entries
    }

    /// Lets enough time pass for a little waiting work to be tried again.
    fn retry_waiting(&mut self) {
        for _ in 0..6 {
            self.wait(Limits::default().retry_pause_ms);
        }
    }

    /// Defines the next version of a machine, and migrates its instance `p` with all others.
    fn upgrade(&mut self, machine: &str, chart: &str) {
        self.define(machine, self.get(&format!("{machine}/p")).version + 1, chart);
        let reply = self.migrate(machine);
        assert!(reply.ends_with(", 0 not"), "{reply}");
    }

    /// Replaces the state by its snapshot, which loses whatever is only in memory.
    fn restart(&mut self) {
        let snapshot = snapshot_bytes(&self.driver.registry);
        self.driver.registry.restore(&mut &snapshot[..]).unwrap();
    }

    /// Returns how many incidents were repaired, followed by the code of each failure.
    fn repair(&mut self, machine: &str, request: Value) -> String {
        let step = self.driver.repair(machine, request);
        self.wait(0);
        let mut parts = vec![format!("{} repaired", step.counts.changed)];
        parts.extend(step.failures.iter().map(|(_, it)| it.code().to_owned()));
        parts.join(", ")
    }

    fn retry(&mut self, machine: &str) -> String {
        self.repair(machine, json!({ "action": "retry", "filter": {} }))
    }

    fn resolve(&mut self, machine: &str, output: &Value) -> String {
        self.repair(machine, json!({ "action": "resolve", "filter": {}, "output": output }))
    }

    fn discard(&mut self, machine: &str) -> String {
        self.repair(machine, json!({ "action": "discard", "filter": {} }))
    }

    fn send_task_command(&mut self, machine: &str, operation: Operation) -> TaskReply {
        let command = TaskCommand { machine: machine.into(), operation };
        let reply = self.driver.apply(&Command::Task(command));
        self.wait(0);
        match reply {
            Reply::Task(reply) => reply,
            other => panic!("{}", summary(&other)),
        }
    }

    /// Leases up to 1,000 tasks. `queue` is `MACHINE/TASK`.
    fn poll(&mut self, queue: &str) -> Vec<LeasedTask> {
        let (machine, task) = split(queue);
        let poll = json!({ "worker": "w", "tasks": [task], "max": 1_000 });
        let poll: api::Poll = serde_json::from_value(poll).unwrap();
        let reply = self.send_task_command(&machine, poll.into());
        let TaskReply::Polled { leases, .. } = reply else { panic!() };
        self.driver.registry.leased_tasks(&machine, &leases, self.driver.now_ms()).unwrap()
    }

    fn report(&mut self, machine: &str, task: &LeasedTask, mut report: Value) -> &'static str {
        report["lease"] = json!(task.lease);
        let reports = api::ReportTasks { reports: vec![serde_json::from_value(report).unwrap()] };
        let reply = self.send_task_command(machine, reports.into());
        let TaskReply::Polled { mut results, .. } = reply else { panic!() };
        api::ReportResult::from(results.remove(0)).result.as_str()
    }

    /// Fails a task for good.
    fn fail(&mut self, machine: &str, task: &LeasedTask, code: &str) {
        let error = json!({ "code": code, "message": "no" });
        let report = json!({ "action": "fail", "permanent": true, "error": error });
        assert_ne!(self.report(machine, task, report), "lease_lost");
    }

    fn used_bytes(&self) -> u64 {
        self.driver.registry.storage_usage().used_bytes
    }

    fn find(&self, target: &str) -> Option<Instance> {
        let (machine, id) = split(target);
        self.driver.registry.instance(&machine, &id).ok()
    }

    fn get(&self, target: &str) -> Instance {
        self.find(target).unwrap_or_else(|| panic!("{target} does not exist"))
    }

    fn state(&self, target: &str) -> String {
        self.get(target).state
    }

    fn field(&self, target: &str, name: &str) -> Value {
        self.get(target).context.get(name).cloned().unwrap_or_default()
    }

    fn count(&self, machine: &str) -> u64 {
        self.driver.registry.count(machine).unwrap().total
    }

    fn children(&self, target: &str) -> Vec<InvocationItem> {
        let (machine, id) = split(target);
        self.driver.registry.children(&machine, &id, None, 1_000, None).unwrap().items
    }

    fn history(&self, target: &str) -> Vec<HistoryRecord<String>> {
        let (machine, id) = split(target);
        self.driver.registry.history(&machine, &id, None, 1_000).unwrap().records
    }

    /// The events in the history. A rejected one is followed by its code.
    fn events(&self, target: &str) -> String {
        let events = self.history(target).into_iter().filter_map(|record| match record.kind {
            HistoryKind::Committed { event, .. } => Some(event),
            HistoryKind::Rejected { event, code, .. } => {
                Some(format!("{}:{}", event?, code.as_str()))
            }
            _ => None,
        });
        events.collect::<Vec<_>>().join(" ")
    }

    /// The incidents of a machine, each as `INSTANCE KIND NAME: CODE`.
    fn incidents(&self, machine: &str) -> String {
        let list = self.driver.registry.incidents(machine, &IncidentFilter::default(), 100, None);
        let lines = list.unwrap().incidents.into_iter().map(|it| {
            format!("{} {} {}: {}", it.instance, name_of(it.kind), it.name, it.error.code)
        });
        lines.collect::<Vec<_>>().join("; ")
    }

    /// The waiting work of a machine, each as `INSTANCE KIND NAME: REASON`.
    fn waiting(&self, machine: &str) -> String {
        let list = self.driver.registry.waiting_work(machine, 100, None);
        let lines = list.unwrap().waiting.into_iter().map(|it| {
            format!("{} {} {}: {}", it.instance, name_of(it.kind), it.name, name_of(it.reason))
        });
        lines.collect::<Vec<_>>().join("; ")
    }
}
