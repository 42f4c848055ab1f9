//! The databases that a command names beside the one in which it is executed.

use crate::command::CommandId;
use crate::database::{self, CLASSIC};
use crate::number::IntText;
use crate::resp::Argv;

/// The option of FLUSHDB that a FLUSHALL becomes for a user with a home: it empties the members 0 to 15.
pub const FAMILY: &[u8] = b"FAMILY";

/// The arguments that name databases, each with its position. The command refuses arguments that name none.
pub fn named(command: CommandId, argv: Argv<'_>) -> impl Iterator<Item = (usize, u64)> {
    let (positions, follows_keyword) = match command {
        CommandId::Select | CommandId::In => (1..2, false),
        CommandId::SwapDb => (1..3, false),
        CommandId::Move | CommandId::DbAdopt => (2..3, false),
        CommandId::Copy => (4..argv.len(), true),
        CommandId::DbDiff => (4..5, true),
        _ => (0..0, false),
    };
    positions.filter_map(move |at| {
        let is_meant = !follows_keyword || argv.get(at - 1)?.eq_ignore_ascii_case(b"db");
        let db = database::parse(argv.get(at)?, CLASSIC).ok()?;
        is_meant.then_some((at, db))
    })
}

/// Whether a command names a database that older builds do not have.
pub(super) fn names_newer(command: CommandId, argv: Argv<'_>) -> bool {
    named(command, argv).any(|(_, db)| database::is_newer(db))
}

/// The words that the engine has to get for a command of a user with that home; None if they are the client's.
#[must_use]
pub fn from_home(home: u64, command: CommandId, argv: Argv<'_>) -> Option<Vec<Vec<u8>>> {
    let is_relative = |(_, db): &(usize, u64)| *db < CLASSIC;
    let mut relative = named(command, argv).filter(is_relative).peekable();
    let words = || argv.iter().map(<[u8]>::to_vec).collect::<Vec<_>>();
    match command {
        CommandId::FlushAll => {
            let modes = words().into_iter().skip(1);
            Some([b"FLUSHDB".to_vec()].into_iter().chain(modes).chain([FAMILY.to_vec()]).collect())
        }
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

/// How many words of a request stand before the command that CAIRN.IN executes; 0 for any other request.
#[must_use]
#[inline]
pub fn prefix_len(argv: Argv<'_>) -> usize {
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
        let words = from_home(42, resolve(argv).unwrap().id, argv)?;
        Some(String::from_utf8(words.join(&b' ')).unwrap())
    }

    #[test]
    fn a_user_with_a_home_names_its_relatives() {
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
