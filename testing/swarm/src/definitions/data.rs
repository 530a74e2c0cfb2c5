//! Draws fields and expressions.

use serde_json::{Map, Value, json};

use super::Author;
use crate::pick;
use crate::setup::{Feature, Scale};

/// The fields of all payloads, inputs and outputs. Every context has them too.
pub(super) fn shared_fields() -> Value {
    json!({
        "n": { "type": "int", "default": 2, "min": 0, "max": 9 },
        "text": { "type": "string", "default": "" },
    })
}

/// The `json` fields of a large context.
const JSON_FIELDS: [&str; 4] = ["j0", "j1", "j2", "j3"];

/// Expressions for a small integer that never fail.
pub(crate) const NUMBERS: [&str; 4] = ["ctx.n", "(ctx.n + 1) % 5", "size(ctx.list)", "3"];

/// Evaluates a result of [`Author::number`], which may be converted to a string. Returns `None` if it
/// fails in this context, or reads the variables of `forEach`.
pub(crate) fn value_of(expression: &str, context: &Map<String, Value>) -> Option<i64> {
    let n = || context.get("n")?.as_i64();
    let list = || context.get("list")?.as_array();
    let converted = expression.strip_prefix("string(").and_then(|it| it.strip_suffix(')'));
    match converted.unwrap_or(expression) {
        "item" | "index" => None,
        "ctx.n" => n(),
        "has(ctx.legacy) ? ctx.legacy : 1" => context.get("legacy").map_or(Some(1), Value::as_i64),
        "(ctx.n + 1) % 5" => Some((n()? + 1) % 5),
        "size(ctx.list)" => list()?.len().try_into().ok(),
        "4 / ctx.n" => 4_i64.checked_div(n()?),
        "(ctx.n - 2)" => Some(n()? - 2),
        "ctx.list[ctx.n]" => list()?.get(usize::try_from(n()?).ok()?)?.as_i64(),
        constant => Some(constant.parse().expect("all generated expressions are listed here")),
    }
}

/// Evaluates a generated `forEach` to its items. Returns `None` if it fails in this context.
pub(crate) fn items_of(expression: &str, context: &Map<String, Value>) -> Option<Vec<i64>> {
    if expression == "ctx.list" {
        return context.get("list")?.as_array()?.iter().map(Value::as_i64).collect();
    }
    let count = value_of(expression, context)?;
    (count >= 0).then(|| (0..count).collect())
}

impl Author<'_> {
    pub(super) fn context(&mut self) -> Value {
        let mut fields = shared_fields();
        fields["peer"] =
            json!({ "type": "string", "default": "1", "description": self.description() });
        fields["due"] = json!({ "type": "timestamp", "optional": true });
        fields["list"] =
            json!({ "type": "list", "items": "int", "default": [1, 2], "maxLength": 6 });
        // One request can fill only a quarter of a context.
        fields["copy"] = self.maybe(
            600,
            |_| json!({ "type": "string", "defaultExpr": "ctx.text + ctx.text + ctx.text" }),
        );
        // No expression reads this field, so each version can give it another type.
        fields["extra"] = self.with(Feature::StructuredFields, 800, |it| {
            let (mut field, value) = it.declaration(2);
            field["default"] = value;
            field
        });
        fields["wide"] = self.wide_declaration();
        if self.scale == Scale::Large {
            for name in JSON_FIELDS {
                fields[name] = json!({ "type": "json", "optional": true });
            }
        }
        fields
    }

    /// An optional object that would be expensive to copy, if the scale is large.
    pub(super) fn wide_declaration(&self) -> Value {
        if self.scale != Scale::Large {
            return Value::Null;
        }
        let values: Value = (0..32).map(|n| format!("v{n}")).collect();
        let member = json!({ "type": "enum", "values": values, "default": "v0" });
        let members: Value = (0..64).map(|n| (format!("m{n}"), member.clone())).collect();
        json!({ "type": "object", "fields": members, "optional": true })
    }

    /// Draws a declaration of any type, and returns it with a value that fits it.
    fn declaration(&mut self, max_depth: u32) -> (Value, Value) {
        if max_depth > 0 && self.rng.chance(600) {
            let (inner, value) = self.declaration(max_depth - 1);
            return match self.rng.below(3) {
                0 => (json!({ "type": "list", "items": inner }), json!([value])),
                1 => (json!({ "type": "map", "items": inner }), json!({ "a": value })),
                _ => (json!({ "type": "object", "fields": { "a": inner } }), json!({ "a": value })),
            };
        }
        match self.rng.below(8) {
            0 => (json!({ "type": "string", "maxLength": 3 }), json!("abc")),
            1 => (json!({ "type": "int", "min": -1, "max": 7 }), json!(7)),
            2 => (json!({ "type": "double" }), json!(0.5)),
            3 => (json!({ "type": "bool" }), json!(true)),
            4 => (json!({ "type": "timestamp" }), json!("2030-01-31T09:00:00Z")),
            5 => (json!({ "type": "duration" }), json!("90s")),
            6 => (json!({ "type": "enum", "values": ["x", "y"] }), json!("y")),
            _ => (json!({ "type": "json" }), json!({ "a": [1, "b"] })),
        }
    }

    /// An expression for a small integer.
    pub(super) fn number(&mut self) -> &'static str {
        if self.has(Feature::FailingExpressions) && self.rng.chance(200) {
            return pick(self.rng, &["4 / ctx.n", "(ctx.n - 2)", "ctx.list[ctx.n]"]);
        }
        pick(self.rng, &NUMBERS)
    }

    /// An expression for the id of an instance that clients use too.
    pub(super) fn id(&mut self) -> Value {
        let number = self.number();
        self.one_of(&["id", "ctx.peer", number])
    }

    pub(super) fn guard(&mut self) -> Value {
        json!(format!(
            "{} {} ctx.n % 3",
            self.number_or_length(),
            pick(self.rng, &[">", "==", "!="])
        ))
    }

    /// Expressions for the [shared fields](shared_fields).
    pub(super) fn shared_values(&mut self) -> Value {
        let has_length = self.has(Feature::Streams) && self.rng.chance(100);
        let text = if has_length { "string(streams.notes.length)" } else { "ctx.text" };
        json!({ "n": self.number(), "text": text })
    }

    pub(super) fn assignments(&mut self, per_mille: u64) -> Value {
        self.with(Feature::Assignments, per_mille, |it| {
            if it.rng.chance(100) { it.list(Self::assignment) } else { it.assignment() }
        })
    }

    fn assignment(&mut self) -> Value {
        match self.rng.below(8) {
            0 => json!({ "peer": "string(ctx.n % 3)" }),
            1 => {
                let lists = ["ctx.list + [ctx.n]", "[ctx.n]", "ctx.list.map(x, x % 3)"];
                json!({ "list": self.one_of(&lists) })
            }
            // The zone is unknown until a command has brought its rules.
            2 if self.has(Feature::FailingExpressions) && self.rng.chance(500) => {
                let call =
                    pick(self.rng, &["time.addMonths(", "time.addDays(", "nextMonthly(created, "]);
                let zone = pick(self.rng, &["'UTC'", "'Europe/Berlin'", "ctx.peer"]);
                json!({ "due": format!("{call}{}, {zone})", self.number()) })
            }
            2 => json!({ "due": self.one_of(&["null", "time", "time + duration('2s')"]) }),
            3 => json!({ "text": "ctx.text + 'x'" }),
            4 if self.scale == Scale::Large => {
                let value = pick(self.rng, &["ctx.text", "ctx.list", "ctx.wide"]);
                JSON_FIELDS.into_iter().map(|name| (name, value)).collect()
            }
            _ => json!({ "n": self.number() }),
        }
    }
}
