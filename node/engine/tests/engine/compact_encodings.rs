//! The compact encodings of engine version 5: their sizes, and that clients cannot tell them from
//! the earlier ones.

use cairn_engine::{encode_upgrade, encode_upgrade_5, value_hash};
use cairn_store::Db;

use crate::harness::{Replica, Rng, content, seeds};

const NOW_MS: u64 = 1_790_000_000_000;
/// A key's share of the trie, which the sizes below leave out.
const TRIE_BYTES: u64 = 16;

fn engine_4() -> Replica {
    Replica::upgraded_by(NOW_MS, encode_upgrade)
}

fn run(replica: &mut Replica, line: &str) -> String {
    let words: Vec<Vec<u8>> = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
    String::from_utf8(replica.run(&words)).unwrap()
}

#[derive(Debug, Clone, Copy)]
enum Shape {
    /// Members and their digits.
    Set(u64, u32),
    /// Members, their digits, and the scores' units per second.
    ZSet(u64, u32, u64),
    /// Entries with three numeric or three text values.
    NumericStream(u64),
    TextStream(u64),
    /// Twelve messages, between these lengths.
    List(u64, u64),
}

impl Shape {
    fn commands(self, key: &str) -> Vec<String> {
        let mut rng = Rng(1);
        // Distinct and spread over all numbers of this many digits.
        let member = |digits: u32, count: u64, n: u64| {
            let min = 10u64.pow(digits - 1);
            min + 9 * min / count * (n * 7919 % count)
        };
        let command = |n: u64| match self {
            Shape::Set(count, digits) => format!("SADD {key} {}", member(digits, count, n)),
            Shape::ZSet(count, digits, units) => {
                let score = (NOW_MS / 1000 + n * 1800) * units;
                format!("ZADD {key} {score} {}", member(digits, count, n))
            }
            Shape::NumericStream(_) => {
                let [a, b, c] = [1000, 100, 100].map(|end| rng.below(end));
                format!("XADD {key} {}-0 sensor {a} temperature {b} humidity {c}", NOW_MS + n * 500)
            }
            Shape::TextStream(_) => {
                let [a, b, c] = [10_000, 3, 1000].map(|end| rng.below(end));
                let (ms, action) = (NOW_MS + n * 500, ["click", "view", "purchase"][b as usize]);
                format!("XADD {key} {ms}-0 user user{a:04} action {action} page /item/{c:03}")
            }
            Shape::List(min, max) => {
                format!("RPUSH {key} {}", "x".repeat((min + n * 7919 % (max - min + 1)) as usize))
            }
        };
        let count = match self {
            Shape::Set(count, _) | Shape::ZSet(count, ..) => count,
            Shape::NumericStream(count) | Shape::TextStream(count) => count,
            Shape::List(..) => 12,
        };
        (0..count).map(command).collect()
    }

    /// Returns the bytes of the pool's blocks that hold such a value under a 10-byte key, or under
    /// a 25-byte key with a TTL.
    fn live_bytes(self, replica: &mut Replica, has_ttl: bool) -> u64 {
        let mut live_bytes = |lines: Vec<String>| {
            for line in lines {
                assert!(!run(replica, &line).starts_with('-'), "{line}");
            }
            (0..4).for_each(|_| replica.checkpoint());
            replica.engine.store().usage().live_bytes
        };
        // The first key creates the slot's tables and leaf.
        let before = live_bytes(vec!["SET {k}first v".to_owned()]);
        let key = if has_ttl { "{k}0000000000000000000001" } else { "{k}0000001" };
        let mut lines = self.commands(key);
        lines.extend(has_ttl.then(|| format!("EXPIRE {key} 1000")));
        live_bytes(lines) - before
    }
}

#[test]
fn the_four_shapes_have_fixed_sizes() {
    // The last column is the lower `used_memory` per key of Redis 8.8 and Valkey 9.1.
    for (shape, old_bytes, new_bytes, peer_bytes) in [
        (Shape::Set(30, 6), 240, 120, 174),
        (Shape::ZSet(30, 6, 1), 512, 240, 430),
        (Shape::NumericStream(1000), 51_840, 16_592, 20_936),
        (Shape::List(1000, 1000), 12_864, 12_432, 12_459),
    ] {
        let sizes =
            [engine_4(), Replica::new(NOW_MS)].map(|mut it| shape.live_bytes(&mut it, false));
        assert_eq!(sizes, [old_bytes, new_bytes], "{shape:?}");
        assert!((new_bytes + TRIE_BYTES) * 100 <= peer_bytes * 105, "{shape:?}");
    }
}

#[test]
fn a_short_list_ends_in_half_a_chunk() {
    let bytes = Shape::List(200, 200).live_bytes(&mut Replica::new(NOW_MS), false);
    // The blob, the root and two chunks.
    assert_eq!(bytes, 64 + 80 + 2048 + 1040);
}

#[test]
#[ignore = "slow"]
fn no_variation_is_larger_than_in_engine_4() {
    let mut shapes =
        vec![Shape::Set(126, 9), Shape::Set(127, 18), Shape::Set(500, 6), Shape::Set(500, 18)];
    for (count, digits) in [
        (30, 2),
        (30, 4),
        (30, 6),
        (30, 10),
        (30, 18),
        (10, 4),
        (10, 18),
        (128, 4),
        (128, 6),
        (128, 18),
    ] {
        shapes.push(Shape::Set(count, digits));
        shapes.extend([1, 1000].map(|units| Shape::ZSet(count, digits, units)));
    }
    for count in [10, 30, 60, 100, 130, 200, 1000, 10_000] {
        shapes.extend([Shape::NumericStream(count), Shape::TextStream(count)]);
    }
    shapes.extend(
        [600, 740, 900, 930, 1000, 1010, 1024, 1030, 1100].map(|len| Shape::List(len, len)),
    );
    shapes.push(Shape::List(500, 1500));
    for (shape, has_ttl) in shapes.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let [old, new] =
            [engine_4(), Replica::new(NOW_MS)].map(|mut it| shape.live_bytes(&mut it, has_ttl));
        println!(
            "{shape:?}, TTL {has_ttl}: {} before, {} after",
            old + TRIE_BYTES,
            new + TRIE_BYTES
        );
        assert!(new <= old, "{shape:?}");
    }
}

/// Generates commands that cross the limits of every form.
struct Commands {
    rng: Rng,
    last_id: u64,
}

impl Commands {
    fn pick<'w>(&mut self, words: &[&'w str]) -> &'w str {
        words[self.rng.below(words.len() as u64) as usize]
    }

    fn integer(&mut self) -> String {
        match self.rng.below(12) {
            0 => (self.rng.next() as i64 >> self.rng.below(64)).to_string(),
            1 => self.pick(&["-9223372036854775808", "9223372036854775807", "-129"]).to_owned(),
            2..=6 => self.rng.below(20).to_string(),
            _ => self.rng.below(20_000).to_string(),
        }
    }

    /// Returns an integer, or rarely something else.
    fn member(&mut self) -> String {
        match self.rng.below(400) {
            0 => self.pick(&["a", "007", "-0", "+1", "9223372036854775808"]).to_owned(),
            _ => self.integer(),
        }
    }

    fn score(&mut self) -> String {
        match self.rng.below(100) {
            0 => self.pick(&["0.5", "-0", "inf", "-inf", "1e18", "36028797018963968"]).to_owned(),
            1..=50 => self.rng.below(4).to_string(),
            _ => (NOW_MS + self.rng.below(1000)).to_string(),
        }
    }

    fn text(&mut self) -> String {
        let lengths = [0, 5, 54, 55, 300, 512, 513, 900, 1000, 1001, 3000, 17_000];
        match self.rng.below(3) {
            0 => self.pick(&["x", "y"]).repeat(lengths[self.rng.below(12) as usize]),
            _ => self.member(),
        }
    }

    fn several(&mut self, max: u64, item: impl Fn(&mut Commands) -> String) -> String {
        let count = if self.rng.below(12) == 0 { self.rng.below(max) } else { self.rng.below(3) };
        (0..=count).map(|_| item(self)).collect::<Vec<_>>().join(" ")
    }

    fn set(&mut self, key: &str, other: &str) -> String {
        match self.rng.below(12) {
            0..=4 => format!("SADD {key} {}", self.several(500, Commands::member)),
            5 | 6 => format!("SREM {key} {}", self.several(100, Commands::member)),
            7 => format!("SMOVE {key} {other} {}", self.member()),
            8 => format!(
                "{} {key} {key} {other}",
                self.pick(&["SUNIONSTORE", "SINTERSTORE", "SDIFFSTORE"])
            ),
            9 => format!("SORT_RO {key} ALPHA"),
            _ => format!("SMISMEMBER {key} {}", self.several(20, Commands::member)),
        }
    }

    fn zset(&mut self, key: &str, other: &str) -> String {
        let (from, to) = (self.rng.below(20), self.rng.below(30));
        match self.rng.below(14) {
            0..=4 => format!(
                "ZADD {key} {}",
                self.several(120, |it| format!("{} {}", it.score(), it.member()))
            ),
            5 => format!("ZINCRBY {key} {} {}", self.score(), self.member()),
            6 => format!("ZREM {key} {}", self.several(50, Commands::member)),
            7 => format!("ZREMRANGEBYRANK {key} {from} {to}"),
            8 => format!("{} {key} {from}", self.pick(&["ZPOPMIN", "ZPOPMAX"])),
            9 => format!("ZRANGESTORE {key} {other} {from} -1"),
            10 => format!("ZRANGE {key} {from} {to} REV WITHSCORES"),
            11 => format!("ZRANGE {key} ({} {} BYSCORE", self.score(), self.score()),
            12 => format!("GEOSEARCH {key} FROMLONLAT -179 -85 BYRADIUS 500 km COUNT 1000 ANY"),
            _ => format!("ZRANK {key} {} WITHSCORE", self.member()),
        }
    }

    fn stream(&mut self, key: &str) -> String {
        let mut recent = || self.last_id.saturating_sub(self.rng.below(30));
        let (id, other_id, count) = (recent(), recent(), self.rng.below(40));
        match self.rng.below(24) {
            0 => format!("XDEL {key} {id} {other_id} {}", self.last_id),
            1 => format!("XTRIM {key} {}MAXLEN {}", self.pick(&["", "ACKED "]), count * count / 20),
            2 => format!("XREVRANGE {key} {id} - COUNT {count}"),
            3 => format!("XREAD STREAMS {key} {id}"),
            4 => format!("XGROUP CREATE {key} g {id}"),
            5 => format!(
                "XREADGROUP GROUP g c COUNT {count} STREAMS {key} {}",
                self.pick(&[">", "0"])
            ),
            6 => format!("XINFO STREAM {key}"),
            _ => {
                self.last_id += 1;
                let name = match self.rng.below(10) {
                    0 => format!("name{}", self.rng.below(30)),
                    1 => "n".repeat(self.rng.below(600) as usize),
                    _ => "name".to_owned(),
                };
                let more = self.pick(&["", " b 2", " b 2", " b x b y"]);
                let value = self.text();
                format!("XADD {key} {} {name} {value}{more}", self.last_id)
            }
        }
    }

    fn list(&mut self, key: &str, other: &str) -> String {
        let index = self.rng.below(20);
        match self.rng.below(12) {
            0..=4 => format!(
                "{} {key} {}",
                self.pick(&["LPUSH", "RPUSH"]),
                self.several(40, Commands::text)
            ),
            5 | 6 => format!("{} {key} {}", self.pick(&["LPOP", "RPOP"]), index / 4),
            7 => format!("LTRIM {key} -{index} -1"),
            8 => format!("LSET {key} {index} {}", self.text()),
            9 => format!("LINSERT {key} AFTER {} {}", self.text(), self.text()),
            10 => format!("LREM {key} 0 {}", self.text()),
            _ => format!("LMOVE {key} {other} LEFT RIGHT"),
        }
    }

    /// Returns a command, a read of the whole value that it may change, and that key.
    fn next(&mut self) -> [String; 3] {
        let ty = self.pick(&["set", "zset", "stream", "list"]);
        let [key, other] = [0; 2].map(|_| format!("{ty}{}", self.rng.below(2)));
        let command = match (self.rng.below(60), ty) {
            (0, _) => format!("DEL {key}"),
            (1, _) => format!("COPY {other} {key} REPLACE"),
            (2, _) => format!("EXPIRE {key} 1000"),
            (_, "set") => self.set(&key, &other),
            (_, "zset") => self.zset(&key, &other),
            (_, "stream") => self.stream(&key),
            _ => self.list(&key, &other),
        };
        let read = match ty {
            "set" => format!("SORT_RO {key} ALPHA"),
            "zset" => format!("ZRANGE {key} 0 -1 WITHSCORES"),
            "stream" => format!("XRANGE {key} - +"),
            _ => format!("LRANGE {key} 0 -1"),
        };
        [command, read, key]
    }
}

/// Replaces a key with its own dump, and returns the reply.
fn restore(replica: &mut Replica, key: &str) -> Vec<u8> {
    let reply = replica.run(&[b"DUMP".to_vec(), key.into()]);
    let start = reply.iter().position(|&byte| byte == b'\n').unwrap() + 1;
    let payload = reply.get(start..reply.len() - 2).unwrap_or_default();
    replica.run(&[b"RESTORE", key.as_bytes(), b"0", payload, b"REPLACE"].map(<[u8]>::to_vec))
}

#[test]
fn replies_are_those_of_engine_4_across_the_switch() {
    for (seed, switch_step) in seeds(20).flat_map(|seed| [(seed, 0), (seed, 500)]) {
        let (mut model, mut replica) = (engine_4(), engine_4());
        let mut commands = Commands { rng: Rng(seed * 1000 + switch_step), last_id: 0 };
        for step in 0..1500 {
            if step == switch_step {
                replica.propose(encode_upgrade_5, 0);
            }
            let [command, read, key] = commands.next();
            for line in [&command, &read, &format!("OBJECT ENCODING {key}")] {
                let is_same = run(&mut replica, line) == run(&mut model, line);
                assert!(is_same, "seed {seed}, step {step}: {line:.80} after {command:.80}");
            }
            match commands.rng.below(100) {
                0..=3 => [&mut model, &mut replica].into_iter().for_each(Replica::checkpoint),
                4..=6 => assert_eq!(restore(&mut replica, &key), restore(&mut model, &key)),
                7 => {
                    let state = |it: &Replica| {
                        (content(it.engine.store()), it.engine.store().content_bytes())
                    };
                    let before = state(&replica);
                    replica.crash_and_recover();
                    assert!(state(&replica) == before, "seed {seed}, step {step}");
                }
                8 => replica.assert_consistent(),
                _ => {}
            }
        }
        replica.assert_consistent();
    }
}

#[test]
fn random_members_and_scans_cover_a_table() {
    let mut replica = Replica::new(NOW_MS);
    run(&mut replica, "SADD s 300 -7 20");
    let all = "*3\r\n$2\r\n-7\r\n$2\r\n20\r\n$3\r\n300\r\n";
    assert_eq!(run(&mut replica, "SMEMBERS s"), all);
    assert_eq!(run(&mut replica, "SRANDMEMBER s 3"), all);
    assert_eq!(run(&mut replica, "SSCAN s 0 COUNT 1"), format!("*2\r\n$1\r\n0\r\n{all}"));
    let mut popped = [0; 3].map(|_| run(&mut replica, "SPOP s"));
    popped.sort();
    assert_eq!(format!("*3\r\n{}", popped.concat()), all);
    assert_eq!(run(&mut replica, "EXISTS s"), ":0\r\n");
}

#[test]
fn a_table_moves_to_a_key_that_leaves_no_space_for_it() {
    let hash = |replica: &Replica, key: &str| {
        let store = replica.engine.store();
        let record = store.get(Db(0), &store.key(key.as_bytes())).unwrap().unwrap();
        (value_hash(&store.view(), &record).unwrap(), record.meta)
    };
    let long = "k".repeat(15_000);
    for shape in [Shape::Set(512, 18), Shape::ZSet(128, 18, 1000)] {
        for (command, left) in [("COPY", ":1\r\n"), ("RENAME", ":0\r\n")] {
            let mut replica = Replica::new(NOW_MS);
            shape.commands("k").iter().for_each(|line| drop(run(&mut replica, line)));
            run(&mut replica, "EXPIRE k 100");
            let wanted = hash(&replica, "k");
            run(&mut replica, &format!("{command} k {long}"));
            assert_eq!(hash(&replica, &long), wanted, "{command} {shape:?}");
            assert_eq!(run(&mut replica, "EXISTS k"), left);
            replica.assert_consistent();
        }
    }
}

#[test]
fn diffs_and_merges_compare_old_and_new_encodings() {
    let mut replica = engine_4();
    let shapes = [
        ("s", Shape::Set(30, 6)),
        ("z", Shape::ZSet(30, 6, 1)),
        ("x", Shape::TextStream(99)),
        ("l", Shape::List(900, 900)),
    ];
    for (key, shape) in shapes {
        shape.commands(key).iter().for_each(|line| drop(run(&mut replica, line)));
    }
    run(&mut replica, "CAIRN.DB SNAPSHOT old");
    let branch: u64 =
        run(&mut replica, "CAIRN.DB BRANCH").trim_matches([':', '\r', '\n']).parse().unwrap();
    replica.propose(encode_upgrade_5, 0);
    let rewrite = |replica: &mut Replica| {
        let before = content(replica.engine.store());
        shapes.iter().for_each(|(key, _)| assert_eq!(restore(replica, key), b"+OK\r\n"));
        before != content(replica.engine.store())
    };
    assert!(rewrite(&mut replica));
    let unchanged = "*4\r\n$1\r\n0\r\n*0\r\n*0\r\n*0\r\n";
    assert_eq!(run(&mut replica, "CAIRN.DB DIFF 0 SNAPSHOT old"), unchanged);

    // The two sides give their new lists of field names the same number.
    let [first, second] = [1, 2].map(|n| format!("XADD x {}-0 field{n} {n}", 2 * NOW_MS + n));
    let mut model = engine_4();
    for (key, shape) in shapes {
        shape.commands(key).iter().for_each(|line| drop(run(&mut model, line)));
    }
    for (db, line) in [
        (0, &first[..]),
        (0, "SADD s 1"),
        (0, "ZADD z 1 1"),
        (branch, &second),
        (branch, "SADD s a"),
        (branch, "ZADD z 2 2"),
    ] {
        replica.db = Db(db);
        assert_eq!(run(&mut replica, line), run(&mut model, line));
    }
    rewrite(&mut replica);
    replica.db = Db(0);
    let reply = run(&mut replica, &format!("CAIRN.DB MERGE {branch}"));
    assert!(!reply.starts_with('-'), "{reply}");
    for read in ["SORT_RO s ALPHA", "ZRANGE z 0 -1 WITHSCORES", "XRANGE x - +", "LRANGE l 0 -1"] {
        assert!(run(&mut replica, read) == run(&mut model, read), "{read}");
    }
    replica.assert_consistent();
}
