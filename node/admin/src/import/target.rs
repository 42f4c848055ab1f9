//! Writes keys to the target node over a few connections, each with one batch in flight.
//!
//! A batch is kept until all its replies arrive, and is resent after a disconnect or leader change.
//! Its requests are idempotent.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use cairn_engine::IMPORT_LEDGER;
use cairn_host::backoff::Backoff;
use cairn_host::clock;
use cairn_protocol::number::{IntText, parse_u64};
use cairn_protocol::resp::encode::push_request;
use cairn_protocol::resp::{Frames, Limits, Proto, RequestDecoder, Value, Writer};
use parking_lot::{Condvar, Mutex};

use super::ledger::Ledger;
use crate::args::{ConnectArgs, ImportExisting};
use crate::connection::Client;
use crate::replies::field;

/// Several connections let execution overlap with transmission.
const CONNECTIONS: usize = 4;
/// A batch is sent when it reaches this many requests or bytes.
const BATCH_REQUESTS: u32 = 1000;
const BATCH_BYTES: usize = 256 << 10;
/// Small strings combined into one MSET, to amortize the per-request cost.
const MSET_KEYS_MAX: usize = 20;
/// Maximum size of key plus value for an MSET.
const SMALL_STRING_BYTES_MAX: usize = 4 << 10;
/// Maximum total size of in-flight batches. A single batch may exceed it.
const IN_FLIGHT_BYTES_MAX: usize = 64 << 20;
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// Total time to retry an unavailable target.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of skipped keys to list. The rest are only counted.
const LISTED_MAX: usize = 100;

/// The text that marks an error message as caused by OOM.
pub(super) const MEMORY_IS_FULL: &str = "its memory is full";

const MSET: &[u8] = b"MSET";

/// Codes of transient errors, such as during an election or startup.
const TRANSIENT_ERRORS: [&str; 6] =
    ["LOADING", "CLUSTERDOWN", "TRYAGAIN", "NOTLEADER", "MASTERDOWN", "BUSY "];

/// A pipelined batch of requests.
#[derive(Default)]
struct Batch {
    requests: Vec<u8>,
    count: u32,
    /// Number of SELECT requests.
    selections: u32,
    /// Number of MSET keys beyond the first of each request.
    more_keys: u64,
    /// The currently selected database.
    db: Option<u64>,
    /// Encoded arguments of the pending MSET.
    strings: Vec<u8>,
    string_count: usize,
}

impl Batch {
    fn new() -> Batch {
        Batch { requests: Vec::with_capacity(BATCH_BYTES + BATCH_BYTES / 8), ..Batch::default() }
    }

    /// Selects `db` for the following requests.
    fn select(&mut self, db: u64) {
        if self.db != Some(db) {
            self.flush();
            let number = IntText::unsigned(db);
            push_request(&mut self.requests, [&b"SELECT"[..], number.as_bytes()].into_iter());
            (self.db, self.count) = (Some(db), self.count + 1);
            self.selections += 1;
        }
    }

    /// Appends the pending MSET, if any.
    fn flush(&mut self) {
        if self.string_count > 0 {
            let mut w = Writer::new(&mut self.requests, Proto::Resp2);
            w.array(1 + 2 * self.string_count);
            w.bulk(MSET);
            self.requests.append(&mut self.strings);
            self.count += 1;
            self.more_keys += self.string_count as u64 - 1;
            self.string_count = 0;
        }
    }

    fn is_full(&self) -> bool {
        let bytes = self.requests.len() + self.strings.len();
        self.count >= BATCH_REQUESTS || bytes >= BATCH_BYTES
    }
}

/// Import counters, shared by the workers.
#[derive(Default)]
pub(super) struct ImportCounters {
    /// Keys written to the target.
    pub(super) imported: AtomicU64,
    /// Keys that already existed and were left unchanged.
    pub(super) kept: AtomicU64,
    /// Keys that the target does not support.
    pub(super) skipped: AtomicU64,
    /// The first skipped keys, each with the reason.
    pub(super) skip_messages: Mutex<Vec<String>>,
    failed: Mutex<Option<String>>,
    in_flight_bytes: Mutex<usize>,
    released: Condvar,
}

impl ImportCounters {
    /// Records a skipped item.
    pub(super) fn skip(&self, what: String) {
        self.skipped.fetch_add(1, Ordering::Relaxed);
        let mut skip_messages = self.skip_messages.lock();
        if skip_messages.len() < LISTED_MAX {
            skip_messages.push(what);
        }
    }

    fn reserve(&self, bytes: usize) {
        let mut in_flight_bytes = self.in_flight_bytes.lock();
        while *in_flight_bytes > 0 && *in_flight_bytes + bytes > IN_FLIGHT_BYTES_MAX {
            self.released.wait(&mut in_flight_bytes);
        }
        *in_flight_bytes += bytes;
    }

    fn release(&self, bytes: usize) {
        *self.in_flight_bytes.lock() -= bytes;
        self.released.notify_one();
    }
}

/// Options for writing keys to the target.
#[derive(Clone, Copy)]
pub(super) struct WriteOptions {
    /// How to handle existing keys.
    pub(super) existing: ImportExisting,
    /// Skip values that the target does not support.
    pub(super) skip_unsupported: bool,
}

/// The node being imported into.
pub(super) struct Target {
    batch: Batch,
    options: WriteOptions,
    /// Whether small strings are combined. Across shards, each MSET would be a transaction.
    uses_mset: bool,
    queues: Vec<SyncSender<Batch>>,
    next: usize,
    workers: Vec<JoinHandle<()>>,
    counters: Arc<ImportCounters>,
    /// A live import's record, which is flushed before each batch.
    pub(super) ledger: Option<Ledger>,
}

impl Target {
    /// Opens the connections and starts their workers.
    ///
    /// # Errors
    /// A connection fails.
    pub(super) fn connect(
        args: &Arc<ConnectArgs>,
        options: WriteOptions,
    ) -> Result<Target, String> {
        let counters: Arc<ImportCounters> = Arc::default();
        let (mut queues, mut workers) = (Vec::new(), Vec::new());
        let mut uses_mset = options.existing != ImportExisting::Keep;
        for at in 0..CONNECTIONS {
            let (queue, batches) = sync_channel(1);
            let mut client = Client::connect(args, REPLY_TIMEOUT)?;
            uses_mset &= at > 0 || !is_sharded(&mut client)?;
            let (args, counters) = (Arc::clone(args), Arc::clone(&counters));
            let mut worker = Worker { args, counters, options, client: Some(client) };
            workers.push(std::thread::spawn(move || worker.serve(&batches)));
            queues.push(queue);
        }
        Ok(Target {
            batch: Batch::new(),
            options,
            uses_mset,
            queues,
            next: 0,
            workers,
            counters,
            ledger: None,
        })
    }

    /// Returns the import counters.
    pub(super) fn counters(&self) -> &Arc<ImportCounters> {
        &self.counters
    }

    /// Sends a string.
    ///
    /// # Errors
    /// An earlier batch has failed.
    pub(super) fn set(
        &mut self,
        db: u64,
        key: &[u8],
        value: &[u8],
        expiry_ms: Option<u64>,
    ) -> Result<(), String> {
        let is_small = key.len() + value.len() <= SMALL_STRING_BYTES_MAX;
        if is_small && expiry_ms.is_none() && self.uses_mset {
            self.batch.select(db);
            let mut w = Writer::new(&mut self.batch.strings, Proto::Resp2);
            w.bulk(key);
            w.bulk(value);
            self.batch.string_count += 1;
            if self.batch.string_count >= MSET_KEYS_MAX {
                self.batch.flush();
            }
            return if self.batch.is_full() { self.send() } else { Ok(()) };
        }
        let expiry = expiry_ms.map(IntText::unsigned);
        let mut request: Vec<&[u8]> = vec![b"SET", key, value];
        if let Some(expiry) = &expiry {
            request.extend([b"PXAT", expiry.as_bytes()]);
        }
        if self.options.existing == ImportExisting::Keep {
            request.push(b"NX");
        }
        self.push(db, &request)
    }

    /// Sends a RESTORE payload.
    ///
    /// # Errors
    /// As [`Target::set`].
    pub(super) fn restore(
        &mut self,
        db: u64,
        key: &[u8],
        payload: &[u8],
        expiry_ms: Option<u64>,
    ) -> Result<(), String> {
        let expiry = IntText::unsigned(expiry_ms.unwrap_or(0));
        let mut request: Vec<&[u8]> = vec![b"RESTORE", key, expiry.as_bytes(), payload, b"ABSTTL"];
        if self.options.existing != ImportExisting::Keep {
            request.push(b"REPLACE");
        }
        self.push(db, &request)
    }

    fn push(&mut self, db: u64, request: &[&[u8]]) -> Result<(), String> {
        self.batch.select(db);
        push_request(&mut self.batch.requests, request.iter().copied());
        self.batch.count += 1;
        if self.batch.is_full() { self.send() } else { Ok(()) }
    }

    /// Queues the batch on the next available connection.
    fn send(&mut self) -> Result<(), String> {
        if let Some(why) = &*self.counters.failed.lock() {
            return Err(why.clone());
        }
        self.ledger.as_mut().map_or(Ok(()), Ledger::flush)?;
        self.batch.flush();
        let mut batch = std::mem::replace(&mut self.batch, Batch::new());
        if batch.count == 0 {
            return Ok(());
        }
        self.counters.reserve(batch.requests.len());
        for _ in 0..self.queues.len() {
            self.next = (self.next + 1) % self.queues.len();
            match self.queues[self.next].try_send(batch) {
                Ok(()) => return Ok(()),
                Err(TrySendError::Full(back) | TrySendError::Disconnected(back)) => batch = back,
            }
        }
        // A failed worker has already recorded its error.
        let _ = self.queues[self.next].send(batch);
        Ok(())
    }

    /// Sends the last batch and waits for all replies.
    ///
    /// # Errors
    /// As [`Target::set`].
    pub(super) fn finish(&mut self) -> Result<(), String> {
        let sent = self.send();
        self.queues.clear();
        for worker in std::mem::take(&mut self.workers) {
            worker.join().map_err(|_| "a connection's thread has ended".to_owned())?;
        }
        match self.counters.failed.lock().take() {
            Some(why) => Err(why),
            None => sent,
        }
    }
}

/// The worker for one connection.
struct Worker {
    args: Arc<ConnectArgs>,
    counters: Arc<ImportCounters>,
    options: WriteOptions,
    /// `None` after a disconnect.
    client: Option<Client>,
}

/// Why a batch failed.
enum BatchError {
    /// Transient: the batch is retried.
    Transient(String),
    /// Permanent.
    Permanent(String),
}

impl Worker {
    fn serve(&mut self, batches: &Receiver<Batch>) {
        for batch in batches {
            // After a failure, the remaining batches are discarded.
            if self.counters.failed.lock().is_none()
                && let Err(why) = self.deliver(&batch)
            {
                self.counters.failed.lock().get_or_insert(why);
            }
            self.counters.release(batch.requests.len());
        }
    }

    fn deliver(&mut self, batch: &Batch) -> Result<(), String> {
        let (start, mut backoff) = (clock::now(), Backoff::slow());
        loop {
            match self.attempt(batch) {
                Ok(()) => return Ok(()),
                Err(BatchError::Transient(_)) if start.elapsed() < RETRY_TIMEOUT => {
                    self.client = None;
                    backoff.wait_blocking();
                }
                Err(BatchError::Transient(why) | BatchError::Permanent(why)) => return Err(why),
            }
        }
    }

    fn attempt(&mut self, batch: &Batch) -> Result<(), BatchError> {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => Client::connect(&self.args, REPLY_TIMEOUT).map_err(BatchError::Transient)?,
        };
        client.send_encoded(&batch.requests).map_err(BatchError::Transient)?;
        // Update the counters only after the last reply, because a retry resends the whole batch.
        let (mut imported, mut kept, mut errors) = (0u64, 0, Vec::new());
        for number in 0..batch.count {
            match client.receive().map_err(BatchError::Transient)? {
                Value::Simple(_) => imported += 1,
                Value::Null => kept += 1,
                Value::Error(text) if text.starts_with("BUSYKEY") => kept += 1,
                Value::Error(text) => errors.push((number as usize, text)),
                other => errors.push((number as usize, format!("it answers {other:?}"))),
            }
        }
        if let Some((_, text)) = errors.iter().find(|(_, text)| is_transient(text)) {
            return Err(BatchError::Transient(client.error_message(text)));
        }
        for (number, text) in &errors {
            let requests = Requests::of(batch).map_err(BatchError::Permanent)?;
            let what = requests.describe(*number);
            let text = text.strip_prefix("ERR ").unwrap_or(text);
            if self.options.skip_unsupported && requests.is_refused_for_its_value(*number, text) {
                self.counters.skip(format!("{what}: {text}"));
                continue;
            }
            return Err(BatchError::Permanent(rejection_message(client.address(), &what, text)));
        }
        imported = imported + batch.more_keys - u64::from(batch.selections);
        self.counters.imported.fetch_add(imported, Ordering::Relaxed);
        self.counters.kept.fetch_add(kept, Ordering::Relaxed);
        self.client = Some(client);
        Ok(())
    }
}

/// Whether an error reply means that the request can be retried.
pub(super) fn is_transient(text: &str) -> bool {
    TRANSIENT_ERRORS.iter().any(|code| text.starts_with(code))
}

/// Formats the error message for a request that the target rejected.
pub(super) fn rejection_message(address: &str, what: &str, text: &str) -> String {
    if text.starts_with("OOM") {
        return format!(
            "{address}: {what}: {MEMORY_IS_FULL}. Give it more (CONFIG SET maxmemory, or --memory \
             and a restart) and import again: --replace writes all keys again, --keep only those \
             that are not there yet"
        );
    }
    if text.starts_with("DB index is out of range") {
        return format!("{address}: {what}: it has fewer databases than that");
    }
    if text.starts_with("Bad data format") || text.ends_with("cannot be restored yet") {
        return format!("{address}: {what}: {text}. Skip unsupported data with --skip-unsupported");
    }
    format!("{address}: {what}: {text}")
}

/// The decoded requests of a batch, for error reporting.
struct Requests<'b> {
    frames: Frames,
    bytes: &'b [u8],
}

impl Requests<'_> {
    fn of(batch: &Batch) -> Result<Requests<'_>, String> {
        let (mut frames, bytes) = (Frames::new(), &batch.requests[..]);
        let mut decoder = RequestDecoder::new(Limits::AUTHENTICATED);
        let decoded = decoder.decode(bytes, &mut frames, batch.count as usize);
        decoded.map_err(|error| format!("invalid request: {error}"))?;
        Ok(Requests { frames, bytes })
    }

    /// Returns a request's command name and first argument.
    fn head(&self, number: usize) -> (&[u8], &[u8]) {
        let argv = self.frames.argv(number, self.bytes);
        (argv.get(0).unwrap_or_default(), argv.get(1).unwrap_or_default())
    }

    /// Describes a request's key and database.
    fn describe(&self, number: usize) -> String {
        let db = (0..=number).rev().map(|at| self.head(at)).find(|(word, _)| *word == b"SELECT");
        let db = db.map_or(&b"0"[..], |(_, db)| db).escape_ascii().to_string();
        match self.head(number) {
            (b"SELECT", _) => format!("database {db}"),
            (_, key) => format!("the key '{}' of database {db}", key.escape_ascii()),
        }
    }

    /// Whether the value itself was rejected, so that a retry cannot help.
    fn is_refused_for_its_value(&self, number: usize, text: &str) -> bool {
        ![b"SELECT", MSET].contains(&self.head(number).0)
            && !text.starts_with("OOM")
            && !text.starts_with("NO")
    }
}

/// Whether the target reports several shards. Older builds and restricted users get no report.
fn is_sharded(client: &mut Client) -> Result<bool, String> {
    let Value::Bulk(text) = client.call_raw(&[b"CAIRN.CLUSTER", b"STATUS"])? else {
        return Ok(false);
    };
    let status: serde_json::Value = serde_json::from_slice(&text).unwrap_or_default();
    Ok(status["shards"].as_array().is_some_and(|shards| shards.len() > 1))
}

/// Lists the target's non-empty databases, except the ledger's.
///
/// # Errors
/// The target does not respond, or rejects INFO.
pub(super) fn databases_with_keys(client: &mut Client) -> Result<Vec<u64>, String> {
    let info = client.info("keyspace")?;
    let numbers = info.fields().filter_map(|(name, _)| name.strip_prefix("db")?.parse().ok());
    let (mut found, mut cursor): (Vec<u64>, _) = (numbers.collect(), 0);
    loop {
        let from = IntText::unsigned(cursor);
        let page =
            match client.call_raw(&[b"CAIRN.DB", b"LIST", from.as_bytes(), b"COUNT", b"1000"])? {
                Value::Array(page) => page,
                // A user with a home gets NOPERM, and sees no further databases.
                Value::Error(text) if !text.starts_with("NOPERM") => {
                    return Err(client.error_message(&text));
                }
                _ => return Ok(found),
            };
        let [Value::Bulk(next), Value::Array(listed)] = &page[..] else { return Ok(found) };
        for one in listed {
            if let Value::Array(fields) = one
                && let [_, Value::Int(db), _, Value::Int(1..), ..] = fields[..]
                && field(one, "name").and_then(Value::as_bytes) != Some(IMPORT_LEDGER.as_bytes())
            {
                found.push(db.cast_unsigned());
            }
        }
        cursor = parse_u64(next).unwrap_or(0);
        if cursor == 0 {
            return Ok(found);
        }
    }
}
