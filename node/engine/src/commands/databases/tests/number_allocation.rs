//! Snapshot and branch numbers are never reused.

use std::collections::BTreeSet;

use cairn_protocol::database::MEMBERS;
use cairn_protocol::seeds::seeds;
use cairn_protocol::slot::SLOTS;
use cairn_store::{Db, DbInfo};

use super::{
    DB, DatabaseChange, SeededRng, TestEngine, assert_error, bench, create_db, migrate, reply_text,
    tick,
};
use crate::{ENGINE_V4, encode_upgrade};

/// Returns the `number`th family in the same slot as [`DB`].
fn neighbour(number: u64) -> Db {
    Db(DB.0 + number * u64::from(SLOTS))
}

// Promise: reference/databases.md#numbers
#[test]
fn numbers_are_never_reused() {
    for seed in seeds(10) {
        println!("seed {seed}");
        let (mut here, mut draws, mut given) = (bench(), SeededRng::new(seed), BTreeSet::new());
        for _ in 0..300 {
            here.db = [Db(0), Db(3), DB, neighbour(1), neighbour(2), neighbour(3), neighbour(4)]
                [draws.below(7) as usize];
            let line = match draws.below(40) {
                0..=9 => "CAIRN.DB BRANCH",
                10..=22 => "CAIRN.DB SNAPSHOT s REPLACE",
                23..=26 => "CAIRN.DB DROP s",
                27..=30 => "CAIRN.DB FORGET",
                31..=32 => "CAIRN.DB SET TTL 20",
                33 => "FLUSHALL",
                34..=35 => "CAIRN.SNAPSHOT CREATE all",
                36..=38 => "CAIRN.SNAPSHOT ROLLBACK all",
                _ => "CAIRN.SNAPSHOT DROP all",
            };
            if let Some(number) = reply_text(&mut here, line).strip_prefix(':') {
                assert!(given.insert(number.to_owned()), "{number} was given before");
            }
            here.advance_ms(1);
            tick(&mut here);
        }
        assert!(given.len() > 100);
    }
}

// Promise: reference/databases.md#numbers
#[test]
fn counter_of_deleted_family_migrates_with_its_slot() {
    let (mut here, mut there) = (bench(), bench());
    let branch = create_db(&mut here, "CAIRN.DB BRANCH");
    here.check(&[("CAIRN.DB FORGET", "+OK")]);
    migrate(&mut here, &mut there, None);
    there.engine.puts = None;
    assert!(create_db(&mut there, "CAIRN.DB BRANCH") > branch);
    there.db = branch;
    assert_error(&mut there, "SET k v", "-NOSUCHDB");
}

// Promise: reference/databases.md#numbers
#[test]
fn number_exhaustion_affects_only_one_family() {
    let mut bench = bench();
    let nearly = DbInfo { next_member: MEMBERS - 2, ..DbInfo::default() };
    bench.internal(|out| DatabaseChange::SetMetadata(nearly).encode(out, DB));
    assert_eq!(create_db(&mut bench, "CAIRN.DB SNAPSHOT last"), DB.relative(MEMBERS - 2));
    assert_error(
        &mut bench,
        "CAIRN.DB SNAPSHOT last REPLACE",
        "-SNAPSHOTLIMIT database 42 has run out of",
    );
    bench.check(&[("CAIRN.DB ROLLBACK last", "+OK"), ("CAIRN.DB FORGET", "+OK")]);
    for number in 1..10 {
        bench.db = neighbour(number);
        assert!(create_db(&mut bench, "CAIRN.DB BRANCH").member() < 40);
    }
    bench.db = DB;
    assert_error(&mut bench, "CAIRN.DB BRANCH", "-SNAPSHOTLIMIT");
}

#[test]
fn only_legacy_entries_reuse_numbers() {
    let mut bench = TestEngine::before_upgrade();
    bench.engine.begin_entry(ENGINE_V4 - 1);
    bench.db = DB;
    let branch = create_db(&mut bench, "CAIRN.DB BRANCH");
    bench.check(&[("CAIRN.DB FORGET", "+OK")]);
    assert_eq!(create_db(&mut bench, "CAIRN.DB BRANCH"), branch);
    assert!(bench.engine.store().is_empty(Db::STAGE));
    bench.internal(encode_upgrade);
    bench.check(&[("CAIRN.DB FORGET", "+OK")]);
    assert!(create_db(&mut bench, "CAIRN.DB BRANCH") > branch);
}
