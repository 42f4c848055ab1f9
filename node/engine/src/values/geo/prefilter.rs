//! A cheap inside/outside prefilter for geo searches. Only points near the area's edge need an
//! exact distance.

use super::cell::Bounds;
use super::{EARTH_RADIUS_M, Position, radians};

/// A generous margin for rounding errors, in degrees.
const MARGIN: f64 = 1e-6;
/// The margin for rounding errors in a circle's radius, in metres.
const MARGIN_M: f64 = 0.001;
/// Maximum half-width, in degrees, at which a window filters by longitude.
const WINDOW_MAX: f64 = 34.0;

/// A point's position relative to an area.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Inside,
    Outside,
    /// The exact distance is needed.
    Unknown,
}

/// A bounding box of an area, in degrees.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Window {
    /// The central meridian and the half-width.
    middle: f64,
    reach: f64,
    south: f64,
    north: f64,
    circle: Option<Ellipses>,
}

/// Inner and outer bounding ellipses, concentric with a search circle.
///
/// The haversine of a distance is `sin²(Δlat / 2) + cos(lat1) cos(lat2) sin²(Δlon / 2)`. Within a
/// narrow window the cosine varies little and `sin x ≈ x`, which gives a lower and an upper bound.
#[derive(Debug, Clone, Copy)]
struct Ellipses {
    latitude: f64,
    inner: Ellipse,
    outer: Ellipse,
}

#[derive(Debug, Clone, Copy)]
struct Ellipse {
    /// The weight of a squared degree of longitude, relative to one of latitude.
    east_weight: f64,
    /// The weighted sum of the squared offsets on the ellipse's boundary.
    edge: f64,
}

impl Window {
    /// Creates the window for an area with `bounds`. `circle` is its centre and radius, if it is
    /// circular.
    pub(super) fn new(bounds: Bounds, circle: Option<(Position, f64)>) -> Window {
        let Bounds { west, east, south, north } = bounds;
        let half = (east - west) / 2.0;
        // The longitude bounds are unreliable if the area is wide, infinite or crosses a pole.
        let is_narrow = half.abs() < WINDOW_MAX && south > -90.0 && north < 90.0;
        // The bounds assume `sin x ≈ x`, so even a narrow area can exceed them by 10%.
        let (middle, reach) =
            if is_narrow { (west + half, half.abs() * 1.1 + MARGIN) } else { (0.0, 360.0) };
        let (south, north) = (south - MARGIN, north + MARGIN);
        let window = Window { middle, reach, south, north, circle: None };
        let circle = circle.filter(|_| is_narrow);
        Window { circle: circle.map(|(centre, radius)| window.ellipses(centre, radius)), ..window }
    }

    fn ellipses(&self, centre: Position, radius: f64) -> Ellipses {
        let cos = |latitude: f64| libm::cos(radians(latitude));
        let nearest_to_equator = self.south.max(0.0).min(self.north);
        let farthest = self.south.abs().max(self.north.abs());
        // Half the largest angle in the window, and a lower bound on `sin(x) / x` up to it.
        let widest = radians(self.reach.max((self.north - self.south) / 2.0)) / 2.0;
        let min = 1.0 - widest * widest / 6.0;
        let ellipse = |latitude: f64, radius: f64, part: f64| {
            let degrees = libm::sin(radius / EARTH_RADIUS_M / 2.0) / radians(0.5) / part;
            Ellipse { east_weight: cos(centre.latitude) * cos(latitude), edge: degrees * degrees }
        };
        Ellipses {
            latitude: centre.latitude,
            inner: ellipse(nearest_to_equator, (radius - MARGIN_M).max(0.0), 1.0),
            outer: ellipse(farthest, radius + MARGIN_M, min),
        }
    }

    /// Classifies a point.
    #[inline]
    pub(crate) fn side_of(&self, place: Position) -> Side {
        let beside = (place.longitude - self.middle).abs();
        let east = beside.min(360.0 - beside);
        if !(self.south..=self.north).contains(&place.latitude) || east > self.reach {
            return Side::Outside;
        }
        let Some(Ellipses { latitude, inner, outer }) = self.circle else { return Side::Unknown };
        let north = place.latitude - latitude;
        let sum = |ellipse: Ellipse| north * north + ellipse.east_weight * east * east;
        match () {
            () if sum(inner) < inner.edge => Side::Inside,
            () if sum(outer) > outer.edge => Side::Outside,
            () => Side::Unknown,
        }
    }
}
