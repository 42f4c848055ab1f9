//! A buffer of a shard's key events, for nodes without a replica that must notify their clients.
//!
//! Such a node reads from the leader. Once it has subscribed, all replicas retain the same events
//! in log order, so it can resume at the next leader. Nothing is retained without subscribers.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use cairn_engine::{Engine, EventBatch, EventClasses, EventPayload, EventRecord, Events};
use cairn_protocol::cluster::feed::{FeedItem, FeedItemKind, encode_head};
use cairn_protocol::ids::{LogIndex, NodeId};
use cairn_raft::runtime::{Executor, Instant};
use cairn_store::Db;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::Replica;
use super::apply_progress::Progress;
use super::engine_lock::EngineLock;

/// Buffer limit. Beyond it the oldest events are dropped.
const BUFFER_BYTES_MAX: usize = 16 << 20;
/// Target page size. A page always ends with a complete entry.
const PAGE_BYTES: usize = 1 << 20;
/// A reader is dropped after this much silence.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Recent events and their readers.
#[derive(Debug, Default)]
pub(super) struct FeedBuffer {
    state: Mutex<State>,
    /// Notified on new events.
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The event classes that local clients subscribe to.
    own: EventClasses,
    readers: BTreeMap<NodeId, Reader>,
    /// For each event class, indexed by its bit number: the log index after which all its events
    /// are buffered.
    since: [LogIndex; 32],
    records: VecDeque<EventRecord>,
    bytes: usize,
    /// The last entry whose events are all buffered.
    complete_upto: LogIndex,
}

/// How a poll relates to the reader's previous subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReaderStatus {
    /// The same event classes.
    Same,
    /// Different event classes.
    Other,
    /// A new reader, for which nothing was retained.
    New,
}

/// A subscribed node.
#[derive(Debug)]
struct Reader {
    classes: EventClasses,
    /// The last entry that it has received.
    upto: LogIndex,
    heard_at: Instant,
}

impl State {
    /// Returns the union of the readers' event classes.
    fn read_classes(&self) -> EventClasses {
        self.readers.values().fold(EventClasses::NONE, |all, reader| all.or(reader.classes))
    }

    /// Makes the engine record exactly the subscribed classes.
    fn listen(&self, engine: &Engine) {
        // Messages published by scripts are always recorded.
        let wanted = self.own.or(self.read_classes()).without(EventClasses::PUBLISHED);
        engine.watches().listen(wanted);
    }

    /// Returns the entry after which the buffer is complete for `classes`.
    fn since(&self, classes: EventClasses) -> LogIndex {
        let since = bits(classes).map(|bit| self.since[bit]);
        since.max().unwrap_or_default()
    }

    /// Records a gap in the events up to `upto`.
    fn record_gap(&mut self, upto: LogIndex) {
        self.since.iter_mut().for_each(|since| *since = upto.max(*since));
    }

    /// Drops events that all readers have, and the oldest ones above the limit.
    fn trim(&mut self) {
        let read =
            self.readers.values().map(|reader| reader.upto).min().unwrap_or(LogIndex(u64::MAX));
        while let Some(first) = self.records.front() {
            let (index, len_bytes) = (first.index, first.len_bytes());
            if index > read {
                if self.bytes <= BUFFER_BYTES_MAX {
                    break;
                }
                self.record_gap(index);
            }
            self.bytes -= len_bytes;
            self.records.pop_front();
        }
    }

    /// Encodes the page of events after `upto`.
    fn page(&self, classes: EventClasses, upto: LogIndex) -> Vec<u8> {
        let (mut items, mut covered) = (Vec::new(), upto.max(self.complete_upto));
        let first = self.records.partition_point(|record| record.index <= upto);
        let mut last = upto;
        for record in
            self.records.range(first..).take_while(|record| record.index <= self.complete_upto)
        {
            if items.len() >= PAGE_BYTES && record.index > last {
                covered = last;
                break;
            }
            last = record.index;
            if classes.contains(record.class) {
                encode(record, &mut items);
            }
        }
        [&encode_head(self.since(classes), covered)[..], &items].concat()
    }
}

fn bits(classes: EventClasses) -> impl Iterator<Item = usize> {
    (0..32).filter(move |bit| classes.bits() & 1 << bit != 0)
}

fn encode(record: &EventRecord, out: &mut Vec<u8>) {
    let db_bytes;
    let (what, name, rest) = match &record.what {
        EventPayload::Event { name, db, key } => {
            (FeedItemKind::Event(db.0), name.as_bytes(), &**key)
        }
        EventPayload::Changed { db, key, origin } => {
            db_bytes = db.0.to_le_bytes();
            (FeedItemKind::Changed(*origin), &**key, &db_bytes[..])
        }
        EventPayload::AllChanged(db) => {
            (FeedItemKind::AllChanged(db.map(|db| db.0)), &[][..], &[][..])
        }
        EventPayload::Published { tenant, is_sharded, channel, payload } => {
            (FeedItemKind::Published(*is_sharded, *tenant), &**channel, &**payload)
        }
    };
    FeedItem { what, class: record.class.bits(), index: record.index, name, rest }.encode(out);
}

/// Decodes an event from another node's feed.
pub fn decode(item: &FeedItem<'_>) -> EventRecord {
    let what = match item.what {
        FeedItemKind::Event(db) => {
            let name = String::from_utf8_lossy(item.name).into_owned().into();
            EventPayload::Event { name, db: Db(db), key: item.rest.into() }
        }
        FeedItemKind::Changed(origin) => {
            let db = Db(item.rest.first_chunk().copied().map_or(0, u64::from_le_bytes));
            EventPayload::Changed { db, key: item.name.into(), origin }
        }
        FeedItemKind::AllChanged(db) => EventPayload::AllChanged(db.map(Db)),
        FeedItemKind::Published(is_sharded, tenant) => EventPayload::Published {
            tenant,
            is_sharded,
            channel: item.name.into(),
            payload: item.rest.into(),
        },
    };
    EventRecord { index: item.index, class: EventClasses::from_bits(item.class), what }
}

/// A shard's event buffer, with the engine that records the events.
pub struct Feed<'r> {
    buffer: &'r FeedBuffer,
    engine: &'r EngineLock,
    progress: &'r Progress,
    executor: &'r Executor,
}

impl Replica {
    /// Returns the shard's key events.
    #[inline]
    pub fn feed(&self) -> Feed<'_> {
        Feed {
            buffer: &self.feed,
            engine: &self.pool.engine,
            progress: &self.progress,
            executor: &self.executor,
        }
    }
}

impl<'r> Feed<'r> {
    /// Sets the event classes that local clients subscribe to.
    pub fn listen(&self, own: EventClasses) {
        let engine = self.engine.read();
        let mut state = self.buffer.state.lock();
        state.own = own;
        state.listen(&engine);
    }

    /// Returns the event classes that local clients subscribe to.
    pub fn listened(&self) -> EventClasses {
        self.buffer.state.lock().own
    }

    /// Returns the last entry whose events a new subscription would partly miss.
    fn last_incomplete_entry(&self, engine: &Engine) -> LogIndex {
        let (_, applied) = engine.store().applied();
        if self.progress.is_partly_applied() { applied.next() } else { applied }
    }

    /// Registers or refreshes a reader that has received all events up to `upto`.
    pub fn register_reader(
        &self,
        node: NodeId,
        classes: EventClasses,
        upto: Option<LogIndex>,
    ) -> ReaderStatus {
        let heard_at = self.executor.now();
        let reads_this = |reader: &&mut Reader| reader.classes == classes;
        if let Some(reader) = self.buffer.state.lock().readers.get_mut(&node).filter(reads_this) {
            reader.heard_at = heard_at;
            reader.upto = upto.unwrap_or_default().max(reader.upto);
            return ReaderStatus::Same;
        }
        let engine = self.engine.read();
        let mut state = self.buffer.state.lock();
        let (begin, before) = (self.last_incomplete_entry(&engine), state.read_classes());
        let reader = Reader { classes, upto: upto.unwrap_or_default(), heard_at };
        let is_new = state.readers.insert(node, reader).is_none();
        for bit in bits(classes.without(before)) {
            state.since[bit] = begin;
        }
        state.listen(&engine);
        if is_new { ReaderStatus::New } else { ReaderStatus::Other }
    }

    /// Returns the page after `upto`; `None` starts from now.
    pub fn page(&self, classes: EventClasses, upto: Option<LogIndex>) -> Vec<u8> {
        let upto = upto.unwrap_or_else(|| self.progress.applied());
        self.buffer.state.lock().page(classes, upto)
    }

    /// Whether there are events of `classes` after `upto`.
    pub fn has_events(&self, classes: EventClasses, upto: LogIndex) -> bool {
        let state = self.buffer.state.lock();
        let first = state.records.partition_point(|record| record.index <= upto);
        let mut changed =
            state.records.range(first..).take_while(|record| record.index <= state.complete_upto);
        changed.any(|record| classes.contains(record.class))
    }

    /// Completes when new events are buffered.
    pub fn changed(&self) -> Notified<'r> {
        self.buffer.changed.notified()
    }

    /// Drains this replica's `events` for local clients, and buffers them for other nodes.
    pub fn take_events(&self, events: &Events) -> EventBatch {
        let is_read = !self.buffer.state.lock().readers.is_empty();
        // Read the applied index before draining, so that the batch has all events up to that
        // index.
        let complete_upto =
            if is_read { self.engine.read().store().applied().1 } else { self.progress.applied() };
        let mut state = self.buffer.state.lock();
        // Under the lock, so that a concurrent new reader misses nothing.
        let batch = events.take();
        if state.readers.is_empty() {
            return batch;
        }
        let classes = state.read_classes();
        for record in batch.key_events.iter().filter(|record| classes.contains(record.class)) {
            state.bytes += record.len_bytes();
            state.records.push_back(record.clone());
        }
        if batch.lost > 0 {
            state.record_gap(batch.lost_upto);
        }
        state.complete_upto = complete_upto.max(state.complete_upto);
        state.trim();
        drop(state);
        self.buffer.changed.notify_waiters();
        batch
    }

    /// Whether the last buffered entry may have more events to come. Callers must poll, because
    /// there is no notification when the entry completes.
    pub fn is_behind(&self) -> bool {
        let state = self.buffer.state.lock();
        state.records.back().is_some_and(|last| last.index > state.complete_upto)
    }

    /// Drops readers that have been silent for too long.
    pub fn forget_silent_readers(&self) {
        let now = self.executor.now();
        let is_silent = |reader: &Reader| now - reader.heard_at > SILENCE_MAX;
        if !self.buffer.state.lock().readers.values().any(is_silent) {
            return;
        }
        let engine = self.engine.read();
        let mut state = self.buffer.state.lock();
        state.readers.retain(|_, reader| !is_silent(reader));
        state.trim();
        state.listen(&engine);
    }
}

#[cfg(test)]
mod tests {
    use cairn_protocol::cluster::feed::FeedPage;

    use super::*;

    const CLASSES: EventClasses = EventClasses::CHANGES;

    fn changed(index: u64, key: &[u8]) -> EventRecord {
        let what = EventPayload::Changed { db: Db(3), key: key.into(), origin: 0 };
        EventRecord { index: LogIndex(index), class: CLASSES, what }
    }

    fn with(record: impl IntoIterator<Item = EventRecord>, complete_upto: u64, read: u64) -> State {
        let mut state = State { complete_upto: LogIndex(complete_upto), ..State::default() };
        let reader =
            Reader { classes: CLASSES, upto: LogIndex(read), heard_at: Instant::from_nanos(0) };
        state.readers.insert(NodeId(2), reader);
        state.records.extend(record);
        state.bytes = state.records.iter().map(EventRecord::len_bytes).sum();
        state
    }

    /// Returns the entry indexes in a page, and the last entry that it covers.
    fn page_indexes(state: &State, classes: EventClasses, upto: u64) -> (Vec<u64>, u64) {
        let page = state.page(classes, LogIndex(upto));
        let page = FeedPage::decode(&page).expect("well-formed");
        (page.items.iter().map(|item| item.index.0).collect(), page.upto.0)
    }

    #[test]
    fn pages_hold_complete_entries_after_the_cursor() {
        let state = with([3, 3, 5, 8].map(|index| changed(index, b"key")), 7, 0);
        assert_eq!(
            page_indexes(&state, CLASSES, 0),
            (vec![3, 3, 5], 7),
            "the eighth is half applied"
        );
        assert_eq!(page_indexes(&state, CLASSES, 3), (vec![5], 7));
        assert_eq!(page_indexes(&state, EventClasses::STRING, 0), (vec![], 7));
        assert_eq!(page_indexes(&state, CLASSES, 9), (vec![], 9), "another leader was further");
        let long = vec![b'k'; PAGE_BYTES / 2 + 1];
        let state = with([1, 1, 1, 2, 3].map(|index| changed(index, &long)), 3, 0);
        assert_eq!(page_indexes(&state, CLASSES, 0), (vec![1, 1, 1], 1));
        assert_eq!(page_indexes(&state, CLASSES, 1), (vec![2, 3], 3));
    }

    #[test]
    fn trimming_unread_events_records_a_gap() {
        let mut state = with((1..=4).map(|index| changed(index, b"key")), 4, 2);
        state.trim();
        assert_eq!((state.records.len(), state.since(CLASSES)), (2, LogIndex(0)));
        let long = vec![b'k'; BUFFER_BYTES_MAX / 4];
        let mut state = with((1..=5).map(|index| changed(index, &long)), 5, 0);
        state.trim();
        assert_eq!((state.records.len(), state.since(CLASSES)), (3, LogIndex(2)));
        state.readers.clear();
        state.trim();
        assert_eq!((state.records.len(), state.bytes), (0, 0));
    }
}
