//! Results, printed as a table or as one JSON object per line.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The results of one run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) window: usize,
    pub(crate) bytes: usize,
    pub(crate) proposals_per_s: u64,
    pub(crate) p50_us: u32,
    pub(crate) p99_us: u32,
    pub(crate) p999_us: u32,
    /// The CPU time per proposal in microseconds: user and system time, summed over all processes.
    pub(crate) cpu_us_per_proposal: f64,
    /// The number of fsyncs, summed over all nodes.
    pub(crate) fsyncs: u64,
    /// The bytes written to the logs, summed over all nodes.
    pub(crate) bytes_written: u64,
    /// The number of proposals that completed during the run.
    pub(crate) proposals: u64,
    /// The throughput and median latency of the floor in the same run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) floor_per_s: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) floor_p50_us: Option<u32>,
}

impl Measurement {
    pub(crate) fn new(
        window: usize,
        bytes: usize,
        proposals: u64,
        elapsed: Duration,
        mut latencies_us: Vec<u32>,
    ) -> Measurement {
        latencies_us.sort_unstable();
        let at = |permille| percentile(&latencies_us, permille);
        Measurement {
            window,
            bytes,
            proposals_per_s: per_second(proposals, elapsed),
            p50_us: at(500),
            p99_us: at(990),
            p999_us: at(999),
            cpu_us_per_proposal: 0.0,
            fsyncs: 0,
            bytes_written: 0,
            proposals,
            floor_per_s: None,
            floor_p50_us: None,
        }
    }

    /// Records resource usage, summed over all measured processes.
    pub(crate) fn set_totals(&mut self, cpu_us: u64, fsyncs: u64, bytes_written: u64) {
        self.cpu_us_per_proposal = cpu_us as f64 / self.proposals.max(1) as f64;
        self.fsyncs = fsyncs;
        self.bytes_written = bytes_written;
    }

    pub(crate) fn with_floor(mut self, floor: &Measurement) -> Measurement {
        self.floor_per_s = Some(floor.proposals_per_s);
        self.floor_p50_us = Some(floor.p50_us);
        self
    }
}

/// Returns the run with the median throughput.
pub(crate) fn median(mut runs: Vec<Measurement>) -> Option<Measurement> {
    runs.sort_by_key(|run| run.proposals_per_s);
    let middle = runs.len() / 2;
    runs.into_iter().nth(middle)
}

/// Returns a percentile, given in thousandths, of sorted samples; 0 if there are none.
pub(crate) fn percentile(sorted: &[u32], permille: usize) -> u32 {
    sorted.get(sorted.len() * permille / 1000).or(sorted.last()).copied().unwrap_or(0)
}

fn per_second(count: u64, elapsed: Duration) -> u64 {
    u64::try_from(u128::from(count) * 1_000_000 / elapsed.as_micros().max(1)).unwrap_or(u64::MAX)
}

/// Measures each of `sides` once in each round, and returns the results of each side.
///
/// The order is reversed after each round, so that a host that grows slower or faster favors no side.
pub(crate) fn alternate<T>(
    rounds: u64,
    sides: usize,
    mut measure: impl FnMut(usize) -> anyhow::Result<T>,
) -> anyhow::Result<Vec<Vec<T>>> {
    let mut results = Vec::from_iter((0..sides).map(|_| Vec::new()));
    let mut order = Vec::from_iter(0..sides);
    for _ in 0..rounds {
        for &side in &order {
            results[side].push(measure(side)?);
        }
        order.reverse();
    }
    Ok(results)
}

/// The lowest, the median and the highest of some values.
pub(crate) struct Spread {
    pub(crate) min: f64,
    pub(crate) median: f64,
    pub(crate) max: f64,
}

impl Spread {
    /// There must be at least one value.
    pub(crate) fn of(values: impl IntoIterator<Item = f64>) -> Spread {
        let mut values = Vec::from_iter(values);
        values.sort_by(f64::total_cmp);
        let last = values.len() - 1;
        let median = values[last / 2].midpoint(values[values.len() / 2]);
        Spread { min: values[0], median, max: values[last] }
    }
}

pub(crate) fn print_header() {
    println!(
        "{:>6} {:>6} {:>12} {:>9} {:>9} {:>9} {:>9} {:>9} {:>12}   {:>12} {:>6} {:>6}",
        "window",
        "bytes",
        "proposals/s",
        "p50 us",
        "p99 us",
        "p99.9 us",
        "cpu us",
        "fsyncs",
        "written",
        "floor/s",
        "ratio",
        "p50 x"
    );
}

/// Prints a table row or a JSON object.
pub(crate) fn print(measurement: &Measurement, json: bool) -> anyhow::Result<()> {
    if json {
        println!("{}", serde_json::to_string(measurement)?);
        return Ok(());
    }
    let m = measurement;
    let floor = match (m.floor_per_s, m.floor_p50_us) {
        (Some(per_s), Some(p50)) => format!(
            "{per_s:>12} {:>6.2} {:>6.2}",
            ratio(m.proposals_per_s, per_s),
            ratio(u64::from(m.p50_us), u64::from(p50))
        ),
        _ => format!("{:>12} {:>6} {:>6}", "-", "-", "-"),
    };
    println!(
        "{:>6} {:>6} {:>12} {:>9} {:>9} {:>9} {:>9.2} {:>9} {:>12}   {floor}",
        m.window,
        m.bytes,
        m.proposals_per_s,
        m.p50_us,
        m.p99_us,
        m.p999_us,
        m.cpu_us_per_proposal,
        m.fsyncs,
        m.bytes_written
    );
    Ok(())
}

pub(crate) fn ratio(part: u64, whole: u64) -> f64 {
    part as f64 / (whole.max(1)) as f64
}

#[cfg(test)]
mod tests {
    use super::Measurement;
    use std::time::Duration;

    #[test]
    fn percentiles_are_taken_from_the_sorted_latencies() {
        let measurement =
            Measurement::new(1, 256, 1000, Duration::from_millis(500), (1..=1000).rev().collect());
        assert_eq!((measurement.p50_us, measurement.p99_us, measurement.p999_us), (501, 991, 1000));
        assert_eq!(measurement.proposals_per_s, 2000);
        assert_eq!(Measurement::new(1, 1, 0, Duration::ZERO, Vec::new()).p50_us, 0);
    }
}
