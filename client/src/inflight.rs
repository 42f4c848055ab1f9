//! Matches replies to in-flight requests, in FIFO order. No I/O.

use std::collections::VecDeque;

use cairn_protocol::resp::Value;

/// Batches of requests awaiting replies, each with a token that identifies its owner.
#[derive(Debug)]
pub(crate) struct Inflight<T> {
    batches: VecDeque<Batch<T>>,
}

#[derive(Debug)]
struct Batch<T> {
    wanted: usize,
    values: Vec<Value>,
    owner: T,
}

/// The result of receiving one reply.
#[derive(Debug, PartialEq)]
pub(crate) enum Received<T> {
    /// A batch is complete: its owner and its replies.
    Complete(T, Vec<Value>),
    /// The batch needs more replies.
    Partial,
    /// A push message, which answers no request.
    Pushed,
    /// An unsolicited reply: the connection is out of sync.
    Unsolicited,
}

impl<T> Inflight<T> {
    pub(crate) fn new() -> Self {
        Self { batches: VecDeque::new() }
    }

    /// Registers the next batch, of `wanted` requests (at least one).
    pub(crate) fn expect(&mut self, wanted: usize, owner: T) {
        assert!(wanted > 0, "a batch without requests is never answered");
        self.batches.push_back(Batch { wanted, values: Vec::with_capacity(wanted), owner });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Adds a reply to the oldest batch.
    pub(crate) fn receive(&mut self, value: Value) -> Received<T> {
        if matches!(value, Value::Push(_)) {
            return Received::Pushed;
        }
        let Some(batch) = self.batches.front_mut() else { return Received::Unsolicited };
        batch.values.push(value);
        if batch.values.len() < batch.wanted {
            return Received::Partial;
        }
        match self.batches.pop_front() {
            Some(batch) => Received::Complete(batch.owner, batch.values),
            None => Received::Unsolicited,
        }
    }

    /// Removes all pending batches and returns their owners, once no more replies can arrive.
    pub(crate) fn abandon(&mut self) -> impl Iterator<Item = T> + use<T> {
        std::mem::take(&mut self.batches).into_iter().map(|batch| batch.owner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_matched_in_fifo_order() {
        let mut inflight = Inflight::new();
        inflight.expect(1, 'a');
        inflight.expect(2, 'b');
        let int = Value::Int;
        assert_eq!(inflight.receive(int(1)), Received::Complete('a', vec![int(1)]));
        assert_eq!(inflight.receive(int(2)), Received::Partial);
        assert_eq!(inflight.receive(Value::Push(vec![])), Received::Pushed);
        inflight.expect(1, 'c');
        assert_eq!(inflight.receive(int(3)), Received::Complete('b', vec![int(2), int(3)]));
        assert_eq!(inflight.abandon().collect::<Vec<_>>(), ['c']);
        assert_eq!(inflight.receive(int(4)), Received::Unsolicited);
    }
}
