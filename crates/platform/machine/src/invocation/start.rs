//! Evaluates the `forEach` of a run, and starts its tasks or children.

use quorate_definition::expr::{Data, Scope};
use quorate_definition::invocation::{Items, MAX_DEPTH, OutcomeKind, Work};
use quorate_definition::task::InputError;
use quorate_definition::{Definition, MAX_ID_BYTES};

use super::capture::with_capture;
use super::compensation::start_undo_tasks;
use super::item::{end_item, raise_item_incident, resume_item, settle_item};
use super::record::{
    Item, ItemStatus, Phase, Run, RunWork, Target, declaration_of, known_run, save_item,
};
use crate::cost::WRITE_COST;
use crate::error::{Failure, FieldSource, Reason, truncated};
use crate::events::EventId;
use crate::instance::{Apply, Demand, LinkStatus, NewInstance, ParentLink};
use crate::job::{Outcome, RunKey};
use crate::storage::broken_invariant;
use crate::task::{Arguments, NewTask, Template};

/// The maximum length of the parent's id within a default child id. The remaining bytes are
/// reserved for the run number and the item index.
const MAX_PARENT_ID_BYTES: usize = MAX_ID_BYTES - 32;

/// A callback that creates a child instance. The `transition` module supplies it, because the
/// layering forbids this module to import `transition`.
pub(crate) type CreateChild = fn(&mut Apply<'_>, NewInstance<'_>) -> Result<(), Reason>;

/// Returns the id for a child whose invocation declares none: the parent's id, the run number and,
/// in a fan-out, the item index. Run numbers are unique, so the id never repeats.
pub(super) fn default_id(run: &Run, index: Option<u32>) -> String {
    let parent = truncated(&run.parent().id, MAX_PARENT_ID_BYTES);
    let number = run.key.number;
    match index {
        Some(index) => format!("{parent}.{number}.{index}"),
        None => format!("{parent}.{number}"),
    }
}

impl Run {
    /// Counts the next item as started, and returns it.
    pub(super) fn next_item(&mut self, value: Data) -> Item {
        self.started += 1;
        Item {
            index: self.started - 1,
            value: [value].into(),
            target: Target::None,
            status: ItemStatus::Running,
            reported: None,
            input: None,
            placement: None,
            retried: None,
            block: None,
            bytes: 0,
        }
    }
}

/// Starts the first task of a run in the log entry that opens the run. Most runs have only one
/// task, and so need no background job. If the task cannot start here, an `AdvanceRun` job starts
/// it or reports the error.
pub(super) fn start_first_task(
    apply: &mut Apply<'_>,
    run: &mut Run,
    definition: &Definition,
    scope: &Scope<'_>,
) {
    let template =
        Template { definition, declared: definition.invocation(run.declaration.id), scope: *scope };
    if template.declared.work.task().is_some()
        && let Ok(items) = count_items(apply, run, template)
        && run.can_start()
    {
        let item = run.next_item(items.item(0));
        // Delay the task if the instance is looping while the storage quota is exceeded. The
        // delayed task is visible in its queue, so the run need not be blocked.
        let delay_ms = run.slowed_ms.and(apply.db.loop_pause_ms()).unwrap_or(0);
        start_task(apply, run, item, template, delay_ms);
    }
}

/// Starts the next items of `run`, as many as `maxConcurrency` and the budget allow.
pub(super) fn start_items(
    apply: &mut Apply<'_>,
    run: &mut Run,
    create: CreateChild,
) -> Result<(), Failure> {
    if run.phase == Phase::Undoing {
        return Ok(start_undo_tasks(apply, run)?);
    }
    if run.is_abandoning() && is_erased(apply, run) {
        run.total = Some(run.started);
        return Ok(());
    }
    with_capture(apply, run, |apply, run, template| {
        start_from_template(apply, run, template, create)
    })
}

fn start_from_template(
    apply: &mut Apply<'_>,
    run: &mut Run,
    template: Template<'_>,
    create: CreateChild,
) -> Result<(), Failure> {
    let items = count_items(apply, run, template)?;
    for _ in 0..apply.db.limits().max_items_per_step {
        if !run.can_start() {
            break;
        }
        admit_item(apply, run)?;
        let item = run.next_item(items.item(run.started));
        match &template.declared.work {
            Work::Task(_) => start_task(apply, run, item, template, 0),
            Work::Machine(_) => {
                start_child(apply, run, item, template, create).inspect_err(|_| run.started -= 1)?
            }
        }
        if apply.meter.is_exhausted() {
            break;
        }
    }
    Ok(())
}

/// Whether the run's parent instance has been purged, or the parent's machine deleted.
pub(super) fn is_erased(apply: &Apply<'_>, run: &Run) -> bool {
    declaration_of(apply, run).is_none()
        || apply.db.events.was_purged(&apply.db.storage, run.parent())
}

pub(super) fn admit_item(apply: &Apply<'_>, run: &Run) -> Result<(), Reason> {
    if run.is_abandoning() {
        // Apply the quota as for any new data. The run does not wait for abandoned children, so it
        // cannot be throttled to one child at a time.
        return apply.db.admit(Demand::NewData);
    }
    apply.db.admit(Demand::Item { running: run.running(), slowed_ms: run.slowed_ms })
}

/// The number of an open run's items that have yet to end, or 0 while `forEach` has no value.
pub(super) fn open_item_count(apply: &mut Apply<'_>, key: RunKey) -> u64 {
    let mut run = known_run(apply, key);
    if run.phase != Phase::Running {
        return 0;
    }
    if run.total.is_none() {
        with_capture(apply, &mut run, |apply, run, template| {
            drop(count_items(apply, run, template))
        });
    }
    run.total.map_or(0, |total| total - run.ended).into()
}

/// Evaluates `forEach`, and stores the number of items in `run.total`.
fn count_items(
    apply: &Apply<'_>,
    run: &mut Run,
    template: Template<'_>,
) -> Result<Items, InputError> {
    apply.meter.start_instance();
    let items = template.declared.eval_items(&template.scope)?;
    run.total = Some(items.count());
    Ok(items)
}

/// Calls `eval` with a copy of `template` in which the variables `index` and `item` are set. A
/// spawn has none, and reads the event of its transition instead.
pub(super) fn with_variables<T>(
    apply: &Apply<'_>,
    item: &Item,
    template: Template<'_>,
    eval: impl FnOnce(Template<'_>) -> T,
) -> T {
    apply.meter.start_instance();
    let variables = &[Data::Int(item.index.into()), item.value[0].clone()];
    let event = if template.declared.is_spawned { template.scope.event } else { variables };
    eval(Template { scope: Scope { event, ..template.scope }, ..template })
}

fn start_task(
    apply: &mut Apply<'_>,
    run: &mut Run,
    item: Item,
    template: Template<'_>,
    delay_ms: u64,
) {
    let arguments = with_variables(apply, &item, template, Arguments::evaluate);
    create_task(apply, run, item, arguments, delay_ms);
}

/// Creates the task of an item. If its arguments are invalid, the item becomes an incident.
pub(super) fn create_task(
    apply: &mut Apply<'_>,
    run: &mut Run,
    mut item: Item,
    arguments: Arguments,
    delay_ms: u64,
) {
    let checked = arguments.check();
    let epoch = apply.entry.epoch;
    let new = NewTask {
        epoch,
        instance: run.parent(),
        name: run.task_name().unwrap_or_else(|| broken_invariant("a child is a task")),
        declaration: run.declaration,
        state: run.state.clone(),
        delay_ms,
        item: run.item_key(item.index),
        trace: run.trace,
    };
    item.target = Target::Task { number: apply.tasks_mut().create(new, arguments), epoch };
    match checked {
        Ok(()) => save_item(apply, run, item),
        Err(failure) => raise_item_incident(apply, run, item, OutcomeKind::NotStarted, failure),
    }
}

/// Creates the child of an item. Fails, leaving the item unchanged, only on a transient error.
pub(super) fn start_child(
    apply: &mut Apply<'_>,
    run: &mut Run,
    mut item: Item,
    template: Template<'_>,
    create: CreateChild,
) -> Result<(), Failure> {
    match create_child_instance(apply, run, &item, template, create) {
        Ok((id, context)) => {
            item.target = Target::Child { id };
            if run.needs_inputs() {
                item.input = Some(context);
            }
            if run.is_abandoning() {
                end_item(
                    apply,
                    run,
                    item,
                    Outcome::without_output(OutcomeKind::Unknown, Failure::Abandoned),
                );
            } else {
                resume_item(apply, run, item);
            }
        }
        Err(failure) if failure.is_transient() => return Err(failure),
        Err(failure) => {
            // Keep the earlier outcome kind, because a previous child of this item may have had
            // effects.
            let kind = if let ItemStatus::Incident(earlier) = &item.status {
                earlier.kind
            } else {
                OutcomeKind::NotStarted
            };
            if run.is_spawned && run.needs_inputs() && item.input.is_none() {
                item.input = with_variables(apply, &item, template, |it| it.eval_input()).ok();
            }
            if run.is_abandoning() {
                raise_item_incident(apply, run, item, kind, failure);
            } else {
                settle_item(apply, run, item, Outcome::without_output(kind, failure));
            }
        }
    }
    Ok(())
}

/// Creates a child instance, and returns its id and its context.
fn create_child_instance(
    apply: &mut Apply<'_>,
    run: &Run,
    item: &Item,
    template: Template<'_>,
    create: CreateChild,
) -> Result<(String, String), Failure> {
    apply.meter.charge(WRITE_COST);
    let declared = template.declared;
    let child = declared.work.child().expect("the items are children");
    let (id, context) = with_variables(apply, item, template, |template| {
        let id = child.eval_id(&template.scope)?;
        Ok::<_, InputError>((id, item.input.clone().map_or_else(|| template.eval_input(), Ok)?))
    })?;
    // The depth is checked after the input, because the `onError` of a spawn may read that input.
    if run.ancestors.len() >= MAX_DEPTH.into() {
        return Err(Failure::TooDeep);
    }
    let id =
        id.unwrap_or_else(|| default_id(run, declared.for_each.is_some().then_some(item.index)));
    let parent = ParentLink {
        address: run.parent().clone(),
        item: run.item_key(item.index),
        ancestors: [&run.ancestors[..], &[run.key.owner]].concat(),
        status: if run.is_abandoning() { LinkStatus::Abandoned } else { LinkStatus::Awaited },
        is_cancelled: false,
    };
    let new = NewInstance {
        machine: &child.machine,
        id: &id,
        context: Some(&context),
        import: None,
        origin: Some(&run.parent),
        parent: Some(&parent),
    };
    let entry = apply.anonymous_entry().with_actor(Some(run.parent.actor()));
    let apply = &mut apply.with_trace(run.trace);
    match apply.with_entry(&entry).in_machine(&child.machine, |apply| create(apply, new)) {
        Ok(()) => Ok((id, context)),
        // Report an invalid context as an input error: the input of a child is its context.
        Err(reason @ Reason::InvalidField { source: FieldSource::Context, .. }) => {
            Err(Failure::Input(reason.into()))
        }
        Err(reason) => Err(reason.into()),
    }
}

/// Fails while one of these runs of `owner` has yet to create some children of `machine`.
pub(crate) fn check_children_created(
    apply: &Apply<'_>,
    owner: EventId,
    runs: &[u64],
    machine: &str,
) -> Result<(), Reason> {
    let mut runs = runs
        .iter()
        .filter_map(|&number| Run::read(&apply.db.storage, RunKey { owner, number }, apply.meter));
    // Check what each run creates: `runs` was selected by invocation name, which is not unique.
    let creates = |run: &Run| matches!(&run.work, RunWork::Children { machine: own, .. } if **own == *machine);
    runs.find(|run| creates(run) && run.has_unstarted_items())
        .map_or(Ok(()), |run| Err(run.awaited()))
}
