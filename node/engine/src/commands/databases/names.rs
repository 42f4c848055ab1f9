//! `_name` and `_names`: resolving database names to numbers, and updating the name directories.
//!
//! The operation's database selects the slot. An empty name means the name of that database's
//! family. In a tenant's database, the names are [that tenant's](super::tenant_names).

use cairn_protocol::command::CommandId;
use cairn_protocol::compat::Rule;
use cairn_protocol::op::encode_op;
use cairn_protocol::resp::{Argv, Writer};
use cairn_protocol::slot_map::Unit;
use cairn_protocol::{WireError, database, database_name};
use cairn_store::Db;

use super::tenant_names;
use crate::base::failure::Outcome;
use crate::keyspace::database_names::{Directory, Entry, branch_or_none, swept};
use crate::keyspace::ownership::UnitState;
use crate::keyspace::{ReadContext, WriteContext};

/// The reply for a name that has no database number assigned.
pub const UNKNOWN_NAME: i64 = 0;
/// The reply for a name that needs [`NamesChange::Assign`] before its number is used.
pub const VACANT_NAME: i64 = -1;

/// A change to one slot's name directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NamesChange<'a> {
    /// Assigns a number to the name unless it has one. Replies with the number.
    Assign(&'a [u8]),
    /// Marks names that have no database, and removes those already marked.
    Sweep,
    /// Imports a directory from another shard.
    Import(&'a [u8]),
}

impl NamesChange<'_> {
    /// Encodes the change as an operation on the slot of `db`, appending it to `out`.
    pub fn encode(self, out: &mut Vec<u8>, db: u64) {
        let argv: [&[u8]; 3] = match self {
            NamesChange::Assign(name) => [b"_names", b"give", name],
            NamesChange::Sweep => [b"_names", b"sweep", b""],
            NamesChange::Import(directory) => [b"_names", b"put", directory],
        };
        encode_op(out, CommandId::InternalNames, db, Argv::from(&argv));
    }
}

fn entry_of<'a>(directory: &'a Directory<'_>, db: Db, name: &[u8]) -> Option<Entry<'a>> {
    if name.is_empty() { directory.numbered(db) } else { directory.named(name) }
}

/// Replies with the database number of a name, or of a branch in the current family. Syntax: `_NAME
/// (name | /branch)`.
pub(crate) fn find(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    if cx.units.of(Unit::of_family(cx.db.0)) != UnitState::Owned {
        return Err(WireError::WrongShard.into());
    }
    if let Some(branch) = argv[1].strip_prefix(b"/") {
        w.int(branch_or_none(&cx.view, cx.db, branch)?.0 as i64);
        return Ok(());
    }
    let found = if cx.db.belongs_to_tenant() {
        tenant_names::find(&cx.view, cx.db, &argv[1])?
    } else {
        let directory = Directory::of(&cx.view, database::slot(cx.db.0))?;
        entry_of(&directory, cx.db, &argv[1]).map(|entry| (entry.db, entry.is_vacant))
    };
    w.int(match found {
        None => UNKNOWN_NAME,
        Some((_, true)) => VACANT_NAME,
        Some((db, false)) => db.0 as i64,
    });
    Ok(())
}

/// Applies a [`NamesChange`] to a slot's name directory. Syntax: `_NAMES change argument`.
pub(crate) fn change(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    if !cx.owns_unit && !cx.is_importing {
        return Err(WireError::WrongShard.into());
    }
    let slot = database::slot(cx.db.0);
    let is_of_tenant = cx.db.belongs_to_tenant() && cx.supports(Rule::TenantDatabases);
    let (changed, db) = match &argv[1] {
        b"give" if is_of_tenant => (None, Some(tenant_names::assign(cx, &argv[2])?)),
        b"sweep" if is_of_tenant => cx.sweep_named_databases().map(|()| (None, None))?,
        b"give" => assign_number(cx, &argv[2])?,
        b"sweep" => (swept(&cx.store, slot, cx.now_ms)?, None),
        b"put" => (Some(Directory { slot, bytes: argv[2].into() }), None),
        _ => return Err(WireError::Syntax.into()),
    };
    changed.iter().try_for_each(|directory| cx.put_directory(directory))?;
    w.int(db.map_or(UNKNOWN_NAME, |db| db.0 as i64));
    Ok(())
}

/// Returns the updated directory, if it changes, and the name's database.
fn assign_number(
    cx: &WriteContext<'_>,
    name: &[u8],
) -> Outcome<(Option<Directory<'static>>, Option<Db>)> {
    let directory = Directory::of(&cx.store.view(), database::slot(cx.db.0))?;
    if let Some(Entry { db, is_vacant, .. }) = entry_of(&directory, cx.db, name) {
        return Ok((is_vacant.then(|| directory.unmarked(db)), Some(db)));
    }
    let is_supported = cx.supports(Rule::ExtendedNames) || database_name::is_basic_name(name);
    if !is_supported || !database_name::is_valid_database_name(name) {
        return Ok((None, None));
    }
    if database_name::tenant_in(name).is_some() {
        return Err(WireError::Static(
            "NOSUCHDB a name that begins with @ belongs to a tenant, \
             and there is no such tenant: CAIRN.TENANT CREATE creates one",
        )
        .into());
    }
    cx.admit_name()?;
    directory.allocate(name).map(|(longer, db)| (Some(longer), Some(db)))
}
