//! Queries about instances.

use quorate_api::history::HistoryPage;
use quorate_api::instance::{Count, Instance, ListPage};

use super::View;
use crate::error::{QueryError, reading};
use crate::instance::{Filter, Tally};
use crate::invocation::describe_runs;

impl View {
    /// Returns the number of instances of all machines.
    pub fn instances(&self) -> u64 {
        self.db.instance_count()
    }

    /// Returns the current state and context of an instance.
    ///
    /// # Errors
    /// If the machine or the instance does not exist, or the store fails.
    pub fn instance(&self, machine: &str, id: &str) -> Result<Instance, QueryError> {
        self.instance_with_incidents_from(machine, id, 0)
    }

    /// Like [`View::instance`], but omits the incidents that were raised before this log index.
    ///
    /// # Errors
    /// If the machine or the instance does not exist, or the store fails.
    pub fn instance_with_incidents_from(
        &self,
        machine: &str,
        id: &str,
        index: u64,
    ) -> Result<Instance, QueryError> {
        reading(|| {
            let instance = self.db.find(machine, id)?;
            let mut described = self.db.describe_instance(&instance);
            describe_runs(&self.db, &instance, &mut described);
            self.describe_blocked(&instance, index, &mut described);
            Ok(described)
        })
    }

    /// Returns a page of at most `limit` instances that match the filter, but at least one if it finds
    /// any. `cursor` is that of the previous page. A page may be short or empty although more follow,
    /// because one call reads at most [`MAX_LIST_SCAN`](crate::MAX_LIST_SCAN) instances, and fewer if
    /// they are large, are found through an index, or the condition is expensive.
    ///
    /// # Errors
    /// If the machine or the state does not exist, the condition is not valid, no index serves the
    /// order, the cursor is from another query, or the store fails.
    pub fn list(
        &self,
        machine: &str,
        filter: &Filter,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<ListPage, QueryError> {
        reading(|| self.db.list(machine, filter, limit, cursor))
    }

    /// Returns one page of an instance's history, by default from the oldest revision. The records
    /// of one revision are never split across pages, so a page may have more than `limit` records.
    ///
    /// # Errors
    /// If the machine or the instance does not exist, the history no longer has the revision, or
    /// the store fails.
    pub fn history(
        &self,
        machine: &str,
        id: &str,
        from_revision: Option<u64>,
        limit: usize,
    ) -> Result<HistoryPage<String>, QueryError> {
        reading(|| self.db.history(machine, id, from_revision, limit))
    }

    /// Returns the first page of the history of each instance that matches the state and the
    /// condition of `filter`, sorted by id. The list ends at `limit` records, at 4 MiB of data, or
    /// at the scan limit of [`View::list`]. If more instances may follow, also returns the value of
    /// `after` for the next call.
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
        reading(|| self.db.histories(machine, filter, limit, after))
    }

    /// Returns the number of instances in each state, from counters rather than by a scan.
    ///
    /// # Errors
    /// If the machine does not exist.
    pub fn count(&self, machine: &str) -> Result<Count, QueryError> {
        self.db.count(machine)
    }

    /// Begins an incremental count of the instances that satisfy `condition`, an expression such as
    /// `ctx.customer == "c7"`. `now_ms` is the value of `now` in that expression.
    ///
    /// # Errors
    /// If the machine does not exist.
    pub fn tally(
        &self,
        machine: &str,
        condition: String,
        now_ms: u64,
    ) -> Result<Tally, QueryError> {
        self.db.tally(machine, condition, now_ms)
    }

    /// Continues the count in `tally`, scanning as much as one page of [`View::list`]. The result
    /// is exact if every step runs on the view that created `tally`.
    ///
    /// ```
    /// let view = quorate_machine::Registry::new().view();
    /// let mut tally = view.tally("lifecycle", "id.startsWith('a')".into(), 0)?;
    /// while !tally.is_complete {
    ///     view.count_step(&mut tally)?;
    /// }
    /// assert_eq!(tally.count.total, 0);
    /// # Ok::<(), quorate_machine::QueryError>(())
    /// ```
    ///
    /// # Errors
    /// If the machine does not exist, the condition is not valid, or the store fails.
    pub fn count_step(&self, tally: &mut Tally) -> Result<(), QueryError> {
        reading(|| self.db.count_step(tally))
    }
}
