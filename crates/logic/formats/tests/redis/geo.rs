//! Points and searches.

use slipring_formats::double;
use slipring_formats::geo::{Point, Shape, coordinate};

use crate::table::rows;

#[test]
fn points_have_the_scores_and_texts_of_redis() {
    for row in rows(include_str!("../../testdata/points.txt")) {
        let score = Point::new(row[0].parse().unwrap(), row[1].parse().unwrap()).unwrap().score();
        let point = Point::of_score(score);
        let hash = String::from_utf8(point.geohash().into()).unwrap();
        assert_eq!(
            [double::text(score as f64), coordinate(point.longitude), coordinate(point.latitude), hash],
            row[2..]
        );
    }
}

#[test]
fn coordinates_out_of_range_are_refused() {
    for (longitude, latitude) in [(180.1, 0.0), (0.0, -85.06), (f64::NAN, 0.0), (0.0, f64::INFINITY)] {
        assert_eq!(Point::new(longitude, latitude), None);
    }
}

#[test]
fn searches_have_the_order_and_distances_of_redis() {
    for row in rows(include_str!("../../testdata/searches.txt")) {
        let number = |at: usize| row[at].parse::<f64>().unwrap();
        let center = Point::new(number(0), number(1)).unwrap();
        let (shape, expected) = match row[3] {
            "byradius" => (Shape::Circle { radius: number(4) }, &row[6..]),
            _ => (Shape::Box { width: number(4), height: number(5) }, &row[7..]),
        };
        let members = grid(center, number(2));
        let mut found = Vec::new();
        for range in shape.ranges(center) {
            for (score, name) in members.iter().filter(|(score, _)| range.contains(score)) {
                let distance = shape.distance_within(center, Point::of_score(*score));
                found.extend(distance.map(|distance| format!("{name}:{distance:.4}")));
            }
        }
        assert_eq!(found, expected);
    }
}

#[test]
fn ranges_are_disjoint_and_begin_with_the_center() {
    for radius in [0.0, 1e-300, 1.0, 1e5, 6e6, 1e8, f64::INFINITY, f64::NAN, -1.0] {
        for (longitude, latitude) in [(0.0, 0.0), (-180.0, -85.0), (180.0, 85.051_128_78)] {
            let center = Point::new(longitude, latitude).unwrap();
            let mut ranges = Shape::Circle { radius }.ranges(center);
            assert!(ranges[0].contains(&center.score()));
            ranges.sort_by_key(|range| range.start);
            assert!(ranges.is_sorted_by(|left, right| left.end <= right.start));
        }
    }
}

/// The scores and names of 25 members, in the order of a sorted set.
fn grid(center: Point, step: f64) -> Vec<(u64, String)> {
    let member = |name: i32| {
        let longitude = (center.longitude + f64::from(name % 5 - 2) * step + 180.0).rem_euclid(360.0) - 180.0;
        let latitude = (center.latitude + f64::from(name / 5 - 2) * step).clamp(-85.0, 85.0);
        (Point::new(longitude, latitude).unwrap().score(), name.to_string())
    };
    let mut members: Vec<_> = (0..25).map(member).collect();
    members.sort();
    members
}
