//! The syntax of nested states, timers and wildcards: its errors, warnings and canonical form.

use std::fmt::Write as _;

use quorate_definition::{
    Checked, Definition, Format, MAX_RUNNING_TIMERS, MAX_STATE_DEPTH, MAX_WILDCARDS, check_event,
    check_path, parse,
};

const HEAD: &str =
    "format = 1\nmachine = 'm'\nversion = 1\ncontext.n = { type = 'int', default = 0 }\n";

fn check(body: &str) -> Checked {
    parse(&format!("{HEAD}{body}"), Format::Toml)
}

pub(crate) fn valid(body: &str) -> std::sync::Arc<Definition> {
    let checked = check(body);
    let definition = checked.definition.unwrap_or_else(|| panic!("{:#?}", checked.errors));
    assert_eq!(
        Definition::from_canonical_json(definition.canonical_json()).as_ref(),
        Ok(&*definition)
    );
    definition
}

/// The errors and warnings of a definition, as `quorate check` prints them.
pub(crate) fn rendered(body: &str) -> String {
    let source = format!("{HEAD}{body}");
    let Checked { errors, warnings, .. } = parse(&source, Format::Toml);
    let all = errors.iter().chain(&warnings).map(|it| it.render("m.toml", &source));
    all.collect::<Vec<_>>().join("\n")
}

pub(crate) fn first_error(body: &str) -> String {
    check(body).errors.first().map(|error| error.message.clone()).unwrap_or_default()
}

#[test]
fn states_are_numbered_by_path_and_know_their_relatives() {
    let chart = valid(
        "initial = 'A'\nstates.A-b = {}\n\
         states.A = { initial = 'Past due', states = { b = {}, 'Past due'.type = 'final' } }",
    );
    let paths: Vec<_> = chart.states().map(|state| chart.state_name(state)).collect();
    assert_eq!(paths, ["A", "A-b", "A.Past due", "A.b"]);
    let [parent, other, due, child] =
        paths.iter().map(|path| chart.state(path).unwrap()).collect::<Vec<_>>()[..]
    else {
        unreachable!()
    };
    assert_eq!((chart.children(parent), chart.initial_leaf(parent)), (&[due, child][..], due));
    assert!(chart.is_within(child, parent) && !chart.is_within(other, parent));
    assert!(chart.node(due).is_final && !chart.is_final(due));
}

#[test]
fn a_target_is_searched_among_the_siblings_and_then_outwards() {
    let chart = valid(
        r##"
        initial = "P"
        states.B = {}
        states.C = { initial = "D", states.D = {} }
        [states.P]
        initial = "A"
        on.child = ".B"
        states.B = {}
        states.A.on = { sibling = "B", outer = "C.D", absolute = "#B", parent = "P" }
        "##,
    );
    let leaf = chart.state("P.A").unwrap();
    for (event, path) in
        [("child", "P.B"), ("sibling", "P.B"), ("outer", "C.D"), ("absolute", "B"), ("parent", "P")]
    {
        let target = chart.transitions(&chart.configuration(leaf), event)[0].target;
        assert_eq!(target, chart.state(path), "{event}");
    }
}

#[test]
fn the_canonical_form_does_not_depend_on_shorthands() {
    let short = valid(
        r##"
        initial = "P"
        on.x = { from = "P.A", target = "B" }
        states.B = {}
        [states.P]
        initial = "A"
        entry = { n = "1" }
        onDone = "B"
        states.B.type = "final"
        states.A.always = { guard = "ctx.n > 1", target = "B" }
        states.A.after = { 1s = "#B", due = { at = "ctx.n", target = "B" }, soon.delay = 5 }
        "##,
    );
    let long = valid(
        r##"
        initial = "P"
        on.x = [{ from = ["P.A"], target = ".B" }]
        states.B = { type = "atomic", states = {}, after = {}, exit = [] }
        [states.P]
        type = "compound"
        initial = "A"
        entry = [{}, { n = "1" }]
        onDone = [{ target = "#B" }]
        states.B.type = "final"
        [states.P.states.A]
        always = [{ guard = "ctx.n > 1", target = "#P.B" }]
        after.soon = { delay = 5, transitions = [{ reenter = true }] }
        after.due = { at = "ctx.n", transitions = ["P.B"] }
        after.1s = { target = "#B" }
        "##,
    );
    assert_eq!(short.hash(), long.hash());
    insta::assert_snapshot!(short.canonical_json());
}

#[test]
fn reports_all_errors_of_a_chart() {
    insta::assert_snapshot!(rendered(
        r##"initial = "P"
events.go.payload.by = { type = "int" }
events."pay.*".payload.sum = { type = "int" }
events."pay.card".payload.sum = { type = "string" }
on.a = { from = ["A", "End", "P", "P"], target = "P" }
on."pay.*" = "P"
on."pay*" = "P"
on."" = "P"
[states.P]
id = "p"
invoke = { src = "fetch" }
entry = "notify"
on.b = "A"
on.c = { from = ["Q"], target = ".Nothing" }
on.d = {}
on.e = { target = "Q", cond = "ok", actions = ["log"] }
always = { target = "Q", roles = ["support"] }
after.15min = "Q"
after.soon = "Q"
after.timeout = { delay = "1s", transitions = "Q", target = "Q" }
states.A = { initial = "X", onDone = "Q", on.go = "B", on.other = "B" }
states.B.entry.n = "event.by"
states.F = { type = "final", retain = "1d", after.1s = "A" }
states.H.type = "history"
[states.Q]
type = "parallel"
initial = "Z"
states.Y = { timeout = "1s", onTimeout = { assign.n = "1" }, on.f = "Q.F" }
[states.End]
type = "final"
[states."R.S"]
"##
    ));
}

#[test]
fn warns_of_dead_states_and_transitions_at_any_depth() {
    insta::assert_snapshot!(rendered(
        r#"initial = "P"
on.x = { from = "P.A", target = "Q" }
[states.P]
initial = "A"
on.hidden = "Lost"
onDone = "Q"
states.A.on = { hidden = "ignore", x = "Q" }
[states.Q]
initial = "A"
states.A.after.1s = ["Stuck"]
states.A.always = { guard = "ctx.n > 0", target = "F" }
states.Stuck = {}
states.F.type = "final"
[states.Lost]
initial = "A"
always = { guard = "false", target = "P" }
states.A = {}
"#
    ));
}

#[test]
fn a_cycle_of_unguarded_eventless_transitions_is_an_error() {
    for (states, cycle) in [
        ("states.A.always = 'B'\nstates.B.always = 'A'", "A -> B -> A"),
        ("states.A.always = 'A'", "A -> A"),
        ("states.A.always.assign.n = '1'", "A -> A"),
        ("states.A = { initial = 'F', onDone = 'A', states.F.type = 'final' }", "A.F -> A.F"),
        (
            "states.A = { initial = 'X', always = 'B', states.X = {} }\nstates.B.always = 'A'",
            "A.X -> B -> A.X",
        ),
    ] {
        let checked = check(&format!("initial = 'A'\n{states}"));
        let messages: Vec<_> = checked.errors.iter().map(|error| error.message.clone()).collect();
        assert_eq!(messages, [format!("transitions without an event never end: {cycle}")]);
        assert_eq!(checked.definition, None);
    }
    valid("initial = 'A'\nstates.A.always = 'B'\nstates.B.always = [{ guard = 'ctx.n > 0' }, 'A']");
}

#[test]
fn depth_paths_timers_wildcards_and_sources_are_bounded() {
    let nested = |depth, name: &str| {
        (0..depth).fold("{}".to_owned(), |it, _| {
            format!("{{ initial = '{name}', states.{name} = {it} }}")
        })
    };
    let deep = |depth, name| format!("initial = 'A'\nstates.A = {}", nested(depth - 1, name));
    valid(&deep(MAX_STATE_DEPTH, "A"));
    assert!(
        first_error(&deep(MAX_STATE_DEPTH + 1, "A")).starts_with("states are nested too deeply")
    );
    assert!(
        check(&deep(5, &"x".repeat(64)))
            .errors
            .iter()
            .any(|it| it.message.contains("path is too long"))
    );

    let repeated = |count, line: &str| {
        (0..count).fold("initial = 'A'\n".to_owned(), |mut all, number: usize| {
            writeln!(all, "{}", line.replace('N', &number.to_string())).unwrap();
            all
        })
    };
    let timers = |count| repeated(count, "after.Ns = 'A'") + "states.A.after.1h = 'A'";
    valid(&timers(MAX_RUNNING_TIMERS - 1));
    assert!(first_error(&timers(MAX_RUNNING_TIMERS)).starts_with("too many timers"));
    let wildcards = |count| repeated(count, "states.A.on.'eN.*' = 'A'");
    let chart = valid(&wildcards(MAX_WILDCARDS));
    assert!(
        (0..MAX_WILDCARDS)
            .all(|n| chart.matching(chart.initial(), &format!("e{n}.x")).count() == 1)
    );
    assert!(first_error(&wildcards(MAX_WILDCARDS + 1)).starts_with("too many wildcards"));

    let from: Vec<_> = (0..128).map(|number| format!("S{number}")).collect();
    let line = format!("states.SN = {{}}\non.eN = {{ target = 'A', from = {from:?} }}");
    let sources = repeated(128, &line) + "states.A = {}";
    assert_eq!(first_error(&sources), "too many transitions: 16512 (limit 16384)");
}

#[test]
fn dots_and_spaces_belong_between_other_characters() {
    for name in ["invoice.paid", "Order placed", "a b.c d"] {
        assert_eq!((check_event(name), check_path(name)), (Ok(()), Ok(())), "{name}");
    }
    for name in ["", ".", "a.", ".a", "a..b", " a", "a ", "a. b", "a.*", "*", "a\tb", "(timeout)"] {
        assert!(check_event(name).is_err() && check_path(name).is_err(), "{name:?}");
    }
}

#[test]
fn warns_of_a_comparison_of_state_with_what_is_no_leaf() {
    let source = r#"
        format = 1
        machine = "m"
        version = 2
        initial = "Active"
        context.old = { type = "bool", default = false }
        migrate = { from = 1, assign = { old = "state == 'Gone'" } }
        on.a = { guard = "state == 'Active.Trial' || state.startsWith('A')", target = "Active" }
        on.b = { guard = "!('Active' != state)", target = "Active" }
        on.c = { assign = { old = "state in ['Active.Trial', 'Trial']" } }
        states.Active = { initial = "Trial", states.Trial = {} }
    "#;
    let checked = quorate_definition::parse(source, quorate_definition::Format::Toml);
    assert_eq!(checked.errors, []);
    let hints: Vec<_> = checked.warnings.iter().map(|it| (&*it.path, it.hint.as_deref())).collect();
    let expected = [
        ("on.b.guard", Some("for any state inside, write `stateIn('Active')`")),
        ("on.c.assign.old", Some("did you mean \"Active.Trial\"?")),
    ];
    assert_eq!(hints, expected);
}

#[test]
fn each_renamed_invocation_needs_a_successor_of_its_own() {
    for (renames, message) in [
        ("a = 'pai'", r#"unknown invocation "pai""#),
        ("a = 'pay', b = 'pay'", r#"two invocations are renamed to "pay""#),
    ] {
        let source = format!(
            "format = 1\nmachine = 'm'\nversion = 2\ninitial = 'A'\nstates.A.invoke.task = 'pay'
            migrate = {{ from = 1, invocations = {{ {renames} }} }}"
        );
        let errors = quorate_definition::parse(&source, quorate_definition::Format::Toml).errors;
        assert_eq!(errors[0].message, message);
    }
}
