//! Counts the closed and the migrated runs, which keep their version in use. Other runs need no count,
//! because their parent is an unfinished instance of that version.

use quorate_definition::meter::Meter;

use super::record::{Phase, Run, RunWork};
use crate::instance::Apply;
use crate::job::{Dependency, DependencyKind, OpenWork};
use crate::storage::Storage;
use crate::storage::key::{Key, kind};

impl Run {
    /// The version of the declaration, while the run is closed or migrated, and has not ended.
    pub(super) fn version_kept_in_use(&self) -> Option<u64> {
        // A cancelled task is not handed out again.
        let has_children = matches!(self.work, RunWork::Children { .. });
        let is_left = if self.is_closed { has_children } else { self.is_migrated };
        (is_left && self.phase != Phase::Ended).then_some(self.declaration.version)
    }

    fn count_in(&self, work: &mut OpenWork, version: Option<u64>, change: i64) {
        let Some(version) = version else { return };
        let machine = self.parent().machine.clone();
        let (peer, kind) = match &self.work {
            RunWork::Tasks { .. } => (machine.clone(), DependencyKind::Tasks),
            RunWork::Children { machine: peer, cancel_event, .. } => {
                let creates = self.is_migrated || cancel_event.is_none();
                (peer.clone(), DependencyKind::Children { creates })
            }
        };
        let machine_id = Some(self.machine_id);
        work.count(Dependency { peer, machine, version, kind, machine_id }, change);
    }
}

impl Apply<'_> {
    /// Call this once when a run is written or removed.
    pub(super) fn count_closed_run(&mut self, run: &Run) {
        let version = run.version_kept_in_use();
        if version != run.counted_version {
            run.count_in(&mut self.db.jobs.open_work, run.counted_version, -1);
            run.count_in(&mut self.db.jobs.open_work, version, 1);
        }
    }
}

/// Counts all such runs again, for the audit.
pub(crate) fn recount_closed_runs(storage: &Storage) -> OpenWork {
    let mut work = OpenWork::default();
    for (_, record) in storage.scan(&Key::new(kind::RUN)) {
        let run = Run::decode(&record, &Meter::default());
        run.count_in(&mut work, run.version_kept_in_use(), 1);
    }
    work
}
