//! A search does not step over the same tombstones again and again.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_raft::types::EntryId;
use quorate_raft::types::on_disk::OnDisk;
use quorate_store::{MemoryStore, Slice, Table};

const BACKLOG: u32 = 5_000;

fn key(priority: u8, number: u32) -> Slice {
    [&[b'q', priority], &number.to_be_bytes()[..]].concat().into()
}

fn first(table: &Table) -> Option<Slice> {
    table.range(b"q", b"r").next().map(|entry| entry.unwrap().0)
}

fn save(table: &mut Table) {
    table.checkpoint(EntryId::new(1, 1))().unwrap();
}

/// Returns a table with a saved backlog of priority 5.
fn queue() -> (MemoryStore, Table) {
    let store = MemoryStore::new();
    let mut table = Table::new(store.clone(), 0);
    table.open(Path::new("")).unwrap();
    (0..BACKLOG).for_each(|number| table.insert(key(5, number), "job".into()));
    save(&mut table);
    (store, table)
}

#[test]
fn consuming_a_priority_queue_visits_few_entries_per_job() {
    let (store, mut table) = queue();
    for number in 0..BACKLOG {
        // Each urgent job lands in front of everything that has been consumed.
        table.insert(key(1, number), "urgent".into());
        if number % 7 == 0 {
            save(&mut table);
        }
        for expected in [key(1, number), key(5, number)] {
            assert_eq!(first(&table), Some(expected.clone()));
            table.delete(expected);
        }
    }
    assert!(store.entries_read() < 40 * u64::from(BACKLOG), "{}", store.entries_read());
}

#[test]
fn views_share_what_they_find_with_later_views() {
    for is_saved in [false, true] {
        let (store, mut table) = queue();
        (0..BACKLOG).for_each(|number| table.delete(key(5, number)));
        if is_saved {
            save(&mut table);
        }
        for _ in 0..100 {
            assert_eq!(first(&table.view()), None);
            table.put("other".into(), "write".into());
        }
        assert!(store.entries_read() < 2 * u64::from(BACKLOG), "{}", store.entries_read());
    }
}

#[test]
fn a_search_from_the_end_reads_a_few_entries_and_crosses_tombstones_once() {
    let (store, mut table) = queue();
    let last = |table: &Table| table.view().range_rev(b"q", b"r").next().unwrap().unwrap().0;
    assert_eq!(last(&table), key(5, BACKLOG - 1));
    assert!(store.entries_read() < 50, "{}", store.entries_read());

    (1..BACKLOG).for_each(|number| table.delete(key(5, number)));
    save(&mut table);
    (0..100).for_each(|_| assert_eq!(last(&table), key(5, 0)));
    assert!(store.entries_read() < 2 * u64::from(BACKLOG), "{}", store.entries_read());
}

#[test]
fn a_burst_in_front_of_the_tombstones_does_not_evict_them() {
    let (store, mut table) = queue();
    (0..BACKLOG).for_each(|number| table.delete(key(5, number)));
    assert_eq!(first(&table), None);
    let before = store.entries_read();
    (0..3_000).for_each(|number| table.insert(key(1, number), "urgent".into()));
    assert_eq!(table.range(b"q", b"r").count(), 3_000);
    assert_eq!(store.entries_read(), before + 1, "one tombstone leads to the gap");
}

/// Runs of writes make gaps, and single writes, rollbacks and stale views must invalidate them.
#[test]
#[ignore = "needs a long run"]
fn gaps_never_hide_a_key() {
    for seed in 0..20 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut table = Table::new(MemoryStore::new(), 0);
        table.open(Path::new("")).unwrap();
        let mut model = BTreeSet::new();
        let mut views = Vec::new();
        let write = |rng: &mut fastrand::Rng, table: &mut Table, model: &mut BTreeSet<Slice>| {
            let start = rng.u32(0..200);
            let len = if rng.bool() { 1 } else { 60 };
            let is_put = rng.u8(0..3) == 0;
            for key in (start..start + len).map(|number| key(0, number)) {
                if is_put {
                    model.insert(key.clone());
                    table.put(key, "".into());
                } else {
                    model.remove(&key);
                    table.delete(key);
                }
            }
        };
        let check = |rng: &mut fastrand::Rng, table: &Table, model: &BTreeSet<Slice>| {
            let (from, to) = (key(0, rng.u32(0..100)), key(0, rng.u32(100..300)));
            let expected = model.range(from.clone()..to.clone()).cloned();
            let is_equal = if rng.bool() {
                table.range(&from, &to).map(|entry| entry.unwrap().0).eq(expected)
            } else {
                table.range_rev(&from, &to).map(|entry| entry.unwrap().0).eq(expected.rev())
            };
            assert!(is_equal, "seed {seed}");
        };
        for _ in 0..400 {
            let view = rng.usize(..views.len().max(1));
            match (rng.u8(0..16), views.get_mut(view)) {
                (0..5, _) => write(&mut rng, &mut table, &mut model),
                (5, _) => save(&mut table),
                (6, _) => {
                    let mut changed = model.clone();
                    table.savepoint();
                    write(&mut rng, &mut table, &mut changed);
                    check(&mut rng, &table, &changed);
                    let view = table.view();
                    table.rollback();
                    check(&mut rng, &view, &changed);
                }
                (7..10, Some((view, model))) => check(&mut rng, view, model),
                (10, Some((view, model))) => check(&mut rng, &Table::view(view), model),
                (11, Some((view, model))) => write(&mut rng, view, model),
                (12, _) => check(&mut rng, &table, &model),
                _ => {
                    views.truncate(rng.usize(..4));
                    views.push((table.view(), model.clone()));
                    check(&mut rng, &table.view(), &model);
                }
            }
        }
    }
}
