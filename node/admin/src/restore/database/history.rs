//! Finds a backup's databases in the running cluster, and recreates their snapshots, branches and
//! settings there.
//!
//! Numbers are never reused, so a snapshot or branch is recognized by its name and creation time. A
//! missing one is forked from a scratch branch, which begins with the live keys and passes through
//! the old states, newest first. They thus share their unchanged keys again, and clients never see
//! them in the live database.

use std::collections::BTreeMap;

use cairn_engine::{EvictionPolicy, PROTECTED_POLICY, Policy};
use cairn_protocol::event::SCRATCH_BRANCH;
use cairn_protocol::resp::Value;
use cairn_store::{Db, DbInfo, Role, Rules};

use super::backup::unreadable;
use super::copy::{Copier, Existing};
use super::target::{describe, select};
use crate::replies::{field, items, number, unsigned};

/// The creation time that tells the scratch branch from a user's branch of the same name.
const SCRATCH_MADE_MS: u64 = 1;

/// A snapshot or branch in the cluster.
struct Member {
    db: u64,
    name: Vec<u8>,
    made_ms: u64,
}

impl Member {
    fn of(description: &Value) -> Option<Member> {
        let name = field(description, "name")?.as_bytes()?.to_vec();
        Some(Member {
            db: number(description, "db")?,
            name,
            made_ms: number(description, "made-ms")?,
        })
    }
}

/// The branch in which old states are rebuilt.
struct Scratch {
    db: u64,
    /// The member of the backup whose keys it has.
    content: Option<Db>,
}

/// Restores the members of one [owner](cairn_store::View::owner).
pub(super) struct History<'c, 'a> {
    pub copier: &'c mut Copier<'a>,
    owner: Db,
    /// The suffix for a name that is taken by now.
    suffix: &'c str,
    /// The numbers that the backup's members have in the cluster.
    live: BTreeMap<Db, u64>,
    /// The cluster's snapshots of a database, or else its branches.
    listed: BTreeMap<Option<u64>, Vec<Member>>,
    scratch: Option<Scratch>,
}

/// Returns the arguments of CAIRN.DB SET. Only a family's first database has more than a TTL.
fn settings(db: Db, rules: Rules) -> Vec<String> {
    let Rules { ttl_ms, limit_bytes, policy, keep, branches_below, schedule } = rules;
    // Naming the default policy would protect the family.
    let policy =
        (policy != 0).then(|| format!(" POLICY {}", EvictionPolicy::of_number(policy).name()));
    let words = match db.member() {
        0 => format!(
            "RESET TTL {ttl_ms} MAXMEMORY {limit_bytes} KEEP {keep} BRANCHES {} SCHEDULE {} {}{}",
            i32::from(branches_below) - 1,
            schedule.seconds,
            schedule.keep,
            policy.unwrap_or_default()
        ),
        _ => format!("TTL {ttl_ms}"),
    };
    words.split(' ').map(String::from).collect()
}

/// Returns the same from the reply to CAIRN.DB INFO.
fn live_settings(db: Db, info: &Value) -> Vec<String> {
    let get = |name| number(info, name).unwrap_or(0);
    let named = field(info, "policy").and_then(Value::as_bytes);
    let policy =
        (0..=u8::MAX).find(|it| Some(EvictionPolicy::of_number(*it).name().as_bytes()) == named);
    let mut rules = Rules {
        ttl_ms: get("ttl-ms"),
        limit_bytes: get("maxmemory"),
        policy: if get("protected") == 1 { PROTECTED_POLICY } else { policy.unwrap_or(0) },
        keep: get("keep") as u16,
        branches_below: number(info, "branches-max").map_or(0, |max| max as u16 + 1),
        ..Rules::default()
    };
    rules.schedule.seconds = get("schedule-seconds") as u32;
    rules.schedule.keep = get("schedule-keep") as u16;
    settings(db, rules)
}

impl<'c, 'a> History<'c, 'a> {
    /// Selects the owner by its name, which may have a new number by now.
    pub(super) fn open(
        copier: &'c mut Copier<'a>,
        owner: Db,
        suffix: &'c str,
    ) -> Result<Self, String> {
        let info = describe(copier.client, &copier.old.name_of(owner)?)?;
        let live =
            [(owner, info.as_ref().and_then(|it| number(it, "db")).unwrap_or(owner.0))].into();
        let mut history =
            History { copier, owner, suffix, live, listed: BTreeMap::new(), scratch: None };
        if info.is_some() {
            // A killed restore may have left it.
            let is_scratch = |it: &&Member| {
                it.name == SCRATCH_BRANCH.as_bytes() && it.made_ms == SCRATCH_MADE_MS
            };
            let left = history.members(None)?.iter().find(is_scratch);
            history.scratch = left.map(|it| Scratch { db: it.db, content: None });
            history.close()?;
        }
        Ok(history)
    }

    fn call(&mut self, db: u64, words: &[&[u8]]) -> Result<Value, String> {
        let db = db.to_string();
        self.copier.client.call(&[&[b"CAIRN.IN", db.as_bytes(), b"CAIRN.DB"], words].concat())
    }

    fn info(&self, db: Db) -> Result<DbInfo, String> {
        Ok(self.copier.old.main_view().db_info(db).map_err(unreadable)?.unwrap_or_default())
    }

    /// Lists the cluster's snapshots of a database, or else the owner's branches.
    fn members(&mut self, of: Option<u64>) -> Result<&[Member], String> {
        if !self.listed.contains_key(&of) {
            let mut all = Vec::new();
            if let Some(db) = of {
                all.extend(items(&self.call(db, &[b"SNAPSHOTS"])?).iter().filter_map(Member::of));
            } else {
                let info = self.call(self.live[&self.owner], &[b"INFO"])?;
                let list = |name| field(&info, name).map_or(&[][..], items);
                for (db, name) in
                    list("branches").iter().filter_map(unsigned).zip(list("branch-names"))
                {
                    let made_ms = number(&self.call(db, &[b"INFO"])?, "made-ms").unwrap_or(0);
                    all.push(Member {
                        db,
                        name: name.as_bytes().unwrap_or_default().to_vec(),
                        made_ms,
                    });
                }
            }
            self.listed.insert(of, all);
        }
        Ok(&self.listed[&of])
    }

    /// Returns a member's number in the cluster, if it is there.
    pub(super) fn find(&mut self, db: Db) -> Result<Option<u64>, String> {
        if let Some(live) = self.live.get(&db) {
            return Ok(Some(*live));
        }
        let info = self.info(db)?;
        let of = match info.role {
            // The backup has no such member, as when a branch has outlived its origin.
            Role::Plain if db.member() >= Db::CLASSIC => return Ok(None),
            Role::Plain => return Ok(Some(Db(self.live[&self.owner]).relative(db.member()).0)),
            Role::Branch => None,
            _ => match self.find(db.relative(info.origin))? {
                None => return Ok(None),
                origin => origin,
            },
        };
        let (names, taken) = (
            [info.name.clone(), self.renamed(&info.name)],
            Vec::from_iter(self.live.values().copied()),
        );
        let mut members = self.members(of)?.iter();
        let found = members
            .find(|it| {
                it.made_ms == info.created_ms && names.contains(&it.name) && !taken.contains(&it.db)
            })
            .map(|it| it.db);
        self.live.extend(found.map(|live| (db, live)));
        Ok(found)
    }

    fn renamed(&self, name: &[u8]) -> Vec<u8> {
        let name = String::from_utf8_lossy(name);
        format!("{}-{}", &name[..name.floor_char_boundary(48)], self.suffix).into_bytes()
    }

    /// Creates a snapshot, or a branch with `content` as its merge base. Returns its number and name.
    pub(super) fn create(
        &mut self,
        db: Db,
        origin: Db,
        content: Db,
    ) -> Result<(u64, Vec<u8>), String> {
        let info = self.info(db)?;
        let origin = self.find(origin)?.unwrap_or(self.live[&self.owner]);
        let of = (info.role == Role::Snapshot).then_some(origin);
        let is_taken =
            !info.name.is_empty() && self.members(of)?.iter().any(|it| it.name == info.name);
        let name = if is_taken { self.renamed(&info.name) } else { info.name };
        let (scratch, made_ms) =
            (self.fill_scratch(content)?.to_string(), info.created_ms.to_string());
        let from = [&b"FROM"[..], scratch.as_bytes(), made_ms.as_bytes()];
        let words: &[&[u8]] = match (info.role, &name[..]) {
            (Role::Snapshot, name) => &[b"SNAPSHOT", name],
            (_, b"") => &[b"BRANCH"],
            (_, name) => &[b"BRANCH", b"NAME", name],
        };
        let made = self.fork(origin, &[words, &from].concat())?;
        self.live.insert(db, made);
        if content != db {
            select(self.copier.client, &made.to_string())?;
            self.copy_unreported(db, Some(content))?;
        }
        Ok((made, name))
    }

    /// Gives a branch the merge base `base` again, which an event has replaced at `changed_ms`.
    pub(super) fn restore_base(
        &mut self,
        branch: Db,
        base: Db,
        changed_ms: u64,
    ) -> Result<(), String> {
        let Some(live) = self.find(branch)? else { return Ok(()) };
        let (scratch, changed_ms) = (self.fill_scratch(base)?.to_string(), changed_ms.to_string());
        self.call(live, &[b"ADOPT", scratch.as_bytes(), b"ASBASE", changed_ms.as_bytes()]).map(drop)
    }

    /// Creates a snapshot or branch regardless of the family's limits. KEEP would drop another
    /// snapshot for it, and the scratch branch must not count.
    fn fork(&mut self, origin: u64, words: &[&[u8]]) -> Result<u64, String> {
        let family = Db(origin).family().0;
        let info = self.call(family, &[b"INFO"])?;
        let keep = number(&info, "keep").unwrap_or(0).to_string();
        let branches = number(&info, "branches-max").map_or("-1".to_owned(), |it| it.to_string());
        let [origin, family] = [origin, family].map(|db| db.to_string());
        let set = |keep, branches| -> Vec<&[u8]> {
            vec![
                b"CAIRN.IN",
                family.as_bytes(),
                b"CAIRN.DB",
                b"SET",
                b"KEEP",
                keep,
                b"BRANCHES",
                branches,
            ]
        };
        let mut commands = vec![[&[b"CAIRN.IN", origin.as_bytes(), b"CAIRN.DB"], words].concat()];
        let is_limited = (&*keep, &*branches) != ("0", "-1");
        if is_limited {
            // They are sent together, so a kill does not leave the limits lifted.
            commands.insert(0, set(&b"0"[..], &b"-1"[..]));
            commands.push(set(keep.as_bytes(), branches.as_bytes()));
        }
        let replies = self.copier.client.pipeline(commands.into_iter())?;
        Ok(unsigned(&replies[usize::from(is_limited)]).ok_or("CAIRN.DB has an unexpected reply")?)
    }

    /// Gives the scratch branch the keys and indexes of a member. Returns its number.
    fn fill_scratch(&mut self, content: Db) -> Result<u64, String> {
        let Scratch { db, content: earlier } = match self.scratch.take() {
            Some(scratch) => scratch,
            None => {
                let owner = self.live[&self.owner];
                let words = format!("BRANCH NAME {SCRATCH_BRANCH} FROM {owner} {SCRATCH_MADE_MS}");
                let words = Vec::from_iter(words.split(' ').map(str::as_bytes));
                Scratch { db: self.fork(owner, &words)?, content: None }
            }
        };
        self.scratch = Some(Scratch { db, content: Some(content) });
        select(self.copier.client, &db.to_string())?;
        self.copy_unreported(content, earlier).map(|()| db)
    }

    /// Turns the selected branch, which has the keys of `earlier` or any, into `db`. Only the keys of
    /// live databases are reported.
    fn copy_unreported(&mut self, db: Db, earlier: Option<Db>) -> Result<(), String> {
        let (backup, counts) = (self.copier.old.backup, std::mem::take(self.copier.counts));
        match earlier {
            None => self.copier.copy_into_branch(db)?,
            Some(earlier) => {
                self.copier.drop_differing_indexes(db, None)?;
                self.copier.create_indexes(db)?;
                let other = |pool| (backup.view(pool), earlier);
                self.copier.copy_keys(db, &other, Existing::ReplaceAll)?;
            }
        }
        *self.copier.counts = counts;
        Ok(())
    }

    /// Deletes the scratch branch.
    pub(super) fn close(&mut self) -> Result<(), String> {
        let Some(scratch) = self.scratch.take() else { return Ok(()) };
        self.call(scratch.db, &[b"FORGET"]).map(drop)
    }

    /// Gives a database the settings of the backup, if it still has those that the event left. Before
    /// its keys are copied, only a protection from eviction comes back.
    pub(super) fn restore_settings(
        &mut self,
        (db, live): (Db, u64),
        left: Rules,
        has_keys: bool,
    ) -> Result<(), String> {
        let old = self.info(db)?.rules;
        let first = if old.policy == PROTECTED_POLICY {
            Rules { policy: old.policy, ..left }
        } else {
            left
        };
        let wanted = settings(db, if has_keys { old } else { first });
        // The cluster reports what applies, which includes the default for its name.
        let view = self.copier.old.main_view();
        let applied = |rules| {
            let policy = Policy::in_rules(rules).or_default(&view, db);
            policy.map_or(rules, |policy| policy.applied_to(rules))
        };
        if wanted != settings(db, left)
            && [left, first]
                .map(|it| settings(db, applied(it)))
                .contains(&live_settings(db, &self.call(live, &[b"INFO"])?))
        {
            let words = ["SET"].into_iter().chain(wanted.iter().map(String::as_str));
            self.call(live, &Vec::from_iter(words.map(str::as_bytes)))?;
        }
        Ok(())
    }
}
