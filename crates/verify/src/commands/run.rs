//! The subcommands for a single run: `run` prints a summary, `replay` prints the details, and `twice` checks determinism.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;

use quorate_sim::runner::outcome::{RunOutcome, run_to_end};
use quorate_sim::runner::profile::Profile;
use quorate_sim::world::World;
use quorate_sim::world::trace::{LEGEND, TraceMode};
use quorate_verify::run_config::RunConfig;

use super::coverage::print_report;

/// Executes one run and prints a summary.
pub(crate) fn run(config: &RunConfig) -> ExitCode {
    let mut world = config.world(TraceMode::Keep);
    let outcome = run_to_end(&mut world);
    let seed = config.seed;
    println!("seed {seed}: {}", about(world.profile()));
    if outcome.exit_code() != 0 {
        print_lines(&world, LINES_SHORT);
    }
    println!("seed {seed}: {}", outcome.describe());
    match &outcome {
        RunOutcome::Passed(report) => {
            print_report(report);
            println!("seed {seed}: unseed {:016x}", report.digest);
        }
        RunOutcome::Violated(_) | RunOutcome::Panicked(_) => println!("all of it: {}", config.command("replay")),
    }
    println!("seed {seed}: exit code {}", outcome.exit_code());
    ExitCode::from(outcome.exit_code())
}

/// Executes one run and prints its trace, a sequence diagram, and the final state of each node.
pub(crate) fn replay(config: &RunConfig, all: bool) -> ExitCode {
    let mut world = config.world(TraceMode::Keep);
    // Silence the panic hook: a panic is printed later, as part of the report.
    std::panic::set_hook(Box::new(|_| {}));
    let outcome = run_to_end(&mut world);
    let seed = config.seed;
    println!("seed {seed}: {config}");
    println!("seed {seed}: {}", about(world.profile()));
    println!("seed {seed}: {}", outcome.describe().lines().next().unwrap_or_default());
    print_lines(&world, if all { usize::MAX } else { LINES_LONG });
    println!("\n== the last messages, and what happened between them");
    for row in world.trace().diagram().draw(world.nodes_len(), DIAGRAM_ROWS) {
        println!("{}", row.trim_end());
    }
    println!("\n== the faults that struck{}", injected(&world));
    println!("\n== how everybody stood at {}", time(world.now_us()));
    match catch_unwind(AssertUnwindSafe(|| world.describe())) {
        Ok(text) => println!("{text}"),
        Err(_) => println!("the panic left nothing to look at"),
    }
    println!("\n== the verdict");
    match &outcome {
        RunOutcome::Passed(report) => print_report(report),
        RunOutcome::Violated(violation) => {
            println!("broken rule: {}", violation.rule);
            // Print only the first line of the violation. In a liveness failure, the other lines repeat the node states printed above.
            println!("by:          {}", violation.what.lines().next().unwrap_or_default());
            println!("smaller:     {}", config.command("shrink"));
        }
        RunOutcome::Panicked(message) => {
            println!("panic:   {message}");
            println!("smaller: {}", config.command("shrink"));
        }
    }
    println!("seed {seed}: exit code {}", outcome.exit_code());
    ExitCode::from(outcome.exit_code())
}

/// Executes the same run twice and checks that both traces are equal.
pub(crate) fn twice(config: &RunConfig) -> ExitCode {
    let fingerprints = [(); 2].map(|()| {
        let mut world = config.world(TraceMode::Fingerprint);
        let message = run_to_end(&mut world).describe();
        (message, world.trace().lines_len(), world.trace().fingerprint())
    });
    let [first, second] = fingerprints;
    let seed = config.seed;
    println!("seed {seed}: {} lines, fingerprint {:016x}, {}", first.1, first.2, first.0);
    if first == second {
        return ExitCode::SUCCESS;
    }
    println!(
        "seed {seed}: the second run differs: {} lines, fingerprint {:016x}, {}",
        second.1, second.2, second.0
    );
    ExitCode::from(11)
}

fn print_lines(world: &World, max_lines: usize) {
    let lines = world.trace().lines();
    let left_out = world.trace().lines_len() - lines.len().min(max_lines) as u64;
    println!("{LEGEND}");
    if left_out > 0 {
        println!("# {left_out} earlier lines are left out");
    }
    for line in &lines[lines.len().saturating_sub(max_lines)..] {
        println!("{line}");
    }
}

/// A one-line summary of the run's settings.
fn about(profile: &Profile) -> String {
    let drawn = profile.drawn().join(", ");
    format!(
        "{} nodes, {} clients, faults until {}; {drawn}",
        profile.nodes,
        profile.clients,
        time(profile.faulty_us)
    )
}

/// The trace lines of the most recent faults, newest first.
fn injected(world: &World) -> String {
    let lines = world.trace().lines().iter().rev();
    let faults: Vec<&str> =
        lines.filter(|line| line.contains(" world fault ")).map(String::as_str).take(FAULTS_SHOWN).collect();
    if faults.is_empty() { ": none".into() } else { format!(", the last one first\n{}", faults.join("\n")) }
}

fn time(us: u64) -> String {
    format!("{}.{:06} s", us / 1_000_000, us % 1_000_000)
}

/// How many trace lines before a failure are printed: by `run` (short) and by `replay` (long).
const LINES_SHORT: usize = 60;
const LINES_LONG: usize = 10_000;
/// The maximum number of rows in the sequence diagram.
const DIAGRAM_ROWS: usize = 60;
const FAULTS_SHOWN: usize = 20;
