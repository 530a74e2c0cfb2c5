//! Coverage across runs: how often each fault, extreme setting and effect occurred, and in how many
//! runs.

use std::collections::BTreeMap;

use quorate_sim::check::abstention;
use quorate_sim::runner::coverage;
use quorate_sim::world::Report;
use quorate_swarm::abstentions::Abstentions;
use quorate_swarm::cluster;
use quorate_verify::run_config::RunConfig;

/// The counters that must be hit at least once over many runs like `config`.
pub(super) fn expected(config: &RunConfig) -> Vec<&'static str> {
    // The steady runs show that the faults are covered.
    let of_faults = coverage::expected().into_iter().filter(|_| !config.swarm);
    of_faults.chain(cluster::expected_counters(config.scope())).collect()
}

#[derive(Default)]
pub(super) struct Coverage {
    pub(super) runs: u64,
    pub(super) sum: Report,
    abstentions: Abstentions,
    /// For each counter, the number of runs that hit it.
    runs_by_counter: BTreeMap<&'static str, u64>,
}

impl Coverage {
    pub(super) fn add(&mut self, report: &Report) {
        self.runs += 1;
        self.sum.add(report);
        self.abstentions.add_run(&report.counters);
        for (name, count) in &report.counters {
            *self.runs_by_counter.entry(name).or_default() += u64::from(*count > 0);
        }
    }

    /// The expected counters that no run has hit.
    pub(super) fn missing(&self, config: &RunConfig) -> Vec<&'static str> {
        expected(config).into_iter().filter(|name| self.runs_with(name) == 0).collect()
    }

    /// Prints how often the checks of the engine and of the declared machines have abstained. Returns
    /// false if one did so too often.
    pub(super) fn check_abstentions(&self) -> bool {
        println!("{}", self.abstentions);
        let mut excesses = self.abstentions.excesses();
        for (name, runs) in &self.runs_by_counter {
            if name.starts_with(abstention::PREFIX) {
                println!("{name}, in {runs} of {} runs", self.runs);
                if runs * 100 > self.runs * abstention::MAX_PERCENT {
                    excesses.push(format!("{name}, in more than {} %", abstention::MAX_PERCENT));
                }
            }
        }
        excesses.iter().for_each(|excess| println!("{excess}"));
        excesses.is_empty()
    }

    pub(super) fn print(&self, config: &RunConfig) {
        let expected = expected(config);
        let optional =
            self.runs_by_counter.keys().copied().filter(|name| !expected.contains(name)).collect();
        for (heading, names) in [("expected", &expected), ("optional", &optional)] {
            println!("{:>12} {:>8}  {heading} counters", "times", "runs");
            for name in names {
                let times = self.sum.counters.get(name).copied().unwrap_or(0);
                println!("{times:>12} {:>8}  {name}", self.runs_with(name));
            }
        }
    }

    fn runs_with(&self, name: &str) -> u64 {
        self.runs_by_counter.get(name).copied().unwrap_or(0)
    }
}

pub(super) fn print_report(report: &Report) {
    println!(
        "{} events, {} entries committed, {} writes acknowledged, {} reads, {} leaders",
        report.events, report.committed, report.acknowledged, report.reads, report.leaders
    );
}

#[cfg(test)]
mod tests {
    use super::{Coverage, Report};

    #[test]
    fn a_check_may_abstain_in_one_run_of_a_hundred() {
        let mut abstaining = Report::default();
        abstaining.counters.insert("abstained: example", 5);
        let mut total = Coverage::default();
        total.add(&abstaining);
        (0..98).for_each(|_| total.add(&Report::default()));
        assert!(!total.check_abstentions());
        total.add(&Report::default());
        assert!(total.check_abstentions());
    }
}
