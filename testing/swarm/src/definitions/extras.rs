//! Adds the keys that a [`Chart`] cannot express to its JSON.

use quorate_sim::rng::Rng;
use serde_json::{Value, json};

use super::chart::{Chart, EVENTS, FINISH, INVOKED_TASKS, REJECTED, STREAM};
use super::data::payload_declaration;
use super::generate::FAILED;
use super::{
    ROLE, as_list, for_each_state, for_each_table, is_invocation, is_message, members, name_of,
    remove_nulls,
};
use crate::pick;
use crate::setup::{Feature, Setup};

/// The stream that only clients and workers use, so that any version can leave it out.
pub(crate) const TOKENS: &str = "tokens";
pub(crate) const STREAMS: [&str; 2] = [STREAM, TOKENS];

/// Expressions for a small integer that fail, or are negative, for some contexts.
const FAILING_NUMBERS: [&str; 3] =
    ["4 / ctx.priority", "(ctx.priority - 2)", "ctx.list[ctx.priority]"];

pub(super) fn add_to(source: &mut Value, chart: &Chart, setup: &Setup, rng: &mut Rng) {
    type Addition = fn(&mut Value, &Chart, &mut Rng);
    // The others expect the notation of a chart, so the short one comes last.
    let additions: [(Feature, Addition); 9] = [
        (Feature::FailingExpressions, add_failing_expressions),
        (Feature::MigrationRoutes, add_migration_route),
        (Feature::Roles, add_roles),
        (Feature::StreamSettings, vary_streams),
        (Feature::StructuredFields, add_structured_fields),
        (Feature::Loops, allow_loops),
        (Feature::Variants, add_variants),
        (Feature::Annotations, annotate),
        (Feature::ShortNotations, shorten),
    ];
    for (_, add) in additions.into_iter().filter(|(feature, _)| setup.has(*feature)) {
        add(source, chart, rng);
        remove_nulls(source);
    }
}

/// Values of `retention`.
pub(crate) fn retentions() -> [Value; 5] {
    [
        Value::Null,
        json!({ "maxItems": 1 }),
        json!({ "maxItems": 6 }),
        json!({ "maxAge": "1s" }),
        json!({ "maxItems": 3, "maxAge": "10s" }),
    ]
}

/// Sets `key` with a chance of `per_mille`.
fn set(table: &mut Value, key: &str, per_mille: u64, value: impl Into<Value>, rng: &mut Rng) {
    if rng.chance(per_mille) {
        table[key] = value.into();
    }
}

/// Like [`set`], if the table has the key.
fn replace(table: &mut Value, key: &str, per_mille: u64, value: impl Into<Value>, rng: &mut Rng) {
    if table.get(key).is_some() {
        set(table, key, per_mille, value, rng);
    }
}

fn is_transition(table: &Value) -> bool {
    table["target"].is_string() || table["assign"].is_array()
}

/// Adds one of `tables` to the assignments of some transitions.
fn add_assignments(source: &mut Value, tables: &[Value], rng: &mut Rng) {
    for_each_table(source, &mut |table| {
        if is_transition(table) && rng.chance(150) {
            as_list(&mut table["assign"]).push(pick(rng, tables));
        }
    });
}

fn annotate(source: &mut Value, _: &Chart, rng: &mut Rng) {
    let meta = json!({ "owner": ["ann", 1.5] });
    for_each_table(source, &mut |table| {
        if is_transition(table) {
            set(table, "description", 100, "Some text.", rng);
            set(table, "meta", 100, meta.clone(), rng);
        }
    });
    for_each_state(source, &mut |state| {
        set(state, "description", 100, "Some text.", rng);
        set(state, "meta", 100, meta.clone(), rng);
        set(state, "tags", 100, ["busy"], rng);
        let handlers = state.get_mut("on").and_then(Value::as_object_mut).into_iter().flatten();
        let lists = handlers
            .filter(|(event, _)| *event != REJECTED)
            .filter_map(|(_, it)| it.as_array_mut());
        for transition in lists.flatten().filter(|it| it.get("guard").is_some()) {
            let message =
                pick(rng, &[None, Some("'No: ' + ctx.text"), Some("string(ctx.account)")]);
            set(transition, "error", 400, json!({ "code": "refused", "message": message }), rng);
        }
    });
    // Only an odd request sets this field.
    set(&mut source["context"]["tries"], "internal", 500, true, rng);
    for key in ["context", "streams", "tasks"] {
        members(source, key).for_each(|it| set(it, "description", 100, "Some text.", rng));
    }
    set(source, "$schema", 500, "quorate.schema.json", rng);
}

/// Replaces lists of one by their item, and transitions by their target.
fn shorten(source: &mut Value, _: &Chart, rng: &mut Rng) {
    let is_plain = |it: &Value| *it == json!({ "target": it["target"], "reenter": false });
    for_each_table(source, &mut |table| {
        for member in table.as_object_mut().into_iter().flat_map(|it| it.values_mut()) {
            for item in member.as_array_mut().into_iter().flatten().filter(|it| is_plain(it)) {
                *item = item["target"].take();
            }
        }
        for key in
            ["always", "assign", "entry", "exit", "onDone", "onError", "onTimeout", "send", "spawn"]
        {
            table.get_mut(key).into_iter().for_each(|list| unwrap_single(list, rng));
        }
        for key in ["after", "append", "on"] {
            members(table, key).for_each(|list| unwrap_single(list, rng));
        }
        // A timer can have the keys of its only transition.
        if let Some([Value::Object(keys)]) = table["transitions"].as_array().map(Vec::as_slice) {
            let keys = keys.clone();
            keys.into_iter().for_each(|(key, value)| table[key] = value);
            table["transitions"] = Value::Null;
        }
    });
    remove_nulls(source);
}

fn unwrap_single(list: &mut Value, rng: &mut Rng) {
    if list.as_array().is_some_and(|items| items.len() == 1) && rng.chance(700) {
        *list = list[0].take();
    }
}

fn add_roles(source: &mut Value, _: &Chart, rng: &mut Rng) {
    for_each_state(source, &mut |state| {
        let handlers = state.get_mut("on").and_then(Value::as_object_mut).into_iter().flatten();
        for (_, handler) in handlers.filter(|(event, _)| *event != REJECTED) {
            if let Some([only]) = handler.as_array_mut().map(Vec::as_mut_slice) {
                set(only, "roles", 200, [ROLE], rng);
            }
        }
    });
    members(source, "streams").for_each(|stream| set(stream, "roles", 200, [ROLE], rng));
    set(source, "sendRoles", 500, [ROLE], rng);
}

fn vary_streams(source: &mut Value, _: &Chart, rng: &mut Rng) {
    let Some(streams) = source.get_mut("streams") else { return };
    set(streams, TOKENS, 700, streams[STREAM].clone(), rng);
    members(source, "streams").for_each(|stream| stream["retention"] = pick(rng, &retentions()));
}

fn add_migration_route(source: &mut Value, chart: &Chart, rng: &mut Rng) {
    if chart.version == 1 || rng.chance(500) {
        return;
    }
    let migrate = &mut source["migrate"];
    migrate["from"] = json!(rng.between(1, chart.version - 1));
    if rng.chance(500) {
        migrate["context"]["legacy"] = json!({ "type": "int", "optional": true });
        migrate["assign"] = json!({ "priority": "has(ctx.legacy) ? ctx.legacy : 1" });
    }
}

/// Lets expressions fail in the places where those of a chart never do.
fn add_failing_expressions(source: &mut Value, _: &Chart, rng: &mut Rng) {
    for_each_table(source, &mut |table| {
        let number = pick(rng, &FAILING_NUMBERS);
        for key in ["forEach", "id", "priority", "value"] {
            if table[key].is_string() {
                set(table, key, 100, number, rng);
            }
        }
        if table.get("transitions").is_some() {
            // A timer without a delay could loop.
            replace(table, "delay", 200, format!("{number} * 100 + 400"), rng);
            replace(table, "every", 200, format!("{number} * 1000"), rng);
        }
        if table.get("onTimeout").is_some() {
            set(table, "timeout", 200, format!("{number} * 1000"), rng);
        }
        replace(table, "key", 200, format!("string({number})"), rng);
        replace(table, "zone", 200, pick(rng, &["Europe/Berlin", "ctx.owner"]), rng);
        for items in members(table, "append").filter(|_| rng.chance(100)) {
            items[0] = json!(format!("{{'value': {number}, 'text': ctx.text}}"));
        }
    });
}

/// Removes the bound on messages and invocations, and lets some timers be due immediately.
fn allow_loops(source: &mut Value, chart: &Chart, rng: &mut Rng) {
    source["context"]["spent"]["max"] = Value::Null;
    let has_renewal = source["context"].get("renewal").is_some();
    for_each_table(source, &mut |table| {
        if table.get("transitions").is_some() {
            let delay = pick(rng, &["ctx.priority * 1000", "(ctx.priority - 2) * 1000"]);
            replace(table, "delay", 300, delay, rng);
            replace(table, "at", if has_renewal { 300 } else { 0 }, "ctx.renewal", rng);
        } else if is_invocation(table) && table["machine"].is_string() {
            table["name"] = json!(name_of(table));
            set(table, "machine", 100, chart.machine, rng);
        }
    });
}

fn add_structured_fields(source: &mut Value, _: &Chart, rng: &mut Rng) {
    let context = &mut source["context"];
    // No expression reads this field, so each version can give it another type.
    let (mut extra, value) = declaration(2, rng);
    extra["default"] = value;
    set(context, "extra", 800, extra, rng);
    // One request can fill only a quarter of a context.
    let copy = json!({ "type": "string", "defaultExpr": "ctx.text + ctx.text + ctx.text" });
    set(context, "copy", 600, copy, rng);
    context["renewal"] = json!({ "type": "timestamp", "optional": true });

    // A zone is unknown until a command has brought its rules.
    let call = pick(rng, &["time.addMonths(", "time.addDays(", "nextMonthly(created, "]);
    let zone = pick(rng, &["'UTC'", "'Europe/Berlin'", "ctx.owner"]);
    let tables = [
        json!({ "list": "ctx.list + [ctx.priority]" }),
        json!({ "list": pick(rng, &["[ctx.priority]", "ctx.list.map(x, x % 3)"]) }),
        json!({ "text": "ctx.text + 'x'" }),
        json!({ "renewal": pick(rng, &["null", "time", "time + duration('2s')"]) }),
        json!({ "renewal": format!("{call}ctx.priority, {zone})") }),
    ];
    add_assignments(source, &tables, rng);
    for_each_table(source, &mut |table| replace(table, "forEach", 300, "ctx.list", rng));
    as_list(&mut source["indexes"]).push(json!(pick(rng, &["ctx.text", "ctx.renewal"])));
}

/// Draws a declaration of any type, and returns it with a valid value.
fn declaration(max_depth: u32, rng: &mut Rng) -> (Value, Value) {
    if max_depth > 0 && rng.chance(600) {
        let (inner, value) = declaration(max_depth - 1, rng);
        return match rng.below(3) {
            0 => (json!({ "type": "list", "items": inner }), json!([value])),
            1 => (json!({ "type": "map", "items": inner }), json!({ "a": value })),
            _ => (json!({ "type": "object", "fields": { "a": inner } }), json!({ "a": value })),
        };
    }
    match rng.below(8) {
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

/// Leaves out optional keys that a chart always has, and uses other forms of some keys.
fn add_variants(source: &mut Value, chart: &Chart, rng: &mut Rng) {
    for_each_table(source, &mut |table| {
        if is_invocation(table) {
            vary_invocation(table, rng);
        } else if is_message(table) {
            replace(table, "create", 300, true, rng);
            set(table, "id", 200, "id", rng);
        }
        replace(table, "zone", 300, Value::Null, rng);
        replace(table, "retain", 200, "1ms", rng);
        table.get_mut("spawn").into_iter().flat_map(as_list).for_each(|it| read_input(it, rng));
        let transitions = table.pointer_mut(&format!("/on/{FINISH}")).and_then(Value::as_array_mut);
        for spawn in
            transitions.into_iter().flatten().filter_map(|it| it.get_mut("spawn")).flat_map(as_list)
        {
            let key = if spawn["task"].is_string() { "value" } else { "trail" };
            spawn["input"][key] = json!("event.value");
        }
    });
    set(&mut source["context"]["account"], "internal", 100, true, rng);
    declare_task_inputs(source);
    if let Some(failed) = source["states"].get_mut(FAILED) {
        set(failed, "error", 500, json!({ "code": "broken", "message": "ctx.text" }), rng);
    }
    // An `entry` can read `event` only if all ways into its state have one.
    let initial = source["initial"].clone();
    if chart.has_key(FINISH) && chart.names_with_undo().is_empty() && rng.chance(300) {
        source["on"][FINISH] = json!("Set");
        source["states"]["Set"] =
            json!({ "entry": { "priority": "event.value" }, "on": { "next": initial } });
    }
}

/// Lets the handlers of a spawn read `event.input`.
fn read_input(spawn: &mut Value, rng: &mut Rng) {
    let Some(name) = ["value", "trail"].into_iter().find(|it| spawn["input"][it].is_string())
    else {
        return;
    };
    for key in ["onDone", "onError"] {
        for transition in
            spawn.get_mut(key).into_iter().flat_map(as_list).filter(|_| rng.chance(500))
        {
            as_list(&mut transition["assign"])
                .push(json!({ "trail": format!("event.input.{name}") }));
        }
    }
}

fn vary_invocation(invocation: &mut Value, rng: &mut Rng) {
    if invocation.get("forEach").is_some() {
        set(invocation, "forEach", 200, 4, rng);
        replace(&mut invocation["input"], "value", 300, "index", rng);
    } else if invocation.get("undo").is_none() {
        // The inputs of all items that one task undoes must have the same fields.
        set(invocation, "input", 200, Value::Null, rng);
    }
    if invocation.get("machine").is_some() {
        set(invocation, "id", 700, Value::Null, rng);
        if invocation["abandon"] != true {
            set(invocation, "cancelEvent", 200, pick(rng, &EVENTS), rng);
        }
    }
}

pub(crate) fn declare_task_inputs(source: &mut Value) {
    for name in INVOKED_TASKS {
        if let Some(task) = source.pointer_mut(&format!("/tasks/{name}")) {
            task["input"] = payload_declaration();
            task["input"]["value"]["default"] = json!(2);
        }
    }
}
