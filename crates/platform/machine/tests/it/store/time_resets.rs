//! The state after a restore has set log time back, so that it holds times that are still to come.

use quorate_api::feed::EventFilter;
use quorate_machine::{Limits, QueryError, Registry};
use quorate_replica::state_machine::StateMachine;

use crate::store::snapshot::snapshot_bytes;
use crate::support::Driver;

const DAY_MS: u64 = 86_400_000;

/// Creates the instance `early` on day 0, and several named `wrong…` on day 5. Then log time is
/// reset to day 1, `reset` is created, and a day later `late`.
fn reset(event_block_bytes: usize) -> Driver {
    let mut driver = Driver::new(Limits { event_block_bytes, ..Limits::default() });
    driver.line("create lifecycle/early");
    driver.clock_offset_ms = 5 * DAY_MS;
    for number in 0..4 {
        driver.line(&format!("create lifecycle/wrong{number}"));
    }
    driver.clock_offset_ms = DAY_MS;
    driver.line("create lifecycle/reset");
    driver.clock_offset_ms = 2 * DAY_MS;
    driver.line("create lifecycle/late");
    driver
}

/// The ids in the events at or after `time_ms`.
fn events_since(registry: &Registry, time_ms: u64) -> Result<Vec<String>, QueryError> {
    let all = EventFilter::default();
    let position = registry.feed_position_at(time_ms, &all)?.expect("the feed has begun");
    let page = registry.feed_after(position.log, &all, 100)?;
    Ok(page.events.iter().map(|event| event.id.to_string()).collect())
}

#[test]
fn the_feed_is_searched_by_time_across_a_reset() {
    for event_block_bytes in [1, 1 << 20] {
        let driver = reset(event_block_bytes);
        let mut restored = Registry::new();
        restored.restore(&mut &snapshot_bytes(&driver.registry)[..]).unwrap();
        for registry in [&driver.registry, &restored] {
            assert_eq!(events_since(registry, 2 * DAY_MS).unwrap(), ["late"]);
            assert_eq!(events_since(registry, DAY_MS).unwrap().len(), 6);
        }
    }
}

#[test]
fn retention_counts_from_the_reset() {
    let mut driver = reset(1);
    driver.clock_offset_ms = 8 * DAY_MS + DAY_MS / 2;
    driver.line("create lifecycle/last");
    assert_eq!(events_since(&driver.registry, DAY_MS), Err(QueryError::Gone));
    assert_eq!(events_since(&driver.registry, 2 * DAY_MS).unwrap(), ["late", "last"]);
}

#[test]
fn statistics_leave_out_a_duration_that_would_be_negative() {
    let mut driver = reset(1 << 20);
    assert_eq!(driver.line("propose lifecycle/wrong0 start"), "Init -start-> Running r2");
    let statistics = driver.registry.statistics("lifecycle", driver.now_ms()).unwrap();
    let started = statistics.edges.iter().find(|edge| edge.to == "Running").unwrap();
    assert_eq!(started.median_ms, None);
}
