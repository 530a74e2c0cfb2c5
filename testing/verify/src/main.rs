//! The command line of the simulator, the model checker and the bug patches. See
//! `docs/internals/testing.md`.

use std::process::ExitCode;

use clap::Parser;
use quorate_verify::run_config::RunConfig;

use crate::commands::{bugs, damage, explore, linearizability, partitions, run, shrink, sweep};

mod commands;

/// A simulation spends much of its time allocating.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const EXIT_CODES: &str = "\
Exit codes:
   0  all checks passed
   1  inconclusive: the model checker reached a limit, checks abstained too often, or a bug patch
      was not caught
   2  invalid arguments or files
  10  the code under test panicked
  11  safety violation
  12  liveness violation
  13  a check abstained too often, or incomplete coverage (with --require-coverage)";

/// Verify Quorate by simulation and model checking
#[derive(Parser)]
#[command(after_help = EXIT_CODES)]
enum Command {
    /// Run one seed and print the result
    Run(RunConfig),
    /// Run one seed and print its trace, a sequence diagram and the final state of each node
    Replay(run::ReplayArgs),
    /// Minimize a failing run
    Shrink(shrink::Args),
    /// Run the regression corpus and then a range of seeds, stopping at the first failure
    Sweep(sweep::Args),
    /// Run one seed twice and check that the traces are identical
    Determinism(RunConfig),
    /// Check every reachable state of a small cluster
    Explore(explore::Args),
    /// Check recovery from all patterns of log corruption on three nodes
    Damage(damage::Args),
    /// Measure the downtime of five nodes under partial network partitions
    Partitions(partitions::Args),
    /// Time the linearizability checker on large random histories
    Linearizability(linearizability::Args),
    /// Apply each bug patch to a copy of the source and check that the simulator catches it
    Bugs(bugs::Args),
}

fn main() -> ExitCode {
    let result = match Command::parse() {
        Command::Run(config) => Ok(run::run(&config)),
        Command::Replay(args) => Ok(run::replay(&args)),
        Command::Shrink(args) => Ok(shrink::run(&args)),
        Command::Sweep(args) => sweep::run(&args),
        Command::Determinism(config) => Ok(run::determinism(&config)),
        Command::Explore(args) => Ok(explore::run(&args)),
        Command::Damage(args) => Ok(damage::run(&args)),
        Command::Partitions(args) => Ok(partitions::run(&args)),
        Command::Linearizability(args) => Ok(linearizability::run(&args)),
        Command::Bugs(args) => bugs::run(&args),
    };
    result.unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::from(2)
    })
}
