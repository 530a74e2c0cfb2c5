//! Lists, which are fetched page by page.

use std::collections::HashSet;
use std::fmt::{self, Display};
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt, TryStreamExt};
use quorate_api::definition::{MachineList, MachineSummary};
use quorate_api::feed::Start;
use quorate_api::history::{HistoryList, HistoryPage, HistoryRecord};
use quorate_api::incident::{Incident, IncidentList, WaitingList, WaitingWork};
use quorate_api::instance::ListPage;
use quorate_api::relations::{ChildList, InvocationItem};
use quorate_api::task::{Task, TaskList};
use quorate_api::token::Etag;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::http::Operation;
use crate::operations::draft::{Draft, Types};
use crate::{Client, ClientError, Machine, Watch};

/// An instance in a list, with the state type `S` and the context type `C`. Times are in
/// milliseconds since the Unix epoch.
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
    /// Identifies the last change, for [`Propose::etag`](crate::request::Propose::etag).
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

/// Lists.
impl Client {
    /// Lists the instances of a machine.
    ///
    /// # Errors
    ///
    /// Reading the list is refused with `machine_not_found`, or with `invalid_argument` if the
    /// state or the filter is invalid, or if no index serves the order. See also [`List::page`].
    ///
    /// # Examples
    ///
    /// ```
    #[doc = connect!()]
    /// # for id in ["a", "b", "c"] { client.create("lifecycle", ()).id(id).await?; }
    /// let mut instances = client.list("lifecycle").state("Init").stream();
    /// while let Some(instance) = instances.try_next().await? {
    ///     println!("{} has waited since {}", instance.id, instance.since_ms);
    /// }
    ///
    /// // A web page would keep the cursor, and fetch one page at a time.
    /// let list = client.list("lifecycle").filter("id != $id").param("id", "x");
    /// let list = list.order_by("entered desc").page_size(2);
    /// let first = list.page(None).await?;
    /// let second = list.page(first.cursor).await?;
    /// assert_eq!(second.instances[0].id, "a");
    /// # Ok(()) }
    /// ```
    pub fn list<M: Machine>(&self, machine: M) -> Instances<M::State, M::Context> {
        let path = ["v1", "machines", machine.name(), "instances"];
        List::new(Draft::new(self, machine.name()), Operation::get(&path)).set("context", true)
    }

    /// Lists the retained history of an instance, oldest first. Its pages start at revisions.
    ///
    /// # Errors
    ///
    /// Reading the list is refused with `machine_not_found`, `instance_not_found`, or `compacted`
    /// if the revision is no longer retained. See also [`List::page`].
    pub fn history(&self, machine: impl Machine, id: &str) -> List<HistoryPage> {
        let path = ["v1", "machines", machine.name(), "instances", id, "history"];
        List::new(Draft::new(self, ""), Operation::get(&path))
    }

    /// Lists the children and tasks that the fan-outs of an instance have started, with their
    /// outcomes, in the order of the items.
    ///
    /// # Errors
    ///
    /// Reading the list is refused with `machine_not_found` or `instance_not_found`. See also
    /// [`List::page`].
    pub fn children(&self, machine: impl Machine, id: &str) -> List<ChildList> {
        let path = ["v1", "machines", machine.name(), "instances", id, "children"];
        List::new(Draft::new(self, ""), Operation::get(&path))
    }
}

/// A list of instances with the state type `S` and the context type `C`.
pub type Instances<S, C> = List<ListPage<ListedInstance<S, C>>>;

/// A paginated list whose pages have the type `P`. Read it with [`stream`](Self::stream),
/// [`all`](Self::all) or [`page`](Self::page); see [`Client::list`] for an example.
#[derive(Debug)]
#[must_use = "call `stream`, `all` or `page` to read the list"]
pub struct List<P> {
    draft: Draft,
    operation: Operation,
    pages: Types<P>,
}

impl<S: Serialize, C> Instances<S, C> {
    /// Selects the instances whose id starts with `prefix`.
    pub fn prefix(self, prefix: impl Into<String>) -> Self {
        self.set("prefix", prefix.into())
    }

    /// Selects the instances within this state.
    pub fn state(mut self, state: impl Into<S>) -> Self {
        let state: String = self.draft.encode("state", state.into());
        self.set("state", state)
    }

    /// Selects the instances that match an expression, e.g. `ctx.amount > $min`. Pass values with
    /// [`param`](Self::param), and never as a part of the text.
    pub fn filter(self, condition: impl Into<String>) -> Self {
        self.set("where", condition.into())
    }

    /// Sets `$name` in the [`filter`](Self::filter) to a string, a number, a boolean or a list of these.
    pub fn param(mut self, name: impl Into<String>, value: impl Serialize) -> Self {
        let params = self.draft.bind(name, value);
        self.set("where_params", params)
    }

    /// Selects the instances that have been in their state at least this long.
    pub fn older_than(self, age: Duration) -> Self {
        self.set("older_than", format!("{}ms", age.as_millis()))
    }

    /// Sorts by `id`, `entered` or a part of an index, e.g. `created desc` or `ctx.amount`. Default: the
    /// order of the index that the list uses.
    pub fn order_by(self, order: impl Into<String>) -> Self {
        self.set("order_by", order.into())
    }

    /// Reads the selected instances into memory, and returns them with a watch that keeps the list up to
    /// date. It has each change after which an instance matches, and each with which one
    /// [stops matching](quorate_api::feed::Event::departed).
    ///
    /// The watch starts where the first page was read, so it may repeat changes that a later page
    /// already reflects. Applying all of them in order gives the current list.
    ///
    /// # Errors
    ///
    /// Those of [`Client::list`] and [`Client::watch`]; `invalid_argument` after
    /// [`older_than`](Self::older_than), or if the filter reads a time that is not in the context.
    pub async fn and_watch(self) -> Result<(Vec<ListedInstance<S, C>>, Watch), ClientError>
    where
        ListPage<ListedInstance<S, C>>: Page<Next = String>,
    {
        let mut all = self.page(None).await?;
        while let Some(cursor) = all.cursor {
            let mut page = self.page(Some(cursor)).await?;
            all.instances.append(&mut page.instances);
            all.cursor = page.cursor;
        }
        // An instance that has moved to a later page is listed twice.
        let mut ids = HashSet::new();
        let mut instances: Vec<_> =
            all.instances.into_iter().rev().filter(|it| ids.insert(it.id.clone())).collect();
        instances.reverse();

        let mut watch = self.draft.client.watch(self.draft.machine).departures();
        watch.listed = Some(ids);
        let filter = self.operation.query.into_iter();
        watch.operation.query.extend(filter.filter(|it| !matches!(it.0, "order_by" | "limit")));
        Ok((instances, watch.from(all.position.map_or(Start::Oldest, Start::After)).await?))
    }

    /// Lists the selected instances as [summaries](quorate_api::instance::InstanceSummary), whose
    /// context is optional. Leaving it out makes a list of large instances much cheaper.
    pub fn summaries(self, with_context: bool) -> List<ListPage> {
        List::new(self.draft, self.operation.query("context", with_context.then_some(true)))
    }

    /// Lists the histories of the selected instances. The page size then counts records. A history
    /// that has `next` is incomplete; read its rest with [`Client::history`].
    ///
    /// # Errors
    ///
    /// Those of [`Client::list`]; `invalid_argument` after [`older_than`](Self::older_than) or
    /// [`order_by`](Self::order_by).
    pub fn histories(self) -> List<HistoryList> {
        let mut operation = Operation::get(&["v1", "machines", &self.draft.machine, "histories"]);
        operation.query = self.operation.query;
        List::new(self.draft, operation.query("context", None::<bool>))
    }
}

impl List<ListPage> {
    /// Adds the [open work](ListPage::open_work) of its instances to each [page](Self::page).
    pub fn open_work(self) -> Self {
        self.set("open_work", true)
    }
}

impl List<ChildList> {
    /// Selects the items of the invocation with this [number](quorate_api::relations::Invocation::number).
    pub fn invocation(self, number: u64) -> Self {
        self.set("invocation", number)
    }
}

impl<P> List<P> {
    pub(crate) fn new(draft: Draft, operation: Operation) -> Self {
        List { draft, operation, pages: PhantomData }
    }

    pub(crate) fn set(self, name: &'static str, value: impl Display) -> Self {
        List::new(self.draft, self.operation.query(name, Some(value)))
    }

    /// Sets the maximum number of items per request, from 1 to 1,000. Default: 100.
    pub fn page_size(self, size: u32) -> Self {
        self.set("limit", size)
    }
}

impl<P: Page> List<P> {
    /// Fetches the first page, or the one that an earlier page has named. A page may be short or
    /// empty even though more follow.
    ///
    /// # Errors
    ///
    /// - Those of the method that has returned the list, and the [common errors](Client#errors).
    /// - Refused with `invalid_argument` if the page size or the cursor is invalid.
    /// - [`ClientError::TypeMismatch`] if an instance does not match the types of its machine.
    pub async fn page(&self, start: Option<P::Next>) -> Result<P, ClientError> {
        self.draft.check()?;
        let operation = self.operation.clone().query(P::PARAMETER, start);
        self.draft.client.call_typed::<P, P::Untyped>(&operation).await
    }

    /// Returns the items, and fetches each page when its first item is read.
    pub fn stream(self) -> Items<P::Item> {
        // The state is `None` after the last page.
        let pages = stream::try_unfold(Some((self, None)), |state| async move {
            let Some((list, start)) = state else { return Ok(None) };
            let mut page = list.page(start).await?;
            let (items, next) = page.parts();
            let items = stream::iter(std::mem::take(items).into_iter().map(Ok));
            Ok::<_, ClientError>(Some((items, next.take().map(|next| (list, Some(next))))))
        });
        Items::new(pages.try_flatten())
    }

    /// Reads all items into memory.
    ///
    /// # Errors
    ///
    /// The first error of [`page`](Self::page).
    pub async fn all(self) -> Result<Vec<P::Item>, ClientError> {
        self.stream().try_collect().await
    }
}

/// A page of a [`List`]. It is not meant to be implemented outside of this crate.
pub trait Page: DeserializeOwned + Send + 'static {
    /// An item of the list.
    type Item: Send + 'static;
    /// Where a page starts: a cursor, or in a history a revision.
    type Next: Display + Clone + Send + 'static;
    /// The same page without the types of a machine.
    #[doc(hidden)]
    type Untyped: DeserializeOwned;
    /// The query parameter for `Next`.
    #[doc(hidden)]
    const PARAMETER: &'static str;

    /// The items of this page, and the start of the next one, if there is one.
    fn parts(&mut self) -> (&mut Vec<Self::Item>, &mut Option<Self::Next>);
}

macro_rules! page {
    ($page:ident $(<$t:ident>)?, $items:ident: $item:ty, $next:ident: $start:ty, $name:literal) => {
        impl$(<$t: DeserializeOwned + Send + 'static>)? Page for $page$(<$t>)? {
            type Item = $item;
            type Next = $start;
            type Untyped = $page;
            const PARAMETER: &'static str = $name;

            fn parts(&mut self) -> (&mut Vec<$item>, &mut Option<$start>) {
                (&mut self.$items, &mut self.$next)
            }
        }
    };
}

page!(ListPage<T>, instances: T, cursor: String, "cursor");
page!(HistoryPage, records: HistoryRecord, next: u64, "from");
page!(HistoryList, histories: HistoryPage, cursor: String, "cursor");
page!(MachineList, machines: MachineSummary, cursor: String, "cursor");
page!(ChildList, items: InvocationItem, cursor: String, "cursor");
page!(IncidentList, incidents: Incident, cursor: String, "cursor");
page!(WaitingList, waiting: WaitingWork, cursor: String, "cursor");
page!(TaskList, tasks: Task, cursor: String, "cursor");

/// Items that are requested as they are read. It is also a [`Stream`], and ends after its first
/// error.
#[must_use = "nothing is requested until an item is read"]
pub struct Items<T>(stream::Fuse<BoxStream<'static, Result<T, ClientError>>>);

impl<T> Items<T> {
    pub(crate) fn new(items: impl Stream<Item = Result<T, ClientError>> + Send + 'static) -> Self {
        Items(items.boxed().fuse())
    }

    /// Returns the next item, or `None` after the last one. Cancel safe.
    ///
    /// # Errors
    ///
    /// Those of the request for the item: [`List::page`].
    pub async fn try_next(&mut self) -> Result<Option<T>, ClientError> {
        self.0.try_next().await
    }
}

impl<T> Stream for Items<T> {
    type Item = Result<T, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

impl<T> fmt::Debug for Items<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Items").finish_non_exhaustive()
    }
}
