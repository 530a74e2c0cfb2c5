//! The versions of everything that a node stores or sends to its peers.
//!
//! All layers share one sequence of numbers. Each file, object and connection carries the version in
//! which its layout last changed, so an earlier release can still read what has not changed. See
//! `docs/internals/changing-formats.md` before you add one.

/// The format version of release 0.2.0, the oldest that any build reads.
pub const FIRST_FORMAT: u8 = 30;

/// The newest format version. A build refuses a later one before it changes a file.
pub const FORMAT_VERSION: u8 = 31;

/// Whether this build reads the format version `format`.
pub fn is_readable(format: u8) -> bool {
    (FIRST_FORMAT..=FORMAT_VERSION).contains(&format)
}
