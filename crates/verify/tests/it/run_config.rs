//! Tests that a line of options describes a run exactly, and can be parsed and printed.

use quorate_verify::run_config::RunConfig;

/// Checks that `line` parses, and that the parsed recipe prints as `written`.
fn check(line: &str, written: &str) {
    let config = RunConfig::parse(line).unwrap_or_else(|what| panic!("{line}: {what}"));
    assert_eq!(config.to_string(), written);
    assert_eq!(RunConfig::parse(written), Ok(config));
}

fn refused(line: &str, words: &str) {
    let what = RunConfig::parse(line).expect_err(line);
    assert!(what.contains(words), "{line}: {what}");
}

#[test]
fn a_line_means_the_run_that_wrote_it() {
    check("--seed 7", "--seed 7");
    check("--seed 7 --standard --nodes 3 --clients 1", "--seed 7 --standard --nodes 3 --clients 1");
    check("--only 17,3, --seed 7 --until 12s", "--seed 7 --until 12s --only 3,17");
    check("--seed 7 --until 12.345678s", "--seed 7 --until 12.345678s");
    check("--seed 7 --until 0.5s --operations 9", "--seed 7 --operations 9 --until 0.5s");
    check("--seed 7 --knobs window,loss --only ,", "--seed 7 --knobs loss,window --only none");
    check("--seed 7 --knobs none --drill liveness", "--seed 7 --knobs none --drill liveness");
}

#[test]
fn what_is_no_run_is_refused_in_words() {
    refused("--nodes 3", "no seed");
    refused("--seed", "needs a value");
    refused("--seed x", "--seed x");
    refused("--seed 1 --nodes 0", "--nodes 0");
    refused("--seed 1 --nodes 6", "--nodes 6");
    refused("--seed 1 --clients 0", "--clients 0");
    refused("--seed 1 --until 12", "--until 12");
    refused("--seed 1 --until 1.2345678s", "--until");
    refused("--seed 1 --knobs loss,dust", "dust");
    refused("--seed 1 --loud yes", "--loud");
}

#[test]
fn what_is_put_in_place_of_the_drawn_is_what_runs() {
    let config = RunConfig::parse("--seed 7 --nodes 2 --clients 3 --operations 4 --until 9s").expect("a recipe");
    let profile = config.profile();
    assert_eq!((profile.nodes, profile.clients), (2, 3));
    assert_eq!((profile.max_operations, profile.faulty_us), (4, 9_000_000));
    let mut world = config.world(quorate_sim::world::trace::TraceMode::Off);
    world.run().expect("seed 7 holds");
    assert_eq!((world.nodes_len(), world.operations_len()), (2, 4));
}
