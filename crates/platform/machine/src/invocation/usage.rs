//! Counts the runs that keep a version in use after their parent may have left it: migrated and
//! spawned runs, runs that cancel children, and runs in an undo log. Other runs are covered by their parent.

use quorate_definition::meter::Meter;

use super::record::{Phase, Run, RunWork};
use crate::instance::Apply;
use crate::job::{Dependency, DependencyKind, OpenWork};
use crate::storage::Storage;
use crate::storage::key::{Key, kind};

impl Run {
    /// Returns why the run keeps the version that opened it in use, or `None` if it does not.
    pub(super) fn dependency_kind(&self) -> Option<DependencyKind> {
        let may_be_outdated = self.is_migrated || self.is_spawned;
        match (self.phase, &self.work) {
            (Phase::Cancelling, RunWork::Children { .. }) => {
                Some(DependencyKind::Children { creates: self.is_abandoning() })
            }
            (Phase::Running | Phase::Failed, RunWork::Children { .. }) if may_be_outdated => {
                Some(DependencyKind::Children { creates: true })
            }
            (Phase::Running | Phase::Failed, _) if may_be_outdated => Some(DependencyKind::Tasks),
            // A run of undo tasks is not counted, because the run that it undoes still is.
            _ => self.logged.map(|_| DependencyKind::Tasks),
        }
    }

    fn count_in(&self, work: &mut OpenWork, kind: Option<DependencyKind>, change: i64) {
        let Some(kind) = kind else { return };
        let machine = self.parent().machine.clone();
        let peer = match (&kind, &self.work) {
            (DependencyKind::Children { .. }, RunWork::Children { machine: peer, .. }) => {
                peer.clone()
            }
            _ => machine.clone(),
        };
        let (version, machine_id) = (self.declaration.version, Some(self.machine_id));
        work.count(Dependency { peer, machine, version, kind, machine_id }, change);
    }
}

/// Updates the count of work that keeps versions in use, before `run` is written or deleted.
pub(super) fn count_closed_run(apply: &mut Apply<'_>, run: &Run) {
    let kind = run.dependency_kind();
    if kind != run.counted_as {
        run.count_in(&mut apply.db.jobs.open_work, run.counted_as.clone(), -1);
        run.count_in(&mut apply.db.jobs.open_work, kind, 1);
    }
}

/// Recounts the runs that keep a version in use, for the audit.
pub(crate) fn recount_closed_runs(storage: &Storage) -> OpenWork {
    let mut work = OpenWork::default();
    for (_, record) in storage.scan(&Key::new(kind::RUN)) {
        let run = Run::decode(&record, &Meter::default());
        run.count_in(&mut work, run.dependency_kind(), 1);
    }
    work
}
