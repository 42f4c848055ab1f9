//! Redis data types and commands as a deterministic state machine over the store.
//!
//! [`Engine::apply`] executes a replicated operation and [`Engine::read`] a read-only command; both
//! write the reply Redis 7.2 would give. Results depend only on the store's content and the
//! operation's timestamp and seed: never on a clock, randomness, platform-specific floats or an
//! order that could differ between replicas. Access metadata ([`Recency`]) is not replicated, so
//! only reads consult it.
//!
//! Each folder is a layer and imports only lower ones; `node/docs/ARCHITECTURE.md` lists the order.
//! The engine knows nothing of sockets, threads, the log or clients.
#![forbid(unsafe_code)]

mod base;
mod chores;
mod commands;
mod entry;
mod index;
mod keyspace;
mod observe;
mod query;
#[cfg(test)]
mod recordings;
mod rehearsal;
mod room;
pub mod script;
mod search;
mod transfer;
mod values;

pub use base::effects::Effects;
pub use base::expiry::has_passed;
pub use base::failure::{Fatal, PANICKED, unless_panic};
pub use base::seed::At;
#[cfg(debug_assertions)]
#[doc(hidden)]
pub use base::trap;
pub use base::version::LONG_OPERATIONS;
pub use base::version::{ENGINE_VERSION, ENGINE_VERSION_USUAL, FIFTH_ENGINE, FOURTH_ENGINE};
pub use chores::reclaim::{Expired, PassedOver};
pub use chores::slices::Slice;
pub use commands::artifacts::ArtifactStep;
pub use commands::databases::internal::DatabaseChange;
pub use commands::databases::names::{NamesChange, UNKNOWN_NAME, VACANT_NAME};
pub use commands::internal::{
    Piece, denied_by, encode_clock, encode_deny, encode_drop_stages, encode_evict, encode_expire,
    encode_expire_fields, encode_fill_limit, encode_limits, encode_memory, encode_reclaim,
    encode_stage, encode_upgrade, encode_upgrade_5,
};
pub use commands::keys::slots_in;
pub use commands::snapshots::{KEEPS_USERS, check_create, check_rollback};
pub use entry::allowance::{Allowance, TimeLimits, TimeRules};
pub use entry::applying::{Applying, Executes, Unapplied, apply_entry};
pub use entry::engine::Engine;
pub use entry::long::{Staged, encode_long, staged_by, staged_for};
pub use entry::once::{CLAIMED, REPLY_BYTES, encode_recall};
pub use entry::read::{read_lent, read_view};
pub use entry::transaction::{Parts, Transaction, encode_exec};
pub use entry::units::is_about_own_scripts;
pub use entry::void::{Position, Void, VoidCause};
pub use index::definition::with_approximation;
pub use keyspace::census::Census;
pub use keyspace::fetch::{
    Member, Prefetch, WINDOW, fetch_among, fetch_members, first_key, member_of,
};
pub use keyspace::names;
pub use keyspace::policy::EvictionPolicy;
pub use keyspace::receipts::{Kept, SHORT_REPLY_BYTES, tenant_receipt_bytes};
pub use keyspace::rules::may_use_by_reading;
pub use keyspace::shard_map::{decode_shard_map, encode_shard_map, read_shard_map};
pub use keyspace::staged::LOST_STAGE;
pub use keyspace::system;
pub use keyspace::tenants::tenant_bytes;
pub use keyspace::units::{
    Holding, Units, UnitsChange, are_all, databases_in, encode_put, encode_units, reaches_beyond,
};
pub use keyspace::{Lent, Touch};
pub use observe::awaited::KeyId;
pub use observe::events::{EventClasses, Events, Happened, Happening, Noted};
pub use observe::recency::{Recency, RecencyPolicy};
pub use observe::running::Running;
pub use observe::watch::{Watch, Watches};
pub use rehearsal::{Asks, Rehearsal, Rights, Scripts, Stage, cached_scripts, may_be_poll};
pub use room::effort::risk::{Risk, is_long_read};
pub use room::effort::{is_wide, is_wide_with};
pub use room::estimate::{Estimate, demand_at_most, spare_behind};
pub use room::eviction::{Eviction, Going, Victims};
pub use room::margin::{Forecast, Outlook, can_be_tried, forks, redefines};
pub use room::trial::Shortage;
pub use search::answer::Pages;
pub use search::check::{IndexReport, check_indexes};
pub use search::inquiry::{Inquiry, Progress};
pub use search::redefinition::{Order, Plan, Redefinition};
pub use search::survey::Survey;
pub use transfer::export::{ExportOptions, Exported, export};
pub use transfer::moving::{
    Bodies, Definitions, encode_changes, encode_families, encode_key, encode_receipts,
};
pub use transfer::state_hash::{state_hash, value_hash};
pub use values::limits::{FIRST_LATE_LIMIT, LIMITS, Limit, LimitKind, Limits};
pub use values::rdb;
