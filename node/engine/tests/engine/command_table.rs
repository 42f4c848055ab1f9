//! Checks that the engine behaves as the command table declares, for every command.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_engine::{OpEnv, Touch, Watch};
use cairn_protocol::command::spec::{AnsweredBy, ChangedKeys, Effort};
use cairn_protocol::command::{CommandId, Spec, TABLE, resolve};
use cairn_protocol::op::{OpRef, encode_op};
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_store::Db;

use super::harness::{Replica, Rng, StoredKey, content};
use super::request_generator::{RequestParams, TYPES, any_request, any_write, writes};

const START_MS: u64 = 1_700_000_000_000;

fn by_key(replica: &Replica) -> BTreeMap<(u64, Vec<u8>), StoredKey> {
    let kept = content(replica.engine.store()).into_iter();
    kept.map(|kept| ((kept.db, kept.key.clone()), kept)).collect()
}

/// Creates pending stream entries, which rarely arise by chance, so that they can be acknowledged.
/// Also resets the documents.
fn deliver(replica: &mut Replica, keys: u64) {
    for key in 0..keys {
        let commands = [
            format!("XGROUP CREATE stream:{key} group:0 0 MKSTREAM"),
            format!("XADD stream:{key} * field value"),
            format!("XREADGROUP GROUP group:0 consumer:0 STREAMS stream:{key} >"),
            format!("VADD vectors:{key} VALUES 2 1 2 member:{key}"),
            format!("DEL json:{key}"),
            format!(
                r#"JSON.SET json:{key} $ {{"text":"v","vector":[2,3],"flag":true,"list":[2,[3]],"n":3}}"#
            ),
        ];
        for command in commands {
            replica
                .run(&command.split(' ').map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>());
        }
    }
}

#[test]
#[ignore = "slow"]
fn every_change_dirties_watches() {
    let (mut changing, mut rows) = (BTreeSet::new(), writes().cycle());
    // It takes this many seeds for every command to change a key.
    for seed in cairn_protocol::seeds::exactly(10) {
        println!("seed {seed}");
        let (mut rng, mut replica) = (Rng(seed), Replica::new(START_MS));
        let style = RequestParams { keys: 3, members: 10, typical: 3, now_ms: START_MS };
        let mut before = by_key(&replica);
        for step in 0..2000 {
            if step % 100 == 0 {
                deliver(&mut replica, style.keys);
                before = by_key(&replica);
            }
            // Cycle through the commands, so that all are covered.
            let row = if step % 4 == 0 { rows.next() } else { None };
            let words = match row {
                Some(spec) => any_request(&mut rng, spec, style),
                None => any_write(&mut rng, style),
            };
            let argv: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            let (argv, mut op) = (Argv::from(&argv[..]), Vec::new());
            let spec = resolve(argv).expect("a command");
            encode_op(&mut op, spec.id, 0, argv);
            let mut watches = BTreeMap::new();
            for ty in TYPES {
                for (db, number) in (0..3).flat_map(|db| (0..style.keys).map(move |n| (db, n))) {
                    let (watch, name) = (Arc::<Watch>::default(), format!("{ty}:{number}"));
                    let watched = replica.engine.watch(&watch, Db(db), name.as_bytes(), START_MS);
                    watched.expect("a sound pool");
                    watches.insert((db, name.into_bytes()), watch);
                }
            }
            let may =
                |watch: &Watch| watch.may_be_touched_by(&OpRef::decode(&op).expect("encoded"));
            let foreseen = watches.iter().filter(|(_, watch)| may(watch));
            let foreseen: BTreeSet<_> = foreseen.map(|(key, _)| key.clone()).collect();
            replica.propose(|out| out.extend_from_slice(&op), step);
            let after = by_key(&replica);
            for (key, watch) in &watches {
                if before.get(key) != after.get(key) {
                    let what = || format!("seed {seed}, step {step}: {}", spec.name);
                    assert!(foreseen.contains(key), "{} was not foreseen", what());
                    assert!(watch.is_dirty(START_MS), "{} was not told", what());
                    changing.insert(spec.name);
                }
                replica.engine.watches().remove(watch);
            }
            before = after;
            if step % 100 == 0 {
                replica.checkpoint();
            }
        }
    }
    // Skip `DbDrop`, which only changes a snapshot that this test does not watch. Skip `DbAdopt`
    // and `DbMerge`, because random requests rarely name an existing branch.
    for spec in writes().filter(|spec| {
        !matches!(spec.id, CommandId::DbDrop | CommandId::DbAdopt | CommandId::DbMerge)
    }) {
        let changes = spec.changes != ChangedKeys::Nothing;
        assert_eq!(changing.contains(spec.name), changes, "{} changes keys, or not", spec.name);
    }
}

/// Whether the engine defers the read command as too slow on large keys, for any of many random
/// requests.
fn is_deferred(replica: &Replica, rng: &mut Rng, spec: &'static Spec) -> bool {
    let style = RequestParams { keys: 1, members: 3000, typical: 10, now_ms: START_MS };
    (0..300).any(|seed| {
        let words = any_request(rng, spec, style);
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let (at, mut reply) = (OpEnv { now_ms: START_MS, seed }, Vec::new());
        let mut w = Writer::new(&mut reply, Proto::Resp2);
        let argv = Argv::from(&words[..]);
        let read = replica.engine.read_or_defer(spec, Db(0), argv, None, Touch::Use, &at, &mut w);
        read.expect("a sound pool").deferred
    })
}

#[test]
#[ignore = "slow"]
fn size_dependent_reads_are_deferred() {
    let (mut rng, mut replica) = (Rng(1), Replica::new(START_MS));
    let mut run = |words: &[&str]| {
        let reply =
            replica.run(&words.iter().map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>());
        assert!(!reply.starts_with(b"-"), "{}", reply.escape_ascii());
    };
    // All zeros, so that BITPOS finds no set bit.
    run(&["SET", "string:0", &"\0".repeat(1 << 20)]);
    run(&["XGROUP", "CREATE", "stream:0", "group:0", "0", "MKSTREAM"]);
    for n in 0..3000 {
        let (number, member) = (n.to_string(), format!("member:{n}"));
        run(&["RPUSH", "list:0", &number]);
        run(&["HSET", "hash:0", &member, "v"]);
        if n < 1100 {
            run(&["VADD", "vectors:0", "VALUES", "2", "1000", &number, &member]);
        }
        run(&["FT.SUGADD", "suggestions:0", &member, "1"]);
        run(&["SADD", "set:0", &member]);
        // Add twice as many members here: a geo search does less work per member, so it needs a
        // larger set to be deferred.
        run(&["ZADD", "zset:0", &number, &member, &number, &format!("other:{n}")]);
        run(&["XADD", "stream:0", "*", "field", &member]);
        run(&["XGROUP", "CREATE", "stream:0", &member, "0"]);
        run(&["XGROUP", "CREATECONSUMER", "stream:0", "group:0", &member]);
    }
    run(&["XREADGROUP", "GROUP", "group:0", "consumer:0", "STREAMS", "stream:0", ">"]);
    run(&["JSON.SET", "json:0", "$", &format!("[{}[]]", "[1,true],".repeat(50_000))]);
    let create = "FT.CREATE name:0 PREFIX 1 document: SCHEMA member:0 TAG v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2";
    run(&create.split(' ').collect::<Vec<_>>());
    for n in 0..950 {
        run(&["HSET", &format!("document:{n}"), "member:0", &format!("{n},-{n}"), "v", "x"]);
    }
    for spec in TABLE.iter().filter(|spec| spec.answered_by == AnsweredBy::Read) {
        let grows = match spec.effort {
            // Commands declared as long never run under the engine lock.
            Effort::Long => continue,
            // Internal commands have no argument specs to generate from.
            _ if spec.is_internal() => continue,
            // It copies its values, so a large reply must wait for the buffer budget.
            Effort::Short if spec.id == CommandId::MGet => true,
            Effort::Short => false,
            _ => true,
        };
        assert_eq!(
            is_deferred(&replica, &mut rng, spec),
            grows,
            "{}: {:?}",
            spec.name,
            spec.effort
        );
    }
}
