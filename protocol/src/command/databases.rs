//! Database arguments: the databases that a command references besides the current one.

use std::ops::Range;

use crate::command::CommandId;
use crate::database::{self, CLASSIC};
use crate::database_name::{DatabaseName, NO_BRANCH, NO_SUCH_BRANCH, NO_SUCH_NAME};
use crate::error::WireError;
use crate::number::IntText;
use crate::once::PREFIX_WORDS;
use crate::resp::Argv;

/// The FLUSHDB option that empties databases 0 to 15 of a user with a home database. That user's
/// FLUSHALL is rewritten to use it.
pub const FAMILY: &[u8] = b"FAMILY";

/// Returns the positions that may hold a database argument, and whether it must follow the keyword
/// DB.
#[inline]
fn positions(command: CommandId, argv: Argv<'_>) -> (Range<usize>, bool) {
    match command {
        CommandId::Select | CommandId::In => (1..2, false),
        CommandId::SwapDb => (1..3, false),
        CommandId::Move | CommandId::DbAdopt | CommandId::DbMerge => (2..3, false),
        CommandId::Copy => (4..argv.len(), true),
        CommandId::DbDiff | CommandId::DbChanges => (4..5, true),
        _ => (0..0, false),
    }
}

/// Iterates over the database arguments and their positions.
fn arguments(command: CommandId, argv: Argv<'_>) -> impl Iterator<Item = (usize, &[u8])> {
    let (positions, follows_keyword) = positions(command, argv);
    positions.filter_map(move |at| {
        let is_match = !follows_keyword || argv.get(at - 1)?.eq_ignore_ascii_case(b"db");
        is_match.then_some((at, argv.get(at)?))
    })
}

/// Iterates over the numeric database arguments. The engine rejects all others.
pub fn numeric_args(command: CommandId, argv: Argv<'_>) -> impl Iterator<Item = (usize, u64)> {
    arguments(command, argv)
        .filter_map(|(at, text)| Some((at, database::parse(text, CLASSIC).ok()?)))
}

/// Iterates over the database arguments that are names.
pub fn names(
    command: CommandId,
    argv: Argv<'_>,
) -> impl Iterator<Item = (usize, DatabaseName<'_>)> {
    arguments(command, argv).filter_map(|(at, text)| Some((at, DatabaseName::parse(text)?)))
}

/// Whether a command has database names that must be resolved before execution.
#[must_use]
#[inline]
pub fn has_names(command: CommandId, argv: Argv<'_>) -> bool {
    positions(command, argv).0.start > 0
        && command != CommandId::In
        && names(command, argv).next().is_some()
}

/// Returns the arguments with their [`names`] replaced by the numbers in `found`. MOVE, COPY and
/// SWAPDB keep an unknown name, and reject it as Redis does.
///
/// # Errors
/// An unknown name in any other command.
pub fn with_numbers(
    command: CommandId,
    argv: Argv<'_>,
    found: &[Option<u64>],
) -> Result<Vec<Vec<u8>>, WireError> {
    let mut words: Vec<_> = argv.iter().map(<[u8]>::to_vec).collect();
    for ((at, name), db) in names(command, argv).zip(found) {
        // Only SELECT rejects `NO_BRANCH` here. A write must still reach its shard, because it may
        // be a retry whose first reply is recorded there.
        match db.filter(|db| command != CommandId::Select || database::member(*db) != NO_BRANCH) {
            Some(db) => words[at] = IntText::unsigned(db).as_bytes().to_vec(),
            None if name.branch.is_some() => return Err(NO_SUCH_BRANCH),
            None if matches!(command, CommandId::Move | CommandId::Copy | CommandId::SwapDb) => {}
            None => return Err(NO_SUCH_NAME),
        }
    }
    Ok(words)
}

/// Rewrites the arguments for a user with this home. Returns `None` if they need no change.
#[must_use]
pub fn rewrite_for_home(home: u64, command: CommandId, argv: Argv<'_>) -> Option<Vec<Vec<u8>>> {
    let is_relative = |(_, db): &(usize, u64)| *db < CLASSIC;
    let mut relative = numeric_args(command, argv).filter(is_relative).peekable();
    let words = || argv.iter().map(<[u8]>::to_vec).collect::<Vec<_>>();
    match command {
        CommandId::FlushAll => {
            let modes = words().into_iter().skip(1);
            Some([b"FLUSHDB".to_vec()].into_iter().chain(modes).chain([FAMILY.to_vec()]).collect())
        }
        CommandId::DbForget if argv.len() == 2 => {
            Some([words(), vec![b"KEEPRULES".to_vec()]].concat())
        }
        CommandId::DbList if database::tenant(home).is_some() => list_of_tenant(home, words()),
        CommandId::Select | CommandId::In => None,
        _ => {
            relative.peek()?;
            let mut words = words();
            for (at, db) in relative {
                words[at] = IntText::unsigned(database::relative(home, db)).as_bytes().to_vec();
            }
            Some(words)
        }
    }
}

/// Confines CAIRN.DB LIST to a tenant, by starting its prefix with `@NUMBER:`.
fn list_of_tenant(tenant: u64, mut words: Vec<Vec<u8>>) -> Option<Vec<Vec<u8>>> {
    let own = format!("@{tenant}:").into_bytes();
    match &mut words[3..] {
        [keyword, prefix, ..] if keyword.eq_ignore_ascii_case(b"prefix") => {
            if prefix.starts_with(&own) {
                return None;
            }
            prefix.splice(..0, own);
        }
        _ => drop(words.splice(3..3, [b"PREFIX".to_vec(), own])),
    }
    Some(words)
}

/// Returns the number of prefix arguments before the command: three for CAIRN.ONCE, then two or
/// four for CAIRN.IN.
#[must_use]
#[inline(always)]
pub fn prefix_len(argv: Argv<'_>) -> usize {
    // Fast path: client libraries send upper case.
    let is_once = |word: &[u8]| word == b"CAIRN.ONCE" || word.eq_ignore_ascii_case(b"cairn.once");
    match argv.len() > PREFIX_WORDS && is_once(&argv[0]) {
        true => PREFIX_WORDS + database_prefix_len(argv.slice_from(PREFIX_WORDS)),
        false => database_prefix_len(argv),
    }
}

#[inline(always)]
fn database_prefix_len(argv: Argv<'_>) -> usize {
    if argv.len() < 3 || !argv[0].eq_ignore_ascii_case(b"cairn.in") {
        return 0;
    }
    match argv[2].eq_ignore_ascii_case(b"at") {
        true if argv.len() > 4 => 4,
        true => 0,
        false => 2,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::resolve;

    fn at_home(line: &str) -> Option<String> {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let argv = Argv::from(&words[..]);
        let words = rewrite_for_home(42, resolve(argv).unwrap().id, argv)?;
        Some(String::from_utf8(words.join(&b' ')).unwrap())
    }

    #[test]
    fn database_arguments_are_relative_to_the_home() {
        for (sent, executed) in [
            ("MOVE k 0", Some("MOVE k 42")),
            ("SWAPDB 0 1", Some("SWAPDB 42 4294967338")),
            ("COPY DB 1 DB 1 REPLACE DB 0", Some("COPY DB 1 DB 4294967338 REPLACE DB 42")),
            ("FLUSHALL ASYNC", Some("FLUSHDB ASYNC FAMILY")),
            ("CAIRN.DB DIFF 0 DB 0", Some("CAIRN.DB DIFF 0 DB 42")),
            ("CAIRN.DB DIFF 0 SNAPSHOT 0", None),
            ("MOVE k 42", None),
            ("SET k 1", None),
        ] {
            assert_eq!(at_home(sent).as_deref(), executed, "{sent}");
        }
    }
}
