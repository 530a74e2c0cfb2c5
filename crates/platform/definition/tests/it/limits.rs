//! The rules for transitions into states with a `limit`, and the states in which an instance can rest.

use crate::statecharts::{rendered, valid};

/// Completes the declaration of the initial state `A` to a chart in which `Narrow` has a limit.
fn chart(states: &str) -> String {
    format!(
        "initial = 'A'
        on.stop = 'End'
        states.Narrow.limit.max = 1
        states.End.type = 'final'
        {states}"
    )
}

#[track_caller]
fn assert_lacks_fallback(states: &str, what: &str) {
    let report = rendered(&chart(states));
    let expected = format!("error: {what} has no fallback for when \"Narrow\" is at its `limit`");
    assert!(report.contains(&expected), "{report}");
}

fn may_rest(states: &str, state: &str) -> bool {
    let definition = valid(&chart(states));
    definition.may_rest(definition.state(state).unwrap())
}

#[test]
fn the_error_for_a_missing_fallback_shows_both_solutions() {
    let report = rendered(&chart("states.A.invoke = { task = 't', onDone = 'Narrow' }"));
    let help = "help: to wait for a slot, target a queue state with `always = \"Narrow\"`; \
                to go elsewhere, add a fallback, as in [\"Narrow\", \"Full\"]";
    assert!(report.contains(help), "{report}");
}

#[test]
fn each_transition_without_a_caller_needs_a_fallback() {
    assert_lacks_fallback("states.A.invoke = { task = 't', onDone = 'Narrow' }", "`onDone`");
    assert_lacks_fallback("states.A.invoke = { task = 't', onError = 'Narrow' }", "`onError`");
    assert_lacks_fallback("states.A = { compensate = true, onDone = 'Narrow' }", "`onDone`");
    assert_lacks_fallback(
        "states.A = { initial = 'F', states.F.type = 'final', onDone = 'Narrow' }",
        "`onDone`",
    );
    assert_lacks_fallback("states.A.after.1s = 'Narrow'", "timer \"1s\"");
    assert_lacks_fallback("states.A = {}\nafter.1s = 'Narrow'", "timer \"1s\"");
    assert_lacks_fallback("states.A = { timeout = '1s', onTimeout = 'Narrow' }", "`onTimeout`");
    assert_lacks_fallback("states.A.on.'send.rejected' = 'Narrow'", "`send.rejected`");
}

#[test]
fn the_limit_of_a_parent_of_the_target_counts() {
    let states = "states.A.after.1s = 'Narrow.X'
        states.Narrow.initial = 'X'
        states.Narrow.states.X = {}";
    assert_lacks_fallback(states, "timer \"1s\"");
}

#[test]
fn the_limit_of_an_initial_child_of_the_target_counts() {
    let states = "states.A.after.1s = 'P'\nstates.P = { initial = 'X', states.X.limit.max = 1 }";
    assert!(rendered(&chart(states)).contains("no fallback for when \"P.X\" is at its `limit`"));
}

#[test]
fn a_transition_with_a_guard_or_a_limit_is_no_fallback() {
    let guarded = "states.A.after.1s = ['Narrow', { guard = 'ctx.n > 0', target = 'End' }]";
    assert_lacks_fallback(guarded, "timer \"1s\"");
    let limited = "states.A.after.1s = ['Narrow', 'Other']\nstates.Other.limit.max = 1";
    assert_lacks_fallback(limited, "timer \"1s\"");
}

#[test]
fn a_fallback_needs_no_guard_before_it() {
    assert_eq!(
        rendered(&chart("states.A.invoke = { task = 't', onDone = ['Narrow', 'End'] }")),
        ""
    );
}

#[test]
fn a_queue_state_needs_no_fallback() {
    let states = "states.A.invoke = { task = 't', onDone = 'Queued' }
        states.Queued.always = 'Narrow'";
    assert_eq!(rendered(&chart(states)), "");
}

#[test]
fn an_instance_keeps_its_slot_within_a_limited_state() {
    let states = |transitions| {
        chart(&format!(
            "states.A.on.go = 'Narrow'
            states.Narrow.initial = 'X'
            states.Narrow.states.X.after.1s = {transitions}"
        ))
    };
    assert_eq!(rendered(&states("'#Narrow'")), "");
    assert!(rendered(&states("['#Narrow', '#End']")).contains("error: unreachable transition"));
}

#[test]
fn an_instance_can_rest_where_always_can_be_disabled() {
    assert!(may_rest("states.A.always = 'Narrow'", "A"));
    assert!(may_rest("states.A.always = { guard = 'ctx.n > 0', target = 'End' }", "A"));
    assert!(may_rest("states.A.always = [{ guard = 'ctx.n > 0' }, 'End']", "A"));
}

#[test]
fn no_instance_rests_where_some_always_is_certain() {
    assert!(!may_rest("states.A.always = 'End'", "A"));
    assert!(!may_rest("states.A.always = ['Narrow', 'End']", "A"));
    let outer = "states.A = { initial = 'X', always = 'End', states.X.always = '#Narrow' }";
    assert!(!may_rest(outer, "A"));
}

#[test]
fn an_always_within_a_limited_state_waits_only_if_it_changes_the_key() {
    let states = |actions| {
        format!(
            "states.A.limit = {{ max = 1, per = 'ctx.n' }}
            states.A.initial = 'X'
            states.A.states.X.always = 'Y'
            states.A.states.Y = {{ {actions} }}"
        )
    };
    assert!(!may_rest(&states(""), "A.X"));
    assert!(may_rest(&states("entry.n = '1'"), "A.X"));
}

#[test]
fn no_instance_rests_in_a_final_child_whose_parent_moves_on() {
    let states = "states.A.initial = 'X'
        states.A.onDone = { guard = 'ctx.n > 0', target = 'End' }
        states.A.states = { X.on.go = 'F', F.type = 'final' }";
    assert!(!may_rest(states, "A.F"));
    assert!(may_rest(states, "A"));
    assert!(may_rest(states, "End"));
}

#[test]
fn a_queue_state_can_run_a_task_while_it_waits() {
    assert_eq!(rendered(&chart("states.A = { always = 'Narrow', invoke.task = 'notify' }")), "");
}

#[test]
fn a_deferred_event_is_offered_to_a_queue_state() {
    let states = "states.A.on = { pay = 'defer', go = 'Queued' }
        states.Queued.always = 'Narrow'
        states.Narrow.on.pay = 'End'";
    let report = rendered(&chart(states));
    assert!(report.contains(r#"deferred in "A", and then rejected in "Queued""#), "{report}");
}

#[test]
fn a_limit_does_not_end_a_cycle() {
    let report = rendered(&chart("states.A.always = 'Narrow'\nstates.Narrow.always = 'A'"));
    assert!(report.contains("never end: A -> Narrow -> A"), "{report}");
}

#[test]
fn the_else_branch_of_a_guard_as_a_fallback_is_a_warning() {
    let report =
        rendered(&chart("states.A.always = [{ guard = 'id == \"a\"', target = 'Narrow' }, 'End']"));
    assert!(report.contains("warning: while \"Narrow\" is at its `limit`"), "{report}");
}

#[test]
fn a_fallback_with_the_same_guard_is_no_warning() {
    let report = rendered(&chart(
        "states.B = {}
        states.A.always = [
            { guard = 'id == \"a\"', target = 'Narrow' },
            { guard = 'id == \"a\"', target = 'B' },
            'End',
        ]",
    ));
    assert!(!report.contains("is at its `limit`") && !report.contains("error"), "{report}");
}
