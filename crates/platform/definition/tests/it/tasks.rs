//! `tasks` and `invoke`: what is accepted and refused, and the values that pass to and from workers.

use std::sync::Arc;

use quorate_definition::expr::{Scope, Type};
use quorate_definition::field::{Field, read_values};
use quorate_definition::meter::Meter;
use quorate_definition::object::parse_object;
use quorate_definition::task::{InputError, MAX_TASKS, Rate};
use quorate_definition::{Checked, Definition, Diagnostic, Format, diagram, parse};
use serde_json::{Value, json};

const REST: &str = r#"
format = 1
machine = "m"
version = 1
initial = "A"
context.n = { type = "int", default = 0 }
context.note = { type = "string", optional = true }
context.tier = { type = "enum", values = ["free", "gold"], default = "free" }
states.A.invoke.task = "t"
states.A.on.next = "B"
states.B.on.next = "End"
states.End.type = "final"
"#;

/// Parses `lines`, which `; ` separates, as the start of a machine whose state `A` invokes `t`.
fn checked(lines: &str) -> Checked {
    parse(&(lines.replace("; ", " \n") + REST), Format::Toml)
}

/// Also checks that a node compiles the canonical form to the same definition.
fn valid(lines: &str) -> Arc<Definition> {
    let checked = checked(lines);
    assert_eq!(checked.errors, [], "{lines}");
    let definition = checked.definition.unwrap();
    assert_eq!(Definition::from_canonical_json(definition.canonical_json()).unwrap(), *definition);
    definition
}

fn with_context<T>(definition: &Definition, context: &Value, run: impl Fn(&Scope<'_>) -> T) -> T {
    let meter = Meter::default();
    let given = parse_object(&context.to_string(), &meter).unwrap();
    let values = read_values(definition.context(), &given, &meter).unwrap();
    let mut scope = Scope::empty(&meter);
    scope.context = &values;
    run(&scope)
}

/// The input of the task of `A`, or the error.
fn input(lines: &str, context: &Value) -> String {
    let definition = valid(lines);
    let invoke = &definition.invocations()[0];
    let input =
        with_context(&definition, context, |scope| invoke.eval_input(definition.context(), scope));
    input.unwrap_or_else(|error| error.to_string())
}

/// Shows the only diagnostic of each case, with the text that it marks and its hint.
fn diagnose(cases: &str, pick: fn(Checked) -> Vec<Diagnostic>) -> String {
    let show = |lines: &str| {
        let found = pick(checked(lines));
        let [Diagnostic { span, path, message, hint: Some(hint), .. }] = &found[..] else {
            return Err(format!("{lines}: {found:?}"));
        };
        let marked = &format!("{lines}{REST}")[span.start..span.end];
        Ok(format!("{lines}\n    `{marked}` in {path}: {message}\n    help: {hint}\n"))
    };
    let shown: Vec<_> = cases.trim().lines().map(str::trim).map(show).collect();
    let wrong: Vec<_> = shown.iter().filter(|case| case.is_err()).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
    shown.into_iter().flatten().collect()
}

#[test]
fn the_saga_has_its_tasks_and_no_warning() {
    let checked =
        parse(include_str!("../../../../../examples/machines/checkout.toml"), Format::Toml);
    assert_eq!(checked.warnings, []);
    let saga = checked.definition.unwrap();
    let names: Vec<&str> = saga.tasks().iter().map(|task| &*task.name).collect();
    assert_eq!(names, ["charge", "refund", "release", "reserve"]);
    let charge = saga.task("charge").unwrap();
    assert_eq!(charge.timeout_ms, 30_000);
    assert_eq!(charge.rate, Some(Rate { max: Some(50), per_key: None, per_ms: 1_000 }));
    let delays = [1, 2, 6, 7, u32::MAX].map(|attempt| charge.retry.delay_after(attempt));
    assert_eq!(delays, [1_000, 2_000, 32_000, 60_000, 60_000]);
    let drawing = diagram::mermaid(&saga, &diagram::Counts::new());
    for label in ["invoke charge", "charge done", "reserve error", "undo refund", "compensate"] {
        assert!(drawing.contains(label), "{label} in\n{drawing}");
    }
}

#[test]
fn every_setting_changes_the_hash_unless_it_is_the_default() {
    let defaults = "tasks.t = { retry = { attempts = 5, delay = '1000ms', maxDelay = '5m' }, \
                    timeout = '10m', lease = '30s', ordered = false, output = {} }";
    assert_eq!(valid(defaults), valid(""));
    let mut hashes = vec![valid("").hash()];
    for setting in [
        "description = 'd'",
        "input = {}",
        "output.a.type = 'int'",
        "retry.attempts = 1",
        "retry.delay = '0s'",
        "retry.delay = '1h'",
        "retry.maxDelay = '1h'",
        "timeout = '1s'",
        "lease = '1s'",
        "priority = 'ctx.n'",
        "key = 'ctx.n'",
        "concurrency.max = 1",
        "key = 'ctx.n', concurrency.perKey = 1",
        "rate = { max = 1, per = '1s' }",
        "key = 'ctx.n', rate = { perKey = 1, per = '1s' }",
        "ordered = true",
    ] {
        let hash = valid(&format!("tasks.t = {{ {setting} }}")).hash();
        assert!(!hashes.contains(&hash), "{setting}");
        hashes.push(hash);
    }
}

#[test]
fn each_mistake_has_one_error_with_a_position_and_a_hint() {
    let cases = r#"
        tasks.other.timeout = '1s'
        tasks.chrage.timeout = '1s'; states.B.invoke.task = 'charge'
        tasks.t.timout = '1s'
        tasks.t.retry = 3
        tasks.t.retry.attempts = 0
        tasks.t.retry = { delay = '1m', maxDelay = '1s' }
        tasks.t.timeout = '0s'
        tasks.t.lease = 30
        tasks.t.priority = 5
        tasks.t.priority = 'ctx.tier'
        tasks.t.key = '[ctx.n]'
        tasks.t.key = 'ctx.teir'
        tasks.t.key = 'tier'
        tasks.t.concurrency = {}
        tasks.t.concurrency.max = 0
        tasks.t.concurrency.perKey = 1
        tasks.t.rate.max = 1
        tasks.t.input.card.type = 'string'
        tasks.t.input.n.type = 'string'
        tasks.t.input.a.type = 'int'; states.A.invoke.input = {}
        tasks.t.input.a.type = 'int'; states.A.invoke.input.a = 'null'
        tasks.t.input.a.type = 'int'; states.A.invoke.input.a = 'ctx.tier'
        tasks.t.input = {}; states.A.invoke.input.a = '1'
        states.A.invoke.input = 'ctx'
        states.A.invoke.input.a-b = '1'
        states.A.invoke.input.a = 'event.a'
        states.A.invoke.input.a = '1'; states.B.invoke = { task = 't', input.a = 'id' }
        states.A.invoke.input.a = '1'; states.B.invoke = { task = 't', input = {} }
        states.B.invoke = { task = 't', input.a = '1' }
        states.A.invoke.timeout = '1s'
        states.A.invoke.onDone = 'Ennd'
        states.A.invoke.onDone.assign.n = 'event.output.n'
        states.A.invoke.onDone.assign.n = 'event.output.n'; tasks.t.output.n.type = 'string'
        states.A.invoke.onDone = { target = 'B', roles = ['boss'] }
        states.A.invoke.onError.guard = 'has(event.output)'
        states.A.invoke.onError = ['B', 'End']
        states.A.invoke.onError = 'ignore'
        states.A.invoke.onError = 'B'; states.B.entry.note = 'event.error.code'
        states.B.onDone = 'A'
        states.A.onError = 'B'
        states.B.invoke = 't'
        states.B.invoke.task = 'send mail'
        states.B.invoke = []
        states.End.invoke.task = 't'
        events.'send.rejected'.payload = {}
        states.B.on.'send.rejected' = { target = 'End', roles = ['boss'] }
        states.B.compensate = true; states.B.onDone = 'C'; states.C.always = 'B'
        states.A.order = ['ctx.n']
        sequence = { per = 'ctx.n', states = ['A'] }"#;
    insta::assert_snapshot!(diagnose(cases, |checked| checked.errors));
}

#[test]
fn what_defeats_a_task_gets_a_warning() {
    let cases = "
        states.A.always = 'B'
        states.A.invoke.onDone = 'C'; states.C.invoke.task = 't'
        states.A.invoke.onDone = 'C'; states.C.invoke = { task = 't', onError = 'End' }
        states.A.invoke.onDone = 'C'; states.C.invoke = { task = 't', onDone.assign.n = '1' }
        states.A.invoke.onDone = 'A'
        states.A.invoke.onError = 'A'
        states.B.on.'invoke.done' = 'End'
        states.B.on.'invoke.*' = 'End'
        tasks.t.lease = '30ms'
        tasks.t = { ordered = true, priority = 'ctx.n' }
        tasks.t = { ordered = true, key = 'id', concurrency.perKey = 2 }";
    insta::assert_snapshot!(diagnose(cases, |checked| checked.warnings));
}

#[test]
fn a_task_needs_no_next_state_if_something_else_leads_on() {
    for way_out in [
        "states.P.on.next = 'End'",
        "states.P.after.1h = 'End'",
        "states.P.always = { guard = 'ctx.n > 0', target = 'End' }",
        "states.P.invoke = { task = 't', onDone = 'End' }",
        "states.P.states.C.invoke.onDone = { target = 'C', reenter = true }",
    ] {
        let lines = format!(
            "states.A.invoke.onDone = 'P'; states.P.initial = 'C'; \
             states.P.states.C.invoke.task = 'u'; {way_out}"
        );
        assert_eq!(checked(&lines).strict().errors, [], "{way_out}");
    }
}

#[test]
fn the_number_of_tasks_and_the_size_of_their_outputs_are_limited() {
    let tasks = |count: usize| {
        (1..count).map(|n| format!("states.S{n}.invoke.task = 't{n}'; ")).collect::<String>()
    };
    valid(&tasks(MAX_TASKS));
    assert!(checked(&tasks(MAX_TASKS + 1)).errors[0].message.contains("too many different tasks"));

    let members: Vec<_> = (0..63).map(|n| format!("m{n}.type = 'int'")).collect();
    let object = format!("{{ type = 'object', fields = {{ {} }} }}", members.join(", "));
    let one: String = (0..4).map(|n| format!("tasks.t.output.f{n} = {object}; ")).collect();
    assert!(checked(&one).errors[0].message.contains("in one output"));
}

#[test]
fn the_input_is_the_context_unless_it_is_given_or_declared() {
    let context = json!({ "n": 3 });
    let declared = "tasks.t.input = { n = { type = 'double', max = 5 }, \
                    note = { type = 'string', default = 'none' } }";
    for (lines, expected) in [
        ("", r#"{"n":3,"tier":"free"}"#),
        ("states.A.invoke.input = {}", "{}"),
        ("states.A.invoke.input = { b = 'ctx.n + 1', a = 'ctx.note' }", r#"{"b":4}"#),
        (r#"states.A.invoke.input.a = "{'x': [], 'y': ctx.note}""#, r#"{"a":{"x":[]}}"#),
        (declared, r#"{"n":3.0,"note":"none"}"#),
        (
            &format!("{declared}; states.A.invoke.input.n = '6'"),
            "input field \"n\" must be at most 5.0",
        ),
        (
            "states.A.invoke.input.a = '1 / 0'",
            "cannot evaluate \"1 / 0\": division by zero at position 3",
        ),
    ] {
        assert_eq!(input(lines, &context), expected, "{lines}");
    }
}

#[test]
fn inferred_input_keeps_enums_and_knows_what_can_be_absent() {
    let definition = valid(
        r#"states.A.invoke.input = { a = 'ctx.tier', b = 'null', c = "{'x': ctx.n}", d = 'ctx.tier' }
           states.B.invoke.input = { a = 'ctx.tier', b = '1', c = "{'x': ctx.n}", d = 'ctx.note' }
           states.B.invoke.task = 't'"#,
    );
    let fields = definition.input_fields(&definition.tasks()[0]);
    let optional: Vec<bool> = fields.iter().map(Field::is_optional).collect();
    assert_eq!(optional, [false, true, false, true]);
    assert_eq!(fields[0].values(), ["free", "gold"]);
    assert_eq!(fields[1].kind, Type::Int);
    assert!(!fields[2].member("x").unwrap().is_optional());
    assert!(fields[3].values().is_empty());
}

#[test]
fn a_key_is_bounded_and_empty_if_it_is_not_set() {
    let definition = valid("tasks.t = { key = 'ctx.note', priority = '-ctx.n' }");
    let task = &definition.tasks()[0];
    let key = |context| with_context(&definition, &context, |scope| task.eval_key(scope));
    assert_eq!(key(json!({})), Ok(String::new()));
    assert_eq!(key(json!({ "note": "k".repeat(256) })), Ok("k".repeat(256)));
    assert_eq!(key(json!({ "note": "k".repeat(257) })), Err(InputError::KeyTooLong(257)));
    assert_eq!(with_context(&definition, &json!({ "n": 2 }), |it| task.eval_priority(it)), Ok(-2));
}

#[test]
fn undeclared_output_is_ignored_at_any_depth() {
    let definition = valid(
        "tasks.t.output.user = { type = 'object', fields.id.type = 'int' }; \
         tasks.t.output.paid = { type = 'bool', default = true }",
    );
    let done = |output| match definition.invocations()[0].accept_output(output, &Meter::default()) {
        Ok(accepted) => accepted,
        Err(error) => error.to_string(),
    };
    let output = done(r#"{"user": {"id": 1, "name": "ann"}, "extra": [1, "a"]}"#);
    assert_eq!(output, r#"{"paid":true,"user":{"id":1}}"#);
    assert_eq!(done(r#"{"user": {"id": "1"}}"#), r#"field "output.user.id" must be an integer"#);
    for unreadable in ["", "[1]"] {
        assert!(done(unreadable).starts_with("invalid output"));
    }
    for empty in ["{}", "null"] {
        assert_eq!(done(empty), r#"field "output.user" is required and must be an object"#);
    }
}

#[test]
fn a_string_can_fill_the_context_and_a_refusal_advises_a_reference() {
    let definition = valid("tasks.t.output.answer.type = 'string'");
    let done = |bytes| {
        let output = json!({ "answer": "x".repeat(bytes) }).to_string();
        definition.invocations()[0].accept_output(&output, &Meter::default()).map(drop)
    };
    assert_eq!(done(260_000), Ok(()));
    assert!(done(263_000).unwrap_err().to_string().ends_with("pass a reference"));

    // Everyday operations on such a string must fit into the budget of one transition.
    let context = json!({ "note": "x".repeat(260_000) });
    let value = |text: &str| input(&format!("states.A.invoke.input.a = \"{text}\""), &context);
    let tests = "ctx.note != '' && ctx.note != null && ctx.note.startsWith('x')";
    let prompt = format!("{tests} ? size('Q: ' + ctx.note + ' A' + ': ') : 0");
    assert_eq!(value(&prompt), r#"{"a":260007}"#);
    assert!(value("ctx.note + ctx.note").contains("exceeds 256 KiB"));
    assert!(value("[ctx.note, ctx.note]").ends_with("pass a reference"));
    assert!(value("[1, 2, 3].exists(i, ctx.note.contains('y'))").contains("cost limit"));
}

#[test]
fn a_built_in_event_matches_no_wildcard_and_cannot_be_proposed() {
    let definition =
        valid("states.B.on.'send.rejected' = 'End'; states.A.on.'send.*' = 'B'; on.'*' = 'ignore'");
    assert_eq!(definition.matching(definition.initial(), "send.rejected").count(), 0);
    assert!(definition.allowed(&definition.parse_configuration("B").unwrap()).eq(["next"]));
    assert!(!definition.knows_event("send.rejected"));
    assert!(definition.knows_event("send.other"));
}
