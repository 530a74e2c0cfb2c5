//! Counts the work that keeps a version in use, even if it has no unfinished instance.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Job;
use crate::storage::{SharedMap, broken_invariant};

/// Work that one version of a machine has with another machine.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Errand {
    /// The other machine. It comes first, so that all that is on its way to it forms a range.
    pub(crate) peer: Arc<str>,
    /// Work can outlive its machine, so that is given by name.
    pub(crate) machine: Arc<str>,
    pub(crate) version: u64,
    pub(crate) kind: ErrandKind,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum ErrandKind {
    /// The outcome of a child, on its way to the parent.
    Report,
    /// A closed run that still creates, cancels or awaits children.
    ClosedRun,
    /// A message with this event.
    Message(Arc<str>),
}

/// How many there are of each [`Errand`]. It grows with the definitions, not with the work. A clone is
/// cheap.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct OpenWork {
    #[serde(with = "crate::storage::record::map")]
    counts: SharedMap<Errand, u64>,
}

impl OpenWork {
    pub(crate) fn count(&mut self, errand: Errand, change: i64) {
        let add = |count: u64| {
            count
                .checked_add_signed(change)
                .unwrap_or_else(|| broken_invariant("open work is not counted"))
        };
        let Some(count) = self.counts.get_mut(&errand) else {
            return self.counts.insert_mut(errand, add(0));
        };
        *count = add(*count);
        if *count == 0 {
            self.counts.remove_mut(&errand);
        }
    }

    pub(crate) fn count_job(&mut self, job: &Job, change: i64) {
        if let Some(errand) = job.errand() {
            self.count(errand, change);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Errand, &u64)> {
        self.counts.iter()
    }

    /// The errands that lead to `peer`.
    pub(crate) fn to(&self, peer: Arc<str>) -> impl Iterator<Item = &Errand> {
        let first = Errand {
            peer: peer.clone(),
            machine: Arc::default(),
            version: 0,
            kind: ErrandKind::Report,
        };
        self.counts.range(first..).map(|(errand, _)| errand).take_while(move |it| it.peer == peer)
    }
}

impl Job {
    fn errand(&self) -> Option<Errand> {
        if let Job::ReportChild(report) = self {
            return Some(Errand {
                peer: report.parent.machine.clone(),
                machine: report.child.machine.clone(),
                version: report.version,
                kind: ErrandKind::Report,
            });
        }
        let (Job::Deliver(message) | Job::Return(message, _)) = self else { return None };
        let origin = message.origin()?;
        Some(Errand {
            peer: message.event.machine.clone(),
            machine: origin.instance.machine.clone(),
            version: origin.version,
            kind: ErrandKind::Message(message.event.event.clone()),
        })
    }
}
