//! A 64-bit hash function for commands, for the state hash, and for random pauses between retries.
//!
//! The hash detects accidents: a request key that is reused for a different command, or a node that computes a different result. Inputs that differ
//! in only one 64-bit word never collide; other inputs collide with a probability of about 2^-64. The hash is not cryptographic. By constructing a
//! collision, an attacker gets the stored answer to an earlier request with the same request id.

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};

/// Mixes `word` into `state` with one step of SplitMix64.
pub(crate) fn mix(state: u64, word: u64) -> u64 {
    SplitMix64::seed_from_u64(state.rotate_left(17) ^ word).next_u64()
}

/// Mixes `bytes` and their length into `state`, in words of eight bytes in little-endian order. The result is the same on every machine.
pub(crate) fn mix_bytes(state: u64, bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    let state = mix(state, bytes.len() as u64);
    let state = words.iter().fold(state, |state, word| mix(state, u64::from_le_bytes(*word)));
    if rest.is_empty() {
        return state;
    }
    let mut last = [0; 8];
    last[..rest.len()].copy_from_slice(rest);
    mix(state, u64::from_le_bytes(last))
}
