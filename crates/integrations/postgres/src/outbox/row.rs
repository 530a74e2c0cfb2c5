//! One row of the outbox: what is sent for it, and what is written back.

use quorate_api::batch::Mutation;
use quorate_api::outcome::{Outcome, RejectionCode};
use quorate_api::problem::{ProblemCode, WasApplied};
use quorate_api::strict::check_json;
use quorate_client::{Accepted, ClientError, ErrorKind};
use serde::Serialize;
use serde_json::{Map, Value, json};
use tokio_postgres::Row;

/// More than the cluster accepts, and little enough for the body limits of proxies.
pub(super) const MAX_ROW_BYTES: i64 = 512 << 10;

const CAUSES_TO_WAIT: [(ProblemCode, &str); 4] = [
    (ProblemCode::Forbidden, "forbidden"),
    (ProblemCode::InstanceBusy, "instance_busy"),
    (ProblemCode::QuotaExceeded, "quota_exceeded"),
    (ProblemCode::RequestIdExpired, "request_id_expired"),
];

/// What a result means for its row.
#[derive(Debug)]
pub(super) enum Verdict {
    Finished(Finished),
    /// The row and its instance wait, and others continue.
    Wait(Wait),
    /// The error says nothing about the row, and ends the attempt.
    Interrupted(ClientError),
}

#[derive(Copy, Clone, PartialEq, Debug, Serialize)]
pub(super) struct Wait {
    pub(super) cause: &'static str,
    /// Whether the cluster has stored a rejection under the key.
    pub(super) needs_new_key: bool,
    /// Whether the attempt leaves the row in doubt.
    pub(super) may_be_applied: bool,
}

impl Wait {
    pub(super) fn with_same_key(cause: &'static str, may_be_applied: bool) -> Wait {
        Wait { cause, needs_new_key: false, may_be_applied }
    }
}

/// The end of a row.
#[derive(Debug, Serialize)]
pub(super) struct Finished {
    pub(super) id: i64,
    pub(super) status: &'static str,
    outcome: Value,
}

impl Finished {
    fn without_outcome(id: i64, status: &'static str, code: ProblemCode, detail: &str) -> Finished {
        Finished { id, status, outcome: json!({ "code": code, "detail": detail }) }
    }
}

/// Returns the line to send, or the end of a row that must not be sent.
pub(super) fn to_line(row: &Row) -> Result<Mutation, Finished> {
    let id = row.get("id");
    let failed = |code, detail: &str| Finished::without_outcome(id, "failed", code, detail);
    if row.get::<_, i64>("bytes") > MAX_ROW_BYTES {
        return Err(failed(
            ProblemCode::TooLarge,
            &format!("the row exceeds {MAX_ROW_BYTES} bytes"),
        ));
    }
    let object = |column: &str| {
        let object = row.get::<_, Option<&str>>(column).map_or(Ok(None), parse_object);
        object.map_err(|reason| {
            failed(ProblemCode::InvalidArgument, &format!("invalid {column}: {reason}"))
        })
    };
    let (data, context) = (object("data")?, object("context")?);
    let event: Option<String> = row.get("event");
    Ok(Mutation {
        machine: row.get("machine"),
        id: row.get("instance_id"),
        create: event.is_some() && context.is_some(),
        event,
        data,
        context,
        key: Some(row.get("key")),
        ..Mutation::default()
    })
}

fn parse_object(text: &str) -> Result<Option<Map<String, Value>>, String> {
    let object = serde_json::from_str(text).map_err(|error| error.to_string())?;
    check_json(text).map_err(|error| error.to_string())?;
    Ok(object)
}

/// Decides what becomes of a row. `is_retry` is true if an earlier connection may have sent it.
pub(super) fn judge(
    id: i64,
    result: Result<Accepted, ClientError>,
    is_retry: bool,
) -> anyhow::Result<Verdict> {
    let error = match result {
        Ok(accepted) => {
            let status =
                if matches!(accepted, Accepted::Deferred(_)) { "deferred" } else { "applied" };
            let outcome = serde_json::to_value(accepted)?;
            return Ok(Verdict::Finished(Finished { id, status, outcome }));
        }
        Err(error) => error,
    };
    if let Some(rejection) = error.rejection() {
        if rejection.code.is_transient() || rejection.code == RejectionCode::Forbidden {
            // Only a stored rejection has an index, and is also the outcome of earlier attempts.
            let is_stored = rejection.index.is_some();
            return Ok(Verdict::Wait(Wait {
                cause: rejection.code.as_str(),
                needs_new_key: is_stored,
                may_be_applied: is_retry && !is_stored,
            }));
        }
        let outcome = serde_json::to_value(Outcome::Rejected(rejection.clone()))?;
        return Ok(Verdict::Finished(Finished { id, status: "rejected", outcome }));
    }
    let Some(problem) = error.problem() else { return Ok(Verdict::Interrupted(error)) };
    let code = problem.code;
    let may_be_applied = problem.applied != WasApplied::No;
    if let Some((_, cause)) = CAUSES_TO_WAIT.iter().find(|(known, _)| *known == code) {
        return Ok(Verdict::Wait(Wait::with_same_key(cause, is_retry || may_be_applied)));
    }
    if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Unauthenticated)
        || matches!(
            code,
            ProblemCode::Other
                | ProblemCode::UnknownHost
                | ProblemCode::UnknownRoute
                | ProblemCode::WrongCluster
        )
    {
        return Ok(Verdict::Interrupted(error));
    }
    let status = if may_be_applied { "unknown" } else { "failed" };
    Ok(Verdict::Finished(Finished::without_outcome(id, status, code, &problem.detail)))
}

#[cfg(test)]
mod tests {
    use quorate_api::outcome::Rejection;
    use quorate_api::problem::Problem;

    use super::*;

    #[test]
    fn a_deferred_event_does_not_count_as_applied() {
        let deferred = json!({
            "event": "pay", "sequence": 0, "state": "Draft", "revision": 1, "version": 1, "index": 5, "term": 1,
            "etag": "e-00000000000000ab-1099511627776.2",
        });
        let accepted = Accepted::Deferred(serde_json::from_value(deferred).unwrap());
        let verdict = judge(1, Ok(accepted), false).unwrap();
        assert!(matches!(verdict, Verdict::Finished(Finished { status: "deferred", .. })));
    }

    #[test]
    fn a_row_does_not_fail_because_the_cluster_was_renamed() {
        let refused = Err(Problem::new(ProblemCode::WrongCluster, "", "").into());
        assert!(matches!(judge(1, refused, false).unwrap(), Verdict::Interrupted(_)));
    }

    #[test]
    fn a_row_waits_for_a_role_and_keeps_its_key_unless_the_rejection_was_stored() {
        let rejected = |index| {
            let mut rejection = Rejection::new(RejectionCode::Forbidden, String::new());
            rejection.index = index;
            Accepted::try_from(Outcome::Rejected(rejection))
        };
        for is_retry in [false, true] {
            let same_key = Wait::with_same_key("forbidden", is_retry);
            let new_key = Wait { needs_new_key: true, may_be_applied: false, ..same_key };
            let refused = Err(Problem::new(ProblemCode::Forbidden, "no role", "grant it").into());
            for (result, expected) in
                [(refused, same_key), (rejected(None), same_key), (rejected(Some(5)), new_key)]
            {
                let verdict = judge(1, result, is_retry).unwrap();
                assert!(matches!(verdict, Verdict::Wait(wait) if wait == expected), "{verdict:?}");
            }
        }
    }
}
