//! Lists that are fetched page by page.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt, TryStreamExt};
use quorate_api::feed::Position;
use quorate_api::problem::WasApplied;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::mismatch;
use crate::http::Operation;
use crate::{Client, ClientError};

/// The items of a list, fetched one page at a time as they are read. It is also a [`Stream`], and
/// ends after its first error.
#[must_use = "nothing is requested until an item is read"]
pub struct Items<T>(stream::Fuse<BoxStream<'static, Result<T, ClientError>>>);

impl<T> Items<T> {
    pub(super) fn new(items: impl Stream<Item = Result<T, ClientError>> + Send + 'static) -> Self {
        Items(items.boxed().fuse())
    }

    /// Returns the next item, or `None` after the last one. Cancel safe.
    pub async fn try_next(&mut self) -> Result<Option<T>, ClientError> {
        self.0.try_next().await
    }

    /// Reads all remaining items into memory.
    pub async fn all(self) -> Result<Vec<T>, ClientError> {
        self.0.try_collect().await
    }
}

impl<T: DeserializeOwned + Send + 'static> Items<T> {
    /// The items of all pages, starting with the response to `first`.
    pub(crate) fn paged(client: &Client, first: Result<Operation, ClientError>) -> Self {
        let first = match first {
            Ok(first) => first,
            Err(error) => return Items::new(stream::iter([Err(error)])),
        };
        let start = (client.clone(), Some(first.clone()), first);
        let pages = stream::try_unfold(start, |(client, request, first)| async move {
            let Some(request) = request else { return Ok(None) };
            let page: Page = client.call(&request).await?;
            let next = page.next_request(&first);
            let items = stream::iter(page.into_items()?.into_iter().map(Ok));
            Ok::<_, ClientError>(Some((items, (client, next, first))))
        });
        Items::new(pages.try_flatten())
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

/// A page of any list.
#[derive(Deserialize)]
pub(super) struct Page {
    #[serde(rename = "instances", alias = "machines", alias = "histories")]
    #[serde(alias = "records", alias = "parked")]
    items: Value,
    cursor: Option<String>,
    /// A history continues at a revision instead of a cursor.
    next: Option<u64>,
    pub(super) position: Option<Position>,
}

impl Page {
    pub(super) fn next_request(&self, first: &Operation) -> Option<Operation> {
        (self.cursor.is_some() || self.next.is_some())
            .then(|| first.clone().query("cursor", self.cursor.as_ref()).query("from", self.next))
    }

    pub(super) fn into_items<T: DeserializeOwned>(self) -> Result<Vec<T>, ClientError> {
        serde_json::from_value(self.items).map_err(|error| mismatch(&error, WasApplied::No))
    }
}
