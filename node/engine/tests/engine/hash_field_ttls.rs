//! Hash field TTLs: random histories on two replicas against a map model, interleaved with clock
//! advances, active expiry, checkpoints and crashes.

use std::collections::BTreeMap;

use cairn_engine::{ExpiryCursor, state_hash};
use cairn_store::Db;

use crate::harness::{Replica, Rng, seeds};

const START_MS: u64 = 1_700_000_000_000;

type Fields = BTreeMap<String, (String, Option<u64>)>;

/// A model of Redis's state and replies.
struct Model {
    hashes: BTreeMap<String, Fields>,
    now_ms: u64,
}

fn array(parts: impl IntoIterator<Item = String>) -> String {
    let parts: Vec<String> = parts.into_iter().collect();
    format!("*{}\r\n{}", parts.len(), parts.concat())
}

fn int(n: i64) -> String {
    format!(":{n}\r\n")
}

fn bulk(value: Option<&str>) -> String {
    value.map_or("$-1\r\n".to_owned(), |value| format!("${}\r\n{value}\r\n", value.len()))
}

impl Model {
    fn expire(&mut self) {
        let now_ms = self.now_ms;
        for fields in self.hashes.values_mut() {
            fields.retain(|_, (_, at)| at.is_none_or(|at| at > now_ms));
        }
        self.hashes.retain(|_, fields| !fields.is_empty());
    }

    fn run(&mut self, words: &[String]) -> String {
        self.expire();
        let now_ms = self.now_ms;
        let fields = self.hashes.entry(words[1].clone()).or_default();
        // The arguments after `FIELDS count`.
        let at = words.iter().position(|word| word == "FIELDS").map_or(2, |at| at + 2);
        let (named, has) = (&words[at.min(words.len())..], |word| words.iter().any(|w| w == word));
        let time = |fallback: Option<u64>| {
            let given = words.windows(2).find_map(|pair| match pair[0].as_str() {
                "PX" => Some(now_ms + pair[1].parse::<u64>().unwrap()),
                "PXAT" => Some(pair[1].parse::<u64>().unwrap()),
                _ => None,
            });
            given.or(fallback)
        };
        let reply = match words[0].as_str() {
            "HSET" => {
                let new = |pair: &[String]| {
                    fields.insert(pair[0].clone(), (pair[1].clone(), None)).is_none()
                };
                int(named.chunks(2).map(new).filter(|is_new| *is_new).count() as i64)
            }
            "HSETEX" => {
                let found = named.chunks(2).filter(|pair| fields.contains_key(&pair[0])).count();
                let refused = has("FNX") && found > 0 || has("FXX") && found < named.len() / 2;
                for pair in named.chunks(2).filter(|_| !refused) {
                    let old = fields.get(&pair[0]).and_then(|(_, at)| *at);
                    let until = time(old.filter(|_| has("KEEPTTL")));
                    fields.insert(pair[0].clone(), (pair[1].clone(), until));
                }
                int((!refused).into())
            }
            "HGETEX" => array(named.iter().map(|field| {
                let found = fields.get_mut(field).map(|(value, at)| {
                    let until = time(at.filter(|_| !has("PERSIST")));
                    *at = until;
                    value.clone()
                });
                fields.retain(|_, (_, at)| at.is_none_or(|at| at > now_ms));
                bulk(found.as_deref())
            })),
            "HGETDEL" => array(
                named
                    .iter()
                    .map(|field| bulk(fields.remove(field).map(|(value, _)| value).as_deref())),
            ),
            "HPEXPIRE" => {
                let new = now_ms + words[2].parse::<u64>().unwrap();
                array(named.iter().map(|field| {
                    let Some((_, at)) = fields.get_mut(field) else { return int(-2) };
                    let refused = has("NX") && at.is_some()
                        || has("XX") && at.is_none()
                        || has("GT") && at.is_none_or(|at| new <= at)
                        || has("LT") && at.is_some_and(|at| new >= at);
                    if refused {
                        return int(0);
                    }
                    *at = Some(new);
                    if new > now_ms {
                        return int(1);
                    }
                    fields.remove(field);
                    int(2)
                }))
            }
            "HPERSIST" => array(named.iter().map(|field| {
                int(fields
                    .get_mut(field)
                    .map_or(-2, |(_, at)| if at.take().is_some() { 1 } else { -1 }))
            })),
            "HPTTL" => array(named.iter().map(|field| {
                int(fields
                    .get(field)
                    .map_or(-2, |(_, at)| at.map_or(-1, |at| (at - now_ms) as i64)))
            })),
            "HDEL" => {
                int(named.iter().filter(|field| fields.remove(*field).is_some()).count() as i64)
            }
            "HINCRBY" => {
                let (value, _) = fields.entry(words[2].clone()).or_insert(("0".into(), None));
                *value = (value.parse::<i64>().unwrap() + 1).to_string();
                int(value.parse().unwrap())
            }
            "HLEN" => int(fields.len() as i64),
            "HMGET" => array(
                named.iter().map(|field| bulk(fields.get(field).map(|(value, _)| &value[..]))),
            ),
            "EXISTS" => int((!fields.is_empty()).into()),
            "RENAME" if fields.is_empty() => "-ERR no such key\r\n".to_owned(),
            "RENAME" => {
                let fields = self.hashes.remove(&words[1]).unwrap_or_default();
                self.hashes.insert(words[2].clone(), fields);
                "+OK\r\n".to_owned()
            }
            "COPY" if fields.is_empty() => int(0),
            "COPY" => {
                let fields = fields.clone();
                self.hashes.insert(words[2].clone(), fields);
                int(1)
            }
            other => unreachable!("{other}"),
        };
        self.expire();
        reply
    }
}

fn command(rng: &mut Rng, fields: u64, now_ms: u64) -> Vec<String> {
    let key = |rng: &mut Rng| format!("hash:{}", rng.below(3));
    let count = 1 + rng.below(4);
    let names: Vec<String> = (0..count).map(|_| format!("field:{}", rng.below(fields))).collect();
    let pairs = |rng: &mut Rng| -> Vec<String> {
        let value = |rng: &mut Rng| rng.below(1000).to_string();
        names.iter().flat_map(|name| [name.clone(), value(rng)]).collect()
    };
    let time = |rng: &mut Rng| match rng.below(2) {
        0 => format!("PX {}", rng.below(300)),
        _ => format!("PXAT {}", now_ms + rng.below(300) - 5),
    };
    let one = key(rng);
    let (text, rest) = match rng.below(24) {
        0..=2 => (format!("HSET {one}"), pairs(rng)),
        3..=6 => {
            let condition = rng.pick(&["", "", "", "FNX ", "FXX "]);
            let until = [String::new(), "KEEPTTL".into(), time(rng), time(rng)];
            let until = &until[rng.below(4) as usize];
            (format!("HSETEX {one} {condition}{until} FIELDS {count}"), pairs(rng))
        }
        7 | 8 => {
            let until = [String::new(), "PERSIST".into(), time(rng)];
            (format!("HGETEX {one} {} FIELDS {count}", until[rng.below(3) as usize]), names)
        }
        9 => (format!("HGETDEL {one} FIELDS {count}"), names),
        10..=12 => {
            let condition = rng.pick(&["", "NX", "XX", "GT", "LT"]);
            (format!("HPEXPIRE {one} {} {condition} FIELDS {count}", rng.below(300)), names)
        }
        13 => (format!("HPERSIST {one} FIELDS {count}"), names),
        14 | 15 => (format!("HPTTL {one} FIELDS {count}"), names),
        16 => (format!("HDEL {one}"), names),
        17 => (format!("HINCRBY {one} field:{} 1", rng.below(fields)), vec![]),
        18 => (format!("HLEN {one}"), vec![]),
        19 | 20 => (format!("HMGET {one}"), names),
        21 => (format!("EXISTS {one}"), vec![]),
        22 => (format!("RENAME {one} {}", key(rng)), vec![]),
        _ => {
            let other = (one.bytes().last().unwrap_or_default() - b'0' + 1) % 3;
            (format!("COPY {one} hash:{other} REPLACE"), vec![])
        }
    };
    text.split_whitespace().map(str::to_owned).chain(rest).collect()
}

/// Selects expired fields on the first replica and deletes them on both.
fn reclaim(replicas: &mut [Replica; 2], most: usize) {
    let now_ms = replicas[0].now_ms;
    let chosen = replicas[0].engine.expired(now_ms, &mut ExpiryCursor::default(), most);
    assert_eq!(chosen.unreadable, 0, "a sound pool");
    chosen.encode_fields(|encode| {
        let replies = replicas.each_mut().map(|replica| replica.propose(encode, 0));
        assert!(replies[0] == replies[1] && replies[0] != b":0\r\n");
    });
}

#[test]
fn histories_agree_with_maps_and_replicas_with_each_other() {
    for seed in seeds(150) {
        println!("seed {seed}: replay with CAIRN_SEED={seed}");
        let (mut rng, fields) = (Rng(seed), [4, 12, 200][(seed % 3) as usize]);
        let mut replicas = [Replica::new(START_MS), Replica::new(START_MS)];
        let mut model = Model { hashes: BTreeMap::new(), now_ms: START_MS };
        for _ in 0..rng.below(600) {
            match rng.below(30) {
                0 | 1 => model.now_ms += rng.below(100),
                2 => reclaim(&mut replicas, 1 + rng.below(10) as usize),
                3 => replicas[rng.below(2) as usize].checkpoint(),
                4 => replicas[rng.below(2) as usize].crash_and_recover(),
                _ => {
                    let words = command(&mut rng, fields, model.now_ms);
                    let argv: Vec<Vec<u8>> = words.iter().map(|word| word.clone().into()).collect();
                    let replies = replicas.each_mut().map(|replica| replica.run(&argv));
                    let wanted = model.run(&words);
                    for reply in replies {
                        assert_eq!(String::from_utf8_lossy(&reply), wanted, "{}", words.join(" "));
                    }
                }
            }
            replicas.iter_mut().for_each(|replica| replica.now_ms = model.now_ms);
        }
        let hashes = replicas.each_ref().map(|replica| state_hash(replica.engine.store().view()));
        assert_eq!(hashes[0].as_ref().unwrap(), hashes[1].as_ref().unwrap());
        model.now_ms += 1000;
        model.expire();
        replicas.iter_mut().for_each(|replica| replica.now_ms = model.now_ms);
        while !replicas[0].engine.expired(model.now_ms, &mut ExpiryCursor::default(), 9).is_empty()
        {
            reclaim(&mut replicas, 9);
        }
        for replica in &replicas {
            assert_eq!(replica.engine.store().len(Db(0)), model.hashes.len() as u64);
        }
    }
}
