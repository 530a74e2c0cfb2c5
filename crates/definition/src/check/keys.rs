//! The allowed keys of each part of a definition. All other keys are refused.
//! Keys for known but unsupported features, such as those of the XState library, get a specific error message.

use crate::diagnostic::Report;
use crate::value::Member;
use crate::wording::{join, quoted};

/// The TOML or JSON keys for one kind of object in a machine definition, such as a state or a transition.
pub(crate) struct Keys {
    /// How error messages name the TOML or JSON object that holds these keys, for example "a state".
    what: &'static str,
    /// The TOML or JSON keys that this version of Quorate accepts in this part of a machine definition.
    known: &'static [&'static str],
    /// Keys that are recognised but refused: they belong to the XState library or to future Quorate releases.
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
        "context",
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
        "history",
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

/// The TOML or JSON keys that describe a state in a machine definition.
pub(crate) const STATE_KEYS: Keys = Keys {
    what: "a state",
    known: &["description", "tags", "meta", "type", "on", "timeout", "onTimeout", "retain", "limit"],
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
pub(crate) const EVENT_KEYS: Keys = Keys { what: "an event", known: &["payload"], unsupported: &[] };

/// The keys of the `migrate` section.
pub(crate) const MIGRATION_KEYS: Keys =
    Keys { what: "a migration", known: &["from", "states", "context", "assign"], unsupported: &[] };

/// The keys of a state's `limit`.
pub(crate) const LIMIT_KEYS: Keys = Keys { what: "a limit", known: &["max", "per"], unsupported: &[] };

/// The keys of a field declaration in a context or a payload.
pub(crate) const FIELD_KEYS: Keys = Keys {
    what: "a field",
    known: &["type", "items", "default", "optional", "min", "max", "maxLength"],
    unsupported: &["enum", "format", "minLength", "pattern", "properties"],
};

/// The TOML or JSON keys that describe a transition in a machine definition.
pub(crate) const TRANSITION_KEYS: Keys = Keys {
    what: "a transition",
    known: &["target", "description", "meta", "guard", "assign", "roles", "reenter"],
    unsupported: &[
        "actions", "context", "delay", "emit", "in", "internal", "limit", "payload", "propose", "spawn",
        "timeout",
    ],
};

/// Keys that other state machine tools use, each with the equivalent Quorate key.
const OTHER_NAMES: [(&str, &str); 5] =
    [("id", "machine"), ("name", "machine"), ("to", "target"), ("desc", "description"), ("cond", "guard")];

/// Reports every unknown key.
pub(crate) fn check_keys(members: &[Member], path: &str, keys: &Keys, report: &mut Report) {
    for member in members {
        let key = member.key.as_str();
        if keys.known.contains(&key) {
            continue;
        }
        let path = join(path, key);
        if keys.unsupported.contains(&key) {
            let message = format!("`{key}` is not supported by this version");
            let hint = Some("remove it, or keep it under `meta`, where any content is allowed".to_owned());
            report.error(member.key_span, &path, message, hint);
            continue;
        }
        let other_name =
            OTHER_NAMES.iter().find(|(theirs, ours)| *theirs == key && keys.known.contains(ours));
        let close = other_name.map(|(_, ours)| format!("did you mean {ours:?}?"));
        let close = close.or_else(|| report.suggestion(key, keys.known.iter().copied()));
        let hint = close.unwrap_or_else(|| format!("{} has {}", keys.what, list(keys.known)));
        report.error(member.key_span, &path, format!("unknown key {}", quoted(key)), Some(hint));
    }
}

fn list(names: &[&str]) -> String {
    names.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}
