//! The table of `many --hits`: how often each class of fault, each extreme setting and each consequence occurred, and in how many runs.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::process::ExitCode;

use quorate_sim::runner::coverage;
use quorate_sim::runner::outcome::RunOutcome;
use quorate_sim::world::Report;

/// The combined statistics and coverage counters of many simulation runs.
#[derive(Default)]
pub(crate) struct Table {
    /// The statistics of all runs, added up.
    pub(crate) sum: Report,
    runs: BTreeMap<&'static str, u64>,
}

impl Table {
    /// Adds the statistics of a passed run to the table. For a failed run, calls `failed` and returns `Break` with the resulting exit code.
    pub(crate) fn take(
        &mut self,
        outcome: &RunOutcome,
        failed: impl FnOnce(&RunOutcome) -> ExitCode,
    ) -> ControlFlow<ExitCode> {
        match outcome {
            RunOutcome::Passed(report) => {
                self.add(report);
                ControlFlow::Continue(())
            }
            RunOutcome::Violated(_) | RunOutcome::Panicked(_) => ControlFlow::Break(failed(outcome)),
        }
    }

    /// Adds the statistics and coverage counters of one simulation run to the totals.
    pub(crate) fn add(&mut self, report: &Report) {
        self.sum.add(report);
        for (name, count) in &report.counters {
            *self.runs.entry(name).or_default() += u64::from(*count > 0);
        }
    }

    /// The names of the expected events that never occurred.
    pub(crate) fn never(&self) -> Vec<&'static str> {
        let hit = |name: &&str| self.runs.get(name).is_some_and(|runs| *runs > 0);
        coverage::expected().into_iter().filter(|name| !hit(name)).collect()
    }

    /// Prints one row for each coverage counter. The counters that must be hit at least once come first.
    pub(crate) fn print(&self) {
        println!("{:>12} {:>8}  must be hit", "times", "runs");
        let expected = coverage::expected();
        for name in &expected {
            self.print_row(name);
        }
        println!("{:>12} {:>8}  may be hit", "times", "runs");
        for name in self.runs.keys().filter(|name| !expected.contains(name)) {
            self.print_row(name);
        }
    }

    fn print_row(&self, name: &str) {
        let times = self.sum.counters.get(name).copied().unwrap_or(0);
        let runs = self.runs.get(name).copied().unwrap_or(0);
        println!("{times:>12} {runs:>8}  {name}");
    }
}

/// Prints the numbers of events, commits, writes, reads and leaders in `report`.
pub(crate) fn print_report(report: &Report) {
    println!(
        "{} events, {} entries committed, {} writes acknowledged, {} reads, {} leaders",
        report.events, report.committed, report.acknowledged, report.reads, report.leaders
    );
}
