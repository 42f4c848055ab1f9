//! Chooses, checks and creates the databases that a restore writes to.

use cairn_host::units::utc_name;
use cairn_protocol::database;
use cairn_protocol::database_name::{DatabaseName, Family, NAME_BYTES_MAX};
use cairn_protocol::resp::Value;
use cairn_store::Db;

use super::Request;
use super::old_state::OldState;
use crate::connection::Client;
use crate::replies::{field, items, number, unsigned};

/// The longest part of a name that fits in a default name.
const STEM_BYTES_MAX: usize = NAME_BYTES_MAX - "restored--20270101T065327Z".len();

/// A new branch or an empty database.
#[derive(Clone)]
pub(super) struct Target {
    pub name: String,
    /// The database to branch from, for a new branch.
    pub origin: Option<String>,
    /// Whether the database need not be empty.
    pub keeps_existing: bool,
}

/// The target of one database in the backup.
pub(super) struct Destination {
    pub from: Db,
    pub target: Target,
    /// The argument of SELECT, once writing has begun. For a new branch, this is its number.
    pub selected: Option<String>,
}

impl Target {
    /// Returns the requested or default target, if it can take a restore.
    pub(super) fn choose(
        client: &mut Client,
        request: &Request<'_>,
        point_ms: u64,
    ) -> Result<Target, String> {
        parse_name(request.name)?;
        let name = match request.target {
            Some(name) if name.starts_with('/') => format!("{}{name}", split(request.name).0),
            Some(name) => name.to_owned(),
            None => default_name(client, request.name, point_ms)?,
        };
        parse_name(&name)?;
        let (family, branch) = split(&name);
        let origin = if branch.is_none() || try_select(client, &name)? {
            None
        } else if family == split(request.name).0 && try_select(client, request.name)? {
            Some(request.name.to_owned())
        } else {
            Some(family.to_owned())
        };
        let target = Target { name, origin, keeps_existing: request.keeps_existing };
        target.check(client, 1)?;
        Ok(target)
    }

    pub(super) fn is_new_branch(&self) -> bool {
        self.origin.is_some()
    }

    /// Assigns a target to each database of the old state, and checks all before any is written.
    pub(super) fn destinations(
        &self,
        client: &mut Client,
        old: &OldState<'_>,
    ) -> Result<Vec<Destination>, String> {
        let (mut all, mut growth_bytes) = (Vec::new(), 0);
        let numbered = old.members.iter().filter(|db| db.member() < Db::CLASSIC).count().max(1);
        for &from in &old.members {
            let (target, branches) = match from.member() {
                _ if from == old.db => (self.clone(), numbered),
                member @ ..Db::CLASSIC => (self.of_member(client, member)?, numbered),
                _ => (self.of_named(old, from)?, 1),
            };
            let origin = target.check(client, branches)?;
            // A branch replaces the keys of its origin.
            let shared_bytes = origin.as_ref().and_then(|it| number(it, "bytes")).unwrap_or(0);
            growth_bytes +=
                old.sum(|view| view.bytes_with_derived(from)).saturating_sub(shared_bytes);
            if let Some(family) =
                origin.map_or_else(|| describe(client, &target.name), |it| Ok(Some(it)))?
            {
                check_no_eviction(&target.name, &family, growth_bytes)?;
            }
            all.push(Destination { from, target, selected: None });
        }
        Ok(all)
    }

    /// Returns the target for one of a tenant's named databases.
    fn of_named(&self, old: &OldState<'_>, db: Db) -> Result<Target, String> {
        let info = old.main_view().db_info(db).map_err(|error| error.to_string())?;
        let name = String::from_utf8_lossy(&info.unwrap_or_default().name).into_owned();
        let (tenant, branch) = split(&self.name);
        if !tenant.starts_with('@') || tenant.contains(':') {
            return Err(format!(
                "the backup also has the tenant's database {name}, which {tenant} cannot hold: \
                 name a tenant with --as @NAME, or restore one database with --db @NAME:{name}"
            ));
        }
        let own = format!("{tenant}:{name}");
        Ok(match branch {
            Some(branch) => {
                let name = format!("{own}/{branch}");
                Target { name, origin: self.is_new_branch().then_some(own), ..*self }
            }
            None => Target { name: own, origin: None, ..*self },
        })
    }

    /// Returns the target for one of a home's databases 1 to 15.
    fn of_member(&self, client: &mut Client, member: u64) -> Result<Target, String> {
        let name = &self.name;
        let info = describe(client, self.origin.as_ref().unwrap_or(name))?;
        let home = info.and_then(|info| number(&info, "db")).map(Db);
        let home = home.filter(|db| db.is_in_table() && db.member() == 0).ok_or_else(|| {
            format!(
                "the backup also has the home's database {member}, which {name} cannot hold: \
                 name a new database with --as"
            )
        })?;
        let relative = home.relative(member).0.to_string();
        Ok(match self.is_new_branch() {
            true => Target { name: format!("{name}-db{member}"), origin: Some(relative), ..*self },
            false => Target { name: relative, origin: None, ..*self },
        })
    }

    /// Checks that the database is empty, or that the origin can have `branches` more branches.
    /// Returns the origin's description.
    fn check(&self, client: &mut Client, branches: usize) -> Result<Option<Value>, String> {
        let Some(origin) = &self.origin else {
            let check = if self.keeps_existing { select } else { check_empty };
            return check(client, &self.name).map(|()| None);
        };
        let info = describe(client, origin)?.ok_or_else(|| {
            format!(
                "database {origin} is sharded and cannot have branches: name an empty \
                 database with --as"
            )
        })?;
        let needed = field(&info, "branches").map_or(0, |all| items(all).len()) + branches;
        match number(&info, "branches-max") {
            Some(max) if needed as u64 > max => Err(format!(
                "database {origin} is limited to {max} branches and would have {needed}: forget \
                 some, raise BRANCHES, or name an empty database with --as"
            )),
            _ => Ok(Some(info)),
        }
    }
}

impl Destination {
    /// Selects the database, after creating it if it is a new branch.
    pub(super) fn open(&mut self, client: &mut Client) -> Result<(), String> {
        let selected = match &self.target.origin {
            Some(origin) => create_branch(client, origin, &self.target.name)?.to_string(),
            None => self.target.name.clone(),
        };
        select(client, self.selected.insert(selected))
    }
}

/// Parses a database name or number that does not depend on a selected database.
pub(super) fn parse_name(name: &str) -> Result<DatabaseName<'_>, String> {
    if let Ok(db) = database::parse(name.as_bytes(), database::CLASSIC) {
        return Ok(DatabaseName { family: Family::Number(db), database: None, branch: None });
    }
    DatabaseName::parse(name.as_bytes()).filter(|it| it.family != Family::Current).ok_or_else(
        || format!("'{name}' is not a database: write a number, or a name such as ada or ada/run1"),
    )
}

/// Splits a name into its family and its branch.
fn split(name: &str) -> (&str, Option<&str>) {
    name.split_once('/').map_or((name, None), |(family, branch)| (family, Some(branch)))
}

fn default_name(client: &mut Client, name: &str, point_ms: u64) -> Result<String, String> {
    let time = utc_name(point_ms);
    let (family, branch) = split(name);
    let info = describe(client, family)?;
    Ok(match (info.is_some_and(|info| number(&info, "branches-max") != Some(0)), branch) {
        (true, None) => format!("{family}/restored-{time}"),
        (true, Some(branch)) => format!("{family}/restored-{}-{time}", stem(branch)),
        (false, _) => format!("restored-{}-{time}", stem(name).replace('/', "-")),
    })
}

fn stem(name: &str) -> &str {
    &name[..name.floor_char_boundary(STEM_BYTES_MAX)]
}

fn create_branch(client: &mut Client, origin: &str, name: &str) -> Result<u64, String> {
    select(client, origin)?;
    let branch = split(name).1.unwrap_or_default();
    let reply = client.call_raw(&[b"CAIRN.DB", b"BRANCH", b"NAME", branch.as_bytes()]);
    match reply
        .map_err(|why| format!("{why}. If {name} exists now, it is incomplete: forget it"))?
    {
        Value::Error(text) => Err(format!("cannot create {name}: {}", client.error_message(&text))),
        reply => {
            unsigned(&reply).ok_or_else(|| client.error_message("BRANCH has an unexpected reply"))
        }
    }
}

fn check_empty(client: &mut Client, name: &str) -> Result<(), String> {
    select(client, name)?;
    match client.call(&[b"DBSIZE"])? {
        Value::Int(0) => Ok(()),
        _ => Err(format!(
            "database {name} is not empty, and a restore never overwrites data: name a new branch \
             or an empty database with --as, or add the missing keys with --keep-existing"
        )),
    }
}

fn has_eviction_policy(family: &Value) -> bool {
    field(family, "policy").and_then(Value::as_bytes) != Some(&b"noeviction"[..])
}

/// Selects a database, and returns whether its family or the node has an eviction policy.
pub(super) fn can_evict(client: &mut Client, name: &str) -> Result<bool, String> {
    let family = describe(client, name)?;
    if family.as_ref().is_some_and(|info| number(info, "protected").is_some()) {
        return Ok(false);
    }
    let by_family = family.is_some_and(|info| has_eviction_policy(&info));
    let info = client.info("memory")?;
    Ok(by_family || info.field("maxmemory_policy").is_some_and(|policy| policy != "noeviction"))
}

/// Refuses a copy for which its family would evict keys.
fn check_no_eviction(name: &str, family: &Value, growth_bytes: u64) -> Result<(), String> {
    let evicts = has_eviction_policy(family);
    let used_bytes = number(family, "family-bytes").unwrap_or(0);
    let needed_bytes = used_bytes.saturating_add(growth_bytes);
    // An empty cache has no live keys, and must be able to take its own full state back.
    let slack_bytes = |quota_bytes| if used_bytes == 0 { quota_bytes / 16 } else { 0 };
    match number(family, "maxmemory") {
        Some(quota_bytes @ 1..)
            if evicts && needed_bytes > quota_bytes + slack_bytes(quota_bytes) =>
        {
            Err(format!(
                "{name} would exceed its family's quota and evict keys: raise MAXMEMORY above \
             {needed_bytes} bytes, or name a new database with --as"
            ))
        }
        _ => Ok(()),
    }
}

/// Returns the reply to CAIRN.DB INFO, or `None` for a sharded database.
pub(super) fn describe(client: &mut Client, name: &str) -> Result<Option<Value>, String> {
    select(client, name)?;
    match client.call_raw(&[b"CAIRN.DB", b"INFO"])? {
        Value::Error(text) => Err(client.error_message(&text)),
        info => Ok(Some(info).filter(|info| number(info, "sharded").is_none())),
    }
}

pub(super) fn select(client: &mut Client, name: &str) -> Result<(), String> {
    match (try_select(client, name)?, name.strip_prefix('@').and_then(|it| it.split(':').next())) {
        (true, _) => Ok(()),
        (false, Some(tenant)) => Err(format!(
            "{} has no tenant {tenant}: create it with `CAIRN.TENANT CREATE {tenant}`, then \
             repeat this command",
            client.address()
        )),
        (false, None) => Err(format!("{} has no database {name}", client.address())),
    }
}

/// Selects a database. Returns false for a branch or tenant that does not exist.
pub(super) fn try_select(client: &mut Client, name: &str) -> Result<bool, String> {
    let mut reply = client.call_raw(&[b"SELECT", name.as_bytes()])?;
    if !matches!(reply, Value::Error(_)) {
        // SELECT accepts the number of a deleted branch.
        reply = client.call_raw(&[b"DBSIZE"])?;
    }
    match reply {
        Value::Error(text) if text.starts_with("NOSUCH") => Ok(false),
        Value::Error(text) => Err(client.error_message(&text)),
        _ => Ok(true),
    }
}
