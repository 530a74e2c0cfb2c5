//! The one way in which requests wait for a change of the state.
//!
//! The thread that applies commands reports the [`Topic`]s of each entry. A request subscribes to
//! its topics, learns which of them have changed and in which part of the feed, and then reads the
//! state itself. A signal carries no data, so nothing queues up behind a slow reader.
//!
//! The applying thread only looks each topic up. Another task wakes the subscribers, so their number
//! does not slow writes down.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use foldhash::{HashMap, HashSet};
use quorate_api::feed::Position;
use quorate_machine::{StateObserver, Topic, View};
use tokio::sync::Notify;

/// After a longer delivery, the task pauses for as long as that took.
const MAX_UNPAUSED: Duration = Duration::from_micros(200);

#[derive(Default)]
pub(crate) struct Signals {
    table: Mutex<Table>,
    /// Wakes [`deliver`](Self::deliver).
    is_due: Notify,
}

#[derive(Default)]
struct Table {
    /// The numbers of the subscribers of each topic. No set is empty.
    topics: HashMap<Topic, HashSet<u64>>,
    subscribers: HashMap<u64, Subscriber>,
    next_number: u64,
    undelivered: Pending,
    /// The end of the feed after the last entry.
    feed_end: Option<Position>,
    purges: u64,
}

/// Topics that have changed.
#[derive(Default)]
struct Pending {
    topics: HashSet<Topic>,
    /// The end of the feed before the first of these changes.
    after: Option<Position>,
}

impl Pending {
    /// Adds a change that followed `after`, and returns whether it is the first.
    fn add(&mut self, topic: Topic, after: Option<Position>) -> bool {
        let is_first = self.topics.is_empty();
        if is_first {
            self.after = after;
        }
        self.topics.insert(topic);
        is_first
    }
}

struct Subscriber {
    pending: Pending,
    notify: Arc<Notify>,
}

/// What has changed since the last [`Subscription::take`]. A position is `None` if the feed had not
/// started by then.
pub(crate) struct Changes {
    pub(crate) topics: HashSet<Topic>,
    /// The new events of the subscription's topics all come after this position.
    pub(crate) after: Option<Position>,
    /// All its events up to this position have now been reported.
    pub(crate) through: Option<Position>,
}

/// An interest in some topics. A view that is taken after a topic was added has all of its changes
/// that the subscription does not report.
pub(crate) struct Subscription {
    signals: Arc<Signals>,
    number: u64,
    topics: HashSet<Topic>,
    notify: Arc<Notify>,
}

impl Signals {
    pub(crate) fn subscribe(
        self: &Arc<Self>,
        topics: impl IntoIterator<Item = Topic>,
    ) -> Subscription {
        let notify = Arc::new(Notify::new());
        let mut table = self.table();
        let number = table.next_number;
        table.next_number += 1;
        let subscriber = Subscriber { pending: Pending::default(), notify: Arc::clone(&notify) };
        table.subscribers.insert(number, subscriber);
        drop(table);
        let mut subscription =
            Subscription { signals: Arc::clone(self), number, topics: HashSet::default(), notify };
        subscription.set_topics(topics);
        subscription
    }

    /// The number of purges that this node has applied.
    pub(crate) fn purges(&self) -> u64 {
        self.table().purges
    }

    /// Wakes the subscribers of the topics that have changed. Never returns.
    pub(crate) async fn deliver(self: Arc<Self>) {
        loop {
            self.is_due.notified().await;
            let started = Instant::now();
            let woken = self.table().deliver();
            woken.iter().for_each(|notify| notify.notify_one());
            if started.elapsed() > MAX_UNPAUSED {
                tokio::time::sleep(started.elapsed()).await;
            }
        }
    }

    fn record(&self, mut table: MutexGuard<'_, Table>, view: &View, topics: &[Topic]) {
        let before = std::mem::replace(&mut table.feed_end, view.feed_end());
        table.purges = view.purge_count();
        let mut is_first = false;
        for topic in topics {
            is_first |= table.topics.contains_key(topic) && table.undelivered.add(*topic, before);
        }
        drop(table);
        if is_first {
            self.is_due.notify_one();
        }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl StateObserver for Signals {
    fn changed(&self, view: &View, topics: &[Topic]) {
        self.record(self.table(), view, topics);
    }

    fn replaced(&self, view: &View) {
        let table = self.table();
        let all = Vec::from_iter(table.topics.keys().copied());
        self.record(table, view, &all);
    }
}

impl Table {
    /// Passes the changes to their subscribers, and returns those that had none before.
    fn deliver(&mut self) -> Vec<Arc<Notify>> {
        let Pending { topics, after } = std::mem::take(&mut self.undelivered);
        let mut woken = Vec::new();
        for topic in topics {
            for number in self.topics.get(&topic).into_iter().flatten() {
                let subscriber = self.subscribers.get_mut(number).expect("it has subscribed");
                if subscriber.pending.add(topic, after) {
                    woken.push(Arc::clone(&subscriber.notify));
                }
            }
        }
        woken
    }
}

impl Subscription {
    /// Replaces the topics.
    pub(crate) fn set_topics(&mut self, topics: impl IntoIterator<Item = Topic>) {
        let old = std::mem::replace(&mut self.topics, topics.into_iter().collect());
        let mut table = self.signals.table();
        for topic in self.topics.difference(&old) {
            table.topics.entry(*topic).or_default().insert(self.number);
        }
        for topic in old.difference(&self.topics) {
            let numbers = table.topics.get_mut(topic).expect("the topic has this subscriber");
            numbers.remove(&self.number);
            if numbers.is_empty() {
                table.topics.remove(topic);
            }
        }
    }

    /// Returns the changes since the previous call, which may be none.
    pub(crate) fn take(&mut self) -> Changes {
        let mut table = self.signals.table();
        let Table { undelivered, feed_end, .. } = &*table;
        let through = if undelivered.topics.is_empty() { *feed_end } else { undelivered.after };
        let subscriber = table.subscribers.get_mut(&self.number).expect("it has subscribed");
        let Pending { topics, after } = std::mem::take(&mut subscriber.pending);
        Changes { after: if topics.is_empty() { through } else { after }, through, topics }
    }

    /// Waits for a change, and returns all since the previous call. Cancel-safe.
    pub(crate) async fn changed(&mut self) -> Changes {
        loop {
            let changes = self.take();
            if !changes.topics.is_empty() {
                return changes;
            }
            self.notify.notified().await;
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.set_topics([]);
        self.signals.table().subscribers.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use quorate::{Context, EntryId, Index, StateMachine, Term};
    use quorate_machine::{Command, Registry};

    use super::*;

    /// Applies the entry at `index`, which creates an instance, and returns the end of the feed.
    fn create(registry: &mut Registry, index: u64, id: &str) -> Option<Position> {
        let entry = Context::new(EntryId { term: Term(1), index: Index(index) }, index);
        let create = Command::Create { machine: "lifecycle".into(), id: id.into(), context: None };
        registry.apply(&entry, create);
        registry.feed_end()
    }

    fn observed() -> (Registry, Arc<Signals>) {
        let (mut registry, signals) = (Registry::new(), Arc::new(Signals::default()));
        registry.observe_state(Arc::<Signals>::clone(&signals));
        (registry, signals)
    }

    #[test]
    fn a_subscriber_learns_where_its_events_begin_and_is_not_woken_for_others() {
        let (mut registry, signals) = observed();
        let mut subscription = signals.subscribe([Topic::instance("lifecycle", "mine")]);
        let other = create(&mut registry, 1, "other");
        assert!(signals.table().deliver().is_empty());
        let mine = create(&mut registry, 2, "mine");

        // The subscriber must not skip an event that is still in flight to it.
        assert_eq!(subscription.take().through, other);
        assert_eq!(signals.table().deliver().len(), 1);
        let changes = subscription.take();
        assert_eq!((changes.topics.len(), changes.after, changes.through), (1, other, mine));
    }

    #[test]
    fn the_last_subscriber_of_a_topic_removes_it() {
        let (_, signals) = observed();
        let first = signals.subscribe([Topic::FEED, Topic::INCIDENTS]);
        let second = signals.subscribe([Topic::FEED]);
        drop(first);
        assert_eq!(Vec::from_iter(signals.table().topics.keys().copied()), [Topic::FEED]);
        drop(second);
        assert!(signals.table().topics.is_empty());
    }
}
