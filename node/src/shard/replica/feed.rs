//! What happens to keys of a shard, kept for nodes that have no replica of it and want to tell their clients.
//!
//! Such a node reads it from the leader. All replicas keep the same, in the order of the log, from when the node
//! has told them: so it goes on with the next leader where the last one was silenced. While no node wants to know,
//! nothing is kept.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_engine::{Engine, EventClasses, Events, Happened, Happening, Noted};
use cairn_protocol::cluster::feed::{Item, What, encode_head};
use cairn_protocol::ids::{LogIndex, NodeId};
use cairn_store::Db;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::Replica;
use crate::raft::runtime::Instant;

/// Bytes that are kept for whoever reads them late; beyond that the oldest are dropped.
const KEPT_BYTES_MAX: usize = 16 << 20;
/// What is told at once, and the rest of the entry at its end.
const PAGE_BYTES: usize = 1 << 20;
/// For a node that has not been heard for so long nothing is kept any more.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// What has happened lately, and who reads it.
#[derive(Debug, Default)]
pub(super) struct Feed {
    state: Mutex<State>,
    /// Rings when there is more.
    news: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// What this node's own clients want to be told.
    own: EventClasses,
    readers: BTreeMap<NodeId, Reader>,
    /// For each kind that somebody reads, by its bit: the entry behind which all of it is kept.
    since: [LogIndex; 32],
    kept: VecDeque<Noted>,
    bytes: usize,
    /// All of this entry has been kept, and of those before it.
    whole: LogIndex,
}

/// What was known of a node that reads the feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    /// It reads the same as before.
    Same,
    /// It read other kinds of events.
    Other,
    /// Nothing, and so nothing was kept for it.
    New,
}

/// A node that reads it.
#[derive(Debug)]
struct Reader {
    classes: EventClasses,
    /// It has all up to this entry.
    upto: LogIndex,
    heard: Instant,
}

impl State {
    /// What any other node wants to be told.
    fn read_classes(&self) -> EventClasses {
        self.readers.values().fold(EventClasses::NONE, |all, reader| all.or(reader.classes))
    }

    /// Has the engine take note of what anybody wants to be told, and of nothing else.
    fn listen(&self, engine: &Engine) {
        // What scripts publish it notes anyway.
        let wanted = self.own.or(self.read_classes()).without(EventClasses::PUBLISHED);
        engine.watches().listen(wanted);
    }

    /// The entry behind which all of these kinds is kept.
    fn since(&self, classes: EventClasses) -> LogIndex {
        let since = bits(classes).map(|bit| self.since[bit]);
        since.max().unwrap_or_default()
    }

    /// Takes note that some of what these entries did is not kept.
    fn note_lost(&mut self, upto: LogIndex) {
        self.since.iter_mut().for_each(|since| *since = upto.max(*since));
    }

    /// Drops what all have, and the oldest where it is too much.
    fn trim(&mut self) {
        let read =
            self.readers.values().map(|reader| reader.upto).min().unwrap_or(LogIndex(u64::MAX));
        while let Some(first) = self.kept.front() {
            let (index, len_bytes) = (first.index, first.len_bytes());
            if index > read {
                if self.bytes <= KEPT_BYTES_MAX {
                    break;
                }
                self.note_lost(index);
            }
            self.bytes -= len_bytes;
            self.kept.pop_front();
        }
    }

    /// What is told to a node that knows all up to `upto`.
    fn page(&self, classes: EventClasses, upto: LogIndex) -> Vec<u8> {
        let (mut items, mut told) = (Vec::new(), upto.max(self.whole));
        let first = self.kept.partition_point(|noted| noted.index <= upto);
        let mut last = upto;
        for noted in self.kept.range(first..).take_while(|noted| noted.index <= self.whole) {
            if items.len() >= PAGE_BYTES && noted.index > last {
                told = last;
                break;
            }
            last = noted.index;
            if classes.contains(noted.class) {
                encode(noted, &mut items);
            }
        }
        [&encode_head(self.since(classes), told)[..], &items].concat()
    }
}

fn bits(classes: EventClasses) -> impl Iterator<Item = usize> {
    (0..32).filter(move |bit| classes.bits() & 1 << bit != 0)
}

fn encode(noted: &Noted, out: &mut Vec<u8>) {
    let db_bytes;
    let (what, name, rest) = match &noted.what {
        Happening::Event { name, db, key } => (What::Event(db.0), name.as_bytes(), &**key),
        Happening::Changed { db, key, origin } => {
            db_bytes = db.map(|db| db.0.to_le_bytes());
            (What::Changed(*origin), &**key, db_bytes.as_slice().as_flattened())
        }
        Happening::AllChanged(db) => (What::AllChanged(db.map(|db| db.0)), &[][..], &[][..]),
        Happening::Published { tenant, is_sharded, channel, payload } => {
            (What::Published(*is_sharded, *tenant), &**channel, &**payload)
        }
    };
    Item { what, class: noted.class.bits(), index: noted.index, name, rest }.encode(out);
}

/// What another node's replica has noted.
pub fn decode(item: &Item<'_>) -> Noted {
    let what = match item.what {
        What::Event(db) => {
            let name = String::from_utf8_lossy(item.name).into_owned().into();
            Happening::Event { name, db: Db(db), key: item.rest.into() }
        }
        What::Changed(origin) => {
            let db = item.rest.first_chunk().map(|bytes| Db(u64::from_le_bytes(*bytes)));
            Happening::Changed { db, key: item.name.into(), origin }
        }
        What::AllChanged(db) => Happening::AllChanged(db.map(Db)),
        What::Published(is_sharded, tenant) => Happening::Published {
            tenant,
            is_sharded,
            channel: item.name.into(),
            payload: item.rest.into(),
        },
    };
    Noted { index: item.index, class: EventClasses::from_bits(item.class), what }
}

impl Replica {
    /// Has what clients of this node want to be told noted from now on, beside what other nodes want.
    pub fn listen(&self, own: EventClasses) {
        let engine = self.read();
        let mut state = self.feed.state.lock();
        state.own = own;
        state.listen(&engine);
    }

    /// What clients of this node want to be told.
    pub fn listened(&self) -> EventClasses {
        self.feed.state.lock().own
    }

    /// The last entry of which not all is noted by who begins now.
    fn half_noted(&self, engine: &Engine) -> LogIndex {
        let (_, applied) = engine.store().applied();
        if self.progress.is_halfway.load(Ordering::Relaxed) { applied.next() } else { applied }
    }

    /// Takes note that a node reads the feed, and knows all up to `upto`.
    pub(crate) fn note_reader(
        &self,
        node: NodeId,
        classes: EventClasses,
        upto: Option<LogIndex>,
    ) -> Reading {
        let heard = self.executor.now();
        let reads_this = |reader: &&mut Reader| reader.classes == classes;
        if let Some(reader) = self.feed.state.lock().readers.get_mut(&node).filter(reads_this) {
            reader.heard = heard;
            reader.upto = upto.unwrap_or_default().max(reader.upto);
            return Reading::Same;
        }
        let engine = self.read();
        let mut state = self.feed.state.lock();
        let (begin, before) = (self.half_noted(&engine), state.read_classes());
        let reader = Reader { classes, upto: upto.unwrap_or_default(), heard };
        let is_new = state.readers.insert(node, reader).is_none();
        for bit in bits(classes.without(before)) {
            state.since[bit] = begin;
        }
        state.listen(&engine);
        if is_new { Reading::New } else { Reading::Other }
    }

    /// What is told next to a node that knows all up to `upto`; None: it begins now.
    pub(crate) fn feed_page(&self, classes: EventClasses, upto: Option<LogIndex>) -> Vec<u8> {
        let upto = upto.unwrap_or_else(|| self.applied());
        self.feed.state.lock().page(classes, upto)
    }

    /// Whether there is something for a node that knows all up to `upto`.
    pub(crate) fn has_news(&self, classes: EventClasses, upto: LogIndex) -> bool {
        let state = self.feed.state.lock();
        let first = state.kept.partition_point(|noted| noted.index <= upto);
        let mut news = state.kept.range(first..).take_while(|noted| noted.index <= state.whole);
        news.any(|noted| classes.contains(noted.class))
    }

    /// Ends once there is more to be told than when this was called.
    pub(crate) fn news(&self) -> Notified<'_> {
        self.feed.news.notified()
    }

    /// Takes what `events`, those of this replica, tell, for this node's clients; keeps it for other nodes.
    pub fn take_happened(&self, events: &Events) -> Happened {
        let is_read = !self.feed.state.lock().readers.is_empty();
        // What these entries did has been told by now.
        let whole = if is_read { self.read().store().applied().1 } else { self.applied() };
        let mut state = self.feed.state.lock();
        // Under the lock, so that nothing is taken unseen by who begins to read meanwhile.
        let happened = events.take();
        if state.readers.is_empty() {
            return happened;
        }
        let classes = state.read_classes();
        for noted in happened.happenings.iter().filter(|noted| classes.contains(noted.class)) {
            state.bytes += noted.len_bytes();
            state.kept.push_back(noted.clone());
        }
        if happened.lost > 0 {
            state.note_lost(happened.lost_upto);
        }
        state.whole = whole.max(state.whole);
        state.trim();
        drop(state);
        self.feed.news.notify_waiters();
        happened
    }

    /// Whether the end of an entry has yet to be kept: nobody rings when nothing more happens in it.
    pub fn feed_is_behind(&self) -> bool {
        let state = self.feed.state.lock();
        state.kept.back().is_some_and(|last| last.index > state.whole)
    }

    /// Keeps nothing more for nodes that have been silent for long.
    pub fn forget_silent_readers(&self) {
        let now = self.executor.now();
        let is_silent = |reader: &Reader| now - reader.heard > SILENCE_MAX;
        if !self.feed.state.lock().readers.values().any(is_silent) {
            return;
        }
        let engine = self.read();
        let mut state = self.feed.state.lock();
        state.readers.retain(|_, reader| !is_silent(reader));
        state.trim();
        state.listen(&engine);
    }
}

#[cfg(test)]
mod tests {
    use cairn_protocol::cluster::feed::Page;

    use super::*;

    const CLASSES: EventClasses = EventClasses::CHANGES;

    fn changed(index: u64, key: &[u8]) -> Noted {
        let what = Happening::Changed { db: Some(Db(3)), key: key.into(), origin: 0 };
        Noted { index: LogIndex(index), class: CLASSES, what }
    }

    fn with(noted: impl IntoIterator<Item = Noted>, whole: u64, read: u64) -> State {
        let mut state = State { whole: LogIndex(whole), ..State::default() };
        let reader =
            Reader { classes: CLASSES, upto: LogIndex(read), heard: Instant::from_nanos(0) };
        state.readers.insert(NodeId(2), reader);
        state.kept.extend(noted);
        state.bytes = state.kept.iter().map(Noted::len_bytes).sum();
        state
    }

    /// The entries that a page tells of, and up to which it does.
    fn told(state: &State, classes: EventClasses, upto: u64) -> (Vec<u64>, u64) {
        let page = state.page(classes, LogIndex(upto));
        let page = Page::decode(&page).expect("well-formed");
        (page.items.iter().map(|item| item.index.0).collect(), page.upto.0)
    }

    #[test]
    fn whole_entries_are_told_behind_the_last_that_was_heard() {
        let state = with([3, 3, 5, 8].map(|index| changed(index, b"key")), 7, 0);
        assert_eq!(told(&state, CLASSES, 0), (vec![3, 3, 5], 7), "the eighth is half applied");
        assert_eq!(told(&state, CLASSES, 3), (vec![5], 7));
        assert_eq!(told(&state, EventClasses::STRING, 0), (vec![], 7));
        assert_eq!(told(&state, CLASSES, 9), (vec![], 9), "another leader was further");
        let long = vec![b'k'; PAGE_BYTES / 2 + 1];
        let state = with([1, 1, 1, 2, 3].map(|index| changed(index, &long)), 3, 0);
        assert_eq!(told(&state, CLASSES, 0), (vec![1, 1, 1], 1));
        assert_eq!(told(&state, CLASSES, 1), (vec![2, 3], 3));
    }

    #[test]
    fn what_was_heard_is_dropped_and_what_was_not_shows_when_it_is() {
        let mut state = with((1..=4).map(|index| changed(index, b"key")), 4, 2);
        state.trim();
        assert_eq!((state.kept.len(), state.since(CLASSES)), (2, LogIndex(0)));
        let long = vec![b'k'; KEPT_BYTES_MAX / 4];
        let mut state = with((1..=5).map(|index| changed(index, &long)), 5, 0);
        state.trim();
        assert_eq!((state.kept.len(), state.since(CLASSES)), (3, LogIndex(2)));
        state.readers.clear();
        state.trim();
        assert_eq!((state.kept.len(), state.bytes), (0, 0));
    }
}
