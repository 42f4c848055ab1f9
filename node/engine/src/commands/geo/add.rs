//! GEOADD.

use cairn_protocol::WireError;
use cairn_protocol::command::Args;
use cairn_protocol::resp::{Argv, Writer};

use super::take_position;
use crate::base::failure::Outcome;
use crate::commands::zsets::add::{ZAddOptions, add_scored};
use crate::keyspace::WriteContext;

/// GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]
pub(crate) fn geoadd(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (mut args, mut options) = (Args::new(argv, 2), ZAddOptions::default());
    loop {
        if args.keyword("NX") {
            options.nx = true;
        } else if args.keyword("XX") {
            options.xx = true;
        } else if args.keyword("CH") {
            options.ch = true;
        } else {
            break;
        }
    }
    let members = args.left() / 3;
    if members == 0 || !args.left().is_multiple_of(3) || options.nx && options.xx {
        return Err(WireError::Syntax.into());
    }
    let mut scored = Vec::with_capacity(members);
    while !args.is_empty() {
        scored.push((take_position(&mut args)?.score(), args.take()?));
    }
    add_scored(cx, &argv[1], options, &scored, w)
}

#[cfg(test)]
mod tests {
    use crate::commands::test::TestEngine;

    #[test]
    fn members_get_positions() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("GEOADD g 13.361389 38.115556 Palermo 15.087269 37.502669 Catania", ":2"),
            ("ZSCORE g Palermo", "$16|3479099956230698"),
            ("GEOADD g 13.361389 38.115556 Palermo", ":0"),
            ("GEOADD g NX 1 1 Palermo 2 2 a", ":1"),
            ("GEOADD g ch XX 1 1 Palermo 2 2 b", ":1"),
            ("ZSCORE g b", "$-1"),
            ("GEOADD g CH 3 3 a 4 4 c 4 4 c", ":2"),
            ("TYPE g", "+zset"),
            ("OBJECT ENCODING g", "$8|listpack"),
        ]);
        assert_eq!(fixture.effects.changed, 0);
    }

    #[test]
    fn errors() {
        let syntax = "-ERR syntax error";
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("SET s v", "+OK"),
            (
                "GEOADD s 1 1 a",
                "-WRONGTYPE Operation against a key holding the wrong kind of value",
            ),
            ("GEOADD g 1 1 a 2", syntax),
            ("GEOADD g NX XX 1 1 a", syntax),
            ("GEOADD g NX CH NX", syntax),
            ("GEOADD g 1 1 a 2 x b", "-ERR value is not a valid float"),
            ("GEOADD g 1 nan a", "-ERR value is not a valid float"),
            ("GEOADD g 181 1 a", "-ERR invalid longitude,latitude pair 181.000000,1.000000"),
            ("GEOADD g 1 -85.06 a", "-ERR invalid longitude,latitude pair 1.000000,-85.060000"),
            (
                "GEOADD g inf 1e20 a",
                "-ERR invalid longitude,latitude pair inf,100000000000000000000.000000",
            ),
            ("EXISTS g", ":0"),
            ("GEOADD g 180 85.05112878 edge -180 -85.05112878 corner", ":2"),
            ("GEOPOS g corner", "*1|*2|$22|-179.99999731779098511|$21|-85.05112751263942528"),
        ]);
    }
}
