//! Geo functions.

use super::Value;
use crate::values::geo::Position;

/// `geodistance(a, b)`, in metres. Each point is either `"longitude,latitude"` or two numbers.
pub(super) fn distance(values: &[&Value]) -> Value {
    let mut rest = values;
    match (take_point(&mut rest), take_point(&mut rest)) {
        (Some(one), Some(other)) if rest.is_empty() => Value::Number(one.distance_m(other)),
        _ => Value::Null,
    }
}

/// Consumes a point from the front of the arguments.
fn take_point(rest: &mut &[&Value]) -> Option<Position> {
    let (longitude, latitude) = match rest {
        [Value::Text(text), behind @ ..] if text.contains(&b',') => {
            let (longitude, latitude) = std::str::from_utf8(text).ok()?.split_once(',')?;
            *rest = behind;
            (longitude.trim().parse().ok()?, latitude.trim().parse().ok()?)
        }
        [longitude, latitude, behind @ ..] => {
            let place = (longitude.number()?, latitude.number()?);
            *rest = behind;
            place
        }
        _ => return None,
    };
    Position::new(longitude, latitude)
}
