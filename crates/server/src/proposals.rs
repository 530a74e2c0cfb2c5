//! `POST /v1/machines/{machine}/instances/{id}/proposals`: translates the request into a command and the reply into an outcome.

use axum_core::response::Response;
use quorate::Proposed;
use quorate_api::access::roles_for;
use quorate_api::header::QUORATE_SIGNATURE;
use quorate_api::outcome::{Answer, Outcome};
use quorate_machine::{Command, ProposeCommand, Reply, Trigger};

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
            if matches!(proposal.trigger, Trigger::Force(_)) {
                call.needs_operator(&machine, "sets a state by force")?;
                let reason = proposal.data.as_deref().filter(|data| *data != r#"{"reason":""}"#);
                call.needs_reason(reason)?;
            }
            let roles = call.caller.as_ref().map(|caller| roles_for(&caller.grants, &machine));
            Command::Propose(ProposeCommand { roles, ..proposal })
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
    app.telemetry.count_outcome(answer.outcome.label());
    Ok(json(answer.outcome.meaning().status, &answer))
}

fn read(call: &Call) -> Result<ProposeCommand, Failure> {
    ProposeCommand::from_request(call.path("machine"), call.path("id"), call.json()?).ok_or_else(|| {
        Failure::invalid_argument(
            "a proposal needs exactly one of `event` and `to`; `force` is allowed only with `to` and without `data`",
            r#"send {"event": "start"} or {"to": "Running"}"#,
        )
    })
}
