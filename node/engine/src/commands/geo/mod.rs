//! Geospatial commands. Positions are stored in sorted sets.

mod add;
mod partial_sort;
mod query;
mod read;
mod search;

pub(super) use add::geoadd;
pub(super) use read::{geodist, geohash, geopos};
pub(crate) use search::count_candidates;
pub(super) use search::{
    georadius, georadius_ro, georadiusbymember, georadiusbymember_ro, geosearch, geosearchstore,
};

use cairn_protocol::WireError;
use cairn_protocol::command::Args;
use cairn_protocol::resp::{Proto, Writer};

use crate::base::failure::{Failure, Outcome};
use crate::values::geo::Position;
use crate::values::long_double::LongDouble;

/// A unit of distance.
#[derive(Debug, Clone, Copy, PartialEq)]
struct DistanceUnit {
    metres: f64,
}

impl DistanceUnit {
    const METRE: DistanceUnit = DistanceUnit { metres: 1.0 };

    fn parse(word: &[u8]) -> Outcome<DistanceUnit> {
        let units = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
        let matched = units.iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
        let unit = matched.map(|(_, metres)| DistanceUnit { metres: *metres });
        unit.ok_or(Failure::reply("ERR unsupported unit provided. please use M, KM, FT, MI"))
    }
}

/// Parses a longitude and a latitude from `args`.
fn take_position(args: &mut Args<'_>) -> Outcome<Position> {
    let (longitude, latitude) = (args.float()?, args.float()?);
    Position::new(longitude, latitude).ok_or_else(|| {
        // Six decimal places, like C's `%f`. Rust rounds the same way.
        let text = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        WireError::Custom(text).into()
    })
}

/// Replies with a longitude and a latitude.
fn reply_position(place: Position, w: &mut Writer<'_>) {
    w.array(2);
    for degrees in [place.longitude, place.latitude] {
        let text = LongDouble::from_f64(degrees).to_human();
        match w.proto() {
            Proto::Resp2 => w.bulk(&text),
            Proto::Resp3 => w.double_as(&text),
        }
    }
}

/// Replies with a distance to four decimal places, in both RESP2 and RESP3.
fn reply_distance(distance: f64, w: &mut Writer<'_>) {
    let tens_of_thousands = (distance * 10_000.0).round_ties_even() as u64;
    let (whole, rest) = (tens_of_thousands / 10_000, tens_of_thousands % 10_000);
    w.bulk(format!("{whole}.{rest:04}").as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distances_have_four_digits() {
        let rows = [
            (0.0, "0.0000"),
            (0.00005, "0.0000"),
            (0.00025, "0.0002"),
            (0.00035, "0.0004"),
            (0.775, "0.7750"),
            (166274.15156960033, "166274.1516"),
            (20015086.7, "20015086.7000"),
        ];
        for (distance, wanted) in rows {
            let mut out = Vec::new();
            reply_distance(distance, &mut Writer::new(&mut out, Proto::Resp3));
            assert_eq!(out, format!("${}\r\n{wanted}\r\n", wanted.len()).into_bytes());
        }
    }
}
