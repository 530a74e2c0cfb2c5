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
