//! Children, messages and deferred events in definitions, and the checks between definitions.

use std::sync::Arc;

use quorate_definition::link::{Effect, Pair};
use quorate_definition::meter::Meter;
use quorate_definition::{Checked, Definition, Format, link, parse};

const CHILD: &str = r#"
    context.n = { type = "int" }
    events.pay.payload.cents.type = "int"
    states.A.on = { cancel = "B", pay = "B", approve = { target = "B", roles = ["boss"] } }
    states.B = { type = "final", output.total = "ctx.n" }
"#;

fn source(machine: &str, chart: &str) -> String {
    format!("format = 1\nmachine = '{machine}'\nversion = 1\ninitial = 'A'\n{chart}")
}

fn check(machine: &str, chart: &str) -> Checked {
    parse(&source(machine, chart), Format::Toml)
}

fn definition(machine: &str, chart: &str) -> Arc<Definition> {
    let checked = check(machine, chart);
    checked.definition.unwrap_or_else(|| panic!("{chart}: {:?}", checked.errors))
}

#[test]
fn a_child_cannot_start_in_a_limited_state() {
    let parent = definition("m", "states.A.invoke = { machine = 'child', abandon = true }");
    let child = definition("child", "states.A = { limit.max = 1, initial = 'X', states.X = {} }");
    let [incompatibility] = &link::check(&parent, &child)[..] else {
        panic!("expected one incompatibility")
    };
    assert_eq!(incompatibility.message, r#"the child "child" starts in "A", which has a `limit`"#);
    assert!(
        incompatibility.hint.contains(r#"a queue state with `always = "A"`"#),
        "{}",
        incompatibility.hint
    );
}

#[test]
fn a_child_can_start_in_the_queue_of_a_limited_state() {
    let parent = definition("m", "states.A.invoke = { machine = 'child', abandon = true }");
    let child = definition("child", "states.A.always = 'B'\nstates.B.limit.max = 1");
    assert_eq!(link::check(&parent, &child), []);
}

#[test]
fn each_mismatch_between_two_machines_is_an_error_with_a_position() {
    let child = definition("child", CHILD);
    let invoke = |keys| {
        format!(
            "states.A = {{ invoke = {{ machine = 'child', {keys} }}, on.go = 'B' }}\nstates.B = {{}}"
        )
    };
    let send = |keys| format!("states.A.on.go.send = {{ machine = 'child', id = 'id', {keys} }}");
    for (chart, expected) in [
        (invoke("input.n = '1', output.total.type = 'int'"), ""),
        (
            "states.A.entry.send = { machine = 'child', id = 'id', event = 'pay' }".to_owned(),
            "requires the field \"cents\"",
        ),
        (invoke("input.n = 'id'"), "\"n\" is an int"),
        (invoke("input = { n = '1', m = '1' }"), "has no field \"m\""),
        (invoke("abandon = true"), "requires the field \"n\""),
        (invoke("input.n = '1', cancelEvent = 'stop'"), "does not handle the event \"stop\""),
        (invoke("input.n = '1', output.total.type = 'string'"), "\"total\" is a string"),
        (invoke("input.n = '1', output.sum.type = 'int'"), "requires the field \"sum\""),
        (send("event = 'pay', data.cents = '1', create.n = '1'"), ""),
        // A transition from a substate to its parent enters that again, which cancels the child.
        (
            invoke("input.n = '1', cancelEvent = 'stop'")
                .replace("on.go = 'B'", "initial = 'X', states.X.on.go = '#A'"),
            "does not handle the event \"stop\"",
        ),
        (send("event = 'pya'"), "does not handle the event \"pya\""),
        (send("event = 'pay'"), "requires the field \"cents\""),
        (send("event = 'cancel', create = true"), "requires the field \"n\""),
        (send("event = 'approve'"), "requires a role"),
    ] {
        let mut checked = check("m", &chart);
        let errors = link::check(&definition("m", &chart), &child);
        checked.add_incompatibilities(&source("m", &chart), Format::Toml, &errors, &[]);
        match &checked.errors[..] {
            [] => assert_eq!(expected, "", "{chart}"),
            [error] => {
                assert!(!expected.is_empty() && error.message.contains(expected), "{error:?}");
                assert_eq!((error.line, checked.definition), (5, None));
            }
            errors => panic!("{chart}: {errors:?}"),
        }
    }
}

#[test]
fn a_value_fits_or_may_fail_or_fails() {
    use Effect::{Fails, MayFail};
    let small = "type = 'int', max = 5";
    let color = "type = 'enum', values = ['red']";
    let point = "type = 'object', fields.x.type = 'int'";
    let points = &format!("type = 'list', items = {{ {point} }}");
    for (value, declared, expected) in [
        ("5", small, None),
        ("6", small, Some(Fails)),
        ("event.small", small, None),
        ("event.small", "type = 'double', max = 4.5", Some(MayFail)),
        ("event.small + 1", small, Some(MayFail)),
        ("ctx.maybe", "type = 'int'", Some(MayFail)),
        ("ctx.maybe", "type = 'int', default = 0", None),
        ("has(ctx.maybe) ? ctx.maybe : 0", "type = 'int'", None),
        ("has(ctx.maybe) ? 0 : ctx.maybe", "type = 'int'", Some(MayFail)),
        ("null", "type = 'json'", Some(Fails)),
        ("ctx.any", "type = 'int'", Some(Fails)),
        ("id", color, Some(MayFail)),
        ("ctx.color", color, Some(Fails)),
        ("ctx.color", "type = 'string', maxLength = 4", None),
        ("{'x': ctx.maybe}", point, Some(MayFail)),
        ("now > 0 ? {'x': 1} : {}", point, Some(Fails)),
        ("[{'x': 1}, {'x': 1, 'y': 2}]", points, Some(Fails)),
        ("[1].map(n, {'x': n})", points, None),
        ("[1] + [2]", "type = 'list', items = 'int', maxLength = 1", Some(MayFail)),
    ] {
        let sender = format!(
            r#"context.maybe = {{ type = "int", optional = true }}
            context.color = {{ type = "enum", values = ["blue", "red"] }}
            context.any.type = "json"
            events.go.payload.small = {{ {small} }}
            states.A.on.go.send = {{ machine = "r", id = "id", event = "a.b", data.v = "{value}" }}"#
        );
        // The longer wildcard takes any value, but the state decides which one handles the event.
        let receiver = format!(
            "events.'*'.payload.v = {{ {declared} }}\nevents.'a.*'.payload.v = {{ type = 'json', \
             optional = true }}\nstates.A.on.'*' = 'B'\nstates.B.on.'a.*' = 'A'"
        );
        let pair = Pair {
            definition: &definition("s", &sender),
            other: &definition("r", &receiver),
            roles: &[],
            versions: None,
            meets: &|_| true,
            meter: &Meter::default(),
        };
        assert_eq!(
            pair.incompatibilities().iter().map(|it| it.effect).min(),
            expected,
            "{value}: {declared}"
        );
    }
}

#[test]
fn a_wider_field_accepts_all_values_of_a_narrower_one() {
    for (wide, narrow) in [
        ("type = 'double', min = 0.5", "type = 'int', min = 1"),
        ("type = 'int', default = 1", "type = 'int'"),
        ("type = 'int', optional = true", "type = 'int', default = 1"),
        ("type = 'enum', values = ['a', 'b']", "type = 'enum', values = ['a']"),
        ("type = 'list', items = 'json'", "type = 'list', items = 'string'"),
        (
            "type = 'object', fields.x.type = 'int'",
            "type = 'object', fields.x = { type = 'int', max = 1 }",
        ),
    ] {
        let chart =
            format!("context.a = {{ {wide} }}\ncontext.b = {{ {narrow} }}\nstates.A = {{}}");
        let machine = definition("m", &chart);
        let [wide, narrow] = machine.context() else { panic!("there are two") };
        assert!(wide.accepts_all(narrow) && narrow.accepts_all(narrow), "{chart}");
        assert!(!narrow.accepts_all(wide), "{chart}");
    }
}

#[test]
fn keys_that_would_have_no_effect_are_errors() {
    for (chart, expected) in [
        ("invoke = { task = 't', maxConcurrency = 2 }", "requires `forEach`"),
        ("invoke = { task = 't', abandon = true }", "requires `machine`"),
        ("invoke = { task = 't', machine = 'c' }", "either `task` or `machine`"),
        ("invoke = { task = 't', forEach = '2' }", "require `input`"),
        ("invoke = { machine = 'c', abandon = true, cancelEvent = 'x' }", "gets no event"),
        ("invoke = { machine = 'c', input.n = 'item' }", "item"),
        ("output.n = '1'", "only a final state"),
        ("on.go.send = { machine = 'c', event = 'x' }", "missing key `id`"),
        ("on.go.send = { machine = 'c', id = 'id', event = 'send.rejected' }", "built-in"),
    ] {
        let errors = check("m", &format!("states.A.{chart}")).errors;
        assert!(errors.iter().any(|it| it.message.contains(expected)), "{chart}: {errors:?}");
    }
}

#[test]
fn the_canonical_form_keeps_every_key() {
    let chart = r#"
        sendRoles = ["boss"]
        states.A.on.early = "defer"
        states.A.onDone = "B"
        states.A.invoke = [
          { machine = "c", forEach = "[1, 2]", id = "item", input.n = "index", maxConcurrency = 1, failFast = false, name = "first", cancelEvent = "stop", output.n.type = "int" },
          { machine = "d", abandon = true, onError = "C", forEach = 2 },
        ]
        states.B.on.early = { target = "D", send = { machine = "c", id = "id", event = "x", data.n = "1", create.n = "2" } }
        states.C = { type = "final", error = { code = "no", message = "id" } }
        states.D = { type = "final", output.n = "1" }
    "#;
    let first = definition("m", chart);
    let text = first.canonical_json();
    for key in chart.split(|it: char| !it.is_alphabetic()) {
        assert!(text.contains(key), "{key} in {text}");
    }
    assert_eq!(parse(text, Format::Json).definition.unwrap().hash(), first.hash());
}

#[test]
fn a_path_on_which_a_deferred_event_is_rejected_gets_a_warning() {
    let warnings = |deferred: &str, between: &str| {
        let source = format!(
            "format = 1\nmachine = 'm'\nversion = 1\ninitial = 'A'\n\
             on.'send.rejected' = 'ignore'\n\
             states.A.on = {{ '{deferred}' = 'defer', next = 'B', quit = 'End' }}\n\
             states.B = {{ on.next = 'C', {between} }}\n\
             states.C.on.resume = 'A'\n\
             states.End.type = 'final'"
        );
        let checked = parse(&source, Format::Toml);
        assert_eq!(checked.errors, []);
        checked.warnings.into_iter().map(|it| it.message).collect::<Vec<_>>()
    };
    for deferred in ["resume", "*"] {
        for between in ["on.quit = 'End'", "always = { guard = 'now > 0', target = 'C' }"] {
            let expected = r#""resume" is deferred in "A", and then rejected in "B""#;
            assert_eq!(warnings(deferred, between), [expected]);
        }
        for between in
            ["on.resume = 'defer'", "on.'*' = 'ignore'", "on.resume = 'A'", "always = 'C'"]
        {
            assert!(warnings(deferred, between).is_empty(), "{between}");
        }
    }
}
