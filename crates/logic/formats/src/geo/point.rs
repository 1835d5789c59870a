//! A place on the Earth: its score, its texts, and its distance from another place.

use std::ops::Range;

use super::cell::{Cell, LATITUDE_MAX, LEVEL_MAX, LONGITUDE_MAX};

pub(super) const EARTH_RADIUS_METRES: f64 = 6_372_797.560_856;
pub(super) const RADIANS_PER_DEGREE: f64 = std::f64::consts::PI / 180.0;
const ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";

/// A place on the Earth.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Point {
    /// Degrees east, from -180 to 180.
    pub longitude: f64,
    /// Degrees north, from -85.05112878 to 85.05112878.
    pub latitude: f64,
}

impl Point {
    /// Returns `None` if a coordinate is out of range.
    pub fn new(longitude: f64, latitude: f64) -> Option<Self> {
        (longitude.abs() <= LONGITUDE_MAX && latitude.abs() <= LATITUDE_MAX)
            .then_some(Self { longitude, latitude })
    }

    /// The score that GEOADD stores. It has 52 bits, or up to 54 if a coordinate is at its upper limit.
    pub fn score(self) -> u64 {
        self.cell(LEVEL_MAX).hash()
    }

    /// The center of the area that has this score.
    pub fn of_score(score: u64) -> Self {
        let cell = Cell::of_score(score);
        let middle = |degrees: Range<f64>, max: f64| ((degrees.start + degrees.end) / 2.0).clamp(-max, max);
        Self {
            longitude: middle(cell.longitudes(), LONGITUDE_MAX),
            latitude: middle(cell.latitudes(), LATITUDE_MAX),
        }
    }

    /// The distance in metres on a sphere, as GEODIST computes it.
    pub fn distance(self, other: Self) -> f64 {
        let half_sine =
            |from: f64, to: f64| ((to * RADIANS_PER_DEGREE - from * RADIANS_PER_DEGREE) / 2.0).sin();
        let east = half_sine(self.longitude, other.longitude);
        if east == 0.0 {
            return self.latitude_distance(other);
        }
        let north = half_sine(self.latitude, other.latitude);
        let cosines =
            (self.latitude * RADIANS_PER_DEGREE).cos() * (other.latitude * RADIANS_PER_DEGREE).cos();
        2.0 * EARTH_RADIUS_METRES * (north * north + cosines * east * east).sqrt().asin()
    }

    /// The standard geohash, as GEOHASH prints it. The last character is always `0`.
    pub fn geohash(self) -> [u8; 11] {
        let hash = Cell::at(self.longitude, self.latitude, 90.0, LEVEL_MAX).hash();
        std::array::from_fn(|at| {
            let digit = 47usize.checked_sub(5 * at).map_or(0, |shift| hash >> shift & 31);
            *ALPHABET.get(digit as usize).expect("a digit has five bits")
        })
    }

    /// The distance in metres along a meridian.
    pub(super) fn latitude_distance(self, other: Self) -> f64 {
        EARTH_RADIUS_METRES * (other.latitude * RADIANS_PER_DEGREE - self.latitude * RADIANS_PER_DEGREE).abs()
    }

    pub(super) fn cell(self, level: u32) -> Cell {
        Cell::at(self.longitude, self.latitude, LATITUDE_MAX, level)
    }
}

/// A coordinate as GEOPOS prints it: 17 decimal places, without zeros at the end.
pub fn coordinate(number: f64) -> String {
    match format!("{number:.17}").trim_end_matches('0').trim_end_matches('.') {
        "-0" => "0".to_owned(),
        text => text.to_owned(),
    }
}
