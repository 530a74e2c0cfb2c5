//! The `quorate-sim` binary: runs seeds, replays a run in detail, shrinks a failing run, and checks that runs are deterministic.

use std::num::NonZero;
use std::path::PathBuf;
use std::process::ExitCode;

use quorate_sim::check::linearizable::random::HistoryShape;
use quorate_verify::corpus;
use quorate_verify::run_config::RunConfig;

mod commands;

const USAGE: &str = "\
quorate-sim run RUN                             one run: its verdict, and the last lines if it failed
quorate-sim replay RUN [--all]                  one run told: the last 10,000 events or all, who sent what to whom, how each node ended
quorate-sim shrink RUN [--runs N]               makes a failing run smaller while it breaks the same rule, in at most N runs (1000)
quorate-sim many --minutes M | --seeds N        the corpus, then fresh seeds, for M minutes or N of them
            [--from S] [--standard] [--hits]    from seed S on; with the standard mix of faults; with a table of what was hit
            [--strict-hits]                     fails when a class of fault or an extreme was never hit
            [--corpus DIR] [--no-corpus]        where failing runs are written and read; neither read nor write
            [--threads N]                       N runs at the same time, by default one on each core
quorate-sim twice RUN                           the same run twice: the traces must be equal
quorate-sim shapes [--seeds N] [--from S]       how long five nodes stand still when their links fail in part; 500 seeds of each shape
quorate-sim linearizable --operations N --clients N --objects N [--from S]
                                                the judge of histories on large random ones
quorate-sim damage [--every N]                  the 4,096 patterns of damage on three nodes and four entries, or each Nth
quorate-sim explore [options]                   every state of a small cluster (explore --help)

RUN: --seed S, and what stands in place of what the seed draws:
  --standard        five nodes, 200 answers a second, a fault a second of any class, late turns, frequent snapshots
  --nodes N         the first N nodes alone          --clients N     the first N clients alone
  --operations N    each client begins at most N     --until 12.5s   faults end and healing begins then
  --only 3,17       those faults alone strike        --knobs loss    those knobs as drawn, all others plain
  --drill panic|safety|liveness                      it fails on purpose, at the fifth fault

exit codes: 0 all rules held, 2 bad arguments, 10 a panic, 11 a safety rule was broken, 12 no progress,
            13 a class of fault was never hit";

/// The options of all commands.
pub(crate) struct Options {
    /// The seed of the run, and the options that override its random settings.
    pub(crate) config: RunConfig,
    from: u64,
    seeds: Option<u64>,
    minutes: Option<u64>,
    /// How many runs `shrink` may take.
    runs: u64,
    /// The number of simulations that `quorate-sim many` runs in parallel.
    threads: usize,
    all: bool,
    hits: bool,
    strict_hits: bool,
    /// The directory of the corpus. `None`: the corpus is neither read nor written.
    corpus: Option<PathBuf>,
    /// Whether the user gave the option `--corpus`.
    corpus_named: bool,
    shape: HistoryShape,
}

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let Some((verb, rest)) = words.split_first() else { return refuse("no verb") };
    match *verb {
        "explore" => return commands::explore::explore(rest),
        "damage" => return commands::damage::damage(rest),
        _ => {}
    }
    let options = match parse(rest) {
        Ok(options) => options,
        Err(what) => return refuse(&what),
    };
    let seed_is_named = rest.contains(&"--seed");
    match *verb {
        "run" | "replay" | "shrink" | "twice" if !seed_is_named => refuse("which run? --seed S"),
        "run" => commands::run::run(&options.config),
        "replay" => commands::run::replay(&options.config, options.all),
        "shrink" => commands::shrink::smaller(&options.config, options.runs),
        "twice" => commands::run::twice(&options.config),
        "shapes" => commands::partitions::run(options.from, options.seeds.unwrap_or(500)),
        "many" if options.seeds.is_some() != options.minutes.is_some() => commands::sweep::many(&options),
        "many" => refuse("how many? either --seeds N or --minutes M"),
        "linearizable" => {
            let shape = options.shape;
            if shape.operations.min(shape.clients).min(shape.objects) == 0 {
                return refuse("--operations, --clients and --objects are needed");
            }
            commands::linearizability::judge_large(shape, options.from, stopwatch())
        }
        verb => refuse(&format!("{verb} is not a command")),
    }
}

fn refuse(what: &str) -> ExitCode {
    eprintln!("{what}\n\n{USAGE}");
    ExitCode::from(2)
}

fn parse(words: &[&str]) -> Result<Options, String> {
    let mut options = Options {
        config: RunConfig::default(),
        from: 1,
        seeds: None,
        minutes: None,
        runs: 1000,
        threads: std::thread::available_parallelism().map_or(1, NonZero::get),
        all: false,
        hits: false,
        strict_hits: false,
        corpus: Some(corpus::default_directory()),
        corpus_named: false,
        shape: HistoryShape { operations: 0, clients: 0, objects: 0, unknown_per_mille: 10, refused_per_mille: 10 },
    };
    let mut rest = words;
    while let Some((option, after)) = rest.split_first() {
        match *option {
            "--all" => options.all = true,
            "--hits" => options.hits = true,
            "--strict-hits" => options.strict_hits = true,
            "--no-corpus" => options.corpus = None,
            "--corpus" | "--from" | "--seeds" | "--minutes" | "--runs" | "--threads" | "--objects" => {
                let (value, after) = after.split_first().ok_or_else(|| format!("{option} needs a value"))?;
                rest = after;
                if *option == "--corpus" {
                    (options.corpus, options.corpus_named) = (Some(PathBuf::from(value)), true);
                    continue;
                }
                let value = value.parse().map_err(|_| format!("{option} {value}: no such value"))?;
                match *option {
                    "--threads" => {
                        options.threads = usize::try_from(value).unwrap_or(MAX_THREADS).clamp(1, MAX_THREADS);
                    }
                    "--from" => options.from = value,
                    "--seeds" => options.seeds = Some(value),
                    "--minutes" => options.minutes = Some(value),
                    "--runs" => options.runs = value,
                    _ => options.shape.objects = value,
                }
                continue;
            }
            _ if options.config.take(&mut rest)? => continue,
            _ => return Err(format!("{option} is not an option")),
        }
        rest = after;
    }
    // The subcommand `linearizable` reuses the options `--clients` and `--operations` for the size of its histories.
    options.shape.operations = options.config.operations.unwrap_or(0);
    options.shape.clients = options.config.clients.map_or(0, u64::from);
    Ok(options)
}

/// Starts a stopwatch: the returned function gives the elapsed real time in milliseconds. Real time never affects the events of a
/// run. Only this function and `today` read a real clock in this crate.
#[expect(clippy::disallowed_methods, reason = "measures the simulator itself, never what is simulated")]
pub(crate) fn stopwatch() -> impl Fn() -> u64 {
    let start = std::time::Instant::now();
    move || u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// Today's date in UTC, for the corpus file of a failing run.
#[expect(clippy::disallowed_methods, reason = "says when a run failed, decides nothing in a run")]
pub(crate) fn today() -> String {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    corpus::date(now.map_or(0, |since| since.as_secs() / 86_400))
}

/// The upper bound of `--threads`.
const MAX_THREADS: usize = 1024;
