//! Spawned runs, which belong to an instance instead of a state.

use std::sync::Arc;

use super::{Declaration, ItemId, Run};
use crate::definitions::chart::{Invoke, Invoked, ROOT};
use crate::definitions::data::{Context, child_id};
use crate::model::coverage::{SPAWN_CANCELLED, SPAWN_ORPHANED};
use crate::model::{Address, Instance, Key, Model};

impl Run {
    pub(super) fn is_spawned(&self) -> bool {
        self.origin.is_spawned
    }

    /// The declaration whose `onDone` and `onError` apply, unless a migration has removed it.
    pub(super) fn handlers(&self) -> Option<&Invoke> {
        (!self.is_orphaned).then(|| self.current.invoke())
    }
}

impl Model {
    pub(in crate::model) fn spawned_runs(&self, parent: Address) -> impl Iterator<Item = u64> {
        let is_open = move |run: &Run| run.parent == parent && run.is_spawned() && !run.has_ended;
        self.runs.iter().filter(move |(_, run)| is_open(run)).map(|(number, _)| *number)
    }

    pub(in crate::model) fn spawn(
        &mut self,
        parent: &Instance,
        position: usize,
        context: Context,
    ) -> Option<u64> {
        let run = Run { context, ..Run::new(parent, declaration(parent, position)) };
        self.add_run(run).inspect(|number| self.start_first_task(*number))
    }

    /// Whether the child of a spawned run is `key`, or has an id that cannot be evaluated.
    pub(in crate::model) fn may_create(&self, run: u64, key: Key) -> bool {
        self.runs[&run].origin.invoke().work == Invoked::Machine(key.machine)
            && self.input(ItemId { run, index: 0 }).is_none_or(|it| child_id(it) == key.id)
    }

    /// The spawned runs of a deleted instance are cancelled, but their items follow only when the
    /// registry gets to them.
    pub(super) fn cancel_spawned(&mut self, parent: Address) {
        for number in Vec::from_iter(self.spawned_runs(parent)) {
            self.count(SPAWN_CANCELLED, true);
            let run = self.run_mut(number);
            (run.is_closed, run.is_cancelled) = (true, true);
        }
    }

    pub(in crate::model) fn is_spawn_cancelled(&self, number: u64) -> bool {
        self.runs.get(&number).is_some_and(|run| run.is_spawned() && run.is_closed)
    }

    /// The spawn of the same name in the version of `new`, which is migrating.
    fn spawn_successor(&self, run: &Run, new: &Instance) -> Option<Declaration> {
        let name = self.new_name(&run.current.chart, run.handlers()?.name)?;
        Some(declaration(new, new.chart.spawns().iter().position(|it| it.name == name)?))
    }

    pub(super) fn loses_handlers(&self, new: &Instance) -> bool {
        self.spawned_runs(new.address()).map(|number| &self.runs[&number]).any(|run| {
            let has = |it: Option<&Invoke>| {
                it.map_or([false; 2], |it| [&it.on_done, &it.on_error].map(|it| !it.is_empty()))
            };
            let successor = self.spawn_successor(run, new);
            let (before, after) =
                (has(run.handlers()), has(successor.as_ref().map(Declaration::invoke)));
            before.into_iter().zip(after).any(|(before, after)| before && !after)
        })
    }

    pub(super) fn migrate_spawned(&mut self, new: &Instance) {
        self.count(SPAWN_ORPHANED, self.loses_handlers(new));
        for number in Vec::from_iter(self.spawned_runs(new.address())) {
            match self.spawn_successor(&self.runs[&number], new) {
                Some(successor) => self.run_mut(number).current = successor,
                None => self.run_mut(number).is_orphaned = true,
            }
        }
    }
}

fn declaration(parent: &Instance, position: usize) -> Declaration {
    Declaration {
        chart: Arc::clone(&parent.chart),
        state: ROOT.to_owned(),
        position,
        is_spawned: true,
    }
}
