//! Many runs at the same time, one on each core. Their results are taken in the order of the runs, so the output of `many` is the same on
//! any number of cores.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;

/// Computes `run(0)` to `run(count - 1)` in parallel, and passes the results to `take` in that order. No new run starts once `is_over` returns true.
/// If `take` returns `Break`, this function stops early and returns the break value. Started runs always finish.
pub(crate) fn in_order<T: Send, B>(
    threads: usize,
    count: u64,
    is_over: impl Fn() -> bool + Sync,
    run: impl Fn(u64) -> T + Sync,
    mut take: impl FnMut(T) -> ControlFlow<B>,
) -> Option<B> {
    let next = AtomicU64::new(0);
    // The channel is bounded: a thread waits while it is full.
    let (sender, results) = mpsc::sync_channel(threads);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            let sender = sender.clone();
            scope.spawn(|| {
                let sender = sender;
                // Check `is_over` before taking a number from `next`, not after. Results are consumed in the order of these numbers. If a thread took
                // a number and did not run it, no later result would be consumed.
                while !is_over() {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    // Stop if no runs are left, or if the result cannot be sent. Sending fails after the consumer of the results has stopped early.
                    if number >= count || sender.send((number, run(number))).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        // Buffer each result until all earlier runs have finished. The buffer stays small, because a run takes seconds at most.
        let (mut due, mut early) = (0, BTreeMap::new());
        for (number, result) in results {
            early.insert(number, result);
            while let Some(result) = early.remove(&due) {
                due += 1;
                if let ControlFlow::Break(broke) = take(result) {
                    return Some(broke);
                }
            }
        }
        None
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_come_in_order_and_none_after_the_first_that_breaks() {
        for threads in [1, 2, 5] {
            let mut taken = Vec::new();
            let take = |number| {
                taken.push(number);
                if number == 70 { ControlFlow::Break("broken") } else { ControlFlow::Continue(()) }
            };
            assert_eq!(in_order(threads, 100, || false, |number| number, take), Some("broken"));
            assert!(taken.iter().copied().eq(0..=70), "{threads} threads: {taken:?}");
        }
    }

    #[test]
    fn it_ends_after_the_last_run_or_when_its_time_is_over() {
        let mut taken = 0;
        let mut count = |_| {
            taken += 1;
            ControlFlow::<()>::Continue(())
        };
        assert_eq!(in_order(3, 20, || false, |number| number, &mut count), None);
        assert_eq!(in_order(3, 20, || true, |number| number, &mut count), None);
        assert_eq!(taken, 20);
    }
}
