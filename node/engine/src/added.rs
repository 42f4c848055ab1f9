//! What commands put into their keys, told before they are proposed: the elements that stand in their
//! arguments, and the values that they make of other keys.

use std::borrow::Cow;
use std::iter::once;

use cairn_protocol::WireError;
use cairn_protocol::command::keys::keys_of;
use cairn_protocol::command::spec::Space;
use cairn_protocol::command::{CommandId, newer};
use cairn_protocol::number::parse_u64;
use cairn_protocol::op::OpRef;
use cairn_store::layout::pool::blob::ARTIFACT_VALUE_BYTES;
use cairn_store::layout::pool::blob::KEY_INLINE_MAX;
use cairn_store::{Db, Demand, PACKED_MAX, Record, Store, Type};

use crate::admission::Gauge;
use crate::apply::{At, Engine};
use crate::commands::keys::Survey;
use crate::commands::{bits, geo, sort};
use crate::data::fields::NamedFields;
use crate::data::hyperloglog;
use crate::data::json::Change;
use crate::data::list::{End, List};
use crate::data::members::Members;
use crate::data::packed::Packed;
use crate::data::stream::producers::{ID_PLACES, cost_of_id};
use crate::data::stream::{TOTALS_BYTES, entry};
use crate::data::string;
use crate::failure::Failure;
use crate::keyspace::{Hold, ReadContext, Touch};
use crate::rdb::payload;

/// A number that a command leaves in a hash; hardly any is longer.
const NUMBER_BYTES: u64 = 64;
/// Header and fields in a block beside what it is for.
const BESIDE_BYTES: u64 = 24;
/// What an entry of a packed collection counts as in a tree, beside its bytes.
const UNPACKED_ENTRY_BYTES: u64 = 64;
/// What a member counts as in a sorted set beyond what it does in a set.
const SCORE_BYTES: u64 = 40;
/// A piece of a long string that is written again before the one before it is free.
const PIECE_BYTES: u64 = 16 << 10;

/// Elements that a command adds to a collection, or gives other values.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Added {
    pub(crate) ty: Type,
    pub(crate) count: u64,
    /// What they count as in a tree, as the command asks the limit for it.
    pub(crate) content_bytes: u64,
    /// What they come to in a packed collection, at most.
    pub(crate) packed_bytes: u64,
    /// The blocks that they are written to in a tree.
    pub(crate) blocks: Demand,
}

impl Added {
    fn elements(lengths: impl Iterator<Item = u64> + Clone) -> Added {
        let (mut count, mut content_bytes, mut packed_bytes) = (0, 0u64, 0u64);
        for len in lengths.clone() {
            count += 1;
            content_bytes = content_bytes.saturating_add(Store::element_cost(len));
            packed_bytes = packed_bytes.saturating_add(len + 3);
        }
        let blocks = Store::demand_of_elements(lengths);
        Added { ty: Type::List, count, content_bytes, packed_bytes, blocks }
    }

    /// An entry of a stream, made of strings of these lengths at most.
    fn entry(lengths: impl Iterator<Item = u64>) -> Added {
        let entry = Added::elements(once(entry::bytes_at_most(lengths)));
        // Where it comes, and where others go.
        let packed_bytes = entry.packed_bytes + TOTALS_BYTES;
        Added { ty: Type::Stream, count: 3, packed_bytes, ..entry }
    }

    /// An entry whose producer is remembered beside it. What has producers is not packed.
    fn with_producer(self) -> Added {
        let content_bytes = self.content_bytes.saturating_add(cost_of_id());
        let blocks = self.blocks.and(Demand::of_any_size(2 * cost_of_id()));
        let count = self.count + ID_PLACES;
        Added { count, content_bytes, packed_bytes: PACKED_MAX as u64, blocks, ..self }
    }

    /// Members, each with the length of its name and of what lies beside it.
    fn members(ty: Type, members: impl Iterator<Item = (u64, u64)>) -> Added {
        let mut all =
            Added { ty, count: 0, content_bytes: 0, packed_bytes: 0, blocks: Demand::default() };
        for (name, value) in members {
            let own = Store::member_cost(name as usize, value);
            let counted = if ty == Type::ZSet { Store::ranked_cost(name as usize) } else { own };
            all.count += 1;
            all.content_bytes = all.content_bytes.saturating_add(counted);
            all.packed_bytes = all.packed_bytes.saturating_add(name + value + 6);
            let len = name + value;
            let blocks = match name > KEY_INLINE_MAX as u64 {
                // It lies in chunks, and its blob is as short as any.
                true => Demand::of_any_size(own),
                false => Demand::of_lengths(own, len..=len + BESIDE_BYTES),
            };
            all.blocks = all.blocks.and(blocks);
        }
        all
    }

    /// Fields with deadlines, each with the length of its name and of its value, and what it has counted
    /// as so far. They lie in trees.
    fn expiring(fields: impl Iterator<Item = (u64, u64, u64)>) -> Added {
        let mut content_bytes = 0u64;
        let lengths = fields.map(|(name, value, before)| {
            let counted = Store::expiring_cost(name as usize, value);
            content_bytes = content_bytes.saturating_add(counted.saturating_sub(before));
            (name, value)
        });
        let members = Added::members(Type::Hash, lengths);
        Added { content_bytes, packed_bytes: PACKED_MAX as u64 + 1, ..members }
    }
}

impl Engine {
    /// The fields that a command gives other deadlines: each is written again with its value.
    fn redated(&self, op: &OpRef<'_>) -> Added {
        let (argv, view) = (op.argv(), self.store.view());
        let record = argv.get(1).and_then(|name| self.record(Db(op.db), name));
        // Damage, and what is no hash, the command itself tells.
        let hash = record.and_then(|record| Members::of(&view, &record, Type::Hash).ok());
        let names = NamedFields::found(argv, 1).into_iter().flat_map(NamedFields::names);
        let there = names.filter_map(|name| {
            let value = hash.as_ref()?.get(name).ok()??;
            let (len, value_len) = (name.len() as u64, value.len());
            Some((len, value_len, Store::member_cost(name.len(), value_len)))
        });
        Added::expiring(there)
    }
}

/// A value that a command makes of what other keys hold, or of nothing.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Made {
    pub(crate) content_bytes: u64,
    pub(crate) demand: Demand,
}

/// What a key holds, for a value that is made of it.
#[derive(Clone, Copy)]
struct Source {
    len: u64,
    /// What the elements count as in a tree.
    bytes: u64,
    is_set: bool,
}

impl Engine {
    /// Bytes of an argument, also of one that was staged.
    fn length(&self, op: &OpRef<'_>, at: usize) -> u64 {
        let Some(argument) = op.argv().get(at) else { return 0 };
        match op.has_staged() && op.staged(at).is_some() {
            true => self.record(Db::STAGE, argument).map_or(0, |record| record.value().len()),
            false => argument.len() as u64,
        }
    }

    /// The elements that a command adds to a collection; None if it is none that does.
    pub(crate) fn added(&self, op: &OpRef<'_>) -> Option<Added> {
        use Space::*;
        let len = |at: usize| self.length(op, at);
        let arguments = op.argv().len();
        Some(match op.command.spec().space {
            Elements => Added::elements((2..arguments).map(len)),
            Element => Added::elements(once(len(arguments.saturating_sub(1)))),
            MovedElement => Added::elements(once(self.moved_length(op))),
            Members => Added::members(Type::Set, (2..arguments).map(|at| (len(at), 0))),
            MovedMember => Added::members(Type::Set, once((len(3), 0))),
            Fields => {
                let pairs = (2..arguments).step_by(2);
                Added::members(Type::Hash, pairs.map(|at| (len(at), len(at + 1))))
            }
            Field => Added::members(Type::Hash, once((len(2), NUMBER_BYTES))),
            ExpiringFields => {
                let fields = NamedFields::found(op.argv(), 2);
                let pairs = fields.into_iter().flat_map(NamedFields::positions);
                Added::expiring(pairs.map(|at| (len(at), len(at + 1), 0)))
            }
            FieldDeadlines => self.redated(op),
            // Each name stands behind its score, the last at the end.
            ScoredMembers => {
                let names = (3..arguments).rev().step_by(2);
                Added::members(Type::ZSet, names.map(|at| (len(at), size_of::<f64>() as u64)))
            }
            // Behind its position.
            PlacedMembers => {
                let names = (4..arguments).rev().step_by(3);
                Added::members(Type::ZSet, names.map(|at| (len(at), size_of::<f64>() as u64)))
            }
            Entry => {
                let entry = Added::entry((2..arguments).map(len));
                match newer::Add::of(op.argv()).producer {
                    Some(_) => entry.with_producer(),
                    None => entry,
                }
            }
            LessEntries => Added {
                ty: Type::Stream,
                count: arguments as u64,
                content_bytes: 0,
                packed_bytes: TOTALS_BYTES,
                blocks: Demand::default(),
            },
            Nothing | Value | Values | ExpiringValues | Number | ExpiringNumber | Arguments
            | Stretched | StretchedToBit | LongestString | Sketch | Deadline | OptionalDeadline
            | OtherDatabase | Less | ListEnds | ListPlaces | Groups | Copy | Restored | Nearby
            | Sorted | SetOfAll | SetOfLeast | SetOfFirst | ZSetOfAll | ZSetOfLeast
            | ZSetOfFirst | Deleted | DeletedString | DeletedIf | Database | All | Snapshot
            | Tables | Family | Root | Stage | Stages | Expired | Evicted | Units | Operations
            | Definition | Index | Indexed | Document | Artifact => {
                return None;
            }
        })
    }

    /// Where a command puts what it adds.
    pub(crate) fn added_to(command: CommandId) -> usize {
        let is_moved = matches!(command.spec().space, Space::MovedElement | Space::MovedMember);
        if is_moved { 2 } else { 1 }
    }

    /// Bytes of the element that goes from one list to another.
    fn moved_length(&self, op: &OpRef<'_>) -> u64 {
        let argv = op.argv();
        let is_left = argv.get(3).is_some_and(|word| word.eq_ignore_ascii_case(b"left"));
        let end = if is_left { End::Left } else { End::Right };
        let record = argv.get(1).and_then(|name| self.record(Db(op.db), name));
        let mut len = 0;
        // Damage, and what is no list, the command itself tells.
        if let Some(record) = record
            && let Ok(list) = List::of(&self.store.view(), &record)
        {
            let _ = list.inwards(end, 1, &mut |_, element| {
                len = element.len();
                Ok(false)
            });
        }
        len
    }

    /// What a collection that is packed counts as in a tree, beside its key.
    pub(crate) fn unpacked_bytes(record: &Record<'_>) -> u64 {
        let entries = match record.ty() {
            // What a command finds that is for collections, and refuses.
            Type::String | Type::Json | Type::Artifact => 0,
            _ => Packed::of(record).map_or(0, |packed| packed.len() as u64),
        };
        entries * UNPACKED_ENTRY_BYTES + record.value().len()
    }

    /// The value that a command makes of more than its arguments.
    pub(crate) fn made(&self, op: &OpRef<'_>) -> Made {
        use Space::*;
        let (spec, argv, db) = (op.command.spec(), op.argv(), Db(op.db));
        let sources = || {
            let keys = keys_of(spec, argv).skip(1);
            keys.map(move |at| self.source(db, &argv[at]))
        };
        let source = match spec.space {
            Stretched => return self.stretched(op),
            StretchedToBit => {
                return match bits::reach(op) {
                    0 => Made::default(),
                    len => self.stretched_to(op, len),
                };
            }
            LongestString => return self.combined(op),
            Sketch => return self.sketched(op),
            Copy => return argv.get(1).map_or(Made::default(), |name| self.copied(op, name)),
            Restored => return self.restored(op),
            Artifact => {
                let content_bytes = Store::cost(argv.total_bytes(), ARTIFACT_VALUE_BYTES as u64);
                return Made { content_bytes, demand: Demand::of_any_size(content_bytes / 4 * 5) };
            }
            Document => return self.made_of_documents(op),
            Sorted => return self.sorted(op),
            Nearby => return self.nearby(op),
            SetOfAll | ZSetOfAll => sources().reduce(|all, source| Source {
                len: all.len + source.len,
                bytes: all.bytes.saturating_add(source.bytes),
                is_set: all.is_set || source.is_set,
            }),
            SetOfLeast | ZSetOfLeast => sources().min_by_key(|source| source.len),
            SetOfFirst | ZSetOfFirst => sources().next(),
            Nothing | Value | Values | ExpiringValues | Number | ExpiringNumber | Arguments
            | Deadline | OptionalDeadline | OtherDatabase | Elements | Element | MovedElement
            | Members | MovedMember | Fields | Field | ExpiringFields | FieldDeadlines
            | ScoredMembers | PlacedMembers | Less | ListEnds | ListPlaces | Entry
            | LessEntries | Groups | Deleted | DeletedString | DeletedIf | Database | All
            | Snapshot | Tables | Family | Root | Stage | Stages | Expired | Evicted | Units
            | Operations | Definition | Index | Indexed => {
                return Made::default();
            }
        };
        let is_ranked = matches!(spec.space, ZSetOfAll | ZSetOfLeast | ZSetOfFirst);
        let Some(Source { len, bytes, is_set }) = source else { return Made::default() };
        let ty = if is_ranked { Type::ZSet } else { Type::Set };
        let scores = if is_ranked && is_set { len * SCORE_BYTES } else { 0 };
        let content_bytes = Store::cost(argv[1].len(), 0) + bytes + scores;
        let nodes = Store::demand_of_members(ty, 0, len);
        Made { content_bytes, demand: Demand::of_any_size(content_bytes).and(nodes) }
    }

    fn source(&self, db: Db, name: &[u8]) -> Source {
        // Damage is told by the command itself.
        let Some(record) = self.record(db, name) else {
            return Source { len: 0, bytes: 0, is_set: false };
        };
        let is_set = record.ty() == Type::Set;
        match self.store.view().tree(&record) {
            Some(tree) => Source { len: tree.len(), bytes: record.bytes(), is_set },
            None => {
                let len = Packed::of(&record).map_or(0, |packed| packed.len() as u64);
                Source { len, bytes: Self::unpacked_bytes(&record), is_set }
            }
        }
    }

    /// What SETRANGE puts between a string's end and what it writes.
    fn stretched(&self, op: &OpRef<'_>) -> Made {
        let argv = op.argv();
        let offset = argv.get(2).and_then(parse_u64).unwrap_or_default();
        let len = self.length(op, 3);
        // Farther than any string reaches is refused by the command: no key goes for it.
        if string::check_len(offset, len as usize).is_err() {
            return Made::default();
        }
        self.stretched_to(op, offset)
    }

    /// The room for making a command's first key a string of `len` bytes, if it is shorter.
    fn stretched_to(&self, op: &OpRef<'_>, len: u64) -> Made {
        let there = op.argv().get(1).and_then(|name| self.record(Db(op.db), name));
        let there = there.map_or(0, |record| record.bytes());
        let content_bytes = Store::cost(0, len).saturating_sub(there);
        Made { content_bytes, demand: Demand::of_any_size(content_bytes / 4 * 5) }
    }

    /// What BITOP makes.
    fn combined(&self, op: &OpRef<'_>) -> Made {
        let argv = op.argv();
        let records = argv.iter().skip(3).filter_map(|name| self.record(Db(op.db), name));
        let len = records.map(|record| record.value().len()).max().unwrap_or(0);
        let content_bytes = Store::cost(argv.get(2).map_or(0, <[u8]>::len), len);
        Made { content_bytes, demand: Demand::of_any_size(content_bytes / 4 * 5) }
    }

    /// The HyperLogLog that a command leaves.
    fn sketched(&self, op: &OpRef<'_>) -> Made {
        let argv = op.argv();
        let name = keys_of(op.command.spec(), argv).next().and_then(|at| argv.get(at));
        let name = name.unwrap_or_default();
        let record = self.record(Db(op.db), name);
        let (len, there) = record.map_or((0, 0), |record| (record.value().len(), record.bytes()));
        let elements = (op.command == CommandId::PfAdd).then(|| argv.len() as u64);
        // Few elements add little as a rule, though each may be the one that takes all the room.
        let expected = Store::cost(name.len(), hyperloglog::expected_bytes(len, elements));
        let whole = Store::cost(name.len(), hyperloglog::DENSE_BYTES as u64);
        let demand = Demand::of_any_size(whole / 4 * 5);
        Made { content_bytes: expected.saturating_sub(there), demand }
    }

    fn copied(&self, op: &OpRef<'_>, name: &[u8]) -> Made {
        let Some(record) = self.record(Db(op.db), name) else { return Made::default() };
        let to = op.argv().get(2).map_or(0, <[u8]>::len);
        let Some(tree) = self.store.view().tree(&record) else {
            let content_bytes = match record.ty() {
                Type::Json => Change::cost_of_whole(to, record.value().len()),
                _ => Store::cost(to, record.value().len()),
            };
            let demand = Demand::of_any_size(content_bytes / 4 * 5 + PIECE_BYTES);
            return Made { content_bytes, demand };
        };
        let content_bytes = Store::cost(to, 0) + record.bytes();
        Made { content_bytes, demand: anew(record.ty(), tree.len(), content_bytes) }
    }

    /// What RESTORE makes of its payload.
    fn restored(&self, op: &OpRef<'_>) -> Made {
        let argv = op.argv();
        let (Some(name), Some(given)) = (argv.get(1), argv.get(3)) else { return Made::default() };
        let staged = op.has_staged() && op.staged(3).is_some();
        let payload = match staged.then(|| self.record(Db::STAGE, given)) {
            None => Some(Cow::Borrowed(given)),
            Some(record) => record.and_then(|record| string::bytes(&record).ok()),
        };
        let payload = payload.unwrap_or_default();
        let content = payload.split_last_chunk::<{ payload::FOOTER_BYTES }>();
        // The command itself refuses a payload that cannot be restored.
        let survey = content.map(|(content, _)| Survey::of(content, self.limits(), &self.store));
        let survey = match survey {
            Some(Ok(survey)) => survey,
            // It unpacks to more than the limit, so its transaction cannot be done whole.
            Some(Err(Failure::Reply(WireError::OutOfMemory))) => {
                let most_bytes = Gauge::of_shard(&self.store).map_or(0, |it| it.ceiling_bytes());
                return Made { content_bytes: most_bytes.saturating_add(1), ..Made::default() };
            }
            _ => return Made::default(),
        };
        let content_bytes = survey.content_bytes(name.len());
        let demand = match survey.is_tree() {
            true => anew(survey.ty, survey.len, content_bytes),
            false => Demand::of_any_size(content_bytes / 4 * 5 + PIECE_BYTES),
        };
        Made { content_bytes, demand }
    }

    /// The data as an operation would read them, as far as that can be told before it is applied.
    pub(crate) fn reader_of(&self, op: &OpRef<'_>) -> ReadContext<'_> {
        let at = At { now_ms: self.store.clock_ms(), seed: 0 };
        let view = self.store.view();
        ReadContext::of_view(view, &self.recency, Db(op.db), &at, Hold::Call, Touch::Peek)
    }

    /// The sorted set that a search for positions stores. What makes no sense the command itself answers.
    fn nearby(&self, op: &OpRef<'_>) -> Made {
        match geo::stored_at_most(&mut self.reader_of(op), op.command, op.argv()) {
            Ok(Some((len, content_bytes))) => {
                Made { content_bytes, demand: anew(Type::ZSet, len, content_bytes) }
            }
            _ => Made::default(),
        }
    }

    /// The list that SORT stores.
    fn sorted(&self, op: &OpRef<'_>) -> Made {
        let argv = op.argv();
        if keys_of(op.command.spec(), argv).nth(1).is_none() {
            return Made::default();
        }
        let (len, bytes) = match sort::fetched(&mut self.reader_of(op), argv) {
            Ok(Some(fetched)) => fetched,
            // What makes no sense the command itself answers.
            _ => argv.get(1).map_or((0, 0), |name| {
                let source = self.source(Db(op.db), name);
                (source.len, source.bytes)
            }),
        };
        let content_bytes = Store::cost(argv.total_bytes(), 0) + Store::list_cost() + bytes;
        Made { content_bytes, demand: anew(Type::List, len, content_bytes) }
    }
}

/// What a collection of `len` elements takes that count as so many bytes, made at once.
fn anew(ty: Type, len: u64, content_bytes: u64) -> Demand {
    match ty {
        // Its chunks may be half full.
        Type::List | Type::Stream | Type::Json => {
            Demand::of_any_size(content_bytes.saturating_mul(2) + PIECE_BYTES)
        }
        _ => Demand::of_any_size(content_bytes).and(Store::demand_of_members(ty, 0, len)),
    }
}

/// Whether a collection with so many bytes of entries is still packed.
pub(crate) fn stays_packed(bytes: u64) -> bool {
    bytes <= PACKED_MAX as u64
}
