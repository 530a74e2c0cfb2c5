//! A pseudo-random number generator that gives the same numbers on every machine. SplitMix64 expands the seed into the initial state, and
//! xoshiro256** generates the numbers.
//!
//! No library is used, because a library update could change the numbers. Saved seeds would then no longer reproduce their failures.

/// A generator of pseudo-random numbers (xoshiro256**, Blackman and Vigna 2018).
#[derive(Clone, Debug)]
pub struct Rng {
    /// The generator's state. Invariant: the four words are never all zero. Otherwise the generator would return only zeros.
    state: [u64; 4],
}

impl Rng {
    /// Creates a pseudo-random number generator that is seeded with `seed`.
    pub fn new(seed: u64) -> Rng {
        let mut spread = seed;
        let state = [(); 4].map(|()| split_mix(&mut spread));
        assert!(state != [0; 4], "a generator of zeros draws only zeros");
        Rng { state }
    }

    /// A separate generator for the part of a run called `name`. Disabling one fault then does not change the random numbers of other
    /// parts, so a failing run can be shrunk and still fail in the same way.
    pub fn stream(seed: u64, name: &str) -> Rng {
        Rng::new(hash_bytes(hash_word(HASH_START, seed), name.as_bytes()))
    }

    /// Returns 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        let [a, b, c, d] = &mut self.state;
        let result = b.wrapping_mul(5).rotate_left(7).wrapping_mul(9);
        let shifted = *b << 17;
        *c ^= *a;
        *d ^= *b;
        *b ^= *c;
        *a ^= *d;
        *c ^= shifted;
        *d = d.rotate_left(45);
        result
    }

    /// A number below `bound`.
    ///
    /// # Panics
    /// If `bound` is zero.
    pub fn below(&mut self, bound: u64) -> u64 {
        assert!(bound > 0, "no number is below zero");
        // Scale a random 64-bit number to `0..bound`: multiply it by `bound` and keep the high 64 bits. The bias of `bound` / 2^64 is negligible.
        let wide = u128::from(self.next_u64()) * u128::from(bound);
        u64::try_from(wide >> 64).expect("the high half of a 128-bit product has 64 bits")
    }

    /// A number from `low` to `high`, both included.
    ///
    /// # Panics
    /// If `low` is above `high`, or the range has 2^64 numbers.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        assert!(low <= high, "a range has its lower end first");
        low + self.below((high - low).checked_add(1).expect("ranges of the simulator are far below 2^64"))
    }

    /// True in `per_mille` of 1,000 draws.
    pub fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1000) < per_mille
    }

    /// A random number with roughly an exponential distribution and the given mean, computed with integers only. Never above 16 times the mean.
    pub fn exponential(&mut self, mean: u64) -> u64 {
        // The result is a random number of half-lives (one half-life is `mean` * ln 2). The whole part is the count of leading zeros in a random
        // `u64`: each further zero is half as likely. The fractional part is uniformly random.
        let half_lives = u64::from(self.next_u64().leading_zeros()).min(20);
        let half_life = mean.saturating_mul(7) / 10;
        half_lives * half_life + self.below(half_life + 1)
    }

    /// Returns a random element of `items`, or `None` if `items` is empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        if items.is_empty() {
            return None;
        }
        let len = u64::try_from(items.len()).expect("a slice's length fits 64 bits");
        items.get(usize::try_from(self.below(len)).expect("an index below a length fits usize"))
    }
}

/// The initial value of a running hash.
pub const HASH_START: u64 = 0xcbf2_9ce4_8422_2325;

/// Adds a number to a running hash. For fingerprints of traces and states, not against an adversary.
#[must_use]
pub fn hash_word(hash: u64, word: u64) -> u64 {
    let mut mixed = hash ^ word.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    split_mix(&mut mixed)
}

/// Adds `bytes` and their length to a running hash.
#[must_use]
pub fn hash_bytes(hash: u64, bytes: &[u8]) -> u64 {
    let mut running = hash_word(hash, bytes.len() as u64);
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        running = hash_word(running, u64::from_le_bytes(*word));
    }
    if rest.is_empty() {
        return running;
    }
    let mut word = [0; 8];
    word[..rest.len()].copy_from_slice(rest);
    hash_word(running, u64::from_le_bytes(word))
}

/// Hashes the content of an entry. Faster than [`hash_bytes`], because it needs only one multiplication for each 8-byte word.
/// Speed matters: each entry is hashed twice on each node. Contents that differ in a single word always have different hashes.
pub(crate) fn hash_content(start: u64, bytes: &[u8]) -> u64 {
    let step = |hash: u64, word: u64| (hash.rotate_left(23) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let (words, rest) = bytes.as_chunks::<8>();
    let hash = words.iter().fold(start, |hash, word| step(hash, u64::from_le_bytes(*word)));
    let mut last = [0; 8];
    last[..rest.len()].copy_from_slice(rest);
    hash_word(step(hash, u64::from_le_bytes(last)), bytes.len() as u64)
}

/// The next number of SplitMix64 (Steele, Lea and Flood 2014); moves `state` on.
fn split_mix(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut z = *state;
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
