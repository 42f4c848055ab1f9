//! Crash recovery: opens the pool's last checkpoint and replays the later log entries.
//!
//! Recovery time does not depend on the data size: the pool opens in place, and the log holds at
//! most two epochs of writes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Instant;

use cairn_config::Durability;
use cairn_engine::{Engine, read_shard_map};
use cairn_host::{clock, entropy, host, threads};
use cairn_protocol::ids::{LogIndex, NodeId, ShardId, Term};
use cairn_raft::types::{encode_applied_membership, is_only_member, voters};
use cairn_raft::vote::Vote;
use cairn_store::log::{Log, LogId, LogKind, LogOptions, Recovered};
use cairn_store::media::{Medium, medium_in};
use cairn_store::{Checkpointer, MemorySharing, Opened, PoolOptions, Store, pool_bytes};

use super::disk_budget::segment_bytes;
use super::pool_file::{LEFT, PoolFile, PoolLocation};
use super::replay::{Entries, IncompleteReplay, catch_up};
use crate::paging;

/// Returns the path of a shard's pool in `--dir`.
pub fn pool_path(dir: &Path, shard: ShardId) -> PathBuf {
    dir.join(format!("shard-{shard}.pool"))
}

/// Lists the pools in `dir` of all shards but the first.
pub fn other_pools(dir: &Path) -> Vec<(ShardId, PathBuf)> {
    let pools = shards_of(dir, ".pool").into_iter();
    pools.map(|shard| (shard, pool_path(dir, shard))).collect()
}

/// Returns the shards whose removal a crash interrupted.
pub fn left_pools(dir: &Path) -> Vec<ShardId> {
    shards_of(dir, &format!(".pool.{LEFT}"))
}

/// Returns the shards, except the first, that have a file with the suffix `end`.
fn shards_of(dir: &Path, end: &str) -> Vec<ShardId> {
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let number = |name: &str| name.strip_prefix("shard-")?.strip_suffix(end)?.parse().ok();
    let shards = files.filter_map(|file| number(file.file_name().to_str()?).map(ShardId));
    let mut shards: Vec<_> = shards.filter(|shard| *shard != ShardId::FIRST).collect();
    shards.sort();
    shards
}

/// The log's directory inside `--dir`.
pub const LOG_DIR: &str = "log";

/// The node id of a standalone node.
pub const STANDALONE_NODE: NodeId = NodeId(1);
/// The file that marks a restored directory, whose users may be newer than the node's ACL file.
pub const RESTORED: &str = "restored";

/// A shard's recovered state, from which its replica is started.
pub struct Recovery {
    /// The shard.
    pub shard: ShardId,
    /// The engine, after log replay.
    pub engine: Engine,
    /// The pool's location.
    pub location: Arc<dyn PoolLocation>,
    /// The pool's checkpointer.
    pub checkpointer: Checkpointer,
    /// The log.
    pub log: Arc<Log>,
    /// The log's storage type.
    pub log_medium: Medium,
    /// The recovery summary.
    pub found: RecoverySummary,
    /// Whether all writes of the previous run, even unsynced ones, are known to be present
    /// regardless of the boot id.
    pub has_all: bool,
}

/// A recovery summary, for the ready line and INFO.
#[derive(Clone, Debug, Default)]
pub struct RecoverySummary {
    /// Whether the pool was newly created.
    pub created: bool,
    /// The epoch that was opened.
    pub epoch: u64,
    /// Number of keys in all databases.
    pub keys: u64,
    /// Number of log entries replayed.
    pub replayed_entries: u64,
    /// Number of operations replayed.
    pub replayed_ops: u64,
    /// Bytes of the log that were read.
    pub scanned_bytes: u64,
    /// Warnings for the operator.
    pub notes: Vec<String>,
    /// The error that stopped replay, if any. The replica then serves only reads.
    pub halted: Option<String>,
}

/// Recovery options.
#[derive(Clone, Copy, Debug)]
pub struct Options<'a> {
    /// The node's directory, which must exist.
    pub dir: &'a Path,
    /// The shard to recover.
    pub shard: ShardId,
    /// The durability mode for file storage.
    pub durability: Durability,
    /// The memory limit, from which the pool's capacity is derived.
    pub capacity_bytes: u64,
    /// `None` on a standalone node, which replays its whole log. A member learns from its group
    /// which entries are committed.
    pub member: Option<Member>,
}

/// The identity of a group member.
#[derive(Clone, Copy, Debug)]
pub struct Member {
    /// The member's node id.
    pub node: NodeId,
    /// The hash key of a new pool. Equal on all members, because random picks depend on hash order.
    pub hash_key: [u64; 2],
}

/// An open pool and log that have not yet been checked against each other.
pub struct PoolAndLog {
    /// The pool's location.
    pub location: Arc<dyn PoolLocation>,
    /// The pool, its checkpointer and its state at opening.
    pub pool: (Store, Checkpointer, Opened),
    /// The log and its state at opening.
    pub log: (Arc<Log>, Recovered),
    /// The log's storage type.
    pub log_medium: Medium,
}

/// Opens the pool and the log, and replays.
///
/// # Errors
/// A message with the problem, its location and the remedy. The files are unchanged, except for
/// repairs made while opening.
pub fn recover(options: Options<'_>) -> Result<Recovery, String> {
    recover_with(options, |location, pool| location.open(pool))
}

/// Like [`recover`], for a member that should serve reads while its disk is busy.
/// [`super::threads::checkpointer::CheckpointerThread`] starts the pool's checkpointer later.
///
/// # Errors
/// As [`recover`].
pub fn recover_early(options: Options<'_>) -> Result<Recovery, String> {
    debug_assert!(options.member.is_some(), "a replay changes the pool at once");
    recover_with(options, PoolFile::open_early)
}

/// Recovers a further shard on the node's already open log. `pool` is opened unless given.
///
/// # Errors
/// As [`recover`].
pub fn recover_with_log(
    options: Options<'_>,
    pool: Option<OpenPool>,
    log: &Arc<Log>,
    log_medium: Medium,
) -> Result<Recovery, String> {
    let (location, pool) = pool.map_or_else(|| open_pool(&options, PoolFile::open), Ok)?;
    let shards = [(options.shard, log.shard(options.shard))].into();
    let recovered = Recovered { shards, ..Recovered::default() };
    resume(&options, PoolAndLog { location, pool, log: (Arc::clone(log), recovered), log_medium })
}

/// Recovers all shards of a stopped standalone node, in order.
///
/// # Errors
/// As [`recover`], or a shard's pool is missing.
pub fn recover_all(
    dir: &Path,
    durability: Durability,
    capacity_bytes: u64,
) -> Result<Vec<Recovery>, String> {
    let options = |shard| {
        let usable_bytes = std::fs::metadata(pool_path(dir, shard)).map_or(0, |meta| meta.len());
        let capacity_bytes = capacity_bytes.max(usable_bytes.saturating_mul(2));
        Options { dir, shard, durability, capacity_bytes, member: None }
    };
    let first = recover(options(ShardId::FIRST))?;
    let map = read_shard_map(&first.engine.store().view()).unwrap_or_default();
    let mut all = vec![first];
    for shard in map.shards.into_keys() {
        let pool = pool_path(dir, shard);
        if !pool.exists() {
            return Err(format!(
                "{} is missing, and held part of the data: restore the whole directory",
                pool.display()
            ));
        }
        all.push(recover_with_log(options(shard), None, &all[0].log, all[0].log_medium)?);
    }
    Ok(all)
}

fn recover_with(
    options: Options<'_>,
    open: impl FnOnce(&PoolFile, &PoolOptions) -> Result<(Store, Checkpointer, Opened), String>,
) -> Result<Recovery, String> {
    #[cfg(debug_assertions)]
    if let Some(word) = std::env::var_os("TEST_CAIRN_PANIC_AT") {
        cairn_engine::failpoint::panic_at(word.as_encoded_bytes());
    }
    let mut watch = Stopwatch(clock::now());
    let (location, pool) = open_pool(&options, open)?;
    watch.lap("pool opened");
    let log_medium = log_medium(&options, pool.0.mem_arc().medium())?;
    let (log, recovered) = open_log(&options, log_medium)?;
    watch.lap("log opened");
    let log = (Arc::new(log), recovered);
    resume(&options, PoolAndLog { location, pool, log, log_medium })
}

/// A pool's location, the pool, its checkpointer and its state at opening.
pub type OpenPool = (Arc<PoolFile>, (Store, Checkpointer, Opened));

/// Opens existing pools concurrently. Each of a standalone node's waits for three syncs. A member's
/// do not, and become writable later, as after [`recover_early`].
///
/// # Errors
/// As [`recover`].
pub fn open_pools(all: Vec<Options<'_>>) -> Result<BTreeMap<ShardId, OpenPool>, String> {
    let opened = threads::map_concurrently("cairn-open", all, |options| {
        let open = if options.member.is_some() { PoolFile::open_early } else { PoolFile::open };
        Ok((options.shard, open_pool(&options, open)?))
    });
    opened.into_iter().collect()
}

fn open_pool(
    options: &Options<'_>,
    open: impl FnOnce(&PoolFile, &PoolOptions) -> Result<(Store, Checkpointer, Opened), String>,
) -> Result<OpenPool, String> {
    let pool_path = pool_path(options.dir, options.shard);
    let usable_bytes = std::fs::metadata(&pool_path).map_or(0, |meta| meta.len());
    let pool_options = PoolOptions {
        // A lowered limit must not make replay reject writes acknowledged under the old one.
        capacity_bytes: pool_bytes(options.capacity_bytes).max(usable_bytes.saturating_mul(2)),
        new_hash_key: options
            .member
            .map_or_else(|| [entropy::random_u64(), entropy::random_u64()], |own| own.hash_key),
        new_uuid: entropy::random_16(),
    };
    let location = Arc::new(PoolFile::new(pool_path));
    let pool = open(&location, &pool_options)?;
    Ok((location, pool))
}

/// Checks that an opened pool and log match, and replays. The directory in `options` is only used
/// in messages.
///
/// # Errors
/// As [`recover`].
pub fn resume(options: &Options<'_>, pair: PoolAndLog) -> Result<Recovery, String> {
    let mut watch = Stopwatch(clock::now());
    let PoolAndLog { location, pool, log: (log, recovered), log_medium } = pair;
    let (mut store, checkpointer, mut opened) = pool;
    if store.is_placeholder() && options.member.is_none() {
        return Err(format!(
            "{} was discarded for a full sync that has not finished, and has no keys: start this \
             node in its cluster, or use another member's directory",
            location.describe()
        ));
    }
    if opened.read_only.is_none() && resume_savepoint(&mut store, &recovered, options.shard)? {
        opened.applied = store.applied();
        watch.lap("resumed from the previous process's state");
    }
    // The pool's membership is enough to tell whether this node is the only member. A membership
    // change is synced with all earlier entries, so a log that ends before the pool cannot hold a
    // newer one.
    let is_only = |own: Member| is_only_member(own.node, store.membership());
    let owes_nobody = options.member.is_none_or(is_only);
    check_pair(options, &*location, &opened, &recovered, &log, owes_nobody)?;
    let mut found = RecoverySummary {
        created: opened.created,
        epoch: opened.epoch.0,
        scanned_bytes: recovered.scanned_bytes,
        notes: notes(&opened, &recovered),
        ..RecoverySummary::default()
    };
    let mut engine = match options.shard {
        ShardId::FIRST => Engine::new(store),
        _ => Engine::for_data_shard(store),
    };
    engine.seed_key_versions(entropy::random_u64());
    if options.shard != ShardId::FIRST {
        engine.store_mut().set_memory_sharing(MemorySharing::Shared);
    }
    let alone = options.member.is_none();
    if alone {
        let pools = [engine.store().usage()];
        let cache_bytes = host::memory_bytes().filter(|bytes| !paging::fits(&pools, *bytes));
        engine.store().mem_arc().set_paged(cache_bytes);
        let (replayed, behind) =
            catch_up(&mut engine, Entries { log: &log, shard: options.shard }, &*location);
        (found.replayed_entries, found.replayed_ops) = (replayed.entries, replayed.ops);
        match behind {
            Some(IncompleteReplay::Refused(reason)) => return Err(reason),
            Some(IncompleteReplay::Halted(reason)) => found.halted = Some(reason),
            None => {}
        }
    }
    if let Some(reason) = opened.read_only {
        // The pool is read-only: replayed writes are visible to reads, but are never checkpointed.
        found.halted = Some(format!("{}: {reason}", location.describe()));
    }
    found.keys = engine.store().view().all_keys();
    if found.halted.is_none() {
        watch.lap(&format!("{} operations replayed", found.replayed_ops));
        // Size the pool for its memory limit. A standalone node is about to adopt the configured
        // limit, whereas a member's limit is set by its group.
        let store = engine.store_mut();
        let capacity_bytes = match store.limit_bytes() {
            // A new member may receive a pool that is full to its limit.
            0 => pool_bytes(options.capacity_bytes),
            _ if alone => store.capacity_under(options.capacity_bytes),
            limit_bytes => store.capacity_under(options.capacity_bytes.max(limit_bytes)),
        };
        store.set_capacity_bytes(capacity_bytes);
        if alone {
            make_sole_member(engine.store_mut(), &mut found)?;
        }
        engine.store_mut().enable_resume(boot_id());
    }
    Ok(Recovery {
        shard: options.shard,
        engine,
        location,
        checkpointer,
        log,
        log_medium,
        found,
        has_all: false,
    })
}

/// Resumes from the previous process's savepoint, if it is from this boot and the log covers it.
/// Otherwise returns false, and the pool stays at its checkpoint.
fn resume_savepoint(
    store: &mut Store,
    recovered: &Recovered,
    shard: ShardId,
) -> Result<bool, String> {
    let last = recovered.shards.get(&shard).and_then(|state| state.last);
    let Some(last) = last else { return Ok(false) };
    store.resume(boot_id(), (last.term, last.index)).map_err(|error| {
        format!(
            "{error}; start the node again: it will recover from the last checkpoint and the log"
        )
    })
}

/// Makes this node the only member: for a new pool, or for a member's data started standalone.
fn make_sole_member(store: &mut Store, found: &mut RecoverySummary) -> Result<(), String> {
    if is_only_member(STANDALONE_NODE, store.membership()) {
        return Ok(());
    }
    if !store.membership().is_empty() {
        found.notes.push(
            "this data belongs to a cluster member: all its log entries are treated as committed, \
             and this node continues standalone"
                .to_owned(),
        );
    }
    let alone = voters([(STANDALONE_NODE, String::new())]);
    // Supersedes any membership in the log.
    let (term, index) = store.applied();
    let bytes = encode_applied_membership(LogId::new(term, index), &alone);
    store.set_membership(&bytes).map_err(|error| error.to_string())
}

/// Logs the duration of each startup step at debug level.
struct Stopwatch(Instant);

impl Stopwatch {
    fn lap(&mut self, what: &str) {
        let us = clock::nanos_since(self.0) / 1000;
        tracing::debug!("{what} in {us} us");
        self.0 = clock::now();
    }
}

/// Returns the log's storage type, from its own directory: the pool may be a device, and either may
/// be a separate mount.
fn log_medium(options: &Options<'_>, pool: Medium) -> Result<Medium, String> {
    let dir = options.dir.join(LOG_DIR);
    let place = if dir.is_dir() { dir.as_path() } else { options.dir };
    let medium = medium_in(place).map_err(|error| error.to_string())?;
    if medium == Medium::Tmpfs && pool != Medium::Tmpfs {
        return Err(format!(
            "{} is in volatile memory but the pool is not: a reboot would lose the log and make \
             the pool unusable; put --dir on a persistent file system",
            place.display()
        ));
    }
    Ok(medium)
}

fn open_log(options: &Options<'_>, medium: Medium) -> Result<(Log, Recovered), String> {
    let kind = match (medium, options.durability) {
        (Medium::Dax, _) => LogKind::Dax,
        (Medium::Tmpfs, _) => LogKind::Memory,
        (_, Durability::Always) => LogKind::File,
        (_, Durability::EverySec) => LogKind::FileEverySec,
    };
    let mut log_options = LogOptions::new(options.dir, kind);
    log_options.uuid = entropy::random_16();
    log_options.boot_id = boot_id();
    if let Ok(room) = host::disk_space(options.dir) {
        log_options.segment_bytes =
            segment_bytes(room, (medium == Medium::Tmpfs).then_some(options.capacity_bytes));
    }
    Log::open(&log_options).map_err(|error| error.to_string())
}

/// Replaces the log in `dir` with an empty one, in which each shard continues after the given entry.
///
/// # Errors
/// The storage failed.
pub fn create_log(
    dir: &Path,
    capacity_bytes: u64,
    node: NodeId,
    ends: &[(ShardId, LogId)],
) -> Result<(), String> {
    let old = dir.join(LOG_DIR);
    if old.exists() {
        std::fs::remove_dir_all(&old).map_err(|error| format!("{}: {error}", old.display()))?;
    }
    let (shard, durability) = (ShardId::FIRST, Durability::Always);
    let options = Options { dir, shard, durability, capacity_bytes, member: None };
    let (log, _) = open_log(&options, medium_in(dir).map_err(|error| error.to_string())?)?;
    for &(shard, end) in ends {
        log.purge(shard, end).map_err(|error| error.to_string())?;
        let term = Term(end.term.0.saturating_add(1));
        let vote = Vote { term, node, committed: false, boot_id: boot_id() };
        // Closing the log reports any error.
        log.save_vote(shard, &vote.encode(), Box::new(drop));
    }
    log.close().map_err(|error| error.to_string())
}

/// Checks that pool and log match, since either alone would silently lose acknowledged writes.
/// `owes_nobody`: no other node relies on this node's log.
fn check_pair(
    options: &Options<'_>,
    location: &dyn PoolLocation,
    opened: &Opened,
    recovered: &Recovered,
    log: &Log,
    owes_nobody: bool,
) -> Result<(), String> {
    let (dir, pool, shard) = (options.dir.display(), location.describe(), options.shard);
    let (term, applied) = opened.applied;
    let last = match pairing(opened.applied, recovered, shard) {
        Pairing::Consistent => {
            location.clear_install_marker();
            return Ok(());
        }
        Pairing::PoolTooOld { first } => {
            return Err(format!(
                "the pool {pool} holds entries up to {applied}, the log {dir}/log only \
                 those from {first}: the pool is missing or older than its log; restore both from \
                 one backup (without one, `cairn repair` shows what can be kept)"
            ));
        }
        Pairing::LogTooShort { last } => last,
    };
    let is_lost = owes_nobody && options.durability == Durability::EverySec && !recovered.created;
    if is_lost || location.is_installed_snapshot(opened.applied) {
        // Make the log continue after the pool's last entry. Either the unsynced log tail was lost
        // after the pool was synced, or a snapshot was installed and the log was not purged yet.
        log.purge(shard, LogId::new(term, applied)).map_err(|error| error.to_string())?;
        return match options.member {
            None if log.vote(shard).is_none() => record_term(log, shard, term),
            _ => Ok(()),
        };
    }
    let remedy = match owes_nobody {
        true if recovered.created => {
            "restore both from one backup; without one, `cairn repair` continues with what the \
             pool holds"
        }
        true => {
            "restore both from one backup, or start with --durability everysec once to discard \
             what the log held"
        }
        // The lost log held entries and votes that other members rely on.
        false => {
            "start with an empty --dir, and it joins again as a new member; only if no other \
             member has the data any more, remove node.json instead and start this node \
             standalone, with --durability everysec"
        }
    };
    Err(format!(
        "the log {dir}/log ends at entry {last}, the pool {pool} holds entries up to {applied}: \
         the log was removed or belongs to another pool; {remedy}"
    ))
}

/// Records the pool's last term in a standalone node's new log, so that it never leads in an
/// earlier term.
fn record_term(log: &Log, shard: ShardId, term: Term) -> Result<(), String> {
    let vote = Vote { term, node: STANDALONE_NODE, committed: false, boot_id: boot_id() };
    let (tell, told) = mpsc::channel();
    let done = Box::new(move |saved| {
        // The receiver is awaited below.
        let _ = tell.send(saved);
    });
    log.save_vote(shard, &vote.encode(), done);
    let saved = told.recv().map_err(|error| error.to_string())?;
    saved.map_err(|error| error.to_string())
}

/// Whether a pool and a log match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pairing {
    /// The log has all entries after the pool's last.
    Consistent,
    /// Entries are missing between the pool and the log.
    PoolTooOld {
        /// The log's first index.
        first: LogIndex,
    },
    /// The pool is ahead of the log's end.
    LogTooShort {
        /// The log's last index.
        last: LogIndex,
    },
}

/// Checks a pool's applied index against the range of the shard's log.
pub fn pairing((_, applied): (Term, LogIndex), recovered: &Recovered, shard: ShardId) -> Pairing {
    let state = recovered.shards.get(&shard).cloned().unwrap_or_default();
    let last = state.last.map_or(LogIndex(0), |last| last.index);
    let first_needed = LogIndex(applied.0 + 1);
    if last > applied && state.first.is_none_or(|first| first > first_needed) {
        let first = state.first.unwrap_or(LogIndex(last.0 + 1));
        return Pairing::PoolTooOld { first };
    }
    if last >= applied { Pairing::Consistent } else { Pairing::LogTooShort { last } }
}

fn notes(opened: &Opened, recovered: &Recovered) -> Vec<String> {
    let cut = recovered.cut.as_ref().map(|cut| {
        format!(
            "{}: an incomplete batch at byte {} was truncated; it was never acknowledged",
            cut.file, cut.offset
        )
    });
    opened.note.clone().into_iter().chain(cut).collect()
}

/// Returns the machine's boot id, or zeros if unavailable.
pub fn boot_id() -> [u8; 16] {
    let digits = host::boot_id().replace('-', "");
    u128::from_str_radix(&digits, 16).map(u128::to_be_bytes).unwrap_or_default()
}
