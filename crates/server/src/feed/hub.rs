//! The hub: one task that reads the new events of the feed and gives them to all readers of this node. The readers are in `feed.rs`.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate::Node;
use quorate_api::feed::{EventFilter, Place};
use quorate_machine::{FeedEvent, FeedPage, Registry};
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

/// Distributes new events of the feed to the readers on this node.
#[derive(Debug, Default)]
pub(crate) struct Hub {
    readers: Mutex<Readers>,
    /// Wakes the task that distributes the feed's events when a new reader subscribes.
    joined: Notify,
}

#[derive(Debug, Default)]
struct Readers {
    /// Whether the task that distributes the feed's events is running. The task ends when the feed has no readers.
    is_running: bool,
    /// All events up to this position in the change feed have been distributed to the readers.
    through: Place,
    /// The feed subscriptions that watch a single instance, by machine name and instance id.
    of_instances: HashMap<(String, String), Vec<Subscription>>,
    others: Vec<Subscription>,
}

#[derive(Debug)]
struct Subscription {
    filter: EventFilter,
    /// Whether `News::Joined` was sent to the reader.
    is_told: bool,
    news: mpsc::Sender<News>,
}

#[derive(Debug)]
pub(crate) enum News {
    /// The subscription is active: the reader gets all matching events from now on.
    Joined,
    Event(FeedEvent),
}

impl Hub {
    fn readers(&self) -> MutexGuard<'_, Readers> {
        // A poisoned lock is safe to use: every update is a single step, so a panic cannot leave the data inconsistent.
        self.readers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the feed position up to which the hub has distributed all events to its subscribers.
    pub(crate) fn through(&self) -> Place {
        self.readers().through
    }

    pub(crate) fn subscribe(
        self: &Arc<Self>,
        node: &Node<Registry>,
        filter: &EventFilter,
    ) -> mpsc::Receiver<News> {
        let (news, received) = mpsc::channel(MAX_NEWS_LEN);
        let subscription = Subscription { filter: filter.clone(), is_told: false, news };
        let mut readers = self.readers();
        match (&filter.machine, &filter.id) {
            (Some(machine), Some(id)) => {
                let place = readers.of_instances.entry((machine.clone(), id.clone()));
                place.or_default().push(subscription);
            }
            _ => readers.others.push(subscription),
        }
        if !std::mem::replace(&mut readers.is_running, true) {
            tokio::spawn(crate::task::boxed(run(Arc::clone(self), node.clone())));
        }
        self.joined.notify_one();
        received
    }
}

impl Readers {
    /// Sends each event of a page to the readers whose filter matches it. Returns false if no reader is left.
    fn give(&mut self, page: &FeedPage) -> bool {
        let tell = |subscription: &mut Subscription| {
            subscription.is_told = subscription.is_told || subscription.news.try_send(News::Joined).is_ok();
        };
        self.of_instances.values_mut().flatten().filter(|one| !one.is_told).for_each(tell);
        self.others.iter_mut().filter(|one| !one.is_told).for_each(tell);
        for event in &page.events {
            // A reader whose queue is full is unsubscribed. It then catches up by reading from the state machine.
            let keep = |one: &mut Subscription| {
                !event.matches(&one.filter) || one.news.try_send(News::Event(event.clone())).is_ok()
            };
            if !self.of_instances.is_empty() {
                let place = (event.machine.to_string(), event.id.to_string());
                if let Some(readers) = self.of_instances.get_mut(&place) {
                    readers.retain_mut(keep);
                }
            }
            self.others.retain_mut(keep);
        }
        self.through = page.through;
        !self.of_instances.is_empty() || !self.others.is_empty()
    }

    /// Removes readers that have closed their channel.
    fn clean(&mut self) {
        let is_there = |one: &mut Subscription| !one.news.is_closed();
        self.of_instances.retain(|_, readers| {
            readers.retain_mut(is_there);
            !readers.is_empty()
        });
        self.others.retain_mut(is_there);
    }
}

/// The task that reads new events from the change feed and distributes them to the subscribed readers. It ends when no reader is left.
async fn run(hub: Arc<Hub>, node: Node<Registry>) {
    let everything = Arc::new(EventFilter::default());
    let (mut after, mut cleaned) = (None, Instant::now());
    loop {
        let seen = node.inspect(|status| status.applied_index);
        let (filter, from) = (Arc::clone(&everything), after);
        let read = move |registry: &Registry| {
            let from = from.or(registry.feed_end())?;
            // If the feed has evicted events before the hub read them, skip to the end of the feed. The code below then unsubscribes all readers. An
            // unsubscribed reader reads from the state machine instead, and detects the gap there.
            let page = registry.feed_after(from, &filter, PAGE_LEN);
            let end = registry.feed_end()?;
            Some((from, page.unwrap_or(FeedPage { events: Vec::new(), through: end })))
        };
        let found = node.read_stale(read).await.map(|found| found.value);
        let Ok(Some((from, page))) = found else {
            // The node is stopping, or the change feed has not started. Unsubscribe all readers and end the task.
            *hub.readers() = Readers::default();
            return;
        };
        {
            let mut readers = hub.readers();
            if page.events.is_empty() && from < page.through {
                *readers = Readers { is_running: true, ..Readers::default() };
            }
            if cleaned.elapsed() > CLEAN_INTERVAL {
                readers.clean();
                cleaned = Instant::now();
            }
            if !readers.give(&page) {
                readers.is_running = false;
                return;
            }
        }
        after = Some(page.through);
        if page.events.len() == PAGE_LEN {
            continue;
        }
        // Events that come shortly after each other are read together.
        tokio::time::sleep(GATHER_TIME).await;
        tokio::select! {
            _ = node.wait(|status| status.applied_index > seen) => {}
            () = hub.joined.notified() => {}
            () = tokio::time::sleep(CLEAN_INTERVAL) => {}
        }
    }
}

/// The maximum number of feed events that can wait in the queue of one reader.
const MAX_NEWS_LEN: usize = 256;
/// The maximum number of events that one read returns.
pub(crate) const PAGE_LEN: usize = 1_000;
/// The pause between two reads of the feed, so that events are read in batches.
pub(crate) const GATHER_TIME: Duration = Duration::from_millis(2);
/// The interval at which disconnected readers of the change feed are unsubscribed.
pub(crate) const CLEAN_INTERVAL: Duration = Duration::from_secs(1);
