//! Damages the files of stopped nodes at random, a thousand times, and opens the log each time.
//! Opening must never lose acknowledged data silently or return an older state; `support/oracle.rs`
//! checks this. The files come from a log on the real disk, with rotation, truncation, votes,
//! snapshots, compaction and installs.
//!
//! `cargo test -p quorate-wal --test it damaged_files -- --nocapture` prints the outcomes for each
//! kind of damage. With `QUORATE_DAMAGES=20` the tests make twenty times as many runs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use quorate_raft::entry::Entry;
use quorate_raft::types::{EntryId, NodeId};
use quorate_sim::rng::Rng;
use quorate_wal::{DataDir, Identity, Log, Owner, RealDisk};

use crate::crash::snapshot::{Model, state_len};
use crate::support::fixtures::{CLUSTER, START, commands, members, options, persist, vote};
use crate::support::oracle::{INCARNATION, Outcome, Truth};
use crate::support::unsynced_disk::Unsynced;

/// The files of a directory.
type Files = BTreeMap<String, Vec<u8>>;

/// A directory of a stopped node.
struct Directory {
    files: Files,
    /// Earlier contents of files, including deleted ones.
    older: Vec<(String, Vec<u8>)>,
    truth: Truth,
    /// Earlier acknowledged states of the node. After a crash, a disk that ignores syncs may fall
    /// back to one of them.
    earlier: Vec<Truth>,
    closed: bool,
}

/// A way to damage files.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Damage {
    BitFlip,
    Truncation,
    SwappedFiles,
    ZeroedSector,
    DeletedFile,
    OlderCopy,
    SwappedSectors,
}

const DAMAGES: [Damage; 7] = [
    Damage::BitFlip,
    Damage::Truncation,
    Damage::SwappedFiles,
    Damage::ZeroedSector,
    Damage::DeletedFile,
    Damage::OlderCopy,
    Damage::SwappedSectors,
];

/// Runs a node that writes its directory, and stops it.
fn written(seed: u64, closed: bool) -> Directory {
    let Place { root, disk, _dir } = Place::new();
    let mut rng = Rng::stream(seed, "files");
    let data = DataDir::open(disk.clone()).unwrap();
    let wanted = Owner { cluster: CLUSTER, node: NodeId::new(1) };
    let (mut identity, _) = Identity::open_or_create(&data, wanted, INCARNATION).unwrap();
    let (mut log, _) = Log::open(data, options(SEGMENT_BYTES)).unwrap();
    let mut model = Model::new();
    let mut peers = BTreeMap::new();
    let mut older: Vec<(String, Vec<u8>)> = Vec::new();
    let mut earlier: Vec<Truth> = Vec::new();
    for step in 0..STEPS {
        if step % 11 == 3 {
            peers.insert(2 + step as u64, 100 + u128::from(seed));
            identity.remember(NodeId::new(2 + step as u64), 100 + u128::from(seed), START).unwrap();
        }
        if step % 13 == 7 {
            model.sync(&mut log).unwrap();
            if rng.chance(500) {
                log.close().unwrap();
            } else {
                drop(log);
            }
            older.extend(read(&root));
            log =
                Log::open(DataDir::open(disk.clone()).unwrap(), options(SEGMENT_BYTES)).unwrap().0;
            model.restart();
        }
        model.step(&mut log, &mut rng).unwrap();
        if step % 5 == 4 {
            model.sync(&mut log).unwrap();
            older.extend(read(&root));
        }
        earlier.push(truth(&model, &peers));
    }
    model.sync(&mut log).unwrap();
    let truth = truth(&model, &peers);
    if closed {
        log.close().unwrap();
    } else {
        drop(log);
    }
    let files = read(&root);
    older.retain(|(name, bytes)| files.get(name) != Some(bytes));
    older.dedup();
    Directory { files, older, truth, earlier, closed }
}

fn truth(model: &Model, peers: &BTreeMap<u64, u128>) -> Truth {
    let state = model.last().clone();
    Truth { hard_state: state.hard_state, entries: state.entries, peers: peers.clone(), state_len }
}

/// All files of a directory except the lock.
fn read(root: &Path) -> Files {
    let mut files = Files::new();
    for directory in ["", "wal", "snapshot"] {
        for entry in std::fs::read_dir(root.join(directory)).unwrap() {
            let entry = entry.unwrap();
            let name = entry.file_name().into_string().unwrap();
            if entry.file_type().unwrap().is_file() && name != "LOCK" {
                let name = if directory.is_empty() { name } else { format!("{directory}/{name}") };
                files.insert(name, std::fs::read(entry.path()).unwrap());
            }
        }
    }
    files
}

/// A temporary data directory. Each test case fills it with a new set of damaged log files.
struct Place {
    root: PathBuf,
    disk: Unsynced,
    _dir: tempfile::TempDir,
}

impl Place {
    fn new() -> Place {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("node");
        let disk = Unsynced(RealDisk::open(&root).unwrap());
        Place { root, disk, _dir: dir }
    }

    /// Deletes everything in the test's data directory, and then writes `files` into the directory.
    fn write(&self, files: &Files) -> &Unsynced {
        std::fs::remove_dir_all(&self.root).unwrap();
        for directory in ["wal", "snapshot"] {
            std::fs::create_dir_all(self.root.join(directory)).unwrap();
        }
        for (name, bytes) in files {
            std::fs::write(self.root.join(name), bytes).unwrap();
        }
        &self.disk
    }
}

/// Damages the files. Returns false if nothing can be damaged in this way.
fn damage(files: &mut Files, older: &[(String, Vec<u8>)], way: Damage, rng: &mut Rng) -> bool {
    let names: Vec<String> = files.keys().cloned().collect();
    let pick = |rng: &mut Rng, len: usize| usize::try_from(rng.below(len as u64)).unwrap();
    let name = names[pick(rng, names.len())].clone();
    let bytes = files.get_mut(&name).unwrap();
    let before = bytes.clone();
    // Most of a small segment is empty. So in three of four runs, the damage is aimed at the
    // written part of the file.
    let written = bytes.chunks(SECTOR).rposition(|sector| sector.iter().any(|byte| *byte != 0));
    let sectors = bytes.len().div_ceil(SECTOR);
    let area = if rng.chance(750) { written.map_or(1, |last| last + 1) } else { sectors };
    let sector = |rng: &mut Rng| pick(rng, area.max(1)) * SECTOR;
    match way {
        Damage::BitFlip => {
            let at = pick(rng, bytes.len().min(area * SECTOR));
            bytes[at] ^= 1 << rng.below(8);
        }
        Damage::Truncation => bytes.truncate(pick(rng, before.len())),
        Damage::ZeroedSector => {
            let at = sector(rng);
            let end = before.len().min(at + SECTOR);
            bytes[at..end].fill(0);
        }
        Damage::SwappedSectors => {
            let one = sector(rng);
            let other = sector(rng);
            if one.max(other) + SECTOR <= before.len() {
                bytes[one..one + SECTOR].copy_from_slice(&before[other..other + SECTOR]);
                bytes[other..other + SECTOR].copy_from_slice(&before[one..one + SECTOR]);
            }
        }
        Damage::SwappedFiles => {
            let other = names[pick(rng, names.len())].clone();
            let content = files.insert(other.clone(), before.clone()).unwrap();
            let changed = content != before;
            files.insert(name, content);
            return changed;
        }
        Damage::DeletedFile => {
            files.remove(&name);
            return true;
        }
        Damage::OlderCopy => {
            let Some((name, content)) = older.get(pick(rng, older.len().max(1))) else {
                return false;
            };
            files.insert(name.clone(), content.clone());
            return true;
        }
    }
    *bytes != before
}

/// The number of runs for each kind of damage and each outcome.
#[derive(Default)]
struct Table(BTreeMap<(String, String), u64>);

impl Table {
    fn count(&mut self, way: String, outcome: String) {
        *self.0.entry((way, outcome)).or_default() += 1;
    }

    fn of(&self, outcome: &str) -> u64 {
        self.0.iter().filter(|((_, ended), _)| ended == outcome).map(|(_, count)| count).sum()
    }

    fn print(&self, title: &str) {
        println!("{title}");
        for ((way, outcome), count) in &self.0 {
            println!("  {way:16} {outcome:10} {count:5}");
        }
    }
}

/// In each run, applies `damages` random faults to a copy of a directory and starts a node on it.
/// Panics at the first silent loss or unsafe start.
fn run(directories: &[Directory], runs: u64, damages: usize, seed: u64) -> Table {
    let mut table = Table::default();
    let place = Place::new();
    let times =
        std::env::var("QUORATE_DAMAGES").ok().and_then(|times| times.parse().ok()).unwrap_or(1);
    let mut done = 0;
    let mut tried = 0;
    let runs = runs * times;
    while done < runs {
        tried += 1;
        let mut rng = Rng::stream(seed * 1_000_000 + tried, "damage");
        let directory = &directories[usize::try_from(tried).unwrap() % directories.len()];
        let mut files = directory.files.clone();
        let ways: Vec<Damage> =
            (0..damages).map(|_| DAMAGES[usize::try_from(rng.below(7)).unwrap()]).collect();
        if !ways.iter().all(|way| damage(&mut files, &directory.older, *way, &mut rng)) {
            continue;
        }
        done += 1;
        let way = if damages == 1 { format!("{:?}", ways[0]) } else { "two of them".to_owned() };
        let outcome = match directory.truth.check(place.write(&files), SEGMENT_BYTES) {
            Ok(outcome) => format!("{outcome:?}"),
            Err(what) => {
                let lies = [Damage::ZeroedSector, Damage::OlderCopy, Damage::SwappedSectors];
                let may_lie = !directory.closed && lies.contains(&ways[0]);
                let whole = |truth: &Truth| {
                    let outcome = truth.check(place.write(&files), SEGMENT_BYTES);
                    matches!(outcome, Ok(Outcome::Intact | Outcome::Warned))
                };
                let is_earlier = |earlier: &Truth| {
                    let peers = earlier.peers.clone();
                    whole(earlier) || whole(&Truth { peers, ..directory.truth.clone() })
                };
                let taken_back = may_lie && directory.earlier.iter().rev().any(is_earlier);
                assert!(
                    taken_back,
                    "run {tried}, {ways:?}: {what}\n{}",
                    difference(&directory.files, &files)
                );
                "TakenBack".to_owned()
            }
        };
        table.count(way, outcome);
    }
    table
}

/// The files that differ, with the offset of the first difference.
fn difference(sound: &Files, damaged: &Files) -> String {
    let names: std::collections::BTreeSet<&String> = sound.keys().chain(damaged.keys()).collect();
    let differ = names.into_iter().filter(|name| sound.get(*name) != damaged.get(*name));
    differ
        .map(|name| {
            let one = sound.get(name);
            let other = damaged.get(name);
            let lens = (one.map(Vec::len), other.map(Vec::len));
            let at = one
                .zip(other)
                .and_then(|(one, other)| one.iter().zip(other).position(|(a, b)| a != b));
            format!("{name}: lengths {lens:?}, first difference at {at:?}\n")
        })
        .collect()
}

fn directories(closed: bool) -> Vec<Directory> {
    (0..DIRECTORIES).map(|seed| written(seed, closed)).collect()
}

#[test]
#[ignore = "needs a long run"]
fn random_damage_never_loses_data_silently() {
    let directories = directories(true);
    let compacted = directories
        .iter()
        .filter(|directory| !directory.files.contains_key("wal/0000000000000001.seg"));
    let received = directories
        .iter()
        .filter(|directory| directory.files.keys().any(|name| name.ends_with(".received")));
    assert!(
        compacted.count() > 2 && received.count() > 2,
        "the samples include over two compacted logs and over two received snapshots"
    );
    let table = run(&directories, 1000, 1, 1);
    table.print("1,000 single damages to nodes that were stopped in order");
    for outcome in ["Intact", "Warned", "NeedsRepair", "Refused"] {
        assert!(table.of(outcome) > 30, "{outcome}: {}", table.of(outcome));
    }
    assert_eq!(table.of("TakenBack"), 0);
    let two = run(&directories, 200, 2, 2);
    two.print("200 pairs of damages");
}

/// If a node was killed and the disk then loses the very end of its log, recovery cannot detect the
/// loss. The recovered log must then equal an earlier state of the node.
#[test]
#[ignore = "needs a long run"]
fn after_a_crash_only_a_lost_tail_goes_undetected() {
    let directories = directories(false);
    let table = run(&directories, 400, 1, 3);
    table.print("400 single damages to nodes that were killed");
    let back = table.of("TakenBack");
    let all = table.0.values().sum::<u64>();
    assert!(back > 0 && back * 10 < all, "{back} of {all}");
}

/// Tests the test oracle itself: it must reject a log that has silently lost or changed entries, or
/// has forgotten a vote.
#[test]
fn oracle_detects_truncated_forgetful_and_rolled_back_logs() {
    let place = Place::new();
    let made = |votes: bool, entries: &[Entry]| {
        let disk = place.write(&Files::new()).clone();
        let wanted = Owner { cluster: CLUSTER, node: NodeId::new(1) };
        let data = DataDir::open(disk.clone()).unwrap();
        Identity::open_or_create(&data, wanted, INCARNATION).unwrap();
        let (mut log, _) = Log::open(data, options(SEGMENT_BYTES)).unwrap();
        let hard_state = if votes { vote(3, 2) } else { vote(3, 0) };
        persist(&mut log, 1, Some(hard_state), entries).unwrap();
        log.close().unwrap();
        disk
    };
    let entries: Vec<Entry> =
        std::iter::once(Entry::bootstrap(members())).chain(commands(1, 2..=9)).collect();
    let truth = Truth { hard_state: vote(3, 2), entries, peers: BTreeMap::new(), state_len };
    let check = |disk: &Unsynced, truth: &Truth| truth.check(disk, SEGMENT_BYTES).unwrap_err();
    assert_eq!(truth.check(&made(true, &truth.entries[1..]), SEGMENT_BYTES), Ok(Outcome::Intact));
    assert!(
        check(&made(true, &truth.entries[1..5]), &truth).contains("entries are gone"),
        "the oracle detects a truncated log"
    );
    assert!(
        check(&made(false, &truth.entries[1..]), &truth).contains("went back"),
        "the oracle detects a lost vote"
    );
    let mut other = truth.entries.clone();
    other[4].timestamp_ms += 1;
    assert!(
        check(&made(true, &other[1..]), &truth).contains("holds something else"),
        "the oracle detects a modified entry"
    );
    let mut terms = truth.clone();
    terms.entries[8].id = EntryId::new(2, 9);
    assert!(
        check(&made(true, &truth.entries[1..]), &terms).contains("gone"),
        "the oracle detects an entry with another term"
    );
    let mut peers = truth.clone();
    peers.peers.insert(2, 2);
    assert!(
        check(&made(true, &truth.entries[1..]), &peers).contains("forgotten"),
        "the oracle detects a lost peer"
    );
}

const DIRECTORIES: u64 = 12;
const STEPS: usize = 45;
const SEGMENT_BYTES: u64 = 6144;
const SECTOR: usize = 512;
