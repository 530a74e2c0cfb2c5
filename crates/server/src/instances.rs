//! The routes for instances, except for proposals.

use axum_core::response::Response;
use quorate::{Proposed, RequestId};
use quorate_api::instance::{CreateInstance, ListPage};
use quorate_api::outcome::Outcome;
use quorate_api::signed::to_hex;
use quorate_machine::{Command, Filter, Hash, Reply};

use crate::app::App;
use crate::call::{Call, write_cursor};
use crate::problem::{Failure, json};
use crate::{signed, translate};

/// `POST /v1/machines/{machine}/instances`: creates an instance.
pub(crate) async fn create(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["timeout"])?;
    let headers = call.write_headers()?;
    let CreateInstance { id, context } = call.json()?;
    let context = context.filter(|context| !context.is_empty());
    let context = context.map(|context| serde_json::Value::Object(context).to_string());
    let machine = call.path("machine");
    let id = match id {
        Some(id) => id,
        None => choose_id(&machine, headers.request_id.as_ref())?,
    };
    let command = Command::Create { machine: machine.clone(), id, context };
    let creation = match app.decide(&call, headers, &machine, command, false).await? {
        Err(rejection) => Outcome::Rejected(rejection),
        Ok(Proposed { reply: Reply::Created(created), .. }) => Outcome::Created(created),
        Ok(_) => return Err(translate::strange_reply()),
    };
    app.telemetry.count_outcome(creation.label());
    Ok(json(creation.meaning().status, &creation))
}

/// `GET /v1/machines/{machine}/instances`: returns one page of the instances.
pub(crate) async fn list(app: App, call: Call) -> Result<Response, Failure> {
    if call.text("label").is_some() {
        return Err(Failure::not_supported("`label`: instances by label"));
    }
    call.allow(&["state", "older_than", "where", "limit", "cursor", "consistency", "timeout"])?;
    let machine = call.path("machine");
    let limit = call.limit()?;
    let (state, condition) = (call.text("state").map(str::to_owned), call.text("where").map(str::to_owned));
    let age = call.duration("older_than")?;
    let after = call.cursor()?;
    let name = machine.clone();
    let turn = app.turn(&call).await?;
    let held = turn.clone();
    let page = app
        .read_with_time(&call, move |registry, now_ms| {
            let before_ms =
                age.map(|age| now_ms.saturating_sub(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)));
            let filter = Filter { state, before_ms, condition, now_ms };
            held.run(|| registry.list(&name, &filter, limit, after.as_deref()))
        })
        .await?;
    page.answer(|(instances, next)| {
        let cursor = next.as_deref().map(write_cursor);
        Ok(ListPage { machine, instances, cursor })
    })
}

/// `GET /v1/machines/{machine}/count`: returns the number of instances in each state.
pub(crate) async fn count(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["consistency", "timeout"])?;
    let machine = call.path("machine");
    app.read(&call, move |registry| registry.count(&machine)).await?.answer(Ok)
}

/// `GET /v1/machines/{machine}/instances/{id}`: returns one instance.
pub(crate) async fn get(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["consistency", "timeout"])?;
    let (machine, id) = (call.path("machine"), call.path("id"));
    app.read(&call, move |registry| registry.instance(&machine, &id)).await?.answer(Ok)
}

/// `GET /v1/machines/{machine}/instances/{id}/history`: returns one page of an instance's history.
pub(crate) async fn history(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["from", "limit", "consistency", "timeout"])?;
    let (machine, id) = (call.path("machine"), call.path("id"));
    let (from, limit) = (call.number("from")?, call.limit()?);
    let turn = app.turn(&call).await?;
    let held = turn.clone();
    let page =
        app.read(&call, move |registry| held.run(|| registry.history(&machine, &id, from, limit))).await?;
    page.answer(|page| {
        let mut page = page.try_map_data(|text| translate::read_data(&text))?;
        page.records.iter_mut().try_for_each(signed::complete)?;
        Ok(page)
    })
}

/// Chooses the id of an instance if the request has none. If there is a request id, the instance id is computed from it: a retry must propose the same
/// command, otherwise it is rejected as `idempotency_conflict`.
fn choose_id(machine: &str, request_id: Option<&RequestId>) -> Result<String, Failure> {
    let mut bytes = [0; 16];
    match request_id {
        None => getrandom::fill(&mut bytes).map_err(|error| {
            tracing::error!(%error, "the operating system returned no random bytes");
            Failure::internal(quorate_api::problem::WasApplied::No)
        })?,
        Some(RequestId::Key(key)) => bytes = Hash::of(&[machine.as_bytes(), &[0, 0], key]).first(),
        Some(RequestId::Session { session, sequence, acknowledged: _ }) => {
            bytes = Hash::of(&[machine.as_bytes(), &[0, 1], &session.to_be_bytes(), &sequence.to_be_bytes()])
                .first();
        }
    }
    Ok(to_hex(&bytes))
}

#[cfg(test)]
mod tests {
    use quorate::RequestId;

    /// A client may send its retry to a node with a newer version of Quorate. That node must choose the same instance id.
    #[test]
    fn the_instance_id_for_a_request_id_never_changes() {
        let chosen = |request_id| super::choose_id("door", Some(&request_id)).unwrap();
        assert_eq!(chosen(RequestId::Key("k".into())), "13149a4bd436f377785ad5f637d0d10a");
        let session = RequestId::Session { session: 7, sequence: 3, acknowledged: 2 };
        assert_eq!(chosen(session), "3758d2a87e57a9706cea362c8c7b73ca");
    }
}
