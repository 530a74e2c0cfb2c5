//! Makes a definition note in its context which states it enters, and what it sends and appends.
//!
//! The feed has the context of each revision. So the ledger learns what work a transition has caused
//! without an interpreter of its own, and without asking the code that must do that work.
//!
//! No event may assign a field from two regions, so there is a journal for each position of a region.
//! The states outside use the first. `journalN` has the notes of the log time in `stampN`, and `notesN`
//! counts all that it has had. Each note is written as `NUMBER:NOTE;`, and the numbers order them.
//!
//! | note | meaning |
//! |---|---|
//! | `A.B` | The state was entered. |
//! | `second 1 start,second 2 next,+,!scan` | One transition, entry or exit has sent these messages, appended an item, and spawned `scan`. |

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::chart::{MAX_REGIONS, STREAM};
use super::{as_list, for_each_table, name_of};

/// The keys of an `entry` or an `exit` that are not assignments.
const EFFECTS: [&str; 3] = ["append", "send", "spawn"];

/// The number of the latest note, as an expression.
const LATEST: &str = "ctx.notes0 + ctx.notes1 + ctx.notes2";

/// What one revision has added to the journal.
#[derive(Debug, Default)]
pub(crate) struct Notes<'a> {
    pub(crate) entered: Vec<&'a str>,
    pub(crate) sent: Vec<Sent<'a>>,
    /// The `text` of each item, which is like the tag of a message.
    pub(crate) appended: Vec<String>,
    pub(crate) spawned: Vec<&'a str>,
}

#[derive(Debug)]
pub(crate) struct Sent<'a> {
    pub(crate) machine: &'a str,
    pub(crate) id: &'a str,
    pub(crate) event: &'a str,
    /// The `text` in the data of the message. It differs for all messages of one sender.
    pub(crate) tag: String,
}

/// The number of the last note of an instance that has been read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cursor(u64);

impl Cursor {
    /// Reads the context of the next revision.
    pub(crate) fn read<'a>(&mut self, context: &'a Map<String, Value>) -> Notes<'a> {
        let mut unread = BTreeMap::new();
        for journal in 0..MAX_REGIONS {
            let field =
                |name| context[&format!("{name}{journal}")].as_str().expect("it is a string");
            for (number, note) in field("journal").split(';').filter_map(|it| it.split_once(':')) {
                unread.insert(number.parse().expect("it is a number"), (field("stamp"), note));
            }
        }
        let mut notes = Notes::default();
        for (number, (stamp, note)) in unread.split_off(&(self.0 + 1)) {
            self.0 = number;
            for (position, part) in note.split(',').enumerate() {
                let tag = || format!("{stamp}{number}/{position}");
                if let [machine, id, event] = part.split(' ').collect::<Vec<_>>()[..] {
                    notes.sent.push(Sent { machine, id, event, tag: tag() });
                } else if part == "+" {
                    notes.appended.push(tag());
                } else if let Some(name) = part.strip_prefix('!') {
                    notes.spawned.push(name);
                } else {
                    notes.entered.push(part);
                }
            }
        }
        notes
    }
}

pub(super) fn add_to(definition: &mut Value) {
    for journal in 0..MAX_REGIONS {
        for name in ["journal", "stamp"] {
            definition["context"][format!("{name}{journal}")] =
                json!({ "type": "string", "default": "" });
        }
        definition["context"][format!("notes{journal}")] = json!({ "type": "int", "default": 0 });
    }
    convert_state_actions(definition, to_transition);
    note_state(definition, "", 0);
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

/// Adds the notes to the top level or a state, and to its descendants.
fn note_state(state: &mut Value, path: &str, journal: usize) {
    if !path.is_empty() {
        add_note(&mut state["entry"]["assign"], path, journal);
    }
    let is_parallel = state["type"] == "parallel";
    for (key, member) in state.as_object_mut().into_iter().flatten() {
        if key != "states" {
            for_each_table(member, &mut |table| note_effects(table, journal));
            continue;
        }
        for (position, (name, child)) in member.as_object_mut().into_iter().flatten().enumerate() {
            let path = format!("{path}.{name}");
            note_state(
                child,
                path.trim_start_matches('.'),
                if is_parallel { position } else { journal },
            );
        }
    }
}

fn note_effects(transition: &mut Value, journal: usize) {
    let tag = |position: usize| format!("ctx.stamp{journal} + string({LATEST}) + '/{position}'");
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
    let spawns = transition.get_mut("spawn").into_iter().flat_map(as_list);
    parts.extend(spawns.map(|it| format!("!{}", name_of(it))));
    if !parts.is_empty() {
        add_note(&mut transition["assign"], &parts.join(","), journal);
    }
}

fn add_note(assignments: &mut Value, note: &str, journal: usize) {
    let kept = format!("(ctx.stamp{journal} == string(time) ? ctx.journal{journal} : '')");
    as_list(assignments).push(json!({
        format!("journal{journal}"): format!("{kept} + string({LATEST} + 1) + ':{note};'"),
        format!("stamp{journal}"): "string(time)",
        format!("notes{journal}"): format!("ctx.notes{journal} + 1"),
    }));
}
