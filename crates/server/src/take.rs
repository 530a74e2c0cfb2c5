//! `POST /v1/machines/{machine}/take`: gives a worker the oldest instance in a state. If there is none, the call can wait for one.

use std::time::Duration;

use axum_core::response::Response;
use bytes::Bytes;
use quorate::{Proposed, RequestId, Stale};
use quorate_api::access::roles_for;
use quorate_api::header::QUORATE_AGE_MS;
use quorate_api::take::{Deletion, TakeOutcome, Taken};
use quorate_machine::{Command, Hash, Registry, Reply, TakeCommand, TakenReply};
use serde_json::{Map, Value};
use tokio::time::Instant;

use crate::app::{App, now_ms};
use crate::call::{Call, WriteHeaders};
use crate::interrupt::Interrupt;
use crate::problem::{Failure, json};
use crate::translate;

/// Handles `POST /v1/machines/{machine}/take`.
pub(crate) async fn submit(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["after", "timeout", "wait"])?;
    let wait = call.duration("wait")?.unwrap_or_default().min(crate::call::MAX_TIMEOUT);
    let until = Instant::now() + wait;
    let machine = call.path("machine");
    let quorate_api::take::Take { state, event, condition, data } = call.json()?;
    let data = data.map(|data| serde_json::Value::Object(data).to_string());
    let roles = call.caller.as_ref().map(|caller| roles_for(&caller.grants, &machine));
    let take = TakeCommand { machine: machine.clone(), state, event, condition, data, roles };
    let (line, actor) = (app.lines.of(&machine, &take.state), call.write_headers()?.actor);
    // A `take` call may make several proposals. Their request ids are derived from the call's request id, so a retry of the call uses the same ids.
    //
    // If this call may be a retry (`is_repeated`), it proposes at once, without waiting for an available instance. An earlier attempt may have taken
    // an instance already. The cluster then returns the stored reply, so the client still gets that instance.
    let (waits, first) = (!wait.is_zero(), call.number::<u64>("after")?);
    let is_repeated = call.write_headers()?.request_id.is_some()
        && (first.is_none() || call.header(QUORATE_AGE_MS)? != Some("0"));
    // `before` is a log index that separates old replies from new ones. A reply with an index up to `before` is old: it was stored for an earlier `take` call.
    //
    // The call to `read_index` also makes this node catch up with the leader. The node needs that to see all existing instances.
    let mut before = match (is_repeated, waits) {
        (true, _) => None,
        (false, true) => Some(app.read_index().await?),
        (false, false) => Some(0),
    };
    let (mut looks, mut attempt) = (waits && !is_repeated, first.unwrap_or(0));
    let mut interrupt = None;
    loop {
        let seen = async {
            let _turn = line.lock().await;
            appears(&app, &take, actor.as_deref()).await;
        };
        // Check once without a timeout, so that even a very short `wait` finds an existing instance.
        if looks && !is_there(&app, &take, actor.as_deref()).await {
            let interrupt = match &interrupt {
                Some(interrupt) => interrupt,
                None => interrupt.insert(Interrupt::register(&app, &call)?),
            };
            // Only the wait is interrupted. A proposal runs to its end, so that the worker learns about an instance that it has taken.
            if interrupt.guard(tokio::time::timeout_at(until, seen)).await?.is_err() {
                break;
            }
        }
        let command = Command::Take(take.clone());
        let outcome = match app.decide(&call, headers_of(&call, attempt)?, &machine, command, false).await? {
            Err(rejection) => TakeOutcome::Rejected(rejection),
            Ok(Proposed { reply: Reply::Taken(taken), .. }) => {
                let context = match &taken.context {
                    Some(context) => translate::read_data(context)?,
                    None => large_context(&app, &taken).await?,
                };
                let TakenReply { machine, id, committed, .. } = taken;
                TakeOutcome::Taken(Taken { machine, id, committed, context })
            }
            Ok(Proposed { reply: Reply::NoMatch { index, .. }, .. }) => {
                attempt += 1;
                match before {
                    None => before = Some(app.read_index().await?),
                    Some(before) if index <= before => {}
                    Some(_) if Instant::now() >= until => break,
                    Some(_) => looks = true,
                }
                continue;
            }
            Ok(_) => return Err(translate::strange_reply()),
        };
        return Ok(json(outcome.meaning().status, &outcome));
    }
    let outcome = TakeOutcome::None { after: attempt };
    Ok(json(outcome.meaning().status, &outcome))
}

/// Waits until the local state has an instance that the `take` request could get. This only reads; it proposes nothing.
async fn appears(app: &App, take: &TakeCommand, actor: Option<&str>) {
    loop {
        let seen = app.node.inspect(|status| status.applied_index);
        if is_there(app, take, actor).await {
            return;
        }
        // Pause to limit the polling rate, then wait for a new entry. The wait has a timeout: a time-based guard can become true without an entry.
        tokio::time::sleep(LOOK_PAUSE).await;
        let _ = tokio::time::timeout(LOOK_AGAIN, app.node.wait(|status| status.applied_index > seen)).await;
    }
}

/// Whether the local state has an instance that the `take` request could get.
async fn is_there(app: &App, take: &TakeCommand, actor: Option<&str>) -> bool {
    let (wanted, actor) = (take.clone(), actor.map(str::to_owned));
    let found = app
        .node
        .read_stale(move |registry: &Registry| registry.would_take(&wanted, actor.as_deref(), now_ms()));
    matches!(found.await, Ok(Stale { value: true, .. }))
}

/// Reads the context (the data fields) of the instance that a `take` request returned. This is needed if the context was too large for the reply. The
/// result is empty if the instance was deleted meanwhile.
async fn large_context(app: &App, taken: &TakenReply) -> Result<Map<String, Value>, Failure> {
    let (machine, id) = (taken.machine.clone(), taken.id.clone());
    let found = app.node.read(move |registry| registry.instance(&machine, &id)).await;
    let found = found.map_err(|error| Failure::late_read(&error))?;
    Ok(found.map(|instance| instance.context).unwrap_or_default())
}

/// Builds the headers for one attempt to take an instance. Each attempt gets its own request id.
/// With the same id, the cluster would return the stored reply of the previous attempt: "no instance available".
fn headers_of(call: &Call, attempt: u64) -> Result<WriteHeaders, Failure> {
    let mut headers = call.write_headers()?;
    if attempt > 0 {
        headers.request_id = headers.request_id.map(|first| id_of_attempt(first, attempt));
    }
    Ok(headers)
}

/// Computes the request id of a later attempt to take an instance, from the id of the first attempt.
fn id_of_attempt(first: RequestId, attempt: u64) -> RequestId {
    let attempt = attempt.to_le_bytes();
    let hash = match first {
        RequestId::Key(key) => Hash::of(&[&attempt, &key]),
        RequestId::Session { session, sequence, .. } => {
            Hash::of(&[&attempt, &session.to_le_bytes(), &sequence.to_le_bytes()])
        }
    };
    RequestId::Key(Bytes::copy_from_slice(&hash.0))
}

/// `DELETE /v1/machines/{machine}/instances/{id}`: deletes an instance with its history.
pub(crate) async fn delete(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["force", "reason", "timeout"])?;
    let (machine, id, force) = (call.path("machine"), call.path("id"), call.flag("force")?);
    if force {
        call.needs_operator(&machine, "deletes an instance by force")?;
        call.needs_reason(call.text("reason"))?;
    }
    let command = Command::Delete { machine: machine.clone(), id: id.clone(), force };
    let deletion = match app.decide(&call, call.write_headers()?, &machine, command, false).await? {
        Err(rejection) => Deletion::Rejected(rejection),
        Ok(Proposed { reply: Reply::Deleted(deleted), .. }) => Deletion::Deleted(deleted),
        Ok(_) => return Err(translate::strange_reply()),
    };
    if let (Deletion::Deleted(deleted), true) = (&deletion, force) {
        let (by, reason) = (call.caller.as_ref().map(|caller| caller.name.as_str()), call.text("reason"));
        let state = &deleted.state;
        tracing::warn!(target: "audit", machine, id, state, by, reason, "an instance was deleted by force");
    }
    Ok(json(deletion.meaning().status, &deletion))
}

/// The minimum pause between two checks for an instance that matches a `take` request.
const LOOK_PAUSE: Duration = Duration::from_millis(10);
/// A waiting `take` request checks again for a matching instance after this time, even if no new log entry was applied.
const LOOK_AGAIN: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use quorate::RequestId;
    use quorate_api::signed::to_hex;

    /// A client may send its retry to a node with a newer version of Quorate. With other request ids, one call of `take` could return two instances.
    #[test]
    fn the_request_id_of_an_attempt_never_changes() {
        let second = |first| match super::id_of_attempt(first, 1) {
            RequestId::Key(key) => to_hex(&key),
            RequestId::Session { .. } => panic!("a later attempt has a key"),
        };
        assert_eq!(
            second(RequestId::Key("k".into())),
            "95d6b7920c5acf9a9b3032984a47488c4bc3d33cb4e9ce353a7a6a50ffd7ab06"
        );
        let session = RequestId::Session { session: 7, sequence: 3, acknowledged: 2 };
        assert_eq!(second(session), "7b93acdbe7a5d2c53b708c8bebc32c06e15488d638cfcbb277c88decdba2a198");
    }
}
