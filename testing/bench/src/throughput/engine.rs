//! The `engine` benchmark: the library against openraft, and against another build of itself.
//!
//! The log of openraft waits for more entries before each sync. A short wait suits a lone caller,
//! and a long one suits many, so each row uses the wait with the highest rate in a trial.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Args;

use crate::harness::embedded::EmbeddedCluster;
use crate::report::{self, Measurement, Spread, alternate, ratio};

#[derive(Args)]
pub(crate) struct EngineArgs {
    /// The program that testing/bench/openraft builds
    #[arg(long, value_name = "FILE", required_unless_present = "baseline")]
    openraft: Option<PathBuf>,
    /// The `quorate-bench` of another checkout
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    /// Numbers of proposals in flight
    #[arg(long, value_delimiter = ',', default_value = "1,100,1000")]
    windows: Vec<usize>,
    /// The waits before a sync to try for openraft, in microseconds
    #[arg(long, value_delimiter = ',', default_value = "0,20,100,300,1000")]
    sync_waits: Vec<u64>,
    /// How often each side of a row is measured
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of each round, in seconds
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Directory in which to create the nodes' temporary data
    #[arg(long, default_value = ".")]
    pub(crate) dir: PathBuf,
}

const COMMAND_BYTES: usize = 256;

/// A program that runs a node, and its extra arguments.
type Side<'a> = (&'a Path, &'a [&'a str]);

pub(crate) fn measure(args: &EngineArgs, dir: &Path) -> Result<()> {
    println!("Three processes, fsync on, commands of {COMMAND_BYTES} bytes.");
    println!("In each pair of figures, the first is Quorate's.\n");
    println!(
        "| In flight | Against | Proposals/s | Ratio (range) | CPU time for each, µs | p99, ms |"
    );
    println!("|---|---|---|---|---|---|");
    for &window in &args.windows {
        if let Some(program) = &args.openraft {
            let mut rates = Vec::new();
            for wait in args.sync_waits.iter().map(u64::to_string) {
                let side: Side<'_> = (program.as_path(), &["--sync-wait-us", &wait]);
                rates.push((run(args, side, window, dir)?.proposals_per_s, wait));
            }
            let (_, wait) = rates.into_iter().max().context("--sync-waits is empty")?;
            let side: Side<'_> = (program.as_path(), &["--sync-wait-us", &wait]);
            compare(args, &format!("openraft, waiting {wait} µs"), side, window, dir)?;
        }
        if let Some(program) = &args.baseline {
            compare(args, "baseline", (program.as_path(), &[]), window, dir)?;
        }
    }
    Ok(())
}

/// Measures this build and `other` in turns, and prints a row.
fn compare(
    args: &EngineArgs,
    name: &str,
    other: Side<'_>,
    window: usize,
    dir: &Path,
) -> Result<()> {
    let own = std::env::current_exe()?;
    let sides = [(own.as_path(), &[][..]), other];
    let runs = alternate(args.rounds.into(), 2, |side| run(args, sides[side], window, dir))?;
    let pairs = runs[0].iter().zip(&runs[1]);
    let Spread { min, median, max } =
        Spread::of(pairs.map(|(ours, theirs)| ratio(ours.proposals_per_s, theirs.proposals_per_s)));
    let [ours, theirs] =
        [0, 1].map(|side| report::median(runs[side].clone()).expect("there is at least one round"));
    println!(
        "| {window} | {name} | {} / {} | {median:.2} ({min:.2} to {max:.2}) | {:.1} / {:.1} | {:.1} / {:.1} |",
        ours.proposals_per_s,
        theirs.proposals_per_s,
        ours.cpu_us_per_proposal,
        theirs.cpu_us_per_proposal,
        f64::from(ours.p99_us) / 1e3,
        f64::from(theirs.p99_us) / 1e3,
    );
    Ok(())
}

/// Measures a new cluster once.
fn run(args: &EngineArgs, side: Side<'_>, window: usize, dir: &Path) -> Result<Measurement> {
    let dir = tempfile::tempdir_in(dir)?;
    let mut cluster = EmbeddedCluster::start_program(side.0, dir.path(), side.1)?;
    let request = format!("run {window} {COMMAND_BYTES} {}", args.seconds);
    let (response, cpu_us) = cluster.measure(cluster.leader, &request)?;
    let mut measurement: Measurement = serde_json::from_str(&response).context(response)?;
    measurement.set_totals(cpu_us, 0, 0);
    Ok(measurement)
}
