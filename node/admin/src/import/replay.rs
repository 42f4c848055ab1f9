//! Replays an AOF into an empty node that has no other clients.

use std::io::{BufReader, Cursor, Read};
use std::sync::Arc;

use cairn_engine::rdb::FileReader;
use cairn_protocol::resp::{Argv, Value};

use super::aof::{AofError, AofReader, Command};
use super::input::Part;
use super::report::ProgressReporter;
use super::stream::Stream;
use super::target::rejection_message;
use super::translate::{Databases, Translator};
use super::{Load, indexes, pluralize, restore_ttls};
use crate::args::ImportArgs;
use crate::connection::Client;
use crate::eprint_line;

/// Limits of a pipelined batch, in commands and bytes.
const BATCH_COMMANDS: usize = 1000;
const BATCH_BYTES: usize = 1 << 20;
/// Maximum number of skipped commands to print.
const LISTED_MAX: u64 = 100;

/// Applies all parts to `args.node`. `allows_truncated` is Redis's `aof-load-truncated`.
///
/// # Errors
/// A part is corrupt, or the node rejects a command. The node's data is then incomplete.
pub(super) fn replay(
    parts: Vec<Part>,
    args: &ImportArgs,
    allows_truncated: bool,
) -> Result<(), String> {
    let databases = Databases::of(&Arc::new(args.node.clone()));
    let mut replay = Replay {
        args,
        target: Client::connect(&args.node, super::REPLY_TIMEOUT)?,
        translator: Translator::new(databases, Default::default(), args.skip_unsupported),
        requests: Vec::new(),
        sent: Vec::new(),
        refused: 0,
    };
    let count = parts.len();
    for (number, part) in (1..).zip(parts) {
        let (name, mut report) =
            (part.name.clone(), ProgressReporter::new(args.quiet, part.len_bytes));
        let applied = replay.apply(part, &mut report);
        report.finish();
        let Some(valid_bytes) = applied.map_err(|why| format!("{name}: {why}"))? else { continue };
        let what = format!(
            "{name} ends within a command or transaction that begins at byte {valid_bytes}"
        );
        match (number == count, allows_truncated) {
            (false, _) => {
                return Err(format!("{what}, and it is not the last file: writes are missing"));
            }
            (true, false) => return Err(format!("{what}, which `aof-load-truncated no` forbids")),
            (true, true) => {
                eprint_line(&format!("{what}: that one is left out, as Redis leaves it out"))
            }
        }
    }
    let skipped_writes = replay.refused + replay.translator.skipped_writes.values().sum::<u64>();
    if skipped_writes > 0 {
        eprint_line(&format!("left out: {}", pluralize(skipped_writes, "command", "commands")));
    }
    replay.translator.print_dropped_ids();
    restore_ttls(&args.node, replay.translator.has_field_ttls)
}

struct Replay<'a> {
    args: &'a ImportArgs,
    target: Client,
    translator: Translator,
    requests: Vec<u8>,
    /// For each request in flight: a prefix of its command, and whether it changes no keys.
    sent: Vec<(String, bool)>,
    /// Number of commands skipped because the target rejected them.
    refused: u64,
}

impl Replay<'_> {
    /// Applies one file. If it is truncated, returns the length of its valid part.
    fn apply(&mut self, part: Part, report: &mut ProgressReporter) -> Result<Option<u64>, String> {
        let (rest, offset) = match part.has_rdb {
            true => self.load_preamble(part.bytes, report)?,
            false => (part.bytes, 0),
        };
        let mut reader = AofReader::new(BufReader::with_capacity(BATCH_BYTES, rest), offset);
        // Each file begins in database 0.
        self.push(vec![b"SELECT".to_vec(), b"0".to_vec()])?;
        let end = loop {
            match reader.next_unit() {
                Ok(Some(unit)) => unit.into_iter().try_for_each(|command| self.push(command))?,
                Ok(None) => break None,
                Err(AofError::Truncated) => break Some(reader.valid_bytes),
                Err(AofError::Io(error)) => return Err(error.to_string()),
                Err(AofError::Corrupt) => {
                    return Err(format!(
                        "it is corrupt after byte {}; `redis-check-aof --fix` truncates it there",
                        reader.valid_bytes
                    ));
                }
            }
            report.replayed(reader.valid_bytes);
        };
        self.flush().map(|()| end)
    }

    /// Loads a file's RDB preamble. Returns a reader for the rest of the file, and its offset.
    fn load_preamble(
        &mut self,
        from: Box<dyn Read>,
        report: &mut ProgressReporter,
    ) -> Result<(Box<dyn Read>, u64), String> {
        let mut file = FileReader::open(Stream::new(from)).map_err(|error| error.to_string())?;
        let mut load = Load::begin(self.args, true)?;
        let read = load.read_all(&mut file, report, &|| false);
        self.translator.has_field_ttls |= load.has_field_ttls;
        let mut done = load.finish();
        if let Some(why) = done.failed.take().or(file.source().failed.clone()).or(read.err()) {
            return Err(why);
        }
        done.print_skipped();
        self.translator.scripts = done.scripts;
        let offset = file.offset();
        let (buffered, from) = file.into_source().into_parts();
        Ok((Box::new(Cursor::new(buffered).chain(from)), offset))
    }

    fn push(&mut self, command: Command) -> Result<(), String> {
        let words: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        let write = Argv::from(&words[..]);
        let count = self.translator.push(write, &mut self.requests)?;
        let may_fail = indexes::IndexChange::of(write).is_some_and(|change| !change.deletes_keys);
        let head =
            words.iter().take(2).map(|word| word[..word.len().min(100)].escape_ascii().to_string());
        self.sent
            .extend(std::iter::repeat_n((head.collect::<Vec<_>>().join(" "), may_fail), count));
        match self.sent.len() >= BATCH_COMMANDS || self.requests.len() >= BATCH_BYTES {
            true => self.flush(),
            false => Ok(()),
        }
    }

    /// Sends the batch. Every logged command originally succeeded, so an error means that the data
    /// would diverge.
    fn flush(&mut self) -> Result<(), String> {
        self.target.send_encoded(&self.requests)?;
        self.requests.clear();
        for (what, may_fail) in self.sent.drain(..) {
            let Value::Error(text) = self.target.receive()? else { continue };
            let (what, is_full) = (format!("the command '{what}'"), text.contains("OOM "));
            if is_full {
                return Err(rejection_message(self.target.address(), &what, "OOM"));
            }
            if !may_fail && !self.args.skip_unsupported {
                return Err(format!(
                    "{what}: {text}: leave out what Cairn refuses with --skip-unsupported"
                ));
            }
            self.refused += 1;
            if self.refused <= LISTED_MAX {
                eprint_line(&format!("left out: {what}: {text}"));
            }
        }
        Ok(())
    }
}
