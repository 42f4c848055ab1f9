//! Imports through a private node: Redis's files at a node's first startup, or an AOF for a running
//! node.
//!
//! An AOF can only be replayed into an empty, unsharded node: on the target, RPUSH would append to
//! an existing key, and FLUSHALL would delete unrelated keys. So the AOF is replayed privately, and
//! the resulting keys are copied to the target.

use std::path::Path;

use cairn_config::redis_files::Source;
use cairn_config::{MIN_MEMORY_BYTES, Settings};
use cairn_host::units::human_bytes;
use cairn_host::{host, temp_dir};
use cairn_protocol::database::CLASSIC;
use cairn_protocol::resp::Value;

use super::input::{Input, Part};
use super::private_node::PrivateNode;
use super::replay::replay;
use super::{
    REPLY_TIMEOUT, check_empty, describe_index, import_rdb, load_rdb, unsupported_message,
};
use crate::args::ImportArgs;
use crate::connection::Client;
use crate::{eprint_line, fetch_rdb};

/// Memory allowed for a replay, as a multiple of the final data size. No key expires until the
/// replay ends.
const HEADROOM: u64 = 2;

/// Loads Redis's files into a new pool in `dir`, for a node with these settings.
///
/// # Errors
/// Loading fails. The pool is then incomplete.
pub fn load_redis_files(settings: &Settings, source: &Source, dir: &Path) -> Result<(), String> {
    let (files, limit_bytes) = (&settings.redis_files, settings.memory.unwrap_or(MIN_MEMORY_BYTES));
    let input = Input::of_source(source, files)?;
    let mut private =
        PrivateNode::start(dir, limit_bytes.saturating_mul(HEADROOM), settings.databases)?;
    let args = private.import_args(files.skips_unsupported, false);
    let loaded = match input {
        Input::Rdb(part) => load_rdb(&args, part).and_then(|(done, read)| {
            done.print_skipped();
            done.failed.map_or(read, Err)
        }),
        Input::Aof(parts) => replay(parts, &args, files.aof_load_truncated),
    };
    loaded.map_err(|why| {
        let if_full = format!(
            "the data does not fit in the memory limit of {}, or on the disk; raise --memory \
             (maxmemory), or free disk space",
            human_bytes(limit_bytes)
        );
        // Adapt the hint in the message: the server's form of this flag takes a value.
        private.explain(&why, &if_full).replace("--skip-unsupported", "`--skip-unsupported yes`")
    })?;
    private.stop()
}

/// Runs `cairn import` for an AOF.
pub(super) fn import_aof(args: &ImportArgs, parts: Vec<Part>) -> Result<(), String> {
    let mut memory_bytes = (host::memory_bytes().unwrap_or(0) / 2).max(MIN_MEMORY_BYTES);
    if !args.check {
        let mut target = Client::connect(&args.node, REPLY_TIMEOUT)?;
        check_empty(&mut target, args.existing())?;
        let limit = target.info("memory")?.number("maxmemory");
        memory_bytes = memory_bytes.max(HEADROOM.saturating_mul(limit.unwrap_or(0)));
    }
    let dir = temp_dir::unique(&args.temp(), ".cairn-import-");
    let dir = dir.map_err(|why| format!("{why}; choose another --temp"))?;
    let mut private = PrivateNode::start(dir.path(), memory_bytes, CLASSIC)?;
    let private_args = private.import_args(args.skip_unsupported, args.quiet);
    let result = replay(parts, &private_args, true).and_then(|()| {
        let mut client = Client::connect(&private_args.node, REPLY_TIMEOUT)?;
        check_indexes(&mut client, args.skip_unsupported)?;
        fetch_rdb::fetch(client)
    });
    let (bytes, len_bytes) = result.map_err(|why| {
        let if_full = format!(
            "the replay needs more than {} of memory, or more space in --temp {}",
            human_bytes(memory_bytes),
            args.temp().display()
        );
        format!("{}. Nothing was written", private.explain(&why, &if_full))
    })?;
    import_rdb(args, Part::new("the result of the replay".to_owned(), bytes, Some(len_bytes))?)
}

/// Indexes that the AOF defined stay behind in the private node.
fn check_indexes(private: &mut Client, skip_unsupported: bool) -> Result<(), String> {
    if let Value::Array(names) = private.call(&[b"FT._LIST"])? {
        for name in &names {
            let name = match name {
                Value::Simple(name) => name.clone(),
                other => other.as_bytes().unwrap_or_default().escape_ascii().to_string(),
            };
            let what = describe_index(&name);
            if !skip_unsupported {
                return Err(unsupported_message(&what));
            }
            eprint_line(&format!("left out: {what}"));
        }
    }
    Ok(())
}
