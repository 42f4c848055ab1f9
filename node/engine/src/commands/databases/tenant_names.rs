//! `_name` and `_names` in a tenant's family: resolving and creating its named databases.

use cairn_protocol::WireError;
use cairn_protocol::database_name::is_creatable;
use cairn_store::{Db, DbInfo, View};

use super::custom_error;
use super::snapshots_and_branches::{TENANT_MEMBERS_MAX, allocate_member};
use crate::base::failure::Outcome;
use crate::keyspace::WriteContext;
use crate::keyspace::database_rules::check_exists;
use crate::keyspace::tenant_databases::is_vacant;

/// The quota that a tenant needs for each database. Root blocks are not charged, so this bounds
/// them to a small part of it.
const QUOTA_BYTES_PER_DATABASE: u64 = 2 << 10;

/// Returns the database of a name, and whether it is vacant. An empty name means `db` itself.
pub(super) fn find(view: &View<'_>, db: Db, name: &[u8]) -> Outcome<Option<(Db, bool)>> {
    let found = if name.is_empty() { Some(db) } else { view.named_database(db, name)? };
    let Some(db) = found else { return Ok(None) };
    Ok(Some((db, view.db_info(db)?.is_some_and(|info| is_vacant(&info)))))
}

/// Returns the database of a name, after creating it or clearing its vacant mark.
pub(super) fn assign(cx: &mut WriteContext<'_>, name: &[u8]) -> Outcome<Db> {
    let (db, info) = match find(&cx.store.view(), cx.db, name)? {
        Some((db, false)) => return Ok(db),
        Some((db, true)) => (db, cx.db_meta(db)?),
        None if is_creatable(name) => {
            admit(cx)?;
            let db = allocate_member(cx, cx.db, 0)?;
            (db, DbInfo { name: name.to_vec(), next_member: db.member(), ..DbInfo::default() })
        }
        None => return Err(WireError::Syntax.into()),
    };
    cx.renew_named_database(db, info).map(|()| db)
}

fn admit(cx: &WriteContext<'_>) -> Outcome {
    let (view, tenant) = (cx.store.view(), cx.db.family());
    check_exists(&view, tenant)?.map_or(Ok(()), Err)?;
    let max = match cx.db_meta(tenant)?.rules.limit_bytes {
        0 => TENANT_MEMBERS_MAX,
        limit_bytes => TENANT_MEMBERS_MAX.min(limit_bytes / QUOTA_BYTES_PER_DATABASE),
    };
    if view.relatives(tenant)?.0 >= max {
        let remedy = if max < TENANT_MEMBERS_MAX { ", or have its MAXMEMORY raised" } else { "" };
        return Err(custom_error(format!(
            "NAMELIMIT this tenant can have {max} databases, snapshots and branches: delete \
             some{remedy}. An empty database counts for about 15 minutes"
        )));
    }
    cx.admit_name()
}
