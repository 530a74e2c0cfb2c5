//! Compares the tasks of two versions of a machine. A task's name is its contract with the workers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::incompatibility::{Contact, Effect, Incompatibility};
use crate::expr::field::Field;
use crate::expr::field::compare::{Comparison, FieldPath, Flow, MISMATCH_COST, Mismatch};
use crate::expr::lexer::have_same_tokens;
use crate::foundation::meter::{ITEMS_PER_UNIT, JSON_BYTES_PER_UNIT, Meter};
use crate::model::definition::Definition;
use crate::model::task::Task;
use crate::syntax::wording::join;

const RENAME_HINT: &str = "this could break running workers; give the changed task a new name, and \
                           serve both until the old version is no longer in use";

/// Finds the changes in `new` that could break a worker that was written for `old`, as
/// [`Effect::MayFail`], and the input fields that the tasks of `old` lack, as [`Effect::LeftOut`].
/// The result is incomplete if `meter` is exhausted.
pub fn compare_tasks(old: &Definition, new: &Definition, meter: &Meter) -> Vec<Incompatibility> {
    let mut incompatibilities = dropped_undo_tasks(old, new, meter);
    meter.charge(new.tasks().len());
    for task in new.tasks() {
        let Some(before) = old.task(&task.name).filter(|_| !meter.is_exhausted()) else { continue };
        let name = &task.name;
        let path = join("tasks", name);
        let old_input = input_of(old, before, meter);
        let new_input = input_of(new, task, meter);
        let mut inputs = Comparison::new(Flow::StoredToRead, meter);
        inputs.fields(&new_input, &old_input);
        let mut outputs = Comparison::new(Flow::AdmittedToChecked, meter);
        outputs.fields(before.output(), task.output());
        // The cluster ignores output that is not declared.
        outputs.mismatches.retain(|(_, mismatch)| *mismatch != Mismatch::Unknown);
        incompatibilities.extend(renamed_field(task, "input", &old_input, &new_input, &inputs));
        incompatibilities.extend(renamed_field(
            task,
            "output",
            before.output(),
            task.output(),
            &outputs,
        ));
        incompatibilities.extend(changed_key(before, task, meter));

        for (what, comparison) in [
            (format!("the input that the workers of {name:?} know"), inputs),
            (format!("the new output of {name:?}"), outputs),
        ] {
            for (field, mismatch) in &comparison.mismatches {
                let contact = Contact::Task(name.clone());
                let mut incompatibility =
                    Incompatibility::of_field(&path, contact, &what, field, mismatch);
                incompatibility.cause.detail.push_str(&what);
                let (effect, hint) = if *mismatch == Mismatch::Unknown {
                    (Effect::LeftOut, "new workers must also run the older tasks, which lack it")
                } else {
                    (Effect::MayFail, RENAME_HINT)
                };
                incompatibilities.push(Incompatibility {
                    effect,
                    hint: hint.to_owned(),
                    ..incompatibility
                });
            }
        }
    }
    incompatibilities
}

fn warning(task: &Task, message: String, hint: &str) -> Incompatibility {
    let contact = Contact::Task(task.name.clone());
    Incompatibility {
        effect: Effect::MayFail,
        ..Incompatibility::new(&join("tasks", &task.name), contact, message, hint)
    }
}

/// Finds the undo tasks that `new` lacks. Their handlers look unused, but the entries that `old`
/// has logged still need them, even after a migration.
fn dropped_undo_tasks(old: &Definition, new: &Definition, meter: &Meter) -> Vec<Incompatibility> {
    meter.charge(old.invocations().len());
    let undo_tasks = old.invocations().iter().filter_map(|it| it.undo.as_ref());
    let dropped: BTreeMap<_, _> =
        undo_tasks.filter(|it| new.task(&it.name).is_none()).map(|it| (&it.name, it)).collect();
    let describe = |(name, task): (_, &Arc<Task>)| {
        let message = format!("{name:?} is dropped, but still undoes the steps of the old version");
        let hint =
            "keep its handler until those steps are committed or undone, even after a migration";
        warning(task, message, hint)
    };
    dropped.into_iter().map(describe).collect()
}

/// Finds a field that disappears while another appears. If both can be omitted, then `comparison` has
/// no objection, but the value of a renamed field would be lost.
fn renamed_field(
    task: &Task,
    part: &str,
    old: &[Field],
    new: &[Field],
    comparison: &Comparison<'_>,
) -> Option<Incompatibility> {
    let reported = comparison.mismatches.iter().filter(|(_, it)| *it == Mismatch::Missing);
    let reported: BTreeSet<&FieldPath> = reported.map(|(field, _)| field).collect();
    let only_in = |one, other| {
        let mut names = Comparison::new(Flow::StoredToRead, comparison.meter);
        names.fields(one, other);
        let mut all = names.mismatches.into_iter();
        let (field, _) =
            all.find(|(field, it)| *it == Mismatch::Unknown && !reported.contains(field))?;
        Some(field.join("."))
    };
    let removed = only_in(old, new)?;
    let added = only_in(new, old)?;
    let message = format!(
        "the {part} of {:?} loses {removed:?} and gains {added:?}, which may be a rename",
        task.name
    );
    Some(warning(task, message, RENAME_HINT))
}

fn changed_key(old: &Task, new: &Task, meter: &Meter) -> Option<Incompatibility> {
    let relies_on_key = |task: &Task| {
        task.ordered
            || task.concurrency.is_some_and(|it| it.per_key.is_some())
            || task.rate.is_some_and(|it| it.per_key.is_some())
    };
    let [old_key, new_key] = [old, new].map(|task| task.key.as_ref().map_or("", |it| it.text()));
    meter.charge((old_key.len() + new_key.len()) / JSON_BYTES_PER_UNIT);
    if !relies_on_key(old) || !relies_on_key(new) || have_same_tokens(old_key, new_key) {
        return None;
    }
    meter.charge(MISMATCH_COST);
    let message = format!(
        "the key of {:?} has changed, and its order and limits hold only within one key",
        new.name
    );
    let hint =
        "unless both expressions give the same keys, let the tasks with the old keys finish first";
    Some(warning(new, message, hint))
}

/// Finds the tasks that `new` drops while it adds one that `bypasses` what an operator has set for
/// their queue. That function gets the dropped name and the added one. The result is incomplete if
/// `meter` is exhausted.
pub fn replaced_tasks(
    old: &Definition,
    new: &Definition,
    bypasses: impl Fn(&str, &str) -> bool,
    meter: &Meter,
) -> Vec<Incompatibility> {
    meter.charge(old.tasks().len() + new.tasks().len());
    let added: Vec<_> = new.tasks().iter().filter(|it| old.task(&it.name).is_none()).collect();
    let dropped = old.tasks().iter().filter(|it| new.task(&it.name).is_none());
    let incompatibilities = dropped.take_while(|_| !meter.is_exhausted()).filter_map(|task| {
        let name = &task.name;
        let other = &added.iter().find(|it| bypasses(name, &it.name))?.name;
        let message = format!(
            "{name:?} is paused or has overridden limits, which will not hold for the new task {other:?}"
        );
        let hint = format!(
            "if that is a rename, run `quorate task pause {}` first, which also pauses new queues; \
             resume them once they have their limits",
            new.name()
        );
        let incompatibility = Incompatibility::new(&join("tasks", name), Contact::Task(name.clone()), message, &hint);
        Some(Incompatibility { effect: Effect::MayFail, ..incompatibility })
    });
    incompatibilities.collect()
}

/// Returns an incompatibility for each `ordered` task that `new` may have renamed, and that `has_open_tasks`.
/// The tasks with the new name would overtake them.
pub fn renamed_ordered_tasks(
    old: &Definition,
    new: &Definition,
    has_open_tasks: impl Fn(&str) -> bool,
) -> Vec<Incompatibility> {
    let Some(added) = new.tasks().iter().find(|it| it.ordered && old.task(&it.name).is_none())
    else {
        return Vec::new();
    };
    let dropped = old.tasks().iter().filter(|it| it.ordered && new.task(&it.name).is_none());
    let incompatibilities = dropped.filter(|it| has_open_tasks(&it.name)).map(|task| {
        let name = &task.name;
        let message =
            format!("{:?} could overtake the open tasks of the ordered {name:?}", added.name);
        let hint = "keep the name, or wait until its queue is empty";
        Incompatibility::new(
            &join("tasks", &added.name),
            Contact::Task(name.clone()),
            message,
            hint,
        )
    });
    incompatibilities.collect()
}

fn input_of(definition: &Definition, task: &Task, meter: &Meter) -> Vec<Field> {
    if task.declared_input.is_none() {
        let all = definition.invocations();
        meter.charge(all.len() / ITEMS_PER_UNIT);
        let invoking = all.iter().filter(|it| *it.work.name() == *task.name);
        for invocation in invoking.chain(definition.undone_by(task)) {
            if invocation.undo.is_some() {
                let declared = invocation.work.task().and_then(|it| it.declared_input.as_ref());
                let fields = declared.into_iter().flatten().chain([&invocation.output]);
                meter.charge(fields.map(Field::declarations).sum());
            }
            meter.charge(match &invocation.input {
                Some(input) => input.iter().map(|(_, it)| it.nodes() + it.kind().cost()).sum(),
                None => definition.context().iter().map(Field::declarations).sum(),
            });
            if meter.is_exhausted() {
                return Vec::new();
            }
        }
    }
    definition.input_fields(task)
}
