//! From what lies on the medium to a replica that can lead: the pool's last committed epoch, and on
//! top of it every entry of the log that is not in there.
//!
//! Nothing here is proportional to the data: the pool opens as it is, and the log holds what two
//! epochs wrote at most.

use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Instant;

use cairn_engine::{Engine, read_shard_map};
use cairn_protocol::ids::{LogIndex, NodeId, ShardId, Term};
use cairn_store::log::{Log, LogId, LogKind, LogOptions, Recovered};
use cairn_store::media::{Medium, medium_in};
use cairn_store::{Committer, Db, Opened, PoolOptions, Store, pool_bytes};

use super::pool_file::{LEFT, PoolFile, PoolLocation};
use super::replay::{Behind, Entries, catch_up};
use super::shares::segment_bytes;
use crate::ops::config::Durability;
use crate::ops::{clock, entropy, host};
use crate::raft::types::{encode_applied_membership, is_only_member, voters};
use crate::raft::vote::Vote;

/// Where the pool of a shard lies inside `--dir`.
pub fn pool_path(dir: &Path, shard: ShardId) -> PathBuf {
    dir.join(format!("shard-{shard}.pool"))
}

/// The pools of other shards than the first inside `--dir`.
pub fn other_pools(dir: &Path) -> Vec<(ShardId, PathBuf)> {
    let pools = shards_of(dir, ".pool").into_iter();
    pools.map(|shard| (shard, pool_path(dir, shard))).collect()
}

/// The shards whose replica was left inside `--dir` when its node died.
pub fn left_pools(dir: &Path) -> Vec<ShardId> {
    shards_of(dir, &format!(".pool.{LEFT}"))
}

/// The shards but the first that have a file whose name ends so.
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

/// A lone node's id in its group.
pub const LONE_NODE: NodeId = NodeId(1);
/// The file that marks a restored directory until a node has served it.
pub const RESTORED: &str = "restored";

/// What is open and replayed, before the replica exists.
pub struct Recovery {
    /// Whose data it is.
    pub shard: ShardId,
    /// The engine at the last entry of the log.
    pub engine: Engine,
    /// Where its pool lies.
    pub location: Arc<dyn PoolLocation>,
    /// Commits its epochs.
    pub committer: Committer,
    /// The log.
    pub log: Arc<Log>,
    /// What the log lies on.
    pub log_medium: Medium,
    /// What was there.
    pub found: Found,
    /// The last run's writes are known to be here, synced or not, whatever the machine's boot id says.
    pub has_all: bool,
}

/// What recovery found, for the ready line and INFO.
#[derive(Clone, Debug, Default)]
pub struct Found {
    /// The pool was created now.
    pub created: bool,
    /// The epoch that was opened.
    pub epoch: u64,
    /// Keys in all databases.
    pub keys: u64,
    /// Entries that were applied.
    pub replayed_entries: u64,
    /// Operations in them.
    pub replayed_ops: u64,
    /// Bytes of the log that were read.
    pub scanned_bytes: u64,
    /// What an operator should know.
    pub notes: Vec<String>,
    /// Why the rest of the log could not be applied: only reads are served.
    pub halted: Option<String>,
}

/// How to recover.
#[derive(Clone, Copy, Debug)]
pub struct Options<'a> {
    /// The node's directory, which exists.
    pub dir: &'a Path,
    /// The shard.
    pub shard: ShardId,
    /// When a write is durable on files.
    pub durability: Durability,
    /// What the pool may take.
    pub capacity_bytes: u64,
    /// None: the log's entries are this node's to apply. A member of a group learns from the others
    /// which of them are.
    pub member: Option<Member>,
}

/// Who a member of a group is.
#[derive(Clone, Copy, Debug)]
pub struct Member {
    /// Its id.
    pub node: NodeId,
    /// What a new pool of it hashes with, the same on all members: what is drawn goes by the order of
    /// hashes.
    pub hash_key: [u64; 2],
}

/// A pool and a log that were opened and are not known yet to belong together.
pub struct Pair {
    /// Where the pool lies.
    pub location: Arc<dyn PoolLocation>,
    /// The pool, who commits it, and what opening it found.
    pub pool: (Store, Committer, Opened),
    /// The log, and what opening it found.
    pub log: (Arc<Log>, Recovered),
    /// What the log lies on.
    pub log_medium: Medium,
}

/// Opens pool and log and replays.
///
/// # Errors
/// A text that says what, where, and what to do. Nothing that lies there is changed then, but for
/// what opening mends.
pub fn recover(options: Options<'_>) -> Result<Recovery, String> {
    recover_with(options, |location, pool| location.open(pool))
}

/// The same for a member that is to answer reads while its disk is busy: its pool's committer has not
/// begun yet, which whoever commits ([`super::threads::committer::CommitterThread`]) makes up for.
///
/// # Errors
/// As [`recover`].
pub fn recover_early(options: Options<'_>) -> Result<Recovery, String> {
    debug_assert!(options.member.is_some(), "a replay changes the pool at once");
    recover_with(options, PoolFile::open_early)
}

/// The same of another shard, whose log is part of the node's, which is open.
///
/// # Errors
/// As [`recover`].
pub fn recover_beside(
    options: Options<'_>,
    log: &Arc<Log>,
    log_medium: Medium,
) -> Result<Recovery, String> {
    let (location, pool) = open_pool(&options, |location, pool| location.open(pool))?;
    let shards = [(options.shard, log.shard(options.shard))].into();
    let recovered = Recovered { shards, ..Recovered::default() };
    resume(&options, Pair { location, pool, log: (Arc::clone(log), recovered), log_medium })
}

/// The same of all shards of a lone node that does not run, the first of them first.
///
/// # Errors
/// As [`recover`]; the pool of a shard is missing.
pub fn recover_all(
    dir: &Path,
    durability: Durability,
    capacity_bytes: u64,
) -> Result<Vec<Recovery>, String> {
    let options = |shard| {
        let there_bytes = std::fs::metadata(pool_path(dir, shard)).map_or(0, |meta| meta.len());
        let capacity_bytes = capacity_bytes.max(there_bytes.saturating_mul(2));
        Options { dir, shard, durability, capacity_bytes, member: None }
    };
    let first = recover(options(ShardId::FIRST))?;
    let map = read_shard_map(&first.engine.store().view()).unwrap_or_default();
    let mut all = vec![first];
    for shard in map.shards.into_keys() {
        let pool = pool_path(dir, shard);
        if !pool.exists() {
            return Err(format!(
                "{} is missing, and some of the data were in it: restore the directory whole",
                pool.display()
            ));
        }
        all.push(recover_beside(options(shard), &all[0].log, all[0].log_medium)?);
    }
    Ok(all)
}

fn recover_with(
    options: Options<'_>,
    open: impl FnOnce(&PoolFile, &PoolOptions) -> Result<(Store, Committer, Opened), String>,
) -> Result<Recovery, String> {
    #[cfg(debug_assertions)]
    if let Some(word) = std::env::var_os("TEST_CAIRN_PANIC_AT") {
        cairn_engine::trap::panic_at(word.as_encoded_bytes());
    }
    let mut watch = Watch(clock::now());
    let (location, pool) = open_pool(&options, open)?;
    watch.lap("pool opened");
    let log_medium = log_medium(&options, pool.0.mem_arc().medium())?;
    let (log, recovered) = open_log(&options, log_medium)?;
    watch.lap("log opened");
    let log = (Arc::new(log), recovered);
    resume(&options, Pair { location, pool, log, log_medium })
}

/// A pool's place, the pool, who commits it, and what opening it found.
type OpenPool = (Arc<PoolFile>, (Store, Committer, Opened));

fn open_pool(
    options: &Options<'_>,
    open: impl FnOnce(&PoolFile, &PoolOptions) -> Result<(Store, Committer, Opened), String>,
) -> Result<OpenPool, String> {
    let pool_path = pool_path(options.dir, options.shard);
    let there_bytes = std::fs::metadata(&pool_path).map_or(0, |meta| meta.len());
    let pool_options = PoolOptions {
        // While replaying the operator's new number must not turn down what was acknowledged
        // under the old one.
        capacity_bytes: pool_bytes(options.capacity_bytes).max(there_bytes.saturating_mul(2)),
        new_hash_key: options
            .member
            .map_or_else(|| [entropy::random_u64(), entropy::random_u64()], |own| own.hash_key),
        new_uuid: entropy::random_16(),
    };
    let location = Arc::new(PoolFile::new(pool_path));
    let pool = open(&location, &pool_options)?;
    Ok((location, pool))
}

/// Goes on with a pool and a log, wherever they lie, if they are of one piece: replays. The
/// directory in `options` is for messages.
///
/// # Errors
/// As [`recover`].
pub fn resume(options: &Options<'_>, pair: Pair) -> Result<Recovery, String> {
    let mut watch = Watch(clock::now());
    let Pair { location, pool, log: (log, recovered), log_medium } = pair;
    let (mut store, committer, mut opened) = pool;
    if opened.read_only.is_none() && go_on(&mut store, &recovered, options.shard)? {
        opened.applied = store.applied();
        watch.lap("gone on where the last process ended");
    }
    // What changed that has been synced with all before it, so a log that ends sooner knows no better.
    let is_only = |own: Member| is_only_member(own.node, store.membership());
    let owes_nobody = options.member.is_none_or(is_only);
    check_pair(options, &*location, &opened, &recovered, &log, owes_nobody)?;
    let mut found = Found {
        created: opened.created,
        epoch: opened.epoch.0,
        scanned_bytes: recovered.scanned_bytes,
        notes: notes(&opened, &recovered),
        ..Found::default()
    };
    let mut engine = Engine::new(store);
    if options.shard != ShardId::FIRST {
        engine.begin_with_nothing();
    }
    let alone = options.member.is_none();
    if alone {
        let (replayed, behind) =
            catch_up(&mut engine, Entries { log: &log, shard: options.shard }, &*location);
        (found.replayed_entries, found.replayed_ops) = (replayed.entries, replayed.ops);
        match behind {
            Some(Behind::Refused(reason)) => return Err(reason),
            Some(Behind::Halted(reason)) => found.halted = Some(reason),
            None => {}
        }
    }
    if let Some(reason) = opened.read_only {
        // What the log holds beyond the pool is read too, and committed never.
        found.halted = Some(format!("{}: {reason}", location.place()));
    }
    found.keys = engine.store().view().all_keys() + engine.store().len(Db::STAGE);
    if found.halted.is_none() {
        watch.lap(&format!("{} operations replayed", found.replayed_ops));
        // A lone node's limit is about to be made this one; a member's is the group's affair.
        let store = engine.store_mut();
        let capacity_bytes = match store.limit_bytes() {
            // A new member may be sent a pool whose limit is filled.
            0 => pool_bytes(options.capacity_bytes),
            _ if alone => store.capacity_under(options.capacity_bytes),
            limit_bytes => store.capacity_under(options.capacity_bytes.max(limit_bytes)),
        };
        store.set_capacity_bytes(capacity_bytes);
        if alone {
            be_alone(engine.store_mut(), &mut found)?;
        }
        engine.store_mut().keep_resumable(boot_id());
    }
    Ok(Recovery {
        shard: options.shard,
        engine,
        location,
        committer,
        log,
        log_medium,
        found,
        has_all: false,
    })
}

/// Has the pool be what the last process left on this boot of the machine, as far as its log reaches; false: it
/// is what that committed last.
fn go_on(store: &mut Store, recovered: &Recovered, shard: ShardId) -> Result<bool, String> {
    let last = recovered.shards.get(&shard).and_then(|state| state.last);
    let Some(last) = last else { return Ok(false) };
    store.resume(boot_id(), (last.term, last.index)).map_err(|error| {
        format!("{error}; start the node again: it then goes by what was committed, and the log")
    })
}

/// Makes this node the only member of its group: a new one's pool knows of none yet, and who starts a
/// member's data alone has nobody else left.
fn be_alone(store: &mut Store, found: &mut Found) -> Result<(), String> {
    if is_only_member(LONE_NODE, store.membership()) {
        return Ok(());
    }
    if !store.membership().is_empty() {
        found.notes.push(
            "these are the data of a cluster's member: all of them are taken for agreed, and this node \
             goes on alone"
                .to_owned(),
        );
    }
    let alone = voters([(LONE_NODE, String::new())]);
    // Behind whatever the log says of others.
    let (term, index) = store.applied();
    let bytes = encode_applied_membership(LogId::new(term, index), &alone);
    store.set_membership(&bytes).map_err(|error| error.to_string())
}

/// Tells the log, when verbose, what each step of a start took.
struct Watch(Instant);

impl Watch {
    fn lap(&mut self, what: &str) {
        let us = clock::nanos_since(self.0) / 1000;
        tracing::debug!("{what} in {us} us");
        self.0 = clock::now();
    }
}

/// What the log lies on, or will: asked of its own directory, for the pool may lie on a device, and
/// either may be a mount of its own.
fn log_medium(options: &Options<'_>, pool: Medium) -> Result<Medium, String> {
    let dir = options.dir.join(LOG_DIR);
    let place = if dir.is_dir() { dir.as_path() } else { options.dir };
    let medium = medium_in(place).map_err(|error| error.to_string())?;
    if medium == Medium::Tmpfs && pool != Medium::Tmpfs {
        return Err(format!(
            "{} is memory that a restart of the machine empties, the pool is not: its log would be \
             lost, and with it what the pool is worth; put --dir on a file system that lasts",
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
    if let Ok(room) = host::room(options.dir) {
        log_options.segment_bytes = segment_bytes(room);
    }
    Log::open(&log_options).map_err(|error| error.to_string())
}

/// Pool and log must be of one piece: either alone would be a silent loss of what was acknowledged.
/// `owes_nobody`: no other node counts on what this one had.
fn check_pair(
    options: &Options<'_>,
    location: &dyn PoolLocation,
    opened: &Opened,
    recovered: &Recovered,
    log: &Log,
    owes_nobody: bool,
) -> Result<(), String> {
    let (dir, pool, shard) = (options.dir.display(), location.place(), options.shard);
    let (term, applied) = opened.applied;
    let last = match pairing(opened.applied, recovered, shard) {
        Pairing::Whole => {
            location.forget();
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
    if is_lost || location.has_brought(opened.applied) {
        // The page cache took the log's end with it, not what the pool had synced; or the pool is a
        // peer's, and the log has yet to go on behind it.
        log.purge(shard, LogId::new(term, applied)).map_err(|error| error.to_string())?;
        return match options.member {
            None if log.vote(shard).is_none() => vote_behind(log, shard, term),
            _ => Ok(()),
        };
    }
    let remedy = match owes_nobody {
        true if recovered.created => {
            "restore both from one backup; without one, `cairn repair` goes on with what the pool holds"
        }
        true => {
            "restore both from one backup, or start with --durability everysec once to give up \
             what the log held"
        }
        // What it promised the others was in there.
        false => {
            "start with an empty --dir, and it joins again as a new member; only if no other member \
             has the data any more, remove node.json instead and start this one alone, with \
             --durability everysec"
        }
    };
    Err(format!(
        "the log {dir}/log ends at entry {last}, the pool {pool} holds entries up to \
         {applied}: the log was removed or is another's; {remedy}"
    ))
}

/// Has a lone node's log know of the term that the pool ends in: a log that was made now does not, and
/// nobody leads in a term before that of an entry there is.
fn vote_behind(log: &Log, shard: ShardId, term: Term) -> Result<(), String> {
    let vote = Vote { term, node: LONE_NODE, committed: false, boot_id: boot_id() };
    let (tell, told) = mpsc::channel();
    let done = Box::new(move |saved| {
        // Whoever waits for it is below.
        let _ = tell.send(saved);
    });
    log.save_vote(shard, &vote.encode(), done);
    let saved = told.recv().map_err(|error| error.to_string())?;
    saved.map_err(|error| error.to_string())
}

/// Whether a pool and a log are of one piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pairing {
    /// The log has all that the pool has not.
    Whole,
    /// Entries are missing between the pool and the log.
    PoolTooOld {
        /// The first entry that the log has.
        first: LogIndex,
    },
    /// The pool has entries behind the log's end.
    LogTooShort {
        /// The last entry that the log has.
        last: LogIndex,
    },
}

/// Compares the last entry in a shard's pool with what its log holds.
pub fn pairing((_, applied): (Term, LogIndex), recovered: &Recovered, shard: ShardId) -> Pairing {
    let state = recovered.shards.get(&shard).cloned().unwrap_or_default();
    let last = state.last.map_or(LogIndex(0), |last| last.index);
    let first_needed = LogIndex(applied.0 + 1);
    if last > applied && state.first.is_none_or(|first| first > first_needed) {
        let first = state.first.unwrap_or(LogIndex(last.0 + 1));
        return Pairing::PoolTooOld { first };
    }
    if last >= applied { Pairing::Whole } else { Pairing::LogTooShort { last } }
}

fn notes(opened: &Opened, recovered: &Recovered) -> Vec<String> {
    let cut = recovered.cut.as_ref().map(|cut| {
        format!(
            "{}: an incomplete batch at byte {} was cut; it was never acknowledged",
            cut.file, cut.offset
        )
    });
    opened.note.clone().into_iter().chain(cut).collect()
}

/// The machine's boot, 128 bits; zeros where the kernel tells none.
pub fn boot_id() -> [u8; 16] {
    let digits = host::boot_id().replace('-', "");
    u128::from_str_radix(&digits, 16).map(u128::to_be_bytes).unwrap_or_default()
}
