//! Positions and distances of single members.

use cairn_protocol::WireError;
use cairn_protocol::resp::{Argv, Writer};

use super::{DistanceUnit, reply_distance, reply_position};
use crate::base::failure::Outcome;
use crate::commands::zsets::find;
use crate::keyspace::ReadContext;
use crate::values::geo::Position;

/// GEODIST key member1 member2 [M | KM | FT | MI]
pub(crate) fn geodist(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let unit = match argv.len() {
        4 => DistanceUnit::METRE,
        5 => DistanceUnit::parse(&argv[4])?,
        _ => return Err(WireError::Syntax.into()),
    };
    let scores = match find(cx, &argv[1])? {
        Some(set) => set.score(&argv[2])?.zip(set.score(&argv[3])?),
        None => None,
    };
    match scores {
        Some((from, to)) => {
            let metres = Position::of_score(from).distance_m(Position::of_score(to));
            reply_distance(metres / unit.metres, w);
        }
        None => w.null(),
    }
    Ok(())
}

/// GEOPOS key [member [member ...]]
pub(crate) fn geopos(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    each_position(cx, argv, w, |place, w| match place {
        Some(place) => reply_position(place, w),
        None => w.null_array(),
    })
}

/// GEOHASH key [member [member ...]]
pub(crate) fn geohash(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    each_position(cx, argv, w, |place, w| match place {
        Some(place) => w.bulk(&place.geohash()),
        None => w.null(),
    })
}

fn each_position(
    cx: &mut ReadContext<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
    reply: impl Fn(Option<Position>, &mut Writer<'_>),
) -> Outcome {
    let set = find(cx, &argv[1])?;
    w.array(argv.len() - 2);
    for name in argv.iter().skip(2) {
        let score = set.as_ref().map_or(Ok(None), |set| set.score(name))?;
        reply(score.map(Position::of_score), w);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use cairn_protocol::resp::Proto;

    use crate::commands::test::TestEngine;

    #[test]
    fn positions_distances_and_geohashes() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("GEOADD g 13.361389 38.115556 Palermo 15.087269 37.502669 Catania", ":2"),
            ("GEODIST g Palermo Catania", "$11|166274.1516"),
            ("GEODIST g Palermo Catania km", "$8|166.2742"),
            ("GEODIST g Palermo Catania MI", "$8|103.3182"),
            ("GEODIST g Palermo Palermo FT", "$6|0.0000"),
            ("GEODIST g Palermo x", "$-1"),
            ("GEODIST none Palermo Catania", "$-1"),
            ("GEOHASH g Palermo x Catania", "*3|$11|sqc8b49rny0|$-1|$11|sqdtr74hyu0"),
            ("GEOHASH none x", "*1|$-1"),
            ("GEOHASH g", "*0"),
            ("GEOPOS g x Palermo", "*2|*-1|*2|$20|13.36138933897018433|$20|38.11555639549629859"),
            ("GEOPOS none x", "*1|*-1"),
            ("GEOPOS g", "*0"),
        ]);
        fixture.set_proto(Proto::Resp3);
        fixture.check(&[
            ("GEOPOS g x Palermo", "*2|_|*2|,13.36138933897018433|,38.11555639549629859"),
            ("GEODIST g Palermo Catania km", "$8|166.2742"),
            ("GEODIST g Palermo x", "_"),
        ]);
    }

    #[test]
    fn errors() {
        let mut fixture = TestEngine::new();
        let wrong = "-WRONGTYPE Operation against a key holding the wrong kind of value";
        fixture.check(&[
            ("SET s v", "+OK"),
            ("GEODIST s a b", wrong),
            ("GEOPOS s a", wrong),
            ("GEOHASH s", wrong),
            ("GEODIST s a b x", "-ERR unsupported unit provided. please use M, KM, FT, MI"),
            ("GEODIST s a b m m", "-ERR syntax error"),
        ]);
    }
}
