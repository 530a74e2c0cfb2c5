//! Whole runs in which leadership moves while nodes replay slowly and the members change.

use quorate_sim::faults::class::{CLASSES, Class};
use quorate_sim::runner::profile::{FaultRates, Limits, Profile, SECOND_US};
use quorate_sim::world::trace::TraceMode;
use quorate_sim::world::{Report, World};

#[test]
#[ignore = "needs a long run"]
fn slow_replays_demotions_and_unordered_joins_pass() {
    let classes = [Class::SlowReplay, Class::Transfer, Class::Members];
    let mut sum = Report::default();
    for seed in 1..=4 {
        let faults = FaultRates {
            pause_us: SECOND_US / 2,
            weights: CLASSES.iter().map(|class| u64::from(classes.contains(class))).collect(),
            delay_mean_us: 200,
            sync_mean_us: 200,
            ..FaultRates::default()
        };
        let limits = Limits::ordinary();
        let profile =
            Profile { calm: false, nodes: 5, clients: 2, limits, faults, ..Profile::draw(seed) };
        let mut world = World::with_profile(seed, profile.lasting(30 * SECOND_US), TraceMode::Off);
        sum.add(&world.run().unwrap_or_else(|violation| panic!("seed {seed}: {violation}")));
    }
    for counter in [
        "transfer: successor replaying",
        "stepped down: replaying",
        "members: demoted",
        "members: skipped id added",
    ] {
        assert!(sum.counters.contains_key(counter), "{counter}");
    }
}
