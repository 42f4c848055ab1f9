//! Search areas, and the geohash cells that cover them.

use super::cell::Bounds;
use super::prefilter::Window;
use super::{Cell, EARTH_RADIUS_M, Position, degrees, radians};

/// Half the equator's length in the Mercator projection. A search with this radius covers the whole
/// map.
const HALF_EQUATOR_M: f64 = 20_037_726.37;

/// The shape of a search area. Lengths are in metres.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Shape {
    Circle {
        radius: f64,
    },
    Box {
        width: f64,
        height: f64,
    },
    /// The vertices. Edges are straight in an equirectangular projection, and never cross the
    /// antimeridian.
    Polygon(Vec<Position>),
}

/// A circle or axis-aligned box around a point, or a polygon with the centroid of its vertices.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Area {
    pub(crate) centre: Position,
    pub(crate) shape: Shape,
}

impl Area {
    /// Creates the area enclosed by `vertices`.
    pub(crate) fn polygon(vertices: Vec<Position>) -> Area {
        // The centre is the vertices' 3D centroid, projected onto the sphere.
        let mut sum = [0.0; 3];
        for vertex in &vertices {
            let (east, north) = (radians(vertex.longitude), radians(vertex.latitude));
            sum[0] += EARTH_RADIUS_M * libm::cos(north) * libm::cos(east);
            sum[1] += EARTH_RADIUS_M * libm::cos(north) * libm::sin(east);
            sum[2] += EARTH_RADIUS_M * libm::sin(north);
        }
        let [x, y, z] = sum.map(|sum| sum / vertices.len() as f64);
        let centre = Position {
            longitude: degrees(libm::atan2(y, x)),
            latitude: degrees(libm::atan2(z, libm::sqrt(x * x + y * y))),
        };
        Area { centre, shape: Shape::Polygon(vertices) }
    }

    /// Returns the distance from the centre to `place`, or `None` if it is outside the area.
    pub(crate) fn distance_m(&self, place: Position) -> Option<f64> {
        match self.shape {
            Shape::Polygon(ref vertices) => {
                polygon_contains(vertices, place).then(|| self.centre.distance_m(place))
            }
            Shape::Circle { radius } => {
                let distance = self.centre.distance_m(place);
                (distance <= radius).then_some(distance)
            }
            Shape::Box { width, height } => {
                // Check the latitude first, since it is cheaper.
                if self.centre.latitude_distance_m(place) > height / 2.0 {
                    return None;
                }
                let beside = Position { latitude: place.latitude, ..self.centre };
                let is_inside = place.distance_m(beside) <= width / 2.0;
                is_inside.then(|| self.centre.distance_m(place))
            }
        }
    }

    /// Returns the cells that cover the area, in Redis's search order: the centre cell, then those
    /// of its eight neighbours that the area reaches.
    pub(crate) fn cells(&self) -> Vec<Cell> {
        const NEIGHBOURS: [(i32, i32); 8] =
            [(0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];
        let reach = self.bounds();
        let mut step = self.step();
        if step > 1 && !covers(Cell::of(self.centre, step), &reach) {
            step -= 1;
        }
        let middle = Cell::of(self.centre, step);
        let inner = middle.bounds();
        let is_reached = |(east, north): (i32, i32)| {
            // The coarsest grid wraps around, so opposite neighbours are the same cell.
            step < 2
                || !(north < 0 && inner.south < reach.south
                    || north > 0 && inner.north > reach.north
                    || east < 0 && inner.west < reach.west
                    || east > 0 && inner.east > reach.east)
        };
        let reached = NEIGHBOURS.into_iter().filter(|side| is_reached(*side));
        let mut cells = vec![middle];
        cells.extend(reached.map(|(east, north)| middle.neighbour(east, north)));
        cells.dedup();
        cells
    }

    /// Returns a filter that classifies most points as inside or outside without trigonometry.
    pub(crate) fn window(&self) -> Window {
        let circle = match self.shape {
            Shape::Circle { radius } => Some((self.centre, radius)),
            _ => None,
        };
        Window::new(self.bounds(), circle)
    }

    /// Returns the approximate bounding box in degrees. The edge farther from the equator
    /// determines the width, since degrees of longitude are shorter there.
    fn bounds(&self) -> Bounds {
        let (width, height) = match self.shape {
            Shape::Polygon(ref vertices) => return bounds_of(vertices),
            Shape::Circle { radius } => (radius, radius),
            Shape::Box { width, height } => (width / 2.0, height / 2.0),
        };
        let Position { longitude, latitude } = self.centre;
        let north = degrees(height / EARTH_RADIUS_M);
        let far = if latitude < 0.0 { latitude - north } else { latitude + north };
        let east = degrees(width / EARTH_RADIUS_M / libm::cos(radians(far)));
        Bounds {
            west: longitude - east,
            east: longitude + east,
            south: latitude - north,
            north: latitude + north,
        }
    }

    /// Returns the finest grid step at which a cell and its neighbours are certain to be larger
    /// than the area. Near the poles, cells are narrow and the step is coarser.
    fn step(&self) -> u32 {
        let mut reach = match self.shape {
            Shape::Polygon(ref vertices) => {
                let Bounds { west, east, south, north } = bounds_of(vertices);
                let corners = [(west, south), (west, north), (east, south), (east, north)];
                let distance = |(longitude, latitude)| {
                    self.centre.distance_m(Position { longitude, latitude })
                };
                corners.map(distance).into_iter().fold(0.0, f64::max)
            }
            Shape::Circle { radius } => radius,
            Shape::Box { width, height } => {
                libm::sqrt((width / 2.0) * (width / 2.0) + (height / 2.0) * (height / 2.0))
            }
        };
        if reach == 0.0 {
            return 26;
        }
        let mut step = -1;
        while reach < HALF_EQUATOR_M {
            reach *= 2.0;
            step += 1;
        }
        step -= match self.centre.latitude.abs() {
            latitude if latitude > 80.0 => 2,
            latitude if latitude > 66.0 => 1,
            _ => 0,
        };
        step.clamp(1, 26) as u32
    }
}

/// Returns the bounding box of the points.
fn bounds_of(places: &[Position]) -> Bounds {
    let min = |of: fn(&Position) -> f64| places.iter().map(of).fold(f64::INFINITY, f64::min);
    let greatest =
        |of: fn(&Position) -> f64| places.iter().map(of).fold(f64::NEG_INFINITY, f64::max);
    Bounds {
        west: min(|place| place.longitude),
        east: greatest(|place| place.longitude),
        south: min(|place| place.latitude),
        north: greatest(|place| place.latitude),
    }
}

/// Point-in-polygon test: casts a ray east and counts edge crossings.
fn polygon_contains(vertices: &[Position], place: Position) -> bool {
    let Some(mut from) = vertices.last() else { return false };
    let mut is_inside = false;
    for to in vertices {
        let is_passed = (to.latitude > place.latitude) != (from.latitude > place.latitude);
        let along = |latitude: f64| {
            (from.longitude - to.longitude) * (latitude - to.latitude)
                / (from.latitude - to.latitude)
                + to.longitude
        };
        is_inside ^= is_passed && place.longitude < along(place.latitude);
        from = to;
    }
    is_inside
}

/// Whether a cell and its neighbours cover `reach`.
fn covers(cell: Cell, reach: &Bounds) -> bool {
    let ends = |east, north| cell.neighbour(east, north).bounds();
    !(ends(0, 1).north < reach.north
        || ends(0, -1).south > reach.south
        || ends(1, 0).east < reach.east
        || ends(-1, 0).west > reach.west)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::seeded_rng::SeededRng;
    use crate::values::geo::Side;

    /// Returns a random number between -1 and 1.
    fn part(draws: &mut SeededRng) -> f64 {
        draws.below(2_000_001) as f64 / 1_000_000.0 - 1.0
    }

    #[test]
    fn cells_cover_the_area() {
        let mut found = 0;
        for seed in 0..200_000 {
            let mut draws = SeededRng::new(seed);
            // Avoid high latitudes, where cells are narrow and Redis also misses some points.
            let (longitude, latitude) = (part(&mut draws) * 179.0, part(&mut draws) * 60.0);
            let size = libm::pow(10.0, 3.5 + 2.5 * part(&mut draws));
            let centre = Position { longitude, latitude };
            let near = 2.0 * degrees(size / EARTH_RADIUS_M);
            let mut vertex = || {
                let longitude = longitude + near * part(&mut draws);
                Position::new(longitude, latitude + near * part(&mut draws))
            };
            let vertices: Vec<_> = std::iter::repeat_with(&mut vertex).take(5).flatten().collect();
            let area = match draws.below(3) {
                0 => Area { centre, shape: Shape::Circle { radius: size } },
                1 => Area { centre, shape: Shape::Box { width: size, height: size / 2.0 } },
                _ => Area::polygon(vertices),
            };
            let place = Position {
                longitude: longitude + near * part(&mut draws),
                latitude: latitude + near * part(&mut draws),
            };
            let is_on_map = Position::new(place.longitude, place.latitude).is_some();
            if !is_on_map || area.distance_m(place).is_none() {
                continue;
            }
            found += 1;
            assert_ne!(area.window().side_of(place), Side::Outside, "{area:?} {place:?}");
            let cells = area.cells();
            assert!(cells.len() <= 9);
            let score = place.score();
            let is_there = cells.iter().any(|cell| {
                let (from, to) = cell.scores();
                (from..to).contains(&score)
            });
            assert!(is_there, "{area:?} {place:?}");
        }
        assert!(found > 10_000, "{found}");
    }

    #[test]
    fn window_covers_areas_of_any_size() {
        const SIZES: [f64; 9] = [0.0, 1e3, 2e5, 3e6, 1e7, 2.2e7, 1e9, f64::MAX, f64::INFINITY];
        let boxes =
            SIZES.iter().flat_map(|&width| SIZES.map(|height| Shape::Box { width, height }));
        let mut draws = SeededRng::new(1);
        let mut anywhere =
            || Position { longitude: part(&mut draws) * 180.0, latitude: part(&mut draws) * 85.0 };
        for shape in boxes.chain(SIZES.map(|radius| Shape::Circle { radius })) {
            for _ in 0..10_000 {
                let (area, place) = (Area { centre: anywhere(), shape: shape.clone() }, anywhere());
                let is_outside = area.distance_m(place).is_none();
                assert!(
                    is_outside || area.window().side_of(place) != Side::Outside,
                    "{area:?} {place:?}"
                );
            }
        }
    }

    #[test]
    fn the_window_of_a_circle_agrees_with_distances_up_to_its_very_edge() {
        let (mut tried, mut told) = (0, 0);
        for seed in 0..200_000 {
            let mut draws = SeededRng::new(seed);
            let (longitude, latitude) = (part(&mut draws) * 180.0, part(&mut draws) * 85.0);
            let near = libm::pow(10.0, -3.0 + 5.0 * part(&mut draws));
            let east = longitude + near * part(&mut draws);
            let east = if east.abs() > 180.0 { east - 360.0 * east.signum() } else { east };
            let Some(place) = Position::new(east, latitude + near * part(&mut draws)) else {
                continue;
            };
            let centre = Position { longitude, latitude };
            let off = part(&mut draws) * libm::pow(10.0, -(draws.below(14) as f64));
            let radius = centre.distance_m(place) * (1.0 + off);
            let area = Area { centre, shape: Shape::Circle { radius } };
            let side = area.window().side_of(place);
            let wrong = if area.distance_m(place).is_some() { Side::Outside } else { Side::Inside };
            assert_ne!(side, wrong, "seed {seed}: {area:?} {place:?}");
            if off.abs() > 0.05 && (1.0..100_000.0).contains(&radius) && latitude.abs() < 60.0 {
                (tried, told) = (tried + 1, told + u32::from(side != Side::Unknown));
            }
        }
        assert!(tried > 1000 && told == tried, "{told} of {tried} that lie off the edge");
    }

    #[test]
    fn an_area_without_bounds_covers_the_world_once() {
        for radius in [1e8, f64::MAX, f64::INFINITY] {
            let centre = Position { longitude: 1.0, latitude: 1.0 };
            let cells = Area { centre, shape: Shape::Circle { radius } }.cells();
            let mut scores: Vec<_> = cells.iter().map(|cell| cell.scores().0).collect();
            scores.sort_by(f64::total_cmp);
            let quarter = 2f64.powi(50);
            assert_eq!(scores, [0.0, quarter, 2.0 * quarter, 3.0 * quarter], "{radius}");
        }
    }
}
