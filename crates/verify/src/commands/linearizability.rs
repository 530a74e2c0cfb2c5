//! The subcommand `linearizable`: measures the speed of the linearizability checker on large histories, valid and forged.

use std::process::ExitCode;

use quorate_sim::check::linearizable::history::History;
use quorate_sim::check::linearizable::random::{self, HistoryShape};
use quorate_sim::check::linearizable::search::{Verdict, check_history};
use quorate_sim::rng::Rng;

/// Runs and times the linearizability checker for ten seeds, starting at `from`. The argument `watch` is a clock in milliseconds.
///
/// For each seed, the checker must accept a valid history. It then runs again with one answer falsified; this second run is only timed.
pub(crate) fn judge_large(shape: HistoryShape, from: u64, watch: impl Fn() -> u64) -> ExitCode {
    println!("{shape:?}");
    let (mut slowest, mut wrong, mut undecided) = (0, 0, 0);
    for seed in from..from.saturating_add(SEEDS) {
        let mut rng = Rng::stream(seed, "large histories");
        let mut history = random::valid(&mut rng, shape);
        let (valid, took) = timed(&history, &watch);
        slowest = slowest.max(took);
        wrong += u64::from(matches!(valid, Verdict::Broken { .. }));
        undecided += u64::from(matches!(valid, Verdict::Undecided { .. }));
        random::forge(&mut rng, &mut history);
        // The forged history may still be linearizable, so ignore the checker's verdict. Only measure how long the check takes.
        slowest = slowest.max(timed(&history, &watch).1);
    }
    println!("{} histories, the slowest took {slowest} ms", 2 * SEEDS);
    println!("of the honest ones {wrong} were called broken, and {undecided} undecided");
    ExitCode::from(if wrong + undecided == 0 { 0 } else { 11 })
}

fn timed(history: &History, watch: &impl Fn() -> u64) -> (Verdict, u64) {
    let begin = watch();
    let (verdict, effort) = check_history(history, MAX_STEPS);
    let took = watch() - begin;
    let word = match &verdict {
        Verdict::Linearizable => "linearizable",
        Verdict::Broken { .. } => "broken",
        Verdict::Undecided { .. } => "undecided",
    };
    println!(
        "{word}: {} operations, {} objects, {} steps, {took} ms",
        history.operations().len(),
        effort.objects,
        effort.steps
    );
    (verdict, took)
}

const SEEDS: u64 = 10;

/// The maximum number of steps of the linearizability search, for each object.
const MAX_STEPS: u64 = 10_000_000;
