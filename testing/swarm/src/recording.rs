//! A recorded log gives the same replies and the same table for as long as the feature level stays.
//!
//! `recording/log.lz4` has the entries of some runs, so that a change to the generator changes nothing
//! here. It is drawn again if it is missing. `recording/results.txt` has the hashes of their results.

use std::cell::RefCell;
use std::fs;
use std::path::Path;

use quorate_machine::{Command, Definition, Limits, MAX_FEATURE_LEVEL, Registry};
use quorate_raft::types::EntryId;
use quorate_replica::state_machine::{Context, StateMachine};
use quorate_sim::rng::{HASH_START, hash_bytes};

use crate::checked::{apply, decode, encode, snapshot};
use crate::run::{Cost, Runner};
use crate::setup::{Scope, Setup};

/// The feature level of the last release. Its results never change.
const RELEASED_LEVEL: u16 = 1;
const RUNS: usize = 24;
const ENTRIES_PER_RUN: usize = 1_000;
/// The table is hashed after this many entries.
const ENTRIES_PER_LINE: usize = 100;

/// The term, the index, the timestamp and the epoch; the actor; and the command, unless it is a wake.
type Entry = ([u64; 4], Option<String>, Option<Vec<u8>>);

thread_local! {
    static LOG: RefCell<Vec<Entry>> = RefCell::default();
}

/// Adds an entry to the log of this thread.
pub(crate) fn note(context: &Context, command: Option<&Command>) {
    let Context { entry, timestamp_ms, epoch, actor, .. } = context.clone();
    let numbers = [entry.term.0, entry.index.0, timestamp_ms, epoch];
    LOG.with_borrow_mut(|log| log.push((numbers, actor, command.map(|it| encode(it).to_vec()))));
}

fn draw_logs() -> Vec<Vec<Entry>> {
    let mut runner = Runner::new(|work| {
        work();
        Cost::default()
    });
    let setups = (1..).map(|seed| (seed, Setup::draw(seed, Scope::of(seed))));
    let run = |(seed, mut setup): (u64, Setup)| {
        setup.limits = Limits::default();
        setup.twin = None;
        runner.run(seed, setup).unwrap();
        LOG.take().into_iter().take(ENTRIES_PER_RUN).collect()
    };
    setups.filter(|(_, setup)| setup.scope != Scope::Large).take(RUNS).map(run).collect()
}

/// No level excuses a definition that no longer loads.
fn assert_loads(command: &Command) {
    if let Command::Define(define) = command {
        for stored in &define.definitions {
            let loaded = Definition::from_canonical_json(&stored.canonical_json);
            loaded.expect("a new refusal belongs in `check/lint`, which spares stored definitions");
        }
    }
}

fn results(logs: &[Vec<Entry>]) -> String {
    let mut text = format!("level {MAX_FEATURE_LEVEL}\n");
    for (run, log) in logs.iter().enumerate() {
        let mut registry = Registry::new();
        for entries in log.chunks(ENTRIES_PER_LINE) {
            let mut replies = HASH_START;
            for ([term, index, time_ms, epoch], actor, command) in entries.iter().cloned() {
                let context = Context::new(EntryId::new(term, index), time_ms).with_epoch(epoch);
                let context = context.with_actor(actor).with_level(MAX_FEATURE_LEVEL);
                match command {
                    Some(command) => {
                        let command = decode(&command.into());
                        assert_loads(&command);
                        let reply = apply(&mut registry, &context, command);
                        replies = hash_bytes(replies, &encode(&reply));
                    }
                    None => registry.wake(&context),
                }
            }
            let (index, table) = (entries[0].0[1], hash_bytes(HASH_START, &snapshot(&registry)));
            text +=
                &format!("run {run} from {index}: replies {replies:016x}, table {table:016x}\n");
        }
    }
    text
}

#[test]
fn a_recorded_log_gives_the_same_results() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("recording");
    let (log, hashes) = (directory.join("log.lz4"), directory.join("results.txt"));
    let is_released = MAX_FEATURE_LEVEL == RELEASED_LEVEL;
    let updates = std::env::var_os("SWARM_RECORD").is_some() && !is_released;
    if updates && !log.exists() {
        let bytes = postcard::to_stdvec(&draw_logs()).unwrap();
        fs::write(&log, lz4_flex::compress_prepend_size(&bytes)).unwrap();
    }
    let bytes = lz4_flex::decompress_size_prepended(&fs::read(log).unwrap()).unwrap();
    let found = results(&postcard::from_bytes::<Vec<_>>(&bytes).unwrap());
    if updates {
        fs::write(&hashes, &found).unwrap();
    }
    let advice = if is_released {
        "the level is released, so raise `MAX_FEATURE_LEVEL`, or undo the change"
    } else {
        "if that is intended, list it in the changelog, and run this test with SWARM_RECORD=1"
    };
    let recorded = fs::read_to_string(hashes).unwrap();
    for (found, recorded) in found.lines().zip(recorded.lines()) {
        assert_eq!(found, recorded, "`apply` has changed; {advice}");
    }
    assert_eq!(found.lines().count(), recorded.lines().count(), "results.txt does not fit the log");
}
