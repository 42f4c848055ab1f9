//! The storage layer: media, pool, allocator, trie, B+tree and Raft log files. Contains the
//! workspace's only unsafe code.
//!
//! Uses no clock, randomness or sockets: times and seeds come in with each operation.
//!
//! Layers, bottom up: `layout` (on-disk formats) < `media` < `persist` < `alloc` < `heap` <
//! `btree`, `trie`, `types` < `blob` < `order`, `list` < `keyspace`, `databases`, `pool`,
//! `speculation` < `artifacts`, `limit`, `snapshot`, `compaction`, `check` < `transfer`. `log` and
//! `cells` build on `layout` and `media`; `binary_dot_product` and `vectors` are independent;
//! `fuzzing` is on top.

#[cfg(test)]
extern crate self as cairn_store;

pub mod alloc;
pub mod artifacts;
pub mod binary_dot_product;
pub mod blob;
pub mod btree;
pub mod check;
pub mod collection;
pub mod compaction;
mod compat;
mod cpu_ticks;
pub mod databases;
pub mod error;
#[cfg(test)]
mod flush_counts;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
pub mod hash;
pub mod heap;
pub mod keyspace;
#[cfg(debug_assertions)]
#[doc(hidden)]
pub mod kill_points;
pub mod layout;
mod limit;
pub mod list;
pub mod log;
mod malloc;
pub mod media;
pub mod order;
pub mod persist;
pub mod pool;
mod positional_access;
mod resume;
mod rewind;
mod shared_atomics;
pub mod snapshot;
mod speculation;
pub mod transfer;
pub mod trie;
mod types;
mod undo;
pub mod vectors;

pub use alloc::space::{Demand, FreeSpace, SpaceReserve};
pub use alloc::{Leaked, Usage};
pub use blob::{Encoding, LargeValue, Meta, Record, Type, Value, ValueId};
pub use collection::{Edit, PACKED_MAX_BYTES, STREAM_WORDS, Tree};
pub use compaction::{Compaction, CompactionProgress, CompactionStats};
pub use cpu_ticks::ticks;
pub use databases::{DbInfo, Role, Rules, Schedule, TableSums};
pub use error::{Corrupt, Result, StoreError};
pub use keyspace::{
    CURSOR_HASH_BITS, Change, Db, EachChange, EachDifference, ExpiryEntry, Key, Lookup,
    SlotWeights, View, cursor_at,
};
pub use limit::{limit_within, pool_bytes};
pub use list::SeekResult;
pub use malloc::reuse_long_buffers;
pub use order::Bound;
pub use pool::{Checkpointer, DurableEpoch, Opened, Pin, PoolOptions, SealedEpoch, Store};
pub use positional_access::LocatedElements;
#[cfg(debug_assertions)]
#[doc(hidden)]
pub use resume::adopt_resume_copy;
pub use resume::resume_path;
pub use shared_atomics::{Bucket, Cells};
pub use snapshot::{Snapshot, SnapshotOutcome};
pub use transfer::{
    BackupError, BackupHeader, BackupReader, BackupWriter, Export, FrameWriter, Head, Import,
    Imported, TransferError,
};
pub use types::Trees;
