//! The keys that each part of a definition accepts.

use crate::check::wording::{join, quoted};
use crate::diagnostic::{Report, Span};
use crate::syntax::tree::Member;

/// The keys of one kind of table.
pub(crate) struct Keys {
    /// The name of the table in messages, such as "a state".
    what: &'static str,
    known: &'static [&'static str],
    /// Keys of XState or of planned features, which get a more specific error.
    unsupported: &'static [&'static str],
}

impl Keys {
    /// Lists the known keys, as a hint.
    pub(crate) fn hint(&self) -> String {
        format!("{} accepts {}", self.what, list(self.known))
    }
}

/// The keys at the top level of a definition.
pub(crate) const MACHINE_KEYS: Keys = Keys {
    what: "a machine",
    known: &[
        "$schema",
        "format",
        "machine",
        "version",
        "initial",
        "description",
        "tags",
        "meta",
        "history",
        "context",
        "indexes",
        "events",
        "tasks",
        "sendRoles",
        "on",
        "after",
        "always",
        "entry",
        "exit",
        "states",
        "migrate",
    ],
    unsupported: &[
        "actions",
        "actors",
        "bind",
        "delays",
        "deletable",
        "effects",
        "guards",
        "invariants",
        "invoke",
        "limit",
        "onDone",
        "onTimeout",
        "output",
        "retain",
        "roles",
        "schemas",
        "sequence",
        "timeout",
        "timers",
        "type",
        "types",
    ],
};

/// The keys of a state.
pub(crate) const STATE_KEYS: Keys = Keys {
    what: "a state",
    known: &[
        "description",
        "tags",
        "meta",
        "type",
        "initial",
        "states",
        "on",
        "after",
        "always",
        "onDone",
        "entry",
        "exit",
        "timeout",
        "onTimeout",
        "retain",
        "limit",
        "invoke",
        "output",
        "error",
    ],
    unsupported: &[
        "actions",
        "activities",
        "assign",
        "context",
        "deletable",
        "emit",
        "history",
        "id",
        "invariants",
        "onError",
        "order",
        "parallel",
        "retry",
        "roles",
        "spawn",
        "target",
    ],
};

/// The keys of an event declaration.
pub(crate) const EVENT_KEYS: Keys =
    Keys { what: "an event", known: &["payload"], unsupported: &[] };

/// The keys of the `migrate` section.
pub(crate) const MIGRATION_KEYS: Keys =
    Keys { what: "a migration", known: &["from", "states", "context", "assign"], unsupported: &[] };

/// The keys of a state's `limit`.
pub(crate) const LIMIT_KEYS: Keys =
    Keys { what: "a limit", known: &["max", "per"], unsupported: &[] };

/// The keys of an entry under `tasks`.
pub(crate) const TASK_KEYS: Keys = Keys {
    what: "a task",
    known: &[
        "description",
        "input",
        "output",
        "retry",
        "timeout",
        "lease",
        "priority",
        "key",
        "concurrency",
        "rate",
        "ordered",
    ],
    unsupported: &["onError"],
};

/// The keys of a task's `retry`.
pub(crate) const RETRY_KEYS: Keys =
    Keys { what: "`retry`", known: &["attempts", "delay", "maxDelay"], unsupported: &[] };

/// The keys of a task's `concurrency`.
pub(crate) const CONCURRENCY_KEYS: Keys =
    Keys { what: "`concurrency`", known: &["max", "perKey"], unsupported: &[] };

/// The keys of a task's `rate`.
pub(crate) const RATE_KEYS: Keys =
    Keys { what: "`rate`", known: &["max", "perKey", "per"], unsupported: &[] };

/// The keys of a state's `invoke`. The settings of the task are easily put here by mistake.
pub(crate) const INVOKE_KEYS: Keys = Keys {
    what: "`invoke`",
    known: &[
        "task",
        "machine",
        "input",
        "onDone",
        "onError",
        "forEach",
        "maxConcurrency",
        "failFast",
        "collect",
        "id",
        "output",
        "cancelEvent",
        "abandon",
    ],
    unsupported: TASK_KEYS.known,
};

/// The keys of the `error` of a final state.
pub(crate) const ERROR_KEYS: Keys =
    Keys { what: "`error`", known: &["code", "message"], unsupported: &[] };

/// The keys of a transition's `send`.
pub(crate) const SEND_KEYS: Keys =
    Keys { what: "`send`", known: &["machine", "id", "event", "data", "create"], unsupported: &[] };

/// The keys of a field declaration in a context or a payload.
pub(crate) const FIELD_KEYS: Keys = Keys {
    what: "a field",
    known: &[
        "type",
        "items",
        "fields",
        "values",
        "default",
        "defaultExpr",
        "optional",
        "min",
        "max",
        "maxLength",
        "description",
    ],
    unsupported: &["format", "minLength", "pattern"],
};

/// The keys of the `items` of a list or a map.
pub(crate) const ITEM_KEYS: Keys = Keys {
    what: "`items`",
    known: &["type", "items", "fields", "values", "min", "max", "maxLength"],
    unsupported: FIELD_KEYS.unsupported,
};

/// The keys of a named timer that lists its transitions.
pub(crate) const TIMER_KEYS: Keys = Keys {
    what: "a timer with `transitions`",
    known: &["at", "delay", "every", "cron", "zone", "transitions"],
    unsupported: &[],
};

/// The keys of a transition.
pub(crate) const TRANSITION_KEYS: Keys = Keys {
    what: "a transition",
    known: &[
        "target",
        "from",
        "description",
        "meta",
        "guard",
        "assign",
        "send",
        "roles",
        "reenter",
    ],
    unsupported: &[
        "actions", "context", "delay", "emit", "in", "internal", "limit", "payload", "propose",
        "spawn", "timeout",
    ],
};

/// Keys that other state machine tools use, each with the equivalent Quorate key.
const OTHER_NAMES: [(&str, &str); 8] = [
    ("src", "task"),
    ("id", "machine"),
    ("name", "machine"),
    ("to", "target"),
    ("desc", "description"),
    ("cond", "guard"),
    ("enum", "values"),
    ("properties", "fields"),
];

/// What to do instead of using an unsupported key.
fn alternative(key: &str, keys: &Keys) -> &'static str {
    match key {
        _ if keys.what == INVOKE_KEYS.what || key == "retry" => {
            "this is a setting of the task; move it to `tasks.NAME`"
        }
        "actions" | "activities" | "effects" | "emit" => {
            "update the context with `assign`, `entry` or `exit`; to run code, `invoke` a task"
        }
        "invoke" => "only a state can invoke a task; put the states into a parent that does",
        "actors" | "spawn" => "let a state `invoke` a task, which a worker runs, or a `machine`",
        "onError" => "move it into the `invoke` of the state",
        "order" => "let the state `invoke` a task, and set `priority` under `tasks.NAME`",
        "sequence" => "let a state `invoke` a task, and set `key` and `ordered` under `tasks.NAME`",
        "parallel" => "use one machine per region, or a context field for each",
        "history" => "store the last child in the context, and return with `always`",
        "id" => "states need no id; a target can be a full path, such as \"#Parent.Child\"",
        "in" => "use a guard, such as `state == 'Parent.Child'`",
        "internal" => "transitions are internal by default; use `reenter` for the opposite",
        "delay" | "delays" => {
            "use `after`, with a duration as the key or with a name and a `delay`"
        }
        "guards" => "write each guard as an expression in its transition",
        "onDone" => "an instance ends in a final state at the top level; use `entry` there",
        _ => "remove it, or move it under `meta`, which accepts any content",
    }
}

/// Reports every unknown key.
pub(crate) fn check_keys(members: &[Member], path: &str, keys: &Keys, report: &mut Report) {
    for member in members {
        let key = member.key.as_str();
        if keys.known.contains(&key) {
            continue;
        }
        let path = join(path, key);
        if key == "TODO" {
            let parts = member.item.value.members().filter(|parts| !parts.is_empty());
            for part in parts.unwrap_or(std::slice::from_ref(member)) {
                unfinished(part.key_span, &path, report);
            }
            continue;
        }
        if keys.unsupported.contains(&key) {
            let message = format!("unsupported key `{key}`");
            report.error(member.key_span, &path, message, Some(alternative(key, keys).to_owned()));
            continue;
        }
        let other_name =
            OTHER_NAMES.iter().find(|(theirs, ours)| *theirs == key && keys.known.contains(ours));
        let close = other_name.map(|(_, ours)| format!("did you mean {ours:?}?"));
        let close = close.or_else(|| report.suggestion(key, keys.known.iter().copied()));
        let hint = close.unwrap_or_else(|| keys.hint());
        report.error(member.key_span, &path, format!("unknown key {}", quoted(key)), Some(hint));
    }
}

/// Reports a `TODO` mark of the converter.
pub(crate) fn unfinished(span: Span, path: &str, report: &mut Report) {
    let hint = Some("`quorate convert` could not translate this; replace it".into());
    report.todo(span, path, "unfinished conversion", hint);
}

fn list(names: &[&str]) -> String {
    names.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_json_schema_describes_exactly_the_known_keys() {
        let schema: serde_json::Value = serde_json::from_str(crate::JSON_SCHEMA).unwrap();
        let eventless = TRANSITION_KEYS.known.iter().filter(|key| !["from", "roles"].contains(key));
        let timer: Vec<&str> = TIMER_KEYS.known.iter().chain(eventless).copied().collect();
        let tables = [
            ("", MACHINE_KEYS.known),
            ("state", STATE_KEYS.known),
            ("event", EVENT_KEYS.known),
            ("migration", MIGRATION_KEYS.known),
            ("limit", LIMIT_KEYS.known),
            ("task", TASK_KEYS.known),
            ("retry", RETRY_KEYS.known),
            ("concurrency", CONCURRENCY_KEYS.known),
            ("rate", RATE_KEYS.known),
            ("invoke", INVOKE_KEYS.known),
            ("error", ERROR_KEYS.known),
            ("message", SEND_KEYS.known),
            ("field", FIELD_KEYS.known),
            ("item", ITEM_KEYS.known),
            ("transition", TRANSITION_KEYS.known),
            ("timer", &timer),
        ];
        for (name, known) in tables {
            let table = if name.is_empty() { &schema } else { &schema["definitions"][name] };
            let properties = table["properties"].as_object().unwrap();
            let described: BTreeSet<&str> = properties.keys().map(String::as_str).collect();
            assert_eq!(described, known.iter().copied().collect(), "{name} in schema.json");
            for (key, property) in properties {
                let shared = property["$ref"].as_str().and_then(|it| schema.pointer(&it[1..]));
                assert!(shared.unwrap_or(property)["description"].is_string(), "{name}.{key}");
            }
        }
        let types = serde_json::json!(crate::check::fields::TYPES);
        assert_eq!(schema["definitions"]["type"]["enum"], types);
    }
}
