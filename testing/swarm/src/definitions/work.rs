//! Draws the work that a transition causes: tasks, children and messages.

use serde_json::{Value, json};

use super::data::shared_fields;
use super::saga::compensates;
use super::states::depth;
use super::{Author, EVENTS, MACHINES, TASKS, name_of};
use crate::pick;
use crate::setup::{Feature, Scale};

impl Author<'_> {
    pub(super) fn task(&mut self) -> Value {
        let mut task = self.task_settings();
        task["input"] = shared_fields();
        task["output"] = shared_fields();
        task["output"]["note"] = self.maybe(200, |_| json!({ "type": "bool", "optional": true }));
        task["output"]["wide"] = self.wide_declaration();
        if self.has(Feature::FlowControl) {
            task["key"] = json!(format!("string({})", self.number()));
            task["priority"] = self.maybe(400, |it| json!(it.number()));
        }
        task
    }

    /// Draws the settings that an undo task can have too.
    pub(super) fn task_settings(&mut self) -> Value {
        let mut task = json!({
            "description": self.description(),
            "lease": self.one_of(&["1s", "10s"]),
            "timeout": self.one_of(&["10s", "1m"]),
            "retry": { "attempts": self.rng.between(1, 3), "delay": self.one_of(&["1ms", "1s"]), "maxDelay": "2s" },
        });
        if self.has(Feature::FlowControl) {
            task["ordered"] = self.maybe(200, |_| json!(true));
            task["concurrency"] =
                self.maybe(300, |it| it.one_of(&[json!({ "max": 2 }), json!({ "perKey": 1 })]));
            task["rate"] = self.maybe(300, |it| {
                it.one_of(&[json!({ "max": 3, "per": "2s" }), json!({ "perKey": 1, "per": "1s" })])
            });
        }
        task
    }

    pub(super) fn invoke(&mut self, path: &str) -> Value {
        let machine = self.other_machine().filter(|_| self.has(Feature::Children));
        if machine.is_none() && !self.has(Feature::Tasks) {
            return Value::Null;
        }
        let per_mille = if self.scale == Scale::Large { 900 } else { 250 };
        let is_list = self.has(Feature::FanOuts) && self.rng.chance(per_mille);
        let mut position = 0;
        let mut draw = |author: &mut Self| {
            let mut invoke = author.invocation(machine);
            author.add_undo(&mut invoke, path);
            // The feed gives only the name of an invocation, so those that are active together differ.
            if position > 0 || depth(path) != 1 {
                invoke["name"] = json!(format!("job{}_{position}", depth(path)));
            }
            position += 1;
            invoke
        };
        let invoke = if is_list { self.list(draw) } else { draw(self) };
        let first = invoke.get(0).unwrap_or(&invoke);
        self.invoked.push(json!(name_of(first)));
        invoke
    }

    /// Draws an invocation of a task, or of `machine`.
    fn invocation(&mut self, machine: Option<&str>) -> Value {
        let mut invoke = match machine.filter(|_| !self.has(Feature::Tasks) || self.rng.chance(500))
        {
            Some(machine) => self.child(machine),
            None => json!({ "task": self.one_of(&TASKS) }),
        };
        invoke["input"] = self.maybe(700, Self::shared_values);
        let mut result = "event.output.n";
        if self.has(Feature::FanOuts) && self.rng.chance(500) {
            let count = self.number();
            invoke["forEach"] = self.one_of(&[json!(4), json!(count), json!("ctx.list")]);
            invoke["input"] = json!({ "n": self.one_of(&["item", "index"]), "text": "ctx.text" });
            invoke["maxConcurrency"] = self.maybe(400, |it| it.one_of(&[1, 2]));
            invoke["failFast"] = self.maybe(300, |_| json!(false));
            result = pick(self.rng, &["event.completed", "size(event.outcomes)"]);
        }
        // With a transition for each of many invocations, a definition would exceed its size limit.
        let per_mille = if self.scale == Scale::Large { 50 } else { 700 };
        invoke["onDone"] = self.maybe(per_mille, |it| it.transitions(Some(result)));
        invoke["onError"] =
            self.maybe(per_mille, |it| it.transitions(Some("size(event.error.code)")));
        if self.saga.is_some() && !invoke["onError"].is_null() && self.rng.chance(400) {
            let states: Vec<_> = self.paths.iter().filter(|it| compensates(it)).collect();
            invoke["onError"] = json!(format!("#{}", pick(self.rng, &states)));
        }
        invoke
    }

    fn child(&mut self, machine: &str) -> Value {
        let mut invoke = json!({ "machine": machine, "id": self.maybe(200, Self::id), "output": shared_fields() });
        match self.rng.below(5) {
            0 => invoke["abandon"] = json!(true),
            1 => invoke["cancelEvent"] = self.one_of(&EVENTS),
            _ => {}
        }
        invoke
    }

    pub(super) fn send(&mut self) -> Value {
        let Some(machine) = self.other_machine() else { return Value::Null };
        self.with(Feature::Messages, 300, |it| {
            if it.rng.chance(300) { it.list(|it| it.message(machine)) } else { it.message(machine) }
        })
    }

    fn message(&mut self, machine: &str) -> Value {
        let context = self.shared_values();
        let mut data = self.maybe(500, Self::shared_values);
        if self.rng.chance(150) {
            data["extra"] = json!("1");
        }
        json!({
            "machine": machine,
            "id": self.id(),
            "event": self.one_of(&EVENTS),
            "data": data,
            "create": self.one_of(&[Value::Null, json!(true), context]),
        })
    }

    /// Picks a machine to invoke or to send a message to, if this one may reach any.
    fn other_machine(&mut self) -> Option<&'static str> {
        if self.has(Feature::Recursion) && self.rng.chance(100) {
            return self.rng.pick(&MACHINES).copied();
        }
        let own = MACHINES.iter().position(|machine| *machine == self.machine)?;
        self.rng.pick(&MACHINES[own + 1..]).copied()
    }
}
