//! Selecting the database to compare against, and comparing two databases.

use cairn_protocol::command::Args;
use cairn_protocol::{WireError, database};
use cairn_store::{Db, DbInfo, Record, View};

use super::merge_indexes::definitions_of;
use super::{custom_error, merge_bases, snapshot_named};
use crate::base::failure::Outcome;
use crate::keyspace::ReadContext;
use crate::keyspace::database_rules::check_exists;
use crate::values::typed::same_value;

/// Tree nodes and keys visited per batch of a comparison.
const BATCH_STEPS: u64 = 1000;

/// Parses `SNAPSHOT name`, `DB db` or `BASE`.
pub(super) fn parse_comparison_target(cx: &ReadContext<'_>, args: &mut Args<'_>) -> Outcome<Db> {
    if let Some(name) = args.keyword_with_value("SNAPSHOT") {
        return snapshot_named(&cx.view, cx.db, name);
    }
    if args.keyword("BASE") {
        return Ok(base_of(&cx.view, cx.db)?.0);
    }
    let number = args.keyword_with_value("DB").ok_or(WireError::Syntax)?;
    require_exists(&cx.view, Db(database::parse(number, Db::CLASSIC)?))
}

/// Returns `db`, or an error if it is a deleted snapshot or branch.
pub(super) fn require_exists(view: &View<'_>, db: Db) -> Outcome<Db> {
    check_exists(view, db)?.map_or(Ok(db), |rejection| Err(rejection.into()))
}

fn base_of(view: &View<'_>, branch: Db) -> Outcome<(Db, DbInfo)> {
    let base = view.base_of(require_exists(view, branch)?)?;
    if base.as_ref().is_some_and(|(_, info)| info.used_ms == merge_bases::LOST) {
        return Err(custom_error(format!(
            "NOBASE the origin of branch {} was rolled back to before a merge, and it is unknown \
             which changes it lacks: compare them using CAIRN.DB DIFF with DB, or adopt all of the \
             branch with a plain CAIRN.DB ADOPT",
            branch.0
        )));
    }
    base.ok_or_else(|| {
        custom_error(format!(
            "NOBASE database {} is not a branch, or was created by a build that kept no merge \
             base: compare it using CAIRN.DB DIFF with DB, or adopt all of it with a plain \
             CAIRN.DB ADOPT",
            branch.0
        ))
    })
}

/// Returns the base of `branch`, which must be a branch of `origin`.
pub(super) fn base_between(view: &View<'_>, origin: Db, branch: Db) -> Outcome<Db> {
    let (base, info) = base_of(view, branch)?;
    match branch.relative(info.origin) {
        own if own == origin => Ok(base),
        Db(own) => Err(custom_error(format!(
            "ERR the branch {} was made from database {own}: send this command there",
            branch.0
        ))),
    }
}

/// Filters out an expired record.
pub(super) fn filter_live<'a>(
    cx: &ReadContext<'_>,
    record: Option<Record<'a>>,
) -> Outcome<Option<Record<'a>>> {
    Ok(match record {
        Some(record) if cx.exists(&record)? => Some(record),
        _ => None,
    })
}

/// Looks up an unexpired key in any database, without recording an access.
pub(super) fn peek_key<'a>(
    cx: &ReadContext<'a>,
    db: Db,
    name: &[u8],
) -> Outcome<Option<Record<'a>>> {
    filter_live(cx, cx.view.get(db, &cx.view.key(name))?)
}

/// Returns whether two keys differ in type, value or expiry time.
pub(super) fn differ<'a>(view: &View<'a>, new: &Record<'a>, old: &Record<'a>) -> Outcome<bool> {
    Ok(new.deadline_ms() != old.deadline_ms() || !same_value(view, new, old)?)
}

/// Whether any key or index differs between the current database and `other`.
pub(super) fn has_changed_since(cx: &ReadContext<'_>, other: Db) -> Outcome<bool> {
    let (view, mut cursor) = (cx.view, 0);
    loop {
        let mut found = Vec::new();
        cursor = view.differences(cx.db, (view, other), cursor, BATCH_STEPS, &mut |new, old| {
            found.push((new.copied(), old.copied()));
            Ok(true)
        })?;
        for (new, old) in found {
            match (filter_live(cx, new)?, filter_live(cx, old)?) {
                (None, None) => {}
                (Some(new), Some(old)) if !differ(&view, &new, &old)? => {}
                _ => return Ok(true),
            }
        }
        if cursor == 0 {
            return Ok(definitions_of(&view, cx.db)? != definitions_of(&view, other)?);
        }
    }
}
