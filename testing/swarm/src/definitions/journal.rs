//! Makes a definition note in its context which states it enters, and what it sends and appends.
//!
//! The feed has the context of each revision. So the ledger learns what work a transition has caused
//! without an interpreter of its own, and without asking the code that must do that work.
//!
//! The field `journal` has the notes of the log time in the field `stamp`. Each note ends with `;`.
//!
//! | note | meaning |
//! |---|---|
//! | `A.B` | The state was entered. |
//! | `second 1 start,second 2 next,+` | One transition, entry or exit has sent these messages, and appended an item. |

use serde_json::{Map, Value, json};

use super::chart::STREAM;
use super::{as_list, for_each_table};

/// The keys of an `entry` or an `exit` that are not assignments.
const EFFECTS: [&str; 2] = ["append", "send"];

/// What one revision has added to the journal.
#[derive(Debug, Default)]
pub(crate) struct Notes<'a> {
    pub(crate) entered: Vec<&'a str>,
    pub(crate) sent: Vec<Sent<'a>>,
    /// The `text` of each item, which is like the tag of a message.
    pub(crate) appended: Vec<String>,
}

#[derive(Debug)]
pub(crate) struct Sent<'a> {
    pub(crate) machine: &'a str,
    pub(crate) id: &'a str,
    pub(crate) event: &'a str,
    /// The `text` in the data of the message. It differs for all messages of one sender.
    pub(crate) tag: String,
}

/// How far the journal of an instance has been read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cursor {
    stamp: String,
    offset: usize,
}

impl Cursor {
    /// Reads the context of the next revision.
    pub(crate) fn read<'a>(&mut self, context: &'a Map<String, Value>) -> Notes<'a> {
        let field = |name: &str| context[name].as_str().expect("it is a string");
        if self.stamp != field("stamp") {
            *self = Cursor { stamp: field("stamp").to_owned(), offset: 0 };
        }
        let mut notes = Notes::default();
        for note in field("journal")[self.offset..].split_terminator(';') {
            self.offset += note.len() + 1;
            for (position, part) in note.split(',').enumerate() {
                let tag = || format!("{}{}/{position}", self.stamp, self.offset);
                if let [machine, id, event] = part.split(' ').collect::<Vec<_>>()[..] {
                    notes.sent.push(Sent { machine, id, event, tag: tag() });
                } else if part == "+" {
                    notes.appended.push(tag());
                } else {
                    notes.entered.push(part);
                }
            }
        }
        notes
    }
}

pub(super) fn add_to(definition: &mut Value) {
    for name in ["journal", "stamp"] {
        definition["context"][name] = json!({ "type": "string", "default": "" });
    }
    convert_state_actions(definition, to_transition);
    note_entries(definition, "");
    for_each_table(definition, &mut note_effects);
    convert_state_actions(definition, from_transition);
}

fn convert_state_actions(definition: &mut Value, convert: fn(Value) -> Value) {
    for_each_table(definition, &mut |state| {
        for key in ["entry", "exit"] {
            if let Some(actions) = state.get_mut(key) {
                *actions = convert(actions.take());
            }
        }
    });
}

/// Writes an `entry` or an `exit` like a transition, so that one function can add notes to both.
fn to_transition(mut actions: Value) -> Value {
    let mut transition = json!({});
    let tables = as_list(&mut actions);
    if let Some(last) = tables.last_mut() {
        move_effects(last, &mut transition);
    }
    tables.retain(|table| *table != json!({}));
    transition["assign"] = actions;
    transition
}

fn from_transition(mut transition: Value) -> Value {
    let mut actions = transition["assign"].take();
    if let Some(last) = as_list(&mut actions).last_mut() {
        move_effects(&mut transition, last);
    }
    actions
}

fn move_effects(from: &mut Value, to: &mut Value) {
    for key in EFFECTS {
        if let Some(effect) = from.as_object_mut().and_then(|table| table.remove(key)) {
            to[key] = effect;
        }
    }
}

fn note_entries(parent: &mut Value, prefix: &str) {
    for (name, state) in
        parent.get_mut("states").and_then(Value::as_object_mut).into_iter().flatten()
    {
        add_note(&mut state["entry"]["assign"], &format!("{prefix}{name}"));
        note_entries(state, &format!("{prefix}{name}."));
    }
}

fn note_effects(transition: &mut Value) {
    let tag = |position: usize| format!("ctx.stamp + string(size(ctx.journal)) + '/{position}'");
    let mut parts = Vec::new();
    for message in transition.get_mut("send").into_iter().flat_map(as_list) {
        message["data"]["text"] = json!(tag(parts.len()));
        let key = |name: &str| message[name].as_str().unwrap_or_default();
        parts.push(format!("{} ' + string({}) + ' {}", key("machine"), key("id"), key("event")));
    }
    let items = transition.get_mut("append").and_then(|streams| streams.get_mut(STREAM));
    for item in items.into_iter().flat_map(as_list) {
        *item = json!(item.as_str().unwrap_or_default().replace("ctx.text", &tag(parts.len())));
        parts.push("+".to_owned());
    }
    if !parts.is_empty() {
        add_note(&mut transition["assign"], &parts.join(","));
    }
}

fn add_note(assignments: &mut Value, note: &str) {
    let journal = format!("(ctx.stamp == string(time) ? ctx.journal : '') + '{note};'");
    as_list(assignments).push(json!({ "journal": journal, "stamp": "string(time)" }));
}
