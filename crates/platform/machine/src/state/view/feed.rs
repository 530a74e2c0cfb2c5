//! Queries about the feed.

use quorate_api::feed::{EventFilter, LogPosition, Position};

use super::View;
use crate::error::{PAGE_BYTES, QueryError, reading};
use crate::events::{Delivery, FeedEvent, FeedPage, Purge, is_purged_after};
use crate::instance::ChangeFilter;

impl View {
    /// Returns the feed position of the newest event, or `None` before the first command.
    pub fn feed_end(&self) -> Option<Position> {
        self.db.feed().end()
    }

    /// Returns the oldest feed position from which a reader with this filter can resume, or `None`
    /// before the first command.
    pub fn feed_start(&self, filter: &EventFilter) -> Option<Position> {
        self.feed_end().map(|_| self.position(self.db.feed().start(filter)))
    }

    /// Converts a log position to a feed position, by adding the epoch (random id) of its term.
    pub fn position(&self, log: LogPosition) -> Position {
        self.db.events.position(log)
    }

    /// Checks that a feed position from a client refers to a log entry that this view has applied.
    ///
    /// # Errors
    /// [`QueryError::UnknownPosition`]. This error is conclusive only if the view comes from a
    /// linearizable read, because a view that lags behind does not know the newest positions.
    pub fn check_position(&self, Position { epoch, log }: Position) -> Result<(), QueryError> {
        let is_known = log <= self.db.events.end() && self.db.events.has_entry(epoch, log.index);
        if is_known { Ok(()) } else { Err(QueryError::UnknownPosition) }
    }

    /// Checks that the machine and the state in a feed filter exist. If the filter names a state
    /// but no machine, the state must exist in a machine whose name satisfies `is_visible`.
    ///
    /// # Errors
    /// If the machine or the state does not exist.
    pub fn check_filter(
        &self,
        filter: &EventFilter,
        is_visible: impl Fn(&str) -> bool,
    ) -> Result<(), QueryError> {
        self.db.check_filter(filter, is_visible)
    }

    /// Returns at most `limit` events that come after `after` and match the filter. A page may be
    /// shorter, because one call scans a limited part of the feed, and ends before an event that
    /// the store cannot read.
    ///
    /// # Errors
    /// [`QueryError::Gone`] if the feed has evicted a later event that may match the filter, and
    /// [`QueryError::Storage`].
    pub fn feed_after(
        &self,
        after: LogPosition,
        filter: &EventFilter,
        limit: usize,
    ) -> Result<FeedPage, QueryError> {
        self.visible_feed_after(after, filter, limit, PAGE_BYTES, |_| true)
    }

    /// Like [`View::feed_after`], but only with the events whose machine satisfies `is_visible`, and
    /// only until their data and contexts have `max_bytes`.
    ///
    /// # Errors
    /// As [`View::feed_after`].
    pub fn visible_feed_after(
        &self,
        after: LogPosition,
        filter: &EventFilter,
        limit: usize,
        max_bytes: usize,
        is_visible: impl Fn(&str) -> bool,
    ) -> Result<FeedPage, QueryError> {
        self.db.feed().page(after, filter, limit, max_bytes, |event| {
            let is_selected = event.matches(filter) && is_visible(event.machine);
            if is_selected { Delivery::Whole } else { Delivery::Skip }
        })
    }

    /// Checks that [`View::changes_after`] can evaluate `filter` for the instances of `machine`.
    ///
    /// # Errors
    /// If the machine does not exist, or if the condition is not valid or depends on the time.
    pub fn check_changes(&self, machine: &str, filter: &ChangeFilter) -> Result<(), QueryError> {
        self.db.check_changes(machine, filter)
    }

    /// Like [`View::visible_feed_after`], but only with the changes of instances that match both
    /// filters afterwards, and with departures if those are requested. The first filter must name a
    /// machine. If an instance's previous revision is no longer stored, it is assumed to have matched.
    ///
    /// # Errors
    /// As [`View::feed_after`].
    pub fn changes_after(
        &self,
        after: LogPosition,
        filters: (&EventFilter, &ChangeFilter),
        limit: usize,
        max_bytes: usize,
    ) -> Result<FeedPage, QueryError> {
        self.db.changes_after(after, filters, limit, max_bytes)
    }

    /// Returns the creation, the transitions and the migrations of one instance that come after
    /// `after`, oldest first. They are read from its history, so the work does not depend on other
    /// instances.
    ///
    /// Returns `None` if the history cannot supply all these events: the instance is deleted, its
    /// history does not reach back to `after`, or the events exceed a page of `limit`. In that
    /// case, use [`View::feed_after`].
    ///
    /// # Errors
    /// If the store fails.
    pub fn revisions_after(
        &self,
        machine: &str,
        id: &str,
        after: LogPosition,
        limit: usize,
    ) -> Result<Option<Vec<FeedEvent>>, QueryError> {
        reading(|| Ok(self.db.revisions_after(machine, id, after, limit)))
    }

    /// Returns the newest `limit` events that match the filter and whose machine satisfies
    /// `is_visible`, oldest first. There may be fewer, because only the end of the feed is scanned.
    ///
    /// # Errors
    /// If the store fails.
    pub fn feed_tail(
        &self,
        filter: &EventFilter,
        limit: usize,
        is_visible: impl Fn(&str) -> bool,
    ) -> Result<Vec<FeedEvent>, QueryError> {
        let mut events = reading(|| Ok(self.db.feed().newest(filter, limit, is_visible)))?;
        events.reverse();
        Ok(events)
    }

    /// Returns the position from which a reader with this filter receives the events at or after
    /// `time_ms` (Unix time). `None` until the first command is applied.
    ///
    /// # Errors
    /// [`QueryError::Gone`] if the feed has evicted a requested event, and [`QueryError::Storage`].
    pub fn feed_position_at(
        &self,
        time_ms: u64,
        filter: &EventFilter,
    ) -> Result<Option<Position>, QueryError> {
        let position =
            reading(|| self.db.feed().position_at(time_ms, filter).ok_or(QueryError::Gone))?;
        Ok(self.feed_end().map(|_| self.position(position)))
    }

    /// Returns whether `event` has been purged since it was read. Purges are remembered for a week.
    ///
    /// # Errors
    /// If the store fails.
    pub fn is_purged(&self, event: &FeedEvent) -> Result<bool, QueryError> {
        let FeedEvent { machine, id, position, .. } = event;
        reading(|| Ok(is_purged_after(&self.db.storage, machine, id, position.log)))
    }

    /// The number of purges so far.
    pub fn purge_count(&self) -> u64 {
        self.db.events.purges.count
    }

    /// Returns at most `limit` purges, starting with purge number `from`. Purges are kept for a
    /// week.
    ///
    /// # Errors
    /// If the store fails.
    pub fn purges(&self, from: u64, limit: usize) -> Result<Vec<Purge>, QueryError> {
        reading(|| Ok(self.db.events.purges_from(&self.db.storage, from).take(limit).collect()))
    }
}
