//! Stops a random script of commits, merges, installs and repairs at each change and each sync of a
//! simulated disk. The store must then hold what it held before or after the interrupted operation.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::thread;

use quorate_raft::types::Index;
use quorate_raft::types::on_disk::{Pinned, Storage};
use quorate_sim::disk::{Fault, SimDisk};
use quorate_sim::rng::Rng;
use quorate_store::{LsmStore, Reader, Slice, Store};

use crate::lsm::{Model, compact, noise};
use crate::simulated::{Changes, TINY, apply, open, read_all, seeds, tables};

// The bug patches name these checks.
const RECOVERS: &str = "the store recovers without damage";
const IS_ATOMIC: &str = "an operation is atomic and durable";
const MATCHES: &str = "the store has the entries of its model";

const KEYS: u8 = 40;

enum Operation {
    Commit(Changes),
    /// One step, so that other operations come in the middle of a merge.
    Merge,
    RequestCompaction,
    Install(Arc<dyn Pinned>),
    Clear,
    /// Flips a bit in a file that this seed chooses, restarts, and repairs the file.
    Repair(u64),
}

/// Operations, each with the entries that it leaves.
type Script = Vec<(Operation, Model)>;

/// Most keys are in one tree, and a few in another.
fn key(number: u8) -> Slice {
    [b'a' + number / 36, number].into()
}

fn draw_changes(rng: &mut fastrand::Rng) -> Changes {
    let len = rng.choice([4, 12, 40]).unwrap();
    let mut change = || {
        let value = (rng.u8(..3) > 0).then(|| noise(rng.u32(..), rng.usize(..60)));
        (key(rng.u8(..KEYS)), value)
    };
    (0..len).map(|_| change()).collect()
}

/// Every script has every kind of operation.
fn draw_script(seed: u64) -> Script {
    let rng = &mut fastrand::Rng::with_seed(seed);
    let peer = open(&SimDisk::new(Rng::new(seed)), TINY).unwrap();
    for _ in 0..3 {
        peer.commit(&mut draw_changes(rng).into_iter()).unwrap();
    }
    peer.compact(Index(1));
    peer.compact_step().unwrap();

    let mut operations =
        vec![Operation::RequestCompaction, Operation::Install(peer.pin().unwrap())];
    operations.extend((0..10).map(|_| Operation::Commit(draw_changes(rng))));
    operations.extend((0..14).map(|_| Operation::Merge));
    operations.extend((0..3).map(|_| Operation::Repair(rng.u64(..))));
    rng.shuffle(&mut operations);
    operations.insert(0, Operation::Commit(draw_changes(rng)));
    operations.push(Operation::Clear);

    let mut model = Model::new();
    let with_model = |operation| {
        match &operation {
            Operation::Commit(changes) => apply(&mut model, changes),
            Operation::Install(_) => model = read_all(&peer).unwrap(),
            Operation::Clear => model.clear(),
            Operation::Merge | Operation::RequestCompaction | Operation::Repair(_) => {}
        }
        (operation, model.clone())
    };
    operations.into_iter().map(with_model).collect()
}

/// What a store may hold.
#[derive(Clone, Default)]
struct Expected {
    before: Model,
    after: Model,
    /// The file that the script has damaged, until its repair is complete.
    damaged: Option<String>,
}

/// Finds the damaged files, and repairs them from a peer that has the entries of `model`.
fn repair(store: &LsmStore, model: &Model) -> io::Result<()> {
    while store.scrub().is_some() {}
    store.pin()?.repair(&mut |from, to| {
        let page = model.range(Slice::new(from)..Slice::new(to)).take(3);
        Ok(page.map(|(key, value)| (key.to_vec(), value.to_vec())).collect())
    })?;
    let pinned = store.pin()?;
    (0..pinned.list().len()).try_for_each(|file| pinned.verify(file))
}

/// Runs the script up to its first error. As in a node, a full disk only causes a retry.
fn run(
    script: &Script,
    disk: &SimDisk,
    expected: &mut Expected,
    mut after_each: impl FnMut(&Expected),
) -> io::Result<()> {
    let mut store = open(disk, TINY)?;
    for (operation, after) in script {
        expected.after = after.clone();
        if let Operation::Repair(seed) = operation {
            let mut rng = fastrand::Rng::with_seed(*seed);
            expected.damaged = rng.choice(tables(disk));
            if let Some(name) = &expected.damaged {
                let mut bytes = disk.contents(name).unwrap();
                *rng.choice(&mut bytes).unwrap() ^= 1;
                disk.overwrite(name, &bytes);
            }
            drop(store);
            store = open(disk, TINY)?;
        }
        let perform = || match operation {
            Operation::Commit(changes) => store.commit(&mut changes.clone().into_iter()),
            Operation::Merge => store.compact_step().map(drop),
            Operation::RequestCompaction => {
                store.compact(Index(2));
                store.compact_step().map(drop)
            }
            Operation::Install(files) => store.install(&**files),
            Operation::Clear => store.clear(),
            Operation::Repair(_) => repair(&store, after),
        };
        match perform() {
            Err(error) if error.kind() == ErrorKind::StorageFull => {
                assert!(store.is_damaged() || read_all(&store)? == expected.before, "{MATCHES}");
                perform().expect("a retry succeeds once there is space");
            }
            result => result?,
        }
        expected.before = after.clone();
        expected.damaged = None;
        assert!(read_all(&store)? == *after, "{MATCHES}");
        after_each(expected);
    }
    Ok(())
}

/// Opens and checks the store, and returns it with its entries.
fn recover(disk: &SimDisk, expected: &Expected, at: &str) -> (LsmStore, Model) {
    let store = open(disk, TINY).unwrap_or_else(|error| panic!("{RECOVERS}, {at}: {error}"));
    let pinned = store.pin().unwrap();
    for (file, info) in pinned.list().iter().enumerate() {
        if let Err(error) = pinned.verify(file) {
            assert!(expected.damaged.as_ref() == Some(&info.name), "{RECOVERS}, {at}: {error}");
        }
    }
    assert_eq!(tables(disk).len(), pinned.list().len() - 1, "no file is left over, {at}");
    if store.is_damaged() {
        repair(&store, &expected.before).unwrap();
    }
    let found = read_all(&store).unwrap();
    assert!(found == expected.before || found == expected.after, "{IS_ATOMIC}, {at}");
    for key in (0..KEYS).map(key) {
        assert_eq!(store.get(&key).unwrap().as_ref(), found.get(&key), "{MATCHES}, {at}");
    }
    (store, found)
}

/// Checks copies of `disk` that lose all or some of what is not synced.
fn check_power_loss(disk: &SimDisk, expected: &Expected, at: &str) {
    let crashes = [SimDisk::crash_losing_all, SimDisk::crash, SimDisk::crash];
    for (number, crash) in (0..).zip(crashes) {
        let disk = disk.fork(Rng::stream(number, at));
        crash(&disk);
        recover(&disk, expected, at);
    }
}

/// Only the process dies, and the power fails at each point of the next start.
fn check_restart(disk: &SimDisk, expected: &Expected, at: &str) {
    disk.resume();
    for operations in 0.. {
        let disk = disk.fork(Rng::stream(operations, at));
        let limit = disk.operations() + operations;
        disk.crash_after(operations);
        drop(open(&disk, TINY));
        let was_complete = disk.operations() < limit;
        disk.crash();
        recover(&disk, expected, at);
        if was_complete {
            break;
        }
    }

    // The state that was visible after a start is durable, and the merges resume from it.
    let (_, found) = recover(disk, expected, at);
    disk.crash_losing_all();
    let expected = Expected { before: found.clone(), after: found, damaged: None };
    let (store, found) = recover(disk, &expected, at);
    compact(&store);
    assert!(read_all(&store).unwrap() == found, "{MATCHES}, {at}");
}

#[test]
#[ignore = "needs a long run"]
fn every_crash_point_recovers() {
    for seed in seeds(1..3) {
        let script = draw_script(seed);
        let whole = SimDisk::new(Rng::new(seed));
        run(&script, &whole, &mut Expected::default(), |_| {}).unwrap();
        println!("seed {seed} has {} crash points", whole.operations() + 1);
        for point in 0..=whole.operations() {
            let disk = SimDisk::new(Rng::new(seed));
            disk.crash_after(point);
            let mut expected = Expected::default();
            let _ = run(&script, &disk, &mut expected, |_| {});
            assert_eq!(disk.operations(), point, "a script repeats exactly");
            let at = format!("seed {seed}, point {point}");
            check_power_loss(&disk, &expected, &at);
            check_restart(&disk, &expected, &at);
        }
    }
}

#[test]
#[ignore = "needs a long run"]
fn every_failed_write_or_sync_recovers() {
    for seed in seeds(3..4) {
        let script = draw_script(seed);
        for fault in [Fault::Full, Fault::WriteError, Fault::SyncError] {
            for skipped in 0.. {
                let disk = SimDisk::new(Rng::new(seed));
                disk.inject(fault, skipped);
                let mut expected = Expected::default();
                let at = format!("seed {seed}, {fault:?} {skipped}");
                let mut is_checked = false;
                // If the script survives the fault, later operations would hide what it has done.
                let result = run(&script, &disk, &mut expected, |expected| {
                    if disk.count(fault) > 0 && !is_checked {
                        check_power_loss(&disk, expected, &at);
                        is_checked = true;
                    }
                });
                if disk.count(fault) == 0 {
                    result.unwrap();
                    break;
                }
                check_power_loss(&disk, &expected, &at);
            }
        }
    }
}

#[test]
fn a_commit_on_a_full_disk_leaves_no_files_and_releases_the_reserve() {
    // The table and the manifest are each created and written.
    for skipped in 0..4 {
        let disk = SimDisk::new(Rng::new(0));
        let store = open(&disk, TINY).unwrap();
        let commit = || store.commit(&mut [(key(1), Some(noise(1, 100)))].into_iter());
        commit().unwrap();
        assert_eq!(disk.names(), ["manifest", "reserve", "tables/0"]);
        disk.inject(Fault::Full, skipped);
        assert_eq!(commit().unwrap_err().kind(), ErrorKind::StorageFull);
        assert_eq!(disk.names(), ["manifest", "tables/0"]);
        commit().unwrap();
        assert!(disk.contents("reserve").is_some());
    }
}

/// A store whose next compaction step merges two entries into one file.
fn store_before_merge(disk: &SimDisk) -> LsmStore {
    let store = open(disk, TINY).unwrap();
    for seed in 0..2 {
        store.commit(&mut [(key(1), Some(noise(seed, 100)))].into_iter()).unwrap();
    }
    store.compact(Index(1));
    store
}

#[test]
fn a_failed_sync_of_the_tables_folder_ends_all_writing() {
    let disk = SimDisk::new(Rng::new(0));
    let store = store_before_merge(&disk);
    // The first sync is that of the new table.
    disk.inject(Fault::SyncError, 1);
    store.compact_step().unwrap_err();
    store.compact_step().unwrap_err();
    store.commit(&mut [(key(1), None)].into_iter()).unwrap_err();
}

#[test]
fn reopening_waits_for_a_compaction_step() {
    // A real disk lets the other thread run during each sync.
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let store = crate::lsm::open(path);
    for round in 1..=10 {
        let value = noise(round, 100);
        store.commit(&mut [(key(1), Some(value.clone()))].into_iter()).unwrap();
        store.compact(Index(round.into()));
        thread::scope(|scope| {
            let step = scope.spawn(|| store.compact_step());
            while !step.is_finished() && !path.join("manifest.tmp").exists() {
                thread::yield_now();
            }
            store.open(path).unwrap();
            if let Err(error) = step.join().unwrap() {
                assert_eq!(error.to_string(), "the store is closed");
            }
        });
        LsmStore::verify(path).unwrap();
        assert_eq!(store.get(&key(1)).unwrap(), Some(value));
    }
}
