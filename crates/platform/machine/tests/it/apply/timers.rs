//! Several timers per instance: their order, their failures and their loops.

use quorate_machine::{Command, Counted, HistoryKind, MigrateCommand};
use quorate_replica::state_machine::StateMachine;

use super::statecharts::Chart;

const MINUTE_MS: u64 = 60_000;

impl Chart {
    /// The timers that have fired or failed, from the history.
    pub(super) fn fired(&self) -> Vec<String> {
        let line = |kind| {
            if let HistoryKind::Rejected { event, code, .. } = &kind {
                return Some(format!("{} {}", event.as_ref()?, code.as_str()));
            }
            if let HistoryKind::Incident { name, .. } = &kind {
                return Some(format!("incident {name}"));
            }
            let HistoryKind::TimedOut { timer, to, .. } = kind else { return None };
            Some(format!("{timer} -> {to}"))
        };
        self.history().into_iter().filter_map(line).collect()
    }

    pub(super) fn failures(&self) -> Vec<String> {
        let counters = self.driver.registry.counters().into_iter().filter_map(|(series, count)| {
            let Counted::TimerFailures { state, timer } = &series.counted else { return None };
            Some(format!("{state} {timer} {count}"))
        });
        counters.collect()
    }

    fn running(&self) -> Vec<(String, u64)> {
        self.get().timers.into_iter().map(|timer| (timer.name, timer.deadline_ms)).collect()
    }
}

#[test]
fn a_state_has_several_timers_and_each_transition_makes_a_revision() {
    let mut chart = Chart::new(
        r#"
        initial = "A"
        context.end = { type = "int", default = 600000 }
        context.never = { type = "int", optional = true }
        states.B = {}
        [states.A.after]
        1m = { assign = LOG(first) }
        120000 = { assign = LOG(second) }
        computed = { delay = "ctx.end / 2", transitions = [{ guard = "ctx.n > 0" }, { assign = LOG(third) }] }
        expiry = { at = "ctx.end", target = "B" }
        unset = { at = "ctx.never", target = "B" }
        "#,
    );
    let created = chart.get();
    let after = |name: &str, minutes| (name.to_owned(), created.created_ms + minutes * MINUTE_MS);
    let expiry = ("expiry".to_owned(), 600_000);
    assert_eq!(chart.running(), [after("1m", 1), after("120000", 2), after("computed", 5), expiry]);
    assert_eq!(created.deadline_ms, Some(after("", 1).1));
    chart.wait_minutes(3);
    assert_eq!((&*chart.log(), chart.get().since_ms), ("first second", created.since_ms));
    chart.wait_minutes(10);
    assert_eq!(chart.fired(), ["1m -> A", "120000 -> A", "computed -> A", "expiry -> B"]);
    assert_eq!((chart.get().revision, chart.driver.registry.wake_at_ms()), (5, None));
}

#[test]
fn overdue_timers_of_all_ancestors_fire_before_a_late_event_and_the_parent_wins_a_tie() {
    let mut chart = Chart::new(
        r#"
        initial = "P"
        after.3m = "Expired"
        states.Expired = {}
        [states.P]
        initial = "A"
        after.2m = { assign = LOG(parent) }
        states.A.after = { 1m.assign = LOG(early), 2m.assign = LOG(child), 4m.assign = LOG(late) }
        states.A.on.pay = "A"
        "#,
    );
    chart.driver.clock_offset_ms += 5 * MINUTE_MS;
    assert!(chart.send("pay").ends_with("[Expired r5]"));
    assert_eq!(chart.log(), "early parent child");
}

#[test]
fn a_deadline_that_is_past_on_entry_fires_before_the_next_command() {
    let mut chart = Chart::new(
        r#"
        initial = "A"
        states.A.on.go = "B"
        states.B.after = { a = { at = "7", target = "C" }, b = { at = "5", assign = LOG(b) } }
        states.B.on.pay = "A"
        states.C.after.c = { at = "-1", target = "D" }
        states.D = {}
        "#,
    );
    assert_eq!(chart.send("go"), "A -go-> B r2");
    assert!(chart.send("pay").ends_with("[D r5]"));
    assert_eq!(chart.fired()[..3], ["b -> B", "a -> C", "c -> D"]);
}

#[test]
fn a_recurring_timer_fires_once_after_downtime() {
    let mut chart =
        Chart::new("initial = 'A'\nstates.A.after.1m = { target = 'A', reenter = true }");
    chart.wait_minutes(600);
    assert_eq!(chart.fired(), ["1m -> A"]);
    assert_eq!(chart.get().deadline_ms, Some(chart.driver.now_ms() + MINUTE_MS));
}

#[test]
fn a_timer_whose_guard_is_false_is_spent_and_the_state_stays() {
    let mut chart = Chart::new(
        r#"
        initial = "A"
        states.A.after = { 1m = { guard = "ctx.n > 0", target = "B" }, 9m = "B" }
        states.A.on.set.assign.n = "1"
        states.B = {}
        "#,
    );
    let before = chart.get();
    chart.wait_minutes(2);
    assert_eq!((chart.get().etag, chart.running().len()), (before.etag, 1));
    assert_eq!(chart.driver.registry.wake_at_ms(), Some(before.created_ms + 9 * MINUTE_MS));
    assert_eq!(chart.send("set"), "A -set-> A r2");
    chart.wait_minutes(2);
    assert_eq!((chart.fired().len(), chart.failures().len()), (0, 0));
}

#[test]
fn a_timer_whose_assignment_fails_tries_no_further_transition() {
    let mut chart = Chart::new(
        r#"
        initial = "A"
        states.A.timeout = "1m"
        states.A.onTimeout = [{ target = "A", guard = "ctx.n < 9999", assign.n = "ctx.n + 600" }, "Dead"]
        states.Dead = {}
        "#,
    );
    (0..5).for_each(|_| chart.wait_minutes(1));
    assert_eq!(chart.fired(), ["timeout -> A", "incident timeout"]);
    assert_eq!(chart.failures(), ["A timeout 1"]);
}

#[test]
fn an_after_timer_is_an_incident_if_its_assignment_or_its_chain_fails() {
    let mut chart = Chart::new(
        r#"
        initial = "A"
        states.A.after = { 1m = { target = "B", assign.n = "1001" }, 2m = "Loop" }
        states.B = {}
        states.Loop.always = { guard = "ctx.n == 0", assign.n = "0" }
        "#,
    );
    chart.wait_minutes(3);
    assert_eq!(chart.fired(), ["incident 1m", "incident 2m"]);
    assert_eq!((&*chart.get().state, chart.get().revision, chart.running().len()), ("A", 1, 0));
    assert_eq!(chart.failures(), ["A 1m 1", "A 2m 1"]);
}

#[test]
fn a_timer_is_an_incident_if_the_timer_of_its_target_cannot_be_computed() {
    let mut chart = Chart::new(
        r#"
        initial = "A"
        states.A.after.1m = "B"
        states.B.after.renewal = { delay = "60000 / ctx.n", target = "Charging" }
        states.Charging = {}
        "#,
    );
    chart.wait_minutes(3);
    assert_eq!(chart.fired(), ["incident 1m"]);
}

#[test]
fn the_timeout_of_a_parent_runs_across_its_children_and_restarts_when_it_fires() {
    let mut chart = Chart::new(
        r#"
        initial = "P"
        [states.P]
        initial = "A"
        timeout = "5m"
        onTimeout = ".A"
        states = { A.on.go = "B", B = {} }
        "#,
    );
    chart.wait_minutes(3);
    chart.send("go");
    chart.wait_minutes(3);
    assert_eq!(chart.fired(), ["timeout -> P.A"]);
    assert_eq!(chart.get().deadline_ms, Some(chart.driver.now_ms() + 5 * MINUTE_MS));
}

#[test]
fn a_delay_is_computed_after_the_entry_of_its_state_and_before_that_of_the_child() {
    let chart = Chart::new(
        r#"
        initial = "P"
        [states.P]
        initial = "A"
        entry.n = "5"
        after.x = { delay = "ctx.n * 60000", target = "P" }
        states.A.entry.n = "9"
        "#,
    );
    assert_eq!(chart.get().deadline_ms, Some(chart.driver.now_ms() + 5 * MINUTE_MS));
}

const LOOP: &str = "initial = 'A'\nstates.A.after.x = { at = '0', target = 'A', reenter = true }";

#[test]
fn a_loop_of_overdue_timers_pauses_for_a_second_after_a_hundred() {
    let mut chart = Chart::new(LOOP);
    for revision in [101, 201] {
        chart.driver.wake();
        let wake_at_ms = chart.driver.registry.wake_at_ms();
        assert_eq!(
            (chart.get().revision, wake_at_ms),
            (revision, Some(chart.driver.now_ms() + 1_000))
        );
    }
}

#[test]
#[ignore = "needs a long run"]
fn many_looping_instances_take_turns_within_the_budget_of_an_entry() {
    let mut chart = Chart::define(LOOP);
    (0..120).for_each(|id| drop(chart.driver.line(&format!("create m/{id}"))));
    let fired = |chart: &Chart| {
        let revision =
            |id: u32| chart.driver.registry.instance("m", &id.to_string()).unwrap().revision;
        (0..120).filter(|id| revision(*id) > 1).count()
    };
    chart.driver.wake();
    assert!((1..60).contains(&fired(&chart)), "{}", fired(&chart));
    (0..3).for_each(|_| chart.driver.wake());
    assert_eq!(fired(&chart), 120);
}

#[test]
fn beyond_the_quota_a_loop_of_timers_fires_once_a_minute() {
    let mut chart = Chart::new(LOOP);
    chart.driver.set_quota(1);
    chart.driver.wake();
    let deadline_ms = Some(chart.driver.now_ms() + MINUTE_MS);
    assert_eq!((chart.get().revision, chart.get().deadline_ms), (3, deadline_ms));
}

#[test]
fn a_migration_keeps_the_start_of_running_timers_and_does_not_revive_spent_ones() {
    let body = |long: &str, added: &str| {
        format!(
            "initial = 'P'\n[states.P]\ninitial = 'A'\n\
             after.long = {{ delay = '{long}', target = 'P' }}\n\
             states.A.after = {{ 1m.assign.n = '1'{added} }}"
        )
    };
    let mut chart = Chart::new(&body("1h", ""));
    chart.wait_minutes(2);
    chart.add_version(2, &body("2h", ", 5m = 'A'"));
    chart.driver.apply(&Command::Migrate(MigrateCommand::new("m")));
    let long = ("long".to_owned(), chart.get().created_ms + 120 * MINUTE_MS);
    assert_eq!(chart.running(), [("5m".to_owned(), chart.driver.now_ms() + 5 * MINUTE_MS), long]);
}

#[test]
fn a_migration_starts_a_timer_whose_time_was_not_set() {
    let body = |schedule: &str| {
        format!(
            "initial = 'A'\ncontext.due = {{ type = 'int', optional = true }}\n\
             states.A.after.x = {{ {schedule}, target = 'A' }}"
        )
    };
    let mut chart = Chart::new(&body("at = 'ctx.due'"));
    assert_eq!((chart.running(), chart.get().deadline_ms), (vec![], None));
    chart.wait_minutes(2);
    chart.add_version(2, &body("delay = '1m'"));
    chart.driver.apply(&Command::Migrate(MigrateCommand::new("m")));
    assert_eq!(chart.running(), [("x".to_owned(), chart.driver.now_ms() + MINUTE_MS)]);
}

#[test]
fn a_deadline_is_at_most_a_hundred_years_away() {
    let chart = Chart::new(
        "initial = 'A'\nstates.A.after.x = { at = '9223372036854775807', target = 'A' }",
    );
    assert_eq!(
        chart.get().deadline_ms,
        Some(chart.driver.now_ms() + 100 * 365 * 24 * 60 * MINUTE_MS)
    );
}
