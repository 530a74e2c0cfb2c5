//! The seeded generator that spreads election timeouts (thesis 3.4): SplitMix64 fills the state of xoshiro256** (Blackman and Vigna 2018).
//! It is implemented here so that a seed gives the same run on every platform and in every version.

use crate::config::NO_JITTER_SEED;

/// A seeded pseudo-random number generator. It is not cryptographically secure.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Rng {
    state: [u64; 4],
}

impl Rng {
    /// A generator with this seed. With [`NO_JITTER_SEED`] it always gives 0.
    pub(crate) fn new(seed: u64) -> Rng {
        if seed == NO_JITTER_SEED {
            return Rng { state: [0; 4] };
        }
        let mut sum = seed;
        let state = std::array::from_fn(|_| {
            sum = sum.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mut word = sum;
            word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            word ^ (word >> 31)
        });
        assert!(state != [0; 4], "xoshiro never leaves the all-zero state, and SplitMix64 never gives it");
        Rng { state }
    }

    /// The next 64 random bits.
    pub(crate) fn next(&mut self) -> u64 {
        let result = self.state[1].wrapping_mul(5).rotate_left(7).wrapping_mul(9);
        let shifted = self.state[1] << 17;
        self.state[2] ^= self.state[0];
        self.state[3] ^= self.state[1];
        self.state[1] ^= self.state[2];
        self.state[0] ^= self.state[3];
        self.state[2] ^= shifted;
        self.state[3] = self.state[3].rotate_left(45);
        result
    }

    /// A random number below `bound`. The modulo bias is below 2^-20 for every valid election timeout.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        assert!(bound > 0, "nothing is below zero");
        self.next() % bound
    }
}

#[cfg(test)]
mod tests {
    use super::Rng;

    /// A seed must always give the same random numbers, or recorded seeds would no longer reproduce their runs. The expected values come from the
    /// reference implementations of SplitMix64 and xoshiro256**.
    #[test]
    fn the_stream_of_a_seed_never_changes() {
        let mut rng = Rng::new(0);
        let first: Vec<u64> = (0..3).map(|_| rng.next()).collect();
        assert_eq!(first, [0x99ec_5f36_cb75_f2b4, 0xbf6e_1f78_4956_452a, 0x1a5f_849d_4933_e6e0]);
    }

    #[test]
    fn numbers_below_a_bound_reach_all_of_it() {
        let mut rng = Rng::new(7);
        let mut seen = [false; 10];
        for _ in 0..1_000 {
            seen[usize::try_from(rng.below(10)).expect("below ten")] = true;
        }
        assert_eq!(seen, [true; 10]);
    }
}
