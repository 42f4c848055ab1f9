//! Generates generic key, database and connection commands.

use crate::rng::Rng;

use super::{Family, Step, words};

pub const FAMILY: Family = Family { common: COMMON, rare: RARE, keys: &[b"a"], argument, special };

const COMMON: &[&str] = &[
    "DEL any+",
    "UNLINK any+",
    "EXISTS any+",
    "TOUCH any+",
    "TYPE any",
    "TTL any",
    "PTTL any",
    "EXPIRETIME any",
    "PEXPIRETIME any",
    "EXPIRE any seconds|odd NX|XX|GT|LT|-|-",
    "PEXPIRE any millis|odd NX|XX|GT|LT|-|-",
    "EXPIREAT any at|odd NX|XX|GT|LT|-|-",
    "PEXPIREAT any at_millis|odd NX|XX|GT|LT|-|-",
    "EXPIRE any seconds NX|XX|GT|LT|WHAT NX|XX|GT|LT",
    "PERSIST any",
    "RENAME any any",
    "RENAMENX any any",
    "COPY any any DB=db|- REPLACE|-",
    "MOVE any db",
    "DUMP any",
    "RESTORE any 0|millis|x payload REPLACE|REPLACE|- IDLETIME=0|FREQ=small|WHAT|-|-|-",
    "OBJECT ENCODING|ENCODING|REFCOUNT|IDLETIME|FREQ|WHAT any",
    "KEYS pattern",
    "RANDOMKEY",
    "SELECT small_db",
    "ECHO value",
    "PING value|-",
];

const RARE: &[&str] = &[
    "FLUSHDB ASYNC|SYNC|WHAT|-",
    "FLUSHALL ASYNC|SYNC|WHAT|-",
    "SWAPDB db db",
    "SELECT db",
    "NOSUCH any value",
    "OBJECT",
    "OBJECT NOSUCH any",
    "SCAN odd",
    "KEYS pattern pattern",
    "COPY any any DB=odd",
];

/// DUMP payloads of redis-server 7.0 (string, integer, list, sets, hash, sorted set), and corrupt
/// ones.
const PAYLOADS: &[&[u8]] = &[
    b"\x00\x05hello\x0a\x00cr\xdfve4 \x0a",
    b"\x00\xc2\x90\xee\xfe\xff\x0a\x00(u\xde{\x13\xeb(\x00",
    b"\x12\x02\x02\x0d\x0d\x00\x00\x00\x02\x00\x81a\x02\x81b\x02\xff\x02\x0a\x0a\x00\x00\x00\x01\x00\x81c\
      \x02\xff\x0a\x00\xa6\x01\x92\xa8\xf76\xb5\xc0",
    b"\x0b\x14\x04\x00\x00\x00\x03\x00\x00\x00\xff\xff\xff\xff\x03\x00\x00\x00p\x11\x01\x00\x0a\x00\xfa\xf9\
      \x07k\xa1\x02\xfb\x14",
    b"\x02\x02\x01b\x01a\x0a\x00u\xd9\x9d\x83^\xf8_e",
    b"\x10\x12\x12\x00\x00\x00\x04\x00\x81f\x02\x81v\x02\x81g\x02\x01\x01\xff\x0a\x00#\xc1\xa5\xe3]\xfa\xe8\x1c",
    b"\x05\x02\x01b\x00\x00\x00\x00\x00\x00\xf0\x7f\x01a\x00\x00\x00\x00\x00\x00\xf8?\x0a\x00\x13C\xce\x1a\x14\
      \xf0\x07\xa4",
    b"\x00\x05hallo\x0a\x00cr\xdfve4 \x0a",
    b"",
];

/// Databases 16 and up exist only in Cairn.
const DATABASES: &[&str] = &["0", "1", "2", "3", "15", "-1", "x!", ""];
const SMALL_DATABASES: &[&str] = &["0", "0", "0", "0", "1"];

fn argument(rng: &mut Rng, name: &str) -> Option<Vec<u8>> {
    let text = match name {
        "payload" => return Some(rng.pick(PAYLOADS).to_vec()),
        "db" => rng.pick(DATABASES),
        "small_db" => rng.pick(SMALL_DATABASES),
        _ => return None,
    };
    Some(text.as_bytes().to_vec())
}

/// Generates a full SCAN iteration.
fn special(rng: &mut Rng) -> Vec<Step> {
    let options = words(
        rng,
        "COUNT=small|COUNT=odd|- MATCH=pattern|- TYPE=STRING|TYPE=HASH|TYPE=SET|TYPE=WHAT|-",
    );
    vec![Step::Scan { command: vec![b"SCAN".to_vec()], options }]
}
