//! Adds and removes events.

use serde_json::{Value, json};

use super::{Release, find};
use crate::definitions::chart::{EVENTS, FINISH};
use crate::definitions::data::payload_declaration;

use crate::definitions::{for_each_table, is_invocation, is_message};
use crate::pick;

/// Gives an event a payload that accepts any message, and a handler if it has none.
pub(super) fn declare_event(source: &mut Value, event: &str) {
    source["events"][event]["payload"] = payload_declaration();
    source["events"][event]["payload"]["value"]["default"] = json!(2);
    if find(source, &|it| it["on"].get(event).is_some()).is_empty() {
        source["on"][event] = json!({ "assign": { "trail": "ctx.trail + 1" } });
    }
}

impl Release<'_> {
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
        let event = self.deferred_event().unwrap_or_else(|| pick(self.rng, &EVENTS));
        self.own()["events"].as_object_mut()?.remove(event)?;
        for_each_table(self.own(), &mut |table| {
            if let Some(on) = table.get_mut("on") {
                on[event] = Value::Null;
            }
        });
        self.switch_senders(event, FINISH);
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
