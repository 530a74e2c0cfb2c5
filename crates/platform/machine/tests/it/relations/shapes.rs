//! The ways to write an `invoke`, behind one interface, so that one test covers all of them.

use std::collections::BTreeMap;

use quorate_api::task::LeasedTask;
use quorate_machine::{Filter, Limits};
use serde_json::{Value, json};

use super::Machines;

/// A child that behaves like a task. After its cancellation, it can still complete or fail.
pub(super) const WORKER: &str = r#"
    context.n.type = "int"
    context.result = { type = "json", optional = true }
    context.cancelled = { type = "bool", default = false }
    events.complete.payload.result.type = "json"
    states.A.on.complete = { target = "Done", assign.result = "event.result" }
    states.A.on.cancel.assign.cancelled = "true"
    states.A.on.declined = "Declined"
    states.A.on.offline = "Offline"
    states.Done = { type = "final", output.result = "ctx.result" }
    states.Declined = { type = "final", error = "declined" }
    states.Offline = { type = "final", error = "offline" }
"#;

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(super) enum Form {
    Single,
    List,
    ForEach,
}

#[derive(Copy, Clone, Debug)]
pub(super) struct Shape {
    pub(super) form: Form,
    pub(super) has_children: bool,
}

/// Lets the event `stop` leave `A`, and waits for the cancelled items.
pub(super) const STOPPABLE: &str = r#"
    states.A.on.stop = "Stopping"
    states.Stopping = { compensate = true, onDone = "Stopped" }
    states.Stopped.type = "final"
"#;

impl Shape {
    pub(super) fn all() -> impl Iterator<Item = Shape> {
        Shape::of(&[Form::Single, Form::List, Form::ForEach])
    }

    /// Each of the forms with tasks, and with children.
    pub(super) fn of(forms: &[Form]) -> impl Iterator<Item = Shape> {
        forms
            .iter()
            .flat_map(|&form| [false, true].map(|has_children| Shape { form, has_children }))
    }

    /// The input `n` of each item.
    pub(super) fn items(self) -> Vec<u64> {
        if self.form == Form::Single { vec![0] } else { vec![0, 1, 2] }
    }

    /// The kind of the work, as incidents name it.
    pub(super) fn kind(self) -> &'static str {
        if self.has_children { "child" } else { "task" }
    }

    /// A chart whose state `A` invokes the items, and then takes `on_done`. Each invocation has the
    /// further `keys`. That of item 0 is called `work`.
    pub(super) fn chart(self, on_done: &str, keys: &[&str], rest: &str) -> String {
        let work = if self.has_children {
            "machine = 'work', output.result.type = 'int'"
        } else {
            "task = 'work'"
        };
        let table = |own: &str| format!("{{ {} }}", [&[work, own], keys].concat().join(", "));
        let invoke = match self.form {
            Form::Single => table(&format!("input.n = '0', onDone = {on_done}")),
            Form::ForEach => {
                table(&format!("forEach = 'ctx.items', input.n = 'index', onDone = {on_done}"))
            }
            Form::List => {
                let own = [
                    "input.n = '0'",
                    "name = 'second', input.n = '1'",
                    "name = 'third', input.n = '2'",
                ];
                format!("[{}]\nstates.A.onDone = {on_done}", own.map(table).join(", "))
            }
        };
        let task = if self.has_children { "" } else { "tasks.work.output.result.type = 'int'" };
        format!(
            r#"
            context.items = {{ type = "list", items = "string", default = ["a", "b", "c"] }}
            context.seen = {{ type = "list", items = "string", optional = true }}
            context.flag = {{ type = "int", default = 0 }}
            on.flag.assign.flag = "1"
            {task}
            states.A.invoke = {invoke}
            states.Done.type = "final"
            {rest}
            "#
        )
    }
}

/// The instance `m/p`, and the workers or children that run its items.
pub(super) struct Invoker {
    pub(super) machines: Machines,
    shape: Shape,
    pub(super) tasks: BTreeMap<u64, LeasedTask>,
    /// The children as `MACHINE/ID`.
    pub(super) children: BTreeMap<u64, String>,
}

impl Invoker {
    /// Only defines the machines. An entry starts one item, so a test can stop a run halfway.
    pub(super) fn define(shape: Shape, chart: &str) -> Invoker {
        let limits = Limits { max_items_per_step: 1, background_budget: 1, ..Limits::default() };
        let machines = Machines::with_limits(&[("work", WORKER), ("m", chart)], limits);
        Invoker { machines, shape, tasks: BTreeMap::new(), children: BTreeMap::new() }
    }

    /// Creates the instance, and begins to work on the items that start.
    pub(super) fn start(shape: Shape, chart: &str) -> Invoker {
        let mut invoker = Invoker::define(shape, chart);
        invoker.machines.create("m/p", json!({}));
        invoker.begin();
        invoker
    }

    /// Begins to work on the items that have started since the last call, and returns their inputs.
    pub(super) fn begin(&mut self) -> Vec<u64> {
        let mut begun = Vec::new();
        if self.shape.has_children {
            let registry = &self.machines.driver.registry;
            for child in registry.list("work", &Filter::default(), 100, None).unwrap().instances {
                let target = format!("work/{}", child.id);
                let n = self.machines.field(&target, "n").as_u64().unwrap();
                if child.state == "A" && self.children.insert(n, target.clone()) != Some(target) {
                    begun.push(n);
                }
            }
        } else {
            for task in self.machines.poll("m/work") {
                let n = task.input["n"].as_u64().unwrap();
                self.tasks.insert(n, task);
                begun.push(n);
            }
        }
        begun.sort_unstable();
        begun
    }

    pub(super) fn complete_with(&mut self, n: u64, result: &Value) {
        let output = json!({ "result": result });
        if self.shape.has_children {
            let reply =
                self.machines.propose(&format!("{} complete data={output}", self.children[&n]));
            assert!(reply.starts_with("A -complete->"), "{reply}");
        } else {
            let report = json!({ "action": "complete", "output": output });
            assert_ne!(self.machines.report("m", &self.tasks[&n], report), "lease_lost");
        }
    }

    /// Completes each item with the result `n + 10`.
    pub(super) fn complete(&mut self, items: &[u64]) {
        items.iter().for_each(|n| self.complete_with(*n, &json!(n + 10)));
    }

    /// Fails an item for good. `code` is `declined` or `offline`.
    pub(super) fn fail(&mut self, n: u64, code: &str) {
        if self.shape.has_children {
            let reply = self.machines.propose(&format!("{} {code}", self.children[&n]));
            assert!(reply.starts_with("A -"), "{reply}");
        } else {
            self.machines.fail("m", &self.tasks[&n], code);
        }
    }

    /// The items that have been asked to stop, and have not ended.
    pub(super) fn cancelling(&self) -> Vec<u64> {
        let leases = self.machines.driver.registry.cancelled_leases("m", "w").unwrap();
        let tasks = self.tasks.iter().filter(|(_, task)| leases.contains(&task.lease));
        let children = self.children.iter().filter(|(_, child)| {
            self.machines.state(child) == "A" && self.machines.field(child, "cancelled") == true
        });
        tasks.map(|(n, _)| *n).chain(children.map(|(n, _)| *n)).collect()
    }

    pub(super) fn state(&self) -> String {
        self.machines.state("m/p")
    }

    pub(super) fn seen(&self) -> Value {
        self.machines.field("m/p", "seen")
    }
}

impl Drop for Invoker {
    #[allow(clippy::print_stderr, reason = "a failed assertion does not know its shape")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the test has failed for {:?}", self.shape);
        }
    }
}
