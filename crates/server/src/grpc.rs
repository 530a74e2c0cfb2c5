//! The gRPC interface: `proto/quorate.proto`, on the port of the HTTP interface.
//!
//! Each method names its route in the `.proto` file. A call becomes a request to that route, and the JSON of the answer becomes the message. So both interfaces
//! have the same operations, access rules and errors. Only the streams have code of their own.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum_core::body::Body;
use axum_core::extract::Request;
use axum_core::response::Response;
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::http::{HeaderMap, HeaderName, Method, header};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use prost::Message as _;
use prost_reflect::{DeserializeOptions, DynamicMessage, MessageDescriptor, SerializeOptions};
use quorate_api::access::Role;
use quorate_api::feed::EventFilter;
use quorate_api::header::{
    BAGGAGE, IDEMPOTENCY_KEY, QUORATE_ACTOR, QUORATE_AGE_MS, QUORATE_REQUEST, QUORATE_SIGNATURE, TRACEPARENT,
};
use quorate_api::problem::{MEDIA_TYPE, Problem};
use serde_json::{Map, Value};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::BoxStream;
use tonic::server::Grpc;
use tonic::{Code, Status, Streaming};
use tonic_prost::ProstCodec;
use tower::{ServiceExt, service_fn};

use crate::access::Identity;
use crate::admission::MAX_PUBLIC_BODY_BYTES;
use crate::app::App;
use crate::call::{Call, overloaded};
use crate::connection::{Connection, Held};
use crate::feed::Reader;
use crate::grpc_body::{MessageLimits, RequestBody, ResponseBody};
use crate::interrupt::Interrupt;
use crate::lines::{Answers, Intake, lines};
use crate::messages::{Empty, Line, Outcome, Part};
use crate::problem::Failure;
use crate::proto::{OBJECTS, Others, SERVICE, Unary, plain};
use crate::task::boxed;
use crate::watch::{may_read, problem};
use crate::{access, admission, backup};

/// Whether the content type of a request is gRPC.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let media_type = headers.get(header::CONTENT_TYPE);
    media_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

/// The context of one gRPC call: server state, connection, headers and timeout.
#[derive(Clone)]
struct Caller {
    app: App,
    connection: Arc<Connection>,
    headers: HeaderMap,
    /// The client's timeout, from the header `grpc-timeout`.
    left: Option<Duration>,
    identity: Option<Identity>,
}

/// A gRPC method.
enum Rpc {
    Unary(Unary),
    Watch(Unary),
    ProposeAll,
    Backup,
    HealthCheck,
    HealthWatch,
    Reflection,
}

impl Rpc {
    fn find(path: &str) -> Option<Rpc> {
        match (path.strip_prefix(SERVICE), path) {
            (Some("ProposeAll"), _) => Some(Rpc::ProposeAll),
            (Some("Backup"), _) => Some(Rpc::Backup),
            (Some("Watch"), _) => Unary::find("Watch").map(Rpc::Watch),
            (Some(name), _) => Unary::find(name).map(Rpc::Unary),
            (None, "/grpc.health.v1.Health/Check") => Some(Rpc::HealthCheck),
            (None, "/grpc.health.v1.Health/Watch") => Some(Rpc::HealthWatch),
            (None, "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo") => Some(Rpc::Reflection),
            (None, _) => None,
        }
    }

    /// The role that the method needs, if the head of the call is enough to tell. Health is public like the probes; reflection needs the same role as
    /// the OpenAPI document.
    fn required_role(&self) -> Option<Role> {
        match self {
            Rpc::Watch(_) | Rpc::Reflection => Some(Role::Reader),
            Rpc::ProposeAll => Some(Role::Proposer),
            Rpc::Backup => Some(Role::Operator),
            Rpc::Unary(_) | Rpc::HealthCheck | Rpc::HealthWatch => None,
        }
    }

    fn limits(&self, app: &App) -> MessageLimits {
        let is_small = matches!(self, Rpc::HealthCheck | Rpc::HealthWatch | Rpc::Reflection);
        MessageLimits {
            max_bytes: if is_small { MAX_PUBLIC_BODY_BYTES } else { app.limits.max_body_bytes },
            timeout: app.timeouts.body,
            is_client_stream: matches!(self, Rpc::ProposeAll | Rpc::Reflection),
        }
    }
}

/// Answers a gRPC request.
pub(crate) async fn answer(app: App, connection: Arc<Connection>, request: Request) -> Response {
    let begin = Instant::now();
    admit(&app, &connection, request).await.unwrap_or_else(|failure| {
        let problem = failure.into_problem();
        app.telemetry.count_request(&Method::POST, "grpc", problem.meaning().status, begin.elapsed());
        status(&problem).into_http()
    })
}

/// Runs the admission checks on the head of a call, before any message is read, and then the method.
async fn admit(app: &App, connection: &Arc<Connection>, request: Request) -> Result<Response, Failure> {
    let mut exchange = connection.begin();
    admission::check_head(app, &mut exchange, &request)?;
    let (mut head, body) = request.into_parts();
    let Some(rpc) = Rpc::find(head.uri.path()) else {
        return Ok(Status::unimplemented(format!("there is no method {}", head.uri.path())).into_http());
    };
    let mut identity = None;
    if let Some(role) = rpc.required_role() {
        access::authorize(app, connection, &mut head, "", role).await?;
    } else if let Rpc::Unary(_) = rpc {
        // The route checks the role later, because it can depend on the machine that the message names.
        identity = access::authenticate(app, connection, &head).await?;
    }
    let limits = rpc.limits(app);
    let request = |head, interrupt| {
        let body = RequestBody::new(body, limits, connection.hold(), interrupt);
        hyper::Request::from_parts(head, tonic::body::Body::new(body))
    };
    let is_stream = !matches!(rpc, Rpc::Unary(_) | Rpc::HealthCheck);
    let (response, interrupt) = if is_stream {
        if !exchange.grow(STREAM_BUFFER_BYTES) {
            return Err(overloaded());
        }
        let call = Call::new(connection, "", head.clone())?;
        let interrupt = Interrupt::register(app, &call)?;
        // A batch ends by itself, after it has responded to the lines that it took.
        let cut = Some(interrupt.clone()).filter(|_| !matches!(rpc, Rpc::ProposeAll));
        let context = StreamContext { app: app.clone(), call: Arc::new(call), interrupt: interrupt.clone() };
        (interrupt.guard(context.open(rpc, request(head, cut.clone()))).await?, cut)
    } else if let Rpc::Unary(unary) = rpc {
        let caller = Caller {
            app: app.clone(),
            connection: Arc::clone(connection),
            headers: forwarded(&head.headers),
            left: head.headers.get("grpc-timeout").and_then(|text| read_timeout(text.to_str().ok()?)),
            identity,
        };
        let (codec, unary) = (unary.codec(), Arc::new(unary));
        let service = service_fn(move |request: tonic::Request<DynamicMessage>| {
            let (caller, unary) = (caller.clone(), Arc::clone(&unary));
            async move { unary.ask(&caller, request.into_inner()).await }
        });
        (Grpc::new(codec).unary(service, request(head, None)).await, None)
    } else {
        let Ok(response) = others(app).health.oneshot(request(head, None)).await;
        (response, None)
    };
    let timeout = app.timeouts.response;
    Ok(response.map(|body| Body::new(ResponseBody::new(body, exchange, timeout, is_stream, interrupt))))
}

fn others(app: &App) -> Others {
    app.grpc.get_or_init(|| Others::start(app.node.clone(), app.stopping.clone())).clone()
}

/// The context of an admitted streaming call.
#[derive(Clone)]
struct StreamContext {
    app: App,
    call: Arc<Call>,
    interrupt: Interrupt,
}

impl StreamContext {
    async fn open(
        self,
        rpc: Rpc,
        request: hyper::Request<tonic::body::Body>,
    ) -> hyper::Response<tonic::body::Body> {
        let standard = match rpc {
            Rpc::ProposeAll => {
                let service = service_fn(move |request| propose_all(self.clone(), request));
                return Grpc::new(ProstCodec::<Outcome, Line>::default()).streaming(service, request).await;
            }
            Rpc::Backup => {
                let service = service_fn(move |_: tonic::Request<Empty>| backup(self.clone()));
                return Grpc::new(ProstCodec::<Part, Empty>::default())
                    .server_streaming(service, request)
                    .await;
            }
            Rpc::Watch(method) => {
                let (codec, output) = (method.codec(), method.output);
                let service = service_fn(move |request| watch(self.clone(), output.clone(), request));
                return Grpc::new(codec).server_streaming(service, request).await;
            }
            Rpc::HealthWatch => others(&self.app).health,
            Rpc::Reflection => others(&self.app).reflection,
            Rpc::Unary(_) | Rpc::HealthCheck => unreachable!("the method is not a stream"),
        };
        let Ok(response) = standard.oneshot(request).await;
        response
    }
}

/// Selects the gRPC metadata that is passed on as headers to the HTTP handlers.
fn forwarded(headers: &HeaderMap) -> HeaderMap {
    const SAME: [&str; 8] = [
        "authorization",
        IDEMPOTENCY_KEY,
        QUORATE_REQUEST,
        QUORATE_AGE_MS,
        QUORATE_ACTOR,
        QUORATE_SIGNATURE,
        TRACEPARENT,
        BAGGAGE,
    ];
    let mut same = HeaderMap::new();
    for name in SAME {
        for value in headers.get_all(name) {
            same.append(HeaderName::from_static(name), value.clone());
        }
    }
    same
}

/// Reads the header `grpc-timeout`: at most eight digits and a unit.
fn read_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let count: u64 = digits.parse().ok().filter(|_| digits.len() <= 8)?;
    Some(match unit {
        "H" => Duration::from_secs(3_600 * count),
        "M" => Duration::from_secs(60 * count),
        "S" => Duration::from_secs(count),
        "m" => Duration::from_millis(count),
        "u" => Duration::from_micros(count),
        "n" => Duration::from_nanos(count),
        _ => return None,
    })
}

impl Unary {
    fn codec(&self) -> DynamicCodec {
        DynamicCodec(self.input.clone())
    }

    /// Translates the gRPC message into a request to the method's HTTP route, and the answer back into a message.
    async fn ask(
        &self,
        caller: &Caller,
        message: DynamicMessage,
    ) -> Result<tonic::Response<DynamicMessage>, Status> {
        let mut fields = to_json(&message)?;
        // Only the translated request counts against the memory budget from here on.
        drop(message);
        let (target, body) = self.route.split_once(" <").map_or((&*self.route, None), |(a, b)| (a, Some(b)));
        let (method, target) = target.split_once(' ').unwrap_or_default();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut uri = String::new();
        for part in path.split_inclusive('/') {
            let name = part.trim_end_matches('/').strip_prefix('{').and_then(|name| name.strip_suffix('}'));
            match name {
                Some(name) => {
                    uri.push_str(&encoded(&plain(fields.remove(name))));
                    uri.push_str(&part[name.len() + 2..]);
                }
                None => uri.push_str(part),
            }
        }
        let mut separator = '?';
        for name in query.split(',').filter(|name| !name.is_empty()) {
            let mut value = fields.remove(name);
            if name == "timeout" && value.is_none() {
                value = caller.left.map(|left| format!("{}ms", left.as_millis().max(1)).into());
            }
            if let Some(value) = value {
                uri.push_str(&format!("{separator}{name}={}", encoded(&plain(Some(value)))));
                separator = '&';
            }
        }
        let body = match body {
            Some(name) => plain(fields.remove(name)),
            // A message whose fields all have their default values is still a body.
            None if fields.is_empty() && matches!(method, "GET" | "DELETE") => String::new(),
            None => Value::Object(fields).to_string(),
        };
        let method = Method::from_bytes(method.as_bytes()).map_err(|_| Status::internal("a route"))?;
        let (problem, body) = caller.ask(method, &uri, body).await?;
        if let Some(problem) = problem {
            return Err(status(&problem));
        }
        let value = serde_json::from_slice(&body).map_err(|error| Status::internal(error.to_string()))?;
        from_json(&self.output, value).map(tonic::Response::new)
    }
}

impl Caller {
    fn request(&self, method: Method, uri: &str, body: Body) -> Result<Request, Status> {
        let mut request = Request::new(body);
        *request.method_mut() = method;
        *request.uri_mut() = uri
            .parse()
            .map_err(|_| Status::invalid_argument("a field has a value that is not valid in a URL"))?;
        if let Some(identity) = &self.identity {
            request.extensions_mut().insert(identity.clone());
        }
        request.headers_mut().extend(self.headers.clone());
        let json = header::HeaderValue::from_static("application/json");
        request.headers_mut().insert(header::CONTENT_TYPE, json);
        Ok(request)
    }

    /// Sends a request to the HTTP interface. Returns the error that the response reports, if any, and the response body.
    async fn ask(&self, method: Method, uri: &str, body: String) -> Result<(Option<Problem>, Bytes), Status> {
        let request = self.request(method, uri, Body::from(body))?;
        let answer = admission::answer(&self.app, &self.connection, request).await;
        let is_problem = answer.headers().get(header::CONTENT_TYPE).is_some_and(|found| found == MEDIA_TYPE);
        let body = answer.into_body().collect().await.map_err(|error| Status::internal(error.to_string()))?;
        let body = body.to_bytes();
        let problem = is_problem.then(|| serde_json::from_slice(&body)).transpose();
        Ok((problem.map_err(|error| Status::internal(error.to_string()))?, body))
    }
}

/// The response stream of a streaming gRPC method.
type Stream<T> = ReceiverStream<Result<T, Status>>;

async fn propose_all(
    StreamContext { app, call, interrupt }: StreamContext,
    request: tonic::Request<Streaming<Line>>,
) -> Result<tonic::Response<Stream<Outcome>>, Status> {
    let (mut intake, answers) =
        lines(&app, &call, interrupt.clone()).map_err(|failure| status(&failure.into_problem()))?;
    let (sender, received) = mpsc::channel(MAX_STREAM_LEN);
    // The two tasks spawned below cannot leak: both end when the client's connection closes.
    let (failed, failure) = oneshot::channel();
    tokio::spawn(boxed(async move {
        match interrupt.guard(take(&call.connection, request.into_inner(), &mut intake)).await {
            Ok(Ok(())) => {}
            Ok(Err(status)) => drop(failed.send(status)),
            Err(reason) => intake.finish(Err(reason)),
        }
    }));
    tokio::spawn(boxed(give(answers, sender, failure)));
    Ok(tonic::Response::new(ReceiverStream::new(received)))
}

/// Reads proposals from the gRPC stream and passes them to `intake`. An unreadable message ends the stream with an error.
async fn take(
    connection: &Arc<Connection>,
    mut lines: Streaming<Line>,
    intake: &mut Intake,
) -> Result<(), Status> {
    let mut number = 0;
    while let Some(line) = lines.message().await? {
        number += 1;
        let mut held = connection.hold();
        let has_room = held.grow(line.encoded_len());
        let line = if has_room { line.read() } else { Err(overloaded()) };
        if !intake.take([(number, (line, held))]).await {
            return Ok(());
        }
    }
    intake.finish(Ok(()));
    Ok(())
}

async fn give(
    mut answers: Answers,
    sender: mpsc::Sender<Result<Outcome, Status>>,
    failure: oneshot::Receiver<Status>,
) {
    while let Some(answer) = answers.next().await {
        if sender.send(Ok(answer.into())).await.is_err() {
            return;
        }
    }
    // The status is OK only if every message of the client has a response.
    if let Some(status) = failure.await.ok().or_else(|| answers.end().error.as_ref().map(status)) {
        let _ = sender.send(Err(status)).await;
    }
}

async fn watch(
    StreamContext { app, call, interrupt }: StreamContext,
    output: MessageDescriptor,
    request: tonic::Request<DynamicMessage>,
) -> Result<tonic::Response<BoxStream<DynamicMessage>>, Status> {
    let mut fields = to_json(request.get_ref())?;
    let from = fields.remove("from").map(|from| plain(Some(from)).parse()).transpose();
    let from =
        from.map_err(|error: quorate_api::feed::PositionError| Status::invalid_argument(error.to_string()))?;
    let filter: EventFilter =
        serde_json::from_value(Value::Object(fields)).map_err(|error| Status::internal(error.to_string()))?;
    let place = app.place(from).await.map_err(|failure| status(&failure.into_problem()))?;
    let mut reader = Reader::new(&app, filter, place);
    let (sender, received) = mpsc::channel::<(Result<DynamicMessage, Status>, Held)>(MAX_WATCH_LEN);
    let send = async move {
        loop {
            let event = tokio::select! {
                event = reader.next() => event,
                () = sender.closed() => return,
            };
            let mut held = call.connection.hold();
            let message = match event {
                Ok(event) if !may_read(call.caller.as_deref(), &event) => continue,
                Ok(event) => match app.event(&event).map(serde_json::to_value) {
                    Ok(Ok(event)) => from_json(&output, event),
                    _ => continue,
                },
                Err(end) => Err(status(&problem(&end))),
            };
            let message = message.and_then(|message| match held.grow(message.encoded_len()) {
                true => Ok(message),
                false => Err(status(&overloaded().into_problem())),
            });
            let ends = message.is_err();
            if sender.send((message, held)).await.is_err() || ends {
                return;
            }
        }
    };
    // After an interrupt, `ResponseBody` sends the reason.
    tokio::spawn(boxed(async move { drop(interrupt.guard(send).await) }));
    Ok(tonic::Response::new(Box::pin(ReceiverStream::new(received).map(|(message, _held)| message))))
}

async fn backup(context: StreamContext) -> Result<tonic::Response<BoxStream<Part>>, Status> {
    let started = backup::start(&context.app, context.interrupt).await;
    let (_, parts) = started.map_err(|failure| status(&failure.into_problem()))?;
    let parts = ReceiverStream::new(parts)
        .map(|part| part.map(|data| Part { data }).map_err(|error| Status::data_loss(error.to_string())));
    Ok(tonic::Response::new(Box::pin(parts)))
}

/// Converts an error of the HTTP interface into a gRPC status.
pub(crate) fn status(problem: &Problem) -> Status {
    let code = match problem.meaning().status {
        401 => Code::Unauthenticated,
        403 => Code::PermissionDenied,
        404 => Code::NotFound,
        409 => Code::FailedPrecondition,
        410 => Code::OutOfRange,
        429 => Code::ResourceExhausted,
        501 => Code::Unimplemented,
        503 => Code::Unavailable,
        504 => Code::DeadlineExceeded,
        400..=499 => Code::InvalidArgument,
        _ => Code::Internal,
    };
    let errors = problem.errors.iter().take(MAX_STATUS_ERRORS);
    let errors: String = errors.map(|error| format!("; {}: {:.200}", error.path, error.message)).collect();
    let mut status = Status::new(code, format!("{}{errors}; {}", problem.detail, problem.hint));
    let word = |value: Result<Value, serde_json::Error>| plain(value.ok());
    let applied = word(serde_json::to_value(problem.applied));
    for (name, text) in
        [("quorate-code", word(serde_json::to_value(problem.code))), ("quorate-applied", applied)]
    {
        if let Ok(text) = text.parse() {
            status.metadata_mut().insert(name, text);
        }
    }
    status
}

/// The errors of a definition that a status message lists. Clients limit the size of metadata, often to 8 KiB.
const MAX_STATUS_ERRORS: usize = 5;

/// Converts a protobuf message into the JSON fields of the HTTP interface.
fn to_json(message: &DynamicMessage) -> Result<Map<String, Value>, Status> {
    let options = SerializeOptions::new().use_proto_field_name(true).stringify_64_bit_integers(false);
    let value = message.serialize_with_options(serde_json::value::Serializer, &options);
    let mut value = value.map_err(|error| Status::internal(error.to_string()))?;
    read_objects(&mut value)?;
    let Value::Object(fields) = value else { return Err(Status::internal("the message is not an object")) };
    Ok(fields)
}

fn read_objects(value: &mut Value) -> Result<(), Status> {
    match value {
        Value::Array(items) => items.iter_mut().try_for_each(read_objects),
        Value::Object(fields) => fields.iter_mut().try_for_each(|(name, value)| {
            // In a protobuf request, the fields `context` and `data` are strings that contain JSON, so parse them. Do not parse the field
            // `definition`: its text is passed on unchanged, as the body of the HTTP request.
            if !OBJECTS[..2].contains(&name.as_str()) {
                return read_objects(value);
            }
            let text = plain(Some(value.take()));
            let read = quorate_api::strict::check_json(&text).map_err(|error| error.to_string());
            let read = serde_json::from_str(&text)
                .map_err(|error| error.to_string())
                .and_then(|found| read.map(|()| found));
            *value = read
                .map_err(|what| Status::invalid_argument(format!("{name} is not a JSON object: {what}")))?;
            Ok(())
        }),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Ok(()),
    }
}

fn from_json(output: &MessageDescriptor, mut value: Value) -> Result<DynamicMessage, Status> {
    write_objects(&mut value);
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    DynamicMessage::deserialize_with_options(output.clone(), value, &options)
        .map_err(|error| Status::internal(format!("the answer does not fit its message: {error}")))
}

fn write_objects(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(write_objects),
        Value::Object(fields) => {
            for (name, value) in fields {
                if OBJECTS.contains(&name.as_str()) && value.is_object() {
                    *value = Value::String(value.to_string());
                } else {
                    write_objects(value);
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// A gRPC codec for dynamic protobuf messages. It decodes the message type of its descriptor, and encodes any type.
struct DynamicCodec(MessageDescriptor);

impl Codec for DynamicCodec {
    type Encode = DynamicMessage;
    type Decode = DynamicMessage;
    type Encoder = DynamicCodec;
    type Decoder = DynamicCodec;

    fn encoder(&mut self) -> DynamicCodec {
        DynamicCodec(self.0.clone())
    }

    fn decoder(&mut self) -> DynamicCodec {
        DynamicCodec(self.0.clone())
    }
}

impl Encoder for DynamicCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn encode(&mut self, item: DynamicMessage, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        item.encode(out).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for DynamicCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn decode(&mut self, source: &mut DecodeBuf<'_>) -> Result<Option<DynamicMessage>, Status> {
        let read = DynamicMessage::decode(self.0.clone(), source);
        read.map(Some).map_err(|error| Status::invalid_argument(error.to_string()))
    }
}

/// The maximum number of outcomes that a batch buffers for the client.
const MAX_STREAM_LEN: usize = 256;
/// The maximum number of events that a watch buffers for the client.
const MAX_WATCH_LEN: usize = 16;
/// The memory of tonic's encode and decode buffers, which a stream keeps while it is open.
const STREAM_BUFFER_BYTES: usize = 16 << 10;

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;
    use std::time::Duration;

    use hyper::http::Uri;
    use hyper_util::client::legacy::Client;
    use hyper_util::client::legacy::connect::HttpConnector;
    use hyper_util::rt::TokioExecutor;
    use prost::Message as _;
    use prost_reflect::{DynamicMessage, ReflectMessage as _};
    use serde_json::{Value, json};
    use tonic::client::Grpc;
    use tonic::{Code, Request, Status, Streaming};
    use tonic_prost::ProstCodec;

    use super::{DynamicCodec, Line, Outcome, from_json, read_timeout, to_json};
    use crate::config::ServerConfig;
    use crate::connection::{Access, Connection};
    use crate::messages::Expected;
    use crate::proto::{POOL, SERVICE, Unary};
    use crate::routes;
    use crate::routes::tests::Guarded;
    use crate::server::{RunningServer, Server};

    type Stub = Grpc<Client<HttpConnector, tonic::body::Body>>;

    async fn server(directory: &Path) -> (RunningServer, Stub) {
        let mut config = ServerConfig::default();
        config.node.data_dir = directory.to_owned();
        (config.listen.api, config.listen.peer) = ("127.0.0.1:0".to_owned(), "127.0.0.1:0".to_owned());
        config.limits.segment_bytes = 4 << 20;
        config.timeouts.election = Duration::from_millis(50);
        config.timeouts.heartbeat = Duration::from_millis(10);
        let server = Server::start(config).await.unwrap();
        server.node().wait(|status| status.feature_level >= Some(1)).await.unwrap();
        let origin: Uri = format!("http://{}", server.api_address()).parse().unwrap();
        let client = Client::builder(TokioExecutor::new()).http2_only(true).build_http();
        (server, Grpc::with_origin(client, origin))
    }

    fn codec(message: &str) -> DynamicCodec {
        DynamicCodec(POOL.get_message_by_name(&format!("quorate.v1.{message}")).unwrap())
    }

    /// Sends one message and returns the answer, both as JSON.
    async fn ask(stub: &mut Stub, method: &str, fields: Value) -> Result<Value, Status> {
        let unary = Unary::find(method).unwrap();
        let message = from_json(&unary.input, fields).unwrap();
        stub.ready().await.unwrap();
        let path = format!("{SERVICE}{method}").parse().unwrap();
        let answer = stub.unary(Request::new(message), path, DynamicCodec(unary.output.clone())).await?;
        Ok(Value::Object(to_json(answer.get_ref()).unwrap()))
    }

    /// Each gRPC method has an HTTP route, and each route has a gRPC method, except the routes in `only_http`.
    #[test]
    fn both_interfaces_have_the_same_operations() {
        let service = POOL.get_service_by_name(SERVICE.trim_matches('/')).unwrap();
        let mut named: Vec<String> =
            service.methods().map(|method| Unary::find(method.name()).unwrap().route).collect();
        named.retain(|route| !route.is_empty());
        let named = named.iter().map(|route| route.split(['?', '<']).next().unwrap().trim().to_owned());
        let mut named: Vec<String> = named.collect();
        let only_http = [
            "GET /",
            "GET /livez",
            "GET /readyz",
            "GET /metrics",
            "GET /ui",
            "GET /ui/",
            "GET /ui/{file}",
            "GET /openapi.json",
            "GET /v1/machines/{machine}/diagram",
        ];
        named.extend(only_http.map(str::to_owned));
        named.sort();
        named.dedup();
        let mut all = routes::tests::names();
        all.sort();
        assert_eq!(named, all);
    }

    #[tokio::test]
    async fn calls_have_the_answers_and_errors_of_the_http_interface() {
        let directory = tempfile::tempdir().unwrap();
        let (server, mut stub) = server(directory.path()).await;
        let definition = r#"{"format":1,"machine":"bill","version":1,"initial":"New","context":{"n":{"type":"int"}},"states":{"New":{"on":{"pay":"Paid"}},"Paid":{"type":"final"}}}"#;
        let defined =
            ask(&mut stub, "Define", json!({ "machine": "bill", "definition": definition })).await.unwrap();
        assert_eq!((&defined["version"], &defined["created"]), (&json!(1), &json!(true)));
        let large = 9_007_199_254_740_993_u64;
        let create = json!({ "machine": "bill", "id": "a/1", "context": format!(r#"{{"n":{large}}}"#) });
        assert_eq!(ask(&mut stub, "Create", create).await.unwrap()["outcome"], "created");
        let propose = |event: &str| json!({ "machine": "bill", "id": "a/1", "event": event, "expect": { "revision": 1 } });
        let rejected = ask(&mut stub, "Propose", propose("payy")).await.unwrap();
        assert_eq!((&rejected["code"], &rejected["allowed"]), (&json!("unknown_event"), &json!(["pay"])));
        let paid = ask(&mut stub, "Propose", propose("pay")).await.unwrap();
        assert_eq!(
            (&paid["outcome"], &paid["to"], &paid["revision"]),
            (&json!("committed"), &json!("Paid"), &json!(2))
        );
        let found = ask(&mut stub, "Get", json!({ "machine": "bill", "id": "a/1" })).await.unwrap();
        assert_eq!((&found["final"], &found["context"]["n"]), (&json!(true), &json!(large)));
        let counts = ask(&mut stub, "Count", json!({ "machine": "bill" })).await.unwrap();
        assert_eq!(counts["states"], json!({ "New": 0, "Paid": 1 }));
        let error = ask(&mut stub, "Get", json!({ "machine": "bil", "id": "1" })).await.unwrap_err();
        assert_eq!(
            (error.code(), error.metadata().get("quorate-code").unwrap().to_str().unwrap()),
            (Code::NotFound, "machine_not_found")
        );
        assert!(error.message().contains("did you mean \"bill\"?"), "{error}");
        let error =
            ask(&mut stub, "Create", json!({ "machine": "bill", "context": "[1]" })).await.unwrap_err();
        assert_eq!(error.code(), Code::InvalidArgument, "{error}");
        let cluster = ask(&mut stub, "GetCluster", json!({})).await.unwrap();
        assert_eq!(cluster["members"][0]["role"], "leader", "{cluster}");
        server.shutdown().await;
    }

    /// Regression test: a rejected `Migrate` returned OK with an empty message, and a rejected `Define` did not say what was wrong.
    #[tokio::test]
    async fn no_method_hides_a_rejection() {
        let directory = tempfile::tempdir().unwrap();
        let (server, mut stub) = server(directory.path()).await;
        let step = json!({ "machine": "none", "id": "1", "event": "go", "state": "A" });
        let mut fields = step.clone();
        fields["steps"] = json!([step]);
        for method in ["Create", "Propose", "Transact", "Take", "Delete", "DeleteMachine"] {
            let answer = ask(&mut stub, method, fields.clone()).await.unwrap();
            assert_eq!([&answer["outcome"], &answer["code"]], ["rejected", "machine_not_found"], "{method}");
        }
        let bare = ask(&mut stub, "Create", json!({ "machine": "none" })).await;
        assert!(
            !format!("{bare:?}").contains("EOF"),
            "a message without body fields is an empty object: {bare:?}"
        );
        for method in ["Migrate", "PlanMigration", "Get", "List", "Count", "History", "GetMachine"] {
            let status = ask(&mut stub, method, fields.clone()).await.expect_err(method);
            assert_eq!(status.code(), Code::NotFound, "{method}");
            assert_eq!(status.metadata().get("quorate-code").unwrap(), "machine_not_found", "{method}");
        }
        let definition =
            r#"{"format":1,"machine":"m","version":1,"initial":"A","states":{"A":{"on":{"go":"B"}}}}"#;
        let status =
            ask(&mut stub, "Define", json!({ "machine": "m", "definition": definition })).await.unwrap_err();
        assert!(status.message().contains("states.A.on.go: unknown target"), "{status}");
        server.shutdown().await;
    }

    #[tokio::test]
    async fn a_stream_decides_many_proposals_and_another_one_shows_them() {
        let directory = tempfile::tempdir().unwrap();
        let (server, mut stub) = server(directory.path()).await;
        let watch = from_json(&codec("WatchRequest").0, json!({ "machine": "lifecycle" })).unwrap();
        stub.ready().await.unwrap();
        let path = |method: &str| format!("{SERVICE}{method}").parse().unwrap();
        let events = stub.server_streaming(Request::new(watch), path("Watch"), codec("Event")).await.unwrap();
        let line = |id: u32, event: Option<&str>| Line {
            machine: "lifecycle".to_owned(),
            id: id.to_string(),
            event: event.map(str::to_owned),
            ..Line::default()
        };
        let lines = (0..1_000).flat_map(|id| [line(id, None), line(id, Some("start"))]).collect::<Vec<_>>();
        stub.ready().await.unwrap();
        let codec = ProstCodec::<Line, Outcome>::default();
        let answers =
            stub.streaming(Request::new(tokio_stream::iter(lines)), path("ProposeAll"), codec).await;
        let (mut answers, mut events) = (answers.unwrap().into_inner(), events.into_inner());
        for id in 0..1_000 {
            for (line, outcome) in [(2 * id + 1, "created"), (2 * id + 2, "committed")] {
                let answer = answers.message().await.unwrap().unwrap();
                assert_eq!(
                    (answer.line, answer.outcome.as_deref()),
                    (Some(line), Some(outcome)),
                    "{answer:?}"
                );
            }
        }
        let mut running = 0;
        while running < 1_000 {
            let event = to_json(&events.message().await.unwrap().unwrap()).unwrap();
            running += u32::from(event["to"] == "Running" && event["revision"] == 2);
        }
        assert!(answers.message().await.unwrap().is_none());
        let bytes = stub.ready().await;
        bytes.unwrap();
        // A gRPC health check with an empty request must return status 1 (`SERVING`).
        let check = "/grpc.health.v1.Health/Check".parse().unwrap();
        let codec = ProstCodec::<super::Empty, Serving>::default();
        assert_eq!(
            stub.unary(Request::new(super::Empty {}), check, codec).await.unwrap().get_ref().status,
            1
        );
        server.shutdown().await;
    }

    /// Regression test: a stream whose input the server had stopped reading ended with the status OK.
    #[tokio::test]
    async fn a_stream_of_proposals_that_the_server_cuts_ends_with_an_error() {
        let guarded = Guarded::start(&["proposer", "operator"].map(|grant| grant.parse().unwrap())).await;
        // An empty message every 100 ms, without end.
        let (sender, lines) = tokio::sync::mpsc::channel(1);
        tokio::spawn(async move {
            while sender.send(Line::default()).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
        let codec = ProstCodec::<Line, Outcome>::default();
        let mut responses =
            stream_as_p0(&guarded, "ProposeAll", super::ReceiverStream::new(lines), codec).await;
        let (status, told) =
            guarded.ask("DELETE", "/v1/principals/p0", &[("authorization", "Bearer p1")], "").await;
        assert!(status < 300, "{told}");
        for line in 1.. {
            match responses.message().await.transpose().expect("the stream ends with an error") {
                Ok(response) => assert_eq!(response.line, Some(line)),
                Err(status) => {
                    assert_eq!(status.code(), Code::Unauthenticated);
                    break;
                }
            }
        }
        guarded.server.shutdown().await;
    }

    /// Opens a `Watch` stream as a client with the token `p0`.
    async fn watch_as_p0(guarded: &Guarded) -> Streaming<DynamicMessage> {
        let request = from_json(&codec("WatchRequest").0, json!({})).unwrap();
        stream_as_p0(guarded, "Watch", tokio_stream::once(request), codec("Event")).await
    }

    async fn stream_as_p0<C: super::Codec<Encode: Sync, Decode: Sync>>(
        guarded: &Guarded,
        method: &str,
        messages: impl tokio_stream::Stream<Item = C::Encode> + Send + 'static,
        codec: C,
    ) -> Streaming<C::Decode> {
        let app = guarded.app.clone();
        let connection = Arc::new(Connection::new(Arc::clone(&app.budget), Access::ByCertificate(None)));
        let service = tower::service_fn(move |request: hyper::Request<tonic::body::Body>| {
            let response = super::answer(app.clone(), Arc::clone(&connection), request.map(super::Body::new));
            async move { Ok::<_, Status>(response.await) }
        });
        let mut request = Request::new(messages);
        request.metadata_mut().insert("authorization", "Bearer p0".parse().unwrap());
        let path = format!("{SERVICE}{method}").parse().unwrap();
        Grpc::new(service).streaming(request, path, codec).await.unwrap().into_inner()
    }

    #[tokio::test]
    async fn a_reader_of_one_machine_gets_no_events_of_another_one() {
        let guarded = Guarded::start(&["reader:door", "operator"].map(|grant| grant.parse().unwrap())).await;
        let mut events = watch_as_p0(&guarded).await;
        let operator = [("authorization", "Bearer p1")];
        let create = "/v1/machines/lifecycle/instances";
        assert_eq!(guarded.ask("POST", create, &operator, r#"{"id":"a"}"#).await.0, 201);
        let door =
            r#"{"format":1,"machine":"door","version":1,"initial":"A","states":{"A":{"on":{"x":"A"}}}}"#;
        let (status, told) = guarded.ask("PUT", "/v1/machines/door", &operator, door).await;
        assert!(status < 300, "{told}");
        let event = to_json(&events.message().await.unwrap().unwrap()).unwrap();
        assert_eq!(event["machine"], "door", "{event:?}");
        guarded.server.shutdown().await;
    }

    #[tokio::test]
    async fn a_revoked_token_ends_a_stream_that_always_has_events() {
        let guarded = Guarded::start(&["reader", "operator"].map(|grant| grant.parse().unwrap())).await;
        let mut events = watch_as_p0(&guarded).await;
        let operator = [("authorization", "Bearer p1")];
        let (status, told) = guarded.ask("DELETE", "/v1/principals/p0", &operator, "").await;
        assert!(status < 300, "{told}");
        let begin = std::time::Instant::now();
        for id in 0_u64.. {
            // The time limit is generous, because its only purpose is to end a test that hangs.
            assert!(begin.elapsed() < Duration::from_secs(180), "it still gets events");
            let body = json!({ "id": id.to_string() }).to_string();
            guarded.ask("POST", "/v1/machines/lifecycle/instances", &operator, &body).await;
            tokio::time::sleep(Duration::from_millis(500)).await;
            if let Err(status) = events.message().await {
                assert_eq!(status.code(), Code::Unauthenticated);
                return guarded.server.shutdown().await;
            }
        }
    }

    #[derive(Clone, PartialEq, prost::Message)]
    struct Serving {
        #[prost(int32, tag = "1")]
        status: i32,
    }

    /// If `QUORATE_PROTO_UPDATE` is set, this test regenerates `quorate.bin` from `quorate.proto`. `cargo xtask proto` runs the test in that way.
    #[test]
    fn the_descriptor_is_that_of_the_source() {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("proto");
        let mut compiler = protox::Compiler::new([&directory]).unwrap();
        let compiled =
            compiler.include_imports(true).open_file("quorate.proto").unwrap().encode_file_descriptor_set();
        let file = directory.join("quorate.bin");
        if std::env::var_os("QUORATE_PROTO_UPDATE").is_some() {
            std::fs::write(&file, &compiled).unwrap();
        }
        assert!(std::fs::read(&file).unwrap() == compiled, "run `cargo xtask proto`");
    }

    #[test]
    fn the_messages_of_the_fast_stream_are_those_of_the_source() {
        let text = || Some("x".to_owned());
        let expect = Some(Expected { revision: Some(3), state: text() });
        let (machine, id) = ("m".to_owned(), "i".to_owned());
        let line = Line {
            machine,
            id,
            event: text(),
            to: text(),
            context: text(),
            data: text(),
            expect,
            key: text(),
            request: text(),
        };
        let outcome = Outcome {
            outcome: text(),
            machine: text(),
            id: text(),
            event: text(),
            from: text(),
            to: text(),
            state: text(),
            revision: Some(1),
            version: Some(2),
            index: Some(3),
            term: Some(4),
            code: text(),
            detail: text(),
            hint: text(),
            applied: text(),
            line: Some(5),
        };
        for (name, bytes, count) in
            [("Line", line.encode_to_vec(), 9), ("Outcome", outcome.encode_to_vec(), 16)]
        {
            let descriptor = POOL.get_message_by_name(&format!("quorate.v1.{name}")).unwrap();
            let read = DynamicMessage::decode(descriptor, bytes.as_slice()).unwrap();
            assert_eq!((read.fields().count(), read.unknown_fields().count()), (count, 0), "{name}");
            assert_eq!(read.encode_to_vec(), bytes);
            assert_eq!(read.descriptor().name(), name);
        }
    }

    #[test]
    fn a_deadline_has_digits_and_a_unit() {
        assert_eq!(read_timeout("250m").unwrap().as_millis(), 250);
        assert_eq!(read_timeout("2S").unwrap().as_secs(), 2);
        assert!(["", "S", "123456789S", "5x", "-1S", "é"].iter().all(|text| read_timeout(text).is_none()));
    }
}
