//! The subcommand `shapes`: measures how long a cluster of five is unavailable in each kind of partial network partition, over many seeds.

use std::process::ExitCode;

use quorate_verify::partitions::{MAX_TIMEOUTS, PARTITIONS};

/// Measures how long the cluster is unavailable in each kind of partial network partition, and prints the percentiles of that time. Each kind is run
/// with `seeds` seeds, starting at seed `from`.
pub(crate) fn run(from: u64, seeds: u64) -> ExitCode {
    println!(
        "from the cut to the first commit of something new, in longest election timeouts; {seeds} seeds from {from} on"
    );
    println!("| shape | p50 | p90 | p99 | max | none within {MAX_TIMEOUTS} |");
    println!("|---|---|---|---|---|---|");
    for partition in PARTITIONS {
        let (mut took, mut never) = (Vec::new(), 0);
        for seed in from..from.saturating_add(seeds) {
            match partition.measure(seed) {
                Ok(Some(thousandths)) => took.push(thousandths),
                Ok(None) => {
                    never += 1;
                    took.push(u64::MAX);
                }
                Err(violation) => {
                    println!("{}, seed {seed}: {violation}", partition.name());
                    return ExitCode::from(11);
                }
            }
        }
        took.sort_unstable();
        let [p50, p90, p99, max] = [50, 90, 99, 100].map(|percent| in_timeouts(percentile(&took, percent)));
        println!("| {} | {p50} | {p90} | {p99} | {max} | {never} |", partition.name());
    }
    ExitCode::SUCCESS
}

/// The smallest value in `sorted` that at least `percent` percent of the values do not exceed.
fn percentile(sorted: &[u64], percent: usize) -> u64 {
    let place = (sorted.len() * percent).div_ceil(100).max(1) - 1;
    sorted.get(place).copied().unwrap_or(0)
}

fn in_timeouts(thousandths: u64) -> String {
    match thousandths {
        u64::MAX => "none".to_owned(),
        _ => format!("{}.{:02}", thousandths / 1000, thousandths % 1000 / 10),
    }
}
