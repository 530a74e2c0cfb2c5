//! The command `many`: runs the corpus first, then fresh seeds, until a run fails. It writes the failing run into the corpus.

use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode};

use quorate_sim::runner::coverage;
use quorate_sim::runner::outcome::{RunOutcome, run_to_end};
use quorate_sim::world::Report;
use quorate_sim::world::trace::TraceMode;
use quorate_verify::corpus::{self, CorpusEntry};
use quorate_verify::run_config::RunConfig;

use super::coverage::{Table, print_report};
use super::parallel::in_order;
use crate::{Options, stopwatch, today};

/// The subcommand `many`: repeats the saved runs that once failed (the corpus), and then runs new seeds, in parallel.
pub(crate) fn many(options: &Options) -> ExitCode {
    // Do not print panics when they occur. `run_to_end` catches them, and this function then reports the failing run.
    std::panic::set_hook(Box::new(|_| {}));
    let watch = stopwatch();
    let entries = match options.corpus.as_deref().map_or(Ok(Vec::new()), corpus::read) {
        Ok(entries) => entries,
        Err(what) => {
            println!("the corpus cannot be read: {what}");
            return ExitCode::from(2);
        }
    };
    match &options.corpus {
        Some(directory) => println!("{} runs of the corpus in {}", entries.len(), directory.display()),
        None => println!("no corpus: nothing is read from it and nothing is written into it"),
    }
    println!("first seed {}", options.from);
    let mut table = Table::default();
    let place = |number| usize::try_from(number).expect("the corpus fits into memory");
    let failed = in_order(
        options.threads,
        entries.len() as u64,
        || false,
        |number| (number, run(&entries[place(number)].config)),
        |(number, outcome)| table.take(&outcome, |outcome| fails_again(&entries[place(number)], outcome)),
    );
    if let Some(code) = failed {
        return code;
    }
    let is_over = || options.minutes.is_some_and(|minutes| watch() > minutes * 60_000);
    let seeds = options.seeds.unwrap_or(u64::MAX).min(u64::MAX - options.from);
    let config = |number| RunConfig { seed: options.from + number, ..options.config.clone() };
    let mut count = entries.len() as u64;
    let failed = in_order(
        options.threads,
        seeds,
        is_over,
        |number| (number, run(&config(number))),
        |(number, outcome)| {
            count += 1;
            table.take(&outcome, |outcome| {
                let config = config(number);
                println!("seed {}: {}", config.seed, outcome.describe());
                println!("after {count} runs and {} ms", watch());
                keep(options, &config, outcome);
                println!("failing seed {}", config.seed);
                ExitCode::from(outcome.exit_code())
            })
        },
    );
    let last = options.from + (count - entries.len() as u64).saturating_sub(1);
    failed.unwrap_or_else(|| conclude(&table, options, count, watch().max(1), last))
}

/// Executes the simulation that `config` describes. May be called on any thread.
fn run(config: &RunConfig) -> RunOutcome {
    run_to_end(&mut config.world(TraceMode::Off))
}

/// Prints the total statistics after all runs have passed, and returns the exit code.
fn conclude(table: &Table, options: &Options, count: u64, millis: u64, last: u64) -> ExitCode {
    let sum = &table.sum;
    print_report(sum);
    if options.hits {
        table.print();
    }
    println!(
        "{count} runs, each of at least {} simulated seconds, with {} operations answered in a second while faults struck",
        sum.shortest_seconds(),
        sum.responses_per_second(),
    );
    tell_speed(sum, "", millis);
    if let Some(millis) = processor_millis() {
        tell_speed(sum, " of processor time", millis.max(1));
    }
    let never = table.never();
    println!(
        "{} things must be hit, {} of them never were {never:?}",
        coverage::expected().len(),
        never.len()
    );
    println!("unseed of all runs {:016x}", sum.digest);
    if options.strict_hits && !never.is_empty() {
        return ExitCode::from(13);
    }
    println!("last seed {last}: all rules held");
    ExitCode::SUCCESS
}

fn tell_speed(sum: &Report, which: &str, millis: u64) {
    println!(
        "{} simulated seconds in {}.{:03} s{which}: {} times real time, {} events/s",
        sum.simulated_seconds(),
        millis / 1000,
        millis % 1000,
        sum.simulated_seconds() * 1000 / millis,
        sum.events * 1000 / millis
    );
}

/// The processor time of all threads of this process, in milliseconds; `None` on a system without `/proc`. On a busy computer,
/// processor time measures the simulator's speed better than elapsed time.
fn processor_millis() -> Option<u64> {
    let text = fs::read_to_string("/proc/self/stat").ok()?;
    // In `/proc/self/stat`, the program name is in parentheses and may contain spaces. So split the fields only after the last `)`.
    let fields = text.rsplit_once(") ")?.1.split_whitespace();
    let ticks: u64 = fields.skip(USER_TIME_FIELD).take(2).map_while(|field| field.parse::<u64>().ok()).sum();
    Some(ticks * TICK_MILLIS)
}

/// Reports a failing run of the corpus: its bug has come back, or is not fixed yet.
fn fails_again(entry: &CorpusEntry, outcome: &RunOutcome) -> ExitCode {
    println!("seed {}: {}", entry.config.seed, outcome.describe());
    println!("this run is kept in {}", entry.path.display());
    match entry.lacks() {
        Some(_) => println!("its story is not told yet: it has still to be mended"),
        None => println!("its story, when it was mended: {}", entry.story),
    }
    say_next(&entry.config);
    println!("failing seed {}", entry.config.seed);
    ExitCode::from(outcome.exit_code())
}

/// Writes the corpus file of a failing run and prints the next steps. A run that fails on purpose is written only into a directory named by `--corpus`.
fn keep(options: &Options, config: &RunConfig, outcome: &RunOutcome) {
    let on_purpose = config.self_test.is_some();
    match &options.corpus {
        Some(directory) if options.corpus_named || !on_purpose => {
            match write_entry(directory, config, outcome) {
                Ok(path) => {
                    println!("written to {path}");
                    println!("  from now on it runs first, in `many` and in `cargo test -p quorate-sim`");
                    println!("  that test fails until the run holds and its story is told in that file");
                }
                Err(what) => println!("not written: {what}"),
            }
        }
        Some(_) => println!("not written: it fails on purpose"),
        None => println!("not written: --no-corpus"),
    }
    say_next(config);
}

fn say_next(config: &RunConfig) {
    println!("next:");
    println!("  look at it        {}", config.command("replay"));
    println!("  make it smaller   {}", config.command("shrink"));
    println!("  then write the smallest scenario as a test or golden script, mend it, and tell the story");
}

fn write_entry(directory: &Path, config: &RunConfig, outcome: &RunOutcome) -> Result<String, String> {
    let path = directory.join(corpus::file_name(config));
    let failed = |error| format!("{}: {error}", path.display());
    fs::create_dir_all(directory).map_err(failed)?;
    fs::write(&path, corpus::new_entry(config, outcome, &commit(), &today())).map_err(failed)?;
    Ok(path.display().to_string())
}

/// The commit of the source tree, or `unknown` without git or a repository.
fn commit() -> String {
    let git = Command::new("git")
        .args(["describe", "--always", "--dirty", "--exclude", "*"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output();
    match git {
        Ok(output) if output.status.success() => String::from_utf8_lossy(&output.stdout).trim().to_owned(),
        Ok(_) | Err(_) => "unknown".into(),
    }
}

/// In `/proc/self/stat`, the number of fields between the program name and the user CPU time (`utime`). The system CPU time follows `utime`.
const USER_TIME_FIELD: usize = 11;
/// The unit of the processor times in `/proc/self/stat`, in milliseconds (`USER_HZ` of Linux).
const TICK_MILLIS: u64 = 10;
