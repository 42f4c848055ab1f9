//! The soak test's keys and commands, and the states that each key may be in.

use std::collections::BTreeMap;

use cairn_tests::resp::Reply;
use cairn_tests::rng::Rng;

use crate::data::value;
use crate::replies::{NIL, Request, array, bulk, integer, ok, request};

/// Each run of this many keys has the same mix of kinds, and starts with one large value.
pub const KEYS_PER_LARGE: u64 = 2000;
pub const INITIAL_ITEMS: u32 = 8;
const MAX_ITEMS: usize = 16;
const LARGE_BYTES: usize = 1 << 20;
const MEMBER_BYTES: usize = 40;
/// A key may or may not exist this close to its expiry time.
const EXPIRY_TOLERANCE_MS: u64 = 1000;
/// A write of unknown outcome may still take effect for this long.
const IN_DOUBT_MS: u64 = 60_000;
const SWAP_SCRIPT: &[u8] =
    b"local old = redis.call('GET', KEYS[1]) redis.call('SET', KEYS[1], ARGV[1]) return old";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    String,
    Expiring,
    Large,
    Scripted,
    List,
    Hash,
    SortedSet,
    Stream,
}

/// A command, whose meaning depends on the key's kind. `slot` selects a field or member.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Op {
    Read,
    Put { slot: u32, version: u32, expires_at_ms: Option<u64> },
    Remove { slot: u32 },
    Delete,
}

/// A key's contents. No items means that the key does not exist.
#[derive(Clone, Debug, Default, PartialEq)]
struct State {
    /// Slot and version, oldest write first.
    items: Vec<(u32, u32)>,
    expires_at_ms: Option<u64>,
}

pub struct Key {
    pub name: String,
    kind: Kind,
}

impl Key {
    pub fn new(owner: u64, index: u64) -> Key {
        let kind = match index % 20 {
            _ if index.is_multiple_of(KEYS_PER_LARGE) => Kind::Large,
            0..9 => Kind::String,
            9..11 => Kind::Expiring,
            11 => Kind::Scripted,
            12..14 => Kind::List,
            14..16 => Kind::Hash,
            16..18 => Kind::SortedSet,
            _ => Kind::Stream,
        };
        Key { name: format!("{kind:?}:{owner}:{index}"), kind }
    }

    fn is_collection(&self) -> bool {
        matches!(self.kind, Kind::List | Kind::Hash | Kind::SortedSet | Kind::Stream)
    }

    /// Sizes vary by version, so that overwrites move between size classes.
    fn len_bytes(&self, version: u32) -> usize {
        match self.kind {
            Kind::Large => LARGE_BYTES,
            Kind::SortedSet => MEMBER_BYTES,
            _ => 100 + (version as usize * 7919 + 900) % 1800,
        }
    }

    fn payload(&self, version: u32) -> Vec<u8> {
        value(&self.name, version, self.len_bytes(version))
    }

    /// Returns the writes that load this key. Their versions are below [`INITIAL_ITEMS`].
    pub fn initial_ops(&self) -> impl Iterator<Item = Op> + use<> {
        let count = match self.kind {
            // These would be most of a small data set. They are written often enough later.
            Kind::Large => 0,
            _ if self.is_collection() => INITIAL_ITEMS,
            _ => 1,
        };
        (0..count).map(|at| Op::Put { slot: at, version: at, expires_at_ms: None })
    }

    pub fn initial_bytes(&self) -> u64 {
        (0..self.initial_ops().count()).map(|at| self.len_bytes(at as u32) as u64).sum()
    }

    /// Draws a command. `version` must be higher than any before it.
    pub fn draw_op(&self, random: &mut Rng, version: u32, now_ms: u64) -> Op {
        let slot = random.below(MAX_ITEMS as u64) as u32;
        let ttl_ms = 500 << random.below(10);
        let expires_at_ms = (self.kind == Kind::Expiring).then_some(now_ms + ttl_ms);
        match random.below(100) {
            0..50 => Op::Read,
            50 => Op::Delete,
            // Lists shrink about as often as they grow. Streams are trimmed by XADD.
            51..75 if self.is_collection() && self.kind != Kind::Stream => Op::Remove { slot },
            _ => Op::Put { slot, version, expires_at_ms },
        }
    }

    pub fn request(&self, op: Op) -> Request {
        let key = self.name.as_bytes();
        let text = |number: u64| number.to_string().into_bytes();
        match op {
            Op::Delete => request(&[b"DEL", key]),
            Op::Read => match self.kind {
                Kind::List => request(&[b"LRANGE", key, b"0", b"-1"]),
                Kind::Hash => request(&[b"HGETALL", key]),
                Kind::SortedSet => request(&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]),
                Kind::Stream => request(&[b"XRANGE", key, b"-", b"+"]),
                _ => request(&[b"GET", key]),
            },
            Op::Remove { slot } => match self.kind {
                Kind::Hash => request(&[b"HDEL", key, &text(slot.into())]),
                Kind::SortedSet => request(&[b"ZREM", key, &self.payload(slot)]),
                _ => request(&[b"LPOP", key]),
            },
            Op::Put { slot, version, expires_at_ms } => {
                let value = self.payload(version);
                match (self.kind, expires_at_ms) {
                    (Kind::List, _) => request(&[b"RPUSH", key, &value]),
                    (Kind::Hash, _) => request(&[b"HSET", key, &text(slot.into()), &value]),
                    (Kind::SortedSet, _) => {
                        request(&[b"ZADD", key, &text(version.into()), &self.payload(slot)])
                    }
                    (Kind::Stream, _) => {
                        let (max, id) = (text(MAX_ITEMS as u64), stream_id(version));
                        request(&[b"XADD", key, b"MAXLEN", &max, &id, b"body", &value])
                    }
                    (Kind::Scripted, _) => request(&[b"EVAL", SWAP_SCRIPT, b"1", key, &value]),
                    (_, Some(at_ms)) => request(&[b"SET", key, &value, b"PXAT", &text(at_ms)]),
                    (_, None) => request(&[b"SET", key, &value]),
                }
            }
        }
    }

    fn contents(&self, state: &State) -> Reply {
        let payload = |version| bulk(self.payload(version));
        let number = |number: u32| bulk(number.to_string().into());
        let items = state.items.iter().copied();
        array(match self.kind {
            Kind::List => items.map(|(_, version)| payload(version)).collect(),
            Kind::Hash => {
                sort_fields(items.flat_map(|(slot, v)| [number(slot), payload(v)]).collect())
            }
            Kind::SortedSet => {
                let by_score: BTreeMap<u32, u32> = items.map(|(slot, v)| (v, slot)).collect();
                by_score.into_iter().flat_map(|(v, slot)| [payload(slot), number(v)]).collect()
            }
            Kind::Stream => {
                let entry = |(_, version)| {
                    let fields = array(vec![bulk(b"body".into()), payload(version)]);
                    array(vec![bulk(stream_id(version)), fields])
                };
                items.map(entry).collect()
            }
            _ => return state.items.first().map_or(NIL, |item| payload(item.1)),
        })
    }

    /// Applies a command to `state`, and returns the right reply.
    fn apply(&self, state: &mut State, op: Op) -> Reply {
        let remove = |state: &mut State, slot| {
            state.items.extract_if(.., |item| item.0 == slot).count() as i64
        };
        match (op, self.kind) {
            (Op::Read, _) => self.contents(state),
            (Op::Delete, _) => integer((!std::mem::take(state).items.is_empty()).into()),
            (Op::Remove { .. }, Kind::List) if state.items.is_empty() => NIL,
            (Op::Remove { .. }, Kind::List) => bulk(self.payload(state.items.remove(0).1)),
            (Op::Remove { slot }, _) => integer(remove(state, slot)),
            (Op::Put { version, .. }, Kind::List) => {
                state.items.push((0, version));
                integer(state.items.len() as i64)
            }
            (Op::Put { slot, version, .. }, Kind::Hash | Kind::SortedSet) => {
                let removed = remove(state, slot);
                state.items.push((slot, version));
                integer(1 - removed)
            }
            (Op::Put { version, .. }, Kind::Stream) => {
                // A delayed XADD fails if a later one has overtaken it.
                if state.items.last().is_none_or(|last| last.1 < version) {
                    state.items.push((0, version));
                    state.items.drain(..state.items.len().saturating_sub(MAX_ITEMS));
                }
                bulk(stream_id(version))
            }
            (Op::Put { version, expires_at_ms, .. }, kind) => {
                let old =
                    std::mem::replace(state, State { items: vec![(0, version)], expires_at_ms });
                if kind == Kind::Scripted { self.contents(&old) } else { ok() }
            }
        }
    }
}

fn stream_id(version: u32) -> Vec<u8> {
    format!("{version}-1").into()
}

/// Sorts a reply to HGETALL, whose order is unspecified.
fn sort_fields(items: Vec<Reply>) -> Vec<Reply> {
    let mut pairs: Vec<&[Reply]> = items.chunks(2).collect();
    pairs.sort();
    pairs.concat()
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Candidate {
    state: State,
    /// Writes of unknown outcome that have not taken effect here, each with its latest time in ms.
    in_doubt: Vec<(Op, u64)>,
}

/// Every state of one key that is consistent with the replies so far.
pub struct Model {
    candidates: Vec<Candidate>,
    is_cache: bool,
}

impl Model {
    /// Returns the model of a key that has just been loaded.
    pub fn loaded(key: &Key, is_cache: bool) -> Model {
        let mut model = Model { candidates: vec![Candidate::default()], is_cache };
        for op in key.initial_ops() {
            model.add_unobserved_changes(key, 0);
            for candidate in &mut model.candidates {
                key.apply(&mut candidate.state, op);
            }
        }
        model
    }

    /// Adds the states that eviction, expiry and delayed writes can lead to, in any order.
    fn add_unobserved_changes(&mut self, key: &Key, now_ms: u64) {
        let mut queue = std::mem::take(&mut self.candidates);
        while let Some(candidate) = queue.pop() {
            if self.candidates.contains(&candidate) {
                continue;
            }
            let expiry = candidate.state.expires_at_ms;
            if self.is_cache || expiry.is_some_and(|at_ms| at_ms <= now_ms + EXPIRY_TOLERANCE_MS) {
                queue.push(Candidate { state: State::default(), ..candidate.clone() });
            }
            for at in 0..candidate.in_doubt.len() {
                let mut next = candidate.clone();
                key.apply(&mut next.state, next.in_doubt.remove(at).0);
                queue.push(next);
            }
            self.candidates.push(candidate);
        }
    }

    pub fn record_unknown(&mut self, op: Op, now_ms: u64) {
        if op != Op::Read {
            self.candidates
                .iter_mut()
                .for_each(|one| one.in_doubt.push((op, now_ms + IN_DOUBT_MS)));
        }
    }

    /// Keeps the states that explain `reply`. If none does, returns a description of the mismatch.
    pub fn record(
        &mut self,
        key: &Key,
        op: Op,
        reply: Reply,
        sent_ms: u64,
        received_ms: u64,
    ) -> Result<(), String> {
        let reply = match reply {
            Reply::List(_, Some(items)) if key.kind == Kind::Hash => array(sort_fields(items)),
            reply => reply,
        };
        self.add_unobserved_changes(key, received_ms);
        let mut expected = Vec::new();
        self.candidates.retain_mut(|Candidate { state, in_doubt }| {
            in_doubt.retain(|&(_, until_ms)| until_ms > sent_ms);
            if state.expires_at_ms.is_some_and(|at_ms| at_ms + EXPIRY_TOLERANCE_MS < sent_ms) {
                return false;
            }
            expected.push(key.apply(state, op));
            expected.last() == Some(&reply)
        });
        self.candidates.shrink_to_fit();
        if self.candidates.is_empty() {
            return Err(format!(
                "{op:?} of {} returned {reply:?}, not one of {expected:?}",
                key.name
            ));
        }
        Ok(())
    }

    /// Whether a reply was wrong. Nothing is known about the key from then on.
    pub fn is_violated(&self) -> bool {
        self.candidates.is_empty()
    }
}
