//! Runs the generator on one registry. See `docs/internals/testing.md`.
//!
//! This is a program of its own because it counts allocations, which would slow the simulator down.

use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use quorate_swarm::coverage::Coverage;
use quorate_swarm::run::{Cost, Runner};
use quorate_swarm::setup::{Scope, Setup};
use quorate_swarm::shrink;

/// Test declared machines with random definitions and commands
#[derive(Parser)]
struct Args {
    /// The first seed
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Start new seeds until this many commands have been sent [default: one seed]
    #[arg(long, default_value_t = 1, hide_default_value = true)]
    commands: u64,
    /// Use large definitions and data for all seeds, not only for every hundredth
    #[arg(long)]
    large: bool,
    /// Run only the seeds that edit their definitions, which is every fourth
    #[arg(long, conflicts_with = "large")]
    edits: bool,
    /// List all seeds that fail, instead of shrinking the first one
    #[arg(long)]
    keep_going: bool,
    /// Fail unless each kind of command has met each situation, and has been accepted
    #[arg(long)]
    require_coverage: bool,
}

fn measure(work: &mut dyn FnMut()) -> Cost {
    let allocations = allocation_counter::measure(work);
    Cost { peak_bytes: allocations.bytes_max, allocated_bytes: allocations.bytes_total }
}

fn main() -> ExitCode {
    let args = Args::parse();
    #[expect(clippy::disallowed_methods, reason = "the time is only reported")]
    let started = Instant::now();
    let mut runner = Runner::new(measure);
    let mut has_failed = false;
    let mut seed = args.from;
    while runner.coverage.commands < args.commands {
        if args.edits && !Setup::has_team(seed) {
            seed += 1;
            continue;
        }
        let scope = if args.large { Scope::Large } else { Scope::of(seed) };
        if let Err(failure) = runner.run(seed, Setup::draw(seed, scope)) {
            has_failed = true;
            println!("seed {seed} failed after {:.1?}: {}", started.elapsed(), failure.signature());
            println!("    at {}", failure.last_step());
            println!("    {:.2000}", failure.violation.what);
            if !args.keep_going {
                // Shrinking repeats a panic hundreds of times.
                std::panic::set_hook(Box::new(|_| {}));
                println!("{}", shrink::explain(*failure, measure));
                return ExitCode::FAILURE;
            }
        }
        seed += 1;
    }

    let Runner { coverage, abstentions, max_cost, .. } = runner;
    println!("seeds {} to {} in {:.1?}", args.from, seed.saturating_sub(1), started.elapsed());
    println!("{} commands, of which {} were accepted", coverage.commands, coverage.accepted);
    println!("{} of {} pairs of command and situation", coverage.pairs_hit(), Coverage::PAIRS);
    println!(
        "one entry took at most {} MiB, and allocated at most {} MiB",
        max_cost.peak_bytes >> 20,
        max_cost.allocated_bytes >> 20
    );
    println!("the ledger has checked {}", coverage.describe_ledger());
    println!("deployments have covered {}", coverage.describe_deployments());
    println!("{abstentions}");
    let mut gaps = abstentions.excesses();
    if args.require_coverage {
        gaps.extend(coverage.gaps());
    }
    gaps.iter().for_each(|gap| println!("{gap}"));
    if has_failed || !gaps.is_empty() {
        return ExitCode::FAILURE;
    }
    println!("all checks passed");
    ExitCode::SUCCESS
}
