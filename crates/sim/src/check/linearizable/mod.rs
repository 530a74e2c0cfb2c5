//! Linearizability (Herlihy and Wing 1990): what clients saw is what one copy of the state would have shown them, each
//! operation taking effect at one moment between its call and its answer.
//!
//! There are two checkers. [`witness`] knows the order, because the log gives every write its index: it needs no search, but it trusts
//! the index in the answer. [`search`] trusts nothing but what clients saw and when: it looks for an order that explains all answers,
//! for each object separately. It is slower, and checks histories of real processes as well.
//!
//! Reading order: [`history`] (the records), [`model`] (the possible answers of an object), [`search`] (the checker). Three modules test the checker:
//! [`plain`] (simple reference objects), [`brute`] (a checker that tries every order) and [`random`] (random histories).

pub mod witness;

pub mod history;
pub mod model;
pub mod search;

pub mod brute;
pub mod plain;
pub mod random;
