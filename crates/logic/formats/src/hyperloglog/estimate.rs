//! The number of distinct elements, estimated from the ranks of the registers.
//!
//! Source: Ertl, "New cardinality estimation algorithms for HyperLogLog sketches" (2017).

use super::header::REGISTERS;

/// The limit of the bias correction, `1 / (2 ln 2)`.
const ALPHA: f64 = 0.721_347_520_444_481_7;

/// The number of registers with each rank.
pub(super) struct Histogram([u32; 64]);

impl Default for Histogram {
    fn default() -> Self {
        Self([0; _])
    }
}

impl Histogram {
    #[inline(always)]
    pub(super) fn add(&mut self, rank: u8, registers: u32) {
        if let Some(count) = self.0.get_mut(usize::from(rank)) {
            // There are only 16,384 registers, and a check for overflow would cost as much as the addition.
            *count = count.wrapping_add(registers);
        }
    }

    pub(super) fn sum(parts: &[Self]) -> Self {
        let mut sum = Self::default();
        for part in parts {
            for (all, registers) in sum.0.iter_mut().zip(part.0) {
                *all += registers;
            }
        }
        sum
    }
}

pub(super) fn count(histogram: &Histogram) -> u64 {
    // No hash gives a rank above 51.
    let [empty, between @ .., full] = histogram.0.first_chunk::<52>().expect("it is longer").map(f64::from);
    let all = REGISTERS as f64;
    let sum =
        between.iter().rev().fold(all * tau((all - full) / all), |sum, registers| (sum + registers) * 0.5);
    // A reply has a signed integer.
    (ALPHA * all * all / (sum + all * sigma(empty / all))).round() as i64 as u64
}

/// The correction for the share of empty registers.
fn sigma(share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }
    let (mut power, mut weight, mut sum) = (share, 1.0, share);
    loop {
        power *= power;
        let next = sum + power * weight;
        if next == sum {
            return sum;
        }
        (sum, weight) = (next, weight * 2.0);
    }
}

/// The correction for the share of registers below the highest rank.
fn tau(share: f64) -> f64 {
    if share == 0.0 || share == 1.0 {
        return 0.0;
    }
    let (mut root, mut weight, mut sum) = (share, 0.5, 1.0 - share);
    loop {
        root = root.sqrt();
        let next = sum - (1.0 - root) * (1.0 - root) * weight;
        if next == sum {
            return sum / 3.0;
        }
        (sum, weight) = (next, weight * 0.5);
    }
}
