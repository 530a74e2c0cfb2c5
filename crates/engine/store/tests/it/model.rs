//! Compares a table with a `BTreeMap` under random operations.

use std::collections::BTreeMap;
use std::path::Path;

use proptest::collection::vec;
use proptest::prelude::*;
use quorate_raft::types::EntryId;
use quorate_raft::types::on_disk::{Checkpoint, OnDisk};
use quorate_store::{LsmStore, MemoryStore, Slice, Store, Table};

type Model = BTreeMap<Slice, Slice>;

const HASHED: u8 = 2;

#[derive(Clone, Debug)]
enum Write {
    Put(Slice, usize),
    Delete(Slice),
    /// Writes or deletes enough keys to split and to empty chunks.
    Run {
        prefix: u8,
        start: u16,
        step: u16,
        is_delete: bool,
    },
}

#[derive(Clone, Debug)]
enum Step {
    Write(Write),
    Savepoint { writes: Vec<Write>, is_kept: bool },
    Get(Slice),
    Range(Slice, Slice),
    StartCheckpoint,
    FinishCheckpoint,
    AbandonCheckpoint,
    View(Vec<Write>),
    Restore(prop::sample::Index),
    Reopen,
}

/// Keys collide often, and some differ only in their length or after their first 16 bytes.
fn key() -> impl Strategy<Value = Slice> {
    (1..=3_u8, prop::sample::select(&[0, 1, 24][..]), vec(0..2_u8, 0..3))
        .prop_map(|(prefix, zeros, tail)| [vec![prefix], vec![0; zeros], tail].concat().into())
}

fn write() -> impl Strategy<Value = Write> {
    prop_oneof![
        8 => (key(), prop::sample::select(&[0, 8, 50, 5_000][..]))
            .prop_map(|(key, len)| Write::Put(key, len)),
        6 => key().prop_map(Write::Delete),
        1 => (1..=3_u8, 0..400_u16, prop::sample::select(&[1, 7, 399][..]), any::<bool>())
            .prop_map(|(prefix, start, step, is_delete)| Write::Run { prefix, start, step, is_delete }),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        20 => write().prop_map(Step::Write),
        3 => (vec(write(), 0..6), any::<bool>())
            .prop_map(|(writes, is_kept)| Step::Savepoint { writes, is_kept }),
        8 => key().prop_map(Step::Get),
        4 => (key(), key()).prop_map(|(from, to)| Step::Range(from, to)),
        6 => Just(Step::StartCheckpoint),
        6 => Just(Step::FinishCheckpoint),
        1 => Just(Step::AbandonCheckpoint),
        2 => vec(write(), 0..3).prop_map(Step::View),
        1 => any::<prop::sample::Index>().prop_map(Step::Restore),
        1 => Just(Step::Reopen),
    ]
}

fn apply(table: &mut Table, model: &mut Model, write: &Write, stamp: u64) {
    let mut change = |key: Slice, len: Option<usize>| {
        let Some(len) = len else {
            model.remove(&key);
            return table.delete(key);
        };
        let value = Slice::new(&stamp.to_le_bytes().repeat(len / 8));
        if model.insert(key.clone(), value.clone()).is_none() && stamp.is_multiple_of(2) {
            table.insert(key, value);
        } else {
            table.put(key, value);
        }
    };
    match *write {
        Write::Put(ref key, len) => change(key.clone(), Some(len)),
        Write::Delete(ref key) => change(key.clone(), None),
        Write::Run { prefix, start, step, is_delete } => {
            for n in 0..300 {
                let number = (u32::from(start) + n * u32::from(step)) % 400;
                let key = [&[prefix], &number.to_be_bytes()[2..]].concat();
                change(key.into(), (!is_delete).then_some(8));
            }
        }
    }
}

fn assert_same(table: &Table, model: &Model) {
    let entries: Vec<_> = table.range(&[], &[0xff]).map(Result::unwrap).collect();
    assert_eq!(entries, model.clone().into_iter().collect::<Vec<_>>());
    assert!(table.range_rev(&[], &[0xff]).map(Result::unwrap).eq(entries.into_iter().rev()));
    for (key, value) in model {
        assert_eq!(table.get(key).unwrap().as_ref(), Some(value));
    }
}

fn snapshot(table: &Table) -> Vec<u8> {
    let mut bytes = Vec::new();
    table.snapshot()(&mut bytes).unwrap();
    bytes
}

fn run<S: Store>(store: impl Fn() -> S, directory: &Path, cache_bytes: u64, steps: &[Step]) {
    let new_table = || Table::new(store(), cache_bytes).with_hashed_prefix(HASHED);
    let mut table = new_table();
    let mut model = Model::new();
    assert_eq!(table.open(directory).unwrap(), EntryId::ZERO);
    let mut saved = (EntryId::ZERO, Model::new());
    let mut running: Option<(Checkpoint, (EntryId, Model))> = None;
    let mut views: Vec<(Table, Model)> = Vec::new();
    for (stamp, step) in (1..).zip(steps) {
        match step {
            Step::Write(write) => apply(&mut table, &mut model, write, stamp),
            Step::Savepoint { writes, is_kept } => {
                let mut changed = model.clone();
                let bytes = table.unsaved_bytes();
                table.savepoint();
                writes.iter().for_each(|write| apply(&mut table, &mut changed, write, stamp));
                if *is_kept {
                    table.release();
                    model = changed;
                } else {
                    table.rollback();
                    assert_eq!(table.unsaved_bytes(), bytes);
                }
            }
            Step::Get(key) => assert_eq!(table.get(key).unwrap().as_ref(), model.get(key)),
            Step::Range(from, to) => {
                let expected = model.clone().into_iter().filter(|(key, _)| from <= key && key < to);
                let found: Vec<_> = table.range(from, to).map(Result::unwrap).collect();
                assert_eq!(found, expected.collect::<Vec<_>>());
                assert!(table.range_rev(from, to).map(Result::unwrap).eq(found.into_iter().rev()));
            }
            Step::StartCheckpoint => {
                let last = EntryId::new(1, stamp);
                running.get_or_insert_with(|| (table.checkpoint(last), (last, model.clone())));
            }
            Step::FinishCheckpoint => {
                if let Some((save, state)) = running.take() {
                    save().unwrap();
                    saved = state;
                }
            }
            Step::AbandonCheckpoint => running = None,
            Step::View(writes) => {
                let mut view = table.view();
                let mut model = model.clone();
                writes.iter().for_each(|write| apply(&mut view, &mut model, write, stamp));
                views.push((view, model));
            }
            Step::Restore(_) if views.is_empty() => {}
            Step::Restore(index) => {
                let (view, contents) = index.get(&views);
                running = None;
                table.restore(&mut snapshot(view).as_slice()).unwrap();
                model = contents.clone();
                saved = (EntryId::ZERO, Model::new());
            }
            Step::Reopen => {
                views.drain(..).for_each(|(view, model)| assert_same(&view, &model));
                running = None;
                drop(table);
                table = new_table();
                assert_eq!(table.open(directory).unwrap(), saved.0);
                model = saved.1.clone();
            }
        }
    }
    views.iter().for_each(|(view, model)| assert_same(view, model));
    assert_same(&table, &model);

    let mut copy = Table::in_memory();
    copy.restore(&mut snapshot(&table).as_slice()).unwrap();
    assert_same(&copy, &model);
    assert_eq!(snapshot(&copy), snapshot(&table), "equal contents give equal snapshots");
}

fn cache_bytes() -> impl Strategy<Value = u64> {
    prop::sample::select(&[0, 1_000, 20_000, u64::MAX][..])
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 26 * crate::scale(), failure_persistence: None, ..Default::default() })]

    #[test]
    fn a_table_over_the_memory_store_behaves_like_a_btree_map(
        cache_bytes in cache_bytes(),
        steps in vec(step(), 0..120),
    ) {
        let store = MemoryStore::new();
        run(|| store.clone(), Path::new(""), cache_bytes, &steps);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 5 * crate::scale(), failure_persistence: None, ..Default::default() })]

    #[test]
    fn a_table_over_the_lsm_store_behaves_like_a_btree_map(
        cache_bytes in cache_bytes(),
        steps in vec(step(), 0..200),
    ) {
        let directory = tempfile::tempdir().unwrap();
        run(|| LsmStore::new(cache_bytes.min(1 << 20)), directory.path(), cache_bytes, &steps);
    }
}
