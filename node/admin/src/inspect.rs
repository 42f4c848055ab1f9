//! `cairn inspect`: describes the contents of a node's directory.
//!
//! The summary (superblocks and files) takes O(1) and maps nothing, so it also works on a running
//! node. The rest needs a full traversal, and therefore a stopped node.

mod text;

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use cairn_host::lock_file::{LockError, LockFile};
use cairn_raft::vote::Vote;
use cairn_store::check::statistics::kind_name;
use cairn_store::check::{Report, check_file};
use cairn_store::layout::pool::{EXTENT, SLAB};
use cairn_store::log::{Log, Recovered, SegmentInfo};
use cairn_store::pool::{Superblock, SuperblockCopy, SuperblockInfo, inspect_superblocks};
use serde_json::{Value, json};

use super::files::{Files, incoming};
use super::{Verdict, print_line, progress_bar};
use crate::args::InspectArgs;

/// The results of the inspection.
struct Findings {
    files: Files,
    /// The pid of the node running in the directory, if any.
    running: Option<String>,
    /// Each shard's pool, starting with the first shard.
    pools: Vec<PoolFindings>,
    /// The result of scanning the log, if it was scanned.
    log: Option<Result<(Recovered, Vec<SegmentInfo>), String>>,
}

/// The inspection results for one pool.
struct PoolFindings {
    path: PathBuf,
    /// The path and disk usage of a partial snapshot transfer.
    incoming: Option<(PathBuf, u64)>,
    /// The pool file's apparent and allocated size.
    file_bytes: u64,
    allocated_bytes: u64,
    copies: [SuperblockInfo; 2],
    /// The result of the traversal, if there was one.
    walk: Option<Result<Report, String>>,
}

impl Findings {
    fn verdict(&self) -> Verdict {
        let pools = self.pools.iter().map(PoolFindings::verdict);
        let log = matches!(&self.log, Some(Err(_))).then_some(Verdict::Corrupt);
        pools.chain(log).max().unwrap_or(Verdict::Clean)
    }
}

impl PoolFindings {
    /// Returns the valid superblock with the higher sequence number.
    fn newest(&self) -> Option<(usize, &Superblock)> {
        let good =
            self.copies.iter().enumerate().filter_map(|(number, copy)| match &copy.content {
                SuperblockCopy::Good(superblock) => Some((number, &**superblock)),
                SuperblockCopy::Bad(_) => None,
            });
        good.max_by_key(|(_, superblock)| superblock.sequence)
    }

    fn verdict(&self) -> Verdict {
        let is_bad = |copy: &SuperblockInfo| matches!(copy.content, SuperblockCopy::Bad(_));
        let is_damaged = self.copies.iter().all(is_bad)
            || matches!(&self.walk, Some(Err(_)))
            || matches!(&self.walk, Some(Ok(report)) if !report.is_clean());
        match (is_damaged, self.copies.iter().any(is_bad)) {
            (true, _) => Verdict::Corrupt,
            (false, true) => Verdict::Recoverable,
            (false, false) => Verdict::Clean,
        }
    }
}

/// Prints the contents of a node's directory.
///
/// # Errors
/// The directory cannot be inspected.
pub fn inspect(args: &InspectArgs) -> Result<Verdict, String> {
    let files = Files::find(&args.dir)?;
    // Hold the lock until everything has been read.
    let lock = LockFile::acquire_read_only(&args.dir);
    let running = match &lock {
        Ok(_) => None,
        Err(LockError::Held { pid, .. }) => Some(pid.clone()),
        Err(refusal) => return Err(refusal.to_string()),
    };
    let findings = gather_findings(files, running, args.summary)?;
    if args.json {
        print_line(&format!("{:#}", as_json(&findings)));
    } else {
        print_line(text::render(&findings).trim_end());
    }
    Ok(findings.verdict())
}

fn gather_findings(
    files: Files,
    running: Option<String>,
    summary: bool,
) -> Result<Findings, String> {
    let reads_contents = running.is_none() && !summary;
    let log = (reads_contents && files.has_log)
        .then(|| Log::inspect(&files.log).map_err(|error| error.to_string()));
    let pools = files.pools().into_iter().map(|(_, pool)| inspect_pool(pool, reads_contents));
    let pools = pools.collect::<Result<_, String>>()?;
    Ok(Findings { files, running, pools, log })
}

fn inspect_pool(path: PathBuf, reads_contents: bool) -> Result<PoolFindings, String> {
    let meta = std::fs::metadata(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    let copies = inspect_superblocks(&path).map_err(|error| error.to_string())?;
    let walk = reads_contents.then(|| {
        let (bar, mut progress) = progress_bar(false, "keys");
        let report = check_file(&path, false, &mut progress);
        bar.finish_and_clear();
        report.map_err(|error| error.to_string())
    });
    let (file_bytes, allocated_bytes) = (meta.len(), meta.blocks() * 512);
    let incoming = incoming(&path);
    Ok(PoolFindings { path, incoming, file_bytes, allocated_bytes, copies, walk })
}

fn as_json(findings: &Findings) -> Value {
    let log = match &findings.log {
        None => Value::Null,
        Some(Err(error)) => json!({ "error": error }),
        Some(Ok((recovered, segments))) => log_json(recovered, segments),
    };
    let mut pools = findings.pools.iter().map(pool_json);
    // The first pool's fields are at the top level.
    let mut all = pools.next().unwrap_or_default();
    all["running_pid"] = json!(findings.running);
    all["extent_bytes"] = json!(EXTENT);
    all["slab_bytes"] = json!(SLAB);
    all["log"] = log;
    all["other_pools"] = pools.collect();
    all
}

fn pool_json(pool: &PoolFindings) -> Value {
    let walk = match &pool.walk {
        None => Value::Null,
        Some(Err(error)) => json!({ "error": error }),
        Some(Ok(report)) => walk_json(report),
    };
    json!({
        "pool": pool.path.display().to_string(),
        "file_bytes": pool.file_bytes,
        "allocated_bytes": pool.allocated_bytes,
        "incoming": pool.incoming.as_ref().map(|(path, bytes)| json!({
            "file": path.display().to_string(), "allocated_bytes": bytes,
        })),
        "superblock_in_use": pool.newest().map(|(number, _)| number),
        "superblocks": pool.copies.iter().map(superblock_json).collect::<Vec<_>>(),
        "walk": walk,
    })
}

fn superblock_json(copy: &SuperblockInfo) -> Value {
    let [compat, incompat, ro_compat] = copy.features;
    let mut value = json!({
        "offset": copy.offset,
        "version": copy.version,
        "features": { "compat": compat, "incompat": incompat, "ro_compat": ro_compat },
    });
    match &copy.content {
        SuperblockCopy::Bad(why) => value["damaged"] = json!(why),
        SuperblockCopy::Good(s) => {
            value["fields"] = json!({
                "uuid": hex::encode(s.uuid),
                "sequence": s.sequence,
                "epoch": s.epoch,
                "ceiling": s.ceiling,
                "root": s.root,
                "snapshots": s.snapshots,
                "applied": { "term": s.applied.0.0, "index": s.applied.1.0 },
                "clock_ms": s.clock_ms,
                "extents": s.extents,
                "live_bytes": s.live_bytes,
                "limit_bytes": s.limit_bytes,
                "membership_bytes": s.membership.len(),
                // Inclusive ranges, as in the text output.
                "void_epochs": s.voids.iter().map(|(after, upto)| [after + 1, *upto]).collect::<Vec<_>>(),
            });
        }
    }
    value
}

fn log_json(recovered: &Recovered, segments: &[SegmentInfo]) -> Value {
    let shards: Vec<Value> = recovered
        .shards
        .iter()
        .map(|(shard, state)| {
            let vote = state.vote.as_deref().and_then(Vote::decode);
            json!({
                "shard": shard.0,
                "purged": state.purged.map(|id| id.index.0),
                "first": state.first.map(|index| index.0),
                "last": state.last.map(|id| json!({ "term": id.term.0, "index": id.index.0 })),
                "vote": vote.map(|vote| json!({
                    "term": vote.term.0, "node": vote.node.0, "granted": vote.committed,
                })),
            })
        })
        .collect();
    let segments: Vec<Value> = segments
        .iter()
        .map(|segment| {
            json!({
                "file": segment.file, "generation": segment.generation,
                "bytes": segment.len_bytes, "needed": segment.is_needed,
            })
        })
        .collect();
    json!({
        "uuid": hex::encode(recovered.uuid),
        "record_bytes": recovered.scanned_bytes,
        "cut": recovered.cut.as_ref().map(|cut| json!({ "file": cut.file, "offset": cut.offset })),
        "shards": shards,
        "segments": segments,
    })
}

fn walk_json(report: &Report) -> Value {
    let shape = &report.shape;
    let kinds = shape.kinds.iter().enumerate().filter(|(_, tally)| tally.blocks > 0).map(
        |(kind, tally)| {
            json!({
                "kind": kind_name(kind), "blocks": tally.blocks,
                "used_bytes": tally.used_bytes, "bytes": tally.bytes,
            })
        },
    );
    let types = shape.types.iter().map(|((ty, encoding), shape)| {
        json!({
            "type": ty.name(*encoding), "encoding": encoding.name(), "keys": shape.keys,
            "bytes": shape.bytes, "trees": shape.trees, "tree_elements": shape.tree_elements,
        })
    });
    let databases = shape.databases.iter().map(|db| {
        // The JSON output numbers the hidden database 16.
        let is_hidden = db.db == cairn_store::Db::STAGE;
        let number = if is_hidden { cairn_store::Db::CLASSIC } else { db.db.of_keys().0 };
        json!({
            "db": number, "hidden": is_hidden, "derived": db.db.is_derived(), "slots": db.slots, "keys": db.keys, "deadlines": db.deadlines,
            "bytes": db.bytes,
        })
    });
    let classes = shape.classes.iter().map(|class| {
        json!({
            "block_bytes": class.block_bytes, "slabs": class.slabs, "live": class.live,
            "kept": class.kept, "leaked": class.leaked, "free": class.free(),
        })
    });
    let snapshots = report.snapshots.iter().map(|snapshot| {
        json!({
            "name": String::from_utf8_lossy(&snapshot.name), "taken_ms": snapshot.taken_ms,
            "index": snapshot.index, "live_bytes": snapshot.live_bytes,
            "kept_blocks": snapshot.kept_blocks,
        })
    });
    json!({
        "keys": report.keys,
        "blocks": report.blocks,
        "live_bytes": report.live_bytes,
        "slab_bytes": shape.slab_bytes(),
        "free_slabs": shape.free_slabs,
        "databases": databases.collect::<Vec<_>>(),
        "other_databases": {
            "count": shape.totals.databases, "snapshots": shape.totals.snapshots,
            "keys": shape.totals.keys, "bytes": shape.totals.bytes,
        },
        "types": types.collect::<Vec<_>>(),
        "kinds": kinds.collect::<Vec<_>>(),
        "dropped": { "blocks": shape.dropped.blocks, "bytes": shape.dropped.bytes },
        "keys_by_trie_depth": shape.depths,
        "leaves_by_entries": shape.leaf_fill,
        "classes": classes.collect::<Vec<_>>(),
        "snapshots": snapshots.collect::<Vec<_>>(),
        "problems": report.problems,
        "problem_count": report.problem_count,
        "leaked_blocks": report.leaked_blocks,
    })
}
