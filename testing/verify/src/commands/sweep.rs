//! The `sweep` subcommand: runs the corpus and then a range of seeds. The first failing run is
//! added to the corpus.

use std::fs;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::Context;
use quorate_sim::runner::outcome::{RunOutcome, run_to_end};
use quorate_sim::world::trace::TraceMode;
use quorate_verify::corpus::{self, CorpusEntry};
use quorate_verify::run_config::RunConfig;

use super::coverage::{self, Coverage, print_report};
use super::parallel::in_order;

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("extent").required(true))]
#[command(mut_arg("seed", |arg| arg.long("from").required(false).default_value("1").help("The first seed")))]
pub(crate) struct Args {
    /// Run this many seeds
    #[arg(long, group = "extent")]
    seeds: Option<u64>,
    /// Start new seeds for this many minutes
    #[arg(long, group = "extent")]
    minutes: Option<u64>,
    #[command(flatten)]
    config: RunConfig,
    /// Print how often each fault and each of its effects occurred
    #[arg(long)]
    coverage: bool,
    /// Fail if an expected fault or effect never occurred
    #[arg(long)]
    require_coverage: bool,
    /// Use this corpus instead of testing/verify/corpus
    #[arg(long, value_name = "DIR")]
    corpus: Option<PathBuf>,
    /// Neither run the corpus nor add to it
    #[arg(long, conflicts_with = "corpus")]
    no_corpus: bool,
    /// Number of parallel runs; it does not affect the results
    #[arg(long, default_value_t = super::available_threads())]
    threads: NonZero<usize>,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    super::silence_panics();
    let elapsed_ms = super::stopwatch();
    let directory = args.corpus.clone().unwrap_or_else(corpus::default_directory);
    let mut entries = Vec::new();
    // A self-test must not end up among the real failures.
    let uses_corpus = !args.no_corpus && (args.config.self_test.is_none() || args.corpus.is_some());
    if uses_corpus {
        entries = corpus::read(&directory).context("cannot read the corpus")?;
        println!("corpus: {} runs in {}", entries.len(), directory.display());
    }
    let first = args.config.seed;
    let corpus_len = entries.len() as u64;
    println!("first seed {first}");

    // The runs are numbered from 0, beginning with the corpus.
    let entry = |number| entries.get(usize::try_from(number).ok()?);
    let config = |number| match entry(number) {
        Some(CorpusEntry { config, .. }) => config.clone(),
        None => RunConfig { seed: first + (number - corpus_len), ..args.config.clone() },
    };
    let seeds = args.seeds.unwrap_or(u64::MAX).min(u64::MAX - first);
    let mut total = Coverage::default();
    let failure = in_order(
        args.threads.get(),
        seeds.saturating_add(corpus_len),
        |started| {
            started >= corpus_len
                && args.minutes.is_some_and(|minutes| elapsed_ms() / 60_000 >= minutes)
        },
        |number| (number, run_to_end(&mut config(number).world(TraceMode::Off))),
        |(number, outcome)| match outcome {
            RunOutcome::Passed(report) => {
                total.add(&report);
                None
            }
            RunOutcome::Violated(_) | RunOutcome::Panicked(_) => Some((number, outcome)),
        },
    );
    let Some((number, outcome)) = failure else {
        let last = first + total.runs.saturating_sub(corpus_len + 1);
        return Ok(conclude(args, &total, elapsed_ms().max(1), last));
    };

    let config = config(number);
    println!("seed {}: {}", config.seed, outcome.describe());
    println!("after {} runs and {} ms", number + 1, elapsed_ms());
    if let Some(entry) = entry(number) {
        println!("this run is in the corpus: {}", entry.path.display());
        println!(
            "analysis: {}",
            if entry.analysis.is_empty() { "none yet" } else { &entry.analysis }
        );
    } else if !uses_corpus {
        println!(
            "not saved: {}",
            if args.no_corpus { "--no-corpus" } else { "the failure is a self-test" }
        );
    } else {
        match save(&directory, &config, &outcome) {
            Ok(path) => {
                println!(
                    "saved to {}; CI fails until it passes and has an analysis",
                    path.display()
                )
            }
            Err(error) => println!("not saved: {}: {error}", directory.display()),
        }
    }
    println!("replay: {}", config.command("replay"));
    println!("shrink: {}", config.command("shrink"));
    println!("failing seed {}", config.seed);
    Ok(ExitCode::from(outcome.exit_code()))
}

/// Prints the statistics after all runs have passed.
fn conclude(args: &Args, total: &Coverage, elapsed_ms: u64, last_seed: u64) -> ExitCode {
    let sum = &total.sum;
    print_report(sum);
    if args.coverage {
        total.print(&args.config);
    }
    println!(
        "{} runs of at least {} simulated seconds, {} responses per second under faults",
        total.runs,
        sum.shortest_seconds(),
        sum.responses_per_second(),
    );
    println!(
        "{} simulated seconds in {elapsed_ms} ms: {} times real time, {} events/s",
        sum.simulated_seconds(),
        sum.simulated_seconds() * 1000 / elapsed_ms,
        sum.events * 1000 / elapsed_ms
    );
    let missing = total.missing(&args.config);
    println!(
        "coverage: {} of {} counters never hit {missing:?}",
        missing.len(),
        coverage::expected(&args.config).len()
    );
    println!("digest of all runs {:016x}", sum.digest);
    let is_decisive = total.check_abstentions();
    if !is_decisive || (args.require_coverage && !missing.is_empty()) {
        return ExitCode::from(13);
    }
    println!("last seed {last_seed}: all checks passed");
    ExitCode::SUCCESS
}

#[expect(clippy::disallowed_methods, reason = "dates the corpus entry, and never affects a run")]
fn save(directory: &Path, config: &RunConfig, outcome: &RunOutcome) -> std::io::Result<PathBuf> {
    let now = humantime::format_rfc3339_seconds(std::time::SystemTime::now()).to_string();
    let path = directory.join(corpus::file_name(config));
    fs::create_dir_all(directory)?;
    fs::write(
        &path,
        corpus::new_entry(config, outcome, &git_commit(), &now[.."YYYY-MM-DD".len()]),
    )?;
    Ok(path)
}

fn git_commit() -> String {
    let git = Command::new("git")
        .args(["describe", "--always", "--dirty", "--exclude", "*"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output();
    match git {
        Ok(output) if output.status.success() => {
            String::from_utf8_lossy(&output.stdout).trim().to_owned()
        }
        Ok(_) | Err(_) => "unknown".into(),
    }
}
