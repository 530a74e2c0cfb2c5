//! The store on real files: compaction, damage and full disks.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use quorate_store::{LsmStore, Reader, Slice, Store};

type Model = BTreeMap<Slice, Slice>;

fn try_open(directory: &Path) -> io::Result<LsmStore> {
    let store = LsmStore::new(1 << 20);
    store.open(directory).map(|()| store)
}

fn open(directory: &Path) -> LsmStore {
    try_open(directory).unwrap()
}

fn key(number: u32) -> Slice {
    format!("key {number:06}").into()
}

/// Bytes that cannot be compressed.
fn noise(seed: u32, len: usize) -> Slice {
    let mut rng = fastrand::Rng::with_seed(seed.into());
    std::iter::repeat_with(|| rng.u8(..)).take(len).collect()
}

fn commit(
    store: &LsmStore,
    model: &mut Model,
    changes: impl IntoIterator<Item = (u32, Option<Slice>)>,
) -> io::Result<()> {
    let changes: BTreeMap<_, _> = changes.into_iter().map(|(n, value)| (key(n), value)).collect();
    store.commit(&mut changes.clone().into_iter())?;
    for (key, value) in changes {
        match value {
            Some(value) => model.insert(key, value),
            None => model.remove(&key),
        };
    }
    Ok(())
}

/// Panics at a wrong answer, and returns the first error.
fn compare(reader: &dyn Reader, model: &Model) -> io::Result<()> {
    for (key, value) in model {
        assert!(reader.get(key)?.as_ref() == Some(value), "{key:?} has a wrong value");
    }
    assert!(reader.range(&[], &[0xff]).collect::<io::Result<Model>>()? == *model);
    Ok(())
}

/// Returns the files below `directory` and their sizes.
fn files(directory: &Path) -> BTreeMap<PathBuf, u64> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => found.extend(files(&entry.path())),
            Ok(metadata) => drop(found.insert(entry.path(), metadata.len())),
            // A compaction has just removed it.
            Err(error) => assert_eq!(error.kind(), ErrorKind::NotFound),
        }
    }
    found
}

fn blob_bytes(directory: &Path) -> u64 {
    files(&directory.join("blobs")).values().sum()
}

fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < Duration::from_secs(120), "timed out until {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn compactions_bound_the_number_of_files_and_change_no_result() {
    let directory = tempfile::tempdir().unwrap();
    let (mut store, mut model) = (open(directory.path()), Model::new());
    let mut rng = fastrand::Rng::with_seed(1);
    let mut views = Vec::new();
    for round in 0..150 {
        let changes = (0..20).map(|_| {
            let value = rng.choice([None, Some(0), Some(30), Some(9_000)]).unwrap();
            (rng.u32(..100), value.map(|len| noise(rng.u32(..), len)))
        });
        commit(&store, &mut model, changes).unwrap();
        if round % 10 == 0 {
            views.push((store.view(), model.clone()));
        }
        if round % 50 == 49 {
            views.drain(..).for_each(|(view, model)| compare(&*view, &model).unwrap());
            drop(store);
            store = open(directory.path());
        }
    }
    compare(&store, &model).unwrap();
    wait_until("the tables are merged", || files(&directory.path().join("tables")).len() <= 6);
}

/// The sizes of the index and of the partitions of indexes and filters matter only here.
#[test]
fn ranges_start_and_end_anywhere_in_a_large_table() {
    let directory = tempfile::tempdir().unwrap();
    let (store, mut model) = (open(directory.path()), Model::new());
    commit(&store, &mut model, (0..8_000).map(|n| (2 * n, Some(noise(n, 200))))).unwrap();
    // Garbage causes a major compaction, whose tables have partitions.
    commit(&store, &mut model, (0..200).map(|n| (2 * n + 1, Some(noise(n, 20_000))))).unwrap();
    commit(&store, &mut model, (0..200).map(|n| (2 * n + 1, None))).unwrap();
    wait_until("the tables are merged", || files(&directory.path().join("tables")).len() == 1);
    for from in (0..16_000).step_by(3) {
        assert_eq!(store.get(&key(from)).unwrap().as_ref(), model.get(&key(from)));
        let found = store.range(&key(from), &key(from + 3)).map(|entry| entry.unwrap().0);
        assert!(found.eq(model.range(key(from)..key(from + 3)).map(|(key, _)| key.clone())));
    }
}

#[test]
fn compactions_do_not_rewrite_live_large_values() {
    let directory = tempfile::tempdir().unwrap();
    let (store, mut model) = (open(directory.path()), Model::new());
    commit(&store, &mut model, (1..20).map(|n| (n, Some(noise(n, 16_000))))).unwrap();
    let before = files(&directory.path().join("blobs"));
    for round in 0..10 {
        commit(&store, &mut model, [0, 99].map(|n| (n, Some(noise(round, 10))))).unwrap();
    }
    wait_until("the tables are merged", || files(&directory.path().join("tables")).len() <= 6);
    assert_eq!(before.len(), 1);
    assert_eq!(files(&directory.path().join("blobs")), before);
}

#[test]
fn deleted_large_values_are_reclaimed_when_no_view_needs_them() {
    // Files that are dead, and files that are partly dead.
    for is_deleted in [|n| n < 300, |n| n % 4 != 0] {
        let directory = tempfile::tempdir().unwrap();
        let (store, mut model) = (open(directory.path()), Model::new());
        for batch in (0..400).step_by(20).map(|start| start..start + 20) {
            commit(&store, &mut model, batch.map(|n| (n, Some(noise(n, 8_000))))).unwrap();
        }
        let (view, old_model) = (store.view(), model.clone());
        let old_blobs = files(&directory.path().join("blobs"));
        commit(&store, &mut model, (0..400).filter(|&n| is_deleted(n)).map(|n| (n, None))).unwrap();
        wait_until("the tombstones are merged", || {
            let garbage = fs::read_to_string(directory.path().join("garbage")).unwrap();
            garbage.parse() == Ok(0)
        });
        assert!(old_blobs.keys().all(|path| path.exists()));
        compare(&*view, &old_model).unwrap();
        drop(view);
        wait_until("the space is free", || blob_bytes(directory.path()) < 400 * 8_000 * 2 / 5);
        compare(&store, &model).unwrap();
        drop(store);
        compare(&open(directory.path()), &model).unwrap();
    }
}

#[test]
fn clear_removes_the_files_when_no_view_needs_them() {
    let directory = tempfile::tempdir().unwrap();
    let (store, mut model) = (open(directory.path()), Model::new());
    commit(&store, &mut model, [(1, Some(noise(1, 8_000)))]).unwrap();
    store.clear().unwrap();
    assert_eq!(blob_bytes(directory.path()), 0);

    commit(&store, &mut model, [(1, Some(noise(2, 8_000)))]).unwrap();
    let view = store.view();
    store.clear().unwrap();
    compare(&*view, &model).unwrap();
    compare(&store, &Model::new()).unwrap();
    drop(view);
    wait_until("the files are removed", || blob_bytes(directory.path()) == 0);
}

/// Creates a store with two tables and a blob file, and returns its contents and its files.
fn small_store(directory: &Path) -> (Model, BTreeMap<PathBuf, Vec<u8>>) {
    let (store, mut model) = (open(directory), Model::new());
    let large = |byte| Some(Slice::from(vec![byte; 5_000]));
    commit(&store, &mut model, [(1, Some("a".into())), (2, large(2)), (3, large(3))]).unwrap();
    commit(&store, &mut model, [(1, None), (4, Some("b".into()))]).unwrap();
    drop(store);
    fs::remove_file(directory.join("reserve")).unwrap();
    let paths = files(directory).into_keys();
    (model, paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect())
}

/// Returns whether the damage was detected.
fn is_detected(directory: &Path, model: &Model) -> bool {
    let Err(error) = try_open(directory).and_then(|store| compare(&store, model)) else {
        return false;
    };
    assert_eq!(error.kind(), ErrorKind::InvalidData, "{error}");
    // The next process must know it too, or a node that it has stopped is never repaired.
    match try_open(directory) {
        Ok(store) => assert!(store.is_damaged(), "{error}"),
        Err(error) => assert_eq!(error.kind(), ErrorKind::InvalidData, "{error}"),
    }
    true
}

/// Flips a bit in the first block or blob of a file.
fn flip_bit(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    bytes[50] ^= 1;
    fs::write(path, bytes).unwrap();
}

/// Each detection syncs a directory, which takes no time in memory.
fn fast_directory() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

/// lsm-tree 3.1.10 alone does not verify all parts of its files, such as the manifest.
#[test]
fn a_flipped_byte_is_detected_or_harmless() {
    let directory = fast_directory();
    let (model, originals) = small_store(directory.path());
    let (mut detected, mut total) = (0, 0);
    for (path, original) in &originals {
        for at in 0..original.len() {
            let mut bytes = original.clone();
            bytes[at] ^= 1;
            fs::write(path, bytes).unwrap();
            detected += u32::from(is_detected(directory.path(), &model));
            total += 1;
        }
        fs::write(path, original).unwrap();
    }
    assert!(detected > total * 9 / 10, "{detected} of {total}");
    assert!(!is_detected(directory.path(), &model));
}

/// lsm-tree 3.1.10 alone opens as empty without `current`, and opens without `blobs`.
#[test]
fn a_missing_or_truncated_file_is_detected() {
    let directory = fast_directory();
    let (model, originals) = small_store(directory.path());
    assert_eq!(originals.len(), 5, "{:?}", originals.keys());
    for (path, original) in &originals {
        fs::remove_file(path).unwrap();
        assert!(is_detected(directory.path(), &model), "{path:?}");
        for len in [0, 7, original.len() / 2] {
            fs::write(path, &original[..len]).unwrap();
            assert!(is_detected(directory.path(), &model), "{path:?} at {len}");
        }
        fs::write(path, original).unwrap();
    }
    for folder in ["tables", "blobs"].map(|name| directory.path().join(name)) {
        fs::rename(&folder, directory.path().join("aside")).unwrap();
        assert!(is_detected(directory.path(), &model), "{folder:?}");
        fs::rename(directory.path().join("aside"), &folder).unwrap();
    }
    assert!(!is_detected(directory.path(), &model));
}

#[test]
fn damage_fails_only_its_reads_and_is_remembered_until_it_is_gone() {
    let directory = fast_directory();
    let (mut model, _) = small_store(directory.path());
    let path = directory.path().join("blobs/0");
    flip_bit(&path);
    let store = open(directory.path());
    assert!(!store.is_damaged());
    let error = store.get(&key(2)).unwrap_err();
    assert!(error.to_string().contains("blobs/0 is damaged"), "{error}");
    assert_eq!(store.get(&key(3)).unwrap().as_ref(), model.get(&key(3)));
    commit(&store, &mut model, [(5, Some("c".into()))]).unwrap();
    drop(store);
    assert!(open(directory.path()).is_damaged());

    flip_bit(&path);
    let store = open(directory.path());
    assert!(!store.is_damaged(), "the file is intact again");
    compare(&store, &model).unwrap();

    flip_bit(&path);
    assert!(store.get(&key(2)).is_err() && store.is_damaged());
    store.clear().unwrap();
    assert!(!store.is_damaged());
}

/// A commit used to fail at once, and would have to wait at 48 unmerged runs.
#[test]
fn commits_go_on_after_a_compaction_has_met_damage() {
    let directory = fast_directory();
    let mut model = Model::new();
    let store = open(directory.path());
    commit(&store, &mut model, (0..1_000).map(|n| (n, Some(noise(n, 100))))).unwrap();
    // The first table moves to the last level.
    wait_until("the store is idle", || !directory.path().join("v1").exists());
    let path = directory.path().join("tables/0");
    flip_bit(&path);

    // Replacing this much makes a major compaction due. None of it is in the damaged block.
    for round in 0..130 {
        let replaced = (500..700).map(|n| (n, Some(noise(n + round, 100))));
        commit(&store, &mut model, replaced.chain([(700 + round, None)])).unwrap();
    }
    wait_until("a compaction finds the damage", || store.is_damaged());
    for round in 0..100 {
        let changes = [(500, Some(noise(round, 100))), (600, None), (900 + round, None)];
        commit(&store, &mut model, changes).unwrap();
    }
    assert!(files(&directory.path().join("tables")).len() < 60);
    let error = store.get(&key(0)).unwrap_err();
    assert!(error.to_string().contains("tables/0 is damaged"), "{error}");

    drop(store);
    flip_bit(&path);
    compare(&open(directory.path()), &model).unwrap();
}

#[test]
fn a_store_that_does_not_open_stays_as_it_is_until_it_is_cleared() {
    let directory = fast_directory();
    small_store(directory.path());
    fs::remove_file(directory.path().join("tables/0")).unwrap();
    let before = files(directory.path());
    let store = LsmStore::new(1 << 20);
    assert_eq!(store.open(directory.path()).unwrap_err().kind(), ErrorKind::InvalidData);
    assert!(store.is_damaged());
    assert_eq!(files(directory.path()), before);

    store.clear().unwrap();
    assert!(!store.is_damaged());
    let mut model = Model::new();
    commit(&store, &mut model, [(7, Some(noise(7, 8_000)))]).unwrap();
    drop(store);
    compare(&open(directory.path()), &model).unwrap();
}

#[test]
fn a_stray_file_is_ignored_or_refused_by_name_and_changes_nothing() {
    let directory = fast_directory();
    let (model, _) = small_store(directory.path());
    let refused = ["blobs/0.bak", "blobs/00", "tables/.nfs0001", "tables/9/file", "v2.bak"];
    let ignored = ["notes.txt", "lost+found/file", "tables/.DS_Store"];
    for name in refused.into_iter().chain(ignored) {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, "").unwrap();
        let before = files(directory.path());
        match try_open(directory.path()) {
            Ok(_) => assert!(ignored.contains(&name), "{name}"),
            Err(error) => {
                assert!(refused.contains(&name), "{error}");
                assert_eq!(error.kind(), ErrorKind::Other, "{error}");
                assert!(error.to_string().contains(name.trim_end_matches("/file")), "{error}");
            }
        }
        assert_eq!(files(directory.path()), before, "{name}");
        fs::remove_file(&path).unwrap();
        if name.ends_with("/file") {
            fs::remove_dir(path.parent().unwrap()).unwrap();
        }
        compare(&open(directory.path()), &model).unwrap();
    }
}

#[test]
fn files_of_an_unfinished_commit_are_ignored_and_removed() {
    let directory = tempfile::tempdir().unwrap();
    let (mut model, originals) = small_store(directory.path());
    let store = open(directory.path());
    commit(&store, &mut model.clone(), [(2, None), (5, Some(noise(5, 8_000)))]).unwrap();
    drop(store);
    // This is the state just before `current` is replaced.
    originals.iter().for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    fs::write(directory.path().join(".tmpAbc"), "").unwrap();
    fs::write(directory.path().join("tables/77"), &*noise(7, 100)).unwrap();
    for name in ["reserve", "garbage"] {
        fs::remove_file(directory.path().join(name)).unwrap();
    }

    let store = open(directory.path());
    assert!(files(directory.path()).keys().eq(originals.keys()));
    commit(&store, &mut model, [(6, Some(noise(6, 8_000)))]).unwrap();
    compare(&store, &model).unwrap();
}

/// Writes to `/dev/full` fail with `ENOSPC`.
#[test]
#[cfg(target_os = "linux")]
fn a_commit_on_a_full_disk_leaves_no_files_and_can_be_retried() {
    for next_file in ["blobs/1", "v3"] {
        let directory = tempfile::tempdir().unwrap();
        let (store, mut model) = (open(directory.path()), Model::new());
        commit(&store, &mut model, [(1, Some(noise(1, 8_000)))]).unwrap();
        // The first table moves to the last level.
        wait_until("the store is idle", || !directory.path().join("v1").exists());
        let mut before = files(directory.path());
        assert!(before.remove(&directory.path().join("reserve")).is_some());

        std::os::unix::fs::symlink("/dev/full", directory.path().join(next_file)).unwrap();
        let changes = [(1, None), (2, Some(noise(2, 80_000)))];
        let error = commit(&store, &mut model, changes.clone()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::StorageFull, "{error}");
        assert_eq!(files(directory.path()), before);
        compare(&store, &model).unwrap();

        commit(&store, &mut model, changes).unwrap();
        assert!(directory.path().join("reserve").exists());
        drop(store);
        compare(&open(directory.path()), &model).unwrap();
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_compaction_on_a_full_disk_is_retried() {
    let directory = tempfile::tempdir().unwrap();
    let (store, mut model) = (open(directory.path()), Model::new());
    commit(&store, &mut model, [(1, Some(noise(1, 10)))]).unwrap();
    wait_until("the store is idle", || !directory.path().join("v1").exists());
    let next_manifest = directory.path().join("v9");
    std::os::unix::fs::symlink("/dev/full", &next_manifest).unwrap();
    // These write the manifests v3 to v8, and make a merge due.
    for round in 0..6 {
        commit(&store, &mut model, [(1, Some(noise(round, 10)))]).unwrap();
    }
    wait_until("the tables are merged", || files(&directory.path().join("tables")).len() == 1);
    assert!(!next_manifest.is_symlink());
    compare(&store, &model).unwrap();
    drop(store);
    compare(&open(directory.path()), &model).unwrap();
}

#[test]
#[ignore = "needs root to mount a tmpfs"]
fn deleting_frees_a_disk_that_the_store_has_filled() {
    struct Mount<'a>(&'a Path);
    impl Drop for Mount<'_> {
        fn drop(&mut self) {
            let _ = Command::new("umount").arg(self.0).status();
        }
    }
    let directory = tempfile::tempdir().unwrap();
    let arguments = ["-t", "tmpfs", "-o", "size=8m", "tmpfs"];
    assert!(
        Command::new("mount").args(arguments).arg(directory.path()).status().unwrap().success()
    );
    let mount = Mount(directory.path());
    let (store, mut model) = (open(mount.0), Model::new());
    let batch = |number: u32| (number * 40..(number + 1) * 40).map(|n| (n, Some(noise(n, 8_000))));
    let is_full = |result: io::Result<()>| {
        result.inspect_err(|error| assert_eq!(error.kind(), ErrorKind::StorageFull)).is_err()
    };
    let batches = (0..100).find(|&n| is_full(commit(&store, &mut model, batch(n)))).unwrap();
    compare(&store, &model).unwrap();

    commit(&store, &mut model, (0..batches * 20).map(|n| (n, None))).unwrap();
    for number in batches..batches + batches / 3 {
        wait_until("there is space", || !is_full(commit(&store, &mut model, batch(number))));
    }
    drop(store);
    compare(&open(mount.0), &model).unwrap();
}
