//! A failure of the store never becomes a result.

use std::io::ErrorKind;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use quorate_machine::{EventFilter, Filter, Limits, LogPosition, QueryError, Registry};
use quorate_replica::state_machine::{OnDisk, StorageFailure};
use quorate_store::{MemoryStore, Reader, Slice, Store};

use crate::support::Driver;

#[test]
fn a_failed_read_fails_queries_and_stops_apply() {
    let store = MemoryStore::new();
    let limits = Limits { event_block_bytes: 1, ..Limits::default() };
    let mut driver = Driver::with_store(&store, limits);
    driver.line("create lifecycle/a");
    driver.checkpoint();
    store.fail_reads(Some(ErrorKind::InvalidData));

    let view = driver.registry.view();
    let all = EventFilter::default();
    let by_age = Filter { order_by: Some("entered".into()), ..Filter::default() };
    let start = LogPosition { index: 1, sub: 0 };
    for error in [
        view.instance("lifecycle", "a").err(),
        view.history("lifecycle", "a", None, 1).err(),
        view.list("lifecycle", &Filter::default(), 1, None).err(),
        view.list("lifecycle", &by_age, 1, None).err(),
        view.feed_after(start, &all, 1).err(),
        view.feed_position_at(5, &all).err(),
    ] {
        let is_damage =
            matches!(error, Some(QueryError::Storage { kind: ErrorKind::InvalidData, .. }));
        assert!(is_damage, "{error:?}");
    }
    let stop = catch_unwind(AssertUnwindSafe(|| driver.line("create lifecycle/a"))).unwrap_err();
    assert!(stop.is::<StorageFailure>());
}

/// The first byte of the keys of instances, and of the keys of full blocks of events.
const INSTANCE: u8 = 3;
const BLOCK: u8 = 16;

/// Returns a driver whose store holds the instances `a` to `e`, with a block for each event.
fn saved_instances() -> (Driver, MemoryStore) {
    let store = MemoryStore::new();
    let limits = Limits { event_block_bytes: 1, ..Limits::default() };
    let mut driver = Driver::with_store(&store, limits);
    for id in ["a", "b", "c", "d", "e"] {
        driver.line(&format!("create lifecycle/{id}"));
    }
    driver.checkpoint();
    (driver, store)
}

fn keys(store: &MemoryStore, first_byte: u8) -> Vec<Slice> {
    store.range(&[first_byte], &[first_byte + 1]).map(|entry| entry.unwrap().0).collect()
}

#[test]
fn a_page_of_the_feed_ends_before_a_damaged_event() {
    let (driver, store) = saved_instances();
    let view = driver.registry.view();
    let all = EventFilter::default();
    let start = view.feed_start(&all).unwrap().log;
    // The search for the start of the page does not read this block.
    store.set_damaged_key(Some(keys(&store, BLOCK)[2].clone()));
    let page = view.feed_after(start, &all, 10).unwrap();
    assert_eq!(page.events.iter().map(|event| &*event.id).collect::<Vec<_>>(), ["a", "b"]);
    assert!(matches!(view.feed_after(page.through.log, &all, 10), Err(QueryError::Storage { .. })));
}

/// The node would replace its store after a `StorageFailure` or `InvalidData`, in vain.
#[test]
fn a_broken_invariant_is_a_bug_and_not_damage() {
    let (mut driver, store) = saved_instances();
    let garbage = Some(Slice::from([0xff; 3]));
    store.commit(&mut [(keys(&store, INSTANCE).remove(0), garbage)].into_iter()).unwrap();
    let view = driver.registry.view();
    let in_query = catch_unwind(AssertUnwindSafe(|| view.instance("lifecycle", "a"))).unwrap_err();
    let in_apply =
        catch_unwind(AssertUnwindSafe(|| driver.line("propose lifecycle/a start"))).unwrap_err();
    for panic in [in_query, in_apply] {
        assert!(panic.downcast::<String>().unwrap().contains("breaks an invariant"));
    }

    let metadata_of_events = Slice::from([1, 2]);
    store.commit(&mut [(metadata_of_events, Some(Slice::from([0xff; 16])))].into_iter()).unwrap();
    let error = Registry::with_store(store, 0, Limits::default()).open(Path::new("")).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Other, "{error}");
}
