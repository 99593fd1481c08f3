//! Draws the sizes, keys and values of a case from a seed.
//!
//! A draw depends only on the seed, the scale and the name of the case. So both stores get the same data, and `--only`
//! repeats a row of the whole table.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::operation::{Case, Variant};

/// A drawn size or length is the usual one, multiplied by a number in this range.
const SPREAD: Range<f64> = 0.9..1.1;
const SMALL_VALUE_BYTES: f64 = 100.0;
const LARGE_VALUE_BYTES: f64 = 10_000.0;
/// Values are slices of this many random bytes. That is far more than a block of a store, so values do not compress.
const NOISE_BYTES: usize = 8 << 20;

/// The source of all draws of a run.
pub struct Seed {
    number: u64,
    pub(super) scale: f64,
    noise: Bytes,
}

impl Seed {
    /// `scale` multiplies each size.
    pub fn new(number: u64, scale: f64) -> Self {
        let mut noise = vec![0; NOISE_BYTES];
        SmallRng::seed_from_u64(number).fill(&mut noise[..]);
        Self { number, scale, noise: noise.into() }
    }

    /// The usual size of a case.
    pub(crate) fn size(&self, case: Case) -> u64 {
        self.draw(case).size
    }

    pub(super) fn draw(&self, case: Case) -> Draw {
        let mut hasher = DefaultHasher::new();
        (self.number, case.to_string()).hash(&mut hasher);
        let mut random = SmallRng::seed_from_u64(hasher.finish());
        let size = case.usual as f64 * self.scale * random.random_range(SPREAD);
        let value_bytes =
            if case.variant == Variant::LargeValues { LARGE_VALUE_BYTES } else { SMALL_VALUE_BYTES };
        Draw {
            size: (size.round() as u64).max(1),
            value_len: (value_bytes * random.random_range(SPREAD)) as usize,
            salt: random.random(),
            noise: self.noise.clone(),
        }
    }
}

/// The data of one case.
#[derive(Clone)]
pub(super) struct Draw {
    /// The usual size.
    pub(super) size: u64,
    pub(super) value_len: usize,
    salt: u64,
    noise: Bytes,
}

impl Draw {
    /// A key with the prefix `k/` and a random end. The keys have the order of their numbers.
    pub(super) fn key(&self, number: u64) -> Bytes {
        let random = self.random(number);
        let end = random >> (random % 48);
        format!("k/{number:09}/{end:x}").into()
    }

    pub(super) fn value(&self, number: u64) -> Bytes {
        self.value_of_len(number, self.value_len)
    }

    pub(super) fn value_of_len(&self, number: u64, len: usize) -> Bytes {
        let start = self.random(number) as usize % (NOISE_BYTES - len);
        self.noise.slice(start..start + len)
    }

    /// The numbers in random order.
    pub(super) fn shuffled(&self, numbers: Range<u64>) -> Vec<u64> {
        let mut numbers: Vec<u64> = numbers.collect();
        numbers.shuffle(&mut SmallRng::seed_from_u64(self.salt));
        numbers
    }

    /// A random number that depends only on this draw and `number`.
    pub(super) fn random(&self, number: u64) -> u64 {
        SmallRng::seed_from_u64(self.salt ^ number).random()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::breadth::cases;

    #[test]
    fn the_seed_decides_the_data() {
        let case = cases().next().expect("a case");
        let data = |seed| {
            let draw = Seed::new(seed, 1.0).draw(case);
            assert_ne!(draw.value(7), draw.value(8));
            (draw.size, draw.key(7), draw.value(7), draw.shuffled(0..20))
        };
        assert_eq!(data(1), data(1));
        assert_ne!(data(1), data(2));
    }

    #[test]
    fn sizes_follow_the_scale_and_keys_their_numbers() {
        seeds::run(1, &[], |number| {
            let seed = Seed::new(number, 10.0);
            for case in cases() {
                let draw = seed.draw(case);
                assert!((9 * case.usual..=11 * case.usual).contains(&draw.size), "{case}");
                assert_eq!(draw.value_len > 1000, case.variant == Variant::LargeValues, "{case}");
                assert!((0..20).map(|number| draw.key(number)).is_sorted(), "{case}");
            }
        });
    }
}
