//! Writes to single instances.

use std::marker::PhantomData;

use quorate_api::cluster::{OpenSession, SessionOpened};
use quorate_api::deletion::{Deleted, DeletedMachine, Deletion};
use quorate_api::header::{QUORATE_ACTOR, QUORATE_SIGNATURE, format_session};
use quorate_api::instance::CreateInstance;
use quorate_api::outcome::{
    Committed, Created, Deferred, ExplainStep, Ignored, Outcome, ProposalResponse,
};
use quorate_api::problem::WasApplied;
use quorate_api::proposal::{self, Expect};
use quorate_api::relations::{Abandoned, Abandonment};
use quorate_api::stream::Appended;
use quorate_api::token::Etag;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::line::{self, ProposalFields};
use crate::http::Operation;
use crate::operations::draft::{
    Draft, EventFields, RequestId, ResponseFuture, Types, convert, random_key,
};
use crate::{Client, ClientError, Machine, SigningKey};

/// The outcome of a write that was not rejected.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Accepted {
    /// The instance was created.
    Created(Created),
    /// The instance has made a transition.
    Committed(Committed),
    /// The definition says to ignore the event in this state.
    Ignored(Ignored),
    /// The state defers the event, so the instance keeps it for a later state.
    Deferred(Deferred),
    /// The items were appended to a stream.
    Appended(Appended),
}

impl Accepted {
    /// The path of the instance's state after the write. `None` for an append.
    pub fn state(&self) -> Option<&str> {
        self.instance().map(|(state, ..)| state)
    }

    /// The revision of the instance after the write. `None` for an append.
    pub fn revision(&self) -> Option<u64> {
        self.instance().map(|(_, revision, _)| revision)
    }

    /// The etag of the instance after the write. `None` for an append.
    pub fn etag(&self) -> Option<Etag> {
        self.instance().map(|(.., etag)| etag)
    }

    fn instance(&self) -> Option<(&str, u64, Etag)> {
        match self {
            Accepted::Created(Created { state, revision, etag, .. })
            | Accepted::Committed(Committed { to: state, revision, etag, .. })
            | Accepted::Deferred(Deferred { state, revision, etag, .. })
            | Accepted::Ignored(Ignored { state, revision, etag, .. }) => {
                Some((state, *revision, *etag))
            }
            Accepted::Appended(_) => None,
        }
    }
}

/// The error for an outcome that belongs to another kind of write.
pub(super) fn unexpected_outcome(write: &str, accepted: Accepted) -> ClientError {
    ClientError::InvalidResponse {
        endpoint: "the cluster".to_owned(),
        detail: format!("{write} was {}", Outcome::from(accepted).label()),
        applied: WasApplied::Unknown,
    }
}

/// Turns a rejection into an error.
impl TryFrom<Outcome> for Accepted {
    type Error = ClientError;

    fn try_from(outcome: Outcome) -> Result<Accepted, ClientError> {
        match outcome {
            Outcome::Created(created) => Ok(Accepted::Created(created)),
            Outcome::Committed(committed) => Ok(Accepted::Committed(committed)),
            Outcome::Ignored(ignored) => Ok(Accepted::Ignored(ignored)),
            Outcome::Deferred(deferred) => Ok(Accepted::Deferred(deferred)),
            Outcome::Appended(appended) => Ok(Accepted::Appended(appended)),
            Outcome::Rejected(rejection) => Err(rejection.into()),
        }
    }
}

impl From<Accepted> for Outcome {
    fn from(accepted: Accepted) -> Outcome {
        match accepted {
            Accepted::Created(created) => Outcome::Created(created),
            Accepted::Committed(committed) => Outcome::Committed(committed),
            Accepted::Ignored(ignored) => Outcome::Ignored(ignored),
            Accepted::Deferred(deferred) => Outcome::Deferred(deferred),
            Accepted::Appended(appended) => Outcome::Appended(appended),
        }
    }
}

/// An instance after a proposal.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Proposed<S = String> {
    /// Its state.
    pub state: S,
    /// Its revision.
    pub revision: u64,
    /// Identifies its last change, for [`Propose::etag`].
    pub etag: Etag,
    /// The transition, or the fact that the event was ignored or deferred.
    pub outcome: Accepted,
    /// With [`Propose::explain`], the steps of the proposal through the cluster.
    pub explain: Option<Vec<ExplainStep>>,
}

/// Writes.
impl Client {
    /// Creates an instance, with a random id unless you set one. For a machine without types,
    /// `context` is a JSON object or `()`. See the [crate documentation](crate) for an example.
    ///
    /// # Errors
    ///
    /// Rejected with `machine_not_found`, `already_exists`, `payload_invalid` if the context does
    /// not match its declaration, `limit_reached` or `quota_exceeded`. See also the
    /// [common errors](Client#errors).
    pub fn create<M: Machine>(&self, machine: M, context: impl Into<M::Input>) -> Create<M> {
        let mut draft = Draft::new(self, machine.name());
        let context = draft.encode("context", context.into());
        Create {
            draft,
            body: CreateInstance { context, ..CreateInstance::default() },
            types: PhantomData,
        }
    }

    /// Proposes an event to an instance.
    ///
    /// # Errors
    ///
    /// - Rejected with `machine_not_found` or `instance_not_found`.
    /// - Rejected with `conflict` if a precondition does not hold.
    /// - Rejected with `unknown_event`, `no_transition`, `final`, `forbidden`, `payload_invalid`,
    ///   `guard_failed` or `invariant_violated` if the definition does not allow the transition.
    /// - Rejected with `limit_reached`, `cost_exceeded` or `quota_exceeded` at a limit.
    /// - [`ClientError::TypeMismatch`] if `M` lacks the new state. The proposal was applied.
    /// - The [common errors](Client#errors).
    ///
    /// # Examples
    ///
    /// ```
    #[doc = connect!()]
    /// use serde_json::json;
    ///
    /// let start = ("start", json!({ "host": "db-7" }));
    /// let started = client.propose("lifecycle", "7", start).or_create(()).await?;
    /// // Stop it only if nobody else has changed it since.
    /// let stopped = client.propose("lifecycle", "7", "stop").etag(started.etag).await?;
    /// assert_eq!(stopped.state, "Stopped");
    /// # Ok(()) }
    /// ```
    pub fn propose<M: Machine>(
        &self,
        machine: M,
        id: &str,
        event: impl Into<M::Event>,
    ) -> Propose<M> {
        let mut propose = Propose::new(self, &machine, id);
        let EventFields { event, data } = propose.draft.encode("event", event.into());
        propose.body.event = Some(event);
        propose.body.data = data;
        propose
    }

    /// Proposes the event that leads to a state. If several do, the first by name is chosen.
    ///
    /// # Errors
    ///
    /// Those of [`propose`](Self::propose); `no_transition` if no event leads to the state.
    pub fn propose_to<M: Machine>(
        &self,
        machine: M,
        id: &str,
        state: impl Into<M::State>,
    ) -> Propose<M> {
        let mut propose = Propose::new(self, &machine, id);
        propose.body.to = propose.draft.encode("state", state.into());
        propose
    }

    /// Deletes an instance that is in a final state, and its history.
    ///
    /// # Errors
    ///
    /// Rejected with `machine_not_found`, `instance_not_found`, or `conflict` if the state is not
    /// final or the undo log has entries. See also the [common errors](Client#errors).
    pub fn delete(&self, machine: impl Machine, id: &str) -> Delete {
        Delete::new(self, &["v1", "machines", machine.name(), "instances", id])
    }

    /// Detaches a child, which keeps running. Its parent treats it as failed. Use it for a child
    /// that never handles its cancel event. Abandoning it again has no effect.
    ///
    /// # Errors
    ///
    /// Rejected with `instance_not_found`, or with `conflict` if the instance has no parent. See
    /// also the [common errors](Client#errors); it needs the role `operator`.
    pub async fn abandon(&self, machine: impl Machine, id: &str) -> Result<Abandoned, ClientError> {
        let path = ["v1", "machines", machine.name(), "instances", id, "abandon"];
        match Draft::new(self, "").send(Operation::post(&path)).await? {
            Abandonment::Abandoned(abandoned) => Ok(abandoned),
            Abandonment::Rejected(rejection) => Err(rejection.into()),
        }
    }

    /// Opens a session for [`Propose::session`]. Opening it again has no effect.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors); it needs the role `proposer`.
    pub async fn open_session(&self, session: u128) -> Result<SessionOpened, ClientError> {
        let body = OpenSession { id: format_session(session) };
        self.call(&Operation::post(&["v1", "sessions"]).json(&body)?.idempotent()).await
    }
}

/// A creation; [`Client::create`] has its errors.
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Create<M> {
    pub(super) draft: Draft,
    pub(super) body: CreateInstance,
    types: Types<M>,
}

impl<M> Create<M> {
    /// Sets the id. If it exists, the creation is rejected with `already_exists`.
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.body.id = Some(id.into());
        self
    }

    /// Imports the instance in this state, without running any assignment. Requires the operator
    /// role.
    pub fn state(mut self, state: impl Serialize) -> Self {
        self.body.state = self.draft.encode("state", state);
        self
    }

    /// Sets when an imported instance was created, in milliseconds since the Unix epoch.
    pub fn created_ms(mut self, time_ms: u64) -> Self {
        self.body.created_ms = Some(time_ms);
        self
    }

    /// Sets when an imported instance entered its state, in milliseconds since the Unix epoch.
    pub fn entered_ms(mut self, time_ms: u64) -> Self {
        self.body.entered_ms = Some(time_ms);
        self
    }

    /// Imports the instance even if a timer is overdue, and so fires immediately.
    pub fn allow_overdue(mut self) -> Self {
        self.body.allow_overdue = true;
        self
    }

    /// Imports the instance even if its state comes after a step with `undo`. The effects of that
    /// step are not in the undo log, so they are never undone.
    pub fn skip_undo(mut self) -> Self {
        self.body.skip_undo = true;
        self
    }

    write_options!();
}

impl<M> IntoFuture for Create<M> {
    type Output = Result<Created, ClientError>;
    type IntoFuture = ResponseFuture<Created>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(create(self.draft, self.body))
    }
}

async fn create(draft: Draft, body: CreateInstance) -> Result<Created, ClientError> {
    let operation = Operation::post(&["v1", "machines", &draft.machine, "instances"]);
    let operation = draft.prepare(operation.json(&body)?)?;
    let fields = line::CreationFields { generate_id: body.id.is_none(), body };
    let outcome: Outcome = line::send(&draft, operation, Some(fields)).await?;
    let accepted = Accepted::try_from(outcome)?;
    let Accepted::Created(created) = accepted else {
        return Err(unexpected_outcome("a creation", accepted));
    };
    Ok(created)
}

/// A proposal; [`Client::propose`] has its errors.
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Propose<M> {
    pub(super) draft: Draft,
    pub(super) id: String,
    pub(super) body: proposal::Propose,
    pub(super) explain: bool,
    /// The key, and the expiry of the signature.
    pub(super) signer: Option<(SigningKey, u64)>,
    types: Types<M>,
}

impl<M: Machine> Propose<M> {
    fn new(client: &Client, machine: &M, id: &str) -> Self {
        Propose {
            draft: Draft::new(client, machine.name()),
            id: id.to_owned(),
            body: proposal::Propose::default(),
            explain: false,
            signer: None,
            types: PhantomData,
        }
    }

    /// Sets or replaces the data of the event, a JSON object, also for [`Client::propose_to`].
    pub fn data(mut self, data: impl Serialize) -> Self {
        self.body.data = self.draft.encode("data", data);
        self
    }

    /// Rejects the proposal with `conflict` unless the instance has this revision. With
    /// [`or_create`](Self::or_create), 0 means that it must not exist.
    pub fn revision(mut self, revision: u64) -> Self {
        self.expect().revision = Some(revision);
        self
    }

    /// Rejects the proposal with `conflict` unless the instance has this etag.
    pub fn etag(mut self, etag: Etag) -> Self {
        self.expect().etag = Some(etag);
        self
    }

    /// Rejects the proposal with `conflict` unless the instance is within this state.
    pub fn state(mut self, state: impl Into<M::State>) -> Self {
        let state = self.draft.encode("state", state.into());
        self.expect().state = state;
        self
    }

    /// Creates the instance first if it does not exist. If the proposal is then rejected, nothing
    /// is created.
    pub fn or_create(mut self, context: impl Into<M::Input>) -> Self {
        self.body.create = true;
        self.body.context = self.draft.encode("context", context.into());
        self
    }

    /// After [`Client::propose_to`]: enters the state even if no transition leads there. Requires
    /// the operator role; the history keeps `reason`.
    pub fn force(mut self, reason: impl Into<String>) -> Self {
        self.body.force = Some(reason.into());
        self
    }

    /// After [`force`](Self::force): enters the state even if this skips the compensation in the
    /// undo log.
    pub fn skip_undo(mut self) -> Self {
        self.body.skip_undo = true;
        self
    }

    /// Asks for the steps of the proposal through the cluster, with timings. They are in
    /// [`Proposed::explain`]; a rejection has none.
    pub fn explain(mut self) -> Self {
        self.explain = true;
        self
    }

    /// Signs the proposal, so that its history proves who made it. The owner of `key` replaces the
    /// [`actor`](Self::actor). The signature expires at `until_ms`, in milliseconds since the Unix
    /// epoch. To repeat the call safely, use the same expiry and the same [`key`](Self::key).
    pub fn sign(mut self, key: &SigningKey, until_ms: u64) -> Self {
        self.signer = Some((key.clone(), until_ms));
        self
    }

    write_options!();

    fn expect(&mut self) -> &mut Expect {
        self.body.expect.get_or_insert_default()
    }

    fn operation(&mut self) -> Result<Operation, ClientError> {
        let Propose { draft, id, body, .. } = self;
        let path = ["v1", "machines", &draft.machine, "instances", id, "proposals"];
        let operation = Operation::post(&path).query("explain", self.explain.then_some(true));
        let Some((signer, until_ms)) = &self.signer else {
            return draft.prepare(operation.json(body)?);
        };
        // The signed text has the key and the actor, so the headers must not.
        let key = match &draft.request_id {
            Some(RequestId::Key(key)) => key.clone(),
            Some(RequestId::Session(_)) => {
                let detail = "a signed proposal cannot be part of a session";
                return Err(ClientError::InvalidArgument(detail.to_owned()));
            }
            None => random_key(),
        };
        draft.headers.remove(QUORATE_ACTOR);
        let signed = signer.sign(&draft.machine, id, body, &key, *until_ms);
        let operation = operation
            .header(QUORATE_SIGNATURE, &signed.signature)?
            .body("application/json", signed.text);
        draft.add_headers(Operation { age: Some(draft.age), ..operation.idempotent() })
    }
}

impl<M: Machine> IntoFuture for Propose<M> {
    type Output = Result<Proposed<M::State>, ClientError>;
    type IntoFuture = ResponseFuture<Proposed<M::State>>;

    fn into_future(mut self) -> Self::IntoFuture {
        let operation = self.operation();
        let Propose { draft, id, body, explain, signer, .. } = self;
        // A line without an event or a target would be a creation.
        let is_complete = !id.is_empty() && (body.event.is_some() || body.to.is_some());
        let is_forced = body.force.is_some() || body.skip_undo;
        let can_share = is_complete && !explain && signer.is_none() && !is_forced;
        Box::pin(propose(draft, operation, can_share.then_some(ProposalFields { id, body })))
    }
}

/// Not a method, so that the future does not depend on `M`, which may borrow a name.
async fn propose<S: DeserializeOwned>(
    draft: Draft,
    operation: Result<Operation, ClientError>,
    fields: Option<ProposalFields>,
) -> Result<Proposed<S>, ClientError> {
    let ProposalResponse { outcome, explain, .. } = line::send(&draft, operation?, fields).await?;
    let outcome = Accepted::try_from(outcome)?;
    let Some((state, revision, etag)) = outcome.instance() else {
        return Err(unexpected_outcome("a proposal", outcome));
    };
    let state = convert(state).map_err(|error| ClientError::mismatch(&error, WasApplied::Yes))?;
    Ok(Proposed { state, revision, etag, outcome, explain })
}

/// A deletion; [`Client::delete`] and [`Client::delete_machine`] have its errors.
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Delete<T = Deleted> {
    draft: Draft,
    operation: Operation,
    response: Types<T>,
}

impl Delete {
    /// Rejects the deletion with `conflict` unless the instance has this etag.
    pub fn etag(self, etag: Etag) -> Self {
        Delete { operation: self.operation.query("etag", Some(etag)), ..self }
    }

    /// Deletes the instance in any state. Requires the operator role; the node logs `reason`.
    pub fn force(self, reason: impl Into<String>) -> Self {
        let operation = self.operation.query("force", Some(true));
        Delete { operation: operation.query("reason", Some(reason.into())), ..self }
    }

    /// Deletes the instance even if its undo log has entries, which are then never undone. Requires
    /// the operator role.
    pub fn skip_undo(self) -> Self {
        Delete { operation: self.operation.query("skip_undo", Some(true)), ..self }
    }

    /// Also erases the instance's events and data, even if it was deleted earlier. Requires the
    /// operator role.
    pub fn purge(self) -> Self {
        Delete { operation: self.operation.query("purge", Some(true)), ..self }
    }
}

impl Delete<DeletedMachine> {
    /// Deletes the machine even if another one refers to it, or its messages are still in flight.
    pub fn force(self) -> Self {
        Delete { operation: self.operation.query("force", Some(true)), ..self }
    }
}

impl<T> Delete<T> {
    pub(crate) fn new(client: &Client, path: &[&str]) -> Self {
        let draft = Draft::new(client, "");
        Delete { draft, operation: Operation::delete(path), response: PhantomData }
    }

    write_options!();
}

impl<T: DeserializeOwned + Send + 'static> IntoFuture for Delete<T> {
    type Output = Result<T, ClientError>;
    type IntoFuture = ResponseFuture<T>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            match self.draft.send(self.operation).await? {
                Deletion::Deleted(deleted) => Ok(deleted),
                Deletion::Rejected(rejection) => Err(rejection.into()),
            }
        })
    }
}
