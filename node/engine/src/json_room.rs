//! Upper bounds on the room that writes to JSON documents take in the pool, computed before they are proposed.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use cairn_protocol::command::CommandId;
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::Argv;
use cairn_store::{Db, Demand, Record, Store};

use crate::added::Made;
use crate::apply::Engine;
use crate::commands::json::length_after;
use crate::data::json::{
    BYTES_MAX, Change, DEPTH_MAX, Document, Kind, PART_BYTES, PART_BYTES_MIN, Parsed, Path,
    SizeBound, Turn, UNPACKED_BYTES_MAX, WHOLE_BYTES_MAX, parse,
};

/// Header and fields in a block beside key and document.
const BESIDE_BYTES: u64 = 96;
/// The bytes by which a head or a number grows, and those that a name takes beside its text.
const HEAD_BYTES: u64 = 9;
/// The bytes that a part takes in the chunks of its list.
const POINTER_BYTES: u64 = 16;
/// Elements so short that they lie in those chunks themselves: the lengths, and the last part.
const SHORT_PARTS_BYTES: u64 = 2 << 10;

/// A key that a command writes to: the positions of its arguments.
struct Target<'a> {
    key: usize,
    path_at: usize,
    /// The path, unless it was staged.
    path: &'a [u8],
    values: Range<usize>,
}

fn targets(command: CommandId, argv: Argv<'_>) -> impl Iterator<Item = Target<'_>> {
    use CommandId as Id;
    let (len, count) = (argv.len(), if command == Id::JsonMSet { argv.len() / 3 } else { 1 });
    (0..count).map(move |number| {
        let key = 1 + 3 * number;
        let is_format = argv.get(2).is_some_and(|word| word.eq_ignore_ascii_case(b"FORMAT"));
        let (path, values) = match command {
            Id::JsonSet | Id::JsonMSet | Id::JsonMerge => (key + 1, key + 2..key + 3),
            Id::JsonStrAppend if len == 3 => (len, 2..3),
            Id::JsonStrAppend => (2, 3..4),
            Id::JsonArrAppend => (2, 3..len),
            Id::JsonArrInsert => (2, 4..len),
            Id::JsonArrPop if is_format && len > 3 => (4, 0..0),
            _ => (2, 0..0),
        };
        Target { key, path_at: path, path: argv.get(path).unwrap_or(b"."), values }
    })
}

/// For each key into which an operation puts a value, a document that has nothing but this value at its place. None
/// where the arguments alone do not tell that.
pub(crate) fn given_documents<'a>(op: &'a OpRef<'_>) -> BTreeMap<&'a [u8], Option<Parsed>> {
    use CommandId as Id;
    let (argv, mut given) = (op.argv(), BTreeMap::new());
    if op.has_staged() || !matches!(op.command, Id::JsonSet | Id::JsonMSet | Id::JsonMerge) {
        return given;
    }
    for target in targets(op.command, argv) {
        let (Some(name), Some(text)) = (argv.get(target.key), argv.get(target.values.start)) else {
            continue;
        };
        given
            .entry(name)
            .and_modify(|twice| *twice = None)
            .or_insert_with(|| at_its_place(target.path, text));
    }
    given
}

fn at_its_place(path: &[u8], text: &[u8]) -> Option<Parsed> {
    let mut path = Path::parse(path).ok().filter(|path| path.len() <= DEPTH_MAX)?;
    let (mut opening, closing) = (Vec::new(), vec![b'}'; path.len()]);
    while !path.is_root() {
        let (before, Turn::Name(name)) = path.split_last()? else { return None };
        opening = [b"{\"", name, b"\":", &opening].concat();
        path = before;
    }
    parse(&[&opening, text, &closing].concat(), None).ok()
}

/// Whether a command sets or deletes whole documents, so that its arguments say all about its cost.
pub(crate) fn names_whole_documents(command: CommandId, argv: Argv<'_>) -> bool {
    is_for_whole(command) && targets(command, argv).all(|target| Path::spells_root(target.path))
}

fn is_for_whole(command: CommandId) -> bool {
    use CommandId as Id;
    matches!(command, Id::JsonSet | Id::JsonMSet | Id::JsonDel | Id::JsonForget)
}

/// How often a write may go through its documents, roughly: with several matches, each may get all its values.
pub(crate) fn passes(op: &OpRef<'_>) -> u64 {
    let is_single =
        |target: Target<'_>| Path::parse(target.path).is_ok_and(|path| path.is_single());
    if targets(op.command, op.argv()).all(is_single) {
        1
    } else {
        op.argv().total_bytes() as u64 / 8
    }
}

/// Where a path leads.
#[derive(Clone, Copy)]
struct Reach {
    matches: u64,
    /// The containers around each match, and the match itself: their heads may change.
    heads: u64,
    /// Matches that may unpack an array.
    packed: u64,
}

impl Engine {
    /// The documents that an operation writes, or the parts of them.
    pub(crate) fn made_of_documents(&self, op: &OpRef<'_>) -> Made {
        let mut by_key = BTreeMap::<&[u8], Vec<Target<'_>>>::new();
        for target in targets(op.command, op.argv()) {
            by_key.entry(op.argv().get(target.key).unwrap_or_default()).or_default().push(target);
        }
        by_key.into_iter().fold(Made::default(), |all, (name, targets)| {
            let made = match &targets[..] {
                [target] => self.made_at(op, name, target),
                _ => self.made_by_several(op, name, &targets),
            };
            Made {
                content_bytes: all.content_bytes.saturating_add(made.content_bytes),
                demand: all.demand.and(made.demand),
            }
        })
    }

    /// JSON.MSET writes a key whole that it names twice. Each path finds what the ones before have left, so they are
    /// tried.
    fn made_by_several(&self, op: &OpRef<'_>, name: &[u8], targets: &[Target<'_>]) -> Made {
        let record = self.record(Db(op.db), name);
        let stored = record.and_then(|record| Document::open(&self.store.view(), &record).ok()?);
        let sets = targets.iter().map(|target| {
            (self.argument(op, target.path_at), self.argument(op, target.values.start))
        });
        // The command itself tells why it fails.
        let len =
            length_after(stored.as_ref(), sets, self.store.has_fourth_engine()).unwrap_or(0) as u64;
        // If only one of them has a match, its parts may be short.
        whole(name.len(), len + len / 8)
    }

    fn made_at(&self, op: &OpRef<'_>, name: &[u8], target: &Target<'_>) -> Made {
        let sizes = target.values.clone().map(|at| self.size_of_value(op, at));
        let (bytes, values) = sizes.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
        let path = self.argument(op, target.path_at);
        let text = if target.path_at < op.argv().len() { &*path } else { target.path };
        if is_for_whole(op.command) && Path::spells_root(text) {
            return whole(name.len(), bytes);
        }
        // The command itself refuses a path that makes no sense.
        let Ok(path) = Path::parse(text) else { return Made::default() };
        let record = self.record(Db(op.db), name);
        let held = record.map_or(0, |record| record.bytes());
        let reach = self.reach(op.command, &path, record);
        let added = reach.matches.saturating_mul(bytes + text.len() as u64).min(BYTES_MAX as u64);
        let added = added + reach.heads * HEAD_BYTES;
        // Each member of a patch is a place of its own.
        let patched = if op.command == CommandId::JsonMerge { reach.matches * values } else { 0 };
        let places = reach.heads + patched + 1;
        let with_unpacked = |held: u64, arrays: u64| {
            let unpacked = (arrays * UNPACKED_BYTES_MAX as u64).min(HEAD_BYTES * held);
            changed(name.len(), held, (added + unpacked).min(BYTES_MAX as u64), places)
        };
        // A path into a key that is not there is for a document that an operation before this one makes.
        let most = if held == 0 && !path.is_root() { WHOLE_BYTES_MAX as u64 } else { held };
        let demand = with_unpacked(most, reach.packed).demand;
        // Keys are evicted for this estimate. It leaves out the one array that hardly ever is unpacked.
        let written = with_unpacked(held, reach.packed - 1).content_bytes;
        let is_replaced = record.is_some_and(|record| !record.value().is_tree());
        Made { content_bytes: written.saturating_sub(if is_replaced { held } else { 0 }), demand }
    }

    /// A path that names one place is not followed: what it finds may change before the operation is applied.
    fn reach(&self, command: CommandId, path: &Path, record: Option<Record<'_>>) -> Reach {
        let one = Reach { matches: 1, heads: path.len() as u64 + 1, packed: 1 };
        let Some(record) = record.filter(|_| !path.is_single()) else { return one };
        // Damage, and too much work, the command itself tells.
        let Ok(Some(document)) = Document::open(&self.store.view(), &record) else { return one };
        let Ok(Ok(nodes)) = document.root().map(|root| path.find(root)) else { return one };
        let kind = match command {
            CommandId::JsonArrAppend | CommandId::JsonArrInsert => Some(Kind::Array),
            CommandId::JsonStrAppend => Some(Kind::String),
            _ => None,
        };
        let changed = nodes.iter().filter(|node| kind.is_none_or(|kind| kind == node.kind()));
        changed.fold(one, |sum, node| Reach {
            matches: sum.matches + 1,
            heads: sum.heads + node.depth() as u64 + 1,
            packed: sum.packed + u64::from(node.is_packed()),
        })
    }

    /// An argument, or what was staged for it. Among very many arguments even a path may be staged.
    fn argument<'a>(&self, op: &OpRef<'a>, at: usize) -> Cow<'a, [u8]> {
        let Some(given) = op.argv().get(at) else { return Cow::default() };
        if !op.has_staged() || op.staged(at).is_none() {
            return Cow::Borrowed(given);
        }
        // Damage is told by the command itself.
        let staged = self.record(Db::STAGE, given).and_then(|record| record.value().to_vec().ok());
        Cow::Owned(staged.unwrap_or_default())
    }

    /// The bytes in the binary form of the text that is an argument, and the values in it: both at most.
    fn size_of_value(&self, op: &OpRef<'_>, at: usize) -> (u64, u64) {
        let (mut bound, text) = (SizeBound::default(), self.argument(op, at));
        bound.add(&text);
        // The bound is far too high for many short values. But with FPHA they may come to it.
        let is_loose = bound.bytes() > 2 * text.len() as u64 + 1024;
        let is_rounded = op.command == CommandId::JsonSet && op.argv().len() > 5;
        match is_loose && !is_rounded {
            true => {
                (parse(&text, None).map_or(0, |value| value.bytes.len() as u64), bound.values())
            }
            false => (bound.bytes(), bound.values()),
        }
    }
}

/// The data written for a document that counts as `held` bytes, grows by `growth`, and changes at so many places.
fn changed(key_len: usize, held: u64, growth: u64, places: u64) -> Made {
    // A place may lie across two parts, and have a third joined to them.
    let written = held.min(places.saturating_mul(3 * PART_BYTES as u64)) + growth;
    if held + growth <= WHOLE_BYTES_MAX as u64 {
        return whole(key_len, written);
    }
    let parts = (held + growth) / PART_BYTES_MIN as u64 + 1;
    // Each place may leave a part that is not full.
    let loose = places.min(parts) * BESIDE_BYTES + written / 8;
    let content_bytes = Change::cost_of_whole(key_len, written.max(WHOLE_BYTES_MAX as u64 + 1))
        + loose
        + Store::element_cost(2 * parts);
    let pointers = parts * POINTER_BYTES + SHORT_PARTS_BYTES;
    let list = Store::demand_of_places(pointers, places + written / PART_BYTES as u64);
    Made { content_bytes, demand: Demand::of_any_size(content_bytes).and(list) }
}

/// A document of at most so many bytes that is written whole.
fn whole(key_len: usize, len: u64) -> Made {
    let content_bytes = Change::cost_of_whole(key_len, len);
    let demand = match len <= WHOLE_BYTES_MAX as u64 && Store::holds_inline(key_len, len) {
        true => Demand::of_lengths(content_bytes, 0..=key_len as u64 + len + BESIDE_BYTES),
        false => {
            let pointers = (len / PART_BYTES as u64 + 1) * POINTER_BYTES + SHORT_PARTS_BYTES;
            Demand::of_any_size(content_bytes).and(Store::demand_of_places(pointers, u64::MAX))
        }
    };
    Made { content_bytes, demand }
}
