//! Cells of a grid over the Earth.
//!
//! A grid of level `n` has `2^n` columns and rows. The hash of a cell has the bits of its column and its row in turn, so
//! the scores inside a cell are one range.

use std::ops::Range;

/// The level of a score.
pub(super) const LEVEL_MAX: u32 = 26;
pub(super) const LONGITUDE_MAX: f64 = 180.0;
/// The limit of the Web Mercator projection.
pub(super) const LATITUDE_MAX: f64 = 85.051_128_78;

#[derive(Clone, Copy)]
pub(super) struct Cell {
    column: u32,
    row: u32,
    level: u32,
}

impl Cell {
    /// The cell of a place, in a grid that ends at `latitude_max`. As in Redis, the upper limits are outside the grid.
    pub(super) fn at(longitude: f64, latitude: f64, latitude_max: f64, level: u32) -> Self {
        let index = |degrees: f64, max: f64| ((degrees + max) / (2.0 * max) * f64::from(1 << level)) as u32;
        Self { column: index(longitude, LONGITUDE_MAX), row: index(latitude, latitude_max), level }
    }

    pub(super) fn of_score(score: u64) -> Self {
        Self { column: even_bits(score >> 1), row: even_bits(score), level: LEVEL_MAX }
    }

    pub(super) fn hash(self) -> u64 {
        spread(self.column) << 1 | spread(self.row)
    }

    pub(super) fn scores(self) -> Range<u64> {
        let shift = 2 * (LEVEL_MAX - self.level);
        self.hash() << shift..(self.hash() + 1) << shift
    }

    pub(super) fn longitudes(self) -> Range<f64> {
        self.degrees(self.column, LONGITUDE_MAX)
    }

    pub(super) fn latitudes(self) -> Range<f64> {
        self.degrees(self.row, LATITUDE_MAX)
    }

    /// Another cell of the same grid. The grid wraps around in both directions.
    pub(super) fn moved(self, east: i32, north: i32) -> Self {
        let step =
            |index: u32, by| if by == 0 { index } else { index.wrapping_add_signed(by) % (1 << self.level) };
        Self { column: step(self.column, east), row: step(self.row, north), ..self }
    }

    fn degrees(self, index: u32, max: f64) -> Range<f64> {
        let edge = |index: u32| f64::from(index) / f64::from(1 << self.level) * (2.0 * max) - max;
        edge(index)..edge(index.wrapping_add(1))
    }
}

/// Mask `n` has groups of `2^n` ones and zeros in turn.
const MASKS: [u64; 6] = [
    0x5555_5555_5555_5555,
    0x3333_3333_3333_3333,
    0x0f0f_0f0f_0f0f_0f0f,
    0x00ff_00ff_00ff_00ff,
    0x0000_ffff_0000_ffff,
    0x0000_0000_ffff_ffff,
];

/// Moves bit `n` to bit `2n`.
fn spread(index: u32) -> u64 {
    MASKS.iter().enumerate().rev().fold(index.into(), |bits, (n, mask)| (bits | bits << (1 << n)) & mask)
}

/// Moves bit `2n` to bit `n`.
fn even_bits(hash: u64) -> u32 {
    MASKS.iter().enumerate().fold(hash, |bits, (n, mask)| (bits | bits >> ((1 << n) / 2)) & mask) as u32
}
