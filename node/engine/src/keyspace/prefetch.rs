//! Prefetching, so that the cache misses of several commands overlap.

use arrayvec::ArrayVec;
use cairn_protocol::command::Spec;
use cairn_protocol::command::spec::Begin;
use cairn_protocol::resp::Argv;
use cairn_store::{Db, Key, View};

use crate::observe::recency::{Recency, db_scoped_hash};

/// Number of commands or keys prefetched together.
pub const PREFETCH_WINDOW: usize = 16;

/// A batch of keys to prefetch. Keys beyond [`PREFETCH_WINDOW`] are ignored.
#[derive(Debug, Default)]
pub struct Prefetch<'k> {
    keys: ArrayVec<(Db, Key<'k>), PREFETCH_WINDOW>,
}

impl<'k> Extend<(Db, Key<'k>)> for Prefetch<'k> {
    #[inline(always)]
    fn extend<I: IntoIterator<Item = (Db, Key<'k>)>>(&mut self, keys: I) {
        for key in keys.into_iter().take(self.keys.remaining_capacity()) {
            self.keys.push(key);
        }
    }
}

impl<'k> Prefetch<'k> {
    /// Prefetches the keys. A single key is skipped, since it has nothing to overlap with.
    #[inline]
    pub fn fetch(&self, view: View<'_>, recency: &Recency) {
        if self.keys.len() > 1 {
            fetch(self.keys(), view, recency);
        }
    }

    /// Returns the keys collected so far.
    #[inline]
    pub(crate) fn keys(&self) -> &[(Db, Key<'k>)] {
        &self.keys
    }
}

/// Prefetches the memory that commands on `keys` will access.
pub(crate) fn fetch(keys: &[(Db, Key<'_>)], view: View<'_>, recency: &Recency) {
    keys.iter().for_each(|(db, key)| recency.prefetch(db_scoped_hash(*db, key.hash)));
    view.prefetch(keys);
}

/// Prefetches up to [`PREFETCH_WINDOW`] keys of database 0, each from its own shard.
pub fn prefetch_across_shards<'a>(keys: impl Iterator<Item = (View<'a>, &'a Recency, Key<'a>)>) {
    View::prefetch_among(keys.map(|(view, recency, key)| {
        recency.prefetch(db_scoped_hash(Db(0), key.hash));
        (view, Db(0), key)
    }));
}

/// A collection's database and key, and the member that a command accesses.
pub type Member<'a> = (Db, Key<'a>, &'a [u8]);

/// Returns the member that a command accesses, if any, given its first key.
#[inline]
pub fn member_of<'a>(
    spec: &'static Spec,
    argv: Argv<'a>,
    (db, key): (Db, Key<'a>),
) -> Option<Member<'a>> {
    let position = usize::from(spec.member);
    if position == 0 { None } else { Some((db, key, argv.get(position)?)) }
}

/// Prefetches members that consecutive commands access in the same collection. A single member is
/// skipped, since it has nothing to overlap with.
pub fn fetch_members<'a>(view: View<'_>, members: impl Iterator<Item = Member<'a>>) {
    let mut members = members.peekable();
    while let Some((db, key, name)) = members.next() {
        let (mut names, mut count) = ([name; PREFETCH_WINDOW], 1);
        let is_of_it = |next: &Member<'_>| (next.0, next.1.hash) == (db, key.hash);
        while count < PREFETCH_WINDOW
            && let Some((_, _, name)) = members.next_if(is_of_it)
        {
            names[count] = name;
            count += 1;
        }
        if count > 1 {
            view.prefetch_members(db, &key, &names[..count]);
        }
    }
}

/// Returns a command's first key, if the command table gives it a fixed position.
#[inline]
pub fn first_key<'a>(spec: &Spec, argv: Argv<'a>) -> Option<&'a [u8]> {
    match spec.keys.first()?.begin {
        Begin::Index(position) => argv.get(position.into()),
        Begin::Keyword { .. } | Begin::SortStore | Begin::GeoStore { .. } | Begin::Unknown => None,
    }
}
