//! The histories of many instances at once, for exports.

use quorate_api::history::HistoryPage;
use quorate_definition::meter::Meter;

use super::instances::{Filter, MAX_LIST_SCAN, Selection};
use super::{PAGE_BYTES, QueryError, reading};
use crate::store::View;
use crate::store::instance::Loaded;

impl View {
    /// Returns the first page of the history of each instance that matches the state and the
    /// condition of `filter`, sorted by id. The list ends once it has `limit` records or 4 MiB of
    /// data, or like that of [`View::list`]. If more instances may follow, also returns the value
    /// of `after` for the next call.
    ///
    /// # Errors
    /// If the machine or the state does not exist, the condition is not valid, or the store fails.
    pub fn histories(
        &self,
        machine: &str,
        filter: &Filter,
        limit: usize,
        after: Option<&str>,
    ) -> Result<(Vec<HistoryPage<String>>, Option<String>), QueryError> {
        let found = self.machine(machine)?;
        let meter = &Meter::new(MAX_LIST_SCAN);
        let selection = &mut Selection::new(found, filter, meter)?;
        let (mut pages, mut records, mut bytes) = (Vec::new(), 0, 0);
        let accept = |loaded: &Loaded<'_>| {
            let from = loaded.instance.history.oldest_revision;
            let (page, size) = self.history_page(loaded, (from, true), limit);
            (records, bytes) = (records + page.records.len(), bytes + size);
            pages.push(page);
            records < limit && bytes < PAGE_BYTES
        };
        let next = reading(|| Ok(self.select_by_id(found, selection, after, accept)))?;
        Ok((pages, next))
    }
}
