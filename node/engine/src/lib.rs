//! What it means: Redis data types and commands as a deterministic state machine over the store.
//!
//! [`Engine::apply`] executes one replicated operation, [`Engine::read`] one command that only
//! reads; both write the reply Redis 7.2 would give. Results depend on the content of the store,
//! on the time and the seed that came with the operation, and on nothing else: no clock, no
//! randomness, no machine float, no order that two replicas could see differently. What is not
//! replicated, the record of use ([`Recency`]), only reads look at.
//!
//! Rooms, bottom up: `data` knows how values are kept, `keyspace` which keys exist at a given
//! time, `commands` what each command does with them, `apply` and `read` are the doors. `rdb` stands
//! by itself: it reads and writes Redis's serialisation of values. Imports cairn-protocol and
//! cairn-store; never knows sockets, threads, the log, or who asks.
#![forbid(unsafe_code)]

mod admission;
mod apply;
mod awaited;
mod census;
mod commands;
mod data;
mod databases;
mod effects;
mod effort;
mod entry;
mod estimate;
mod events;
mod eviction;
mod expiry;
mod export;
mod failure;
mod fetch;
mod keyspace;
mod long;
mod member_numbers;
mod moving;
pub mod rdb;
mod read;
mod recency;
mod reclaim;
#[cfg(test)]
mod recordings;
mod rehearsal;
mod running;
pub mod script;
mod search;
mod seed;
mod shard_map;
mod state;
pub mod system;
mod transaction;
#[cfg(debug_assertions)]
#[doc(hidden)]
pub mod trap;
mod units;
mod unread;
mod void;
mod watch;

pub use admission::margin::{Forecast, Outlook, can_be_tried, forks};
pub use admission::trial::Shortage;
pub use apply::{At, ENGINE_VERSION, ENGINE_VERSION_USUAL, Engine, FOURTH_ENGINE};
pub use awaited::Place;
pub use census::Census;
pub use commands::artifacts::{ArtifactStep, LOST_ARTIFACT};
pub use commands::databases::internal::DatabaseChange;
pub use commands::internal::{
    LOST_STAGE, Piece, denied_by, encode_clock, encode_deny, encode_drop_stages, encode_evict,
    encode_expire, encode_expire_fields, encode_fill_limit, encode_limits, encode_memory,
    encode_reclaim, encode_stage, encode_upgrade,
};
pub use commands::keys::{slots_in, type_name};
pub use commands::object::encoding_name;
pub use commands::snapshots::KEEPS_USERS;
pub use data::limits::{FIRST_LATE_LIMIT, LIMITS, Limit, LimitKind, Limits};
pub use databases::may_use_by_reading;
pub use effects::Effects;
pub use effort::{is_wide, is_wide_with};
pub use entry::{Applying, Executes, Unapplied, apply_entry};
pub use estimate::{Estimate, demand_at_most, spare_behind};
pub use events::{EventClasses, Events, Happened, Happening, Noted};
pub use eviction::{Eviction, EvictionPolicy, Going, Victims};
pub use expiry::has_passed;
pub use export::{Exported, export};
pub use failure::{Fatal, PANICKED, unless_panic};
pub use fetch::{Member, Prefetch, WINDOW, fetch_members, first_key, member_of};
pub use keyspace::{Lent, Touch};
pub use long::{LONG_OPERATIONS, Staged, encode_long, staged_by, staged_for};
pub use moving::{Bodies, Definitions, encode_changes, encode_families, encode_key};
pub use read::{read_lent, read_view};
pub use recency::{Recency, RecencyPolicy};
pub use reclaim::{Expired, PassedOver};
pub use rehearsal::{Asks, Rehearsal, Rights, Scripts, Stage, cached_scripts};
pub use running::Running;
pub use search::answer::Pages;
pub use search::backlog::Slice;
pub use search::check::{IndexReport, check_indexes};
pub use search::inquiry::{Inquiry, Progress};
pub use search::redefinition::{Order, Plan, Redefinition};
pub use search::survey::Survey;
pub use shard_map::{encode_shard_map, read_shard_map};
pub use state::{state_hash, value_hash};
pub use transaction::{Parts, Transaction, encode_exec};
pub use units::{
    Holding, Units, UnitsChange, databases_in, encode_put, encode_units, reaches_beyond,
};
pub use void::{Position, Void, VoidCause};
pub use watch::{Watch, Watches};
