//! What `check` says about parallel states.

use crate::statecharts::{first_error, rendered, valid};

/// A parallel state `P` whose regions `L` and `R` are in `A`, and can move to `B`.
const REGIONS: &str = r#"initial = "P"
states.End.type = "final"
states.P.type = "parallel"
states.P.on.end = "End"
states.P.states.L.initial = "A"
states.P.states.L.states.A.on.left = "B"
states.P.states.L.states.B.on.left = "A"
states.P.states.R.initial = "A"
states.P.states.R.states.A.on.right = "B"
states.P.states.R.states.B.on.right = "A"
"#;

fn report(more: &str) -> String {
    rendered(&format!("{REGIONS}{more}"))
}

#[test]
fn regions_may_share_an_event_and_read_each_other() {
    let more =
        r#"states.P.states.R.states.A.on.left = { guard = "stateIn('L.A')", assign.n = "1" }"#;
    assert_eq!(report(more), "");
    valid(&format!("{REGIONS}{more}"));
}

#[test]
fn refuses_a_parallel_state_inside_another() {
    insta::assert_snapshot!(report(
        r#"states.P.states.N = { type = "parallel", states = { X = {}, Y = {} } }"#
    ));
}

#[test]
fn refuses_a_parallel_top_level() {
    insta::assert_snapshot!(report(r#"type = "parallel""#));
}

#[test]
fn refuses_a_transition_between_regions() {
    insta::assert_snapshot!(report(r#"states.P.states.L.states.A.on.cross = "R.B""#));
}

#[test]
fn refuses_a_limit_in_a_region() {
    insta::assert_snapshot!(report("states.P.states.L.states.B.limit.max = 1"));
}

#[test]
fn refuses_an_event_that_assigns_a_field_in_two_regions_even_through_entry() {
    insta::assert_snapshot!(report(
        r#"states.P.states.L.states.B.entry.n = "1"
states.P.states.R.on.left.assign.n = "2""#
    ));
}

#[test]
fn refuses_an_event_that_leaves_from_one_region_and_moves_another() {
    insta::assert_snapshot!(report(r#"states.P.states.R.states.B.on.left = "End""#));
}

#[test]
fn warns_of_a_transition_that_restarts_the_other_regions() {
    insta::assert_snapshot!(report(r#"states.P.on.reset = ".L.A""#));
}

#[test]
fn state_in_needs_a_path_that_only_one_state_ends_with() {
    insta::assert_snapshot!(report(
        r#"states.P.on.a = { guard = "stateIn('A')", target = "End" }
states.P.on.b = { guard = "stateIn('L.C')", target = "End" }
states.P.on.c = { guard = "state == 'P.L.A'", target = "End" }"#
    ));
}

#[test]
fn the_timers_of_all_regions_count_towards_one_limit() {
    let timers = |region| {
        (1..=17).map(move |n| format!("states.P.states.{region}.states.A.after.{n}s = 'B'\n"))
    };
    let more: String = timers("L").chain(timers("R")).collect();
    assert_eq!(
        first_error(&format!("{REGIONS}{more}")),
        "too many timers can run together: 34 (limit 32)"
    );
}

#[test]
#[ignore = "needs a long run"]
fn refuses_a_chart_whose_graph_is_too_large_to_check() {
    let region = |r| {
        let leaves: String = (0..60).map(|n| format!("states.S{n} = {{}}\n")).collect();
        format!("[states.P.states.R{r}]\ninitial = 'S0'\n{leaves}")
    };
    let restarts: String = (0..700).map(|n| format!("on.e{n} = 'P'\n")).collect();
    let regions: String = (0..16).map(region).collect();
    assert_eq!(
        first_error(&format!("initial = 'P'\n{restarts}states.P.type = 'parallel'\n{regions}")),
        "checking the transitions takes too much work"
    );
}
