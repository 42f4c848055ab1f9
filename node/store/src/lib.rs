//! The storage layer: media, pool, allocator, trie, B+tree and Raft log files. Contains the
//! workspace's only unsafe code.
//!
//! Uses no clock, randomness or sockets: times and seeds come in with each operation.
//!
//! Layers, bottom up: `layout` (on-disk formats) < `media` < `persist` < `alloc` < `heap` <
//! `btree`, `trie`, `value_types` < `blob` < `zset_order`, `list` < `keyspace`, `databases`, `pool`,
//! `speculation` < `artifacts`, `memory_limit`, `patch`, `snapshot`, `compaction`, `check` < `transfer`. `log` and
//! `shared_atomics` build on `layout` and `media`; `binary_dot_product`, `bit_unpacking` and
//! `dot_product` are independent; `fuzzing` is on top.

#[cfg(test)]
extern crate self as cairn_store;

pub mod alloc;
pub mod artifacts;
pub mod binary_dot_product;
pub mod bit_unpacking;
pub mod blob;
pub mod btree;
pub mod check;
pub mod collection;
pub mod compaction;
mod compat;
mod cpu_ticks;
pub mod databases;
pub mod dot_product;
pub mod error;
#[cfg(test)]
mod flush_count_tests;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
pub mod hash;
pub mod heap;
pub mod keyspace;
#[cfg(debug_assertions)]
#[doc(hidden)]
pub mod kill_points;
pub mod layout;
pub mod list;
pub mod log;
mod malloc;
pub mod media;
mod memory_limit;
mod paging;
mod patch;
pub mod persist;
pub mod pool;
mod positional_access;
mod resume;
pub mod reuseport;
mod rewind;
mod shared_atomics;
pub mod snapshot;
mod speculation;
pub mod transfer;
pub mod trie;
mod undo;
mod value_types;
pub mod zset_order;

pub use alloc::space_check::{Demand, FreeSpace, SpaceReserve};
pub use alloc::sparse::SPARSE_MARGIN_BYTES;
pub use alloc::{Leaked, Usage};
pub use blob::{Encoding, LargeValue, Meta, Record, Type, Value, ValueId};
pub use collection::{Edit, NameCursor, PACKED_MAX_BYTES, STREAM_WORDS, Tree};
pub use compaction::{Compaction, CompactionProgress, CompactionStats};
pub use cpu_ticks::ticks;
pub use databases::{DbInfo, Relatives, Role, Rules, Schedule, TableSums};
pub use error::{Corrupt, Result, StoreError};
pub use keyspace::{
    CURSOR_HASH_BITS, Change, CursorForm, Db, EachChange, EachDifference, ExpiryEntry, Key, Lookup,
    Reach, SlotWeights, View, cursor_at,
};
pub use list::SeekResult;
pub use malloc::{release_free_heap, reuse_long_buffers};
pub use memory_limit::{limit_within, pool_bytes};
pub use paging::{
    CACHED_ROW_BYTES_MAX, DIRECT_READ_BYTES_MIN, DirectCopy, MissingPages, release_idle_buffers,
};
pub use patch::{Patch, PatchHeader};
pub use pool::{
    Checkpointer, DurableEpoch, GarbageMark, MemorySharing, Opened, Pin, PoolOptions, SealedEpoch,
    Store,
};
pub use positional_access::LocatedElements;
#[cfg(debug_assertions)]
#[doc(hidden)]
pub use resume::adopt_resume_copy;
pub use resume::resume_path;
pub use shared_atomics::{Bucket, Cells};
pub use snapshot::{Snapshot, SnapshotOutcome};
pub use transfer::{
    BackupError, BackupHeader, BackupReader, BackupWriter, EachRange, Export, FrameWriter, Head,
    Import, Imported, Partial, SlabIndex, TransferError,
};
pub use value_types::Trees;
pub use zset_order::Bound;
