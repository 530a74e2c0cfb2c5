//! Compares the tasks of two versions of a machine. A task's name is its contract with the workers.

use super::misfit::{Contact, Effect, Misfit};
use crate::expr::field::Field;
use crate::expr::field::compare::{Comparison, Flow, Mismatch};
use crate::foundation::meter::{ITEMS_PER_UNIT, Meter};
use crate::model::definition::Definition;
use crate::model::task::Task;
use crate::syntax::wording::join;

/// Finds the changes in `new` that could break a worker that was written for `old`, as
/// [`Effect::MayFail`], and the input fields that the tasks of `old` lack, as [`Effect::LeftOut`].
/// The result is incomplete if `meter` is exhausted.
pub fn compare_tasks(old: &Definition, new: &Definition, meter: &Meter) -> Vec<Misfit> {
    let mut misfits = Vec::new();
    meter.charge(new.tasks().len());
    for task in new.tasks() {
        let Some(before) = old.task(&task.name).filter(|_| !meter.is_exhausted()) else { continue };
        let name = &task.name;
        let path = join("tasks", name);
        let mut inputs = Comparison::new(Flow::StoredToRead, meter);
        inputs.fields(&input_of(new, task, meter), &input_of(old, before, meter));
        let mut outputs = Comparison::new(Flow::AdmittedToChecked, meter);
        outputs.fields(before.output(), task.output());
        // The cluster ignores output that is not declared.
        outputs.mismatches.retain(|(_, mismatch)| *mismatch != Mismatch::Unknown);

        for (what, comparison) in [
            (format!("the input that the workers of {name:?} know"), inputs),
            (format!("the new output of {name:?}"), outputs),
        ] {
            for (field, mismatch) in &comparison.mismatches {
                let contact = Contact::Task(name.clone());
                let mut misfit = Misfit::of_field(&path, contact, &what, field, mismatch);
                misfit.cause.detail.push_str(&what);
                let (effect, hint) = if *mismatch == Mismatch::Unknown {
                    (Effect::LeftOut, "new workers must also run the older tasks, which lack it")
                } else {
                    let hint = "this could break running workers; give the changed task a new \
                                name, and serve both until the old version is no longer in use";
                    (Effect::MayFail, hint)
                };
                misfits.push(Misfit { effect, hint: hint.to_owned(), ..misfit });
            }
        }
    }
    misfits
}

fn input_of(definition: &Definition, task: &Task, meter: &Meter) -> Vec<Field> {
    if task.declared_input.is_none() {
        let all = definition.invocations();
        meter.charge(all.len() / ITEMS_PER_UNIT);
        for invocation in all.iter().filter(|it| *it.work.name() == *task.name) {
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
