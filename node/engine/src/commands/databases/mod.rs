//! CAIRN.DB: commands on a whole database. Snapshots and branches are separately numbered databases
//! in the same family.

mod compare;
mod describe;
mod diff;
pub(crate) mod internal;
mod key_diff;
mod list;
mod merge;
mod merge_bases;
mod merge_indexes;
mod merge_units;
pub(crate) mod names;
pub(crate) mod settings;
mod snapshot_schedule;
mod snapshots_and_branches;
mod tenant_names;
pub(crate) mod tenants;
#[cfg(test)]
mod tests;

pub(super) use describe::{info, number, snapshots};
pub(super) use diff::diff;
pub(super) use key_diff::changes;
pub(super) use list::list;
pub(super) use merge::merge;
pub(super) use settings::set;
pub(super) use snapshots_and_branches::{adopt, branch, drop_one, forget, roll_back, snapshot};

use cairn_protocol::WireError;
use cairn_protocol::command::Args;
use cairn_protocol::number::parse_u64;
use cairn_protocol::resp::Writer;
use cairn_store::{Db, DbInfo, Role, View};

use crate::base::failure::{Failure, Outcome};

/// Default and maximum page size, in entries.
const COUNT_DEFAULT: u64 = 100;
const COUNT_MAX: u64 = 10_000;

/// Returns a database's snapshots, newest first.
fn snapshots_of(view: &View<'_>, db: Db) -> Outcome<Vec<(Db, DbInfo)>> {
    let mut all = view.with_same_owner(db)?;
    all.retain(|(_, info)| info.role == Role::Snapshot && info.origin == db.member());
    all.sort_unstable_by_key(|(db, info)| std::cmp::Reverse((info.created_ms, *db)));
    Ok(all)
}

/// Looks up a snapshot of `db` by name.
fn snapshot_named(view: &View<'_>, db: Db, name: &[u8]) -> Outcome<Db> {
    let found = snapshots_of(view, db)?.into_iter().find(|(_, info)| info.name == name);
    found.map(|(snapshot, _)| snapshot).ok_or_else(|| {
        let name = name[..name.len().min(64)].escape_ascii();
        custom_error(format!(
            "NOSUCHSNAPSHOT this database has no snapshot '{name}': CAIRN.DB SNAPSHOTS lists its \
             snapshots"
        ))
    })
}

fn custom_error(text: String) -> Failure {
    WireError::Custom(text).into()
}

/// Parses a non-negative integer that fits a RESP integer.
fn parse_unsigned(text: &[u8]) -> Outcome<u64> {
    let number = parse_u64(text).filter(|number| i64::try_from(*number).is_ok());
    Ok(number.ok_or(WireError::NotInteger)?)
}

/// Parses the optional COUNT, which must come last.
fn parse_count(args: &mut Args<'_>) -> Outcome<u64> {
    let count = args.keyword_with_value("COUNT").map_or(Ok(COUNT_DEFAULT), parse_unsigned)?;
    match args.is_empty() && count > 0 {
        true => Ok(count.min(COUNT_MAX)),
        false => Err(WireError::Syntax.into()),
    }
}

/// Writes one entry of a map reply.
fn field(w: &mut Writer<'_>, name: &str, value: u64) {
    w.bulk(name.as_bytes());
    w.int(i64::try_from(value).unwrap_or(i64::MAX));
}

fn bulk_or_null(w: &mut Writer<'_>, bytes: Option<&[u8]>) {
    match bytes {
        Some(bytes) => w.bulk(bytes),
        None => w.null(),
    }
}
