//! `quorate delete`: deletes an instance or a machine.

use quorate_api::status_codes::Exit;
use quorate_api::take::Deletion;
use quorate_client::WriteOptions;

use crate::commands::instance::write::{WriteArgs, print_rejection, report_rejection, with_key};
use crate::context::Context;
use crate::error::CliError;
use crate::output::entry;
use crate::target;

#[derive(clap::Args, Debug)]
pub(crate) struct DeleteArgs {
    /// The instance or machine to delete
    #[arg(value_name = "MACHINE[/ID]")]
    target: String,
    /// Delete the instance even if it is not in a final state (operators only)
    #[arg(long, requires = "reason")]
    force: bool,
    /// Why --force is needed; written to the node's log
    #[arg(long, value_name = "TEXT", requires = "force")]
    reason: Option<String>,
    #[command(flatten)]
    write: WriteArgs,
}

pub(crate) async fn run(context: &mut Context, args: DeleteArgs) -> Result<Exit, CliError> {
    let DeleteArgs { target, force, reason, write } = args;
    let (machine, id) = target::split(&target)?;
    let (key, options) = write.options();
    let Some(id) = id else {
        if force {
            let hint = format!(
                "use {machine}/ID, or omit --force to delete a machine that has no instances"
            );
            return Err(CliError::usage(format!(
                "--force only applies to instances, but `{target}` is a machine"
            ))
            .hint(hint));
        }
        return delete_machine(context, &machine, &options)
            .await
            .map_err(|failure| with_key(failure, &key));
    };
    let result = match &reason {
        Some(reason) => context.client.raw().force_delete(&machine, &id, reason, &options).await,
        None => context.client.raw().delete(&machine, &id, &options).await,
    };
    let deletion = result.map_err(|error| with_key(CliError::from_write(error), &key))?;
    if !context.output.is_table() {
        context.output.value(&deletion).map_err(CliError::after_applied)?;
    }
    match &deletion {
        Deletion::Deleted(deleted) if context.output.is_table() => {
            let row =
                vec![target.clone(), deleted.state.clone(), entry(deleted.term, deleted.index)];
            let shown = context.output.table(&["DELETED", "STATE", "ENTRY"], vec![row]);
            shown.map_err(CliError::after_applied)?;
        }
        Deletion::Deleted(_) => {}
        Deletion::Rejected(rejection) => {
            if context.output.is_table() {
                print_rejection(context, rejection)?;
            }
            let hint = (!force && rejection.state.is_some())
                .then(|| "use --force --reason TEXT to delete it in any state".to_owned());
            report_rejection(rejection, hint);
        }
    }
    Ok(deletion.status_codes().exit)
}

async fn delete_machine(
    context: &mut Context,
    machine: &str,
    options: &WriteOptions,
) -> Result<Exit, CliError> {
    let deletion = context
        .client
        .raw()
        .delete_machine(machine, options)
        .await
        .map_err(CliError::from_write)?;
    if !context.output.is_table() {
        context.output.value(&deletion).map_err(CliError::after_applied)?;
    }
    match &deletion {
        Deletion::Deleted(deleted) if context.output.is_table() => {
            let row = vec![machine.to_owned(), entry(deleted.term, deleted.index)];
            context
                .output
                .table(&["DELETED", "ENTRY"], vec![row])
                .map_err(CliError::after_applied)?;
        }
        Deletion::Deleted(_) => {}
        Deletion::Rejected(rejection) => report_rejection(rejection, None),
    }
    Ok(deletion.status_codes().exit)
}
