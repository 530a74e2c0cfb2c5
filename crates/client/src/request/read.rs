//! Reads of instances, with the types of their machine.

use std::marker::PhantomData;
use std::time::Duration;

use quorate_api::definition::MachineSummary;
use quorate_api::feed::{EventFilter, Position, Start};
use quorate_api::history::{HistoryPage, HistoryRecord};
use quorate_api::instance::Timer;
use quorate_api::problem::WasApplied;
use quorate_api::token::Etag;
use quorate_api::webhooks::ParkedEvent;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::items::Page;
use super::{Draft, ResponseFuture, Types, convert, mismatch};
use crate::http::Operation;
use crate::operations::instances::{histories, list};
use crate::{Client, ClientError, Items, ListQuery, Machine, WaitQuery, Watch};

/// An instance with the state type `S` and the context type `C`. Times are in milliseconds since
/// the Unix epoch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Instance<S = String, C = Map<String, Value>> {
    /// The instance id.
    pub id: String,
    /// The current state, which has no children.
    pub state: S,
    /// The data of the instance.
    pub context: C,
    /// Starts at 1, and grows by 1 with each transition.
    pub revision: u64,
    /// Identifies the last change, for [`Propose::etag`](super::Propose::etag).
    pub etag: Etag,
    /// The version of the definition that the instance uses.
    pub version: u64,
    /// Whether the instance has ended.
    #[serde(rename = "final")]
    pub is_final: bool,
    /// The events and wildcards that have a transition from the current state, sorted by name.
    pub allowed: Vec<String>,
    /// The running timers, in the order in which they fire.
    #[serde(default)]
    pub timers: Vec<Timer>,
    /// When the instance was created.
    pub created_ms: u64,
    /// When it entered its state.
    pub since_ms: u64,
    /// When it made its last transition.
    pub changed_ms: u64,
}

/// An instance in a list. Times are in milliseconds since the Unix epoch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListedInstance<S = String, C = Map<String, Value>> {
    /// The instance id.
    pub id: String,
    /// The current state, which has no children.
    pub state: S,
    /// The data of the instance.
    pub context: C,
    /// Starts at 1, and grows by 1 with each transition.
    pub revision: u64,
    /// Identifies the last change, for [`Propose::etag`](super::Propose::etag).
    pub etag: Etag,
    /// The version of the definition that the instance uses.
    pub version: u64,
    /// When the instance was created.
    pub created_ms: u64,
    /// When it entered its state.
    pub since_ms: u64,
    /// When it made its last transition.
    pub changed_ms: u64,
}

/// How [`Client::wait`] has ended.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
#[non_exhaustive]
#[must_use = "the instance may not have reached the state"]
pub enum Waited<S = String, C = Map<String, Value>> {
    /// The instance has reached one of the states. It may have moved on since.
    #[non_exhaustive]
    Reached {
        /// The state.
        state: S,
        /// The context at that time.
        context: C,
        /// The revision at that time.
        revision: u64,
    },
    /// The instance has reached a final state other than those that were named.
    #[non_exhaustive]
    Ended {
        /// The final state.
        state: S,
        /// The last context.
        context: C,
        /// The last revision.
        revision: u64,
    },
    /// The instance was deleted first.
    #[non_exhaustive]
    Deleted {
        /// Its last state.
        state: S,
    },
    /// The time was up first.
    #[non_exhaustive]
    TimedOut {
        /// Pass it to [`Wait::from`] to go on without missing a change.
        position: Position,
    },
}

/// Reads.
impl Client {
    /// Reads an instance.
    pub async fn get<M: Machine>(
        &self,
        machine: M,
        id: &str,
    ) -> Result<Instance<M::State, M::Context>, ClientError> {
        let instance = self.raw().instance(machine.name(), id).await?;
        convert(instance).map_err(|error| mismatch(&error, WasApplied::No))
    }

    /// Lists the instances of a machine.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// let mut orders = client.list("order").state("Paid").filter("ctx.amount > 100").stream();
    /// while let Some(order) = orders.try_next().await? {
    ///     println!("{}: {}", order.id, order.context["amount"]);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn list<M: Machine>(&self, machine: M) -> List<M> {
        let query = ListQuery::default().with_context(true);
        List { draft: Draft::new(self, machine.name()), query, types: PhantomData }
    }

    /// Reads all instances of a machine into memory, and returns them with a watch that has every
    /// change since.
    ///
    /// The watch starts where the first page was read, so it may repeat changes that a later page
    /// already reflects. Their revisions are not above that of the listed instance.
    pub async fn list_and_watch<M: Machine>(
        &self,
        machine: M,
    ) -> Result<(Vec<ListedInstance<M::State, M::Context>>, Watch), ClientError> {
        let first = list(machine.name(), &ListQuery::default().with_context(true));
        let (mut request, mut start, mut instances) = (Some(first.clone()), None, Vec::new());
        while let Some(operation) = request {
            let page: Page = self.call(&operation).await?;
            start.get_or_insert(page.position.map_or(Start::Oldest, Start::After));
            request = page.next_request(&first);
            instances.append(&mut page.into_items()?);
        }
        let watch = self.watch(machine.name()).from(start.unwrap_or(Start::Oldest));
        Ok((instances, watch.await?))
    }

    /// Watches the changes of a machine. The watch is connected when the request returns, so it has
    /// every later change. See [`Watch`] for an example.
    pub fn watch<M: Machine>(&self, machine: M) -> Subscribe<M> {
        let filter = EventFilter { machine: Some(machine.name().into()), ..EventFilter::default() };
        Subscribe { draft: Draft::new(self, ""), filter, from: None, types: PhantomData }
    }

    /// Like [`watch`](Self::watch), for all machines.
    pub fn watch_all(&self) -> Subscribe<String> {
        Subscribe { filter: EventFilter::default(), ..self.watch(String::new()) }
    }

    /// Waits until an instance reaches a state, by default any final state. A state that it only
    /// passes through counts too, even during a failover.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// use quorate_client::{Client, ClientError, Waited};
    ///
    /// # async fn example(client: Client) -> Result<(), ClientError> {
    /// match client.wait("jobs", "7").state("Done").max_wait(Duration::from_secs(60)).await? {
    ///     Waited::Reached { context, .. } => println!("{}", context["result"]),
    ///     other => println!("no result: {other:?}"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn wait<M: Machine>(&self, machine: M, id: &str) -> Wait<M> {
        let (draft, id) = (Draft::new(self, machine.name()), id.to_owned());
        Wait { draft, id, query: WaitQuery::default(), types: PhantomData }
    }

    /// Returns the retained history of an instance, oldest first.
    pub fn history(&self, machine: impl Machine, id: &str) -> Items<HistoryRecord> {
        let path = ["v1", "machines", machine.name(), "instances", id, "history"];
        Items::paged(self, Ok(Operation::get(&path)))
    }

    /// Lists the machines, sorted by name.
    pub fn machines(&self) -> Items<MachineSummary> {
        Items::paged(self, Ok(Operation::get(&["v1", "machines"])))
    }

    /// Lists the parked events of a webhook, oldest first.
    pub fn parked_events(&self, webhook: &str) -> Items<ParkedEvent> {
        Items::paged(self, Ok(Operation::get(&["v1", "webhooks", webhook, "parked"])))
    }
}

/// A selection of instances; see [`Client::list`].
#[derive(Debug)]
#[must_use = "call `stream` to read the list"]
pub struct List<M> {
    draft: Draft,
    query: ListQuery,
    types: Types<M>,
}

impl<M: Machine> List<M> {
    /// Selects the instances whose id starts with `prefix`.
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.query.prefix = Some(prefix.into());
        self
    }

    /// Selects the instances within this state.
    pub fn state(mut self, state: impl Into<M::State>) -> Self {
        self.query.state = self.draft.encode("state", state.into());
        self
    }

    /// Selects the instances that match an expression, e.g. `ctx.amount > 100`.
    pub fn filter(mut self, condition: impl Into<String>) -> Self {
        self.query.condition = Some(condition.into());
        self
    }

    /// Selects the instances that have been in their state at least this long, oldest first.
    pub fn older_than(mut self, age: Duration) -> Self {
        self.query.older_than = Some(age);
        self
    }

    /// Sets the most items per request. Default: the server's page size.
    pub fn page_size(mut self, size: u32) -> Self {
        self.query.limit = Some(size);
        self
    }

    /// Returns the instances, by default sorted by id.
    pub fn stream(self) -> Items<ListedInstance<M::State, M::Context>> {
        let first = self.draft.check().map(|()| list(&self.draft.machine, &self.query));
        Items::paged(&self.draft.client, first)
    }

    /// Returns the histories of the instances, which cannot be selected by age. If one has `next`,
    /// it is incomplete; read it with [`Client::history`].
    pub fn histories(self) -> Items<HistoryPage> {
        let first = self.draft.check().and_then(|()| histories(&self.draft.machine, &self.query));
        Items::paged(&self.draft.client, first)
    }
}

/// A request for a [`Watch`]; see [`Client::watch`].
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Subscribe<M> {
    draft: Draft,
    filter: EventFilter,
    from: Option<Start>,
    types: Types<M>,
}

impl<M: Machine> Subscribe<M> {
    /// Selects the changes of one instance.
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.filter.id = Some(id.into());
        self
    }

    /// Selects the changes that lead into this state or one of its descendants.
    pub fn state(mut self, state: impl Into<M::State>) -> Self {
        self.filter.state = self.draft.encode("state", state.into());
        self
    }

    /// Starts after a [`Position`], or at another [`Start`]. Default: now.
    pub fn from(mut self, from: impl Into<Start>) -> Self {
        self.from = Some(from.into());
        self
    }
}

impl<M> IntoFuture for Subscribe<M> {
    type Output = Result<Watch, ClientError>;
    type IntoFuture = ResponseFuture<Watch>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(subscribe(self.draft, self.filter, self.from))
    }
}

async fn subscribe(
    draft: Draft,
    filter: EventFilter,
    from: Option<Start>,
) -> Result<Watch, ClientError> {
    draft.check()?;
    Watch::new(&draft.client, filter, from).connected().await
}

/// A wait for an instance; see [`Client::wait`].
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Wait<M> {
    draft: Draft,
    id: String,
    query: WaitQuery,
    types: Types<M>,
}

impl<M: Machine> Wait<M> {
    /// Adds a state that ends the wait, with its descendants.
    pub fn state(mut self, state: impl Into<M::State>) -> Self {
        self.query.states.push(self.draft.encode("state", state.into()));
        self
    }

    /// Sets how long to wait. Default: without limit.
    pub fn max_wait(mut self, max_wait: Duration) -> Self {
        self.query.max_wait = Some(max_wait);
        self
    }

    /// Also counts the changes since a point in the past, such as the position of a count.
    pub fn from(mut self, from: impl Into<Start>) -> Self {
        self.query.from = Some(from.into());
        self
    }
}

impl<M: Machine> IntoFuture for Wait<M> {
    type Output = Result<Waited<M::State, M::Context>, ClientError>;
    type IntoFuture = ResponseFuture<Waited<M::State, M::Context>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(wait(self.draft, self.id, self.query))
    }
}

async fn wait<S: DeserializeOwned, C: DeserializeOwned>(
    draft: Draft,
    id: String,
    query: WaitQuery,
) -> Result<Waited<S, C>, ClientError> {
    draft.check()?;
    let outcome = draft.client.raw().wait(&draft.machine, &id, &query).await?;
    convert(outcome).map_err(|error| mismatch(&error, WasApplied::No))
}
