//! `append` and `send` in a macrostep, a final `"ignore"`, and states that are only passed through.

use quorate_machine::StreamStart;

use super::statecharts::Chart;

impl Chart {
    /// The items of the stream `s`.
    fn appended(&self) -> Vec<i64> {
        let page = self.driver.registry.read_stream("m", "1", "s", StreamStart::Oldest, 100);
        page.unwrap().records.into_iter().map(|it| it.item.unwrap().as_i64().unwrap()).collect()
    }
}

#[test]
fn each_append_sees_its_assignments_and_the_appends_before_it() {
    let mut chart = Chart::new(
        "initial = 'A'
        streams.a.items = 'int'
        streams.s.items = 'int'
        entry.append.s = '100'
        states.A.exit.append.s = ['streams.s.length', 'streams.s.length + 10']
        states.A.on.go = { target = 'B', assign.n = '200', append.s = 'ctx.n' }
        states.B.entry.append.s = '300 + streams.a.length'
        states.B.always = { guard = 'streams.s.length < 7', append.s = 'streams.s.length' }",
    );
    for trigger in ["!B", "!A", "go"] {
        chart.send(trigger);
    }
    assert_eq!(chart.appended(), [100, 1, 11, 200, 300, 5, 6]);
}

#[test]
fn a_bad_item_rejects_an_event() {
    let mut chart = Chart::new(
        "initial = 'A'
        streams.s.items = { type = 'int', min = 1 }
        states.A.on.go.append.s = ['1', 'ctx.n']",
    );
    let reply = chart.send("go");
    assert!(reply.starts_with("invariant_violated: invalid append: s must be"), "{reply}");
    assert!(chart.appended().is_empty());
}

#[test]
fn a_guard_that_fails_rejects_the_event_although_another_transition_follows() {
    let mut chart = Chart::new(
        "initial = 'A'
        states.A.on.direct = [{ guard = '1 / ctx.n > 0', target = 'Review' }, 'Approved']
        states.A.on.routed = 'Routing'
        states.Routing.always = [{ guard = '1 / ctx.n > 0', target = 'Review' }, 'Approved']
        states.Review = {}
        states.Approved = {}",
    );
    for event in ["direct", "routed"] {
        let reply = chart.send(event);
        assert!(reply.starts_with("guard_failed: division by zero"), "{reply}");
    }
    assert_eq!(chart.get().state, "A");
}

#[test]
fn an_event_is_rejected_if_it_finishes_a_state_whose_guards_of_on_done_are_all_false() {
    let mut chart = Chart::new(
        "initial = 'P'
        states.P = { initial = 'A', onDone = { guard = 'ctx.n > 0', target = 'Next' }, states = { A.on.go = 'B', B.type = 'final' } }
        states.Next = {}",
    );
    let reply = chart.send("go");
    assert!(reply.starts_with(r#"guard_failed: the state "P" is done"#), "{reply}");
}

#[test]
fn entry_and_exit_send_in_the_order_of_the_macrostep() {
    let note = |n| format!("{{ machine = 'm', id = 'id', event = 'note', data.n = '{n}' }}");
    let [created, exited, moved, entered] = ["1", "2", "3", "ctx.n + event.n"].map(note);
    let mut chart = Chart::new(&format!(
        "initial = 'A'
        events.note.payload.n.type = 'int'
        events.go.payload.n.type = 'int'
        on.note.assign.log = 'ctx.log + string(event.n)'
        states.A.entry.send = {created}
        states.A.exit.send = {exited}
        states.A.on.go = {{ target = 'B', send = {moved} }}
        states.B.entry = {{ n = '1', send = {entered} }}
        states.B.always = 'C'
        states.C = {{}}"
    ));
    chart.send(r#"go data={"n":3}"#);
    chart.send("!A");
    chart.driver.fire_timeouts();
    assert_eq!(chart.log(), "1234");
}

#[test]
fn a_final_ignore_applies_only_if_all_guards_are_false() {
    let mut chart = Chart::new(
        "initial = 'A'
        events.go.payload.n.type = 'int'
        on.go.assign = LOG(outer)
        states.A.on.go = [
            { guard = 'event.n == 1', assign = LOG(first) },
            { guard = '10 / event.n == 5', target = 'B' },
            'ignore',
        ]
        states.B.limit.max = 1",
    );
    chart.driver.line(r#"propose m/2 go create={} data={"n":2}"#);
    for (n, expected) in [
        ("3", "A ignores go"),
        ("0", "division by zero"),
        ("2", "limit"),
        ("true", "payload_invalid"),
        ("1", "->"),
    ] {
        let reply = chart.send(&format!(r#"go data={{"n":{n}}}"#));
        assert!(reply.contains(expected), "{n}: {reply}");
    }
    assert_eq!(chart.log(), "first");
    assert_eq!(chart.get().revision, 2);
}

#[test]
fn a_timer_that_cannot_be_computed_matters_only_if_its_state_stays_active() {
    for timer in [
        "after.t = { at = 'now + 60000 / ctx.n', target = 'C' }",
        "timeout = '(60000 / ctx.n)'\nonTimeout = 'C'",
    ] {
        for (always, state) in [
            ("'C'", "C"),
            ("{ guard = 'ctx.n == 0', assign.n = '1', target = 'B', reenter = true }", "B"),
            ("{ guard = 'ctx.n == 1', target = 'C' }", "A"),
        ] {
            let mut chart = Chart::new(&format!(
                "initial = 'A'\nstates.A.on.go = 'B'\nstates.C = {{}}\n[states.B]\nalways = {always}\n{timer}"
            ));
            let reply = chart.send("go");
            assert_eq!(chart.get().state, state, "{timer}, {always}: {reply}");
        }
    }
}
