//! Geographic positions in sorted sets. The score is the number of the finest [`Cell`] that
//! contains the position.
//!
//! Distances must be bit-identical on all replicas, whose libc may differ. So sine, cosine and
//! arcsine come from the `libm` crate; IEEE 754 defines all other operations used here exactly.
//!
//! Sources: the GEOADD, GEODIST and GEOSEARCH pages; the haversine formula; Morton order.

mod area;
mod cell;
mod prefilter;

pub(crate) use area::{Area, Shape};
pub(crate) use cell::Cell;
pub(crate) use prefilter::Side;

use std::f64::consts::PI;

/// Radius of the sphere that approximates the earth.
const EARTH_RADIUS_M: f64 = 6_372_797.560856;

/// A geographic position, in degrees.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Position {
    pub(crate) longitude: f64,
    pub(crate) latitude: f64,
}

impl Position {
    pub(crate) const LONGITUDE_MAX: f64 = 180.0;
    /// The latitude limit of the Web Mercator projection.
    pub(crate) const LATITUDE_MAX: f64 = 85.05112878;

    /// Returns `None` if the coordinates are out of range.
    pub(crate) fn new(longitude: f64, latitude: f64) -> Option<Position> {
        let is_inside =
            longitude.abs() <= Self::LONGITUDE_MAX && latitude.abs() <= Self::LATITUDE_MAX;
        is_inside.then_some(Position { longitude, latitude })
    }

    /// Decodes a score. Any score decodes, even one that no position encodes to.
    pub(crate) fn of_score(score: f64) -> Position {
        Cell::of_score(score).centre()
    }

    /// Returns the sorted set score that encodes this position.
    pub(crate) fn score(self) -> f64 {
        Cell::finest(self).number() as f64
    }

    /// Returns the standard 11-character geohash. The last five of its 55 bits are unknown, and set
    /// to zero.
    pub(crate) fn geohash(self) -> [u8; 11] {
        const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let number = Cell::of_globe(self).number();
        let mut text = [LETTERS[0]; 11];
        for (at, letter) in text.iter_mut().take(10).enumerate() {
            *letter = LETTERS[(number >> (47 - 5 * at) & 31) as usize];
        }
        text
    }

    /// Returns the great-circle distance in metres.
    pub(crate) fn distance_m(self, other: Position) -> f64 {
        let east = libm::sin((radians(other.longitude) - radians(self.longitude)) / 2.0);
        if east == 0.0 {
            return self.latitude_distance_m(other);
        }
        let (from, to) = (radians(self.latitude), radians(other.latitude));
        let north = libm::sin((to - from) / 2.0);
        let square = north * north + libm::cos(from) * libm::cos(to) * east * east;
        // For antipodal points, rounding can exceed the domain of `asin`.
        2.0 * EARTH_RADIUS_M * libm::asin(libm::sqrt(square).min(1.0))
    }

    /// Returns the north-south distance to `other`.
    fn latitude_distance_m(self, other: Position) -> f64 {
        EARTH_RADIUS_M * (radians(other.latitude) - radians(self.latitude)).abs()
    }
}

fn radians(degrees: f64) -> f64 {
    degrees * (PI / 180.0)
}

fn degrees(radians: f64) -> f64 {
    radians / (PI / 180.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PALERMO: Position = Position { longitude: 13.361389, latitude: 38.115556 };
    const CATANIA: Position = Position { longitude: 15.087269, latitude: 37.502669 };

    #[test]
    fn scores_and_geohashes_are_those_of_the_documentation() {
        assert_eq!(PALERMO.score(), 3479099956230698.0);
        assert_eq!(CATANIA.score(), 3479447370796909.0);
        let stored = |place: Position| Position::of_score(place.score());
        assert_eq!(&stored(PALERMO).geohash(), b"sqc8b49rny0");
        assert_eq!(&stored(CATANIA).geohash(), b"sqdtr74hyu0");
        let metres = stored(PALERMO).distance_m(stored(CATANIA));
        assert!((metres - 166274.1516).abs() < 1e-4, "{metres}");
    }

    #[test]
    fn positions_round_trip_within_a_metre() {
        for longitude in [-180.0, -179.9999, -0.000001, 0.0, 77.7, 179.999999] {
            for latitude in [-85.05112878, -45.5, 0.0, 0.000001, 85.05] {
                let place = Position::new(longitude, latitude).expect("on the map");
                let there = Position::of_score(place.score());
                assert!(place.distance_m(there) < 0.7, "{place:?} {there:?}");
            }
        }
        assert_eq!(Position::new(180.1, 0.0), None);
        assert_eq!(Position::new(0.0, -85.06), None);
        assert_eq!(Position::new(f64::NAN, 0.0), None);
    }

    #[test]
    fn any_score_is_some_position() {
        for score in [-1.0, -1e300, 1.5, 2f64.powi(60), 2f64.powi(63), 2f64.powi(64), 1e300] {
            let place = Position::of_score(score);
            assert!(Position::new(place.longitude, place.latitude).is_some(), "{score}: {place:?}");
        }
        assert_eq!(Position::of_score(f64::INFINITY), Position::of_score(0.0));
    }

    #[test]
    fn antipodal_distances_are_finite() {
        let half = PI * EARTH_RADIUS_M;
        for latitude in 0..=85 {
            for longitude in 0..180 {
                let (x, y) = (f64::from(longitude) + 0.1, f64::from(latitude) + 0.01);
                let here = Position { longitude: x, latitude: y };
                let there = Position { longitude: x - 180.0, latitude: -y };
                let metres = here.distance_m(there);
                assert!((metres - half).abs() < 1.0, "{here:?}: {metres}");
            }
        }
    }
}
