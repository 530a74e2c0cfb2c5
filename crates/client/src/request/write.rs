//! Writes whose rejections are errors.

use std::marker::PhantomData;

use quorate_api::definition::DefinitionApplied;
use quorate_api::instance::CreateInstance;
use quorate_api::outcome::{Committed, Created, Ignored, Outcome};
use quorate_api::problem::WasApplied;
use quorate_api::proposal::{self, Expect};
use quorate_api::take::{Deleted, DeletedMachine, Deletion};
use quorate_api::token::{Etag, Lease};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Draft, EventFields, ResponseFuture, Types, convert, mismatch};
use crate::{Client, ClientError, DefinitionFormat, Machine, SignedProposal, WriteOptions};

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
}

impl Accepted {
    /// The path of the instance's state after the write.
    pub fn state(&self) -> &str {
        self.instance().0
    }

    /// The revision of the instance after the write.
    pub fn revision(&self) -> u64 {
        self.instance().1
    }

    /// The etag of the instance after the write.
    pub fn etag(&self) -> Etag {
        self.instance().2
    }

    fn instance(&self) -> (&str, u64, Etag) {
        match self {
            Accepted::Created(Created { state, revision, etag, .. })
            | Accepted::Committed(Committed { to: state, revision, etag, .. })
            | Accepted::Ignored(Ignored { state, revision, etag, .. }) => (state, *revision, *etag),
        }
    }
}

impl TryFrom<Outcome> for Accepted {
    type Error = ClientError;

    fn try_from(outcome: Outcome) -> Result<Accepted, ClientError> {
        match outcome {
            Outcome::Created(created) => Ok(Accepted::Created(created)),
            Outcome::Committed(committed) => Ok(Accepted::Committed(committed)),
            Outcome::Ignored(ignored) => Ok(Accepted::Ignored(ignored)),
            Outcome::Rejected(rejection) => Err(rejection.into()),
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
    /// The transition, or the fact that the event was ignored.
    pub outcome: Accepted,
}

/// Writes.
impl Client {
    /// Uploads a definition in TOML or JSON. Uploading the same definition again has no effect.
    ///
    /// # Errors
    ///
    /// An invalid definition is [`ClientError::Refused`], with the details in `problem.errors`.
    pub async fn apply(
        &self,
        machine: impl Machine,
        definition: &str,
    ) -> Result<DefinitionApplied, ClientError> {
        let is_json = definition.trim_start().starts_with('{');
        let format = if is_json { DefinitionFormat::Json } else { DefinitionFormat::Toml };
        self.raw().apply(machine.name(), format, definition.to_owned()).await
    }

    /// Creates an instance, with a random id unless you set one. For a machine without types,
    /// `context` is a JSON object or `()`.
    ///
    /// See the [crate documentation](crate) for an example.
    pub fn create<M: Machine>(&self, machine: M, context: impl Into<M::Input>) -> Create {
        let mut draft = Draft::new(self, machine.name());
        let context = draft.encode("context", context.into());
        Create { draft, body: CreateInstance { context, ..CreateInstance::default() } }
    }

    /// Proposes an event to an instance. See [`Machine`] for an example.
    pub fn propose<M: Machine>(
        &self,
        machine: M,
        id: &str,
        event: impl Into<M::Event>,
    ) -> Propose<M> {
        let mut propose = Propose::new(self, &machine, id);
        let EventFields { event, data } = propose.draft.encode("event", event.into());
        (propose.body.event, propose.body.data) = (Some(event), data);
        propose
    }

    /// Proposes the event that leads to a state. If several do, the first by name is chosen.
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

    /// Sends a signed proposal, which has its own idempotency key.
    pub async fn propose_signed(&self, signed: &SignedProposal) -> Result<Accepted, ClientError> {
        self.raw().propose_signed(signed, &WriteOptions::default()).await?.outcome.try_into()
    }

    /// Deletes an instance that is in a final state, and its history.
    pub fn delete(&self, machine: impl Machine, id: &str) -> Delete {
        Delete {
            draft: Draft::new(self, machine.name()),
            id: id.to_owned(),
            reason: None,
            etag: None,
        }
    }

    /// Deletes a machine that has no instances.
    pub async fn delete_machine(
        &self,
        machine: impl Machine,
    ) -> Result<DeletedMachine, ClientError> {
        deleted(self.raw().delete_machine(machine.name(), &WriteOptions::default()).await?)
    }
}

/// A creation; see [`Client::create`].
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Create {
    pub(super) draft: Draft,
    pub(super) body: CreateInstance,
}

impl Create {
    /// Sets the id. If it exists, the creation is rejected with `already_exists`.
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.body.id = Some(id.into());
        self
    }

    write_options!();
}

impl IntoFuture for Create {
    type Output = Result<Created, ClientError>;
    type IntoFuture = ResponseFuture<Created>;

    fn into_future(self) -> Self::IntoFuture {
        let Create { draft, body } = self;
        Box::pin(async move {
            draft.check()?;
            match draft.client.raw().create(&draft.machine, &body, &draft.options).await? {
                Outcome::Created(created) => Ok(created),
                Outcome::Rejected(rejection) => Err(rejection.into()),
                other @ (Outcome::Committed(_) | Outcome::Ignored(_)) => {
                    Err(ClientError::InvalidResponse {
                        endpoint: "the cluster".to_owned(),
                        detail: format!("a creation was {}", other.label()),
                        applied: WasApplied::Unknown,
                    })
                }
            }
        })
    }
}

/// A proposal; see [`Client::propose`].
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Propose<M> {
    pub(super) draft: Draft,
    pub(super) id: String,
    pub(super) body: proposal::Propose,
    types: Types<M>,
}

impl<M: Machine> Propose<M> {
    fn new(client: &Client, machine: &M, id: &str) -> Self {
        let (draft, body) = (Draft::new(client, machine.name()), proposal::Propose::default());
        Propose { draft, id: id.to_owned(), body, types: PhantomData }
    }

    /// Rejects the proposal with `lease_lost` if this lease has ended.
    pub fn lease(mut self, lease: Lease) -> Self {
        self.expect().lease = Some(lease);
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

    write_options!();

    fn expect(&mut self) -> &mut Expect {
        self.body.expect.get_or_insert_default()
    }
}

impl<M: Machine> IntoFuture for Propose<M> {
    type Output = Result<Proposed<M::State>, ClientError>;
    type IntoFuture = ResponseFuture<Proposed<M::State>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(propose(self.draft, self.id, self.body))
    }
}

async fn propose<S: DeserializeOwned>(
    draft: Draft,
    id: String,
    body: proposal::Propose,
) -> Result<Proposed<S>, ClientError> {
    draft.check()?;
    let response = draft.client.raw().propose(&draft.machine, &id, &body, &draft.options).await?;
    let outcome = Accepted::try_from(response.outcome)?;
    let state = convert(outcome.state()).map_err(|error| mismatch(&error, WasApplied::Yes))?;
    Ok(Proposed { state, revision: outcome.revision(), etag: outcome.etag(), outcome })
}

/// A deletion; see [`Client::delete`].
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Delete {
    draft: Draft,
    id: String,
    reason: Option<String>,
    etag: Option<Etag>,
}

impl Delete {
    /// Deletes the instance only if it has not changed since it had this etag. Otherwise the
    /// deletion is rejected with `conflict`.
    pub fn etag(mut self, etag: Etag) -> Self {
        self.etag = Some(etag);
        self
    }

    /// Deletes the instance in any state. Requires the operator role; the node logs `reason`.
    pub fn force(mut self, reason: impl Into<String>) -> Self {
        self.reason = Some(reason.into());
        self
    }

    write_options!();
}

impl IntoFuture for Delete {
    type Output = Result<Deleted, ClientError>;
    type IntoFuture = ResponseFuture<Deleted>;

    fn into_future(self) -> Self::IntoFuture {
        let Delete { draft: Draft { client, machine, options, .. }, id, reason, etag } = self;
        Box::pin(async move {
            deleted(
                client.raw().delete_with(&machine, &id, reason.as_deref(), etag, &options).await?,
            )
        })
    }
}

fn deleted<T>(deletion: Deletion<T>) -> Result<T, ClientError> {
    match deletion {
        Deletion::Deleted(deleted) => Ok(deleted),
        Deletion::Rejected(rejection) => Err(rejection.into()),
    }
}
