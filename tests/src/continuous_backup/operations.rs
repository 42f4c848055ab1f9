//! One writer's keys: random writes, their effects on a model, and the reads that observe them.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;

use crate::artifacts;
use crate::cluster::call_retrying;
use crate::resp::Reply;
use crate::rng::Rng;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Counter,
    Hash,
    List,
    Set,
    SortedSet,
    Stream,
    Json,
    Script,
    NamedDatabase,
    Artifact,
    Large,
}

const KINDS: [Kind; 11] = [
    Kind::Counter,
    Kind::Hash,
    Kind::List,
    Kind::Set,
    Kind::SortedSet,
    Kind::Stream,
    Kind::Json,
    Kind::Script,
    Kind::NamedDatabase,
    Kind::Artifact,
    Kind::Large,
];
/// Number of keys per writer: one of each kind.
pub(super) const KEYS: usize = KINDS.len();
/// The kinds before this one are small, and can be part of a transaction.
const ARTIFACT: usize = Kind::Artifact as usize;
/// A collection is deleted once it has this many strings.
const STRINGS_MAX: usize = 60;
/// Values of a megabyte or more are staged in several log entries.
const LARGE_BYTES: usize = 1_200_000;
const SCRIPT: &str = "return redis.call('RPUSH', KEYS[1], ARGV[1])";

/// A hash of each of a writer's keys.
pub(super) type State = [u64; KEYS];

/// An atomic write.
pub(super) enum Operation {
    /// One command, or the commands from `MULTI` to `EXEC`.
    Commands(Vec<Vec<String>>),
    /// An artifact's key and contents.
    Artifact(String, String),
}

/// Generates a writer's operations, and tracks the state that they lead to.
pub(super) struct Generator {
    writer: usize,
    rng: Rng,
    step: usize,
    last_small: usize,
    /// The strings that reading each key returns.
    values: [Vec<String>; KEYS],
    pub(super) state: State,
}

impl Generator {
    pub(super) fn new(writer: usize, seed: u64) -> Generator {
        let (values, state) = (Default::default(), [digest(&[]); KEYS]);
        Generator { writer, rng: Rng::new(seed), step: 0, last_small: 0, values, state }
    }

    /// Returns the next operation, and applies it to the model. The first ones cover every kind.
    pub(super) fn draw(&mut self) -> Operation {
        self.step += 1;
        let at = match self.rng.below(2000) {
            _ if self.step <= KEYS => self.step - 1,
            0 => Kind::Large as usize,
            1..=10 => ARTIFACT,
            11..=200 => return self.transaction(),
            _ => self.next_small(),
        };
        if at == ARTIFACT && (self.values[at].is_empty() || self.rng.once_in(2)) {
            let contents = format!("{:010}", self.step).repeat(500);
            self.values[at] = vec![contents.clone()];
            self.state[at] = digest(&self.values[at]);
            return Operation::Artifact(key(self.writer, at), contents);
        }
        Operation::Commands(vec![self.write(at)])
    }

    /// Picks another key than the last, so that successive writes mostly go to different shards.
    fn next_small(&mut self) -> usize {
        self.last_small = (self.last_small + 1 + self.rng.below(3) as usize) % ARTIFACT;
        self.last_small
    }

    fn transaction(&mut self) -> Operation {
        let mut commands = vec![vec!["MULTI".to_owned()]];
        for _ in 0..3 {
            let at = self.next_small();
            commands.push(self.write(at));
        }
        commands.push(vec!["EXEC".to_owned()]);
        Operation::Commands(commands)
    }

    fn write(&mut self, at: usize) -> Vec<String> {
        let line = apply(KINDS[at], &mut self.values[at], self.step);
        self.state[at] = digest(&self.values[at]);
        words(&line, self.writer, at)
    }
}

/// Changes `value`, and returns the command that does the same to the key.
fn apply(kind: Kind, value: &mut Vec<String>, step: usize) -> String {
    // The padding makes the order of insertion equal to the sorted order.
    let item = format!("{step:010}");
    if value.len() >= STRINGS_MAX || kind == Kind::Artifact {
        value.clear();
        return "DEL KEY".to_owned();
    }
    let (line, added) = match kind {
        Kind::Counter | Kind::NamedDatabase => {
            let old: usize = value.pop().map_or(0, |old| old.parse().expect("a number"));
            (format!("INCRBY KEY {step}"), vec![(old + step).to_string()])
        }
        Kind::Hash => (format!("HSET KEY {item} {item}"), vec![item; 2]),
        Kind::List => (format!("RPUSH KEY {item}"), vec![item]),
        Kind::Set => (format!("SADD KEY {item}"), vec![item]),
        Kind::SortedSet => (format!("ZADD KEY {step} {item}"), vec![item, step.to_string()]),
        Kind::Stream => {
            (format!("XADD KEY {step}-0 f {item}"), vec![format!("{step}-0"), "f".to_owned(), item])
        }
        Kind::Script => (format!("EVAL SCRIPT 1 KEY {item}"), vec![item]),
        Kind::Json => {
            value.clear();
            (format!("JSON.SET KEY $ [{step}]"), vec![format!("[{step}]")])
        }
        Kind::Large => {
            value.clear();
            let large = item.repeat(LARGE_BYTES / item.len());
            (format!("SET KEY {large}"), vec![large])
        }
        Kind::Artifact => unreachable!("artifacts are only deleted here"),
    };
    value.extend(added);
    line
}

/// Returns the name of a writer's key number `at`.
pub(super) fn key(writer: usize, at: usize) -> String {
    format!("writer-{writer}:{:?}", KINDS[at])
}

fn words(line: &str, writer: usize, at: usize) -> Vec<String> {
    let mut words = match KINDS[at] {
        Kind::NamedDatabase => vec!["CAIRN.IN".to_owned(), format!("agent{writer}")],
        _ => Vec::new(),
    };
    words.extend(line.split(' ').map(|word| match word {
        "KEY" => key(writer, at),
        "SCRIPT" => SCRIPT.to_owned(),
        _ => word.to_owned(),
    }));
    words
}

/// Reads a writer's keys from a node.
pub(super) fn read_state(address: SocketAddr, writer: usize) -> State {
    std::array::from_fn(|at| digest(&read(address, writer, at)))
}

fn read(address: SocketAddr, writer: usize, at: usize) -> Vec<String> {
    let line = match KINDS[at] {
        Kind::Counter | Kind::NamedDatabase | Kind::Large => "GET KEY",
        Kind::Hash => "HGETALL KEY",
        Kind::List | Kind::Script => "LRANGE KEY 0 -1",
        Kind::Set => "SMEMBERS KEY",
        Kind::SortedSet => "ZRANGE KEY 0 -1 WITHSCORES",
        Kind::Stream => "XRANGE KEY - +",
        Kind::Json => "JSON.GET KEY",
        Kind::Artifact => {
            let contents = artifacts::read_ok(address, &key(writer, at));
            return strings(&Reply::Bulk(b'$', contents));
        }
    };
    let words = words(line, writer, at);
    let words = Vec::from_iter(words.iter().map(String::as_str));
    // A restored node may still be finishing a migration or a prepared transaction.
    let mut value = strings(&call_retrying(address, &["TRYAGAIN", "CLUSTERDOWN"], &words));
    if matches!(KINDS[at], Kind::Hash | Kind::Set) {
        value.sort();
    }
    value
}

fn strings(reply: &Reply) -> Vec<String> {
    match reply.bytes() {
        Some(_) => vec![reply.text()],
        None => reply.items().iter().flat_map(strings).collect(),
    }
}

fn digest(value: &[String]) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
