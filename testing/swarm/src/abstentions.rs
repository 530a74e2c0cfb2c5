//! Counts how often a check cannot decide, and limits that to 1 % of its opportunities.
//!
//! A check *abstains* if its rule applies, but it skips the comparison or accepts a mismatch,
//! because a client cannot see enough to tell right from wrong. Without a count, a change to the
//! generator or to a check could switch that check off, and all seeds would still pass.
//!
//! A rule that promises nothing is no abstention. For example, no rule protects the effects of an
//! instance that an operator deletes with `skip_undo`.

use std::collections::BTreeMap;
use std::fmt;

use strum::{IntoStaticStr, VariantArray};

/// The most abstentions that a check may have in a hundred opportunities.
const MAX_PERCENT: u64 = 1;

/// In fewer runs than this, a single run is more than [`MAX_PERCENT`] of all.
const MIN_RUNS: u64 = 100 / MAX_PERCENT;

/// A check that can abstain. Each comment says what one opportunity is.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, VariantArray, IntoStaticStr)]
#[strum(prefix = "opportunities: ")]
pub(crate) enum Subject {
    /// A run with a twin.
    Twin,
    /// A migration of the twin to an identical version.
    TwinMigration,
    /// An instance that the first step of a migration has moved.
    MigrationCounts,
    /// A simulated run with a ledger.
    Ledger,
    /// An attempt to bring the registry to rest.
    Rest,
    /// A message that was sent.
    Messages,
    /// An event of a caller that was deferred.
    DeferredEvents,
    /// A child that was created.
    Children,
    /// A timer that was started, or carried through a migration.
    Timers,
    /// An attempt of a task.
    Attempts,
    /// A task that is next in line before a poll, or that a poll has started.
    Flow,
    /// An instance that has joined the queue of a limit.
    Waiters,
    /// A piece of work that waits at rest.
    Waits,
    /// A stream with a retention at rest, or an expiry of its records.
    Retention,
    /// A deletion of an instance.
    Deletions,
}

/// Why a check has abstained.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, VariantArray, IntoStaticStr)]
#[strum(prefix = "abstentions: ")]
pub(crate) enum Excuse {
    /// Costs differ a little, so the two registries may have stopped the job at different items.
    JobOutOfBudget,
    /// An operator has forced an instance into a state in which the proof of compensation fails.
    UndoSkipped,
    /// The instance has taken a transition after its migration, in the same entry.
    MovedOn,
    /// The feed does not say which job has made a change.
    JobsOverlap,
    StillBusy,
    /// An ignored message or rejection leaves no trace.
    MessageMayBeIgnored,
    /// A purge hides the revisions that its own entry has made.
    MessageHiddenByPurge,
    /// The incident that an operator has retried does not show which message it is.
    UnknownMessageRetried,
    /// An instance lists only its oldest deferred events.
    MessagesUnlisted,
    EventMayBeIgnored,
    EventsUnlisted,
    /// After a restore, the times of arrival no longer give the order.
    ArrivalTimeReset,
    CancellationUnlisted,
    /// The migration has renamed the state or skipped versions, so the timer may be a spent one.
    UnknownPredecessor,
    /// A running repair job may have retried the task within one entry.
    MayBeRetried,
    /// The tasks of a purged instance keep their keys, but a list does not show them.
    KeyHiddenByPurge,
    /// The transition may assign the field that selects the queue.
    UnknownKey,
    /// No query shows the items of a deleted instance.
    OwnerDeleted,
    /// Imported records come first, and may be missing or have any time.
    ImportedRecords,
    /// After a restore, the time of a record no longer tells its age.
    RecordTimeReset,
    UndoLogHiddenByPurge,
}

impl Excuse {
    fn subject(self) -> Subject {
        match self {
            Excuse::JobOutOfBudget => Subject::Twin,
            Excuse::UndoSkipped => Subject::TwinMigration,
            Excuse::MovedOn => Subject::MigrationCounts,
            Excuse::JobsOverlap => Subject::Ledger,
            Excuse::StillBusy => Subject::Rest,
            Excuse::MessageMayBeIgnored
            | Excuse::MessageHiddenByPurge
            | Excuse::UnknownMessageRetried
            | Excuse::MessagesUnlisted => Subject::Messages,
            Excuse::EventMayBeIgnored | Excuse::EventsUnlisted | Excuse::ArrivalTimeReset => {
                Subject::DeferredEvents
            }
            Excuse::CancellationUnlisted => Subject::Children,
            Excuse::UnknownPredecessor => Subject::Timers,
            Excuse::MayBeRetried => Subject::Attempts,
            Excuse::KeyHiddenByPurge => Subject::Flow,
            Excuse::UnknownKey => Subject::Waiters,
            Excuse::OwnerDeleted => Subject::Waits,
            Excuse::ImportedRecords | Excuse::RecordTimeReset => Subject::Retention,
            Excuse::UndoLogHiddenByPurge => Subject::Deletions,
        }
    }
}

impl Subject {
    fn excuses(self) -> impl Iterator<Item = Excuse> {
        Excuse::VARIANTS.iter().copied().filter(move |it| it.subject() == self)
    }
}

/// Counters by name, which is the form in which the simulator reports a run.
pub type Counters = BTreeMap<&'static str, u64>;

/// The opportunities and the abstentions of one run.
#[derive(Clone, Default, Debug)]
pub(crate) struct Tally(pub(crate) Counters);

impl Tally {
    pub(crate) fn offer(&mut self, subject: Subject, count: u64) {
        *self.0.entry(subject.into()).or_default() += count;
    }

    pub(crate) fn abstain(&mut self, excuse: Excuse, count: u64) {
        *self.0.entry(excuse.into()).or_default() += count;
    }

    /// Returns `applies`, and counts one abstention if it is true. Put it last in a condition, so
    /// that it counts only if the check would fail otherwise.
    pub(crate) fn excuses(&mut self, excuse: Excuse, applies: bool) -> bool {
        self.abstain(excuse, applies.into());
        applies
    }

    pub(crate) fn add(&mut self, other: &Counters) {
        other.iter().for_each(|(name, count)| *self.0.entry(name).or_default() += count);
    }
}

#[derive(Copy, Clone, Default, Debug)]
struct Rate {
    abstentions: u64,
    opportunities: u64,
}

fn count(counters: &Counters, name: impl Into<&'static str>) -> u64 {
    counters.get(name.into()).copied().unwrap_or(0)
}

impl Rate {
    fn of(subject: Subject, counters: &Counters) -> Rate {
        Rate {
            abstentions: subject.excuses().map(|it| count(counters, it)).sum(),
            opportunities: count(counters, subject),
        }
    }
}

/// The abstentions of many runs. It displays as a table.
#[derive(Default, Debug)]
pub struct Abstentions {
    /// For each check, the number of runs that have given it an opportunity.
    runs: BTreeMap<Subject, u64>,
    sum: Tally,
    /// For each check, the run in which it has abstained most often.
    worst: BTreeMap<Subject, Rate>,
}

impl Abstentions {
    /// Adds the counters of one run, which may include unrelated ones.
    pub fn add_run(&mut self, counters: &Counters) {
        self.sum.add(counters);
        for subject in Subject::VARIANTS {
            let (rate, worst) =
                (Rate::of(*subject, counters), self.worst.entry(*subject).or_default());
            *self.runs.entry(*subject).or_default() += u64::from(rate.opportunities > 0);
            if rate.abstentions > worst.abstentions {
                *worst = rate;
            }
        }
    }

    /// Describes each check that has abstained too often.
    ///
    /// Abstentions come in bursts, because one definition causes many. So a check that fewer than
    /// 100 runs have used is judged without its worst run.
    pub fn excesses(&self) -> Vec<String> {
        let excess = |subject: &Subject| {
            let sum = Rate::of(*subject, &self.sum.0);
            let worst = self.worst.get(subject).filter(|_| self.runs[subject] < MIN_RUNS);
            let worst = worst.copied().unwrap_or_default();
            let abstentions = sum.abstentions - worst.abstentions;
            let opportunities = sum.opportunities - worst.opportunities;
            (abstentions * 100 > opportunities * MAX_PERCENT).then(|| {
                format!("the check of {subject:?} abstains in more than {MAX_PERCENT} % of its opportunities")
            })
        };
        Subject::VARIANTS.iter().filter_map(excess).collect()
    }
}

impl fmt::Display for Abstentions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<16}{:>14}{:>12}{:>9}", "check", "opportunities", "abstentions", "rate")?;
        for subject in Subject::VARIANTS {
            let Rate { abstentions, opportunities } = Rate::of(*subject, &self.sum.0);
            let percent = 100.0 * abstentions as f64 / opportunities.max(1) as f64;
            let name = format!("{subject:?}");
            write!(f, "\n{name:<16}{opportunities:>14}{abstentions:>12}{percent:>7.2} %")?;
            for excuse in subject.excuses().filter(|it| count(&self.sum.0, *it) > 0) {
                write!(f, "  {excuse:?}: {}", count(&self.sum.0, excuse))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each of the `runs` has ten opportunities, and the first ones abstain as often as `bursts` says.
    fn passes(runs: usize, bursts: &[u64]) -> bool {
        let mut all = Abstentions::default();
        for run in 0..runs {
            let mut tally = Tally::default();
            tally.offer(Subject::Rest, 10);
            tally.abstain(Excuse::StillBusy, bursts.get(run).copied().unwrap_or(0));
            all.add_run(&tally.0);
        }
        all.excesses().is_empty()
    }

    #[test]
    fn a_check_may_abstain_in_one_of_a_hundred_opportunities() {
        assert!(passes(100, &[5, 5]));
        assert!(!passes(100, &[10, 1]));
    }

    #[test]
    fn a_few_runs_are_judged_without_their_worst() {
        assert!(passes(1, &[10]));
        assert!(passes(11, &[1, 10]));
        assert!(!passes(11, &[2, 10]));
    }

    #[test]
    fn runs_without_an_opportunity_do_not_count() {
        let mut all = Abstentions::default();
        let mut tally = Tally::default();
        tally.offer(Subject::Twin, 1);
        tally.abstain(Excuse::JobOutOfBudget, 1);
        all.add_run(&tally.0);
        (0..MIN_RUNS).for_each(|_| all.add_run(&Counters::new()));
        assert!(all.excesses().is_empty());
        all.add_run(&tally.0);
        assert_eq!(all.excesses().len(), 1);
    }
}
