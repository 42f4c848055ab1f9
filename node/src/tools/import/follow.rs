//! Live migration from a running server: a full sync, then the replication stream, until clients
//! can be switched to the target.

use std::collections::BTreeSet;
use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cairn_engine::rdb::{FileReader, Source};
use cairn_protocol::resp::{Frames, Limits, RequestDecoder, Value};

use super::link::{self, Link, MARK_BYTES, Progress};
use super::report::ProgressReporter;
use super::spool::{Spool, SpoolReader, WaitOutcome};
use super::stream::Stream;
use super::target::rejection_message;
use super::translate::{Databases, ScriptBodies, Translator};
use super::writer::Writer;
use super::{Load, Postponed, indexes, key_ttls, pluralize};
use crate::ops::clock;
use crate::ops::config::{ImportArgs, SourceServer};
use crate::ops::signals::Signals;
use crate::ops::units::human_bytes;
use crate::tools::eprint_line;
use crate::tools::resp_client::Client;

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
pub(super) fn follow(args: &ImportArgs, source: &SourceServer) -> Result<(), String> {
    let progress: Arc<Progress> = Arc::default();
    stop_on_signal(&progress);
    let mut load = Load::begin(args, Postponed::Keys)?;
    let spool = Spool::create(&args.temp)?;
    let mut report = ProgressReporter::new(args.quiet, None);
    report.set_status(|| format!("{}:{} is preparing its snapshot", source.host, source.port));
    let (link, snapshot) = Link::begin(source, &progress)?;
    if let Some(len) = snapshot.len {
        report.finish();
        report = ProgressReporter::new(args.quiet, Some(len));
    }
    let receiver = {
        let spool = Arc::clone(&spool);
        std::thread::spawn(move || link.receive(&spool))
    };
    let moved = (|| {
        let from = Stream::new(SpoolReader(Arc::clone(&spool)));
        let name = format!("{}:{}", source.host, source.port);
        let mut file = FileReader::open(from).map_err(|error| format!("{name}: {error}"))?;
        let is_ended = || progress.is_ended.load(Ordering::Relaxed);
        let read = load.read_all(&mut file, &mut report, &is_ended);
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
        let mut from = file.into_source();
        if snapshot.len.is_none() {
            from.take(MARK_BYTES as u64).ok_or("the source's data ends before its end marker")?;
        }
        let (held, from) = from.into_parts();
        Follower::new(args, source, &progress, &spool, scripts)?.run(held, from)
    })();
    progress.is_ended.store(true, Ordering::Relaxed);
    // The receiver polls the flag several times a second.
    let _ = receiver.join();
    let is_right = key_ttls::restore(&args.node).map_err(|why| {
        format!("{why}. Keys that should expire are kept in the target: start over with --replace")
    });
    match (moved, is_right) {
        (Err(why), Err(more)) => Err(format!("{why}. {more}")),
        (moved, is_right) => moved.and(is_right),
    }
}

/// The first Ctrl-C stops the import gracefully, a second exits immediately.
fn stop_on_signal(progress: &Arc<Progress>) {
    let progress = Arc::clone(progress);
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        // Without handlers, a signal terminates the process as usual.
        let Ok(runtime) = runtime else { return };
        runtime.block_on(async {
            let Ok(mut signals) = Signals::install() else { return };
            signals.recv().await;
            progress.is_ended.store(true, Ordering::Relaxed);
            signals.recv().await;
            std::process::exit(1);
        });
    });
}

/// Forwards the source's writes to the target, in order.
struct Follower<'a> {
    args: &'a ImportArgs,
    source: &'a SourceServer,
    progress: &'a Progress,
    spool: &'a Spool,
    target: Writer,
    translator: Translator,
    /// Connection for querying the source's replication offset.
    asker: Option<Client>,
    report: ProgressReporter,
    decoder: RequestDecoder,
    writes: u64,
    /// When the last write arrived.
    written: Instant,
    /// Replication lag in bytes at the last query. `None` if the source did not reply, for example
    /// during a slow script.
    behind: Option<u64>,
    was_told: bool,
    /// Messages already printed about skipped writes.
    announced: BTreeSet<String>,
}

impl<'a> Follower<'a> {
    fn new(
        args: &'a ImportArgs,
        source: &'a SourceServer,
        progress: &'a Progress,
        spool: &'a Spool,
        scripts: ScriptBodies,
    ) -> Result<Follower<'a>, String> {
        let node = Arc::new(args.node.clone());
        let target = Writer::connect(&node)?;
        let translator = Translator::new(Databases::of(&node), scripts, args.skip_unsupported);
        let (decoder, written) = (RequestDecoder::new(Limits::AUTHENTICATED), clock::now());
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
            asker: None,
            report,
            decoder,
            writes: 0,
            written,
            behind: None,
            was_told: false,
            announced: BTreeSet::new(),
        })
    }

    /// Runs until the user or the source stops the import. `held` is input already buffered.
    fn run(mut self, mut held: Vec<u8>, mut from: SpoolReader) -> Result<(), String> {
        let (mut asked, mut pause) = (clock::now(), Duration::ZERO);
        let ended = loop {
            if let Some(why) =
                self.target.keep_alive(self.translator.target_db, &self.progress.is_ended)?
            {
                self.report.announce(&format!("{why}. Reconnected"));
            }
            let taken = self.forward(&held)?;
            held.drain(..taken);
            for news in self.progress.news.lock().drain(..) {
                self.report.announce(&news);
            }
            if asked.elapsed() >= pause {
                self.update_lag(held.len() as u64);
                (asked, pause) = (
                    clock::now(),
                    if self.behind.is_some() { OFFSET_INTERVAL } else { BUSY_OFFSET_INTERVAL },
                );
                if self.is_done() {
                    break Ok(());
                }
            }
            if self.progress.is_ended.load(Ordering::Relaxed) {
                self.update_lag(held.len() as u64);
                break Ok(());
            }
            if taken > 0 {
                continue;
            }
            match self.spool.wait(POLL_INTERVAL) {
                WaitOutcome::Ready => {
                    let start = held.len();
                    held.resize(start + BATCH_BYTES, 0);
                    let read = from.read(&mut held[start..]).map_err(|error| error.to_string())?;
                    held.truncate(start + read);
                }
                WaitOutcome::Nothing => {}
                WaitOutcome::Ended(why) => break why,
            }
        };
        self.report.finish();
        let writes = pluralize(self.writes, "write", "writes");
        ended.map_err(|why| format!("{why}. {writes} were followed until then"))?;
        let source = format!("{}:{}", self.source.host, self.source.port);
        let ahead = match self.behind {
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
        for (db, writes) in &self.translator.left_out {
            let writes = pluralize(*writes, "write", "writes");
            eprint_line(&format!("left out: {writes} to database {db}, which the target lacks"));
        }
        if !self.args.quiet {
            eprint_line(&format!(
                "0 bytes behind after {writes}: point the clients to {}",
                self.target.address()
            ));
        }
        Ok(())
    }

    /// Forwards a batch of complete requests and waits for the replies. Returns the bytes consumed.
    fn forward(&mut self, held: &[u8]) -> Result<usize, String> {
        let (mut frames, mut taken, mut requests) = (Frames::new(), 0, Vec::new());
        let mut sent = Vec::new();
        while sent.len() < BATCH_REQUESTS && requests.len() < BATCH_BYTES {
            frames.clear();
            let rest = &held[taken..];
            let used = self.decoder.decode(rest, &mut frames, 1);
            let used = used.map_err(|error| {
                format!(
                    "{}:{} sent an invalid request: {error}",
                    self.source.host, self.source.port
                )
            })?;
            taken += used;
            if frames.is_empty() {
                break;
            }
            let argv = frames.argv(0, rest);
            let is = |word: &str| argv[0].eq_ignore_ascii_case(word.as_bytes());
            if is("REPLCONF") {
                self.progress.is_asked.store(true, Ordering::Relaxed);
            } else if !is("PING") {
                let count = self.translator.push(argv, &mut requests)?;
                let may_fail =
                    indexes::IndexChange::of(argv).is_some_and(|change| !change.deletes_keys);
                sent.extend(std::iter::repeat_n((taken - used..taken, may_fail), count));
                if !is("SELECT") {
                    (self.writes, self.written) = (self.writes + 1, clock::now());
                }
            }
        }
        if !sent.is_empty() {
            self.target.write(&requests)?;
        }
        for (request, may_fail) in sent {
            let Value::Error(text) = &self.target.receive()? else { continue };
            let what = describe_request(&held[request]);
            let news = if may_fail {
                format!("left out: {what}, which changes no key. The target says: {text}")
            } else if self.args.skip_unsupported && text.starts_with("ERR unknown command") {
                // A module's writes go to keys that were skipped.
                let command = what.split(' ').next().unwrap_or_default().trim_matches('\'');
                format!("left out: all that {command} writes")
            } else {
                return Err(rejection_message(self.target.address(), &what, text));
            };
            if !self.announced.contains(&news) {
                self.report.announce(&news);
                self.announced.insert(news);
            }
        }
        self.progress.applied.fetch_add(taken as u64, Ordering::Relaxed);
        Ok(taken)
    }

    /// Queries the source's offset and reports the lag.
    fn update_lag(&mut self, held: u64) {
        let applied = self.progress.applied.load(Ordering::Relaxed);
        if self.asker.is_none() {
            self.asker = link::connect(self.source, OFFSET_TIMEOUT).ok();
        }
        self.behind = match self.asker.as_mut().map(offset_of) {
            Some(Offset::At(offset)) => Some(offset.saturating_sub(applied)),
            // Only the local backlog is known.
            Some(Offset::Refused) => Some(held + self.spool.unread_bytes()),
            Some(Offset::Unknown) | None => {
                self.asker = None;
                None
            }
        };
        let behind = match self.behind {
            Some(bytes) => format!("{bytes} bytes behind"),
            None => "the source does not report its replication offset".to_owned(),
        };
        let text =
            format!("{behind}, {}", pluralize(self.writes, "write followed", "writes followed"));
        if self.behind == Some(0) && !self.was_told && !self.args.quiet {
            self.was_told = true;
            self.report.announce(&text);
        }
        self.report.set_status(|| text);
    }

    /// Whether `--until-caught-up` is satisfied: the source is idle and the lag is zero.
    fn is_done(&self) -> bool {
        self.args.until_caught_up
            && self.behind == Some(0)
            && self.written.elapsed() >= IDLE_THRESHOLD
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
