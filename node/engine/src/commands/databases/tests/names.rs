use cairn_protocol::command::CommandId;
use cairn_protocol::database::SERIALS;
use cairn_protocol::database_name::placeholder;
use cairn_protocol::op::encode_op;
use cairn_protocol::resp::Argv;
use cairn_protocol::slot::slot_of;

use super::*;
use crate::keyspace::database_names::{VACANT_MS, number_of};
use crate::keyspace::eviction_policy::EvictionPolicy;
use crate::{EvictingKeys, Eviction, NamesChange};

fn change(bench: &mut TestEngine, change: NamesChange<'_>) -> String {
    let reply = bench.internal(|out| change.encode(out, placeholder(b"ada")));
    String::from_utf8_lossy(&reply).trim_end().to_owned()
}

fn select(bench: &mut TestEngine) -> Db {
    let reply = change(bench, NamesChange::Assign(b"ada"));
    bench.db = Db(reply.strip_prefix(':').expect(&reply).parse().unwrap());
    bench.db
}

fn outlives_sweep(bench: &mut TestEngine, after_ms: u64) -> bool {
    bench.advance_ms(after_ms);
    change(bench, NamesChange::Sweep);
    number_of(&bench.engine.store().view(), b"ada").is_some()
}

// Promise: reference/databases.md#names
#[test]
fn unused_name_is_swept_and_its_number_is_not_reused() {
    let bench = &mut bench();
    let first = select(bench);
    for keeps in [&["SET k v"][..], &["CAIRN.SNAPSHOT CREATE all", "FLUSHALL"]] {
        keeps.iter().for_each(|line| bench.check(&[(line, "+OK")]));
        assert!((0..3).all(|_| outlives_sweep(bench, VACANT_MS)), "{keeps:?}");
    }
    bench.check(&[("CAIRN.SNAPSHOT DROP all", "+OK")]);
    // A node keeps the name alive for a connection that knows only the number.
    for _ in 0..3 {
        bench.internal(|out| NamesChange::Assign(b"").encode(out, first.0));
        assert!(outlives_sweep(bench, VACANT_MS));
    }
    assert!(outlives_sweep(bench, VACANT_MS - 1));
    assert!(!outlives_sweep(bench, 1));
    assert!(select(bench) > first);
    bench.check(&[("SET k v", "+OK")]);
    assert_error(bench, &format!("MOVE k {}", first.0), "-NOSUCHDB");
    bench.db = first;
    for line in ["GET k", "SET k v", "CAIRN.DB BRANCH"] {
        assert_error(bench, line, "-NOSUCHDB");
    }
}

#[test]
fn name_counter_migrates_with_its_slot() {
    let (here, there) = (&mut bench(), &mut bench());
    let first = select(here);
    let sent = migrate(here, there, None);
    assert!(outlives_sweep(here, VACANT_MS) && !outlives_sweep(here, VACANT_MS));
    migrate(here, there, Some(&sent));
    assert!(select(there) > first);
}

// Promise: reference/databases.md#numbers
#[test]
fn full_slot_rejects_only_new_names() {
    let other = (0..)
        .map(|n| format!("n{n}"))
        .find(|it| slot_of(it.as_bytes()) == slot_of(b"ada"))
        .unwrap();
    let head = |last: u32| [&[0; 8][..], &last.to_le_bytes()].concat();
    // 12 bytes are left, and "ada" takes 7.
    let crowded = [head(9000), b"\x01\0\0\x04name".repeat(8189)].concat();
    for directory in [head(SERIALS.end - 2), crowded] {
        let bench = &mut bench();
        change(bench, NamesChange::Import(&directory));
        let last = select(bench);
        assert!(change(bench, NamesChange::Assign(other.as_bytes())).starts_with("-NAMELIMIT"));
        assert_eq!(select(bench), last);
        bench.check(&[("SET k v", "+OK")]);
    }
}

#[test]
fn legacy_entries_reject_names() {
    let bench = &mut TestEngine::before_upgrade();
    bench.engine.begin_entry(3);
    assert_error(bench, "CAIRN.DB BRANCH NAME x", "-ERR syntax");
    assert_error(bench, "MOVE k 3000000000", "-ERR DB index is out of range");
}

/// Creates a tenant with a quota for four databases.
fn create_tenant(bench: &mut TestEngine) -> Db {
    let words = [&b"_tenant"[..], b"put", b"@acme", b"MAXMEMORY", b"8kb"];
    let (command, db) = (CommandId::InternalTenant, placeholder(b"@acme"));
    bench.internal(|out| encode_op(out, command, db, Argv::from(&words)));
    number_of(&bench.engine.store().view(), b"@acme").unwrap()
}

/// Applies a change among a tenant's names, and returns the database `ada`.
fn ada_after(bench: &mut TestEngine, db: Db, change: NamesChange<'_>) -> Option<Db> {
    bench.advance_ms(VACANT_MS);
    bench.internal(|out| change.encode(out, db.0));
    bench.engine.store().view().named_database(db, b"ada").unwrap()
}

// Promise: reference/tenants.md#named-databases
#[test]
fn a_tenants_unused_name_is_swept_and_its_number_is_not_reused() {
    let bench = &mut bench();
    let tenant = create_tenant(bench);
    let first = ada_after(bench, tenant, NamesChange::Assign(b"ada")).unwrap();
    let sweep = |bench: &mut TestEngine| ada_after(bench, tenant, NamesChange::Sweep);
    bench.db = first;
    for keeps in ["SET k v", "CAIRN.DB SNAPSHOT s;DEL k", "CAIRN.SNAPSHOT CREATE all;FLUSHALL"] {
        keeps.split(';').for_each(|line| drop(bench.run_line(line)));
        assert!((0..3).all(|_| sweep(bench) == Some(first)), "{keeps}");
    }
    bench.check(&[("CAIRN.SNAPSHOT DROP all", "+OK")]);
    for _ in 0..3 {
        ada_after(bench, first, NamesChange::Assign(b""));
        assert_eq!(sweep(bench), Some(first));
    }
    assert_eq!(sweep(bench), None);
    assert_error(bench, "SET k v", "-NOSUCHDB");
    for name in [b"a", b"b", b"c", b"d"] {
        ada_after(bench, tenant, NamesChange::Assign(name));
    }
    assert_eq!(ada_after(bench, tenant, NamesChange::Assign(b"ada")), None, "beyond the limit");
    assert_eq!([sweep(bench), sweep(bench)], [None; 2]);
    assert!(ada_after(bench, tenant, NamesChange::Assign(b"ada")) > Some(first));
}

#[test]
fn engine_4_rejects_extended_names() {
    let bench = &mut TestEngine::before_upgrade();
    bench.engine.begin_entry(4);
    assert_error(bench, "CAIRN.DB BRANCH NAME a|b", "-ERR a branch name");
    assert_eq!(change(bench, NamesChange::Assign(b"a|b")), ":0");
}

// Promise: reference/tenants.md#named-databases
#[test]
fn a_named_databases_ttl_survives_forget_and_is_extended_by_its_branches() {
    let bench = &mut bench();
    let tenant = create_tenant(bench);
    bench.db = ada_after(bench, tenant, NamesChange::Assign(b"ada")).unwrap();
    bench.check(&[("CAIRN.DB SET TTL 1000", "+OK"), ("CAIRN.DB FORGET KEEPRULES", "+OK")]);
    bench.db = create_db(bench, "CAIRN.DB BRANCH");
    for line in ["SETNX k v", "EXISTS k", "EXISTS k", "EXISTS k", "DEL k", "INCR k", "DEL k"] {
        bench.advance_ms(600);
        bench.check(&[(line, ":1")]);
        tick(bench);
    }
    bench.advance_ms(1200);
    tick(bench);
    assert_error(bench, "GET k", "-NOSUCHDB");
}

// Promise: reference/tenants.md#named-databases
#[test]
fn eviction_finds_the_cold_keys_among_hundreds_of_a_tenants_names() {
    let (bench, policy) = (&mut bench(), EvictionPolicy::AllKeysLru);
    bench.engine.recency.set_policy(policy.recency());
    let tenant = create_tenant(bench);
    bench.db = tenant;
    bench.check(&[("CAIRN.DB SET MAXMEMORY 8mb POLICY allkeys-lru", "+OK")]);
    let mut fill = |name: &str, keys: u32| {
        let reply =
            bench.internal(|out| NamesChange::Assign(name.as_bytes()).encode(out, tenant.0));
        bench.db = Db(String::from_utf8_lossy(&reply[1..]).trim_end().parse().unwrap());
        (0..keys).for_each(|key| bench.check(&[(&format!("SET {key} v"), "+OK")]));
        bench.advance_ms(100);
        bench.db
    };
    let cold = fill("cold", 200);
    (0..200).for_each(|name| _ = fill(&format!("warm{name}"), 1));
    let choose = |bytes, seed| {
        let (rules, draw) = (Eviction { policy, samples: 5 }, (bench.now_ms(), seed));
        bench.engine.choose_victims(rules, bytes, draw, &EvictingKeys::default()).unwrap()
    };
    for seed in 0..5 {
        let victims = choose(200, seed);
        assert!(victims.bytes() >= 200 && victims.hashes().iter().all(|(db, _)| *db == cold));
    }
    assert!(choose(u64::MAX, 1).len() > 360, "later rounds draw other databases");
    assert_eq!(bench.engine.evictable(policy).unwrap().shared_keys, 0);
}
