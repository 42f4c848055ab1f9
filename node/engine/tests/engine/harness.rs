//! A heap-backed test replica with a log for crash recovery.

use std::sync::Arc;

use cairn_engine::{
    ApplyError, BackfillBatch, ENGINE_VERSION, Effects, Engine, EntryApplier, OpEnv, OpExecutor,
    apply_entry, encode_upgrade_6,
};
use cairn_protocol::command::{AnsweredBy, resolve};
use cairn_protocol::ids::{LogIndex, Term};
use cairn_protocol::op::{EntryHeader, EntryRef, OpRef, encode_entry_header, encode_op_staged};
use cairn_protocol::resp::{Argv, Proto, Writer};
pub use cairn_protocol::seeds::seeds;
pub use cairn_store::log::crash_disk::Rng;
use cairn_store::media::HeapMedia;
use cairn_store::persist::Mem;
use cairn_store::{Checkpointer, Db, Encoding, PoolOptions, Record, Store, Type};

const CAPACITY_BYTES: u64 = 48 << 20;
const OPTIONS: PoolOptions =
    PoolOptions { capacity_bytes: CAPACITY_BYTES, new_hash_key: [3, 5], new_uuid: [9; 16] };

/// An engine with connection and log state.
pub struct Replica {
    pub engine: Engine,
    pub db: Db,
    pub now_ms: u64,
    pub proto: Proto,
    pub effects: Effects,
    checkpointer: Checkpointer,
    mem: Arc<Mem>,
    index: u64,
    /// Entries since the last checkpoint.
    log: Vec<Vec<u8>>,
}

impl Replica {
    /// Creates a replica on engine version 6, to which a new cluster's leader switches first.
    pub fn new(now_ms: u64) -> Replica {
        Replica::upgraded_by(now_ms, encode_upgrade_6)
    }

    pub fn upgraded_by(now_ms: u64, encode_upgrade: fn(&mut Vec<u8>)) -> Replica {
        let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(CAPACITY_BYTES))));
        let (store, checkpointer, _) = Store::open(mem.clone(), &OPTIONS).unwrap();
        let mut replica = Replica {
            engine: Engine::new(store),
            db: Db(0),
            now_ms,
            proto: Proto::Resp2,
            effects: Effects::default(),
            checkpointer,
            mem,
            index: 0,
            log: Vec::new(),
        };
        replica.propose(encode_upgrade, 0);
        replica
    }

    /// Runs a command as the server would: as a read or a log entry, per the command table.
    pub fn run(&mut self, argv: &[Vec<u8>]) -> Vec<u8> {
        self.run_staged(argv, &[])
    }

    pub fn run_staged(&mut self, argv: &[Vec<u8>], staged: &[(usize, u64)]) -> Vec<u8> {
        let words: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
        let argv = Argv::from(&words[..]);
        let mut reply = Vec::new();
        let mut w = Writer::new(&mut reply, self.proto);
        match resolve(argv) {
            Err(error) => w.error(&error),
            Ok(spec) if spec.answered_by == AnsweredBy::Write => {
                let db = self.db.0;
                return self
                    .propose(|out| encode_op_staged(out, spec.id, db, argv, staged), self.index);
            }
            Ok(spec) => {
                let at = OpEnv { now_ms: self.now_ms, seed: self.index };
                self.effects = self.engine.read(spec, self.db, argv, &at, &mut w).unwrap();
            }
        }
        reply
    }

    /// Returns the next backfill batch in `db`, as a leader would choose it.
    pub fn next_to_index(&self, db: Db) -> Option<BackfillBatch> {
        self.engine.scan_to_index(db).map(|batch| self.engine.fit_to_pool(batch))
    }

    /// Logs and applies one operation.
    pub fn propose(&mut self, encode: impl FnOnce(&mut Vec<u8>), seed: u64) -> Vec<u8> {
        let entry = self.entry(encode, seed);
        let mut reply = Vec::new();
        let mut w = Writer::new(&mut reply, self.proto);
        self.index += 1;
        self.effects = apply(&mut self.engine, &entry, self.index, &mut w);
        self.log.push(entry);
        reply
    }

    /// Logs a speculation's operation and keeps the speculative writes instead of applying it.
    pub fn keep(&mut self, encode: impl FnOnce(&mut Vec<u8>), seed: u64) {
        self.log.push(self.entry(encode, seed));
        self.index += 1;
        self.engine.keep_speculation();
        self.engine.finish_entry(Term(1), LogIndex(self.index), self.now_ms);
    }

    fn entry(&self, encode: impl FnOnce(&mut Vec<u8>), seed: u64) -> Vec<u8> {
        let mut entry = Vec::new();
        let header = EntryHeader {
            engine_version: ENGINE_VERSION,
            count: 1,
            now_ms: self.now_ms,
            seed,
            ..EntryHeader::default()
        };
        encode_entry_header(&mut entry, &header);
        encode(&mut entry);
        entry
    }

    /// Checkpoints, then verifies every block of the pool.
    pub fn assert_consistent(&mut self) {
        self.checkpoint();
        let report = cairn_store::check::check(self.mem.clone(), true, &mut |_, _| {}).unwrap();
        assert!(report.is_clean(), "{report:?}");
    }

    /// Checkpoints the pool and truncates the log.
    pub fn checkpoint(&mut self) {
        self.checkpointer.checkpoint_now(self.engine.store_mut()).unwrap();
        self.log.clear();
    }

    /// Restarts after letting `damage` modify the raw storage.
    pub fn restart_corrupted(&mut self, damage: impl FnOnce(&mut Vec<u8>)) {
        self.checkpoint();
        let len = self.mem.media().len() as usize;
        let mut bytes = self.mem.bytes(0, len).unwrap().to_vec();
        damage(&mut bytes);
        let media = HeapMedia::with_bytes(&bytes, CAPACITY_BYTES);
        self.mem = Arc::new(Mem::new(Box::new(media)));
        self.crash_and_recover();
    }

    /// Restarts from the last checkpoint and replays the log.
    pub fn crash_and_recover(&mut self) {
        let (store, checkpointer, opened) = Store::open(self.mem.clone(), &OPTIONS).unwrap();
        self.engine = Engine::new(store);
        self.checkpointer = checkpointer;
        let first = self.index - self.log.len() as u64 + 1;
        assert_eq!(opened.applied.1.0 + 1, first, "the root holds what the log was purged to");
        for (index, entry) in (first..).zip(&self.log) {
            apply(&mut self.engine, entry, index, &mut Writer::suppressed());
        }
    }
}

fn apply(engine: &mut Engine, entry: &[u8], index: u64, w: &mut Writer<'_>) -> Effects {
    let entry = EntryRef::decode(entry).unwrap();
    let mut applying = EntryApplier::new(Term(1), LogIndex(index), entry.header()).unwrap();
    let mut told = CollectingExecutor { engine, w, effects: Effects::default() };
    apply_entry(&mut told, &entry, &mut applying, None).unwrap();
    let effects = told.effects;
    applying.finish(engine).expect("its receipts are stored");
    effects
}

/// An executor that collects replies and effects.
struct CollectingExecutor<'t, 'w> {
    engine: &'t mut Engine,
    w: &'t mut Writer<'w>,
    effects: Effects,
}

impl OpExecutor for CollectingExecutor<'_, '_> {
    fn engine(&mut self) -> &mut Engine {
        self.engine
    }

    fn execute(
        &mut self,
        op: &OpRef<'_>,
        key: Option<cairn_store::Key<'_>>,
        applying: &mut EntryApplier,
    ) -> Result<(), ApplyError> {
        self.effects += applying.next(self.engine, op, key, self.w)?;
        Ok(())
    }
}

/// A key as the store holds it.
#[derive(Debug, Clone, PartialEq)]
pub struct StoredKey {
    pub db: u64,
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    pub encoding: Encoding,
    pub deadline_ms: Option<u64>,
}

/// Serializes a value for comparison. Omits a tree stream's timestamps, which may change without
/// notification.
fn value<'a>(store: &'a Store, record: &Record<'a>) -> cairn_store::Result<Vec<u8>> {
    if let Some(tree) = store.tree(record).filter(|_| record.ty() == Type::Hash) {
        let mut out = Vec::new();
        tree.for_each(&mut |field| {
            out.extend_from_slice(&field.key().unwrap());
            out.extend_from_slice(&field.value().to_vec()?);
            out.extend_from_slice(&field.deadline_ms().unwrap_or(0).to_le_bytes());
            Ok(true)
        })?;
        return Ok(out);
    }
    if matches!(record.ty(), Type::Json | Type::Module) {
        return Ok(cairn_engine::value_hash(&store.view(), record)?.to_le_bytes().to_vec());
    }
    let tree = store.tree(record).filter(|_| record.ty() == Type::Stream);
    let Some(tree) = tree else { return record.value().to_vec() };
    let mut out: Vec<u8> = tree.words()?.iter().flat_map(|word| word.to_le_bytes()).collect();
    tree.elements(0, false, &mut |entry| {
        entry.read(0..entry.len(), |piece| out.extend_from_slice(piece))?;
        Ok(true)
    })?;
    tree.named_from(b"", false, &mut |name, value| {
        out.extend_from_slice(name);
        out.push(value.len() as u8);
        Ok(true)
    })?;
    Ok(out)
}

/// Returns all of a store's keys and values, in hash order.
pub fn content(store: &Store) -> Vec<StoredKey> {
    let mut out = Vec::new();
    for Db(db) in Db::classic().chain([Db::STAGE]) {
        let end = store
            .scan(Db(db), 0, &mut |record| {
                out.push(StoredKey {
                    db,
                    key: record.key()?.into_owned(),
                    value: value(store, record)?,
                    encoding: record.encoding(),
                    deadline_ms: record.deadline_ms(),
                });
                Ok(true)
            })
            .unwrap();
        assert_eq!(end, 0);
    }
    out
}

/// Encodes an integer reply.
pub fn int(n: impl TryInto<i64>) -> Vec<u8> {
    format!(":{}\r\n", n.try_into().unwrap_or(i64::MAX)).into_bytes()
}

/// Encodes a bulk string reply.
pub fn bulk(bytes: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat()
}
