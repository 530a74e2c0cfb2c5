//! Regression tests for planted bugs that once passed all checks. Each test uses runs aimed at its bug; the subcommand `planted` uses random runs.
//! Run them with `cargo test --release -p quorate-sim --features planted --test it gaps`.
#![cfg(feature = "planted")]

use quorate_raft::planted::{Bug, plant};
use quorate_sim::ended::{Ended, attempt};
use quorate_sim::faults::class::{CLASSES, Class};
use quorate_sim::profile::{Faults, Limits, Profile, SECOND_US};
use quorate_sim::trace::TraceMode;
use quorate_sim::world::World;

/// Runs seeds with only the faults in `classes`. They must pass without `bug`. With `bug`, a seed must fail with one of `rules` in its message.
fn check(bug: Bug, classes: &[Class], rules: &[&str]) {
    let run = |seed| {
        let weights = CLASSES.iter().map(|class| u64::from(classes.contains(class))).collect();
        let faults = Faults {
            pause_us: SECOND_US / 2,
            weights,
            delay_mean_us: 500,
            sync_mean_us: 200,
            reorder: true,
            ..Faults::default()
        };
        let limits = Limits {
            segment_bytes: 4 << 10,
            min_snapshot_log_bytes: 1,
            client_pause_us: 10_000,
            ..Limits::ordinary()
        };
        let drawn = Profile::draw(seed);
        // The rules for calm runs do not hold under these faults.
        let profile = Profile { calm: false, nodes: 3, clients: 6, limits, faults, upgrade: 0, ..drawn };
        attempt(&mut World::with_profile(seed, profile.lasting(15 * SECOND_US), TraceMode::Off))
    };
    plant(None);
    for seed in 1..=SOUND_SEEDS {
        let ended = run(seed);
        assert!(matches!(ended, Ended::Held(_)), "seed {seed}, without a mistake: {}", ended.story());
    }
    plant(Some(bug));
    let broken =
        (1..=SEEDS).map(|seed| (seed, run(seed))).find(|(_, ended)| !matches!(ended, Ended::Held(_)));
    plant(None);
    let Some((seed, ended)) = broken else { panic!("{bug:?} escaped {SEEDS} seeds") };
    let story = ended.story();
    println!("{bug:?}: seed {seed}: {}", story.lines().next().unwrap_or_default());
    assert!(rules.iter().any(|rule| story.contains(rule)), "{bug:?}: {story}");
}

#[test]
fn reads_while_a_voter_is_replaced() {
    let rule = "a read waits for a round that a quorum of the members in force answers";
    check(Bug::ReadsIgnoreOldVoters, &[Class::Members], &[rule]);
}

#[test]
fn compaction_next_to_repaired_entries() {
    check(Bug::SegmentsCutByPlace, &[Class::Losses], &["a log that was cut holds all behind the cut"]);
}

#[test]
fn the_order_of_idempotency_keys_after_a_restore() {
    // The wrong order shows in the state, or in the next snapshot, whose keys are then out of order.
    let rules = ["a restored state is the state of the whole log", "a key is listed twice or out of order"];
    check(Bug::KeysRestoredInOtherOrder, &[Class::Kill], &rules);
}

#[test]
fn machines_with_more_than_nine_versions() {
    let rule = "an instance begins in the newest version of its machine";
    check(Bug::VersionsOrderedAsText, &[Class::Kill], &[rule]);
}

/// The number of runs that must pass without the planted bug.
const SOUND_SEEDS: u64 = 2;
/// The number of runs within which the planted bug must be caught.
const SEEDS: u64 = 60;
