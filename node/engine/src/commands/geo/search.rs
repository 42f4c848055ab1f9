//! GEOSEARCH, GEORADIUS and their variants.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::ops::Range;

use cairn_protocol::command::CommandId;
use cairn_protocol::resp::{Argv, Writer};

use super::partial_sort::partial_sort;
use super::query::{Direction, GeoQuery};
use super::{reply_distance, reply_position};
use crate::base::failure::Outcome;
use crate::keyspace::{ReadContext, WriteContext};
use crate::values::geo::{Area, Position, Side};
use crate::values::zset::{ScoreBound, ScoreRange, ZSet};

/// GEOSEARCH key <<FROMMEMBER member | FROMLONLAT longitude latitude> <BYRADIUS radius unit |
/// BYBOX width height unit> | BYPOLYGON vertices longitude latitude ...> [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]
pub(crate) fn geosearch(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    reply(cx, CommandId::GeoSearch, argv, w)
}

/// GEORADIUS_RO key longitude latitude radius unit [WITHCOORD] [WITHDIST] [WITHHASH]
/// [COUNT count [ANY]] [ASC | DESC]
pub(crate) fn georadius_ro(
    cx: &mut ReadContext<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Outcome {
    reply(cx, CommandId::GeoRadiusRo, argv, w)
}

/// GEORADIUSBYMEMBER_RO key member radius unit [WITHCOORD] [WITHDIST] [WITHHASH]
/// [COUNT count [ANY]] [ASC | DESC]
pub(crate) fn georadiusbymember_ro(
    cx: &mut ReadContext<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Outcome {
    reply(cx, CommandId::GeoRadiusByMemberRo, argv, w)
}

/// GEOSEARCHSTORE destination source <<FROMMEMBER member | FROMLONLAT longitude latitude>
/// <BYRADIUS radius unit | BYBOX width height unit> | BYPOLYGON vertices longitude latitude ...> [ASC | DESC] [COUNT count [ANY]] [STOREDIST]
pub(crate) fn geosearchstore(
    cx: &mut WriteContext<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Outcome {
    reply_or_store(cx, CommandId::GeoSearchStore, argv, w)
}

/// GEORADIUS key longitude latitude radius unit [WITHCOORD] [WITHDIST] [WITHHASH]
/// [COUNT count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]
pub(crate) fn georadius(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    reply_or_store(cx, CommandId::GeoRadius, argv, w)
}

/// GEORADIUSBYMEMBER key member radius unit [WITHCOORD] [WITHDIST] [WITHHASH]
/// [COUNT count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]
pub(crate) fn georadiusbymember(
    cx: &mut WriteContext<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Outcome {
    reply_or_store(cx, CommandId::GeoRadiusByMember, argv, w)
}

/// Returns the number of members that the search would scan.
pub(crate) fn count_candidates(
    cx: &mut ReadContext<'_>,
    command: CommandId,
    argv: Argv<'_>,
) -> Outcome<u64> {
    let query = GeoQuery::parse(cx, command, argv)?;
    let spans = query.set.as_ref().map_or(Ok(Vec::new()), |set| spans(set, &query.area))?;
    Ok(count_of(&spans))
}

/// A member inside the search area.
struct GeoMatch<'a> {
    name: Cow<'a, [u8]>,
    score: f64,
    /// Distance from the centre; 0 unless the query needs it.
    metres: f64,
}

/// Number of scores that can be tested in the time it takes to read and return one member.
const SCORES_PER_MEMBER: u64 = 4;
/// Scores tested between checks of the work budget for reads under the lock.
const BATCH_SCORES: u64 = 512;

fn reply(
    cx: &mut ReadContext<'_>,
    command: CommandId,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Outcome {
    let query = GeoQuery::parse(cx, command, argv)?;
    let found = search(cx, &query)?;
    reply_found(&found, &query, w);
    Ok(())
}

fn reply_or_store(
    cx: &mut WriteContext<'_>,
    command: CommandId,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Outcome {
    let mut source = cx.as_reader();
    let query = GeoQuery::parse(&mut source, command, argv)?;
    let found = search(&source, &query)?;
    let Some(destination) = query.destination else {
        reply_found(&found, &query, w);
        cx.effects += source.effects;
        return Ok(());
    };
    let score = |found: &GeoMatch<'_>| match query.stores_distances {
        true => found.metres / query.unit.metres,
        false => found.score,
    };
    let scores: Vec<f64> = found.iter().map(score).collect();
    let names = found.into_iter().map(|found| found.name.into_owned());
    let (members, read): (Vec<_>, _) = (names.zip(scores).collect(), source.effects);
    cx.effects += read;
    let (key, count) = (cx.key(destination), members.len());
    cx.put_zset(&key, members)?;
    w.int(count as i64);
    Ok(())
}

/// Returns the members in the area, in the requested order.
fn search<'a>(cx: &ReadContext<'_>, query: &GeoQuery<'a, '_>) -> Outcome<Vec<GeoMatch<'a>>> {
    let Some(set) = &query.set else { return Ok(Vec::new()) };
    let spans = spans(set, &query.area)?;
    let enough = query.count.filter(|_| query.any).unwrap_or(u64::MAX);
    let needs_metres = query.order.is_some() || query.with.distance || query.stores_distances;
    let (mut found, mut judged, window) = (Vec::new(), 0, query.area.window());
    let choose = |score| {
        let place = Position::of_score(score);
        match window.side_of(place) {
            Side::Outside => None,
            Side::Inside if !needs_metres => Some(0.0),
            _ => query.area.distance_m(place),
        }
    };
    if !query.any {
        cx.check_element_budget(count_of(&spans) / SCORES_PER_MEMBER)?;
    }
    for span in spans {
        for from in span.clone().step_by(BATCH_SCORES as usize) {
            if found.len() as u64 >= enough {
                break;
            }
            let step = from..span.end.min(from + BATCH_SCORES);
            judged += step.end - step.start;
            set.visit_filtered(step, choose, |name, score, metres| {
                found.push(GeoMatch { name, score, metres });
                (found.len() as u64) < enough
            })?;
            cx.check_element_budget(judged / SCORES_PER_MEMBER + found.len() as u64)?;
        }
    }
    let wanted = query.count.map_or(found.len(), |count| found.len().min(count as usize));
    if let Some(direction) = query.order {
        partial_sort(&mut found, wanted, &mut |a: &GeoMatch<'_>, b: &GeoMatch<'_>| {
            let order = a.metres.partial_cmp(&b.metres).unwrap_or(Ordering::Equal);
            if direction == Direction::Farthest { order.reverse() } else { order }
        });
    }
    found.truncate(wanted);
    Ok(found)
}

/// Returns the rank ranges of the geohash cells that cover `area`.
fn spans(set: &ZSet<'_>, area: &Area) -> Outcome<Vec<Range<u64>>> {
    let span = |(from, to): (f64, f64)| {
        let min = ScoreBound { score: from, exclusive: false };
        let max = ScoreBound { score: to, exclusive: true };
        set.span_by_score(&ScoreRange { min, max })
    };
    area.cells().into_iter().map(|cell| span(cell.scores())).collect()
}

fn count_of(spans: &[Range<u64>]) -> u64 {
    spans.iter().map(|span| span.end - span.start).sum()
}

fn reply_found(found: &[GeoMatch<'_>], query: &GeoQuery<'_, '_>, w: &mut Writer<'_>) {
    w.array(found.len());
    for GeoMatch { name, score, metres } in found {
        match query.with.count() {
            0 => {}
            count => w.array(count + 1),
        }
        w.bulk(name);
        if query.with.distance {
            reply_distance(metres / query.unit.metres, w);
        }
        if query.with.hash {
            w.int(*score as i64);
        }
        if query.with.position {
            reply_position(Position::of_score(*score), w);
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_protocol::resp::Proto;

    use crate::commands::test::TestEngine;

    const SYNTAX: &str = "-ERR syntax error";

    fn sicily() -> TestEngine {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("GEOADD s 13.361389 38.115556 Palermo 15.087269 37.502669 Catania", ":2"),
            ("GEOADD s 12.758489 38.788135 edge1 17.241510 38.788135 edge2", ":2"),
        ]);
        fixture
    }

    #[test]
    fn the_examples_of_the_documentation() {
        let mut fixture = sicily();
        fixture.check(&[
            ("GEOSEARCH s FROMLONLAT 15 37 BYRADIUS 200 km ASC", "*2|$7|Catania|$7|Palermo"),
            (
                "GEOSEARCH s FROMLONLAT 15 37 BYBOX 400 400 km ASC WITHCOORD WITHDIST",
                "*4|*3|$7|Catania|$7|56.4413|*2|$20|15.08726745843887329|$20|37.50266842333162032|\
                 *3|$7|Palermo|$8|190.4424|*2|$20|13.36138933897018433|$20|38.11555639549629859|\
                 *3|$5|edge2|$8|279.7403|*2|$20|17.24151045083999634|$20|38.78813451624225195|\
                 *3|$5|edge1|$8|279.7405|*2|$19|12.7584877610206604|$20|38.78813451624225195",
            ),
            (
                "GEORADIUS s 15 37 200 km WITHHASH DESC",
                "*2|*2|$7|Palermo|:3479099956230698|*2|$7|Catania|:3479447370796909",
            ),
            ("GEORADIUSBYMEMBER s Palermo 200 km COUNT 1", "*1|$7|Palermo"),
            ("GEOSEARCHSTORE d s FROMLONLAT 15 37 BYBOX 400 400 km ASC COUNT 3", ":3"),
            (
                "GEOSEARCH d FROMLONLAT 15 37 BYBOX 400 400 km ASC",
                "*3|$7|Catania|$7|Palermo|$5|edge2",
            ),
            ("GEORADIUS_RO s 15 37 200 km ASC COUNT 1 ANY", "*1|$7|Palermo"),
        ]);
        fixture.set_proto(Proto::Resp3);
        fixture.check(&[(
            "GEORADIUSBYMEMBER_RO s Catania 1 m WITHCOORD WITHDIST",
            "*1|*3|$7|Catania|$6|0.0000|*2|,15.08726745843887329|,37.50266842333162032",
        )]);
    }

    /// Expected replies are from valkey-server 9.1.
    #[test]
    fn polygon_search_needs_no_centre() {
        let mut fixture = sicily();
        let few = "-ERR GEOSEARCH BYPOLYGON must have at least 3 vertices";
        let square = "BYPOLYGON 4 12 37 16 37 16 39 12 39";
        fixture.check(&[
            ("GEOADD s 13.583333 37.316667 Agrigento 0 0 zero", ":2"),
            (
                &format!("GEOSEARCH s {square} WITHDIST ASC"),
                "*4|*2|$7|Palermo|$10|56987.4933|*2|$9|Agrigento|$10|86095.2718|*2|$7|Catania|\
                 $11|111411.0839|*2|$5|edge1|$11|138085.5878",
            ),
            (&format!("GEOSEARCH s {square} COUNT 1"), "*1|$7|Palermo"),
            (&format!("GEOSEARCH s {square}"), "*4|$9|Agrigento|$7|Palermo|$5|edge1|$7|Catania"),
            // A polygon may intersect itself.
            ("GEOSEARCH s bypolygon 4 12 37 16 39 16 37 12 39 ASC", "*2|$7|Palermo|$7|Catania"),
            ("GEOSEARCH s BYPOLYGON 3 -1 0 1 0 0 1 WITHDIST", "*1|*2|$4|zero|$10|37078.6390"),
            (&format!("GEOSEARCHSTORE d s {square} STOREDIST"), ":4"),
            ("ZCOUNT d 56987.493 56987.494", ":1"),
            (&format!("GEOSEARCH none {square}"), "*0"),
            ("GEOSEARCH s BYPOLYGON 2 12 37 16 37", few),
            ("GEOSEARCH s BYPOLYGON 3 1 1 1 1 1", few),
            ("GEOSEARCHSTORE d s BYPOLYGON -1 1 1 1 1", few),
            (
                "GEOSEARCH s BYPOLYGON 9223372036854775807 1 1 1 1",
                "-ERR invalid number of vertices",
            ),
            ("GEOSEARCH s BYPOLYGON 3 1 1 1 1 1 x", "-ERR value is not a valid float"),
            (
                "GEOSEARCH s BYPOLYGON 3 1 1 1 1 1 91",
                "-ERR invalid longitude,latitude pair 1.000000,91.000000",
            ),
            (&format!("GEOSEARCH s FROMLONLAT 0 0 {square}"), SYNTAX),
            (&format!("GEOSEARCH s {square} FROMMEMBER zero"), SYNTAX),
            (&format!("GEOSEARCH s {square} BYRADIUS 1 m"), SYNTAX),
        ]);
    }

    #[test]
    fn results_are_stored() {
        let mut fixture = sicily();
        fixture.check(&[
            ("SET d x PX 1000", "+OK"),
            ("GEORADIUS s 15 37 200 km STORE d", ":2"),
            ("TTL d", ":-1"),
            (
                "ZRANGE d 0 -1 WITHSCORES",
                "*4|$7|Palermo|$16|3479099956230698|$7|Catania|$16|3479447370796909",
            ),
            // The last STORE or STOREDIST wins.
            ("GEORADIUSBYMEMBER s Palermo 200 km STORE e STOREDIST d", ":3"),
            ("EXISTS e", ":0"),
            ("ZRANGE d 0 0 WITHSCORES", "*2|$7|Palermo|$1|0"),
            ("ZCOUNT d 166.27415 166.27416", ":1"),
            ("GEOSEARCHSTORE d s FROMMEMBER Catania BYRADIUS 1 m STOREDIST", ":1"),
            ("ZRANGE d 0 -1 WITHSCORES", "*2|$7|Catania|$1|0"),
            ("GEOSEARCHSTORE s s FROMLONLAT 0 0 BYRADIUS 1 m", ":0"),
            ("EXISTS s", ":0"),
            ("GEORADIUSBYMEMBER s x 1 m STORE d", ":0"),
            ("EXISTS d", ":0"),
        ]);
    }

    #[test]
    fn errors() {
        let mut fixture = sicily();
        let wrong = "-WRONGTYPE Operation against a key holding the wrong kind of value";
        let member = "-ERR could not decode requested zset member";
        let from = "-ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for ";
        fixture.check(&[
            ("SET str v", "+OK"),
            ("GEORADIUS str x 1 1 m", wrong),
            ("GEOSEARCH str x x x x x", wrong),
            ("GEORADIUS s 1 1 x m", "-ERR need numeric radius"),
            ("GEORADIUS s 1 1 -1 m", "-ERR radius cannot be negative"),
            ("GEORADIUS s 1 1 1 x", "-ERR unsupported unit provided. please use M, KM, FT, MI"),
            ("GEORADIUS s 1 91 1 m", "-ERR invalid longitude,latitude pair 1.000000,91.000000"),
            ("GEORADIUS s 1 1 1 m COUNT 0", "-ERR COUNT must be > 0"),
            ("GEORADIUS s 1 1 1 m COUNT -9223372036854775808", "-ERR COUNT must be > 0"),
            ("GEORADIUS s 1 1 1 m COUNT x", "-ERR value is not an integer or out of range"),
            ("GEORADIUS s 1 1 1 m COUNT", SYNTAX),
            ("GEORADIUS s 1 1 1 m ANY", "-ERR the ANY argument requires COUNT argument"),
            ("GEORADIUS s 1 1 1 m FROMMEMBER Palermo", SYNTAX),
            ("GEORADIUS_RO s 1 1 1 m STORE d", SYNTAX),
            ("GEORADIUSBYMEMBER s x 1 m", member),
            ("GEORADIUSBYMEMBER none x 1 m", "*0"),
            ("GEORADIUSBYMEMBER_RO none x 1 m WHAT", SYNTAX),
            (
                "GEORADIUS s 1 1 1 m STORE d WITHDIST",
                "-ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and \
                 WITHCOORD options",
            ),
            (
                "GEOSEARCHSTORE d s FROMLONLAT 1 1 BYRADIUS 1 m WITHHASH",
                "-ERR GEOSEARCHSTORE is not compatible with WITHDIST, WITHHASH and WITHCOORD options",
            ),
            ("GEOSEARCH s FROMMEMBER x BYRADIUS 1 m", member),
            ("GEOSEARCH s FROMMEMBER Palermo FROMLONLAT 1 1 BYRADIUS 1 m", SYNTAX),
            ("GEOSEARCH s BYRADIUS 1 m BYBOX 1 1 m FROMLONLAT 1 1", SYNTAX),
            ("geoSearch s BYRADIUS 1 m ASC ASC", &format!("{from}geoSearch")),
            (
                "GEOSEARCH s FROMLONLAT 1 1 ASC ASC",
                "-ERR exactly one of BYRADIUS and BYBOX can be specified for GEOSEARCH",
            ),
            ("GEOSEARCH s FROMLONLAT 1 1 BYBOX -1 1 m", "-ERR height or width cannot be negative"),
            ("GEOSEARCH s FROMLONLAT 1 1 BYBOX 1 x m", "-ERR need numeric height"),
        ]);
    }

    #[test]
    fn only_the_cells_around_the_centre_are_looked_at() {
        let mut fixture = TestEngine::new();
        for n in 0..3000 {
            let longitude = format!("{}", -170.0 + f64::from(n) / 10.0);
            let name = format!("m{n}");
            fixture.run(&[b"GEOADD", b"g", longitude.as_bytes(), b"10", name.as_bytes()]);
        }
        assert!(!fixture.defers("GEOSEARCH g FROMMEMBER m1500 BYRADIUS 500 km"));
        assert!(fixture.defers("GEOSEARCH g FROMMEMBER m1500 BYRADIUS 15000 km"));
        assert!(fixture.defers("GEORADIUS_RO g 0 0 15000 km COUNT 1"));
        assert!(!fixture.defers("GEORADIUS_RO g 0 0 15000 km COUNT 1 ANY"));
        assert!(fixture.defers("GEORADIUS_RO g 0 0 15000 km COUNT 2000 ANY"));
        fixture.check(&[("GEORADIUS g 0 0 25000 km STORE d", ":3000")]);
    }
}
