//! A failure of the store never becomes a result.

use std::io::ErrorKind;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use quorate_machine::{EventFilter, Filter, Limits, LogPosition, QueryError, Registry};
use quorate_raft::types::EntryId;
use quorate_replica::state_machine::{OnDisk, StorageFailure};
use quorate_store::MemoryStore;

use crate::support::Driver;

#[test]
fn a_failed_read_fails_queries_and_stops_apply() {
    let (store, limits) =
        (MemoryStore::new(), Limits { event_block_bytes: 1, ..Limits::default() });
    let mut driver = Driver::new(limits.clone());
    driver.registry = Registry::with_store(store.clone(), 0, limits);
    driver.registry.open(Path::new("")).unwrap();
    driver.line("create lifecycle/a");
    driver.registry.checkpoint(EntryId::new(1, 1))().unwrap();
    store.fail_reads(Some(ErrorKind::InvalidData));

    let (view, all) = (driver.registry.view(), EventFilter::default());
    let by_age = Filter { before_ms: Some(u64::MAX), ..Filter::default() };
    let start = LogPosition { index: 1, sub: 0 };
    for error in [
        view.instance("lifecycle", "a").err(),
        view.history("lifecycle", "a", None, 1).err(),
        view.list("lifecycle", &Filter::default(), 1, None).err(),
        view.list("lifecycle", &by_age, 1, None).err(),
        view.feed_after(start, &all, 1).err(),
        view.feed_len_after(start, &all).err(),
        view.feed_position_at(5, &all).err(),
    ] {
        let is_damage =
            matches!(error, Some(QueryError::Storage { kind: ErrorKind::InvalidData, .. }));
        assert!(is_damage, "{error:?}");
    }
    let stop = catch_unwind(AssertUnwindSafe(|| driver.line("create lifecycle/a"))).unwrap_err();
    assert!(stop.is::<StorageFailure>());
}
