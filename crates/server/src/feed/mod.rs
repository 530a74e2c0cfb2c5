//! The change feed: every creation, transition, deletion and definition, in log order.
//!
//! The events are part of the replicated state. This module gets them to their consumers:
//!
//! - `reader`: follows the feed from a position, for one watch or webhook
//! - `hub`: one task that fans new events out to all readers of this node
//! - `delivery`: the leader's delivery of events to webhooks
//! - `health`: the status and the metrics of webhooks

mod delivery;
mod health;
mod hub;
mod reader;

use std::sync::{Arc, OnceLock};

use quorate::Node;
use quorate_api::feed::{Event, EventFilter, LogPosition, Position};
use quorate_api::history::HistoryRecord;
use quorate_api::signed::SignedText;
use quorate_machine::{Command, FeedEvent, Hash, QueryError, Registry, WebhookChange};

pub(crate) use self::delivery::WebhookSender;
pub(crate) use self::health::{WebhookMetrics, failing_webhooks, webhook_statuses};
use self::hub::Hub;
pub(crate) use self::reader::Reader;
use crate::error::{ApiError, Result};

/// This node's view of the feed.
pub(crate) struct Feed {
    node: Node<Registry>,
    hub: Arc<Hub>,
    id: OnceLock<u32>,
}

impl Feed {
    pub(crate) fn new(node: Node<Registry>) -> Arc<Feed> {
        Arc::new(Feed { node, hub: Arc::default(), id: OnceLock::new() })
    }

    /// Returns a reader of the events after `place`.
    pub(crate) fn reader(self: &Arc<Self>, filter: EventFilter, place: LogPosition) -> Reader {
        Reader::new(Arc::clone(self), filter, place)
    }

    /// The number that is part of every position and changes when a backup is restored. It is 0
    /// until the feed has started.
    pub(crate) async fn id(&self) -> u32 {
        if let Some(id) = self.id.get() {
            return *id;
        }
        let created_ms =
            self.node.read_stale(Registry::feed_created_ms).await.ok().and_then(|read| read.value);
        let (Some(created_ms), Some(cluster)) = (created_ms, self.node.cluster_id()) else {
            return 0;
        };
        *self.id.get_or_init(|| feed_id(&cluster.to_string(), created_ms))
    }

    /// Validates a position from a client. Without one, returns the current end of the feed.
    pub(crate) async fn resolve(&self, from: Option<Position>) -> Result<LogPosition> {
        let read_bounds =
            || self.node.read(|registry| registry.feed_start().zip(registry.feed_end()));
        let (start, end) = match read_bounds().await? {
            Some(bounds) => bounds,
            None => {
                // The feed starts with the first applied command.
                self.node.propose(no_op_command()).await?;
                read_bounds().await?.ok_or_else(|| ApiError::internal("the feed did not start"))?
            }
        };
        let id = self.id().await;
        match from {
            None => Ok(end),
            Some(from) if from.cluster != id || from.place < start => Err(QueryError::Gone.into()),
            Some(from) if from.place > end => Err(ApiError::invalid_argument(
                format!("the position {from} is in the future"),
                "pass the last `position` that you received",
            )),
            Some(from) => Ok(from.place),
        }
    }

    pub(crate) fn position(&self, place: LogPosition) -> Position {
        Position { cluster: self.id.get().copied().unwrap_or_default(), place }
    }

    /// Converts a stored event for clients.
    pub(crate) fn decode(&self, event: &FeedEvent) -> Result<Event> {
        Ok(Event {
            position: self.position(event.place()),
            machine: event.machine.to_string(),
            id: Some(event.id.to_string()).filter(|id| !id.is_empty()),
            record: decode_record(event.record())?,
        })
    }
}

/// Parses the data of a stored record. The actor, request id and data of a signed proposal come
/// from its signed text. Both were validated before they were stored.
pub(crate) fn decode_record(record: HistoryRecord<impl AsRef<str>>) -> Result<HistoryRecord> {
    let mut record = record
        .try_map_data(|text| serde_json::from_str(text.as_ref()))
        .map_err(ApiError::internal)?;
    if let Some(proof) = &record.signed {
        let text: SignedText = serde_json::from_str(&proof.text).map_err(ApiError::internal)?;
        (record.actor, record.request_id, record.data) =
            (Some(text.by), Some(text.key), text.proposal.data);
    }
    Ok(record)
}

/// A progress report for generation 0 of a webhook. Real generations are log indices, which start
/// at 1, so the state machine ignores it.
fn no_op_command() -> Command {
    let change =
        WebhookChange::Report { generation: 0, place: LogPosition::default(), error: None };
    Command::Webhook { name: "none".to_owned(), change }
}

fn feed_id(cluster: &str, created_ms: u64) -> u32 {
    u32::from_le_bytes(Hash::of(&[cluster.as_bytes(), &created_ms.to_le_bytes()]).first())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_api::problem::ProblemCode;
    use quorate_machine::Limits;
    use tokio::time::{sleep, timeout};

    use super::{Command, EventFilter, Registry, WebhookChange};
    use crate::tests::TestServer;

    /// Clients store their positions, and a newer version must still accept them.
    #[test]
    fn the_feed_id_is_stable() {
        assert_eq!(super::feed_id("c1", 7), 0xd4db8580);
    }

    /// Regression test: this command used to remove a webhook that was really called `none`.
    #[tokio::test]
    async fn the_command_that_starts_the_feed_changes_no_webhook() {
        let server = TestServer::start(&[]).await;
        let node = &server.service.node;
        let (url, filter) = ("http://webhook.invalid/".to_owned(), EventFilter::default());
        let change = WebhookChange::Set { url, filter, is_paused: true, cluster: 0, place: None };
        node.propose(Command::Webhook { name: "none".to_owned(), change }).await.unwrap();
        let webhook =
            async || node.read(|registry| registry.webhooks().get("none").cloned()).await.unwrap();
        let before = webhook().await.expect("the webhook was added");
        node.propose(super::no_op_command()).await.unwrap();
        assert_eq!(webhook().await, Some(before));
    }

    #[tokio::test]
    async fn a_reader_detects_events_that_were_evicted_before_the_hub_read_them() {
        let server = TestServer::with_registry(Registry::with_limits(Limits {
            max_feed_bytes: 4_000,
            ..Limits::default()
        }))
        .await;
        let (node, feed) = (&server.service.node, &server.service.feed);
        let mut reader = feed.reader(EventFilter::default(), feed.resolve(None).await.unwrap());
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
