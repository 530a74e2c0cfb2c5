//! Counts the work that keeps a version in use even if the version has no unfinished instance.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Job, Message};
use crate::catalog::MachineId;
use crate::storage::{SharedMap, broken_invariant};

/// A dependency of one version of a machine on another machine, caused by unfinished work.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Dependency {
    /// The machine that is depended on. It is the first field, so that dependencies sort by it.
    pub(crate) peer: Arc<str>,
    /// The machine that owns the work, by name rather than id, because work can outlive a machine.
    pub(crate) machine: Arc<str>,
    pub(crate) version: u64,
    pub(crate) kind: DependencyKind,
    /// The id of the owning machine, if the work is a run. Such a run can outlive its machine, so
    /// the name in `machine` may have been reused since.
    pub(crate) machine_id: Option<MachineId>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum DependencyKind {
    /// A child's outcome that has yet to be delivered to its parent.
    Report,
    /// A run of children whose parent has left the invoking state, or has migrated.
    Children {
        /// Whether the run may still create children.
        creates: bool,
    },
    /// An undelivered message with this event name.
    Message(Arc<str>),
    /// An open run of tasks that was spawned or whose parent has migrated, or a run in an undo log. For this kind,
    /// `Dependency::peer` is the owning machine itself.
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

    /// Adds `change` to the count for the version that sent `message`. Ignores events from clients.
    pub(crate) fn count_message(&mut self, message: &Message, change: i64) {
        if let Some(dependency) = message.dependency() {
            self.count(dependency, change);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Dependency, &u64)> {
        self.counts.iter()
    }

    /// Iterates over the dependencies on the machine `peer`.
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
        // A cancel event adds no dependency, because the run that sends it is counted already.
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
