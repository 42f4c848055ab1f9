//! The storage layer: media, pool, allocator, trie, B+tree and Raft log files. Contains the
//! workspace's only unsafe code.
//!
//! Uses no clock, randomness or sockets: times and seeds come in with each operation.
//!
//! Layers, bottom up: `layout` (on-disk formats) < `media` < `persist` < `alloc` < `heap` <
//! `btree`, `trie`, `types` < `blob` < `order`, `list` < `keyspace`, `databases`, `pool`,
//! `speculation` < `artifacts`, `limit`, `snapshot`, `compaction`, `check` < `transfer`. `log` and
//! `cells` build on `layout` and `media`; `signs` and `vectors` are independent; `fuzzing` is on
//! top.

#[cfg(test)]
extern crate self as cairn_store;

pub mod alloc;
pub mod artifacts;
pub mod blob;
pub mod btree;
mod cells;
pub mod check;
pub mod collection;
#[cfg(test)]
mod counts;
pub mod databases;
pub mod error;
pub mod evacuate;
pub mod fuzzing;
pub mod hash;
pub mod heap;
pub mod keyspace;
pub mod layout;
mod limit;
pub mod list;
pub mod log;
mod malloc;
pub mod media;
#[cfg(debug_assertions)]
#[doc(hidden)]
pub mod moments;
pub mod order;
pub mod persist;
mod placed;
pub mod pool;
mod resume;
mod rewind;
pub mod signs;
pub mod snapshot;
mod ticks;
pub mod transfer;
mod trial;
pub mod trie;
mod types;
mod undo;
pub mod vectors;

pub use alloc::room::{Demand, RoomLeft, Spare};
pub use alloc::{Leaked, Usage};
pub use blob::{Encoding, LongValue, Meta, Record, Type, Value, ValueId};
pub use cells::{Bucket, Cells};
pub use collection::{Edit, PACKED_MAX, STREAM_WORDS, Tree};
pub use databases::{Facts, Role, Rules, Schedule, TableSums};
pub use error::{Corrupt, Result, StoreError};
pub use evacuate::{Evacuated, Evacuation, Progress};
pub use keyspace::{
    CURSOR_HASH_BITS, Change, Db, Deadline, EachChange, EachDifference, Key, Lookup, SlotWeights,
    View, cursor_at,
};
pub use limit::{limit_within, pool_bytes};
pub use list::Sought;
pub use malloc::reuse_long_buffers;
pub use order::Bound;
pub use placed::Placed;
pub use pool::{Committer, Opened, Pin, PoolOptions, Published, Sealed, Store};
#[cfg(debug_assertions)]
#[doc(hidden)]
pub use resume::pass_off;
pub use resume::resume_path;
pub use snapshot::{Snapshot, SnapshotOutcome};
pub use ticks::ticks;
pub use transfer::{
    BackupAbout, BackupError, BackupReader, BackupWriter, Export, FrameWriter, Head, Import,
    Imported, TransferError,
};
pub use types::Trees;
