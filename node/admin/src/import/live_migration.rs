//! Live migration from a running server: a full sync, then the replication stream, until clients
//! can be switched to the target.

use std::collections::BTreeSet;
use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cairn_engine::rdb::{FileReader, Source};
use cairn_host::clock;
use cairn_host::signals;
use cairn_host::units::human_bytes;
use cairn_protocol::resp::{Frames, Limits, RequestDecoder, Value};

use super::guard::Guard;
use super::ledger::{Ledger, Pruned};
use super::replication_link::{Link, MARK_BYTES, Progress};
use super::report::ProgressReporter;
use super::spool::{Spool, SpoolReader, WaitOutcome};
use super::stream::Stream;
use super::target::rejection_message;
use super::translate::{Databases, ScriptBodies, Translator};
use super::writer::Writer;
use super::{Load, indexes, pluralize, restore_ttls};
use crate::args::{ConnectArgs, ImportArgs, ImportExisting};
use crate::connection::Client;
use crate::eprint_line;

/// Intervals for polling the spool, and for querying the source's offset.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const OFFSET_INTERVAL: Duration = Duration::from_millis(250);
/// The query interval for a busy source, and the query timeout.
const BUSY_OFFSET_INTERVAL: Duration = Duration::from_secs(2);
const OFFSET_TIMEOUT: Duration = Duration::from_secs(1);
/// The source counts as idle after this long without a write.
const IDLE_THRESHOLD: Duration = Duration::from_secs(1);
/// Limits of a pipelined batch, in requests and bytes.
const BATCH_REQUESTS: usize = 1000;
const BATCH_BYTES: usize = 1 << 20;

/// Migrates the data of a running server.
///
/// # Errors
/// The message says what is missing from the target, and how to recover.
pub(super) fn follow(args: &ImportArgs, source: &ConnectArgs) -> Result<(), String> {
    let progress: Arc<Progress> = Arc::default();
    let stopped = Arc::clone(&progress);
    signals::on_stop_or_hangup(move || stopped.is_stopping.store(true, Ordering::Relaxed));
    let mut load = Load::begin(args, true)?;
    let spool = Spool::create(&args.temp())?;
    let mut report = ProgressReporter::new(args.quiet, None);
    report.set_status(|| format!("{}:{} is preparing its snapshot", source.host, source.port));
    let (link, snapshot) = Link::begin(source, &progress)?;
    if let Some(len) = snapshot.len {
        report.finish();
        report = ProgressReporter::new(args.quiet, Some(len));
    }
    let (guard, mut has_field_ttls) = (Guard::start()?, false);
    let receiver = {
        let spool = Arc::clone(&spool);
        std::thread::spawn(move || link.receive(&spool))
    };
    let migrated = (|| {
        let from = Stream::new(SpoolReader(Arc::clone(&spool)));
        let name = format!("{}:{}", source.host, source.port);
        let mut file = FileReader::open(from).map_err(|error| format!("{name}: {error}"))?;
        let is_stopping = || progress.is_stopping.load(Ordering::Relaxed);
        let read = load.read_all(&mut file, &mut report, &is_stopping);
        has_field_ttls = load.has_field_ttls;
        let mut done = load.finish();
        let scripts = std::mem::take(&mut done.scripts);
        let read = match &file.source().failed {
            Some(why) => Err(why.clone()),
            None => read.map_err(|why| format!("{name}: {why}")),
        };
        if let Some(why) = done.failed.clone().or(read.err()) {
            return Err(format!("{why}. Already in the target: {}", done.keys()));
        }
        report.finish();
        if !args.quiet {
            done.print_summary(false, report.elapsed());
        }
        let mut ledger = done.ledger.expect("a load from a server has a ledger");
        if args.existing() == ImportExisting::Replace {
            print_pruned(&ledger.delete_stale()?, args.quiet);
        }
        let mut from = file.into_source();
        if snapshot.len.is_none() {
            from.take(MARK_BYTES as u64).ok_or("the source's data ends before its end marker")?;
        }
        let (buffered, from) = from.into_parts();
        let mut follower = Follower::new(args, source, &progress, &spool, scripts, ledger)?;
        let followed = follower.run(buffered, from);
        has_field_ttls |= follower.translator.has_field_ttls;
        followed
    })();
    progress.is_stopping.store(true, Ordering::Relaxed);
    // The join is quick: the receiver checks the stop flag several times a second.
    let _ = receiver.join();
    let restored = restore_ttls(&args.node, has_field_ttls).map(|()| guard.dismiss());
    let restored = restored.map_err(|why| {
        format!("{why}. Keys in the target do not expire: run `cairn import --restore-ttls` for it")
    });
    match (migrated, restored) {
        (Err(why), Err(more)) => Err(format!("{why}. {more}")),
        (migrated, restored) => migrated.and(restored),
    }
}

fn print_pruned(&Pruned { deleted, unknown }: &Pruned, quiet: bool) {
    for (count, what) in [
        (deleted, "of an earlier import deleted, as in the source"),
        (unknown, "kept that the source lacks, and that no live import has written"),
    ] {
        if count > 0 && !quiet {
            eprint_line(&format!("{} {what}", pluralize(count, "key", "keys")));
        }
    }
}

/// Forwards the source's writes to the target, in order.
struct Follower<'a> {
    args: &'a ImportArgs,
    source: &'a ConnectArgs,
    progress: &'a Progress,
    spool: &'a Spool,
    target: Writer,
    translator: Translator,
    ledger: Ledger,
    /// Connection for querying the source's replication offset.
    offset_client: Option<Client>,
    report: ProgressReporter,
    decoder: RequestDecoder,
    writes: u64,
    /// When the last write arrived.
    written_at: Instant,
    /// Replication lag in bytes at the last query. `None` if the source did not reply, for example
    /// during a slow script.
    lag: Option<u64>,
    announced_caught_up: bool,
    /// Messages already printed about skipped writes.
    announced: BTreeSet<String>,
}

impl<'a> Follower<'a> {
    fn new(
        args: &'a ImportArgs,
        source: &'a ConnectArgs,
        progress: &'a Progress,
        spool: &'a Spool,
        scripts: ScriptBodies,
        ledger: Ledger,
    ) -> Result<Follower<'a>, String> {
        let node = Arc::new(args.node.clone());
        let target = Writer::connect(&node)?;
        let translator = Translator::new(Databases::of(&node), scripts, args.skip_unsupported);
        let (decoder, written_at) = (RequestDecoder::new(Limits::AUTHENTICATED), clock::now());
        let report = ProgressReporter::new(args.quiet, None);
        if !args.quiet {
            eprint_line(&format!(
                "Now following writes to {}:{}. Stop the writers there, or run CLIENT PAUSE 60000 \
                 WRITE;\nwait for 0 bytes behind, and point the clients to {}. Ctrl-C ends this.",
                source.host,
                source.port,
                target.address()
            ));
        }
        Ok(Follower {
            args,
            source,
            progress,
            spool,
            target,
            translator,
            ledger,
            offset_client: None,
            report,
            decoder,
            writes: 0,
            written_at,
            lag: None,
            announced_caught_up: false,
            announced: BTreeSet::new(),
        })
    }

    /// Runs until the user or the source stops the import. `buffered` is input already buffered.
    fn run(&mut self, mut buffered: Vec<u8>, mut from: SpoolReader) -> Result<(), String> {
        let (mut queried_at, mut interval) = (clock::now(), Duration::ZERO);
        let ended = loop {
            if let Some(why) =
                self.target.keep_alive(self.translator.target_db, &self.progress.is_stopping)?
            {
                self.report.announce(&format!("{why}. Reconnected"));
            }
            let consumed = self.forward(&buffered)?;
            buffered.drain(..consumed);
            for message in self.progress.messages.lock().drain(..) {
                self.report.announce(&message);
            }
            if queried_at.elapsed() >= interval {
                self.update_lag(buffered.len() as u64);
                (queried_at, interval) = (
                    clock::now(),
                    if self.lag.is_some() { OFFSET_INTERVAL } else { BUSY_OFFSET_INTERVAL },
                );
                if self.is_done() {
                    break Ok(());
                }
            }
            if self.progress.is_stopping.load(Ordering::Relaxed) {
                self.update_lag(buffered.len() as u64);
                break Ok(());
            }
            if consumed > 0 {
                continue;
            }
            match self.spool.wait(POLL_INTERVAL) {
                WaitOutcome::Ready => {
                    let start = buffered.len();
                    buffered.resize(start + BATCH_BYTES, 0);
                    let read =
                        from.read(&mut buffered[start..]).map_err(|error| error.to_string())?;
                    buffered.truncate(start + read);
                }
                WaitOutcome::Nothing => {}
                WaitOutcome::Ended(why) => break why,
            }
        };
        self.report.finish();
        let writes = pluralize(self.writes, "write", "writes");
        ended.map_err(|why| format!("{why}. {writes} were followed until then"))?;
        let source = format!("{}:{}", self.source.host, self.source.port);
        let ahead = match self.lag {
            Some(0) => None,
            Some(bytes) => Some(format!("was {} ahead", human_bytes(bytes))),
            None => Some("did not report its replication offset".to_owned()),
        };
        if let Some(ahead) = ahead {
            return Err(format!(
                "the import was stopped while {source} {ahead}: the last writes there may not be \
                 in {}",
                self.target.address()
            ));
        }
        for (db, writes) in &self.translator.skipped_writes {
            let writes = pluralize(*writes, "write", "writes");
            eprint_line(&format!("left out: {writes} to database {db}, which the target lacks"));
        }
        self.translator.print_dropped_ids();
        if !self.args.quiet {
            eprint_line(&format!(
                "0 bytes behind after {writes}: point the clients to {}",
                self.target.address()
            ));
        }
        Ok(())
    }

    /// Forwards a batch of complete requests and waits for the replies. Returns the bytes consumed.
    fn forward(&mut self, buffered: &[u8]) -> Result<usize, String> {
        let (mut frames, mut consumed, mut requests) = (Frames::new(), 0, Vec::new());
        let (mut sent, mut flushed) = (Vec::new(), None);
        while flushed.is_none() && sent.len() < BATCH_REQUESTS && requests.len() < BATCH_BYTES {
            frames.clear();
            let rest = &buffered[consumed..];
            let used = self.decoder.decode(rest, &mut frames, 1);
            let used = used.map_err(|error| {
                format!(
                    "{}:{} sent an invalid request: {error}",
                    self.source.host, self.source.port
                )
            })?;
            consumed += used;
            if frames.is_empty() {
                break;
            }
            let argv = frames.argv(0, rest);
            let is = |word: &str| argv[0].eq_ignore_ascii_case(word.as_bytes());
            if is("REPLCONF") {
                self.progress.ack_requested.store(true, Ordering::Relaxed);
            } else if is("FLUSHALL") || is("FLUSHDB") {
                let mut request = Vec::new();
                if self.translator.push(argv, &mut request)? > 0 {
                    flushed = Some((is("FLUSHDB").then_some(self.translator.target_db), request));
                }
                (self.writes, self.written_at) = (self.writes + 1, clock::now());
            } else if !is("PING") {
                let count = self.translator.push(argv, &mut requests)?;
                if count > 0 {
                    self.ledger.note_write(self.translator.target_db, argv);
                }
                let may_fail =
                    indexes::IndexChange::of(argv).is_some_and(|change| !change.deletes_keys);
                sent.extend(std::iter::repeat_n((consumed - used..consumed, may_fail), count));
                if !is("SELECT") {
                    (self.writes, self.written_at) = (self.writes + 1, clock::now());
                }
            }
        }
        if !sent.is_empty() {
            self.ledger.flush()?;
            self.target.write(&requests)?;
        }
        for (request, may_fail) in sent {
            let Value::Error(text) = &self.target.receive()? else { continue };
            let what = describe_request(&buffered[request]);
            let message = if may_fail {
                format!("left out: {what}, which changes no key. The target says: {text}")
            } else if self.args.skip_unsupported && text.starts_with("ERR unknown command") {
                // An unknown command belongs to a module, whose keys were skipped too.
                let command = what.split(' ').next().unwrap_or_default().trim_matches('\'');
                format!("left out: all that {command} writes")
            } else {
                return Err(rejection_message(self.target.address(), &what, text));
            };
            if !self.announced.contains(&message) {
                self.report.announce(&message);
                self.announced.insert(message);
            }
        }
        if let Some((db, request)) = flushed {
            self.flush_database(db, &request)?;
        }
        self.progress.applied.fetch_add(consumed as u64, Ordering::Relaxed);
        Ok(consumed)
    }

    /// Applies the source's FLUSHDB of `db`, or its FLUSHALL, to the keys that came from it.
    fn flush_database(&mut self, db: Option<u64>, request: &[u8]) -> Result<(), String> {
        if !self.ledger.delete_written(db)? {
            return Ok(());
        }
        // The flush also drops the indexes. The scan may have outlasted an idle timeout.
        self.target.keep_alive(self.translator.target_db, &self.progress.is_stopping)?;
        self.target.write(request)?;
        if let Value::Error(text) = self.target.receive()? {
            return Err(rejection_message(
                self.target.address(),
                &describe_request(request),
                &text,
            ));
        }
        if db.is_none() {
            self.ledger.restart();
        }
        Ok(())
    }

    /// Queries the source's offset and reports the lag.
    fn update_lag(&mut self, buffered: u64) {
        let applied = self.progress.applied.load(Ordering::Relaxed);
        if self.offset_client.is_none() {
            self.offset_client = Client::connect(self.source, OFFSET_TIMEOUT).ok();
        }
        self.lag = match self.offset_client.as_mut().map(offset_of) {
            Some(Offset::At(offset)) => Some(offset.saturating_sub(applied)),
            // Only the local backlog is known.
            Some(Offset::Refused) => Some(buffered + self.spool.unread_bytes()),
            Some(Offset::Unknown) | None => {
                self.offset_client = None;
                None
            }
        };
        let lag = match self.lag {
            Some(bytes) => format!("{bytes} bytes behind"),
            None => "the source does not report its replication offset".to_owned(),
        };
        let text =
            format!("{lag}, {}", pluralize(self.writes, "write followed", "writes followed"));
        if self.lag == Some(0) && !self.announced_caught_up && !self.args.quiet {
            self.announced_caught_up = true;
            self.report.announce(&text);
        }
        self.report.set_status(|| text);
    }

    /// Whether `--until-caught-up` is satisfied: the source is idle and the lag is zero.
    fn is_done(&self) -> bool {
        self.args.until_caught_up
            && self.lag == Some(0)
            && self.written_at.elapsed() >= IDLE_THRESHOLD
    }
}

/// The result of querying a server's replication offset.
enum Offset {
    At(u64),
    /// Permanently unavailable, for example because of ACLs.
    Refused,
    /// Temporarily unavailable.
    Unknown,
}

fn offset_of(server: &mut Client) -> Offset {
    match server.info("replication") {
        Ok(info) => info.number("master_repl_offset").map_or(Offset::Refused, Offset::At),
        Err(why) if why.contains("NOPERM") => Offset::Refused,
        Err(_) => Offset::Unknown,
    }
}

/// Formats a request's command name and first argument for messages.
fn describe_request(request: &[u8]) -> String {
    let mut frames = Frames::new();
    let decoded = RequestDecoder::new(Limits::AUTHENTICATED).decode(request, &mut frames, 1);
    if decoded.is_err() || frames.is_empty() {
        return "a write".to_owned();
    }
    let words = frames.argv(0, request);
    let words = words.iter().take(2).map(|word| word[..word.len().min(100)].escape_ascii());
    let words: Vec<String> = words.map(|word| word.to_string()).collect();
    format!("'{}'", words.join(" "))
}
