//! `cairn import`: imports an RDB file or AOF, or replicates from a running Redis or Valkey. A new
//! node loads Redis's files with the same code ([`via_private_node`]).

mod aof;
mod field_ttls;
mod guard;
mod indexes;
mod input;
mod key_ttls;
mod ledger;
mod live_migration;
mod private_node;
mod replay;
mod replication_link;
mod report;
mod spool;
mod stream;
mod target;
mod translate;
mod via_private_node;
mod writer;

pub(super) use private_node::PrivateNode;
pub use via_private_node::load_redis_files;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_engine::rdb::{FileKey, FileReader, FileValue, Item, Source};
use cairn_host::clock;
use cairn_host::units::human_bytes;
use cairn_protocol::resp::Value;

use self::input::{Input, Part, begins_commands, manifest_listing};
use self::ledger::Ledger;
use self::report::ProgressReporter;
use self::stream::Stream;
use self::target::{ImportCounters, Target, WriteOptions, databases_with_keys};
use self::translate::{Databases, ScriptBodies, missing_database_message};
use super::eprint_line;
use crate::args::{ConnectArgs, ImportArgs, ImportExisting, ImportFrom};
use crate::connection::Client;

/// Reply timeout for requests other than batches.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// Imports a file, or follows a running server.
///
/// # Errors
/// The import is incomplete; the message says what is missing and what to do.
pub fn import(args: &ImportArgs) -> Result<(), String> {
    let input = match &args.from {
        ImportFrom::Server(source) => return live_migration::follow(args, source),
        ImportFrom::RestoreTtls => return restore_ttls(&args.node, true),
        ImportFrom::Guard => return guard::run(&args.node),
        ImportFrom::File(None) => {
            Input::of(Part::new("standard input".to_owned(), io::stdin(), None)?)
        }
        ImportFrom::File(Some(path)) => {
            if let Some(manifest) = manifest_listing(path) {
                let (path, manifest) = (path.display(), manifest.display());
                eprint_line(&format!(
                    "{path} is only one part of an AOF: import {manifest} for all of it"
                ));
            }
            Input::open(path)?
        }
    };
    match input {
        Input::Rdb(part) => import_rdb(args, part),
        Input::Aof(parts) => via_private_node::import_aof(args, parts),
    }
}

fn import_rdb(args: &ImportArgs, part: Part) -> Result<(), String> {
    let start = clock::now();
    let (done, read) = load_rdb(args, part)?;
    if let Err(why) = read {
        let target_state = match args.check {
            true => "Nothing was written".to_owned(),
            false => format!("Already in the target: {}", done.keys()),
        };
        // Prefer the target's error, since it is why reading stopped.
        return Err(format!("{}. {target_state}", done.failed.unwrap_or(why)));
    }
    if let Some(why) = &done.failed {
        return Err(format!("{why}. In the target: {}", done.keys()));
    }
    if !args.quiet {
        done.print_summary(args.check, start.elapsed());
    }
    Ok(())
}

/// Sends the keys of an RDB file. Returns the load's outcome and the result of reading the file.
fn load_rdb(args: &ImportArgs, part: Part) -> Result<(Loaded, Result<(), String>), String> {
    let (name, mut report) = (part.name, ProgressReporter::new(args.quiet, part.len_bytes));
    let file = FileReader::open(Stream::new(part.bytes));
    let mut file = file.map_err(|error| format!("{name}: {error}"))?;
    let mut load = Load::begin(args, false)?;
    let read = load.read_all(&mut file, &mut report, &|| false);
    let done = load.finish();
    report.finish();
    let read = match &file.source().failed {
        Some(why) => Err(format!("{why}, at byte {}", file.offset())),
        None => read,
    };
    let read = read.and_then(|()| match file.into_source().take(1).is_some_and(begins_commands) {
        true => Err("commands follow its keys: give it a name that ends in .aof".to_owned()),
        false => Ok(()),
    });
    Ok((done, read.map_err(|why| format!("{name}: {why}"))))
}

/// Undoes the postponing of expiry times.
fn restore_ttls(target: &ConnectArgs, has_field_ttls: bool) -> Result<(), String> {
    key_ttls::restore(target, &mut || Ok(true))?;
    if has_field_ttls { field_ttls::restore(target, &mut || Ok(true)) } else { Ok(()) }
}

fn describe_index(name: &str) -> String {
    format!("the index '{name}' cannot be copied, and must be defined again with FT.CREATE")
}

fn unsupported_message(what: &str) -> String {
    format!("{what}: skip unsupported data with --skip-unsupported")
}

/// An RDB load in progress.
struct Load {
    /// `None` to only verify the file.
    target: Option<Target>,
    counters: Arc<ImportCounters>,
    databases: Databases,
    libraries: Libraries,
    scripts: ScriptBodies,
    skip_unsupported: bool,
    /// Postpone expiry times, because later writes may extend them. Otherwise expired keys are
    /// skipped.
    postpones: bool,
    /// Whether the expiry time of a hash field was postponed.
    has_field_ttls: bool,
    now_ms: u64,
    keys: u64,
    expired: u64,
}

/// The outcome of a load.
struct Loaded {
    counters: Arc<ImportCounters>,
    failed: Option<String>,
    read: u64,
    expired: u64,
    libraries: u64,
    /// The scripts found in the file.
    scripts: ScriptBodies,
    ledger: Option<Ledger>,
}

impl Load {
    /// Connects to the target and checks that it may receive keys.
    fn begin(args: &ImportArgs, postpones: bool) -> Result<Load, String> {
        let node = Arc::new(args.node.clone());
        let options =
            WriteOptions { existing: args.existing(), skip_unsupported: args.skip_unsupported };
        let mut libraries = Libraries { node: None, existing: args.existing(), count: 0 };
        let target = match args.check {
            true => None,
            false => {
                let mut client = Client::connect(&node, REPLY_TIMEOUT)?;
                check_empty(&mut client, args.existing())?;
                libraries.node = Some(Arc::clone(&node));
                let mut target = Target::connect(&node, options)?;
                if let ImportFrom::Server(source) = &args.from {
                    target.ledger = Some(Ledger::open(&node, source)?);
                }
                Some(target)
            }
        };
        let counters = target.as_ref().map_or_else(Arc::default, |to| Arc::clone(to.counters()));
        Ok(Load {
            target,
            counters,
            databases: Databases::of(&node),
            libraries,
            scripts: ScriptBodies::default(),
            skip_unsupported: args.skip_unsupported,
            postpones,
            has_field_ttls: false,
            now_ms: clock::wall_ms(),
            keys: 0,
            expired: 0,
        })
    }

    /// Sends the file's contents, stopping early if `is_stopping` returns true.
    fn read_all<S: Source>(
        &mut self,
        file: &mut FileReader<S>,
        report: &mut ProgressReporter,
        is_stopping: &dyn Fn() -> bool,
    ) -> Result<(), String> {
        while let Some(item) = file.next_item().map_err(|error| error.to_string())? {
            match item {
                Item::Sizes { .. } => {}
                Item::DatabaseName(_) if self.target.is_none() => {}
                Item::DatabaseName(name) => self.databases.enter_named(&name)?,
                Item::Library(code) => {
                    if let Some(ledger) = self.ledger() {
                        ledger.note(ledger::LIBRARIES, &code);
                        ledger.flush()?;
                    }
                    self.libraries.load(&code, self.databases.named)?;
                }
                Item::Script(code) => self.scripts.add(&code),
                Item::ModuleData(module) => {
                    let what = format!("data of the module {module} that belong to no key");
                    self.skip(what)?;
                }
                Item::Indexes(names) => {
                    for name in names {
                        self.skip(describe_index(&name.escape_ascii().to_string()))?;
                    }
                }
                Item::Key(mut key) => {
                    key.db = self.databases.at_target(key.db);
                    self.keys += 1;
                    self.send(&key)?;
                    report.progress(self.keys, file.offset());
                    if self.keys.is_multiple_of(1024) {
                        self.now_ms = clock::wall_ms();
                        if is_stopping() {
                            return Err("it was stopped".to_owned());
                        }
                    }
                }
            }
        }
        Ok(())
    }

    fn ledger(&mut self) -> Option<&mut Ledger> {
        self.target.as_mut()?.ledger.as_mut()
    }

    fn send(&mut self, key: &FileKey) -> Result<(), String> {
        let FileKey { db, name, deadline_ms, value } = key;
        if !self.postpones && deadline_ms.is_some_and(|at| at <= self.now_ms) {
            self.expired += 1;
            return Ok(());
        }
        let deadline_ms = match self.postpones {
            true => deadline_ms.map(key_ttls::postponed_ms),
            false => *deadline_ms,
        };
        let named = || format!("the key '{}' of database {db}", name.escape_ascii());
        let Some(target) = &mut self.target else {
            return match value {
                FileValue::Module(_) | FileValue::Array | FileValue::TooLong(_) => {
                    self.skip_unsupported_value(value, &named())
                }
                _ => Ok(()),
            };
        };
        if !self.databases.has(*db)? {
            return self.skip(format!("{}: {}", named(), missing_database_message(*db)));
        }
        if let (Some(ledger), FileValue::String(_) | FileValue::Payload(_)) =
            (&mut target.ledger, value)
        {
            ledger.note(*db, name);
        }
        match value {
            FileValue::String(value) => target.set(*db, name, value, deadline_ms),
            FileValue::Payload(payload) => {
                let later =
                    self.postpones.then(|| field_ttls::postpone_in_payload(payload)).flatten();
                self.has_field_ttls |= later.is_some();
                target.restore(*db, name, later.as_ref().unwrap_or(payload), deadline_ms)
            }
            value => self.skip_unsupported_value(value, &named()),
        }
    }

    /// Handles a value that cannot be imported.
    fn skip_unsupported_value(&mut self, value: &FileValue, key: &str) -> Result<(), String> {
        let why = match value {
            FileValue::Module(module) => format!("has the module type {module}"),
            FileValue::Array => "is an array".to_owned(),
            FileValue::TooLong(len) => {
                format!("has {} in one value, and a request may have 512 MiB", human_bytes(*len))
            }
            _ => return Ok(()),
        };
        self.skip(format!("{key} {why}"))
    }

    /// Skips an unsupported item, or fails without `--skip-unsupported`.
    fn skip(&mut self, what: String) -> Result<(), String> {
        if self.skip_unsupported {
            self.counters.skip(what);
            return Ok(());
        }
        Err(unsupported_message(&what))
    }

    /// Waits until the target has acknowledged everything sent.
    fn finish(self) -> Loaded {
        let Load { mut target, counters, libraries, scripts, keys: read, expired, .. } = self;
        let failed = target.as_mut().and_then(|target| target.finish().err());
        let ledger = target.and_then(|target| target.ledger);
        Loaded { counters, failed, read, expired, libraries: libraries.count, scripts, ledger }
    }
}

impl Loaded {
    fn keys(&self) -> String {
        let keys = pluralize(self.counters.imported.load(Ordering::Relaxed), "key", "keys");
        // Only whole batches are counted.
        keys + if self.failed.is_some() {
            ", and perhaps some of the batch that failed"
        } else {
            ""
        }
    }

    fn print_skipped(&self) {
        let (listed, skipped) =
            (self.counters.skip_messages.lock(), self.counters.skipped.load(Ordering::Relaxed));
        listed.iter().for_each(|what| eprint_line(&format!("left out: {what}")));
        if skipped > listed.len() as u64 {
            eprint_line(&format!("left out: {} more", skipped - listed.len() as u64));
        }
    }

    /// Prints a summary.
    fn print_summary(&self, is_check: bool, elapsed: Duration) {
        let load = |number: &std::sync::atomic::AtomicU64| number.load(Ordering::Relaxed);
        self.print_skipped();
        let mut summary = match is_check {
            true => format!("whole: {}", pluralize(self.read, "key", "keys")),
            false => format!("{} imported", self.keys()),
        };
        if self.libraries > 0 {
            summary += &format!(
                ", {}",
                pluralize(self.libraries, "function library", "function libraries")
            );
        }
        summary += &format!(", in {:.1} s", elapsed.as_secs_f64());
        for (count, what) in [
            (self.expired, "had expired"),
            (load(&self.counters.kept), "already existed and were kept"),
            (load(&self.counters.skipped), "could not be stored by Cairn and were left out"),
        ] {
            if count > 0 {
                summary += &format!("; {count} {what}");
            }
        }
        eprint_line(&summary);
    }
}

fn pluralize(count: u64, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}

/// Loads function libraries into the target one by one.
struct Libraries {
    /// The target node; `None` to only count the libraries.
    node: Option<Arc<ConnectArgs>>,
    existing: ImportExisting,
    count: u64,
}

impl Libraries {
    /// Loads a function library. `db` is set for a tenant's library, which follows the tenant's
    /// database name in the file.
    fn load(&mut self, code: &[u8], db: Option<u64>) -> Result<(), String> {
        self.count += 1;
        let Some(node) = &self.node else { return Ok(()) };
        // Connect each time: the source may take long to prepare, and an idle connection would be
        // closed.
        let mut client = Client::connect(node, REPLY_TIMEOUT)?;
        if let Some(db) = db {
            client.select(db)?;
        }
        let replaces = self.existing != ImportExisting::Keep;
        let words: [&[u8]; 4] = [b"FUNCTION", b"LOAD", b"REPLACE", code];
        let reply = match replaces {
            true => client.call_raw(&words)?,
            false => client.call_raw(&[words[0], words[1], code])?,
        };
        match reply {
            Value::Error(text) if !replaces && text.ends_with("already exists") => Ok(()),
            Value::Error(text) => {
                Err(format!("a function library: {}", client.error_message(&text)))
            }
            _ => Ok(()),
        }
    }
}

/// Rejects a non-empty target unless `--replace` or `--keep` is given.
fn check_empty(client: &mut Client, existing: ImportExisting) -> Result<(), String> {
    match (databases_with_keys(client)?.len(), existing) {
        (1.., ImportExisting::Refuse) => Err(format!(
            "{} holds keys already: --replace overwrites those that are also in the source, \
             --keep leaves them unchanged",
            client.address()
        )),
        _ => Ok(()),
    }
}
