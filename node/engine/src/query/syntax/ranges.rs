//! Numeric, geo and vector ranges: `@field:[...]`.

use super::ast::{Bound, DistanceUnit, NodeKind};
use super::error::QueryError;
use super::parser::Parser;
use super::schema::FieldKind;

/// The maximum latitude of a geohash, as in GEOADD.
const MAX_LATITUDE: f64 = 85.051_128_78;

impl Parser<'_> {
    /// Parses the `[...]` after a field name.
    pub(super) fn range(&mut self, field: Vec<u8>) -> Result<NodeKind, QueryError> {
        self.reader.at += 1;
        self.skip_between();
        let mut ahead = self.reader;
        let name = ahead.take_name().to_ascii_uppercase();
        match name.as_slice() {
            b"VECTOR_RANGE" => {
                self.require_dialect_2("vector searches")?;
                self.reader = ahead;
                return self.vector_range(field);
            }
            b"WITHIN" | b"CONTAINS" | b"INTERSECTS" | b"DISJOINT" => {
                return Err(self.reader.error("shapes (GEOSHAPE) are not supported"));
            }
            _ => {}
        }
        let at = self.reader.at;
        let mut bounds: Vec<Bound> = Vec::new();
        while bounds.len() == 3 || self.reader.peek() != Some(b']') {
            match (bounds.as_slice(), self.reader.peek()) {
                (_, None) => return Err(self.reader.error("expected `]` at the end of the range")),
                ([lon, lat, radius], _) => {
                    let place = [lon.value, lat.value, radius.value];
                    return self.geo(field, place, at);
                }
                _ => bounds.push(self.bound()?),
            }
            self.skip_between();
        }
        let (min, max) = match bounds[..] {
            [min, max] => (min, max),
            [only] => {
                self.require_dialect_2("ranges of one number")?;
                (only, only)
            }
            _ => {
                let reason = "expected two numbers, [1 5], or a place, [longitude latitude 5 km]";
                return Err(QueryError::syntax(self.reader.text, at, reason));
            }
        };
        self.reader.at += 1;
        self.expect_kind(&field, FieldKind::Numeric)?;
        if is_empty(min, max) {
            self.add_note(|| {
                "No number lies in a range whose end is below its beginning.".to_owned()
            });
        }
        Ok(NodeKind::Range { field, min, max })
    }

    /// Parses a geo filter's unit and closing bracket.
    fn geo(
        &mut self,
        field: Vec<u8>,
        [lon, lat, radius]: [f64; 3],
        at: usize,
    ) -> Result<NodeKind, QueryError> {
        let name =
            if self.reader.eat("$") { self.param()? } else { self.reader.take_name().to_vec() };
        let Some(unit) = DistanceUnit::named(&name) else {
            return Err(self.reader.error("expected a unit here: m, km, mi or ft"));
        };
        self.reader.skip_blanks();
        self.reader.expect("]", "expected `]` after the unit")?;
        let reason = if lon.abs() > 180.0 || lat.abs() > MAX_LATITUDE {
            "the longitude comes first and lies within 180 degrees, the latitude within 85.05"
        } else if radius <= 0.0 || radius.is_infinite() {
            "the radius must be a number above 0"
        } else {
            self.expect_kind(&field, FieldKind::Geo)?;
            return Ok(NodeKind::Geo { field, lon, lat, radius, unit });
        };
        Err(QueryError::syntax(self.reader.text, at, reason))
    }

    /// Skips the whitespace and commas between a range's values.
    fn skip_between(&mut self) {
        self.reader.skip_blanks();
        while self.reader.eat(",") {
            self.reader.skip_blanks();
        }
    }
}

/// Whether the range is empty.
fn is_empty(min: Bound, max: Bound) -> bool {
    min.value > max.value || (min.value == max.value && !(min.inclusive && max.inclusive))
}
