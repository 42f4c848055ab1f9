//! Geo commands.
//!
//! Stored distances may differ in the last bit, since redis-server uses libc's sine. They go to a
//! separate key whose scores are never read.

use crate::rng::Rng;

use super::{Family, Step, key_of};

pub const FAMILY: Family = Family { common: COMMON, rare: RARE, keys: KEYS, argument, special };

const KEYS: &[&[u8]] = &[b"ga", b"gb", b"{t}g"];

const COMMON: &[&str] = &[
    "GEOADD gkey longitude=latitude=gmember+",
    "GEOADD gkey longitude=latitude=gmember+",
    "GEOADD gkey NX|XX|CH|- NX|XX|CH|WHAT|- longitude=latitude=gmember+|odd=latitude=gmember",
    "GEODIST gkey gmember gmember unit|-",
    "GEOPOS gkey gmember+",
    "GEOHASH gkey gmember+",
    "GEOSEARCH gkey FROMMEMBER=gmember|FROMLONLAT=longitude=latitude \
     BYRADIUS=reach=unit|BYBOX=reach=reach=unit ASC|DESC|- COUNT=small|COUNT=small=ANY|- \
     WITHDIST|- WITHHASH|- WITHCOORD|-",
    "GEOSEARCH gkey FROMMEMBER=gmember|FROMLONLAT=longitude=latitude|BYRADIUS=reach=unit \
     BYRADIUS=reach=unit|BYBOX=reach=reach=unit|ANY|WHAT|- ASC|COUNT|WITHDIST=STOREDIST|-",
    "GEOSEARCHSTORE gkey gkey FROMMEMBER=gmember|FROMLONLAT=longitude=latitude \
     BYRADIUS=reach=unit|BYBOX=reach=reach=unit ASC|DESC|- COUNT=small|COUNT=small=ANY|WITHDIST|-",
    "GEOSEARCHSTORE distances gkey FROMLONLAT longitude latitude BYRADIUS reach unit STOREDIST",
    "GEORADIUS gkey longitude latitude reach unit ASC|DESC|- COUNT=small|COUNT=small=ANY|- \
     WITHDIST|WITHHASH|WITHCOORD|STORE=gkey|- STORE=gkey|-",
    "GEORADIUS_RO gkey longitude latitude reach unit ASC|DESC|- COUNT=small|STORE=gkey|- WITHDIST|-",
    "GEORADIUSBYMEMBER gkey gmember reach unit ASC|DESC|- COUNT=small|- WITHDIST|STORE=gkey|-",
    "GEORADIUSBYMEMBER gkey gmember reach unit STOREDIST distances",
    "GEORADIUSBYMEMBER_RO gkey gmember reach|odd unit ASC|DESC|- COUNT=small|- WITHCOORD|-",
    "ZRANGE distances 0 -1",
    "ZRANGE gkey 0 -1 WITHSCORES",
    "ZREM gkey gmember+",
];

const RARE: &[&str] = &[
    "GEORADIUS gkey longitude latitude inf unit COUNT 9223372036854775807",
    "GEOSEARCH gkey FROMLONLAT longitude latitude BYBOX 1e300 1e300 unit",
    "GEOADD gkey inf|1e300|-200 latitude gmember",
];

/// No two of these points are equidistant from a third.
const LONGITUDES: &[&str] = &[
    "13.361389",
    "15.087269",
    "2.349014",
    "-122.27652",
    "-73.9733487",
    "116.397128",
    "0",
    "180",
    "-180",
    "179.9991",
    "-179.9983",
    "0x1p4",
    "181",
];
const LATITUDES: &[&str] = &[
    "38.115556",
    "37.502669",
    "48.864716",
    "37.805186",
    "40.7648057",
    "-33.868820",
    "0.0001",
    "85.05112878",
    "-85.05112878",
    "79.131",
    "-66.77",
    "86",
];
const REACHES: &[&str] = &["0", "1", "170", "500.5", "2000", "9000", "30000", "1e7", "-1"];

fn argument(rng: &mut Rng, name: &str) -> Option<Vec<u8>> {
    let text = match name {
        "gkey" => return Some(key_of(rng, &FAMILY)),
        "gmember" => return Some(format!("m{}", rng.below(30)).into_bytes()),
        "longitude" => rng.pick(LONGITUDES),
        "latitude" => rng.pick(LATITUDES),
        "reach" => rng.pick(REACHES),
        "unit" if rng.once_in(30) => &"parsec",
        "unit" => rng.pick(&["m", "KM", "km", "km", "ft", "mi"]),
        _ => return None,
    };
    Some(text.as_bytes().to_vec())
}

/// Adds many members, some at the same position. The count is near or above Redis's encoding
/// threshold.
fn special(rng: &mut Rng) -> Vec<Step> {
    let members = 100 + rng.below(200);
    let add = |n: u64, rng: &mut Rng| {
        let position = [rng.pick(LONGITUDES), rng.pick(LATITUDES)];
        let mut args = vec![b"GEOADD".to_vec(), b"gb".to_vec()];
        args.extend(position.map(|degrees| degrees.as_bytes().to_vec()));
        args.push(format!("m{n}").into_bytes());
        Step::Call(args)
    };
    (0..members).map(|n| add(n, rng)).collect()
}
