//! Sends a single write, which may become a line of a request that it shares with others.

use quorate_api::header::{
    BAGGAGE, IDEMPOTENCY_KEY, QUORATE_ACTOR, QUORATE_REQUEST, TRACEPARENT, TraceContext,
};
use quorate_api::instance::CreateInstance;
use quorate_api::problem::WasApplied;
use quorate_api::proposal::Propose;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::ClientError;
use crate::client::decode;
use crate::http::{Operation, trace};
use crate::operations::draft::Draft;
use crate::sharing::format::{Format, Item};

/// A [`Mutation`](quorate_api::batch::Mutation), made of the path, the body and the headers of a
/// single write.
#[derive(Serialize)]
struct Line<'a, F> {
    machine: &'a str,
    #[serde(flatten)]
    fields: F,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    request: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    actor: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    trace: Option<TraceContext>,
}

#[derive(Serialize)]
pub(super) struct CreationFields {
    pub(super) generate_id: bool,
    #[serde(flatten)]
    pub(super) body: CreateInstance,
}

#[derive(Serialize)]
pub(super) struct ProposalFields {
    pub(super) id: String,
    #[serde(flatten)]
    pub(super) body: Propose,
}

/// `fields` are the id and the body of `operation`, or `None` if a line cannot express them.
pub(super) async fn send<T: DeserializeOwned>(
    draft: &Draft,
    mut operation: Operation,
    fields: Option<impl Serialize>,
) -> Result<T, ClientError> {
    let Draft { client, machine, .. } = draft;
    // A write without a request id would keep the others from being retried and hedged.
    let Some(fields) = fields.filter(|_| operation.idempotent && !machine.is_empty()) else {
        return Box::pin(client.call(&operation)).await;
    };
    let numbered = if draft.request_id.is_none() { client.number_write().await } else { None };
    if let Some(numbered) = &numbered {
        operation.headers.retain(|(name, _)| name != IDEMPOTENCY_KEY);
        operation = operation.header(QUORATE_REQUEST, &numbered.request.to_string())?;
    }
    let inherited = trace::current().filter(|_| operation.header_value(TRACEPARENT).is_none());
    let operation = operation.with_trace(inherited.as_deref());
    let trace = TraceContext {
        traceparent: operation.header_value(TRACEPARENT).map(str::to_owned),
        tracestate: inherited.and_then(|trace| trace.tracestate),
        baggage: operation.header_value(BAGGAGE).map(str::to_owned),
    };
    let item = Item::new(&Line {
        machine,
        fields,
        key: operation.header_value(IDEMPOTENCY_KEY),
        request: operation.header_value(QUORATE_REQUEST),
        actor: operation.header_value(QUORATE_ACTOR),
        trace: (trace != TraceContext::default()).then_some(trace),
    })?;
    let response = client.send_shared(Format::Writes, operation, item).await;
    if let (Some(numbered), Err(error)) = (numbered, &response)
        && let Some(problem) = error.problem()
    {
        numbered.on_problem(problem);
    }
    decode(&response?, WasApplied::Unknown)
}
