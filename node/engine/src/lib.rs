//! Redis data types and commands as a deterministic state machine over the store.
//!
//! [`Engine::apply`] executes a replicated operation and [`Engine::read`] a read-only command; both
//! write the reply Redis 7.2 would give. Results depend only on the store's content and the
//! operation's timestamp and seed: never on a clock, randomness, platform-specific floats or an
//! order that could differ between replicas. Access metadata ([`Recency`]) is not replicated, so
//! only reads consult it.
//!
//! Each folder is a layer and imports only lower ones; `docs/internals/ARCHITECTURE.md` lists the order.
//! The engine knows nothing of sockets, threads, the log or clients.
#![forbid(unsafe_code)]

mod base;
mod capacity;
mod commands;
mod entry;
mod index;
mod keyspace;
mod maintenance;
mod observe;
mod query;
#[cfg(test)]
mod recorded_replies;
#[cfg(test)]
mod script_tests;
mod search;
mod speculation;
mod transfer;
mod values;

pub use base::compat::{ENGINE_V4, ENGINE_V5, ENGINE_V6, ENGINE_VERSION, ENGINE_VERSION_OLDEST};
pub use base::effects::Effects;
pub use base::expiry::{exists_at, has_passed};
#[cfg(debug_assertions)]
#[doc(hidden)]
pub use base::failpoint;
pub use base::failure::{Fatal, PANICKED, catch_panic};
pub use base::seeded_rng::OpEnv;
pub use capacity::effort::risk::{Risk, is_slow_read};
pub use capacity::effort::{is_amplifying, is_amplifying_command};
pub use capacity::eviction::{ColdSample, ColdSearch, Evictable, EvictingKeys, Eviction, Victims};
pub use capacity::limit_forecast::{Forecast, ForecastContext, can_speculate, forks, redefines};
pub use capacity::space_estimate::{Estimate, demand_at_most, required_reserve};
pub use capacity::speculation::Shortage;
pub use commands::artifacts::ArtifactStep;
pub use commands::cross_shard::{Exported, check_export_size, encode_reserve};
pub use commands::databases::internal::DatabaseChange;
pub use commands::databases::names::{NamesChange, UNKNOWN_NAME, VACANT_NAME};
pub use commands::databases::settings::parse_default;
pub use commands::internal::{
    StageChunk, denied_by, encode_clock, encode_deny, encode_drop_stages, encode_evict,
    encode_expire, encode_expire_fields, encode_fill_limit, encode_limits, encode_memory,
    encode_reclaim, encode_shared_limit, encode_stage, encode_upgrade, encode_upgrade_5,
    encode_upgrade_6,
};
pub use commands::keys::{MergedPage, merge_scan_parts, parse_slots_reply, scan_slot};
pub use commands::snapshots::{check_create, check_rollback};
pub use commands::sort::looked_up_keys;
pub use entry::abort::{AbortCause, AbortedOp, OpPosition};
pub use entry::applying::{ApplyError, EntryApplier, OpExecutor, apply_entry};
pub use entry::command_limits::{CommandLimits, TimeLimits, TimeRules};
pub use entry::cross_shard::{PART_BYTES_MAX, stored_part};
pub use entry::engine::Engine;
pub use entry::exactly_once::{CLAIMED, REPLY_BYTES, encode_recall};
pub use entry::large_ops::{StagedOps, encode_staged_ref, staged_by, staged_for};
pub use entry::ownership::is_tenant_scripting;
pub use entry::read::{read_view, read_zero_copy};
pub use entry::transaction::{ReplyParts, Transaction, encode_exec};
pub use index::definition::with_approximation;
pub use keyspace::coverage::covers_database;
pub use keyspace::database_rules::{db_expiry_ms, may_access_without_write};
pub use keyspace::dedup::{SMALL_REPLY_BYTES, SavedOutcome, tenant_dedup_bytes};
pub use keyspace::event_log::selectable_name;
pub use keyspace::eviction_policy::EvictionPolicy;
pub use keyspace::imported_accesses::append_accesses;
pub use keyspace::key_counts::KeyCounts;
pub use keyspace::locks::{LockName, Locks, PreparedPart};
pub use keyspace::ownership::{
    UnitState, Units, UnitsChange, cross_shard_error, databases_in, encode_put, encode_unit,
    encode_units, encode_units_under, is_shardable,
};
pub use keyspace::page_lookups::{add_lookups, add_lookups_of_ops};
pub use keyspace::policies::{Defaults, PROTECTED_POLICY, Policy, remote_bytes};
pub use keyspace::prefetch::{
    Member, PREFETCH_WINDOW, Prefetch, fetch_members, first_key, member_of, prefetch_across_shards,
};
pub use keyspace::shard_map::{decode_shard_map, encode_shard_map, read_shard_map};
pub use keyspace::staged_arguments::LOST_STAGE;
pub use keyspace::system_records;
pub use keyspace::tenants::tenant_bytes;
pub use keyspace::transaction_records::stored_decisions;
pub use keyspace::{Touch, ZeroCopyReply};
pub use keyspace::{database_names, tenant_databases};
pub use maintenance::active_expiry::{Expired, ExpiryCursor};
pub use maintenance::backfill::BackfillBatch;
pub use maintenance::ttl_extension::{OfflinePool, TtlExtension};
pub use observe::blocking_keys::KeyId;
pub use observe::command_samples::CommandSamples;
pub use observe::events::{EventBatch, EventClasses, EventPayload, EventRecord, Events};
pub use observe::key_versions::ChangeMark;
pub use observe::recency::{Recency, RecencyPolicy};
pub use observe::running_script::RunningScript;
pub use observe::watch::{Watch, Watches};
pub use search::answer::Pages;
pub use search::distributed::{DistributedSearch, SearchProgress};
pub use search::index_lookup::IndexSurvey;
pub use search::verify_indexes::{IndexReport, check_indexes};
pub use speculation::{
    AS_EVALUATED, DirectEnv, NOT_LOCAL, PermissionCheck, ScriptEnv, ScriptPermissions,
    ScriptRequest, Scripts, Speculation, cached_scripts, library_codes, may_be_poll,
    stored_script_names,
};
pub use transfer::migration::{
    Definitions, MigrationSink, encode_changes, encode_dedup_records, encode_families, encode_key,
};
pub use transfer::rdb_export::{
    ExportOptions, ExportStats, IMPORT_LEDGER, Omitted, Server, export,
};
pub use transfer::shared_definitions::{FunctionRecords, check_policy_change, try_index_change};
pub use transfer::state_hash::{state_hash, value_hash};
pub use transfer::temporary_pool::TemporaryPool;
pub use values::encoding_limits::{LIMITS, Limit, LimitKind, Limits};
pub use values::rdb;
