//! Seals: keyed hashes that a node gives to its peers. When a peer later returns a value with its seal, the node can verify that it issued that value
//! itself. The key stays in the data directory, so a node that runs on an older copy of the directory still recognises its seals, and a hostile peer cannot
//! forge them.

use std::hash::Hasher;

/// A keyed hash (SipHash) of `words` under a node's secret `key`. Never 0, which means "no seal".
#[must_use]
pub fn mac(key: u128, words: [u64; 2]) -> u64 {
    let [low, high] =
        [key, key >> 64].map(|half| u64::try_from(half & u128::from(u64::MAX)).expect("64 bits fit"));
    #[expect(
        deprecated,
        reason = "its successor may change from one release of Rust to the next, and seals are kept in files"
    )]
    let mut hasher = std::hash::SipHasher::new_with_keys(low, high);
    words.into_iter().for_each(|word| hasher.write(&word.to_le_bytes()));
    hasher.finish().max(1)
}
