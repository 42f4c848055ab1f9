//! A replica driven by command lines, and migration of a family between replicas.

use cairn_engine::{
    MigrationSink, OpEnv, UnitsChange, encode_changes, encode_exec, encode_put, encode_units,
};
use cairn_protocol::command::CommandId;
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::{Argv, Writer};
use cairn_protocol::slot_map::{Unit, UnitRange};
use cairn_store::{Db, Pin};

use super::model::{ModelValue, NEVER, State};
use crate::harness::Replica;

const ATTEMPT: u64 = 1;

pub struct Shard(pub Replica);

impl Shard {
    pub fn new() -> Shard {
        Shard(Replica::new(1_700_000_000_000))
    }

    /// Runs a command and returns its reply's strings and numbers, flattened.
    pub fn words(&mut self, db: Db, line: &str) -> Vec<String> {
        self.0.db = db;
        let reply = self.0.run(&line.split(' ').map(Vec::from).collect::<Vec<_>>());
        let (mut lines, mut words) = (str::from_utf8(&reply).unwrap().lines(), Vec::new());
        while let Some(line) = lines.next() {
            words.push(match line.split_at(1) {
                ("*", _) => continue,
                ("$", "-1") => "nil",
                ("$", _) => lines.next().unwrap(),
                (_, text) => text,
            });
        }
        words.into_iter().map(str::to_owned).collect()
    }

    pub fn run_line(&mut self, db: Db, line: &str) -> String {
        self.words(db, line).join(" ")
    }

    pub fn state(&mut self, db: Db) -> State {
        let keys = self.words(db, "KEYS *").into_iter();
        keys.map(|key| (key.clone(), self.key(db, &key))).collect()
    }

    fn key(&mut self, db: Db, key: &str) -> (ModelValue, u64) {
        let mut ask = |command: &str, rest: &str| self.words(db, &format!("{command} {key}{rest}"));
        let deadline_ms = |reply: Vec<String>| reply[0].parse().unwrap_or(NEVER);
        let part = |pair: &[String], ms| (pair[0].clone(), (pair[1..].concat(), ms));
        let ty = ask("TYPE", "").concat();
        let held = match &*ty {
            "string" => ModelValue::Text(ask("GET", "").concat()),
            "list" => ModelValue::List(ask("LRANGE", " 0 -1")),
            "stream" => {
                ModelValue::Stream(ask("XRANGE", " - +").chunks(3).map(|it| it.join(" ")).collect())
            }
            "set" => ModelValue::Named(
                ty,
                ask("SMEMBERS", "").chunks(1).map(|it| part(it, NEVER)).collect(),
            ),
            "zset" => {
                let pairs = ask("ZRANGE", " 0 -1 WITHSCORES");
                ModelValue::Named(ty, pairs.chunks(2).map(|it| part(it, NEVER)).collect())
            }
            "hash" => {
                let pairs = ask("HGETALL", "");
                let mut until =
                    |field| deadline_ms(ask("HPEXPIRETIME", &format!(" FIELDS 1 {field}")));
                ModelValue::Named(ty, pairs.chunks(2).map(|it| part(it, until(&it[0]))).collect())
            }
            _ => ModelValue::Document(serde_json::from_str(&ask("JSON.GET", "")[0]).unwrap()),
        };
        (held, deadline_ms(ask("PEXPIRETIME", "")))
    }

    /// Runs a merge twice speculatively and returns the state before rolling back.
    pub fn speculate_twice(&mut self, db: Db, line: &str, may_pause: bool) -> State {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let op = OpRef::new(CommandId::DbMerge, db.0, Argv::from(&words[..]));
        self.0.engine.begin_speculation(may_pause);
        for seed in 0..2 {
            let at = OpEnv { now_ms: self.0.now_ms, seed };
            self.0.engine.apply(&op, &at, &mut Writer::suppressed()).unwrap();
        }
        let state = self.state(db);
        self.0.engine.end_speculation().unwrap();
        state
    }
}

/// A migration in progress: the family has been copied once and may still change at the source.
pub struct Migration {
    to: Shard,
    run: UnitRange,
    sent: Option<Pin>,
}

impl Migration {
    pub fn begin(from: &mut Shard, db: Db) -> Migration {
        let unit = Unit::of_family(db.0);
        let mut moving =
            Migration { to: Shard::new(), run: UnitRange { first: unit, last: unit }, sent: None };
        moving.to.0.engine.start_without_units();
        moving.change(UnitsChange::BeginImport(ATTEMPT));
        // `start_without_units` is not logged, so it needs a checkpoint to survive a restart.
        moving.to.0.checkpoint();
        moving.copy(from);
        moving
    }

    pub fn finish(mut self, from: &mut Shard) -> Shard {
        self.copy(from);
        self.change(UnitsChange::FinishImport(ATTEMPT));
        self.to
    }

    fn change(&mut self, change: UnitsChange) {
        assert!(
            self.to.0.propose(|out| encode_units(out, change, self.run, 0), 0).starts_with(b":")
        );
    }

    fn copy(&mut self, from: &mut Shard) {
        self.to.0.now_ms = from.0.now_ms;
        let (now, before) = (from.0.engine.store_mut().pin(), self.sent.take());
        encode_changes(&now.view(), before.as_ref().map(Pin::view).as_ref(), self.run, self)
            .unwrap();
        self.sent = Some(now);
    }
}

impl MigrationSink for Migration {
    fn push(
        &mut self,
        encode: &mut dyn FnMut(&mut Vec<u8>) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut body = Vec::new();
        encode_put(&mut body, ATTEMPT, self.run);
        encode(&mut body)?;
        let reply = String::from_utf8(self.to.0.propose(|out| encode_exec(out, &body), 0)).unwrap();
        if reply.lines().any(|line| line.starts_with('-')) { Err(reply) } else { Ok(()) }
    }
}
