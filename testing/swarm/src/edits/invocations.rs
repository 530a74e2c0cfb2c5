//! Edits invocations. Each `invoke` is a list here.

use serde_json::{Value, json};

use super::{Release, find};
use crate::definitions::journal::{as_list, for_each_table};
use crate::definitions::saga::undo_task_of;
use crate::definitions::{EVENTS, NUMBERS, TASKS, is_invocation, name_of};
use crate::pick;

/// Some are in use in first versions, so that a rename can swap two names.
const NAMES: [&str; 5] = ["work", "job1_1", "pay", "pack", "ship"];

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

    pub(super) fn invocation(&mut self, key: Option<&str>) -> Option<&mut Value> {
        let pointer = self.locate(key)?;
        self.own().pointer_mut(&pointer)
    }

    /// Returns the `invoke` that has some invocation, and its index there.
    fn siblings(&mut self) -> Option<(&mut Value, usize)> {
        let pointer = self.locate(None)?;
        let (list, index) = pointer.rsplit_once('/')?;
        Some((self.own().pointer_mut(list)?, index.parse().ok()?))
    }

    pub(super) fn take_invocation(&mut self) -> Option<Value> {
        let (list, index) = self.siblings()?;
        let taken = as_list(list).remove(index);
        if as_list(list).is_empty() {
            *list = Value::Null;
        }
        Some(taken)
    }

    fn insert_invocation(&mut self, invocation: Value) -> Option<()> {
        let state = format!("/states/{}", self.state(true)?);
        let pointer =
            pick(self.rng, &["", &state, &state, &format!("{state}/states/A")]).to_owned();
        as_list(&mut self.own().pointer_mut(&pointer)?["invoke"]).insert(0, invocation);
        Some(())
    }

    pub(super) fn add_invocation(&mut self) -> Option<()> {
        let mut copy = self.invocation(None)?.clone();
        copy["name"] = json!(pick(self.rng, &NAMES));
        self.insert_invocation(copy)
    }

    pub(super) fn move_invocation(&mut self) -> Option<()> {
        let taken = self.take_invocation()?;
        self.insert_invocation(taken)
    }

    pub(super) fn reorder_invocations(&mut self) -> Option<()> {
        as_list(self.siblings()?.0).reverse();
        Some(())
    }

    /// If the new name is in use, the two are swapped.
    pub(super) fn rename_invocation(&mut self) -> Option<()> {
        let old = &*name_of(self.invocation(None)?).to_owned();
        let new = pick(self.rng, &NAMES);
        let other = |name: &str| [(old, new), (new, old)].into_iter().find(|it| it.0 == name);
        let mut renames = json!({});
        for_each_table(self.own(), &mut |table| {
            if let Some((from, to)) = other(name_of(table)).filter(|_| is_invocation(table)) {
                table["name"] = json!(to);
                renames[from] = json!(to);
            }
            for name in
                table.get_mut("compensate").and_then(Value::as_array_mut).into_iter().flatten()
            {
                if let Some((_, to)) = name.as_str().and_then(other) {
                    *name = json!(to);
                }
            }
        });
        if self.rng.chance(750) {
            self.own()["migrate"]["invocations"] = renames;
        }
        Some(())
    }

    pub(super) fn change_task(&mut self) -> Option<()> {
        let invocation = self.invocation(Some("task"))?;
        let new = TASKS.into_iter().find(|it| invocation["task"] != *it)?;
        let old = std::mem::replace(&mut invocation["task"], json!(new));
        let tasks = &mut self.own()["tasks"];
        if tasks[new].is_null() {
            tasks[new] = tasks[old.as_str()?].clone();
        }
        Some(())
    }

    pub(super) fn change_fan_out(&mut self, key: &str, values: &[Value]) -> Option<()> {
        let first = pick(self.rng, values);
        let value = &mut self.invocation(Some("forEach"))?[key];
        *value = std::iter::once(&first).chain(values).find(|it| *it != value)?.clone();
        Some(())
    }

    pub(super) fn change_items(&mut self) -> Option<()> {
        let items = pick(self.rng, &[json!(5), json!("ctx.list"), json!("ctx.n"), Value::Null]);
        self.invocation(None)?["forEach"] = items;
        Some(())
    }

    pub(super) fn change_input(&mut self) -> Option<()> {
        let number = pick(self.rng, &NUMBERS);
        let (field, value) = pick(
            self.rng,
            &[("n", number), ("n", number), ("n", "4 / ctx.n"), ("text", "ctx.peer")],
        );
        self.invocation(None)?["input"][field] = json!(value);
        Some(())
    }

    pub(super) fn change_key_or_priority(&mut self) -> Option<()> {
        let task = self.invocation(Some("task"))?["task"].as_str()?.to_owned();
        let key = pick(self.rng, &["key", "priority"]);
        self.own()["tasks"][task][key] = json!(pick(self.rng, &NUMBERS));
        Some(())
    }

    /// Lets `onDone` read all outputs. Those of tasks get a limit that stored ones may exceed.
    pub(super) fn collect_outputs(&mut self) -> Option<()> {
        let invocation = self.invocation(Some("forEach"))?;
        invocation["onDone"] = json!({ "assign": { "list": "event.outputs.map(x, x.n)" } });
        if let Value::String(task) = invocation["task"].clone() {
            self.own()["tasks"][task]["output"]["n"]["max"] = json!(self.rng.between(3, 4));
        }
        Some(())
    }

    pub(super) fn change_undo(&mut self) -> Option<()> {
        let invocation = self.invocation(None)?;
        let task = undo_task_of(invocation);
        let has_undo = invocation["undo"] != task;
        invocation["undo"] = json!(has_undo.then_some(task));
        invocation["accumulate"] = json!(has_undo.then_some(true));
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
