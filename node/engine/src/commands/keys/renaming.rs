//! RENAME, MOVE, COPY and SWAPDB.

use cairn_protocol::WireError;
use cairn_protocol::command::Args;
use cairn_protocol::database;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Db, Key, Store};

use crate::base::failure::{Failure, Outcome};
use crate::keyspace::WriteContext;

/// RENAME key newkey
pub(crate) fn rename(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (from, to) = (cx.key(&argv[1]), cx.key(&argv[2]));
    require_existing(cx, &argv[1])?;
    if from.bytes != to.bytes {
        move_with_quota_check(cx, &from, cx.db, &to)?;
    }
    w.ok();
    Ok(())
}

/// RENAMENX key newkey
pub(crate) fn renamenx(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (from, to) = (cx.key(&argv[1]), cx.key(&argv[2]));
    require_existing(cx, &argv[1])?;
    let free = from.bytes != to.bytes && !cx.exists(&to)?;
    if free {
        move_with_quota_check(cx, &from, cx.db, &to)?;
    }
    w.int(free.into());
    Ok(())
}

/// Moves an existing key, after checking the quota. A move can use more memory: the name may be
/// longer, an index may cover it, or it may leave a branch that shared it.
fn move_with_quota_check(
    cx: &mut WriteContext<'_>,
    from: &Key<'_>,
    db: Db,
    to: &Key<'_>,
) -> Outcome {
    if cx.store.view().may_have_block(db) {
        let may_be_indexed = !cx.store.is_empty(db.derived());
        let mut bytes =
            to.bytes.len().saturating_sub(from.bytes.len()) as u64 + u64::from(may_be_indexed);
        if db != cx.db && cx.db.member() >= Db::CLASSIC {
            bytes += cx.store.get(cx.db, from)?.map_or(0, |record| record.bytes());
        }
        cx.admit_growth(db, bytes)?;
    }
    cx.rename(from, db, to)
}

fn require_existing(cx: &mut WriteContext<'_>, name: &[u8]) -> Outcome {
    let key = cx.key(name);
    if cx.exists(&key)? { Ok(()) } else { Err(WireError::NoSuchKey.into()) }
}

/// MOVE key db
pub(crate) fn move_key(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let target = cx.database_to_write(&argv[2])?;
    if target == cx.db {
        return Err(WireError::SameObject.into());
    }
    let key = cx.key(&argv[1]);
    let moves = cx.exists(&key)? && !cx.exists_in(target, &key)?;
    if moves {
        if target.family() != cx.db.family() {
            let bytes = cx.store.get(cx.db, &key)?.map(|record| cx.store.cost_of(&record));
            cx.admit_to_family(target, bytes.unwrap_or(0))?;
        }
        move_with_quota_check(cx, &key, target, &key)?;
    }
    w.int(moves.into());
    Ok(())
}

/// COPY source destination [DB destination-db] [REPLACE]
pub(crate) fn copy(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (target, replace) = copy_options(cx, argv)?;
    let (from, to) = (cx.key(&argv[1]), cx.key(&argv[2]));
    if target == cx.db && from.bytes == to.bytes {
        return Err(WireError::SameObject.into());
    }
    let cost = cx.find(&from, |record| {
        // The record's value length does not include a collection's trees.
        let in_trees = if record.value().is_tree() { record.bytes() } else { 0 };
        Ok(Store::cost(to.bytes.len(), record.value().len()).saturating_add(in_trees))
    })?;
    let taken = cx.exists_in(target, &to)?;
    let copies = match cost {
        Some(cost) if replace || !taken => {
            if target.belongs_to_tenant() {
                let file_bytes =
                    cx.store.get(cx.db, &from)?.map_or(0, |record| record.file_bytes());
                cx.admit_growth(target, file_bytes)?;
            }
            cx.reserve_in(target, cost)?;
            cx.copy((cx.db, &from), target, &to)?;
            true
        }
        _ => false,
    };
    w.int(copies.into());
    Ok(())
}

fn copy_options(cx: &WriteContext<'_>, argv: Argv<'_>) -> Outcome<(Db, bool)> {
    let (mut target, mut replace) = (cx.db, false);
    let mut args = Args::new(argv, 3);
    while !args.is_empty() {
        if args.keyword("REPLACE") {
            replace = true;
        } else if let Some(index) = args.keyword_with_value("DB") {
            target = cx.database_to_write(index)?;
        } else {
            return Err(WireError::Syntax.into());
        }
    }
    Ok((target, replace))
}

/// SWAPDB index1 index2
pub(crate) fn swapdb(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    // Check that both are integers before checking their range.
    for (text, rejection) in
        [(&argv[1], "ERR invalid first DB index"), (&argv[2], "ERR invalid second DB index")]
    {
        if database::parse(text, Db::CLASSIC).is_err_and(|error| error != WireError::DbOutOfRange) {
            return Err(Failure::reply(rejection));
        }
    }
    let (first, second) = (cx.database_to_write(&argv[1])?, cx.database_to_write(&argv[2])?);
    if first.is_flat() != second.is_flat() {
        return Err(Failure::reply(
            "ERR SWAPDB cannot swap a database below 16 with one numbered 16 or higher: they are \
             stored differently",
        ));
    }
    if database::tenant(first.0) != database::tenant(second.0) {
        return Err(Failure::reply(
            "ERR SWAPDB exchanges a tenant's database only with another of that tenant",
        ));
    }
    if first != second {
        cx.admit_replacements(&[(first, second), (second, first)])?;
        cx.swap(first, second)?;
    }
    cx.effects.changed += 1;
    w.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use cairn_store::Db;

    use crate::commands::test::TestEngine;

    #[test]
    fn rename_keeps_ttl_and_encoding() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("SET a 12 EX 10", "+OK"),
            ("SET b old", "+OK"),
            ("RENAME a b", "+OK"),
            ("EXISTS a", ":0"),
            ("GET b", "$2|12"),
            ("TTL b", ":10"),
            ("OBJECT ENCODING b", "$3|int"),
            ("RENAME b b", "+OK"),
            ("RENAME x y", "-ERR no such key"),
            ("RENAME x x", "-ERR no such key"),
            ("RENAMENX b c", ":1"),
            ("SET d x", "+OK"),
            ("RENAMENX c d", ":0"),
            ("RENAMENX c c", ":0"),
            ("RENAMENX x y", "-ERR no such key"),
            ("DBSIZE", ":2"),
        ]);
    }

    #[test]
    fn copy_of_large_collection_counts_against_the_limit() {
        for (command, pairs) in [("RPUSH", false), ("SADD", false), ("HSET", true), ("ZADD", true)]
        {
            let mut fixture = TestEngine::new();
            for n in 0..1000 {
                let (score, name) = (format!("{n}"), format!("{n}").repeat(50));
                let words: [&[u8]; 4] =
                    [command.as_bytes(), b"large", score.as_bytes(), name.as_bytes()];
                let single = [words[0], words[1], words[3]];
                fixture.run(if pairs { &words } else { &single });
            }
            let before = fixture.engine.store().content_bytes();
            assert!((150 << 10..390 << 10).contains(&before), "{command}: {before}");
            fixture.check(&[("COPY large other", ":1")]);
            let after = fixture.engine.store().content_bytes();
            fixture.limit_free_space(after - before - (64 << 10));
            fixture.check(&[
                ("COPY large third", "-OOM command not allowed when used memory > 'maxmemory'."),
                ("EXISTS third", ":0"),
            ]);
            assert_eq!(fixture.engine.store().content_bytes(), after, "{command}");
        }
    }

    #[test]
    fn expired_keys_neither_move_nor_block() {
        let mut fixture = TestEngine::new();
        fixture.check(&[("SET a 1 PX 10", "+OK"), ("SET b 1", "+OK"), ("SET c 1 PX 10", "+OK")]);
        fixture.advance_ms(10);
        fixture.check(&[
            ("RENAME a b", "-ERR no such key"),
            ("COPY a x", ":0"),
            ("MOVE a 1", ":0"),
            ("RENAMENX b c", ":1"),
            ("TTL c", ":-1"),
        ]);
    }

    #[test]
    fn copy_keeps_the_source() {
        let mut fixture = TestEngine::before_upgrade();
        let large = vec![b'x'; 50_000];
        fixture.run(&[b"SET", b"large", &large, b"EX", b"10"]);
        fixture.check(&[
            ("COPY large other", ":1"),
            ("STRLEN other", ":50000"),
            ("TTL other", ":10"),
            ("APPEND other y", ":50001"),
            ("STRLEN large", ":50000"),
            ("COPY large other", ":0"),
            ("COPY large other REPLACE", ":1"),
            ("STRLEN other", ":50000"),
            ("COPY absent other", ":0"),
            ("COPY absent other REPLACE", ":0"),
            ("EXISTS other", ":1"),
            ("COPY large large", "-ERR source and destination objects are the same"),
            ("COPY large large DB 0", "-ERR source and destination objects are the same"),
            ("COPY large large DB 1 REPLACE", ":1"),
            ("COPY large other DB", "-ERR syntax error"),
            ("COPY large other DB 16", "-ERR DB index is out of range"),
            ("COPY large other DB x", "-ERR value is not an integer or out of range"),
        ]);
        fixture.db = Db(1);
        fixture.check(&[("STRLEN large", ":50000")]);
    }

    #[test]
    fn move_and_swapdb() {
        let mut fixture = TestEngine::before_upgrade();
        fixture.check(&[
            ("SET a 1 EX 10", "+OK"),
            ("MOVE a 1", ":1"),
            ("MOVE a 1", ":0"),
            ("SET a 2", "+OK"),
            ("MOVE a 1", ":0"),
            ("MOVE a 0", "-ERR source and destination objects are the same"),
            ("MOVE a 16", "-ERR DB index is out of range"),
            ("MOVE a x", "-ERR value is not an integer or out of range"),
            ("SWAPDB 0 1", "+OK"),
            ("GET a", "$1|1"),
            ("TTL a", ":10"),
            ("SWAPDB 0 0", "+OK"),
            ("SWAPDB x 16", "-ERR invalid first DB index"),
            ("SWAPDB 16 x", "-ERR invalid second DB index"),
            ("SWAPDB 0 16", "-ERR DB index is out of range"),
            ("SWAPDB 0 99999999999999999999", "-ERR invalid second DB index"),
        ]);
        fixture.db = Db(1);
        fixture.check(&[("GET a", "$1|2")]);
    }
}
