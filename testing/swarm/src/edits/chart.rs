//! Edits states and events.

use serde_json::{Value, json};

use super::{Release, find, toggle};
use crate::definitions::journal::for_each_table;
use crate::definitions::saga::{UNDO, undoable_names};
use crate::definitions::{EVENTS, is_invocation, is_message};
use crate::pick;

/// The names that an unfinished state at the top level can have.
const STATES: [&str; 4] = ["A", "B", "C", "E"];

/// Gives an event a payload, and a handler at the top level.
pub(super) fn declare_event(source: &mut Value, event: &str) {
    source["events"][event] = source["events"]["set"].clone();
    if source["on"][event].is_null() {
        source["on"][event] = if event == "cancel" {
            json!(format!("#{}", if source["states"][UNDO].is_null() { "Failed" } else { UNDO }))
        } else {
            json!({ "assign": { "n": "(ctx.n + 1) % 5" } })
        };
    }
}

/// Replaces a path, and the start of the paths below it, in all strings.
fn replace_path(value: &mut Value, old: &str, new: &str) {
    match value {
        Value::String(text) if text.split('.').next() == Some(old) => {
            text.replace_range(..old.len(), new)
        }
        Value::Array(items) => items.iter_mut().for_each(|it| replace_path(it, old, new)),
        Value::Object(members) => members.values_mut().for_each(|it| replace_path(it, old, new)),
        Value::String(_) | Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

impl Release<'_> {
    /// Picks the name of a state that exists, or of one that does not.
    pub(super) fn state(&mut self, exists: bool) -> Option<&'static str> {
        let mut names = STATES.to_vec();
        names.retain(|name| self.own()["states"].get(name).is_some() == exists);
        self.rng.pick(&names).copied()
    }

    pub(super) fn rename_state(&mut self) -> Option<()> {
        let old = self.state(true)?;
        let new = self.state(false)?;
        let is_declared = self.rng.chance(850);
        let source = self.own();
        source["states"][new] = source["states"][old].take();
        replace_path(source, &format!("#{old}"), &format!("#{new}"));
        for pointer in ["/initial", "/on/set/from", "/states/Set/on"] {
            if let Some(value) = source.pointer_mut(pointer) {
                replace_path(value, old, new);
            }
        }
        if is_declared {
            source["migrate"]["states"][old] = json!(new);
        }
        Some(())
    }

    pub(super) fn map_state(&mut self) -> Option<()> {
        let from = self.state(true)?;
        let to = self.state(true).filter(|to| *to != from).unwrap_or("Done");
        self.own()["migrate"]["states"][from] = json!(to);
        Some(())
    }

    pub(super) fn toggle_commit(&mut self) -> Option<()> {
        let state = self.state(true)?;
        let state = pick(self.rng, &[state, "Done", "Failed"]);
        toggle(self.own()["states"].get_mut(state)?, "commit");
        Some(())
    }

    /// Lets a `compensate` state select other invocations.
    pub(super) fn change_compensation(&mut self) -> Option<()> {
        let mut names = undoable_names(self.own());
        names.retain(|_| self.rng.chance(600));
        let states = find(self.own(), &|it| it.get("compensate").is_some());
        let pointer = self.rng.pick(&states)?;
        self.own().pointer_mut(pointer)?["compensate"] =
            if names.is_empty() { json!(true) } else { json!(names) };
        Some(())
    }

    /// Adds an event that an earlier edit has removed.
    pub(super) fn add_event(&mut self) -> Option<()> {
        let event = EVENTS.into_iter().find(|it| self.own()["events"].get(it).is_none())?;
        if self.rng.chance(800) {
            declare_event(self.own(), event);
        }
        let replaced = pick(self.rng, &EVENTS);
        self.switch_senders(replaced, event);
        Some(())
    }

    pub(super) fn remove_event(&mut self) -> Option<()> {
        let event = self
            .deferred_event()
            .unwrap_or_else(|| pick(self.rng, &["go", "next", "cancel", "log.line"]));
        self.own()["events"].as_object_mut()?.remove(event)?;
        for_each_table(self.own(), &mut |table| {
            if let Some(on) = table.get_mut("on") {
                on[event] = Value::Null;
            }
        });
        self.switch_senders(event, "set");
        Some(())
    }

    /// Half of the time, lets the same release send the subject's machine `new` in place of `old`.
    fn switch_senders(&mut self, old: &str, new: &str) {
        if self.rng.chance(500) {
            return;
        }
        for source in self.sources.values_mut() {
            for_each_table(source, &mut |table| {
                if table["machine"] != self.subject.machine || table["abandon"] == true {
                    return;
                }
                if is_message(table) && table["event"] == old {
                    table["event"] = json!(new);
                } else if is_invocation(table)
                    && table["cancelEvent"].as_str().unwrap_or("cancel") == old
                {
                    table["cancelEvent"] = json!(new);
                }
            });
        }
    }
}
