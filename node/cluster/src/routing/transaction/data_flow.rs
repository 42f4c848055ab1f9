//! Rewrites a command that passes data between shards: first into reads, and then, given their
//! replies, into writes that need no other shard.

use std::collections::BTreeSet;

use cairn_engine::Exported;
use cairn_protocol::WireError;
use cairn_protocol::command::keys::keys_and_flags;
use cairn_protocol::command::spec::{DataFlow, KeyFlags};
use cairn_protocol::command::{Args, CommandId};
use cairn_protocol::number::parse_i64;
use cairn_protocol::op::{OpRef, encode_op};
use cairn_protocol::resp::Argv;
use cairn_protocol::resp::frame::{bulk, reply_end};

use super::copies::{Inputs, Key, exported};
use super::error_reply;
use crate::routing::multi_shard::{Fanout, args_per_key};

const ZERO: &[u8] = b":0\r\n";
const ONE: &[u8] = b":1\r\n";

/// A command's reply. `Err` ends the command early.
type Reply = Result<Vec<u8>, Vec<u8>>;

/// Returns the keys on which a command's result depends.
pub(super) fn inputs<'a>(op: &OpRef<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let (spec, argv) = (op.command.spec(), op.argv());
    let overwrites = spec.data_flow == Some(DataFlow::Store) || spec.id == CommandId::Rename;
    let read = keys_and_flags(spec, argv)
        .filter(move |(_, it)| !(overwrites && it.contains(KeyFlags::OW)));
    read.filter_map(move |(at, _)| argv.get(at))
}

/// Returns the keys whose values a command needs.
pub(super) fn copied_keys<'a>(op: &OpRef<'a>, flow: DataFlow) -> BTreeSet<Key<'a>> {
    let count = match flow {
        DataFlow::Compute | DataFlow::Store | DataFlow::Validity => usize::MAX,
        DataFlow::Value => 1,
        DataFlow::Absence | DataFlow::Member | DataFlow::Element => 0,
    };
    inputs(op).take(count).map(|key| (op.db, key)).collect()
}

pub(super) fn push<'a>(
    out: &mut Vec<u8>,
    command: CommandId,
    db: u64,
    args: impl IntoIterator<Item = &'a [u8]>,
) {
    let words: Vec<&[u8]> = [command.spec().name.as_bytes()].into_iter().chain(args).collect();
    encode_op(out, command, db, Argv::from(&words[..]));
}

/// Returns whether a list move pops on the left, and whether it pushes there.
fn list_ends(argv: Argv<'_>) -> Option<(bool, bool)> {
    let is_left = |word: &[u8]| {
        let is_left = word.eq_ignore_ascii_case(b"left");
        (is_left || word.eq_ignore_ascii_case(b"right")).then_some(is_left)
    };
    argv.get(3).map_or(Some((false, true)), |from| is_left(from).zip(is_left(argv.get(4)?)))
}

/// Returns the reads for a command, besides the exports of its [`copied_keys`].
pub(super) fn reads(op: &OpRef<'_>, flow: DataFlow) -> Vec<u8> {
    use CommandId::{Exists, LIndex, LLen, SCard, SIsMember};
    let (mut out, argv, db) = (Vec::new(), op.argv(), op.db);
    match flow {
        DataFlow::Compute | DataFlow::Store | DataFlow::Validity => {}
        DataFlow::Absence => push(&mut out, Exists, db, inputs(op)),
        DataFlow::Value => push(&mut out, Exists, db, [&argv[2]]),
        DataFlow::Member => {
            push(&mut out, SCard, db, [&argv[1]]);
            push(&mut out, SCard, db, [&argv[2]]);
            push(&mut out, SIsMember, db, [&argv[1], &argv[3]]);
        }
        DataFlow::Element => {
            let index = if list_ends(argv).is_some_and(|ends| ends.0) { "0" } else { "-1" };
            push(&mut out, LIndex, db, [&argv[1], index.as_bytes()]);
            push(&mut out, LLen, db, [&argv[2]]);
        }
    }
    out
}

/// Passes on a read's error, such as WRONGTYPE.
fn checked(reply: &[u8]) -> Result<&[u8], Vec<u8>> {
    if reply.starts_with(b"-") { Err(reply.to_vec()) } else { Ok(reply) }
}

fn set_if_absent(op: &OpRef<'_>, existing: &[u8], writes: &mut Vec<u8>) -> Reply {
    if op.argv().len().is_multiple_of(2) {
        return Err(error_reply(&WireError::WrongArity(op.command.spec().name)));
    }
    if checked(existing)? != ZERO {
        return Ok(ZERO.into());
    }
    push(writes, CommandId::MSet, op.db, op.argv().slice_from(1).iter());
    Ok(ONE.into())
}

/// Parses the options of COPY. Routing has rejected any other database.
fn has_replace(op: &OpRef<'_>) -> Result<bool, WireError> {
    let (mut args, mut replaces) = (Args::new(op.argv(), 3), false);
    while !args.is_empty() {
        if args.keyword("REPLACE") {
            replaces = true;
            continue;
        }
        let db = args.keyword_with_value("DB").ok_or(WireError::Syntax)?;
        if parse_i64(db).ok_or(WireError::NotInteger)? != op.db as i64 {
            return Err(WireError::DbOutOfRange);
        }
    }
    Ok(replaces)
}

fn move_value<'r>(
    op: &OpRef<'r>,
    values: &Inputs<'r>,
    exists: &[u8],
    writes: &mut Vec<u8>,
) -> Reply {
    let (is_copy, is_rename) = (op.command == CommandId::Copy, op.command == CommandId::Rename);
    let replaces = has_replace(op).map_err(|error| error_reply(&error))? || is_rename;
    let value = values.value((op.db, op.argv().get(1).unwrap_or_default()))?;
    if !value.exists() {
        return Ok(if is_copy { ZERO.into() } else { error_reply(&WireError::NoSuchKey) });
    }
    if checked(exists)? != ZERO && !replaces {
        return Ok(ZERO.into());
    }
    if !is_copy {
        Exported::default().encode_import(writes, op, &op.argv()[1]);
    }
    value.encode_import(writes, op, &op.argv()[2]);
    Ok(if is_rename { b"+OK\r\n".into() } else { ONE.into() })
}

fn move_member(
    op: &OpRef<'_>,
    [source_len, target_len, is_member]: [&[u8]; 3],
    writes: &mut Vec<u8>,
) -> Reply {
    if checked(source_len)? == ZERO || checked(target_len).and(checked(is_member))? == ZERO {
        return Ok(ZERO.into());
    }
    let argv = op.argv();
    push(writes, CommandId::SRem, op.db, [&argv[1], &argv[3]]);
    push(writes, CommandId::SAdd, op.db, [&argv[2], &argv[3]]);
    Ok(ONE.into())
}

fn move_element(op: &OpRef<'_>, [popped, target_len]: [&[u8]; 2], writes: &mut Vec<u8>) -> Reply {
    use CommandId::{LPop, LPush, RPop, RPush};
    let argv = op.argv();
    let (pops_left, pushes_left) =
        list_ends(argv).ok_or_else(|| error_reply(&WireError::Syntax))?;
    if let Some(element) = bulk(popped) {
        checked(target_len)?;
        push(writes, if pops_left { LPop } else { RPop }, op.db, [&argv[1]]);
        push(writes, if pushes_left { LPush } else { RPush }, op.db, [&argv[2], element]);
    }
    Ok(popped.into())
}

impl Fanout<'_> {
    /// Takes the replies to a command's [`reads`]. Returns the command's writes and its reply.
    pub(super) async fn rewrite<'r>(
        &self,
        op: &OpRef<'r>,
        flow: DataFlow,
        values: &mut Inputs<'r>,
        read: &mut impl Iterator<Item = &'r [u8]>,
    ) -> (Vec<u8>, Vec<u8>) {
        let (mut writes, mut next) = (Vec::new(), || read.next().unwrap_or_default());
        let (Ok(reply) | Err(reply)) = match flow {
            DataFlow::Compute | DataFlow::Store => {
                self.compute(op, flow, values, &mut writes).await
            }
            DataFlow::Validity => self.validate(op, values, &mut writes).await,
            DataFlow::Absence => set_if_absent(op, next(), &mut writes),
            DataFlow::Value => move_value(op, values, next(), &mut writes),
            DataFlow::Member => move_member(op, [next(), next(), next()], &mut writes),
            DataFlow::Element => move_element(op, [next(), next()], &mut writes),
        };
        (writes, reply)
    }

    /// Tries a command on copies of its values, and keeps it if that succeeds. Values that cannot be
    /// copied are checked only by their own shards.
    async fn validate<'r>(
        &self,
        op: &OpRef<'r>,
        values: &mut Inputs<'r>,
        writes: &mut Vec<u8>,
    ) -> Reply {
        if !(op.argv().len() - 1).is_multiple_of(args_per_key(op.command.spec())) {
            return Err(error_reply(&WireError::WrongArity(op.command.spec().name)));
        }
        if let Ok(reply) = self.compute(op, DataFlow::Validity, values, writes).await {
            checked(&reply)?;
        }
        encode_op(writes, op.command, op.db, op.argv());
        Ok(b"+OK\r\n".into())
    }

    async fn compute<'r>(
        &self,
        op: &OpRef<'r>,
        flow: DataFlow,
        values: &mut Inputs<'r>,
        writes: &mut Vec<u8>,
    ) -> Reply {
        let (argv, mut ops) = (op.argv(), Vec::new());
        encode_op(&mut ops, op.command, op.db, argv);
        let first = keys_and_flags(op.command.spec(), argv).next();
        let target = first.filter(|_| flow == DataFlow::Store).and_then(|(at, _)| argv.get(at));
        if target.is_some() {
            push(&mut ops, CommandId::InternalExport, op.db, target);
        }
        let read = copied_keys(op, flow);
        let written = match flow {
            DataFlow::Validity => read.clone(),
            _ => target.map(|key| (op.db, key)).into_iter().collect(),
        };
        let mut reply = values.run(self, ops, (read, written)).await?;
        if let Some(target) = target {
            let result = reply.split_off(reply_end(&reply).unwrap_or(0));
            checked(&reply)?;
            exported(&result)?.encode_import(writes, op, target);
        }
        Ok(reply)
    }
}
