//! Joins calls into one request, and splits its response into those that they would have received
//! alone.

use std::io::Write as _;
use std::time::Duration;

use quorate_api::batch::LineResult;
use quorate_api::problem::Problem;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::http::{Operation, RawResponse, is_transient};
use crate::operations::writes::batch;
use crate::{AttemptErrorKind, ClientError};

#[derive(Copy, Clone, Debug)]
pub(crate) enum Format {
    /// `POST /v1/proposals`
    Writes,
    /// `POST /v1/reads`
    Reads,
}

/// A call as a JSON object, which has at least one field.
#[derive(Debug)]
pub(crate) struct Item(Vec<u8>);

/// What a response says about one of its calls.
#[derive(Clone)]
pub(crate) enum Answer {
    Final(RawResponse),
    /// The call has an error of its own, and a retry may help.
    Transient(AttemptErrorKind),
    /// The response has ended early, for this reason.
    Missing(AttemptErrorKind),
    /// The response was full.
    Unprocessed,
}

/// A [`quorate_api::read::ReadResults`] that leaves the instances to the callers, who know their types.
#[derive(Deserialize)]
struct RawResults<'a> {
    #[serde(borrow)]
    results: Vec<RawResult<'a>>,
}

#[derive(Deserialize)]
struct RawResult<'a> {
    #[serde(borrow)]
    instance: Option<&'a RawValue>,
    error: Option<Box<Problem>>,
    #[serde(default)]
    unprocessed: bool,
}

impl Item {
    pub(crate) fn new(fields: &impl Serialize) -> Result<Item, ClientError> {
        let json = serde_json::to_vec(fields);
        json.map(Item).map_err(|error| ClientError::InvalidArgument(error.to_string()))
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.len()
    }

    /// Appends the object to `body`, with a `field` that differs from one attempt to the next.
    fn write(&self, body: &mut Vec<u8>, field: Option<(&str, Value)>) {
        body.extend_from_slice(&self.0);
        if let Some((name, value)) = field {
            body.pop();
            let _ = write!(body, r#","{name}":{value}}}"#);
        }
    }
}

/// The request `POST /v1/NAME` with the body `{"NAME": [ITEM, …]}`. An item may get a further field.
pub(super) fn list_operation<'a>(
    name: &str,
    items: impl IntoIterator<Item = (&'a Item, Option<(&'a str, Value)>)>,
) -> Operation {
    let mut body = format!(r#"{{"{name}":["#).into_bytes();
    for (index, (item, field)) in items.into_iter().enumerate() {
        if index > 0 {
            body.push(b',');
        }
        item.write(&mut body, field);
    }
    body.extend_from_slice(b"]}");
    let operation = Operation::post(&["v1", name]).body("application/json", body).read_only();
    Operation { is_batch: true, inherits_trace: false, ..operation }
}

impl Format {
    /// The request for these items, each with the age of its key.
    pub(crate) fn operation<'a>(
        self,
        items: impl IntoIterator<Item = (&'a Item, Duration)>,
    ) -> Operation {
        match self {
            Format::Reads => list_operation("reads", items.into_iter().map(|(it, _)| (it, None))),
            Format::Writes => {
                let mut body = Vec::new();
                for (item, age) in items {
                    // Only lines of the same age can share a log entry.
                    let seconds = age.as_secs().saturating_add(u64::from(age.subsec_nanos() > 0));
                    let age_ms = seconds.saturating_mul(1_000);
                    item.write(&mut body, (age_ms > 0).then(|| ("age_ms", age_ms.into())));
                    body.push(b'\n');
                }
                Operation { inherits_trace: false, ..batch::operation(body).idempotent() }
            }
        }
    }

    /// Returns one answer for each of the `sent` items, or what is wrong with the response.
    pub(crate) fn split(
        self,
        response: &mut RawResponse,
        sent: usize,
    ) -> Result<Vec<Answer>, String> {
        match self {
            _ if response.is_problem => Ok(vec![Answer::Final(response.clone()); sent]),
            Format::Writes => split_writes(response, sent),
            Format::Reads => split_reads(response, sent),
        }
    }
}

fn split_writes(response: &mut RawResponse, sent: usize) -> Result<Vec<Answer>, String> {
    let (results, end) = batch::parse(response, sent)?;
    let lines = response.body.split(|byte| *byte == b'\n');
    let answer = |(result, line): (LineResult, &[u8])| match result {
        LineResult::Outcome(outcome) => {
            Answer::Final(part(response, outcome.status_codes().status, line))
        }
        // A `LineResult` has only the main fields of an error.
        LineResult::Problem(main) => {
            failure(response, serde_json::from_slice(line).unwrap_or(main))
        }
    };
    let mut answers: Vec<_> = results.into_iter().zip(lines).map(answer).collect();
    match end {
        Some(AttemptErrorKind::Problem(_, problem)) if !is_transient(&problem) => {
            answers.resize(sent, failure(response, *problem));
        }
        Some(kind) => answers.resize(sent, Answer::Missing(kind)),
        None => {}
    }
    Ok(answers)
}

fn split_reads(response: &mut RawResponse, sent: usize) -> Result<Vec<Answer>, String> {
    if let Some(kind) = response.truncated.take() {
        return Ok(vec![Answer::Missing(kind); sent]);
    }
    let RawResults { results } = serde_json::from_slice(&response.body)
        .map_err(|error| format!("status {}: {error}", response.status))?;
    if results.len() != sent {
        return Err(format!("{} results for {sent} reads", results.len()));
    }
    // Sending them again immediately might never end.
    if results.iter().all(|result| result.unprocessed) {
        return Err("no read was processed".to_owned());
    }
    let answer = |result: RawResult<'_>| match (result.instance, result.error) {
        (Some(instance), _) => Ok(Answer::Final(part(response, 200, instance.get().as_bytes()))),
        (None, Some(problem)) => Ok(failure(response, *problem)),
        (None, None) if result.unprocessed => Ok(Answer::Unprocessed),
        (None, None) => Err("a result is empty".to_owned()),
    };
    results.into_iter().map(answer).collect()
}

fn failure(whole: &RawResponse, problem: Problem) -> Answer {
    if is_transient(&problem) {
        return Answer::Transient(AttemptErrorKind::of_problem(problem));
    }
    let body = json!(problem).to_string();
    let response = part(whole, problem.status_codes().status, body.as_bytes());
    Answer::Final(RawResponse { is_problem: true, ..response })
}

fn part(whole: &RawResponse, status: u16, body: &[u8]) -> RawResponse {
    RawResponse {
        endpoint: whole.endpoint.clone(),
        status,
        is_problem: false,
        is_leader: whole.is_leader,
        election_timeout: whole.election_timeout,
        body: body.to_vec(),
        truncated: None,
    }
}
