//! Streams. IDs are explicit and idle times are not queried, since the servers' clocks differ.

use crate::rng::Rng;

use super::{Family, Step, key_of, known_argument};

pub const FAMILY: Family = Family {
    common: COMMON,
    rare: RARE,
    keys: &[b"x", b"{t}x", b"x:2", b"x:\x00\xff"],
    argument,
    special,
};

const COMMON: &[&str] = &[
    "XADD stream next_id field=value",
    "XADD stream next_id field=value field=value",
    "XADD stream NOMKSTREAM|- MAXLEN|MAXLEN== near_len next_id field=value",
    "XADD stream MINID id next_id field=value",
    "XADD stream id|odd_id field=value",
    "XLEN stream",
    "XRANGE stream first last COUNT=most|COUNT=small|-|-",
    "XREVRANGE stream last first COUNT=most|-",
    "XDEL stream id+",
    "XTRIM stream MAXLEN|MAXLEN== near_len",
    "XTRIM stream MINID id",
    "XREAD COUNT=most|- STREAMS stream id",
    "XREAD COUNT=most|- STREAMS stream stream id|$ id|0",
    "XREADGROUP GROUP group consumer COUNT=most|- NOACK|-|-|- STREAMS stream >|>|>|0|id",
    "XREADGROUP GROUP group consumer COUNT=most|- STREAMS stream stream > >|0",
    "XACK stream group id+",
    "XPENDING stream group",
    "XCLAIM stream group consumer 0 id+ FORCE|-|- JUSTID|-|- RETRYCOUNT=most|- LASTID=id|-|-|-",
    "XAUTOCLAIM stream group consumer 0 first COUNT=most|- JUSTID|-",
    "XGROUP CREATE stream group 0|$|id MKSTREAM|- ENTRIESREAD=most|-|-",
    "OBJECT ENCODING stream",
    "TYPE stream",
];

const RARE: &[&str] = &[
    "DEL stream",
    "SET stream value",
    "COPY stream stream REPLACE|-",
    "RENAME stream stream",
    "XGROUP SETID stream group 0|$|id ENTRIESREAD=odd|-|-",
    "XGROUP DESTROY stream group",
    "XGROUP DELCONSUMER stream group consumer",
    "XCLAIM stream group consumer odd id IDLE=odd|TIME=odd|WHAT",
    "XAUTOCLAIM stream group consumer 0 0 COUNT 4611686018427387904",
    "XTRIM stream MAXLEN odd LIMIT=odd|-",
    "XTRIM stream MAXLEN 1 MINID 1",
    "XPENDING stream group - + x",
    "XRANGE stream odd_id odd_id",
];

/// Size of the ID range: small, so that most IDs match an entry.
const IDS: u64 = 400;
const ODD_IDS: &[&str] = &[
    "5-*",
    "x",
    "0-0",
    "0-*",
    "5-",
    "+5",
    "1-2-3",
    "18446744073709551615-18446744073709551615",
    "18446744073709551616",
    "(18446744073709551615-18446744073709551615",
    "(0-0",
];
const MOST: &[&str] = &["1", "2", "3", "10", "100"];

fn argument(rng: &mut Rng, name: &str) -> Option<Vec<u8>> {
    let text = match name {
        "stream" => return Some(key_of(rng, &FAMILY)),
        "group" => format!("g:{}", rng.below(2)),
        "consumer" => format!("c:{}", rng.below(3)),
        "id" => format!("{}-{}", rng.below(IDS), rng.below(2)),
        // Mostly above the stream's last ID, but not so high as to block later additions.
        "next_id" if rng.once_in(4) => format!("{}-*", rng.below(IDS)),
        "next_id" => format!("{}-{}", rng.below(IDS), rng.below(1 << 20)),
        "odd_id" => rng.pick(ODD_IDS).to_string(),
        "most" => rng.pick(MOST).to_string(),
        "near_len" => rng.below(60).to_string(),
        "first" if rng.once_in(3) => "-".to_owned(),
        "last" if rng.once_in(3) => "+".to_owned(),
        "first" | "last" => {
            let excluded = if rng.once_in(4) { "(" } else { "" };
            format!("{excluded}{}", rng.below(IDS))
        }
        _ => return None,
    };
    Some(text.into_bytes())
}

/// Fills a stream, with entries in order, and lets groups read and acknowledge some of it.
fn special(rng: &mut Rng) -> Vec<Step> {
    let stream = known_argument(rng, "stream");
    let text = |words: &str| words.split(' ').map(|word| word.as_bytes().to_vec()).collect();
    let with_key = |words: &str| {
        let mut args: Vec<Vec<u8>> = text(words);
        let key = args.iter().position(|word| word == b"KEY").expect("a key");
        args[key] = stream.clone();
        Step::Call(args)
    };
    let (entries, len) = (20 + rng.below(300), *rng.pick(&[1, 40, 400, 1100]));
    let mut steps = vec![
        with_key("DEL KEY"),
        with_key("XGROUP CREATE KEY g:0 0 MKSTREAM"),
        with_key("XGROUP CREATECONSUMER KEY g:0 c:0"),
    ];
    for n in 1..=entries {
        steps.push(with_key(&format!("XADD KEY {n} field {}", "v".repeat(len as usize))));
        if rng.once_in(10) {
            steps.push(with_key("XREADGROUP GROUP g:0 c:0 COUNT 7 STREAMS KEY >"));
            steps.push(with_key(&format!("XACK KEY g:0 {} {}", n / 2, n / 3)));
        }
    }
    for command in [
        "XPENDING KEY g:0",
        "XINFO GROUPS KEY",
        "XRANGE KEY - +",
        "XSETID KEY 350 ENTRIESADDED 1000 MAXDELETEDID 3",
        "XINFO GROUPS KEY",
    ] {
        steps.push(with_key(command));
    }
    steps
}
