//! The files in `golden/` pin the format of `docs/internals/store-format.md`.
//!
//! `QUORATE_PAGE_UPDATE=1` writes them again. That is harmless only if this build still reads the
//! old ones, as after a change to the compressor. Otherwise the format version must rise.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use quorate_raft::types::on_disk::Storage;
use quorate_raft::types::{FIRST_FORMAT, Index};
use quorate_sim::disk::SimDisk;
use quorate_sim::rng::Rng;
use quorate_store::{LsmTuning, Reader, Store};
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128};

use crate::simulated::{Changes, TINY, open, read_all};

const TUNING: LsmTuning = LsmTuning { block_bytes: 80, min_file_bytes: 1 << 20, ..TINY };
const TABLE: &str = "tables/0";

/// These make two partitions, blocks with and without compression, and one with two restart points.
fn entries() -> Changes {
    let value = |number: u8| match number {
        0..10 => None,
        10..20 => Some("".into()),
        20..28 => Some(vec![number; 200].into()),
        _ => Some((0..number).collect()),
    };
    (0..32).map(|number| (format!("key {number:02}").into(), value(number))).collect()
}

fn golden(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/golden").join(name)
}

/// The golden manifest lacks its version and checksum, because other formats raise that version too.
fn golden_disk() -> SimDisk {
    let mut manifest = vec![FIRST_FORMAT];
    manifest.extend(fs::read(golden("manifest.bin")).unwrap());
    manifest.extend(xxh3_128(&manifest).to_le_bytes());
    let disk = SimDisk::new(Rng::new(0));
    disk.overwrite("manifest", &manifest);
    disk.overwrite(TABLE, &fs::read(golden("table.bin")).unwrap());
    disk
}

#[test]
fn this_build_writes_the_golden_files() {
    let disk = SimDisk::new(Rng::new(0));
    open(&disk, TUNING).unwrap().commit(&mut entries().into_iter()).unwrap();
    if std::env::var_os("QUORATE_PAGE_UPDATE").is_some() {
        let manifest = disk.contents("manifest").unwrap();
        fs::write(golden("manifest.bin"), &manifest[1..manifest.len() - 16]).unwrap();
        fs::write(golden("table.bin"), disk.contents(TABLE).unwrap()).unwrap();
    }
    for name in [TABLE, "manifest"] {
        assert_eq!(disk.contents(name), golden_disk().contents(name), "{name}");
    }
}

#[test]
fn this_build_reads_the_golden_files() {
    let store = open(&golden_disk(), LsmTuning::default()).unwrap();
    assert_eq!(store.records(b"k", b"l").collect::<io::Result<Changes>>().unwrap(), entries());
    for (key, value) in entries() {
        assert_eq!(store.get(&key).unwrap(), value);
    }
    store.pin().unwrap().verify(0).unwrap();
}

/// A checksum would stop almost all damage before it reaches the decoder, so this test corrects it.
#[test]
#[ignore = "needs a long run"]
fn a_malformed_block_with_a_valid_checksum_causes_no_panic() {
    let intact = golden_disk();
    let table = intact.contents(TABLE).unwrap();
    let entries = entries();
    let mut refused = 0;
    let mut start = 0;
    while start < table.len() - 16 {
        let checksum =
            |table: &[u8], end| xxh3_64_with_seed(&table[start..end], start as u64).to_le_bytes();
        let end = (start..table.len())
            .find(|&end| table[end..].starts_with(&checksum(&table, end)))
            .unwrap();
        for (at, mask) in (start..end).flat_map(|at| [1, 8, 0x80, 0xff].map(|mask| (at, mask))) {
            let mut table = table.clone();
            table[at] ^= mask;
            let checksum = checksum(&table, end);
            table[end..end + 8].copy_from_slice(&checksum);
            let disk = intact.fork(Rng::new(0));
            disk.overwrite(TABLE, &table);

            let store = open(&disk, TUNING).unwrap();
            store.compact(Index(1));
            let view = store.view();
            let mut results = vec![store.compact_step().map(drop), read_all(&store).map(drop)];
            results.extend(entries.keys().map(|key| view.get(key).map(drop)));
            refused += usize::from(results.iter().any(Result::is_err));
            for error in results.into_iter().filter_map(Result::err) {
                assert_eq!(error.kind(), ErrorKind::InvalidData, "{error}");
            }
        }
        start = end + 8;
    }
    assert!(refused > table.len(), "only {refused} were refused");
}
