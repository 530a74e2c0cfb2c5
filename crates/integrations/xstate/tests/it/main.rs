//! Tests of the conversion from and to XState. `quorate-machine` compares the behavior.

#![allow(
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "a test stops at what it did not expect"
)]

#[path = "../../../../platform/definition/tests/it/examples.rs"]
mod examples;
mod invariants;
mod regions;

use proptest::prelude::*;
use quorate_definition::{Diagnostic, Format, parse};
use quorate_xstate::{Converted, Version, export, import};
use serde_json::{Value, json};

/// Converts a config. Returns the definition as JSON.
fn imported(config: &Value) -> (Value, Converted) {
    let converted = import(&config.to_string(), "m", None, Format::Json);
    invariants::check(&config.to_string());
    (serde_json::from_str(converted.text.as_ref().unwrap()).unwrap(), converted)
}

/// A machine that starts in `a`.
fn machine(a: &Value) -> Value {
    json!({ "initial": "a", "context": { "n": 0 }, "states": { "a": a, "b": {} } })
}

/// Converts a definition that starts in `A`. Returns the config and the warnings.
fn exported(body: &str) -> (Value, Vec<String>) {
    let source = format!("format = 1\nmachine = \"m\"\nversion = 1\ninitial = \"A\"\n{body}");
    let converted = export(&source, Format::Toml);
    assert_eq!(converted.errors, []);
    assert!(invariants::check(&source));
    (serde_json::from_str(&converted.text.unwrap()).unwrap(), messages(&converted.warnings))
}

fn messages(diagnostics: &[Diagnostic]) -> Vec<String> {
    diagnostics.iter().map(|it| format!("{}: {}", it.path, it.message)).collect()
}

fn cel(expr: impl Into<Value>) -> Value {
    json!({ "type": "cel", "params": { "expr": expr.into() } })
}

#[test]
fn a_root_handler_gets_reenter() {
    let mut config = machine(&json!({ "after": { "100": "b" } }));
    config["states"]["end"] = json!({ "type": "final" });
    config["on"] = json!({ "reset": ".a", "quit": ".end" });
    let on = json!({ "reset": { "target": "a", "reenter": true }, "quit": "end" });
    assert_eq!(imported(&config).0["on"], on);
}

#[test]
fn a_root_handler_is_exported_without_reenter_which_would_restart_the_machine() {
    let states = "[states.A]\nafter.1s = \"B\"\n[states.B]";
    let (config, warnings) =
        exported(&format!("on.e = {{ target = \"A\", reenter = true }}\n{states}"));
    assert_eq!((&config["on"]["e"], warnings), (&json!({ "target": ".A" }), vec![]));
    let (_, warnings) = exported(&format!("on.e = \"A\"\n{states}"));
    assert_eq!(
        warnings,
        ["on.e: XState leaves the target and enters it again if it is already active"]
    );
}

#[test]
fn a_wildcard_that_would_catch_timers_or_done_events_gets_a_warning() {
    let warnings = |a: Value| messages(&imported(&machine(&a)).1.warnings);
    let child = json!({ "x": { "on": { "*": { "actions": [] } } } });
    assert_eq!(
        warnings(json!({ "initial": "x", "states": child, "after": { "100": "b" } })),
        [
            "states.a.states.x.on.\"*\": in XState, this `*` also swallows the timers of the enclosing states"
        ]
    );
    let done =
        json!({ "initial": "x", "states": { "x": { "type": "final" } }, "on": { "*": "b" } });
    assert!(warnings(done)[0].contains("done events"));
    assert_eq!(warnings(json!({ "initial": "x", "states": child })), [""; 0]);
    let (_, warnings) = exported("on.\"*\" = \"ignore\"\nstates.A.after.1s = \"A\"");
    assert!(warnings[0].contains("also catches timers"));
}

#[test]
fn consecutive_assignments_are_not_merged() {
    let tables = [json!({ "n": "ctx.n + 1" }), json!({ "n": "ctx.n * 2" })];
    let actions = tables.clone().map(cel);
    let a = json!({ "entry": actions, "exit": actions[0], "on": { "e": { "actions": actions } } });
    let expected =
        json!({ "entry": tables, "exit": tables[0], "on": { "e": { "assign": tables } } });
    assert_eq!(imported(&machine(&a)).0["states"]["a"], expected);
}

#[test]
fn an_empty_object_ignores_an_event_and_an_empty_list_is_no_handler() {
    let on = json!({ "E": {}, "F": [], "G": { "actions": [] }, "H": [{ "guard": cel("true"), "target": "b" }, {}] });
    let (definition, converted) = imported(&machine(&json!({ "on": on })));
    let expected =
        json!({ "E": "ignore", "G": "ignore", "H": [{ "guard": "true", "target": "b" }, {}] });
    assert_eq!(definition["states"]["a"]["on"], expected);
    assert_eq!(
        messages(&converted.warnings),
        [
            "states.a.on.E: this transition is empty; `JSON.stringify` may have lost its functions",
            "states.a.on.F: left out `[]`, which handles nothing",
            "states.a.on.H[1]: this transition is empty; `JSON.stringify` may have lost its functions",
        ]
    );
    let (config, _) = exported("states.A.on.E = \"ignore\"");
    assert_eq!(config["states"]["A"]["on"], json!({ "E": { "actions": [] } }));
    assert_eq!(imported(&config).1.warnings, []);
}

#[test]
fn a_cond_of_xstate_4_is_never_dropped() {
    let on = |cond| machine(&json!({ "on": { "e": { "target": "b", "cond": cond } } }));
    assert_eq!(imported(&on(cel("ctx.n > 0"))).0["states"]["a"]["on"]["e"]["guard"], "ctx.n > 0");
    let (definition, converted) = imported(&on("isReady".into()));
    assert_eq!(definition["states"]["a"]["on"]["e"]["guard"], "TODO: guard isReady");
    assert_eq!(converted.errors[0].path, "states.a.on.e.cond");
}

#[test]
fn transitions_of_xstate_4_are_external_unless_they_start_with_a_dot() {
    let on = json!({
        "": { "target": "b", "cond": cel("ctx.n > 0") },
        "self": "a",
        "stay": { "target": "a", "internal": true },
        "child": ".x",
        "restart": { "target": ".x", "internal": false },
        "leave": { "target": "b", "internal": false },
    });
    let a = json!({ "initial": "x", "states": { "x": {} }, "on": on, "onEntry": cel(json!({ "n": "1" })) });
    let a = &imported(&machine(&a)).0["states"]["a"];
    let expected = json!({
        "self": { "target": "a", "reenter": true },
        "stay": "a",
        "child": ".x",
        "restart": { "target": ".x", "reenter": true },
        "leave": "b",
    });
    assert_eq!(a["on"], expected);
    assert_eq!(a["always"], json!({ "target": "b", "guard": "ctx.n > 0" }));
    assert_eq!(a["entry"], json!({ "n": "1" }));
}

/// Converts a config for a version. Returns the definition as JSON, and the warnings.
fn imported_as(config: &Value, version: Option<Version>) -> (Value, Vec<String>) {
    let converted = import(&config.to_string(), "m", version, Format::Json);
    (serde_json::from_str(&converted.text.unwrap()).unwrap(), messages(&converted.warnings))
}

/// Regression test: the config was silently read as XState 5, in which the timer runs on.
#[test]
fn a_version_that_matters_is_not_guessed_silently() {
    let mut config = machine(&json!({ "after": { "100": "b" }, "on": { "ping": "a" } }));
    for (version, expected, warnings_len) in [
        (Some(Version::V4), json!({ "target": "a", "reenter": true }), 0),
        (Some(Version::V5), json!("a"), 0),
        (None, json!("a"), 1),
    ] {
        let (definition, warnings) = imported_as(&config, version);
        assert_eq!(definition["states"]["a"]["on"]["ping"], expected);
        assert_eq!(warnings.len(), warnings_len, "{warnings:?}");
        assert!(warnings.iter().all(|it| it.starts_with("states.a.on.ping: assumed XState 5")));
    }
    config["states"]["b"] = json!({ "on": { "e": { "target": "b", "reenter": true } } });
    assert_eq!(imported_as(&config, None).1, [""; 0], "only XState 5 has `reenter`");
}

/// Regression test: it got `reenter`, which restarted the timer.
#[test]
fn a_root_handler_of_xstate_4_stays_in_an_active_child() {
    let mut config = machine(&json!({ "after": { "100": "b" } }));
    config["on"] = json!({ "ping": ".a", "reset": { "target": ".a", "internal": false } });
    let (definition, warnings) = imported_as(&config, None);
    let on = json!({ "ping": "a", "reset": { "target": "a", "reenter": true } });
    assert_eq!((&definition["on"], warnings), (&on, vec![]));
}

#[test]
fn an_internal_transition_of_xstate_4_that_would_restart_a_child_gets_a_warning() {
    let warnings = |x: Value| {
        let a = json!({ "initial": "x", "states": { "x": x }, "on": { "ping": ".x", "e": "b" } });
        imported_as(&machine(&a), Some(Version::V4)).1
    };
    assert_eq!(warnings(json!({})), [""; 0]);
    assert_eq!(
        warnings(json!({ "after": { "100": "#(machine).b" } })),
        [
            r#"states.a.on.ping: if "a.x" is already active, XState 4 stays in it, but Quorate enters it again"#
        ]
    );
}

/// Regression test: only the first 100 errors were shown, and none of the checker's.
#[test]
fn references_to_javascript_do_not_hide_the_error_that_blocks_a_chart() {
    let errors = |key: &str, value: Value| {
        let mut config = machine(&json!({ "on": { "e": "b" }, "entry": vec!["track"; 150] }));
        config["states"]["b"][key] = value;
        messages(&imported(&config).1.errors)
    };
    let history = errors("type", json!("history"));
    assert!(history.contains(&"states.b.type: history states are not supported".to_owned()));
    assert_eq!(history.last().unwrap(), ": 50 more not shown");
    let no_initial = errors("states", json!({ "x": {} }));
    assert!(no_initial.iter().any(|error| error.contains("initial")), "{no_initial:?}");
}

#[test]
fn a_stringified_machine_is_refused() {
    let config = json!({
        "id": "m", "key": "m", "type": "compound", "order": -1, "transitions": [], "on": {},
        "initial": { "target": ["#m.a"], "source": "#m", "actions": [], "eventType": null },
        "states": { "a": { "id": "m.a", "key": "a", "order": 1, "transitions": [] } },
    });
    let converted = import(&config.to_string(), "m", None, Format::Toml);
    assert_eq!((converted.text, converted.errors.len()), (None, 1));
    assert!(converted.errors[0].hint.as_ref().unwrap().contains("machine.config"));
}

#[test]
fn durations_are_exported_as_numbers_and_targets_as_objects() {
    let (config, _) = exported(
        "[states.A]\non.e = \"B\"\nafter.15m = \"B\"\n[states.B]\ntimeout = \"1h\"\nonTimeout = \"B\"",
    );
    let a = json!({ "on": { "e": { "target": "B" } }, "after": { "900000": { "target": "B" } } });
    assert_eq!(config["states"]["A"], a);
    let after = json!({ "3600000": { "target": "B", "reenter": true } });
    assert_eq!(config["states"]["B"]["after"], after);
}

/// `setTimeout` treats a delay of 2^31 ms or more as 1 ms, and XState 5.33.4 passes it on.
#[test]
fn a_delay_that_overflows_in_javascript_gets_a_warning() {
    assert_eq!(exported("states.A.after.24d = \"A\"").1, [""; 0]);
    assert!(exported("states.A.after.25d = \"A\"").1[0].contains("more than 24.8 days"));
}

#[test]
fn ids_and_relative_targets_become_paths() {
    let on = json!({ "up": "#outer", "in": "#m.a.b", "sibling": "b", "deep": "#top.b", "far": ["#m.c"] });
    let states = json!({
        "a": { "id": "top", "initial": "x", "states": { "x": { "on": on }, "b": {} }, "on": { "child": "a.b" } },
        "b": { "id": "outer" },
        "c": {},
    });
    let (definition, _) = imported(&json!({ "id": "m", "initial": "a", "states": states }));
    let expected = json!({ "up": "#b", "in": "b", "sibling": "b", "deep": "b", "far": "c" });
    assert_eq!(definition["states"]["a"]["states"]["x"]["on"], expected);
    assert_eq!(definition["states"]["a"]["on"]["child"], ".b");
}

#[test]
fn invalid_names_are_renamed_and_reported() {
    let states = json!({
        "Paid?": { "on": { "user:login": "v1\\.2", "user_login": "ignore", "é": "Paid" } },
        "Paid": { "on": { "user:login": "Paid?" }, "entry": cel(json!({ "a-b": "1" })) },
        "v1.2": {},
        "ignore": {},
    });
    let config = json!({ "id": "My (new) chart", "initial": "Paid?", "context": { "a-b": 0 }, "states": states });
    let (definition, converted) = imported(&config);
    let expected = json!({
        "format": 1, "machine": "My_new_chart", "version": 1, "initial": "Paid_2",
        "context": { "a_b": { "type": "int", "default": 0 } },
        "states": {
            "Paid_2": { "on": { "user_login_2": "v1_2", "user_login": "state_ignore", "event": "Paid" } },
            "Paid": { "on": { "user_login_2": "Paid_2" }, "entry": { "a_b": "1" } },
            "v1_2": {},
            "state_ignore": {},
        },
    });
    assert_eq!(definition, expected);
    assert_eq!((converted.errors.len(), converted.warnings.len()), (0, 7));
}

#[test]
fn renamed_events_are_numbered_in_turn_and_keep_their_star() {
    let on = json!({ "a:x": "b", "order:*": "b", "p/q": "b", "p:q": "b", "p;q": "b" });
    let (definition, converted) = imported(&machine(&json!({ "on": on })));
    let expected = json!({ "a_x": "b", "order_star": "b", "p_q": "b", "p_q_2": "b", "p_q_3": "b" });
    assert_eq!(definition["states"]["a"]["on"], expected);
    assert!(converted.warnings.iter().any(|it| it.message.contains("not a wildcard")));
}

#[test]
fn a_comparison_with_a_renamed_state_is_reported() {
    let back = json!({ "on": { "e": { "target": "a", "guard": cel("state == 'b!'") } } });
    let config = json!({ "initial": "a", "states": { "a": { "on": { "e": "b!" } }, "b!": back } });
    let warnings = imported(&config).1.warnings;
    let warning = warnings.iter().find(|it| it.message.contains("`state` is never")).unwrap();
    assert_eq!(warning.hint.as_deref(), Some("did you mean \"b\"?"));
}

#[test]
fn an_invoked_actor_becomes_a_task() {
    let invoke = json!([{
        "src": "load user", "id": "one", "input": { "page": 1, "sort": "name" },
        "onDone": "b", "onError": { "actions": cel(json!({ "n": "size(event.error.code)" })) },
    }]);
    let (definition, converted) = imported(&machine(&json!({ "invoke": invoke })));
    let expected = json!({
        "task": "load_user", "name": "one", "input": { "page": "1", "sort": "'name'" },
        "onDone": "b", "onError": { "assign": { "n": "size(event.error.code)" } },
    });
    assert_eq!(definition["states"]["a"]["invoke"], expected);
    assert_eq!(converted.errors, []);
}

#[test]
fn the_machine_itself_can_invoke_actors_and_each_gets_its_own_name() {
    let mut config = machine(&json!({}));
    config["invoke"] =
        json!([{ "src": "f", "id": "m:invocation[0]" }, { "src": "f", "onDone": ".b" }]);
    let definition = imported(&config).1.definition.unwrap();
    let names = definition.invocations().iter().map(|it| (&*it.name, it.state));
    assert!(names.eq([("f", None), ("f_2", None)]));

    let (config, _) =
        exported("invoke = [{ task = 'f' }, { task = 'f', name = 'g' }]\nstates.A = {}");
    assert_eq!(config["invoke"], json!([{ "src": "f" }, { "src": "f", "id": "g" }]));
}

#[test]
fn an_on_done_that_waits_for_invocations_gets_a_warning_in_both_directions() {
    let (config, warnings) =
        exported("states = { A = { invoke.task = 'f', onDone = 'B' }, B = {} }");
    for warnings in [warnings, messages(&imported(&config).1.warnings)] {
        assert!(warnings.iter().any(|it| it.ends_with("XState never does")), "{warnings:?}");
    }
}

#[test]
fn no_part_of_an_invocation_is_dropped_silently() {
    for (invoke, expected) in [
        (json!([{ "src": "f" }, 7]), "[1]: cannot convert"),
        (json!({ "src": "$function () => 1" }), "defined inline"),
        (json!({ "onDone": "b" }), "defined inline"),
        (json!({ "src": "f", "input": "$function () => 1" }), "input is a JavaScript function"),
        (json!({ "src": "f", "onSnapshot": "b" }), "`onSnapshot` is not supported"),
    ] {
        let errors = messages(&imported(&machine(&json!({ "invoke": invoke }))).1.errors);
        assert!(errors.len() == 1 && errors[0].contains(expected), "{errors:?}");
    }
}

#[test]
fn the_actors_that_are_listed_as_machines_become_children() {
    let invoke = json!([{ "src": "shipment", "onDone": "b" }, { "src": "notify" }]);
    let mut config = machine(&json!({ "invoke": invoke }));
    config["meta"] = json!({ "quorate": { "machines": ["shipment"] } });
    let definition = imported(&config).1.definition.unwrap();
    assert_eq!(Vec::from_iter(definition.reached_machines()), ["shipment"]);
    assert_eq!(definition.tasks().len(), 1);
}

#[test]
fn a_retry_of_xstate_4_starts_its_task_again() {
    let invoke =
        json!({ "src": { "type": "f" }, "onError": { "target": "a", "cond": cel("true") } });
    let (definition, _) = imported(&machine(&json!({ "invoke": invoke })));
    assert_eq!(definition["states"]["a"]["invoke"]["onError"]["reenter"], true);
}

#[test]
fn an_edited_delay_keeps_its_change() {
    let (mut config, _) =
        exported("states.A.after.n = { delay = \"5m\", target = \"A\", reenter = true }");
    assert_eq!(imported(&config).1.warnings, []);
    config["meta"]["quorate"]["delays"]["n"]["ms"] = 7.into();
    let (definition, converted) = imported(&config);
    assert_eq!(definition["states"]["A"]["after"]["n"]["delay"], "7ms");
    assert!(converted.warnings[0].message.contains("left out `delay`"));
    config["meta"]["quorate"]["delays"]["n"]["ms"] = 0.5.into();
    assert_eq!(imported(&config).1.errors.len(), 1);
}

#[test]
fn a_list_of_timers_of_xstate_4_is_converted() {
    let after = json!([
        { "delay": 1000, "target": "b", "guard": cel("ctx.n > 0") },
        { "delay": 2000, "target": "b" },
        { "delay": 1000, "target": "a" },
    ]);
    let (definition, converted) = imported(&machine(&json!({ "after": after })));
    let first =
        json!([{ "target": "b", "guard": "ctx.n > 0" }, { "target": "a", "reenter": true }]);
    assert_eq!(definition["states"]["a"]["after"], json!({ "1s": first, "2s": "b" }));
    assert_eq!(converted.errors, []);
    assert_eq!(imported(&machine(&json!({ "after": [{ "target": "b" }] }))).1.errors.len(), 1);
}

#[test]
fn a_function_marker_in_the_context_is_reported_unless_it_is_declared() {
    let mut config = machine(&json!({}));
    config["context"]["n"] = json!({ "f": "$function () => 1" });
    assert_eq!(
        messages(&imported(&config).1.errors),
        ["context.n: a field cannot hold a JavaScript function"]
    );
    exported("context.s = { type = \"string\", default = \"$function f\" }\nstates.A = {}");
}

#[test]
fn the_checker_recognizes_a_config() {
    let errors = parse(&machine(&json!({ "entry": "x" })).to_string(), Format::Json).errors;
    assert!(errors[0].hint.as_ref().unwrap().contains("`quorate convert`"));
}

#[test]
fn the_types_of_the_context_are_inferred() {
    let config = r#"{"initial": "a", "states": {"a": {}}, "context": {
        "count": 0, "ratio": 1.0, "name": "", "on": true, "error": null, "items": [], "ids": [1],
        "prices": [1, 2.5], "user": {"name": "ann", "token": null}, "headers": {"a-b": 1}
    }}"#;
    let converted = import(config, "m", None, Format::Toml);
    assert_eq!((converted.errors, converted.warnings.len()), (vec![], 2));
    insta::assert_snapshot!(converted.text.unwrap());
    assert!(invariants::check(config));
}

/// Everything is reported at its position in the config, and `check` fails on each marked line.
#[test]
fn what_cannot_be_converted_is_reported_and_fails_the_check() {
    let config = r##"{
  "id": "m",
  "initial": "a",
  "output": { "ok": true },
  "states": {
    "a": {
      "entry": ["track", { "type": "notify", "params": { "to": "ops" } }],
      "exit": [null],
      "invoke": { "src": "load", "input": "$function () => 1", "onDone": "b", "onError": "c" },
      "after": { "SLOW": "b" },
      "timeout": "5m",
      "on": {
        "guarded": { "target": "b", "guard": { "type": "isValid", "params": {} } },
        "both": { "target": ["#m.c.x", "#m.c.y"] },
        "lost": "nowhere",
        "inState": { "target": "b", "in": "#m.d" }
      }
    },
    "b": { "initial": "x", "states": { "x": {}, "h": { "type": "history" } } },
    "c": { "type": "parallel", "initial": "x", "states": { "x": {}, "y": {} } }
  }
}"##;
    let converted = import(config, "m", None, Format::Toml);
    let text = converted.text.unwrap();
    let place =
        |it: &Diagnostic| format!("{}:{} {}: {}\n", it.line, it.column, it.path, it.message);
    insta::assert_snapshot!(converted.errors.iter().map(place).collect::<String>() + "\n" + &text);
    let errors = parse(&text, Format::Toml).errors;
    assert!(errors.iter().all(|it| it.message == "unfinished conversion"), "{errors:#?}");
    let mut refused: Vec<usize> = errors.iter().map(|it| it.line).collect();
    refused.dedup();
    let marked = (1..).zip(text.lines()).filter(|(_, line)| line.contains("TODO"));
    assert_eq!(refused, marked.map(|(number, _)| number).collect::<Vec<usize>>());
}

#[test]
fn an_error_of_the_checker_points_into_the_config() {
    let config = machine(&json!({ "always": { "target": "b", "guard": cel("ctx.missing > 1") } }));
    let error = &imported(&config).1.errors[0];
    assert!(config.to_string()[error.span.start..error.span.end].contains("missing"), "{error:?}");
}

#[test]
fn null_is_reported_when_toml_cannot_hold_it() {
    let config = machine(&json!({ "meta": { "x": null, "y": "\u{7f}\u{e0001}\n" } })).to_string();
    let converted = import(&config, "m", None, Format::Toml);
    assert_eq!((converted.errors.len(), converted.warnings.len()), (0, 1));
    assert!(converted.text.unwrap().contains(r#"meta = { y = "\u007f\U000e0001\n" }"#));
}

const QUORATE_ONLY: &str = r#"
history = 10
indexes = ["ctx.tenant"]
tasks.t = { key = "ctx.tenant", ordered = true, output.n = { type = "int" } }
meta = { quorate = "mine" }
on.stop = [{ from = ["A.X", "B"], target = "End", roles = ["operator"] }, { assign = { n = "0" } }]

[context]
tenant = { type = "string" }
n = { type = "int", default = 1, min = 0, internal = true }
due = { type = "timestamp", optional = true }

[events.stop]
payload = { why = { type = "enum", values = ["late"] } }

[states.A]
initial = "X"
limit = { max = 1, per = "ctx.tenant" }
on.stop = { from = "A.X", guard = "ctx.n > 1", target = "B" }
after.90s = "B"
after.90000 = "End"
after.retry = { delay = "ctx.n * 1000", target = "B" }
timeout = "60m"
onTimeout = "B"

[states.A.states.X]
invoke = { task = "t", input.a = "ctx.n", onDone.assign.n = "event.output.n", onError = ["B"] }
on.stop = { guard = "ctx.n > 2", error = { code = "early", message = "'Wait'" }, target = "B" }
on.poke.spawn = { task = "t", input.a = "1", onDone = { assign.n = "event.output.n", target = "B" } }

[states.B]
after.retry = { at = "ctx.due", transitions = [{ guard = "ctx.n > 1", target = "A" }, {}] }
after.soon = { delay = 500, transitions = ["A", "End"] }
timeout = "backoff(ctx.n, '1s', '1h')"
onTimeout = "End"

[states.End]
type = "final"
retain = "1d"
entry.spawn = [{ task = "mail" }]
"#;

#[test]
fn what_only_quorate_has_survives_the_round_trip_with_warnings() {
    let (config, warnings) = exported(QUORATE_ONLY);
    let stop = config["states"]["A"]["states"]["X"]["on"]["stop"].as_array().unwrap();
    let guards: Vec<_> = stop.iter().map(|it| it["guard"]["params"]["expr"].as_str()).collect();
    assert_eq!(guards, [Some("ctx.n > 2"), Some("ctx.n > 1"), None]);
    insta::assert_snapshot!(warnings.join("\n"));
}

const SAGA: &str = r#"
[states]
A.invoke = { task = "book", name = "flight", undo = "cancel", accumulate = true, onDone = "B" }
B.on = { more = "A", confirm = "Booked", abort = "Undoing" }
Undoing = { compensate = ["flight"], onDone = "Failed" }
Booked = { type = "final", commit = true }
Failed.type = "final"
"#;

#[test]
fn compensation_survives_the_round_trip_with_warnings() {
    let (config, warnings) = exported(SAGA);
    let invoke = json!({ "src": "book", "id": "flight", "onDone": { "target": "B" } });
    assert_eq!(config["states"]["A"]["invoke"], invoke);
    let expected = [
        "states.A.invoke.undo: XState does not undo this task",
        "states.Undoing.compensate: XState undoes nothing here, and never takes the `onDone` of this state",
    ];
    assert_eq!(warnings, expected);
}

#[test]
fn an_invocation_that_was_renamed_in_xstate_loses_its_undo_with_a_warning() {
    let (mut config, _) = exported(SAGA);
    config["states"]["A"]["invoke"]["id"] = "train".into();
    let warning = r#"states.A.meta: left out the `undo` of "flight", which is not invoked here"#;
    assert!(messages(&imported(&config).1.warnings).contains(&warning.to_owned()));
}

#[test]
fn an_edited_copy_of_a_transition_with_from_keeps_its_change() {
    let (mut config, _) =
        exported("on.e = { from = [\"A\", \"B\"], target = \"A\" }\nstates = { A = {}, B = {} }");
    config["states"]["A"]["on"]["e"]["target"] = "B".into();
    let expected = json!([{ "from": ["B"], "target": "A" }, { "from": ["A"], "target": "B" }]);
    assert_eq!(imported(&config).0["on"]["e"], expected);
}

#[test]
fn handwritten_charts_convert_without_errors() {
    for (name, config) in examples::configs() {
        let converted = import(&config, "m", None, Format::Toml);
        assert_eq!(converted.errors, [], "{name}");
        if name == "checkout.json" {
            insta::assert_snapshot!(converted.text.unwrap());
        }
    }
}

#[test]
fn every_example_survives_the_round_trip() {
    for (name, source) in examples::definitions() {
        assert!(invariants::check(&source), "{name}");
    }
}

#[test]
fn short_references_cannot_multiply_the_size() {
    let is_refused = |converted: Converted| {
        converted.text.is_none()
            && converted.errors.iter().any(|it| it.message.contains("too large"))
    };
    let states =
        |state: Value| (0..1_000).map(|n| (format!("s{n}"), state.clone())).collect::<Value>();
    let delays = json!({ "quorate": { "delays": { "d": { "delay": "1".repeat(100_000) } } } });
    let config = json!({ "initial": "s0", "meta": delays, "states": states(json!({ "after": { "d": "s0" } })) });
    assert!(is_refused(import(&config.to_string(), "m", None, Format::Toml)));
    let from: Vec<_> = (0..1_000).map(|n| format!("s{n}")).collect();
    let on = json!({ "e": { "from": from, "target": "s0", "description": "x".repeat(4_096) } });
    let source = json!({ "format": 1, "machine": "m", "version": 1, "initial": "s0", "on": on, "states": states(json!({})) });
    assert!(is_refused(export(&source.to_string(), Format::Json)));
}

/// Replaces or adds one value somewhere in `document`, with a key and a value from `donor`.
fn graft(document: &mut Value, donor: &Value, (place, key, value): (usize, usize, usize)) {
    fn pointers(value: &Value, at: &str, all: &mut Vec<String>) {
        all.push(at.to_owned());
        for (key, value) in value.as_object().into_iter().flatten() {
            pointers(value, &format!("{at}/{key}"), all);
        }
        for (index, value) in value.as_array().into_iter().flatten().enumerate() {
            pointers(value, &format!("{at}/{index}"), all);
        }
    }
    let pick = |value: &Value, index: usize| {
        let mut all = Vec::new();
        pointers(value, "", &mut all);
        all.swap_remove(index % all.len())
    };
    let place = pick(document, place);
    let key = pick(donor, key);
    let value = donor.pointer(&pick(donor, value)).unwrap().clone();
    match document.pointer_mut(&place).unwrap() {
        Value::Object(members) => {
            drop(members.insert(key.rsplit('/').next().unwrap().into(), value))
        }
        other => *other = value,
    }
}

#[test]
fn mutated_documents_keep_the_invariants() {
    let (config, _) = exported(QUORATE_ONLY);
    let mut documents = vec![imported(&config).0, config];
    documents.extend(
        examples::configs().iter().map(|(_, it)| serde_json::from_str::<Value>(it).unwrap()),
    );
    let odd = json!({ "": null, "invoke": [{ "src": "é" }], "cond": -1, "TODO": 0.5, "internal": false, "0": "#" });
    let edits = prop::collection::vec((any::<bool>(), any::<(usize, usize, usize)>()), 1..3);
    proptest!(|(index in 0..documents.len() + 8, edits in edits)| {
        // The first two use the most features.
        let original = documents.get(index).unwrap_or(&documents[index % 2]);
        let mut document = original.clone();
        for (is_odd, edit) in edits {
            graft(&mut document, if is_odd { &odd } else { original }, edit);
        }
        invariants::check(&document.to_string());
    });
}

#[test]
fn a_repeating_timer_is_exported_with_a_warning_and_comes_back_unchanged() {
    for (keys, expected) in [
        ("every = '1h'", json!({ "every": "1h", "target": "A" })),
        (
            "cron = '@daily', zone = 'UTC'",
            json!({ "cron": "@daily", "zone": "UTC", "target": "A" }),
        ),
    ] {
        let (config, warnings) =
            exported(&format!("states.A.after.t = {{ {keys}, target = 'A' }}"));
        assert!(warnings[0].contains("XState has no repeating timers"), "{warnings:?}");
        assert_eq!(imported(&config).0["states"]["A"]["after"]["t"], expected);
    }
}
