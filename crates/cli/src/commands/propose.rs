//! The command `propose` sends one proposal and shows its outcome. With `--explain`, it also shows the proposal's path through the cluster.

use quorate_api::meaning::Exit;
use quorate_api::outcome::{Answer, ExplainStep, Outcome, Rejection, RejectionCode, StepKind};
use quorate_api::proposal::{Expect, Propose};
use quorate_api::strict::{check_json, json_fault};
use quorate_client::{WriteOptions, random_id};
use serde_json::{Map, Value};

use crate::args::{ProposeArgs, Repetition};
use crate::commands::instances::{NEW_KEY, say_rejected, tell_rejection};
use crate::commands::key;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::entry;
use crate::stderr::note;
use crate::target::Target;

/// `propose MACHINE/ID EVENT`. If the user gives no key, a random idempotency key makes the retries of the client safe.
pub(crate) async fn propose(context: &mut Context, arguments: ProposeArgs) -> Result<Exit, Failure> {
    let target = Target::parse(&arguments.target)?;
    let propose = body(&arguments)?;
    let (key, options) = arguments.repetition.options();
    let traceparent = arguments.trace.clone().map(|given| if given.is_empty() { new_trace() } else { given });
    let options = WriteOptions { explain: arguments.explain, traceparent, ..options };
    let Target { machine, id } = &target;
    // A retry of a signed proposal must sign the same expiry time. So the retry hint shows `--until` after the idempotency key.
    let (sent, key) = match &arguments.sign {
        None => (context.client.propose(machine, id, &propose, &options).await, key),
        Some(file) => {
            let until_ms = arguments.until.unwrap_or_else(key::default_until_ms);
            let signed = key::read(file)?.sign(machine, id, &propose, &key, until_ms);
            let sent = context.client.propose_signed(&signed, &options).await;
            (sent, format!("{key} --until {until_ms}"))
        }
    };
    let answer = match sent {
        Ok(answer) => answer,
        Err(error) => {
            let failure = context.explain(Failure::of_write(error), &target.machine).await;
            return Err(if failure.exit == Exit::Unknown {
                failure.hint(repeat(&target, &key))
            } else {
                failure
            });
        }
    };
    let shown =
        if context.output.is_table() { tell(context, &answer) } else { context.output.value(&answer) };
    shown.map_err(Failure::after_the_answer)?;
    if let Outcome::Rejected(rejection) = &answer.outcome {
        let hint = if arguments.sign.is_some() && rejection.code == RejectionCode::IdempotencyConflict {
            Some(
                "to repeat a signed proposal, give the same --until too; for another one choose a new key"
                    .to_owned(),
            )
        } else {
            advice(context, &target, &propose, rejection).await
        };
        say_rejected(rejection, hint);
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
    format!("look with `quorate get {machine}/{id}`, or {}", Repetition::advice(key))
}

fn body(arguments: &ProposeArgs) -> Result<Propose, Failure> {
    let expect = Expect { revision: arguments.expect_revision, state: arguments.expect_state.clone() };
    let expects = expect.revision.is_some() || expect.state.is_some();
    Ok(Propose {
        event: arguments.event.clone(),
        to: arguments.to.clone(),
        force: arguments.reason.clone(),
        data: arguments.data.as_deref().map(|text| json_object("--data", text)).transpose()?,
        expect: expects.then_some(expect),
    })
}

/// Parses the value of a command-line flag as a JSON object.
pub(crate) fn json_object(flag: &str, text: &str) -> Result<Map<String, Value>, Failure> {
    let object = serde_json::from_str(text).map_err(|error| {
        Failure::usage(format!("{flag} is not a JSON object: {}", json_fault(&error)))
            .hint(format!(r#"write it as in {flag} '{{"owner":"ann"}}'"#))
    })?;
    check_json(text).map_err(|error| Failure::usage(format!("{flag}: {error}")))?;
    Ok(object)
}

fn tell(context: &mut Context, answer: &Answer) -> Result<(), Failure> {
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
        Outcome::Rejected(rejection) => tell_rejection(context, rejection),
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
        context.similar_machine(machine, &rejection.detail).await
    } else if code == RejectionCode::InstanceNotFound {
        Some(format!("`quorate create {machine}/{id}` creates it"))
    } else if code == RejectionCode::UnknownEvent || code == RejectionCode::NoTransition {
        let (event, state) = (propose.event.as_deref(), propose.to.as_deref());
        let similar = context.similar_word(machine, rejection.version, event, state, &rejection.detail).await;
        similar.or_else(|| allowed(rejection))
    } else if code == RejectionCode::Conflict {
        Some(format!("`quorate get {machine}/{id}` shows the present state"))
    } else if code == RejectionCode::IdempotencyConflict {
        Some(NEW_KEY.to_owned())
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
