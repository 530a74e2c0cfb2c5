//! `quorate delete`: deletes an instance or a machine.

use quorate_api::deletion::{DeletedMachine, Deletion};
use quorate_api::status_codes::Exit;
use quorate_client::request::Delete;

use crate::commands::instance::write::{
    WriteArgs, decision, print_rejection, report_rejection, skip_undo_hint, with_args, with_key,
};
use crate::context::Context;
use crate::error::CliError;
use crate::output::entry;
use crate::output::stderr::note;
use crate::target;

#[derive(clap::Args, Debug)]
pub(crate) struct DeleteArgs {
    /// The instance or machine to delete
    #[arg(value_name = "MACHINE[/ID]")]
    target: String,
    /// Delete an instance even if it is not in a final state or has spawned work (operators only;
    /// needs --reason), or a machine even if others refer to it
    #[arg(long)]
    force: bool,
    /// Why --force is needed; written to the node's log
    #[arg(long, value_name = "TEXT", requires = "force")]
    reason: Option<String>,
    /// Delete an instance even if its undo log has entries, without compensating them (operators
    /// only)
    #[arg(long)]
    skip_undo: bool,
    /// Also erase its events from the feed, and its data from the disks at the next compaction.
    /// Works for an instance that was deleted earlier, too. No restore undoes it (operators only)
    #[arg(long)]
    purge: bool,
    #[command(flatten)]
    write: WriteArgs,
}

pub(crate) async fn run(context: &mut Context, args: DeleteArgs) -> Result<Exit, CliError> {
    let DeleteArgs { target, force, reason, skip_undo, purge, write } = args;
    let (machine, id) = target::split(&target)?;
    let key = write.choose_key();
    let Some(id) = id else {
        let flags =
            [("--purge", purge), ("--skip-undo", skip_undo), ("--reason", reason.is_some())];
        if let Some((flag, _)) = flags.into_iter().find(|(_, is_given)| *is_given) {
            let hint = format!(
                "use {machine}/ID, or omit {flag} to delete a machine that has no instances"
            );
            return Err(CliError::usage(format!(
                "{flag} only applies to instances, but `{target}` is a machine"
            ))
            .hint(hint));
        }
        let mut request = with_args!(context.client.delete_machine(&machine), write, &key);
        if force {
            request = request.force();
        }
        return delete_machine(context, &machine, request)
            .await
            .map_err(|failure| with_key(failure, &key));
    };
    let mut request = with_args!(context.client.delete(&machine, &id), write, &key);
    if let Some(reason) = reason {
        request = request.force(reason);
    } else if force {
        return Err(CliError::usage("--force needs --reason TEXT to delete an instance"));
    }
    if skip_undo {
        request = request.skip_undo();
    }
    if purge {
        request = request.purge();
    }
    let deletion = decision(request.await).map_err(|failure| with_key(failure, &key))?;
    let deletion = deletion.map_or_else(Deletion::Rejected, Deletion::Deleted);
    if !context.output.is_table() {
        context.output.value(&deletion).map_err(CliError::after_applied)?;
    }
    if matches!(&deletion, Deletion::Deleted(deleted) if deleted.revision == 0) {
        note(&format!(
            "{target} does not exist; any events of an earlier instance with this id were purged"
        ));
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
                .then(|| "use --force --reason TEXT to delete it and cancel its work".to_owned());
            report_rejection(rejection, skip_undo_hint(rejection).or(hint));
        }
    }
    Ok(deletion.status_codes().exit)
}

async fn delete_machine(
    context: &mut Context,
    machine: &str,
    request: Delete<DeletedMachine>,
) -> Result<Exit, CliError> {
    let deletion = decision(request.await)?.map_or_else(Deletion::Rejected, Deletion::Deleted);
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
