//! Follows runs through migrations, which may repeat or drop work only if their command allows it.
//!
//! The ledger does not work out which instances should be refused. It judges those that have moved.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::relations::ItemStatus;
use quorate_definition::invocation::{Invocation, InvocationId};
use quorate_definition::meter::Meter;
use quorate_machine::{Definition, MigrateCommand, View};

use super::feed::Change;

use super::runs::{Run, path_of};
use super::{Address, Case, Check, Ledger, RunId, describe};

const KEEPS_WORK: &str = "a migration repeats or drops no work unless told to";

/// The flags of the latest migration.
#[derive(Clone, Debug, Default)]
pub(super) struct Migration {
    restart: bool,
    force: bool,
}

/// The `migrate` sections on the way from one version to another.
struct Renames(Vec<quorate_definition::Migration>);

impl Renames {
    fn between(view: &View, old: &Definition, new: &Definition) -> Renames {
        // Each version takes the edge to the newest one from which a chain leads to `new`.
        let mut routes = BTreeMap::from([(new.version(), Vec::new())]);
        for version in (old.version() + 1..=new.version()).rev() {
            let definition = view.definition(new.name(), Some(version));
            let (Some(rest), Ok(definition)) = (routes.get(&version).cloned(), definition) else {
                continue;
            };
            for rules in definition.migrations() {
                routes
                    .entry(rules.from)
                    .or_insert_with(|| [std::slice::from_ref(rules), &rest[..]].concat());
            }
        }
        let steps = routes.remove(&old.version()).expect("instances migrate only along edges");
        Renames(steps)
    }

    /// Returns `None` if the name has been given to another invocation.
    fn apply(&self, name: &str) -> Option<Arc<str>> {
        let mut name = name;
        for step in self.0.iter().map(|rules| &rules.invocations) {
            match step.get(name) {
                Some(new) => name = new,
                None if step.values().any(|new| new == name) => return None,
                None => {}
            }
        }
        Some(name.into())
    }
}

impl Ledger {
    pub(super) fn before_migration(&mut self, view: &View, command: &MigrateCommand) -> Check {
        (self.migration.restart, self.migration.force) = (command.restart, command.force);
        let Ok(latest) = view.definition(&command.machine, None) else { return Ok(()) };
        // Items start and end without a revision of their parent, so take a fresh look at them.
        let old = self.instances.iter().filter(|(address, it)| {
            address.0 == command.machine && it.definition.version() < latest.version()
        });
        self.touched.extend(old.map(|(address, _)| address.clone()));
        self.check_touched(view)
    }

    /// Like [`update_runs`](Self::update_runs), for an instance that has migrated.
    pub(super) fn migrate_runs(
        &mut self,
        view: &View,
        address: &Address,
        change: &Change<'_>,
    ) -> Check {
        let account = self.account(address);
        let new = Arc::clone(&account.definition);
        let renames = Renames::between(view, &change.old_definition, &new);
        let has_moved_on = !change.entered.is_empty() || account.is_final();
        let before = account.active.clone();
        let candidates = new.active_invocations(&account.states);
        for run in self.runs.iter_mut().filter(|it| it.parent == *address) {
            let name = renames.apply(run.name()).unwrap_or_default();
            run.names.push(name);
            run.names.dedup();
        }
        for &id in &before {
            let successor = candidates.iter().find(|it| {
                let declared = new.invocation(**it);
                renames.apply(&self.runs[id].declared().name).as_ref() == Some(&declared.name)
                    && !change.entered.contains(&declared.state)
                    && !self.has_restarted(view, &self.runs[id], declared)
            });
            if let Some(successor) = successor {
                self.continue_run(id, &new, *successor);
            }
        }
        for run in self.instances[address].spawned.iter().map(|id| &self.runs[*id]) {
            let has_handlers = |definition: &Definition, name: &str| {
                definition
                    .spawns()
                    .any(|(_, it)| *it.name == *name && it.transitions().next().is_some())
            };
            let had_handlers = run.origin.0.version() == change.old_definition.version()
                && has_handlers(&run.origin.0, &run.opened().name);
            let is_kept = !had_handlers || has_handlers(&new, run.name());
            ensure!(
                is_kept || self.migration.force,
                KEEPS_WORK,
                "a spawn has lost its handlers: {run:?}"
            );
        }
        let first_new = self.runs.len();
        self.update_runs(address, change);

        let opened = &self.runs[first_new..];
        let closed = || before.iter().map(|id| &self.runs[*id]).filter(|it| it.closed_at.is_some());
        let migration = &self.migration;
        for run in closed() {
            let has_output = run.items.values().any(|it| it.status == Some(ItemStatus::Completed));
            let is_allowed = migration.restart && (migration.force || !has_output);
            ensure!(has_moved_on || is_allowed, KEEPS_WORK, "a run is dropped: {run:?}");
        }
        for run in opened {
            let is_allowed = migration.restart || !change.entered.is_empty();
            ensure!(is_allowed, KEEPS_WORK, "a run is started: {run:?}");
        }

        self.may_misfit |= migration.force;
        Ok(())
    }

    /// Whether the parent of `run` lists a new run of `declared`, which no later revision explains.
    fn has_restarted(&self, view: &View, run: &Run, declared: &Invocation) -> bool {
        if !self.migration.restart {
            return false;
        }
        let account = &self.instances[&run.parent];
        let instance = describe(view, &run.parent);
        let state = path_of(&account.definition, declared);
        let newest = self.runs_by_number.keys().last().copied();
        let is_reentered = account.journal.clone().read(&instance.context).entered.contains(&state);
        let mut unknown = instance.invocations.iter().filter(|it| {
            !is_reentered
                && Some(it.number) > newest
                && it.name == *declared.name
                && it.state == state
        });
        if run.number.is_some() {
            return unknown.next().is_some();
        }
        // Catching up has just opened the run, so no number tells it from a replacement. It is
        // replaced if its shape has changed, or if its first task was an incident, which leaves a
        // newer task.
        let (old, meter) = (run.declared(), &Meter::default());
        let shape = |it: &Invocation| (it.for_each.is_some(), it.fail_fast, it.undo.is_some());
        let first_task = |number| {
            let page = view.children(run.parent.0, &run.parent.1, Some(number), 1, None).ok()?;
            view.task(run.parent.0, page.items.first()?.id.as_ref()?.parse().ok()?).ok()
        };
        shape(old) != shape(declared)
            || declared.unreadable_collected_item(old, meter).is_some()
            || declared.unreadable_output(old, meter).is_some()
            || unknown
                .filter_map(|it| first_task(it.number))
                .any(|task| task.version == account.definition.version())
    }

    fn continue_run(&mut self, id: RunId, new: &Arc<Definition>, successor: InvocationId) {
        let run = &mut self.runs[id];
        let declared = new.invocation(successor);
        let is_renamed = run.declared().name != declared.name;
        let is_moved = run.state() != path_of(new, declared);
        run.definition = Arc::clone(new);
        run.id = successor;
        if !run.is_wanted() || self.migration.restart || self.migration.force {
            return;
        }
        self.count_case(Case::OpenRunKept);
        if is_renamed {
            self.count_case(Case::OpenRunRenamed);
        }
        if is_moved {
            self.count_case(Case::OpenRunMoved);
        }
    }
}
