//! Expresses each command that passes data between shards as [calls](super::execution) that do not.
//!
//! Only commands that need whole values, such as RENAME and SUNION, copy them. A command makes all
//! calls that it can before it looks at a reply, so that one round answers them.

use std::collections::BTreeMap;

use cairn_engine::{Exported, MergedPage, looked_up_keys, merge_scan_parts};
use cairn_protocol::WireError;
use cairn_protocol::command::blocking::read_options;
use cairn_protocol::command::keys::{copied_keys, keys_and_flags, keys_of};
use cairn_protocol::command::spec::{DataFlow, KeyFlags};
use cairn_protocol::command::{Args, CommandId};
use cairn_protocol::compat::Rule;
use cairn_protocol::database::{self, CLASSIC};
use cairn_protocol::number::{IntText, parse_i64};
use cairn_protocol::op::{OpRef, encode_op};
use cairn_protocol::resp::frame::{bulk, elements, replies, reply_end};
use cairn_protocol::resp::{Argv, Proto};
use cairn_store::CursorForm;

use super::copies::exported;
use super::error_reply;
use super::execution::{Key, Reply, Runner, encoded};
use super::restrictions::check_database;
use crate::routing::multi_shard::args_per_key;

const ZERO: &[u8] = b":0\r\n";
const ONE: &[u8] = b":1\r\n";

/// What a command comes to.
pub(super) enum Rewritten {
    Reply(Reply),
    /// One operation, which has its effect and reply.
    Command(Vec<u8>),
}

/// `Err` is the reply of a command that has no effect.
type Outcome = Result<Reply, Reply>;

/// Encodes an operation.
pub(super) fn command<'a>(
    command: CommandId,
    db: u64,
    args: impl IntoIterator<Item = &'a [u8]>,
) -> Vec<u8> {
    let words: Vec<&[u8]> = [command.spec().name.as_bytes()].into_iter().chain(args).collect();
    let mut op = Vec::new();
    encode_op(&mut op, command, db, Argv::from(&words[..]));
    op
}

/// Passes on an error, such as WRONGTYPE.
fn checked(reply: &[u8]) -> Result<&[u8], Reply> {
    if reply.starts_with(b"-") { Err(reply.into()) } else { Ok(reply) }
}

/// Iterates over the elements of an array reply.
fn items(reply: &[u8]) -> impl Iterator<Item = &[u8]> {
    replies(elements(reply).map_or(&[][..], |(_, items)| items))
}

fn is(word: &[u8], option: &str) -> bool {
    word.eq_ignore_ascii_case(option.as_bytes())
}

/// The options of LMOVE, LMOVEM and RPOPLPUSH.
struct ListMove {
    pops_left: bool,
    pushes_left: bool,
    count: i64,
    is_exact: bool,
    keeps_order: bool,
}

impl ListMove {
    fn parse(argv: Argv<'_>) -> Option<ListMove> {
        let either = |at: usize, yes: &str, no: &str, default: bool| match argv.get(at) {
            Some(word) => (is(word, yes) || is(word, no)).then(|| is(word, yes)),
            None => Some(default),
        };
        let options = ListMove {
            pops_left: either(3, "LEFT", "RIGHT", false)?,
            pushes_left: either(4, "LEFT", "RIGHT", true)?,
            is_exact: either(5, "EXACTLY", "COUNT", false)?,
            count: argv.get(6).map_or(Some(1), parse_i64).filter(|count| *count > 0)?,
            keeps_order: either(7, "BULK", "OBO", false)?,
        };
        matches!(argv.len(), 3 | 5 | 8).then_some(options)
    }
}

/// Returns the database and key to which a value goes, and whether it may replace another.
fn destination<'a>(op: &OpRef<'a>) -> Option<(u64, &'a [u8], bool)> {
    let argv = op.argv();
    if op.command == CommandId::Move {
        return Some((database::parse(&argv[2], CLASSIC).ok()?, argv.get(1)?, false));
    }
    let (mut args, mut db, mut replaces) =
        (Args::new(argv, 3), op.db, op.command == CommandId::Rename);
    while !args.is_empty() {
        match args.keyword("REPLACE") {
            true => replaces = true,
            false => db = database::parse(args.keyword_with_value("DB")?, CLASSIC).ok()?,
        }
    }
    Some((db, argv.get(2)?, replaces))
}

impl Runner<'_> {
    pub(super) fn rewrite(&mut self, op: &OpRef<'_>, flow: DataFlow) -> Result<Rewritten, Reply> {
        let reply = match flow {
            DataFlow::First => return self.first_existing(op).map(Rewritten::Command),
            DataFlow::Compute | DataFlow::Store => self.compute(op, flow),
            DataFlow::Value => self.move_value(op),
            DataFlow::Member => self.move_member(op),
            DataFlow::Element => self.move_elements(op),
            DataFlow::Absence => self.set_if_absent(op),
            DataFlow::Validity => self.write_all_or_none(op),
            DataFlow::Page => self.scan_with_groups(op),
            DataFlow::Streams => self.read_streams(op),
        };
        reply.map(Rewritten::Reply)
    }

    fn ask_about(&mut self, id: CommandId, db: u64, args: &[&[u8]]) -> Reply {
        self.ask(command(id, db, args.iter().copied()))
    }

    /// Returns the engine's error for a command with invalid arguments.
    fn invalid(&mut self, op: &OpRef<'_>) -> Reply {
        let reply =
            self.copies.run((self.setting, self.proto), &encoded(op), BTreeMap::new(), None);
        reply.map_or_else(|error| error, Reply::from)
    }

    /// LMPOP and ZMPOP.
    fn first_existing(&mut self, op: &OpRef<'_>) -> Result<Vec<u8>, Reply> {
        let argv = op.argv();
        let keys: Vec<&[u8]> = keys_of(op.command.spec(), argv).map(|at| &argv[at]).collect();
        if argv.len() <= 2 + keys.len() {
            return Err(self.invalid(op));
        }
        let exist: Vec<Reply> =
            keys.iter().map(|key| self.ask_about(CommandId::Exists, op.db, &[key])).collect();
        let key = keys[exist.iter().position(|reply| **reply != *ZERO).unwrap_or(0)];
        let options = argv.slice_from(2 + keys.len());
        Ok(command(op.command, op.db, [&b"1"[..], key].into_iter().chain(options.iter())))
    }

    fn set_if_absent(&mut self, op: &OpRef<'_>) -> Outcome {
        let pairs = op.argv().slice_from(1);
        if !pairs.len().is_multiple_of(2) {
            return Err(self.invalid(op));
        }
        if checked(&self.ask(command(CommandId::Exists, op.db, pairs.iter().step_by(2))))? != ZERO {
            return Err(ZERO.into());
        }
        self.write(command(CommandId::MSet, op.db, pairs.iter()));
        Ok(ONE.into())
    }

    /// MSETEX and JSON.MSET: tries each unit's keys.
    fn write_all_or_none(&mut self, op: &OpRef<'_>) -> Outcome {
        let (spec, argv) = (op.command.spec(), op.argv());
        let (is_counted, step) = (op.command == CommandId::MSetEx, args_per_key(spec));
        let (mut by_unit, mut end) = (BTreeMap::<_, Vec<&[u8]>>::new(), 0);
        for at in keys_of(spec, argv) {
            let words = by_unit.entry(self.setting.table.unit_of(op.db, &argv[at])).or_default();
            words.extend(argv.slice_from(at).iter().take(step));
            end = at + step;
        }
        let is_valid = match is_counted {
            true => end <= argv.len() && parse_i64(&argv[1]) == Some((end as i64 - 2) / 2),
            false => end == argv.len(),
        };
        if !is_valid {
            return Err(self.invalid(op));
        }
        let mut all = Vec::new();
        for words in by_unit.into_values() {
            let count = IntText::unsigned((words.len() / step) as u64);
            let args = is_counted.then(|| count.as_bytes()).into_iter().chain(words);
            all.push(self.ask(command(op.command, op.db, args.chain(argv.slice_from(end).iter()))));
        }
        match all.iter().find(|reply| reply.starts_with(b"-") || ***reply == *ZERO) {
            Some(refusal) => Err(refusal.clone()),
            None => Ok(all.swap_remove(0)),
        }
    }

    /// RENAME, RENAMENX, COPY and MOVE.
    fn move_value(&mut self, op: &OpRef<'_>) -> Outcome {
        use CommandId::{Copy, Exists, InternalExport, Rename, RenameNx};
        let Some((db, key, replaces)) = destination(op) else { return Err(self.invalid(op)) };
        check_database(db).map_err(|error| error_reply(&error))?;
        let argv = op.argv();
        let export = self.ask_about(InternalExport, op.db, &[&argv[1]]);
        let is_taken = *self.ask_about(Exists, db, &[key]) != *ZERO;
        let value = exported(&export)?;
        if !value.exists() && matches!(op.command, Rename | RenameNx) {
            return Err(error_reply(&WireError::NoSuchKey).into());
        }
        if !value.exists() || is_taken && !replaces {
            return Err(ZERO.into());
        }
        let (mut import, mut removal) = (Vec::new(), Vec::new());
        value.encode_import(&mut import, op.command, db, key);
        if db == op.db {
            self.write(import);
        } else {
            // Another database has its own rules.
            checked(&self.ask(import))?;
        }
        if op.command != Copy {
            Exported::default().encode_import(&mut removal, op.command, op.db, &argv[1]);
            match db == op.db {
                true => self.write(removal),
                false => drop(checked(&self.ask(removal))?),
            }
        }
        Ok(if op.command == Rename { b"+OK\r\n"[..].into() } else { ONE.into() })
    }

    fn move_member(&mut self, op: &OpRef<'_>) -> Outcome {
        use CommandId::{SAdd, SCard, SIsMember, SRem};
        let argv = op.argv();
        let (source, target, member) = (&argv[1], &argv[2], &argv[3]);
        let source_len = self.ask_about(SCard, op.db, &[source]);
        let target_len = self.ask_about(SCard, op.db, &[target]);
        let is_member = self.ask_about(SIsMember, op.db, &[source, member]);
        if checked(&source_len)? == ZERO || checked(&target_len).and(checked(&is_member))? == ZERO {
            return Err(ZERO.into());
        }
        self.write(command(SRem, op.db, [source, member]));
        self.write(command(SAdd, op.db, [target, member]));
        Ok(ONE.into())
    }

    /// LMOVE, LMOVEM and RPOPLPUSH.
    fn move_elements(&mut self, op: &OpRef<'_>) -> Outcome {
        use CommandId::{LLen, LMoveM, LPop, LPush, LRange, RPop, RPush};
        let argv = op.argv();
        let Some(how) = ListMove::parse(argv) else { return Err(self.invalid(op)) };
        let range = if how.pops_left { [0, how.count - 1] } else { [-how.count, -1] };
        let [start, end] = range.map(|index| index.to_string().into_bytes());
        let found = self.ask_about(LRange, op.db, &[&argv[1], &start, &end]);
        let target_len = self.ask_about(LLen, op.db, &[&argv[2]]);
        let mut moved: Vec<&[u8]> = items(checked(&found)?).filter_map(bulk).collect();
        if moved.is_empty() || how.is_exact && (moved.len() as i64) < how.count {
            return Err(
                self.reply(|w| if op.command == LMoveM { w.null_array() } else { w.null() })
            );
        }
        checked(&target_len)?;
        // Put them in the order in which they are pushed.
        if if how.keeps_order { how.pushes_left } else { !how.pops_left } {
            moved.reverse();
        }
        let (push, pop) =
            (if how.pushes_left { LPush } else { RPush }, if how.pops_left { LPop } else { RPop });
        self.write(command(push, op.db, [&argv[2]].into_iter().chain(moved.iter().copied())));
        self.write(command(
            pop,
            op.db,
            [&argv[1], IntText::unsigned(moved.len() as u64).as_bytes()],
        ));
        if how.pushes_left {
            moved.reverse();
        }
        Ok(self.reply(|w| {
            if op.command == LMoveM {
                w.array(moved.len());
            }
            moved.iter().for_each(|element| w.bulk(element));
        }))
    }

    /// XREAD and XREADGROUP.
    fn read_streams(&mut self, op: &OpRef<'_>) -> Outcome {
        let argv = op.argv();
        let keys: Vec<usize> = keys_of(op.command.spec(), argv).collect();
        let Some(&first) = keys.first().filter(|first| *first + 2 * keys.len() == argv.len())
        else {
            return Err(self.invalid(op));
        };
        let limit = |name: &str| {
            let (_, at) = read_options(argv).filter(|(option, _)| *option == name).last()?;
            parse_i64(argv.get(at + 1)?).filter(|limit| *limit > 0)
        };
        let (mut entries_left, mut bytes_left) = (limit("MAXCOUNT"), limit("MAXSIZE"));
        let (mut streams, mut count, mut error) = (Vec::new(), 0, None);
        for &at in &keys {
            // Once a limit is reached, a stream is read only to get its error.
            let is_spent = entries_left.into_iter().chain(bytes_left).any(|left| left <= 0);
            if is_spent && self.is_readable(op, &argv[at], &argv[at + keys.len()]) {
                continue;
            }
            // Later options override earlier ones. The first stream checks them as they were sent.
            let per_stream = entries_left.map(|left| left.min(limit("COUNT").unwrap_or(left)));
            let left = [("MAXCOUNT", entries_left), ("COUNT", per_stream), ("MAXSIZE", bytes_left)];
            let left =
                left.into_iter().filter_map(|(name, left)| Some([name.into(), left?.to_string()]));
            let left: Vec<String> = left.flatten().filter(|_| at > first && !is_spent).collect();
            let options = argv.up_to(first - 1).slice_from(1);
            let stream = [&argv[first - 1], &argv[at], &argv[at + keys.len()]];
            let args = options.iter().chain(left.iter().map(String::as_bytes)).chain(stream);
            let reply = self.ask(command(op.command, op.db, args));
            error = error.or(checked(&reply).err());
            let stream = reply.strip_prefix(b"*1\r\n").or(reply.strip_prefix(b"%1\r\n"));
            let Some(stream) = stream else { continue };
            streams.extend_from_slice(stream);
            count += 1;
            let key_and_entries = elements(stream).map_or(stream, |(_, pair)| pair);
            for entry in items(replies(key_and_entries).nth(1).unwrap_or_default()) {
                entries_left = entries_left.map(|left| left - 1);
                bytes_left = bytes_left.map(|left| left - entry.len() as i64);
            }
        }
        error.map_or(Ok(()), Err)?;
        Ok(self.reply(|w| {
            match (count, w.proto()) {
                (0, _) => w.null_array(),
                (_, Proto::Resp2) => w.array(count),
                (_, Proto::Resp3) => w.map(count),
            }
            w.raw(&streams);
        }))
    }

    /// Whether `op` would accept this stream and ID. Delivers nothing.
    fn is_readable(&mut self, op: &OpRef<'_>, key: &[u8], id: &[u8]) -> bool {
        let group = read_options(op.argv()).filter(|(option, _)| *option == "GROUP").last();
        let group = group.and_then(|(_, at)| op.argv().get(at + 1));
        let id = match (group, id) {
            (Some(_), b"$" | b"+") => return false,
            (Some(_), b">") => b"$",
            _ => id,
        };
        let read = self.ask_about(CommandId::XRead, op.db, &[b"COUNT", b"1", b"STREAMS", key, id]);
        let pending = group.map(|group| self.ask_about(CommandId::XPending, op.db, &[key, group]));
        pending.into_iter().chain([read]).all(|reply| !reply.starts_with(b"-"))
    }

    fn scan_with_groups(&mut self, op: &OpRef<'_>) -> Outcome {
        let form = CursorForm { is_short: Rule::ShortCursors.is_in(self.setting.engine_version) };
        for (by_slot, end) in [(false, &b"keys"[..]), (true, b"slots")] {
            let args = [end].into_iter().chain(op.argv().iter());
            let parts = self.ask(command(CommandId::InternalScanPart, op.db, args));
            let parts: Vec<Vec<u8>> = items(checked(&parts)?).map(Vec::from).collect();
            match merge_scan_parts(op.argv(), (by_slot, form), &parts) {
                MergedPage::Reply(reply) => return Ok(reply.into()),
                MergedPage::OrdersDiffer => {}
                MergedPage::Uncovered => break,
            }
        }
        Err(error_reply(&WireError::TryAgain).into())
    }

    /// Runs a command on copies of its values, and stores its result if it has one.
    fn compute(&mut self, op: &OpRef<'_>, flow: DataFlow) -> Outcome {
        use CommandId::{InternalExport, Sort, SortRo};
        let (spec, argv, guesses) = (op.command.spec(), op.argv(), self.guesses());
        let mut keys: Vec<Vec<u8>> = copied_keys(op).map(<[u8]>::to_vec).collect();
        if matches!(op.command, Sort | SortRo) {
            let unsorted = self.ask_about(SortRo, op.db, &[&argv[1], b"BY", b"nosort"]);
            keys.extend(looked_up_keys(argv, items(&unsorted).filter_map(bulk)));
        }
        let mut inputs = BTreeMap::new();
        for key in keys {
            let export = self.ask_about(InternalExport, op.db, &[&key]);
            inputs.insert((op.db, key), export);
        }
        let written = keys_and_flags(spec, argv).filter(|(_, it)| !it.contains(KeyFlags::RO));
        let target = written.map(|(at, _)| at).max().filter(|_| flow == DataFlow::Store);
        let target: Option<Key> = target.map(|at| (op.db, argv[at].to_vec()));
        if self.guesses() > guesses {
            return Err(self.guess(spec));
        }
        let mut ops = encoded(op);
        let id = self.identify(&ops);
        ops.extend(target.iter().flat_map(|(db, key)| command(InternalExport, *db, [&key[..]])));
        let both = self.remember(id, |runner| {
            let ran =
                runner.copies.run((runner.setting, runner.proto), &ops, inputs, target.as_ref());
            ran.map_or_else(|error| error, Reply::from)
        });
        let Some((db, key)) = target else { return Ok(both) };
        let (reply, result) = both.split_at(reply_end(&both).unwrap_or(0));
        checked(reply)?;
        let mut import = Vec::new();
        exported(result)?.encode_import(&mut import, op.command, db, &key);
        self.write(import);
        Ok(reply.into())
    }
}
