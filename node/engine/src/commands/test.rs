//! Test harness for handlers: an in-memory engine driven by client commands.

use std::sync::Arc;

use cairn_protocol::command::{AnsweredBy, resolve};
use cairn_protocol::op::{OpRef, encode_op, encode_op_staged};
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_store::media::HeapMedia;
use cairn_store::persist::Mem;
use cairn_store::{Db, PoolOptions, Store};

use super::internal::encode_stage;
use crate::BackfillBatch;
use crate::{Effects, Engine, OpEnv, Touch};

const START_MS: u64 = 1_700_000_000_000;

/// An engine with a clock and per-connection state.
pub(crate) struct TestEngine {
    pub(crate) engine: Engine,
    pub(crate) db: Db,
    pub(crate) seed: u64,
    /// Effects of the last command.
    pub(crate) effects: Effects,
    now_ms: u64,
    proto: Proto,
}

impl TestEngine {
    pub(crate) fn new() -> TestEngine {
        let mut fixture = TestEngine::legacy();
        fixture.engine.store_mut().enable_engine_v6();
        fixture
    }

    /// Creates an engine that follows each entry's version, as before the upgrade to version 4.
    pub(crate) fn before_upgrade() -> TestEngine {
        let mut fixture = TestEngine::legacy();
        fixture.engine.store_mut().enable_full_limit();
        fixture
    }

    /// Creates an engine that behaves like a replica of an older build.
    pub(crate) fn legacy() -> TestEngine {
        let media = HeapMedia::new(32 << 20);
        let options =
            PoolOptions { capacity_bytes: 32 << 20, new_hash_key: [1, 2], new_uuid: [7; 16] };
        let (store, _, _) = Store::open(Arc::new(Mem::new(Box::new(media))), &options).unwrap();
        TestEngine {
            engine: Engine::new(store),
            db: Db(0),
            seed: 0,
            effects: Effects::default(),
            now_ms: START_MS,
            proto: Proto::Resp2,
        }
    }

    /// Creates an engine with capacity for about `bytes` of content.
    pub(crate) fn full_at(bytes: u64) -> TestEngine {
        let mut fixture = TestEngine::new();
        fixture.limit_free_space(bytes);
        fixture
    }

    /// Sets a limit that leaves about `bytes` free.
    pub(crate) fn limit_free_space(&mut self, bytes: u64) {
        let store = self.engine.store_mut();
        let mut limit_bytes = bytes;
        store.set_limit_bytes(limit_bytes);
        // The store may reserve part of the limit.
        while !store.fits_limit(bytes) {
            limit_bytes += 16 << 10;
            store.set_limit_bytes(limit_bytes);
        }
    }

    pub(crate) fn set_proto(&mut self, proto: Proto) {
        self.proto = proto;
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    pub(crate) fn advance_ms(&mut self, ms: u64) {
        self.now_ms += ms;
    }

    /// Runs each space-separated command and asserts its reply, in which `|` stands for CRLF.
    #[track_caller]
    pub(crate) fn check(&mut self, rows: &[(&str, &str)]) {
        for (command, wanted) in rows {
            let reply = self.run_line(command);
            let wanted = wanted.replace('|', "\r\n") + "\r\n";
            assert_eq!(
                reply.escape_ascii().to_string(),
                wanted.as_bytes().escape_ascii().to_string(),
                "{command}"
            );
        }
    }

    /// Returns the next backfill batch in `dbs`, as a leader would choose it.
    pub(crate) fn next_to_index(&self, dbs: impl IntoIterator<Item = Db>) -> Option<BackfillBatch> {
        let batch = dbs.into_iter().find_map(|db| self.engine.scan_to_index(db))?;
        Some(self.engine.fit_to_pool(batch))
    }

    /// Returns whether a space-separated read command is deferred as too slow.
    pub(crate) fn defers(&mut self, command: &str) -> bool {
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let argv = Argv::from(&words[..]);
        let (spec, at, mut reply) = (resolve(argv).unwrap(), self.at(), Vec::new());
        let mut w = Writer::new(&mut reply, self.proto);
        let effects =
            self.engine.read_or_defer(spec, self.db, argv, None, Touch::Use, &at, &mut w).unwrap();
        assert_eq!(effects.deferred, reply.is_empty());
        effects.deferred
    }

    /// Returns the reply to a space-separated search under a lock that nobody else needs, or `None`
    /// if it is deferred.
    pub(crate) fn search_uncontended(&mut self, command: &str) -> Option<Vec<u8>> {
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let (argv, at, mut reply) = (Argv::from(&words[..]), self.at(), Vec::new());
        let (command, w) =
            ((resolve(argv).unwrap(), self.db, argv), &mut Writer::new(&mut reply, self.proto));
        let effects = self.engine.search_uncontended(command, Touch::Use, &at, w).unwrap();
        (!effects.deferred).then_some(reply)
    }

    /// Runs a command as the server would: as a read or an operation, according to the command
    /// table.
    pub(crate) fn run(&mut self, words: &[&[u8]]) -> Vec<u8> {
        self.run_staged(words, &[])
    }

    /// Like [`run`](Self::run), but splits `line` into arguments at spaces.
    pub(crate) fn run_line(&mut self, line: &str) -> Vec<u8> {
        self.run(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    /// Like [`run`](Self::run), but with previously staged arguments, given as (position, ID)
    /// pairs.
    pub(crate) fn run_staged(&mut self, words: &[&[u8]], staged: &[(usize, u64)]) -> Vec<u8> {
        let argv = Argv::from(words);
        let mut reply = Vec::new();
        let mut w = Writer::new(&mut reply, self.proto);
        let spec = match resolve(argv) {
            Ok(spec) => spec,
            Err(error) => {
                w.error(&error);
                return reply;
            }
        };
        if spec.answered_by != AnsweredBy::Write {
            let at = self.at();
            self.effects = self.engine.read(spec, self.db, argv, &at, &mut w).unwrap();
            return reply;
        }
        let mut op = Vec::new();
        encode_op_staged(&mut op, spec.id, self.db.0, argv, staged);
        self.apply(&op)
    }

    /// Checks lines of the form `command => reply`, where `|` stands for CR LF. Other lines are
    /// comments.
    pub(crate) fn check_all(&mut self, text: &str) {
        let rows: Vec<_> = text.lines().filter_map(|line| line.split_once(" => ")).collect();
        assert!(!rows.is_empty());
        self.check(&rows);
    }

    /// Applies the operation that `encode` appends.
    pub(crate) fn internal(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        let mut op = Vec::new();
        encode(&mut op);
        self.apply(&op)
    }

    /// Copies a key with DUMP and RESTORE.
    pub(crate) fn dump_and_restore(&mut self, from: &str, to: &str) {
        let reply = self.run_line(&format!("DUMP {from}"));
        let start = memchr::memchr(b'\n', &reply).expect("a line") + 1;
        let payload = &reply[start..reply.len() - 2];
        assert_eq!(self.run(&[b"RESTORE", to.as_bytes(), b"0", payload]), b"+OK\r\n");
    }

    /// Stages a whole argument.
    pub(crate) fn stage(&mut self, id: u64, bytes: &[u8]) {
        let reply = self.internal(|out| encode_stage(out, id, 0, bytes));
        assert!(reply.starts_with(b":"));
    }

    fn apply(&mut self, op: &[u8]) -> Vec<u8> {
        let op = OpRef::decode(op).unwrap();
        let mut reply = Vec::new();
        let mut w = Writer::new(&mut reply, self.proto);
        let at = self.at();
        self.effects = self.engine.apply(&op, &at, &mut w).unwrap();
        reply
    }

    fn at(&mut self) -> OpEnv {
        self.seed = self.seed.wrapping_add(1);
        OpEnv { now_ms: self.now_ms, seed: self.seed }
    }
}

/// Encodes a space-separated command as an operation, appending it to `out`.
pub(crate) fn encode(out: &mut Vec<u8>, db: Db, line: &str) {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let argv = Argv::from(&words[..]);
    encode_op(out, resolve(argv).expect("a command").id, db.0, argv);
}
