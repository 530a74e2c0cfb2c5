//! The keys that each part of a definition accepts.
//!
//! Each declaration in `tables!` yields the [`Keys`] for the checker, a part of `schema.json`, and
//! a struct with one field for each key. The canonical form is written through these structs, so a
//! new key is a compile error until `check::write` handles the key.

use crate::foundation::quote::quoted;
use crate::syntax::diagnostic::{Report, Span};
use crate::syntax::tree::{Member, Value, member};
use crate::syntax::wording::join;

/// The values of `type`.
pub(crate) const TYPES: [&str; 11] = [
    "string",
    "int",
    "double",
    "bool",
    "timestamp",
    "duration",
    "enum",
    "list",
    "map",
    "object",
    "json",
];

/// The keys that say when a named timer fires. A timer has exactly one of these keys.
pub const SCHEDULE_KEYS: [&str; 4] = ["at", "delay", "every", "cron"];

/// The keys of one kind of table.
pub(crate) struct Keys {
    /// The name of the table in messages, such as "a state".
    what: &'static str,
    pub(super) known: &'static [&'static str],
    /// Keys of XState or of planned features, which get a more specific error.
    unsupported: &'static [&'static str],
}

impl Keys {
    /// Lists the known keys, as a hint.
    pub(crate) fn hint(&self) -> String {
        format!("{} accepts {}", self.what, code_list(self.known))
    }

    /// Takes `values`, which are in the order of the known keys, and builds an object of them.
    fn object(&self, values: &mut [Option<Value>]) -> Value {
        let pairs = self.known.iter().zip(values);
        Value::Object(pairs.filter_map(|(key, value)| Some(member(key, value.take()?))).collect())
    }
}

/// Expands to its first argument, which gives an optional part of `tables!` a default.
macro_rules! first {
    ($first:expr $(, $rest:expr)*) => {
        $first
    };
}

/// Declares the kinds of tables in a definition.
///
/// A key has a description for editors, a field name, its spelling if that differs, and the schema
/// of its value, built with the functions in `generate.rs`. A key with a `shared` schema may omit
/// its description, and then gets the description of that schema. `rules` are further JSON Schema
/// keywords for the whole table.
macro_rules! tables {
    ($(
        $(#[doc = $table_doc:literal])+
        $table:ident($what:literal) {
            $($(#[doc = $doc:literal])* $field:ident $(as $name:literal)?: $schema:expr,)+
        }
        $(rules $rules:tt)?
        $(unsupported $unsupported:expr;)?
    )+) => {
        $(
            $(#[doc = $table_doc])+
            #[derive(Default)]
            pub(crate) struct $table {
                $($(#[doc = $doc])* pub(crate) $field: Option<Value>,)+
            }

            impl $table {
                pub(crate) const KEYS: Keys = Keys {
                    what: $what,
                    known: &[$(first!($($name,)? stringify!($field))),+],
                    unsupported: first!($($unsupported,)? &[]),
                };

                /// Builds an object of the keys that have a value.
                pub(crate) fn into_value(self) -> Value {
                    Self::KEYS.object(&mut [$(self.$field),+])
                }
            }
        )+

        /// Returns the type name and the JSON Schema of each table.
        #[cfg(test)]
        pub(super) fn schemas() -> Vec<(&'static str, serde_json::Value)> {
            use crate::check::schema::generate::*;

            vec![$({
                let values = vec![$(described(concat!($($doc),*), $schema)),+];
                let rules = first!($(json!($rules),)? json!({}));
                let schema = table($table::KEYS.known, values, rules);
                (stringify!($table), described(concat!($($table_doc),+), schema))
            }),+]
        }
    };
}

tables! {
    /// A replicated state machine. `quorate check` also validates targets and expressions.
    MachineTable("a machine") {
        /// The location of this schema, for editors. Quorate ignores it.
        schema as "$schema": string(),
        /// The file format; always 1.
        format: json!({ "const": 1 }),
        /// The name of the machine.
        machine: matching(NAME),
        /// The version of the definition. Increase it with every change.
        version: positive(),
        /// The state in which instances start.
        initial: string(),
        description: shared("description"),
        tags: shared("tags"),
        meta: shared("meta"),
        /// How many of its latest transitions an instance keeps. By default, all.
        history: positive(),
        /// The data of each instance.
        context: shared("fields"),
        /// The indexes for lists, such as `ctx.customer` or `["ctx.tenant", "state", "entered"]`.
        indexes: list(
            one_or_list(matching(r"^(ctx\..+|state|created|entered)$"), 1..=MAX_INDEX_PARTS),
            0..=MAX_INDEXES,
        ),
        /// The append-only streams of each instance, by name.
        streams: map_by(FIELD, shared("stream")),
        /// The payloads of events.
        events: map_by(EVENT, shared("event")),
        /// The settings of the tasks that states invoke, by name.
        tasks: map_by(NAME, shared("task")),
        /// The roles with which the messages of this machine are proposed.
        send_roles as "sendRoles": list(string(), 1..=MAX_ROLES),
        on: shared("on"),
        after: shared("after"),
        /// Transitions without an event, taken as soon as their guard is true.
        always: shared("transitions"),
        /// Assignments, `append`, `send` and `spawn` that run when an instance is created.
        entry: shared("actions"),
        /// Assignments, `append`, `send` and `spawn` that run when an instance ends.
        exit: shared("actions"),
        /// A task or a child machine, or a list of them, that runs until the instance ends.
        invoke: one_or_list(shared("invoke"), 1..=MAX_INVOCATIONS_PER_STATE),
        states: shared("states"),
        /// How to convert the instances of an older version, or a list of such tables.
        migrate: one_or_list(shared("migration"), 1..=crate::model::definition::MAX_MIGRATIONS),
    }
    rules { "required": ["format", "machine", "version", "initial", "states"] }
    unsupported &[
        "actions", "actors", "bind", "delays", "deletable", "effects", "guards", "invariants",
        "limit", "onDone", "onTimeout", "output", "retain", "roles", "schemas",
        "sequence", "timeout", "timers", "type", "types",
    ];

    /// A state. It is a parent if it has `states`.
    StateTable("a state") {
        description: shared("description"),
        tags: shared("tags"),
        meta: shared("meta"),
        /// A final state handles no events; at the top level, it ends the instance. The children of
        /// a parallel state are regions, which are all active.
        kind as "type": json!({ "enum": ["atomic", "compound", "final", "parallel"] }),
        /// The child state that is entered first.
        initial: string(),
        states: shared("states"),
        on: shared("on"),
        after: shared("after"),
        /// Transitions without an event, taken as soon as their guard is true.
        always: shared("transitions"),
        /// Transitions that are taken when a final child is entered, when all regions are in one, or
        /// in a state without children, when all its invocations are done or its compensation has finished.
        on_done as "onDone": shared("transitions"),
        /// Assignments, `append`, `send` and `spawn` that run when the state is entered.
        entry: shared("actions"),
        /// Assignments, `append`, `send` and `spawn` that run when the state is exited.
        exit: shared("actions"),
        /// The maximum time in this state: a duration such as `15m`, or an expression.
        timeout: string(),
        /// Transitions that are taken when `timeout` expires. The last cannot have a guard.
        on_timeout as "onTimeout": shared("transitions"),
        /// How long instances stay in this final state before they are deleted, such as `90d`.
        retain: matching(DURATION),
        limit: shared("limit"),
        /// A task or a child machine, or a list of them.
        invoke: one_or_list(shared("invoke"), 1..=MAX_INVOCATIONS_PER_STATE),
        /// Wait for cancelled work, and then undo all logged invocations, or those with these names.
        compensate: either([json!({ "const": true }), json!({ "type": "array", "items": matching(NAME) })]),
        /// Clear the undo log when the state is entered, so that earlier effects are permanent.
        commit: boolean(),
        /// The output of a final state, which the parent of the instance receives.
        output: shared("expressions"),
        /// Marks a final state as a failure: a code, or a table with `code` and `message`.
        error: either([string(), shared("error")]),
    }
    rules {
        "dependencies": { "timeout": ["onTimeout"], "onTimeout": ["timeout"], "initial": ["states"] },
    }
    unsupported &[
        "actions", "activities", "assign", "context", "deletable", "emit", "history", "id",
        "invariants", "onError", "order", "parallel", "retry", "roles", "spawn", "target",
    ];

    /// An event.
    EventTable("an event") {
        /// The fields that its proposals carry.
        payload: shared("fields"),
    }

    /// An append-only sequence of items, which each instance keeps outside its context.
    StreamTable("a stream") {
        description: shared("description"),
        /// The type of the items.
        items: either([shared("type"), shared("item")]),
        retention: shared("retention"),
        /// A caller that appends outside a transition must have one of these roles.
        roles: list(string(), 1..=MAX_ROLES),
    }
    rules { "required": ["items"] }

    /// Which items a stream keeps. By default, all, for as long as the instance exists.
    RetentionTable("`retention`") {
        /// How many of the latest items are kept.
        max_items as "maxItems": positive(),
        /// How long an item is kept, such as `1h`.
        max_age as "maxAge": shared("duration"),
    }

    /// How to convert the instances of an older version.
    MigrationTable("a migration") {
        /// The older version. By default, the preceding number.
        from: positive(),
        /// The new state for each old one.
        states: map(string()),
        /// The new name for each renamed invocation.
        invocations: map(string()),
        /// The fields that only the old version has.
        context: shared("fields"),
        /// The values of new fields.
        assign: shared("assignment"),
    }

    /// The maximum number of instances in this state.
    LimitTable("a limit") {
        /// The maximum.
        max: positive(),
        /// A context field; `max` applies to each of its values.
        per: context_path(),
    }
    rules { "required": ["max"] }

    /// The settings of a task.
    TaskTable("a task") {
        description: shared("description"),
        /// The fields that a handler receives. By default, they are inferred from `invoke`.
        input: shared("fields"),
        /// The fields that a handler returns. Others are ignored.
        output: shared("fields"),
        retry: shared("retry"),
        /// The maximum duration of one attempt; `10m` by default.
        timeout: shared("duration"),
        /// How long a worker keeps the task without a heartbeat; `30s` by default.
        lease: shared("duration"),
        /// An integer expression. Higher values run first.
        priority: string(),
        /// A string or integer expression. Tasks are scheduled fairly across keys.
        key: string(),
        concurrency: shared("concurrency"),
        rate: shared("rate"),
        /// Run the tasks of a key one at a time, in the order of their creation.
        ordered: boolean(),
    }
    unsupported &["onError"];

    /// The retry policy for failed attempts.
    RetryTable("`retry`") {
        /// The number of attempts, including the first; 5 by default.
        attempts: shared("count"),
        /// The initial backoff, which doubles each time; `1s` by default.
        delay: shared("duration"),
        /// The maximum backoff; `5m` by default.
        max_delay as "maxDelay": shared("duration"),
    }

    /// How many of these tasks may run concurrently.
    ConcurrencyTable("`concurrency`") {
        /// The limit over all keys.
        max: shared("count"),
        /// The limit for each key.
        per_key as "perKey": shared("count"),
    }
    rules { "anyOf": [{ "required": ["max"] }, { "required": ["perKey"] }] }

    /// How many of these tasks may start within any period.
    RateTable("`rate`") {
        /// The limit over all keys.
        max: shared("count"),
        /// The limit for each key.
        per_key as "perKey": shared("count"),
        /// The length of the period.
        per: shared("duration"),
    }
    rules { "required": ["per"], "anyOf": [{ "required": ["max"] }, { "required": ["perKey"] }] }

    /// A task or a child machine. Under `spawn`, it cannot have `forEach` or `undo`.
    InvokeTable("`invoke`") {
        /// The name of the task.
        task: matching(NAME),
        /// The machine of the child instance.
        machine: matching(NAME),
        /// The name of the invocation, unique in its state. By default, the task or the machine.
        name: matching(NAME),
        /// A CEL expression for each field of the input. By default, the context.
        input: map(string()),
        /// Transitions for a completed task. They can read `event.output`.
        on_done as "onDone": shared("transitions"),
        /// Transitions after the last attempt has failed. They can read `event.error`.
        on_error as "onError": shared("transitions"),
        /// A CEL expression for a list or a count. `input` and `id` can read `item` and `index`.
        for_each as "forEach": types(["string", "integer"]),
        /// The task that undoes an item in a `compensate` state.
        undo: matching(NAME),
        /// Let the invocation run again while its earlier items are in the undo log.
        accumulate: boolean(),
        /// How many items may run concurrently.
        max_concurrency as "maxConcurrency": positive_up_to(MAX_FAN_OUT_ITEMS),
        /// If false, all items run, and `onDone` receives the outcome of each.
        fail_fast as "failFast": boolean(),
        /// A CEL expression for the id of a child. By default, a unique id is generated.
        id: string(),
        /// The fields that the parent reads from the output of a child.
        output: shared("fields"),
        /// The event that cancels a child. The default is `cancel`.
        cancel_event as "cancelEvent": string(),
        /// Let children keep running, instead of cancelling them.
        abandon: boolean(),
    }
    rules { "oneOf": [{ "required": ["task"] }, { "required": ["machine"] }] }
    // The settings of the task are easily put here by mistake.
    unsupported TaskTable::KEYS.known;

    /// The failure that the parent of an instance receives, or the reason why a guard rejects an event.
    ErrorTable("`error`") {
        /// The error code, which the parent's guards or the caller can compare.
        code: string(),
        /// A CEL expression for the message.
        message: string(),
    }
    rules { "required": ["code"] }

    /// An event for another instance.
    MessageTable("`send`") {
        /// The machine of the receiver.
        machine: string(),
        /// A CEL expression for the id of the receiver.
        id: string(),
        /// The name of the event.
        event: string(),
        data: shared("expressions"),
        /// Create a missing receiver first: `true`, or its context.
        create: either([boolean(), shared("expressions")]),
    }
    rules { "required": ["machine", "id", "event"] }

    /// A field. It is required unless it has a default or is optional.
    FieldTable("a field") {
        kind as "type": shared("type"),
        /// The items of a list, or the values of a map.
        items: either([shared("type"), shared("item")]),
        /// The members of an object.
        fields: shared("fields"),
        /// The values of an enum.
        values: unique(list(string(), 1..=MAX_VALUES)),
        /// The value to use if the field is omitted.
        default: json!({}),
        /// An expression for that value. Only for the top-level fields of the context.
        default_expr as "defaultExpr": string(),
        /// The field can be omitted, and is then unset.
        optional: boolean(),
        /// No value can be given at creation. Only for the top-level fields of the context.
        internal: boolean(),
        /// The inclusive lower bound of a number, a timestamp or a duration.
        min: types(["number", "string"]),
        /// The inclusive upper bound of a number, a timestamp or a duration.
        max: types(["number", "string"]),
        /// The maximum number of characters of a string, or of items of a list or a map.
        max_length as "maxLength": positive_up_to(MAX_CONTEXT_BYTES),
        description: shared("description"),
    }
    rules { "required": ["type"] }
    unsupported &["format", "minLength", "pattern"];

    /// A named timer, with `transitions` or the keys of one transition.
    TimerTable("a timer with `transitions`") {
        /// An expression for the time at which the timer fires.
        at: string(),
        /// A duration, a number of milliseconds, or an expression.
        delay: types(["string", "integer"]),
        /// Repeat with this period: a duration, a number of milliseconds, or an expression.
        every: types(["string", "integer"]),
        /// Repeat on this schedule: `MINUTE HOUR DAY MONTH WEEKDAY`, or an expression.
        cron: string(),
        /// The time zone of `cron`: a name such as `Europe/Berlin`, or an expression. The default
        /// is UTC.
        zone: string(),
        /// The transitions that are tried when the timer fires.
        transitions: shared("transitions"),
    }
    rules {
        "dependencies": { "zone": ["cron"] },
        "oneOf": SCHEDULE_KEYS.map(|key| json!({ "required": [key] })),
    }

    /// A transition.
    TransitionTable("a transition") {
        /// The state to enter: `Sibling`, `.Child` or `#Full.Path`. Without it, the instance stays
        /// where it is.
        target: string(),
        /// The full paths of the descendants in which the transition applies. Only under `on`.
        from: either([string(), unique(non_empty_list(string()))]),
        description: shared("description"),
        meta: shared("meta"),
        /// A CEL expression that must be true.
        guard: string(),
        /// The error for the caller if the guard is false: a code, or a table with `code` and `message`.
        error: either([string(), shared("error")]),
        /// Updates of the context.
        assign: shared("assignments"),
        append: shared("append"),
        send: shared("send"),
        spawn: shared("spawn"),
        /// The caller must have one of these roles. Only under `on`.
        roles: list(string(), 1..=MAX_ROLES),
        /// Exit the state and enter it again, even if the target is the state itself or a
        /// descendant.
        reenter: boolean(),
    }
    unsupported &[
        "actions", "context", "delay", "emit", "in", "internal", "limit", "payload", "propose",
        "timeout",
    ];
}

/// The keys of a field that the `items` of a list or a map can have too.
pub(crate) const ITEM_KEYS: Keys = Keys {
    what: "`items`",
    known: &["type", "items", "fields", "values", "min", "max", "maxLength"],
    unsupported: FieldTable::KEYS.unsupported,
};

/// Whether a member of an `entry` or `exit` is an `append`, a `send` or a `spawn`. An assignment to a
/// field with such a name has a string as its value.
pub fn is_effect(member: &Member) -> bool {
    matches!(member.key.as_str(), "append" | "send" | "spawn")
        && matches!(member.item.value, Value::Object(_) | Value::Array(_))
}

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
        _ if keys.what == InvokeTable::KEYS.what || key == "retry" => {
            "this is a setting of the task; move it to `tasks.NAME`"
        }
        "actions" | "activities" | "effects" | "emit" => {
            "update the context with `assign`, `entry` or `exit`; to run code, `invoke` a task"
        }
        "actors" => "let a state `invoke` a task, which a worker runs, or a `machine`",
        "spawn" => "move it into `entry`, `exit` or a transition",
        "onError" => "move it into the `invoke` of the state",
        "order" => "let the state `invoke` a task, and set `priority` under `tasks.NAME`",
        "sequence" => "let a state `invoke` a task, and set `key` and `ordered` under `tasks.NAME`",
        "parallel" => "set `type` to \"parallel\"",
        "type" if keys.what == MachineTable::KEYS.what => {
            "put the regions into one state whose `type` is \"parallel\", and make that `initial`"
        }
        "history" => "store the last child in the context, and return with `always`",
        "id" => "states need no id; a target can be a full path, such as \"#Parent.Child\"",
        "in" => "use a guard, such as `stateIn('Parent.Child')`",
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

fn code_list(names: &[&str]) -> String {
    names.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}
