//! `cairn export`: writes a point-in-time RDB file for Redis or Valkey.
//!
//! A running node is first backed up into a temporary directory next to the file. A tenant or
//! a user with a home cannot take backups, so [`home`] copies its keys there instead.

mod branches;
mod home;

use std::fs;
use std::path::Path;

use cairn_cluster::membership::identity;
use cairn_config::Durability;
use cairn_engine::{
    ExportOptions, ExportStats, Omitted, Units, export as write_keys, read_shard_map,
};
use cairn_host::lock_file::LockFile;
use cairn_host::temp_dir;
use cairn_host::units::{human_bytes, utc_text};
use cairn_host::{clock, entropy};
use cairn_protocol::database;
use cairn_protocol::ids::ShardId;
use cairn_replica::pool_file::PoolFile;
use cairn_replica::recovery::{other_pools, pool_path, recover_all};
use cairn_store::layout::backup::backup_snapshot_name;
use cairn_store::log::Log;
use cairn_store::{BackupReader, Pin, PoolOptions, Store, View};

use super::backup::{BackupSession, PartialFile, Stream};
use super::files::Files;
use super::restore::{RestoreError, restore_pools};
use super::{eprint_line, progress_bar};
use crate::args::ExportArgs;

/// Describes a complete file that does not have its name yet.
struct Written {
    stats: ExportStats,
    /// The time of the data, if it is a point-in-time copy.
    time_ms: Option<u64>,
    bytes: u64,
    /// What the file lacks, besides the omissions in `stats`.
    unread: Vec<String>,
}

/// Writes the RDB file.
///
/// # Errors
/// The export failed; the message gives the cause and a remedy.
pub fn export(args: &ExportArgs) -> Result<(), String> {
    let file = &args.file;
    if file.symlink_metadata().is_ok() {
        return Err(format!("{} already exists: choose another name", file.display()));
    }
    let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let (mut out, start) = (PartialFile::create(dir)?, clock::now());
    let Written { stats, time_ms, bytes, unread } = match &args.dir {
        Some(node) => export_stopped(args, node, &mut out)?,
        None => export_running(args, dir, &mut out)?,
    };
    let lost = [stats.omitted.list(), unread].concat();
    if !lost.is_empty() && !args.accept_loss {
        return Err(loss_message(&lost, &stats.omitted));
    }
    out.finish_as(file)?;
    lost.iter().for_each(|what| eprint_line(&format!("left out: {what}")));
    print_requirements(&stats);
    if !args.quiet {
        eprint_line(&format!(
            "{} keys and {} function libraries{}, {} in {:.1} s",
            stats.keys,
            stats.libraries,
            time_ms.map_or_else(String::new, |ms| format!(" as of {}", utc_text(ms))),
            human_bytes(bytes),
            start.elapsed().as_secs_f64()
        ));
    }
    Ok(())
}

fn export_running(args: &ExportArgs, dir: &Path, out: &mut PartialFile) -> Result<Written, String> {
    let mut node = BackupSession::connect(&args.node)?;
    let scratch = temp_dir::unique(dir, ".cairn-export-")?;
    match node.begin() {
        Ok(_) => export_backup(args, node, scratch.path(), out),
        Err(why) if why.contains("NOPERM") => {
            drop(node);
            home::Home::connect(args)?.ok_or(why)?.export(scratch.path(), out)
        }
        Err(why) => Err(why),
    }
}

/// Exports the backup that `node` has begun.
fn export_backup(
    args: &ExportArgs,
    mut node: BackupSession,
    scratch: &Path,
    out: &mut PartialFile,
) -> Result<Written, String> {
    let mut to = |_: &[u8]| Ok(());
    let mut stream = Stream::new(&mut node, &mut to)?;
    let taken =
        BackupReader::open(&mut stream).map_err(RestoreError::Backup).and_then(|mut backup| {
            restore_pools(&mut backup, scratch, args.quiet)?;
            Ok(backup.header().clone())
        });
    let metadata = match (taken, stream.failed) {
        (Ok(metadata), _) => metadata,
        (Err(_), Some(why)) | (Err(RestoreError::Other(why)), None) => return Err(why),
        (Err(RestoreError::Backup(error)), None) => {
            return Err(format!("the node's data was not received intact: {error}"));
        }
    };
    let first = open(&pool_path(scratch, ShardId::FIRST))?;
    let others = other_pools(scratch).into_iter().map(|(_, pool)| {
        let store = open(&pool)?;
        let snapshot = store
            .pin_snapshot(&backup_snapshot_name(&metadata.id))
            .map_err(|error| error.to_string())?;
        snapshot.ok_or_else(|| format!("{} lacks the backup's snapshot", pool.display()))
    });
    let others: Vec<Pin> = others.collect::<Result<_, String>>()?;
    // No keys were migrating when the backup was taken.
    let units = Units::default();
    let shards: Vec<_> = [first.view()]
        .into_iter()
        .chain(others.iter().map(Pin::view))
        .map(|v| (v, &units))
        .collect();
    write(args, &shards, metadata.begun_ms.max(metadata.clock_ms), out)
}

fn export_stopped(args: &ExportArgs, dir: &Path, out: &mut PartialFile) -> Result<Written, String> {
    let files = Files::find(dir)?;
    let _lock = LockFile::acquire(dir).map_err(|refusal| refusal.to_string())?;
    if identity::is_in(dir) {
        // Export a member's pool without replaying its log, since only the cluster knows which
        // entries are committed.
        let store = open(&files.pool)?;
        if read_shard_map(&store.view()).is_some() {
            return Err(format!(
                "{} belongs to a member of a cluster with several shards, so it is not a \
                 consistent point-in-time copy. Export from a running node, or restore a backup \
                 and export that. If the cluster is permanently lost, remove {} from a copy of \
                 the directory first",
                dir.display(),
                identity::FILE
            ));
        }
        if !args.quiet {
            eprint_line(&format!(
                "{} belongs to a cluster member: exporting its last checkpoint",
                dir.display()
            ));
        }
        let now_ms = clock::wall_ms().max(store.clock_ms());
        let mut written = write(args, &[(store.view(), &Units::default())], now_ms, out)?;
        let (log, _) = Log::inspect(&files.log).map_err(|error| error.to_string())?;
        let last = log.shards.get(&ShardId::FIRST).and_then(|shard| shard.last);
        let later = last.map_or(0, |last| last.index.0).saturating_sub(store.applied().1.0);
        if later > 0 {
            written.unread.push(format!(
                "{later} log entries after this member's checkpoint, which may be acknowledged \
                 writes (a running node exports them)"
            ));
        }
        return Ok(written);
    }
    let recovered = recover_all(dir, Durability::Always, 0)?;
    if let Some(reason) = recovered.iter().find_map(|shard| shard.found.halted.as_ref()) {
        return Err(format!("{reason}; the export would contain only earlier data"));
    }
    let engines = || recovered.iter().map(|shard| &shard.engine);
    let now_ms = engines().map(|engine| engine.store().clock_ms()).fold(clock::wall_ms(), u64::max);
    let shards: Vec<_> =
        engines().map(|engine| (engine.store().view(), &**engine.units())).collect();
    write(args, &shards, now_ms, out)
}

/// Opens a pool for reading.
fn open(pool: &Path) -> Result<Store, String> {
    let (store, _checkpointer, _) = PoolFile::new(pool).open_early(&pool_options(pool))?;
    Ok(store)
}

/// Returns options for opening an existing pool that will not grow.
fn pool_options(pool: &Path) -> PoolOptions {
    let capacity_bytes = fs::metadata(pool).map_or(0, |meta| meta.len()).saturating_mul(2);
    PoolOptions { capacity_bytes, new_hash_key: [0; 2], new_uuid: entropy::random_16() }
}

fn write(
    args: &ExportArgs,
    shards: &[(View<'_>, &Units)],
    now_ms: u64,
    out: &mut PartialFile,
) -> Result<Written, String> {
    let total = shards.iter().map(|(view, _)| view.all_keys());
    let total = total.sum();
    let (bar, mut progress) = progress_bar(args.quiet, "keys");
    let (seconds, mut bytes) = ((now_ms / 1000).to_string(), 0);
    // These fields identify the writer. Redis requires none of them.
    let metadata = [("cairn-ver", env!("CARGO_PKG_VERSION")), ("ctime", seconds.as_str())];
    let options = ExportOptions { server: args.server, databases: args.databases };
    let written = write_keys(shards, now_ms, &metadata, options, &mut |chunk, keys| {
        progress(keys, total);
        bytes += chunk.len() as u64;
        out.write(chunk)
    });
    bar.finish_and_clear();
    Ok(Written { stats: written?, time_ms: Some(now_ms), bytes, unread: Vec::new() })
}

fn loss_message(lost: &[String], omitted: &Omitted) -> String {
    let other_server = match omitted.field_ttls + omitted.redis_only_keys {
        0 => "",
        _ => " A file --for redis-8.8 holds field TTLs and all key types but artifacts.",
    };
    format!(
        "no file was written, because it would lack {}.{other_server} `cairn backup` keeps \
         everything. To export the rest, add --accept-loss",
        lost.join(", ")
    )
}

/// Prints what the server needs in order to load the file, unless any server does.
fn print_requirements(stats: &ExportStats) {
    let requirements = stats.requirements();
    if requirements != ExportStats::default().requirements() {
        eprint_line(&format!("the file needs {requirements}; --for chooses another server"));
    }
    if stats.databases > database::CLASSIC {
        let classic = database::CLASSIC;
        eprint_line(&format!("--databases {classic} renumbers the databases to fit the default"));
    }
    if stats.tenant_libraries > 0 {
        eprint_line(&format!(
            "{} function libraries belong to tenants: `cairn import` loads them, Redis skips them",
            stats.tenant_libraries
        ));
    }
    for (database, number) in &stats.renumbered {
        eprint_line(&format!("{database} is database {number} in Redis"));
    }
}
