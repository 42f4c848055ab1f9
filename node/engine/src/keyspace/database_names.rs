//! Database names and the allocation of their numbers.
//!
//! Each hash slot has a *directory*: a system record with its names and its allocation counter. A
//! name's number maps to the name's slot, so the name and the database migrate together.
//!
//! Connections cache numbers, so no command removes a name, not even FORGET, FLUSHALL or a
//! rollback. Only a two-phase sweep does: it marks a name without a database as *vacant*, and
//! removes it if it is still vacant [`VACANT_MS`] later. The mark is cleared before a number is
//! used, so the number stays valid for at least that long. Numbers are never reused, so a stale one
//! is rejected instead of reaching another database's keys.

use std::borrow::Cow;

use cairn_protocol::database::{self, SERIALS, TENANT_MARK};
use cairn_protocol::database_name::{DatabaseName, NO_BRANCH, NO_SUCH_BRANCH, tenant_in};
use cairn_protocol::slot::{SlotId, slot_of};
use cairn_store::{Db, Role, Store, StoreError, View};

use crate::base::failure::{Failure, Outcome};
use crate::keyspace::system_records::{HAS_TENANTS, NAMES};
use crate::keyspace::{SYSTEM_RECORD_META, WriteContext};

/// How long a name is guaranteed to remain after it was last seen without the vacant mark.
pub const VACANT_MS: u64 = 5 * 60_000;
/// Maximum directory size. A directory is scanned and rewritten in full under the shard's lock.
const DIRECTORY_BYTES_MAX: usize = 64 << 10;
/// Directory header: the last sweep time (u64) and the last serial number assigned (u32).
const HEAD_BYTES: usize = 12;
/// The vacant flag in the u32 before each name. The lower bits hold the serial number, and the top
/// byte the name's length.
const VACANT: u32 = 1 << 23;

/// A directory entry, which maps a name to a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    /// The database name.
    pub name: &'a [u8],
    /// The database number assigned to the name.
    pub db: Db,
    /// Whether the name is marked as unused, so that the next sweep may remove it.
    pub is_vacant: bool,
}

/// One slot's database names, sorted by number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Directory<'a> {
    pub(crate) slot: SlotId,
    /// The encoded directory. Empty if the slot has never had a name.
    pub(crate) bytes: Cow<'a, [u8]>,
}

impl<'a> Directory<'a> {
    /// Loads a slot's directory.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`].
    pub fn of(view: &View<'a>, slot: SlotId) -> Result<Directory<'a>, StoreError> {
        let value = view.get(Db::STAGE, &view.key(&record_name(slot)))?.map(|it| it.value());
        let bytes = match value.as_ref().map(|value| (value, value.as_inline())) {
            None => Cow::default(),
            Some((_, Some(bytes))) => Cow::Borrowed(bytes),
            Some((value, None)) => Cow::Owned(value.to_vec()?),
        };
        Ok(Directory { slot, bytes })
    }

    /// Encodes the empty directory that replaces a lost one, after shards were discarded `discards`
    /// times. Connections and tenants may still hold its numbers, which must not come to mean other
    /// databases. Its counter is unknown, so numbering continues far beyond the likely value.
    pub fn replacement(discards: u32) -> Vec<u8> {
        const STRIDE: u32 = 1024;
        let last_serial = (1 + discards % (SERIALS.end / 2 / STRIDE)) * STRIDE;
        [&0u64.to_le_bytes()[..], &last_serial.to_le_bytes()].concat()
    }

    /// Returns the entry for `name`.
    pub fn named(&self, name: &[u8]) -> Option<Entry<'_>> {
        // Names often share a prefix, so compare the last byte first.
        self.entries().find(|entry| entry.name.last() == name.last() && entry.name == name)
    }

    /// Returns the entry for `db`'s family.
    pub(crate) fn numbered(&self, db: Db) -> Option<Entry<'_>> {
        self.entries().find(|entry| entry.db == db.family())
    }

    /// Iterates over the entries.
    pub fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        let mut rest = self.bytes.get(HEAD_BYTES..).unwrap_or_default();
        std::iter::from_fn(move || {
            let (head, behind) = rest.split_first_chunk()?;
            let word = u32::from_le_bytes(*head);
            let (name, behind) = behind.split_at_checked((word >> 24) as usize)?;
            rest = behind;
            let db = Db(database::allocated(self.slot, word % VACANT));
            Some(Entry { name, db, is_vacant: word & VACANT != 0 })
        })
    }

    fn swept_ms(&self) -> u64 {
        self.bytes.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
    }

    fn last_serial(&self) -> u32 {
        let bytes = self.bytes.get(size_of::<u64>()..).and_then(<[u8]>::first_chunk);
        bytes.map_or(0, |bytes| u32::from_le_bytes(*bytes))
    }

    /// Builds a directory for the same slot with new contents.
    fn with<'e>(
        &self,
        swept_ms: u64,
        last_serial: u32,
        entries: impl IntoIterator<Item = Entry<'e>>,
    ) -> Directory<'static> {
        let mut bytes = Vec::with_capacity(self.bytes.len());
        bytes.extend(swept_ms.to_le_bytes().into_iter().chain(last_serial.to_le_bytes()));
        for Entry { name, db, is_vacant } in entries {
            let mark = if is_vacant { VACANT } else { 0 };
            bytes.extend((database::serial(db.0) | mark | (name.len() as u32) << 24).to_le_bytes());
            bytes.extend_from_slice(name);
        }
        Directory { slot: self.slot, bytes: bytes.into() }
    }

    /// Returns a copy with `name` added, and the number assigned to it.
    pub(crate) fn allocate(&self, name: &[u8]) -> Outcome<(Directory<'static>, Db)> {
        let serial = self.last_serial().saturating_add(1);
        if !SERIALS.contains(&serial) {
            return Err(Failure::reply(
                "NAMELIMIT the hash slot of this name has run out of database numbers, which are \
                 never reused: choose another name",
            ));
        }
        let mark = tenant_in(name).map_or(0, |_| TENANT_MARK);
        let new =
            Entry { name, db: Db(database::allocated(self.slot, serial | mark)), is_vacant: false };
        let longer = self.with(self.swept_ms(), serial, self.entries().chain([new]));
        if longer.bytes.len() > DIRECTORY_BYTES_MAX {
            return Err(Failure::reply(
                "NAMELIMIT the hash slot of this name has reached its limit of names: choose \
                 another name, or forget databases",
            ));
        }
        Ok((longer, new.db))
    }

    /// Returns a copy without the name of `db`.
    pub(crate) fn without(&self, db: Db) -> Directory<'static> {
        self.with(self.swept_ms(), self.last_serial(), self.entries().filter(|it| it.db != db))
    }

    /// Returns a copy with the vacant mark of `db` cleared.
    pub(crate) fn unmarked(&self, db: Db) -> Directory<'static> {
        let entries =
            self.entries().map(|it| Entry { is_vacant: it.is_vacant && it.db != db, ..it });
        self.with(self.swept_ms(), self.last_serial(), entries)
    }
}

/// Returns a slot's directory after a sweep at `now_ms`, or `None` if it would be unchanged.
///
/// # Errors
/// [`StoreError::Corrupt`].
pub fn swept(
    store: &Store,
    slot: SlotId,
    now_ms: u64,
) -> Result<Option<Directory<'static>>, StoreError> {
    let view = store.view();
    let directory = Directory::of(&view, slot)?;
    if directory.entries().next().is_none() || now_ms.abs_diff(directory.swept_ms()) < VACANT_MS {
        return Ok(None);
    }
    // Keep the names of databases that a rollback of all data could restore.
    let snapshots = store.snapshots()?.into_iter().map(|it| store.pin_snapshot(&it.name));
    let snapshots = snapshots.collect::<Result<Vec<_>, _>>()?;
    let mut kept = Vec::new();
    for entry in directory.entries() {
        let mut is_vacant =
            database::tenant(entry.db.0).is_none() && view.role(entry.db)?.is_none();
        for snapshot in snapshots.iter().flatten() {
            is_vacant = is_vacant && snapshot.view().role(entry.db)?.is_none();
        }
        kept.extend((!is_vacant || !entry.is_vacant).then_some(Entry { is_vacant, ..entry }));
    }
    let is_same = directory.entries().eq(kept.iter().copied());
    Ok((!is_same).then(|| directory.with(now_ms, directory.last_serial(), kept)))
}

/// Resolves a name, even a vacant one. Corruption is left for the scrubber to report.
pub fn number_of(view: &View<'_>, name: &[u8]) -> Option<Db> {
    Directory::of(view, slot_of(name)).ok()?.named(name).map(|entry| entry.db)
}

/// Returns the name of `db`'s family, if it has one.
///
/// # Errors
/// [`StoreError::Corrupt`].
pub fn name_of(view: &View<'_>, db: Db) -> Result<Option<Vec<u8>>, StoreError> {
    if !database::is_allocated(db.0) {
        return Ok(None);
    }
    Ok(Directory::of(view, database::slot(db.0))?.numbered(db).map(|entry| entry.name.to_vec()))
}

/// Returns the name by which an operator selects `db`'s [owner](View::owner), if it has one.
///
/// # Errors
/// [`StoreError::Corrupt`].
pub fn owner_name(view: &View<'_>, db: Db) -> Result<Option<Vec<u8>>, StoreError> {
    let (family, owner) = (name_of(view, db)?, view.owner(db)?);
    if owner.member() == 0 {
        return Ok(family);
    }
    Ok(family.zip(view.db_info(owner)?).map(|(tenant, it)| [&tenant[..], b":", &it.name].concat()))
}

/// Resolves a name on this shard, for a user with this home whose selected database is `current`.
pub fn find(view: &View<'_>, name: DatabaseName<'_>, home: Option<u64>, current: Db) -> Option<Db> {
    let name = name.in_home(home);
    let mut db =
        name.start(home, current.0).map_or_else(|it| number_of(view, it), |it| Some(Db(it)))?;
    if let Some(database) = name.database {
        db = view.named_database(db, database).ok()??;
    }
    name.branch.map_or(Some(db), |branch| branch_named(view, db, branch).ok()?)
}

/// Returns the branch called `name` that has the same owner as `db`.
pub(crate) fn branch_named(view: &View<'_>, db: Db, name: &[u8]) -> Result<Option<Db>, StoreError> {
    let mut family = view.with_same_owner(db)?.into_iter();
    Ok(family.find(|(_, it)| it.role == Role::Branch && it.name == name).map(|(branch, _)| branch))
}

/// Returns the named branch, or else a sentinel number that every command rejects.
pub(crate) fn branch_or_none(view: &View<'_>, db: Db, name: &[u8]) -> Outcome<Db> {
    let none = db.relative(NO_BRANCH);
    match branch_named(view, db, name)? {
        Some(branch) => Ok(branch),
        // Before engine version 4, the sentinel number could be assigned to a real snapshot or
        // branch.
        None if view.role(none)?.is_some() => Err(NO_SUCH_BRANCH.into()),
        None => Ok(none),
    }
}

/// Returns the name of the system record that holds a slot's directory.
pub(crate) fn record_name(slot: SlotId) -> [u8; NAMES.len() + 2] {
    let mut name = [0; NAMES.len() + 2];
    name[..NAMES.len()].copy_from_slice(NAMES);
    name[NAMES.len()..].copy_from_slice(&slot.get().to_le_bytes());
    name
}

impl WriteContext<'_> {
    /// Writes a directory.
    pub(crate) fn put_directory(&mut self, directory: &Directory<'_>) -> Outcome {
        if directory.entries().any(|entry| entry.db.belongs_to_tenant()) {
            self.store.put_record(&self.store.key(HAS_TENANTS), SYSTEM_RECORD_META, b"")?;
        }
        let name = record_name(directory.slot);
        let key = self.store.key(&name);
        self.admission.reset_headroom();
        Ok(self.store.put_record(&key, SYSTEM_RECORD_META, &directory.bytes)?)
    }

    /// Refuses a new name while the shard is at its memory limit.
    pub(crate) fn admit_name(&self) -> Outcome {
        match self.admission.gauge(&self.store) {
            Some(shard) if shard.is_full() => Err(shard.oom_error().into()),
            _ => Ok(()),
        }
    }
}
