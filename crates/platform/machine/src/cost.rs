//! The cost of operations on the state, in the units of [`quorate_definition::meter`].
//!
//! Costs decide which commands are rejected, so changing one changes what `apply` does
//! (`docs/internals/changing-formats.md`).

use quorate_definition::meter::JSON_BYTES_PER_UNIT;

/// The budget for one macrostep, for the search for a transition, or for firing consecutive timers
/// of one instance. Work that exceeds the budget is aborted.
pub(crate) const MACROSTEP_BUDGET: usize = 100_000;
/// The cost of looking up an instance or an event.
pub(crate) const LOOKUP_COST: usize = 8;
/// The cost of trying a transition, without its expressions.
pub(crate) const TRANSITION_COST: usize = 2;
/// The cost of inspecting one version of a machine.
pub(crate) const VERSION_COST: usize = 2;
/// The cost of writing an instance, with its history, its index entries and its feed event.
pub(crate) const WRITE_COST: usize = 40;
/// The cost of writing or deleting one entry of an index that a definition declares.
pub(crate) const INDEX_ENTRY_COST: usize = 4;
/// The cost of starting a range scan of the table.
pub(crate) const SEEK_COST: usize = 40;
/// How many context values and list items can be decoded for one unit of cost.
pub(crate) const DECODED_ITEMS_PER_UNIT: usize = 4;

/// Returns the cost of reading or writing a record of pending work, such as a job. Its bytes cost
/// as much as those of an event, because the record stays in memory until the next checkpoint.
pub(crate) fn record_cost(bytes: usize) -> usize {
    LOOKUP_COST + bytes / JSON_BYTES_PER_UNIT
}
