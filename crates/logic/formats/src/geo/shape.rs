//! The area of a search.
//!
//! A search selects a grid with cells about as large as the shape. It reads the cell of the center and up to eight cells
//! around it, and then tests each point in them.

use std::ops::Range;

use super::cell::{Cell, LEVEL_MAX};
use super::point::{EARTH_RADIUS_METRES, Point, RADIANS_PER_DEGREE};

/// Half the width of the Mercator projection.
const MERCATOR_METRES: f64 = 20_037_726.37;
/// Steps to the east and to the north, in the order of Redis.
const NEIGHBORS: [(i32, i32); 9] =
    [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

/// An area around a center.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Shape {
    /// The area of BYRADIUS.
    Circle {
        /// Metres.
        radius: f64,
    },
    /// The area of BYBOX.
    Box {
        /// Metres from west to east.
        width: f64,
        /// Metres from south to north.
        height: f64,
    },
}

impl Shape {
    /// Disjoint ranges of scores that cover the shape, in the order in which Redis visits them.
    pub fn ranges(self, center: Point) -> Vec<Range<u64>> {
        let bounds = self.bounds(center);
        let mut level = self.level(center.latitude);
        if level > 1 && bounds.exceed_neighbors(center.cell(level)) {
            level -= 1;
        }
        let cell = center.cell(level);
        let mut ranges = Vec::with_capacity(NEIGHBORS.len());
        for (east, north) in NEIGHBORS {
            let scores = cell.moved(east, north).scores();
            // In the coarsest grid, opposite neighbors are the same cell.
            if (level == 1 || bounds.reach(cell, east, north)) && !ranges.contains(&scores) {
                ranges.push(scores);
            }
        }
        ranges
    }

    /// The distance of a point from the center in metres. Returns `None` if the point is outside the shape.
    pub fn distance_within(self, center: Point, point: Point) -> Option<f64> {
        match self {
            Self::Circle { radius } => {
                let distance = center.distance(point);
                if distance > radius { None } else { Some(distance) }
            }
            Self::Box { width, height } => {
                let is_outside = point.latitude_distance(center) > height / 2.0
                    || point.distance(Point { longitude: center.longitude, ..point }) > width / 2.0;
                (!is_outside).then(|| center.distance(point))
            }
        }
    }

    /// An estimate of the finest grid in which nine cells cover the shape.
    fn level(self, latitude: f64) -> u32 {
        let mut reach = match self {
            Self::Circle { radius } => radius,
            Self::Box { width, height } => {
                ((width / 2.0) * (width / 2.0) + (height / 2.0) * (height / 2.0)).sqrt()
            }
        };
        // Cells are narrower near the poles.
        let coarser = 1 + u32::from(latitude.abs() > 66.0) + u32::from(latitude.abs() > 80.0);
        let mut doublings = 0;
        while reach < MERCATOR_METRES && doublings < LEVEL_MAX + coarser {
            reach *= 2.0;
            doublings += 1;
        }
        doublings.saturating_sub(coarser).max(1)
    }

    fn bounds(self, Point { longitude, latitude }: Point) -> Bounds {
        let (east_metres, north_metres) = match self {
            Self::Circle { radius } => (radius, radius),
            Self::Box { width, height } => (width / 2.0, height / 2.0),
        };
        let north = north_metres / EARTH_RADIUS_METRES / RADIANS_PER_DEGREE;
        // The edge nearer to the pole spans more degrees.
        let edge = if latitude < 0.0 { latitude - north } else { latitude + north };
        let east = east_metres / EARTH_RADIUS_METRES / (edge * RADIANS_PER_DEGREE).cos() / RADIANS_PER_DEGREE;
        Bounds {
            longitudes: longitude - east..longitude + east,
            latitudes: latitude - north..latitude + north,
        }
    }
}

/// The degrees that enclose a shape.
struct Bounds {
    longitudes: Range<f64>,
    latitudes: Range<f64>,
}

impl Bounds {
    fn exceed_neighbors(&self, cell: Cell) -> bool {
        cell.moved(0, 1).latitudes().end < self.latitudes.end
            || cell.moved(0, -1).latitudes().start > self.latitudes.start
            || cell.moved(1, 0).longitudes().end < self.longitudes.end
            || cell.moved(-1, 0).longitudes().start > self.longitudes.start
    }

    /// Whether the bounds reach the neighbor of a cell in one direction.
    fn reach(&self, cell: Cell, east: i32, north: i32) -> bool {
        let end_before = |step, cell: Range<f64>, bounds: &Range<f64>| {
            (step < 0 && cell.start < bounds.start) || (step > 0 && cell.end > bounds.end)
        };
        !end_before(east, cell.longitudes(), &self.longitudes)
            && !end_before(north, cell.latitudes(), &self.latitudes)
    }
}
