//! Cached replies by key and request, with FIFO eviction of keys. No I/O.

use std::collections::{BTreeMap, HashMap};
use std::time::Instant;

use cairn_protocol::resp::Value;

/// Estimated map overhead per key or reply.
const OVERHEAD_BYTES: usize = 192;

#[derive(Debug, Default)]
pub(crate) struct CacheStore {
    keys: HashMap<Vec<u8>, CachedKey>,
    by_ticket: BTreeMap<u64, Vec<u8>>,
    last_ticket: u64,
    bytes: usize,
    bytes_max: usize,
}

#[derive(Debug)]
struct CachedKey {
    ticket: u64,
    bytes: usize,
    replies: HashMap<Vec<u8>, (Value, Instant)>,
}

impl CacheStore {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    pub(crate) fn get(&self, key: &[u8], request: &[u8], now: Instant) -> Option<Value> {
        let (reply, until) = self.keys.get(key)?.replies.get(request)?;
        (now < *until).then(|| reply.clone())
    }

    /// Returns the ticket that a read takes before it is sent. An invalidation revokes the ticket,
    /// so a reply that races with it is not cached.
    pub(crate) fn ticket(&mut self, key: &[u8]) -> u64 {
        if let Some(known) = self.keys.get(key) {
            return known.ticket;
        }
        self.last_ticket += 1;
        let (ticket, bytes) = (self.last_ticket, 2 * key.len() + OVERHEAD_BYTES);
        self.keys.insert(key.to_vec(), CachedKey { ticket, bytes, replies: HashMap::new() });
        self.by_ticket.insert(ticket, key.to_vec());
        self.bytes += bytes;
        self.evict();
        ticket
    }

    pub(crate) fn put(&mut self, ticket: u64, request: &[u8], reply: &Value, until: Instant) {
        let cost = |reply: &Value| request.len() + estimated_size(reply) + OVERHEAD_BYTES;
        let added = cost(reply);
        let key = self.by_ticket.get(&ticket).and_then(|key| self.keys.get_mut(key));
        let Some(key) = key.filter(|_| added <= self.bytes_max) else { return };
        let old = key.replies.insert(request.to_vec(), (reply.clone(), until));
        let freed = old.map_or(0, |(reply, _)| cost(&reply));
        key.bytes = key.bytes + added - freed;
        self.bytes = self.bytes + added - freed;
        self.evict();
    }

    pub(crate) fn forget(&mut self, key: &[u8]) {
        if let Some(key) = self.keys.remove(key) {
            self.by_ticket.remove(&key.ticket);
            self.bytes -= key.bytes;
        }
    }

    /// Applies an invalidation push. One without keys clears the cache.
    pub(crate) fn invalidate(&mut self, push: &[Value]) {
        match push {
            [kind, ..] if kind.as_bytes() != Some(b"invalidate") => {}
            [_, Value::Array(keys)] => {
                keys.iter().filter_map(Value::as_bytes).for_each(|key| self.forget(key))
            }
            _ => self.clear(),
        }
    }

    pub(crate) fn clear(&mut self) {
        *self = Self { last_ticket: self.last_ticket, ..Self::new(self.bytes_max) };
    }

    fn evict(&mut self) {
        while self.bytes > self.bytes_max
            && let Some((_, key)) = self.by_ticket.pop_first()
        {
            self.forget(&key);
        }
    }
}

fn estimated_size(value: &Value) -> usize {
    let inner = match value {
        Value::Array(items) | Value::Set(items) => items.iter().map(estimated_size).sum(),
        Value::Map(pairs) => {
            pairs.iter().map(|(name, value)| estimated_size(name) + estimated_size(value)).sum()
        }
        other => other.as_bytes().map_or(0, <[u8]>::len),
    };
    size_of::<Value>() + inner
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_reply_invalidated_in_flight_is_not_cached() {
        for keys in [Value::Null, Value::Array(vec![Value::Bulk(b"k".into())])] {
            let (mut store, now) = (CacheStore::new(4096), Instant::now());
            let ticket = store.ticket(b"k");
            store.invalidate(&[Value::Bulk(b"invalidate".into()), keys]);
            store.ticket(b"k");
            store.put(ticket, b"get", &Value::Null, now + Duration::from_secs(1));
            assert_eq!(store.get(b"k", b"get", now), None);
        }
    }

    #[test]
    fn size_and_age_are_bounded() {
        let (mut store, now) = (CacheStore::new(4096), Instant::now());
        let until = now + Duration::from_secs(1);
        for (key, len) in [(0, 1200), (1, 1200), (1, 1200), (2, 1200), (3, 5000)] {
            let ticket = store.ticket(&[key]);
            store.put(ticket, b"get", &Value::Bulk(vec![0; len]), until);
        }
        let kept = |at| [0, 1, 2, 3].map(|key| store.get(&[key], b"get", at).is_some());
        assert_eq!((kept(now), kept(until)), ([false, true, true, false], [false; 4]));
        (0..4).for_each(|key| store.forget(&[key]));
        assert_eq!(store.bytes, 0);
    }
}
