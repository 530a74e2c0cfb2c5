//! The subcommand `shrink`: minimises a failing run, and prints the command that repeats the smaller run.

use std::process::ExitCode;

use quorate_sim::runner::outcome::{RunOutcome, run_to_end};
use quorate_sim::world::trace::TraceMode;
use quorate_verify::run_config::RunConfig;
use quorate_verify::shrink::{RunSize, shrink};

use crate::stopwatch;

/// Makes a failing run smaller as long as it breaks the same rule, and prints the remaining run.
pub(crate) fn smaller(config: &RunConfig, max_runs: u64) -> ExitCode {
    // Silence the panic hook: many of the trial runs may panic.
    std::panic::set_hook(Box::new(|_| {}));
    let watch = stopwatch();
    let outcome = run_to_end(&mut config.world(TraceMode::Off));
    let seed = config.seed;
    println!("seed {seed}: {}", outcome.describe());
    if outcome.exit_code() == 0 {
        println!("seed {seed}: there is nothing to make smaller");
        return ExitCode::SUCCESS;
    }
    let before = size(config, &outcome).expect("a seed means one run: what failed fails again");
    println!("before: {before}");
    let found = shrink(config.clone(), before.clone(), max_runs, |smaller| size(smaller, &outcome));
    println!("after:  {}", found.size);
    println!(
        "in {} runs and {} ms{}",
        found.runs,
        watch(),
        if found.runs >= max_runs { ", which is all that it was given" } else { "" }
    );
    println!("look at it:  {}", found.config.command("replay"));
    println!("seed {seed}: exit code {}", outcome.exit_code());
    ExitCode::from(outcome.exit_code())
}

/// Runs the simulation that `config` describes. If the run breaks the same rule as `wanted`, returns the run's size (its numbers of nodes, clients,
/// faults and so on).
fn size(config: &RunConfig, wanted: &RunOutcome) -> Option<RunSize> {
    let mut world = config.world(TraceMode::Off);
    let outcome = run_to_end(&mut world);
    if outcome.exit_code() != wanted.exit_code() || rule(&outcome) != rule(wanted) {
        return None;
    }
    Some(RunSize {
        nodes: world.profile().nodes,
        clients: world.profile().clients,
        operations: world.operations_len(),
        faults: world.injected_faults(),
        knobs: config.changed_knobs(),
        at_us: world.now_us(),
        until_us: world.profile().faulty_us,
        events: world.events(),
    })
}

/// The name of the broken rule, or the first line of the panic message. Digits are removed, so that the same failure matches across runs.
fn rule(outcome: &RunOutcome) -> String {
    outcome
        .rule()
        .lines()
        .next()
        .unwrap_or_default()
        .chars()
        .filter(|letter| !letter.is_ascii_digit())
        .collect()
}
