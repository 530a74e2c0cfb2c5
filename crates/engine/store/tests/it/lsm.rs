//! The store on real files: compaction, damage, repair, installs and full disks.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_raft::types::Index;
use quorate_raft::types::on_disk::{FileInfo, Files, Pinned, Storage};
use quorate_store::{LsmStore, Reader, Slice, Store};

pub(crate) type Model = BTreeMap<Slice, Slice>;

fn try_open(directory: &Path) -> io::Result<LsmStore> {
    let store = LsmStore::new(1 << 20);
    store.open(directory).map(|()| store)
}

pub(crate) fn open(directory: &Path) -> LsmStore {
    try_open(directory).unwrap()
}

fn key(number: u32) -> Slice {
    format!("key {number:06}").into()
}

/// Bytes that cannot be compressed.
pub(crate) fn noise(seed: u32, len: usize) -> Slice {
    let mut rng = fastrand::Rng::with_seed(seed.into());
    std::iter::repeat_with(|| rng.u8(..)).take(len).collect()
}

pub(crate) fn commit(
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
        let metadata = entry.metadata().unwrap();
        if metadata.is_dir() {
            found.extend(files(&entry.path()));
        } else {
            found.insert(entry.path(), metadata.len());
        }
    }
    found
}

fn tables(directory: &Path) -> BTreeMap<PathBuf, u64> {
    files(&directory.join("tables"))
}

fn table_bytes(directory: &Path) -> u64 {
    tables(directory).values().sum()
}

fn live_bytes(model: &Model) -> u64 {
    model.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum()
}

/// Runs a full compaction to its end.
pub(crate) fn compact(store: &LsmStore) {
    let request = Index(store.compacted().0 + 1);
    store.compact(request);
    settle(store);
    assert!(store.compacted() == request, "the compaction is complete");
}

/// Runs all compactions that are due.
pub(crate) fn settle(store: &LsmStore) {
    while store.compact_step().unwrap() {}
}

#[test]
#[ignore = "needs a long run"]
fn compactions_bound_the_number_of_files_and_change_no_result() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = open(directory.path());
    let mut model = Model::new();
    let mut rng = fastrand::Rng::with_seed(1);
    let mut views = Vec::new();
    for round in 0..150 {
        let changes = (0..20).map(|_| {
            let value = rng.choice([None, Some(0), Some(30), Some(9_000)]).unwrap();
            (rng.u32(..100), value.map(|len| noise(rng.u32(..), len)))
        });
        commit(&store, &mut model, changes).unwrap();
        store.compact_step().unwrap();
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
    settle(&store);
    assert!(tables(directory.path()).len() <= 6, "the tables are merged");
}

/// The sizes of the index and of the partitions of indexes and filters matter only here.
#[test]
#[ignore = "needs a long run"]
fn ranges_start_and_end_anywhere_in_a_large_table() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    let mut model = Model::new();
    commit(&store, &mut model, (0..8_000).map(|n| (2 * n, Some(noise(n, 200))))).unwrap();
    commit(&store, &mut model, (0..200).map(|n| (2 * n + 1, Some(noise(n, 20_000))))).unwrap();
    commit(&store, &mut model, (0..200).map(|n| (2 * n + 1, None))).unwrap();
    compact(&store);
    for from in (0..16_000).step_by(3) {
        assert_eq!(store.get(&key(from)).unwrap().as_ref(), model.get(&key(from)));
        if let Some(start) = store.step_back(&[], &key(from)).unwrap() {
            assert!(start < key(from) && store.records(&start, &key(from)).count() <= 100);
        } else {
            assert_eq!(model.range(..key(from)).next(), None);
        }
        let found = store.range(&key(from), &key(from + 3)).map(|entry| entry.unwrap().0);
        assert!(found.eq(model.range(key(from)..key(from + 3)).map(|(key, _)| key.clone())));
    }
}

#[test]
fn many_small_commits_leave_few_files() {
    let directory = fast_directory();
    let store = open(directory.path());
    let mut model = Model::new();
    // No two commits overlap, so nothing but the size of their files is a reason to merge them.
    for round in 0..500 {
        commit(&store, &mut model, [(round, Some(noise(round, 100)))]).unwrap();
        assert!(tables(directory.path()).len() <= 64, "a commit compacts if nobody else does");
    }
    settle(&store);
    assert!(tables(directory.path()).len() <= 3, "the tables are merged");
    compare(&store, &model).unwrap();
}

#[test]
fn compactions_do_not_rewrite_a_tree_whose_keys_only_grow() {
    let directory = fast_directory();
    let store = LsmStore::new(1 << 20).with_tree_per_first_byte();
    store.open(directory.path()).unwrap();
    let mut model = Model::new();
    let mut log = BTreeMap::new();
    for round in 0..8 {
        let events = (round * 20..(round + 1) * 20).map(|n| (key(n), noise(n, 10_000)));
        let others = ["a", "z"].map(|key| (key.into(), noise(round, 10)));
        let changes: Model = events.chain(others).collect();
        store.commit(&mut changes.clone().into_iter().map(|(k, value)| (k, Some(value)))).unwrap();
        model.extend(changes);
        settle(&store);
        log.extend(tables(directory.path()).into_iter().filter(|(_, bytes)| *bytes > 100_000));
    }
    compact(&store);
    assert_eq!(log.len(), 8);
    assert!(log.keys().all(|path| path.exists()));
    assert_eq!(tables(directory.path()).len(), 8 + 2);
    compare(&store, &model).unwrap();
}

#[test]
#[ignore = "needs a long run"]
fn deleted_values_are_reclaimed_when_no_view_needs_them() {
    // Files that are dead, and files that are partly dead.
    for is_deleted in [|n| n < 900, |n| n % 10 != 0] {
        let directory = fast_directory();
        let store = open(directory.path());
        let mut model = Model::new();
        for batch in (0..1_000).step_by(50).map(|start| start..start + 50) {
            commit(&store, &mut model, batch.map(|n| (n, Some(noise(n, 4_000))))).unwrap();
        }
        let view = store.view();
        let old_model = model.clone();
        let deletions = (0..1_000).filter(|&n| is_deleted(n)).map(|n| (n, None));
        commit(&store, &mut model, deletions).unwrap();
        let bound = live_bytes(&model) * 3 / 2 + (256 << 10);
        settle(&store);
        assert!(
            store.pin().unwrap().list().iter().map(|file| file.bytes).sum::<u64>() <= bound,
            "the deletions are merged"
        );
        assert!(table_bytes(directory.path()) > live_bytes(&old_model));
        compare(&*view, &old_model).unwrap();
        drop(view);
        settle(&store);
        assert!(table_bytes(directory.path()) <= bound, "the space is free");
        compare(&store, &model).unwrap();
        drop(store);
        compare(&open(directory.path()), &model).unwrap();
    }
}

/// There is too little garbage here for the store to remove it by itself.
#[test]
fn compact_frees_the_space_immediately_and_leaves_deleted_data_in_no_file() {
    let directory = fast_directory();
    let store = open(directory.path());
    let mut model = Model::new();
    commit(&store, &mut model, (0..100).map(|n| (n, Some(noise(n, 2_000))))).unwrap();
    let is_stored = |n| {
        let marker = &noise(n, 2_000)[1_000..1_032];
        let mut contents = files(directory.path()).into_keys().flat_map(fs::read);
        contents.any(|bytes| bytes.windows(marker.len()).any(|window| window == marker))
    };
    let view = store.view();
    commit(&store, &mut model, (0..100).filter(|n| n % 10 != 0).map(|n| (n, None))).unwrap();
    assert!(is_stored(55));

    store.compact(Index(7));
    settle(&store);
    assert!(store.pin().unwrap().list().len() == 2, "the runs are merged");
    assert_eq!(store.compacted(), Index(0), "the view keeps the old file");
    drop(view);
    settle(&store);
    assert!(store.compacted() == Index(7), "the compaction is complete");
    compact(&store);
    assert!(!is_stored(55) && is_stored(50));
    assert!(table_bytes(directory.path()) <= live_bytes(&model) * 3 / 2);
    drop(store);
    let store = open(directory.path());
    assert_eq!(store.compacted(), Index(8));
    compare(&store, &model).unwrap();
}

#[test]
fn clear_removes_the_files_when_no_view_needs_them() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    let mut model = Model::new();
    commit(&store, &mut model, [(1, Some(noise(1, 8_000)))]).unwrap();
    store.clear().unwrap();
    assert_eq!(table_bytes(directory.path()), 0);

    commit(&store, &mut model, [(1, Some(noise(2, 8_000)))]).unwrap();
    let view = store.view();
    store.clear().unwrap();
    compare(&*view, &model).unwrap();
    compare(&store, &Model::new()).unwrap();
    drop(view);
    settle(&store);
    assert!(table_bytes(directory.path()) == 0, "the files are removed");
}

/// Creates a store with two tables, and returns its contents and its files.
fn small_store(directory: &Path) -> (Model, BTreeMap<PathBuf, Vec<u8>>) {
    let store = open(directory);
    let mut model = Model::new();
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

/// Flips a bit in the first block of a file.
fn flip_bit(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    bytes[20] ^= 1;
    fs::write(path, bytes).unwrap();
}

/// Each detection syncs a directory, which takes no time in memory.
fn fast_directory() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

/// A read verifies only the parts of a file that it needs, but `verify` covers every byte.
#[test]
fn a_flipped_byte_is_detected_or_harmless() {
    let directory = fast_directory();
    let (model, originals) = small_store(directory.path());
    let mut detected = 0;
    let mut total = 0;
    for (path, original) in &originals {
        for at in 0..original.len() {
            let mut bytes = original.clone();
            bytes[at] ^= 1;
            fs::write(path, bytes).unwrap();
            let error = LsmStore::verify(directory.path()).unwrap_err();
            assert!(error.to_string().contains(path.to_str().unwrap()), "{error}");
            detected += u32::from(is_detected(directory.path(), &model));
            total += 1;
        }
        fs::write(path, original).unwrap();
    }
    assert_eq!(LsmStore::verify(directory.path()).unwrap(), table_bytes(directory.path()));
    assert!(detected > total * 9 / 10, "{detected} of {total}");
    assert!(!is_detected(directory.path(), &model));
}

#[test]
fn a_missing_or_truncated_file_is_detected() {
    let directory = fast_directory();
    let (model, originals) = small_store(directory.path());
    assert_eq!(originals.len(), 3, "{:?}", originals.keys());
    for (path, original) in &originals {
        fs::remove_file(path).unwrap();
        assert!(is_detected(directory.path(), &model), "{path:?}");
        for len in [0, 7, original.len() / 2] {
            fs::write(path, &original[..len]).unwrap();
            assert!(is_detected(directory.path(), &model), "{path:?} at {len}");
        }
        fs::write(path, original).unwrap();
    }
    let (folder, aside) = (directory.path().join("tables"), directory.path().join("aside"));
    fs::rename(&folder, &aside).unwrap();
    assert!(is_detected(directory.path(), &model));
    fs::rename(&aside, &folder).unwrap();
    assert!(!is_detected(directory.path(), &model));
}

#[test]
fn damage_fails_only_its_reads_and_is_remembered_until_it_is_gone() {
    let directory = fast_directory();
    let (mut model, _) = small_store(directory.path());
    let path = directory.path().join("tables/0");
    flip_bit(&path);
    let store = open(directory.path());
    assert!(!store.is_damaged());
    let error = store.get(&key(2)).unwrap_err();
    assert!(error.to_string().contains("tables/0 is damaged"), "{error}");
    assert_eq!(store.get(&key(3)).unwrap().as_ref(), model.get(&key(3)));
    commit(&store, &mut model, [(5, Some("c".into()))]).unwrap();
    drop(store);
    assert!(open(directory.path()).is_damaged());

    flip_bit(&path);
    let store = open(directory.path());
    assert!(!store.is_damaged(), "the file is intact again");
    compare(&store, &model).unwrap();

    // The cache would hide the damage.
    drop(store);
    let store = open(directory.path());
    flip_bit(&path);
    assert!(store.get(&key(2)).is_err() && store.is_damaged());
    store.clear().unwrap();
    assert!(!store.is_damaged());
}

/// Commits must not wait for the runs that damage keeps from being merged.
#[test]
#[ignore = "needs a long run"]
fn commits_continue_after_a_compaction_has_met_damage() {
    let directory = fast_directory();
    let mut model = Model::new();
    let store = open(directory.path());
    commit(&store, &mut model, (0..1_000).map(|n| (n, Some(noise(n, 100))))).unwrap();
    let path = directory.path().join("tables/0");
    flip_bit(&path);

    // Replacing this much makes a merge of all runs due. None of it is in the damaged block.
    for round in 0..130 {
        let replaced = (500..700).map(|n| (n, Some(noise(n + round, 100))));
        commit(&store, &mut model, replaced.chain([(700 + round, None)])).unwrap();
    }
    assert!(store.is_damaged(), "a compaction has found the damage");
    for round in 0..100 {
        let changes = [(500, Some(noise(round, 100))), (600, None), (900 + round, None)];
        commit(&store, &mut model, changes).unwrap();
    }
    settle(&store);
    assert!(tables(directory.path()).len() < 10, "the newer runs are merged");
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
    fs::remove_file(directory.path().join("manifest")).unwrap();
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
fn a_stray_file_is_ignored_and_left_alone() {
    let directory = fast_directory();
    let (model, _) = small_store(directory.path());
    let in_tables = ["tables/0.bak", "tables/00", "tables/.nfs0001", "tables/9/file"];
    for name in in_tables.into_iter().chain(["manifest.bak", "notes.txt", "lost+found/file"]) {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, "").unwrap();
        let before = files(directory.path());
        compare(&open(directory.path()), &model).unwrap();
        assert_eq!(files(directory.path()), before, "{name}");
    }
}

#[test]
fn a_scrub_finds_a_flipped_bit_that_no_read_has_met_and_rewrites_a_bad_manifest() {
    let directory = fast_directory();
    let (model, _) = small_store(directory.path());
    let store = open(directory.path());
    let scrub = || std::iter::from_fn(|| store.scrub()).sum::<u64>();
    assert_eq!(scrub(), table_bytes(directory.path()));
    flip_bit(&directory.path().join("manifest"));
    scrub();
    assert!(!store.is_damaged());
    LsmStore::verify(directory.path()).unwrap();
    compare(&store, &model).unwrap();

    flip_bit(&directory.path().join("tables/1"));
    assert!(!store.is_damaged());
    scrub();
    assert!(store.is_damaged());
    let pinned = store.pin().unwrap();
    assert_eq!((0..3).filter(|file| pinned.verify(*file).is_err()).count(), 1);
}

/// The damaged file may be the older or the newer run, or both, and hold values and tombstones.
#[test]
fn a_repair_restores_the_entries_of_damaged_files_from_a_peer() {
    for damaged in [&["0"][..], &["1"], &["0", "1"]] {
        for is_missing in [false, true] {
            let directories = [(); 2].map(|()| fast_directory());
            let mut model = Model::new();
            for directory in &directories {
                let store = open(directory.path());
                commit(&store, &mut model, (0..600).map(|n| (n, Some(noise(n, 100))))).unwrap();
                let change = |n: u32| (n, n.is_multiple_of(2).then(|| noise(n + 1_000, 100)));
                commit(&store, &mut model, (100..700).step_by(3).map(change)).unwrap();
            }
            let directory = directories[0].path();
            for path in damaged.iter().map(|id| directory.join("tables").join(id)) {
                if is_missing { fs::remove_file(path).unwrap() } else { flip_bit(&path) }
            }
            let store = open(directory);
            let peer = open(directories[1].path()).pin().unwrap();
            while store.scrub().is_some() {}
            let pinned = store.pin().unwrap();
            // The repair must not undo what is committed after its checkpoint.
            commit(&store, &mut model, [(1, None), (103, Some("new".into()))]).unwrap();

            pinned.repair(&mut |_, _| Err(io::Error::other("no peer"))).unwrap_err();
            assert!(store.is_damaged());
            pinned.repair(&mut |from, to| peer.scan(from, Some(to), 1_000)).unwrap();
            assert!(!store.is_damaged());
            compare(&store, &model).unwrap();
            drop(pinned);
            compact(&store);
            drop(store);
            LsmStore::verify(directory).unwrap();
            compare(&open(directory), &model).unwrap();
        }
    }
}

/// The files of a checkpoint on another host, of which one may be unreadable.
pub(crate) struct Remote<'a>(pub(crate) &'a dyn Pinned, pub(crate) Option<usize>);

impl Files for Remote<'_> {
    fn list(&self) -> &[FileInfo] {
        self.0.list()
    }

    fn read(&self, file: usize, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        if self.1 == Some(file) {
            return Err(io::Error::other("unreadable"));
        }
        self.0.read(file, offset, buffer)
    }
}

#[test]
fn an_install_replaces_everything_or_nothing() {
    let source = fast_directory();
    let directory = fast_directory();
    let peer = open(source.path());
    let mut new = Model::new();
    commit(&peer, &mut new, (3..300).map(|n| (n, Some(noise(n, 4_000))))).unwrap();
    commit(&peer, &mut new, [(4, None)]).unwrap();
    let pinned = peer.pin().unwrap();
    // The pin keeps its files.
    peer.clear().unwrap();

    let (old, originals) = small_store(directory.path());
    for failing in 0..pinned.list().len() {
        let store = open(directory.path());
        store.install(&Remote(&*pinned, Some(failing))).unwrap_err();
        compare(&store, &old).unwrap();
        assert!(files(directory.path()).keys().eq(originals.keys()));
    }
    for is_linked in [false, true] {
        let store = open(directory.path());
        let view = store.view();
        let copied = Remote(&*pinned, None);
        store.install(if is_linked { &*pinned } else { &copied }).unwrap();
        compare(&store, &new).unwrap();
        compare(&*view, &old).unwrap();
        drop((view, store));
        compare(&open(directory.path()), &new).unwrap();
        assert_eq!(tables(directory.path()).len(), pinned.list().len() - 1);

        // This is the state just before the manifest is replaced.
        originals.iter().for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
        compare(&open(directory.path()), &old).unwrap();
        assert!(files(directory.path()).keys().eq(originals.keys()));
    }
}

#[test]
fn files_of_an_unfinished_commit_are_ignored_and_removed() {
    let directory = tempfile::tempdir().unwrap();
    let (mut model, originals) = small_store(directory.path());
    let store = open(directory.path());
    commit(&store, &mut model.clone(), [(2, None), (5, Some(noise(5, 8_000)))]).unwrap();
    drop(store);
    // This is the state just before the manifest is replaced.
    originals.iter().for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    fs::write(directory.path().join("manifest.tmp"), "").unwrap();
    fs::write(directory.path().join("tables/77"), &*noise(7, 100)).unwrap();
    fs::remove_file(directory.path().join("reserve")).unwrap();

    let store = open(directory.path());
    assert!(files(directory.path()).keys().eq(originals.keys()));
    commit(&store, &mut model, [(6, Some(noise(6, 8_000)))]).unwrap();
    compare(&store, &model).unwrap();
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
    let store = open(mount.0);
    let mut model = Model::new();
    let batch = |number: u32| (number * 40..(number + 1) * 40).map(|n| (n, Some(noise(n, 8_000))));
    let is_full = |result: io::Result<()>| {
        result.inspect_err(|error| assert_eq!(error.kind(), ErrorKind::StorageFull)).is_err()
    };
    let batches = (0..100).find(|&n| is_full(commit(&store, &mut model, batch(n)))).unwrap();
    compare(&store, &model).unwrap();

    commit(&store, &mut model, (0..batches * 20).map(|n| (n, None))).unwrap();
    for number in batches..batches + batches / 3 {
        settle(&store);
        assert!(!is_full(commit(&store, &mut model, batch(number))), "there is space");
    }
    drop(store);
    compare(&open(mount.0), &model).unwrap();
}

/// An operator may put a copy back that is read-only. Root could write to it all the same, so this
/// looks at the mode of the descriptor.
#[test]
#[cfg(target_os = "linux")]
fn tables_are_opened_read_only() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().canonicalize().unwrap();
    commit(&open(&path), &mut Model::new(), [(1, Some(noise(1, 100)))]).unwrap();
    let _store = open(&path);
    let mut links = fs::read_dir("/proc/self/fd").unwrap().map(|entry| entry.unwrap().path());
    let link = links.find(|link| link.read_link().is_ok_and(|to| to == path.join("tables/0")));
    assert!(link.unwrap().symlink_metadata().unwrap().permissions().readonly());
}
