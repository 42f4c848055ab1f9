//! CAIRN.SNAPSHOT: named snapshots of all databases, and rollback.
//!
//! Create, drop and rollback go through the log, so every replica applies them at the same index. A
//! snapshot's timestamp is that of its operation. The byte and block counts in LIST and INFO are
//! local to the replica.

use std::collections::BTreeMap;

use cairn_protocol::compat::Rule;
use cairn_protocol::resp::{Argv, Writer};
use cairn_protocol::{Cause, WireError};
use cairn_store::{Db, Meta, Snapshot, SnapshotOutcome, Store, StoreError};

use crate::base::failure::Outcome;
use crate::keyspace::shard_map::read_shard_map;
use crate::keyspace::snapshot_and_branch_ids::MemberNumbers;
use crate::keyspace::system_records::{SystemRecord, scan_skipping_large_slots};
use crate::keyspace::{ReadContext, WriteContext, tenants};
use crate::values::encoding_limits::Limits;

/// Maximum number of snapshots. They are traversed under the shard's lock.
const COUNT_MAX: usize = 256;
/// Maximum length of a snapshot name.
const NAME_BYTES_MAX: usize = 255;
/// Maximum number of later snapshots listed in an error.
const LISTED_MAX: usize = 8;

/// Checks that a snapshot called `name` can be created, given the existing `names`.
///
/// # Errors
/// The reply for the client.
pub fn check_create(name: &[u8], names: &[Vec<u8>]) -> Result<(), WireError> {
    check_name(name)?;
    if names.iter().any(|other| other == name) {
        return Err(exists_error(name));
    }
    if names.len() >= COUNT_MAX {
        return Err(WireError::Custom(format!(
            "SNAPSHOTLIMIT there are {COUNT_MAX} snapshots, the maximum: drop one first"
        )));
    }
    Ok(())
}

/// Checks that snapshot `name` exists and, unless `drops_later` is set, is the newest. `names` is
/// sorted newest first.
///
/// # Errors
/// Returns the error to send to the client.
pub fn check_rollback(name: &[u8], drops_later: bool, names: &[Vec<u8>]) -> Result<(), WireError> {
    check_name(name)?;
    match names.iter().position(|other| other == name) {
        None => Err(not_found_error(name)),
        Some(1..) if !drops_later => Err(later_snapshots_error(name, names)),
        Some(_) => Ok(()),
    }
}

fn names_of(snapshots: Vec<Snapshot>) -> Vec<Vec<u8>> {
    snapshots.into_iter().map(|snapshot| snapshot.name).collect()
}

/// CAIRN.SNAPSHOT CREATE name
pub(super) fn create(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let name = name(argv)?;
    if read_shard_map(&cx.store.view()).is_some() {
        // The keys are on other shards, or are migrating there.
        return Err(WireError::WrongShard.into());
    }
    cx.may_fork()?;
    check_create(name, &names_of(cx.store.snapshots()?))?;
    match cx.store.take_snapshot(name, cx.now_ms)? {
        SnapshotOutcome::Exists => Err(exists_error(name).into()),
        _ => reply_ok(w),
    }
}

/// CAIRN.SNAPSHOT DROP name
pub(super) fn drop_one(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let name = name(argv)?;
    cx.may_fork()?;
    match cx.store.drop_snapshot(name)? {
        SnapshotOutcome::NotFound => Err(not_found_error(name).into()),
        _ => reply_ok(w),
    }
}

/// CAIRN.SNAPSHOT ROLLBACK name [DROPLATER]
pub(super) fn roll_back(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let name = name(argv)?;
    let drop_later = match (argv.len(), argv.get(3)) {
        (3, _) => false,
        (4, Some(word)) if word.eq_ignore_ascii_case(b"droplater") => true,
        _ => return Err(WireError::Syntax.into()),
    };
    cx.may_fork()?;
    let users = if cx.supports(Rule::RollbackKeepsUsers) {
        changed_users(&cx.store, name)?
    } else {
        Users::new()
    };
    let tenants = tenants::rules_of_all(&cx.store.view())?;
    let named = tenants.keys().map(|db| cx.store.view().named_databases(*db));
    let named = named.collect::<Result<Vec<_>, _>>()?.concat();
    match cx.store.roll_back(name, drop_later)? {
        SnapshotOutcome::NotFound => return Err(not_found_error(name).into()),
        SnapshotOutcome::NewerSnapshots(_) => {
            return Err(later_snapshots_error(name, &names_of(cx.store.snapshots()?)).into());
        }
        SnapshotOutcome::Done | SnapshotOutcome::Exists => {}
    }
    // No command will use the arguments that were staged when the snapshot was taken.
    drop_staged(cx)?;
    keep_users(cx, &users)?;
    cx.restore_tenant_rules(tenants)?;
    cx.restore_named_databases(named)?;
    *cx.limits = Limits::of(&cx.store.view());
    cx.admission.reset_headroom();
    cx.versions.touch_all();
    cx.watches.touch_all_databases();
    cx.effects.changed += 1;
    reply_ok(w)
}

/// Removes the hidden database's records that a rollback invalidates. The snapshot's scripts stay.
fn drop_staged(cx: &mut WriteContext<'_>) -> Outcome {
    let mut staged = Vec::new();
    scan_skipping_large_slots(&cx.store.view(), &mut |record| {
        let name = record.key()?;
        if SystemRecord::named(&name).ends_with_rollback() {
            staged.push(name.into_owned());
        }
        Ok(true)
    })?;
    for id in staged {
        let key = cx.store.key(&id);
        cx.store.remove_record(&key)?;
    }
    Ok(())
}

/// User records by name; `None` for a deleted user.
type Users = BTreeMap<Vec<u8>, Option<(Meta, Vec<u8>)>>;

/// Returns the users, and other records that survive a rollback, that changed since snapshot
/// `name`.
fn changed_users(store: &Store, name: &[u8]) -> Result<Users, StoreError> {
    let mut users = Users::new();
    let Some(pin) = store.pin_snapshot(name)? else { return Ok(users) };
    store.view().differences(
        Db::STAGE,
        (pin.view(), Db::STAGE),
        0,
        u64::MAX,
        &mut |now, then| {
            let Some(record) = now.or(then) else { return Ok(true) };
            let name = record.key()?;
            let kind = SystemRecord::named(&name);
            let kept = |bytes: Vec<u8>| match kind {
                SystemRecord::Numbers => MemberNumbers::decode(&bytes).rolled_back().encode(),
                _ => bytes,
            };
            if kind.outlives_rollback() {
                let user = now.map(|now| now.value().to_vec().map(|bytes| (now.meta, kept(bytes))));
                users.insert(name.into_owned(), user.transpose()?);
            }
            Ok(true)
        },
    )?;
    Ok(users)
}

/// Writes `users` back after a rollback, replacing the older records that the snapshot restored.
fn keep_users(cx: &mut WriteContext<'_>, users: &Users) -> Outcome {
    for (name, user) in users {
        let key = cx.store.key(name);
        match user {
            Some((meta, rules)) => cx.store.put_record(&key, *meta, rules)?,
            None => cx.store.remove_record(&key)?,
        }
    }
    Ok(())
}

/// CAIRN.SNAPSHOT LIST
pub(super) fn list(cx: &mut ReadContext<'_>, _argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let snapshots = cx.view.snapshots()?;
    w.array(snapshots.len());
    snapshots.iter().for_each(|snapshot| describe(snapshot, w));
    Ok(())
}

/// CAIRN.SNAPSHOT INFO [name]
pub(super) fn info(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let snapshots = cx.view.snapshots()?;
    if argv.len() == 2 {
        w.map(3);
        field(w, "count", snapshots.len() as u64);
        field(w, "count-max", COUNT_MAX as u64);
        field(w, "kept-bytes", cx.view.snapshots_retained_bytes()?);
        return Ok(());
    }
    if argv.len() > 3 {
        return Err(WireError::Syntax.into());
    }
    let name = name(argv)?;
    match snapshots.iter().find(|snapshot| snapshot.name == name) {
        Some(snapshot) => describe(snapshot, w),
        None => return Err(not_found_error(name).into()),
    }
    Ok(())
}

fn describe(snapshot: &Snapshot, w: &mut Writer<'_>) {
    w.map(5);
    w.bulk(b"name");
    w.bulk(&snapshot.name);
    field(w, "taken-ms", snapshot.taken_ms);
    field(w, "log-index", snapshot.index);
    field(w, "live-bytes", snapshot.live_bytes);
    field(w, "kept-blocks", snapshot.kept_blocks);
}

fn field(w: &mut Writer<'_>, name: &str, value: u64) {
    w.bulk(name.as_bytes());
    w.int(i64::try_from(value).unwrap_or(i64::MAX));
}

fn reply_ok(w: &mut Writer<'_>) -> Outcome {
    w.ok();
    Ok(())
}

fn name(argv: Argv<'_>) -> Outcome<&[u8]> {
    let name = argv.get(2).unwrap_or_default();
    check_name(name)?;
    Ok(name)
}

fn check_name(name: &[u8]) -> Result<(), WireError> {
    match name.len() {
        0 => Err(WireError::Static("ERR a snapshot needs a name")),
        1..=NAME_BYTES_MAX => Ok(()),
        len => Err(WireError::Custom(format!(
            "ERR a snapshot name must be at most {NAME_BYTES_MAX} bytes, got {len}"
        ))),
    }
}

fn exists_error(name: &[u8]) -> WireError {
    let name = name.escape_ascii();
    WireError::Custom(format!(
        "SNAPSHOTEXISTS there is a snapshot '{name}' already: drop it first, or take another name"
    ))
}

fn not_found_error(name: &[u8]) -> WireError {
    let name = name.escape_ascii();
    Cause::NoSnapshot
        .error(format!("there is no snapshot '{name}': CAIRN.SNAPSHOT LIST lists the snapshots"))
}

/// Builds the error that lists the snapshots taken after `name`, newest first.
fn later_snapshots_error(name: &[u8], names: &[Vec<u8>]) -> WireError {
    let later = names.iter().take_while(|other| *other != name);
    let mut names: Vec<String> = later.map(|name| format!("'{}'", name.escape_ascii())).collect();
    let more = names.len().saturating_sub(LISTED_MAX);
    names.truncate(LISTED_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    Cause::LaterSnapshots.error(format!(
        "snapshots exist that were taken after '{}': {}{more}; drop them first, or add DROPLATER \
         to discard them",
        name.escape_ascii(),
        names.join(", "),
    ))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cairn_store::Db;

    use super::Rule;
    use crate::commands::internal::encode_limits;
    use crate::commands::test::TestEngine;
    use crate::observe::watch::Watch;

    #[test]
    fn rollback_restores_data_and_keeps_the_snapshot() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("SET k old", "+OK"),
            ("RPUSH list a b", ":2"),
            ("CAIRN.SNAPSHOT CREATE before", "+OK"),
            ("SET k new", "+OK"),
            ("SET other x", "+OK"),
            ("DEL list", ":1"),
            ("CAIRN.SNAPSHOT ROLLBACK before", "+OK"),
            ("GET k", "$3|old"),
            ("LRANGE list 0 -1", "*2|$1|a|$1|b"),
            ("DBSIZE", ":2"),
            ("FLUSHALL", "+OK"),
            ("CAIRN.SNAPSHOT ROLLBACK before", "+OK"),
            ("DBSIZE", ":2"),
            ("CAIRN.SNAPSHOT DROP before", "+OK"),
            ("GET k", "$3|old"),
        ]);
    }

    #[test]
    fn errors_name_the_cause() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("CAIRN.SNAPSHOT CREATE a", "+OK"),
            ("CAIRN.SNAPSHOT CREATE b", "+OK"),
            (
                "CAIRN.SNAPSHOT CREATE a",
                "-SNAPSHOTEXISTS there is a snapshot 'a' already: drop it first, or take another \
                 name",
            ),
            (
                "CAIRN.SNAPSHOT DROP c",
                "-NOSNAPSHOT there is no snapshot 'c': CAIRN.SNAPSHOT LIST lists the snapshots",
            ),
            (
                "CAIRN.SNAPSHOT ROLLBACK a",
                "-LATERSNAPSHOTS snapshots exist that were taken after 'a': 'b'; drop them \
                 first, or add DROPLATER to discard them",
            ),
            ("CAIRN.SNAPSHOT ROLLBACK a NOW", "-ERR syntax error"),
            ("CAIRN.SNAPSHOT ROLLBACK a DROPLATER x", "-ERR syntax error"),
            ("CAIRN.SNAPSHOT ROLLBACK a droplater", "+OK"),
            (
                "CAIRN.SNAPSHOT INFO b",
                "-NOSNAPSHOT there is no snapshot 'b': CAIRN.SNAPSHOT LIST lists the snapshots",
            ),
            ("CAIRN.SNAPSHOT INFO b c", "-ERR syntax error"),
        ]);
        let long = [b'n'; 256];
        let reply = fixture.run(&[b"CAIRN.SNAPSHOT", b"CREATE", &long]);
        assert!(reply.starts_with(b"-ERR a snapshot name must be at most 255"));
        assert!(fixture.run(&[b"CAIRN.SNAPSHOT", b"CREATE", b""]).starts_with(b"-ERR a snapshot"));
        let reply = fixture.run(&[b"CAIRN.SNAPSHOT", b"DROP", b"a\r\nb"]);
        assert!(reply.starts_with(b"-NOSNAPSHOT there is no snapshot 'a\\r\\nb'"));
    }

    #[test]
    fn snapshot_count_is_limited() {
        let mut fixture = TestEngine::new();
        for n in 0..super::COUNT_MAX {
            fixture.check(&[(&format!("CAIRN.SNAPSHOT CREATE s{n}"), "+OK")]);
        }
        assert!(fixture.run(&[b"CAIRN.SNAPSHOT", b"CREATE", b"x"]).starts_with(b"-SNAPSHOTLIMIT"));
        let reply = fixture.run(&[b"CAIRN.SNAPSHOT", b"ROLLBACK", b"s0"]);
        assert!(String::from_utf8_lossy(&reply).contains("'s248' and 247 more; drop"));
        fixture.check(&[
            ("CAIRN.SNAPSHOT DROP s7", "+OK"),
            ("CAIRN.SNAPSHOT CREATE x", "+OK"),
            ("CAIRN.SNAPSHOT ROLLBACK s0 DROPLATER", "+OK"),
        ]);
        assert_eq!(fixture.engine.store().snapshots().unwrap().len(), 1);
    }

    #[test]
    fn list_and_info_describe_snapshots() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("CAIRN.SNAPSHOT LIST", "*0"),
            ("CAIRN.SNAPSHOT INFO", "*6|$5|count|:0|$9|count-max|:256|$10|kept-bytes|:0"),
            ("SET k v", "+OK"),
            ("CAIRN.SNAPSHOT CREATE a", "+OK"),
        ]);
        let live = fixture.engine.store().snapshots().unwrap()[0].live_bytes;
        let line = |kept: u32, now_ms: u64| {
            format!(
                "*10|$4|name|$1|a|$8|taken-ms|:{now_ms}|$9|log-index|:0|$10|live-bytes|:{live}\
                 |$11|kept-blocks|:{kept}"
            )
        };
        let now_ms = fixture.now_ms();
        fixture.check(&[
            ("CAIRN.SNAPSHOT LIST", &format!("*1|{}", line(0, now_ms))),
            ("CAIRN.SNAPSHOT INFO a", &line(0, now_ms)),
        ]);
        fixture.check(&[("SET k w", "+OK"), ("CAIRN.SNAPSHOT CREATE b", "+OK")]);
        let kept = fixture.engine.store().snapshots().unwrap()[1].kept_blocks;
        assert!(kept >= 2, "root and blob at least: {kept}");
        fixture.check(&[("CAIRN.SNAPSHOT INFO a", &line(kept as u32, now_ms))]);
        assert!(fixture.engine.store().view().snapshots_retained_bytes().unwrap() > 0);
    }

    #[test]
    fn rollback_restores_encoding_limits() {
        let mut fixture = TestEngine::new();
        fixture.check(&[("CAIRN.SNAPSHOT CREATE a", "+OK")]);
        assert_eq!(fixture.internal(|out| encode_limits(out, &[(0, 2)])), b"+OK\r\n");
        fixture.check(&[
            ("HSET three a 1 b 2 c 3", ":3"),
            ("OBJECT ENCODING three", "$9|hashtable"),
            ("CAIRN.SNAPSHOT ROLLBACK a", "+OK"),
            ("HSET three a 1 b 2 c 3", ":3"),
            ("OBJECT ENCODING three", "$8|listpack"),
        ]);
    }

    #[test]
    fn only_rollback_invalidates_watches() {
        let mut fixture = TestEngine::new();
        let watch: Arc<Watch> = Arc::default();
        let now_ms = fixture.now_ms();
        fixture.engine.watch(&watch, fixture.db, b"missing", now_ms).unwrap();
        fixture.check(&[("CAIRN.SNAPSHOT CREATE a", "+OK"), ("CAIRN.SNAPSHOT CREATE b", "+OK")]);
        fixture.check(&[("CAIRN.SNAPSHOT DROP b", "+OK")]);
        assert!(!watch.is_dirty(now_ms));
        fixture.check(&[("CAIRN.SNAPSHOT ROLLBACK a", "+OK")]);
        assert!(watch.is_dirty(now_ms));
    }

    #[test]
    fn rollback_drops_staged_arguments() {
        let mut fixture = TestEngine::new();
        fixture.stage(9, b"half");
        fixture.check(&[("CAIRN.SNAPSHOT CREATE a", "+OK")]);
        fixture.check(&[("CAIRN.SNAPSHOT ROLLBACK a", "+OK")]);
        assert!(fixture.engine.store().is_empty(cairn_store::Db::STAGE));
        let reply = fixture.run_staged(&[b"SET", b"k", b""], &[(2, 9)]);
        assert!(reply.starts_with(b"-TRYAGAIN"));
    }

    /// Creates users, takes a snapshot, and then changes them.
    fn change_users(fixture: &mut TestEngine) {
        fixture.db = Db::STAGE;
        fixture.check(&[
            ("SET {acl}user:gone old", "+OK"),
            ("SET {acl}user:changed old", "+OK"),
            ("SET {script}one body", "+OK"),
            ("CAIRN.SNAPSHOT CREATE a", "+OK"),
            ("DEL {acl}user:gone", ":1"),
            ("SET {acl}user:changed new", "+OK"),
            ("SET {acl}user:made new", "+OK"),
            ("INCR {acl}changes", ":1"),
            ("DEL {script}one", ":1"),
        ]);
    }

    #[test]
    fn a_rollback_leaves_users_as_they_are() {
        let mut fixture = TestEngine::new();
        change_users(&mut fixture);
        fixture.engine.begin_entry(Rule::RollbackKeepsUsers.since());
        fixture.check(&[
            ("CAIRN.SNAPSHOT ROLLBACK a", "+OK"),
            ("GET {acl}user:gone", "$-1"),
            ("GET {acl}user:changed", "$3|new"),
            ("GET {acl}user:made", "$3|new"),
            ("INCR {acl}changes", ":2"),
            ("GET {script}one", "$4|body"),
        ]);
    }

    /// Older builds rolled back ACL users along with the data, so replaying their entries must do
    /// the same.
    #[test]
    fn legacy_rollback_restores_users() {
        let mut fixture = TestEngine::before_upgrade();
        change_users(&mut fixture);
        fixture.check(&[
            ("CAIRN.SNAPSHOT ROLLBACK a", "+OK"),
            ("GET {acl}user:gone", "$3|old"),
            ("GET {acl}user:changed", "$3|old"),
            ("GET {acl}user:made", "$-1"),
        ]);
    }

    #[test]
    fn users_survive_rollback_to_full_memory() {
        let mut fixture = TestEngine::full_at(4 << 20);
        let (value, mut names) = (vec![b'x'; 256 << 10], 0..);
        while !fixture
            .run(&[b"SET", format!("{}", names.next().unwrap_or(0)).as_bytes(), &value])
            .starts_with(b"-OOM")
        {}
        fixture.check(&[("CAIRN.SNAPSHOT CREATE full", "+OK"), ("FLUSHALL", "+OK")]);
        fixture.db = Db::STAGE;
        let rules = vec![b'r'; 512 << 10];
        assert_eq!(fixture.run(&[b"SET", b"{acl}user:made", &rules]), b"+OK\r\n");
        fixture.engine.begin_entry(Rule::RollbackKeepsUsers.since());
        fixture.check(&[
            ("CAIRN.SNAPSHOT ROLLBACK full", "+OK"),
            ("STRLEN {acl}user:made", ":524288"),
        ]);
    }

    #[test]
    fn rollback_recomputes_free_space() {
        let mut fixture = TestEngine::full_at(4 << 20);
        let (value, mut names) = (vec![b'x'; 256 << 10], 0..);
        let mut set = |fixture: &mut TestEngine| {
            let name = format!("{}", names.next().unwrap_or(0));
            fixture.run(&[b"SET", name.as_bytes(), &value])
        };
        while !set(&mut fixture).starts_with(b"-OOM") {}
        fixture.check(&[("CAIRN.SNAPSHOT CREATE full", "+OK"), ("FLUSHALL", "+OK")]);
        fixture.check(&[("SET k v", "+OK"), ("CAIRN.SNAPSHOT ROLLBACK full", "+OK")]);
        assert!(set(&mut fixture).starts_with(b"-OOM"));
    }
}
