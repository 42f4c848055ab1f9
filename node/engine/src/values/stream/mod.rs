//! Streams: entries by id, and what groups have read of them. Packed or in trees, one face.
//!
//! [`Stream`] reads, [`StreamEdit`] changes. What is packed has no groups: its first entry is what is
//! known of the stream as a whole, where that does not follow from the others.

pub(crate) mod bytes;
pub(crate) mod entry;
pub(crate) mod group;
pub(crate) mod id;
pub(crate) mod ledger;
pub(crate) mod producers;
mod progress;
pub(crate) mod readers;
pub(crate) mod serial;

use cairn_store::{Edit, Record, STREAM_WORDS, Sought, Store, Tree, Type, Value, View};

use self::bytes::{push_number, take_number};
use self::group::Groups;
use self::id::StreamId;
pub(crate) use self::progress::Progress;
use super::members::{Stop, require};
use super::packed::{Damage, Packed, PackedBuf};
use crate::base::failure::Outcome;
use crate::base::version::FOURTH_ENGINE;

/// Bytes that a packed stream keeps beside its entries, at most.
pub(crate) const TOTALS_BYTES: u64 = 50;

/// What is known of a stream as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Totals {
    /// The greatest id there ever was.
    pub(crate) last: StreamId,
    /// Entries that were ever added.
    pub(crate) added: u64,
    /// The greatest id that was deleted by itself.
    pub(crate) deleted: StreamId,
    pub(crate) groups: u64,
    /// The number that the next group gets.
    pub(crate) next_group: u64,
}

impl Totals {
    fn of_words(words: [u64; STREAM_WORDS]) -> Totals {
        let [ms, seq, added, deleted_ms, deleted_seq, groups, next_group] = words;
        let deleted = StreamId { ms: deleted_ms, seq: deleted_seq };
        Totals { last: StreamId { ms, seq }, added, deleted, groups, next_group }
    }

    fn words(&self) -> [u64; STREAM_WORDS] {
        let Totals { last, added, deleted, groups, next_group } = *self;
        [last.ms, last.seq, added, deleted.ms, deleted.seq, groups, next_group]
    }

    /// Those of a packed stream, from its first entry.
    fn unpack(mut bytes: &[u8], last: StreamId, len: u64) -> Option<Totals> {
        if bytes.is_empty() {
            return Some(Totals { last, added: len, ..Totals::default() });
        }
        let mut next = || take_number(&mut bytes);
        let last = StreamId { ms: next()?, seq: next()? };
        let added = next()?;
        let deleted = StreamId { ms: next()?, seq: next()? };
        Some(Totals { last, added, deleted, ..Totals::default() })
    }

    /// The first entry of a packed stream whose entries end with `last` and are so many.
    fn pack(&self, last: StreamId, len: u64) -> Vec<u8> {
        let mut out = Vec::new();
        if *self != (Totals { last, added: len, ..Totals::default() }) {
            self.words()[..5].iter().for_each(|word| push_number(&mut out, *word));
        }
        out
    }
}

/// A stream, to read.
pub(crate) enum Stream<'a> {
    Packed(Packed<'a>),
    Tree(Tree<'a>),
}

impl<'a> Stream<'a> {
    /// The stream at a key.
    pub(crate) fn of(view: &View<'a>, record: &Record<'a>) -> Outcome<Stream<'a>> {
        require(record, Type::Stream)?;
        Ok(match view.tree(record) {
            Some(tree) => Stream::Tree(tree),
            None => Stream::Packed(Packed::of(record)?),
        })
    }

    /// Entries.
    pub(crate) fn len(&self) -> u64 {
        match self {
            Stream::Packed(packed) => (packed.len() as u64).saturating_sub(1),
            Stream::Tree(tree) => tree.len(),
        }
    }

    pub(crate) fn totals(&self) -> cairn_store::Result<Totals> {
        let packed = match self {
            Stream::Tree(tree) => return Ok(Totals::of_words(tree.words()?)),
            Stream::Packed(packed) => packed,
        };
        let mut entries = packed.iter();
        let first = entries.next().unwrap_or(Err(entries.damage()))?;
        let last = match entries.last() {
            Some(entry) => entry::id_of(entry?)?,
            None => StreamId::default(),
        };
        Ok(Totals::unpack(first, last, self.len()).ok_or_else(|| packed.iter().damage())?)
    }

    /// Its groups; `None` while it is packed, and has none.
    pub(crate) fn groups(&self) -> Option<Groups<'a>> {
        match self {
            Stream::Packed(_) => None,
            Stream::Tree(tree) => Some(Groups(*tree)),
        }
    }

    /// Where the entry of that id stands, or the first behind it.
    pub(crate) fn seek(&self, id: StreamId) -> cairn_store::Result<Sought> {
        match self {
            Stream::Tree(tree) => tree.seek(|entry| Ok(entry::id_of(entry)?.cmp(&id))),
            Stream::Packed(packed) => {
                let mut place = 0;
                for entry in packed.iter().skip(1) {
                    let found = entry::id_of(entry?)?;
                    if found >= id {
                        return Ok(Sought { place, is_there: found == id });
                    }
                    place += 1;
                }
                Ok(Sought { place, is_there: false })
            }
        }
    }

    /// Shows `visit` up to `count` entries from a place on, or with `reverse` backwards, until it says
    /// `false`.
    pub(crate) fn walk(
        &self,
        from: u64,
        count: u64,
        reverse: bool,
        visit: &mut dyn FnMut(Value<'a>) -> cairn_store::Result<bool>,
    ) -> cairn_store::Result<()> {
        let mut left = count;
        if left == 0 || from >= self.len() {
            return Ok(());
        }
        let mut show = |entry| {
            left -= 1;
            Ok(visit(entry)? && left > 0)
        };
        let packed = match self {
            Stream::Tree(tree) => return tree.elements(from, reverse, &mut show),
            Stream::Packed(packed) => packed,
        };
        let entries: Vec<&[u8]> = packed.iter().skip(1).collect::<Result<_, Damage>>()?;
        let from = from as usize;
        let mut shown: Box<dyn Iterator<Item = &&[u8]>> = match reverse {
            false => Box::new(entries[from..].iter()),
            true => Box::new(entries[..=from].iter().rev()),
        };
        while let Some(entry) = shown.next()
            && show(Value::Inline(entry))?
        {}
        Ok(())
    }

    /// The id of the entry at a place; `None` behind the last.
    pub(crate) fn id_at(&self, place: u64) -> cairn_store::Result<Option<StreamId>> {
        let head = match self {
            Stream::Tree(tree) => tree.element(place)?.map(|entry| entry.head()).transpose()?,
            Stream::Packed(packed) => packed.iter().skip(1).nth(place as usize).transpose()?,
        };
        head.map(entry::id_of).transpose()
    }
}

/// A stream, to change.
pub(crate) enum StreamEdit<'e, 's> {
    Packed(&'e mut PackedBuf),
    Tree(&'e mut Edit<'s>),
}

impl StreamEdit<'_, '_> {
    /// What there is now, to read.
    pub(crate) fn stream(&self) -> Result<Stream<'_>, Stop> {
        Ok(match self {
            StreamEdit::Packed(buf) => Stream::Packed(buf.view()),
            StreamEdit::Tree(edit) => Stream::Tree(edit.tree()?),
        })
    }

    /// Its groups. There are none while it is packed, which ends here.
    pub(crate) fn groups(&self) -> Result<Groups<'_>, Stop> {
        self.stream()?.groups().ok_or(Stop::Outgrown)
    }

    /// Puts an entry behind the last.
    pub(crate) fn push(&mut self, entry: &[u8]) -> Result<(), Stop> {
        match self {
            StreamEdit::Packed(buf) => match buf.push(entry) {
                true => Ok(()),
                false => Err(Stop::Outgrown),
            },
            StreamEdit::Tree(edit) => Ok(edit.list_push_back(entry)?),
        }
    }

    /// Takes out `count` entries from a place on.
    pub(crate) fn remove(&mut self, from: u64, count: u64) -> Result<(), Stop> {
        match self {
            StreamEdit::Packed(buf) => {
                let spot = buf.spot(1 + from as usize)?;
                Ok(buf.remove(spot, count as usize)?)
            }
            StreamEdit::Tree(edit) => Ok(edit.list_remove(from, count)?),
        }
    }

    /// Takes out single entries, named by their places in ascending order.
    pub(crate) fn remove_each(&mut self, places: &[u64]) -> Result<(), Stop> {
        match self {
            StreamEdit::Packed(_) => places.iter().rev().try_for_each(|&at| self.remove(at, 1)),
            StreamEdit::Tree(edit) => Ok(edit.list_remove_each(places)?),
        }
    }

    /// To be called last: what is known as a whole depends on the entries while it is packed.
    pub(crate) fn set_totals(&mut self, totals: Totals) -> Result<(), Stop> {
        let buf = match self {
            StreamEdit::Packed(buf) => buf,
            StreamEdit::Tree(edit) => return Ok(edit.set_words(totals.words())?),
        };
        let len = (buf.len() as u64).saturating_sub(1);
        let last = match buf.view().iter().skip(1).last() {
            Some(entry) => entry::id_of(entry?)?,
            None => StreamId::default(),
        };
        let spot = buf.spot(0)?;
        match buf.replace(spot, &totals.pack(last, len))? {
            true => Ok(()),
            false => Err(Stop::Outgrown),
        }
    }

    /// Refuses a new name as engines before the fourth do: they count its prefix against the limit of a client's name.
    pub(crate) fn check_as_before(&self, version: u16, name: &[u8]) -> Result<(), Stop> {
        if version < FOURTH_ENGINE && matches!(self, StreamEdit::Tree(_)) {
            Store::check_name(name)?;
        }
        Ok(())
    }

    /// Puts something under a name; says whether there was nothing.
    pub(crate) fn put(&mut self, name: &[u8], value: &[u8]) -> Result<bool, Stop> {
        match self {
            StreamEdit::Packed(_) => Err(Stop::Outgrown),
            StreamEdit::Tree(edit) => Ok(edit.put_named(name, value)?),
        }
    }

    /// The same, unless something is there already.
    pub(crate) fn add(&mut self, name: &[u8], value: &[u8]) -> Result<bool, Stop> {
        match self {
            StreamEdit::Packed(_) => Err(Stop::Outgrown),
            StreamEdit::Tree(edit) => Ok(edit.add_named(name, value)?),
        }
    }

    /// Says that the stream keeps what older builds do not know.
    pub(crate) fn note_newer(&mut self) {
        if let StreamEdit::Tree(edit) = self {
            edit.note_newer_stream();
        }
    }

    /// Takes out what is under a name; says whether there was something.
    pub(crate) fn take(&mut self, name: &[u8]) -> Result<bool, Stop> {
        match self {
            StreamEdit::Packed(_) => Err(Stop::Outgrown),
            StreamEdit::Tree(edit) => Ok(edit.remove_named(name)?),
        }
    }

    /// Takes out what is under the names from the first to the second.
    pub(crate) fn take_between(&mut self, [from, to]: [Vec<u8>; 2]) -> Result<(), Stop> {
        match self {
            StreamEdit::Packed(_) => Err(Stop::Outgrown),
            StreamEdit::Tree(edit) => Ok(edit.remove_named_between(&from, &to)?),
        }
    }
}

/// A packed stream without entries.
pub(crate) fn empty() -> PackedBuf {
    let mut buf = PackedBuf::new();
    buf.push(&[]);
    buf
}

/// Moves what is packed into trees.
pub(crate) fn move_to_tree(buf: &PackedBuf, edit: &mut Edit<'_>) -> Outcome {
    edit.set_words(Stream::Packed(buf.view()).totals()?.words())?;
    for entry in buf.view().iter().skip(1) {
        edit.list_push_back(entry?)?;
    }
    Ok(())
}

/// What the entries of a packed stream count as in trees.
pub(crate) fn unpacked_cost(buf: &PackedBuf) -> Outcome<u64> {
    let mut entries = buf.view().iter().skip(1);
    entries.try_fold(0, |sum, entry| Ok(sum + Store::element_cost(entry?.len() as u64)))
}
