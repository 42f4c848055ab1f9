//! Emptying databases.

use cairn_protocol::WireError;
use cairn_protocol::command::databases::FAMILY;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::Db;

use crate::base::failure::Outcome;
use crate::keyspace::WriteContext;

/// FLUSHDB [ASYNC | SYNC]
///
/// In both modes the keys disappear immediately and are freed later. A trailing FAMILY flushes
/// databases 0 to 15 of the current family, which are the databases of a user with a home, and a
/// tenant's named databases.
pub(crate) fn flushdb(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let is_family = cx.db.is_flat() && argv[argv.len() - 1].eq_ignore_ascii_case(FAMILY);
    check_mode(argv, argv.len() - usize::from(is_family))?;
    match is_family {
        true => {
            (0..Db::CLASSIC).try_for_each(|member| cx.clear(cx.db.relative(member)))?;
            let named = cx.store.view().named_databases(cx.db)?;
            named.into_iter().try_for_each(|(db, _)| cx.clear(db))?;
        }
        false => cx.clear(cx.db)?,
    }
    w.ok();
    Ok(())
}

/// FLUSHALL [ASYNC | SYNC]
pub(crate) fn flushall(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    check_mode(argv, argv.len())?;
    cx.clear_all()?;
    w.ok();
    Ok(())
}

/// Validates the optional ASYNC or SYNC, considering only the first `len` arguments.
fn check_mode(argv: Argv<'_>, len: usize) -> Outcome {
    let known =
        |mode: &[u8]| mode.eq_ignore_ascii_case(b"async") || mode.eq_ignore_ascii_case(b"sync");
    match len {
        1 => Ok(()),
        2 if known(&argv[1]) => Ok(()),
        _ => Err(WireError::Syntax.into()),
    }
}

#[cfg(test)]
mod tests {
    use cairn_store::Db;

    use crate::commands::test::TestEngine;

    #[test]
    fn flushdb_empties_one_and_flushall_every_database() {
        let mut fixture = TestEngine::new();
        for db in [0, 1, 15] {
            fixture.db = Db(db);
            fixture.check(&[("SET k v EX 10", "+OK")]);
        }
        fixture.check(&[("FLUSHDB", "+OK"), ("DBSIZE", ":0")]);
        fixture.db = Db(1);
        fixture.check(&[("DBSIZE", ":1"), ("FLUSHALL async", "+OK")]);
        for db in [0, 1, 15] {
            fixture.db = Db(db);
            fixture.check(&[("DBSIZE", ":0"), ("GET k", "$-1"), ("SET k v", "+OK")]);
        }
    }

    #[test]
    fn staged_arguments_outlive_a_flush() {
        let mut fixture = TestEngine::new();
        fixture.stage(7, b"value");
        fixture.check(&[("FLUSHALL SYNC", "+OK")]);
        assert_eq!(fixture.run_staged(&[b"SET", b"k", b""], &[(2, 7)]), b"+OK\r\n");
        fixture.check(&[("GET k", "$5|value")]);
    }

    #[test]
    fn other_modes_are_errors() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("SET k v", "+OK"),
            ("FLUSHALL foo", "-ERR syntax error"),
            ("FLUSHDB ASYNC SYNC", "-ERR syntax error"),
            ("DBSIZE", ":1"),
        ]);
    }
}
