//! Children, messages and deferred events in definitions, and the checks between definitions.

use std::sync::Arc;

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
        (invoke("input.n = 'id'"), "\"n\" is an int"),
        (invoke("input = { n = '1', m = '1' }"), "has no field \"m\""),
        (invoke("abandon = true"), "requires the field \"n\""),
        (invoke("input.n = '1', cancelEvent = 'stop'"), "does not handle the event \"stop\""),
        (invoke("input.n = '1', output.total.type = 'string'"), "\"total\" is a string"),
        (invoke("input.n = '1', output.sum.type = 'int'"), "requires the field \"sum\""),
        (send("event = 'pay', data.cents = '1', create.n = '1'"), ""),
        (send("event = 'pya'"), "does not handle the event \"pya\""),
        (send("event = 'pay'"), "requires the field \"cents\""),
        (send("event = 'cancel', create = true"), "requires the field \"n\""),
        (send("event = 'approve'"), "requires a role"),
    ] {
        let mut checked = check("m", &chart);
        let errors = link::check(&definition("m", &chart), &child);
        checked.add_link_errors(&source("m", &chart), Format::Toml, errors);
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
          { machine = "d", abandon = true, onError = "C", forEach = { invocation = "first", outcomes = ["unknown"] } },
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
