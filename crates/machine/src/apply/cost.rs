//! The cost of operations on the store, in the units of [`quorate_definition::meter`].
//!
//! Costs decide which commands are rejected, so changing one needs a new feature level.

/// Looking up an instance or an event.
pub(crate) const LOOKUP_COST: usize = 8;
/// Trying a transition, without its expressions.
pub(crate) const TRANSITION_COST: usize = 2;
/// Looking at one version of a machine.
pub(crate) const VERSION_COST: usize = 2;
/// Writing an instance, with its history, its index entries and its feed event.
pub(crate) const WRITE_COST: usize = 40;
/// The history records that one unit copies.
pub(crate) const RECORDS_PER_UNIT: usize = 8;
