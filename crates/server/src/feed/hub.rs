//! One task that reads new events and fans them out to all readers of this node.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate::Node;
use quorate_api::feed::{EventFilter, Position};
use quorate_machine::{FeedEvent, FeedPage, QueryError, Registry};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;

use crate::error::Result;
use crate::query;

/// The maximum number of events in one read.
const PAGE_LEN: usize = 1_000;
/// The pause between two reads, so that events are read in batches.
pub(super) const BATCH_DELAY: Duration = Duration::from_millis(10);
/// A reader with more queued events is unsubscribed and has to catch up.
const MAX_QUEUE_LEN: usize = 256;
/// How often the subscriptions of dropped readers are removed.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Hub {
    subscribers: Mutex<Subscribers>,
    /// Tells the task that there may be new events, or new subscribers.
    changed: Arc<Notify>,
    /// Signals each event about an incident, and each part of the feed that the task has not read.
    pub(super) incidents: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct Subscribers {
    /// Whether the task is running. It ends when no subscriber is left.
    is_running: bool,
    /// All events up to here have been distributed.
    through: Option<Position>,
    /// Those that watch a single instance, by machine and id.
    by_instance: HashMap<(String, String), Vec<Subscriber>>,
    others: Vec<Subscriber>,
}

#[derive(Debug)]
struct Subscriber {
    filter: EventFilter,
    /// Whether [`Notification::Subscribed`] has been sent.
    is_confirmed: bool,
    sender: mpsc::Sender<Notification>,
}

#[derive(Debug)]
pub(super) enum Notification {
    /// From now on, the reader gets every matching event.
    Subscribed,
    Event(FeedEvent),
}

impl Hub {
    /// The applier notifies `changed` of each entry. The node's status has the applied index too, but
    /// is up to 100 ms late.
    pub(super) fn new(changed: Arc<Notify>) -> Hub {
        Hub { subscribers: Mutex::default(), changed, incidents: watch::Sender::default() }
    }

    /// The position up to which all events have been distributed.
    pub(super) fn through(&self) -> Option<Position> {
        self.subscribers().through
    }

    pub(super) fn subscribe(
        self: &Arc<Self>,
        node: &Node<Registry>,
        filter: &EventFilter,
    ) -> mpsc::Receiver<Notification> {
        let (sender, receiver) = mpsc::channel(MAX_QUEUE_LEN);
        let subscriber = Subscriber { filter: filter.clone(), is_confirmed: false, sender };
        let mut subscribers = self.subscribers();
        match (&filter.machine, &filter.id) {
            (Some(machine), Some(id)) => subscribers
                .by_instance
                .entry((machine.clone(), id.clone()))
                .or_default()
                .push(subscriber),
            _ => subscribers.others.push(subscriber),
        }
        if !std::mem::replace(&mut subscribers.is_running, true) {
            tokio::spawn(run(Arc::clone(self), node.clone()));
        }
        self.changed.notify_one();
        receiver
    }

    fn subscribers(&self) -> MutexGuard<'_, Subscribers> {
        self.subscribers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Subscribers {
    fn distribute(&mut self, page: &FeedPage) {
        for subscriber in self.by_instance.values_mut().flatten().chain(&mut self.others) {
            subscriber.is_confirmed = subscriber.is_confirmed
                || subscriber.sender.try_send(Notification::Subscribed).is_ok();
        }
        for event in &page.events {
            let keep = |subscriber: &Subscriber| {
                !event.matches(&subscriber.filter)
                    || subscriber.sender.try_send(Notification::Event(event.clone())).is_ok()
            };
            if !self.by_instance.is_empty()
                && let Some(subscribers) =
                    self.by_instance.get_mut(&(event.machine.to_string(), event.id.to_string()))
            {
                subscribers.retain(keep);
            }
            self.others.retain(keep);
        }
        self.through = Some(page.through);
    }

    fn remove_closed(&mut self) {
        let is_open = |subscriber: &Subscriber| !subscriber.sender.is_closed();
        self.by_instance.retain(|_, subscribers| {
            subscribers.retain(is_open);
            !subscribers.is_empty()
        });
        self.others.retain(is_open);
    }
}

/// The events that the hub has to distribute next.
struct Update {
    page: FeedPage,
    /// Whether events were evicted before the hub has read them.
    has_gap: bool,
    /// Whether the page reaches the end of the feed.
    is_last: bool,
}

async fn read(node: &Node<Registry>, after: Option<Position>) -> Result<Option<Update>> {
    let view = query::local_view(node).await?;
    let Some(end) = view.feed_end() else { return Ok(None) };
    let at_end = move |has_gap| Update {
        page: FeedPage { events: Vec::new(), through: end },
        has_gap,
        is_last: true,
    };
    let Some(after) = after.filter(|after| after.log < end.log) else {
        return Ok(Some(at_end(false)));
    };
    let read = move || match view.feed_after(after.log, &EventFilter::default(), PAGE_LEN) {
        Ok(page) => Ok(Update { has_gap: false, is_last: page.through.log >= end.log, page }),
        Err(QueryError::Gone) => Ok(at_end(true)),
        Err(error) => Err(error),
    };
    query::run(None, read).await.map(Some)
}

async fn run(hub: Arc<Hub>, node: Node<Registry>) {
    let mut after = None;
    let incidents = EventFilter { incidents: true, ..EventFilter::default() };
    let mut last_cleanup = Instant::now();
    loop {
        let Ok(Some(Update { page, has_gap, is_last })) = read(&node, after).await else {
            // The node is stopping or cannot read an event, or the feed has not started. The readers
            // find out which when they catch up.
            *hub.subscribers() = Subscribers::default();
            return;
        };
        if after.is_none() || has_gap || page.events.iter().any(|event| event.matches(&incidents)) {
            hub.incidents.send_replace(());
        }
        {
            let mut subscribers = hub.subscribers();
            // The readers find out whether the gap concerns them when they catch up.
            if has_gap {
                *subscribers = Subscribers::default();
            }
            if last_cleanup.elapsed() > CLEANUP_INTERVAL {
                subscribers.remove_closed();
                last_cleanup = Instant::now();
            }
            subscribers.distribute(&page);
            subscribers.is_running =
                !subscribers.by_instance.is_empty() || !subscribers.others.is_empty();
            if !subscribers.is_running {
                return;
            }
        }
        after = Some(page.through);
        if is_last {
            tokio::time::sleep(BATCH_DELAY).await;
            tokio::select! {
                () = hub.changed.notified() => {}
                () = tokio::time::sleep(CLEANUP_INTERVAL) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::{Arc, CLEANUP_INTERVAL, EventFilter, Hub};
    use crate::tests::support::{Cluster, until};

    /// No event arrives, so no failed send tells the hub that the reader is gone.
    #[tokio::test]
    async fn the_hub_stops_after_its_last_idle_reader_is_dropped() {
        let cluster = Cluster::one().await;
        cluster.service().feed.current_view().await.unwrap();
        let hub = Arc::new(Hub::default());
        let mut reader = hub.subscribe(cluster.node(), &EventFilter::default());
        assert!(reader.recv().await.is_some());
        sleep(2 * CLEANUP_INTERVAL).await;
        assert!(hub.subscribers().is_running);
        drop(reader);
        until(async || !hub.subscribers().is_running).await;
    }
}
