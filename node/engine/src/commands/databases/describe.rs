//! Commands that describe databases. None of them counts as an access.

use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Db, DbInfo, Role, StoreError, View};

use super::{field, snapshot_named, snapshots_of};
use crate::base::failure::Outcome;
use crate::keyspace::ReadContext;
use crate::keyspace::database_names::owner_name;
use crate::keyspace::database_rules::check_exists;
use crate::keyspace::key_counts::KeyCounts;
use crate::keyspace::policies::Policy;
use crate::keyspace::tenants::quota_usage_bytes;

/// Writes the start of the map that describes a database. The caller adds `more` fields.
pub(super) fn describe(view: &View<'_>, db: Db, now_ms: u64, more: usize, w: &mut Writer<'_>) {
    w.map(3 + more);
    field(w, "db", db.0);
    field(w, "keys", KeyCounts::of(view, db, now_ms).keys);
    field(w, "bytes", view.bytes_with_derived(db));
}

/// Writes the database's kind, last access time and TTL.
pub(super) fn describe_use(info: &DbInfo, w: &mut Writer<'_>) {
    w.bulk(b"kind");
    w.bulk(match info.role {
        Role::Plain => b"database",
        Role::Branch => b"branch",
        Role::Snapshot | Role::Base => b"snapshot",
    });
    field(w, "used-ms", info.used_ms);
    field(w, "ttl-ms", info.rules.ttl_ms);
}

/// Returns the fully qualified name of a database or branch, which any client can select.
pub(super) fn qualified_name(
    view: &View<'_>,
    db: Db,
    info: &DbInfo,
) -> Result<Option<Vec<u8>>, StoreError> {
    if view.owner(db)? == db {
        return owner_name(view, db);
    }
    if info.role != Role::Branch || info.name.is_empty() {
        return Ok(None);
    }
    let family = owner_name(view, db)?.unwrap_or_else(|| db.family().0.to_string().into_bytes());
    Ok(Some([&family[..], b"/", &info.name].concat()))
}

/// CAIRN.DB NUMBER name
pub(crate) fn number(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    w.int(snapshot_named(&cx.view, cx.db, &argv[2])?.0 as i64);
    Ok(())
}

/// CAIRN.DB SNAPSHOTS
pub(crate) fn snapshots(cx: &mut ReadContext<'_>, _argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let all = snapshots_of(&cx.view, cx.db)?;
    w.array(all.len());
    for (db, info) in &all {
        describe(&cx.view.with_cached_db(*db), *db, cx.now_ms, 2, w);
        w.bulk(b"name");
        w.bulk(&info.name);
        field(w, "made-ms", info.created_ms);
    }
    Ok(())
}

/// CAIRN.DB INFO
pub(crate) fn info(cx: &mut ReadContext<'_>, _argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (view, db) = (&cx.view, cx.db);
    let (info, family) = (view.db_info(db)?.unwrap_or_default(), view.with_same_owner(db)?);
    let rules = view.db_info(db.family())?.unwrap_or_default().rules;
    let policy = Policy::of(view, db)?;
    let is_tenant = db.belongs_to_tenant() && db.member() == 0;
    let named = if is_tenant { view.named_databases(db)? } else { Vec::new() };
    // Only protected families, and tenants with named databases, get another field.
    let extra = match view.owner(db)? {
        _ if policy.is_protected() => Some(("protected", 1)),
        owner if owner.member() > 0 => Some(("owner", owner.0)),
        _ if named.is_empty() => None,
        _ => Some(("named-keys", named.iter().map(|(db, _)| view.len(*db)).sum())),
    };
    describe(view, db, cx.now_ms, 18 + usize::from(extra.is_some()), w);
    describe_use(&info, w);
    field(w, "origin", if info.role == Role::Plain { db } else { db.relative(info.origin) }.0);
    field(w, "family-bytes", quota_usage_bytes(view, db)?);
    field(w, "maxmemory", policy.limit_bytes);
    w.bulk(b"policy");
    w.bulk(policy.eviction().name().as_bytes());
    field(w, "keep", rules.keep.into());
    w.bulk(b"branches-max");
    w.int(i64::from(rules.branches_below) - 1);
    let of_role = |role| family.iter().filter(move |(_, info)| info.role == role);
    let own = of_role(Role::Snapshot).filter(|(_, info)| info.origin == db.member());
    field(w, "snapshots", own.count() as u64);
    w.bulk(b"branches");
    w.array(of_role(Role::Branch).count());
    of_role(Role::Branch).for_each(|(branch, _)| w.int(branch.0 as i64));
    w.bulk(b"name");
    // Released clients do not accept a null name.
    w.bulk(&qualified_name(view, db, &info)?.unwrap_or_default());
    w.bulk(b"branch-names");
    w.array(of_role(Role::Branch).count());
    of_role(Role::Branch).for_each(|(_, branch)| w.bulk(&branch.name));
    field(w, "schedule-seconds", info.rules.schedule.seconds.into());
    field(w, "schedule-keep", info.rules.schedule.keep.into());
    field(w, "made-ms", info.created_ms);
    let base = view.base_of(db)?.map(|(_, base)| base);
    w.bulk(b"merges-into");
    w.int(match base.as_ref().map(|base| db.relative(base.origin)) {
        Some(origin) if check_exists(view, origin)?.is_none() => origin.0 as i64,
        _ => -1,
    });
    field(w, "base-ms", base.map_or(0, |base| base.created_ms));
    if let Some((name, value)) = extra {
        field(w, name, value);
    }
    Ok(())
}
