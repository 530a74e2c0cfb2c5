//! Compares Quorate with etcd. The two take turns, with three nodes each, the same number of
//! requests in flight, and values of the same size.
//!
//! Requires `etcd` (on Debian, the package `etcd-server`).

use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::Load;
use crate::harness::{etcd, server};
use crate::report::{Measurement, median};

#[derive(clap::Args)]
pub(crate) struct CompareArgs {
    /// Duration of each measurement, in seconds
    #[arg(long, default_value_t = 4.0)]
    seconds: f64,
    /// Size of each value, in bytes
    #[arg(long, default_value_t = 256)]
    bytes: usize,
    /// Directory in which to create the nodes' temporary data
    #[arg(long, default_value = ".")]
    pub(crate) dir: PathBuf,
    /// Write a bar chart of the throughput to this SVG file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
}

/// How often each system is measured for each number of requests in flight.
const ROUNDS: usize = 3;
const WINDOWS: [usize; 3] = [1, 64, 1_000];
const NAMES: [&str; 4] = ["etcd", "Quorate", "Quorate, batches of 64", "Quorate, one gRPC stream"];

/// Measures etcd and Quorate and prints a table. With `--svg` it also writes a bar chart.
pub(crate) fn measure(args: &CompareArgs, dir: &Path) -> Result<()> {
    println!(
        "| in flight | | transitions/s | p50 | p99 | CPU per transition |\n|---|---|---|---|---|---|"
    );
    let mut rates = Vec::new();
    for window in WINDOWS {
        let mut rows = [const { Vec::new() }; 4];
        for round in 0..ROUNDS {
            for (index, row) in rows.iter_mut().enumerate() {
                let dir = dir.join(format!("{window}-{round}-{index}"));
                std::fs::create_dir(&dir)?;
                let load = load(args, (index == 2).then_some(64));
                row.push(match index {
                    0 => etcd::measure(&load, window, &dir)?,
                    2 | 3 if window < 64 => continue,
                    3 => server::measure_stream(&load, window, &dir)?,
                    _ => server::measure(&load, window, &dir)?,
                });
                std::fs::remove_dir_all(&dir)?;
            }
        }
        for (row, name) in rows.into_iter().zip(NAMES) {
            let Some(measurement) = median(row) else { continue };
            let ms = |us: u32| format!("{:.1} ms", f64::from(us) / 1_000.0);
            let Measurement { proposals_per_s, p50_us, p99_us, cpu_us_per_proposal, .. } =
                measurement;
            println!(
                "| {window} | {name} | {proposals_per_s} | {} | {} | {cpu_us_per_proposal:.0} µs |",
                ms(p50_us),
                ms(p99_us)
            );
            rates.push((window, name, proposals_per_s));
        }
    }
    match &args.svg {
        Some(file) => Ok(std::fs::write(file, bar_chart(&rates))?),
        None => Ok(()),
    }
}

fn load(args: &CompareArgs, batch: Option<usize>) -> Load {
    Load { bytes: args.bytes, seconds: args.seconds / 3.0, batch, ..Load::default() }
}

/// Renders the throughput as an SVG bar chart.
fn bar_chart(rates: &[(usize, &str, u64)]) -> String {
    let highest = rates.iter().map(|(.., rate)| *rate).max().unwrap_or(1).max(1);
    let (mut y, mut bars, mut last) = (10, String::new(), 0);
    for (window, name, rate) in rates {
        if *window != last {
            bars += &format!(
                "<text x=\"10\" y=\"{}\" font-weight=\"bold\">{window} in flight</text>\n",
                y + 18
            );
            (last, y) = (*window, y + 26);
        }
        let color = if name.starts_with("etcd") { "#8a8f98" } else { "#2563eb" };
        let width = (rate * 400 / highest).max(1);
        bars += &format!(
            "<text x=\"10\" y=\"{0}\">{name}</text><rect x=\"170\" y=\"{1}\" width=\"{width}\" height=\"16\" fill=\"{color}\"/><text x=\"{2}\" y=\"{0}\">{rate}/s</text>\n",
            y + 14,
            y + 2,
            178 + width
        );
        y += 22;
    }
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"660\" height=\"{0}\" font-family=\"sans-serif\" font-size=\"13\">\n<rect width=\"660\" height=\"{0}\" fill=\"#ffffff\"/>\n{bars}</svg>\n",
        y + 10
    )
}
