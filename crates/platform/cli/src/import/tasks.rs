//! Keeps an import from starting outside work by surprise. An instance that is imported into an
//! invoking state gets its task, although the old system may have done that work long ago.

use std::collections::BTreeSet;

use quorate_machine::Definition;

use crate::context::all_definitions;

use super::parse_definition;
use crate::error::CliError;
use crate::import::scan::Scan;
use crate::import::session::Session;
use crate::output::stderr::note;

/// The values of `--tasks`.
#[derive(Copy, Clone, Debug, clap::ValueEnum)]
pub(crate) enum TaskChoice {
    /// Let workers run the tasks of the imported instances
    Start,
    /// First pause all tasks of the machine and its children, until `quorate task resume`
    Pause,
}

/// Fails if a proposal to any version of the machine could start work or send a message.
pub(super) async fn refuse_effects(session: &Session) -> Result<(), CliError> {
    let machine = &session.machine;
    let definitions = all_definitions(&session.client, machine).await?;
    if definitions
        .values()
        .all(|it| it.invocations().is_empty() && it.reached_machines().into_iter().next().is_none())
    {
        return Ok(());
    }
    let what = format!(
        "{machine} starts work or sends messages, which the events would trigger; nothing was proposed"
    );
    Err(CliError::usage(what)
        .hint("add --allow-effects, or import the present states with `quorate import`"))
}

/// Fails if the rows could start children. A pause would not stop their timers and messages, and they
/// would run beside any children that are imported as rows of their own.
pub(super) fn refuse_children(definition: &Definition, scan: &Scan) -> Result<(), CliError> {
    let states: Vec<_> = if scan.has_all_states {
        scan.targets.keys().filter_map(|path| definition.parse_configuration(path)).collect()
    } else {
        definition.states().map(|state| definition.configuration(state)).collect()
    };
    let machines: BTreeSet<&str> = states
        .into_iter()
        .flat_map(|state| definition.active_invocations(&state))
        .filter_map(|id| Some(&*definition.invocation(id).work.child()?.machine))
        .collect();
    if machines.is_empty() || scan.rows == 0 {
        return Ok(());
    }
    let machines = Vec::from_iter(machines).join(", ");
    let what = format!(
        "the import could start new children ({machines}), which repeat the work of the old ones; nothing was proposed"
    );
    Err(CliError::usage(what).hint("add --start-children, and do not import the old children too"))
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
            let paused = session.client.pause_tasks(machine).await;
            paused.map_err(|error| {
                CliError::from(error).context(format!("cannot pause {machine}"))
            })?;
            for name in &names {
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
