//! Buffers, settings and counters shared by the connections of one I/O thread.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use cairn_protocol::resp::Frames;
use rustls::ServerConnection;

use crate::ops::config::Settings;
use crate::ops::entropy::Seeds;
use crate::ops::metrics::ThreadMetrics as Stats;
use crate::routing::ShardRoute;
use crate::routing::follower_reads::ReadIndexes;
use crate::server::Shared;
use crate::server::clients::registry::Client;
use crate::server::clients::wake_list::WakeList;
use crate::server::connection::{CompletedRead, DetachedConnection, READ_BYTES};
use crate::server::net::buffer_cache::LargeBufferCache;
use crate::shard::batch::Submission;

/// Buffers with more capacity than this are not pooled with their set.
const KEEP_BYTES: usize = 1 << 20;

/// The maximum number and size of the lanes that a buffer set retains for reuse.
const KEEP_LANES: usize = 16;
const KEEP_LANE_BYTES: usize = 8 << 10;

/// Maximum number of idle buffer sets per thread.
const KEEP_SCRATCHES: usize = 64;

/// An accepted connection, to be handed to an I/O thread.
#[derive(Debug)]
pub struct Accepted {
    /// The non-blocking socket.
    pub stream: std::net::TcpStream,
    /// The TLS session, if any.
    pub tls: Option<Box<ServerConnection>>,
    /// The registry entry, created at accept time so that the client count is accurate.
    pub client: Arc<Client>,
}

/// A connection assigned to a thread.
#[derive(Debug)]
pub enum IncomingConnection {
    /// Newly accepted.
    New(Accepted),
    /// Moved from another thread.
    Moved(Box<DetachedConnection>),
}

/// Buffers that a connection borrows while it processes a batch.
#[derive(Debug, Default)]
pub(crate) struct Scratch {
    /// Raw input.
    pub input: Vec<u8>,
    /// The positions of the requests in `input`.
    pub frames: Frames,
    /// Replies to be sent.
    pub out: Vec<u8>,
    /// The pending batch.
    pub submission: Arc<Submission>,
    /// Whether the submission's batch is non-empty.
    pub pending: bool,
    /// Indexes of batched commands whose replies are dropped afterwards. Used only with several
    /// shards.
    pub muted: Vec<usize>,
    /// Parked batches for other shards.
    pub lanes: Vec<Lane>,
    /// The reply order, as pairs of a lane and an end index in that lane.
    pub order: Vec<(usize, usize)>,
    /// Empty submissions whose capacity later lanes reuse.
    spare: Vec<Arc<Submission>>,
    /// Read indexes for the current requests.
    pub read_indexes: ReadIndexes,
    /// The completed reads of the current run.
    pub(super) run: Vec<CompletedRead>,
}

/// The parked batch of one shard.
#[derive(Debug)]
pub(crate) struct Lane {
    pub way: ShardRoute,
    pub submission: Arc<Submission>,
    /// Indexes of the commands whose replies are discarded.
    pub muted: Vec<usize>,
}

impl Scratch {
    /// Whether replies are outstanding, so that later ones must wait.
    #[inline]
    pub fn is_busy(&self) -> bool {
        self.pending || !self.lanes.is_empty()
    }

    /// Parks the pending batch in the lane of `current`.
    pub fn park(&mut self, current: &ShardRoute) {
        let at = self.lanes.iter().position(|lane| lane.way.shard() == current.shard());
        let at = at.unwrap_or_else(|| {
            let (way, submission) = (current.clone(), self.spare.pop().unwrap_or_default());
            self.lanes.push(Lane { way, submission, muted: Vec::new() });
            self.lanes.len() - 1
        });
        let lane = &mut self.lanes[at];
        std::mem::swap(&mut lane.submission, &mut self.submission);
        std::mem::swap(&mut lane.muted, &mut self.muted);
        let upto = lane.submission.batch().len();
        match self.order.last_mut() {
            Some((last, before)) if *last == at => *before = upto,
            _ => self.order.push((at, upto)),
        }
        self.pending = false;
    }

    /// Resumes a shard's parked batch, if any.
    pub fn unpark(&mut self, way: &ShardRoute) {
        let lane = self.lanes.iter_mut().find(|lane| lane.way.shard() == way.shard());
        if let Some(lane) = lane {
            std::mem::swap(&mut lane.submission, &mut self.submission);
            std::mem::swap(&mut lane.muted, &mut self.muted);
            self.pending = !self.submission.batch().is_empty();
        }
    }

    /// Retains a finished lane's submission for reuse, if it is small.
    pub fn keep_spare(&mut self, submission: Arc<Submission>) {
        if self.spare.len() < KEEP_LANES && submission.batch().capacity_bytes() <= KEEP_LANE_BYTES {
            self.spare.push(submission);
        }
    }

    fn fresh() -> Box<Scratch> {
        Box::new(Scratch { input: Vec::with_capacity(READ_BYTES), ..Scratch::default() })
    }

    fn reset(&mut self, long_buffers: &LargeBufferCache) {
        if self.input.capacity() > KEEP_BYTES {
            long_buffers.keep(std::mem::take(&mut self.input));
        }
        if self.out.capacity() > KEEP_BYTES {
            self.out = Vec::new();
        }
        self.input.clear();
        self.out.clear();
        self.input.reserve(READ_BYTES);
        self.frames.clear();
        self.run.clear();
        self.read_indexes.clear();
        self.pending = false;
        self.muted.clear();
        self.lanes.clear();
        self.order.clear();
    }
}

/// State shared by the connections of one I/O thread.
#[derive(Debug)]
pub(crate) struct Thread {
    /// The thread's index.
    pub number: usize,
    pub shared: Arc<Shared>,
    pub stats: Arc<Stats>,
    settings: RefCell<Rc<Settings>>,
    settings_version: Cell<u64>,
    // Boxed so that a connection's future, which holds one while it works, stays small.
    #[allow(clippy::vec_box)]
    scratches: RefCell<Vec<Box<Scratch>>>,
    /// Number of buffer sets currently borrowed.
    scratches_taken: Cell<usize>,
    /// Reusable buffers for large requests.
    pub long_buffers: LargeBufferCache,
    seeds: RefCell<Seeds>,
    /// Subscribers to wake after this thread's connections have published.
    pub wake_list: WakeList,
    /// Round-robin counter for rebalancing connections.
    placed: Cell<usize>,
}

impl Thread {
    pub(crate) fn new(number: usize, shared: Arc<Shared>) -> Rc<Thread> {
        Rc::new(Thread {
            number,
            stats: shared.metrics.register_thread(),
            settings: RefCell::new(Rc::new(Settings::clone(&shared.config.get()))),
            settings_version: Cell::new(shared.config.version()),
            scratches: RefCell::default(),
            scratches_taken: Cell::new(0),
            long_buffers: LargeBufferCache::default(),
            seeds: RefCell::default(),
            wake_list: WakeList::default(),
            placed: Cell::new(number),
            shared,
        })
    }

    /// Returns the thread for the next rebalanced connection, round-robin.
    pub fn next_target_thread(&self) -> usize {
        let placed = self.placed.replace(self.placed.get().wrapping_add(1));
        placed % self.shared.io_threads.serving().max(1)
    }

    /// Returns this thread's copy of the settings, refreshed after a change. The copy avoids a
    /// contended reference count.
    pub fn settings(&self) -> Rc<Settings> {
        let version = self.shared.config.version();
        if self.settings_version.replace(version) != version {
            self.settings.replace(Rc::new(Settings::clone(&self.shared.config.get())));
        }
        Rc::clone(&self.settings.borrow())
    }

    /// Returns a seed for randomized reads, which are not replicated.
    pub fn next_seed(&self) -> u64 {
        self.seeds.borrow_mut().next_seed()
    }

    /// Borrows a set of buffers.
    pub fn take_scratch(&self) -> Box<Scratch> {
        self.scratches_taken.set(self.scratches_taken.get() + 1);
        self.scratches.borrow_mut().pop().unwrap_or_else(Scratch::fresh)
    }

    /// Whether a connection may hold its buffers across a yield. Sets beyond the pool's size would
    /// be reallocated each time.
    pub fn has_scratches_to_spare(&self) -> bool {
        self.scratches_taken.get() < KEEP_SCRATCHES
    }

    /// Drops buffers that must not be reused.
    pub fn drop_scratch(&self, scratch: Box<Scratch>) {
        self.scratches_taken.set(self.scratches_taken.get() - 1);
        drop(scratch);
    }

    /// Clears the buffers and returns them to the pool.
    pub fn put_scratch(&self, mut scratch: Box<Scratch>) {
        self.scratches_taken.set(self.scratches_taken.get() - 1);
        scratch.reset(&self.long_buffers);
        let mut scratches = self.scratches.borrow_mut();
        if scratches.len() < KEEP_SCRATCHES {
            scratches.push(scratch);
        }
    }
}
