//! The subcommand `shrink`: minimises a failing run, and prints the command that repeats the smaller run.

use std::process::ExitCode;

use quorate_sim::runner::outcome::{Ended, attempt};
use quorate_sim::world::trace::TraceMode;
use quorate_verify::run_config::Recipe;
use quorate_verify::shrink::{Failure, shrink};

use crate::stopwatch;

/// Makes a failing run smaller as long as it breaks the same rule, and prints the remaining run.
pub(crate) fn smaller(recipe: &Recipe, max_runs: u64) -> ExitCode {
    // Silence the panic hook: many of the trial runs may panic.
    std::panic::set_hook(Box::new(|_| {}));
    let watch = stopwatch();
    let ended = attempt(&mut recipe.world(TraceMode::Off));
    let seed = recipe.seed;
    println!("seed {seed}: {}", ended.story());
    if ended.exit_code() == 0 {
        println!("seed {seed}: there is nothing to make smaller");
        return ExitCode::SUCCESS;
    }
    let before = failure(recipe, &ended).expect("a seed means one run: what failed fails again");
    println!("before: {before}");
    let found = shrink(recipe.clone(), before.clone(), max_runs, |smaller| failure(smaller, &ended));
    println!("after:  {}", found.failure);
    println!(
        "in {} runs and {} ms{}",
        found.runs,
        watch(),
        if found.runs >= max_runs { ", which is all that it was given" } else { "" }
    );
    println!("look at it:  {}", found.recipe.command("replay"));
    println!("seed {seed}: exit code {}", ended.exit_code());
    ExitCode::from(ended.exit_code())
}

/// Runs the simulation that `recipe` describes. If the run breaks the same rule as `wanted`, returns the run's size (its numbers of nodes, clients,
/// faults and so on).
fn failure(recipe: &Recipe, wanted: &Ended) -> Option<Failure> {
    let mut world = recipe.world(TraceMode::Off);
    let ended = attempt(&mut world);
    if ended.exit_code() != wanted.exit_code() || rule(&ended) != rule(wanted) {
        return None;
    }
    Some(Failure {
        nodes: world.profile().nodes,
        clients: world.profile().clients,
        operations: world.operations_len(),
        faults: world.faults_struck(),
        knobs: recipe.turned(),
        at_us: world.now_us(),
        until_us: world.profile().faulty_us,
        events: world.events(),
    })
}

/// The name of the broken rule, or the first line of the panic message. Digits are removed, so that the same failure matches across runs.
fn rule(ended: &Ended) -> String {
    ended
        .rule()
        .lines()
        .next()
        .unwrap_or_default()
        .chars()
        .filter(|letter| !letter.is_ascii_digit())
        .collect()
}
