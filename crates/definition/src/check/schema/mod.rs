//! The keys that a definition may have, for the checker and for editors.

#[cfg(test)]
mod generate;
pub(crate) mod keys;
