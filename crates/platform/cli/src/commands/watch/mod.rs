//! `quorate watch`: follows the change feed, and prints it or has `forward` post it.

mod forward;

use std::path::PathBuf;

use quorate_api::feed::{Event, Start};
use quorate_api::status_codes::Exit;
use quorate_client::request::ResponseFuture;
use quorate_client::{ClientError, Watch};

use self::forward::PositionFile;
use crate::commands::instance::history::{change, describe_details};
use crate::context::Context;
use crate::error::CliError;
use crate::filter::{WhereArgs, filtered};
use crate::output::stderr::{note, warn};
use crate::output::timestamp;
use crate::signals::Signals;
use crate::target;
use crate::webhook::{Webhook, WebhookArgs};

#[derive(clap::Args, Debug)]
pub(crate) struct WatchArgs {
    /// Only show changes to this machine or instance
    #[arg(value_name = "MACHINE[/ID]")]
    target: Option<String>,
    /// Only show changes that end in this state
    #[arg(long)]
    state: Option<String>,
    #[command(flatten)]
    filter: WhereArgs,
    /// Also show the changes with which an instance stops matching --state and --where
    #[arg(long)]
    departures: bool,
    /// Only show incidents, and what operators do with them
    #[arg(long, conflicts_with = "state")]
    incidents: bool,
    /// Leave out the contexts, which can be much larger than the changes
    #[arg(long)]
    no_context: bool,
    /// Start after a feed position, at `oldest`, or at a UTC time such as 2026-01-31T08:00:00Z
    /// [default: now]
    #[arg(long, value_name = "START")]
    from: Option<Start>,
    #[command(flatten)]
    webhook: WebhookArgs,
    /// With --url, the file that records how far the changes are delivered. Once it exists, it
    /// replaces --from
    #[arg(long, value_name = "FILE", requires = "url")]
    position_file: Option<PathBuf>,
}

pub(crate) async fn run(context: &mut Context, args: WatchArgs) -> Result<Exit, CliError> {
    let WatchArgs {
        target, state, incidents, no_context, mut from, webhook, position_file, ..
    } = args;
    let forwarding = match (Webhook::open(&webhook)?, position_file) {
        (Some(webhook), Some(path)) => {
            let file = PositionFile::open(path)?;
            from = file.position().map(Start::After).or(from);
            Some((webhook, file))
        }
        (Some(_), None) => {
            let hint = "name a file on a durable disk, so that a restart skips no change";
            return Err(CliError::usage("--url needs --position-file").hint(hint));
        }
        (None, _) => None,
    };
    let (machine, id) = target.as_deref().map(target::split).transpose()?.unzip();
    let mut request = match machine.clone() {
        Some(machine) => context.client.watch(machine),
        None => context.client.watch_all(),
    };
    request = filtered!(request, args.filter);
    if args.departures {
        request = request.departures();
    }
    if let Some(id) = id.flatten() {
        request = request.id(id);
    }
    if let Some(state) = state {
        request = request.state(state);
    }
    if incidents {
        request = request.incidents();
    }
    if no_context {
        request = request.without_context();
    }
    if let Some(from) = from {
        request = request.from(from);
    }
    let mut request = request.into_future();
    let mut signals = Signals::new()?;
    if let Some((webhook, file)) = forwarding {
        return tokio::select! {
            Err(error) = forward::run(request, &webhook, file) => Err(error),
            () = signals.stop() => Ok(Exit::Ok),
        };
    }
    let mut watch = None;
    let mut is_first = true;
    let ended = loop {
        let event = tokio::select! {
            event = next(&mut watch, &mut request) => match event {
                Ok(event) => event,
                Err(error) => break Err(error),
            },
            () = signals.stop() => break Ok(Exit::Ok),
        };
        if !context.output.is_table() {
            context.output.value(&event)?;
        } else {
            if std::mem::take(&mut is_first) {
                context
                    .output
                    .line(&format!("{:24}  {:30}  {:9}  CHANGE", "TIME", "INSTANCE", "REVISION"))?;
            }
            let departed = if event.departed { " (no longer matches)" } else { "" };
            context.output.line(&(line(&event) + departed))?;
            for detail in describe_details(&event.record) {
                context.output.line(&format!("{:24}    {detail}", ""))?;
            }
        }
    };
    let position = match (watch, from) {
        (Some(watch), _) => watch.position(),
        (None, Some(Start::After(position))) => Some(position),
        (None, _) => None,
    };
    let disconnected = matches!(ended, Err(ClientError::NotAccepted { .. }));
    if let Some(position) = position.filter(|_| ended.is_ok() || disconnected) {
        if disconnected {
            warn("cannot reconnect to any node");
        }
        note(&format!("resume with --from {position}"));
    }
    ended.map_err(|error| match &machine {
        Some(machine) => CliError::from_read(error, machine),
        None => error.into(),
    })
}

/// Returns the next change. The first call connects, and stores the result in `watch`.
async fn next(
    watch: &mut Option<Watch>,
    request: &mut ResponseFuture<Watch>,
) -> Result<Event, ClientError> {
    match watch {
        Some(watch) => watch.next().await,
        None => watch.insert(request.await?).next().await,
    }
}

fn line(event: &Event) -> String {
    let instance = match &event.id {
        Some(id) => format!("{}/{id}", event.machine),
        None => event.machine.clone(),
    };
    let record = &event.record;
    let [outcome, name, from, to] = change(&record.kind);
    let way = match (from.is_empty(), to.is_empty()) {
        (true, true) => outcome,
        (true, false) => format!("{outcome} {to}"),
        (false, true) => format!("{outcome} {from}"),
        (false, false) if name.is_empty() => format!("{from} ─▶ {to}  ({outcome})"),
        (false, false) => format!("{from} ─{name}─▶ {to}"),
    };
    let time = timestamp(record.time_ms);
    format!("{time:24}  {instance:30}  {:<9}  {way}", record.revision)
}
