//! A histogram of durations with a bounded relative error.
//!
//! The buckets are those of [HdrHistogram](https://hdrhistogram.github.io/HdrHistogram/): each
//! power of two is divided into 32 equal parts. Existing libraries allocate every bucket and use
//! floating point, but this histogram must be deterministic, and small when it is mostly empty.

use serde::{Deserialize, Serialize};

const PRECISION_BITS: u32 = 5;

/// A sparse histogram. Values below 64 are exact; larger ones have a relative error of up to 1/64.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Histogram {
    /// The bucket number and the count of each non-empty bucket, sorted by bucket number.
    buckets: Vec<(u16, u64)>,
}

impl Histogram {
    pub(crate) fn record(&mut self, value: u64) {
        let bucket = bucket_of(value);
        match self.buckets.binary_search_by_key(&bucket, |(number, _)| *number) {
            Ok(index) => self.buckets[index].1 += 1,
            Err(index) => self.buckets.insert(index, (bucket, 1)),
        }
    }

    /// Returns the given percentile of the recorded values, by the nearest-rank method. Returns
    /// `None` if the histogram is empty.
    pub(crate) fn percentile(&self, percent: u8) -> Option<u64> {
        let total: u128 = self.buckets.iter().map(|(_, count)| u128::from(*count)).sum();
        let rank = (total * u128::from(percent)).div_ceil(100);
        let mut seen = 0;
        self.buckets.iter().find_map(|(bucket, count)| {
            seen += u128::from(*count);
            (seen >= rank).then(|| middle_of(*bucket))
        })
    }
}

fn bucket_of(value: u64) -> u16 {
    let shift = (value | 1).ilog2().saturating_sub(PRECISION_BITS);
    u16::try_from((u64::from(shift) << PRECISION_BITS) + (value >> shift))
        .expect("there are fewer than 2,000 buckets")
}

fn middle_of(bucket: u16) -> u64 {
    let bucket = bucket.min(bucket_of(u64::MAX));
    let shift = (bucket >> PRECISION_BITS).saturating_sub(1);
    (u64::from(bucket - (shift << PRECISION_BITS)) << shift) + (1 << shift >> 1)
}

#[cfg(test)]
mod tests {
    use super::{Histogram, bucket_of, middle_of};

    #[test]
    fn a_bucket_is_within_a_64th_of_its_values() {
        let around_powers = (0..64).flat_map(|bits| [(1 << bits) - 1, 1 << bits, 3 << bits >> 1]);
        for value in (0..10_000).chain(around_powers).chain([u64::MAX]) {
            assert!(middle_of(bucket_of(value)).abs_diff(value) <= value / 64, "{value}");
            assert!(bucket_of(value.saturating_sub(1)) <= bucket_of(value), "{value}");
        }
        // Pin the bucket numbers, because they are stored.
        assert_eq!([0, 63, 64, 66, 1_000, u64::MAX].map(bucket_of), [0, 63, 64, 65, 190, 1_919]);
    }

    #[test]
    fn percentiles_use_the_nearest_rank() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.percentile(50), None);
        [40, 10, 30, 20].into_iter().for_each(|value| histogram.record(value));
        assert_eq!([50, 51, 90].map(|it| histogram.percentile(it)), [20, 30, 40].map(Some));
    }
}
