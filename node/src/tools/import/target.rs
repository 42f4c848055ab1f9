//! Where keys go: a few connections to a node, each of which takes a batch of requests at a time.
//!
//! Each batch is kept until all of it was answered. So a batch that a broken connection or a new leader left
//! half done is sent again: what it does once it does twice.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use cairn_protocol::number::{IntText, parse_u64};
use cairn_protocol::resp::encode::push_request;
use cairn_protocol::resp::{Frames, Limits, Proto, RequestDecoder, Value, Writer};
use parking_lot::{Condvar, Mutex};

use crate::ops::clock;
use crate::ops::config::{HealthArgs, ImportExisting};
use crate::tools::peer::Peer;

/// Connections: as many batches are executed while others are on their way.
const CONNECTIONS: usize = 4;
/// Requests of a batch, and their bytes, at which it is sent.
const BATCH_REQUESTS: u32 = 1000;
const BATCH_BYTES: usize = 256 << 10;
/// Short strings of a database, which go together: each request takes its time whatever it holds.
const TOGETHER: usize = 20;
/// Bytes of such a string and its name, at most.
const SHORT_BYTES: usize = 4 << 10;
/// Bytes of all batches that are not answered; a single longer one may be.
const WAITING_BYTES: usize = 64 << 20;
/// How long an answer may take.
const ANSWER: Duration = Duration::from_secs(60);
/// How long a target may be away before it is given up.
const AWAY: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(250);
/// Keys that are named when they are left out; of others only the number is told.
const NAMED_MAX: usize = 100;

/// How an error says that the target has answered OOM.
pub(super) const MEMORY_IS_FULL: &str = "its memory is full";

const MSET: &[u8] = b"MSET";

/// Codes of errors that pass: another node is to lead, or the target starts.
const PASSING: [&str; 6] =
    ["LOADING", "CLUSTERDOWN", "TRYAGAIN", "NOTLEADER", "MASTERDOWN", "BUSY "];

/// Requests that are sent together.
#[derive(Default)]
struct Batch {
    requests: Vec<u8>,
    count: u32,
    /// Those of them that only choose a database.
    selections: u32,
    /// Keys beside the first of each request.
    more_keys: u64,
    /// The database that its last request is for.
    db: Option<u64>,
    /// Short strings of that database, which become one request.
    strings: Vec<u8>,
    string_count: usize,
}

impl Batch {
    fn new() -> Batch {
        Batch { requests: Vec::with_capacity(BATCH_BYTES + BATCH_BYTES / 8), ..Batch::default() }
    }

    /// Has what follows be for that database.
    fn select(&mut self, db: u64) {
        if self.db != Some(db) {
            self.flush();
            let number = IntText::unsigned(db);
            push_request(&mut self.requests, [&b"SELECT"[..], number.as_bytes()].into_iter());
            (self.db, self.count) = (Some(db), self.count + 1);
            self.selections += 1;
        }
    }

    /// Makes a request of the strings that are there.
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

/// What has become of what was sent.
#[derive(Default)]
pub(super) struct Tally {
    /// Keys that are in the target.
    pub(super) imported: AtomicU64,
    /// Keys that were there already, and stayed as they were.
    pub(super) kept: AtomicU64,
    /// Keys that the target cannot hold.
    pub(super) skipped: AtomicU64,
    /// The first of these, each with the reason.
    pub(super) named: Mutex<Vec<String>>,
    failed: Mutex<Option<String>>,
    waiting: Mutex<usize>,
    answered: Condvar,
}

impl Tally {
    /// Takes note of something that is left out.
    pub(super) fn skip(&self, what: String) {
        self.skipped.fetch_add(1, Ordering::Relaxed);
        let mut named = self.named.lock();
        if named.len() < NAMED_MAX {
            named.push(what);
        }
    }

    fn reserve(&self, bytes: usize) {
        let mut waiting = self.waiting.lock();
        while *waiting > 0 && *waiting + bytes > WAITING_BYTES {
            self.answered.wait(&mut waiting);
        }
        *waiting += bytes;
    }

    fn give_back(&self, bytes: usize) {
        *self.waiting.lock() -= bytes;
        self.answered.notify_one();
    }
}

/// How keys are written.
#[derive(Clone, Copy)]
pub(super) struct Manner {
    /// What becomes of keys that are there already.
    pub(super) existing: ImportExisting,
    /// Leave out what the target cannot hold.
    pub(super) skips: bool,
}

/// A node that gets keys.
pub(super) struct Target {
    batch: Batch,
    manner: Manner,
    lanes: Vec<SyncSender<Batch>>,
    next: usize,
    workers: Vec<JoinHandle<()>>,
    tally: Arc<Tally>,
}

impl Target {
    /// Connects to it.
    ///
    /// # Errors
    /// Why that is not possible.
    pub(super) fn connect(args: &Arc<HealthArgs>, manner: Manner) -> Result<Target, String> {
        let tally: Arc<Tally> = Arc::default();
        let (mut lanes, mut workers) = (Vec::new(), Vec::new());
        for _ in 0..CONNECTIONS {
            let (lane, batches) = sync_channel(1);
            let peer = Some(Peer::connect(args, ANSWER)?);
            let (args, tally) = (Arc::clone(args), Arc::clone(&tally));
            let mut worker = Worker { args, tally, manner, peer };
            workers.push(std::thread::spawn(move || worker.serve(&batches)));
            lanes.push(lane);
        }
        Ok(Target { batch: Batch::new(), manner, lanes, next: 0, workers, tally })
    }

    /// What has become of what was sent.
    pub(super) fn tally(&self) -> &Arc<Tally> {
        &self.tally
    }

    /// Sends a string.
    ///
    /// # Errors
    /// What the target has answered to something before it; so below.
    pub(super) fn set(
        &mut self,
        db: u64,
        key: &[u8],
        value: &[u8],
        deadline_ms: Option<u64>,
    ) -> Result<(), String> {
        let is_short = key.len() + value.len() <= SHORT_BYTES;
        if is_short && deadline_ms.is_none() && self.manner.existing != ImportExisting::Keep {
            self.batch.select(db);
            let mut w = Writer::new(&mut self.batch.strings, Proto::Resp2);
            w.bulk(key);
            w.bulk(value);
            self.batch.string_count += 1;
            if self.batch.string_count >= TOGETHER {
                self.batch.flush();
            }
            return if self.batch.is_full() { self.send() } else { Ok(()) };
        }
        let deadline = deadline_ms.map(IntText::unsigned);
        let mut request: Vec<&[u8]> = vec![b"SET", key, value];
        if let Some(deadline) = &deadline {
            request.extend([b"PXAT", deadline.as_bytes()]);
        }
        if self.manner.existing == ImportExisting::Keep {
            request.push(b"NX");
        }
        self.push(db, &request)
    }

    /// Sends a value as RESTORE takes it.
    ///
    /// # Errors
    /// As [`Target::set`].
    pub(super) fn restore(
        &mut self,
        db: u64,
        key: &[u8],
        payload: &[u8],
        deadline_ms: Option<u64>,
    ) -> Result<(), String> {
        let deadline = IntText::unsigned(deadline_ms.unwrap_or(0));
        let mut request: Vec<&[u8]> =
            vec![b"RESTORE", key, deadline.as_bytes(), payload, b"ABSTTL"];
        if self.manner.existing != ImportExisting::Keep {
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

    /// Hands the batch to the first connection that takes one.
    fn send(&mut self) -> Result<(), String> {
        if let Some(why) = &*self.tally.failed.lock() {
            return Err(why.clone());
        }
        self.batch.flush();
        let mut batch = std::mem::replace(&mut self.batch, Batch::new());
        if batch.count == 0 {
            return Ok(());
        }
        self.tally.reserve(batch.requests.len());
        for _ in 0..self.lanes.len() {
            self.next = (self.next + 1) % self.lanes.len();
            match self.lanes[self.next].try_send(batch) {
                Ok(()) => return Ok(()),
                Err(TrySendError::Full(back) | TrySendError::Disconnected(back)) => batch = back,
            }
        }
        // A connection that has failed has said why.
        let _ = self.lanes[self.next].send(batch);
        Ok(())
    }

    /// Sends what is left, and waits until all was answered.
    ///
    /// # Errors
    /// As [`Target::set`].
    pub(super) fn finish(mut self) -> Result<(), String> {
        let sent = self.send();
        self.lanes.clear();
        for worker in std::mem::take(&mut self.workers) {
            worker.join().map_err(|_| "a connection's thread has ended".to_owned())?;
        }
        match self.tally.failed.lock().take() {
            Some(why) => Err(why),
            None => sent,
        }
    }
}

/// A connection, and who sees to it.
struct Worker {
    args: Arc<HealthArgs>,
    tally: Arc<Tally>,
    manner: Manner,
    /// None when the last one broke.
    peer: Option<Peer>,
}

/// Why a batch was not answered as it should be.
enum Trouble {
    /// It may pass: the batch is sent again.
    Passing(String),
    /// It does not.
    Lasting(String),
}

impl Worker {
    fn serve(&mut self, batches: &Receiver<Batch>) {
        for batch in batches {
            // Once one has failed, the others are only taken.
            if self.tally.failed.lock().is_none()
                && let Err(why) = self.deliver(&batch)
            {
                self.tally.failed.lock().get_or_insert(why);
            }
            self.tally.give_back(batch.requests.len());
        }
    }

    fn deliver(&mut self, batch: &Batch) -> Result<(), String> {
        let start = clock::now();
        loop {
            match self.attempt(batch) {
                Ok(()) => return Ok(()),
                Err(Trouble::Passing(_)) if start.elapsed() < AWAY => {
                    self.peer = None;
                    std::thread::sleep(PAUSE);
                }
                Err(Trouble::Passing(why) | Trouble::Lasting(why)) => return Err(why),
            }
        }
    }

    fn attempt(&mut self, batch: &Batch) -> Result<(), Trouble> {
        let mut peer = match self.peer.take() {
            Some(peer) => peer,
            None => Peer::connect(&self.args, ANSWER).map_err(Trouble::Passing)?,
        };
        peer.write(&batch.requests).map_err(Trouble::Passing)?;
        // It is counted when all of it was answered, for else all of it is sent again.
        let (mut imported, mut kept, mut odd) = (0u64, 0, Vec::new());
        for number in 0..batch.count {
            match peer.receive().map_err(Trouble::Passing)? {
                Value::Simple(_) => imported += 1,
                Value::Null => kept += 1,
                Value::Error(text) if text.starts_with("BUSYKEY") => kept += 1,
                Value::Error(text) => odd.push((number as usize, text)),
                other => odd.push((number as usize, format!("it answers {other:?}"))),
            }
        }
        if let Some((_, text)) = odd.iter().find(|(_, text)| is_passing(text)) {
            return Err(Trouble::Passing(peer.refused(text)));
        }
        for (number, text) in &odd {
            let requests = Requests::of(batch).map_err(Trouble::Lasting)?;
            let what = requests.shown(*number);
            let text = text.strip_prefix("ERR ").unwrap_or(text);
            if self.manner.skips && requests.is_refused_for_its_value(*number, text) {
                self.tally.skip(format!("{what}: {text}"));
                continue;
            }
            return Err(Trouble::Lasting(refusal(&peer.place, &what, text)));
        }
        imported = imported + batch.more_keys - u64::from(batch.selections);
        self.tally.imported.fetch_add(imported, Ordering::Relaxed);
        self.tally.kept.fetch_add(kept, Ordering::Relaxed);
        self.peer = Some(peer);
        Ok(())
    }
}

fn is_passing(text: &str) -> bool {
    PASSING.iter().any(|code| text.starts_with(code))
}

/// What to say of a request that the target refuses.
pub(super) fn refusal(place: &str, what: &str, text: &str) -> String {
    if text.starts_with("OOM") {
        return format!(
            "{place}: {what}: {MEMORY_IS_FULL}. Give it more (CONFIG SET maxmemory, or --memory and a \
             restart) and import again: --replace writes all keys anew, --keep only those that are not \
             there yet"
        );
    }
    if text.starts_with("DB index is out of range") {
        return format!("{place}: {what}: it has fewer databases than that");
    }
    if text.starts_with("Bad data format") || text.ends_with("cannot be restored yet") {
        return format!(
            "{place}: {what}: {text}. Leave out what it cannot hold with --skip-unsupported"
        );
    }
    format!("{place}: {what}: {text}")
}

/// The requests of a batch, to be looked at again.
struct Requests<'b> {
    frames: Frames,
    bytes: &'b [u8],
}

impl Requests<'_> {
    fn of(batch: &Batch) -> Result<Requests<'_>, String> {
        let (mut frames, bytes) = (Frames::new(), &batch.requests[..]);
        let mut decoder = RequestDecoder::new(Limits::AUTHENTICATED);
        let decoded = decoder.decode(bytes, &mut frames, batch.count as usize);
        decoded.map_err(|error| format!("a request that is none: {error}"))?;
        Ok(Requests { frames, bytes })
    }

    /// The word and the first argument of one.
    fn head(&self, number: usize) -> (&[u8], &[u8]) {
        let argv = self.frames.argv(number, self.bytes);
        (argv.get(0).unwrap_or_default(), argv.get(1).unwrap_or_default())
    }

    /// What one was about.
    fn shown(&self, number: usize) -> String {
        let db = (0..=number).rev().map(|at| self.head(at)).find(|(word, _)| *word == b"SELECT");
        let db = db.map_or(&b"0"[..], |(_, db)| db).escape_ascii().to_string();
        match self.head(number) {
            (b"SELECT", _) => format!("database {db}"),
            (_, key) => format!("the key '{}' of database {db}", key.escape_ascii()),
        }
    }

    /// Whether the value itself was refused, which no other try would change.
    fn is_refused_for_its_value(&self, number: usize, text: &str) -> bool {
        ![b"SELECT", MSET].contains(&self.head(number).0)
            && !text.starts_with("OOM")
            && !text.starts_with("NO")
    }
}

/// The databases of a target that have keys.
///
/// # Errors
/// The target does not answer, or refuses INFO.
pub(super) fn databases_with_keys(peer: &mut Peer) -> Result<Vec<u64>, String> {
    let about = peer.info("keyspace")?;
    let number = |line: &str| line.strip_prefix("db")?.split_once(':')?.0.parse().ok();
    let (mut found, mut cursor): (Vec<u64>, _) = (about.lines().filter_map(number).collect(), 0);
    loop {
        let from = IntText::unsigned(cursor);
        peer.send(&[b"CAIRN.DB", b"LIST", from.as_bytes(), b"COUNT", b"1000"])?;
        let page = match peer.receive()? {
            Value::Array(page) => page,
            Value::Error(text) if !text.starts_with("ERR") && !text.starts_with("NOPERM") => {
                return Err(peer.refused(&text));
            }
            // An older build has no further databases, and a user with a home sees none.
            _ => return Ok(found),
        };
        let [Value::Bulk(next), Value::Array(listed)] = &page[..] else { return Ok(found) };
        for one in listed {
            if let Value::Array(fields) = one
                && let [_, Value::Int(db), _, Value::Int(1..), ..] = fields[..]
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
