//! `quorate propose`: sends one proposal and shows its outcome and, with `--explain`, its path
//! through the cluster.

use std::path::PathBuf;
use std::time::Duration;

use quorate_api::outcome::{
    Deferred, ExplainStep, Ignored, Outcome, ProposalResponse, Rejection, RejectionCode, StepKind,
};
use quorate_api::status_codes::Exit;
use quorate_api::token::Etag;
use quorate_client::request::Propose;
use quorate_client::{Client, ClientError, random_id};

use crate::commands::auth::key;
use crate::commands::instance::wait::{self, AndWaitArgs};
use crate::commands::instance::write::{
    NEW_KEY_HINT, WriteArgs, outcome_name, print_rejection, report_rejection, skip_undo_hint,
    with_args,
};
use crate::context::{Context, Vocabulary};
use crate::error::CliError;
use crate::hints::LIST_MACHINES;
use crate::import::{self, FileArgs, FileKind};
use crate::options::{GlobalArgs, json_object};
use crate::output::entry;
use crate::output::stderr::note;
use crate::target::Target;

/// How long to wait for a definition that is only needed for a hint.
const HINT_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_LISTED_NAMES: usize = 12;

#[derive(clap::Args, Debug)]
pub(crate) struct ProposeArgs {
    /// The instance, or with --file the machine
    #[arg(value_name = "MACHINE/ID")]
    target: String,
    /// The event to propose
    #[arg(required_unless_present_any = ["to", "file"], conflicts_with = "to")]
    event: Option<String>,
    /// Propose a target state instead of an event
    #[arg(long, value_name = "STATE")]
    to: Option<String>,
    /// Move to the --to state even if no transition leads there, and start its tasks (operators only)
    #[arg(long, requires = "to", requires = "reason", conflicts_with_all = ["data", "sign"])]
    force: bool,
    /// Why --force is needed; recorded in the history
    #[arg(long, value_name = "TEXT", requires = "force")]
    reason: Option<String>,
    /// Force the state even if this skips the compensation in the undo log
    #[arg(long, requires = "force")]
    skip_undo: bool,
    /// Event data as a JSON object; recorded in the history
    #[arg(long, value_name = "JSON")]
    data: Option<String>,
    /// Create the instance first if it does not exist; a rejected proposal creates nothing
    #[arg(long)]
    create: bool,
    /// Initial context for --create, as a JSON object
    #[arg(long, value_name = "JSON", requires = "create")]
    context: Option<String>,
    /// Reject the proposal unless the instance is at this revision
    #[arg(long, value_name = "N")]
    expect_revision: Option<u64>,
    /// Reject the proposal unless the instance is in this state
    #[arg(long, value_name = "STATE")]
    expect_state: Option<String>,
    /// Reject the proposal if the instance has changed since it had this etag
    #[arg(long, value_name = "ETAG", alias = "etag")]
    expect_etag: Option<Etag>,
    #[command(flatten)]
    write: WriteArgs,
    /// Sign the proposal with a key from `quorate key create`
    #[arg(long, value_name = "KEYFILE")]
    sign: Option<PathBuf>,
    /// Expiry of the signed proposal, in milliseconds since the Unix epoch [default: in 10 minutes]
    #[arg(long, value_name = "MS", requires = "sign")]
    until: Option<u64>,
    /// Show the proposal's steps through the cluster, with timings
    #[arg(long)]
    explain: bool,
    /// Trace the proposal with OpenTelemetry, optionally continuing a W3C traceparent
    #[arg(long, value_name = "TRACEPARENT", num_args = 0..=1, require_equals = true, default_missing_value = "")]
    trace: Option<String>,
    #[command(flatten)]
    and_wait: AndWaitArgs,
    /// Propose each row of a .csv or .jsonl file with the columns `id`, and `event` or `to` (resumable)
    #[arg(long, help_heading = "Files", conflicts_with_all = [
        "event", "to", "data", "context", "expect_revision", "expect_state", "expect_etag", "key",
        "actor", "sign", "explain", "trace", "wait",
    ])]
    file: Option<PathBuf>,
    /// Reject the rows of missing instances; a file needs either this or --create
    #[arg(long, help_heading = "Files", requires = "file", conflicts_with = "create")]
    no_create: bool,
    /// Accept that the events start tasks and children, and send messages; required if they can
    #[arg(long, help_heading = "Files", requires = "file")]
    allow_effects: bool,
    #[command(flatten)]
    rows: FileArgs,
}

pub(crate) async fn run(
    context: &mut Context,
    global: &GlobalArgs,
    args: ProposeArgs,
) -> Result<Exit, CliError> {
    if let Some(file) = &args.file {
        // There is no default, because a second run would only replay the rejections of the first.
        if !args.create && !args.no_create {
            let hint =
                "add --create to create missing instances, or --no-create to reject their rows";
            return Err(CliError::usage("--file needs --create or --no-create").hint(hint));
        }
        let kind = FileKind::Events { create: args.create, allow_effects: args.allow_effects };
        return import::send_file(context, global, file, &args.target, kind, args.rows).await;
    }
    let target = Target::parse(&args.target)?;
    let mut key = args.write.choose_key();
    let mut request = with_args!(request(&context.client, &target, &args)?, args.write, &key);
    if let Some(given) = args.trace.clone() {
        request = request.traceparent(if given.is_empty() { new_trace() } else { given });
    }
    if let Some(file) = &args.sign {
        let until_ms = args.until.unwrap_or_else(key::default_until_ms);
        request = request.sign(&key::read(file)?, until_ms);
        // A retry must sign the same expiry, so the hint includes `--until`.
        key = format!("{key} --until {until_ms}");
    }
    let result = request.await;
    let awaited = result.as_ref().ok().filter(|_| args.and_wait.wait).map(|it| it.outcome.clone());
    let response = match result {
        Ok(proposed) => {
            ProposalResponse { outcome: proposed.outcome.into(), explain: proposed.explain }
        }
        Err(ClientError::Rejected { rejection, .. }) => {
            ProposalResponse { outcome: Outcome::Rejected(*rejection), explain: None }
        }
        Err(error) => {
            let failure = CliError::from_write(error);
            return Err(if failure.exit == Exit::Unknown {
                failure.hint(retry_hint(&target, &key))
            } else {
                failure
            });
        }
    };
    if context.output.is_table() {
        print_outcome(context, &response).map_err(CliError::after_applied)?;
    } else if awaited.is_none() {
        context.output.value(&response).map_err(CliError::after_applied)?;
    }
    if let Outcome::Committed(committed) = &response.outcome {
        for task in &committed.started_tasks {
            note(&format!("started the task {task}"));
        }
    }
    if let Outcome::Rejected(rejection) = &response.outcome {
        let hint = if args.sign.is_some() && rejection.code == RejectionCode::IdempotencyConflict {
            Some(
                "to retry a signed proposal, pass the same --until; for a new proposal, choose a new key"
                    .to_owned(),
            )
        } else {
            rejection_hint(context, &target, &args, rejection).await
        };
        report_rejection(rejection, hint);
    }
    if let Some(accepted) = &awaited {
        return wait::after_write(context, &args.and_wait, &target, &response, accepted).await;
    }
    Ok(response.outcome.status_codes().exit)
}

/// The trace context of a new trace. Its id is printed, so that the user can search for it.
fn new_trace() -> String {
    let trace = random_id() | 1;
    let span = random_id() >> 64 | 1;
    note(&format!("trace {trace:032x}"));
    format!("00-{trace:032x}-{span:016x}-01")
}

fn retry_hint(target: &Target, key: &str) -> String {
    let Target { machine, id } = target;
    format!("check with `quorate get {machine}/{id}`, or {}", WriteArgs::retry_hint(key))
}

fn request(
    client: &Client,
    target: &Target,
    args: &ProposeArgs,
) -> Result<Propose<String>, CliError> {
    let data = args.data.as_deref().map(|text| json_object("--data", text)).transpose()?;
    let context = args.context.as_deref().map(|text| json_object("--context", text)).transpose()?;
    let machine = target.machine.clone();
    let mut request = match &args.to {
        Some(state) => client.propose_to(machine, &target.id, state),
        None => client.propose(machine, &target.id, args.event.clone().unwrap_or_default()),
    };
    request = request.data(data);
    if args.create {
        request = request.or_create(context);
    }
    if let Some(reason) = &args.reason {
        request = request.force(reason);
    }
    if args.skip_undo {
        request = request.skip_undo();
    }
    if let Some(revision) = args.expect_revision {
        request = request.revision(revision);
    }
    if let Some(state) = &args.expect_state {
        request = request.state(state);
    }
    if let Some(etag) = args.expect_etag {
        request = request.etag(etag);
    }
    if args.explain {
        request = request.explain();
    }
    Ok(request)
}

fn print_outcome(context: &mut Context, response: &ProposalResponse) -> Result<(), CliError> {
    if let Some(steps) = &response.explain {
        let rows = steps.iter().map(step_row).collect();
        context.output.table(&["NODE", "AFTER", "STEP"], rows)?;
        context.output.line("")?;
    }
    match &response.outcome {
        Outcome::Committed(committed) => {
            let row = vec![
                outcome_name("committed", committed.created),
                committed.event.clone(),
                committed.from.clone(),
                committed.to.clone(),
                committed.revision.to_string(),
                entry(committed.term, committed.index),
            ];
            context
                .output
                .table(&["OUTCOME", "EVENT", "FROM", "TO", "REVISION", "ENTRY"], vec![row])
        }
        Outcome::Ignored(Ignored { created, event, state, revision, term, index, .. })
        | Outcome::Deferred(Deferred { created, event, state, revision, term, index, .. }) => {
            let row = vec![
                outcome_name(response.outcome.label(), *created),
                event.clone(),
                state.clone(),
                revision.to_string(),
                entry(*term, *index),
            ];
            context.output.table(&["OUTCOME", "EVENT", "STATE", "REVISION", "ENTRY"], vec![row])
        }
        Outcome::Created(_) | Outcome::Appended(_) => Ok(()),
        Outcome::Rejected(rejection) => print_rejection(context, rejection),
    }
}

/// One step of `--explain` as a table row. The time comes from the clock of the step's node; clocks
/// of two nodes are never compared.
fn step_row(step: &ExplainStep) -> Vec<String> {
    let what = match &step.step {
        StepKind::Accepted => "received from the client".to_owned(),
        StepKind::Forwarded { leader } => format!("forwarded to the leader, n{leader}"),
        StepKind::Appended { index, term } => format!("appended as entry {}", entry(*term, *index)),
        StepKind::Acknowledged { by } if *by == step.node => {
            format!("persisted on n{by} (local)")
        }
        StepKind::Acknowledged { by } => format!("persisted on n{by}"),
        StepKind::Committed => "committed by a quorum".to_owned(),
        StepKind::Applied => "applied to the state machine".to_owned(),
        StepKind::Other => "a step that this version does not know".to_owned(),
    };
    vec![format!("n{}", step.node), milliseconds(step.at_us), what]
}

/// Microseconds as milliseconds, right-aligned.
fn milliseconds(us: u64) -> String {
    format!("{:>5}.{:03} ms", us / 1000, us % 1000)
}

/// The hint for a rejected proposal. `None` for the rejection codes that need no hint.
async fn rejection_hint(
    context: &Context,
    target: &Target,
    args: &ProposeArgs,
    rejection: &Rejection,
) -> Option<String> {
    let Target { machine, id } = target;
    let code = rejection.code;
    if code == RejectionCode::MachineNotFound {
        Some(LIST_MACHINES.to_owned())
    } else if code == RejectionCode::InstanceNotFound {
        Some(format!("create it with `quorate create {machine}/{id}`"))
    } else if code == RejectionCode::UnknownEvent || code == RejectionCode::NoTransition {
        known_names(context, machine, args, rejection).await.or_else(|| allowed(rejection))
    } else if code == RejectionCode::Conflict {
        let hint = format!("run `quorate get {machine}/{id}` to see the current state");
        skip_undo_hint(rejection).or(Some(hint))
    } else if code == RejectionCode::IdempotencyConflict {
        Some(NEW_KEY_HINT.to_owned())
    } else {
        None
    }
}

/// If the proposal names an event or state that the instance's version of the machine lacks, lists
/// those that it has.
async fn known_names(
    context: &Context,
    machine: &str,
    args: &ProposeArgs,
    rejection: &Rejection,
) -> Option<String> {
    let definition =
        tokio::time::timeout(HINT_TIMEOUT, context.definition(machine, rejection.version));
    let Vocabulary { states, events } = Vocabulary::of(&definition.await.ok()?.ok()?);
    let (kind, name, known) = match &args.event {
        Some(event) => ("events", event, events),
        None => ("states", args.to.as_ref()?, states),
    };
    let listed = &known[..known.len().min(MAX_LISTED_NAMES)];
    (!listed.is_empty() && !known.contains(name))
        .then(|| format!("known {kind}: {}", listed.join(", ")))
}

fn allowed(rejection: &Rejection) -> Option<String> {
    let state = rejection.state.as_ref()?;
    match rejection.allowed.as_deref()? {
        [] => Some(format!("{state} allows no events")),
        allowed => Some(format!("allowed events: {}", allowed.join(", "))),
    }
}
