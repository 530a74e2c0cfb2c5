//! Counts the items of a run, and starts them.

use quorate_definition::expr::{Data, Scope};
use quorate_definition::invocation::{Items, MAX_DEPTH, OutcomeKind, Work};
use quorate_definition::task::InputError;
use quorate_definition::{Definition, MAX_ID_BYTES};

use super::compensation::start_undo_tasks;
use super::record::{Item, ItemStatus, Phase, Run, RunWork, Target};
use crate::choice::{Choice, RunChoice};
use crate::cost::WRITE_COST;
use crate::error::{Failure, FieldSource, Reason, truncated};
use crate::events::EventId;
use crate::instance::{Apply, Demand, LinkStatus, NewInstance, ParentLink};
use crate::job::{Outcome, RunKey};
use crate::storage::broken_invariant;
use crate::task::{Arguments, NewTask, Template};

/// Leaves room in a default id for the number of the run and the index.
const MAX_PARENT_ID_BYTES: usize = MAX_ID_BYTES - 32;

/// Creates an instance. That is a transition, which only a later module can write.
pub(crate) type CreateChild = fn(&mut Apply<'_>, NewInstance<'_>) -> Result<(), Reason>;

/// The id of a child for which the definition chooses none. No two runs have the same number, so it
/// never repeats. It starts with the id of the parent, so that people can tell whose child it is.
fn default_id(run: &Run, index: Option<u32>) -> String {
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
            hold: None,
            bytes: 0,
        }
    }
}

impl Apply<'_> {
    /// Starts the first task of a run in the entry that opens the run. Most runs have no other item, and
    /// so need neither a capture nor a job. If anything is in the way, the job deals with it.
    pub(super) fn start_first_task(
        &mut self,
        run: &mut Run,
        definition: &Definition,
        scope: &Scope<'_>,
    ) {
        let template = Template {
            definition,
            declared: definition.invocation(run.declaration.id),
            scope: *scope,
        };
        if template.declared.work.task().is_some()
            && let Ok(items) = self.count_items(run, template)
            && run.can_start()
        {
            let item = run.next_item(items.item(0));
            // A delayed task shows in its queue, so it needs no further reason for its wait.
            let delay_ms = run.slowed_ms.and(self.db.loop_pause_ms()).unwrap_or(0);
            self.start_task(run, item, template, delay_ms);
        }
    }

    /// Starts at least one item, and more as far as the concurrency and the budget allow.
    pub(super) fn start_items(
        &mut self,
        run: &mut Run,
        create: CreateChild,
    ) -> Result<(), Failure> {
        if run.phase == Phase::Undoing {
            return Ok(start_undo_tasks(self, run)?);
        }
        if run.is_abandoning() && self.is_erased(run) {
            (self.on_step)(Choice::Run(run.key.number, RunChoice::SkipItems));
            run.total = Some(run.started);
            return Ok(());
        }
        self.with_capture(run, |apply, run, template| apply.start_from(run, template, create))
    }

    fn start_from(
        &mut self,
        run: &mut Run,
        template: Template<'_>,
        create: CreateChild,
    ) -> Result<(), Failure> {
        (self.on_step)(Choice::Run(run.key.number, RunChoice::CountItems));
        let items = self.count_items(run, template)?;
        for _ in 0..self.db.limits().max_items_per_step {
            if !run.can_start() {
                break;
            }
            self.admit_item(run)?;
            (self.on_step)(Choice::Run(run.key.number, RunChoice::StartItem));
            let item = run.next_item(items.item(run.started));
            match &template.declared.work {
                Work::Task(_) => self.start_task(run, item, template, 0),
                Work::Machine(_) => self
                    .start_child(run, item, template, create)
                    .inspect_err(|_| run.started -= 1)?,
            }
            if self.meter.is_exhausted() {
                break;
            }
        }
        Ok(())
    }

    /// Whether the parent has been purged, or its machine deleted.
    pub(super) fn is_erased(&self, run: &Run) -> bool {
        self.declaration_of(run).is_none()
            || self.db.events.was_purged(&self.db.storage, run.parent())
    }

    pub(super) fn admit_item(&self, run: &Run) -> Result<(), Reason> {
        if run.is_abandoning() {
            // Nobody waits for such a child, so the children cannot run one at a time.
            return self.db.admit(Demand::NewData);
        }
        self.db.admit(Demand::Item { running: run.running(), slowed_ms: run.slowed_ms })
    }

    /// The number of items of an open run that have yet to end. It is 0 while `forEach` has no value.
    pub(super) fn open_items(&mut self, key: RunKey) -> u64 {
        let mut run = self.known_run(key);
        if run.phase != Phase::Running {
            return 0;
        }
        if run.total.is_none() {
            self.with_capture(&mut run, |apply, run, template| {
                drop(apply.count_items(run, template))
            });
        }
        run.total.map_or(0, |total| total - run.ended).into()
    }

    /// Evaluates `forEach`, and sets the total of a run.
    fn count_items(&self, run: &mut Run, template: Template<'_>) -> Result<Items, InputError> {
        self.meter.start_instance();
        let items = template.declared.eval_items(&template.scope)?;
        run.total = Some(items.count());
        Ok(items)
    }

    /// Calls `eval` with a template whose scope has the variables `index` and `item`.
    pub(super) fn with_variables<T>(
        &self,
        item: &Item,
        template: Template<'_>,
        eval: impl FnOnce(Template<'_>) -> T,
    ) -> T {
        self.meter.start_instance();
        let event = &[Data::Int(item.index.into()), item.value[0].clone()];
        eval(Template { scope: Scope { event, ..template.scope }, ..template })
    }

    fn start_task(&mut self, run: &mut Run, item: Item, template: Template<'_>, delay_ms: u64) {
        let arguments = self.with_variables(&item, template, Arguments::evaluate);
        self.create_task(run, item, arguments, delay_ms);
    }

    /// Creates the task of an item. If its arguments could not be computed, the item is an incident.
    pub(super) fn create_task(
        &mut self,
        run: &mut Run,
        mut item: Item,
        arguments: Arguments,
        delay_ms: u64,
    ) {
        let checked = arguments.check();
        let epoch = self.entry.epoch;
        let new = NewTask {
            epoch,
            instance: run.parent(),
            name: run.task_name().unwrap_or_else(|| broken_invariant("a child is a task")),
            declaration: run.declaration,
            state: run.state.clone(),
            delay_ms,
            item: run.item_key(item.index),
        };
        item.target = Target::Task { number: self.tasks_mut().create(new, arguments), epoch };
        match checked {
            Ok(()) => self.save_item(run, item),
            Err(failure) => self.raise_on_item(run, item, OutcomeKind::NotStarted, failure),
        }
    }

    /// Fails, and leaves the item alone, only if the child must wait.
    pub(super) fn start_child(
        &mut self,
        run: &mut Run,
        mut item: Item,
        template: Template<'_>,
        create: CreateChild,
    ) -> Result<(), Failure> {
        match self.create_child(run, &item, template, create) {
            Ok((id, context)) => {
                item.target = Target::Child { id };
                if run.logged.is_some() {
                    item.input = Some(context);
                }
                if run.is_abandoning() {
                    self.end_item(
                        run,
                        item,
                        Outcome::without_output(OutcomeKind::Unknown, Failure::Abandoned),
                    );
                } else {
                    self.resume_item(run, item);
                }
            }
            Err(failure) if failure.passes() => return Err(failure),
            Err(failure) => {
                // An earlier child of this item may have had an effect.
                let kind = if let ItemStatus::Incident(earlier) = &item.status {
                    earlier.kind
                } else {
                    OutcomeKind::NotStarted
                };
                if run.is_abandoning() {
                    self.raise_on_item(run, item, kind, failure);
                } else {
                    self.settle_item(run, item, Outcome::without_output(kind, failure));
                }
            }
        }
        Ok(())
    }

    /// Returns the id and the context of the new child.
    fn create_child(
        &mut self,
        run: &Run,
        item: &Item,
        template: Template<'_>,
        create: CreateChild,
    ) -> Result<(String, String), Failure> {
        self.meter.charge(WRITE_COST);
        if run.ancestors.len() >= MAX_DEPTH.into() {
            return Err(Failure::TooDeep);
        }
        let declared = template.declared;
        let child = declared.work.child().expect("the items are children");
        let (id, context) = self.with_variables(item, template, |template| {
            let id = child.eval_id(&template.scope)?;
            Ok::<_, InputError>((id, item.input.clone().map_or_else(|| template.eval_input(), Ok)?))
        })?;
        let id = id
            .unwrap_or_else(|| default_id(run, declared.for_each.is_some().then_some(item.index)));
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
        let entry = self.anonymous_entry().with_actor(Some(run.parent.actor()));
        match self.with_entry(&entry).in_machine(&child.machine, |apply| create(apply, new)) {
            Ok(()) => Ok((id, context)),
            // The input of a child is its context, so only its own machine can check it.
            Err(reason @ Reason::InvalidField { source: FieldSource::Context, .. }) => {
                Err(Failure::Input(reason.into()))
            }
            Err(reason) => Err(reason.into()),
        }
    }

    /// Fails while one of these runs of `owner` has yet to create some children of `machine`.
    pub(crate) fn check_children_created(
        &self,
        owner: EventId,
        runs: &[u64],
        machine: &str,
    ) -> Result<(), Reason> {
        let mut runs = runs.iter().filter_map(|&number| {
            Run::read(&self.db.storage, RunKey { owner, number }, self.meter)
        });
        // The runs were chosen by name, and another state may use the same name for other work.
        let creates = |run: &Run| matches!(&run.work, RunWork::Children { machine: own, .. } if **own == *machine);
        runs.find(|run| creates(run) && run.has_unstarted_items())
            .map_or(Ok(()), |run| Err(run.awaited()))
    }
}
