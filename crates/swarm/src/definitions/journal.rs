//! Makes a definition note in its context which states it enters and which messages it sends.
//!
//! The feed has the context of each revision. So the ledger learns what work a transition has caused
//! without an interpreter of its own, and without asking the code that must do that work.
//!
//! The field `journal` has the notes of the log time in the field `stamp`. Each note ends with `;`.
//!
//! | note | meaning |
//! |---|---|
//! | `A.B` | The state was entered. |
//! | `middle 1 go,middle 2 set` | One transition has sent these messages. |

use serde_json::{Map, Value, json};

/// What one revision has added to the journal.
#[derive(Debug, Default)]
pub(crate) struct Notes<'a> {
    pub(crate) entered: Vec<&'a str>,
    pub(crate) sent: Vec<Sent<'a>>,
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
                if let [machine, id, event] = part.split(' ').collect::<Vec<_>>()[..] {
                    let tag = format!("{}{}/{position}", self.stamp, self.offset);
                    notes.sent.push(Sent { machine, id, event, tag });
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
    note_entries(definition, "");
    for_each_table(definition, &mut note_messages);
}

/// Visits all JSON objects within `value`, the inner ones first.
pub(crate) fn for_each_table(value: &mut Value, visit: &mut impl FnMut(&mut Value)) {
    if let Value::Array(items) = value {
        items.iter_mut().for_each(|item| for_each_table(item, visit));
    } else if let Value::Object(members) = value {
        members.values_mut().for_each(|member| for_each_table(member, visit));
        visit(value);
    }
}

fn note_entries(parent: &mut Value, prefix: &str) {
    for (name, state) in
        parent.get_mut("states").and_then(Value::as_object_mut).into_iter().flatten()
    {
        append(&mut state["entry"], &format!("{prefix}{name}"));
        note_entries(state, &format!("{prefix}{name}."));
    }
}

fn note_messages(transition: &mut Value) {
    let Some(send) = transition.get_mut("send") else { return };
    let mut parts = Vec::new();
    for (position, message) in as_list(send).iter_mut().enumerate() {
        message["data"]["text"] =
            json!(format!("ctx.stamp + string(size(ctx.journal)) + '/{position}'"));
        let key = |name: &str| message[name].as_str().unwrap_or_default();
        parts.push(format!("{} ' + string({}) + ' {}", key("machine"), key("id"), key("event")));
    }
    append(&mut transition["assign"], &parts.join(","));
}

fn append(assignments: &mut Value, note: &str) {
    let journal = format!("(ctx.stamp == string(time) ? ctx.journal : '') + '{note};'");
    as_list(assignments).push(json!({ "journal": journal, "stamp": "string(time)" }));
}

/// Converts a key that is absent, a table or a list of tables to the last form.
pub(crate) fn as_list(value: &mut Value) -> &mut Vec<Value> {
    if !value.is_array() {
        *value = if value.is_null() { json!([]) } else { json!([value.take()]) };
    }
    value.as_array_mut().expect("it was just converted")
}
