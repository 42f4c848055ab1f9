//! Commands that describe databases. None of them counts as a use.

use cairn_protocol::WireError;
use cairn_protocol::command::Args;
use cairn_protocol::number::{IntText, parse_u64};
use cairn_protocol::resp::{Argv, Writer};
use cairn_protocol::slot_map::Unit;
use cairn_store::databases::{cursor_of, unit_at};
use cairn_store::{Db, Facts, Role, View, cursor_at};

use super::{count, snapshot_named, snapshots_of};
use crate::base::failure::Outcome;
use crate::keyspace::ReadContext;
use crate::keyspace::census::Census;
use crate::keyspace::policy::EvictionPolicy;
use crate::keyspace::units::Holding;

/// Snapshots that a page passes over for each database that it may list.
const PASSED_OVER: u64 = 10;

fn field(w: &mut Writer<'_>, name: &str, value: u64) {
    w.bulk(name.as_bytes());
    w.int(i64::try_from(value).unwrap_or(i64::MAX));
}

/// Begins the map that describes a database; `more` fields follow.
fn describe(view: &View<'_>, db: Db, now_ms: u64, more: usize, w: &mut Writer<'_>) {
    w.map(3 + more);
    field(w, "db", db.0);
    field(w, "keys", Census::of(view, db, now_ms).keys);
    field(w, "bytes", view.whole_bytes(db));
}

/// The fields about its use, and what it is.
fn describe_use(facts: &Facts, w: &mut Writer<'_>) {
    w.bulk(b"kind");
    w.bulk(match facts.role {
        Role::Plain => b"database",
        Role::Branch => b"branch",
        Role::Snapshot => b"snapshot",
    });
    field(w, "used-ms", facts.used_ms);
    field(w, "ttl-ms", facts.rules.ttl_ms);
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
    for (db, facts) in &all {
        describe(&cx.view.knowing(*db), *db, cx.now_ms, 2, w);
        w.bulk(b"name");
        w.bulk(&facts.name);
        field(w, "made-ms", facts.made_ms);
    }
    Ok(())
}

/// CAIRN.DB INFO
pub(crate) fn info(cx: &mut ReadContext<'_>, _argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (view, db) = (&cx.view, cx.db);
    let (facts, family) = (view.facts(db)?.unwrap_or_default(), view.family(db)?);
    let rules = view.facts(db.family())?.unwrap_or_default().rules;
    describe(view, db, cx.now_ms, 11, w);
    describe_use(&facts, w);
    field(w, "origin", if facts.role == Role::Plain { db } else { db.relative(facts.origin) }.0);
    field(w, "family-bytes", view.family_bytes(db)?);
    field(w, "maxmemory", rules.limit_bytes);
    w.bulk(b"policy");
    w.bulk(EvictionPolicy::of_number(rules.policy).name().as_bytes());
    field(w, "keep", rules.keep.into());
    w.bulk(b"branches-max");
    w.int(i64::from(rules.branches_below) - 1);
    let of_role = |role| family.iter().filter(move |(_, facts)| facts.role == role);
    let own = of_role(Role::Snapshot).filter(|(_, facts)| facts.origin == db.member());
    field(w, "snapshots", own.count() as u64);
    w.bulk(b"branches");
    w.array(of_role(Role::Branch).count());
    of_role(Role::Branch).for_each(|(branch, _)| w.int(branch.0 as i64));
    Ok(())
}

/// CAIRN.DB LIST cursor [COUNT count]: a shard stops where its units do, and its cursor names the next one.
pub(crate) fn list(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let cursor = parse_u64(&argv[2]).ok_or(WireError::InvalidCursor)?;
    let unit = unit_at(cursor).ok_or(WireError::InvalidCursor)?;
    let most = count(&mut Args::new(argv, 3))?;
    cx.may_take(most)?;
    let own = cx.units.runs().find(|(run, holding)| run.contains(unit) && *holding == Holding::Own);
    let (run, _) = own.ok_or(WireError::Elsewhere)?;
    let end = cursor_at(u64::from(run.last.get() + 1), 0);
    let (mut found, mut seen) = (Vec::new(), 0);
    let mut next = if run.last == Unit::LAST { 0 } else { end };
    cx.view.databases(cursor, &mut |db, view| {
        if cursor_of(db) >= end || found.len() as u64 >= most || seen >= most * PASSED_OVER {
            next = cursor_of(db).min(end);
            return Ok(false);
        }
        seen += 1;
        let is_listed = |facts: &Facts| db.is_in_table() && facts.role != Role::Snapshot;
        found.extend(view.facts(db)?.filter(is_listed).map(|facts| (db, facts, *view)));
        Ok(true)
    })?;
    w.array(2);
    w.bulk(IntText::unsigned(next).as_bytes());
    w.array(found.len());
    for (db, facts, view) in &found {
        describe(view, *db, cx.now_ms, 3, w);
        describe_use(facts, w);
    }
    Ok(())
}
