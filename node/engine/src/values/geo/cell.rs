//! Geohash grid cells.

use super::Position;

/// Bits per coordinate in the finest grid.
const STEPS: u32 = 26;
/// The latitude of the poles, which bounds standard geohashes.
const POLE: f64 = 90.0;

/// A cell of the grid with `step` bits per coordinate.
///
/// Its number interleaves the bits of both coordinates (Morton order). Nearby cells mostly have
/// nearby numbers, and a cell's subcells are numbered consecutively.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cell {
    /// Column, counted from the west.
    x: u32,
    /// Row, counted from the south.
    y: u32,
    step: u32,
}

/// A bounding box, in degrees.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    pub(super) west: f64,
    pub(super) east: f64,
    pub(super) south: f64,
    pub(super) north: f64,
}

impl Cell {
    /// Returns the cell that contains `place`. Positions on the map's northern or eastern edge fall
    /// just outside the grid.
    pub(super) fn of(place: Position, step: u32) -> Cell {
        Cell::on_map(place, Position::LATITUDE_MAX, step)
    }

    pub(super) fn finest(place: Position) -> Cell {
        Cell::of(place, STEPS)
    }

    /// Returns the cell in the standard geohash grid, which extends to the poles.
    pub(super) fn of_globe(place: Position) -> Cell {
        Cell::on_map(place, POLE, STEPS)
    }

    fn on_map(place: Position, latitude_max: f64, step: u32) -> Cell {
        let at =
            |degrees: f64, max: f64| ((degrees + max) / (max + max) * (1u64 << step) as f64) as u32;
        let x = at(place.longitude, Position::LONGITUDE_MAX);
        Cell { x, y: at(place.latitude, latitude_max), step }
    }

    /// Decodes a score into a cell of the finest grid.
    pub(super) fn of_score(score: f64) -> Cell {
        let number = as_u64(score);
        Cell { x: deinterleave(number >> 1), y: deinterleave(number), step: STEPS }
    }

    pub(super) fn number(self) -> u64 {
        spread(self.x) << 1 | spread(self.y)
    }

    /// Returns the half-open range of scores in the cell.
    pub(crate) fn scores(self) -> (f64, f64) {
        let finer = 2 * (STEPS - self.step);
        ((self.number() << finer) as f64, ((self.number() + 1) << finer) as f64)
    }

    /// Returns the cell `east` columns and `north` rows away. The grid wraps around.
    pub(super) fn neighbour(self, east: i32, north: i32) -> Cell {
        let last = (1u32 << self.step) - 1;
        let moved = |at: u32, by: i32| match by {
            0 => at,
            by => at.wrapping_add_signed(by) & last,
        };
        Cell { x: moved(self.x, east), y: moved(self.y, north), step: self.step }
    }

    pub(super) fn bounds(self) -> Bounds {
        let at = |cells: u32, max: f64| {
            f64::from(cells) / (1u64 << self.step) as f64 * (max + max) - max
        };
        let (x_max, y_max) = (Position::LONGITUDE_MAX, Position::LATITUDE_MAX);
        Bounds {
            west: at(self.x, x_max),
            east: at(self.x.wrapping_add(1), x_max),
            south: at(self.y, y_max),
            north: at(self.y.wrapping_add(1), y_max),
        }
    }

    /// Returns the cell's centre, clamped to the map.
    pub(super) fn centre(self) -> Position {
        let Bounds { west, east, south, north } = self.bounds();
        let within = |degrees: f64, max: f64| degrees.clamp(-max, max);
        Position {
            longitude: within((west + east) / 2.0, Position::LONGITUDE_MAX),
            latitude: within((south + north) / 2.0, Position::LATITUDE_MAX),
        }
    }
}

/// Converts a score to `u64`. For out-of-range scores, Redis's cast is platform-dependent; this
/// matches x86-64.
fn as_u64(score: f64) -> u64 {
    const HALF: f64 = (1u64 << 63) as f64;
    match score {
        // Negative scores saturate at `i64::MIN`, then wrap around.
        _ if score < HALF => score as i64 as u64,
        _ if score < 2.0 * HALF => score as u64,
        _ => 0,
    }
}

/// Shifts and masks for spreading 32 bits over 64.
const SPREAD: [(u32, u64); 5] = [
    (16, 0x0000_ffff_0000_ffff),
    (8, 0x00ff_00ff_00ff_00ff),
    (4, 0x0f0f_0f0f_0f0f_0f0f),
    (2, 0x3333_3333_3333_3333),
    (1, 0x5555_5555_5555_5555),
];

/// Moves the bits to the even positions.
fn spread(bits: u32) -> u64 {
    SPREAD.iter().fold(bits.into(), |bits, (by, places)| (bits | bits << by) & places)
}

/// Extracts the bits at even positions.
fn deinterleave(bits: u64) -> u32 {
    let places = SPREAD.iter().rev().skip(1).map(|(_, places)| *places).chain([u32::MAX.into()]);
    let moves = SPREAD.iter().rev().map(|(by, _)| by).zip(places);
    moves.fold(bits & SPREAD[4].1, |bits, (by, places)| (bits | bits >> by) & places) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_are_spread_and_joined() {
        for bits in [0, 1, 2, 0b1011, 0x8000_0001, 0xdead_beef, u32::MAX] {
            let one_by_one = (0..32).fold(0, |sum, at| sum | u64::from(bits >> at & 1) << (2 * at));
            assert_eq!(spread(bits), one_by_one, "{bits:x}");
            assert_eq!(deinterleave(one_by_one | one_by_one << 1), bits, "{bits:x}");
        }
    }

    #[test]
    fn cell_range_contains_its_positions() {
        let place = Position { longitude: 13.361389, latitude: 38.115556 };
        for step in 1..=STEPS {
            let (from, to) = Cell::of(place, step).scores();
            assert!((from..to).contains(&place.score()), "{step}");
            let Bounds { west, east, south, north } = Cell::of(place, step).bounds();
            assert!((west..=east).contains(&place.longitude), "{step}");
            assert!((south..=north).contains(&place.latitude), "{step}");
        }
    }

    #[test]
    fn grid_wraps_around() {
        let corner = Cell { x: 0, y: 3, step: 2 };
        assert_eq!(corner.neighbour(-1, 1), Cell { x: 3, y: 0, step: 2 });
        assert_eq!(corner.neighbour(1, -1), Cell { x: 1, y: 2, step: 2 });
        // On the edge of the map.
        let edge = Cell { x: 4, y: 4, step: 2 };
        assert_eq!(edge.neighbour(0, -1), Cell { x: 4, y: 3, step: 2 });
        assert_eq!(edge.neighbour(1, 0), Cell { x: 1, y: 4, step: 2 });
    }
}
