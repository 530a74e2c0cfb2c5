//! Upgrades to a new feature level, amid crashes, partitions and changes of the members.

use quorate_sim::faults::class::{CLASSES, Class};
use quorate_sim::runner::profile::Profile;
use quorate_sim::world::trace::TraceMode;
use quorate_sim::world::{Report, World};

/// The faults that lose or damage data, or that pose as a member.
const EXCLUDED: [Class; 9] = [
    Class::BitRot,
    Class::Misdirect,
    Class::MisdirectedRead,
    Class::LostWrite,
    Class::Wipe,
    Class::Corruption,
    Class::DiskRollback,
    Class::SecondProcess,
    Class::Forgery,
];

/// `FULL_STOP_SEEDS=FIRST..END` selects other seeds. A single one prints its trace if it fails.
#[test]
fn all_nodes_end_with_one_state_and_no_result_changes_in_silence() {
    let seeds = std::env::var("FULL_STOP_SEEDS").unwrap_or("1..61".to_owned());
    let (first, end) = seeds.split_once("..").expect("a range");
    let seeds = first.parse().unwrap()..end.parse().unwrap();
    let is_single = seeds.clone().count() == 1;
    let mut sum = Report::default();
    let mut failures = Vec::new();
    for seed in seeds {
        let mut profile = Profile { calm: false, ..Profile::draw(seed) };
        for (class, weight) in CLASSES.iter().zip(&mut profile.faults.weights) {
            *weight = if EXCLUDED.contains(class) { 0 } else { *weight };
            *weight += u64::from(*class == Class::Kill);
        }
        let trace = if is_single { TraceMode::Keep } else { TraceMode::Off };
        let mut world = World::with_profile(seed, profile, trace).with_full_stop(seed);
        match world.run() {
            Ok(report) => sum.add(&report),
            Err(violation) => {
                failures.extend_from_slice(world.trace().lines());
                failures.push(format!("seed {seed}: {violation}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    for event in [
        "exact",
        "replay",
        "begun without a voter",
        "old release started again",
        "own checkpoint discarded",
        "power lost while storing the baseline",
    ] {
        let count = sum.counters.get(format!("full stop: {event}").as_str());
        println!("{event}: {count:?}");
        assert!(count.is_some() || is_single, "{event}");
    }
}
