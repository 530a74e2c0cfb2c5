//! `POST /v1/machines/{machine}/instances/{id}/proposals`: translates the request into a command and the reply into an outcome.

use axum::response::Response;
use quorate::{ProposeError, Proposed};
use quorate_api::access::roles_for;
use quorate_api::header::QUORATE_SIGNATURE;
use quorate_api::outcome::{Answer, Outcome, Rejection, RejectionCode};
use quorate_machine::{CONTEXT_LEVEL, CheckError, Command, Proposal, Reply, Wish};

use crate::app::App;
use crate::call::Call;
use crate::problem::{Failure, json};
use crate::{signed, translate};

/// Handles a proposal.
pub(crate) async fn submit(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["explain", "timeout"])?;
    let explain = call.flag("explain")?;
    let mut headers = call.write_headers()?;
    let machine = call.path("machine");
    let command = match call.header(QUORATE_SIGNATURE)? {
        None => {
            let proposal = read(&call)?;
            if matches!(proposal.wish, Wish::Force(_)) {
                call.needs_operator(&machine, "sets a state by force")?;
                let reason = proposal.data.as_deref().filter(|data| *data != r#"{"reason":""}"#);
                call.needs_reason(reason)?;
                Box::pin(app.needs_level("a state by force needs", CONTEXT_LEVEL)).await?;
            }
            let knows_roles = app.node.inspect(|status| status.feature_level) >= u64::from(CONTEXT_LEVEL);
            let caller = call.caller.as_ref().filter(|_| knows_roles);
            let roles = caller.map(|caller| roles_for(&caller.grants, &machine));
            Command::Propose(Proposal { roles, ..proposal })
        }
        Some(signature) => {
            let (signed, request_id) = Box::pin(signed::admit(&app, &call, signature)).await?;
            headers.request_id = Some(request_id);
            Command::Signed(signed)
        }
    };
    let (outcome, steps) = match app.decide(&call, headers, &machine, command, explain).await? {
        Err(rejection) => (Outcome::Rejected(rejection), None),
        Ok(Proposed { reply: Reply::Committed(committed), steps }) => (Outcome::Committed(committed), steps),
        Ok(Proposed { reply: Reply::Ignored(ignored), steps }) => (Outcome::Ignored(ignored), steps),
        Ok(_) => return Err(translate::strange_reply()),
    };
    let answer = Answer { outcome, explain: steps.map(translate::steps) };
    app.telemetry.count_outcome(translate::outcome_word(&answer.outcome));
    Ok(json(answer.outcome.meaning().status, &answer))
}

fn read(call: &Call) -> Result<Proposal, Failure> {
    Proposal::read(call.path("machine"), call.path("id"), call.json()?).ok_or_else(|| {
        Failure::malformed(
            "a proposal names an event or a target state, exactly one of both, and `force` stands only beside `to`, without `data`",
            r#"send {"event": "start"} or {"to": "Running"}"#,
        )
    })
}

/// Checks a command before it is proposed. An invalid command is a problem; a command that is too large is a rejection.
pub(crate) fn check(command: &Command) -> Result<Result<(), Rejection>, Failure> {
    match command.check() {
        Ok(()) => Ok(Ok(())),
        Err(CheckError::Malformed { detail }) => Err(Failure::malformed(
            detail,
            "names: ASCII letters, digits, `_`, `-`; ids: any text without control characters",
        )),
        Err(error @ CheckError::TooLarge { .. }) => {
            Ok(Err(Rejection::new(RejectionCode::TooLarge, error.to_string())))
        }
    }
}

/// Translates an error of the node. Two errors are rejections, because there are codes for them; the others are problems.
pub(crate) fn refused(error: &ProposeError, app: &App) -> Result<Rejection, Failure> {
    match error {
        ProposeError::KeyReused => Ok(Rejection::new(RejectionCode::KeyReused, error.to_string())),
        ProposeError::TooLarge { .. } => Ok(Rejection::new(RejectionCode::TooLarge, error.to_string())),
        ProposeError::NoLeader { .. }
        | ProposeError::Overloaded
        | ProposeError::DiskFull
        | ProposeError::Removed
        | ProposeError::TimedOut
        | ProposeError::Forgotten
        | ProposeError::SessionUnknown
        | ProposeError::Malformed(_)
        | ProposeError::ReplyMalformed(_)
        | ProposeError::Stopped { .. } => {
            let failure = Failure::propose(error);
            app.telemetry.count_outcome(translate::problem_word(failure.code()));
            Err(failure)
        }
    }
}
