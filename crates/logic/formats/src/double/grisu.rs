//! The decimal digits of a double, by the algorithm Grisu2.
//!
//! The digits always read back as the same double. For about one double in a thousand they are not the shortest or the
//! nearest digits. Redis prints these digits, so the formatter of the standard library cannot replace this module.
//!
//! Source: Loitsch, "Printing Floating-Point Numbers Quickly and Accurately with Integers" (PLDI 2010).

use super::powers::Power;

const HIDDEN_BIT: u64 = 1 << 52;

/// The number `digits * 10^exponent`.
pub(super) struct Decimal {
    pub(super) digits: u64,
    pub(super) exponent: i32,
}

/// The digits of a finite number above zero.
pub(super) fn decimal(number: f64) -> Decimal {
    let bits = number.to_bits();
    let (fraction, exponent) = match (bits >> 52) as i32 {
        0 => (bits, -1074),
        biased => (bits & (HIDDEN_BIT - 1) | HIDDEN_BIT, biased - 1075),
    };
    // The bounds are half the way to the adjacent doubles, in quarters of the last bit.
    let middle = fraction * 4;
    let (lower, upper) = (middle - if fraction == HIDDEN_BIT { 1 } else { 2 }, middle + 2);
    let shift = upper.leading_zeros();
    let exponent = exponent - 2 - shift as i32;
    let power = Power::for_exponent(exponent);
    let scale = |bound: u64| (u128::from(bound << shift) * u128::from(power.fraction) + (1 << 63)) >> 64;
    // The products are rounded, so the bounds move inwards by one unit.
    let (lower, middle, upper) = (scale(lower) + 1, scale(middle), scale(upper) - 1);
    let one = 1 << -(exponent + power.binary_exponent + 64);
    let Decimal { digits, exponent } = shortest(lower, middle, upper, one);
    Decimal { digits, exponent: exponent - power.decimal_exponent }
}

/// Takes digits of `upper` until they reach `lower`, then moves them towards `middle`. All are multiples of `1 / one`.
fn shortest(lower: u128, middle: u128, upper: u128, one: u128) -> Decimal {
    let (mut width, mut target) = (upper - lower, upper - middle);
    let (mut rest, mut unit, mut exponent, mut digits) = (upper, one * 1_000_000_000, 9, 0);
    loop {
        digits = digits * 10 + (rest / unit) as u64;
        rest %= unit;
        if rest < width || (rest == width && exponent >= 0) {
            break;
        }
        if exponent > 0 {
            unit /= 10;
        } else {
            (rest, width, target) = (rest * 10, width * 10, target * 10);
        }
        exponent -= 1;
    }
    while rest + unit <= width && (rest + unit).abs_diff(target) < rest.abs_diff(target) {
        digits -= 1;
        rest += unit;
    }
    Decimal { digits, exponent }
}
