//! The change feed: every creation, transition, deletion, definition and incident, in log order.
//!
//! The events are part of the replicated state. A `reader` holds only a position in them. It reads
//! one page at a time, and shares the encoded pages with the readers that have the same selection.

mod reader;

use std::sync::Arc;

use quorate::{Node, Proposal};
use quorate_api::feed::{Event, EventFilter, Position, Start};
use quorate_api::history::HistoryRecord;
use quorate_api::signed::SignedText;
use quorate_api::storage::StorageChange;
use quorate_machine::{Command, FeedEvent, QueryError, Registry, View};

use self::reader::Pages;
pub(crate) use self::reader::{Reader, Selection};
use crate::error::{ApiError, Result};
use crate::net::quota::{ClientId, FairSemaphore};
use crate::query;
use crate::signals::Signals;

/// Reading a page of the feed occupies a core for a few milliseconds.
const MAX_CONCURRENT_READS: usize = 4;

/// This node's view of the feed.
pub(crate) struct Feed {
    node: Node<Registry>,
    signals: Arc<Signals>,
    reads: FairSemaphore,
    pages: Pages,
}

impl Feed {
    pub(crate) fn new(node: Node<Registry>, signals: Arc<Signals>) -> Arc<Feed> {
        let reads = FairSemaphore::new(MAX_CONCURRENT_READS);
        Arc::new(Feed { node, signals, reads, pages: reader::new_pages() })
    }

    /// Returns a reader of the events from `from`, or of new events if it is `None`.
    pub(crate) async fn open(
        self: &Arc<Self>,
        client: ClientId,
        selection: Selection,
        from: Option<Start>,
    ) -> Result<Reader> {
        // A position that this node has not reached yet must not be mistaken for an unknown one.
        self.current_view().await?;
        Reader::open(Arc::clone(self), client, selection, from).await
    }

    /// Returns the state after a linearizable read. The feed has started in it.
    pub(crate) async fn current_view(&self) -> Result<View> {
        let view = self.node.read(Registry::view).await?;
        if view.feed_end().is_some() {
            return Ok(view);
        }
        // The feed starts with the first applied command.
        let no_op = Command::Configure(StorageChange::default());
        let index = self.node.propose_with(Proposal::new(no_op)).await?.index;
        Ok(self.node.read_at_least(index, Registry::view).await?.value)
    }

    /// Runs a query on this node's state, once it is the turn of `client`.
    async fn query<T: Send + 'static>(
        &self,
        client: &ClientId,
        query: impl FnOnce(&View) -> Result<T, QueryError> + Send + 'static,
    ) -> Result<T> {
        let permit = self.reads.acquire(client.clone()).await;
        let view = query::local_view(&self.node).await?;
        query::run(permit, move || query(&view)).await
    }
}

/// Returns the position after which a reader starts. `view` must be at least as new as
/// [`Feed::current_view`] was when `from` arrived.
pub(crate) fn resolve(
    view: &View,
    filter: &EventFilter,
    from: Option<Start>,
) -> Result<Position, QueryError> {
    let position = match from {
        None => view.feed_end(),
        Some(Start::Oldest) => view.feed_start(filter),
        Some(Start::TimeMs(time_ms)) => view.feed_position_at(time_ms, filter)?,
        Some(Start::After(position)) => {
            view.check_position(position)?;
            if view.feed_start(filter).is_some_and(|start| position.log < start.log) {
                return Err(QueryError::Gone);
            }
            Some(position)
        }
    };
    position.ok_or(QueryError::UnknownPosition)
}

/// Refuses a filter that no event can match. A watch that should page someone would stay silent.
pub(crate) fn check_satisfiable(filter: &EventFilter) -> Result<()> {
    if filter.incidents && filter.state.is_some() {
        return Err(ApiError::invalid_argument(
            "`incidents` cannot be combined with `state`",
            "remove `state`, because an incident does not lead into a state",
        ));
    }
    Ok(())
}

/// Converts a stored event for clients.
pub(crate) fn decode_event(event: &FeedEvent, with_context: bool) -> Result<Event> {
    let record = if with_context { event.record() } else { event.record_without_context() };
    Ok(Event {
        position: event.position,
        machine: event.machine.to_string(),
        id: Some(event.id.to_string()).filter(|id| !id.is_empty()),
        departed: event.is_departure,
        record: decode_record(record)?,
    })
}

/// Parses the data of a stored record. The actor, request id and data of a signed proposal come
/// from its signed text. Both were validated before they were stored.
pub(crate) fn decode_record(record: HistoryRecord<impl AsRef<str>>) -> Result<HistoryRecord> {
    let mut record = record
        .try_map_data(|text| serde_json::from_str(text.as_ref()))
        .map_err(ApiError::internal)?;
    if let Some(proof) = &record.signed {
        let text: SignedText = serde_json::from_str(&proof.text).map_err(ApiError::internal)?;
        record.actor = Some(text.by);
        record.request_id = Some(text.key);
        record.data = text.proposal.data;
    }
    Ok(record)
}
