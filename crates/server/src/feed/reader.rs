//! Follows the feed from a position.
//!
//! A reader first catches up by reading from the state machine, and then gets new events from the
//! hub, so readers that are up to date put no load on the state machine. One that is too slow for
//! the hub goes back to catching up.

use std::sync::Arc;
use std::time::Duration;

use quorate::ReadError;
use quorate_api::feed::{EventFilter, LogPosition};
use quorate_machine::{FeedEvent, FeedPage};
use tokio::sync::mpsc;

use super::Feed;
use super::hub::{BATCH_DELAY, Notification, PAGE_LEN};
use crate::error::{ApiError, Result};

const OVERLOAD_BACKOFF: Duration = Duration::from_secs(1);

pub(crate) struct Reader {
    feed: Arc<Feed>,
    filter: EventFilter,
    place: LogPosition,
    state: State,
}

enum State {
    Unsubscribed,
    /// Meanwhile, new events queue up in `live`.
    CatchingUp {
        events: std::vec::IntoIter<FeedEvent>,
        through: LogPosition,
        live: mpsc::Receiver<Notification>,
    },
    Live(mpsc::Receiver<Notification>),
}

impl Reader {
    pub(super) fn new(feed: Arc<Feed>, filter: EventFilter, place: LogPosition) -> Reader {
        Reader { feed, filter, place, state: State::Unsubscribed }
    }

    /// All events up to this place have been returned or filtered out.
    pub(crate) fn place(&self) -> LogPosition {
        self.place
    }

    /// Waits for the next event. Cancel-safe.
    ///
    /// Fails with `compacted` if that event has been evicted, and with `stopping` if the node has
    /// stopped.
    pub(crate) async fn next(&mut self) -> Result<FeedEvent> {
        loop {
            match &mut self.state {
                State::Unsubscribed => {
                    let mut live = self.feed.hub.subscribe(&self.feed.node, &self.filter);
                    if let Some(Notification::Subscribed) = live.recv().await {
                        self.state = State::CatchingUp {
                            events: Vec::new().into_iter(),
                            through: self.place,
                            live,
                        };
                    } else {
                        // The hub has ended. Subscribing again restarts it, unless this read fails.
                        read_page(&self.feed, self.place, &self.filter).await?;
                        tokio::time::sleep(BATCH_DELAY).await;
                    }
                }
                State::CatchingUp { events, through, .. } => {
                    if let Some(event) = events.next() {
                        self.place = event.place();
                        return Ok(event);
                    }
                    self.place = self.place.max(*through);
                    let page = read_page(&self.feed, self.place, &self.filter).await?;
                    if page.through > self.place {
                        (*events, *through) = (page.events.into_iter(), page.through);
                    } else if let State::CatchingUp { live, .. } =
                        std::mem::replace(&mut self.state, State::Unsubscribed)
                    {
                        self.state = State::Live(live);
                    }
                }
                State::Live(live) => match live.recv().await {
                    Some(Notification::Event(event)) if event.place() > self.place => {
                        self.place = event.place();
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
        let State::Live(live) = &self.state else { return };
        let through = self.feed.hub.through();
        if live.is_empty() && !live.is_closed() {
            self.place = self.place.max(through);
        }
    }
}

async fn read_page(feed: &Feed, after: LogPosition, filter: &EventFilter) -> Result<FeedPage> {
    loop {
        let filter = filter.clone();
        match feed
            .node
            .read_stale(move |registry| registry.feed_after(after, &filter, PAGE_LEN))
            .await
        {
            Ok(read) => return Ok(read.value?),
            // Retry: an empty page would look as if the reader had caught up, and it would skip
            // events.
            Err(ReadError::Overloaded) => tokio::time::sleep(OVERLOAD_BACKOFF).await,
            Err(_) => return Err(ApiError::stopping()),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use quorate_machine::Command;

    use super::{EventFilter, Notification, OVERLOAD_BACKOFF, ReadError, State, mpsc, read_page};
    use crate::tests::TestServer;

    /// Regression test: the reader took a refused read for the end of the feed, and went on with
    /// the hub's newer events.
    #[tokio::test]
    async fn a_reader_skips_no_event_while_the_node_refuses_reads() {
        let server = TestServer::start(&[]).await;
        let (node, feed) = (&server.service.node, &server.service.feed);
        let start = feed.resolve(None).await.unwrap();
        for id in ["old", "new"] {
            let (machine, id) = ("lifecycle".into(), id.into());
            node.propose(Command::Create { machine, id, context: None }).await.unwrap();
        }
        // The reader subscribed between the two events.
        let mut page = read_page(feed, start, &EventFilter::default()).await.unwrap();
        let (hub, live) = mpsc::channel(1);
        hub.try_send(Notification::Event(page.events.pop().unwrap())).unwrap();
        let mut reader = feed.reader(EventFilter::default(), start);
        reader.state = State::CatchingUp { events: Vec::new().into_iter(), through: start, live };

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
            tokio::time::sleep(OVERLOAD_BACKOFF / 2).await;
            drop(unblock);
        };
        let (first, ()) = tokio::join!(reader.next(), unblock);
        assert_eq!(&*first.unwrap().id, "old");
        assert_eq!(&*reader.next().await.unwrap().id, "new");
    }

    /// An event that arrives while the reader catches up is both in a page and in the hub's queue.
    #[tokio::test]
    async fn a_reader_that_has_caught_up_does_not_repeat_its_last_event() {
        let server = TestServer::start(&[]).await;
        let (node, feed) = (&server.service.node, &server.service.feed);
        let start = feed.resolve(None).await.unwrap();
        for id in ["old", "new"] {
            let (machine, id) = ("lifecycle".into(), id.into());
            node.propose(Command::Create { machine, id, context: None }).await.unwrap();
        }
        let events = read_page(feed, start, &EventFilter::default()).await.unwrap().events;
        let mut reader = feed.reader(EventFilter::default(), events[0].place());
        let (hub, live) = mpsc::channel(2);
        events.into_iter().for_each(|event| hub.try_send(Notification::Event(event)).unwrap());
        reader.state = State::Live(live);
        assert_eq!(&*reader.next().await.unwrap().id, "new");
    }
}
