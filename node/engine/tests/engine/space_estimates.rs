//! Operations use no more of the pool than their estimate plus a little of the reserve. Operations
//! predicted to fit do fit, however small, full or fragmented the pool.

use std::sync::Arc;

use cairn_engine::{
    Engine, OpEnv, demand_at_most, encode_deny, encode_evict, encode_reclaim, encode_stage,
    is_amplifying, required_reserve,
};
use cairn_protocol::command::{CommandId, resolve};
use cairn_protocol::ids::{LogIndex, Term};
use cairn_protocol::op::{OpRef, encode_op, encode_op_staged, operations};
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_store::media::HeapMedia;
use cairn_store::persist::Mem;
use cairn_store::{
    Checkpointer, Compaction, CompactionProgress, Db, Demand, PoolOptions, SpaceReserve, Store,
};

use super::harness::{Rng, seeds};
use super::request_generator::{RequestParams, any_write};

const START_MS: u64 = 1_700_000_000_000;
/// Allowance for blocks shared by many keys, which no estimate includes: a quarter of the reserve.
const SHARED_BYTES: u64 = 512 << 10;

/// An engine with its pool and checkpointer.
struct Node {
    engine: Engine,
    checkpointer: Checkpointer,
    pass: Compaction,
    now_ms: u64,
    index: u64,
    /// Whether dropped trees are freed between checkpoints.
    reclaims: bool,
}

impl Node {
    fn new(capacity_bytes: u64) -> Node {
        let media = HeapMedia::new(capacity_bytes + (4 << 20));
        let options = PoolOptions { capacity_bytes, new_hash_key: [3, 5], new_uuid: [1; 16] };
        let (store, checkpointer, _) = Store::open(Arc::new(Mem::new(Box::new(media))), &options)
            .expect("a pool that is created");
        let (pass, engine) = (Compaction::default(), Engine::new(store));
        Node { engine, checkpointer, pass, now_ms: START_MS, index: 0, reclaims: false }
    }

    /// Applies one operation as an entry of its own.
    fn apply(&mut self, op: &[u8], seed: u64) -> Result<Vec<u8>, String> {
        let op = OpRef::decode(op).expect("an operation");
        let at = OpEnv { now_ms: self.now_ms, seed };
        let mut reply = Vec::new();
        let mut w = Writer::new(&mut reply, Proto::Resp2);
        self.engine.apply(&op, &at, &mut w).map_err(|fatal| fatal.to_string())?;
        self.index += 1;
        self.engine.finish_entry(Term(1), LogIndex(self.index), self.now_ms);
        match self.engine.store().excess_bytes() {
            0 => Ok(reply),
            excess => Err(format!("the pool is {excess} bytes larger than it should be")),
        }
    }

    /// Returns the size of live and not yet recycled blocks.
    fn held_bytes(&self) -> u64 {
        let usage = self.engine.store().usage();
        usage.live_bytes + usage.dead_bytes
    }

    fn demand(&self, op: &[u8]) -> (Demand, SpaceReserve) {
        let store = self.engine.store();
        let demand = self.engine.estimate(operations(op)).demand(store);
        let spare = required_reserve(OpRef::decode(op).expect("an operation").command);
        (demand.and(store.demand_of_snapshots()), spare)
    }

    fn checkpoint(&mut self) {
        self.checkpointer.checkpoint_now(self.engine.store_mut()).expect("a sound medium");
        while self.engine.store_mut().recycle_dead(1000) {}
        while self.reclaims && self.engine.store_mut().reclaim(8).expect("a sound pool") {}
    }

    /// Recycles dead blocks and compacts the pool.
    fn recover_space(&mut self) {
        self.engine.store_mut().set_space_wanted(true);
        (0..2).for_each(|_| self.checkpoint());
        for _ in 0..3 {
            let store = self.engine.store_mut();
            if !self.pass.is_running() && !store.should_compact(true) {
                break;
            }
            while store.compact(&mut self.pass, 1000, true).expect("a sound pool")
                == CompactionProgress::More
            {}
            self.checkpoint();
            self.checkpoint();
        }
        self.engine.store_mut().stop_compaction(&mut self.pass);
        self.engine.store_mut().set_space_wanted(false);
        (0..2).for_each(|_| self.checkpoint());
    }
}

/// Returns a random stream command that usually hits an existing stream and group.
fn any_on_stream(rng: &mut Rng, keys: u64, typical: u64) -> Vec<Vec<u8>> {
    let key = format!("stream:{}", rng.below(keys));
    let consumer = format!("consumer:{}", rng.below(3));
    let (few, many) = (1 + rng.below(20), 1 + rng.below(3000));
    let mut ids = |most: u64| -> String {
        let first = rng.below(3000);
        let ids = (0..1 + rng.below(most)).map(|n| format!(" {START_MS}-{}", first + n * 7));
        ids.collect()
    };
    let (some, several) = (ids(5), ids(200));
    let value = "v".repeat(1 + rng.below(2 * typical) as usize);
    let command = match rng.below(24) {
        0..=5 => format!("XADD {key} * field {value}"),
        6 => format!("XADD {key} IDMP {consumer} {many} * field {value}"),
        7 => format!("XCFGSET {key} IDMP-MAXSIZE {few}"),
        8 => format!("XADD {key} MAXLEN ~ {many} * field {value} other {value}"),
        9 => format!("XADD {key} MAXLEN {many} * field {value}"),
        10 => format!("XTRIM {key} MAXLEN {many}"),
        11 => format!("XDEL {key}{some}"),
        12 => format!("XDEL {key}{several}"),
        13 | 14 => format!("XGROUP CREATE {key} group 0 MKSTREAM"),
        15 | 16 => format!("XREADGROUP GROUP group {consumer} COUNT {few} STREAMS {key} >"),
        17 => format!("XREADGROUP GROUP group {consumer} STREAMS {key} >"),
        18 => format!("XREADGROUP GROUP group {consumer} COUNT {few} STREAMS {key} 0"),
        19 => format!("XACK {key} group{several}"),
        20 => format!("XCLAIM {key} group {consumer} 0{several} FORCE JUSTID"),
        21 => format!("XAUTOCLAIM {key} group {consumer} 0 - COUNT {many}"),
        22 => format!("XGROUP SETID {key} group {START_MS}-{many}"),
        _ if rng.one_in(2) => format!("XGROUP DELCONSUMER {key} group {consumer}"),
        _ => format!("XGROUP DESTROY {key} group"),
    };
    command.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

/// Returns a random command of any data type, with values of about `typical` bytes.
fn any_command(rng: &mut Rng, keys: u64, typical: u64) -> Vec<Vec<u8>> {
    if rng.one_in(6) {
        return any_on_stream(rng, keys, typical);
    }
    let mut key = |ty: &str| format!("{ty}:{}", rng.below(keys)).into_bytes();
    let (string, other) = (key("string"), key("string"));
    let (hash, list, set) = (key("hash"), key("list"), key("set"));
    let (sets, lists, zset, zsets) = (key("set"), key("list"), key("zset"), key("zset"));
    let mut value = || vec![b'v'; 1 + rng.below(2 * typical) as usize];
    let (long, short) = (value(), value());
    let mut number = |n: u64| rng.below(n).to_string().into_bytes();
    let (n, m, far) = (number(100), number(100), number(200_000));
    let member = |rng: &mut Rng| format!("member:{}", rng.below(3000)).into_bytes();
    let w = |word: &str| word.as_bytes().to_vec();
    let several =
        |rng: &mut Rng, head: [Vec<u8>; 2], each: &mut dyn FnMut(&mut Rng) -> Vec<Vec<u8>>| {
            let most = if rng.one_in(20) { 300 } else { 5 };
            let count = 1 + rng.below(most);
            let mut words = Vec::from(head);
            (0..count).for_each(|_| words.extend(each(rng)));
            words
        };
    match rng.below(39) {
        36 => vec![w("SETBIT"), string, far, w("1")],
        37 => vec![w("LMPOP"), w("2"), list, lists, w("LEFT")],
        38 => vec![w("ZMPOP"), w("2"), zset, zsets, w("MIN"), w("COUNT"), w("1")],
        0..=4 => vec![w("SET"), string, long],
        5 => vec![w("SET"), string, long, w("PX"), far],
        6 => vec![w("APPEND"), string, short],
        7 => vec![w("SETRANGE"), string, far, short],
        8 => several(rng, [w("MSET"), string], &mut |rng| {
            vec![
                vec![b'm'; 1 + rng.below(400) as usize],
                format!("string:{}", rng.below(500)).into(),
            ]
        })
        .into_iter()
        .chain([short])
        .collect(),
        9 => {
            let mut other = |ty: &str| format!("{ty}:{}", rng.below(keys)).into_bytes();
            let (from, to) = match other("kind").last() {
                Some(b'1') => (hash, other("hash")),
                Some(b'2') => (list, other("list")),
                Some(b'3') => (set, other("set")),
                Some(b'4') => (zset, other("zset")),
                _ => (string, other("string")),
            };
            vec![w("COPY"), from, to, w("REPLACE")]
        }
        10 => vec![w("RENAME"), string, other],
        11 => vec![w("PEXPIRE"), string, far],
        12 => vec![w("PERSIST"), string],
        13 => vec![w("GETDEL"), string],
        14..=16 => several(rng, [w("HSET"), hash], &mut |rng| {
            vec![member(rng), vec![b'h'; 1 + rng.below(2 * typical) as usize]]
        }),
        17 => several(rng, [w("HDEL"), hash], &mut |rng| vec![member(rng)]),
        18 | 19 => several(rng, [w("RPUSH"), list], &mut |rng| {
            vec![vec![b'l'; 1 + rng.below(2 * typical) as usize]]
        }),
        20 => vec![w("LSET"), list, n, short],
        21 => vec![w("LTRIM"), list, n, far],
        22 => vec![w("LINSERT"), list, w("BEFORE"), vec![b'l'; 2], short],
        23 => vec![w("LPOP"), list, n],
        24 => vec![w("LMOVE"), list, lists, w("LEFT"), w("RIGHT")],
        25 | 26 => several(rng, [w("SADD"), set], &mut |rng| vec![member(rng)]),
        27 => vec![w("SPOP"), set, n],
        28 => vec![w("SMOVE"), set, sets, member(rng)],
        29 => vec![w("SUNIONSTORE"), set, sets, w("set:1"), w("set:2")],
        30 => several(rng, [w("ZADD"), zset], &mut |rng| {
            vec![rng.below(1000).to_string().into_bytes(), member(rng)]
        }),
        31 => vec![w("ZREMRANGEBYRANK"), zset, n, m],
        32 => vec![w("ZUNIONSTORE"), zset, w("2"), zsets, w("zset:1")],
        33 => vec![w("SORT"), set, w("ALPHA"), w("STORE"), list],
        34 => several(rng, [w("DEL"), string], &mut |rng| {
            vec![format!("string:{}", rng.below(500)).into()]
        }),
        _ => vec![w("DEL"), hash, list, set, zset, format!("stream:{}", rng.below(keys)).into()],
    }
}

/// Returns a random command, half the time any write from the command table.
fn any_of_table(rng: &mut Rng, keys: u64, typical: u64, now_ms: u64) -> Vec<Vec<u8>> {
    let mut words = match rng.one_in(2) {
        true => any_write(rng, RequestParams { keys, members: 3000, typical, now_ms }),
        false => any_command(rng, keys, typical),
    };
    words.iter_mut().skip(1).for_each(lengthen);
    words
}

/// Pads key and member names that end in 3, so that they are too long for one block.
fn lengthen(word: &mut Vec<u8>) {
    let Some(number) = word.strip_suffix(b"3").filter(|_| word.len() < 12) else { return };
    let is_name = [&b"member:"[..], b"string:", b"hash:", b"list:", b"set:", b"zset:"]
        .iter()
        .any(|kind| number.starts_with(kind));
    if is_name {
        word.resize(15_001 + word.len() * 700, b'.');
    }
}

fn encoded(words: &[Vec<u8>]) -> Vec<u8> {
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let argv = Argv::from(&words[..]);
    let spec = resolve(argv).expect("a command");
    let mut op = Vec::new();
    encode_op(&mut op, spec.id, 0, argv);
    op
}

/// Runs random histories on pools of 16 MiB and up.
// Promise: reference/guarantees.md#when-the-pool-is-out-of-space
#[test]
fn operations_stay_within_their_estimate() {
    for seed in seeds(12) {
        println!("seed {seed}");
        let (mut rng, mut node) = (Rng(seed), Node::new(128 << 20));
        node.engine.store_mut().enable_full_limit();
        for step in 0..1200 {
            let typical = [10, 100, 1000, 8000][step / 300];
            let words = any_of_table(&mut rng, 1 + seed % 40, typical, node.now_ms);
            let op = if rng.one_in(60) {
                let mut op = Vec::new();
                encode_reclaim(&mut op, 20);
                node.now_ms += 100_000;
                op
            } else if rng.one_in(60) {
                let mut op = Vec::new();
                encode_evict(&mut op, Db(0), false, [&b"string:1"[..], b"set:2", b"zset:1"]);
                op
            } else {
                encoded(&words)
            };
            let (demand, _) = node.demand(&op);
            // Force copy-on-write for all later changes.
            drop(node.engine.store_mut().pin());
            let before = node.held_bytes();
            node.apply(&op, rng.next()).expect("there is room");
            let taken = match words[0].as_slice() {
                // COPY repeatedly reallocates a string's last chunk and frees the old one, so
                // measure net growth instead of total allocations.
                b"COPY" => node.held_bytes().saturating_sub(before),
                _ => node.engine.store().epoch_load().1,
            };
            assert!(
                taken <= demand.bytes + SHARED_BYTES,
                "step {step} of seed {seed}: {} words, {} took {taken} of {demand:?}",
                words.len(),
                words
                    .iter()
                    .take(3)
                    .map(|w| w[..w.len().min(20)].escape_ascii().to_string())
                    .collect::<Vec<_>>()
                    .join(" ")
            );
            if !is_amplifying(&OpRef::decode(&op).expect("an operation"))
                && !node.engine.has_derived()
            {
                let most = demand_at_most(op.len() as u64, 1).bytes;
                assert!(taken <= most, "step {step} of seed {seed}: {taken} of {most} at a glance");
            }
            if step % 20 == 0 {
                node.checkpoint();
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn estimates_cover_the_attribute_columns_of_a_vector_set() {
    let mut node = Node::new(32 << 20);
    node.engine.store_mut().enable_engine_v6();
    let op =
        |line: &str| encoded(&Vec::from_iter(line.split(' ').map(|it| it.as_bytes().to_vec())));
    for n in 0..1000 {
        let members = Vec::from_iter((0..30).map(|name| format!(r#""{name}":{n}"#))).join(",");
        node.apply(&op(&format!("VADD v VALUES 2 1 {n} {n} SETATTR {{{members}}}")), 1).unwrap();
    }
    for op in ["VREM v 500", "VSETATTR v 7 {}"].map(op) {
        node.checkpoint();
        let (demand, _) = node.demand(&op);
        assert_eq!(node.apply(&op, 1).unwrap(), b":1\r\n");
        let taken = node.engine.store().epoch_load().1;
        assert!((48 << 10..=demand.bytes).contains(&taken), "{taken} of {demand:?}");
        let has_quick_bound = !is_amplifying(&OpRef::decode(&op).unwrap());
        assert!(!has_quick_bound || taken <= demand_at_most(op.len() as u64, 1).bytes, "{taken}");
    }
}

// Promise: reference/guarantees.md#when-the-pool-is-out-of-space
#[test]
fn estimated_headroom_suffices_for_admission() {
    /// Extra headroom that a leader frees beyond the estimate.
    const AHEAD_BYTES: u64 = 64 << 10;
    for seed in seeds(12) {
        println!("seed {seed}");
        let (mut rng, mut node) = (Rng(seed), Node::new(128 << 20));
        node.engine.store_mut().enable_full_limit();
        for step in 0..1200 {
            let typical = [10, 100, 1000, 8000][step / 300];
            let words = any_of_table(&mut rng, 1 + seed % 40, typical, node.now_ms);
            if words[0] == b"CAIRN.SNAPSHOT" || words[0] == b"CAIRN.DB" && words[1] == b"ROLLBACK" {
                // A rollback restores previously admitted data and reserves nothing.
                continue;
            }
            let op = encoded(&words);
            node.engine.store_mut().set_limit_bytes(64 << 20);
            let need = node.engine.estimate(operations(&op)).added_bytes().min(64 << 20);
            let before = node.engine.store().content_bytes();
            node.engine.store_mut().set_limit_bytes(before + need + AHEAD_BYTES);
            let reply = node.apply(&op, rng.next()).expect("there is room");
            let after = node.engine.store().content_bytes();
            assert!(
                !reply.starts_with(b"-OOM") && after <= before + need + AHEAD_BYTES,
                "step {step} of seed {seed}: {} words of {} ask for more than {need}, {after} is more \
                 than {before}: {}",
                words.len(),
                words[0].escape_ascii(),
                reply.escape_ascii()
            );
            if step % 20 == 0 {
                node.checkpoint();
            }
        }
    }
}

/// Returns a random write or delete of small strings, across slots or in a single one.
fn any_of_strings(rng: &mut Rng, keys: u64) -> Vec<Vec<u8>> {
    let tag = if rng.one_in(3) { "{one}" } else { "" };
    let name = |rng: &mut Rng| format!("{tag}{}", rng.below(keys)).into_bytes();
    let value = |rng: &mut Rng| vec![b'v'; 1 + rng.below(60) as usize];
    let many = if rng.one_in(10) { 1 + rng.below(1000) } else { 1 + rng.below(4) };
    let word = |word: &str| word.as_bytes().to_vec();
    let kinds = if rng.one_in(10) { 10 } else { 8 };
    match rng.below(kinds) {
        8 => vec![word("FLUSHDB")],
        9 => vec![word("SWAPDB"), word("0"), word("1")],
        0 | 1 => vec![word("SET"), name(rng), value(rng)],
        2 => vec![
            word("SET"),
            name(rng),
            value(rng),
            word("PX"),
            rng.below(1 << 40).to_string().into(),
        ],
        3 => vec![word("PEXPIRE"), name(rng), rng.below(1 << 40).to_string().into()],
        4 => std::iter::once(word("DEL")).chain((0..many).map(|_| name(rng))).collect(),
        _ => {
            let pairs = (0..many).flat_map(|_| [name(rng), value(rng)]);
            std::iter::once(word("MSET")).chain(pairs).collect()
        }
    }
}

#[test]
fn entries_stay_within_their_estimate() {
    let (mut said, mut took) = (0, 0);
    for seed in seeds(12) {
        println!("seed {seed}");
        let (mut rng, mut node) = (Rng(seed), Node::new(256 << 20));
        let keys = [50, 2000, 100_000][seed as usize % 3];
        for step in 0..60 {
            let count = if rng.one_in(3) { 300 } else { 1 + rng.below(20) };
            let ops: Vec<_> =
                (0..count).map(|_| encoded(&any_of_strings(&mut rng, keys))).collect();
            let demand =
                node.engine.estimate(operations(&ops.concat())).demand(node.engine.store());
            drop(node.engine.store_mut().pin());
            let before = node.engine.store().epoch_load().1;
            for op in &ops {
                node.apply(op, rng.next()).expect("there is room");
            }
            let taken = node.engine.store().epoch_load().1 - before;
            let is_anew =
                |op: &OpRef<'_>| matches!(op.command, CommandId::FlushDb | CommandId::SwapDb);
            let tables = 1 + operations(&ops.concat()).flatten().filter(is_anew).count() as u64;
            assert!(
                taken <= demand.bytes + tables * SHARED_BYTES,
                "step {step} of seed {seed}: {count} operations took {taken} of {demand:?}"
            );
            (said, took) = (said + demand.bytes, took + taken);
            if step % 3 == 0 {
                node.checkpoint();
            }
        }
    }
    println!("{said} bytes said, {took} taken");
    assert!(said < 12 * took, "so much room is kept for nobody: {said} for {took}");
}

// Promise: reference/guarantees.md#when-the-pool-is-out-of-space
#[test]
#[ignore = "slow"]
fn operations_predicted_to_fit_succeed() {
    apply_what_fits(10, false);
}

/// Also checks that snapshots can always be dropped, after which deletes succeed.
#[test]
#[ignore = "slow"]
fn operations_predicted_to_fit_succeed_with_snapshots() {
    apply_what_fits(4, true);
}

/// Returns a random snapshot creation or drop, or FLUSHALL.
fn any_of_snapshots(rng: &mut Rng, node: &Node) -> Vec<Vec<u8>> {
    let all = node.engine.store().snapshots().expect("a sound catalogue");
    let of = |word: &str, name: Vec<u8>| vec![b"CAIRN.SNAPSHOT".to_vec(), word.into(), name];
    match all.as_slice() {
        [.., oldest] if all.len() > 3 => of("DROP", oldest.name.clone()),
        [newest, ..] if rng.one_in(3) => of("DROP", newest.name.clone()),
        _ if rng.one_in(6) => vec![b"FLUSHALL".to_vec()],
        _ => of("CREATE", format!("s{}", rng.next()).into()),
    }
}

/// Applies only the operations predicted to fit, in pools without a memory limit.
fn apply_what_fits(many: u64, snapshots: bool) {
    let mut all_denied = 0;
    for seed in seeds(many) {
        let mut rng = Rng(seed);
        let capacity_bytes =
            [16 << 20, 24 << 20, 32 << 20, 64 << 20][seed as usize % if snapshots { 3 } else { 4 }];
        println!("seed {seed}, {} MiB", capacity_bytes >> 20);
        let mut node = Node::new(capacity_bytes);
        let keys = (120 + 120 * u64::from(snapshots)) * (capacity_bytes >> 24);
        node.reclaims = snapshots;
        let (mut applied, mut denied) = (0, 0);
        for step in 0..12_000 {
            let typical = [4000, 100, 1000, 16_000, 300, 40][step / 1000 % 6];
            let mut op = encoded(&any_command(&mut rng, keys, typical));
            if snapshots && rng.one_in(100) {
                op = encoded(&any_of_snapshots(&mut rng, &node));
            }
            let (demand, spare) = node.demand(&op);
            let mut fits = node.engine.store().free_space().fits(&demand, spare);
            if !fits && (denied < 50 || rng.one_in(20)) {
                node.recover_space();
                fits = node.engine.store().free_space().fits(&demand, spare);
            }
            if !fits {
                denied += 1;
                assert!(spare != SpaceReserve::None, "seed {seed}, step {step}: refused to free");
                // Evict a key, as a leader would.
                let name = format!(
                    "{}:{}",
                    ["hash", "list", "set", "string", "stream"][rng.below(5) as usize],
                    rng.below(keys)
                );
                op.clear();
                encode_evict(&mut op, Db(0), false, [name.as_bytes()]);
                let (demand, spare) = node.demand(&op);
                if !node.engine.store().free_space().fits(&demand, spare) || rng.one_in(2) {
                    continue;
                }
            }
            let done = node.apply(&op, rng.next());
            if let Err(fatal) = done {
                panic!("seed {seed}, step {step}: {fatal}; {:?}", node.engine.store().usage());
            }
            applied += 1;
            if rng.one_in(15) {
                node.checkpoint();
            }
        }
        println!("{applied} applied, {denied} denied, {:?}", node.engine.store().usage());
        assert!(applied > 2000, "seed {seed}: {applied} and {denied}");
        all_denied += denied;
        for snapshot in node.engine.store().snapshots().expect("a sound catalogue") {
            let words = [b"CAIRN.SNAPSHOT".to_vec(), b"DROP".to_vec(), snapshot.name];
            node.apply(&encoded(&words), 0).expect("a snapshot is dropped");
        }
        node.reclaims = true;
        (0..4).for_each(|_| node.recover_space());
        let usage = node.engine.store().usage();
        assert!(!node.engine.store().has_dropped() && usage.kept_bytes == 0, "{usage:?}");
    }
    assert!(all_denied > 0, "there was always room");
}

/// Models a snapshot transfer, or a slow client reading a large value.
#[test]
#[ignore = "slow"]
fn pinned_root_retains_only_reachable_blocks() {
    let mut node = Node::new(32 << 20);
    node.reclaims = true;
    let set = |name: &str, n: u64| {
        encoded(&[b"SET".to_vec(), name.into(), vec![n as u8; (1 << 20) - n as usize]])
    };
    for n in 0..8 {
        node.apply(&set(&format!("old:{n}"), n), 0).expect("room");
    }
    (0..2).for_each(|_| node.checkpoint());
    let export = node.engine.store().export();
    for n in 0..200 {
        // A short-lived pin, as taken by slow reads.
        let other = node.engine.store_mut().pin();
        let op = set("new", n);
        let (demand, spare) = node.demand(&op);
        if !node.engine.store().free_space().fits(&demand, spare) {
            drop(other);
            node.recover_space();
            assert!(node.engine.store().free_space().fits(&demand, spare), "{n} values of 1 MiB");
        }
        node.apply(&op, 0).expect("room");
    }
    for number in 0..export.head().chunks() {
        export.chunk(node.engine.store(), number).expect("a sound pool").expect("a chunk");
    }
    drop(export);
    (0..3).for_each(|_| node.recover_space());
    let usage = node.engine.store().usage();
    assert_eq!(usage.dead_bytes, 0, "{usage:?}");
}

#[test]
fn denied_operations_get_oom_and_do_not_run() {
    let mut node = Node::new(32 << 20);
    let mut deny = Vec::new();
    encode_deny(&mut deny, &[1, 3]);
    let sets: Vec<_> =
        (1..5).map(|n| encoded(&[&b"SET"[..], &[b'0' + n], b"v"].map(<[u8]>::to_vec))).collect();
    for entry in 1..3 {
        let ops = (entry == 1).then_some(&deny).into_iter().chain(&sets);
        let mut replies = Vec::new();
        for op in ops {
            let at = OpEnv { now_ms: START_MS, seed: 0 };
            let mut w = Writer::new(&mut replies, Proto::Resp2);
            node.engine
                .apply(&OpRef::decode(op).expect("an operation"), &at, &mut w)
                .expect("room");
        }
        node.engine.finish_entry(Term(1), LogIndex(entry), START_MS);
        let oom = "-OOM command not allowed when used memory > 'maxmemory'.\r\n";
        let wanted = match entry {
            1 => format!("+OK\r\n{oom}+OK\r\n{oom}+OK\r\n"),
            // Denials do not carry over to the next entry.
            _ => "+OK\r\n".repeat(4),
        };
        assert_eq!(String::from_utf8(replies).expect("text"), wanted);
        assert_eq!(node.engine.store().len(Db(0)), [2, 4][entry as usize - 1]);
    }
}

#[test]
fn exhausted_pool_is_fatal() {
    let mut node = Node::new(16 << 20);
    let set = |n: u32| encoded(&[b"SET".to_vec(), n.to_string().into(), vec![b'v'; 10_000]]);
    let mut errors = (0..3000).filter_map(|n| node.apply(&set(n), 0).err());
    let exceeded = errors.next().expect("it runs out");
    assert!(exceeded.contains("larger than it should be"), "{exceeded}");
    assert!(errors.any(|error| error.contains("the pool is full")), "it grows for ever");
}

/// Stages an argument of `len` bytes and returns an operation that references it.
fn staged(node: &mut Node, len: usize, command: CommandId, words: &[&[u8]], at: usize) -> Vec<u8> {
    let (piece, id) = (vec![b's'; 1 << 20], 77u64);
    for offset in (0..len).step_by(piece.len()) {
        let mut op = Vec::new();
        encode_stage(&mut op, id, offset as u64, &piece[..piece.len().min(len - offset)]);
        node.apply(&op, 0).expect("there is room");
    }
    node.checkpoint();
    node.checkpoint();
    let mut op = Vec::new();
    encode_op_staged(&mut op, command, 0, Argv::from(words), &[(at, id)]);
    op
}

#[test]
#[ignore = "slow"]
fn staged_value_counts_if_copied_but_not_if_adopted() {
    for (command, words, at, copies) in [
        (CommandId::Set, &[&b"SET"[..], b"k", b""][..], 2, false),
        (CommandId::GetSet, &[b"GETSET", b"k", b""], 2, false),
        (CommandId::MSet, &[b"MSET", b"other", b"v", b"k", b""], 4, false),
        (CommandId::SetEx, &[b"SETEX", b"k", b"100", b""], 3, false),
        (CommandId::Append, &[b"APPEND", b"k", b""], 2, true),
        (CommandId::RPush, &[b"RPUSH", b"l", b""], 2, true),
    ] {
        for len in [300, 10_000, 17_000, 20 << 20] {
            let mut node = Node::new(96 << 20);
            let op = staged(&mut node, len, command, words, at);
            let (demand, _) = node.demand(&op);
            let whole = len as u64;
            let is_counted = demand.bytes > whole;
            assert!(len < 1 << 20 || is_counted == copies, "{command:?} of {len}: {demand:?}");
            drop(node.engine.store_mut().pin());
            let reply = node.apply(&op, 0).expect("there is room");
            assert!(!reply.starts_with(b"-"), "{}", reply.escape_ascii());
            let taken = node.engine.store().epoch_load().1;
            assert!(taken <= demand.bytes + SHARED_BYTES, "{command:?}: {taken} of {demand:?}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn large_document_estimates_are_safe_and_tight() {
    let item =
        |n| format!(r#"{{"id":{n},"v":[{}2],"text":"{}"}}"#, "1,".repeat(300), "t".repeat(500));
    let document = format!("[{}]", (0..2500).map(item).collect::<Vec<_>>().join(","));
    let (mut node, long_path) = (Node::new(128 << 20), format!("$[7]{}", " ".repeat(300)));
    let rows: [(&[&str], Option<usize>, u64); 9] = [
        (&["JSON.SET", "k", "$", &document], Some(3), 16 << 20),
        (&["JSON.MERGE", "k", "$[900]", r#"{"id":null,"done":true}"#], None, 400 << 10),
        (&["JSON.SET", "k", "$[5].v[9]", "0.5"], None, 400 << 10),
        (&["JSON.DEL", "k", "$[1200]"], None, 400 << 10),
        (&["JSON.SET", "k", &long_path, &document], Some(2), u64::MAX),
        (&["JSON.STRAPPEND", "k", "$[*].text", r#""more""#], None, u64::MAX),
        (&["JSON.NUMINCRBY", "k", "$[*].v[0]", "0.5"], None, u64::MAX),
        (&["JSON.MSET", "k", "$[0].a", "1", "k", "$[2000].a", "1"], None, 16 << 20),
        (&["JSON.ARRTRIM", "k", "$", "100", "200"], None, 400 << 10),
    ];
    for (id, (words, staged, most)) in rows.into_iter().enumerate() {
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        let (argv, mut op) = (Argv::from(&words[..]), Vec::new());
        let staged = staged.map(|at| (at, id as u64));
        if let Some((at, id)) = staged {
            encode_stage(&mut op, id, 0, words[at]);
            node.apply(&std::mem::take(&mut op), 0).expect("there is room");
        }
        (0..2).for_each(|_| node.checkpoint());
        encode_op_staged(&mut op, resolve(argv).expect("a command").id, 0, argv, staged.as_slice());
        let (demand, _) = node.demand(&op);
        drop(node.engine.store_mut().pin());
        let reply = node.apply(&op, 0).expect("there is room");
        assert!(!reply.starts_with(b"-"), "row {id}: {}", reply.escape_ascii());
        let taken = node.engine.store().epoch_load().1;
        assert!((taken..most).contains(&demand.bytes), "row {id}: {taken} of {demand:?}");
    }
}

#[test]
fn copy_estimate_counts_its_source_once() {
    let mut node = Node::new(96 << 20);
    let value = vec![b'v'; 10 << 20];
    for key in [&b"from"[..], b"to"] {
        node.apply(&encoded(&[b"SET".to_vec(), key.to_vec(), value.clone()]), 0).expect("room");
    }
    let copy = encoded(&[&b"COPY"[..], b"from", b"to", b"REPLACE"].map(<[u8]>::to_vec));
    let (demand, _) = node.demand(&copy);
    assert!(demand.bytes < 13 << 20, "{demand:?}");
}

#[test]
fn large_bitop_result_is_written_once() {
    let mut node = Node::new(96 << 20);
    for (key, len) in [(&b"a"[..], 10 << 20), (b"b", 3 << 20)] {
        let set = [b"SET".to_vec(), key.to_vec(), vec![b'v'; len]];
        node.apply(&encoded(&set), 0).expect("room");
    }
    let bitop = encoded(&[&b"BITOP"[..], b"XOR", b"a", b"a", b"b"].map(<[u8]>::to_vec));
    let (demand, _) = node.demand(&bitop);
    assert!(demand.bytes < 17 << 20, "{demand:?}");
    drop(node.engine.store_mut().pin());
    let reply = node.apply(&bitop, 0).expect("there is room");
    assert_eq!(reply, format!(":{}\r\n", 10 << 20).into_bytes());
    let taken = node.engine.store().epoch_load().1;
    assert!(taken <= demand.bytes + SHARED_BYTES, "{taken} of {demand:?}");
}

/// Fills a 64 MiB node with small keys, every `expiring`th with a TTL. Returns the key count.
fn fill_with_small_keys(node: &mut Node, expiring: u64) -> u64 {
    node.engine.store_mut().set_limit_bytes(64 << 20);
    for n in 0.. {
        let name = format!("k{n:06}").into_bytes();
        let mut words = vec![b"SET".to_vec(), name, b"v".to_vec()];
        if n % expiring == 0 {
            words.extend([b"PX".to_vec(), (1_000_000 + n * 7 % 100_003).to_string().into()]);
        }
        if node.apply(&encoded(&words), 0).expect("there is room").starts_with(b"-OOM") {
            return n;
        }
        let some = Demand::of_any_size(1 << 20);
        if n % 1000 == 0 && !node.engine.store().free_space().fits(&some, SpaceReserve::Deletes) {
            node.recover_space();
            if !node.engine.store().free_space().fits(&some, SpaceReserve::Deletes) {
                return n;
            }
        }
    }
    0
}

#[test]
#[ignore = "slow"]
fn a_full_node_takes_a_delete_of_many_keys() {
    for (expiring, count) in [(u64::MAX, 10_000), (1, 3000)] {
        let mut node = Node::new(64 << 20);
        let keys = fill_with_small_keys(&mut node, expiring);
        assert!(keys > 200_000, "{keys}");
        node.recover_space();
        // Each delete has only `count` keys: a node would split one that is too large to fit at
        // once.
        for (command, from) in [("DEL", 0), ("UNLINK", count)] {
            let mut words = vec![command.as_bytes().to_vec()];
            words.extend((from..from + count).map(|n| format!("k{:06}", n * 7919 % keys).into()));
            let op = encoded(&words);
            let (demand, spare) = node.demand(&op);
            let room = node.engine.store().free_space();
            println!("{command} of {count} of {keys} keys: {demand:?}, {room:?}");
            drop(node.engine.store_mut().pin());
            let reply = node.apply(&op, 0).expect("there is room");
            assert!(reply.starts_with(b":"), "{}", reply.escape_ascii());
            let taken = node.engine.store().epoch_load().1;
            println!("{taken} bytes taken");
            assert!(taken <= demand.bytes, "{taken} of {demand:?}");
            // Only the actual usage has to fit: if the estimate is too high, a node measures the
            // usage by speculative execution.
            assert!(room.fits(&Demand::of_nodes(taken), spare), "{command}: no room");
            node.recover_space();
        }
    }
}
