//! The bounds that SECURITY.md promises: what one machine or tenant does cannot starve the others.
//!
//! Work is measured in allocated bytes and in log entries, which do not depend on the host.

use quorate_machine::{
    Command, DefineOutcome, Limits, MigrateCommand, ProposeCommand, Reply, StorageChange,
};
use quorate_replica::state_machine::StateMachine;
use serde_json::json;

use crate::support::{Driver, definition, propose};

fn machine(name: &str, body: &str) -> String {
    format!("format = 1\nmachine = '{name}'\nversion = 1\ninitial = 'A'\n{body}")
}

fn allocated_bytes(work: impl FnOnce()) -> u64 {
    allocation_counter::measure(work).bytes_total
}

/// Threat: a `definer` slows down other clients' commands by defining many machines.
#[test]
#[ignore = "needs a long run"]
fn the_cost_of_a_command_does_not_depend_on_other_machines() {
    let body = "states.A = { on.go = 'A', invoke.task = 'work', timeout = '1d', onTimeout = 'A' }";
    let cost_with = |other_machines: usize| {
        let mut driver = Driver::new(Limits::default());
        for number in 0..=other_machines {
            driver.define(&machine(&format!("m{number}"), body));
            driver.line(&format!("create m{number}/first"));
        }
        // Beyond this index, the driver takes hardly any checkpoints.
        driver.index = 10_000;
        driver.line("propose m0/first go");
        allocated_bytes(|| {
            for id in 0..200 {
                let Command::Propose(proposal) = propose(&format!("m0/{id} go")) else { panic!() };
                let create =
                    Command::Propose(ProposeCommand { create: Some("{}".into()), ..proposal });
                assert!(matches!(driver.apply(&create), Reply::Committed(_)));
                // A view makes the next write copy whatever it changes.
                let _view = driver.registry.view();
                driver.line(&format!("propose m0/{id} go"));
            }
        })
    };
    let alone = cost_with(0);
    let crowded = cost_with(3_000);
    assert!(crowded < 2 * alone, "{crowded} bytes, against {alone} without other machines");
}

/// A definition of 100 KB whose expressions take about 50 times as much memory.
fn large_machine(name: &str) -> String {
    let guard = format!("[{}].size() > 0", vec!["!!!!!!!!!!!!!!!!true"; 180].join(","));
    let events: String =
        (0..26).map(|event| format!("on.e{event} = {{ guard = '{guard}' }}\n")).collect();
    machine(name, &format!("[states.A]\n{events}"))
}

/// Applies large definitions until one is refused, and returns how many were added.
fn define_large_machines(driver: &mut Driver, prefix: &str) -> usize {
    let is_added = |number: &usize| {
        let large = definition(&large_machine(&format!("{prefix}{number}")));
        let define = Command::force_define(&large);
        matches!(driver.apply(&define), Reply::Defined(it) if it.outcome == DefineOutcome::New)
    };
    (0..).take_while(is_added).take(40).count()
}

/// Threat: a `definer` fills the nodes' memory with definitions that are large once compiled.
#[test]
#[ignore = "needs a long run"]
fn the_limit_on_definitions_bounds_their_memory() {
    const LIMIT: u64 = 32 << 20;
    let mut driver = Driver::new(Limits { max_definitions_bytes: LIMIT, ..Limits::default() });
    let memory =
        allocation_counter::measure(|| assert!(define_large_machines(&mut driver, "m") > 2));
    assert!(memory.bytes_current < LIMIT.cast_signed(), "{} bytes", memory.bytes_current);
}

/// Threat: one `definer` exhausts the memory for definitions.
#[test]
fn one_principal_cannot_use_all_memory_for_definitions() {
    let mut driver = Driver::new(Limits { max_definitions_bytes: 1 << 20, ..Limits::default() });
    let described = format!("[states.A]\ndescription = '{}'", "x".repeat(4_000));
    let mut define_all = |principal: &str| {
        driver.actor = Some(principal.to_owned());
        let defined =
            (0..).map(|n| driver.define(&machine(&format!("{principal}{n}"), &described)));
        defined.take_while(|reply| !reply.contains("share") && !reply.contains("limit")).count()
    };
    let first = define_all("ann");
    let second = define_all("bob");
    assert!(first > 10 && second >= first / 2 - 1, "{first} and then {second}");
}

/// Threat: a client delays another machine's timers with a backlog of its own.
#[test]
fn a_backlog_of_timers_in_one_machine_does_not_delay_another() {
    let mut driver = Driver::new(Limits { max_instances_per_timer_step: 10, ..Limits::default() });
    driver.tick_ms = 1;
    driver.define(&machine("busy", "states.A = { timeout = '1ms', onTimeout = 'A' }"));
    driver.define(&machine(
        "quiet",
        "states.A = { timeout = '5ms', onTimeout = 'B' }\nstates.B = {}",
    ));
    for id in 0..500 {
        driver.line(&format!("create busy/{id}"));
    }
    driver.line("create quiet/1");
    (0..5).for_each(|_| driver.wake());
    assert_eq!(driver.registry.instance("quiet", "1").unwrap().state, "B");
}

const FEED_BYTES: u64 = 1 << 20;

/// Creates 20 instances that keep one event each. Every transition rewrites their context of 16 KB.
fn churning_instances(state: &str) -> Driver {
    let mut driver =
        Driver::new(Limits { max_evictions: 4, sweep_budget: 200, ..Limits::default() });
    let change = StorageChange { feed_max_bytes: Some(FEED_BYTES), ..StorageChange::default() };
    driver.apply(&Command::Configure(change));
    let body = format!(
        "history = 1\ncontext = {{ a.type = 'string', b.type = 'string' }}\n\
         [states.A]\nentry = {{ a = 'ctx.b', b = 'ctx.a' }}\n{state}"
    );
    driver.define(&machine("churn", &body));
    for id in 0..20 {
        let context = Some(json!({ "a": "a".repeat(8_000), "b": "b".repeat(8_000) }).to_string());
        let create = Command::Create { machine: "churn".into(), id: id.to_string(), context };
        assert!(matches!(driver.apply(&create), Reply::Created(_)));
    }
    driver
}

fn assert_log_is_bounded(driver: &Driver) {
    assert!(driver.registry.instance("churn", "0").unwrap().revision > 50);
    let bytes = driver.registry.event_log_bytes();
    assert!(bytes < 4 * FEED_BYTES, "the event log has {bytes} bytes");
}

/// Threat: a client causes events faster than the old ones are removed.
#[test]
fn cleaning_keeps_pace_with_timers() {
    let mut driver = churning_instances("timeout = '1ms'\nonTimeout = 'A'");
    for _ in 0..60 {
        assert!(driver.registry.wake_at_ms().is_some());
        driver.wake();
    }
    assert_log_is_bounded(&driver);
}

/// Wake entries are rare while a caller keeps the log full.
///
/// Threat: a client causes events faster than the old ones are removed.
#[test]
#[ignore = "needs a long run"]
fn cleaning_keeps_pace_with_callers() {
    let mut driver = churning_instances("on.go = { target = 'A', reenter = true }");
    for _ in 0..60 {
        for id in 0..20 {
            driver.line(&format!("propose churn/{id} go"));
        }
        driver.wake();
    }
    assert_log_is_bounded(&driver);
}

#[test]
fn the_invocations_of_one_transition_share_one_copy_of_the_context() {
    let invocation = |n| format!("{{ name = 'w{n}', task = 'work', forEach = 2, input.n = '1' }}");
    let invocations = (0..16).map(invocation).collect::<Vec<_>>().join(", ");
    let body = format!(
        "context.text.type = 'string'\nstates.A.on.go = 'B'\nstates.B.invoke = [{invocations}]"
    );
    let mut driver = Driver::new(Limits::default());
    driver.define(&machine("wide", &body));
    let context = Some(json!({ "text": "x".repeat(60_000) }).to_string());
    driver.apply(&Command::Create { machine: "wide".into(), id: "1".into(), context });

    let before = driver.registry.storage_usage().used_bytes;
    driver.line("propose wide/1 go");
    driver.fire_timeouts();
    let added = driver.registry.storage_usage().used_bytes - before;
    assert!((60_000..120_000).contains(&added), "{added} bytes");
}

#[test]
fn expensive_deferred_events_are_spread_over_several_entries() {
    let send = ["{ machine = 'other', id = 'id', event = 'e', data.text = 'ctx.text' }"; 16];
    let body = format!(
        "context.text.type = 'string'\nstates.A.on = {{ go = 'B', tell = 'defer' }}\n\
         states.B.on.tell.send = [{}]",
        send.join(", ")
    );
    let mut driver = Driver::new(Limits::default());
    driver.define(&machine("loud", &body));
    let context = Some(json!({ "text": "x".repeat(60_000) }).to_string());
    driver.apply(&Command::Create { machine: "loud".into(), id: "1".into(), context });
    for _ in 0..32 {
        driver.line("propose loud/1 tell");
    }
    driver.line("propose loud/1 go");

    // All messages together have 30 MB.
    let peak_bytes = allocation_counter::measure(|| driver.wake()).bytes_max;
    assert!(peak_bytes < 12 << 20, "{peak_bytes} bytes");
    driver.fire_timeouts();
    assert_eq!(driver.registry.instance("loud", "1").unwrap().revision, 34);
}

/// Defines `m`, whose instances have more timers with this schedule than one entry can fire.
fn overwhelmed_machine(schedule: &str) -> Driver {
    let mut driver = Driver::new(Limits { catch_up_budget: 1, ..Limits::default() });
    driver.tick_ms = 10;
    let timer = |n| format!("after.t{n} = {{ {schedule}, guard = 'ctx.n > 0', target = 'A' }}\n");
    let timers: String = (0..8).map(timer).collect();
    let body =
        format!("context.n = {{ type = 'int', default = 0 }}\n[states.A]\non.go = 'A'\n{timers}");
    driver.define(&machine("m", &body));
    driver
}

/// Until it does, it blocks the tasks and the messages of its machine.
#[test]
fn an_instance_with_expensive_repeating_timers_catches_up() {
    let mut driver = overwhelmed_machine("every = '1ms'");
    driver.line("create m/1");
    assert!(driver.line("propose m/1 go").starts_with("instance_busy"));
    (0..8).for_each(|_| driver.wake());
    assert_eq!(driver.line("propose m/1 go"), "A -go-> A r2");
}

#[test]
fn a_proposal_does_not_wait_for_the_instance_that_it_creates() {
    let mut driver = overwhelmed_machine("at = 'time'");
    assert_eq!(driver.line("propose m/1 go create={}"), "A -go-> A r2");
}

#[test]
fn a_migration_fails_rather_than_lose_a_value_that_is_too_large_as_json() {
    let mut driver = Driver::new(Limits::default());
    let grow = "context.text.type = 'string'\nstates.A.on.grow.assign.text = 'ctx.text + ctx.text'";
    driver.define(&machine("m", grow));
    // JSON needs six bytes for each of these characters.
    let context = Some(json!({ "text": "\u{1}".repeat(10_000) }).to_string());
    driver.apply(&Command::Create { machine: "m".into(), id: "1".into(), context });
    for _ in 0..3 {
        driver.line("propose m/1 grow");
    }
    let body = r#"
        context.copy = { type = "json", optional = true }
        states.A = {}
        migrate = { from = 1, context.text.type = "json", assign.copy = "ctx.text" }
    "#;
    driver.define(&machine("m", body).replace("version = 1", "version = 2"));
    let reply = driver.apply(&Command::Migrate(MigrateCommand::new("m")));
    assert!(matches!(&reply, Reply::Job(it) if it.counts.failed == 1), "{reply:?}");
}

/// Each entry used to fire both timers once, and to run out of budget before it paused the loop.
#[test]
fn a_loop_of_timers_is_paused_even_if_each_round_takes_an_entry() {
    let mut driver = Driver::new(Limits { catch_up_budget: 1, ..Limits::default() });
    driver.tick_ms = 1;
    let body = r#"
        states.A.on.go = "B"
        context.rounds = { type = "int", default = 0 }
        states.B.after.again = { at = "time", target = "B", reenter = true, assign.rounds = "1" }
        states.B.after.other = { at = "ctx.rounds == 0 ? now + 1000 : 1", guard = "ctx.rounds > 1", target = "C" }
        states.B.on.stop = "C"
        states.C.type = "final"
    "#;
    driver.define(&machine("m", body));
    driver.line("create m/1");
    driver.line("propose m/1 go");
    (0..8).for_each(|_| driver.wake());
    let reply = driver.line("propose m/1 stop");
    assert!(reply.starts_with("B -stop-> C"), "{reply}");
}
