//! The model of a writer's keys: std collections, changes to them, and the matching requests.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Bytes of a value, field, member or element.
pub type Bytes = Vec<u8>;

/// A value. A key's type follows from its number, so no change hits a type error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Data {
    /// A string, or a number as text.
    Text(Bytes),
    /// A hash.
    Hash(BTreeMap<Bytes, Bytes>),
    /// A list.
    List(VecDeque<Bytes>),
    /// A set.
    Set(BTreeSet<Bytes>),
    /// A sorted set with integer scores.
    Ranked(BTreeMap<Bytes, i64>),
}

impl Data {
    /// Returns the number of elements. A string counts as 1, even if empty.
    pub fn len(&self) -> usize {
        match self {
            Data::Text(_) => 1,
            Data::Hash(fields) => fields.len(),
            Data::List(elements) => elements.len(),
            Data::Set(members) => members.len(),
            Data::Ranked(members) => members.len(),
        }
    }

    /// Returns whether this is an empty collection, whose key no longer exists.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// A key's value and expiry time.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The value, shared between clones of the model.
    pub data: Arc<Data>,
    /// Expiry time in Unix milliseconds, if any.
    pub deadline_ms: Option<u64>,
}

/// A change to one writer's keys. Keys with a TTL are only set and deleted, since those have the
/// same effect whether or not the key has expired.
#[derive(Clone, Debug)]
pub enum Change {
    /// SET, with PXAT if there is an expiry time.
    Set { key: u64, value: Bytes, deadline_ms: Option<u64> },
    /// APPEND.
    Append { key: u64, tail: Bytes },
    /// INCRBY.
    Increase { key: u64, by: i64 },
    /// HSET.
    Put { key: u64, fields: Vec<(Bytes, Bytes)> },
    /// RPUSH, or LPUSH.
    Push { key: u64, left: bool, elements: Vec<Bytes> },
    /// LPOP, or RPOP.
    Pop { key: u64, left: bool, count: usize },
    /// SADD.
    Add { key: u64, members: Vec<Bytes> },
    /// ZADD.
    Rank { key: u64, members: Vec<(i64, Bytes)> },
    /// HDEL, SREM or ZREM, depending on the key's type.
    Remove { key: u64, members: Vec<Bytes> },
    /// PEXPIREAT.
    Expire { key: u64, deadline_ms: u64 },
    /// DEL.
    Delete { keys: Vec<u64> },
    /// RENAME of an existing key to another of the same type.
    Rename { from: u64, to: u64 },
    /// Several changes in one MULTI/EXEC transaction.
    Together(Vec<Change>),
}

impl Change {
    /// Returns the requests that perform this change. `name` maps key numbers to key names.
    pub fn requests(&self, name: &dyn Fn(u64) -> Bytes) -> Vec<Vec<Bytes>> {
        let Change::Together(changes) = self else { return vec![self.request(name)] };
        let [multi, exec] = ["MULTI", "EXEC"].map(|word| vec![Bytes::from(word)]);
        let inner = changes.iter().map(|change| change.request(name));
        std::iter::once(multi).chain(inner).chain([exec]).collect()
    }

    fn request(&self, name: &dyn Fn(u64) -> Bytes) -> Vec<Bytes> {
        let number = |n: &dyn ToString| n.to_string().into_bytes();
        let with = |verb: &str, key: &u64, rest: Vec<Bytes>| -> Vec<Bytes> {
            [Bytes::from(verb), name(*key)].into_iter().chain(rest).collect()
        };
        match self {
            Change::Set { key, value, deadline_ms: None } => with("SET", key, vec![value.clone()]),
            Change::Set { key, value, deadline_ms: Some(deadline) } => {
                with("SET", key, vec![value.clone(), "PXAT".into(), number(deadline)])
            }
            Change::Append { key, tail } => with("APPEND", key, vec![tail.clone()]),
            Change::Increase { key, by } => with("INCRBY", key, vec![number(by)]),
            Change::Put { key, fields } => {
                let pairs = fields.iter().flat_map(|(field, value)| [field.clone(), value.clone()]);
                with("HSET", key, pairs.collect())
            }
            Change::Push { key, left, elements } => {
                with(if *left { "LPUSH" } else { "RPUSH" }, key, elements.clone())
            }
            Change::Pop { key, left, count } => {
                with(if *left { "LPOP" } else { "RPOP" }, key, vec![number(count)])
            }
            Change::Add { key, members } => with("SADD", key, members.clone()),
            Change::Rank { key, members } => {
                let pairs = members.iter().flat_map(|(score, m)| [number(score), m.clone()]);
                with("ZADD", key, pairs.collect())
            }
            Change::Remove { key, members } => {
                let verb = match KeyType::of(*key) {
                    KeyType::Hash => "HDEL",
                    KeyType::Set => "SREM",
                    _ => "ZREM",
                };
                with(verb, key, members.clone())
            }
            Change::Expire { key, deadline_ms } => {
                with("PEXPIREAT", key, vec![number(deadline_ms)])
            }
            Change::Delete { keys } => {
                std::iter::once("DEL".into()).chain(keys.iter().map(|key| name(*key))).collect()
            }
            Change::Rename { from, to } => with("RENAME", from, vec![name(*to)]),
            Change::Together(_) => unreachable!("a transaction holds no transaction"),
        }
    }
}

/// A key's type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    /// A string.
    Text,
    /// A string that is a number.
    Number,
    /// A hash.
    Hash,
    /// A list.
    List,
    /// A set.
    Set,
    /// A sorted set.
    Ranked,
}

/// Number of types. Keys this far apart have the same type.
pub const KINDS: u64 = 6;

impl KeyType {
    /// Returns the type of the key with this number.
    pub fn of(key: u64) -> KeyType {
        use KeyType::*;
        [Text, Number, Hash, List, Set, Ranked][(key % KINDS) as usize]
    }

    fn empty(self) -> Data {
        match self {
            KeyType::Text => Data::Text(Bytes::new()),
            KeyType::Number => Data::Text(b"0".to_vec()),
            KeyType::Hash => Data::Hash(BTreeMap::new()),
            KeyType::List => Data::List(VecDeque::new()),
            KeyType::Set => Data::Set(BTreeSet::new()),
            KeyType::Ranked => Data::Ranked(BTreeMap::new()),
        }
    }
}

/// The state of a writer's keys. Clones share values copy-on-write.
#[derive(Clone, Debug, Default)]
pub struct Model(BTreeMap<u64, Entry>);

impl Model {
    /// Returns a key's entry, even if it has expired.
    pub fn get(&self, key: u64) -> Option<&Entry> {
        self.0.get(&key)
    }

    /// Returns the number of keys.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Inserts a key that was read from a node.
    pub fn insert(&mut self, key: u64, entry: Entry) {
        self.0.insert(key, entry);
    }

    /// Applies a change to the model.
    pub fn apply(&mut self, change: &Change) {
        match change {
            Change::Set { key, value, deadline_ms } => {
                let data = Arc::new(Data::Text(value.clone()));
                self.0.insert(*key, Entry { data, deadline_ms: *deadline_ms });
            }
            Change::Expire { key, deadline_ms } => {
                if let Some(entry) = self.0.get_mut(key) {
                    entry.deadline_ms = Some(*deadline_ms);
                }
            }
            Change::Delete { keys } => keys.iter().for_each(|key| drop(self.0.remove(key))),
            Change::Rename { from, to } => {
                if let Some(entry) = self.0.remove(from) {
                    self.0.insert(*to, entry);
                }
            }
            Change::Together(changes) => changes.iter().for_each(|change| self.apply(change)),
            Change::Append { key, .. }
            | Change::Increase { key, .. }
            | Change::Put { key, .. }
            | Change::Push { key, .. }
            | Change::Pop { key, .. }
            | Change::Add { key, .. }
            | Change::Rank { key, .. }
            | Change::Remove { key, .. } => self.apply_within(*key, change),
        }
    }

    fn apply_within(&mut self, key: u64, change: &Change) {
        let empty = || Entry { data: Arc::new(KeyType::of(key).empty()), deadline_ms: None };
        let entry = self.0.entry(key).or_insert_with(empty);
        change_data(Arc::make_mut(&mut entry.data), change);
        if entry.data.is_empty() {
            self.0.remove(&key);
        }
    }

    /// Compares with a state read from a node between `from_ms` and `to_ms`. A key that expires in
    /// that interval may be present or absent.
    ///
    /// # Errors
    /// Describes a key that differs.
    pub fn compare(&self, found: &Model, from_ms: u64, to_ms: u64) -> Result<(), String> {
        let describe = |entry: Option<&Entry>| match entry {
            None => "nothing".to_owned(),
            Some(entry) => format!("{} until {:?}", shown(&entry.data), entry.deadline_ms),
        };
        let differ = |key: &u64| {
            let (wanted, found) = (self.0.get(key), found.0.get(key));
            Err(format!(
                "key {key} is {}, should be {} (time {from_ms} to {to_ms})",
                describe(found),
                describe(wanted)
            ))
        };
        for (key, entry) in &self.0 {
            let found = found.0.get(key);
            let (gone, may_be_gone) = match entry.deadline_ms {
                Some(deadline) => (deadline <= from_ms, deadline <= to_ms),
                None => (false, false),
            };
            let right = match found {
                Some(found) => {
                    !gone && found.data == entry.data && found.deadline_ms == entry.deadline_ms
                }
                None => may_be_gone,
            };
            if !right {
                return differ(key);
            }
        }
        match found.0.keys().find(|key| !self.0.contains_key(key)) {
            Some(invented) => differ(invented),
            None => Ok(()),
        }
    }
}

fn change_data(data: &mut Data, change: &Change) {
    match (data, change) {
        (Data::Text(text), Change::Append { tail, .. }) => text.extend_from_slice(tail),
        (Data::Text(text), Change::Increase { by, .. }) => {
            let held: i64 =
                std::str::from_utf8(text).ok().and_then(|t| t.parse().ok()).unwrap_or(0);
            *text = (held + by).to_string().into_bytes();
        }
        (Data::Hash(hash), Change::Put { fields, .. }) => hash.extend(fields.iter().cloned()),
        (Data::Hash(hash), Change::Remove { members, .. }) => {
            members.iter().for_each(|field| drop(hash.remove(field)))
        }
        (Data::List(list), Change::Push { left, elements, .. }) => {
            elements.iter().for_each(|element| match left {
                true => list.push_front(element.clone()),
                false => list.push_back(element.clone()),
            })
        }
        (Data::List(list), Change::Pop { left, count, .. }) => {
            let count = (*count).min(list.len());
            match left {
                true => drop(list.drain(..count)),
                false => list.truncate(list.len() - count),
            }
        }
        (Data::Set(set), Change::Add { members, .. }) => set.extend(members.iter().cloned()),
        (Data::Set(set), Change::Remove { members, .. }) => {
            for member in members {
                set.remove(member);
            }
        }
        (Data::Ranked(ranked), Change::Rank { members, .. }) => {
            ranked.extend(members.iter().map(|(score, member)| (member.clone(), *score)))
        }
        (Data::Ranked(ranked), Change::Remove { members, .. }) => {
            for member in members {
                ranked.remove(member);
            }
        }
        (data, change) => unreachable!("{change:?} of {data:?}"),
    }
}

fn shown(data: &Data) -> String {
    match data {
        Data::Text(text) => {
            format!("{} bytes '{}'", text.len(), text[..text.len().min(60)].escape_ascii())
        }
        other => {
            let mut text = format!("{} elements {other:?}", other.len());
            text.truncate(300);
            text
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn model(changes: &[Change]) -> Model {
        let mut model = Model::default();
        changes.iter().for_each(|change| model.apply(change));
        model
    }

    fn set(value: &str, deadline_ms: Option<u64>) -> Change {
        Change::Set { key: 0, value: value.into(), deadline_ms }
    }

    #[test]
    fn comparison_finds_differences_and_tolerates_expiry() {
        let rows = [
            (vec![set("a", None)], vec![set("a", None)], true),
            (vec![set("a", None)], vec![set("b", None)], false),
            (vec![set("a", None)], vec![], false),
            (vec![], vec![set("a", None)], false),
            (vec![set("a", Some(99))], vec![set("a", Some(99))], false),
            (vec![set("a", Some(100))], vec![], true),
            (vec![set("a", Some(105))], vec![], true),
            (vec![set("a", Some(105))], vec![set("a", Some(105))], true),
            (vec![set("a", Some(106))], vec![set("a", Some(106))], true),
            (vec![set("a", Some(106))], vec![set("a", Some(107))], false),
            (vec![set("a", Some(106))], vec![], false),
        ];
        for (wanted, found, same) in rows {
            let compared = model(&wanted).compare(&model(&found), 100, 105);
            assert_eq!(compared.is_ok(), same, "{wanted:?} {found:?}: {compared:?}");
        }
    }

    #[test]
    fn a_collection_without_elements_is_no_key() {
        let key = 3;
        let push = Change::Push { key, left: true, elements: vec![b"b".into(), b"a".into()] };
        let mut list = model(&[push, Change::Pop { key, left: false, count: 1 }]);
        assert_eq!(*list.get(key).expect("a list").data, Data::List([b"a".into()].into()));
        list.apply(&Change::Pop { key, left: true, count: 5 });
        assert!(list.is_empty());
    }
}
