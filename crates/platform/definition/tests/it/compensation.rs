//! `undo`, `compensate` and `commit`: what `check` refuses, and the proof.

use quorate_definition::meter::Meter;
use quorate_definition::{Checked, Definition, Format, parse};

/// Checks a machine that starts in `A`, and has the final states `Kept` and `Failed`.
fn checked(chart: &str) -> Checked {
    let source = format!(
        "format = 1\nmachine = 'm'\nversion = 1\ninitial = 'A'\n\
         states.Kept = {{ type = 'final', commit = true }}\nstates.Failed.type = 'final'\n{chart}"
    );
    parse(&source, Format::Toml)
}

fn valid(chart: &str) -> Definition {
    let checked = checked(chart);
    assert_eq!(checked.errors, []);
    let definition = checked.definition.unwrap();
    let canonical = Definition::from_canonical_json(definition.canonical_json()).unwrap();
    assert_eq!(canonical, *definition);
    canonical
}

/// Returns the message and the hint of the only error.
fn error(chart: &str) -> (String, String) {
    let [error] = <[_; 1]>::try_from(checked(chart).errors).unwrap();
    (error.message, error.hint.unwrap_or_default())
}

const SAGA: &str = r#"
    states.A.invoke = { task = "charge", undo = "refund", onDone = "B", onError = "Undoing" }
    states.B.invoke = { task = "ship", undo = "recall", onDone = "Kept", onError = "Undoing" }
    states.Undoing = { compensate = true, onDone = "Failed" }
"#;

#[test]
fn an_effect_must_not_reach_a_final_state() {
    let (message, hint) = error(
        r#"
        states.A.invoke = { task = "charge", undo = "refund", onDone = "B", onError = "Undoing" }
        states.B = { on.confirm = "Kept", timeout = "1h", onTimeout = "Failed" }
        states.Undoing = { compensate = true, onDone = "Failed" }
        "#,
    );
    assert_eq!(
        message,
        r#"the effects of "charge" may be neither kept nor undone: A -(onDone)-> B -(onTimeout)-> Failed"#
    );
    assert_eq!(
        hint,
        r#"to undo them, let `onTimeout` in "B" lead to "Undoing"; to keep them, add `commit = true` to "Failed""#
    );
}

#[test]
fn a_top_level_event_must_not_cut_a_compensation_short() {
    let chart = r#"
        on.abort = "Failed"
        states.A = { invoke = { task = "charge", undo = "refund" }, on.abort = "Undoing" }
        states.Undoing.compensate = true
        states.Undoing.onDone = "Failed"
    "#;
    let (message, hint) = error(chart);
    assert!(message.ends_with("A -(abort)-> Undoing -(abort)-> Failed"), "{message}");
    assert!(hint.contains(r#"`abort` in "Undoing" must not leave it"#), "{hint}");
    valid(&format!("{chart}states.Undoing.on.abort = 'ignore'"));
}

#[test]
fn an_event_with_a_guard_can_fall_through_to_an_outer_state() {
    let (message, _) = error(
        r#"
        on.abort = "Failed"
        states.A.invoke = { task = "charge", undo = "refund" }
        states.A.on.abort = { guard = "id == 'x'", target = "Kept" }
        "#,
    );
    assert!(message.ends_with("A -(abort)-> Failed"), "{message}");
}

#[test]
fn neither_a_role_nor_a_wildcard_lets_an_event_fall_through() {
    valid(
        r#"
        on."order.abort" = "Failed"
        states.A.invoke = { task = "charge", undo = "refund" }
        states.A.on."order.*" = { target = "Kept", roles = ["support"] }
        "#,
    );
}

#[test]
fn an_invocation_runs_again_only_with_accumulate() {
    let chart = r#"
        states.A.invoke.task = "pay"
        states.A.invoke.undo = "reclaim"
        states.A.invoke.onDone = "B"
        states.B.on = { next = "A", last = "Kept" }
    "#;
    let (message, _) = error(chart);
    assert_eq!(
        message,
        r#""pay" can run again before it is kept or undone: A -(onDone)-> B -(next)-> A"#
    );
    valid(&format!("{chart}states.A.invoke.accumulate = true"));
}

#[test]
fn an_invocation_can_run_again_after_its_own_compensation() {
    valid(
        r#"
        states.A.invoke = { task = "reserve", undo = "release", onDone = "B" }
        states.B.invoke = { task = "charge", undo = "refund", onDone = "Kept", onError = "Again" }
        states.Again = { compensate = ["charge"], onDone = "B" }
        "#,
    );
}

#[test]
fn a_compensation_finishes_only_the_invocations_that_it_names() {
    let (message, _) = error(
        r#"
        states.A.invoke = { task = "reserve", undo = "release", onDone = "B" }
        states.B.invoke = { task = "charge", undo = "refund", onDone = "Kept", onError = "Undoing" }
        states.Undoing = { compensate = ["charge"], onDone = "Failed" }
        "#,
    );
    assert!(message.starts_with(r#"the effects of "reserve""#), "{message}");
}

#[test]
fn an_unfinished_compensation_must_not_be_committed() {
    let (message, _) = error(
        r#"
        states.A = { invoke = { task = "charge", undo = "refund" }, on.cancel = "Undoing" }
        states.Undoing = { compensate = true, onDone = "Failed", on.pause = "Paused" }
        states.Paused.on = { resume = "Undoing", keep = "Kept" }
        "#,
    );
    assert!(message.starts_with(r#""charge" can be committed while it is partly undone"#));
    assert!(message.ends_with("Undoing -(pause)-> Paused -(keep)-> Kept"), "{message}");
}

#[test]
fn a_transition_within_a_commit_state_does_not_commit_again() {
    let (message, _) = error(
        r#"
        [states.A]
        commit = true
        initial = "Charging"
        states.Charging.invoke = { task = "charge", undo = "refund", onDone = "Charged" }
        states.Charged.on.end = "Failed"
        "#,
    );
    assert!(message.ends_with("A.Charged -(end)-> Failed"), "{message}");
}

#[test]
fn each_misplaced_key_has_one_error() {
    let cases = r#"
        invoke = { task = 't', undo = 'u' } => at the top level
        states.C.invoke = { machine = 'c', abandon = true, undo = 'u' } => abandoned child
        states.C.invoke = { task = 't', accumulate = true } => requires `undo`
        states.C.invoke.task = 't'; states.D.invoke = { task = 'x', undo = 't' } => also invoked directly
        tasks.refund.key = 'id' => an undo task cannot have `key`
        tasks.refund.output = {} => an undo task cannot have `output`
        states.A.commit = true => is still active
        states.A.initial = 'X'; states.A.states.X = { compensate = true, onDone = 'Failed' } => is still active
        states.C.compensate = true => requires `onDone`
        states.C = { compensate = true, onDone = {} } => requires `onDone`
        states.C = { compensate = true, onDone = 'Failed', invoke.task = 't' } => cannot have `invoke`
        states.C = { compensate = true, onDone = 'Failed', commit = true } => both commit and compensate
        states.C = { compensate = true, type = 'final' } => cannot be final
        states.C = { compensate = 'charge', onDone = 'Failed' } => true or a list
        states.C = { compensate = ['refund'], onDone = 'Failed' } => no invocation called "refund""#;
    for case in cases.lines().skip(1) {
        let (lines, expected) = case.split_once(" => ").unwrap();
        let errors = checked(&format!("{SAGA}{}", lines.replace("; ", "\n"))).errors;
        assert!(errors.len() == 1 && errors[0].message.contains(expected), "{case}: {errors:?}");
    }
}

#[test]
fn a_cleanup_that_can_overtake_cancelled_items_gets_a_warning() {
    let is_warned = |on_error: &str| {
        let chart = format!(
            "states.A.invoke = {{ task = 'encode', forEach = 3, input = {{}}, onError = '{on_error}' }}
             states.Stopping = {{ compensate = true, onDone = 'Cleaning' }}
             states.Cleaning.invoke = {{ task = 'clean', onDone = 'Failed' }}"
        );
        checked(&chart).warnings.iter().any(|it| it.message.contains("cancelled items"))
    };
    assert!(is_warned("Cleaning"));
    assert!(!is_warned("Stopping"));
}

#[test]
fn an_undo_task_has_a_typed_input_and_can_be_limited_by_the_key_of_its_item() {
    let saga = valid(&format!(
        "{SAGA}context.cents.type = 'int'\ntasks.charge.output.id.type = 'string'\n\
         tasks.refund.concurrency.perKey = 1"
    ));
    let fields = saga.input_fields(saga.task("refund").unwrap());
    let names: Vec<_> = fields.iter().map(|it| it.name.as_str()).collect();
    assert_eq!(names, ["error", "id", "input", "outcome", "output"]);
    assert!(fields[2].member("cents").is_some() && fields[4].member("id").is_some());
    assert_eq!(fields[3].values(), ["cancelled", "completed", "failed", "unknown"]);
}

#[test]
fn the_undo_task_of_a_child_receives_the_context_that_the_parent_has_passed() {
    let saga = valid(
        r#"
        context.cents.type = "int"
        states.A.invoke = { machine = "payment", undo = "refund", input.amount = "ctx.cents" }
        "#,
    );
    let input = &saga.input_fields(saga.task("refund").unwrap())[2];
    assert!(input.members().iter().map(|it| &it.name).eq(["amount"]));
}

#[test]
fn the_steps_before_a_state_are_those_that_may_be_in_its_log() {
    let saga = valid(SAGA);
    let before = |state| {
        Vec::from_iter(
            saga.undo_steps_before(&saga.parse_configuration(state).unwrap(), &Meter::default()),
        )
    };
    assert!(before("A").is_empty() && before("Kept").is_empty());
    assert_eq!(before("B"), ["charge"]);
    assert_eq!(before("Undoing"), ["charge", "ship"]);
}
