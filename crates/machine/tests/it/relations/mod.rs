//! The rules of `docs/reference/children.md` and `docs/reference/messages.md`.

mod children;
mod deferred;
mod messages;
mod operations;
mod peers;
mod suspensions;

use quorate_api::history::{HistoryKind, HistoryRecord};
use quorate_api::instance::Instance;
use quorate_api::relations::FanOutItem;
use quorate_api::task::{self as api, LeasedTask};
use quorate_machine::task::{Operation, TaskCommand, TaskReply};
use quorate_machine::{Command, Limits, Reply};
use serde_json::{Value, json};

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
        states.Stopping.on."invoke.stopped" = "Stopped"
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
/// followed by the timer entries that are due, as in a cluster.
struct Machines {
    driver: Driver,
}

fn split(target: &str) -> (String, String) {
    let (machine, id) = target.split_once('/').unwrap();
    (machine.to_owned(), id.to_owned())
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
        self.apply(&Command::Delete { machine, id, force: true, etag: None })
    }

    fn abandon(&mut self, target: &str) -> String {
        let (machine, id) = split(target);
        self.apply(&Command::Abandon { machine, id })
    }

    fn migrate(&mut self, machine: &str) -> String {
        self.apply(&Command::Migrate { machine: machine.into(), after: None, version: None })
    }

    fn wait(&mut self, delay_ms: u64) -> u64 {
        self.driver.clock_offset_ms += delay_ms;
        self.driver.fire_timeouts()
    }

    fn send_task_command(&mut self, machine: &str, operation: Operation) -> TaskReply {
        let command = TaskCommand { machine: machine.into(), cluster: 0, operation };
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
        self.driver.registry.leased_tasks(&machine, &leases, 0, self.driver.now_ms()).unwrap()
    }

    fn report(&mut self, machine: &str, task: &LeasedTask, mut report: Value) -> &'static str {
        report["lease"] = json!(task.lease);
        let reports = api::ReportTasks { reports: vec![serde_json::from_value(report).unwrap()] };
        let reply = self.send_task_command(machine, reports.into());
        let TaskReply::Polled { mut results, .. } = reply else { panic!() };
        api::ReportResult::from(results.remove(0)).result.as_str()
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

    fn children(&self, target: &str) -> Vec<FanOutItem> {
        let (machine, id) = split(target);
        self.driver.registry.children(&machine, &id, 1_000, None).unwrap().items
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

    /// What `quorate doctor` would report about fan-outs.
    fn findings(&self) -> String {
        let blocked = self.driver.registry.blocked_fan_outs().unwrap();
        blocked.iter().map(|it| format!("{}/{}: {}", it.machine, it.id, it.problem)).collect()
    }
}
