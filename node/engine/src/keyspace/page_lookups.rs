//! Predicts from the command table what a command will access, so that a pool that is larger than
//! memory can read it from disk in advance. A wrong prediction costs only time.

use cairn_protocol::command::keys::keys_of;
use cairn_protocol::command::spec::{Effort, Elements, Space, ValueType};
use cairn_protocol::command::{AnsweredBy, CommandId, Spec};
use cairn_protocol::number::parse_i64;
use cairn_protocol::op::{Ops, operations};
use cairn_protocol::resp::Argv;
use cairn_protocol::table::{DEFINITION_FIELD, ID_BYTES, PARTITIONS, partition_of};
use cairn_store::{CACHED_ROW_BYTES_MAX, DIRECT_READ_BYTES_MIN, Db, Lookup, Reach};

use crate::values::table::{Gather, scatter_args};

/// Members per lookup, which is probed under one acquisition of the engine lock.
const MEMBERS_MAX: usize = 128;
/// The largest value that is read whole for a command that may need only a part of it.
pub(crate) const PART_BYTES: u64 = 32 << 10;
/// The same for a command that probably needs all. Beyond this, writes use a read snapshot.
const WHOLE_BYTES: u64 = 512 << 10;
/// The same for a string that a transaction copies into its reply.
const COPIED_STRING_BYTES: u64 = 8 << 20;
/// Documents that are read together by a command that finds them in an index.
pub(crate) const DOCUMENTS_AHEAD: usize = 128;
/// The deepest nesting of operations: a user's script in a transaction.
const DEPTH_MAX: u32 = 2;

/// Appends the lookups of logged operations.
pub fn add_lookups_of_ops<'a>(ops: Ops<'a>, out: &mut Vec<Lookup<'a>>) {
    add_nested(ops, 0, out);
}

fn add_nested<'a>(ops: Ops<'a>, depth: u32, out: &mut Vec<Lookup<'a>>) {
    for op in ops.flatten() {
        let (spec, argv) = (op.command.spec(), op.argv());
        let body = match op.command {
            CommandId::InternalExec => argv.get(1),
            CommandId::InternalAs => argv.get(2),
            _ => None,
        };
        match body {
            Some(body) if depth < DEPTH_MAX => add_nested(operations(body), depth + 1, out),
            _ => add_lookups_with(depth == 0, (spec, Db(op.db), argv), out),
        }
    }
}

/// Appends the lookups of a command whose arity has been checked.
pub fn add_lookups<'a>(spec: &'static Spec, db: Db, argv: Argv<'a>, out: &mut Vec<Lookup<'a>>) {
    add_lookups_with(true, (spec, db, argv), out);
}

/// A read that `may_defer` to a pinned root gets large strings and small rows past the page cache.
fn add_lookups_with<'a>(
    may_defer: bool,
    (spec, db, argv): (&'static Spec, Db, Argv<'a>),
    out: &mut Vec<Lookup<'a>>,
) {
    if matches!(spec.id, CommandId::Gather | CommandId::Scatter) {
        return add_rows(spec.id == CommandId::Scatter, may_defer, (db, argv), out);
    }
    let string_bytes = if may_defer { DIRECT_READ_BYTES_MIN } else { COPIED_STRING_BYTES };
    let (reach, is_write) =
        (reach_of(spec, argv, string_bytes), spec.answered_by != AnsweredBy::Read);
    let unlisted = match spec.id {
        CommandId::InternalExpire => 1..argv.len(),
        CommandId::InternalEvict => 2..argv.len(),
        _ => 0..0,
    };
    // Members belong to the first key.
    let mut members = members_of(spec, argv).peekable();
    let listed = unlisted.is_empty().then(|| keys_of(spec, argv)).into_iter().flatten();
    for key in listed.chain(unlisted).filter_map(|position| argv.get(position)) {
        loop {
            let some = members.by_ref().take(MEMBERS_MAX).collect();
            out.push(Lookup { db, key, members: some, reach, is_write });
            if members.peek().is_none() {
                break;
            }
        }
    }
}

/// Appends the lookups of a table's rows, whose IDs are packed into one argument.
fn add_rows<'a>(
    is_write: bool,
    may_defer: bool,
    (db, argv): (Db, Argv<'a>),
    out: &mut Vec<Lookup<'a>>,
) {
    let mut add = |key, mut fields: Vec<(&'a [u8], Option<f64>)>| {
        fields.push((DEFINITION_FIELD, None));
        let lookup = |members: &[_]| Lookup {
            db,
            key,
            members: members.into(),
            reach: Reach::Key,
            is_write,
        };
        out.extend(fields.chunks(MEMBERS_MAX).map(lookup));
    };
    if is_write {
        for [key, _, ids, _] in scatter_args(argv) {
            add(key, ids.chunks(ID_BYTES).map(|id| (id, None)).collect());
        }
    } else if let Ok(Gather { keys, definition, ids }) = Gather::parse(argv) {
        let ids = if may_defer && definition.row_bytes <= CACHED_ROW_BYTES_MAX { &[] } else { ids };
        // A popular row occurs many times.
        let mut distinct: Vec<_> = ids.iter().collect();
        distinct.sort_unstable_by_key(|id| u64::from_le_bytes(**id));
        distinct.dedup();
        let mut fields = [const { Vec::new() }; PARTITIONS];
        distinct.into_iter().for_each(|id| fields[partition_of(*id)].push((&id[..], None)));
        for (key, fields) in keys.into_iter().zip(fields) {
            if let Some(key) = key {
                add(key, fields);
            }
        }
    }
}

fn reach_of(spec: &Spec, argv: Argv<'_>, string_bytes: u64) -> Reach {
    let integer = |position| argv.get(position).and_then(parse_i64);
    let range =
        |last| integer(2).zip(integer(last)).map_or(Reach::Key, |(a, b)| Reach::Range(a, b));
    let is_ordered =
        matches!(spec.value_type, ValueType::List | ValueType::ZSet | ValueType::Stream);
    match (spec.elements, spec.effort, spec.space) {
        _ if spec.answered_by == AnsweredBy::Script => Reach::Whole(PART_BYTES),
        (Elements::Index, ..) => range(2),
        (Elements::Range, ..) => range(3),
        (Elements::Ends, ..) => Reach::Ends(1),
        (
            _,
            _,
            Space::Values | Space::Number | Space::Deleted | Space::DeletedIf | Space::Evicted,
        )
        | (_, Effort::Short, Space::Nothing)
        | (_, Effort::Long, _) => Reach::Key,
        (_, Effort::Short, _) if matches!(spec.value_type, ValueType::Any | ValueType::ZSet) => {
            Reach::Key
        }
        (_, Effort::Short | Effort::Offset | Effort::Bits, _) => Reach::Ends(1),
        (_, Effort::Count | Effort::LastCount | Effort::Moved, _) if is_ordered => {
            Reach::Ends(integer(argv.len() - 1).map_or(1, i64::unsigned_abs))
        }
        (_, Effort::ZeroCopy, _) => Reach::Whole(string_bytes),
        (_, Effort::Keys, Space::Nothing) if is_ordered => Reach::Whole(PART_BYTES),
        (_, Effort::Keys | Effort::Paths, _) => Reach::Whole(WHOLE_BYTES),
        _ => Reach::Whole(PART_BYTES),
    }
}

/// Iterates over a command's field or member arguments, each with its new score if it has one.
fn members_of<'a>(
    spec: &Spec,
    argv: Argv<'a>,
) -> impl Iterator<Item = (&'a [u8], Option<f64>)> + use<'a> {
    // Pairs of a score and a member end the command, after any options.
    let is_scored = spec.value_type == ValueType::ZSet && spec.member == 3;
    let (first, step, count) = match spec.member_step {
        0 if is_scored => (3 + argv.len() % 2, 2, usize::MAX),
        0 => (usize::from(spec.member), 1, usize::from(spec.member > 0)),
        step => (2, usize::from(step), usize::MAX),
    };
    let score = move |position: usize| str::from_utf8(argv.get(position - 1)?).ok()?.parse().ok();
    (first..argv.len()).step_by(step).take(count).filter_map(move |position| {
        Some((argv.get(position)?, is_scored.then(|| score(position)).flatten()))
    })
}
