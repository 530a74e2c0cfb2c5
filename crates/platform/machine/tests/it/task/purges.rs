//! Purges hide an instance immediately, and a compaction removes it (`docs/guides/erasure.md`).

use quorate_machine::{
    COMPACTION_DELAY_MS, Command, EventFilter, HistoryKind, Limits, Reply, StorageChange,
};
use quorate_replica::state_machine::StateMachine;
use quorate_store::Table;
use serde_json::json;

use super::{Jobs, queue};
use crate::support::summary;

const SECRET: &str = "4111-1111";

impl Jobs {
    fn purge(&mut self, id: &str) -> Reply {
        self.driver.purge("m", id)
    }

    /// Whether any key or value of the state holds the secret.
    fn stores_secret(&self) -> bool {
        let mut table = Table::in_memory();
        table.restore(&mut &self.snapshot()[5..]).unwrap();
        table.range(&[], &[u8::MAX]).map(Result::unwrap).any(|(key, value)| {
            String::from_utf8_lossy(&[&key[..], &value].concat()).contains(SECRET)
        })
    }

    /// The ids of the instances in the feed, with a `!` for a purge.
    fn feed(&self) -> String {
        let registry = &self.driver.registry;
        let filter = EventFilter { machine: Some("m".into()), ..EventFilter::default() };
        let start = registry.feed_start(&filter).unwrap().log;
        let events = registry.feed_after(start, &filter, 1_000).unwrap().events;
        assert_eq!(registry.feed_tail(&filter, 1_000, |_| true).unwrap(), events);
        let words = events.iter().filter(|event| !event.id.is_empty()).map(|event| {
            let is_purge = matches!(event.record().kind, HistoryKind::Deleted { purged: true, .. });
            format!("{}{}", event.id, if is_purge { "!" } else { "" })
        });
        words.collect::<Vec<_>>().join(" ")
    }

    fn compact(&mut self) {
        self.driver.apply(&Command::Compact);
        assert!(self.driver.registry.storage_usage().compacting);
        self.wait(0);
        assert!(!self.driver.registry.storage_usage().compacting);
    }
}

#[test]
fn a_purge_covers_earlier_instances_with_the_id_and_no_later_one() {
    // With the small size, each event has a block of its own, which the compaction removes whole.
    for event_block_bytes in [1, 16 << 10] {
        let mut jobs =
            Jobs::with_limits(&queue(""), Limits { event_block_bytes, ..Limits::default() });
        jobs.create("a", &json!({ "note": SECRET.repeat(200) }));
        jobs.delete("a");
        jobs.create("b", &json!({}));
        jobs.create("a", &json!({ "note": SECRET }));
        jobs.create("c", &json!({ "note": SECRET }));
        jobs.delete("c");
        assert_eq!(jobs.feed(), "a a b a c c");

        jobs.purge("a");
        assert!(matches!(jobs.purge("c"), Reply::Deleted(deleted) if deleted.revision == 0));
        jobs.create("a", &json!({}));
        assert_eq!(jobs.feed(), "b a! c! a");
        assert!(jobs.stores_secret());
        assert_eq!(jobs.driver.registry.storage_usage().pending_purges, 2);

        jobs.compact();
        assert_eq!(jobs.feed(), "b a! c! a");
        assert!(!jobs.stores_secret());
        assert_eq!((jobs.history("a").len(), jobs.history("b").len()), (1, 1));
    }
}

#[test]
fn a_worker_loses_the_task_of_a_purged_instance() {
    let items = r#"
        states.A.invoke = { forEach = "2", task = "work", input = { note = "ctx.key" }, onDone = "Done" }
        tasks.work.key = "ctx.key"
    "#;
    for chart in [&queue(""), items] {
        for was_deleted in [false, true] {
            let mut jobs = Jobs::new(chart);
            jobs.create("a", &json!({ "key": SECRET }));
            jobs.wait(0);
            let lease = jobs.start();
            jobs.renew(lease, Some(json!(SECRET)));
            if was_deleted {
                jobs.delete("a");
                jobs.wait(0);
            }
            jobs.purge("a");
            jobs.wait(0);
            assert_eq!(jobs.renew(lease, None), "lost 0");
            jobs.compact();
            assert!(!jobs.stores_secret());
            assert_eq!(jobs.stored_keys(), 0);
        }
    }
}

#[test]
fn a_compaction_follows_within_a_day_and_the_purge_is_listed_for_a_week() {
    let mut jobs = Jobs::new(&queue(""));
    jobs.create("a", &json!({ "note": SECRET }));
    jobs.purge("a");
    jobs.wait(COMPACTION_DELAY_MS - 1);
    assert!(jobs.stores_secret());
    assert_eq!(jobs.driver.registry.compaction_index().0, 0);
    jobs.wait(1);
    assert!(!jobs.stores_secret());
    assert_eq!(jobs.driver.registry.compaction_index().0, jobs.driver.index);

    jobs.wait(6 * COMPACTION_DELAY_MS - 1);
    assert_eq!(jobs.driver.registry.purges(0, 10).unwrap()[0].id, "a");
    jobs.wait(1);
    assert_eq!(jobs.driver.registry.purges(0, 10).unwrap(), []);
    assert_eq!(jobs.driver.registry.wake_at_ms(), None);
}

/// Regression test: the purge was forgotten first, and the data that it had hidden came back.
#[test]
fn a_purge_stays_listed_until_a_suspended_machine_has_erased_what_is_left() {
    let send = "states.A.entry = { send = { machine = 'm', id = 'ctx.key', event = 'go' } }";
    let mut jobs = Jobs::new(&format!("{send}\nstates.A.on.go = 'Done'"));
    jobs.create("a", &json!({ "key": SECRET }));
    jobs.wait(0);
    assert_eq!(jobs.get("a").incidents.len(), 1);
    jobs.driver.apply(&Command::Suspend { machine: "m".into() });
    jobs.purge("a");
    for _ in 0..10 {
        jobs.wait(COMPACTION_DELAY_MS);
    }
    assert_eq!(jobs.driver.registry.purges(0, 10).unwrap().len(), 1);

    jobs.driver.apply(&Command::Resume { machine: "m".into() });
    for _ in 0..3 {
        jobs.wait(COMPACTION_DELAY_MS);
    }
    assert!(!jobs.stores_secret());
    assert_eq!(jobs.driver.registry.purges(0, 10).unwrap(), []);
}

#[test]
fn a_purge_redacts_only_earlier_rejections() {
    let mut jobs = Jobs::new(&queue(""));
    let create = Command::Create {
        machine: "m".into(),
        id: "a".into(),
        context: Some(json!({ SECRET: 1 }).to_string()),
    };
    let mut earlier = jobs.driver.apply(&create);
    assert!(!jobs.driver.registry.redact(&mut earlier));
    jobs.purge("a");
    let mut later = jobs.driver.apply(&create);
    assert!(jobs.driver.registry.redact(&mut earlier) && !summary(&earlier).contains(SECRET));
    assert!(!jobs.driver.registry.redact(&mut later) && summary(&later).contains(SECRET));
}

#[test]
fn above_the_watermark_nothing_begins_and_everything_can_end() {
    let mut jobs = Jobs::new(&queue(""));
    jobs.add("a b");
    jobs.driver.apply(&Command::Watermark { is_reached: true });
    assert!(jobs.create("c", &json!({})).contains("the disks of the cluster are almost full"));
    let lease = jobs.start();
    assert_eq!(jobs.complete(lease), "completed");
    assert!(matches!(jobs.purge("b"), Reply::Deleted(_)));
    jobs.driver.apply(&Command::Watermark { is_reached: false });
    jobs.add("c");
}

/// Regression test: the context stayed for as long as the small event of the deletion did.
#[test]
fn a_compaction_frees_a_large_context_once_only_its_deletion_is_in_the_feed() {
    let mut jobs =
        Jobs::with_limits(&queue(""), Limits { event_block_bytes: 1, ..Limits::default() });
    jobs.create("a", &json!({ "note": SECRET.repeat(200) }));
    jobs.delete("a");
    jobs.compact();
    assert!(jobs.stores_secret());
    for (max_bytes, feed) in [(1_000, "a"), (1, "")] {
        let change = StorageChange { feed_max_bytes: Some(max_bytes), ..StorageChange::default() };
        jobs.driver.apply(&Command::Configure(change));
        jobs.compact();
        assert_eq!((jobs.feed().as_str(), jobs.stores_secret()), (feed, false));
    }
    assert_eq!(jobs.driver.registry.event_log_bytes(), 0);
}

#[test]
fn deleting_instances_that_have_left_the_feed_frees_their_events_without_a_compaction() {
    let mut jobs =
        Jobs::with_limits(&queue(""), Limits { event_block_bytes: 1, ..Limits::default() });
    jobs.create("small", &json!({ "note": SECRET.repeat(100) }));
    jobs.create("large", &json!({ "note": SECRET.repeat(200) }));
    jobs.wait(8 * COMPACTION_DELAY_MS);
    // Events are evicted after a command.
    jobs.delete("missing");
    jobs.delete("small");
    jobs.delete("large");
    jobs.wait(0);
    assert_eq!((jobs.feed().as_str(), jobs.stores_secret()), ("small large", false));
}

#[test]
fn a_paused_cluster_hides_the_items_of_an_instance_that_was_purged_later() {
    let mut jobs = Jobs::new(
        "states.A.invoke = { task = 'work', forEach = '3', input.note = 'ctx.note', onDone = 'Done' }",
    );
    jobs.create("a", &json!({ "note": SECRET }));
    jobs.wait(0);
    let shows_secret = |jobs: &Jobs| {
        let registry = &jobs.driver.registry;
        let tasks = registry.list_tasks("m", None, None, 10, None).unwrap().tasks;
        tasks
            .iter()
            .any(|it| json!(registry.task("m", it.id).unwrap()).to_string().contains(SECRET))
    };
    jobs.driver.apply(&Command::PauseCluster);
    assert!(shows_secret(&jobs));
    jobs.purge("a");
    assert!(!shows_secret(&jobs));

    jobs.wait(365 * 86_400_000);
    jobs.driver.apply(&Command::ResumeCluster);
    assert!(!shows_secret(&jobs), "the items stay hidden until they are removed");
    jobs.wait(0);
    jobs.wait(COMPACTION_DELAY_MS);
    assert!(!jobs.stores_secret());
    assert_eq!(jobs.driver.registry.purges(0, 9).unwrap().len(), 1, "the purge is still listed");
}

#[test]
fn a_lease_on_an_item_that_was_purged_during_a_pause_has_no_effect() {
    let mut jobs = Jobs::new(
        "states.A.invoke = { task = 'work', forEach = '3', input.note = 'ctx.note', onDone = 'Done' }",
    );
    jobs.add("a");
    jobs.wait(0);
    // The first item goes with its instance, and the others wait for background work.
    let lease = jobs.poll(2)[1].lease;
    jobs.driver.apply(&Command::PauseCluster);
    jobs.purge("a");
    jobs.renew(lease, Some(json!(SECRET)));
    let listed = jobs.driver.registry.list_tasks("m", None, None, 10, None).unwrap();
    assert!(!json!(listed.tasks).to_string().contains(SECRET));

    jobs.driver.apply(&Command::ResumeCluster);
    assert_ne!(jobs.complete(lease), "completed");
    assert_eq!(jobs.renew(lease, None), "lost 0");
    assert!(jobs.poll(3).is_empty());
    jobs.wait(0);
    jobs.compact();
    assert!(!jobs.stores_secret());
}
