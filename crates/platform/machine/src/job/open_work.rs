//! Counts the work that keeps a version in use, even if it has no unfinished instance.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Job, Message};
use crate::catalog::MachineId;
use crate::storage::{SharedMap, broken_invariant};

/// Open work through which one version of a machine depends on another machine.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Dependency {
    /// The other machine. This field is first, so that all dependencies on one peer form a range.
    pub(crate) peer: Arc<str>,
    /// The owning machine, by name rather than id, because work can outlive its machine.
    pub(crate) machine: Arc<str>,
    pub(crate) version: u64,
    pub(crate) kind: DependencyKind,
    /// The owning machine's id, set for a closed run. Such a run does not keep its machine from
    /// being deleted, so the name may belong to another machine by now.
    pub(crate) machine_id: Option<MachineId>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum DependencyKind {
    /// The in-flight outcome of a child.
    Report,
    /// A run whose parent has left the state or the version.
    Children {
        /// Whether it may still create children.
        creates: bool,
    },
    /// A message with this event.
    Message(Arc<str>),
    /// An open run of tasks whose parent has migrated, or a run that has yet to be undone. The peer
    /// is the machine itself.
    Tasks,
}

/// A count for each [`Dependency`]. Its size grows with the definitions, not with the work. A clone
/// is cheap.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct OpenWork {
    #[serde(with = "crate::storage::record::map")]
    counts: SharedMap<Dependency, u64>,
}

impl OpenWork {
    pub(crate) fn count(&mut self, dependency: Dependency, change: i64) {
        let add = |count: u64| {
            count
                .checked_add_signed(change)
                .unwrap_or_else(|| broken_invariant("open work is not counted"))
        };
        let Some(count) = self.counts.get_mut(&dependency) else {
            return self.counts.insert_mut(dependency, add(0));
        };
        *count = add(*count);
        if *count == 0 {
            self.counts.remove_mut(&dependency);
        }
    }

    pub(crate) fn count_job(&mut self, job: &Job, change: i64) {
        if let Some(dependency) = job.dependency() {
            self.count(dependency, change);
        }
    }

    /// Counts a message that is not a job. The event of a caller depends on no version.
    pub(crate) fn count_message(&mut self, message: &Message, change: i64) {
        if let Some(dependency) = message.dependency() {
            self.count(dependency, change);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Dependency, &u64)> {
        self.counts.iter()
    }

    /// The dependencies on `peer`.
    pub(crate) fn to(&self, peer: Arc<str>) -> impl Iterator<Item = &Dependency> {
        let first = Dependency {
            peer: peer.clone(),
            machine: Arc::default(),
            version: 0,
            kind: DependencyKind::Report,
            machine_id: None,
        };
        self.counts
            .range(first..)
            .map(|(dependency, _)| dependency)
            .take_while(move |it| it.peer == peer)
    }
}

impl Job {
    fn dependency(&self) -> Option<Dependency> {
        if let Job::ReportChild(report) = self {
            return Some(Dependency {
                peer: report.parent.machine.clone(),
                machine: report.child.machine.clone(),
                version: report.version,
                kind: DependencyKind::Report,
                machine_id: None,
            });
        }
        let (Job::Deliver(message) | Job::Return(message, _)) = self else { return None };
        message.dependency()
    }
}

impl Message {
    fn dependency(&self) -> Option<Dependency> {
        // A cancellation adds no dependency, because the run that sends it is counted already.
        let origin = self.origin().filter(|_| !self.is_cancellation())?;
        Some(Dependency {
            peer: self.event.machine.clone(),
            machine: origin.instance.machine.clone(),
            version: origin.version,
            kind: DependencyKind::Message(self.event.event.clone()),
            machine_id: None,
        })
    }
}
