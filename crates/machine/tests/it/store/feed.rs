//! The feed contains every change exactly once and in log order, even after a restart.

use quorate_api::feed::{EventFilter, LogPosition};
use quorate_api::history::HistoryKind;
use quorate_machine::{Command, FeedEvent, Limits, QueryError, Registry, Reply, WebhookChange};
use quorate_replica::state_machine::StateMachine;

use crate::apply::contexts::{MINUTE_MS, create, driver};
use crate::store::snapshot::snapshot_bytes;
use crate::support::{Driver, propose, summary};

/// Formats an event as a short line for assertions.
fn text(event: &FeedEvent) -> String {
    let name = |kind: HistoryKind| match kind {
        HistoryKind::Created { to } => format!("created {to}"),
        HistoryKind::Committed { event, from, to } => format!("{from} -{event}-> {to}"),
        HistoryKind::TimedOut { from, to } => format!("{from} -> {to}"),
        HistoryKind::Forced { from, to } => format!("{from} => {to}"),
        HistoryKind::Migrated { to } => format!("migrated {to}"),
        HistoryKind::Deleted { from } => format!("deleted {from}"),
        HistoryKind::Defined => "defined".to_owned(),
        HistoryKind::Rejected { .. } => panic!("the feed has no rejections"),
    };
    let record = event.record();
    let LogPosition { index, sub } = event.place();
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
fn read(registry: &Registry, mut place: LogPosition, filter: &EventFilter) -> Vec<String> {
    let mut all = Vec::new();
    loop {
        let page = registry.feed_after(place, filter, 2).unwrap();
        if page.through == place {
            return all;
        }
        place = page.through;
        all.extend(page.events.iter().map(text));
    }
}

/// Returns the oldest position from which the event feed can still be read. Tries only the first
/// position of each log entry.
fn start(registry: &Registry) -> LogPosition {
    let exists =
        |place: &LogPosition| registry.feed_after(*place, &EventFilter::default(), 1).is_ok();
    (0..).map(|index| LogPosition { index, sub: 0 }).find(exists).unwrap()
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
    let delete = Command::Delete { machine: "order".into(), id: "1".into(), force: false };
    driver.apply(&delete);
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
    for place in [LogPosition { index: 7, sub: 0 }, LogPosition { index: 7, sub: 1 }] {
        let rest = read(&driver.registry, place, &EventFilter::default());
        assert_eq!(rest, all[5 + place.sub as usize..], "after {place:?}");
    }
}

#[test]
fn eviction_is_the_same_after_a_restore() {
    let limits = Limits { max_feed_bytes: 4_000, ..Limits::default() };
    let mut driver = Driver::new(limits.clone());
    driver.line("create lifecycle/a");
    for _ in 0..200 {
        for event in ["start", "stop", "reset"] {
            driver.line(&format!("propose lifecycle/a {event}"));
        }
        if driver.index.is_multiple_of(5) {
            let mut restored = Registry::with_limits(limits.clone());
            restored.restore(&mut &*snapshot_bytes(&driver.registry)).unwrap();
            assert_eq!(snapshot_bytes(&restored), snapshot_bytes(&driver.registry));
            driver.registry = restored;
        }
    }
    let (first, everything) = (start(&driver.registry), EventFilter::default());
    let events = read(&driver.registry, first, &everything);
    assert!(
        (10..20).contains(&events.len()) && events.last().unwrap().starts_with("601.0"),
        "{events:?}"
    );
    for (behind, place) in [
        (events.len(), first),
        (3, LogPosition { index: 598, sub: 0 }),
        (0, LogPosition { index: 601, sub: 0 }),
    ] {
        assert_eq!(driver.registry.feed_len_after(place), behind as u64, "after {place:?}");
    }
    let older = LogPosition { index: first.index - 1, sub: 0 };
    assert_eq!(driver.registry.feed_after(older, &everything, 1), Err(QueryError::Gone));
}

fn webhook(url: &str, place: Option<LogPosition>) -> Command {
    let (url, filter) = (url.to_owned(), EventFilter::default());
    let change = WebhookChange::Set { url, filter, is_paused: false, cluster: 7, place };
    Command::Webhook { name: "h".into(), change }
}

#[test]
fn a_report_counts_only_until_an_operator_changes_the_webhook() {
    let mut driver = Driver::new(Limits::default());
    for id in ["a", "b", "c"] {
        driver.line(&format!("create lifecycle/{id}"));
    }
    assert_eq!(summary(&driver.apply(&webhook("http://one", None))), "Done");
    let at = |driver: &Driver| {
        let webhooks = driver.registry.webhooks();
        let webhook = webhooks.get("h").unwrap();
        (webhook.place, webhook.generation, webhook.error.clone())
    };
    assert_eq!(
        at(&driver),
        (LogPosition { index: 3, sub: 0 }, 4, None),
        "it gets what comes after it"
    );
    let report = |generation, index, error: Option<&str>| {
        let (place, error) = (LogPosition { index, sub: 0 }, error.map(str::to_owned));
        Command::Webhook {
            name: "h".into(),
            change: WebhookChange::Report { generation, place, error },
        }
    };
    driver.line("create lifecycle/d");
    assert_eq!(summary(&driver.apply(&report(4, 5, Some("no response")))), "Done");
    assert_eq!(at(&driver), (LogPosition { index: 5, sub: 0 }, 4, Some("no response".into())));
    assert_eq!(
        summary(&driver.apply(&webhook("http://one", Some(LogPosition { index: 2, sub: 0 })))),
        "Done"
    );
    assert_eq!(summary(&driver.apply(&report(4, 5, None))), "Unknown");
    assert_eq!(
        at(&driver),
        (LogPosition { index: 2, sub: 0 }, 7, None),
        "the operator has moved it back"
    );
    driver.apply(&report(7, 3, None));
    driver.apply(&report(7, 2, None));
    assert_eq!(at(&driver).0, LogPosition { index: 3, sub: 0 }, "a delivery is never undone");
    let mut restored = Registry::new();
    restored.restore(&mut &*snapshot_bytes(&driver.registry)).unwrap();
    assert_eq!(restored.webhooks(), driver.registry.webhooks());
    let remove = Command::Webhook { name: "h".into(), change: WebhookChange::Remove };
    assert_eq!(
        [summary(&driver.apply(&remove)), summary(&driver.apply(&remove))],
        ["Done", "Unknown"]
    );
    assert!(matches!(driver.apply(&remove), Reply::Table(_)));
}

/// Events that were rolled back do not count towards the memory limit of the feed.
#[test]
fn rolled_back_events_use_no_capacity() {
    let mut driver = Driver::new(Limits { max_feed_bytes: 4_000, ..Limits::default() });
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
    let mut driver = Driver::new(Limits { max_feed_bytes: 4_000, ..Limits::default() });
    driver.line("create lifecycle/a");
    let round = ["lifecycle/a start", "lifecycle/a stop", "lifecycle/a reset"];
    for _ in 0..20 {
        driver.apply(&Command::Transact(round.map(propose).to_vec()));
    }
    // The feed is full, so each new event evicts the oldest event.
    for step in round {
        if driver.registry.feed_start().unwrap().sub != 1 {
            driver.apply(&propose(step));
        }
    }
    let gone = driver.registry.feed_start().unwrap();
    assert_eq!(gone.sub, 1);
    let after =
        |sub| driver.registry.feed_after(LogPosition { sub, ..gone }, &EventFilter::default(), 1);
    assert_eq!(after(0), Err(QueryError::Gone));
    assert_eq!(after(1).unwrap().events[0].place(), LogPosition { sub: 2, ..gone });
}

/// A snapshot splits the feed into records of about 64 KiB. A feed that spans several records must
/// be restored completely.
#[test]
fn a_feed_of_several_records_is_restored() {
    let mut driver = Driver::new(Limits::default());
    driver.line("create lifecycle/a");
    let note = "x".repeat(1_000);
    for event in ["start", "stop", "reset"].repeat(50) {
        driver.line(&format!(r#"propose lifecycle/a {event} data={{"note":"{note}"}}"#));
    }
    let mut restored = Registry::new();
    restored.restore(&mut &*snapshot_bytes(&driver.registry)).unwrap();
    let [before, after] = [&driver.registry, &restored]
        .map(|registry| read(registry, start(registry), &EventFilter::default()));
    assert_eq!((before.len(), before), (151, after));
}

/// A webhook is removed, and a new webhook gets the same name. A late progress report for the old
/// webhook must not advance the new webhook.
#[test]
fn a_report_about_a_removed_webhook_does_not_count_for_a_new_one_with_its_name() {
    let mut driver = Driver::new(Limits::default());
    for id in ["a", "b", "c"] {
        driver.line(&format!("create lifecycle/{id}"));
    }
    driver.apply(&webhook("http://one", None));
    let old = driver.registry.webhooks().get("h").unwrap().generation;
    driver.apply(&Command::Webhook { name: "h".into(), change: WebhookChange::Remove });
    let place = LogPosition { index: 1, sub: 0 };
    driver.apply(&webhook("http://two", Some(place)));
    let change = WebhookChange::Report {
        generation: old,
        place: LogPosition { index: 3, sub: 0 },
        error: None,
    };
    assert_eq!(summary(&driver.apply(&Command::Webhook { name: "h".into(), change })), "Unknown");
    assert_eq!(driver.registry.webhooks().get("h").unwrap().place, place);
}
