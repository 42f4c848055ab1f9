//! Generates HyperLogLog commands. The underlying strings are compared too.

use crate::rng::Rng;

use super::{Family, Step, known_argument};

/// `keys` omits the HyperLogLog keys, so that other command families do not corrupt them. Redis
/// keeps using a corrupt HyperLogLog, so the replies could differ.
pub const FAMILY: Family =
    Family { common: COMMON, rare: RARE, keys: &[COUNTED], argument, special };

const SKETCHES: &[&[u8]] = &[b"hll", b"hll:2", b"{t}hll"];
/// The temporary copy on which single-key PFCOUNT runs. Redis caches the count inside the value, so
/// counting the original would make its bytes differ between the servers.
const COUNTED: &[u8] = b"hll:counted";

const COMMON: &[&str] = &[
    "PFADD sketch counted+",
    "PFADD sketch counted+",
    "PFADD sketch counted+ counted+ counted+",
    "PFADD sketch",
    "PFMERGE sketch sketch|- sketch|-",
    "PFDEBUG ENCODING|DECODE|DECODE sketch",
    "GET sketch",
    "STRLEN sketch",
    "OBJECT ENCODING sketch",
    "EXPIRE sketch seconds",
];

const RARE: &[&str] =
    &["PFDEBUG GETREG|TODENSE|WHAT sketch", "DEL sketch", "SET sketch HYLL", "PFMERGE sketch any"];

fn argument(rng: &mut Rng, name: &str) -> Option<Vec<u8>> {
    Some(match name {
        "sketch" => rng.pick(SKETCHES).to_vec(),
        "counted" if rng.once_in(5) => known_argument(rng, "value"),
        "counted" => rng.below(10_000).to_string().into_bytes(),
        _ => return None,
    })
}

fn special(rng: &mut Rng) -> Vec<Step> {
    let call = |words: &[&[u8]]| Step::Call(words.iter().map(|word| word.to_vec()).collect());
    let (sketch, other) = (known_argument(rng, "sketch"), known_argument(rng, "sketch"));
    match rng.below(4) {
        0 => vec![call(&[b"PFCOUNT", &sketch, &other])],
        1 => {
            let copy = [&b"COPY"[..], &sketch, COUNTED, b"REPLACE"];
            vec![call(&copy), call(&[b"PFCOUNT", COUNTED]), call(&[b"DEL", COUNTED])]
        }
        _ => {
            // Use counts on both sides of the encoding threshold.
            let (from, count) = (rng.below(5000), 100 + rng.below(3000));
            let elements: Vec<u64> = (from..from + count).collect();
            let mut steps: Vec<Step> = elements
                .chunks(200)
                .map(|some| {
                    let some = some.iter().map(|element| element.to_string().into_bytes());
                    Step::Call(
                        [b"PFADD".to_vec(), sketch.clone()].into_iter().chain(some).collect(),
                    )
                })
                .collect();
            steps.push(call(&[b"PFCOUNT", &sketch, &other]));
            steps.push(call(&[b"GET", &sketch]));
            steps
        }
    }
}
