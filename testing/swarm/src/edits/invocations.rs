//! Edits what invocations expect of tasks and children. Each `invoke` is a list here.

use serde_json::{Value, json};

use super::{Release, find};
use crate::definitions::chart::{EVENTS, INVOKED_TASKS};
use crate::definitions::{as_list, is_invocation, name_of};
use crate::pick;

impl Release<'_> {
    /// Returns the pointer of an invocation that has `key`. Mostly, the subject has a run of it.
    fn locate(&mut self, key: Option<&str>) -> Option<String> {
        let runs = self.runs.clone();
        let fits = |it: &Value| is_invocation(it) && key.is_none_or(|key| it.get(key).is_some());
        let mut found =
            find(self.own(), &|it| fits(it) && runs.iter().any(|run| run.name == name_of(it)));
        if self.rng.chance(200) || found.is_empty() {
            found = find(self.own(), &fits);
        }
        self.rng.pick(&found).cloned()
    }

    fn invocation(&mut self, key: Option<&str>) -> Option<&mut Value> {
        let pointer = self.locate(key)?;
        self.own().pointer_mut(&pointer)
    }

    pub(super) fn remove_invocation(&mut self) -> Option<()> {
        let pointer = self.locate(None)?;
        let (list, index) = pointer.rsplit_once('/')?;
        let list = self.own().pointer_mut(list)?;
        as_list(list).remove(index.parse().ok()?);
        if as_list(list).is_empty() {
            *list = Value::Null;
        }
        Some(())
    }

    pub(super) fn change_task(&mut self) -> Option<()> {
        let invocation = self.invocation(Some("task"))?;
        let new = INVOKED_TASKS.into_iter().find(|it| invocation["task"] != *it)?;
        invocation["name"] = json!(name_of(invocation));
        let old = std::mem::replace(&mut invocation["task"], json!(new));
        let tasks = &mut self.own()["tasks"];
        if tasks[new].is_null() {
            tasks[new] = tasks[old.as_str()?].clone();
        }
        Some(())
    }

    /// Lets `onDone` read all outputs. Those of tasks get a limit that stored ones may exceed.
    pub(super) fn collect_outputs(&mut self) -> Option<()> {
        let invocation = self.invocation(Some("forEach"))?;
        invocation["onDone"] = json!({ "assign": { "list": "event.outputs.map(x, x.value)" } });
        if let Value::String(task) = invocation["task"].clone() {
            self.own()["tasks"][task]["output"]["value"]["max"] = json!(self.rng.between(1, 2));
        }
        Some(())
    }

    pub(super) fn change_cancel_event(&mut self) -> Option<()> {
        let event = self.rng.chance(750).then(|| pick(self.rng, &EVENTS));
        let invocation = self.invocation(Some("machine"))?;
        invocation["cancelEvent"] = json!(event);
        invocation["abandon"] = json!(event.is_none().then_some(true));
        Some(())
    }
}
