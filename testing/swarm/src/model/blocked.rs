//! Work that waits or is an incident, as `docs/reference/incidents.md` describes it.

use quorate_api::incident::WorkKind;
use quorate_api::task::error_code;

use super::invocation::ItemId;
use super::{Address, Model, coverage};
use crate::model::observe::{BlockedSummary, Cause, Subject};

/// Identifies a piece of accepted work.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Work {
    Item(ItemId),
    /// The `forEach`, the next item or the transition of the run with this number.
    Run(u64),
    Timer {
        owner: Address,
        state: String,
        name: &'static str,
    },
    /// This and the next have a sequence number.
    Message(u64),
    Report(u64),
    Compensation(Address),
    /// An `always` that waits for a limit, or has failed at the head of its queue.
    Always(Address),
    /// The deferred event with which its parent cancels an instance.
    Cancel(Address),
}

#[derive(Clone, Debug)]
pub(super) struct Blocked {
    pub(super) owner: Address,
    pub(super) subject: Subject,
    pub(super) cause: Cause,
    /// Orders the work by when it became blocked.
    sequence: u64,
    /// The time and the [`Model::progress`] at its last try.
    pub(super) tried_ms: u64,
    pub(super) progress: u64,
}

impl Cause {
    pub(super) fn incident(code: &str) -> Cause {
        Cause::Incident(code.to_owned())
    }

    /// What follows if an instance cannot take a transition of its own.
    pub(super) fn failed_transition() -> Cause {
        Cause::incident(error_code::TRANSITION_FAILED)
    }

    pub(super) fn passes(&self) -> bool {
        matches!(self, Cause::Waiting(_))
    }
}

impl Subject {
    pub(super) fn new(kind: WorkKind, name: &str) -> Subject {
        Subject { kind, name: name.to_owned(), target: None }
    }
}

impl Model {
    pub(super) fn block(&mut self, work: Work, owner: Address, subject: Subject, cause: Cause) {
        self.count(coverage::of_blocked(subject.kind, cause.passes()), true);
        let earlier = self.blocked.get(&work).filter(|it| it.cause.passes() == cause.passes());
        let sequence = earlier.map(|it| it.sequence).unwrap_or_else(|| {
            // A retried item runs for a while, and keeps its incident if it then fails again.
            if !matches!(work, Work::Item(_)) {
                self.incident_ids.remove(&work);
            }
            self.next_sequence()
        });
        self.blocked.insert(
            work,
            Blocked {
                owner,
                subject,
                cause,
                sequence,
                tried_ms: self.now_ms,
                progress: self.progress,
            },
        );
    }

    pub(super) fn is_waiting(&self, work: &Work) -> bool {
        self.blocked.get(work).is_some_and(|it| it.cause.passes())
    }

    pub(super) fn is_incident(&self, work: &Work) -> bool {
        self.blocked.get(work).is_some_and(|it| !it.cause.passes())
    }

    /// The work that an operator can see, oldest first. A purge hides incidents immediately.
    pub(super) fn listed(&self) -> Vec<(Work, BlockedSummary)> {
        let mut all: Vec<_> = self
            .blocked
            .iter()
            .filter(|(_, it)| it.cause.passes() || !self.is_purged(it.owner))
            .collect();
        all.sort_by_key(|(_, it)| it.sequence);
        let summary = |work: &Work, it: &Blocked| BlockedSummary {
            instance: it.owner.key,
            subject: it.subject.clone(),
            cause: it.cause.clone(),
            id: self.incident_ids.get(work).copied().filter(|_| !it.cause.passes()),
        };
        all.into_iter().map(|(work, it)| (work.clone(), summary(work, it))).collect()
    }

    pub(super) fn blocked_summaries(&self) -> Vec<BlockedSummary> {
        BlockedSummary::sorted(self.listed().into_iter().map(|(_, summary)| summary).collect())
    }

    /// The ids of incidents are up to the registry, so each new one gets that of its `observed` twin.
    pub(super) fn adopt_incident_ids(&mut self, observed: &[BlockedSummary]) {
        for (work, summary) in self.listed().into_iter().filter(|(_, it)| it.id.is_none()) {
            let twins = observed.iter().filter(|it| {
                it.instance == summary.instance
                    && it.subject == summary.subject
                    && it.cause == summary.cause
            });
            let unused = twins
                .filter_map(|it| it.id)
                .filter(|id| self.incident_ids.values().all(|used| used != id));
            if let Some(id) = unused.min() {
                self.incident_ids.insert(work, id);
            }
        }
    }
}
