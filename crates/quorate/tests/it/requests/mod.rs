//! Proposals and reads, and the errors that they can run into.

mod decoding;
mod failures;
mod keys;
mod leases;
mod proposals;
