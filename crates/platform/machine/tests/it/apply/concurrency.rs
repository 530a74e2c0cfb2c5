//! Cases in which regions and spawned work meet other features.

use super::statecharts::Chart;

#[test]
fn an_always_that_loses_a_conflict_cannot_fail_the_step_in_a_chart_with_a_limit() {
    let mut chart = Chart::new(
        "initial = 'Idle'
        states.Idle.on.go = 'Both'
        states.Both.type = 'parallel'
        states.Both.states.A.always = '#First'
        states.Both.states.B.always = { target = '#Second', assign.n = '1 / ctx.n' }
        states.First = {}
        states.Second.limit.max = 1",
    );
    chart.send("go");
    assert_eq!(chart.get().state, "First");
}

#[test]
fn a_released_event_stays_deferred_if_it_would_move_a_region_whose_timeout_has_failed() {
    let mut chart = Chart::new(
        "initial = 'Both'
        [states.Both]
        type = 'parallel'
        on.go = 'defer'
        states.Link = { initial = 'Down', states = { Down.on.ping = 'Up', Up = {} } }
        [states.Both.states.Work]
        initial = 'Waiting'
        states.Waiting.timeout = '1m'
        states.Waiting.onTimeout = { target = 'Late', assign.n = '1 / ctx.n' }
        states.Waiting.on.go = { guard = \"stateIn('Link.Up')\", target = 'Started' }
        states.Late = {}
        states.Started = {}",
    );
    chart.send("go");
    chart.wait_minutes(2);
    chart.send("ping");
    chart.wait_minutes(1);

    let instance = chart.get();
    assert_eq!(instance.state, "Both.Link.Up,Both.Work.Waiting");
    assert_eq!(instance.deferred.len(), 1);
}

#[test]
fn a_handler_of_a_spawn_can_read_its_event_and_enter_the_state_that_spawns_it() {
    let mut chart = Chart::new(
        "initial = 'Idle'
        events.go.payload.value.type = 'int'
        tasks.poll.output.value.type = 'int'
        states.Idle.on.go = 'Polling'
        [states.Polling.entry.spawn]
        task = 'poll'
        onDone = { target = 'Polling', reenter = true, assign.n = 'event.output.value' }",
    );
    chart.send(r#"go data={"value":1}"#);
    assert_eq!(chart.get().spawned_count, Some(1));
}

#[test]
fn a_rejection_that_no_active_state_handles_keeps_its_code_in_the_incident() {
    let mut chart = Chart::new(
        "initial = 'Idle'
        states.Idle.on.go.send = { machine = 'm', id = \"'absent'\", event = 'go' }
        states.Idle.on.leave = 'Other'
        states.Other.on.'send.rejected' = 'Idle'",
    );
    chart.send("go");
    chart.driver.wake();
    assert_eq!(chart.get().incidents[0].error.code, "instance_not_found");
}
