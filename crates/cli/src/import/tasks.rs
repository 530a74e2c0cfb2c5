//! Keeps an import from starting outside work by surprise. An instance that is imported into an
//! invoking state gets its task, although the old system may have done that work long ago.

use std::collections::BTreeSet;

use quorate_api::task::UpdateTaskQueue;

use super::parse_definition;
use crate::error::CliError;
use crate::import::session::Session;
use crate::output::stderr::note;

/// The values of `--tasks`.
#[derive(Copy, Clone, Debug, clap::ValueEnum)]
pub(super) enum TaskChoice {
    /// Let workers run the tasks of the imported instances
    Start,
    /// First pause all tasks of the machine and its children, until `quorate task resume`
    Pause,
}

/// Carries out the user's choice for the machine and for those of its children, at any depth.
pub(super) async fn prepare(session: &Session, choice: Option<TaskChoice>) -> Result<(), CliError> {
    let mut left = vec![session.machine.clone()];
    let mut seen = BTreeSet::new();
    while let Some(machine) = left.pop() {
        if !seen.insert(machine.clone()) {
            continue;
        }
        prepare_machine(session, &machine, choice).await?;
        let definition = parse_definition(&session.definition(&machine).await?)?;
        let children = definition.invocations().iter().filter_map(|it| it.work.child());
        left.extend(children.map(|child| child.machine.to_string()));
    }
    Ok(())
}

/// Fails if the machine has tasks and there is no choice.
async fn prepare_machine(
    session: &Session,
    machine: &str,
    choice: Option<TaskChoice>,
) -> Result<(), CliError> {
    let names = session.task_names(machine).await?;
    if names.is_empty() {
        return Ok(());
    }
    match choice {
        Some(TaskChoice::Start) => Ok(()),
        Some(TaskChoice::Pause) => {
            let pause = UpdateTaskQueue { paused: Some(true), overrides: None };
            for name in &names {
                let paused = session.client.update_task_queue(machine, name, &pause).await;
                paused.map_err(|error| {
                    CliError::from(error).context(format!("cannot pause {name}"))
                })?;
                note(&format!("paused {machine}/{name} until `quorate task resume {machine}`"));
            }
            Ok(())
        }
        None => {
            let names = names.join(", ");
            let what = format!(
                "the import could start tasks of {machine} ({names}); nothing was proposed"
            );
            Err(CliError::usage(what).hint(
                "add --tasks pause to look at them first, or --tasks start to let workers run them",
            ))
        }
    }
}
