//! After any sequence of writes, a search matches a full scan.

use std::collections::BTreeSet;

use cairn_protocol::command::resolve;
use cairn_protocol::op::encode_op;
use cairn_protocol::resp::{Argv, Writer};
use cairn_protocol::seeds::seeds;
use cairn_store::{Db, Type};

use super::{index_all, run};
use crate::base::compat::ENGINE_VERSION;
use crate::base::expiry::exists_at;
use crate::base::seeded_rng::{OpEnv, SeededRng};
use crate::commands::test::TestEngine;
use crate::entry::transaction::encode_exec;
use crate::speculation::Speculation;
use crate::values::hashes_and_sets::Members;

const WORDS: [&str; 6] = ["red", "green", "blue", "redder", "x", "late"];

/// A query, and the equivalent predicate on a key's fields.
type QueryCase = (String, Box<dyn Fn(&dyn Fn(&str) -> Option<String>) -> bool>);

fn random_query(draws: &mut SeededRng) -> QueryCase {
    let word = WORDS[draws.below(6) as usize];
    let number = draws.below(20) as i64;
    let tags = move |get: &dyn Fn(&str) -> Option<String>| -> Vec<String> {
        get("t").map_or(Vec::new(), |text| text.split(',').map(str::to_owned).collect())
    };
    let words = move |get: &dyn Fn(&str) -> Option<String>| -> Vec<String> {
        get("w").map_or(Vec::new(), |text| text.split(' ').map(str::to_owned).collect())
    };
    let value = |get: &dyn Fn(&str) -> Option<String>| get("n").and_then(|n| n.parse::<i64>().ok());
    match draws.below(7) {
        0 => ("*".to_owned(), Box::new(|_| true)),
        1 => {
            (format!("@t:{{{word}}}"), Box::new(move |get| tags(get).iter().any(|tag| tag == word)))
        }
        2 => (
            format!("@w:{word}"),
            Box::new(move |get| words(get).iter().any(|other| other == word)),
        ),
        3 => (
            format!("@n:[{number} {}]", number + 5),
            Box::new(move |get| value(get).is_some_and(|n| (number..=number + 5).contains(&n))),
        ),
        4 => (
            format!("@t:{{{word}}} @n:[{number} inf]"),
            Box::new(move |get| {
                tags(get).iter().any(|tag| tag == word) && value(get).is_some_and(|n| n >= number)
            }),
        ),
        5 => (
            format!("@t:{{{word}*}} | @w:{word}"),
            Box::new(move |get| {
                tags(get).iter().any(|tag| tag.starts_with(word))
                    || words(get).iter().any(|other| other == word)
            }),
        ),
        _ => (
            format!("-@t:{{{word}}} @w:red*"),
            Box::new(move |get| {
                tags(get).iter().all(|tag| tag != word)
                    && words(get).iter().any(|other| other.starts_with("red"))
            }),
        ),
    }
}

/// Checks a random query in each database that has the index.
fn check(fixture: &mut TestEngine, draws: &mut SeededRng, what: &str) {
    let db = fixture.db;
    for number in 0..2 {
        fixture.db = Db(number);
        if !run(fixture, "FT._LIST").contains("words") {
            continue;
        }
        let (query, fits) = random_query(draws);
        let reply =
            run(fixture, &format!("FT.SEARCH~words~{query}~NOCONTENT~LIMIT~0~1000~DIALECT~2"));
        let found: BTreeSet<String> =
            reply.split('|').filter(|part| part.starts_with("k")).map(str::to_owned).collect();
        let (view, now_ms, mut wanted) =
            (fixture.engine.store().view(), fixture.now_ms(), BTreeSet::new());
        view.scan(fixture.db, 0, &mut |record| {
            let key = String::from_utf8(record.key()?.into_owned()).expect("text");
            if !key.starts_with('k')
                || record.ty() != Type::Hash
                || !exists_at(&view, record, now_ms)?
            {
                return Ok(true);
            }
            let hash = Members::of(&view, record, Type::Hash).expect("a hash");
            let get = |name: &str| {
                let value = hash.get(name.as_bytes()).expect("sound")?;
                Some(String::from_utf8(value.to_vec().expect("sound")).expect("text"))
            };
            let is_sound = get("n").is_none_or(|n| n.parse::<i64>().is_ok());
            if is_sound && fits(&get) {
                wanted.insert(key);
            }
            Ok(true)
        })
        .expect("sound");
        assert_eq!(found, wanted, "{query} in database {number} after {what}: {reply}");
    }
    fixture.db = db;
}

fn random_command(draws: &mut SeededRng) -> String {
    let mut key =
        || format!("{}{}", ["k", "k", "k", "other"][draws.below(4) as usize], draws.below(8));
    let (one, other) = (key(), key());
    let mut word = || WORDS[draws.below(6) as usize];
    let (first, second, third) = (word(), word(), word());
    let number = draws.below(25);
    match draws.below(28) {
        0..=5 => format!("HSET {one} t {first},{second} n {number}"),
        6..=8 => format!("HSET {one} w {first}_{second}_{third}"),
        9 => format!("HSET {one} n nothing"),
        10 => format!("HDEL {one} t"),
        11 => format!("HDEL {one} n"),
        12 => format!("HINCRBY {one} n {number}"),
        13 => format!("SET {one} {first}"),
        14 => format!("DEL {one} {other}"),
        15 => format!("RENAME {one} {other}"),
        16 => format!("COPY {one} {other} REPLACE"),
        17 => format!("COPY {one} {other} DB 1 REPLACE"),
        18 => format!("MOVE {one} 1"),
        19 => format!("PEXPIRE {one} {number}"),
        20 => format!("PERSIST {one}"),
        21 => "SWAPDB 0 1".to_owned(),
        22 if number < 3 => "FLUSHDB".to_owned(),
        22 if number < 6 => "FT.DROPINDEX words".to_owned(),
        22 => format!("HSETNX {one} t {first}"),
        23 | 24 => "FT.CREATE words PREFIX 1 k SCHEMA t TAG n NUMERIC w TEXT".to_owned(),
        25 => format!("HGETDEL {one} FIELDS 1 t"),
        26 => format!("GETDEL {one}"),
        _ => format!("HMSET {one} t {first} n {number} w {second}_{third} other {first}"),
    }
}

fn words(command: &str) -> Vec<String> {
    command.split(' ').map(|word| word.replace('_', " ")).collect()
}

#[test]
fn search_matches_a_full_scan() {
    for seed in seeds(10) {
        println!("seed {seed}");
        let (mut draws, mut fixture) = (SeededRng::new(seed), TestEngine::new());
        for step in 0..1000 {
            fixture.advance_ms(draws.below(4));
            let command = random_command(&mut draws);
            let words: Vec<String> = words(&command);
            let argv: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
            let at = OpEnv { now_ms: fixture.now_ms(), seed };
            match draws.below(24) {
                0 => {
                    // A script's speculation, which is rolled back.
                    fixture.engine.begin_speculation(false);
                    let mut rehearsal = Speculation::new(at, ENGINE_VERSION);
                    let (argv, mut w) = (Argv::from(&argv[..]), Writer::suppressed());
                    let spec = resolve(argv).expect("a command");
                    let done = rehearsal.execute(&mut fixture.engine, spec, Db(0), argv, &mut w);
                    done.expect("sound");
                    fixture.engine.end_speculation().expect("sound");
                }
                1 => {
                    let mut body = Vec::new();
                    for command in
                        [command.clone(), random_command(&mut draws), random_command(&mut draws)]
                    {
                        let words = self::words(&command);
                        let argv: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
                        let argv = Argv::from(&argv[..]);
                        encode_op(&mut body, resolve(argv).expect("a command").id, 0, argv);
                    }
                    fixture.internal(|out| encode_exec(out, &body));
                }
                2 if step % 3 == 0 => drop(fixture.run(&[b"CAIRN.SNAPSHOT", b"CREATE", b"s"])),
                2 => drop(fixture.run(&[b"CAIRN.SNAPSHOT", b"ROLLBACK", b"s", b"DROPLATER"])),
                3 => drop(fixture.internal(|out| crate::encode_reclaim(out, 3))),
                _ => drop(fixture.run(&argv)),
            }
            index_all(&mut fixture);
            check(&mut fixture, &mut draws, &format!("step {step}: {command}"));
        }
    }
}
