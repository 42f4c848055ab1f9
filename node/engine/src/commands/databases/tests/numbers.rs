//! Snapshot and branch numbers are never reused.

use std::collections::BTreeSet;

use cairn_protocol::database::MEMBERS;
use cairn_protocol::seeds::seeds;
use cairn_protocol::slot::SLOTS;
use cairn_store::{Db, Facts};

use super::{Bench, DB, DatabaseChange, Draws, bench, made, refuses, say, send, tick};
use crate::{FOURTH_ENGINE, encode_upgrade};

/// Families that share their slot with [`DB`].
fn neighbour(number: u64) -> Db {
    Db(DB.0 + number * u64::from(SLOTS))
}

// Promise: databases.md#numbers
#[test]
fn no_number_is_given_twice_however_a_family_ends() {
    for seed in seeds(10) {
        println!("seed {seed}");
        let (mut here, mut draws, mut given) = (bench(), Draws::new(seed), BTreeSet::new());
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
            if let Some(number) = say(&mut here, line).strip_prefix(':') {
                assert!(given.insert(number.to_owned()), "{number} was given before");
            }
            here.advance_ms(1);
            tick(&mut here);
        }
        assert!(given.len() > 100);
    }
}

// Promise: databases.md#numbers
#[test]
fn the_numbers_of_a_forgotten_family_follow_its_slot_to_another_shard() {
    let (mut here, mut there) = (bench(), bench());
    let branch = made(&mut here, "CAIRN.DB BRANCH");
    here.check(&[("CAIRN.DB FORGET", "+OK")]);
    send(&mut here, &mut there, None);
    there.engine.puts = None;
    assert!(made(&mut there, "CAIRN.DB BRANCH") > branch);
    there.db = branch;
    refuses(&mut there, "SET k v", "-NOSUCHDB");
}

// Promise: databases.md#numbers
#[test]
fn a_family_that_has_used_up_its_numbers_is_refused_and_its_neighbours_are_not() {
    let mut bench = bench();
    let nearly = Facts { next_member: MEMBERS - 2, ..Facts::default() };
    bench.internal(|out| DatabaseChange::Put(nearly).encode(out, DB));
    assert_eq!(made(&mut bench, "CAIRN.DB SNAPSHOT last"), DB.relative(MEMBERS - 2));
    refuses(&mut bench, "CAIRN.DB SNAPSHOT last REPLACE", "-SNAPSHOTLIMIT database 42 has used up");
    bench.check(&[("CAIRN.DB ROLLBACK last", "+OK"), ("CAIRN.DB FORGET", "+OK")]);
    for number in 1..10 {
        bench.db = neighbour(number);
        assert!(made(&mut bench, "CAIRN.DB BRANCH").member() < 40);
    }
    bench.db = DB;
    refuses(&mut bench, "CAIRN.DB BRANCH", "-SNAPSHOTLIMIT");
}

#[test]
fn entries_before_the_switch_give_numbers_again_and_later_ones_remember_them() {
    let mut bench = Bench::before_the_switch();
    bench.engine.begin_entry(FOURTH_ENGINE - 1);
    bench.db = DB;
    let branch = made(&mut bench, "CAIRN.DB BRANCH");
    bench.check(&[("CAIRN.DB FORGET", "+OK")]);
    assert_eq!(made(&mut bench, "CAIRN.DB BRANCH"), branch);
    assert!(bench.engine.store().is_empty(Db::STAGE));
    bench.internal(encode_upgrade);
    bench.check(&[("CAIRN.DB FORGET", "+OK")]);
    assert!(made(&mut bench, "CAIRN.DB BRANCH") > branch);
}
