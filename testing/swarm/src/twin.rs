//! Equal results: a second registry gets the same entries as the first, with one difference that must
//! not matter. This is metamorphic testing, and needs no model of what the results should be.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use quorate_api::incident::WorkKind;
use quorate_api::instance::Instance;
use quorate_api::relations::InvocationStatus;
use quorate_machine::{
    Command, DefineCommand, Filter, Hash, Hazard, Limits, MigrateCommand, Reason, Registry, Reply,
    View,
};
use quorate_replica::state_machine::{Context, StateMachine};
use quorate_sim::check::Violation;
use serde_json::{Value, json};
use strum::VariantArray;

use crate::abstentions::{Excuse, Subject, Tally};
use crate::checked::{Checked, catch_up};
use crate::commands::Kind;
use crate::definitions::{MACHINES, Version, for_each_table};
use crate::ledger::skips_undo;
use crate::setup::Setup;

const EQUAL: &str = "equivalent runs have equal results";

/// The pause of a loop through timers or compensations, which a migration can end.
const LOOP_PAUSE_MS: u64 = 1_000;
/// The number of timers in a row after which a loop is paused.
const LOOP_LEN: u64 = 100;

/// The most instances that one migration of the twin names, so that its condition stays valid.
const MAX_MIGRATED: usize = 20;

/// How the twin differs.
#[derive(Copy, Clone, PartialEq, Eq, Debug, VariantArray)]
pub(crate) enum Variant {
    /// Each single `invoke` is a list of one.
    List,
    /// Each single task is a `forEach` of one.
    ForEach,
    /// Its instances migrate to identical versions.
    Migration,
    /// It restarts often.
    Restart,
}

impl Variant {
    /// Removes what may tell the two registries apart: costs, sizes, and positions in the feed.
    pub(crate) fn restrict(self, setup: &mut Setup) {
        if self.is_identical() {
            return;
        }
        // If a turn of the scheduler ran out of budget, it would end at another job in each registry.
        // These runs have no loops, which bounds the cost of an entry instead.
        setup.limits =
            Limits { retry_pause_ms: 0, background_budget: 1 << 30, ..Limits::default() };
        setup.mix.retain(|kind| {
            !matches!(
                kind,
                Kind::Configure
                    | Kind::Watermark
                    | Kind::BulkPropose
                    | Kind::BulkDelete
                    | Kind::BulkPurge
                    | Kind::CancelJob
            )
        });
        // The twin numbers its own versions, and a `forEach` cannot continue a single task.
        setup.machines.values_mut().for_each(|versions| versions.truncate(1));
    }

    /// Whether the twin has the same definitions and versions, and therefore the same costs.
    pub(crate) fn is_identical(self) -> bool {
        self == Variant::Restart
    }

    fn rewrite(self, table: &mut Value) {
        let Some(invoke) = table.get_mut("invoke").filter(|it| it.is_object()) else { return };

        if self == Variant::List {
            *invoke = json!([invoke.take()]);
        } else if self == Variant::ForEach
            && invoke["task"].is_string()
            && invoke["input"].is_object()
            && invoke["forEach"].is_null()
            && !invoke.to_string().contains(r#""spawn":"#)
        {
            let text = invoke.to_string().replace("event.output.", "event.outputs[0].");
            *invoke = text.parse().expect("it is still JSON");
            invoke["forEach"] = json!(1);
        }
    }
}

#[derive(Debug)]
pub(crate) struct Twin {
    variant: Variant,
    pub(crate) checked: Checked,
    /// What the twin gets in place of each definition of the first registry.
    definitions: BTreeMap<Hash, DefineCommand>,
    /// Whether an operator may have forced an instance into a state in which the proof fails.
    has_skipped_undo: bool,
}

impl Twin {
    pub(crate) fn new(variant: Variant, setup: &Setup) -> Twin {
        let translate = |version: &Version| {
            let mut source = version.source.clone();
            for_each_table(&mut source, &mut |table| variant.rewrite(table));
            let rewritten = Version::compile(source, setup.has_ledger)
                .expect("an equivalent definition is valid");
            (version.define.definitions[0].hash, rewritten.define)
        };
        let definitions = setup.machines.values().flatten().map(translate).collect();
        Twin { variant, checked: Checked::new(&setup.limits), definitions, has_skipped_undo: false }
    }

    /// Applies a command to which the first registry has given the reply `expected`.
    /// Breaks if the two can no longer be compared.
    pub(crate) fn apply(
        &mut self,
        entry: Context,
        command: &Command,
        expected: &Reply,
    ) -> Result<ControlFlow<()>, Violation> {
        let mut translated = command.clone();
        if let Command::Define(deployment) = &mut translated {
            for given in &mut deployment.definitions {
                if let Some(rewritten) = self.definitions.get(&given.hash) {
                    given.clone_from(&rewritten.definitions[0]);
                }
            }
        }
        let reply = self.checked.apply(entry, &translated)?;
        self.has_skipped_undo |=
            matches!(reply, Reply::Committed(_) | Reply::Transacted(_)) && skips_undo(command);
        let is_equal = if self.variant == Variant::Restart {
            reply == *expected
        } else {
            std::mem::discriminant(&reply) == std::mem::discriminant(expected)
        };
        ensure!(is_equal, EQUAL, "{:?}: {reply:?}, not {expected:?}", self.variant);
        // Costs differ a little, so a repair of hundreds of incidents can run out of budget at another one.
        let is_running = |reply: &Reply| matches!(reply, Reply::Job(job) if job.is_running());
        if self.variant != Variant::Restart && (is_running(&reply) || is_running(expected)) {
            return Ok(ControlFlow::Break(()));
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Compares the registries, and then restarts or migrates the twin. Both must be at rest.
    pub(crate) fn disturb(&mut self, first: &View, tally: &mut Tally) -> Result<(), Violation> {
        self.compare(first)?;
        match self.variant {
            Variant::List | Variant::ForEach => return Ok(()),
            Variant::Restart => return self.checked.restart(),
            Variant::Migration => {
                MACHINES.into_iter().try_for_each(|it| self.migrate(it, tally))?
            }
        }
        self.compare(first)
    }

    fn compare(&self, first: &View) -> Result<(), Violation> {
        for machine in MACHINES {
            let mut expected = instances(first, machine).map(essence);
            let mut found = instances(&self.checked.registry, machine).map(essence);
            loop {
                match (found.next(), expected.next()) {
                    (None, None) => break,
                    (found, expected) if found == expected => {}
                    (found, expected) => {
                        return Err(Violation::safety(
                            EQUAL,
                            format!("{:?}: {found:?}, not {expected:?}", self.variant),
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    fn migrate(&mut self, machine: &str, tally: &mut Tally) -> Result<(), Violation> {
        let registry = &self.checked.registry;
        let entry = self.checked.last.clone();
        let Ok(latest) = registry.definition(machine, None) else { return Ok(()) };
        // A migration is meant to try these steps again, which can succeed in the present context.
        let would_retry = |instance: &Instance| {
            let states =
                &latest.parse_configuration(&instance.state).expect("all versions are the same");
            let mut kinds = instance
                .incidents
                .iter()
                .map(|it| it.kind)
                .chain(instance.waiting.iter().map(|it| it.kind));
            let is_paused_loop = instance.revision > LOOP_LEN
                && instance
                    .timers
                    .iter()
                    .any(|it| it.deadline_ms == instance.changed_ms + LOOP_PAUSE_MS);
            latest.may_continue(states)
                || is_paused_loop
                || (latest.node(states.state()).compensate.is_some()
                    && instance.changed_ms + LOOP_PAUSE_MS >= entry.timestamp_ms)
                || (instance.is_final && !instance.timers.is_empty())
                || instance.incidents.len() >= 20
                || kinds.any(|kind| kind == WorkKind::Transition)
                || instance
                    .deferred
                    .iter()
                    .any(|it| !latest.transitions(states, &it.event).is_empty())
                // A child can defer a cancellation that it does not know, which blocks its migration.
                || instance.deferred.iter().any(|it| !latest.knows_event(&it.event))
        };
        let selected = instances(registry, machine).filter(|it| !would_retry(it));
        let ids: Vec<_> = selected.map(|it| it.id).take(MAX_MIGRATED).collect();
        if ids.is_empty() {
            return Ok(());
        }
        let condition = Some(format!("id in {}", json!(ids)));
        let mut source: Value = latest.canonical_json().parse().expect("it is JSON");
        source["version"] = json!(latest.version() + 1);
        let next = Version::compile(source, false).expect("only the version has changed");
        self.checked.apply(entry.clone(), &Command::Define(next.define))?;
        let command =
            Command::Migrate(MigrateCommand { condition, ..MigrateCommand::new(machine) });
        let reply = self.checked.apply(entry.clone(), &command)?;
        tally.offer(Subject::TwinMigration, 1);
        let Reply::Job(job) = reply else {
            return Err(Violation::safety(EQUAL, format!("a migration is rejected: {reply:?}")));
        };
        if let Some((_, Reason::Hazard(hazard))) = job.refusal() {
            let is_unproven = matches!(**hazard, Hazard::UndoUnproven { .. });
            ensure!(
                tally.excuses(Excuse::UndoSkipped, is_unproven && self.has_skipped_undo),
                EQUAL,
                "an identical version is refused: {job:?}"
            );
        }
        // Further steps would take turns of the scheduler, which the first registry does not.
        let cancel = Command::CancelJob { machine: machine.to_owned(), id: job.id };
        self.checked.apply(entry.clone(), &cancel)?;
        // The deferred events are due again. A refused command offers them without a turn of the scheduler.
        let deferring: Vec<_> = instances(&self.checked.registry, machine)
            .filter(|it| !it.deferred.is_empty())
            .collect();
        for instance in deferring {
            self.checked.apply(entry.clone(), &catch_up(&instance))?;
        }
        Ok(())
    }
}

pub(crate) fn instances(view: &View, machine: &str) -> impl Iterator<Item = Instance> {
    let page = view.list(machine, &Filter::default(), usize::MAX, None);
    let rows = page.map_or(Vec::new(), |page| page.instances);
    rows.into_iter().map(|row| view.instance(machine, &row.id).expect("it is listed"))
}

/// Leaves out the revision, the version, and the messages that quote an expression.
fn essence(instance: Instance) -> impl PartialEq + std::fmt::Debug {
    let Instance { machine, id, state, context, timers, parent, invocations, deferred, .. } =
        instance;
    let tasks: Vec<_> = instance.tasks.iter().map(|it| (it.id, it.status, it.attempt)).collect();
    let incidents: Vec<_> =
        instance.incidents.into_iter().map(|it| (it.kind, it.name, it.error.code)).collect();
    let waiting: Vec<_> = instance.waiting.into_iter().map(|it| (it.name, it.reason)).collect();
    // An instance keeps the ended run of a `forEach`, but not that of a single task.
    let runs: Vec<_> =
        invocations.into_iter().filter(|it| it.status != InvocationStatus::Ended).collect();
    (
        machine,
        id,
        state,
        context,
        timers,
        parent,
        deferred,
        tasks,
        incidents,
        waiting,
        runs,
        (instance.streams, instance.undo_log, instance.regions, instance.spawned_count),
    )
}

/// Checks that a transaction of one proposal does to `before` what the proposal has done.
pub(crate) fn check_as_transaction(
    mut before: Registry,
    after: &View,
    entry: &Context,
    command: &Command,
    reply: &Reply,
) -> Result<(), Violation> {
    let Command::Propose(proposal) = command else { return Ok(()) };
    let transacted = before.apply(entry, Command::Transact(vec![command.clone()]));
    // A malformed step makes the whole transaction malformed.
    let Reply::Transacted(outcome) = transacted else {
        ensure!(reply.rejection().is_some(), EQUAL, "transaction: {transacted:?}, not {reply:?}");
        return Ok(());
    };
    let observe = |view: &View| {
        (
            view.instance(&proposal.machine, &proposal.id).ok(),
            view.queued_jobs(),
            view.blocked_counts(),
            view.feed_end(),
        )
    };
    let is_equal = match (&outcome.replies[0], reply) {
        (Reply::Rejected(step), _) if step.reason == Reason::WouldDefer => {
            matches!(reply, Reply::Deferred(_) | Reply::Rejected(_))
        }
        // A rollback also undoes the overdue timers, so the states may differ.
        (Reply::Rejected(step), Reply::Rejected(alone)) => step.reason == alone.reason,
        (step, alone) => step == alone && observe(&before) == observe(after),
    };
    if is_equal {
        return Ok(());
    }
    Err(Violation::safety(EQUAL, format!("transaction: {outcome:?}, not {reply:?}")))
}
