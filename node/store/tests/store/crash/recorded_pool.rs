//! A pool on a recording medium, and the states that it went through.

use super::content::{History, history};
use cairn_protocol::ids::{LogIndex, Term};
use cairn_store::media::{CrashMedia, Event, Granularity, HeapMedia, Pages, Replay, Trace};
use cairn_store::persist::Mem;
use cairn_store::{Checkpointer, Db, Encoding, Meta, PoolOptions, Store, StoreError, Type};
use std::sync::Arc;

pub const CAPACITY: u64 = 24 << 20;
pub const OPTIONS: PoolOptions =
    PoolOptions { capacity_bytes: CAPACITY, new_hash_key: [7, 11], new_uuid: [3; 16] };

/// A state that a crash may recover to.
#[derive(Clone, PartialEq)]
pub enum State {
    /// The pool does not exist yet.
    Nothing,
    /// A checkpointed epoch.
    Committed(Arc<History>),
    /// A checkpointed epoch, followed by a clean close.
    Closed(Arc<History>),
}

impl State {
    pub fn history(&self) -> Option<&Arc<History>> {
        match self {
            State::Nothing => None,
            State::Committed(history) | State::Closed(history) => Some(history),
        }
    }
}

/// A pool's trace, and the states that its marks refer to.
pub struct Scenario {
    pub name: &'static str,
    pub trace: Trace,
    pub states: Vec<State>,
}

pub struct RecordedPool {
    media: Arc<CrashMedia>,
    pub store: Store,
    checkpointer: Checkpointer,
    pub states: Vec<State>,
    index: u64,
}

pub fn meta(ty: Type) -> Meta {
    Meta { ty, encoding: Encoding::Raw, deadline_ms: None }
}

impl RecordedPool {
    /// Creates a pool on an empty medium.
    pub fn create(stride: u64) -> RecordedPool {
        let media = Arc::new(CrashMedia::new(CAPACITY, Granularity::CacheLine, 1));
        media.record(stride);
        media.mark(0, 0);
        let life = RecordedPool::open(media, State::Nothing);
        life.marked()
    }

    /// Opens a pool from a crash image.
    pub fn reopen(image: &Pages, stride: u64) -> RecordedPool {
        let heap = Arc::new(Mem::new(Box::new(HeapMedia::with_pages(image, CAPACITY))));
        let before = Store::open(heap, &OPTIONS).expect("an image that was judged sound").0;
        let before = Arc::new(history(&before).expect("likewise"));
        let media = Arc::new(CrashMedia::from_pages(image, CAPACITY, Granularity::CacheLine, 1));
        media.record(stride);
        media.mark(0, 0);
        RecordedPool::open(media, State::Committed(before)).marked()
    }

    fn open(media: Arc<CrashMedia>, before: State) -> RecordedPool {
        let mem = Arc::new(Mem::new(Box::new(media.clone())));
        let (store, checkpointer, opened) = Store::open(mem, &OPTIONS).unwrap();
        let now = State::Committed(Arc::new(history(&store).unwrap()));
        let mut states = vec![before];
        if states[0] != now {
            states.push(now);
        }
        RecordedPool { media, store, checkpointer, states, index: opened.applied.1.0 }
    }

    /// Marks the current state as durable.
    fn marked(self) -> RecordedPool {
        let last = self.states.len() - 1;
        self.media.mark(last, last);
        self
    }

    pub fn put(&mut self, name: &str, value: &[u8]) {
        let key = self.store.key(name.as_bytes());
        self.store.put(Db(0), &key, meta(Type::String), value).unwrap();
    }

    pub fn remove(&mut self, name: &str) {
        assert!(self.store.remove(Db(0), &self.store.key(name.as_bytes())).unwrap());
    }

    /// Creates a collection of `count` elements at key `name`.
    pub fn build(&mut self, name: &str, ty: Type, count: u32) {
        let key = self.store.key(name.as_bytes());
        let done = self.store.build(Db(1), &key, meta(ty), |edit| -> Result<(), StoreError> {
            for n in 0..count {
                let member = format!("member:{n}").into_bytes();
                match ty {
                    Type::ZSet => drop(edit.zset_put(&member, f64::from(n % 3))?),
                    Type::List => edit.list_push_back(&[&member[..], &[7; 90]].concat())?,
                    _ => drop(edit.put(&member, &[n as u8; 60])?),
                }
            }
            Ok(())
        });
        done.unwrap();
    }

    /// Writes a checkpoint.
    pub fn checkpoint(&mut self) {
        self.checkpoint_while(|_| {});
    }

    /// Writes a checkpoint, running `next` after the seal as a concurrent writer would.
    pub fn checkpoint_while(&mut self, next: impl FnOnce(&mut RecordedPool)) {
        self.index += 1;
        self.store.set_applied(Term(1), LogIndex(self.index), 1000 + self.index);
        let last = self.states.len() - 1;
        let Some(sealed) = self.store.seal() else { return };
        self.states.push(State::Committed(Arc::new(history(&self.store).unwrap())));
        self.media.mark(last, last + 1);
        next(self);
        let published = self.checkpointer.checkpoint(sealed).unwrap();
        self.media.mark(last + 1, last + 1);
        self.store.release(published);
    }

    pub fn sweep(&mut self) {
        while self.checkpointer.sweep(1).unwrap() {}
    }

    pub fn close(&mut self) {
        let last = self.states.len() - 1;
        let history = self.states[last].history().expect("a pool is there").clone();
        self.states.push(State::Closed(history));
        self.media.mark(last, last + 1);
        self.checkpointer.close().unwrap();
        self.media.mark(last + 1, last + 1);
    }

    /// Checkpoints, dies between storing the superblock and its fence, and reopens with all stores
    /// visible.
    pub fn checkpoint_and_die(self) -> RecordedPool {
        let RecordedPool { media, mut store, mut checkpointer, mut states, index } = self;
        store.set_applied(Term(1), LogIndex(index + 1), 1001 + index);
        let sealed = store.seal().expect("something was done");
        states.push(State::Committed(Arc::new(history(&store).unwrap())));
        let last = states.len() - 1;
        media.mark(last - 1, last);
        media.die_after(1);
        checkpointer.checkpoint(sealed).unwrap();
        media.revive();
        let mem = Arc::new(Mem::new(Box::new(media.clone())));
        let (store, checkpointer, opened) = Store::open(mem, &OPTIONS).unwrap();
        let index = opened.applied.1.0;
        RecordedPool { media, store, checkpointer, states, index }.marked()
    }

    pub fn end(self, name: &'static str) -> Scenario {
        Scenario { name, trace: self.media.take_trace(), states: self.states }
    }

    /// Returns the image of a crash in the last checkpoint, after all its data was written but
    /// before its superblock. This leaves the most unreferenced data.
    pub fn die_in_last_checkpoint(self) -> Pages {
        let trace = self.media.take_trace();
        let fences =
            trace.events.iter().enumerate().filter(|(_, event)| matches!(event, Event::Fence(..)));
        let fences: Vec<usize> = fences.map(|(at, _)| at).collect();
        let at = fences[fences.len() - 2];
        let mut replay = Replay::new(&trace, Granularity::Page, None);
        for _ in 0..at {
            replay.step();
        }
        let (mut image, _) = replay.durable();
        for (unit, versions) in replay.dirty() {
            replay.put(&mut image, unit, versions - 1, u64::MAX);
        }
        image
    }
}

impl RecordedPool {
    /// Simulates an immediate kill, in which all stores survive.
    pub fn die_at_once(self) -> Pages {
        let mem = self.store.mem_arc();
        Pages::of(mem.bytes(0, mem.media().len() as usize).unwrap())
    }
}
