//! The change feed: every creation, transition, deletion, definition and incident, in log order.
//!
//! The events are part of the replicated state. This module gets them to their consumers:
//!
//! - `reader`: follows the feed from a position, for one watch
//! - `live`: the new events of some instances, for the waits of one request
//! - `hub`: one task that fans new events out to all readers of this node

mod hub;
mod live;
mod reader;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use quorate::{Node, Proposal};
use quorate_api::feed::{Event, EventFilter, Position, Start};
use quorate_api::history::HistoryRecord;
use quorate_api::signed::SignedText;
use quorate_api::storage::StorageChange;
use quorate_machine::{Command, FeedEvent, QueryError, Registry, View};

use self::hub::Hub;
pub(crate) use self::hub::InstanceKey;
pub(crate) use self::live::LiveEvents;
pub(crate) use self::reader::Reader;
use crate::error::{ApiError, Result};
use crate::net::quota::{ClientId, FairSemaphore, Quota};
use crate::query;

/// Reading a page of the feed occupies a core for a few milliseconds.
const MAX_CONCURRENT_READS: usize = 4;

/// This node's view of the feed.
pub(crate) struct Feed {
    node: Node<Registry>,
    hub: Arc<Hub>,
    reads: FairSemaphore,
    /// The server's memory budget, which covers the pages of readers that are catching up.
    memory: Arc<Quota>,
    /// The number of purges that this node has applied.
    purges: Arc<AtomicU64>,
}

impl Feed {
    pub(crate) fn new(
        node: Node<Registry>,
        memory: Arc<Quota>,
        purges: Arc<AtomicU64>,
    ) -> Arc<Feed> {
        Arc::new(Feed {
            node,
            hub: Arc::default(),
            reads: FairSemaphore::new(MAX_CONCURRENT_READS),
            memory,
            purges,
        })
    }

    /// Returns a reader of the events from `from`, or of new events if it is `None`.
    pub(crate) async fn open(
        self: &Arc<Self>,
        client: ClientId,
        filter: EventFilter,
        from: Option<Start>,
    ) -> Result<Reader> {
        // A position that this node has not reached yet must not be taken for an unknown one.
        self.current_view().await?;
        Reader::open(Arc::clone(self), client, filter, move |view, filter| {
            resolve(view, filter, from)
        })
        .await
    }

    /// Returns a signal that any instance may have a new incident. It works only while the caller
    /// has [`LiveEvents`], but then covers all incidents since this call.
    pub(crate) fn subscribe_to_incidents(&self) -> tokio::sync::watch::Receiver<()> {
        self.hub.incidents.subscribe()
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
pub(crate) fn decode_event(event: &FeedEvent) -> Result<Event> {
    Ok(Event {
        position: event.position,
        machine: event.machine.to_string(),
        id: Some(event.id.to_string()).filter(|id| !id.is_empty()),
        record: decode_record(event.record())?,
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_api::problem::ProblemCode;
    use quorate_api::storage::StorageChange;
    use quorate_machine::Limits;
    use tokio::time::{sleep, timeout};

    use super::{ClientId, Command, EventFilter, Registry};
    use crate::tests::support::Cluster;

    #[tokio::test]
    async fn a_reader_detects_events_that_were_evicted_before_the_hub_read_them() {
        let limits = || Limits { event_block_bytes: 256, ..Limits::default() };
        let cluster =
            Cluster::new(1).registry(move || Registry::with_limits(limits())).start().await;
        let node = cluster.node();
        let feed = &cluster.service().feed;
        let change = StorageChange { feed_max_bytes: Some(1_000), ..StorageChange::default() };
        node.propose(Command::Configure(change)).await.unwrap();
        let mut reader =
            feed.open(ClientId::Anonymous, EventFilter::default(), None).await.unwrap();
        let create = |id: u64| Command::Create {
            machine: "lifecycle".into(),
            id: id.to_string(),
            context: None,
        };
        node.propose(create(0)).await.unwrap();
        assert!(reader.next().await.is_ok());
        // Let the reader catch up and switch to the hub.
        assert!(timeout(Duration::from_millis(200), reader.next()).await.is_err());
        // This one log entry produces more events than the feed retains.
        node.propose(Command::Transact((1..100).map(create).collect())).await.unwrap();
        sleep(Duration::from_millis(200)).await;
        node.propose(create(100)).await.unwrap();
        let next = timeout(Duration::from_secs(60), reader.next()).await.unwrap();
        assert_eq!(next.unwrap_err().code(), ProblemCode::Compacted);
    }
}
