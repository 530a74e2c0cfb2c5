//! Tests of whole runs: a seed always gives the same run, and a few seeds pass all checks.

use quorate_sim::faults::class::{CLASSES, Class};
use quorate_sim::runner::profile::{FaultRates, Leases, Limits, Profile, SECOND_US};
use quorate_sim::world::World;
use quorate_sim::world::trace::TraceMode;

/// Runs a seed and returns its report. Panics if a rule is broken.
fn check(seed: u64, trace: TraceMode) -> quorate_sim::world::Report {
    check_world(seed, World::new(seed, trace))
}

fn check_world(seed: u64, mut world: World) -> quorate_sim::world::Report {
    match world.run() {
        Ok(report) => report,
        Err(violation) => panic!("seed {seed}: {violation}"),
    }
}

#[test]
fn the_same_seed_gives_the_same_run_line_for_line() {
    let (first, second) = (check(2, TraceMode::Fingerprint), check(2, TraceMode::Fingerprint));
    assert_eq!(first.fingerprint, second.fingerprint);
    assert_eq!(first.events, second.events);
}

#[test]
fn a_trace_changes_nothing_in_the_run() {
    assert_eq!(check(4, TraceMode::Off).events, check(4, TraceMode::Keep).events);
}

#[test]
fn fresh_seeds_hold_and_the_faults_that_they_draw_happen() {
    let mut sum = quorate_sim::world::Report::default();
    for seed in 1012..=1019 {
        sum.add(&check(seed, TraceMode::Off));
    }
    assert!(sum.acknowledged > 1_000 && sum.reads > 100, "the clients get answers: {sum:?}");
    assert!(sum.shortest_seconds() >= 60, "faults strike for a minute at least: {sum:?}");
    for fault in
        ["power loss of all", "kill", "partition", "pause", "disk stall", "message lost", "message repeated"]
    {
        assert!(sum.counters.get(fault).is_some_and(|count| *count > 0), "{fault} never happened");
    }
}

/// Regression test: a lease bug is visible only for a few milliseconds, so the simulator needs a fault that targets that moment. Without this fault,
/// five of six planted lease bugs went undetected.
#[test]
fn an_ambush_asks_a_leader_with_a_lease_after_another_has_written() {
    let mut sum = quorate_sim::world::Report::default();
    for seed in 1..=4 {
        let drawn = Profile::draw(seed);
        let leases = Leases { drift_percent: 25, without: 0 };
        let weights = CLASSES.iter().map(|class| u64::from(*class == Class::LeaseAttack)).collect();
        let faults = FaultRates {
            pause_us: SECOND_US / 2,
            weights,
            delay_mean_us: 200,
            sync_mean_us: 200,
            ..FaultRates::default()
        };
        let limits = Limits { leases, ..Limits::ordinary() };
        let profile = Profile { nodes: 5, clients: 2, limits, faults, ..drawn }.lasting(20 * SECOND_US);
        sum.add(&check_world(seed, World::with_profile(seed, profile, TraceMode::Off)));
    }
    let count = |name| sum.counters.get(name).copied().unwrap_or(0);
    let begun = count("ambush of a leader with a lease");
    let written = count("ambush: the first one was asked after a write of another");
    assert!(begun > 20, "a leader has a lease most of the time: {begun}");
    assert!(4 * written > begun, "most come to the moment that they aim at: {written} of {begun}");
}

/// A hostile member sends messages that a correct node would never send. These messages must not stop a node or change committed entries. The cluster
/// must still serve requests afterwards. Known bug Q07.
#[test]
fn a_hostile_member_stops_nobody() {
    let mut sum = quorate_sim::world::Report::default();
    for seed in 1..=6 {
        let drawn = Profile::draw(seed);
        #[expect(clippy::wildcard_enum_match_arm, reason = "all others are off")]
        let weight = |class: &Class| match class {
            Class::Forgery => 10,
            Class::Kill | Class::Partition | Class::PowerLossOfLeader | Class::Campaign => 1,
            _ => 0,
        };
        let weights = CLASSES.iter().map(weight).collect();
        let faults = FaultRates {
            pause_us: SECOND_US / 20,
            weights,
            delay_mean_us: 200,
            sync_mean_us: 200,
            ..FaultRates::default()
        };
        let nodes = 3 + seed % 3;
        let profile = Profile { nodes, clients: 2, limits: Limits::ordinary(), faults, ..drawn };
        let world = World::with_profile(seed, profile.lasting(20 * SECOND_US), TraceMode::Off);
        sum.add(&check_world(seed, world));
    }
    let refused = sum.counters.get("hostile: message refused").copied().unwrap_or(0);
    assert!(refused > 1_000, "most of what it says is refused: {refused}");
    assert!(sum.responses_under_faults > 100, "the others go on serving: {sum:?}");
}

/// Disks are wiped at any moment, also during the bootstrap. While a majority keeps its disks the cluster recovers, and it never has two histories.
#[test]
fn wiped_disks_lose_nothing() {
    let mut sum = quorate_sim::world::Report::default();
    for seed in 1..=40 {
        let drawn = Profile::draw(seed);
        let others = [
            Class::Kill,
            Class::PowerLossOfLeader,
            Class::IsolationOfLeader,
            Class::Partition,
            Class::Campaign,
        ];
        let is_injected =
            |class: &Class| if *class == Class::Wipe { 8 } else { u64::from(others.contains(class)) };
        let faults = FaultRates {
            weights: CLASSES.iter().map(is_injected).collect(),
            pause_us: SECOND_US / 4,
            ..drawn.faults.clone()
        };
        let profile =
            Profile { calm: false, nodes: 2 + seed % 4, clients: 2, faults, ..drawn }.lasting(4 * SECOND_US);
        sum.add(&check_world(seed, World::with_profile(seed, profile, TraceMode::Off)));
    }
    for what in ["wiped node rejoined", "bootstrap: disk wiped", "stalled after the loss of a quorum"] {
        assert!(sum.counters.get(what).is_some_and(|count| *count > 0), "{what}: {:?}", sum.counters);
    }
}

/// Nodes restart on older copies of their disks, or a second process starts on such a copy. Power losses and link failures happen too. No
/// acknowledged write may be lost. If a peer tells a node that its disk is outdated, the node must not vote until it has caught up. Known bug Q01.
#[test]
fn older_copies_of_disks_lose_nothing() {
    let mut sum = quorate_sim::world::Report::default();
    for seed in 1..=12 {
        let drawn = Profile::draw(seed);
        let others = [Class::Kill, Class::PowerLossOfLeader, Class::Isolation, Class::Partition];
        let copies = [Class::DiskRollback, Class::SecondProcess];
        let is_injected = |class: &Class| {
            if copies.contains(class) { 10 } else { u64::from(others.contains(class)) * 2 }
        };
        let weights = CLASSES.iter().map(is_injected).collect();
        let faults =
            FaultRates { weights, pause_us: SECOND_US / 2, damage_from_us: 0, ..drawn.faults.clone() };
        let nodes = 3 + seed % 3;
        let profile = Profile { calm: false, nodes, clients: 3, faults, ..drawn }.lasting(20 * SECOND_US);
        sum.add(&check_world(seed, World::with_profile(seed, profile, TraceMode::Off)));
    }
    for what in ["older copy of a disk put back", "older start refused", "older of two processes stopped"] {
        assert!(sum.counters.get(what).is_some_and(|count| *count > 0), "{what}: {:?}", sum.counters);
    }
}
