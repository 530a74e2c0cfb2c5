//! Deterministic accounting of the work in `apply`.
//!
//! All other commands wait while an entry is applied, on every node and again at each restart. So
//! every loop whose length depends on a command, a definition or the state charges a [`Meter`] and
//! stops when its budget is spent. Work is counted, never timed, so that all nodes stop at the same
//! point. One unit is roughly one operation of an expression. The costs decide outcomes: changing
//! one changes the meaning of the log.

use std::cell::Cell;

/// The budget of one command, or of the timers in one log entry.
const ENTRY_BUDGET: usize = 100_000;
/// The budget of the expressions that are evaluated for one instance.
const EXPRESSION_BUDGET: usize = 10_000;
/// The budget for checking the types in a definition.
pub(crate) const DEFINITION_TYPES_BUDGET: usize = 2_000_000;
/// The budget for checking the types in an expression outside a definition, such as a filter.
pub(crate) const FILTER_TYPES_BUDGET: usize = 50_000;

/// The cost of looking up or copying one field.
pub const FIELD_COST: usize = 2;
/// The bytes of JSON that one unit parses or writes.
pub const JSON_BYTES_PER_UNIT: usize = 32;
/// The bytes that one unit copies, compares or counts.
pub const COPY_BYTES_PER_UNIT: usize = 256;
/// The list items or counters that one unit scans.
pub const ITEMS_PER_UNIT: usize = 16;

/// Counts the work of one command, one wake entry or one query.
///
/// There are two budgets. The budget of the entry is checked only between steps (events, instances,
/// steps of a transaction), so an entry can exceed it by one step, and the result of a step never
/// depends on the work before it. The budget for expressions starts again with each instance.
#[derive(Debug)]
pub struct Meter {
    budget: usize,
    spent: Cell<usize>,
    expression_left: Cell<usize>,
}

impl Default for Meter {
    /// A meter with the budget of one log entry.
    fn default() -> Meter {
        Meter::new(ENTRY_BUDGET)
    }
}

impl Meter {
    /// Creates a meter with a budget of `budget` units.
    pub fn new(budget: usize) -> Meter {
        Meter { budget, spent: Cell::new(0), expression_left: Cell::new(EXPRESSION_BUDGET) }
    }

    /// Adds `cost` units to the work done.
    pub fn charge(&self, cost: usize) {
        self.spent.set(self.spent.get().saturating_add(cost));
    }

    /// Charges for evaluating a part of an expression. Returns false if the budget for expressions
    /// is spent.
    pub fn charge_expression(&self, cost: usize) -> bool {
        self.charge(cost);
        let left = self.expression_left.get();
        self.expression_left.set(left.saturating_sub(cost));
        cost < left
    }

    /// Resets the expression budget. Call this before evaluating expressions for another instance.
    pub fn start_instance(&self) {
        self.expression_left.set(EXPRESSION_BUDGET);
    }

    /// Returns the units charged so far.
    pub fn spent(&self) -> usize {
        self.spent.get()
    }

    /// Returns the budget with which the meter was created.
    pub fn budget(&self) -> usize {
        self.budget
    }

    /// Returns whether the budget is used up.
    pub fn is_exhausted(&self) -> bool {
        self.spent.get() >= self.budget
    }
}
