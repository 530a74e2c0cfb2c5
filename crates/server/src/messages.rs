//! Static types for the messages of the gRPC streams, which are faster than dynamic messages. A test compares them with `quorate.proto`.

use bytes::Bytes;
use quorate_api::batch::{BatchAnswer, LineResponse, Mutation};
use quorate_api::outcome;
use quorate_api::proposal::Expect;
use serde_json::{Map, Value};

use crate::problem::Failure;
use crate::proto::plain;

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Empty {}

/// One proposal or creation in the gRPC stream `ProposeAll`. A test compares this type with the `.proto` file.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Line {
    #[prost(string, tag = "1")]
    pub(crate) machine: String,
    #[prost(string, tag = "2")]
    pub(crate) id: String,
    #[prost(string, optional, tag = "3")]
    pub(crate) event: Option<String>,
    #[prost(string, optional, tag = "4")]
    pub(crate) to: Option<String>,
    #[prost(string, optional, tag = "5")]
    pub(crate) context: Option<String>,
    #[prost(string, optional, tag = "6")]
    pub(crate) data: Option<String>,
    #[prost(message, optional, tag = "7")]
    pub(crate) expect: Option<Expected>,
    #[prost(string, optional, tag = "8")]
    pub(crate) key: Option<String>,
    #[prost(string, optional, tag = "9")]
    pub(crate) request: Option<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Expected {
    #[prost(uint64, optional, tag = "1")]
    pub(crate) revision: Option<u64>,
    #[prost(string, optional, tag = "2")]
    pub(crate) state: Option<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Outcome {
    #[prost(string, optional, tag = "1")]
    pub(crate) outcome: Option<String>,
    #[prost(string, optional, tag = "2")]
    pub(crate) machine: Option<String>,
    #[prost(string, optional, tag = "3")]
    pub(crate) id: Option<String>,
    #[prost(string, optional, tag = "4")]
    pub(crate) event: Option<String>,
    #[prost(string, optional, tag = "5")]
    pub(crate) from: Option<String>,
    #[prost(string, optional, tag = "6")]
    pub(crate) to: Option<String>,
    #[prost(string, optional, tag = "7")]
    pub(crate) state: Option<String>,
    #[prost(uint64, optional, tag = "8")]
    pub(crate) revision: Option<u64>,
    #[prost(uint64, optional, tag = "9")]
    pub(crate) version: Option<u64>,
    #[prost(uint64, optional, tag = "10")]
    pub(crate) index: Option<u64>,
    #[prost(uint64, optional, tag = "11")]
    pub(crate) term: Option<u64>,
    #[prost(string, optional, tag = "12")]
    pub(crate) code: Option<String>,
    #[prost(string, optional, tag = "13")]
    pub(crate) detail: Option<String>,
    #[prost(string, optional, tag = "14")]
    pub(crate) hint: Option<String>,
    #[prost(string, optional, tag = "15")]
    pub(crate) applied: Option<String>,
    #[prost(uint64, optional, tag = "22")]
    pub(crate) line: Option<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Part {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) data: Bytes,
}

impl Line {
    pub(crate) fn read(self) -> Result<Mutation, Failure> {
        let object = |name: &str, text: Option<String>| -> Result<Option<Map<String, Value>>, Failure> {
            let Some(text) = text else { return Ok(None) };
            let hint = "write a JSON object with each key once";
            quorate_api::strict::check_json(&text)
                .map_err(|error| Failure::invalid_argument(error.to_string(), hint))?;
            let read = serde_json::from_str(&text).map(Some);
            read.map_err(|error| {
                Failure::invalid_argument(format!("{name} is not a JSON object: {error}"), hint)
            })
        };
        let Line { machine, id, event, to, context, data, expect, key, request } = self;
        let expect = expect.map(|Expected { revision, state }| Expect { revision, state });
        let (context, data) = (object("context", context)?, object("data", data)?);
        Ok(Mutation { machine, id, event, to, context, data, expect, key, request })
    }
}

impl From<LineResponse> for Outcome {
    fn from(response: LineResponse) -> Outcome {
        Outcome { line: Some(response.line), ..response.answer.into() }
    }
}

impl From<BatchAnswer> for Outcome {
    fn from(answer: BatchAnswer) -> Outcome {
        let word = |word: &str| Some(word.to_owned());
        match answer {
            BatchAnswer::Outcome(outcome::Outcome::Created(created)) => Outcome {
                outcome: word("created"),
                machine: Some(created.machine),
                id: Some(created.id),
                state: Some(created.state),
                revision: Some(created.revision),
                version: Some(created.version),
                index: Some(created.index),
                term: Some(created.term),
                ..Outcome::default()
            },
            BatchAnswer::Outcome(outcome::Outcome::Committed(committed)) => Outcome {
                outcome: word("committed"),
                event: Some(committed.event),
                from: Some(committed.from),
                to: Some(committed.to),
                revision: Some(committed.revision),
                version: Some(committed.version),
                index: Some(committed.index),
                term: Some(committed.term),
                ..Outcome::default()
            },
            BatchAnswer::Outcome(outcome::Outcome::Ignored(ignored)) => Outcome {
                outcome: word("ignored"),
                event: Some(ignored.event),
                state: Some(ignored.state),
                revision: Some(ignored.revision),
                version: Some(ignored.version),
                index: Some(ignored.index),
                term: Some(ignored.term),
                ..Outcome::default()
            },
            BatchAnswer::Outcome(outcome::Outcome::Rejected(rejection)) => Outcome {
                outcome: word("rejected"),
                code: word(rejection.code.as_str()),
                detail: Some(rejection.detail),
                state: rejection.state,
                revision: rejection.revision,
                version: rejection.version,
                index: rejection.index,
                term: rejection.term,
                ..Outcome::default()
            },
            BatchAnswer::Problem(problem) => Outcome {
                code: Some(plain(serde_json::to_value(problem.code).ok())),
                detail: Some(problem.detail),
                hint: Some(problem.hint),
                applied: Some(plain(serde_json::to_value(problem.applied).ok())),
                ..Outcome::default()
            },
        }
    }
}
