//! Keeps an import from starting outside work by surprise. An instance that is imported into an
//! invoking state gets its task, although the old system may have done that work long ago.

use quorate_api::task::UpdateTaskQueue;

use crate::error::CliError;
use crate::import::session::Session;
use crate::output::stderr::note;

/// The values of `--tasks`.
#[derive(Copy, Clone, Debug, clap::ValueEnum)]
pub(super) enum TaskChoice {
    /// Let workers run the tasks of the imported instances
    Start,
    /// First pause all tasks of the machine, until `quorate task resume`
    Pause,
}

/// Carries out the user's choice, or fails if the machine has tasks and there is no choice.
pub(super) async fn prepare(session: &Session, choice: Option<TaskChoice>) -> Result<(), CliError> {
    let machine = &session.machine;
    let names = session.task_names().await?;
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
