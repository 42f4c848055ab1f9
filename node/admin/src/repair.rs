//! `cairn repair`: salvages a corrupt log, or skips an operation on which a shard is stuck.
//! Salvaging requires intact pools.
//!
//! A corrupt log is never truncated automatically, since it may hold acknowledged writes. This tool
//! shows what can be kept, and the operator accepts the loss explicitly. The corrupt log is kept
//! next to the new one.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use cairn_cluster::membership::identity::IdentityFile;
use cairn_host::entropy;
use cairn_host::file_ownership::{Owner, is_running_as_root};
use cairn_host::lock_file::LockFile;
use cairn_host::units::utc_text;
use cairn_protocol::ids::{NodeId, ShardId, Term};
use cairn_protocol::op::EntryRef as Operations;
use cairn_raft::types::is_only_member;
use cairn_raft::vote::Vote;
use cairn_replica::failed_operation_marker::StuckNote;
use cairn_replica::pool_file::{PoolFile, PoolLocation};
use cairn_replica::recovery::{Pairing, STANDALONE_NODE, boot_id, pairing};
use cairn_store::check::check_file;
use cairn_store::layout::pool::PLACEHOLDER;
use cairn_store::log::{EntryRef, Log, LogError, LogId, LogKind, LogOptions, Salvage};
use cairn_store::pool::{Superblock, SuperblockCopy, inspect_superblocks};

use super::check::placeholder_text;
use super::files::Files;
use super::{Verdict, print_line, progress_bar};
use crate::args::RepairArgs;

/// Directory names for the new log while it is written and once complete, and for the corrupt one.
const UNFINISHED: &str = "log.unfinished";
const REPAIRED: &str = "log.repaired";
const DAMAGED: &str = "log.damaged";

/// Shows what can be salvaged from a corrupt log, and does so with `--accept-loss`.
///
/// # Errors
/// Repair is impossible; the message names an alternative.
pub fn repair(args: &RepairArgs) -> Result<Verdict, String> {
    let files = Files::find(&args.dir)?;
    if let Some(verdict) = skip_stuck_operations(&files, args.accept_loss)? {
        return Ok(verdict);
    }
    let lock = match args.accept_loss {
        true => LockFile::acquire(&args.dir).map(Some),
        false => LockFile::acquire_read_only(&args.dir),
    };
    let _lock = lock.map_err(|refusal| refusal.to_string())?;
    if args.accept_loss && !files.has_log && args.dir.join(REPAIRED).is_dir() {
        put_in_place(&args.dir, &files.log)?;
        give_to_owner(&args.dir)?;
        print_line(
            "repaired: an earlier repair was interrupted, and is now complete; start the node",
        );
        return Ok(Verdict::Clean);
    }
    let pools = files.pools().into_iter().map(|(shard, path)| Pool::verified(shard, path));
    let pools: Vec<Pool> = pools.collect::<Result<_, String>>()?;
    let Some(wrong) = diagnose_log(&files, &pools)? else {
        print_line("pool and log are intact and consistent: there is nothing to repair");
        return Ok(Verdict::Clean);
    };
    print_line(&format!("problem: {wrong}"));
    let mut kept = Vec::new();
    for pool in &pools {
        let (term, index) = pool.state.applied;
        let salvage = Log::salvage(&files.log, pool.shard, LogId::new(term, index));
        let salvage = salvage.map_err(|error| error.to_string())?;
        if pools.len() > 1 {
            print_line(&format!("shard {}:", pool.shard));
        }
        print_salvage(&salvage, &pool.state)?;
        kept.push(salvage);
    }
    // All shards share one log, so report its gaps only once.
    kept.first().into_iter().for_each(print_holes);
    let node = require_sole_member(&args.dir, &pools)?;
    if !args.accept_loss {
        print_line("nothing was changed. To keep what is recoverable, rerun with --accept-loss");
        return Ok(Verdict::Corrupt);
    }
    write(&args.dir, kept, node)?;
    let aside = set_aside(&args.dir, &files)?;
    put_in_place(&args.dir, &files.log)?;
    give_to_owner(&args.dir)?;
    print_line(&format!("repaired: start the node. {aside}"));
    Ok(Verdict::Clean)
}

/// Shows the operations on which shards are stuck, and with `accept_loss` marks them to be skipped.
/// Returns `None` if there are none. Safe while the node runs, since it only reads the marker
/// files.
fn skip_stuck_operations(files: &Files, accept_loss: bool) -> Result<Option<Verdict>, String> {
    let mut verdict = None;
    for (shard, path) in files.pools() {
        let copies = inspect_superblocks(&path).into_iter().flatten();
        let applied = copies.filter_map(|copy| match copy.content {
            SuperblockCopy::Good(superblock) => Some(superblock.applied.1),
            SuperblockCopy::Bad(_) => None,
        });
        let (applied, pool) = (applied.max().unwrap_or_default(), PoolFile::new(path));
        let is_open = |note: &StuckNote| note.at.entry > applied && !note.is_loss_accepted;
        let Some(note) = pool.stuck().filter(is_open) else { continue };
        print_line(&format!("problem: shard {shard} is stuck at {}: {}", note.at, note.reason));
        print_line(
            "lost: that operation and the later transactions of its entry, even if they were acknowledged",
        );
        if accept_loss {
            pool.write_stuck(&StuckNote { is_loss_accepted: true, ..note })?;
        }
        verdict = Some(if accept_loss { Verdict::Clean } else { Verdict::Corrupt });
    }
    match verdict {
        Some(Verdict::Clean) => print_line(
            "repaired: a running member resumes automatically; restart a standalone node",
        ),
        Some(_) => {
            print_line("nothing was changed. To continue without it, rerun with --accept-loss")
        }
        None => {}
    }
    Ok(verdict)
}

/// When run as root, gives the new files to the directory's owner.
fn give_to_owner(dir: &Path) -> Result<(), String> {
    match Owner::of(dir).filter(|_| is_running_as_root()) {
        Some(owner) => owner.chown_recursive(dir).map_err(|error| {
            format!("repaired, but cannot set the owner of {}: {error}", dir.display())
        }),
        None => Ok(()),
    }
}

/// A shard's pool state, from which its log continues.
struct Pool {
    shard: ShardId,
    state: Superblock,
}

impl Pool {
    /// Reads the pool at `path`, failing if it is corrupt.
    fn verified(shard: ShardId, path: PathBuf) -> Result<Pool, String> {
        let (bar, mut progress) = progress_bar(false, "keys");
        let report = check_file(&path, false, &mut progress);
        bar.finish_and_clear();
        let report = report.map_err(|error| error.to_string())?;
        if let Some(problem) = report.problems.first() {
            return Err(format!(
                "the pool {} is damaged too ({problem}): a log can be repaired only if its pools \
                 are intact; restore the directory from a backup",
                path.display()
            ));
        }
        let copies = inspect_superblocks(&path).map_err(|error| error.to_string())?;
        let good = copies.into_iter().filter_map(|copy| match copy.content {
            SuperblockCopy::Good(superblock) => Some(*superblock),
            SuperblockCopy::Bad(_) => None,
        });
        let newest = good.max_by_key(|superblock| superblock.sequence);
        let state = newest.ok_or_else(|| format!("{} has no superblock", path.display()))?;
        if state.features & PLACEHOLDER != 0 {
            print_line(&placeholder_text(&path));
        }
        Ok(Pool { shard, state })
    }
}

/// Returns why startup would reject the log, if it would.
fn diagnose_log(files: &Files, pools: &[Pool]) -> Result<Option<String>, String> {
    if !files.has_log {
        return Ok(Some(format!("the log {} is missing", files.log.display())));
    }
    let found = match Log::inspect(&files.log) {
        Ok((found, _)) => found,
        Err(LogError::Corrupt { file, offset, what }) => {
            return Ok(Some(format!("{file} is damaged at offset {offset}: {what}")));
        }
        Err(error) => return Err(error.to_string()),
    };
    Ok(pools.iter().find_map(|pool| {
        let of_shard = match pools.len() {
            1 => String::new(),
            _ => format!(" of shard {}", pool.shard),
        };
        match pairing(pool.state.applied, &found, pool.shard) {
            Pairing::Consistent => None,
            Pairing::PoolTooOld { first } => {
                Some(format!("the log begins with entry {first}{of_shard} only"))
            }
            Pairing::LogTooShort { last } => {
                Some(format!("the log ends with entry {last}{of_shard} already"))
            }
        }
    }))
}

/// Prints what would be kept and what is lost.
fn print_salvage(salvage: &Salvage, pool: &Superblock) -> Result<(), String> {
    let (index, last) = (pool.applied.1, salvage.last());
    let time = |entry: EntryRef<'_>| {
        let operations = Operations::decode(entry.payload).ok()?;
        Some(operations.header().now_ms)
    };
    let newest = salvage.with_last_entry(time).map_err(|error| error.to_string())?.flatten();
    let until = utc_text(newest.unwrap_or(0).max(pool.clock_ms));
    print_line(&format!("kept: the pool, which holds all entries up to {index}"));
    if last.index > index {
        print_line(&format!("kept: entries {} to {} of the log", index.next(), last.index));
    }
    print_line(&format!(
        "the data will be as of {until}: entry {} of term {}",
        last.index, last.term
    ));
    if salvage.last_seen > last.index {
        print_line(&format!(
            "lost: entries {} to {}, and any after them: some are missing, and the others depend \
             on those",
            last.index.next(),
            salvage.last_seen
        ));
    }
    Ok(())
}

fn print_holes(salvage: &Salvage) {
    for hole in &salvage.holes {
        print_line(&format!(
            "lost: {} bytes at offset {} of {} cannot be read",
            hole.len_bytes, hole.offset, hole.file
        ));
    }
}

/// Returns the node's id. Fails if other members rely on its log.
fn require_sole_member(dir: &Path, pools: &[Pool]) -> Result<NodeId, String> {
    let Some(file) = IdentityFile::find(dir)? else { return Ok(STANDALONE_NODE) };
    let node = file.identity.node;
    if pools.iter().all(|pool| is_only_member(node, &pool.state.membership)) {
        return Ok(node);
    }
    Err(format!(
        "this is a member of a cluster, and the others rely on the entries it has lost: move \
         {dir} aside and start the node with an empty --dir; it joins again, and it resyncs from \
         its peers. Only when a majority of them is permanently lost, and none has newer data: \
         remove {dir}/node.json, then repair it and start it standalone",
        dir = dir.display()
    ))
}

/// Writes the new log, and renames it once it is complete.
fn write(dir: &Path, kept: Vec<Salvage>, node: NodeId) -> Result<(), String> {
    let unfinished = dir.join(UNFINISHED);
    for old in [&unfinished, &dir.join(REPAIRED)] {
        match fs::remove_dir_all(old) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(format!("cannot remove {}: {error}", old.display()));
            }
            _ => {}
        }
    }
    let with_vote = kept.into_iter().map(|salvage| {
        let vote = salvage.vote.as_deref().and_then(Vote::decode);
        // A term that appears in an entry must not be reused.
        let term: Term = vote.map_or(salvage.term, |vote| vote.term.max(salvage.term));
        let node = vote.map_or(node, |vote| vote.node);
        let vote = Vote { term, node, committed: false, boot_id: boot_id() };
        (salvage, vote.encode().to_vec())
    });
    let mut options = LogOptions::new(&unfinished, LogKind::FileEverySec);
    options.uuid = entropy::random_16();
    Salvage::write(&with_vote.collect::<Vec<_>>(), &options).map_err(|error| error.to_string())?;
    rename(&unfinished.join("log"), &dir.join(REPAIRED))?;
    sync(dir)?;
    // The directory is empty now, and harmless if it stays.
    let _ = fs::remove_dir(&unfinished);
    Ok(())
}

/// Moves the corrupt log aside and returns a message with its location.
fn set_aside(dir: &Path, files: &Files) -> Result<String, String> {
    if !files.has_log {
        return Ok(String::new());
    }
    let mut names = (1u32..).map(|number| dir.join(format!("{DAMAGED}-{number}")));
    let to: PathBuf =
        names.find(|name| !name.exists()).ok_or("no unused file name for the corrupt log")?;
    rename(&files.log, &to)?;
    Ok(format!("The corrupt log is in {}: remove it when it is no longer needed", to.display()))
}

fn put_in_place(dir: &Path, log: &Path) -> Result<(), String> {
    rename(&dir.join(REPAIRED), log)?;
    sync(dir)
}

fn rename(from: &Path, to: &Path) -> Result<(), String> {
    let failed = |error| format!("cannot rename {} to {}: {error}", from.display(), to.display());
    fs::rename(from, to).map_err(failed)
}

fn sync(dir: &Path) -> Result<(), String> {
    let synced = File::open(dir).and_then(|dir| dir.sync_all());
    synced.map_err(|error| format!("cannot sync {}: {error}", dir.display()))
}
