//! The feed contains every change exactly once and in log order, even after a restart.

use quorate_api::feed::{EventFilter, LogPosition, Position};
use quorate_api::history::HistoryKind;
use quorate_machine::{Command, FeedEvent, Limits, QueryError, Registry, StorageChange};
use quorate_replica::state_machine::StateMachine;

use crate::apply::contexts::{MINUTE_MS, ORDER, create, driver};
use crate::store::snapshot::snapshot_bytes;
use crate::support::{Driver, propose, summary};

/// Formats an event as a short line for assertions.
fn text(event: &FeedEvent) -> String {
    let name = |kind: HistoryKind| match kind {
        HistoryKind::Created { to } => format!("created {to}"),
        HistoryKind::Committed { event, from, to } => format!("{from} -{event}-> {to}"),
        HistoryKind::TimedOut { from, to, .. } => format!("{from} -> {to}"),
        HistoryKind::Forced { from, to } => format!("{from} => {to}"),
        HistoryKind::Migrated { to } => format!("migrated {to}"),
        HistoryKind::Deleted { from, .. } => format!("deleted {from}"),
        HistoryKind::Defined => "defined".to_owned(),
        HistoryKind::Incident { code, .. } => format!("incident {code}"),
        HistoryKind::Other => unreachable!("only clients see unknown kinds"),
        HistoryKind::Rejected { .. } => panic!("the feed has no rejections"),
    };
    let record = event.record();
    let LogPosition { index, sub } = event.position.log;
    assert_eq!(record.index, index);
    format!(
        "{index}.{sub} {}/{} {} r{}",
        event.machine,
        event.id,
        name(record.kind),
        record.revision
    )
}

/// All events after a position, read in pages.
fn read(registry: &Registry, mut position: LogPosition, filter: &EventFilter) -> Vec<String> {
    let mut all = Vec::new();
    loop {
        let page = registry.feed_after(position, filter, 2).unwrap();
        if page.through.log == position {
            return all;
        }
        position = page.through.log;
        all.extend(page.events.iter().map(text));
    }
}

fn start(registry: &Registry) -> LogPosition {
    registry.feed_start(&EventFilter::default()).unwrap().log
}

fn of_machine(name: &str) -> EventFilter {
    EventFilter { machine: Some(name.to_owned()), ..EventFilter::default() }
}

/// A driver whose feed keeps 2,000 bytes, in blocks of two or three events.
pub(super) fn small_feed() -> Driver {
    let mut driver = Driver::new(Limits { event_block_bytes: 100, ..Limits::default() });
    let change = StorageChange { feed_max_bytes: Some(2_000), ..StorageChange::default() };
    driver.apply(&Command::Configure(change));
    driver
}

#[test]
fn each_change_appears_once_and_in_order() {
    let mut driver = driver();
    for id in ["1", "2"] {
        create(&mut driver, id, r#"{"customer":"c1","amount":30}"#);
    }
    driver.line(r#"propose order/1 pay data={"amount":30}"#);
    assert!(driver.line("propose order/1 ship").starts_with("no_transition"));
    // Both steps of a transaction share one log entry. A failed transaction must leave no events in
    // the feed.
    let pay =
        propose(r#"propose order/2 pay data={"amount":30}"#.strip_prefix("propose ").unwrap());
    let pack = propose("order/1 pack");
    let wrong = propose("order/1 ship2");
    driver.apply(&Command::Transact(vec![pay.clone(), wrong]));
    driver.apply(&Command::Transact(vec![pay, pack]));
    driver.clock_offset_ms += 31 * MINUTE_MS;
    assert_eq!(driver.line("propose order/1 !Shipped"), "Paid -(force)-> Shipped r5");
    driver.delete("order", "1", false);
    let all = [
        "1.1 order/ defined r0",
        "2.0 order/1 created New r1",
        "3.0 order/2 created New r1",
        "4.0 order/1 New -pay-> Paid r2",
        "7.0 order/2 New -pay-> Paid r2",
        "7.1 order/1 Paid -pack-> Packing r3",
        "8.0 order/1 Packing -> Paid r4",
        "8.1 order/1 Paid => Shipped r5",
        "9.0 order/1 deleted Shipped r5",
    ];
    let first = start(&driver.registry);
    assert_eq!(read(&driver.registry, first, &EventFilter::default()), all);
    let one =
        EventFilter { id: Some("1".into()), state: Some("Paid".into()), ..EventFilter::default() };
    assert_eq!(read(&driver.registry, first, &one), [all[3], all[6]]);
    for position in [LogPosition { index: 7, sub: 0 }, LogPosition { index: 7, sub: 1 }] {
        let rest = read(&driver.registry, position, &EventFilter::default());
        assert_eq!(rest, all[5 + position.sub as usize..], "after {position:?}");
    }
}

#[test]
fn an_event_has_the_context_after_its_change() {
    let mut driver = driver();
    create(&mut driver, "1", r#"{"customer":"c1","amount":30}"#);
    driver.line(r#"propose order/1 pay data={"amount":31}"#);
    driver.delete("order", "1", true);
    let registry = &driver.registry;
    let page = registry.feed_after(start(registry), &EventFilter::default(), 9).unwrap();
    let amount = |event: &FeedEvent| event.record().context?["amount"].as_i64();
    let amounts: Vec<_> = page.events.iter().map(amount).collect();
    assert_eq!(amounts, [None, Some(30), Some(31), None]);
}

#[test]
fn the_traffic_of_one_machine_does_not_evict_the_events_of_another() {
    let mut driver = small_feed();
    driver.define(ORDER);
    create(&mut driver, "1", r#"{"customer":"c1"}"#);
    let first = start(&driver.registry);
    for id in 0..200 {
        driver.line(&format!("create lifecycle/{id}"));
    }
    assert!(driver.registry.storage_usage().feed_bytes <= 2_000);
    let paid = EventFilter { state: Some("Paid".into()), ..EventFilter::default() };
    let registry = &driver.registry;
    assert_eq!(read(registry, first, &of_machine("order")).len(), 2);
    assert_eq!(read(registry, first, &paid).len(), 0, "only orders have this state");
    for filter in [EventFilter::default(), of_machine("lifecycle")] {
        assert_eq!(registry.feed_after(first, &filter, 1), Err(QueryError::Gone));
    }
}

#[test]
fn events_are_kept_for_seven_days() {
    let mut driver = Driver::new(Limits { event_block_bytes: 1, ..Limits::default() });
    driver.line("create lifecycle/a");
    let first = start(&driver.registry);
    driver.clock_offset_ms += 7 * 24 * 60 * MINUTE_MS - 1_000;
    driver.line("create lifecycle/b");
    assert_eq!(read(&driver.registry, first, &EventFilter::default()).len(), 2);
    driver.line("create lifecycle/c");
    let registry = &driver.registry;
    assert_eq!(read(registry, start(registry), &EventFilter::default()).len(), 2);
    assert_eq!(registry.feed_position_at(1_000, &EventFilter::default()), Err(QueryError::Gone));
    assert_eq!(registry.history("lifecycle", "a", None, 9).unwrap().records.len(), 1);
}

#[test]
fn a_position_of_an_undone_history_is_refused() {
    let mut lost = Driver::new(Limits::default());
    lost.line("create lifecycle/a");
    let copy = snapshot_bytes(&lost.registry);
    let shared = lost.registry.feed_end().unwrap();
    let undone = ["b", "c", "d", "e"].map(|id| {
        lost.line(&format!("create lifecycle/{id}"));
        lost.registry.feed_end().unwrap()
    });

    // The new leader's first entry takes index 2, and is not a command.
    let mut restored = Driver { index: 2, epoch: 8, ..Driver::new(Limits::default()) };
    restored.registry.restore(&mut &copy[..]).unwrap();
    for id in ["x", "y"] {
        restored.line(&format!("create lifecycle/{id}"));
    }
    let registry = &restored.registry;
    let end = restored.registry.feed_end().unwrap();
    assert_eq!((registry.check_position(shared), registry.check_position(end)), (Ok(()), Ok(())));
    let ahead = Position { log: undone[3].log, ..end };
    let between = Position { log: undone[0].log, ..end };
    for position in undone.into_iter().chain([ahead, between]) {
        assert_eq!(registry.check_position(position), Err(QueryError::UnknownPosition));
    }
}

#[test]
fn deleted_machines_do_not_pile_up_in_the_feed() {
    let limits = Limits { max_definitions: 3, event_block_bytes: 100, ..Limits::default() };
    let mut driver = Driver::new(limits);
    for number in 0..100 {
        let machine = format!("m{number}");
        let source = ORDER.replace(r#"machine = "order""#, &format!("machine = '{machine}'"));
        assert!(driver.define(&source).ends_with("new"));
        driver.apply(&Command::Drop { machine, force: true });
    }
    assert!(driver.registry.storage_usage().feed_bytes < 1_000);
    assert_eq!(driver.registry.feed_start(&of_machine("lifecycle")).unwrap().log.index, 1);
}

/// Events that were rolled back do not count towards the size of the feed.
#[test]
fn rolled_back_events_use_no_capacity() {
    let mut driver = small_feed();
    driver.line("create lifecycle/a");
    let first = start(&driver.registry);
    for _ in 0..100 {
        let steps = ["lifecycle/a start", "lifecycle/a start"].map(propose).to_vec();
        assert!(summary(&driver.apply(&Command::Transact(steps))).starts_with("step 1"));
    }
    assert_eq!(read(&driver.registry, first, &EventFilter::default()).len(), 1);
}

/// One log entry can produce several feed events. A reader must get `Gone` if its next event was
/// evicted, even if later events of the same log entry remain.
#[test]
fn a_reader_within_an_entry_learns_that_its_next_event_is_gone() {
    let mut driver = small_feed();
    driver.line("create lifecycle/a");
    let round = ["lifecycle/a start", "lifecycle/a stop", "lifecycle/a reset"];
    for _ in 0..20 {
        driver.apply(&Command::Transact(round.map(propose).to_vec()));
    }
    while start(&driver.registry).sub != 1 {
        driver.line(&format!("create lifecycle/{}", driver.index));
        assert!(driver.index < 100, "no block ends in the middle of an entry");
    }
    let gone = start(&driver.registry);
    let after =
        |sub| driver.registry.feed_after(LogPosition { sub, ..gone }, &EventFilter::default(), 1);
    assert_eq!(after(0), Err(QueryError::Gone));
    assert_eq!(after(1).unwrap().events[0].position.log, LogPosition { sub: 2, ..gone });
}

/// Regression test: each deleted machine kept a share of its own, and together they filled the
/// feed.
#[test]
fn deleted_machines_do_not_evict_the_events_of_a_quiet_one() {
    let mut driver = small_feed();
    let first = start(&driver.registry);
    for id in 0..8 {
        driver.line(&format!("create lifecycle/{id}"));
    }
    for number in 0..100 {
        let machine = format!("m{number}");
        driver.define(&ORDER.replace(r#"machine = "order""#, &format!("machine = '{machine}'")));
        driver.apply(&Command::Drop { machine, force: true });
    }
    assert_eq!(read(&driver.registry, first, &of_machine("lifecycle")).len(), 8);
}
