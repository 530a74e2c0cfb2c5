//! Whatever is written and deleted, the files stay within about 1.5 times the live data.

use quorate_raft::types::on_disk::Storage;
use quorate_sim::disk::SimDisk;
use quorate_sim::rng::Rng;
use quorate_store::{LsmTuning, Slice, Store};

use crate::lsm::{Model, noise, settle};
use crate::simulated::{Changes, apply, open, read_all, seeds, tables};

const TUNING: LsmTuning = LsmTuning {
    block_bytes: 1 << 10,
    min_file_bytes: 16 << 10,
    min_run_bytes: 2 << 10,
    min_garbage_bytes: 2 << 10,
};
/// Merges are due at 1.5. The rest is for the error of sampling.
const MAX_RATIO: f64 = 1.7;

fn table_bytes(disk: &SimDisk) -> u64 {
    tables(disk).iter().map(|name| disk.contents(name).unwrap().len() as u64).sum()
}

/// The size of a store that has nothing but these entries.
fn needed_bytes(model: &Model) -> u64 {
    let disk = SimDisk::new(Rng::new(0));
    let mut entries = model.clone().into_iter().map(|(key, value)| (key, Some(value)));
    open(&disk, TUNING).unwrap().commit(&mut entries).unwrap();
    table_bytes(&disk)
}

/// Writes, shrinks or deletes a share of a range of keys. A few values may be far larger than the
/// others, and some compress well.
fn draw_changes(rng: &mut fastrand::Rng, noise: &[u8]) -> Changes {
    let start = rng.u16(..1_000);
    let keys = start..start + rng.choice([50, 300, 1_000]).unwrap();
    let percent = rng.choice([10, 50, 90, 100]).unwrap();
    let large_per_mille = rng.choice([0, 0, 5, 30]).unwrap();
    let kind = rng.u8(..5);
    let mut changes = Changes::new();
    for number in keys {
        let len = if rng.u32(..1_000) < large_per_mille { 20_000 } else { rng.usize(..60) };
        let value = match kind {
            0 | 1 => None,
            2 => Some(vec![0; len].into()),
            _ => Some(Slice::new(&noise[rng.usize(..noise.len() - len)..][..len])),
        };
        if rng.u8(..100) < percent {
            changes.insert(Slice::fused(b"k", &number.to_be_bytes()), value);
        }
    }
    changes
}

#[test]
#[ignore = "needs a long run"]
fn the_files_stay_within_about_one_and_a_half_times_the_live_data() {
    let noise = noise(0, 200_000);
    let mut worst = 0.0_f64;
    for seed in seeds(1..6) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let disk = SimDisk::new(Rng::new(seed));
        let mut store = open(&disk, TUNING).unwrap();
        let mut model = Model::new();
        for round in 0..40 {
            let changes = draw_changes(&mut rng, &noise);
            apply(&mut model, &changes);
            store.commit(&mut changes.into_iter()).unwrap();
            store.compact_step().unwrap();
            if rng.u8(..4) == 0 {
                drop(store);
                disk.crash();
                store = open(&disk, TUNING).unwrap();
            }
            if rng.bool() {
                settle(&store);
                let bytes = table_bytes(&disk).saturating_sub(TUNING.min_garbage_bytes);
                let ratio = bytes as f64 / needed_bytes(&model).max(1) as f64;
                assert!(
                    ratio <= MAX_RATIO,
                    "space is bounded, seed {seed}, round {round}: {ratio}"
                );
                worst = worst.max(ratio);
            }
        }
        assert!(read_all(&store).unwrap() == model, "seed {seed}");
    }
    println!("the files had at most {worst:.2} times the size of the live data");
}

#[test]
fn the_reserve_shrinks_with_the_store() {
    let disk = SimDisk::new(Rng::new(0));
    let store = open(&disk, TUNING).unwrap();
    let key = |number: u32| Slice::fused(b"k", &number.to_be_bytes());
    let mut entries = (0..1_000).map(|number| (key(number), Some(noise(number, 1_000))));
    store.commit(&mut entries).unwrap();
    let reserved_bytes = || disk.contents("reserve").unwrap().len() as u64;
    assert!(reserved_bytes() >= 4 * TUNING.min_file_bytes);

    store.commit(&mut (5..1_000).map(|number| (key(number), None))).unwrap();
    settle(&store);
    assert!(reserved_bytes() <= 2 * table_bytes(&disk), "{} bytes", reserved_bytes());
}
