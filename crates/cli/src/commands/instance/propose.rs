//! The command `propose` sends one proposal and shows its outcome. With `--explain`, it also shows the proposal's path through the cluster.

use std::path::PathBuf;

use quorate_api::meaning::Exit;
use quorate_api::outcome::{Answer, ExplainStep, Outcome, Rejection, RejectionCode, StepKind};
use quorate_api::proposal::{Expect, Propose};
use quorate_client::random_id;

use crate::commands::auth::key;
use crate::commands::instance::write::{NEW_KEY_HINT, WriteArgs, print_rejection, report_rejection};
use crate::context::Context;
use crate::error::CliError;
use crate::options::json_object;
use crate::output::entry;
use crate::output::stderr::note;
use crate::target::Target;

#[derive(clap::Args, Debug)]
pub(crate) struct ProposeArgs {
    /// The instance that receives the proposal, given by its machine name and id
    #[arg(value_name = "MACHINE/ID")]
    target: String,
    /// The event to propose
    #[arg(required_unless_present = "to", conflicts_with = "to")]
    event: Option<String>,
    /// The state to move the instance to; use this flag instead of naming an event
    #[arg(long, value_name = "STATE")]
    to: Option<String>,
    /// Force the instance into the state given with --to, even if no transition leads there; only operators may do this
    #[arg(long, requires = "to", requires = "reason", conflicts_with_all = ["data", "sign"])]
    force: bool,
    /// The reason for --force, which the history keeps
    #[arg(long, value_name = "TEXT", requires = "force")]
    reason: Option<String>,
    /// The data of the event, which the history keeps: a JSON object
    #[arg(long, value_name = "JSON")]
    data: Option<String>,
    /// Reject the proposal if the instance has another revision
    #[arg(long, value_name = "N")]
    expect_revision: Option<u64>,
    /// Reject the proposal unless the instance is currently in STATE
    #[arg(long, value_name = "STATE")]
    expect_state: Option<String>,
    #[command(flatten)]
    write: WriteArgs,
    /// Sign the proposal with a key file made by `quorate key create`
    #[arg(long, value_name = "KEYFILE")]
    sign: Option<PathBuf>,
    /// The cluster does not apply the signed proposal after this time, in milliseconds since 1970 [default: in 10 minutes]
    #[arg(long, value_name = "MS", requires = "sign")]
    until: Option<u64>,
    /// Show each step of the proposal with its time
    #[arg(long)]
    explain: bool,
    /// Trace the proposal with OpenTelemetry; give a W3C traceparent to continue a trace, or no value to start a new one
    #[arg(long, value_name = "TRACEPARENT", num_args = 0..=1, require_equals = true, default_missing_value = "")]
    trace: Option<String>,
}

pub(crate) async fn run(context: &mut Context, args: ProposeArgs) -> Result<Exit, CliError> {
    let target = Target::parse(&args.target)?;
    let propose = body(&args)?;
    let (key, mut options) = args.write.options();
    let traceparent = args.trace.clone().map(|given| if given.is_empty() { new_trace() } else { given });
    (options.explain, options.traceparent) = (args.explain, traceparent);
    let Target { machine, id } = &target;
    // A retry of a signed proposal must sign the same expiry time. So the retry hint shows `--until` after the idempotency key.
    let (sent, key) = match &args.sign {
        None => (context.client.propose(machine, id, &propose, &options).await, key),
        Some(file) => {
            let until_ms = args.until.unwrap_or_else(key::default_until_ms);
            let signed = key::read(file)?.sign(machine, id, &propose, &key, until_ms);
            let sent = context.client.propose_signed(&signed, &options).await;
            (sent, format!("{key} --until {until_ms}"))
        }
    };
    let answer = match sent {
        Ok(answer) => answer,
        Err(error) => {
            let failure = context.explain(CliError::from_write(error), &target.machine).await;
            return Err(if failure.exit == Exit::Unknown {
                failure.hint(repeat(&target, &key))
            } else {
                failure
            });
        }
    };
    let shown =
        if context.output.is_table() { tell(context, &answer) } else { context.output.value(&answer) };
    shown.map_err(CliError::after_applied)?;
    if let Outcome::Rejected(rejection) = &answer.outcome {
        let hint = if args.sign.is_some() && rejection.code == RejectionCode::IdempotencyConflict {
            Some(
                "to repeat a signed proposal, give the same --until too; for another one choose a new key"
                    .to_owned(),
            )
        } else {
            advice(context, &target, &propose, rejection).await
        };
        report_rejection(rejection, hint);
    }
    Ok(answer.outcome.meaning().exit)
}

/// The trace context of a new trace. Its id is printed, so that the user can search for it.
fn new_trace() -> String {
    let (trace, span) = (random_id() | 1, random_id() >> 64 | 1);
    note(&format!("trace {trace:032x}"));
    format!("00-{trace:032x}-{span:016x}-01")
}

/// Builds the hint for a proposal with an unknown outcome: check the instance, or retry with the same idempotency key.
fn repeat(target: &Target, key: &str) -> String {
    let Target { machine, id } = target;
    format!("look with `quorate get {machine}/{id}`, or {}", WriteArgs::advice(key))
}

fn body(args: &ProposeArgs) -> Result<Propose, CliError> {
    let expect = Expect { revision: args.expect_revision, state: args.expect_state.clone() };
    let expects = expect.revision.is_some() || expect.state.is_some();
    Ok(Propose {
        event: args.event.clone(),
        to: args.to.clone(),
        force: args.reason.clone(),
        data: args.data.as_deref().map(|text| json_object("--data", text)).transpose()?,
        expect: expects.then_some(expect),
    })
}

fn tell(context: &mut Context, answer: &Answer) -> Result<(), CliError> {
    if let Some(steps) = &answer.explain {
        let rows = steps.iter().map(step_row).collect();
        context.output.table(&["NODE", "AFTER", "STEP"], rows)?;
        context.output.line("")?;
    }
    match &answer.outcome {
        Outcome::Committed(committed) => {
            let row = vec![
                "committed".to_owned(),
                committed.event.clone(),
                committed.from.clone(),
                committed.to.clone(),
                committed.revision.to_string(),
                entry(committed.term, committed.index),
            ];
            context.output.table(&["OUTCOME", "EVENT", "FROM", "TO", "REVISION", "ENTRY"], vec![row])
        }
        Outcome::Ignored(ignored) => {
            let row = vec![
                "ignored".to_owned(),
                ignored.event.clone(),
                ignored.state.clone(),
                ignored.revision.to_string(),
                entry(ignored.term, ignored.index),
            ];
            context.output.table(&["OUTCOME", "EVENT", "STATE", "REVISION", "ENTRY"], vec![row])
        }
        Outcome::Created(_) => Ok(()),
        Outcome::Rejected(rejection) => print_rejection(context, rejection),
    }
}

/// One step of `--explain` as a table row. The time comes from the clock of the step's node; clocks of two nodes are never compared.
fn step_row(step: &ExplainStep) -> Vec<String> {
    let what = match &step.step {
        StepKind::Accepted => "accepted from the client".to_owned(),
        StepKind::Forwarded { leader } => format!("forwarded to the leader, n{leader}"),
        StepKind::Appended { index, term } => format!("appended as entry {}", entry(*term, *index)),
        StepKind::Acknowledged { by } if *by == step.node => {
            format!("acknowledged by n{by}: on its own disk")
        }
        StepKind::Acknowledged { by } => format!("acknowledged by n{by}: on its disk"),
        StepKind::Committed => "committed: a quorum has it".to_owned(),
        StepKind::Applied => "applied: the machine has decided".to_owned(),
    };
    vec![format!("n{}", step.node), milliseconds(step.at_us), what]
}

/// Microseconds as milliseconds, right-aligned.
fn milliseconds(us: u64) -> String {
    format!("{:>5}.{:03} ms", us / 1000, us % 1000)
}

/// The hint for a rejected proposal. `None` for the rejection codes that need no hint.
async fn advice(
    context: &Context,
    target: &Target,
    propose: &Propose,
    rejection: &Rejection,
) -> Option<String> {
    let Target { machine, id } = target;
    let code = rejection.code;
    if code == RejectionCode::MachineNotFound {
        context.suggest_machine(machine, &rejection.detail).await
    } else if code == RejectionCode::InstanceNotFound {
        Some(format!("`quorate create {machine}/{id}` creates it"))
    } else if code == RejectionCode::UnknownEvent || code == RejectionCode::NoTransition {
        let (event, state) = (propose.event.as_deref(), propose.to.as_deref());
        let similar = context.suggest_name(machine, rejection.version, event, state, &rejection.detail).await;
        similar.or_else(|| allowed(rejection))
    } else if code == RejectionCode::Conflict {
        Some(format!("`quorate get {machine}/{id}` shows the present state"))
    } else if code == RejectionCode::IdempotencyConflict {
        Some(NEW_KEY_HINT.to_owned())
    } else {
        None
    }
}

fn allowed(rejection: &Rejection) -> Option<String> {
    let state = rejection.state.as_ref()?;
    match rejection.allowed.as_deref()? {
        [] => Some(format!("no event leads out of {state}")),
        allowed => Some(format!("{state} takes: {}", allowed.join(", "))),
    }
}
