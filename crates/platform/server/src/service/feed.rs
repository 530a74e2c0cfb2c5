//! Watching the change feed, and reading its newest events.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use quorate_api::access::Role;
use quorate_api::feed::{EventFilter, Position, RecentEvents, Start};
use quorate_machine::{ChangeFilter, View};
use tokio::time::{Interval, MissedTickBehavior};

use crate::error::{ApiError, Result};
use crate::feed::{Reader, Selection, check_satisfiable, decode_event};
use crate::service::instances::check_prefix;
use crate::service::request::read::page_len;
use crate::service::{RequestContext, Service, Subscription};

/// Shorter than the idle timeouts of common proxies.
pub(in crate::service) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) enum WatchItem {
    /// One or more events, encoded as server-sent events.
    Events(Bytes),
    /// The position from which the client can resume. It is the first item and is then repeated, so
    /// that a client whose filter rarely matches does not fall behind the retained events.
    Heartbeat(Position),
}

struct Watcher {
    reader: Reader,
    heartbeats: Interval,
}

impl Service {
    /// Streams the events from a [`Start`], or only new events if `from` is `None`.
    ///
    /// The names in the filter must exist, unless the watch resumes from a position: the events of
    /// a machine that has since been deleted are still in the feed.
    pub(crate) async fn watch(
        &self,
        context: RequestContext,
        filter: EventFilter,
        changes: ChangeFilter,
        from: Option<&str>,
        with_context: bool,
    ) -> Result<Subscription<WatchItem>> {
        self.authorize_feed(&context, &filter)?;
        check_satisfiable(&filter)?;
        let from = from.map(parse_start).transpose()?;
        let changes = Some(changes).filter(|it| *it != ChangeFilter::default());
        if changes.is_some() && (filter.machine.is_none() || filter.incidents) {
            return Err(ApiError::invalid_argument(
                "`prefix`, `where` and `departures` select the instances of one machine",
                "set `machine`, and do not set `incidents`",
            ));
        }
        changes.iter().try_for_each(|it| check_prefix(it.prefix.clone()).map(drop))?;
        let interrupt = self.register_interrupt(&context)?;
        let grants = context
            .caller
            .as_ref()
            .filter(|_| filter.machine.is_none())
            .map(|it| it.grants.clone());
        let selection = Selection { filter: filter.clone(), changes, grants, with_context };
        let open = self.feed.open(context.client.clone(), selection, from);
        let mut reader = interrupt.guard(open).await??;
        if !matches!(from, Some(Start::After(_))) {
            // A stale read will do, because `open` has made this node catch up.
            let context = context.clone();
            let check = self.node.read_stale(move |registry| {
                registry.check_filter(&filter, |machine| context.has_role(Role::Reader, machine))
            });
            interrupt.guard(check).await??.value?;
        }
        let mut heartbeats = tokio::time::interval(HEARTBEAT_INTERVAL);
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        heartbeats.reset();
        let first = stream::iter([Ok(WatchItem::Heartbeat(reader.position()))]);
        let watcher = Watcher { reader, heartbeats };
        let rest = stream::try_unfold(watcher, |mut watcher| async move {
            Ok(Some((watcher.next().await?, watcher)))
        });
        Ok(Subscription { interrupt, items: first.chain(rest).boxed() })
    }

    /// Returns the newest `limit` events that match the filter and that the caller may read.
    pub(crate) async fn list_events(
        &self,
        context: &RequestContext,
        filter: EventFilter,
        limit: Option<i64>,
    ) -> Result<RecentEvents> {
        self.authorize_feed(context, &filter)?;
        check_satisfiable(&filter)?;
        let limit = page_len(limit)?;
        let caller = context.clone();
        let query = move |view: &View, _| {
            let is_visible = |machine: &str| caller.has_role(Role::Reader, machine);
            view.check_filter(&filter, is_visible)?;
            let events = view.feed_tail(&filter, limit, is_visible)?;
            let events: Result<Vec<_>> = events.iter().map(|it| decode_event(it, true)).collect();
            Ok((events, view.feed_end()))
        };
        let mut found = self.scan(context, query.clone()).await?.value;
        if found.1.is_none() {
            // The feed of a new cluster has no position until it is started.
            self.register_interrupt(context)?.guard(self.feed.current_view()).await??;
            found = self.scan(context, query).await?.value;
        }
        let (events, position) = found;
        Ok(RecentEvents {
            events: events?,
            position: position.ok_or_else(|| ApiError::internal("the feed has not started"))?,
        })
    }

    /// Without a machine in the filter, each event must be checked too.
    fn authorize_feed(&self, context: &RequestContext, filter: &EventFilter) -> Result<()> {
        match &filter.machine {
            Some(machine) => self.authorize_machine(context, Role::Reader, machine),
            None => self.authorize(context, Role::Reader),
        }
    }
}

impl Watcher {
    async fn next(&mut self) -> Result<WatchItem> {
        tokio::select! {
            biased;
            // First, so that a long search for matching events cannot starve it.
            _ = self.heartbeats.tick() => Ok(WatchItem::Heartbeat(self.reader.position())),
            events = self.reader.next() => events.map(WatchItem::Events),
        }
    }
}

pub(in crate::service) fn parse_start(text: &str) -> Result<Start> {
    text.parse().map_err(|error| {
        ApiError::invalid_argument(
            format!("invalid `from`: {error}"),
            "pass the last `position` that you received",
        )
    })
}
