//! Readers of the feed: `GET /v1/watch`, and the webhooks.
//!
//! A reader first reads past events from the state machine, and then gets new events from the hub (`hub.rs`), a single task for all readers of this
//! node. So readers that are up to date put no load on the state machine. A reader that is too slow for the hub reads from the state machine again.
//! If the feed no longer keeps its next event, the reader ends with an error.

use quorate::ReadError;
use quorate_api::feed::{Event, EventFilter, Place, Position};
use quorate_api::problem::WasApplied;
use quorate_machine::{Command, FeedEvent, FeedPage, Hash, QueryError, Registry, WebhookChange};
use tokio::sync::mpsc;

use crate::app::App;
use crate::hub::{CLEAN_INTERVAL, GATHER_TIME, News, PAGE_LEN};
use crate::problem::Failure;
use crate::{signed, translate};

/// Reads the events of the feed that follow a given position.
pub(crate) struct Reader {
    app: App,
    filter: EventFilter,
    /// The events up to this position were returned, or skipped because of the filter.
    pub(crate) place: Place,
    state: State,
}

enum State {
    /// The reader is catching up: it reads past events from the state machine. Meanwhile, live events are queued in `news`.
    Past {
        events: std::vec::IntoIter<FeedEvent>,
        through: Place,
        news: mpsc::Receiver<News>,
    },
    News(mpsc::Receiver<News>),
    Nothing,
}

/// The reason why a reader of the change feed gets no more events.
#[derive(Debug)]
pub(crate) enum End {
    /// The change feed has already evicted the next event that the reader needs.
    Gone,
    /// The feed cannot be read, because the node has stopped or failed.
    Failed,
}

impl Reader {
    pub(crate) fn new(app: &App, filter: EventFilter, place: Place) -> Reader {
        Reader { app: app.clone(), filter, place, state: State::Nothing }
    }

    /// Waits for the next event. Cancel-safe: no event is lost if the future is dropped.
    pub(crate) async fn next(&mut self) -> Result<FeedEvent, End> {
        loop {
            match &mut self.state {
                State::Nothing => {
                    let mut news = self.app.hub.subscribe(&self.app.node, &self.filter);
                    let Some(News::Joined) = news.recv().await else {
                        // The task that distributes events (the hub) has ended. The next subscription restarts it, if the node still runs.
                        page(&self.app, self.place, &self.filter).await?;
                        tokio::time::sleep(GATHER_TIME).await;
                        continue;
                    };
                    self.state = State::Past { events: Vec::new().into_iter(), through: self.place, news };
                }
                State::Past { events, through, .. } => {
                    if let Some(event) = events.next() {
                        self.place = event.place();
                        return Ok(event);
                    }
                    self.place = self.place.max(*through);
                    let page = page(&self.app, self.place, &self.filter).await?;
                    let State::Past { events, through, news } = &mut self.state else { continue };
                    if page.through > self.place {
                        (*events, *through) = (page.events.into_iter(), page.through);
                    } else {
                        let (_, empty) = mpsc::channel(1);
                        self.state = State::News(std::mem::replace(news, empty));
                    }
                }
                State::News(news) => match news.recv().await {
                    Some(News::Event(event)) if event.place() > self.place => {
                        self.place = event.place();
                        return Ok(event);
                    }
                    Some(_) => {}
                    None => self.state = State::Nothing,
                },
            }
        }
    }

    /// Moves the reader's position past events that its filter excludes.
    /// Otherwise, with a filter that rarely matches, the position could become older than the oldest event that the feed keeps.
    pub(crate) fn pass(&mut self) {
        let State::News(news) = &self.state else { return };
        let through = self.app.hub.through();
        if news.is_empty() && !news.is_closed() {
            self.place = self.place.max(through);
        }
    }
}

async fn page(app: &App, place: Place, filter: &EventFilter) -> Result<FeedPage, End> {
    let filter = filter.clone();
    let read = move |registry: &Registry| registry.feed_after(place, &filter, PAGE_LEN);
    match app.node.read_stale(read).await {
        Ok(found) => found.value.map_err(|_: QueryError| End::Gone),
        Err(ReadError::Overloaded) => {
            tokio::time::sleep(CLEAN_INTERVAL).await;
            Ok(FeedPage { events: Vec::new(), through: place })
        }
        Err(_) => Err(End::Failed),
    }
}

impl App {
    /// Returns a hash of the cluster id and the change feed's start time, or 0 if the feed has not started. The hash identifies this cluster's feed
    /// and is part of each feed position.
    pub(crate) async fn feed_word(&self) -> u32 {
        if let Some(word) = self.feed_word.get() {
            return *word;
        }
        let birth_ms = self.node.read_stale(Registry::feed_created_ms).await.map(|found| found.value);
        let (Ok(Some(birth_ms)), Ok(cluster)) = (birth_ms, self.cluster_id()) else { return 0 };
        *self.feed_word.get_or_init(|| word_of(&cluster, birth_ms))
    }

    /// Validates a feed position from a client and returns its `Place`. Without a position, returns the current end of the feed.
    pub(crate) async fn place(&self, from: Option<Position>) -> Result<Place, Failure> {
        let read = async || {
            let ends = self.node.read(|registry: &Registry| registry.feed_start().zip(registry.feed_end()));
            ends.await.map_err(|error| Failure::read(&error))
        };
        let (start, end) = match read().await? {
            Some(ends) => ends,
            None => {
                // The feed has not started yet. Any command starts it, so propose a command without effect.
                self.node
                    .propose(command_without_effect())
                    .await
                    .map_err(|error| Failure::propose(&error))?;
                read().await?.ok_or_else(|| Failure::internal(WasApplied::No))?
            }
        };
        let word = self.feed_word().await;
        match from {
            None => Ok(end),
            Some(from) if from.cluster != word || from.place < start => {
                Err(Failure::query(&QueryError::Gone))
            }
            Some(from) if from.place > end => Err(Failure::invalid_argument(
                format!("there is no event at {from} yet"),
                "send the position of an event that you have received",
            )),
            Some(from) => Ok(from.place),
        }
    }

    pub(crate) fn position(&self, place: Place) -> Position {
        Position { cluster: self.feed_word.get().copied().unwrap_or_default(), place }
    }

    /// Converts a feed event into the type of the HTTP interface.
    pub(crate) fn event(&self, event: &FeedEvent) -> Result<Event, Failure> {
        let mut record = event.record().try_map_data(|text| translate::read_data(&text))?;
        signed::complete(&mut record)?;
        Ok(Event {
            position: self.position(event.place()),
            machine: event.machine.to_string(),
            id: Some(event.id.to_string()).filter(|id| !id.is_empty()),
            record,
        })
    }
}

/// A command that changes nothing: a delivery report for version 0 of a webhook's settings. A real version is a log index and is never 0, so the
/// report is ignored.
fn command_without_effect() -> Command {
    let change = WebhookChange::Report { generation: 0, place: Place::default(), error: None };
    Command::Webhook { name: "none".to_owned(), change }
}

/// The first four bytes of the SHA-256 over the cluster id and the start time of the change feed. Each position in the feed contains this number.
fn word_of(cluster: &str, birth_ms: u64) -> u32 {
    u32::from_le_bytes(Hash::of(&[cluster.as_bytes(), &birth_ms.to_le_bytes()]).first())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::time::Duration;

    use quorate::Node;
    use quorate_machine::{Command, Limits, Registry, WebhookChange};

    use super::{End, EventFilter, Reader};
    use crate::app::App;
    use crate::config::ServerConfig;
    use crate::routes::tests::Guarded;

    /// Clients store their position in the change feed. A node with a newer version of Quorate must still accept it.
    #[test]
    fn the_number_that_identifies_a_feed_never_changes() {
        assert_eq!(super::word_of("c1", 7), 0xd4db8580);
    }

    /// Regression test. The server starts the change feed with a dummy command, which uses the webhook name `none`. This command used to remove a
    /// real webhook with that name.
    #[tokio::test]
    async fn the_command_that_starts_the_feed_changes_no_webhook() {
        let guarded = Guarded::start(&[]).await;
        let node = &guarded.app.node;
        let (url, filter) = ("http://webhook.invalid/".to_owned(), EventFilter::default());
        let change = WebhookChange::Set { url, filter, is_paused: true, cluster: 0, place: None };
        node.propose(Command::Webhook { name: "none".to_owned(), change }).await.unwrap();
        let webhook =
            async || node.read(|registry: &Registry| registry.webhooks().get("none").cloned()).await.unwrap();
        let before = webhook().await.expect("the webhook was added");
        node.propose(super::command_without_effect()).await.unwrap();
        assert_eq!(webhook().await, Some(before));
    }

    /// The change feed may evict events before the task that distributes them (`Hub`) has read them. The readers of the feed must still detect that
    /// events are missing.
    #[tokio::test]
    async fn a_reader_is_told_that_events_are_gone_also_if_the_hub_has_missed_them() {
        let directory = tempfile::tempdir().unwrap();
        let mut config = ServerConfig::default();
        config.limits.segment_bytes = 4 << 20;
        config.timeouts.election = Duration::from_millis(50);
        config.timeouts.heartbeat = Duration::from_millis(10);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let peer = listener.local_addr().unwrap().to_string();
        let limits = Limits { max_feed_bytes: 4_000, ..Limits::default() };
        let node = Node::builder(directory.path()).cluster_token(config.cluster.token.clone());
        let node =
            node.listener(listener).peers([(quorate::NodeId::new(1), peer)]).config(config.node_config());
        let node = node.start(Registry::with_limits(limits)).await.unwrap();
        node.wait(|status| status.feature_level >= Some(1)).await.unwrap();
        let app = App::new(node, &config);
        let place = app.place(None).await.unwrap_or_else(|_| panic!("it has a feed"));
        let mut reader = Reader::new(&app, EventFilter::default(), place);
        let create =
            |id: u64| Command::Create { machine: "lifecycle".into(), id: id.to_string(), context: None };
        app.node.propose(create(0)).await.unwrap();
        assert!(reader.next().await.is_ok());
        // The feed reader has returned all past events, and now waits for a new event.
        let nothing = tokio::time::timeout(Duration::from_millis(200), reader.next()).await;
        assert!(nothing.is_err(), "{nothing:?}");
        // Overflow the feed with a single log entry: this transaction produces more events than the feed keeps.
        app.node.propose(Command::Transact((1..100).map(create).collect())).await.unwrap();
        tokio::time::sleep(Duration::from_millis(200)).await;
        app.node.propose(create(100)).await.unwrap();
        let next = tokio::time::timeout(Duration::from_secs(20), reader.next()).await.unwrap();
        assert!(matches!(next, Err(End::Gone)), "{next:?}");
    }
}
