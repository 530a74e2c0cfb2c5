//! Follows the feed from a position, and encodes its events as server-sent events.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use quorate_api::access::{Grant, Role};
use quorate_api::feed::{EventFilter, LogPosition, Position, Start};
use quorate_machine::{ChangeFilter, QueryError, Topic, View};
use tokio::time::{Instant, sleep_until};

use super::{Feed, decode_event, resolve};
use crate::error::{ApiError, Result};
use crate::net::quota::ClientId;
use crate::signals::{Changes, Subscription};

/// A page ends after this many events, or once their data and contexts have this size.
const PAGE_LEN: usize = 256;
const PAGE_BYTES: usize = 64 << 10;
/// The memory for the pages that readers share, and the estimate for a page without its text.
const CACHE_BYTES: u64 = 8 << 20;
const PAGE_OVERHEAD_BYTES: u64 = 512;
/// A reader of many instances that has caught up pauses for this long, so that it reads in batches.
const BATCH_DELAY: Duration = Duration::from_millis(10);

/// The events that a reader receives, and their form.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Selection {
    pub(crate) filter: EventFilter,
    /// If set, `filter` names a machine.
    pub(crate) changes: Option<ChangeFilter>,
    /// If set, only the machines for which these have the reader role.
    pub(crate) grants: Option<Vec<Grant>>,
    pub(crate) with_context: bool,
}

/// The encoded events of one part of the feed.
#[derive(Clone)]
pub(super) struct Page {
    text: Bytes,
    through: Position,
}

/// The selection, the position before the page, and the number of purges before it was read.
type PageKey = (Arc<Selection>, LogPosition, u64);
pub(super) type Pages = Cache<PageKey, Page, PageWeight>;

#[derive(Clone)]
pub(super) struct PageWeight;

impl Weighter<PageKey, Page> for PageWeight {
    fn weight(&self, (selection, ..): &PageKey, page: &Page) -> u64 {
        let condition = selection.changes.as_ref().and_then(|it| it.condition.as_ref());
        PAGE_OVERHEAD_BYTES + (page.text.len() + condition.map_or(0, String::len)) as u64
    }
}

pub(super) fn new_pages() -> Pages {
    // The library derives the number of shards from this estimate, and a page must fit in a shard.
    const EXPECTED_PAGES: usize = 64;
    Cache::with_weighter(EXPECTED_PAGES, CACHE_BYTES, PageWeight)
}

pub(crate) struct Reader {
    feed: Arc<Feed>,
    client: ClientId,
    selection: Arc<Selection>,
    subscription: Subscription,
    position: Position,
    /// The subscription does not report the events up to here, so the reader must search for them.
    due: LogPosition,
    /// The page with which the reader was opened, and the number of purges before it was read.
    first_page: Option<(Page, u64)>,
    resume_at: Instant,
}

impl Reader {
    /// The first page comes from the view in which the start was found. In a full feed the oldest
    /// events are evicted all the time, and a reader that starts with them would otherwise fail.
    pub(super) async fn open(
        feed: Arc<Feed>,
        client: ClientId,
        selection: Selection,
        from: Option<Start>,
    ) -> Result<Reader> {
        let subscription = feed.signals.subscribe([selection.topic()]);
        let purges = feed.signals.purges();
        let selection = Arc::new(selection);
        let selected = Arc::clone(&selection);
        let read = feed.query(&client, move |view| {
            if let Some((machine, changes)) =
                selected.filter.machine.as_ref().zip(selected.changes.as_ref())
            {
                view.check_changes(machine, changes)?;
            }
            let position = resolve(view, &selected.filter, from)?;
            Ok((position, view.feed_end().unwrap_or(position), selected.read(view, position.log)?))
        });
        let (position, end, page) = read.await?;
        let first_page = Some((page?, purges));
        let (due, resume_at) = (end.log, Instant::now());
        Ok(Reader { feed, client, selection, subscription, position, due, first_page, resume_at })
    }

    /// Returns the position up to which all events have been returned or filtered out. It also
    /// advances while no event matches, or it would fall behind the oldest retained one.
    pub(crate) fn position(&mut self) -> Position {
        if self.first_page.is_none() && self.is_caught_up() {
            let changes = self.subscription.take();
            self.note(&changes);
        }
        self.position
    }

    /// Waits for the next events. Cancel-safe.
    ///
    /// Fails with `compacted` if one of them has been evicted, and with `stopping` if the node has
    /// stopped.
    pub(crate) async fn next(&mut self) -> Result<Bytes> {
        loop {
            let page = match self.first_page.take() {
                Some((page, purges)) if purges == self.feed.signals.purges() => page,
                _ if self.is_caught_up() => {
                    if self.resume_at > Instant::now() {
                        sleep_until(self.resume_at).await;
                    }
                    let changes = self.subscription.changed().await;
                    self.note(&changes);
                    continue;
                }
                _ => self.read_page().await?,
            };
            self.position = page.through;
            if self.selection.filter.id.is_none() {
                self.resume_at = Instant::now() + BATCH_DELAY;
            }
            if !page.text.is_empty() {
                return Ok(page.text);
            }
        }
    }

    fn is_caught_up(&self) -> bool {
        self.position.log >= self.due
    }

    /// Skips the events that `changes` shows to be of no concern. The reader must have caught up.
    fn note(&mut self, changes: &Changes) {
        self.position =
            changes.after.filter(|it| it.log > self.position.log).unwrap_or(self.position);
        self.due = changes.through.map_or(self.due, |it| it.log);
    }

    async fn read_page(&self) -> Result<Page> {
        let (selection, after) = (Arc::clone(&self.selection), self.position.log);
        let key = (Arc::clone(&selection), after, self.feed.signals.purges());
        // The feed continues after the position, so no page is without progress.
        let read =
            async { self.feed.query(&self.client, move |view| selection.read(view, after)).await? };
        self.feed.pages.get_or_insert_async(&key, read).await
    }
}

impl Selection {
    /// Returns the narrowest topic that has all selected events.
    fn topic(&self) -> Topic {
        match &self.filter {
            EventFilter { machine: Some(machine), id: Some(id), .. } => {
                Topic::instance(machine, id)
            }
            EventFilter { incidents: true, .. } => Topic::INCIDENTS,
            EventFilter { machine: Some(machine), .. } => Topic::machine(machine),
            EventFilter { machine: None, .. } => Topic::FEED,
        }
    }

    fn read(&self, view: &View, after: LogPosition) -> Result<Result<Page>, QueryError> {
        let is_visible = |machine: &str| {
            let allows = |grant: &Grant| grant.allows(Role::Reader, Some(machine));
            self.grants.as_ref().is_none_or(|grants| grants.iter().any(allows))
        };
        let page = match &self.changes {
            Some(changes) => {
                view.changes_after(after, (&self.filter, changes), PAGE_LEN, PAGE_BYTES)
            }
            None => view.visible_feed_after(after, &self.filter, PAGE_LEN, PAGE_BYTES, is_visible),
        }?;
        let mut text = Vec::new();
        let encoded = page.events.iter().try_for_each(|event| {
            let event = decode_event(event, self.with_context)?;
            write!(text, "id: {}\ndata: ", event.position).map_err(ApiError::internal)?;
            serde_json::to_writer(&mut text, &event).map_err(ApiError::internal)?;
            text.write_all(b"\n\n").map_err(ApiError::internal)
        });
        text.shrink_to_fit();
        Ok(encoded.map(|()| Page { text: text.into(), through: page.through }))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use quorate_api::problem::ProblemCode;
    use quorate_api::storage::StorageChange;
    use quorate_machine::{Command, Limits, Registry};

    use super::*;
    use crate::tests::support::{Cluster, bounded};

    async fn open(cluster: &Cluster, filter: EventFilter) -> Reader {
        let selection = Selection { filter, ..Selection::default() };
        cluster.service().feed.open(ClientId::Anonymous, selection, None).await.unwrap()
    }

    fn create(id: u64) -> Command {
        Command::Create { machine: "lifecycle".into(), id: id.to_string(), context: None }
    }

    /// Starts a node whose feed retains only a few events.
    async fn with_short_feed() -> Cluster {
        let limits = || Limits { event_block_bytes: 256, ..Limits::default() };
        let cluster =
            Cluster::new(1).registry(move || Registry::with_limits(limits())).start().await;
        let change = StorageChange { feed_max_bytes: Some(1_000), ..StorageChange::default() };
        cluster.node().propose(Command::Configure(change)).await.unwrap();
        cluster
    }

    #[tokio::test]
    async fn readers_with_the_same_selection_share_the_encoded_events() {
        let cluster = Cluster::one().await;
        let mut first = open(&cluster, EventFilter::default()).await;
        let mut second = open(&cluster, EventFilter::default()).await;
        cluster.create("lifecycle", "a").await;

        let text = bounded(first.next()).await.unwrap();
        assert_eq!(bounded(second.next()).await.unwrap().as_ptr(), text.as_ptr());
        assert!(first.next().now_or_never().is_none());
    }

    #[tokio::test]
    async fn a_reader_detects_events_that_were_evicted_before_it_read_them() {
        let cluster = with_short_feed().await;
        let mut reader = open(&cluster, EventFilter::default()).await;
        cluster.node().propose(Command::Transact((1..100).map(create).collect())).await.unwrap();

        assert_eq!(bounded(reader.next()).await.unwrap_err().code(), ProblemCode::Compacted);
    }

    #[tokio::test]
    async fn the_eviction_of_other_instances_events_does_not_concern_a_reader() {
        let cluster = with_short_feed().await;
        let (machine, id) = (Some("lifecycle".into()), Some("100".into()));
        let mut reader =
            open(&cluster, EventFilter { machine, id, ..EventFilter::default() }).await;
        cluster.node().propose(Command::Transact((1..100).map(create).collect())).await.unwrap();
        cluster.node().propose(create(100)).await.unwrap();

        let text = bounded(reader.next()).await.unwrap();
        assert!(String::from_utf8_lossy(&text).contains(r#""id":"100""#));
    }
}
