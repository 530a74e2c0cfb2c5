//! Reading the replicated state, and paging through lists.

use std::io::ErrorKind;
use std::str::FromStr;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use quorate::{Node, NodeStatus, ReadError};
use quorate_api::header::{QUORATE_APPLIED, QUORATE_APPLIED_MS, QUORATE_CONTACT_MS};
use quorate_api::problem::ProblemCode;
use quorate_machine::{QueryError, Registry, View, bind, page_bytes};
use serde_json::{Map, Value};

use crate::clock::now_ms;
use crate::erased::Erased;
use crate::error::{ApiError, Result};
use crate::net::quota::{FairPermit, FairSemaphore};
use crate::query;
use crate::service::{RequestContext, Service};

const DEFAULT_PAGE_LEN: i64 = 100;
const MAX_PAGE_LEN: i64 = 1_000;

type ErasedQuery = Box<dyn FnOnce(&Registry, u64) -> Result<Erased, QueryError> + Send>;

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Consistency {
    /// The read sees every write that any node acknowledged before it began.
    Linearizable,
    /// The read sees this node's state, which may be out of date.
    Stale,
}

impl FromStr for Consistency {
    type Err = ApiError;

    fn from_str(text: &str) -> Result<Self> {
        match text {
            // Whether leases are used depends on the setting `reads.mode`, not on the request.
            "linearizable" | "lease" => Ok(Consistency::Linearizable),
            "stale" => Ok(Consistency::Stale),
            _ => Err(ApiError::invalid_argument(
                format!("invalid value {text:?} for the parameter consistency"),
                "use linearizable (the default), or stale to read this node's local state",
            )),
        }
    }
}

/// The result of a read.
pub(crate) struct Read<T> {
    pub(crate) value: T,
    /// For a stale read, the response headers that say how old the state is.
    pub(crate) headers: HeaderMap,
}

impl<T> Read<T> {
    pub(crate) fn map<U>(self, convert: impl FnOnce(T) -> U) -> Read<U> {
        Read { value: convert(self.value), headers: self.headers }
    }

    pub(in crate::service) fn try_map<U>(
        self,
        convert: impl FnOnce(T) -> Result<U>,
    ) -> Result<Read<U>> {
        Ok(Read { value: convert(self.value)?, headers: self.headers })
    }
}

/// Selects one page of a list.
pub(crate) struct Page {
    pub(crate) limit: Option<i64>,
    pub(crate) cursor: Option<String>,
}

impl Service {
    /// Runs `query` on the state, with the consistency and the timeout of the request. The query
    /// also receives the current time in milliseconds since the Unix epoch.
    ///
    /// It runs on the thread that applies commands, so it must be quick and not read the disk.
    pub(in crate::service) async fn read<T: Send + 'static>(
        &self,
        context: &RequestContext,
        query: impl FnOnce(&Registry, u64) -> Result<T, QueryError> + Send + 'static,
    ) -> Result<Read<T>> {
        let query: ErasedQuery =
            Box::new(|registry, now_ms| query(registry, now_ms).map(Erased::new));
        Ok(self.read_on(&self.node, context, query).await?.map(Erased::downcast))
    }

    async fn read_on<T: Send + 'static>(
        &self,
        node: &Node<Registry>,
        context: &RequestContext,
        query: impl FnOnce(&Registry, u64) -> Result<T, QueryError> + Send + 'static,
    ) -> Result<Read<T>> {
        let read = async {
            if context.consistency == Consistency::Linearizable {
                return Ok(Read {
                    value: node.read_with_time(query).await??,
                    headers: HeaderMap::new(),
                });
            }
            let stale = node.read_stale(move |registry| query(registry, now_ms())).await?;
            let headers = [
                (QUORATE_APPLIED, Some(stale.applied.to_string())),
                (QUORATE_APPLIED_MS, Some(stale.timestamp_ms.to_string())),
                (
                    QUORATE_CONTACT_MS,
                    stale.last_contact.map(|elapsed| elapsed.as_millis().to_string()),
                ),
            ];
            let header = |(name, value): (_, Option<String>)| {
                Some((HeaderName::from_static(name), HeaderValue::try_from(value?).ok()?))
            };
            Ok(Read {
                value: stale.value?,
                headers: headers.into_iter().filter_map(header).collect(),
            })
        };
        with_timeout(context.timeout, read)
            .await
            .unwrap_or_else(|| Err(self.timeout_error().into()))
    }

    /// Returns why a read has outlasted the timeout of its request.
    fn timeout_error(&self) -> ReadError {
        let is_behind = |it: &NodeStatus| it.leader.is_some() && it.applied_index < it.commit_index;
        if self.node.inspect(is_behind) { ReadError::Overloaded } else { ReadError::TimedOut }
    }

    /// Like [`Service::read`], for a query that is quick but may read the disk.
    pub(in crate::service) async fn look_up<T: Send + 'static>(
        &self,
        context: &RequestContext,
        query: impl FnOnce(&View) -> Result<T, QueryError> + Send + 'static,
    ) -> Result<Read<T>> {
        // The view comes first, so that no permit is held while a quorum confirms the read.
        let Read { value: (view, _), headers } = self.view(context).await?;
        Ok(Read { value: self.look_up_in(context, view, query).await?, headers })
    }

    /// Runs a quick query on the blocking pool, once it is the client's turn.
    async fn look_up_in<T: Send + 'static>(
        &self,
        context: &RequestContext,
        view: View,
        query: impl FnOnce(&View) -> Result<T, QueryError> + Send + 'static,
    ) -> Result<T> {
        let permit = self.acquire(context, &self.shares.lookups).await?;
        query::run(permit, move || query(&view)).await
    }

    /// Like [`Service::look_up`], for a query whose data is usually in memory. It first runs on this
    /// task, and moves to another thread only if it needs the disk.
    pub(in crate::service) async fn look_up_recent<T: Send + 'static>(
        &self,
        context: &RequestContext,
        query: impl Fn(&View) -> Result<T, QueryError> + Send + 'static,
    ) -> Result<Read<T>> {
        let Read { value: (view, _), headers } = self.view(context).await?;
        match query(&view.nonblocking()) {
            Err(QueryError::Storage { kind: ErrorKind::WouldBlock, .. }) => {}
            result => return Ok(Read { value: result?, headers }),
        }
        // Boxing the rare path keeps this future small. It is copied several times for each request.
        Ok(Read { value: Box::pin(self.look_up_in(context, view, query)).await?, headers })
    }

    /// Returns the state, with the consistency and the timeout of the request, and the current time in
    /// milliseconds since the Unix epoch.
    pub(in crate::service) async fn view(
        &self,
        context: &RequestContext,
    ) -> Result<Read<(View, u64)>> {
        let node = self.node.with_inline_reads();
        self.read_on(&node, context, |registry, now_ms| Ok((registry.view(), now_ms))).await
    }

    /// Like [`Service::read`], for an expensive query. Only a few of these run at a time, so that
    /// they cannot starve writes and small reads. It receives the time of the test clock, if there
    /// is one.
    pub(in crate::service) async fn scan<T: Send + 'static>(
        &self,
        context: &RequestContext,
        query: impl FnOnce(&View, u64) -> Result<T, QueryError> + Send + 'static,
    ) -> Result<Read<T>> {
        // The view comes before the turn, so that many scans share one confirmation of the leader. Their
        // number is limited too, because a view keeps old data alive while it waits.
        let _admitted = self.acquire(context, &self.shares.scan_views).await?;
        let Read { value: (view, now_ms), headers } = self.view(context).await?;
        let permit = self.acquire(context, &self.shares.scans).await?;
        let now_ms = view.time_at(now_ms);
        Ok(Read { value: query::run(permit, move || query(&view, now_ms)).await?, headers })
    }

    /// Acquires a permit. If that means waiting, the request counts as waiting and can be
    /// interrupted.
    pub(in crate::service) async fn acquire(
        &self,
        context: &RequestContext,
        semaphore: &FairSemaphore,
    ) -> Result<FairPermit> {
        let mut acquire = std::pin::pin!(semaphore.acquire(context.client.clone()));
        tokio::select! {
            biased;
            permit = &mut acquire => return Ok(permit),
            () = std::future::ready(()) => {}
        }
        self.register_interrupt(context)?.guard(acquire).await
    }
}

/// Counts the bytes of the results in a response, so that it does not hold many large ones.
pub(in crate::service) struct ResponseSize {
    free_bytes: usize,
}

impl Default for ResponseSize {
    fn default() -> Self {
        ResponseSize::with_limit(1 << 20)
    }
}

impl ResponseSize {
    pub(in crate::service) fn with_limit(bytes: usize) -> Self {
        ResponseSize { free_bytes: bytes }
    }

    pub(in crate::service) fn add(&mut self, result: &impl serde::Serialize) {
        // Results always serialize, and counting cannot fail.
        let _ = serde_json::to_writer(self, result);
    }

    pub(in crate::service) fn is_full(&self) -> bool {
        self.free_bytes == 0
    }
}

impl std::io::Write for ResponseSize {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.free_bytes = self.free_bytes.saturating_sub(page_bytes(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Refuses a request whose list `name` is too long.
pub(in crate::service) fn check_len(name: &str, len: usize, max_len: usize) -> Result<()> {
    if len <= max_len {
        return Ok(());
    }
    let detail = format!("`{name}` has more than {max_len} items");
    Err(ApiError::new(ProblemCode::TooLarge, detail, "split it into several requests"))
}

/// Validates the `limit` of a page.
pub(in crate::service) fn page_len(limit: Option<i64>) -> Result<usize> {
    let limit = limit.unwrap_or(DEFAULT_PAGE_LEN);
    usize::try_from(limit).ok().filter(|_| (1..=MAX_PAGE_LEN).contains(&limit)).ok_or_else(|| {
        ApiError::invalid_argument(
            format!("invalid value {limit} for the parameter limit"),
            format!(
                "use a number from 1 to {MAX_PAGE_LEN}; each response says how to get the next page"
            ),
        )
    })
}

/// Returns a `where` expression with the values of its parameters.
pub(crate) fn bind_condition(
    condition: Option<String>,
    params: Option<Map<String, Value>>,
) -> Result<Option<String>> {
    let text = bind(condition.as_deref().unwrap_or_default(), &params.unwrap_or_default());
    let text = text.map_err(|error| QueryError::Condition { what: error.to_string() })?;
    Ok(condition.and(Some(text)))
}

/// Returns `None` if `future` takes longer than `timeout`.
pub(in crate::service) async fn with_timeout<T>(
    timeout: Option<Duration>,
    future: impl Future<Output = T>,
) -> Option<T> {
    match timeout {
        Some(timeout) => tokio::time::timeout(timeout, future).await.ok(),
        None => Some(future.await),
    }
}
