//! Finds the snapshots, branches and databases that hold data which is to be erased.

use cairn_engine::database_names;
use cairn_protocol::database;
use cairn_protocol::database_name::DatabaseName;
use cairn_protocol::resp::Writer;
use cairn_replica::replica::Replica;
use cairn_store::{Db, DbInfo, Result as StoreResult, Role, View};
use serde::{Deserialize, Serialize};

use crate::Shared;

/// A place that holds the data.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Holder {
    kind: Kind,
    name: Vec<u8>,
    /// The database in which a command can remove the data.
    db: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Kind {
    /// A snapshot of all databases.
    Global,
    Snapshot,
    /// A branch whose merge base, which is a snapshot too, holds the data.
    Base,
    /// A database or branch whose current state holds the data.
    Live,
}

impl Holder {
    pub(super) fn write(&self, w: &mut Writer<'_>) {
        w.array(2);
        w.bulk(match self.kind {
            Kind::Global => b"global",
            Kind::Snapshot => b"snapshot",
            Kind::Base => b"base",
            Kind::Live => b"live",
        });
        w.array(2);
        w.bulk(&self.name);
        w.int(self.db as i64);
    }
}

/// The database to erase from. A name is resolved in each root, since a tenant that was deleted
/// has its old number only in snapshots.
#[derive(Clone, Copy)]
enum Target<'a> {
    Name(DatabaseName<'a>),
    Number(Db),
}

/// Returns the holders in this node's pools of `keys`, or of any key of `database` if there are none.
pub(super) fn find(
    shared: &Shared,
    database: &[u8],
    keys: &[Vec<u8>],
) -> Result<Vec<Holder>, String> {
    let number = || database::parse(database, Db::CLASSIC).ok().map(Db);
    let target = match DatabaseName::parse(database) {
        Some(name) => name.branch.is_none().then_some(Target::Name(name)),
        None => number().filter(|db| *db == db.family()).map(Target::Number),
    };
    let target = target.ok_or("name a database, not one of its snapshots or branches")?;
    let mut holders = Vec::new();
    for router in shared.shards.local() {
        holders.extend(in_pool(router.replica(), target, keys).map_err(|error| error.to_string())?);
    }
    Ok(holders)
}

fn in_pool(replica: &Replica, target: Target<'_>, keys: &[Vec<u8>]) -> StoreResult<Vec<Holder>> {
    let mut holders = in_root(&replica.read().store().view(), target, keys)?;
    let snapshots = replica.read().store().snapshots()?;
    for name in snapshots.into_iter().map(|snapshot| snapshot.name) {
        let Some(pin) = replica.read().store().pin_snapshot(&name)? else { continue };
        if !in_root(&pin.view(), target, keys)?.is_empty() {
            holders.push(Holder { kind: Kind::Global, name, db: 0 });
        }
    }
    Ok(holders)
}

fn in_root(view: &View<'_>, target: Target<'_>, keys: &[Vec<u8>]) -> StoreResult<Vec<Holder>> {
    let found = match target {
        Target::Name(name) => database_names::find(view, name, None, Db(0)),
        Target::Number(db) => Some(db),
    };
    let Some(db) = found else { return Ok(Vec::new()) };
    // CAIRN.DB FORGET in a family's first database deletes all of the family.
    let is_whole_family = keys.is_empty() && db == db.family();
    let mut members = view.family(db)?;
    // A tenant's scripts and functions are in a hidden member, and go only with the tenant.
    members.retain(|(member, _)| *member != db && !database::is_hidden(member.0));
    let mut holders = Vec::new();
    for (member, info) in members.into_iter().chain([(db, DbInfo::default())]) {
        let mut holds = keys.is_empty() && !view.is_empty(member);
        for key in keys {
            holds = holds || view.get(member, &view.key(key))?.is_some();
        }
        if !holds || !is_whole_family && !descends_from(view, member, db)? {
            continue;
        }
        holders.push(match info.role {
            Role::Snapshot => {
                Holder { kind: Kind::Snapshot, name: info.name, db: db.relative(info.origin).0 }
            }
            Role::Base => {
                let branch = branch_of_base(view, member)?;
                let name = view.db_info(branch)?.unwrap_or_default().name;
                Holder { kind: Kind::Base, name, db: branch.0 }
            }
            _ => Holder { kind: Kind::Live, name: info.name, db: member.0 },
        });
    }
    Ok(holders)
}

fn branch_of_base(view: &View<'_>, base: Db) -> StoreResult<Db> {
    let previous = base.relative(base.member() - 1);
    if view.role(previous)?.is_none() {
        for (branch, _) in view.with_same_owner(base)? {
            if view.saved_bases(branch)?.iter().any(|(saved, _)| *saved == base) {
                return Ok(branch);
            }
        }
    }
    Ok(previous)
}

/// Whether `member` is `db`, or a snapshot or branch that may stem from it.
fn descends_from(view: &View<'_>, mut member: Db, db: Db) -> StoreResult<bool> {
    if view.owner(member)? != view.owner(db)? {
        return Ok(false);
    }
    while member != db {
        match view.db_info(member)? {
            Some(info) if info.role == Role::Plain => return Ok(false),
            // An origin is older than its descendants, except among numbers from before engine version 4.
            Some(info) if info.origin < member.member() => member = db.relative(info.origin),
            // The origin is gone. Only a home's private databases exist without a root block.
            _ => return Ok(member.member() >= Db::CLASSIC),
        }
    }
    Ok(true)
}
