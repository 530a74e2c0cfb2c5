//! Reads the data of a machine: fields, indexes, expressions and assignments.

mod assignments;
pub(crate) mod expressions;
pub(crate) mod fields;
mod indexes;
