//! A replica prepared with a request's keys, and the checker of the request's effects.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use cairn_engine::rdb::downgrade::downgrade_payload;
use cairn_engine::{
    DirectEnv, DistributedSearch, ENGINE_VERSION, OpEnv, PANICKED, ScriptRequest, Scripts,
    SearchProgress, Speculation, encode_exec, encode_memory, required_reserve,
};
use cairn_protocol::command::keys::keys_and_flags;
use cairn_protocol::command::spec::Group;
use cairn_protocol::command::{AnsweredBy, CommandId, Spec, blocking, resolve};
use cairn_protocol::op::{OpRef, encode_op};
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_store::Db;

use crate::harness::Replica;

pub const NOW_MS: u64 = 1_700_000_000_000;
const LIMIT_BYTES: u64 = 24 << 20;
/// The pool is checked and emptied when it exceeds this size.
const CHECKED_BYTES: u64 = 4 << 20;
/// Allocation limit per request: a fixed amount plus a multiple of the request and reply size.
const ALLOCATED_BYTES: u64 = 8 << 20;
const ALLOCATED_FACTOR: u64 = 200;

/// The errors that commands and scripts return after a panic.
const BUGS: [&str; 2] = [PANICKED, "The script met an error of the server"];

pub type Words = Vec<Vec<u8>>;

thread_local! {
    /// Checked and emptied replicas for reuse. Creating one costs as much as a thousand requests.
    static EMPTIED: RefCell<Vec<Replica>> = const { RefCell::new(Vec::new()) };
}

/// The initial state of a request's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// A few elements, stored inline.
    Small,
    /// Values large enough to be stored in trees or chunks.
    Large,
    /// Numbers, TTLs and producers; hashes and documents are indexed.
    Special,
    Missing,
}

impl Form {
    pub const ALL: [Form; 4] = [Form::Small, Form::Large, Form::Special, Form::Missing];

    /// Whether the default run tests every value for this type and form.
    pub fn is_main(self, ty: &str) -> bool {
        matches!((self, ty), (Form::Small | Form::Large, _) | (Form::Special, "hash" | "json"))
    }
}

/// Failures, keeping the first request per command and failure kind.
#[derive(Default)]
pub struct Faults {
    pub seed: u64,
    found: BTreeMap<(Vec<u8>, String), String>,
}

impl Faults {
    pub fn add(&mut self, words: &Words, what: &str) {
        let shown = words.iter().map(|word| match word.len() {
            0..=120 => word.escape_ascii().to_string(),
            len => format!(
                "{}...{}<{len} bytes>",
                word[..40].escape_ascii(),
                word[len - 20..].escape_ascii()
            ),
        });
        let kind = what.chars().filter(|letter| !letter.is_ascii_digit()).take(120).collect();
        let line =
            format!("seed {}: {}: {what:.300}", self.seed, shown.collect::<Vec<_>>().join(" "));
        self.found.entry((words[0].clone(), kind)).or_insert(line);
    }

    pub fn assert_none(&self) {
        let lines: Vec<&str> = self.found.values().map(String::as_str).collect();
        assert!(lines.is_empty(), "{} faults:\n{}", lines.len(), lines.join("\n"));
    }
}

/// A replica for the requests of one command.
pub struct Scenario {
    spec: &'static Spec,
    pub form: Form,
    /// Created lazily for the next request.
    held: Option<Fixture>,
    /// Number of requests run so far.
    asked: u64,
    /// The last request that changed something.
    last: Words,
}

struct Fixture {
    replica: Replica,
    scripts: Option<Scripts>,
    /// The keys currently in their initial state.
    filled: Words,
}

impl Scenario {
    pub fn new(spec: &'static Spec, form: Form) -> Scenario {
        Scenario { spec, form, held: None, asked: 0, last: vec![spec.name.into()] }
    }

    /// Runs and checks a request. Returns whether it succeeded.
    pub fn run_checked(&mut self, words: &Words, faults: &mut Faults) -> bool {
        self.asked += 1;
        let judged = self.guarded(words, faults, |scene| scene.check_request(words));
        let Some((has_sense, is_spent)) = judged else { return false };
        if is_spent {
            self.check(faults);
        }
        has_sense
    }

    /// Returns a request's reply.
    pub fn reply(mut self, words: &Words) -> Vec<u8> {
        let form = self.form;
        let held = self.held();
        held.fill_keys(words, form);
        held.answer(words)
    }

    /// Verifies every block of the pool, then releases the replica.
    pub fn check(&mut self, faults: &mut Faults) {
        self.guarded(&self.last.clone(), faults, |scene| {
            let Some(mut held) = scene.held.take() else { return };
            held.replica.assert_consistent();
            // FLUSHALL leaves snapshots and branches.
            if scene.spec.group != Group::Cairn {
                EMPTIED.with_borrow_mut(|emptied| emptied.push(held.emptied()));
            }
        });
    }

    /// Records a panic and continues with a new replica, so that one run reports all failures.
    fn guarded<T>(
        &mut self,
        words: &Words,
        faults: &mut Faults,
        act: impl FnOnce(&mut Scenario) -> T,
    ) -> Option<T> {
        let done = catch_unwind(AssertUnwindSafe(|| act(self))).map_err(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("a panic");
            faults.add(words, &format!("{text:.250} ({:?})", self.form));
            self.held = None;
        });
        done.ok()
    }

    fn held(&mut self) -> &mut Fixture {
        self.held.get_or_insert_with(|| Fixture::new(self.spec, self.form))
    }

    /// Runs and checks a request. Returns whether it succeeded and whether the replica must be
    /// reset.
    fn check_request(&mut self, words: &Words) -> (bool, bool) {
        let (spec, form, asked) = (self.spec, self.form, self.asked);
        let held = self.held();
        held.replica.proto = if asked % 2 == 0 { Proto::Resp2 } else { Proto::Resp3 };
        held.fill_keys(words, form);
        let before = held.replica.engine.store().content_bytes();
        // Catch a panic inside `measure` and rethrow it afterwards. Unwinding through `measure`
        // would leave the counter running into the next request.
        let mut answered = Ok(Vec::new());
        let allocated = allocation_counter::measure(|| {
            answered = catch_unwind(AssertUnwindSafe(|| held.answer(words)));
        });
        let reply = answered.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        let bytes = words.iter().chain([&reply]).map(|word| word.len() as u64).sum::<u64>();
        let most = ALLOCATED_BYTES + ALLOCATED_FACTOR * bytes;
        assert!(allocated.bytes_max <= most, "{} bytes were allocated", allocated.bytes_max);
        assert!(
            reply.ends_with(b"\r\n") && !reply.starts_with(b"-CORRUPT"),
            "{}",
            reply.escape_ascii()
        );
        let is_bug = reply.starts_with(b"-")
            && BUGS.iter().any(|bug| String::from_utf8_lossy(&reply).contains(bug));
        assert!(!is_bug, "it has panicked");
        let (is_refused, after) =
            (reply.starts_with(b"-"), held.replica.engine.store().content_bytes());
        if spec.answered_by == AnsweredBy::Read {
            return (!is_refused, false);
        }
        if is_refused && spec.answered_by != AnsweredBy::Script {
            assert!(before == after, "the content changed, and yet: {}", reply.escape_ascii());
            return (false, after > CHECKED_BYTES);
        }
        let is_only_keys =
            names_its_keys(spec) && !matches!(spec.id, CommandId::Move | CommandId::Copy);
        if held.replica.effects.changed > 0 || !is_only_keys {
            held.put_keys_aside(words, asked);
        }
        let is_spent = after > CHECKED_BYTES || !is_only_keys && held.finish_backfill(spec);
        self.last.clone_from(words);
        (!is_refused, is_spent)
    }
}

/// Whether a command changes only the keys in its arguments.
fn names_its_keys(spec: &Spec) -> bool {
    !spec.keys.is_empty() && spec.answered_by != AnsweredBy::Script
}

fn split(command: &str) -> Words {
    command.split(' ').map(Vec::from).collect()
}

fn keys_of(words: &Words) -> Words {
    let argv: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let argv = Argv::from(&argv[..]);
    let Ok(spec) = resolve(argv) else { return Vec::new() };
    keys_and_flags(spec, argv).map(|(at, _)| words[at].clone()).collect()
}

/// Returns the commands that populate `KEY` with a value of the given type and form.
fn filling(ty: &[u8], form: Form) -> Vec<String> {
    let is_large = form == Form::Large;
    let each = |part: &dyn Fn(u64) -> String| {
        (0..if is_large { 130 } else { 3 }).map(part).collect::<String>()
    };
    let mut commands = match (ty, form) {
        (_, Form::Missing) => return Vec::new(),
        (b"string", Form::Small) => vec!["SET KEY 10.5".to_owned()],
        (b"string", Form::Large) => vec!["SETRANGE KEY 20000 v".to_owned()],
        (b"string", _) => vec!["SET KEY 10".to_owned()],
        (b"hash", _) => vec![format!("HSET KEY{} v x", each(&|n| format!(" member:{n} {n}")))],
        (b"table", _) => vec!["HSET KEY definition 4:int32".to_owned()],
        (b"list", _) => vec![format!("RPUSH KEY v vv{}", each(&|n| format!(" {n:070}")))],
        (b"set", Form::Special) => vec!["SADD KEY 1 2 3".to_owned()],
        (b"set", _) => vec![format!("SADD KEY{}", each(&|n| format!(" member:{n}")))],
        (b"zset", Form::Special) => {
            vec!["GEOADD KEY 0 0 member:0 1 1 member:1 180 85 member:2".to_owned()]
        }
        (b"zset", _) => vec![format!("ZADD KEY{}", each(&|n| format!(" {n} member:{n}")))],
        (b"sketch", _) => vec![format!("PFADD KEY{}", each(&|n| format!(" {n}")))],
        (b"stream", _) => {
            let value = "v".repeat(if is_large { 900 } else { 1 });
            (0..5).map(|n| format!("XADD KEY {NOW_MS}-{n} field {value}")).collect()
        }
        (b"vectors" | b"suggestions", _) => {
            let json =
                format!(r#"{{"n":1,"text":"{}"}}"#, "v".repeat(if is_large { 17_000 } else { 1 }));
            let add = |n| match ty {
                b"vectors" => format!("VADD KEY VALUES 2 1 {n} member:{n} SETATTR {json}"),
                _ => format!("FT.SUGADD KEY member:{n} 1 PAYLOAD {json}"),
            };
            (0..3).map(add).collect()
        }
        (b"json", _) => {
            let text = "v".repeat(if is_large { 17_000 } else { 1 });
            let list = r#"[2,{"flag":true,"n":1}]"#;
            let rest = format!(r#""vector":[0,1],"flag":false,"list":{list},"n":3"#);
            vec![format!(r#"JSON.SET KEY $ {{"text":"{text}",{rest}}}"#)]
        }
        _ => return Vec::new(),
    };
    let more: &[&str] = match (ty, form) {
        (b"sketch", Form::Large) => &["PFDEBUG TODENSE KEY"],
        (b"hash", Form::Special) => &["HEXPIRE KEY 1000 FIELDS 1 member:1"],
        (b"stream", Form::Large | Form::Special) => &[
            "XGROUP CREATE KEY group:0 0",
            "XGROUP CREATE KEY group:1 0",
            "XREADGROUP GROUP group:0 consumer:0 COUNT 3 STREAMS KEY >",
            "XADD KEY IDMP producer 1 * field v",
        ],
        _ => &[],
    };
    commands.extend(more.iter().map(|command| (*command).to_owned()));
    commands.extend((form == Form::Special).then(|| "EXPIRE KEY 1000".to_owned()));
    commands
}

const INDEXES: [&str; 2] = [
    "FT.CREATE name:0 PREFIX 1 hash: SCHEMA member:0 TAG SORTABLE INDEXMISSING member:1 AS text TEXT SORTABLE \
     member:2 AS n NUMERIC place GEO v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2",
    "FT.CREATE name:1 ON JSON PREFIX 1 json: SCHEMA $.text AS text TEXT $.text AS tag TAG $..n AS n NUMERIC \
     $.vector AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE",
];

impl Fixture {
    fn new(spec: &Spec, form: Form) -> Fixture {
        let mut replica = EMPTIED.with_borrow_mut(Vec::pop).unwrap_or_else(|| Replica::new(NOW_MS));
        replica.propose(|out| encode_memory(out, LIMIT_BYTES), 0);
        let mut held = Fixture { replica, scripts: None, filled: Vec::new() };
        let is_about_all = spec.keys.is_empty() && spec.answered_by != AnsweredBy::Script;
        if form == Form::Special || is_about_all && form != Form::Missing {
            INDEXES.iter().for_each(|command| held.prepare(&split(command)));
        }
        if is_about_all && form != Form::Missing {
            held.fill_keys(&split("DEL hash:0 json:0"), form);
            for n in 1..4 {
                let mut words = split(&format!(
                    "HSET hash:{n} member:0 tag,{n} member:2 {n} place 1,{n} v {n} member:1"
                ));
                words.push(b"running river and a green tea by the river".to_vec());
                held.prepare(&words);
            }
            held.prepare(&split("FT.ALIASADD name:2 name:0"));
        }
        if spec.group == Group::Cairn && form != Form::Missing {
            for command in [
                "CAIRN.SNAPSHOT CREATE name:0",
                "CAIRN.DB SNAPSHOT name:0",
                "CAIRN.DB BRANCH",
                "SET new 1",
            ] {
                held.prepare(&split(command));
            }
        }
        if spec.answered_by == AnsweredBy::Script {
            let library = "#!lua name=library\nredis.register_function{function_name='f', \
                           callback=function(keys, args) return args end, flags={'no-writes'}}";
            held.prepare(&vec![b"FUNCTION".into(), b"LOAD".into(), library.into()]);
            held.prepare(&vec![b"SCRIPT".into(), b"LOAD".into(), b"return 1".into()]);
        }
        held
    }

    fn emptied(mut self) -> Replica {
        self.prepare(&split("FLUSHALL"));
        if self.scripts.is_some() {
            self.prepare(&split("FUNCTION FLUSH"));
        }
        while self.replica.engine.store_mut().reclaim(8).expect("a sound pool") {}
        self.replica.checkpoint();
        self.replica
    }

    fn prepare(&mut self, words: &Words) {
        let reply = self.answer(words);
        assert!(!reply.starts_with(b"-"), "{}: {}", words[0].escape_ascii(), reply.escape_ascii());
    }

    /// Populates a request's keys. Each key's name prefix determines its type.
    fn fill_keys(&mut self, words: &Words, form: Form) {
        for key in keys_of(words) {
            if self.filled.contains(&key) || key.len() > cairn_store::layout::pool::blob::KEY_MAX {
                continue;
            }
            let ty = key.split(|byte| *byte == b':').next().unwrap_or_default();
            for command in filling(ty, form) {
                let named = |word: Vec<u8>| if word == b"KEY" { key.clone() } else { word };
                let reply =
                    self.replica.run(&split(&command).into_iter().map(named).collect::<Words>());
                assert!(!reply.starts_with(b"-"), "{command:.20}: {}", reply.escape_ascii());
            }
            self.filled.push(key);
        }
    }

    /// Round-trips a request's keys through DUMP and RESTORE, then keeps them under other names so
    /// that the next pool check covers them.
    fn put_keys_aside(&mut self, words: &Words, asked: u64) {
        for (n, key) in keys_of(words).into_iter().enumerate() {
            self.filled.retain(|other| *other != key);
            let dumped = self.replica.run(&[b"DUMP".into(), key.clone()]);
            assert!(!dumped.starts_with(b"-"), "DUMP: {}", dumped.escape_ascii());
            if matches!(&dumped[..], b"$-1\r\n" | b"_\r\n") {
                continue;
            }
            let start = dumped.iter().position(|byte| *byte == b'\n').expect("a line") + 1;
            let mut restore = split("RESTORE restored 0 PAYLOAD REPLACE");
            // A node converts newer payloads before it logs them.
            let payload = &dumped[start..dumped.len() - 2];
            restore[3] = downgrade_payload(payload).unwrap_or_else(|| payload.to_vec());
            let rename = vec![b"RENAME".into(), key, format!("aside:{asked}:{n}").into()];
            for words in [restore, rename] {
                let reply = self.replica.run(&words);
                assert!(
                    reply == b"+OK\r\n",
                    "{}: {}",
                    words[0].escape_ascii(),
                    reply.escape_ascii()
                );
            }
        }
    }

    /// Backfills new indexes. Returns whether the next request needs a fresh replica.
    fn finish_backfill(&mut self, spec: &Spec) -> bool {
        while let Some(slice) = Db::classic().find_map(|db| self.replica.next_to_index(db)) {
            let reply = self.replica.propose(|out| slice.encode(out), 0);
            assert!(!reply.starts_with(b"-"), "indexing: {}", reply.escape_ascii());
        }
        // The replica can be reused if the command only adds snapshots and branches, or is a script
        // that changes only its keys.
        spec.group != Group::Cairn
            && (spec.answered_by != AnsweredBy::Script || spec.keys.is_empty())
    }

    /// Answers a request as a node does.
    fn answer(&mut self, words: &Words) -> Vec<u8> {
        let argv: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let argv = Argv::from(&argv[..]);
        let Ok(spec) = resolve(argv) else { return self.replica.run(words) };
        let mut op = Vec::new();
        match (spec.answered_by, blocking::parse_blocking(spec, 0, argv)) {
            (_, Some(Err(_))) => return b"-ERR it cannot wait\r\n".to_vec(),
            (_, Some(Ok(attempt))) => op = attempt.op,
            (AnsweredBy::Script, _) => return self.run_script(spec, argv),
            (AnsweredBy::Read, _) if DistributedSearch::needs_node(spec, argv) => {
                return self.run_distributed_search(spec, argv);
            }
            (AnsweredBy::Read, _) => return self.replica.run(words),
            _ => encode_op(&mut op, spec.id, 0, argv),
        }
        if !self.has_capacity_for(&op) {
            self.replica.checkpoint();
            if !self.has_capacity_for(&op) {
                return b"-OOM the leader finds no room\r\n".to_vec();
            }
        }
        self.replica.propose(|out| out.extend_from_slice(&op), 0)
    }

    /// Runs the leader's capacity check for an operation.
    fn has_capacity_for(&self, op: &[u8]) -> bool {
        let (engine, op) = (&self.replica.engine, OpRef::decode(op).expect("encoded"));
        engine.effort(&op);
        let mut estimate = cairn_engine::Estimate::default();
        estimate.add(engine, &op);
        let demand = estimate.demand(engine.store());
        // Accept an unbounded estimate: a leader would measure the operation by speculative
        // execution rather than reject it.
        estimate.added_bytes() == u64::MAX
            || engine.store().free_space().fits(&demand, required_reserve(op.command))
    }

    fn run_distributed_search(&mut self, spec: &Spec, argv: Argv<'_>) -> Vec<u8> {
        let mut inquiry = DistributedSearch::new(spec, 0, argv, None);
        loop {
            let (words, mut part) = (inquiry.shard_args(1), Vec::new());
            let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            let (at, mut w) =
                (OpEnv { now_ms: NOW_MS, seed: 0 }, Writer::new(&mut part, Proto::Resp2));
            let asked = CommandId::InternalSearch.spec();
            self.replica.engine.read(asked, Db(0), Argv::from(&words[..]), &at, &mut w).unwrap();
            match inquiry.process_replies(&[part], self.replica.proto, 0, 0.0) {
                SearchProgress::Again => {}
                SearchProgress::Reply(reply) => return reply,
                SearchProgress::Pages(_) => return b"+a cursor\r\n".to_vec(),
                other => panic!("{other:?}"),
            }
        }
    }

    fn run_script(&mut self, spec: &'static Spec, argv: Argv<'_>) -> Vec<u8> {
        let (replica, mut reply) = (&mut self.replica, Vec::new());
        let scripts = self.scripts.get_or_insert_with(|| Scripts::new(4 << 20));
        let mut rehearsal = Speculation::new(OpEnv { now_ms: NOW_MS, seed: 0 }, ENGINE_VERSION);
        let asks = ScriptRequest {
            spec,
            db: Db(0),
            argv,
            proto: replica.proto,
            databases: 16,
            engine_version: ENGINE_VERSION,
            user: None,
            note_read: None,
        };
        replica.engine.begin_speculation(false);
        scripts
            .execute(&mut DirectEnv::new(&mut replica.engine), &mut rehearsal, &asks, &mut reply)
            .unwrap();
        replica.engine.end_speculation().unwrap();
        replica.propose(|out| encode_exec(out, rehearsal.operations()), 0);
        scripts.confirm_pending();
        reply
    }
}
