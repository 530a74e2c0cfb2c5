//! Queries for the histories of instances.

use quorate_api::feed::LogPosition;
use quorate_api::history::HistoryPage;

use super::list::{Filter, Selection};
use crate::error::{PAGE_BYTES, QueryError};
use crate::events::{FeedEvent, HistoryRange};
use crate::instance::Database;
use crate::instance::record::Instance;

impl Database {
    /// Implements [`View::history`](crate::View::history).
    pub(crate) fn history(
        &self,
        machine: &str,
        id: &str,
        from_revision: Option<u64>,
        limit: usize,
    ) -> Result<HistoryPage<String>, QueryError> {
        let instance = self.find(machine, id)?;
        let oldest_revision = instance.record.history.oldest_revision();
        let from = from_revision.map(|from| from.max(1));
        if let Some(from) = from.filter(|from| *from < oldest_revision) {
            return Err(QueryError::Compacted { from, oldest_revision });
        }
        Ok(self.history_page(&instance, from, limit).0)
    }

    /// Implements [`View::revisions_after`](crate::View::revisions_after).
    pub(crate) fn revisions_after(
        &self,
        machine: &str,
        id: &str,
        after: LogPosition,
        limit: usize,
    ) -> Option<Vec<FeedEvent>> {
        let record = self.find(machine, id).ok()?.record;
        if record.position <= after {
            return Some(Vec::new());
        }
        self.events.revisions_after(&self.storage, &record.history, after, limit)
    }

    /// Implements [`View::histories`](crate::View::histories).
    pub(crate) fn histories(
        &self,
        machine: &str,
        filter: &Filter,
        limit: usize,
        after: Option<&str>,
    ) -> Result<(Vec<HistoryPage<String>>, Option<String>), QueryError> {
        let filter = Filter { order_by: Some("id".to_owned()), ..filter.clone() };
        let mut selection = Selection::new(self, self.find_population(machine)?, &filter)?;
        let mut pages = Vec::new();
        let mut records = 0;
        let mut bytes = 0;
        let scan = selection.select(after, |instance| {
            let (page, page_bytes) = self.history_page(instance, None, limit);
            records += page.records.len();
            bytes += page_bytes;
            pages.push(page);
            records < limit && bytes < PAGE_BYTES
        })?;
        Ok((pages, scan.cursor))
    }

    /// Reads a page of a history, and returns it with the size of its data.
    fn history_page(
        &self,
        instance: &Instance<'_>,
        from: Option<u64>,
        limit: usize,
    ) -> (HistoryPage<String>, usize) {
        let mut page = HistoryPage {
            machine: instance.definition.name().to_owned(),
            id: instance.id.to_owned(),
            records: Vec::new(),
            oldest_revision: 0,
            rejections_dropped: 0,
            next: None,
        };
        let range = HistoryRange { from, last: instance.record.revision, limit };
        let bytes =
            self.events.read_history(&self.storage, &instance.record.history, range, &mut page);
        (page, bytes)
    }
}
