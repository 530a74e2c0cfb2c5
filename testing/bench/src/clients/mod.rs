//! The `clients` benchmark: what one Python or Node.js process gets from ordinary single calls,
//! next to the drivers of PostgreSQL and to DBOS.
//!
//! This module starts the servers and checks their state. The calls come from the programs in
//! `clients/*/bench`.

mod program;
mod results;
mod rows;
mod servers;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use clap::builder::PossibleValuesParser;

use self::program::{Program, Round, Side};
use self::results::Comparison;
use self::rows::{ROWS, Row};
use self::servers::Servers;
use crate::harness::postgres;
use crate::harness::process::{cpu_us, tree_cpu_us};
use crate::report::alternate;

#[derive(Args)]
pub(crate) struct ClientsArgs {
    /// What to measure. The number is that of the callers [default: all]
    #[arg(long, value_delimiter = ',')]
    #[arg(value_parser = PossibleValuesParser::new(ROWS.map(|row| row.name)))]
    rows: Vec<String>,
    /// How often each side of a row is measured, after one round to warm up
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of each round, in seconds
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Number of orders
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..))]
    orders: u32,
    /// Number of connections in the pools of asyncpg and pg
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=64))]
    pool_size: u32,
    /// Also compare with the server and the clients of this checkout. Its TypeScript client and its
    /// target/release/quorate must be built
    #[arg(long, value_name = "DIR")]
    baseline: Option<PathBuf>,
    /// A Python with the dependencies of the client, and clients/python/bench/requirements.txt
    #[arg(long, value_name = "FILE", default_value = "python3")]
    python: PathBuf,
    /// The `quorate` binary to measure [default: the one next to `quorate-bench`]
    #[arg(long, value_name = "FILE")]
    quorate: Option<PathBuf>,
    /// Directory in which to create the servers' temporary data
    #[arg(long, default_value = ".")]
    pub(crate) dir: PathBuf,
    /// Write a bar chart of the ratios to this SVG file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
}

/// Measures the rows and prints a table. With `--svg` it also writes a bar chart.
pub(crate) fn measure(args: &ClientsArgs, dir: &Path) -> Result<()> {
    let is_selected =
        |row: &Row| args.rows.is_empty() || args.rows.iter().any(|name| name == row.name);
    let rows: Vec<Row> = ROWS.into_iter().filter(is_selected).collect();
    println!("{}; {} rounds of {} s", postgres::version()?, args.rounds, args.seconds);
    println!("In each pair of figures, the first is Quorate's.\n\n{}", results::HEADER);
    let mut comparisons = Vec::new();
    for rows in rows.chunk_by(|a, b| a.setup == b.setup) {
        let servers = Servers::start(args, rows[0].setup, dir)?;
        for row in rows {
            for comparison in compare(args, *row, &servers).context(row.name)? {
                println!("{comparison}");
                comparisons.push(comparison);
            }
        }
    }
    if let Some(file) = &args.svg {
        std::fs::write(file, results::bar_chart(&comparisons)?)?;
    }
    Ok(())
}

/// Compares Quorate with the other library of a row, and with the baseline if there is one.
fn compare(args: &ClientsArgs, row: Row, servers: &Servers) -> Result<Vec<Comparison>> {
    let mut sides = vec![Side::Quorate, Side::Postgres];
    sides.extend(args.baseline.as_deref().map(Side::Baseline));
    let mut programs = Vec::new();
    for &side in &sides {
        let mut program = Program::start(args, row, side, &servers.address(side))?;
        // This opens the connections, and warms up the caches and the JIT compiler.
        program.run(args.seconds)?;
        programs.push(program);
    }

    let rounds = alternate(args.rounds.into(), sides.len(), |index| {
        let side = sides[index];
        let before = servers.count_changes(side)?;
        wait_until_quiet()?;
        let (round, wake_ups) =
            servers.count_wake_ups(side, || programs[index].run(args.seconds))?;
        let changes = servers.count_changes(side)? - before;
        ensure!(
            changes == round.calls * row.operation.changes_per_call(),
            "{} calls of {} have made {changes} changes",
            round.calls,
            side.library(row)
        );
        Ok(Round { wake_ups, ..round })
    })?;

    let comparisons = (1..sides.len()).map(|index| Comparison {
        row,
        other: sides[index].library(row),
        ours: rounds[0].clone(),
        theirs: rounds[index].clone(),
    });
    Ok(comparisons.collect())
}

/// Waits a short while for the background work of one side, such as a compaction or a vacuum, so
/// that it does not slow down the other.
fn wait_until_quiet() -> Result<()> {
    const INTERVAL: Duration = Duration::from_millis(100);
    const MAX_INTERVALS: u32 = 30;
    const MAX_QUIET_CPU_US: u64 = 20_000;

    let pid = std::process::id();
    let children_cpu_us = || anyhow::Ok(tree_cpu_us(pid)?.saturating_sub(cpu_us(pid)?));
    for _ in 0..MAX_INTERVALS {
        let before = children_cpu_us()?;
        std::thread::sleep(INTERVAL);
        if children_cpu_us()? <= before + MAX_QUIET_CPU_US {
            break;
        }
    }
    Ok(())
}
