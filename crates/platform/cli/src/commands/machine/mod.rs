//! Commands for machine definitions. The subcommands of `quorate machine` are in this file; `file`
//! reads the definition files for the other commands.

pub(crate) mod apply;
pub(crate) mod check;
pub(crate) mod convert;
pub(crate) mod diagram;
pub(crate) mod file;
pub(crate) mod init;
pub(crate) mod migrate;
pub(crate) mod statistics;

use quorate_api::definition::MachineSummary;

use quorate_api::status_codes::Exit;

use crate::context::{Context, parse_definition};
use crate::error::CliError;
use crate::output::stderr::note;
use crate::output::{number, pages};

#[derive(clap::Subcommand, Debug)]
pub(crate) enum MachineCommand {
    /// List the machines in the cluster
    List {
        /// Maximum number of machines to list
        #[arg(long, value_name = "N")]
        limit: Option<u64>,
    },
    /// Show a machine's states, or with `-o json` its definition
    Show {
        /// The machine name
        name: String,
        /// Version to show [default: the latest]
        #[arg(long, value_name = "N")]
        version: Option<u64>,
    },
    /// Stop a machine's timers, tasks, messages and children, and make it reject proposals
    Suspend {
        /// The machine name
        name: String,
    },
    /// Resume a suspended machine; after a panic, fix the cause first
    Resume {
        /// The name that `quorate doctor` shows
        name: String,
    },
}

pub(crate) async fn run(context: &mut Context, command: MachineCommand) -> Result<Exit, CliError> {
    match command {
        MachineCommand::List { limit } => list(context, limit).await,
        MachineCommand::Show { name, version } => show(context, &name, version).await,
        MachineCommand::Suspend { name } => suspend(context, &name).await,
        MachineCommand::Resume { name } => resume(context, &name).await,
    }
}

async fn suspend(context: &mut Context, name: &str) -> Result<Exit, CliError> {
    let suspended = context.client.suspend_machine(name).await.map_err(CliError::from_write)?;
    if context.output.is_table() {
        context
            .output
            .line(&format!("suspended {name}; undo this with `quorate machine resume {name}`"))?;
    } else {
        context.output.value(&suspended)?;
    }
    Ok(Exit::Ok)
}

async fn resume(context: &mut Context, name: &str) -> Result<Exit, CliError> {
    let resumed = context.client.resume_machine(name).await.map_err(CliError::from_write)?;
    if !context.output.is_table() {
        context.output.value(&resumed)?;
    } else if resumed.was_suspended {
        context.output.line(&format!("resumed {name}"))?;
    } else {
        context.output.line(&format!("{name} is not suspended"))?;
    }
    context.warn_if_cluster_is_paused().await;
    Ok(Exit::Ok)
}

async fn list(context: &mut Context, limit: Option<u64>) -> Result<Exit, CliError> {
    let head = ["MACHINE", "VERSION", "INSTANCES", "HASH", "DESCRIPTION"];
    let request = async |context: &Context, page_len, cursor| {
        Ok(context.client.machines().page_size(page_len).page(cursor).await?)
    };
    if pages::show(context, limit, None, &head, machine_row, request).await?.is_some() {
        note("more machines are available; raise --limit to see them");
    }
    Ok(Exit::Ok)
}

fn machine_row(machine: &MachineSummary) -> Vec<String> {
    vec![
        machine.machine.clone(),
        machine.version.to_string(),
        number(machine.instances),
        short(&machine.hash),
        machine.description.clone().unwrap_or_default(),
    ]
}

async fn show(context: &mut Context, name: &str, version: Option<u64>) -> Result<Exit, CliError> {
    quorate_machine::check_name(name)
        .map_err(|reason| CliError::usage(format!("`{name}`: {reason}")))?;
    let read_error = |error| CliError::from_read(error, name);
    let stored = context.definition(name, version).await.map_err(read_error)?;
    if !context.output.is_table() {
        context.output.value(&stored)?;
        return Ok(Exit::Ok);
    }
    let definition = parse_definition(&stored)?;
    let counts = context.client.count(name).await.map_err(read_error)?.states;
    let row = |state| {
        let path = definition.state_name(state);
        // The events of other regions are left out.
        let is_own = |event: &&str| definition.matching(state, event).next().is_some();
        let configuration = definition.configuration(state);
        let events: Vec<_> = definition.allowed(&configuration).filter(is_own).collect();
        vec![path.to_owned(), number(counts.get(path).copied().unwrap_or(0)), events.join(", ")]
    };
    let rows = definition.states().filter(|state| definition.is_leaf(*state)).map(row).collect();
    context.output.line(&format!("{name}, version {}", stored.version))?;
    context.output.table(&["STATE", "INSTANCES", "EVENTS"], rows)?;
    if stored.building_indexes {
        note("its indexes are being built");
    }
    Ok(Exit::Ok)
}

/// Abbreviates a hash.
fn short(hash: &str) -> String {
    hash.get(..12).unwrap_or(hash).to_owned()
}
