//! Edits the fields that one side declares and another supplies, on either side or on both.

use quorate_definition::expr::Type;
use quorate_machine::Field;
use quorate_sim::rng::Rng;
use serde_json::{Value, json};

use super::{Release, find};
use crate::definitions::chart::{EVENTS, INVOKED_TASKS};
use crate::definitions::{MACHINES, for_each_table, is_invocation, is_message};
use crate::pick;

/// The drawn expressions read none of these, so they can have any type. First versions have the first.
pub(crate) const EDITED_FIELDS: [&str; 3] = ["first", "second", "third"];

/// A set of fields of one machine.
#[derive(Copy, Clone)]
enum Contract {
    Context,
    Payload(&'static str),
    Output,
    TaskInput(&'static str),
    TaskOutput(&'static str),
}

#[derive(Copy, Clone, PartialEq, Eq)]
enum Side {
    /// It has the declarations.
    Reader,
    /// It has the expressions.
    Writer,
}

impl Contract {
    fn all() -> Vec<Contract> {
        let mut all = vec![Contract::Context, Contract::Output];
        all.extend(EVENTS.map(Contract::Payload));
        all.extend(INVOKED_TASKS.map(Contract::TaskInput));
        all.extend(INVOKED_TASKS.map(Contract::TaskOutput));
        all
    }

    /// Visits the tables in `source` that declare or supply these fields of `machine`.
    fn visit(self, machine: &str, source: &mut Value, visit: &mut dyn FnMut(Side, &mut Value)) {
        let is_own = source["machine"] == machine;
        let (side, pointer) = match self {
            Contract::Context => (Side::Reader, "/context".to_owned()),
            Contract::Payload(event) => (Side::Reader, format!("/events/{event}/payload")),
            Contract::Output => (Side::Writer, "/states/Done/output".to_owned()),
            Contract::TaskInput(task) => (Side::Reader, format!("/tasks/{task}/input")),
            Contract::TaskOutput(task) => (Side::Reader, format!("/tasks/{task}/output")),
        };
        if let Some(table) = source.pointer_mut(&pointer).filter(|_| is_own) {
            visit(side, table);
        }
        for_each_table(source, &mut |table| {
            let invokes = table["machine"] == machine && is_invocation(table);
            let sends = table["machine"] == machine && is_message(table);
            let (applies, side, key) = match self {
                Contract::Context => {
                    (invokes || sends, Side::Writer, if sends { "create" } else { "input" })
                }
                Contract::Payload(event) => {
                    (sends && table["event"] == event, Side::Writer, "data")
                }
                Contract::Output => (invokes, Side::Reader, "output"),
                Contract::TaskInput(task) => {
                    (is_own && table["task"] == task, Side::Writer, "input")
                }
                Contract::TaskOutput(_) => return,
            };
            if let Some(fields) = table.get_mut(key).filter(|it| applies && it.is_object()) {
                visit(side, fields);
            }
        });
    }
}

/// Adds the first edited field everywhere.
pub(super) fn prepare(source: &mut Value) {
    for machine in MACHINES {
        for contract in Contract::all() {
            contract.visit(machine, source, &mut |side, table| match side {
                Side::Writer => table[EDITED_FIELDS[0]] = json!("ctx.priority"),
                Side::Reader => table[EDITED_FIELDS[0]] = json!({ "type": "int", "default": 2 }),
            });
        }
    }
}

/// Draws a declaration, and an expression that is often compatible with it.
fn draw_field(rng: &mut Rng) -> (Value, &'static str) {
    let optional = json!({ "type": "int", "optional": true });
    let objects = ["{'p': ctx.priority}", "{'p': 1, 'q': ctx.priority}"];
    let (mut declaration, default, expressions) = match rng.below(8) {
        0 | 1 => {
            (json!({ "type": "int" }), json!(1), ["ctx.priority", "has(ctx.first) ? ctx.first : 0"])
        }
        2 => (json!({ "type": "int", "max": 2 }), json!(1), ["1", "ctx.priority > 2 ? 3 : 0"]),
        3 => (json!({ "type": "string" }), json!("x"), ["ctx.text", "'x'"]),
        4 => (
            json!({ "type": "enum", "values": ["x", "y"] }),
            json!("x"),
            ["'y'", "ctx.priority > 2 ? 'z' : 'x'"],
        ),
        5 => (json!({ "type": "list", "items": "int" }), json!([]), ["ctx.list", "[ctx.priority]"]),
        6 => (json!({ "type": "object", "fields": { "p": "int" } }), json!({ "p": 1 }), objects),
        _ => (
            json!({ "type": "object", "fields": { "p": "int", "q": optional } }),
            json!({ "p": 1 }),
            objects,
        ),
    };
    match rng.below(5) {
        0 | 1 => declaration["optional"] = json!(true),
        2 | 3 => declaration["default"] = default,
        _ => {}
    }
    (declaration, if rng.chance(100) { "ctx.first" } else { pick(rng, &expressions) })
}

/// Draws what a client sends for an edited field.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other edited fields are strings")]
pub(crate) fn value_for(field: &Field, rng: &mut Rng) -> Value {
    match field.kind {
        Type::Int => json!(rng.below(4)),
        Type::List(_) => json!([1]),
        Type::Object(_) => json!({ "p": 2 }),
        _ => json!(pick(rng, &["x", "y"])),
    }
}

impl Release<'_> {
    /// Picks some fields of some machine, and changes their tables on the given sides. The more
    /// places use them, the more likely they are picked.
    fn change_fields(&mut self, sides: &[Side], change: impl Fn(Side, &mut Value)) -> Option<()> {
        let other = pick(self.rng, &MACHINES);
        let machine = pick(self.rng, &[self.subject.machine, other]);
        let mut uses = Vec::new();
        for contract in Contract::all() {
            for source in self.sources.values_mut() {
                contract.visit(machine, source, &mut |side, _| {
                    // Many events have no sender.
                    if side == Side::Writer || !matches!(contract, Contract::Payload(_)) {
                        uses.push(contract);
                    }
                });
            }
        }
        // Tasks have the most uses, but no other machine depends on them.
        if self.rng.chance(600) {
            uses.retain(|it| !matches!(it, Contract::TaskInput(_) | Contract::TaskOutput(_)));
        }
        let contract =
            self.deferred_event().map(Contract::Payload).or(self.rng.pick(&uses).copied())?;
        for source in self.sources.values_mut() {
            contract.visit(machine, source, &mut |side, table| {
                if sides.contains(&side) {
                    change(side, table);
                }
            });
        }
        Some(())
    }

    fn sides(&mut self) -> &'static [Side] {
        const BOTH: &[Side] = &[Side::Reader, Side::Writer];
        pick(self.rng, &[BOTH, BOTH, BOTH, &[Side::Reader], &[Side::Writer]])
    }

    pub(super) fn declare_field(&mut self) -> Option<()> {
        let name = pick(self.rng, &EDITED_FIELDS);
        let (declaration, expression) = draw_field(self.rng);
        let sides = self.sides();
        self.change_fields(sides, |side, table| {
            table[name] =
                if side == Side::Reader { declaration.clone() } else { json!(expression) };
        })
    }

    /// Adds a field to all messages to one machine, and to their payloads. Mostly it is optional.
    pub(super) fn extend_payloads(&mut self) -> Option<()> {
        let messages = find(self.own(), &is_message);
        let pointer = self.rng.pick(&messages)?;
        let receiver = self.own().pointer(pointer)?["machine"].as_str()?.to_owned();
        let name = pick(self.rng, &EDITED_FIELDS[1..]);
        let declaration = json!({ "type": "int", "optional": self.rng.chance(700) });
        for source in self.sources.values_mut() {
            for contract in EVENTS.map(Contract::Payload) {
                contract.visit(&receiver, source, &mut |side, table| {
                    table[name] = if side == Side::Reader {
                        declaration.clone()
                    } else {
                        json!("ctx.priority")
                    };
                });
            }
        }
        Some(())
    }

    pub(super) fn remove_field(&mut self) -> Option<()> {
        let name = pick(self.rng, &EDITED_FIELDS[..2]);
        let sides = self.sides();
        self.change_fields(sides, |_, table| table[name] = Value::Null)
    }

    pub(super) fn rename_field(&mut self) -> Option<()> {
        let [old, new, _] = EDITED_FIELDS;
        let sides = self.sides();
        self.change_fields(sides, |_, table| table[new] = table[old].take())
    }

    /// Makes a field required, or limits its values.
    pub(super) fn tighten_field(&mut self) -> Option<()> {
        let name = pick(self.rng, &EDITED_FIELDS[..2]);
        let requires = self.rng.chance(500);
        self.change_fields(&[Side::Reader], |_, table| {
            let Some(field) = table.get_mut(name) else { return };
            match field["type"].as_str().filter(|_| !requires) {
                Some("int") => field["max"] = json!(2),
                Some("string" | "list") => field["maxLength"] = json!(1),
                Some("enum") => field["values"] = json!(["x"]),
                Some(_) | None => {
                    field["optional"] = Value::Null;
                    field["default"] = Value::Null;
                }
            }
        })
    }
}
