//! Reads the data of a machine: fields, indexes, expressions and assignments.

pub(crate) mod fields;
pub(crate) mod indexes;
