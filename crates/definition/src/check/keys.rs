//! The keys that each part of a definition accepts.

use crate::check::wording::{join, quoted};
use crate::diagnostic::Report;
use crate::syntax::tree::Member;

/// The keys of one kind of table.
pub(crate) struct Keys {
    /// The name of the table in messages, such as "a state".
    what: &'static str,
    known: &'static [&'static str],
    /// Keys of XState or of planned features, which get a more specific error.
    unsupported: &'static [&'static str],
}

/// The keys at the top level of a definition.
pub(crate) const MACHINE_KEYS: Keys = Keys {
    what: "a machine",
    known: &[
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
        "sequence",
        "events",
        "on",
        "states",
        "migrate",
    ],
    unsupported: &[
        "after",
        "always",
        "actions",
        "actors",
        "bind",
        "delays",
        "deletable",
        "effects",
        "entry",
        "exit",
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
        "on",
        "timeout",
        "onTimeout",
        "retain",
        "limit",
        "order",
    ],
    unsupported: &[
        "after",
        "always",
        "assign",
        "context",
        "deletable",
        "emit",
        "entry",
        "exit",
        "history",
        "initial",
        "invariants",
        "invoke",
        "onDone",
        "onError",
        "output",
        "roles",
        "spawn",
        "states",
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

/// The keys of `sequence`.
pub(crate) const SEQUENCE_KEYS: Keys =
    Keys { what: "a sequence", known: &["per", "states"], unsupported: &[] };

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
    ],
    unsupported: &["format", "minLength", "pattern"],
};

/// The keys of the `items` of a list or a map.
pub(crate) const ITEM_KEYS: Keys = Keys {
    what: "`items`",
    known: &["type", "items", "fields", "values", "min", "max", "maxLength"],
    unsupported: FIELD_KEYS.unsupported,
};

/// The keys of a transition.
pub(crate) const TRANSITION_KEYS: Keys = Keys {
    what: "a transition",
    known: &["target", "description", "meta", "guard", "assign", "roles", "reenter"],
    unsupported: &[
        "actions", "context", "delay", "emit", "in", "internal", "limit", "payload", "propose",
        "spawn", "timeout",
    ],
};

/// Keys that other state machine tools use, each with the equivalent Quorate key.
const OTHER_NAMES: [(&str, &str); 7] = [
    ("id", "machine"),
    ("name", "machine"),
    ("to", "target"),
    ("desc", "description"),
    ("cond", "guard"),
    ("enum", "values"),
    ("properties", "fields"),
];

/// Reports every unknown key.
pub(crate) fn check_keys(members: &[Member], path: &str, keys: &Keys, report: &mut Report) {
    for member in members {
        let key = member.key.as_str();
        if keys.known.contains(&key) {
            continue;
        }
        let path = join(path, key);
        if keys.unsupported.contains(&key) {
            let message = format!("unsupported key `{key}`");
            let hint =
                Some("remove it, or move it under `meta`, which accepts any content".to_owned());
            report.error(member.key_span, &path, message, hint);
            continue;
        }
        let other_name =
            OTHER_NAMES.iter().find(|(theirs, ours)| *theirs == key && keys.known.contains(ours));
        let close = other_name.map(|(_, ours)| format!("did you mean {ours:?}?"));
        let close = close.or_else(|| report.suggestion(key, keys.known.iter().copied()));
        let hint = close.unwrap_or_else(|| format!("{} accepts {}", keys.what, list(keys.known)));
        report.error(member.key_span, &path, format!("unknown key {}", quoted(key)), Some(hint));
    }
}

fn list(names: &[&str]) -> String {
    names.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}
