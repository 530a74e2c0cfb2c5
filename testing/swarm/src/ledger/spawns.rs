//! Accounts for spawned work: it ends with one outcome, wherever its instance goes. Only an operator
//! can cancel it, by forcing a deletion or by discarding an incident.

use std::sync::Arc;

use quorate_api::instance::Instance;
use quorate_api::relations::InvocationStatus;
use quorate_definition::invocation::Invocation;
use quorate_machine::View;

use super::feed::Record;
use super::items::{Item, Task};
use super::runs::Run;
use super::{Address, Check, Counter, Ledger, RunId};

const ONE_RUN: &str = "each `spawn` starts one run";
const CONTINUES: &str = "spawned work continues until its one outcome, unless an operator ends it";

impl Ledger {
    /// Opens a run for each of the `names` that a revision has noted in its journal.
    pub(super) fn add_spawned(
        &mut self,
        address: &Address,
        record: &Record,
        names: &[&str],
    ) -> Check {
        let recorded = record.spawned.iter().map(|it| it.name.as_str());
        ensure!(
            recorded.eq(names.iter().copied()),
            ONE_RUN,
            "the history differs: {record:?}, not {names:?}"
        );
        for work in &record.spawned {
            let account = self.instances.get_mut(address).expect("it has just moved");
            let (declared, _) = account
                .definition
                .spawns()
                .find(|(_, it)| *it.name == work.name)
                .expect("it is declared");
            let id = self.runs.len();
            let mut run = Run::new(address, account, declared);
            run.number = Some(work.invocation);
            if let Some(task) = work.task.as_ref().and_then(|_| work.id.as_ref()?.parse().ok()) {
                run.items.insert(0, Item { task: Some(task), ..Item::default() });
                self.tasks.insert(task.number, Task::new(task, id));
            }
            account.spawned.push(id);
            self.runs.push(run);
            let is_new = self.runs_by_number.insert(work.invocation, id).is_none();
            ensure!(is_new, ONE_RUN, "a number is used twice: {record:?}");
        }
        Ok(())
    }

    /// Removes a spawned run that `selects` accepts, and that the registry no longer has. The feed gives
    /// only names, so this may swap two runs of one name that end in the same step.
    fn take_spawned(
        &mut self,
        view: &View,
        address: &Address,
        selects: impl Fn(&Run) -> bool,
    ) -> Option<RunId> {
        // An instance lists only some of its spawned runs, but any run can be asked for its items.
        let has_ended = |run: &Run| {
            let page = view.children(address.0, &address.1, run.number, 1, None);
            let instance = view.instance(address.0, &address.1);
            !run.is_at_work(view)
                && page.ok().is_none_or(|it| it.items.is_empty())
                && instance
                    .iter()
                    .flat_map(|it| &it.invocations)
                    .all(|it| Some(it.number) != run.number)
        };
        let spawned = &mut self.instances.get_mut(address)?.spawned;
        let position =
            spawned.iter().map(|id| &self.runs[*id]).position(|it| selects(it) && has_ended(it))?;
        Some(spawned.remove(position))
    }

    /// Ends the spawned run whose outcome `event` is, and returns whether there is one.
    pub(super) fn end_spawned(&mut self, view: &View, address: &Address, event: &str) -> bool {
        let account = &self.instances[address];
        let (definition, is_final) = (Arc::clone(&account.definition), account.is_final());
        let is_outcome = |it: &Invocation| [it.done_name(), it.error_name()].contains(&event);
        let handlers = definition.spawns().find(|(_, it)| is_outcome(it));
        let selects = |run: &Run| {
            is_outcome(run.opened()) || handlers.is_some_and(|(_, it)| *it.name == *run.name())
        };
        let Some(id) = self.take_spawned(view, address, selects) else { return false };
        self.runs[id].is_told = true;
        if is_final {
            self.count(Counter::SpawnEndedAfterInstance);
        }
        if self.runs[id].origin.0.version() != definition.version() {
            self.count(Counter::SpawnEndedAfterMigration);
        }
        true
    }

    pub(super) fn discard_spawned(&mut self, view: &View, address: &Address, name: &str) {
        if let Some(id) = self.take_spawned(view, address, |run| run.was_called(name)) {
            self.runs[id].closed_at = Some(self.step);
            self.count(Counter::SpawnDiscarded);
        }
    }

    /// Checks the deletion of an instance.
    pub(super) fn check_spawned_may_be_cancelled(&mut self, address: &Address) -> Check {
        if let Some(id) = self.instances.get(address).and_then(|it| it.spawned.first()) {
            ensure!(
                self.forces_deletion,
                CONTINUES,
                "a deletion has not waited: {:?}",
                self.runs[*id]
            );
            self.count(Counter::SpawnCancelled);
        }
        Ok(())
    }

    /// Checks that an instance has all spawned runs that have had no outcome, and no others.
    pub(super) fn check_spawned(&mut self, address: &Address, instance: &Instance) -> Check {
        let open: Vec<_> =
            self.instances[address].spawned.iter().map(|id| self.runs[*id].number).collect();
        let mut listed = instance.invocations.iter().filter(|it| it.spawned);
        let is_open = |it: &quorate_api::relations::Invocation| {
            // A run stops before its instance takes `onError`.
            open.contains(&Some(it.number))
                && (it.status == InvocationStatus::Running || it.failed > 0)
        };
        ensure!(
            instance.spawned_count.unwrap_or(0) == open.len() as u64 && listed.all(is_open),
            CONTINUES,
            "other runs are open: {open:?} in {instance:?}"
        );
        let definition = &self.instances[address].definition;
        let retains = instance.is_final
            && definition.timers(&self.instances[address].states).next().is_some();
        if retains && instance.timers.is_empty() {
            ensure!(
                !open.is_empty(),
                "`retain` waits only for open work",
                "its timer is off: {instance:?}"
            );
            self.count(Counter::RetainWaitedForSpawn);
        }
        Ok(())
    }
}
