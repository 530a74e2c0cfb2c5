//! Durable timers: the leader proposes a wake entry when the timer of the state machine is due, and
//! each node wakes its state machine when it applies the entry.

use std::time::Duration;

use bytes::Bytes;
use quorate_raft::entry::{Entry, Payload};
use quorate_raft::level::Level;
use quorate_raft::message::Message;
use quorate_raft::types::{EntryId, Index};
use quorate_replica::admin::AdminRequest;
use quorate_replica::apply::Applier;
use quorate_replica::effect::ApplyBatch;
use quorate_replica::input::{Input, Ticket};
use quorate_replica::request::{CommandEnvelope, CommandKind};
use quorate_replica::session::SessionLimits;

use crate::apply::applier::{PANIC, TIMER, Tally, envelope};
use crate::support::single_node::{PEER, SingleNode, propose, raft};

/// Returns the number of calls of the state machine's `wake`.
fn woken(driver: &SingleNode) -> usize {
    driver.applier.state().woken.len()
}

#[test]
fn the_leader_wakes_the_state_machine_once_and_not_early() {
    let mut driver = SingleNode::leader(|_| {});
    let now_ms = driver.replica.raft().next_entry_ms().expect("a leader gives a time");
    let due_ms = now_ms + 50;
    driver.turn(vec![propose(1, None, TIMER + due_ms, false)]);
    driver.apply();
    assert!(
        (40..=50).contains(&driver.replica.next_deadline_ticks()),
        "the next turn is due with the timer"
    );

    // Each turn takes a millisecond. The test does not run the applier, so the timer becomes due
    // but does not fire.
    for _ in 0..100 {
        driver.tick(1);
        assert_eq!(woken(&driver), 0);
    }
    let last = driver.replica.raft().last().index;
    driver.tick(1);
    assert_eq!(driver.replica.raft().last().index, last, "one wake entry is on its way at a time");
    assert!(
        (40..=60).contains(&driver.replica.status().timer_late_ms),
        "{:?}",
        driver.replica.status()
    );
    driver.apply();
    driver.tick(1);
    driver.apply();
    assert_eq!((woken(&driver), driver.replica.status().timer_late_ms), (1, 0));
    assert_eq!(driver.applier.state().woken[0].entry.index, last);
    assert!(driver.applier.state().woken[0].timestamp_ms >= due_ms);
}

/// Returns the milliseconds between a wake entry that takes `took_ms` and the next one.
fn pause_ms(took_ms: u64, has_caller: bool) -> u64 {
    let mut driver = SingleNode::leader(|_| {});
    driver.turn(vec![propose(1, None, TIMER, false)]);
    driver.apply();
    driver.tick(1);
    let batch = driver.batches.remove(0);
    let took = || Duration::from_millis(took_ms);
    let mut report = driver.applier.apply_for(batch, Duration::MAX, took).report;
    assert_eq!(woken(&driver), 1);
    // The state machine has more work that is due.
    let Input::Applied { wake_at_ms, .. } = &mut report else { panic!("a report") };
    *wake_at_ms = Some(0);
    driver.turn(vec![report]);
    if has_caller {
        driver.turn(vec![propose(2, None, 1, false)]);
    }

    let last = driver.replica.raft().last();
    let mut ticks = 0;
    while driver.replica.raft().last() == last {
        driver.tick(1);
        ticks += 1;
    }
    ticks
}

#[test]
fn the_leader_pauses_after_a_wake_entry_while_commands_arrive() {
    for (took_ms, expected_ms) in [(0, 1), (5, 10), (40, 80), (10_000, 250)] {
        // The turns of the caller take a part of the pause.
        let pause_ms = pause_ms(took_ms, true);
        assert!(pause_ms.abs_diff(expected_ms) <= 2, "{pause_ms} ms after {took_ms} ms");
    }
    assert_eq!(pause_ms(40, false), 1);
}

#[test]
fn a_follower_proposes_no_wake_entry() {
    let mut driver = SingleNode::follower(|_| {});
    let timer = envelope(None, TIMER + 1).encode().expect("a command within its limits");
    let entry = Entry {
        id: EntryId::new(1, 2),
        timestamp_ms: 5,
        uptime_ms: 5,
        payload: Payload::Command(timer),
    };
    let prev = driver.replica.raft().last();
    let append = Message::AppendRequest { prev, entries: vec![entry], commit: Index(2) };
    driver.turn(vec![raft(PEER, 1, append)]);
    driver.apply();
    driver.sent.clear();
    (0..100).for_each(|_| driver.tick(1));
    assert_eq!((driver.replica.raft().last().index, driver.forwarded().len()), (Index(2), 0));
}

/// A timer fires once, and not before its time, even if the log holds several wake entries for it.
/// An old and a new leader may each propose one.
#[test]
fn a_wake_entry_that_comes_early_or_twice_changes_nothing() {
    let mut applier = Applier::new(Tally::default(), Level::FIRST, SessionLimits::default());
    let command = |index, timestamp_ms, command: &CommandEnvelope| Entry {
        id: EntryId::new(1, index),
        timestamp_ms,
        uptime_ms: 0,
        payload: Payload::Command(command.encode().expect("a command within its limits")),
    };
    let wake = CommandEnvelope {
        kind: CommandKind::Wake,
        body: Bytes::new(),
        ..CommandEnvelope::default()
    };
    let entries = vec![
        command(1, 1, &envelope(None, TIMER + 10)),
        command(2, 9, &wake),
        command(3, 10, &wake),
        command(4, 11, &wake),
    ];
    applier.apply(ApplyBatch { entries, waiters: Vec::new() });
    let woken: Vec<Index> =
        applier.state().woken.iter().map(|context| context.entry.index).collect();
    assert_eq!(woken, [Index(3)]);
}

/// A leader appends some commands and the entry that fires the state machine's timer. A new leader
/// overwrites all these entries. Then the first node is elected again, now with a shorter log. The
/// timer must still fire, even though no client proposes further commands.
#[test]
fn a_leader_that_returns_replaces_its_lost_wake_entry() {
    let mut driver = SingleNode::leader_of(3, |_| {});
    let due_ms = driver.replica.raft().next_entry_ms().expect("a leader gives a time");
    driver.turn(vec![propose(1, None, TIMER + due_ms, false)]);
    driver.acknowledge_all(3);
    driver.apply();
    let held = driver.replica.raft().last();
    let impatient = |ticket| Input::Propose {
        ticket: Ticket(ticket),
        command: envelope(None, 1),
        explain: false,
        timeout_ticks: Some(1),
    };
    driver.turn((2..10).map(impatient).collect());
    driver.tick(2);
    assert_eq!(
        driver.replica.raft().last().index.0,
        held.index.0 + 9,
        "the leader appends eight commands and the wake entry"
    );

    let id = EntryId::new(2, held.index.0 + 1);
    let times_ms = due_ms + 100;
    let entry = Entry {
        id,
        timestamp_ms: times_ms,
        uptime_ms: times_ms,
        payload: Payload::Noop { epoch: 1 },
    };
    let append = Message::AppendRequest { prev: held, entries: vec![entry], commit: held.index };
    driver.turn(vec![raft(PEER, 2, append)]);
    assert_eq!(driver.replica.raft().last().index.0, held.index.0 + 1);
    driver.turn(vec![Input::Campaign]);
    driver.turn(vec![raft(
        PEER,
        3,
        Message::VoteResponse { granted: true, wall_ms: 0, steady_ms: 0 },
    )]);
    let matched = driver.replica.raft().last().index;
    driver.turn(vec![raft(PEER, 3, Message::AppendResponse { matched })]);
    driver.apply();
    assert_eq!(woken(&driver), 0);
    (0..5).for_each(|_| driver.tick(1));
    let matched = driver.replica.raft().last().index;
    driver.turn(vec![raft(PEER, 3, Message::AppendResponse { matched })]);
    driver.apply();
    assert_eq!(woken(&driver), 1);
}

#[test]
#[should_panic(expected = "`wake` panicked at entry 1:")]
fn a_panic_in_wake_names_its_entry() {
    let mut driver = SingleNode::leader(|_| {});
    driver.turn(vec![propose(1, None, TIMER + PANIC, false)]);
    for _ in 0..1_000 {
        driver.apply();
        driver.tick(1);
    }
}

/// A snapshot can hold a timer that is already due. The leader must learn of that timer without a
/// further entry.
#[test]
fn the_report_after_a_restore_names_a_timer_that_is_due() {
    let mut driver = SingleNode::leader(|_| {});
    driver.turn(vec![propose(1, None, TIMER, false)]);
    driver.apply();
    assert!(matches!(driver.applier.restored(), Input::Applied { wake_at_ms: Some(0), .. }));
}

/// During a leadership transfer, the leader refuses the proposals that fire the state machine's
/// timer. The pause between their retries must not grow, so that the timer fires soon after the
/// transfer fails.
#[test]
fn a_timer_fires_soon_after_a_failed_transfer() {
    let mut driver = SingleNode::leader_of(3, |config| config.retry_delay_ticks = 1);
    let step = |driver: &mut SingleNode| {
        driver.tick(1);
        driver.acknowledge_all(3);
        driver.apply();
    };
    (0..1_000).for_each(|_| step(&mut driver));
    let due_ms = driver.replica.raft().next_entry_ms().expect("a leader gives a time") + 10;
    driver.turn(vec![propose(1, None, TIMER + due_ms, false)]);
    step(&mut driver);
    driver.report_caught_up();
    let request = AdminRequest::Transfer { to: Some(PEER) };
    driver.turn(vec![Input::Admin { ticket: Ticket(2), request }]);
    while driver.admin_responses.is_empty() {
        assert_eq!(woken(&driver), 0);
        step(&mut driver);
    }
    (0..5).for_each(|_| step(&mut driver));
    assert_eq!(woken(&driver), 1);
}
