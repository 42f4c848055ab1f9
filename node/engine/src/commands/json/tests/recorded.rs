//! Replays recorded commands and compares the replies with RedisJSON's.
//!
//! The recordings are next to the repository, in `shared/json`, whose README describes them. The
//! test is ignored if they are missing.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_protocol::command::{AnsweredBy, help, resolve};
use cairn_protocol::op::encode_op;
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_store::Db;
use serde_json::{Value, json};

use crate::commands::test::TestEngine;
use crate::recorded_replies::{bytes, read, recorded};
use crate::{
    DirectEnv, ENGINE_VERSION, OpEnv, ScriptRequest, Scripts, Speculation, Watch, encode_exec,
};

/// An engine plus a connection's transaction and script handling.
struct Session<'s> {
    bench: TestEngine,
    scripts: &'s mut Scripts,
    proto: Proto,
    /// The commands since MULTI, and whether one was refused.
    queued: Option<(Vec<Vec<Vec<u8>>>, bool)>,
    watch: Arc<Watch>,
}

impl Session<'_> {
    fn run(&mut self, words: Vec<Vec<u8>>) -> Value {
        let argv: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let spec = match resolve(Argv::from(&argv[..])) {
            Ok(spec) => spec,
            Err(error) => {
                self.queued.iter_mut().for_each(|(_, is_refused)| *is_refused = true);
                return json!({"-": error.text()});
            }
        };
        let reply = match (spec.name, &mut self.queued) {
            ("exec", _) => return self.exec(),
            ("multi", _) => {
                self.queued = Some(Default::default());
                b"+OK\r\n".to_vec()
            }
            ("discard", _) => {
                (self.queued, self.watch) = (None, Arc::default());
                b"+OK\r\n".to_vec()
            }
            (_, Some((queued, _))) => {
                queued.push(words);
                b"+QUEUED\r\n".to_vec()
            }
            ("watch", _) => {
                self.bench.engine.watch(&self.watch, Db(0), argv[1], self.bench.now_ms()).unwrap();
                b"+OK\r\n".to_vec()
            }
            _ if spec.answered_by == AnsweredBy::Script => self.script(&argv),
            _ if spec.answered_by == AnsweredBy::Server => {
                let mut reply = Vec::new();
                help::answer(spec.parent.expect("HELP"), &mut Writer::new(&mut reply, self.proto));
                reply
            }
            _ => self.bench.run(&argv),
        };
        read(&mut &reply[..])
    }

    fn exec(&mut self) -> Value {
        let (queued, is_refused) = self.queued.take().expect("MULTI");
        let watch = std::mem::take(&mut self.watch);
        if is_refused {
            return json!({"-": "EXECABORT"});
        }
        if watch.is_dirty(self.bench.now_ms()) {
            return if self.proto == Proto::Resp2 { json!({"*": null}) } else { Value::Null };
        }
        let mut body = Vec::new();
        for words in &queued {
            let argv: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            let argv = Argv::from(&argv[..]);
            encode_op(&mut body, resolve(argv).expect("queued").id, 0, argv);
        }
        read(&mut &self.bench.internal(|out| encode_exec(out, &body))[..])
    }

    /// Dry-runs a script, then applies its writes.
    fn script(&mut self, words: &[&[u8]]) -> Vec<u8> {
        let argv = Argv::from(words);
        let asks = ScriptRequest {
            spec: resolve(argv).expect("a command"),
            db: Db(0),
            argv,
            proto: self.proto,
            databases: Db::CLASSIC,
            engine_version: ENGINE_VERSION,
            user: None,
            note_read: None,
        };
        let at = OpEnv { now_ms: self.bench.now_ms(), seed: 0 };
        let (mut rehearsal, mut reply) = (Speculation::new(at, ENGINE_VERSION), Vec::new());
        self.bench.engine.begin_speculation(false);
        self.scripts
            .execute(&mut DirectEnv::new(&mut self.bench.engine), &mut rehearsal, &asks, &mut reply)
            .unwrap();
        self.bench.engine.end_speculation().unwrap();
        self.scripts.discard_pending();
        self.bench.internal(|out| encode_exec(out, rehearsal.operations()));
        reply
    }
}

/// The differences that a comparison tolerates.
#[derive(Clone, Copy, Default)]
struct Leniency {
    /// Whether to ignore the order of members and matches.
    order: bool,
    /// Whether numbers may differ by up to 0.5%.
    digits: bool,
}

impl Leniency {
    fn same(self, ours: &Value, theirs: &Value) -> bool {
        let error = |reply: &Value| reply.get("-").and_then(Value::as_str).map(str::to_owned);
        if let (Some(ours), Some(theirs)) = (error(ours), error(theirs)) {
            let code = theirs.split(' ').next().filter(|code| ["ERR", "WRONGTYPE"].contains(code));
            return code.is_none_or(|code| ours.starts_with(code));
        }
        match (ours, theirs) {
            _ if ours == theirs => true,
            // A script has returned the text of an error.
            (Value::Array(ours), Value::Array(theirs))
                if ours.first() == Some(&json!("failed")) =>
            {
                theirs.first() == ours.first()
            }
            (Value::Array(ours), Value::Array(theirs)) if ours.len() == theirs.len() => {
                let mut left: Vec<&Value> = theirs.iter().collect();
                ours.iter().all(|one| {
                    let mut candidates = left.iter().take(if self.order { usize::MAX } else { 1 });
                    candidates
                        .position(|other| self.same(one, other))
                        .map(|at| left.remove(at))
                        .is_some()
                })
            }
            _ if !self.order && !self.digits => false,
            (Value::Object(ours), Value::Object(theirs)) => {
                ours.keys().eq(theirs.keys())
                    && ours.values().zip(theirs.values()).all(|(one, other)| self.same(one, other))
            }
            (Value::String(ours), Value::String(theirs)) => {
                let parsed = |text| serde_json::from_str::<Value>(text).ok();
                parsed(ours)
                    .zip(parsed(theirs))
                    .is_some_and(|(ours, theirs)| self.same(&ours, &theirs))
            }
            _ => ours.as_f64().zip(theirs.as_f64()).is_some_and(|(ours, theirs)| {
                self.digits && (ours - theirs).abs() <= theirs.abs() * 0.005
            }),
        }
    }
}

/// Earlier events in a stream that explain later differences.
#[derive(Default)]
struct StreamHistory {
    has_removed: bool,
    has_rounded: bool,
    /// The reason why a document may have diverged from RedisJSON's.
    parted: Option<&'static str>,
}

impl StreamHistory {
    fn note(&mut self, command: &str, theirs: &str) {
        let has = |word: &str| command.to_uppercase().contains(word);
        self.has_removed |=
            has("JSON.DEL") || has("JSON.FORGET") || has("JSON.MERGE") && has("NULL");
        self.has_rounded |= has("FPHA");
        let has_failed_late =
            theirs.contains("is not a number") || theirs.contains("out of bounds");
        if theirs.contains("ERR bad object type") {
            self.parted = Some("RedisJSON has refused to merge or clear a number in an array");
        } else if has_failed_late && (has("*") || has("..")) {
            self.parted = Some("RedisJSON has kept a part of a write that failed");
        } else if has("JSON.MERGE") && (has("..*") || has("..[*]")) && theirs.contains("OK") {
            self.parted = Some("RedisJSON has merged a patch into what the same patch had written");
        }
    }

    /// Returns the known reason why two replies differ, or `None` if there is none.
    fn explain(&mut self, command: &str, ours: &Value, theirs: &Value) -> Option<&'static str> {
        let exact = Leniency::default();
        if exact.same(ours, theirs) {
            return Some(SAME);
        }
        let has = |word: &str| command.contains(word);
        let (our_text, their_text) = (ours.to_string(), theirs.to_string());
        let letters = |text: &str| {
            let mut letters = text.as_bytes().to_vec();
            letters.sort_unstable();
            letters
        };
        let is_rounded = Leniency { digits: true, ..exact }.same(ours, theirs);
        let is_reordered = Leniency { order: true, digits: self.has_rounded }.same(ours, theirs)
            // Some indents produce invalid JSON.
            || has("INDENT") && letters(&our_text) == letters(&their_text)
            // This legacy path takes the first member.
            || command.ends_with(r#","*"]"#);
        let reasons = [
            (self.has_rounded && is_rounded, "the digits of numbers that FPHA has rounded"),
            (has("NUMPOWBY") && is_rounded, POWER),
            (self.has_removed && is_reordered, "the order of members after a removal"),
            (has("JSON.DEBUG") && has("HELP"), "the words of HELP"),
            (
                has("EXEC") && ours.is_array() && (theirs.is_null() || theirs.get("*").is_some()),
                UNBROKEN,
            ),
            (
                our_text.contains("127 levels") && theirs.is_null(),
                "too deep a value is an error here, and null there",
            ),
            (
                has("JSON.GET")
                    && our_text.contains("invalid JSON path")
                    && their_text.starts_with("\"{"),
                "a wrong path among several is an error here, and left out there",
            ),
            (
                has("JSON.CLEAR") && has("..") && their_text.contains("Path does not exist"),
                "RedisJSON fails at a match within one that it has cleared",
            ),
        ];
        let why = reasons.into_iter().find(|(holds, _)| *holds).map(|(_, why)| why);
        if matches!(why, Some(POWER | UNBROKEN)) {
            self.parted = why;
        }
        why.or(self.parted)
    }
}

const SAME: &str = "the same";
const POWER: &str = "the last bit of a power";
const UNBROKEN: &str = "a write that changes nothing breaks no WATCH here";

#[cairn_needs::needs(recordings)]
#[test]
#[ignore = "slow"]
fn replies_match_redisjson() {
    let lines = recorded("json");
    let (mut scripts, mut counts) = (Scripts::new(64 << 20), BTreeMap::<_, u32>::new());
    for stream in lines.chunk_by(|one, other| one["stream"] == other["stream"]) {
        let proto = if stream[0]["proto"] == 3 { Proto::Resp3 } else { Proto::Resp2 };
        let (bench, scripts) = (TestEngine::new(), &mut scripts);
        let mut session = Session { bench, scripts, proto, queued: None, watch: Arc::default() };
        session.bench.set_proto(proto);
        let (mut past, mut shown) = (StreamHistory::default(), 0);
        for line in stream {
            let ours =
                session.run(line["cmd"].as_array().expect("words").iter().map(bytes).collect());
            let (command, theirs) = (line["cmd"].to_string(), &line["reply"]);
            past.note(&command, &theirs.to_string());
            let why = past.explain(&command, &ours, theirs);
            *counts.entry(why.unwrap_or("unexplained")).or_default() += 1;
            if why.is_none() && shown == 0 {
                shown += 1;
                let (number, ours, theirs) =
                    (&line["stream"], ours.to_string(), theirs.to_string());
                println!(
                    "stream {number}: {command:.200}\n   ours {ours:.200}\n theirs {theirs:.200}"
                );
            }
        }
    }
    println!("{counts:#?}");
    assert!(!counts.contains_key("unexplained"));
    // Guards against an explanation hiding new differences.
    assert!(counts[SAME] >= 24_580);
}
