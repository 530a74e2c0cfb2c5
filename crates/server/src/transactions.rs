//! `POST /v1/transactions`: several creations and proposals, all or none.

use std::sync::Arc;

use axum_core::response::Response;
use quorate::Proposed;
use quorate_api::access::{Role, roles_for};
use quorate_api::batch::Mutation;
use quorate_api::outcome::Outcome;
use quorate_api::problem::ProblemCode;
use quorate_api::proposal::Propose;
use quorate_api::transaction::{Transaction, TransactionOutcome};
use quorate_machine::{Command, ProposeCommand, Reply, Transacted};

use crate::app::App;
use crate::call::Call;
use crate::caller::Caller;
use crate::problem::{Failure, json};
use crate::translate;

/// Handles `POST /v1/transactions`: applies either all steps in the request or none.
pub(crate) async fn submit(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["timeout"])?;
    let Transaction { steps } = call.json()?;
    let steps =
        steps.into_iter().map(|step| command(call.caller.as_ref(), step)).collect::<Result<Vec<_>, _>>()?;
    let command = Command::Transact(steps);
    let outcome = match app.decide(&call, call.write_headers()?, "", command, false).await? {
        Err(rejection) => TransactionOutcome::Rejected { step: None, rejection },
        Ok(Proposed { reply: Reply::Transacted(transacted), .. }) => outcome(transacted)?,
        Ok(_) => return Err(translate::strange_reply()),
    };
    Ok(json(outcome.meaning().status, &outcome))
}

/// Converts one step of a transaction or batch request into a command. Checks that the caller has the role proposer for the step's machine. The
/// router cannot check this, because the request path contains no machine name.
pub(crate) fn command(caller: Option<&Arc<Caller>>, step: Mutation) -> Result<Command, Failure> {
    let Mutation { machine, id, event, to, context, data, expect, .. } = step;
    if let Some(caller) = caller.filter(|caller| !caller.may(Role::Proposer, Some(&machine))) {
        let what = format!("{} does not have the role proposer for machine {machine:?}", caller.name);
        return Err(Failure::new(ProblemCode::Forbidden, what, "ask an operator for it"));
    }
    let text = |object| serde_json::Value::Object(object).to_string();
    if event.is_none() && to.is_none() {
        if data.is_some() || expect.is_some() {
            let what = "a step without `event` and `to` is a creation, which has no `data` and no `expect`";
            return Err(Failure::invalid_argument(what, "write `context` for a creation"));
        }
        return Ok(Command::Create { machine, id, context: context.map(text) });
    }
    let roles = caller.map(|caller| roles_for(&caller.grants, &machine));
    let propose = Propose { event, to, force: None, data, expect };
    match ProposeCommand::from_request(machine, id, propose).filter(|_| context.is_none()) {
        Some(proposal) => Ok(Command::Propose(ProposeCommand { roles, ..proposal })),
        None => Err(Failure::invalid_argument(
            "a proposal names either an event or a target state, not both, and has no `context`",
            r#"write {"machine":"job","id":"1","event":"start"}"#,
        )),
    }
}

fn outcome(Transacted { replies, failed, .. }: Transacted) -> Result<TransactionOutcome, Failure> {
    let mut steps = Vec::with_capacity(replies.len());
    for reply in replies {
        let outcome = translate::line_outcome(reply)?;
        if let Outcome::Rejected(rejection) = outcome {
            return Ok(TransactionOutcome::Rejected { step: failed, rejection });
        }
        steps.push(outcome);
    }
    Ok(TransactionOutcome::Committed { steps })
}
