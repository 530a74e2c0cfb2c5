//! Begins a bulk job, and advances it within one budget.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use quorate_api::bulk::{BulkCounts, BulkStatus};
use quorate_api::proposal::Expect;
use quorate_definition::meter::JSON_BYTES_PER_UNIT;
use quorate_definition::{Definition, LEAF_SEPARATOR, is_within_path};

use super::job::{BulkJob, BulkPosition};
use super::operation::{BulkAction, BulkCommand, BulkOperation};
use crate::blocked::Status;
use crate::catalog::Machine;
use crate::chart::{Decision, Payload, Trigger, fire};
use crate::cost::{LOOKUP_COST, VERSION_COST};
use crate::error::{Applied, Reason, Rejected};
use crate::events::Details;
use crate::instance::{Apply, Condition, Instance, defer_event};
use crate::migration::{MigrateCommand, Migration};
use crate::repair::{RepairCommand, next_incident, repair_if_selected};
use crate::transition::{
    check_caught_up, check_deletable, check_ready_for, load_current, take_transition,
    write_deletion, write_purge,
};

/// A step of a bulk migration ends after adding this many result groups, because the reply to the
/// first step is cached and must stay small.
const MAX_NEW_GROUPS: usize = 32;
/// How many steps a bulk job waits for an instance to catch up, which normally takes a few entries.
const MAX_BUSY_RETRIES: u64 = 16;
/// The most instances that one scan selects. Scans are batched, as each sorts all unsaved records.
const MAX_CANDIDATES: usize = 256;

/// An instance that matched the filter when it was scanned.
struct Candidate {
    id: String,
    /// The number of non-matching instances between the previous candidate and this one.
    passed: u64,
}

/// The filter that selects the instances for a bulk job.
struct Selection<'a> {
    prefix: &'a str,
    state: Option<&'a str>,
    condition: Condition<'a>,
    /// A further predicate that instances must satisfy, such as a minimum age.
    accepts: &'a dyn Fn(&Instance<'_>) -> bool,
}

type HasMore = bool;

/// Validates `operation` against its machine, and returns a new bulk job that has run no step yet.
pub(crate) fn begin_job(apply: &Apply<'_>, id: u64, operation: &BulkOperation) -> Applied<BulkJob> {
    let Apply { entry, meter, .. } = *apply;
    let name = operation.machine();
    let machine =
        apply.db.catalog.get(name).ok_or_else(|| Rejected::machine_not_found(entry, name))?;
    let reject = |reason| Rejected::new(entry, name, reason);
    let population = apply.db.population(machine);
    let check_condition = |text: Option<&str>| {
        meter.charge(VERSION_COST * machine.versions().len());
        let invalid = |_| Reason::InvalidCondition { condition: text.unwrap_or("").to_owned() };
        Condition::new(text, population, entry.timestamp_ms, meter).map(drop).map_err(invalid)
    };
    let latest = machine.latest().version();
    let (total, end) = match operation {
        BulkOperation::Instances(bulk) => {
            check_names(machine, bulk).map_err(reject)?;
            check_condition(bulk.condition.as_deref()).map_err(reject)?;
            (Some(population.total()), apply.db.events.next_id().0)
        }
        BulkOperation::Migrate(migrate) => {
            if migrate.version.is_some_and(|version| version != latest) {
                return Err(reject(Reason::NotLatestVersion { latest }));
            }
            check_condition(migrate.condition.as_deref()).map_err(reject)?;
            (Some(population.total()), apply.db.events.next_id().0)
        }
        BulkOperation::Repair(repair) => {
            let total =
                repair.ids.is_empty().then(|| apply.db.blocked.len_of(name, Status::Incident));
            (total, apply.db.blocked.last_number() + 1)
        }
        BulkOperation::RetryTasks { task, .. } => {
            task.iter()
                .try_for_each(|task| apply.db.tasks.find(name, task).map(drop))
                .map_err(reject)?;
            (None, apply.db.tasks.last_number() + 1)
        }
    };
    let (kind, action) = operation.describe();
    Ok(BulkJob {
        id,
        machine: machine.latest().shared_name(),
        kind,
        action,
        actor: entry.actor.clone(),
        is_privileged: operation.is_privileged(),
        status: BulkStatus::Running,
        error: None,
        started_ms: entry.timestamp_ms,
        ended_ms: None,
        total,
        counts: BulkCounts::default(),
        failures: Vec::new(),
        version: matches!(operation, BulkOperation::Migrate(_)).then_some(latest),
        groups: Vec::new(),
        position: BulkPosition { end, ..BulkPosition::default() },
    })
}

/// Runs one step of a bulk job: at least one item, then more until the budget is spent.
pub(crate) fn step_job(apply: &mut Apply<'_>, operation: &BulkOperation, job: &mut BulkJob) {
    let now_ms = apply.entry.timestamp_ms;
    let machine = apply.db.catalog.known(operation.machine()).clone();
    let latest = machine.latest().version();
    let has_more = match operation {
        BulkOperation::Instances(bulk) => change_instances(apply, &machine, bulk, job),
        // Stop if a newer version was deployed: the operator approved only the original target.
        BulkOperation::Migrate(_) if job.version != Some(latest) => {
            job.error = Some(Reason::NotLatestVersion { latest });
            false
        }
        BulkOperation::Migrate(migrate) => migrate_instances(apply, &machine, migrate, job),
        BulkOperation::Repair(repair) => repair_incidents(apply, repair, job),
        BulkOperation::RetryTasks { task, .. } => retry_tasks(apply, task.as_deref(), job),
    };
    if !has_more {
        job.end(
            if job.error.is_some() { BulkStatus::Failed } else { BulkStatus::Completed },
            now_ms,
        );
    }
}

fn change_instances(
    apply: &mut Apply<'_>,
    machine: &Machine,
    bulk: &BulkCommand,
    job: &mut BulkJob,
) -> HasMore {
    let latest_ms = job.started_ms.checked_sub(bulk.min_age_ms);
    let selection = Selection {
        prefix: &bulk.prefix,
        state: bulk.state.as_deref(),
        condition: Condition::unchecked(bulk.condition.as_deref(), job.started_ms),
        accepts: &|it| {
            bulk.min_age_ms == 0 || Some(it.entered_ms(bulk.state.as_deref())) <= latest_ms
        },
    };
    let data =
        if let BulkAction::Propose { data, .. } = &bulk.action { data.as_deref() } else { None };
    let payload = Payload::new(data);
    visit_instances(apply, machine, selection, job, |apply, instance, job| {
        let id = instance.id;
        let details = Details::of(apply.entry, data);
        if let Err(reason) =
            change_instance(apply, instance, bulk, &payload, details, &mut job.counts)
        {
            job.add_failure(id.to_owned(), reason.without_context().into());
        }
        ControlFlow::Continue(())
    })
}

fn migrate_instances(
    apply: &mut Apply<'_>,
    machine: &Machine,
    command: &MigrateCommand,
    job: &mut BulkJob,
) -> HasMore {
    if apply.db.population(machine).outdated() == 0 {
        return false;
    }
    let latest = machine.latest().version();
    let selection = Selection {
        prefix: "",
        state: None,
        condition: Condition::unchecked(command.condition.as_deref(), job.started_ms),
        // With `limit` (a canary migration), skip finished instances, which would test nothing.
        accepts: &|it| it.record.version < latest && !(command.limit.is_some() && it.is_final()),
    };
    apply.meter.charge(VERSION_COST * machine.versions().len());
    let mut migration = Migration::new(machine, command);
    let max_groups = job.groups.len() + MAX_NEW_GROUPS;
    visit_instances(apply, machine, selection, job, |apply, instance, job| {
        job.add_group(migration.migrate(apply, instance));
        if command.limit == Some(job.counts.changed) {
            ControlFlow::Break(false)
        } else if job.groups.len() == max_groups {
            ControlFlow::Break(true)
        } else {
            ControlFlow::Continue(())
        }
    })
}

/// Calls `visit` on the bulk job's next matching instances, until a limit of the step is reached.
fn visit_instances(
    apply: &mut Apply<'_>,
    machine: &Machine,
    mut selection: Selection<'_>,
    job: &mut BulkJob,
    mut visit: impl FnMut(&mut Apply<'_>, Instance<'_>, &mut BulkJob) -> ControlFlow<HasMore>,
) -> HasMore {
    let mut candidates = VecDeque::new();
    for _ in 0..apply.db.limits().max_instances_per_bulk_step {
        let has_more = candidates.is_empty()
            && find_candidates(apply, machine, &mut selection, job, &mut candidates);
        let Some(Candidate { id, passed }) = candidates.pop_front() else { return has_more };
        // Load and filter the candidate again, because its overdue timers may move or delete it.
        apply.meter.charge(LOOKUP_COST);
        let instance = load_current(apply, machine.name(), &id);
        let instance = instance.filter(|it| is_selected(apply, it, &mut selection, job));
        let is_busy = instance
            .as_ref()
            .is_some_and(|it| check_caught_up(it, apply.entry.timestamp_ms).is_err());
        if is_busy && job.position.retries < MAX_BUSY_RETRIES {
            job.position.retries += 1;
            return true;
        }
        job.position.retries = 0;
        job.position.after = Some(id.clone());
        job.counts.scanned += passed + 1;
        if let Some(ControlFlow::Break(has_more)) = instance.map(|it| visit(apply, it, job)) {
            return has_more;
        }
        if apply.meter.is_exhausted() {
            break;
        }
    }
    true
}

/// Advances the bulk job's cursor past non-matching instances, and adds the next matching ones to
/// `candidates`. Returns whether the scan has stopped before the last instance.
fn find_candidates(
    apply: &Apply<'_>,
    machine: &Machine,
    selection: &mut Selection<'_>,
    job: &mut BulkJob,
    candidates: &mut VecDeque<Candidate>,
) -> HasMore {
    let meter = apply.meter;
    let mut max_spent = None;
    let predicate = selection.condition.predicate(machine.latest(), meter);
    let (filter, after) = ((selection.prefix, selection.state), job.position.after.clone());
    let mut passed = 0;
    let visit = |instance: &Instance<'_>| {
        // Spend only part of the budget on looking ahead: the step may not reach later candidates.
        let max_spent = *max_spent.get_or_insert(meter.spent() + meter.budget() / 8);
        let existed = u64::from(instance.record.history.created().0 < job.position.end);
        if is_selected(apply, instance, selection, job) {
            let passed = std::mem::take(&mut passed);
            candidates.push_back(Candidate { id: instance.id.to_owned(), passed });
        } else if candidates.is_empty() {
            job.counts.scanned += existed;
            job.position.after = Some(instance.id.to_owned());
            return true;
        } else {
            passed += existed;
        }
        candidates.len() < MAX_CANDIDATES && meter.spent() < max_spent
    };
    let population = apply.db.population(machine);
    apply.db.scan_by_id(population, filter, predicate, after.as_deref(), meter, visit)
}

fn is_selected(
    apply: &Apply<'_>,
    instance: &Instance<'_>,
    selection: &mut Selection<'_>,
    job: &BulkJob,
) -> bool {
    apply.meter.charge(1);
    apply.meter.start_instance();
    instance.record.history.created().0 < job.position.end
        && instance.id.starts_with(selection.prefix)
        && selection.state.is_none_or(|state| is_within_path(instance.state_name(), state))
        && (selection.accepts)(instance)
        && selection.condition.matches(instance, selection.state, apply.meter)
}

/// Applies the bulk action to one instance. Rejections are not added to its history, because
/// one mistaken job would add millions.
fn change_instance(
    apply: &mut Apply<'_>,
    mut instance: Instance<'_>,
    bulk: &BulkCommand,
    payload: &Payload<'_>,
    details: Details<'_>,
    counts: &mut BulkCounts,
) -> Result<(), Reason> {
    let Apply { entry, meter, .. } = *apply;
    let (trigger, roles) = match &bulk.action {
        BulkAction::Propose { trigger, roles, .. } => (trigger, roles.as_deref()),
        BulkAction::Delete { force, skip_undo } | BulkAction::Purge { force, skip_undo } => {
            check_deletable(apply, &instance, *force, *skip_undo)?;
            let (id, revision) = (instance.id, instance.record.revision);
            let state = instance.configuration.shared_name();
            write_deletion(apply, instance, details);
            if matches!(bulk.action, BulkAction::Purge { .. }) {
                write_purge(apply, &bulk.machine, id, &state, revision);
            }
            counts.changed += 1;
            return Ok(());
        }
    };
    check_ready_for(&instance, trigger, entry.timestamp_ms)?;
    meter.start_instance();
    let eval = apply.db.eval_context(&instance, entry, roles, meter);
    match fire(&instance.definition, &eval, trigger, payload, &Expect::default()) {
        Decision::Transition { event, change } => {
            // Charge for the copy of the data that each history stores.
            meter.charge(details.data_bytes() / JSON_BYTES_PER_UNIT);
            take_transition(apply, &mut instance, trigger, event, change, details)?;
            counts.changed += 1;
        }
        Decision::Defer { event } => {
            let event = trigger.event_name(&instance.definition, event).to_owned();
            defer_event(apply, &mut instance, &event, details.data, roles, &details)?;
            counts.deferred += 1;
        }
        Decision::Ignore { .. } => counts.ignored += 1,
        Decision::Reject { reason } => return Err(reason),
    }
    Ok(())
}

fn repair_incidents(apply: &mut Apply<'_>, command: &RepairCommand, job: &mut BulkJob) -> HasMore {
    for done in 0.. {
        let rest = job.position.next..job.position.end;
        let Some(number) = next_incident(apply, command, &rest) else { break };
        if done == apply.db.limits().max_tasks_per_step || (done > 0 && apply.meter.is_exhausted())
        {
            return true;
        }
        job.counts.scanned += 1;
        match repair_if_selected(apply, command, number, &rest) {
            Ok(is_repaired) => job.counts.changed += u64::from(is_repaired),
            Err(failure) => job.add_failure(number.to_string(), failure.without_text()),
        }
        let Some(next) = number.checked_add(1) else { break };
        job.position.next = next;
    }
    false
}

fn retry_tasks(apply: &mut Apply<'_>, task: Option<&str>, job: &mut BulkJob) -> HasMore {
    let Ok(only) = task.map(|task| apply.db.tasks.find(&job.machine, task)).transpose() else {
        return false;
    };
    let rest = job.position.next..job.position.end;
    let next = apply.tasks_mut().retry_all(&job.machine, only, rest, &mut job.counts);
    job.position.next = next.unwrap_or_default();
    next.is_some()
}

/// Checks that each state and event that `bulk` names exists in some version of `machine`.
fn check_names(machine: &Machine, bulk: &BulkCommand) -> Result<(), Reason> {
    let exists = |has: &dyn Fn(&Definition) -> bool| {
        machine.versions().rev().any(|version| has(&version.definition))
    };
    let check_state = |name: &str| {
        let is_known = exists(&|definition| definition.state(name).is_some());
        is_known.then_some(()).ok_or_else(|| Reason::UnknownState { to: name.to_owned() })
    };
    bulk.state.as_deref().map_or(Ok(()), check_state)?;
    let BulkAction::Propose { trigger, .. } = &bulk.action else { return Ok(()) };
    match trigger {
        Trigger::State(name) => check_state(name),
        Trigger::Force { state, .. } => state.split(LEAF_SEPARATOR).try_for_each(check_state),
        Trigger::Event(name) if exists(&|definition| definition.knows_event(name)) => Ok(()),
        Trigger::Event(name) => Err(Reason::UnknownEvent { event: name.clone() }),
    }
}
