//! Runs random commands on a registry in memory and on one in a store, which crashes and replays
//! its log. Both must agree, and their feeds, histories and statistics must match a plain list of
//! all events, however much retention has removed.

use std::collections::BTreeMap;
use std::path::Path;

use proptest::prelude::*;
use quorate_api::instance::ListPage;
use quorate_machine::{
    BulkCommand, Command, EventFilter, FeedEvent, Filter, HistoryKind, Limits, LogPosition,
    MAX_FEATURE_LEVEL, MigrateCommand, QueryError, Registry, StorageChange,
};
use quorate_raft::types::EntryId;
use quorate_replica::state_machine::{Context, OnDisk, StateMachine};
use quorate_store::MemoryStore;

use crate::store::snapshot::snapshot_bytes;
use crate::support::{definition, propose};

const MACHINES: [&str; 2] = ["a", "b"];

fn define(machine: &str, version: u64) -> Command {
    let history = if version == 2 { "history = 3" } else { "" };
    let definition = definition(&format!(
        r#"
        format = 1
        machine = "{machine}"
        version = {version}
        initial = "Idle"
        {history}
        context.runs = {{ type = "int", default = 0 }}
        [states.Idle]
        on.go = {{ target = "Busy", assign.runs = "ctx.runs + 1" }}
        on.touch = "Idle"
        [states.Busy]
        limit = {{ max = 1, per = "ctx.runs" }}
        timeout = "9s"
        onTimeout = "Idle"
        on.end = "Done"
        on.touch = "Busy"
        [states.Done]
        type = "final"
        retain = "5s"
        "#
    ));
    Command::force_define(&definition)
}

fn command(kind: u8, machine: &str, id: u8) -> Command {
    let event = |event: &str| propose(&format!("{machine}/{id} {event}"));
    let machine = machine.to_owned();
    let id = id.to_string();
    match kind {
        0..3 => Command::Create { machine, id, context: None },
        3..5 => event("go"),
        5..7 => event("end"),
        7 => event("touch"),
        // Enough revisions for a landmark.
        8 => Command::Transact(vec![event("touch"); 20]),
        9 => Command::Transact(vec![event("go"), event("touch"), event("touch"), event("go")]),
        10..12 => Command::Delete { machine, id, force: true, skip_undo: false, etag: None },
        12 => Command::Bulk(BulkCommand { machine, ..crate::apply::bulk::propose("go") }),
        13 => Command::Drop { machine, force: true },
        14 => Command::Migrate(MigrateCommand::new(machine)),
        16 | 18 => event("touch create={}"),
        17 => Command::Transact(vec![event("touch"), event("go"), event("go")]),
        _ => define(&machine, if id == "0" { 2 } else { 1 }),
    }
}

struct Pair {
    memory: Registry,
    disk: Registry,
    store: MemoryStore,
    /// The log. `None` stands for a wake entry.
    log: Vec<Option<Command>>,
    /// Every event so far.
    events: Vec<FeedEvent>,
}

fn limits() -> Limits {
    Limits { event_block_bytes: 150, max_rejections_per_instance: 2, ..Limits::default() }
}

fn apply(registry: &mut Registry, index: usize, entry: Option<Command>) -> String {
    let index = index as u64;
    let context = Context::new(EntryId::new(1, index), index * 1_000).with_epoch(index / 10);
    let context = context.with_level(MAX_FEATURE_LEVEL);
    match entry {
        Some(command) => format!("{:?}", registry.apply(&context, command)),
        None => format!("{:?}", registry.wake(&context)),
    }
}

fn read_feed(registry: &Registry, mut after: LogPosition, filter: &EventFilter) -> Vec<FeedEvent> {
    let mut events = Vec::new();
    while after < registry.feed_end().unwrap().log {
        let page = registry.feed_after(after, filter, 7).unwrap();
        assert_eq!(registry.check_position(page.through), Ok(()));
        events.extend(page.events);
        after = page.through.log;
    }
    events
}

impl Pair {
    fn new(feed_max_bytes: u64, feed_max_age_ms: u64) -> Pair {
        let memory = Registry::with_limits(limits());
        let disk = Registry::new();
        let mut pair =
            Pair { memory, disk, store: MemoryStore::new(), log: vec![], events: vec![] };
        pair.restart(0);
        let feed_max_bytes = Some(feed_max_bytes);
        let feed_max_age_ms = Some(feed_max_age_ms);
        let change = StorageChange { quota_bytes: None, feed_max_bytes, feed_max_age_ms };
        pair.append(Some(Command::Configure(change)));
        pair
    }

    fn restart(&mut self, cache_bytes: u64) {
        self.disk = Registry::with_store(self.store.clone(), cache_bytes, limits());
        let saved = usize::try_from(self.disk.open(Path::new("")).unwrap().index.0).unwrap();
        for (index, entry) in (1..).zip(&self.log).skip(saved) {
            apply(&mut self.disk, index, entry.clone());
        }
    }

    fn append(&mut self, entry: Option<Command>) {
        let before = self.memory.feed_end();
        self.log.push(entry.clone());
        let reply = apply(&mut self.memory, self.log.len(), entry.clone());
        assert_eq!(reply, apply(&mut self.disk, self.log.len(), entry));
        assert_eq!(self.memory.wake_at_ms(), self.disk.wake_at_ms());
        if let Some(before) = before {
            self.events.extend(read_feed(&self.memory, before.log, &EventFilter::default()));
        }
    }

    fn run(&mut self, command: Command) {
        self.append(Some(command));
        while self.disk.wake_at_ms().is_some_and(|at_ms| at_ms <= self.log.len() as u64 * 1_000) {
            self.append(None);
        }
    }

    fn check_feed(&self, filter: &EventFilter) {
        let registry = &self.disk;
        let start = self.disk.feed_start(filter).unwrap().log;
        let matching = self.events.iter().filter(|event| event.matches(filter));
        let (evicted, kept): (Vec<_>, Vec<_>) =
            matching.cloned().partition(|event| event.position.log <= start);
        assert_eq!(read_feed(registry, start, filter), kept);
        // Each machine may have events from before the start that is common to all.
        let is_retained = |event: &&FeedEvent| {
            let own = EventFilter { machine: Some(event.machine.to_string()), ..filter.clone() };
            event.matches(filter) && event.position.log > registry.feed_start(&own).unwrap().log
        };
        let retained: Vec<_> = self.events.iter().filter(is_retained).cloned().collect();
        for limit in [1, 7, usize::MAX] {
            let newest = &retained[retained.len().saturating_sub(limit)..];
            assert_eq!(registry.feed_tail(filter, limit, |_| true).unwrap(), newest);
        }
        if let Some(event) = evicted.last() {
            let at = registry.feed_position_at(event.record().time_ms, filter);
            assert_eq!(at, Err(QueryError::Gone));
        }
        let Some(middle) = kept.get(kept.len() / 2) else { return };
        let rest = &kept[kept.len() / 2 + 1..];
        assert_eq!(read_feed(registry, middle.position.log, filter), rest);
        let time_ms = middle.record().time_ms + 1;
        let from = registry.feed_position_at(time_ms, filter).unwrap().unwrap();
        assert_eq!(registry.check_position(from), Ok(()));
        let later = kept.iter().filter(|event| event.record().time_ms >= time_ms);
        assert!(read_feed(registry, from.log, filter).iter().eq(later));
    }

    /// Recounts the statistics from all events.
    fn check_statistics(&self, machine: &str) {
        let Ok(statistics) = self.disk.statistics(machine, 0) else { return };
        let mut edges = BTreeMap::<_, (BTreeMap<String, u64>, Vec<u64>)>::new();
        let mut entered_ms = BTreeMap::new();
        for event in self.events.iter().filter(|event| *event.machine == *machine) {
            let record = event.record();
            let (from, to, trigger) = match record.kind {
                HistoryKind::Created { to } => (None, to, "(create)".to_owned()),
                HistoryKind::Committed { event, from, to } => (Some(from), to, event),
                HistoryKind::TimedOut { timer, from, to } => (Some(from), to, format!("({timer})")),
                HistoryKind::Deleted { .. } if event.id.is_empty() => {
                    edges.clear();
                    continue;
                }
                _ => continue,
            };
            let time_ms = record.time_ms;
            let is_entered = from.as_ref() != Some(&to) || trigger == "(timeout)";
            let start_ms = is_entered.then(|| entered_ms.insert(&event.id, time_ms)).flatten();
            let start_ms = start_ms.filter(|_| from.is_some());
            let (triggers, durations) = edges.entry((from, to)).or_default();
            *triggers.entry(trigger).or_default() += 1;
            durations.extend(start_ms.and_then(|start_ms| time_ms.checked_sub(start_ms)));
        }
        assert_eq!((statistics.edges.len(), statistics.dropped), (edges.len(), 0));
        for (edge, (ends, (triggers, mut durations))) in statistics.edges.into_iter().zip(edges) {
            assert_eq!(edge.count, triggers.values().sum::<u64>());
            assert_eq!(((edge.from, edge.to), edge.triggers), (ends, triggers));
            durations.sort_unstable();
            for (found, percent) in [(edge.median_ms, 50), (edge.p90_ms, 90)] {
                let rank = (durations.len() * percent).div_ceil(100);
                let exact = rank.checked_sub(1).map(|index| durations[index]);
                let is_close = |(found, exact): (u64, u64)| found.abs_diff(exact) <= exact / 64;
                assert!(
                    found == exact || found.zip(exact).is_some_and(is_close),
                    "{found:?} of {durations:?}"
                );
            }
        }
    }

    fn check_histories(&self, machine: &str) {
        let by_age = Filter { order_by: Some("entered".into()), ..Filter::default() };
        let Ok(ListPage { instances: rows, .. }) = self.disk.list(machine, &by_age, 9, None) else {
            return;
        };
        assert_eq!(rows.len() as u64, self.disk.count(machine).unwrap().total);
        assert!(rows.is_sorted_by_key(|row| row.since_ms));
        for row in rows {
            let mut page = self.disk.history(machine, &row.id, None, usize::MAX).unwrap();
            page.records.retain(|record| !matches!(record.kind, HistoryKind::Rejected { .. }));
            let kept = if row.version == 2 { row.revision.min(3) } else { row.revision };
            let own = self.events.iter().filter(|it| *it.machine == *machine && *it.id == row.id);
            let newest = own.rev().take(usize::try_from(kept).unwrap()).map(FeedEvent::record);
            assert!(page.records.into_iter().rev().eq(newest), "history of {}", row.id);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8 * crate::scale()))]

    #[test]
    #[ignore = "needs a long run"]
    fn retention_keeps_exactly_what_feeds_and_histories_need(
        feed_max_bytes in 4_000..8_000u64,
        feed_max_age_ms in 5_000..100_000u64,
        steps in prop::collection::vec((0..19u8, 0..2usize, 0..3u8, 0..12u8), 50..200),
    ) {
        let mut pair = Pair::new(feed_max_bytes, feed_max_age_ms);
        let empty = pair.disk.storage_usage().used_bytes;
        MACHINES.into_iter().for_each(|machine| pair.run(define(machine, 1)));
        for (kind, machine, id, fault) in steps {
            let machine = MACHINES[machine];
            pair.run(command(kind, machine, id));
            match fault {
                0..3 => pair.disk.checkpoint(EntryId::new(1, pair.log.len() as u64))().unwrap(),
                3 => pair.restart(u64::from(id) * 1_000),
                4 => pair.check_histories(machine),
                5 => pair.check_feed(&EventFilter::default()),
                6 => pair.check_feed(&EventFilter { machine: Some(machine.into()), ..EventFilter::default() }),
                7 => pair.check_feed(&EventFilter { state: Some("Done".into()), ..EventFilter::default() }),
                8 | 9 => pair.check_statistics(machine),
                _ => {}
            }
        }
        MACHINES.into_iter().for_each(|machine| pair.check_histories(machine));
        MACHINES.into_iter().for_each(|machine| pair.check_statistics(machine));
        prop_assert!(snapshot_bytes(&pair.memory) == snapshot_bytes(&pair.disk));

        // Once everything is deleted and has left the feed, nothing may remain.
        for machine in MACHINES {
            (0..3).for_each(|id| pair.run(command(10, machine, id)));
            pair.run(command(13, machine, 0));
        }
        (0..102).for_each(|_| pair.run(command(13, "a", 0)));
        prop_assert_eq!(pair.disk.storage_usage().used_bytes, empty);
        prop_assert_eq!(pair.disk.event_log_bytes(), 0);
    }
}
