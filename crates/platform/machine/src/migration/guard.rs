//! Refuses to migrate an instance if that would repeat or drop work or fire a timer, unless forced.

use std::collections::BTreeMap;

use quorate_api::migration::MigrationOverride;
use quorate_definition::Position;
use quorate_definition::meter::{JSON_BYTES_PER_UNIT, Meter};
use quorate_definition::{Configuration, Definition, Handler};

use super::MigrateCommand;
use super::chain::Plan;
use crate::catalog::{Machine, Route};
use crate::deployment::incompatible_messages;
use crate::error::{Hazard, Reason};
use crate::instance::{Apply, Instance, MigratingInstance};
use crate::invocation::unproven_entries;

/// Checks whether instances are safe to migrate, and caches the results that many instances share.
pub(super) struct Guard<'a> {
    machine: &'a Machine,
    command: &'a MigrateCommand,
    /// Cached by old version and states: an invocation that would be repeated, skipped or not undone.
    order: BTreeMap<(u64, Configuration), Option<Hazard>>,
    /// Cached by old version: in-flight messages that it accepts and the new version does not.
    messages: BTreeMap<u64, Option<Hazard>>,
}

impl<'a> Guard<'a> {
    pub(super) fn new(machine: &'a Machine, command: &'a MigrateCommand) -> Guard<'a> {
        Guard { machine, command, order: BTreeMap::new(), messages: BTreeMap::new() }
    }

    pub(super) fn check(
        &mut self,
        apply: &Apply<'_>,
        instance: &Instance<'_>,
        route: &Route<'_>,
        plan: &Plan<'_>,
    ) -> Result<(), Reason> {
        let mapped = &plan.to.configuration;
        let version = instance.record.version;
        let old = self.machine.definition(version);
        let new = self.machine.latest();

        let mut hazards = plan.hazards.clone();
        let order =
            self.order.entry((version, instance.configuration.clone())).or_insert_with(|| {
                let bytes = old.canonical_json().len() + new.canonical_json().len();
                apply.meter.charge(
                    mapped.leaves().len() * bytes / JSON_BYTES_PER_UNIT
                        + old.invocations().len() * route.cost(),
                );
                let (old, new) = ((&**old, &instance.configuration), (&**new, mapped));
                order_hazard(old, new, route)
                    .or_else(|| unlogged_step(old, new, route, apply.meter))
            });
        hazards.extend(order.clone());
        apply.meter.charge(mapped.regions().len() * route.cost());
        hazards.extend(skipped_entry(new, &plan.to));
        // Check that the new version will undo or commit the undo log. A migration enters no state,
        // so it commits nothing. Restarted runs are covered by `Hazard::Started`.
        let unproven = unproven_entries(
            instance,
            new,
            mapped,
            |name| route.invocation(name),
            |_| false,
            apply.meter,
        );
        hazards.extend(unproven.map(|invocation| Hazard::UndoUnproven { invocation }));
        if !instance.is_final() && !self.command.force {
            hazards.extend(deferred_hazard(apply, instance, new, &plan.change.to)?);
            let messages = self.messages.entry(version).or_insert_with(|| {
                let (sender, version, event) =
                    incompatible_messages(apply.db, old, new, apply.meter)?;
                Some(Hazard::Messages { sender, version, event })
            });
            hazards.extend(messages.clone());
        }

        let is_allowed = |hazard: &Hazard| match hazard.allowed_by() {
            MigrationOverride::Restart => self.command.restart,
            MigrationOverride::Force => self.command.force,
            MigrationOverride::AllowDataLoss => false,
        };
        hazards
            .into_iter()
            .find(|it| !is_allowed(it))
            .map_or(Ok(()), |it| Err(Reason::Hazard(it.into())))
    }
}

/// Finds an invocation that precedes the instance's state in one version, and follows it in the
/// other.
fn order_hazard(
    (old, from): (&Definition, &Configuration),
    (new, to): (&Definition, &Configuration),
    route: &Route<'_>,
) -> Option<Hazard> {
    if old.invocations().is_empty() || new.is_final(to.state()) {
        return None;
    }
    let after = new.invocation_positions(to);
    old.invocation_positions(from).into_iter().find_map(|(name, before)| {
        let (name, after) = after.get_key_value(route.invocation(name)?)?;
        let has_moved = before != *after && ![before, *after].contains(&Position::Both);
        has_moved.then(|| Hazard::Reordered { invocation: (*name).to_owned() })
    })
}

/// Finds a step with `undo` that precedes the instance's state in the new version, but that cannot
/// be in the instance's undo log under the old version.
fn unlogged_step(
    (old, from): (&Definition, &Configuration),
    (new, to): (&Definition, &Configuration),
    route: &Route<'_>,
    entry_meter: &Meter,
) -> Option<Hazard> {
    // Use a fresh budget, so that the result does not depend on other work in the same log entry.
    let meter = &Meter::default();
    let mut steps = new.undo_steps_before(to, meter);
    if !steps.is_empty() {
        let logged = old.may_have_logged(from, meter).into_iter().filter(|_| !meter.is_exhausted());
        logged.filter_map(|name| route.invocation(name)).for_each(|name| _ = steps.remove(name));
    }
    entry_meter.charge(meter.spent());
    steps.first().map(|name| Hazard::Unlogged { invocation: (*name).to_owned() })
}

/// Finds an active state with an `entry` in a region to which no leaf of the instance is mapped.
fn skipped_entry(new: &Definition, to: &MigratingInstance) -> Option<Hazard> {
    let is_added = |region| to.kept_regions.iter().all(|(_, kept)| *kept != region);
    let mut states = to.configuration.regions().iter().flat_map(|leaf| new.ancestors(*leaf));
    let state = states
        .find(|it| new.region(*it).is_some_and(is_added) && !new.node(*it).entry.is_empty())?;
    Some(Hazard::SkippedEntry { state: new.state_name(state).to_owned() })
}

/// Finds a deferred event that an instance would have to reject in the states `to` of `new`.
fn deferred_hazard(
    apply: &Apply<'_>,
    instance: &Instance<'_>,
    new: &Definition,
    to: &Configuration,
) -> Result<Option<Hazard>, Reason> {
    let old = &instance.definition;
    // Use a fresh budget, so that the result does not depend on other work in the same log entry.
    let meter = Meter::default();
    let find = || {
        for event in instance.deferred_names() {
            let mut handlers =
                instance.configuration.leaves().iter().flat_map(|it| old.matching(*it, event));
            let stays_deferred = handlers.any(|(_, it)| *it == Handler::Defer);
            let is_taken =
                to.leaves().iter().any(|leaf| new.matching(*leaf, event).next().is_some());
            if !new.knows_event(event) || (stays_deferred && !is_taken) {
                return Ok(Some(Hazard::DeferredEvent { event: event.to_owned() }));
            }
            if loses_permission(apply, instance, new, event, &meter)? {
                return Ok(Some(Hazard::DeferredRoles { event: event.to_owned() }));
            }
            let is_changed =
                |key: &u16| old.keys_for(event).all(|it| old.payload(it) != new.payload(*key));
            for key in new.keys_for(event).filter(is_changed) {
                for message in instance.deferred_events(&apply.db.storage, event, &meter) {
                    if meter.is_exhausted() {
                        return Err(Reason::OverBudget);
                    }
                    let payload = apply.db.payload_of(&message);
                    if let Err(Reason::InvalidField { error, .. }) =
                        payload.values(new, key, event, &meter)
                    {
                        return Ok(Some(Hazard::DeferredPayload {
                            event: event.to_owned(),
                            error,
                        }));
                    }
                }
            }
        }
        Ok(None)
    };
    let found = find();
    apply.meter.charge(meter.spent());
    found
}

/// Whether the sender of a deferred `event` would lose permissions: its roles permit fewer of the
/// event's transitions in `new` than in the old version, and not all of them.
fn loses_permission(
    apply: &Apply<'_>,
    instance: &Instance<'_>,
    new: &Definition,
    event: &str,
    meter: &Meter,
) -> Result<bool, Reason> {
    let [before, after] = [&*instance.definition, new].map(|definition| {
        let required: Vec<_> =
            definition.transitions_anywhere(event).map(|it| &it.roles[..]).collect();
        meter.charge(definition.state_count() + required.len());
        required
    });
    if before == after || after.iter().all(|required| required.is_empty()) {
        return Ok(false);
    }
    for message in instance.deferred_events(&apply.db.storage, event, meter) {
        if meter.is_exhausted() {
            return Err(Reason::OverBudget);
        }
        let Some(roles) = apply.db.current_roles(&message) else { continue };
        let permits = |required: &&&[String]| {
            meter.charge(1 + required.len());
            required.is_empty() || required.iter().any(|role| roles.contains(role))
        };
        let permitted = after.iter().filter(permits).count();
        if permitted < after.len() && permitted < before.iter().filter(permits).count() {
            return Ok(true);
        }
    }
    Ok(false)
}
