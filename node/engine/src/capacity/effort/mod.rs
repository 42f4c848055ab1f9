//! Cheap estimates of an operation's work, so that slow operations can be kept away from
//! latency-sensitive tasks.

mod indexing;
pub(crate) mod json_paths;
pub(crate) mod risk;
mod streams;

use std::borrow::Cow;

use cairn_protocol::WireError;
use cairn_protocol::command::blocking::moved_count;
use cairn_protocol::command::keys::keys_of;
use cairn_protocol::command::spec::{Effort, Space, ValueType};
use cairn_protocol::command::{Categories, CommandId, Spec, databases};
use cairn_protocol::number::parse_u64;
use cairn_protocol::op::{OpRef, operations};
use cairn_protocol::resp::Argv;
use cairn_store::{Db, Record, Store, Type};

use self::streams::is_group_aware_trim;
use crate::base::failure::{Failure, inspect_or_default};
use crate::base::seeded_rng::OpEnv;
use crate::commands::keys::PayloadSummary;
use crate::commands::zsets::RankRange;
use crate::commands::{geo, lists, patch};
use crate::entry::engine::Engine;
use crate::index::catalogue;
use crate::index::incremental_update::IndexState;
use crate::keyspace::admission::MemoryGauge;
use crate::keyspace::{ReadContext, RootHold, Touch};
use crate::values::list::List;
use crate::values::rdb::payload;
use crate::values::zset::{LexRange, ScoreRange, ZSet};
use crate::values::{json, string};

/// Maximum expansion factor of a compressed string.
const DECOMPRESSION_FACTOR: u64 = 88;
/// Cost factor for document bytes when indexes exist, since each reindexes the words.
const INDEXING_FACTOR: u64 = 16;
/// Cost of one element or small operation, in bytes.
const ELEMENT_COST_BYTES: u64 = 100;
/// Maximum number of elements whose sizes are summed for a list move. A larger move is charged the
/// whole list's size, since measuring it would be slow.
const MEASURED_ELEMENTS: u64 = 4096;
/// Size of the large-string chunks that one bit field may touch. Each field takes four arguments.
const FIELD_BYTES: u64 = 36 << 10;
/// Bits below this offset are stored in the key's own blob.
const INLINE_BITS: u64 = 8 * (15 << 10);
/// Maximum number of tree nodes and keys to visit when diffing a branch. This many take a few
/// milliseconds.
const CHANGES_STEPS: u64 = 20_000;

/// Whether an operation may cost more than its encoded size suggests.
pub fn is_amplifying(op: &OpRef<'_>) -> bool {
    let (spec, argv) = (op.command.spec(), op.argv());
    op.has_staged()
        || match spec.effort {
            Effort::Operations => operations(argv.get(1).unwrap_or_default())
                .flatten()
                .any(|part| is_amplifying(&part)),
            _ => is_amplifying_command(spec, argv),
        }
}

/// Like [`is_amplifying`], for a command without staged arguments.
pub fn is_amplifying_command(spec: &Spec, argv: Argv<'_>) -> bool {
    use Effort::*;
    let is_wide = match spec.effort {
        Short if is_group_aware_trim(spec, argv) => true,
        // It changes a block in each attribute column.
        Short if spec.value_type == ValueType::VectorSet => true,
        Short | ZeroCopy | Long | Operations => false,
        Count => argv.len() > 2,
        LastCount => argv.get(argv.len() - 1).and_then(parse_u64).is_some_and(|count| count > 1),
        Moved => moved_count(argv) > 1,
        // With extra arguments, the command may address several bit fields.
        Bits => argv.len() != 4 || parse_u64(&argv[2]).is_none_or(|bit| bit >= INLINE_BITS),
        Paths => !json_paths::name_whole_documents(spec.id, argv),
        Keys | Ranks | Scores | Names | Area | Deliveries | Payload | Offset | Expired
        | Documents | Changes | Steps => true,
    };
    // A rollback rewrites all records that it preserves.
    is_wide && spec.is_write() || spec.id == CommandId::SnapshotRollback
}

/// Whether an operation renames its first key or moves it to another database.
pub(crate) fn renames(op: &OpRef<'_>) -> bool {
    matches!(op.command, CommandId::Rename | CommandId::RenameNx | CommandId::Move)
}

impl Engine {
    /// Returns a rough upper estimate of the bytes that an operation scans, copies or removes,
    /// mostly from its keys' sizes.
    pub fn effort(&self, op: &OpRef<'_>) -> u64 {
        inspect_or_default(op, || self.effort_from_spec(op))
    }

    /// Returns a rough lower estimate, excluding commands that may stop early, such as LREM.
    pub fn min_effort(&self, op: &OpRef<'_>) -> u64 {
        use CommandId::{BitOp, SDiffStore, SInterStore, ZDiffStore, ZInterStore};
        let (spec, argv) = (op.command.spec(), op.argv());
        let beyond = || match (spec.effort, spec.space) {
            (Effort::Operations, _) => {
                let parts = operations(argv.get(1).unwrap_or_default()).flatten();
                parts.map(|part| self.min_effort(&part)).fold(0, u64::saturating_add)
            }
            _ if risk::is_slow_read(spec) => self.store.view().bytes_with_derived(Db(op.db)),
            (_, Space::Indexed) => {
                argv.iter().skip(3).map(|key| self.content_bytes(Db(op.db), key) * 4).sum()
            }
            (Effort::Payload, _) => argv.total_bytes() as u64 + self.staged_bytes(op),
            // The range may be small even if the set is large.
            _ if spec.id == CommandId::ZRangeStore => 0,
            _ if matches!(spec.id, SInterStore | ZInterStore | SDiffStore | ZDiffStore) => {
                let sources = keys_of(spec, argv).filter(|at| *at > 1);
                let sizes = sources.map(|at| self.content_bytes(Db(op.db), &argv[at]));
                // A difference iterates over its first set, an intersection over its smallest.
                let is_difference = matches!(spec.id, SDiffStore | ZDiffStore);
                sizes.take(if is_difference { 1 } else { usize::MAX }).min().unwrap_or(0)
            }
            // Discount these commands: copying a string is much faster per byte than processing
            // collection elements.
            _ if spec.id == BitOp || spec.space == Space::Copy => self.extra_effort(op) / 4,
            (Effort::Keys, Space::Computed) => self.extra_effort(op),
            (Effort::Paths, _) if spec.is_write() && !json_paths::are_single(op) => {
                // A match can be as small as two bytes.
                self.bytes_of_keys(op) * 4
            }
            (Effort::Keys | Effort::Paths | Effort::Bits | Effort::Offset | Effort::Expired, _) => {
                0
            }
            _ => self.extra_effort(op),
        };
        let indexing = || self.reindexed_bytes(op).saturating_mul(INDEXING_FACTOR / 4);
        inspect_or_default(op, || beyond().max(indexing()))
            .saturating_add(argv.len() as u64 * ELEMENT_COST_BYTES / 2)
    }

    /// Returns a rough upper estimate of the stored bytes that one command traverses.
    pub fn traversed_bytes(&self, op: &OpRef<'_>) -> u64 {
        let spec = op.command.spec();
        inspect_or_default(op, || match spec.effort {
            _ if spec.is_write() => self.extra_effort(op),
            _ if spec.lists_keys() || risk::is_slow_read(spec) => {
                self.store.view().bytes_with_derived(Db(op.db))
            }
            Effort::Short => 0,
            _ => self.bytes_of_keys(op),
        })
    }

    fn effort_from_spec(&self, op: &OpRef<'_>) -> u64 {
        let spec = op.command.spec();
        let given = op.argv().total_bytes() as u64;
        let own = ELEMENT_COST_BYTES
            + match spec.id {
                // Staging a chunk is a plain memory copy, which is much faster per byte than
                // processing collection elements.
                CommandId::InternalStage => given / 4,
                // Storing a staged argument as the key's value costs at most a plain copy too,
                // which is needed while a snapshot exists.
                _ if spec.space.adopts_values() => given + self.staged_bytes(op) / 4,
                _ => given + self.staged_bytes(op),
            };
        let is_indexed = !spec.keys.is_empty() && spec.is_write() && self.has_derived();
        let indexed = match is_indexed {
            _ if spec.value_type == ValueType::VectorSet => own,
            true if spec.space == Space::Patched => self.indexed_by_patch(op),
            true if renames(op) => self.bytes_of_keys(op),
            true if spec.categories.contains(Categories::HASH) || spec.space == Space::Document => {
                own
            }
            _ => 0,
        };
        let indexed = if is_indexed { indexed.max(self.reindexed_bytes(op)) } else { indexed };
        own.saturating_add(self.extra_effort(op))
            .saturating_add(indexed.saturating_mul(INDEXING_FACTOR))
    }

    /// Returns the effort beyond what the argument lengths imply.
    pub(crate) fn extra_effort(&self, op: &OpRef<'_>) -> u64 {
        let (spec, argv) = (op.command.spec(), op.argv());
        let number = |at: usize| argv.get(at).and_then(parse_u64);
        let elements = |count: u64| count.saturating_mul(ELEMENT_COST_BYTES);
        match spec.effort {
            Effort::Operations => {
                let parts = operations(argv.get(1).unwrap_or_default()).flatten();
                parts.map(|part| self.effort(&part)).fold(0, u64::saturating_add)
            }
            _ if !is_amplifying_command(spec, argv) => 0,
            Effort::Short if is_group_aware_trim(spec, argv) => {
                elements(self.entries_affected(op, 1).unwrap_or(0))
            }
            Effort::Short | Effort::ZeroCopy | Effort::Long => 0,
            Effort::Changes => {
                let (keys, bytes) = self.changes_of_branch(op).unwrap_or_default();
                let times = if self.has_derived() { INDEXING_FACTOR } else { 1 };
                elements(10 * keys).saturating_add(bytes.saturating_mul(times))
            }
            Effort::Keys => self.bytes_of_keys(op),
            Effort::Paths if json_paths::are_single(op) => self.bytes_of_keys(op),
            // In the worst case, every value is written to every match.
            Effort::Paths => self.bytes_of_keys(op).saturating_mul(argv.total_bytes() as u64 / 8),
            Effort::Count => self.bytes_of_keys(op).min(elements(number(2).unwrap_or(0))),
            Effort::LastCount => {
                self.bytes_of_keys(op).min(elements(number(argv.len() - 1).unwrap_or(1)))
            }
            Effort::Moved => self.moved_bytes(op).unwrap_or(0),
            Effort::Ranks | Effort::Scores | Effort::Names => {
                self.bytes_of_keys(op).min(elements(self.span(op).unwrap_or(0)))
            }
            Effort::Area => {
                // The command reports invalid arguments itself.
                let (at, view) =
                    (OpEnv { now_ms: self.store.clock_ms(), seed: 0 }, self.store.view());
                let mut reader = ReadContext::of_view(
                    view,
                    &self.recency,
                    Db(op.db),
                    &at,
                    RootHold::Call,
                    Touch::Peek,
                );
                let members = geo::count_candidates(&mut reader, op.command, op.argv());
                self.bytes_of_keys(op).min(elements(members.unwrap_or(0)))
            }
            Effort::Deliveries => {
                let keys = keys_of(spec, argv);
                keys.map(|at| elements(self.entries_affected(op, at).unwrap_or(0)))
                    .fold(0, u64::saturating_add)
            }
            Effort::Documents => elements(10 * self.documents_affected(op).unwrap_or(0)),
            Effort::Payload => match self.restored_bytes(op) {
                // The payload is invalid, but may expand a lot before that is detected.
                0 => (argv.total_bytes() as u64 + self.staged_bytes(op)) * DECOMPRESSION_FACTOR,
                bytes => bytes,
            },
            Effort::Steps => elements(patch::header_of(op).map_or(0, |it| it.steps.into())),
            Effort::Offset => {
                number(2).unwrap_or(0).min(1 << 30).saturating_sub(self.bytes_of_keys(op))
            }
            Effort::Bits => (argv.len() as u64 / 4 * FIELD_BYTES).min(self.bytes_of_keys(op)),
            Effort::Expired => {
                let count = argv.get(1).and_then(|count| count.try_into().ok());
                elements(count.map_or(0, u64::from_le_bytes))
            }
        }
    }

    pub(crate) fn bytes_of_keys(&self, op: &OpRef<'_>) -> u64 {
        let (db, argv) = (Db(op.db), op.argv());
        let bytes = |at: usize| self.content_bytes(db, &argv[at]);
        keys_of(op.command.spec(), argv).map(bytes).fold(0, u64::saturating_add)
    }

    /// Returns the accounted size of a key and its value; 0 if it is missing or unreadable.
    pub fn content_bytes(&self, db: Db, name: &[u8]) -> u64 {
        self.record(db, name).map_or(0, |record| Store::accounted_bytes(&record))
    }

    /// Looks up a record, leaving corruption for the command to report.
    pub(crate) fn record(&self, db: Db, name: &[u8]) -> Option<Record<'_>> {
        self.store.get(db, &self.store.key(name)).ok().flatten()
    }

    /// Whether any database has data derived from its keys, such as search indexes.
    pub fn has_derived(&self) -> bool {
        let view = || self.store.view();
        let follows = || view().totals().derived_bytes > 0 || self.derived.covers_classic(&view());
        self.store.may_have_derived() && follows()
    }

    /// Returns the count and size of the keys that a merge's branch changed, or of all its keys if
    /// the diff is large.
    pub(crate) fn changes_of_branch(&self, op: &OpRef<'_>) -> Option<(u64, u64)> {
        let (view, branch) =
            (self.store.view(), Db(databases::numeric_args(op.command, op.argv()).next()?.1));
        let (base, mut keys, mut bytes) = (view.base_of(branch).ok()??.0, 0, 0);
        let next = view.differences(branch, (view, base), 0, CHANGES_STEPS, &mut |new, old| {
            keys += 1;
            bytes += new.into_iter().chain(old).map(Store::accounted_bytes).max().unwrap_or(0);
            Ok(true)
        });
        Some(match next.ok()? {
            0 => (keys, bytes),
            _ => (
                view.len(branch).max(view.len(base)),
                view.content_bytes(branch).max(view.content_bytes(base)),
            ),
        })
    }

    /// Returns the size of the changed keys in the merge's target.
    pub(crate) fn bytes_merged_into(&self, op: &OpRef<'_>) -> Option<u64> {
        let (view, origin) = (self.store.view(), Db(op.db));
        let branch = Db(databases::numeric_args(op.command, op.argv()).next()?.1);
        let (base, mut bytes) = (view.base_of(branch).ok()??.0, 0);
        let next = view.differences(branch, (view, base), 0, CHANGES_STEPS, &mut |new, _| {
            if let Some(new) = new {
                bytes += self.content_bytes(origin, &new.key()?);
            }
            Ok(true)
        });
        Some(if next.ok()? == 0 { bytes } else { view.content_bytes(origin) })
    }

    /// Returns the number of documents that an index operation adds or deletes.
    fn documents_affected(&self, op: &OpRef<'_>) -> Option<u64> {
        let (view, db, argv) = (self.store.view(), Db(op.db), op.argv());
        if op.command.spec().space != Space::Index || argv.len() <= 2 {
            return Some(argv.len() as u64);
        }
        let name = catalogue::resolve(&view, db, &argv[1]).ok()?;
        Some(IndexState::of(&catalogue::tree(&view, db, &name).ok()?).ok()?.documents)
    }

    /// Returns the bytes that a patch may add to each index. A JSON document is indexed whole with
    /// its last patch.
    pub(crate) fn indexed_by_patch(&self, op: &OpRef<'_>) -> u64 {
        let given_bytes = op.argv().total_bytes() as u64 + self.staged_bytes(op);
        match patch::header_of(op).map(|header| (header.meta.ty, header.base_len.unwrap_or(0))) {
            Some((Type::Hash, _)) => given_bytes,
            Some((Type::Json, chunks)) => {
                chunks.saturating_mul(json::CHUNK_BYTES as u64).saturating_add(given_bytes)
            }
            _ => 0,
        }
    }

    /// Returns the size of RESTORE's result; 0 if the payload is invalid.
    pub(crate) fn restored_bytes(&self, op: &OpRef<'_>) -> u64 {
        let (Some(name), Some(given)) = (op.argv().get(1), op.argv().get(3)) else { return 0 };
        let staged = op.has_staged() && op.staged(3).is_some();
        let payload = match staged.then(|| self.record(Db::STAGE, given)) {
            None => Some(Cow::Borrowed(given)),
            Some(record) => record.and_then(|record| string::bytes(&record).ok()),
        };
        let payload = payload.unwrap_or_default();
        let content = payload.split_last_chunk::<{ payload::FOOTER_BYTES }>();
        match content.map(|(content, _)| PayloadSummary::of(content, self.limits(), &self.store)) {
            Some(Ok(survey)) => survey.content_bytes(name.len()),
            // The payload decompresses to more than the memory limit. Report a size above the
            // shard's ceiling, so that a transaction containing it is rejected.
            Some(Err(Failure::Reply(WireError::OutOfMemory))) => MemoryGauge::of_shard(&self.store)
                .map_or(0, |it| it.ceiling_bytes())
                .saturating_add(1),
            _ => 0,
        }
    }

    /// Returns the total size of the elements that a list move takes from its source.
    fn moved_bytes(&self, op: &OpRef<'_>) -> Option<u64> {
        let (argv, count) = (op.argv(), moved_count(op.argv()));
        let record = self.record(Db(op.db), argv.get(1)?)?;
        let list = List::of(&self.store.view(), &record).ok()?;
        if count.min(list.len()) > MEASURED_ELEMENTS {
            return Some(Store::accounted_bytes(&record));
        }
        let mut bytes = 0;
        let walked =
            list.walk_from_end(lists::parse_end(argv.get(3)?).ok()?, count, &mut |_, element| {
                bytes += ELEMENT_COST_BYTES + element.len();
                Ok(true)
            });
        walked.ok().map(|()| bytes)
    }

    /// Returns the number of members in a range removal; None if the command will fail or find no
    /// key.
    fn span(&self, op: &OpRef<'_>) -> Option<u64> {
        let argv = op.argv();
        let (key, min, max) = (argv.get(1)?, argv.get(2)?, argv.get(3)?);
        let record: Record<'_> = self.record(Db(op.db), key)?;
        if record.ty() != Type::ZSet {
            return None;
        }
        let set = ZSet::of(&self.store.view(), &record).ok()?;
        let span = match op.command.spec().effort {
            Effort::Ranks => RankRange::parse(min, max).ok()?.span(set.len()),
            Effort::Scores => set.span_by_score(&ScoreRange::parse(min, max).ok()?).ok()?,
            Effort::Names => set.span_by_name(&LexRange::parse(min, max).ok()?, false).ok()?,
            _ => return None,
        };
        Some(span.end.saturating_sub(span.start))
    }
}

#[cfg(test)]
mod tests {
    use cairn_protocol::command::resolve;
    use cairn_protocol::op::{encode_op, encode_op_staged};

    use crate::commands::test::TestEngine;

    use super::*;

    fn effort(fixture: &TestEngine, command: &str) -> u64 {
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let argv = Argv::from(&words[..]);
        let mut bytes = Vec::new();
        encode_op(&mut bytes, resolve(argv).expect("a command").id, 0, argv);
        fixture.engine.effort(&OpRef::decode(&bytes).expect("as encoded"))
    }

    fn run(fixture: &mut TestEngine, command: &str) {
        assert!(!fixture.run_line(command).starts_with(b"-"), "{command}");
    }

    #[test]
    fn a_staged_value_counts_though_it_may_need_no_copy() {
        let (mut fixture, mut set) = (TestEngine::new(), Vec::new());
        fixture.stage(7, &vec![1; 1 << 20]);
        let argv = [&b"SET"[..], b"k", b""];
        encode_op_staged(&mut set, CommandId::Set, 0, Argv::from(&argv), &[(2, 7)]);
        assert!(fixture.engine.effort(&OpRef::decode(&set).expect("as encoded")) > 200_000);
    }

    #[test]
    fn removing_a_large_indexed_text_is_slow() {
        let mut fixture = TestEngine::new();
        run(&mut fixture, "FT.CREATE docs PREFIX 1 doc: SCHEMA text TEXT views NUMERIC");
        for key in ["doc:1", "other"] {
            run(&mut fixture, &format!("HSET {key} text {}", "word,".repeat(20_000)));
        }
        for command in ["HSET doc:1 text short", "HDEL doc:1 text", "DEL doc:1"] {
            assert!(effort(&fixture, command) > 1_000_000, "{command}");
        }
        for command in ["HINCRBY doc:1 views 1", "HSET other text short", "DEL other"] {
            assert!(effort(&fixture, command) < 10_000, "{command}");
        }
    }

    #[test]
    fn distinguishes_slow_from_fast_commands() {
        let mut fixture = TestEngine::new();
        for start in (0..20_000).step_by(1000) {
            let scores = (start..start + 1000).map(|n| format!(" {n} member-{n}"));
            run(&mut fixture, &format!("ZADD z{}", scores.collect::<String>()));
            let elements = (start..start + 1000).map(|n| format!(" element-{n}"));
            run(&mut fixture, &format!("RPUSH l{}", elements.collect::<String>()));
        }
        run(&mut fixture, "SETRANGE s 500000 x");
        let long = [
            "ZUNIONSTORE d 1 z",
            "ZUNIONSTORE d 3 z none z",
            "ZREMRANGEBYSCORE z -inf +inf",
            "ZREMRANGEBYRANK z 0 -1",
            "ZPOPMIN z 20000",
            "LREM l 0 none",
            "LMPOP 1 l LEFT COUNT 20000",
            "SORT l ALPHA STORE d",
            "COPY z d",
            "SETRANGE s 1000000 x",
            "BITOP NOT d s",
        ];
        for command in long {
            assert!(
                effort(&fixture, command) > 200_000,
                "{command}: {}",
                effort(&fixture, command)
            );
        }
        let short = [
            "ZADD z 1 member-1",
            "ZREMRANGEBYSCORE z 5 9",
            "ZREMRANGEBYSCORE z five 9",
            "ZREMRANGEBYRANK z -2 -1",
            "ZREMRANGEBYRANK l 0 -1",
            "ZPOPMIN z 10",
            "LPOP l 3",
            "LMPOP 1 l LEFT",
            "ZUNIONSTORE d 1 none",
            "DEL z",
            "SETBIT t 4000000000 1",
            "BITFIELD t GET u8 0 SET u8 #100 1",
        ];
        for command in short {
            assert!(effort(&fixture, command) < 2_000, "{command}: {}", effort(&fixture, command));
        }
    }
}
