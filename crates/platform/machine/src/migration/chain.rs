//! Computes the state, context and timers that an instance has after a migration.

use quorate_definition::expr::Data;
use quorate_definition::meter::Meter;
use quorate_definition::{Configuration, Definition, StateId, Transition};

use super::MigrateCommand;
use crate::catalog::{Edge, Route};
use crate::chart::timers::{self, MigratedTimers};
use crate::chart::{EvalContext, Macrostep, Mode, StateChange, fields, scope};
use crate::cost::LOOKUP_COST;
use crate::error::{Hazard, Reason};
use crate::events::EventId;
use crate::instance::{ActiveRun, Apply, Database, Instance, MigratingInstance};
use crate::invocation::{RunChanges, Successors, find_successors, interrupted_run};

/// The computed result of migrating one instance, before it is written.
pub(super) struct Plan<'a> {
    pub(super) to: MigratingInstance,
    /// The eventless transitions that follow the migration.
    pub(super) change: StateChange,
    pub(super) successors: Successors<'a>,
    pub(super) runs: RunChanges,
    /// The number of timers that the migration starts or reschedules.
    pub(super) changed_timers: u64,
    /// The reasons to refuse the migration that arise from the instance's runs and timers.
    pub(super) hazards: Vec<Hazard>,
}

/// Computes the result of migrating `instance` through the versions of `route`. Writes nothing.
pub(super) fn plan<'a>(
    apply: &Apply<'_>,
    instance: &Instance<'_>,
    route: &'a Route<'a>,
    command: &MigrateCommand,
) -> Result<Plan<'a>, Reason> {
    // Use a fresh budget, so that the result does not depend on which other instances the same log
    // entry has migrated.
    let meter = &Meter::default();
    let fixed = Circumstances {
        id: instance.id,
        created_ms: instance.record.created_ms,
        now_ms: apply.entry.timestamp_ms,
        db: apply.db,
        created: instance.record.history.created(),
        ticket: instance.ticket(),
        meter,
        allow_data_loss: command.allow_data_loss,
    };
    let new = route.0.last().expect("the instance has an older version").new;
    let plan = fixed.map(instance, route, new).and_then(|(mut to, changed_timers, of_timers)| {
        let (successors, mut hazards) =
            find_successors(apply, instance, (new, &to), route, command.restart);
        hazards.extend(of_timers);
        let change = fixed.settle(instance, new, &mut to, &successors)?;
        let runs = RunChanges::in_migration(instance, new, &change, &successors);
        hazards.extend(interrupted_run(apply, instance, &runs, &successors));
        Ok(Plan { to, change, successors, runs, changed_timers, hazards })
    });
    apply.meter.charge(meter.spent());
    plan
}

/// The inputs to one instance's migration that are the same for every version it passes through.
struct Circumstances<'a> {
    id: &'a str,
    created_ms: u64,
    now_ms: u64,
    db: &'a Database,
    /// The id of the event that created the instance.
    created: EventId,
    ticket: Option<u64>,
    meter: &'a Meter,
    allow_data_loss: bool,
}

impl Circumstances<'_> {
    /// Returns the inputs for the expressions of a migration, which has no actor.
    fn eval_context<'a>(
        &'a self,
        configuration: &'a Configuration,
        context: &'a [Data],
        streams: &'a [u64],
    ) -> EvalContext<'a> {
        EvalContext {
            id: self.id,
            configuration,
            revision: 0,
            context,
            actor: None,
            roles: None,
            now_ms: self.now_ms,
            created_ms: self.created_ms,
            meter: self.meter,
            streams,
            zones: &self.db.zones,
            occupancy: Some(self.db),
            ticket: self.ticket,
        }
    }

    /// Converts the `context` of an instance in `state` from version `edge.old` to `edge.new`.
    fn convert(
        &self,
        edge: Edge<'_>,
        state: &Configuration,
        context: &[Data],
    ) -> Result<Box<[Data]>, Reason> {
        let Edge { old, new, rules } = edge;
        self.meter.charge(LOOKUP_COST);
        if self.meter.is_exhausted() {
            return Err(Reason::OverBudget);
        }
        let streams = self.db.stream_lengths(self.created, new, self.meter);
        let old_scope = scope(&self.eval_context(state, context, &streams), &[]);
        let converted = fields::migrated_context(old, new, rules, &old_scope)?;
        if !self.allow_data_loss
            && let Some(field) = old.lost_value(context, new, rules, self.meter)
        {
            return Err(Reason::DataLoss { from: old.version(), to: new.version(), field });
        }
        Ok(converted)
    }

    /// Maps an instance's state, context and timers to the version `new`. Also returns the number
    /// of changed timers, and timer-related reasons to refuse the migration. The timers of
    /// intermediate versions are ignored, since they never run.
    fn map(
        &self,
        instance: &Instance<'_>,
        route: &Route<'_>,
        new: &Definition,
    ) -> Result<(MigratingInstance, u64, Vec<Hazard>), Reason> {
        let Instance { record, definition: old, .. } = instance;
        let (mut state, mut context) = (instance.configuration.clone(), record.context.clone());
        for edge in &route.0 {
            (state, context) =
                (edge.configuration(&state)?, self.convert(*edge, &state, &context)?);
        }
        let before = timers::Migrating {
            definition: old,
            configuration: &instance.configuration,
            context: &record.context,
            timers: &record.timers,
            ended_ms: record.ended_ms,
        };
        let streams = self.db.stream_lengths(self.created, new, self.meter);
        let eval = self.eval_context(&state, &context, &streams);
        let predecessor = |id| {
            self.meter.charge(route.0.len());
            before.predecessor(new, &state, id, |path| route.state(path))
        };
        let MigratedTimers { timers, changed, hazards } =
            timers::migrate(&before, new, &eval, predecessor)?;
        let successor = |id| new.timers(&state).find(|later| predecessor(*later) == Some(id));
        let blocked = instance.blocked_steps().iter().filter_map(|it| it.migrated(successor));
        let ended_ms = match (instance.is_final(), new.is_final(state.state())) {
            (_, false) => 0,
            (false, true) => self.now_ms,
            (true, true) => record.ended_ms,
        };
        let mapped = MigratingInstance {
            blocked_steps: blocked.collect(),
            kept_regions: route.kept_regions((old, &instance.configuration), (new, &state)),
            configuration: state,
            context,
            ended_ms,
            timers,
        };
        Ok((mapped, changed, hazards))
    }

    /// Takes the `always` and `onDone` transitions that are enabled after a migration, and updates
    /// `migrated`. Without them, an instance could be left in a state that only chooses the next one.
    fn settle(
        &self,
        instance: &Instance<'_>,
        definition: &Definition,
        migrated: &mut MigratingInstance,
        successors: &Successors<'_>,
    ) -> Result<StateChange, Reason> {
        // Check whether `onDone` is enabled: the new version may lack the last pending invocation.
        let to = &migrated.configuration;
        let unchanged = StateChange::none(to);
        let runs = RunChanges::in_migration(instance, definition, &unchanged, successors);
        let is_handled =
            |leaf, done| has_handled_done(instance, leaf, &definition.node(done).on_done);
        let mut done = Vec::new();
        for &leaf in to.leaves() {
            let node = definition.node(leaf);
            let state = runs
                .is_done(definition, leaf)
                .then_some(leaf)
                .or(node.parent.filter(|_| node.is_final));
            // Compare with the old leaf of the same region. A new region has handled nothing.
            let kept = migrated.kept_regions.iter().find(|(_, it)| node.region == Some(*it));
            let old = &instance.configuration;
            let outer = (node.region.is_none() || old.regions().is_empty()).then_some(old.state());
            let earlier = kept.map(|(leaf, _)| *leaf).or(outer);
            done.extend(state.filter(|state| !earlier.is_some_and(|it| is_handled(it, *state))));
        }
        if definition.are_regions_done(to) && !is_handled(instance.record.state, to.state()) {
            done.push(to.state());
        }
        if done.is_empty() && !definition.may_continue(to) {
            return Ok(unchanged);
        }
        self.meter.start_instance();
        let streams = self.db.stream_lengths(self.created, definition, self.meter);
        let eval = self.eval_context(to, &migrated.context, &streams);
        let mut step = Macrostep::new(definition, &eval, Mode::Full);
        done.into_iter().for_each(|state| step.raise_done(state));
        let mut change = step.finish()?;
        change.update_timers(definition, &mut migrated.timers);
        if !change.exits.is_empty() && change.is_final(definition) {
            migrated.ended_ms = self.now_ms;
        }
        if let Some(context) = change.context.take() {
            migrated.context = context.into();
        }
        Ok(change)
    }
}

/// Whether the instance has already evaluated the `onDone` for its leaf or parallel state `state`,
/// so that a migration must not evaluate it again. It is evaluated again only if the `new` transitions have different guards and
/// no old transition is targetless, since a targetless one's actions would be repeated.
fn has_handled_done(
    Instance { record, definition, configuration, .. }: &Instance<'_>,
    state: StateId,
    new: &[Transition],
) -> bool {
    fn guard(transition: &Transition) -> Option<&str> {
        transition.guard.as_ref().map(|guard| guard.text())
    }
    let is_spent = |old: &[Transition]| {
        old.iter().any(|it| it.target.is_none()) || old.iter().map(guard).eq(new.iter().map(guard))
    };
    let leaf = definition.node(state);
    if leaf.is_parallel {
        return definition.are_regions_done(configuration) && is_spent(&leaf.on_done);
    }
    if let Some(parent) = leaf.parent.filter(|_| leaf.is_final) {
        return is_spent(&definition.node(parent).on_done);
    }
    let is_pending =
        |run: &ActiveRun| !run.is_finished && definition.invocation(run.id).state == Some(state);
    leaf.compensate.is_none()
        && is_spent(&leaf.on_done)
        && !record.runs.active.iter().any(is_pending)
}
