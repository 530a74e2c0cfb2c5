//! The commands `take`, `transact` and `delete`.

use quorate_api::batch::Mutation;
use quorate_api::meaning::Exit;
use quorate_api::outcome::Outcome;
use quorate_api::take::{Deletion, Take, TakeOutcome};
use quorate_api::transaction::{Transaction, TransactionOutcome};
use quorate_client::WriteOptions;

use crate::args::{DeleteArgs, Repetition, TakeArgs, TransactArgs};
use crate::commands::instances::{say_rejected, tell_rejection};
use crate::commands::propose::json_object;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::entry;
use crate::stderr::note;
use crate::target;

/// Runs `take MACHINE --state STATE EVENT`: proposes the event to the oldest instance in that state.
pub(crate) async fn take(context: &mut Context, arguments: TakeArgs) -> Result<Exit, Failure> {
    let TakeArgs { machine, state, event, condition, data, wait, repetition } = arguments;
    let data = data.as_deref().map(|text| json_object("--data", text)).transpose()?;
    let (key, options) = repetition.options();
    let take = Take { state, event, condition, data };
    let outcome = match context.client.take(&machine, &take, wait.unwrap_or_default(), &options).await {
        Ok(outcome) => outcome,
        Err(error) => return Err(with_key(context.explain(Failure::of_write(error), &machine).await, &key)),
    };
    if !context.output.is_table() {
        context.output.value(&outcome).map_err(Failure::after_the_answer)?;
    }
    match &outcome {
        TakeOutcome::Taken(taken) if context.output.is_table() => {
            let committed = &taken.committed;
            let row = vec![
                format!("{}/{}", taken.machine, taken.id),
                committed.to.clone(),
                committed.revision.to_string(),
                serde_json::Value::Object(taken.context.clone()).to_string(),
            ];
            let shown = context.output.table(&["INSTANCE", "STATE", "REVISION", "CONTEXT"], vec![row]);
            shown.map_err(Failure::after_the_answer)?;
        }
        TakeOutcome::Taken(_) => {}
        TakeOutcome::None { .. } => note(&format!("no instance in state {} can take this event", take.state)),
        TakeOutcome::Rejected(rejection) => say_rejected(rejection, None),
    }
    Ok(outcome.meaning().exit)
}

/// Runs `transact FILE`: applies the creations and proposals in the file atomically.
pub(crate) async fn transact(context: &mut Context, arguments: TransactArgs) -> Result<Exit, Failure> {
    let TransactArgs { file, repetition } = arguments;
    let text = match file.to_str() {
        Some("-") => std::io::read_to_string(std::io::stdin()),
        _ => std::fs::read_to_string(&file),
    };
    let text = text.map_err(|error| Failure::usage(format!("cannot read {}: {error}", file.display())))?;
    let transaction: Transaction = serde_json::from_str(&text).map_err(|error| {
        Failure::usage(format!("{} is not a valid transaction: {error}", file.display()))
            .hint(r#"write {"steps":[{"machine":"job","id":"1","event":"start"}]}"#)
    })?;
    let (key, options) = repetition.options();
    let outcome = match context.client.transact(&transaction, &options).await {
        Ok(outcome) => outcome,
        Err(error) => return Err(with_key(Failure::of_write(error), &key)),
    };
    if !context.output.is_table() {
        context.output.value(&outcome).map_err(Failure::after_the_answer)?;
    }
    match &outcome {
        TransactionOutcome::Committed { steps } if context.output.is_table() => {
            let rows = transaction.steps.iter().zip(steps).map(step_row).collect();
            let shown = context.output.table(&["INSTANCE", "OUTCOME", "STATE", "REVISION"], rows);
            shown.map_err(Failure::after_the_answer)?;
        }
        TransactionOutcome::Committed { .. } => {}
        TransactionOutcome::Rejected { step, rejection } => {
            let place = step.and_then(|step| usize::try_from(step).ok());
            let failed = place.and_then(|place| Some((place + 1, transaction.steps.get(place)?)));
            let hint = failed.map(|(number, Mutation { machine, id, .. })| {
                format!("step {number}, {machine}/{id}, was not possible, so nothing has happened")
            });
            say_rejected(rejection, hint);
        }
    }
    Ok(outcome.meaning().exit)
}

/// If the outcome of a write is unknown, tells the user how to repeat it safely.
fn with_key(failure: Failure, key: &str) -> Failure {
    if failure.exit == Exit::Unknown { failure.hint(Repetition::advice(key)) } else { failure }
}

fn step_row((step, outcome): (&Mutation, &Outcome)) -> Vec<String> {
    let (what, state, revision) = match outcome {
        Outcome::Created(created) => ("created", &created.state, created.revision),
        Outcome::Committed(committed) => ("committed", &committed.to, committed.revision),
        Outcome::Ignored(ignored) => ("ignored", &ignored.state, ignored.revision),
        Outcome::Rejected(_) => return vec![format!("{}/{}", step.machine, step.id), "rejected".to_owned()],
    };
    vec![format!("{}/{}", step.machine, step.id), what.to_owned(), state.clone(), revision.to_string()]
}

/// Runs `delete MACHINE[/ID]`: deletes an instance, or the machine if no id is given.
pub(crate) async fn delete(context: &mut Context, arguments: DeleteArgs) -> Result<Exit, Failure> {
    let DeleteArgs { target, force, reason, repetition } = arguments;
    let (machine, id) = target::split(&target)?;
    let (key, options) = repetition.options();
    let Some(id) = id else {
        if force {
            let hint = format!(
                "name an instance as {machine}/ID, or leave out --force to delete a machine that has no instances"
            );
            return Err(Failure::usage(format!(
                "--force deletes only an instance, but `{target}` names a machine"
            ))
            .hint(hint));
        }
        return delete_machine(context, &machine, &options).await.map_err(|failure| with_key(failure, &key));
    };
    let deletion = match context.client.delete(&machine, &id, reason.as_deref(), &options).await {
        Ok(deletion) => deletion,
        Err(error) => return Err(with_key(context.explain(Failure::of_write(error), &machine).await, &key)),
    };
    if !context.output.is_table() {
        context.output.value(&deletion).map_err(Failure::after_the_answer)?;
    }
    match &deletion {
        Deletion::Deleted(deleted) if context.output.is_table() => {
            let row = vec![target.clone(), deleted.state.clone(), entry(deleted.term, deleted.index)];
            let shown = context.output.table(&["DELETED", "STATE", "ENTRY"], vec![row]);
            shown.map_err(Failure::after_the_answer)?;
        }
        Deletion::Deleted(_) => {}
        Deletion::Rejected(rejection) => {
            if context.output.is_table() {
                tell_rejection(context, rejection)?;
            }
            let hint = (!force && rejection.state.is_some())
                .then(|| "--force --reason TEXT deletes it in any state".to_owned());
            say_rejected(rejection, hint);
        }
    }
    Ok(deletion.meaning().exit)
}

/// Runs `delete MACHINE`: deletes a machine that has no instances.
async fn delete_machine(
    context: &mut Context,
    machine: &str,
    options: &WriteOptions,
) -> Result<Exit, Failure> {
    let deletion = match context.client.delete_machine(machine, options).await {
        Ok(deletion) => deletion,
        Err(error) => return Err(context.explain(Failure::of_write(error), machine).await),
    };
    if !context.output.is_table() {
        context.output.value(&deletion).map_err(Failure::after_the_answer)?;
    }
    match &deletion {
        Deletion::Deleted(deleted) if context.output.is_table() => {
            let row = vec![machine.to_owned(), entry(deleted.term, deleted.index)];
            context.output.table(&["DELETED", "ENTRY"], vec![row]).map_err(Failure::after_the_answer)?;
        }
        Deletion::Deleted(_) => {}
        Deletion::Rejected(rejection) => say_rejected(rejection, None),
    }
    Ok(deletion.meaning().exit)
}
