//! Keys that were there before an index, or before some of its fields: they become documents in slices, which the leader
//! chooses and proposes while clients go on.

use cairn_protocol::command::CommandId;
use cairn_protocol::op::encode_op;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Db, View};

use super::catalogue;
use super::document::is_of;
use super::index::{State, number_of};
use crate::apply::Engine;
use crate::failure::{Failure, Outcome};
use crate::keyspace::WriteContext;

/// Keys that one slice looks at, whether the index covers them or not.
const SEEN_MAX: u64 = 5000;
/// Keys that one slice takes in...
const KEYS_MAX: usize = 128;
/// ... and bytes that they count as, but for the last.
const BYTES_MAX: u64 = 256 << 10;

/// Keys that an index is to take in next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Slice {
    db: Db,
    index: Vec<u8>,
    identity: u64,
    /// Where the next slice begins; 0 when this is the last.
    next: u64,
    seen: u64,
    keys: Vec<Vec<u8>>,
}

impl Slice {
    /// Appends the operation that has the keys taken in.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let numbers = [self.identity, self.next, self.seen].map(u64::to_le_bytes);
        let head = [&b"_index"[..], &self.index, numbers.as_flattened()];
        let argv: Vec<&[u8]> =
            head.into_iter().chain(self.keys.iter().map(Vec::as_slice)).collect();
        encode_op(out, CommandId::InternalIndex, self.db.0, Argv::from(&argv[..]));
    }
}

/// Whether an index of the database waits for keys.
pub(crate) fn waits(view: &View<'_>, db: Db) -> bool {
    let waits = |name: &Vec<u8>| {
        let state =
            catalogue::find(view, db, name).ok().and_then(|(_, tree)| State::of(&tree).ok());
        state.is_some_and(|state| state.looked_at != 0)
    };
    catalogue::indexes(view, db).unwrap_or_default().iter().any(waits)
}

impl Engine {
    /// The next keys to index, if any index waits for keys. Damage is reported by the commands that meet it.
    pub fn next_to_index(&self) -> Option<Slice> {
        if self.derived.is_empty() {
            return None;
        }
        Db::classic().find_map(|db| self.next_to_index_in(db))
    }

    /// The same in one database. Those from 16 on are due while their indexes wait.
    pub fn next_to_index_in(&self, db: Db) -> Option<Slice> {
        let names = catalogue::indexes(&self.store.view(), db).unwrap_or_default();
        names.into_iter().find_map(|name| self.slice_of(db, name).ok().flatten())
    }

    fn slice_of(&self, db: Db, name: Vec<u8>) -> Outcome<Option<Slice>> {
        let view = self.store.view();
        let (index, tree) = catalogue::find(&view, db, &name)?;
        let state = State::of(&tree)?;
        if state.looked_at == 0 {
            return Ok(None);
        }
        let (mut keys, mut seen, mut bytes) = (Vec::new(), 0, 0);
        let next = view.scan(db, state.cursor, &mut |record| {
            seen += 1;
            let key = record.key()?;
            if index.definition.covers(&key) && is_of(index.definition.source, record) {
                bytes += record.bytes();
                keys.push(key.into_owned());
            }
            Ok(seen < SEEN_MAX && keys.len() < KEYS_MAX && bytes < BYTES_MAX)
        })?;
        Ok(Some(Slice { db, index: name, identity: state.identity, next, seen, keys }))
    }
}

/// `_index index identity+next+seen key ...`
pub(crate) fn take_in(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let word = |at: usize| argv[2].get(8 * at..8 * at + 8).and_then(|word| word.try_into().ok());
    let numbers = [word(0), word(1), word(2)].map(|word| word.map(u64::from_le_bytes));
    let [Some(identity), Some(next), Some(seen)] = numbers else {
        return Err(Failure::reply("ERR a slice without its numbers"));
    };
    let view = cx.store.view();
    let Ok((index, tree)) = catalogue::find(&view, cx.db, &argv[1]) else {
        // It was dropped meanwhile.
        w.ok();
        return Ok(());
    };
    let mut state = State::of(&tree)?;
    if state.identity != identity || state.looked_at == 0 {
        w.ok();
        return Ok(());
    }
    let mut documents = Vec::new();
    for key in argv.iter().skip(3) {
        let is_left_out = index.definition.skips_existing && number_of(&tree, key)?.is_none();
        let record = view.get(cx.db, &view.key(key))?;
        let values = super::document::values(&index.definition, &view, record.as_ref())?;
        if !values.is_empty() && !is_left_out {
            documents.push((key, values));
        }
    }
    state.cursor = next;
    state.looked_at = if next == 0 { 0 } else { state.looked_at.saturating_add(seen) };
    cx.change_indexes(|store| {
        index.edit(store, |edit| {
            for (key, values) in &documents {
                index.take_in(edit, key, values)?;
            }
            let now = State::of(&edit.tree()?)?;
            let State { cursor, looked_at, .. } = state;
            edit.set_words(State { cursor, looked_at, ..now }.words())
        })
    })?;
    w.ok();
    Ok(())
}
