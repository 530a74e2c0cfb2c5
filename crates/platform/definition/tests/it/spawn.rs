//! What `check` says about `spawn`, the `error` of a guard, and internal fields.

use crate::statecharts::{rendered, valid};

#[test]
fn the_canonical_form_does_not_depend_on_the_order_of_the_keys() {
    let first = "states.A.on.a.spawn = { task = 'x', onDone.assign.n = '1' }\n";
    let second = "states.A.on.b.spawn = [{ task = 'y', input.n = 'ctx.n' }]\n";
    assert_eq!(
        valid(&format!("initial = 'A'\n{first}{second}")),
        valid(&format!("initial = 'A'\n{second}{first}"))
    );
}

#[test]
fn reports_all_errors_of_spawns() {
    insta::assert_snapshot!(rendered(
        r#"initial = "A"
states.A.spawn = { task = "misplaced" }
states.A.on.a.spawn = { task = "t", undo = "u" }
states.A.on.b.spawn = { task = "t", forEach = "2" }
states.A.on.c.spawn = { task = "twice", onDone.assign.n = "1" }
states.A.on.d.spawn = { task = "twice" }
states.A.on.e.spawn = { task = "reads", input.n = "1", onDone.assign.n = "event.input.m" }
states.A.on.f = "P"
states.P = { type = "parallel", states.R = { initial = "X", states.X.entry.spawn = { task = "r", onDone = "P.R.X" } } }
states.A.on.g = "End"
states.End = { type = "final", entry.spawn = { task = "late", onDone.assign.n = "1" } }
"#
    ));
}

#[test]
fn an_error_needs_a_guard_and_a_caller() {
    insta::assert_snapshot!(rendered(
        r#"initial = "A"
states.A.on.a = { target = "A", error = "no_guard" }
states.A.after.1s = { target = "A", guard = "ctx.n > 0", error = "no_caller" }
states.A.on.b = { target = "A", guard = "ctx.n > 0", error = { code = "x", message = "ctx.n" } }
"#
    ));
}

#[test]
fn only_a_context_field_with_an_initial_value_can_be_internal() {
    insta::assert_snapshot!(rendered(
        r#"initial = "A"
context.required = { type = "int", internal = true }
events.go.payload.n = { type = "int", default = 0, internal = true }
states.A.on.go = "A"
"#
    ));
}
