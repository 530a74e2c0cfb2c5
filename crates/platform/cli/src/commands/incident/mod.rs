//! `quorate incident`: `list` shows incidents and waiting work, and `repair` retries, resolves or
//! discards incidents. `describe` words both for the other commands.

pub(crate) mod describe;
mod list;
mod repair;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use quorate_api::incident::{IncidentFilter, WorkKind};
use quorate_api::status_codes::Exit;
use serde_json::Value;

use crate::context::Context;
use crate::error::CliError;

#[derive(clap::Subcommand, Debug)]
pub(crate) enum IncidentCommand {
    /// Count incidents by their cause, and list those of a machine
    List(list::ListArgs),
    /// Retry the failed work; a task receives a fresh set of attempts
    Retry(repair::RetryArgs),
    /// Complete tasks or children with a given output, without running them again
    Resolve(repair::ResolveArgs),
    /// Discard the failed work, unless an instance would then wait forever
    Discard(repair::RepairArgs),
}

pub(crate) async fn run(context: &mut Context, command: IncidentCommand) -> Result<Exit, CliError> {
    match command {
        IncidentCommand::List(args) => list::run(context, args).await,
        IncidentCommand::Retry(args) => repair::retry(context, args).await,
        IncidentCommand::Resolve(args) => repair::resolve(context, args).await,
        IncidentCommand::Discard(args) => repair::discard(context, args).await,
    }
}

#[derive(clap::Args, Clone, Debug)]
struct FilterArgs {
    /// Only this kind of work
    #[arg(long, value_parser = kind_parser())]
    kind: Option<WorkKind>,
    /// Only the work of this state and of the states within it
    #[arg(long)]
    state: Option<String>,
    /// Only the invocation, timer or event with this name
    #[arg(long)]
    name: Option<String>,
    /// Only incidents whose error has this code
    #[arg(long)]
    code: Option<String>,
}

impl FilterArgs {
    fn to_filter(&self, instance: Option<String>) -> IncidentFilter {
        let FilterArgs { kind, state, name, code } = self.clone();
        IncidentFilter { instance, kind, state, name, code }
    }
}

fn kind_parser() -> impl TypedValueParser<Value = WorkKind> {
    PossibleValuesParser::new(WorkKind::ALL.map(WorkKind::as_str))
        .try_map(|name| serde_json::from_value::<WorkKind>(Value::String(name)))
}
