//! Wire format of shard requests and results: fields in order, little-endian numbers,
//! length-prefixed lists.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    CorpusStats, Hit, IndexInfo, IndexState, ResultBody, SearchHits, ShardRequest, ShardResult,
    Value,
};

/// The first byte. Increment it on any change to the formats below.
const VERSION: u8 = 1;

/// Encodes a request or result.
pub(crate) fn encode(value: &impl Wire) -> Vec<u8> {
    let mut out = vec![VERSION];
    value.put(&mut out);
    out
}

/// Decodes a request or result; None if malformed.
pub(crate) fn decode<T: Wire>(bytes: &[u8]) -> Option<T> {
    let mut rest = bytes.strip_prefix(&[VERSION])?;
    T::take(&mut rest).filter(|_| rest.is_empty())
}

/// A type with a wire encoding.
pub(crate) trait Wire: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn take(rest: &mut &[u8]) -> Option<Self>;

    fn put_all(all: &[Self], out: &mut Vec<u8>) {
        all.iter().for_each(|one| one.put(out));
    }

    /// Decodes `count` values. Does not preallocate, since `count` is untrusted.
    fn take_all(count: usize, rest: &mut &[u8]) -> Option<Vec<Self>> {
        (0..count).map(|_| Self::take(rest)).collect()
    }
}

impl Wire for u8 {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(*self);
    }

    fn take(rest: &mut &[u8]) -> Option<u8> {
        rest.split_off_first().copied()
    }

    fn put_all(all: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(all);
    }

    fn take_all(count: usize, rest: &mut &[u8]) -> Option<Vec<u8>> {
        rest.split_off(..count).map(<[u8]>::to_vec)
    }
}

macro_rules! numbers {
    ($($number:ty),*) => {$(
        impl Wire for $number {
            fn put(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }

            fn take(rest: &mut &[u8]) -> Option<Self> {
                Some(Self::from_le_bytes(rest.split_off(..size_of::<Self>())?.try_into().ok()?))
            }
        }
    )*};
}
numbers!(u16, u32, u64, f64);

macro_rules! fields {
    ($($name:ident { $($field:ident),* })*) => {$(
        impl Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $(self.$field.put(out);)*
            }

            fn take(rest: &mut &[u8]) -> Option<Self> {
                Some($name { $($field: Wire::take(rest)?),* })
            }
        }
    )*};
}
fields! {
    ShardRequest { readable, is_shared, counts }
    ShardResult { units, definition, body }
    CorpusStats { documents, words, with_term }
    IndexState { last, documents, words, failures, cursor, scanned_count, identity }
    IndexInfo { name, aliases, state, keys, elements, vectors, bytes, left_out }
    SearchHits { total, nearest, highest_score, hits, neighbours, numeric, marks_numbers, plan, work }
    Hit { key, number, score, distance, sort_key, properties }
}

impl Wire for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push((*self).into());
    }

    fn take(rest: &mut &[u8]) -> Option<bool> {
        Some(u8::take(rest)? != 0)
    }
}

impl<T: Wire> Wire for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        if bool::take(rest)? { T::take(rest).map(Some) } else { Some(None) }
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        Some((A::take(rest)?, B::take(rest)?))
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        T::put_all(self, out);
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        T::take_all(u32::take(rest)? as usize, rest)
    }
}

impl Wire for BTreeSet<Vec<u8>> {
    fn put(&self, out: &mut Vec<u8>) {
        self.iter().cloned().collect::<Vec<_>>().put(out);
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        Some(Vec::take(rest)?.into_iter().collect())
    }
}

impl Wire for BTreeMap<Vec<u8>, u64> {
    fn put(&self, out: &mut Vec<u8>) {
        self.clone().into_iter().collect::<Vec<_>>().put(out);
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        Some(Vec::take(rest)?.into_iter().collect())
    }
}

fn put_kind(kind: u8, value: &impl Wire, out: &mut Vec<u8>) {
    out.push(kind);
    value.put(out);
}

impl Wire for Value {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            // Only pipeline steps create lists, and shards run none.
            Value::Null | Value::List(_) => out.push(0),
            Value::Number(number) => put_kind(1, number, out),
            Value::Text(text) => put_kind(2, text, out),
        }
    }

    fn take(rest: &mut &[u8]) -> Option<Value> {
        match u8::take(rest)? {
            0 => Some(Value::Null),
            1 => Wire::take(rest).map(Value::Number),
            2 => Wire::take(rest).map(Value::Text),
            _ => None,
        }
    }
}

impl Wire for ResultBody {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            ResultBody::NoKeys => out.push(0),
            ResultBody::Denied => out.push(1),
            ResultBody::Counts(counts) => put_kind(2, counts, out),
            ResultBody::Info(info) => put_kind(3, info, out),
            ResultBody::Tags(tags) => put_kind(4, tags, out),
            ResultBody::Found(found) => put_kind(5, found, out),
        }
    }

    fn take(rest: &mut &[u8]) -> Option<ResultBody> {
        match u8::take(rest)? {
            0 => Some(ResultBody::NoKeys),
            1 => Some(ResultBody::Denied),
            2 => Wire::take(rest).map(ResultBody::Counts),
            3 => Wire::take(rest).map(ResultBody::Info),
            4 => Wire::take(rest).map(ResultBody::Tags),
            5 => Wire::take(rest).map(ResultBody::Found),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_round_trips_and_corruption_does_not_panic() {
        let properties = vec![(b"a".to_vec(), Value::Text(b"b".to_vec()))];
        let hit =
            Hit { key: b"k".to_vec(), sort_key: Value::Number(1.5), properties, ..Hit::default() };
        let found =
            SearchHits { total: 7, nearest: Some(3), hits: vec![hit], ..SearchHits::default() };
        let part = ShardResult {
            units: vec![(0, 9)],
            definition: b"d".to_vec(),
            body: ResultBody::Found(found),
        };
        let bytes = encode(&part);
        assert_eq!(decode(&bytes), Some(part));
        for at in 0..bytes.len() {
            assert_eq!(decode::<ShardResult>(&bytes[..at]), None);
            let mut damaged = bytes.clone();
            damaged[at] = 0xff;
            drop(decode::<ShardResult>(&damaged));
        }
    }
}
