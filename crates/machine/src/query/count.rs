//! Counts the instances that satisfy a condition.

use quorate_api::instance::Count;
use quorate_definition::ancestor_paths;
use quorate_definition::meter::Meter;

use super::instances::{Filter, MAX_LIST_SCAN, Selection};
use super::{QueryError, reading};
use crate::store::View;

/// A count that is under way; see [`View::count_step`].
#[derive(Clone, Debug)]
pub struct Tally {
    filter: Filter,
    after: Option<String>,
    /// The instances that were found so far, by state.
    pub count: Count,
    /// Whether all instances have been looked at.
    pub is_complete: bool,
}

/// Adds instances to the counts of their leaf and its ancestors.
pub(super) fn add_to_count(count: &mut Count, leaf: &str, instances: u64) {
    count.total += instances;
    count.states.get_mut(leaf).into_iter().for_each(|sum| *sum += instances);
    // A leaf of one version may be a parent in another.
    for path in ancestor_paths(leaf) {
        count.parents.get_mut(path).into_iter().for_each(|sum| *sum += instances);
    }
}

impl View {
    /// Starts to count the instances that satisfy `condition`, an expression such as
    /// `ctx.customer == "c7"`. `now_ms` is the value of `now` in it.
    ///
    /// # Errors
    /// If the machine does not exist.
    pub fn tally(
        &self,
        machine: &str,
        condition: String,
        now_ms: u64,
    ) -> Result<Tally, QueryError> {
        let mut count = Count { total: 0, ..self.count(machine)? };
        count.states.values_mut().chain(count.parents.values_mut()).for_each(|sum| *sum = 0);
        let filter = Filter { condition: Some(condition), now_ms, ..Filter::default() };
        Ok(Tally { filter, after: None, count, is_complete: false })
    }

    /// Continues a count, with as much work as one page of [`View::list`] may take. The result is
    /// exact if all steps run on the view that started it.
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
        let Tally { filter, after, count, is_complete: is_complete @ false } = tally else {
            return Ok(());
        };
        let (machine, meter) = (self.machine(&count.machine)?, &Meter::new(MAX_LIST_SCAN));
        let mut selection = Selection::new(machine, filter, meter)?;
        let mut add = |leaf: &str| add_to_count(count, leaf, 1);
        *after = reading(|| {
            // If the index decides the whole condition, no instance has to be read.
            let decisive = if selection.is_equality { &selection.equalities[..] } else { &[] };
            let Some(found) = self.find_equal(machine, decisive, None, after.as_deref()) else {
                return Ok(self.select_by_id(
                    machine,
                    &mut selection,
                    after.as_deref(),
                    |loaded| {
                        add(loaded.state_name());
                        true
                    },
                ));
            };
            let (mut last, mut found) = (None, found.peekable());
            for (id, state) in found.by_ref().take(MAX_LIST_SCAN) {
                add(state);
                last = Some(id);
            }
            Ok(found.peek().and(last))
        })?;
        *is_complete = after.is_none();
        Ok(())
    }
}
