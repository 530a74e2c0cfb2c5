//! Nested states, entry and exit assignments, eventless transitions and wildcards. The rules are
//! those of `docs/reference/statecharts.md`.

use quorate_machine::{
    Command, Counted, Decision, EvalContext, Expect, HistoryKind, Limits, MAX_MICROSTEPS, Meter,
    Payload, Reply, Trigger, fire,
};
use quorate_replica::state_machine::StateMachine;

use crate::support::{Driver, definition, propose, summary};

/// The machine `m` with the instance `1`. Its context has the integer `n` and the string `log`.
pub(super) struct Chart {
    pub(super) driver: Driver,
}

impl Chart {
    /// In `body`, `LOG(x)` stands for a table that appends `x` to the log.
    pub(super) fn define(body: &str) -> Chart {
        let mut chart = Chart { driver: Driver::new(Limits::default()) };
        chart.add_version(1, body);
        chart
    }

    pub(super) fn add_version(&mut self, version: u64, body: &str) {
        let mut parts = body.split("LOG(");
        let mut source = format!(
            "format = 1\nmachine = \"m\"\nversion = {version}\n\
             context.n = {{ type = \"int\", default = 0, max = 1000 }}\n\
             context.log = {{ type = \"string\", default = \"\" }}\n{}",
            parts.next().unwrap()
        );
        for (word, rest) in parts.map(|part| part.split_once(')').unwrap()) {
            source += &format!("{{ log = \"ctx.log + ' {word}'\" }}{rest}");
        }
        assert_eq!(self.driver.define(&source), format!("m {version}: new"));
    }

    pub(super) fn new(body: &str) -> Chart {
        let mut chart = Chart::define(body);
        let created = chart.driver.line("create m/1");
        assert!(created.starts_with("created"), "{created}");
        chart
    }

    pub(super) fn send(&mut self, trigger: &str) -> String {
        self.driver.line(&format!("propose m/1 {trigger}"))
    }

    pub(super) fn get(&self) -> quorate_api::instance::Instance {
        self.driver.registry.instance("m", "1").unwrap()
    }

    pub(super) fn log(&self) -> String {
        self.get().context["log"].as_str().unwrap().trim().to_owned()
    }

    /// Proposes an event, and returns what that adds to the log.
    fn trace(&mut self, trigger: &str) -> String {
        let before = self.log().len();
        let reply = self.send(trigger);
        assert!(reply.contains("->"), "{reply}");
        self.log()[before..].trim().to_owned()
    }

    /// Proposes an event, and returns the states whose timers it starts.
    fn restarts(&mut self, trigger: &str) -> Vec<String> {
        let before = self.get().timers;
        let reply = self.send(trigger);
        assert!(reply.contains("->"), "{reply}");
        let started = self.get().timers.into_iter().filter(|timer| !before.contains(timer));
        started.map(|timer| timer.state.unwrap_or_else(|| "root".to_owned())).collect()
    }

    pub(super) fn wait_minutes(&mut self, minutes: u64) {
        self.driver.clock_offset_ms += minutes * 60_000;
        self.driver.fire_timeouts();
    }

    pub(super) fn history(&self) -> Vec<HistoryKind> {
        let page = self.driver.registry.history("m", "1", None, 1_000).unwrap();
        page.records.into_iter().map(|record| record.kind).collect()
    }
}

const NESTED: &str = r##"
    initial = "P"
    entry = LOG(+root)
    exit = LOG(-root)
    after.9h = "End"
    on.rootToA = "P.A"
    on.rootToP = "P"
    on.rootAgain = { target = "P.A", reenter = true }
    on.end = "End"
    [states.P]
    initial = "A"
    entry = LOG(+P)
    exit = LOG(-P)
    after.8h = "End"
    on.toSelf = "P"
    on.toA = ".A"
    on.toB = "#P.B"
    on.reenter = { target = ".A", reenter = true }
    on.stay = { assign = LOG(stay) }
    [states.P.states.A]
    entry = LOG(+A)
    exit = LOG(-A)
    after.7h = "B"
    on.next = { target = "B", assign = LOG(next) }
    on.up = "P"
    on.same = "A"
    on.out = "Q.Deep"
    [states.P.states.B]
    entry = LOG(+B)
    exit = LOG(-B)
    [states.Q]
    initial = "Flat"
    entry = LOG(+Q)
    states.Flat = {}
    states.Deep = { initial = "X", entry = LOG(+Deep), states.X.entry = LOG(+X) }
    [states.End]
    type = "final"
    entry = LOG(+End)
    exit = LOG(-End)
"##;

#[test]
fn creation_enters_the_root_and_the_initial_states_from_the_outside_in() {
    let chart = Chart::new(NESTED);
    assert_eq!((&*chart.get().state, &*chart.log()), ("P.A", "+root +P +A"));
    assert_eq!(chart.history(), [HistoryKind::Created { to: "P.A".into() }]);
}

#[test]
fn the_declaring_state_decides_which_states_are_exited() {
    assert_eq!(Chart::new(NESTED).trace("next"), "-A next +B");
    assert_eq!(Chart::new(NESTED).trace("out"), "-A -P +Q +Deep +X");
    // The same leaf and the same target, declared at three levels.
    assert_eq!(Chart::new(NESTED).trace("same"), "");
    assert_eq!(Chart::new(NESTED).trace("toA"), "-A +A");
    let mut chart = Chart::new(NESTED);
    assert_eq!(chart.trace("toB"), "-A +B");
    assert_eq!(chart.trace("rootToA"), "-B -P +P +A");
}

#[test]
fn a_parent_that_targets_itself_or_its_child_restarts_only_the_timers_of_the_child() {
    let mut chart = Chart::new(NESTED);
    assert_eq!(chart.restarts("toSelf"), ["P.A"]);
    assert_eq!(chart.restarts("toA"), ["P.A"]);
    assert_eq!(chart.restarts("reenter"), ["P.A", "P"]);
    assert_eq!(chart.get().timers.len(), 3);
}

#[test]
fn a_child_that_targets_its_parent_exits_and_enters_both() {
    assert_eq!(Chart::new(NESTED).trace("up"), "-A -P +P +A");
    assert_eq!(Chart::new(NESTED).restarts("up"), ["P.A", "P"]);
}

#[test]
fn a_root_handler_that_targets_the_current_state_keeps_its_timer_unless_it_reenters() {
    let mut chart = Chart::new(NESTED);
    assert_eq!(chart.restarts("rootToA"), [""; 0]);
    assert_eq!(chart.restarts("rootToP"), ["P.A"]);
    assert_eq!(chart.restarts("rootAgain"), ["P.A", "P"]);
}

#[test]
fn a_transition_without_a_target_makes_a_revision_but_exits_nothing() {
    let mut chart = Chart::new(NESTED);
    let before = chart.get();
    assert_eq!(chart.send("stay"), "P.A -stay-> P.A r2");
    let after = chart.get();
    assert_eq!(chart.log(), "+root +P +A stay");
    assert_eq!((after.since_ms, after.timers), (before.since_ms, before.timers));
    chart.send("toA");
    assert_eq!(chart.get().since_ms, chart.driver.now_ms());
}

#[test]
fn the_end_of_an_instance_exits_its_final_state_and_the_root_and_stops_all_timers() {
    let mut chart = Chart::new(NESTED);
    assert_eq!(chart.trace("end"), "-A -P +End -End -root");
    assert_eq!((chart.get().timers.len(), chart.driver.registry.wake_at_ms()), (0, None));
    assert!(chart.send("rootToA").starts_with("final: "));
}

#[test]
fn force_runs_no_assignments_and_keeps_the_timers_of_common_parents() {
    let mut chart = Chart::new(NESTED);
    assert_eq!(chart.restarts("!P.B"), [""; 0]);
    assert_eq!(chart.restarts("!P"), ["P.A", "P"]);
    assert_eq!(chart.send("!Q.Deep"), "P.A -(force)-> Q.Deep.X r4");
    chart.send("!End");
    assert_eq!(chart.restarts("!P"), ["P.A", "P", "root"]);
    assert_eq!(chart.log(), "+root +P +A");
}

#[test]
fn handlers_are_tried_by_name_then_by_longest_wildcard_then_in_the_parent() {
    let mut chart = Chart::new(
        r#"
        initial = "P"
        on."a.b.c" = { assign = LOG(root) }
        on.step = { assign.n = "ctx.n + 1" }
        [states.P]
        initial = "A"
        on."a.b.c" = { guard = "ctx.n < 5", assign = LOG(parent) }
        [states.P.states.A.on]
        "*" = { guard = "ctx.n < 4 && event.type != 'step'", assign = LOG(any) }
        "a.*" = { guard = "ctx.n < 3", assign = LOG(short) }
        "a.b.*" = { guard = "ctx.n < 2", assign = LOG(long) }
        "a.b.c" = { guard = "ctx.n < 1", assign = LOG(exact) }
        "#,
    );
    for _ in 0..6 {
        chart.send("a.b.c");
        chart.send("step");
    }
    assert_eq!(chart.log(), "exact long short any parent root");
    assert_eq!(chart.get().allowed, ["*", "a.*", "a.b.*", "a.b.c", "step"]);
}

#[test]
fn ignore_hides_the_handlers_of_parents_and_the_first_failure_is_reported() {
    let mut chart = Chart::new(
        r#"
        initial = "A"
        on.a = "B"
        on.b = { target = "B", guard = "ctx.n > 2" }
        on.c = "ignore"
        on."x.y" = "B"
        states.A.on = { a = "ignore", b.guard = "ctx.n > 1", c.guard = "ctx.n > 1", "x.*" = "ignore" }
        states.B = {}
        "#,
    );
    assert_eq!(chart.send("a"), "A ignores a r1");
    assert_eq!(chart.send("b"), "guard_failed: guard failed for event \"b\": ctx.n > 1 [A r1]");
    assert_eq!(chart.send("c"), "A ignores c r1");
    assert_eq!(chart.send("x.z"), "A ignores x.z r1");
    assert_eq!(chart.get().allowed, ["b", "c"]);
}

#[test]
fn a_wildcard_matches_its_prefix_and_what_follows_a_dot_but_a_plain_name_only_itself() {
    let mut chart = Chart::new(
        r#"
        initial = "A"
        states.A.on = { "job.*" = { assign.log = "event.type" }, task = "A", "Order placed" = "A" }
        "#,
    );
    assert_eq!(chart.send("job"), "A -job-> A r2");
    assert_eq!(chart.send("job.done.well"), "A -job.done.well-> A r3");
    assert_eq!(chart.log(), "job.done.well");
    assert!(chart.send("jobs").starts_with("unknown_event: "));
    assert!(chart.send("task.done").starts_with("unknown_event: "));
    assert!(chart.send("job.*").starts_with("payload_invalid: "));
    let Command::Propose(mut spaced) = propose("m/1 x") else { unreachable!() };
    spaced.trigger = Trigger::Event("Order placed".into());
    assert_eq!(summary(&chart.driver.apply(&Command::Propose(spaced))), "A -Order placed-> A r4");
}

#[test]
fn the_history_names_a_matched_event_and_the_metrics_name_its_wildcard() {
    let mut chart = Chart::new("initial = 'A'\nstates.A.on.'job.*' = 'A'");
    (0..3).for_each(|number| drop(chart.send(&format!("job.n{number}"))));
    assert_eq!(chart.send("job.last"), "A -job.last-> A r5");
    let event = "job.n0".into();
    let from = "A".into();
    let to = "A".into();
    assert_eq!(chart.history()[1], HistoryKind::Committed { event, from, to });
    let counters = chart.driver.registry.counters().into_iter().filter_map(|(series, count)| {
        let Counted::Transitions { event, .. } = &series.counted else { return None };
        Some((event.to_string(), count))
    });
    assert_eq!(counters.collect::<Vec<_>>(), [("job.*".to_owned(), 4)]);
}

#[test]
fn a_wildcard_reads_its_payload_from_the_declaration_of_the_event_or_its_own() {
    let mut chart = Chart::new(
        r#"
        initial = "A"
        events."pay.*".payload.sum = { type = "int" }
        events."pay.card".payload = { card = { type = "string" }, sum = { type = "int" } }
        states.A.on."pay.*".assign = { n = "ctx.n + event.sum", log = "event.type" }
        "#,
    );
    chart.send(r#"pay.cash data={"sum":2}"#);
    chart.send(r#"pay.card data={"card":"x","sum":3}"#);
    assert_eq!((chart.get().context["n"].as_i64(), &*chart.log()), (Some(5), "pay.card"));
    assert!(chart.send("pay.cash").starts_with("payload_invalid: "));
    assert!(chart.send(r#"pay.card data={"sum":3}"#).starts_with("payload_invalid: "));
}

#[test]
fn a_payload_field_called_type_hides_the_name_only_if_it_is_a_string() {
    let mut chart = Chart::new(
        r#"
        initial = "A"
        events.number.payload.type = { type = "int", default = 7 }
        events.text.payload.type = { type = "string", default = "own" }
        states.A.on."*".assign.log = "ctx.log + ' ' + event.type"
        "#,
    );
    assert_eq!(chart.trace("number"), "number");
    assert_eq!(chart.trace("text"), "own");
}

#[test]
fn the_actor_is_the_caller_also_at_creation_but_a_timer_has_none() {
    let mut chart = Chart::define(
        r#"
        initial = "A"
        states.A.entry.log = "ctx.log + ' ' + (actor == null ? 'nobody' : actor)"
        states.A.after.1m = { target = "A", reenter = true }
        states.A.on.touch = "A"
        "#,
    );
    chart.driver.actor = Some("ann".into());
    chart.driver.line("create m/1");
    chart.driver.clock_offset_ms += 60_000;
    assert_eq!(chart.trace("touch"), "nobody");
    assert_eq!(chart.log(), "ann nobody");
}

#[test]
fn deciding_a_transition_with_one_timer_allocates_nothing_at_any_depth() {
    let leaf = "{ timeout = '1m', onTimeout = 'A', on.go = { target = 'A', reenter = true } }";
    let parent = |child: &str| format!("{{ initial = 'A', states.A = {child} }}");
    for state in [leaf.to_owned(), parent(&parent(leaf))] {
        let head = "format = 1\nmachine = 'm'\nversion = 1\ninitial = 'A'";
        let definition = definition(&format!("{head}\nstates.A = {state}"));
        let meter = Meter::default();
        let trigger = Trigger::Event("go".into());
        let initial = definition.configuration(definition.initial());
        let eval = EvalContext::at(&initial, 1, &meter);
        let allocations = allocation_counter::measure(|| {
            let decision =
                fire(&definition, &eval, &trigger, &Payload::new(None), &Expect::default());
            assert!(matches!(decision, Decision::Transition { .. }));
        });
        assert_eq!(allocations.count_total, 0);
    }
}

#[test]
fn entry_reads_the_fields_that_all_entering_events_have() {
    let mut chart = Chart::new(
        r#"
        initial = "A"
        events.x.payload = { a = { type = "bool", default = true }, by = { type = "int" } }
        events.y.payload = { by = { type = "int" } }
        states.A.on = { x = "B", y = "B" }
        states.B = { entry = { n = "event.by", log = "event.type" }, on.back = "A" }
        "#,
    );
    for (event, by) in [("x", 4), ("y", 7)] {
        chart.send(&format!(r#"{event} data={{"by":{by}}}"#));
        assert_eq!((chart.get().context["n"].as_i64(), &*chart.log()), (Some(by), event));
        chart.send("back");
    }
}

#[test]
fn wildcards_match_neither_timers_nor_done_events() {
    let mut chart = Chart::new(
        r#"
        initial = "P"
        on."*" = "Caught"
        states.Caught = {}
        [states.P]
        initial = "A"
        after.1h = "Q"
        states.A.on."*" = "ignore"
        [states.Q]
        initial = "Done"
        states.Done.type = "final"
        "#,
    );
    chart.wait_minutes(61);
    assert_eq!(chart.get().state, "Q.Done");
}

#[test]
fn always_is_tried_in_the_child_then_in_the_parent_then_comes_on_done_also_at_creation() {
    let mut chart = Chart::define(
        r#"
        initial = "P"
        states.End = {}
        [states.P]
        initial = "A"
        always = { guard = "ctx.n < 2", assign = [LOG(parent), { n = "ctx.n + 1" }] }
        onDone = { target = "End", assign = LOG(done) }
        states.A.always = { target = "F", assign = LOG(child) }
        states.F.type = "final"
        "#,
    );
    assert_eq!(chart.driver.line("create m/1"), "created m/1 End r1");
    assert_eq!(chart.log(), "child parent parent done");
}

#[test]
fn a_chain_of_microsteps_is_one_revision_between_the_leaves_at_rest() {
    let mut chart = Chart::new(
        r#"
        initial = "A"
        states.A.on.go = "Choice"
        states.Choice.always = [{ guard = "ctx.n > 0", target = "A" }, "B"]
        states.Choice.after.1h = "A"
        states.B = {}
        "#,
    );
    assert_eq!(chart.send("go"), "A -go-> B r2");
    assert_eq!((chart.history().len(), chart.get().deadline_ms), (2, None));
}

#[test]
fn always_is_not_evaluated_after_a_rejected_or_ignored_event() {
    let mut chart = Chart::new(
        r#"
        initial = "A"
        states.A.always = { guard = "now > 60000", target = "B" }
        states.A.on = { no.guard = "ctx.n > 0", skip = "ignore", yes = "A" }
        states.B = {}
        "#,
    );
    chart.wait_minutes(2);
    assert!(chart.send("no").ends_with("[A r1]"));
    assert_eq!(chart.send("skip"), "A ignores skip r1");
    assert_eq!(chart.send("yes"), "A -yes-> B r2");
}

#[test]
fn a_chain_that_is_too_long_is_rejected_and_changes_nothing() {
    let mut chart = Chart::new(
        r#"
        initial = "A"
        events.count.payload.to = { type = "int" }
        states.A.on.count.assign.n = "event.to"
        states.A.always = { guard = "ctx.n > 0", assign.n = "ctx.n - 1" }
        "#,
    );
    assert_eq!(chart.send(&format!(r#"count data={{"to":{MAX_MICROSTEPS}}}"#)), "A -count-> A r2");
    let before = chart.get();
    assert_eq!(
        chart.send(&format!(r#"count data={{"to":{}}}"#, MAX_MICROSTEPS + 1)),
        "cost_exceeded: more than 100 `always` and `onDone` transitions in a row; look for a \
         cycle through state \"A\" [A r2]"
    );
    assert_eq!(chart.get(), before);
}

#[test]
fn an_always_that_changes_nothing_ends_the_chain() {
    let mut chart = Chart::new(
        r#"
        initial = "A"
        always = { guard = "ctx.n > 0", target = "Blocked" }
        states.A.on.go.assign.n = "1"
        states.Blocked = {}
        "#,
    );
    assert_eq!(chart.send("go"), "A -go-> Blocked r2");
}

#[test]
fn a_nested_final_state_does_not_end_the_instance() {
    let mut chart = Chart::new(
        r#"
        initial = "P"
        [states.P]
        initial = "A"
        after.1h = "End"
        on.again = ".A"
        onDone = [{ guard = "ctx.n > 0", target = "End" }, {}]
        states.A.on.finish = "F"
        states.F = { type = "final", exit.n = "1" }
        [states.End]
        type = "final"
        retain = "1h"
        "#,
    );
    assert_eq!(chart.send("finish"), "P.A -finish-> P.F r2");
    assert_eq!((chart.get().is_final, chart.get().timers.len()), (false, 1));
    assert!(chart.send("finish").starts_with("no_transition: "));
    assert!(matches!(chart.driver.delete("m", "1", false), Reply::Rejected(_)));
    assert_eq!(chart.send("again"), "P.F -again-> P.A r3");
    assert_eq!(chart.send("finish"), "P.A -finish-> End r4");
    assert_eq!((chart.get().is_final, &*chart.get().timers[0].name), (true, "retain"));
}

#[test]
fn exit_transition_and_entry_each_see_the_one_before_but_a_table_sees_the_old_context() {
    let mut chart = Chart::new(
        r#"
        initial = "A"
        context.old = { type = "int", default = -1 }
        [states.A]
        exit.n = "1"
        on.go = { target = "B", guard = "ctx.n == 0", assign = [{ n = "ctx.n * 10 + 2" }, { n = "ctx.n * 10 + 3" }] }
        [states.B]
        entry = { n = "ctx.n + 400", old = "ctx.n" }
        "#,
    );
    chart.send("go");
    let context = chart.get().context;
    assert_eq!((context["n"].as_i64(), context["old"].as_i64()), (Some(523), Some(123)));
}

#[test]
fn a_failing_entry_assignment_rejects_the_proposal_or_the_creation() {
    let body = "states.A = { exit.n = '5', on.go = 'B' }\nstates.B.entry.n = '1001'";
    let mut chart = Chart::new(&format!("initial = 'A'\n{body}"));
    let before = chart.get();
    assert!(chart.send("go").starts_with("invariant_violated: "));
    assert_eq!(chart.get(), before);
    let mut chart = Chart::define(&format!("initial = 'B'\n{body}"));
    assert!(chart.driver.line("create m/1").starts_with("invariant_violated: "));
}

#[test]
fn from_acts_as_if_each_state_declared_the_transition_after_its_own() {
    let body = r#"
        initial = "P"
        on.go = { from = ["P.A", "Q"], target = "P.B", assign = LOG(from) }
        [states.P]
        initial = "A"
        exit = LOG(-P)
        states.A.on.go = { guard = "ctx.n == 0", assign.n = "1" }
        states.B.on.out = "Q"
        [states.Q]
    "#;
    let mut chart = Chart::new(body);
    assert_eq!(chart.send("go"), "P.A -go-> P.A r2");
    assert_eq!(chart.trace("go"), "from");
    assert!(chart.send("go").starts_with("no_transition: "));
    chart.send("out");
    assert_eq!(chart.send("go"), "Q -go-> P.B r5");
}

#[test]
fn a_target_state_is_matched_against_the_leaf_at_rest_and_its_parents() {
    let body = r#"
        initial = "A"
        states.A.on = { a = "Choice", b = "P.Y", c = { assign.n = "1" } }
        states.Choice.always = "P"
        states.P = { initial = "X", states = { X = {}, Y = {} } }
    "#;
    assert_eq!(Chart::new(body).send(">P"), "A -a-> P.X r2");
    assert_eq!(Chart::new(body).send(">P.Y"), "A -b-> P.Y r2");
    assert!(Chart::new(body).send(">Choice").starts_with("no_transition: "));
    assert!(Chart::new(body).send(">A").starts_with("no_transition: "));
}

#[test]
fn an_event_needs_a_slot_only_in_the_state_at_rest() {
    let mut chart = Chart::new(
        r#"
        initial = "A"
        states.A.on.go = ["Gate", "Overflow"]
        states.Gate = { limit.max = 1, always = "Busy" }
        states.Busy = {}
        states.Overflow = {}
        "#,
    );
    chart.driver.line("propose m/0 !Gate create={}");
    assert_eq!(chart.send("go"), "A -go-> Busy r2");
}

#[test]
fn an_outer_handler_does_not_bypass_roles_or_limits() {
    let mut chart = Chart::new(
        r#"
        initial = "A"
        on."*" = "Other"
        states.A.on.go = "Busy"
        states.A.on.cancel = { target = "Other", roles = ["support"] }
        states.Busy.limit.max = 1
        states.Other = {}
        "#,
    );
    chart.driver.line("propose m/0 go create={}");
    assert!(chart.send("go").starts_with("limit_reached: "));
    let Command::Propose(mut cancel) = propose("m/1 cancel") else { unreachable!() };
    cancel.roles = Some(vec!["proposer".to_owned()]);
    let reply = summary(&chart.driver.apply(&Command::Propose(cancel)));
    assert!(reply.starts_with("forbidden: "), "{reply}");
}

#[test]
fn an_always_that_stays_in_its_leaf_does_not_shield_its_region_from_a_restart() {
    let mut chart = Chart::new(
        r#"
        initial = "P"
        [states.P]
        type = "parallel"
        always = { guard = "ctx.n == 1", target = "P", reenter = true, assign.n = "2" }
        states.A = {}
        states.B.initial = "X"
        states.B.states.X.on.go = { target = "Y", assign.n = "1" }
        states.B.states.Y.always = { guard = "ctx.n == 1", target = "Y" }
        "#,
    );
    assert_eq!(chart.send("go"), "P.A,P.B.X -go-> P.A,P.B.X r2");
}
