//! Follows the feed from a position.
//!
//! A reader first catches up by reading from the state machine, and then gets new events from the
//! hub, so readers that are up to date put no load on the state machine. One that is too slow for
//! the hub goes back to catching up.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_api::feed::{EventFilter, Position};
use quorate_machine::{FeedEvent, FeedPage, QueryError, View};
use tokio::sync::mpsc;

use super::Feed;
use super::hub::{BATCH_DELAY, Notification};
use crate::error::Result;
use crate::net::quota::{ClientId, Permit};

/// The maximum number of events in one read.
const PAGE_LEN: usize = 256;

pub(crate) struct Reader {
    feed: Arc<Feed>,
    client: ClientId,
    filter: EventFilter,
    position: Position,
    /// The rest of the last page, and the position up to which that page has searched.
    events: std::vec::IntoIter<FeedEvent>,
    through: Position,
    /// Covers the memory of `events`.
    permit: Option<Permit>,
    state: State,
    /// The number of purges before any of the waiting events was read.
    purges: u64,
}

enum State {
    Unsubscribed,
    /// Meanwhile, new events queue up in the receiver.
    CatchingUp(mpsc::Receiver<Notification>),
    Live(mpsc::Receiver<Notification>),
}

impl Reader {
    /// Opens a reader at the position that `start` finds.
    ///
    /// The first page comes from the same view. In a full feed the oldest events are evicted all
    /// the time, and a reader that starts with them would otherwise fail at once.
    pub(super) async fn open(
        feed: Arc<Feed>,
        client: ClientId,
        filter: EventFilter,
        start: impl FnOnce(&View, &EventFilter) -> Result<Position, QueryError> + Send + 'static,
    ) -> Result<Reader> {
        let purges = feed.purges.load(Ordering::Acquire);
        let read = feed.query(&client, move |view| {
            let position = start(view, &filter)?;
            Ok((position, view.feed_after(position.log, &filter, PAGE_LEN)?, filter))
        });
        let (position, page, filter) = read.await?;
        let events = Vec::new().into_iter();
        let through = position;
        let state = State::Unsubscribed;
        let mut reader =
            Reader { feed, client, filter, position, events, through, permit: None, state, purges };
        reader.keep(page);
        Ok(reader)
    }

    /// All events up to this position have been returned or filtered out.
    pub(crate) fn position(&self) -> Position {
        self.position
    }

    /// Waits for the next event. Cancel-safe.
    ///
    /// Fails with `compacted` if that event has been evicted, and with `stopping` if the node has
    /// stopped.
    pub(crate) async fn next(&mut self) -> Result<FeedEvent> {
        // A slow reader can hold events for a long time. After a purge it must read them again.
        let purges = self.feed.purges.load(Ordering::Acquire);
        if std::mem::replace(&mut self.purges, purges) != purges {
            self.events = Vec::new().into_iter();
            self.through = self.position;
            self.state = State::Unsubscribed;
        }
        loop {
            if let Some(event) = self.events.next() {
                self.position = event.position;
                return Ok(event);
            }
            (self.events, self.permit) = Default::default();
            self.advance(self.through);
            match &mut self.state {
                State::Unsubscribed => {
                    // A reader that is far behind would only keep the hub busy.
                    if self.read_page().await? {
                        continue;
                    }
                    let mut live = self.feed.hub.subscribe(&self.feed.node, &self.filter);
                    match live.recv().await {
                        Some(Notification::Subscribed) => self.state = State::CatchingUp(live),
                        // The hub has ended. Subscribing again restarts it.
                        _ => tokio::time::sleep(BATCH_DELAY).await,
                    }
                }
                State::CatchingUp(_) => {
                    if !self.read_page().await?
                        && let State::CatchingUp(live) =
                            std::mem::replace(&mut self.state, State::Unsubscribed)
                    {
                        self.state = State::Live(live);
                    }
                }
                State::Live(live) => match live.recv().await {
                    Some(Notification::Event(event)) if event.position.log > self.position.log => {
                        self.position = event.position;
                        return Ok(event);
                    }
                    Some(_) => {}
                    None => self.state = State::Unsubscribed,
                },
            }
        }
    }

    /// Advances past the events that the filter excludes. With a filter that rarely matches, the
    /// position would otherwise fall behind the oldest retained event.
    pub(crate) fn skip_filtered(&mut self) {
        let (State::Live(live), Some(through)) = (&self.state, self.feed.hub.through()) else {
            return;
        };
        if self.events.len() == 0 && live.is_empty() && !live.is_closed() {
            self.advance(through);
        }
    }

    fn advance(&mut self, to: Position) {
        if to.log > self.position.log {
            self.position = to;
        }
    }

    /// Reads the next page. Returns whether the feed goes on after it.
    async fn read_page(&mut self) -> Result<bool> {
        let after = self.position.log;
        let filter = self.filter.clone();
        let read = self.feed.query(&self.client, move |view| {
            Ok((view.feed_after(after, &filter, PAGE_LEN)?, view.feed_end()))
        });
        let (page, end) = read.await?;
        self.keep(page);
        Ok(end.is_some_and(|end| self.through.log < end.log))
    }

    /// Makes `page` the next events. A stalled reader keeps them for a long time, so a client that
    /// is out of memory gets one event at a time.
    fn keep(&mut self, FeedPage { mut events, through }: FeedPage) {
        let bytes = events.iter().map(FeedEvent::bytes).sum();
        self.through = through;
        self.permit = self.feed.memory.acquire(self.client.clone(), bytes);
        if let (None, Some(first)) = (&self.permit, events.first()) {
            self.through = first.position;
            events.truncate(1);
        }
        self.events = events.into_iter();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;
    use quorate::ReadError;

    use super::{ClientId, EventFilter, FeedEvent, Notification, Reader, State, mpsc};
    use crate::tests::support::Cluster;

    /// Returns a reader that has not seen the creations of `old` and `new`, and these two events.
    async fn behind_two_events(cluster: &Cluster) -> (Reader, Vec<FeedEvent>) {
        let feed = &cluster.service().feed;
        let reader = feed.open(ClientId::Anonymous, EventFilter::default(), None).await.unwrap();
        for id in ["old", "new"] {
            cluster.create("lifecycle", id).await;
        }
        let view = feed.current_view().await.unwrap();
        let events = view.feed_after(reader.position.log, &reader.filter, 2).unwrap().events;
        (reader, events)
    }

    /// Regression test: the reader took a refused read for the end of the feed, and went on with
    /// the hub's newer events.
    #[tokio::test]
    async fn a_reader_skips_no_event_while_the_node_refuses_reads() {
        let cluster = Cluster::one().await;
        let node = cluster.node();
        let (mut reader, mut events) = behind_two_events(&cluster).await;
        // The reader subscribed between the two events.
        let (hub, live) = mpsc::channel(1);
        hub.try_send(Notification::Event(events.pop().unwrap())).unwrap();
        reader.state = State::CatchingUp(live);

        // Block the thread that runs reads, and use up the node's limit of 32,768 queued ones.
        let (unblock, blocked) = std::sync::mpsc::channel::<()>();
        let mut blocker = Box::pin(node.read_stale(move |_| blocked.recv()));
        assert!((&mut blocker).now_or_never().is_none());
        let mut queued = 0;
        loop {
            match node.read_stale(|_| ()).now_or_never() {
                None => queued += 1,
                Some(Err(ReadError::Overloaded)) if queued > 32_000 => break,
                Some(Err(ReadError::Overloaded)) => {}
                Some(other) => panic!("{other:?}"),
            }
            tokio::task::yield_now().await;
        }
        let unblock = async {
            tokio::time::sleep(Duration::from_millis(500)).await;
            drop(unblock);
        };
        let (first, ()) = tokio::join!(reader.next(), unblock);
        assert_eq!(&*first.unwrap().id, "old");
        assert_eq!(&*reader.next().await.unwrap().id, "new");
    }

    #[tokio::test]
    async fn a_reader_without_memory_keeps_one_event_and_misses_none() {
        let cluster = Cluster::one().await;
        let (mut reader, _) = behind_two_events(&cluster).await;
        let memory = &cluster.service().shares.memory;
        let _all = memory.acquire(ClientId::Anonymous, memory.capacity()).unwrap();
        assert_eq!(&*reader.next().await.unwrap().id, "old");
        assert_eq!(reader.events.len(), 0);
        assert_eq!(&*reader.next().await.unwrap().id, "new");
    }

    /// An event that arrives while the reader catches up is both in a page and in the hub's queue.
    #[tokio::test]
    async fn a_reader_that_has_caught_up_does_not_repeat_its_last_event() {
        let cluster = Cluster::one().await;
        let (mut reader, events) = behind_two_events(&cluster).await;
        reader.position = events[0].position;
        let (hub, live) = mpsc::channel(2);
        events.into_iter().for_each(|event| hub.try_send(Notification::Event(event)).unwrap());
        reader.state = State::Live(live);
        assert_eq!(&*reader.next().await.unwrap().id, "new");
    }
}
