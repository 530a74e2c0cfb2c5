//! One method for each route of the HTTP interface.

pub(crate) mod backup;
pub(crate) mod batch;
pub(crate) mod watch;

use std::borrow::Cow;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hyper::Method;
use hyper::header::{HeaderName, HeaderValue};
use quorate_api::access::{AddPrincipal, PrincipalChanged, PrincipalList};
use quorate_api::cluster::{
    AddMember, ClusterStatus, Health, LeaderIs, MemberAdded, MemberChanged, NodeConfig, OpenSession,
    SessionOpened, Transfer,
};
use quorate_api::definition::{DefinitionApplied, MachineDefinition, MachineList};
use quorate_api::header::{
    BAGGAGE, IDEMPOTENCY_KEY, QUORATE_ACTOR, QUORATE_REQUEST, QUORATE_SIGNATURE, SessionRequest, TRACEPARENT,
    check_key, format_session,
};
use quorate_api::history::HistoryPage;
use quorate_api::instance::{Count, CreateInstance, Instance, ListPage};
use quorate_api::migration::{MigrationBatch, MigrationPlan};
use quorate_api::outcome::{Answer, Outcome};
use quorate_api::proposal::Propose;
use quorate_api::signed::AddKey;
use quorate_api::take::{DeletedMachine, Deletion, Take, TakeOutcome};
use quorate_api::transaction::{Transaction, TransactionOutcome};
use quorate_api::webhooks::{SetWebhook, WebhookChanged, WebhookList};
use serde::Serialize;

use crate::auth::signing::{SignedProposal, SigningKey};
use crate::client::{Client, read};
use crate::error::ClientError;
use crate::http::Operation;
use crate::retry::policy::random_id;

/// The id of a write. If the same write is sent again with the same id, it is applied once, and the client gets the first answer again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RequestId {
    /// An idempotency key, sent in the header `Idempotency-Key`. The cluster stores the answer for retries until newer answers evict it.
    Key(String),
    /// A sequence number in an open session, sent in the header `Quorate-Request`.
    Session(SessionRequest),
}

impl RequestId {
    /// Creates a request id that is a random idempotency key.
    pub fn random() -> RequestId {
        RequestId::Key(random_key())
    }
}

pub(crate) fn random_key() -> String {
    format!("{:032x}", random_id())
}

/// The file format of a machine definition.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum DefinitionFormat {
    /// The definition is written in TOML (media type `application/toml`).
    Toml,
    /// The definition is written in JSON (media type `application/json`).
    Json,
}

/// Options of a write.
#[derive(Clone, Default, Debug)]
pub struct WriteOptions {
    /// The id that lets the cluster recognise a retry. If it is `None`, see [`ClientConfig::generate_keys`](crate::ClientConfig::generate_keys).
    pub request_id: Option<RequestId>,
    /// The time since this request was first sent; zero unless you repeat an earlier call.
    /// The cluster forgets old idempotency keys. It uses the age to refuse a retry whose key it may have forgotten.
    /// If a repeated call omits the age, the key prevents duplicates only for 30 s.
    pub age: Duration,
    /// The name of the caller, for the history.
    pub actor: Option<String>,
    /// Whether the answer should list the steps that the proposal went through in the cluster, with their times.
    pub explain: bool,
    /// The W3C trace context (`traceparent`) of the caller's span, so that the spans of the cluster are in the same trace.
    pub traceparent: Option<String>,
    /// The W3C baggage of the trace: `key=value,...`.
    pub baggage: Option<String>,
}

/// The filter and the page of a list of instances.
#[derive(Clone, Default, Debug)]
pub struct ListQuery {
    /// Only instances in this state.
    pub state: Option<String>,
    /// Only instances that have been in their state for at least this time, the oldest first.
    pub older_than: Option<Duration>,
    /// Only instances that fulfil this condition, as in `ctx.amount > 100`.
    pub condition: Option<String>,
    /// The maximum number of instances on the page.
    pub limit: Option<u32>,
    /// The cursor of the previous page.
    pub cursor: Option<String>,
}

/// The maximum time for which one request of `take` waits for an instance. A longer wait is split into several requests.
const MAX_WAIT: Duration = Duration::from_millis(800);

impl Client {
    /// `PUT /v1/machines/{machine}`: applies a machine definition. The call is idempotent, so the client retries it after a failure.
    ///
    /// # Errors
    /// See [`ClientError`]. A definition with errors is `Refused`, and the problem lists the errors.
    pub async fn apply(
        &self,
        machine: &str,
        format: DefinitionFormat,
        text: String,
    ) -> Result<DefinitionApplied, ClientError> {
        let content_type = match format {
            DefinitionFormat::Toml => "application/toml",
            DefinitionFormat::Json => "application/json",
        };
        let path = format!("/v1/machines/{}", encode(machine));
        let body = Bytes::from(text);
        let call = Operation { content_type, body, idempotent: true, ..call(Method::PUT, path) };
        self.call(&call).await
    }

    /// `GET /v1/machines`: one page of the list of machines.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn machines(
        &self,
        limit: Option<u32>,
        cursor: Option<String>,
    ) -> Result<MachineList, ClientError> {
        let limit = limit.map(|limit| limit.to_string());
        let path = with_query("/v1/machines".to_owned(), &[("limit", limit), ("cursor", cursor)]);
        self.call(&call(Method::GET, path)).await
    }

    /// `GET /v1/machines/{machine}`: one definition, by default the newest version.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn machine(
        &self,
        machine: &str,
        version: Option<u64>,
    ) -> Result<MachineDefinition, ClientError> {
        let version = version.map(|version| version.to_string());
        let path = with_query(format!("/v1/machines/{}", encode(machine)), &[("version", version)]);
        self.call(&call(Method::GET, path)).await
    }

    /// `POST /v1/machines/{machine}/instances`: creates an instance.
    ///
    /// # Errors
    /// See [`ClientError`]. A rejection is an answer and not an error.
    pub async fn create(
        &self,
        machine: &str,
        create: &CreateInstance,
        options: &WriteOptions,
    ) -> Result<Outcome, ClientError> {
        let path = format!("/v1/machines/{}/instances", encode(machine));
        self.call(&self.write(path, create, options)?).await
    }

    /// `POST /v1/machines/{machine}/instances/{id}/proposals`: proposes an event or a target state to an instance.
    ///
    /// # Errors
    /// See [`ClientError`]. A rejection is an answer and not an error.
    pub async fn propose(
        &self,
        machine: &str,
        id: &str,
        propose: &Propose,
        options: &WriteOptions,
    ) -> Result<Answer, ClientError> {
        self.call(&self.write(proposals_path(machine, id, options), propose, options)?).await
    }

    /// Sends a signed proposal. `options.request_id` and `options.actor` are ignored, because `signed` already contains an
    /// idempotency key and the signer's name.
    ///
    /// # Errors
    /// See [`ClientError`]. A rejection is an answer and not an error.
    pub async fn propose_signed(
        &self,
        signed: &SignedProposal,
        options: &WriteOptions,
    ) -> Result<Answer, ClientError> {
        let path = proposals_path(&signed.machine, &signed.id, options);
        let unnamed = WriteOptions { request_id: None, actor: None, ..options.clone() };
        let mut call = write(path, &(), &unnamed)?;
        call.headers.push(header(QUORATE_SIGNATURE, "signature", &signed.signature)?);
        let body = Bytes::from(signed.text.clone());
        self.call(&Operation { body, idempotent: true, age: Some(options.age), ..call }).await
    }

    /// `GET /v1/machines/{machine}/instances/{id}`: reads one instance.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn instance(&self, machine: &str, id: &str) -> Result<Instance, ClientError> {
        self.call(&call(Method::GET, instance_path(machine, id))).await
    }

    /// `GET /v1/machines/{machine}/instances`: one page of the instances that match `query`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn list(&self, machine: &str, query: &ListQuery) -> Result<ListPage, ClientError> {
        let path = with_query(
            format!("/v1/machines/{}/instances", encode(machine)),
            &[
                ("state", query.state.clone()),
                ("older_than", query.older_than.map(|age| format!("{}ms", age.as_millis()))),
                ("where", query.condition.clone()),
                ("limit", query.limit.map(|limit| limit.to_string())),
                ("cursor", query.cursor.clone()),
            ],
        );
        self.call(&call(Method::GET, path)).await
    }

    /// `POST /v1/machines/{machine}/take`: proposes an event to the oldest instance in a state. If there is none, the call
    /// waits for one. A repeated call with the same request id gets the same instance.
    ///
    /// A worker must send the last revision that it received as `expect.revision` with every later proposal, heartbeats included. Otherwise it can
    /// change a job that has passed to another worker.
    ///
    /// # Errors
    /// See [`ClientError`]. A rejection is an answer and not an error.
    pub async fn take(
        &self,
        machine: &str,
        take: &Take,
        wait: Duration,
        options: &WriteOptions,
    ) -> Result<TakeOutcome, ClientError> {
        let (until, mut after) = (Instant::now() + wait, None);
        // All requests of the call share one request id, and one commit status.
        let (options, mut unknown) = (self.with_key(options), false);
        loop {
            // Split a long wait into several requests, so that no request exceeds the client's request timeout.
            let left = until.saturating_duration_since(Instant::now()).min(MAX_WAIT);
            let wait = (!left.is_zero()).then(|| format!("{}ms", left.as_millis().max(1)));
            let query = [("wait", wait), ("after", after.map(|after: u64| after.to_string()))];
            let path = with_query(format!("/v1/machines/{}/take", encode(machine)), &query);
            let call = Operation { wait: left, ..write(path, take, &options)? };
            let mut attempts = self.begin_call();
            attempts.unknown = unknown;
            let outcome = read(&call, &self.send_with_retry(&call, &mut attempts).await?)?;
            unknown = attempts.unknown;
            let TakeOutcome::None { after: next } = outcome else { return Ok(outcome) };
            if left.is_zero() {
                return Ok(outcome);
            }
            after = Some(next);
        }
    }

    /// `POST /v1/transactions`: several creations and proposals, all or none.
    ///
    /// # Errors
    /// See [`ClientError`]. A rejection is an answer and not an error.
    pub async fn transact(
        &self,
        transaction: &Transaction,
        options: &WriteOptions,
    ) -> Result<TransactionOutcome, ClientError> {
        self.call(&self.write("/v1/transactions".to_owned(), transaction, options)?).await
    }

    /// `DELETE /v1/machines/{machine}/instances/{id}`: deletes an instance in a final state. An operator can give a reason to delete it in any state.
    ///
    /// # Errors
    /// See [`ClientError`]. A rejection is an answer and not an error.
    pub async fn delete(
        &self,
        machine: &str,
        id: &str,
        force: Option<&str>,
        options: &WriteOptions,
    ) -> Result<Deletion, ClientError> {
        let (reason, force) = (force.map(str::to_owned), force.map(|_| "true".to_owned()));
        let path = with_query(instance_path(machine, id), &[("force", force), ("reason", reason)]);
        let call = self.write(path, &(), options)?;
        self.call(&Operation { method: Method::DELETE, body: Bytes::new(), ..call }).await
    }

    /// `DELETE /v1/machines/{machine}`: deletes a machine without instances.
    ///
    /// # Errors
    /// See [`ClientError`]. A rejection is an answer and not an error.
    pub async fn delete_machine(
        &self,
        machine: &str,
        options: &WriteOptions,
    ) -> Result<Deletion<DeletedMachine>, ClientError> {
        let call = self.write(format!("/v1/machines/{}", encode(machine)), &(), options)?;
        self.call(&Operation { method: Method::DELETE, body: Bytes::new(), ..call }).await
    }

    /// `GET /v1/machines/{machine}/migration`: the states to which a migration would move the instances of older versions.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn migration(&self, machine: &str) -> Result<MigrationPlan, ClientError> {
        self.call(&call(Method::GET, format!("/v1/machines/{}/migration", encode(machine)))).await
    }

    /// `POST /v1/machines/{machine}/migration`: migrates one batch of instances to the newest version of the machine.
    /// If the answer has a cursor, call this again with that cursor. No instance migrates twice, so the client retries after a failure.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn migrate(
        &self,
        machine: &str,
        cursor: Option<String>,
    ) -> Result<MigrationBatch, ClientError> {
        let path = with_query(format!("/v1/machines/{}/migration", encode(machine)), &[("cursor", cursor)]);
        self.call(&Operation { idempotent: true, ..call(Method::POST, path) }).await
    }

    /// `GET /v1/machines/{machine}/diagram`: a picture with the number of instances in each state. `format`: `text`, `svg` or `mermaid`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn diagram(
        &self,
        machine: &str,
        version: Option<u64>,
        format: &str,
    ) -> Result<String, ClientError> {
        let query =
            [("format", Some(format.to_owned())), ("version", version.map(|version| version.to_string()))];
        let path = with_query(format!("/v1/machines/{}/diagram", encode(machine)), &query);
        Ok(String::from_utf8_lossy(&self.response(&call(Method::GET, path)).await?.body).into_owned())
    }

    /// `GET /v1/machines/{machine}/count`: the number of instances in each state.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn count(&self, machine: &str) -> Result<Count, ClientError> {
        self.call(&call(Method::GET, format!("/v1/machines/{}/count", encode(machine)))).await
    }

    /// `GET /v1/machines/{machine}/instances/{id}/history`: one page, oldest first.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn history(
        &self,
        machine: &str,
        id: &str,
        from: Option<u64>,
        limit: Option<u32>,
    ) -> Result<HistoryPage, ClientError> {
        let path = with_query(
            format!("{}/history", instance_path(machine, id)),
            &[("from", from.map(|from| from.to_string())), ("limit", limit.map(|limit| limit.to_string()))],
        );
        self.call(&call(Method::GET, path)).await
    }

    /// `POST /v1/sessions`: opens a session. The call is idempotent, so the client retries it after a failure.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn open_session(&self, session: u128) -> Result<SessionOpened, ClientError> {
        let body = json(&OpenSession { id: format_session(session) })?;
        let path = "/v1/sessions".to_owned();
        let call = Operation { body, idempotent: true, ..call(Method::POST, path) };
        self.call(&call).await
    }

    /// `GET /v1/cluster`: returns the state of each member. If the answering node cannot reach the leader, the client also asks the other endpoints
    /// and returns the most complete answer.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn cluster(&self) -> Result<ClusterStatus, ClientError> {
        self.best_status().await.map(|(_, status)| status)
    }

    /// `GET /v1/config`: the settings of the node, without secrets.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn config(&self) -> Result<NodeConfig, ClientError> {
        self.call(&Operation { takes_timeout: false, ..call(Method::GET, "/v1/config".to_owned()) }).await
    }

    /// `GET /metrics`: the metrics of the node, as text for Prometheus.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn metrics(&self) -> Result<String, ClientError> {
        let call = Operation { takes_timeout: false, ..call(Method::GET, "/metrics".to_owned()) };
        Ok(String::from_utf8_lossy(&self.response(&call).await?.body).into_owned())
    }

    /// `POST /v1/cluster/transfer`: transfers the leadership. If `to` is given, the call is idempotent and the client retries it after a failure.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn transfer(&self, to: Option<u64>) -> Result<LeaderIs, ClientError> {
        let path = "/v1/cluster/transfer".to_owned();
        let call =
            Operation { body: json(&Transfer { to })?, idempotent: to.is_some(), ..call(Method::POST, path) };
        self.change(&call).await
    }

    /// `POST /v1/cluster/members`: adds a node. If `add.id` is set, the call is idempotent and the client retries it after a failure.
    /// Adding a learner again with the same id and address succeeds. Adding a voter again is refused.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn add_member(&self, add: &AddMember) -> Result<MemberAdded, ClientError> {
        let path = "/v1/cluster/members".to_owned();
        let call = Operation { body: json(add)?, idempotent: add.id.is_some(), ..call(Method::POST, path) };
        self.change(&call).await
    }

    /// `POST /v1/cluster/members/{node}/promote`: makes a learner a voter as soon as it has caught up.
    /// The call is idempotent, so the client retries it after a failure.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn promote_member(&self, node: u64) -> Result<MemberChanged, ClientError> {
        let path = format!("/v1/cluster/members/{node}/promote");
        let call = Operation { idempotent: true, ..call(Method::POST, path) };
        self.change(&call).await
    }

    /// `DELETE /v1/cluster/members/{node}`: removes a node permanently.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn remove_member(&self, node: u64) -> Result<MemberChanged, ClientError> {
        self.change(&call(Method::DELETE, format!("/v1/cluster/members/{node}"))).await
    }

    /// `GET /v1/principals`: all principals with their roles.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn principals(&self) -> Result<PrincipalList, ClientError> {
        self.call(&call(Method::GET, "/v1/principals".to_owned())).await
    }

    /// `PUT /v1/principals/{name}`: adds a principal. The call is idempotent, so the client retries it after a failure.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn add_principal(
        &self,
        name: &str,
        add: &AddPrincipal,
    ) -> Result<PrincipalChanged, ClientError> {
        let path = format!("/v1/principals/{}", encode(name));
        self.call(&Operation { body: json(add)?, idempotent: true, ..call(Method::PUT, path) }).await
    }

    /// `DELETE /v1/principals/{name}`: revokes a principal.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn revoke_principal(&self, name: &str) -> Result<PrincipalChanged, ClientError> {
        let path = format!("/v1/principals/{}", encode(name));
        let once = WriteOptions { request_id: Some(RequestId::random()), ..WriteOptions::default() };
        self.call(&Operation { method: Method::DELETE, ..write(path, &(), &once)? }).await
    }

    /// `PUT /v1/principals/{name}/key`: registers the public key of a principal. On success, this method stores the cluster id in the `key` argument,
    /// because every signature must cover that id.
    ///
    /// The call is idempotent, so the client retries it after a failure.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn add_key(&self, key: &mut SigningKey) -> Result<PrincipalChanged, ClientError> {
        let path = format!("/v1/principals/{}/key", encode(key.name()));
        let body = json(&AddKey { public_key: key.public_key() })?;
        let changed: PrincipalChanged =
            self.call(&Operation { body, idempotent: true, ..call(Method::PUT, path) }).await?;
        key.set_cluster(changed.cluster.clone());
        Ok(changed)
    }

    /// `DELETE /v1/principals/{name}/key`: revokes a principal's public key. The call is idempotent, so the client retries it after a failure.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn revoke_key(&self, name: &str) -> Result<PrincipalChanged, ClientError> {
        let path = format!("/v1/principals/{}/key", encode(name));
        self.call(&Operation { idempotent: true, ..call(Method::DELETE, path) }).await
    }

    /// `GET /v1/webhooks`: all webhooks with their positions and errors.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn webhooks(&self) -> Result<WebhookList, ClientError> {
        self.call(&call(Method::GET, "/v1/webhooks".to_owned())).await
    }

    /// `PUT /v1/webhooks/{name}`: adds a webhook or changes its settings. The call is idempotent, so the client retries it after a failure.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn set_webhook(&self, name: &str, set: &SetWebhook) -> Result<WebhookChanged, ClientError> {
        let path = format!("/v1/webhooks/{}", encode(name));
        self.call(&Operation { body: json(set)?, idempotent: true, ..call(Method::PUT, path) }).await
    }

    /// `DELETE /v1/webhooks/{name}`: deletes a webhook.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn delete_webhook(&self, name: &str) -> Result<WebhookChanged, ClientError> {
        self.call(&call(Method::DELETE, format!("/v1/webhooks/{}", encode(name)))).await
    }

    /// `GET /livez`: the results of the liveness checks. If the node is not live, the error is `NotAccepted`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn live(&self) -> Result<Health, ClientError> {
        let path = "/livez?verbose=true".to_owned();
        self.call(&Operation { takes_timeout: false, ..call(Method::GET, path) }).await
    }

    /// `GET /readyz`: the results of the readiness checks. If the node is not ready, the error is `NotAccepted`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn ready(&self) -> Result<Health, ClientError> {
        let path = "/readyz?verbose=true".to_owned();
        self.call(&Operation { takes_timeout: false, ..call(Method::GET, path) }).await
    }

    /// Builds a write, with a generated key if it needs one.
    fn write<T: Serialize>(
        &self,
        path: String,
        body: &T,
        options: &WriteOptions,
    ) -> Result<Operation, ClientError> {
        write(path, body, &self.with_key(options))
    }

    fn with_key<'a>(&self, options: &'a WriteOptions) -> Cow<'a, WriteOptions> {
        match options.request_id.is_none() && self.generates_keys() {
            true => Cow::Owned(WriteOptions { request_id: Some(RequestId::random()), ..options.clone() }),
            false => Cow::Borrowed(options),
        }
    }
}

/// The call `GET /v1/cluster`. It sends no `?timeout=`, because on this route that parameter sets how long the node waits for its peers.
pub(crate) fn status_call() -> Operation {
    Operation { takes_timeout: false, ..call(Method::GET, "/v1/cluster".to_owned()) }
}

/// Builds the HTTP request that downloads a backup: `GET /v1/backup`.
pub(crate) fn backup_call() -> Operation {
    Operation { takes_timeout: false, ..call(Method::GET, "/v1/backup".to_owned()) }
}

/// A call without a body.
pub(crate) fn call(method: Method, path: String) -> Operation {
    let idempotent = method == Method::GET;
    Operation {
        method,
        path,
        content_type: "application/json",
        headers: Vec::new(),
        body: Bytes::new(),
        age: None,
        idempotent,
        takes_timeout: true,
        is_batch: false,
        wait: Duration::ZERO,
    }
}

/// Builds a POST call with the headers for `options`. The call is safe to retry if it has a request id.
fn write<T: Serialize>(path: String, body: &T, options: &WriteOptions) -> Result<Operation, ClientError> {
    let mut headers = Vec::new();
    match &options.request_id {
        Some(RequestId::Key(key)) => {
            check_key(key)
                .map_err(|reason| ClientError::InvalidArgument(format!("invalid key {key:?}: {reason}")))?;
            headers.push(header(IDEMPOTENCY_KEY, "key", key)?);
        }
        Some(RequestId::Session(permit)) => {
            headers.push(header(QUORATE_REQUEST, "session request", &permit.to_string())?);
        }
        None => {}
    }
    let texts = [
        (QUORATE_ACTOR, "actor", &options.actor),
        (TRACEPARENT, "trace context", &options.traceparent),
        (BAGGAGE, "baggage", &options.baggage),
    ];
    for (name, what, text) in texts {
        headers.extend(text.as_ref().map(|text| header(name, what, text)).transpose()?);
    }
    let idempotent = options.request_id.is_some();
    let age = matches!(options.request_id, Some(RequestId::Key(_))).then_some(options.age);
    Ok(Operation { age, headers, body: json(body)?, idempotent, ..call(Method::POST, path) })
}

/// Builds an HTTP header. `what` is a user-friendly name of the value, for the error message if the value is invalid.
fn header(name: &'static str, what: &str, value: &str) -> Result<(HeaderName, HeaderValue), ClientError> {
    let value = HeaderValue::from_str(value).map_err(|_| {
        ClientError::InvalidArgument(format!(
            "invalid {what} {value:?}: use ASCII letters, digits and punctuation"
        ))
    })?;
    Ok((HeaderName::from_static(name), value))
}

fn json<T: Serialize>(value: &T) -> Result<Bytes, ClientError> {
    let mut body = Vec::with_capacity(BODY_BYTES_ORDINARY);
    serde_json::to_writer(&mut body, value)
        .map_err(|error| ClientError::InvalidArgument(error.to_string()))?;
    Ok(Bytes::from(body))
}

fn instance_path(machine: &str, id: &str) -> String {
    ["/v1/machines/", &encode(machine), "/instances/", &encode(id)].concat()
}

fn proposals_path(machine: &str, id: &str, options: &WriteOptions) -> String {
    let explain = options.explain.then(|| "true".to_owned());
    with_query(instance_path(machine, id) + "/proposals", &[("explain", explain)])
}

pub(crate) fn with_query(path: String, pairs: &[(&str, Option<String>)]) -> String {
    let mut path = path;
    let mut separator = '?';
    for (name, value) in pairs {
        if let Some(value) = value {
            path.push(separator);
            path.push_str(name);
            path.push('=');
            path.push_str(&encode(value));
            separator = '&';
        }
    }
    path
}

/// Percent-encodes all characters except the unreserved ones (RFC 3986, section 2.3), so that an id with a `/` stays one segment of the path.
pub fn encode(text: &str) -> String {
    const HEX: &[u8; 16] = b"0123456789ABCDEF";
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~') {
            encoded.push(char::from(byte));
        } else {
            encoded.push('%');
            encoded.push(char::from(HEX[usize::from(byte >> 4)]));
            encoded.push(char::from(HEX[usize::from(byte & 15)]));
        }
    }
    encoded
}

/// The initial capacity of the buffer for a request body, in bytes.
const BODY_BYTES_ORDINARY: usize = 512;
