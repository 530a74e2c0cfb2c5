//! SHA-256 hashes: of definitions, of tokens, and for ids that every node must compute in the same way.

use std::fmt;

use quorate_replica::state_machine::DecodeError;
use ring::digest::{Context, SHA256};

use crate::wire::fail;

/// A SHA-256 hash, for example of a definition in canonical form. Its text has 64 hex digits.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Hash(pub [u8; 32]);

impl Hash {
    /// Computes the SHA-256 of all `parts`, joined without a separator.
    pub fn of(parts: &[&[u8]]) -> Hash {
        let mut context = Context::new(&SHA256);
        parts.iter().for_each(|part| context.update(part));
        Hash(context.finish().as_ref().try_into().expect("a SHA-256 has 32 bytes"))
    }

    /// The first `N` bytes of the hash, as a shorter id.
    pub fn first<const N: usize>(&self) -> [u8; N] {
        const { assert!(N <= 32, "a SHA-256 has 32 bytes") };
        std::array::from_fn(|index| self.0[index])
    }

    /// Reads a hash from its 32 bytes.
    pub(crate) fn read(bytes: &[u8]) -> Result<Hash, DecodeError> {
        bytes.try_into().map(Hash).map_err(|_| fail("a hash has 32 bytes"))
    }
}

impl fmt::Display for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}
