//! A short run of the generator, and tests of the generator itself.

use std::collections::BTreeSet;
use std::process::Command;

use quorate_machine::JSON_SCHEMA;
use quorate_sim::runner::profile::{Profile, SECOND_US};
use quorate_sim::world::trace::TraceMode;
use quorate_swarm::run::{Cost, Runner};
use quorate_swarm::setup::{Scope, Setup};
use quorate_swarm::{cluster, shrink};
use serde_json::Value;

fn assert_passes(arguments: &[&str]) {
    let output = Command::new(env!("CARGO_BIN_EXE_quorate-swarm"))
        .args(arguments)
        .output()
        .expect("it is built");
    let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    assert!(output.status.success(), "{text}");
}

#[test]
fn random_commands_break_no_invariant() {
    assert_passes(&["--commands", "4000"]);
}

#[test]
fn large_definitions_and_data_keep_an_entry_bounded() {
    assert_passes(&["--commands", "1000", "--large"]);
}

#[test]
fn all_commands_run_in_the_simulator() {
    let profile = Profile::standard(1).lasting(4 * SECOND_US);
    let setup = Setup::draw(1, Scope::Small);
    let report = cluster::world(1, setup, profile, TraceMode::Off).run().unwrap();
    for counter in cluster::COUNTERS {
        assert!(report.counters[counter] > 0, "{counter}");
    }
}

#[test]
fn the_trace_of_a_steady_simulation_shows_the_replies() {
    let profile = Profile::standard(1).lasting(4 * SECOND_US);
    let mut world = cluster::world(1, Setup::draw(1, Scope::Steady), profile, TraceMode::Keep);
    world.run().unwrap();
    for reply in [", defined", ", created", ", moved to S", ", leased [l-"] {
        let lines = world.trace().lines();
        assert!(lines.iter().any(|line| line.contains(reply)), "no reply contains {reply:?}");
    }
}

/// Seeds that hit the rarest counters. If a change makes them miss, the test only takes longer,
/// and its output shows which seeds to list instead.
const RARE_SEEDS: [u64; 8] = [9, 41, 13, 12, 60, 26, 62, 39];
/// Where the search for the missing counters gives up.
const MAX_SEED: u64 = 2_000;

#[test]
fn every_counter_of_the_ledger_is_hit() {
    let mut runner = Runner::new(|work| {
        work();
        Cost::default()
    });
    for seed in RARE_SEEDS.into_iter().chain(1..=MAX_SEED) {
        let missing = runner.coverage.missing_counters();
        if missing.is_empty() {
            assert_eq!(runner.abstentions.excesses(), [""; 0], "\n{}", runner.abstentions);
            return;
        }
        println!("missing before seed {seed}: {missing:?}");
        let result = runner.run(seed, Setup::draw(seed, Scope::Small));
        result.unwrap_or_else(|failure| panic!("seed {seed}: {}", failure.violation));
    }
    assert_eq!(runner.coverage.missing_counters(), [""; 0]);
}

#[test]
fn a_failure_shrinks_to_what_it_needs() {
    // With this measure, the first command of a run is too expensive: it loads the time zones.
    fn exaggerate(work: &mut dyn FnMut()) -> Cost {
        let allocations = allocation_counter::measure(work).count_total;
        Cost { peak_bytes: if allocations > 100 { u64::MAX } else { 0 }, allocated_bytes: 0 }
    }
    let failure = Runner::new(exaggerate).run(1, Setup::draw(1, Scope::Small)).unwrap_err();
    let text = shrink::explain(*failure, exaggerate);
    let [.., definition, step, _, violation] = text.lines().collect::<Vec<_>>()[..] else {
        panic!("{text}")
    };
    assert!(
        text.lines().count() <= 6
            && definition.len() < 500
            && step.contains("UpdateTimeZones")
            && violation.contains("bounded"),
        "{text}"
    );
}

/// Removes the keys that `value` has from `unused`. `schema` is a part of the definition `name`.
fn mark_keys(
    root: &Value,
    name: &str,
    schema: &Value,
    value: &Value,
    unused: &mut BTreeSet<String>,
) {
    if let Some(name) = schema["$ref"].as_str().and_then(|it| it.strip_prefix("#/definitions/")) {
        return mark_keys(root, name, &root["definitions"][name], value, unused);
    }
    for alternative in ["allOf", "anyOf"].iter().filter_map(|key| schema[key].as_array()).flatten()
    {
        mark_keys(root, name, alternative, value, unused);
    }
    for item in value.as_array().into_iter().flatten() {
        mark_keys(root, name, &schema["items"], item, unused);
    }
    for (key, member) in value.as_object().into_iter().flatten() {
        let declared = schema["properties"].get(key);
        if declared.is_some() {
            unused.remove(&format!("{name}.{key}"));
        }
        mark_keys(root, name, declared.unwrap_or(&schema["additionalProperties"]), member, unused);
    }
}

#[test]
fn every_key_of_the_schema_is_generated() {
    let root: Value = serde_json::from_str(JSON_SCHEMA).unwrap();
    let tables =
        root["definitions"].as_object().unwrap().iter().map(|(name, it)| (name.as_str(), it));
    let mut unused = BTreeSet::new();
    for (name, table) in tables.chain([("machine", &root)]) {
        let keys = table["properties"].as_object().into_iter().flatten();
        unused.extend(keys.map(|(key, _)| format!("{name}.{key}")));
    }
    assert!(unused.contains("invoke.forEach"), "the layout of the schema has changed");

    for seed in 1..=40 {
        for version in Setup::draw(seed, Scope::Small).machines.values().flatten() {
            mark_keys(&root, "machine", &root, &version.source, &mut unused);
        }
    }
    assert!(unused.is_empty(), "draw these keys in testing/swarm/src/definitions: {unused:?}");
}
