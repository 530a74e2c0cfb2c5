//! Short simulator runs with declared machines. CI runs many more with `quorate-verify sweep`.

use quorate_sim::runner::profile::{Profile, SECOND_US};
use quorate_sim::world::trace::TraceMode;
use quorate_verify::declared;

/// Seeds that hit the rarest counters. If a change makes them miss, the test only takes longer,
/// and its output shows which seeds to list instead.
const RARE_SEEDS: [u64; 7] = [43, 45, 47, 57, 70, 95, 115];
/// Where the search for the missing counters gives up.
const MAX_SEED: u64 = 400;

#[test]
fn declared_machines_match_their_models_under_faults() {
    let mut world =
        declared::world(1, Profile::standard(1).lasting(4 * SECOND_US), TraceMode::Keep);
    world.run().unwrap();
    for reply in [
        ", defined",
        ", created",
        ", moved to S",
        ", leased [l-",
        ", appended at ",
        "lease_lost",
        " changed, ",
        ", no_transition",
    ] {
        assert!(
            world.trace().lines().iter().any(|line| line.contains(reply)),
            "no reply contains {reply:?}"
        );
    }
}

/// Without a cluster, many more definitions fit into a test. `MODEL_SEEDS` sets their number.
#[test]
fn one_registry_matches_the_model_and_every_counter_is_hit() {
    let seeds = std::env::var("MODEL_SEEDS").map_or(29, |seeds| seeds.parse().unwrap());
    let mut missing = declared::COUNTERS.to_vec();
    for seed in (1..=seeds).chain(RARE_SEEDS).chain(seeds + 1..=MAX_SEED) {
        if seed > seeds && missing.is_empty() {
            break;
        }
        let counters =
            declared::run_without_cluster(seed).unwrap_or_else(|it| panic!("seed {seed}: {it}"));
        missing.retain(|name| !counters.contains_key(name));
        if seed >= seeds {
            println!("missing after seed {seed}: {missing:?}");
        }
    }
    assert_eq!(missing, [""; 0]);
}
