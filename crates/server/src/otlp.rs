//! Sends spans to an OpenTelemetry collector: OTLP 1.x over HTTP with JSON bodies. The export runs in its own task, and no request waits for it: a span
//! is dropped and counted if the queue is full or the collector does not take it (`docs/adr/0028-each-node-exports-its-spans.md`).

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1::handshake;
use hyper::http::{Request, Uri, header};
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use prometheus_client::metrics::counter::Counter;
use quorate::{ProposalTrace, Step, StepKind};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout};

use crate::app::App;
use crate::config::ServerConfig;
use crate::traces::{RequestSpan, TraceContext, random_id};

/// The task that sends the spans of one node to the collector.
pub(crate) struct Export {
    node: u64,
    /// The address of the OpenTelemetry collector: `http://HOST:PORT`.
    endpoint: String,
    requests: Receiver<RequestSpan>,
    proposals: Receiver<ProposalTrace>,
    /// Counts the spans that did not reach the collector.
    dropped: Counter,
}

impl Export {
    /// Spawns the task that exports spans, if a collector is configured. The task ends at shutdown, after the server's last request.
    pub(crate) fn start(app: &App, config: &ServerConfig) -> Option<JoinHandle<()>> {
        let export = Export {
            node: config.node.id,
            endpoint: config.traces.endpoint.clone()?,
            requests: app.tracer.spans(),
            proposals: app.node.traces(),
            dropped: app.telemetry.spans_dropped.clone(),
        };
        Some(tokio::spawn(export.run()))
    }

    async fn run(mut self) {
        let mut batch = Vec::new();
        let mut due = Instant::now();
        let mut failing = None;
        loop {
            let was_empty = batch.is_empty();
            let received = tokio::select! {
                request = self.requests.recv() => request.map(|span| batch.push(request_span(&span))),
                proposal = self.proposals.recv() => proposal.map(|traced| batch.extend(leader_spans(&traced))),
                () = sleep_until(due), if !was_empty => Ok(()),
            };
            if let Err(RecvError::Lagged(count)) = received {
                self.dropped.inc_by(count);
            }
            if was_empty {
                due = Instant::now() + BATCH_TIME;
            }
            let is_last = received == Err(RecvError::Closed);
            if !batch.is_empty() && (is_last || batch.len() >= MAX_BATCH_LEN || Instant::now() >= due) {
                let spans = std::mem::take(&mut batch);
                let count = spans.len() as u64;
                let sent = timeout(SEND_TIMEOUT, self.send(spans)).await;
                let failure = sent.unwrap_or_else(|_| Err("no answer in time".to_owned())).err();
                if failure.is_some() {
                    self.dropped.inc_by(count);
                }
                self.tell(failing.as_ref(), failure.as_ref());
                failing = failure;
            }
            if is_last {
                return;
            }
        }
    }

    /// Logs when the export begins to fail, fails for another reason, or works again.
    fn tell(&self, before: Option<&String>, now: Option<&String>) {
        let endpoint = &self.endpoint;
        match now {
            _ if before == now => {}
            Some(why) => {
                tracing::warn!(endpoint, why, "cannot send traces to the collector: check traces.endpoint")
            }
            None => tracing::info!(endpoint, "the collector accepts traces again"),
        }
    }

    async fn send(&self, spans: Vec<Value>) -> Result<(), String> {
        let resource = [
            attribute("service.name", "quorate"),
            attribute("service.instance.id", format!("n{}", self.node)),
            attribute("service.version", env!("CARGO_PKG_VERSION")),
        ];
        let scopes = json!([{ "scope": { "name": "quorate" }, "spans": spans }]);
        let body =
            json!({ "resourceSpans": [{ "resource": { "attributes": resource }, "scopeSpans": scopes }] });
        let uri: Uri = self.endpoint.parse().map_err(|error| format!("{error}"))?;
        let authority = uri.authority().ok_or("it has no host")?;
        let request = Request::post(format!("{}/v1/traces", uri.path().trim_end_matches('/')))
            .header(header::HOST, authority.as_str())
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::new(Bytes::from(body.to_string())))
            .map_err(|error| error.to_string())?;
        let host = authority.host().trim_matches(['[', ']']);
        let stream = TcpStream::connect((host, authority.port_u16().unwrap_or(80))).await;
        let stream = TokioIo::new(stream.map_err(|error| error.to_string())?);
        let (mut sender, connection) = handshake(stream).await.map_err(|error| error.to_string())?;
        // This block drops `sender` and the response when it finishes. That closes the connection, so `join!` can return.
        let asking = async move { sender.send_request(request).await.map(|answer| answer.status()) };
        let (status, _) = tokio::join!(asking, connection);
        match status {
            Ok(status) if status.is_success() => Ok(()),
            Ok(status) => Err(format!("it answers {status}")),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// The span of a request on the node that received it.
fn request_span(span: &RequestSpan) -> Value {
    let RequestSpan { trace, method, route, status, begin, end } = span;
    let mut attributes = vec![
        attribute("http.request.method", method),
        attribute("http.route", route),
        json!({ "key": "http.response.status_code", "value": { "intValue": status.to_string() } }),
    ];
    attributes.extend(baggage(trace.baggage.as_deref()));
    let status = if *status >= 500 { json!({ "code": 2 }) } else { json!({}) };
    json!({
        "traceId": trace.trace_id,
        "spanId": trace.span_id,
        "parentSpanId": trace.parent_id.as_deref().unwrap_or_default(),
        "name": format!("{method} {route}"),
        "kind": KIND_SERVER,
        "startTimeUnixNano": nanos(*begin),
        "endTimeUnixNano": nanos(*end),
        "attributes": attributes,
        "status": status,
    })
}

/// The spans of a proposal on the leader: one parent span, with child spans for the log write, the acknowledgement of each other node, and the call
/// of the state machine.
fn leader_spans(traced: &ProposalTrace) -> Vec<Value> {
    let ProposalTrace { traceparent, baggage: bag, received, steps } = traced;
    let context = TraceContext::parse(traceparent).filter(|context| context.is_sampled);
    let (Some(context), Some(last), Some(span_id)) = (context, steps.last(), random_id::<8>()) else {
        return Vec::new();
    };
    let leader = last.node;
    let at = |step: &Step| nanos(*received + Duration::from_micros(step.at_us));
    let time = |wanted: &dyn Fn(&StepKind) -> bool| steps.iter().find(|step| wanted(&step.kind)).map(at);
    let appended = time(&|what| matches!(what, StepKind::Appended { .. })).unwrap_or(nanos(*received));
    let committed = time(&|what| *what == StepKind::Committed).unwrap_or_else(|| appended.clone());
    let applied = time(&|what| *what == StepKind::Applied);
    let span = |id: &str, parent: &str, name: &str, begin: &str, end: &str, attributes: Vec<Value>| {
        json!({
            "traceId": context.trace_id, "spanId": id, "parentSpanId": parent, "name": name, "kind": KIND_INTERNAL,
            "startTimeUnixNano": begin, "endTimeUnixNano": end, "attributes": attributes,
        })
    };
    let entry = steps.iter().find_map(|step| {
        let StepKind::Appended { entry } = step.kind else { return None };
        Some(attribute("quorate.entry", entry.to_string()))
    });
    let attributes = entry.into_iter().chain(baggage(bag.as_deref())).collect();
    let end = applied.clone().unwrap_or_else(|| at(last));
    let mut spans = vec![span(&span_id, &context.parent_id, "leader", &nanos(*received), &end, attributes)];
    let mut add = |name: &str, begin: &str, end: &str, node: String| {
        let attributes = vec![attribute("quorate.node", node)];
        spans.extend(random_id::<8>().map(|id| span(&id, &span_id, name, begin, end, attributes)));
    };
    for step in steps {
        let StepKind::Acknowledged { by } = step.kind else { continue };
        let name = if by == leader { "log write".to_owned() } else { format!("follower {by}") };
        add(&name, &appended, &at(step), by.to_string());
    }
    if let Some(applied) = applied {
        add("apply", &committed, &applied, leader.to_string());
    }
    spans
}

/// Converts the entries of a W3C `baggage` header into span attributes. Properties (after `;`) are dropped.
fn baggage(baggage: Option<&str>) -> impl Iterator<Item = Value> {
    baggage.unwrap_or_default().split(',').filter_map(|member| {
        let (key, value) = member.split(';').next()?.split_once('=')?;
        let value = percent_decode_str(value.trim()).decode_utf8_lossy();
        Some(attribute(&format!("baggage.{}", key.trim()), value))
    })
}

fn attribute(key: &str, value: impl AsRef<str>) -> Value {
    json!({ "key": key, "value": { "stringValue": value.as_ref() } })
}

/// A time in nanoseconds since 1970. OTLP writes 64-bit numbers as texts.
fn nanos(time: SystemTime) -> String {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos().to_string()
}

/// The kinds of spans in OTLP.
const KIND_INTERNAL: u8 = 1;
const KIND_SERVER: u8 = 2;
/// A batch of spans is sent to the OpenTelemetry collector when it has this many spans, or after `BATCH_TIME`.
const MAX_BATCH_LEN: usize = 512;
const BATCH_TIME: Duration = Duration::from_millis(500);
/// The timeout for sending one batch of spans to the collector.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
