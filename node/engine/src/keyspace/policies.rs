//! The memory quota and eviction policy that apply to a database family.
//!
//! They are in its root block. What a named database lacks there comes from the [`Defaults`], which are
//! looked up each time, so that a change reaches all databases at once. Each shard of a sharded
//! database has the same settings, and counts the bytes that its leader has logged for the others.

use cairn_protocol::compat::Rule;
use cairn_protocol::database;
use cairn_store::{Db, Rules, StoreError, View};

use super::database_names::Directory;
use super::eviction_policy::EvictionPolicy;
use super::store_writer::StoreWriter;
use super::system_records::{self, DEFAULTS, HAS_PROTECTED, REMOTE_BYTES};
use super::{SYSTEM_RECORD_META, WriteContext};
use crate::base::failure::{Failure, Outcome};

/// The stored form of `POLICY noeviction`, whose keys the node's policy spares too. The default, 0,
/// does not evict within a quota either. A tenant is never marked, because only its own policy applies
/// to it anyway.
pub const PROTECTED_POLICY: u8 = 128;
/// Maximum number of defaults, with each of which a name is compared.
const DEFAULTS_MAX: usize = 64;

/// A quota and an eviction policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// The quota, or 0 for none.
    pub limit_bytes: u64,
    /// The number of an [`EvictionPolicy`], [`PROTECTED_POLICY`], or 0 if none was set.
    pub number: u8,
}

impl Policy {
    /// Returns the part of `rules`.
    pub fn in_rules(rules: Rules) -> Policy {
        Policy { limit_bytes: rules.limit_bytes, number: rules.policy }
    }

    /// Returns `rules` with this policy.
    pub fn applied_to(self, rules: Rules) -> Rules {
        Rules { limit_bytes: self.limit_bytes, policy: self.number, ..rules }
    }

    /// Returns what was set in a database's family.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`].
    pub fn own(view: &View<'_>, db: Db) -> Result<Policy, StoreError> {
        Ok(view.db_info(db.family())?.map(|it| Policy::in_rules(it.rules)).unwrap_or_default())
    }

    /// Returns what applies to a database's family.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`].
    pub fn of(view: &View<'_>, db: Db) -> Result<Policy, StoreError> {
        Policy::own(view, db)?.or_default(view, db)
    }

    /// Fills what is not set from the default for the name of a database's family.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`].
    pub fn or_default(self, view: &View<'_>, db: Db) -> Result<Policy, StoreError> {
        if !database::is_allocated(db.0) || db.belongs_to_tenant() {
            return Ok(self);
        }
        let Some(record) = view.get(Db::STAGE, &view.key(DEFAULTS))? else { return Ok(self) };
        let (stored, names) =
            (record.value().to_vec()?, Directory::of(view, database::slot(db.0))?);
        let name = names.numbered(db).map(|entry| entry.name);
        let matching =
            entries(&stored).filter(|(it, _)| name.is_some_and(|name| matches(it, name)));
        Ok(matching.fold(self, |own, (_, default)| Policy {
            limit_bytes: if own.limit_bytes > 0 { own.limit_bytes } else { default.limit_bytes },
            number: if own.number > 0 { own.number } else { default.number },
        }))
    }

    /// Returns the policy that applies within the quota.
    pub fn eviction(self) -> EvictionPolicy {
        EvictionPolicy::of_number(self.number)
    }

    /// Whether the node's policy must spare the keys.
    pub fn is_protected(self) -> bool {
        self.number == PROTECTED_POLICY
    }
}

/// Whether nothing may evict a database's keys. If its rules are unreadable, nothing does.
pub(crate) fn is_protected(view: &View<'_>, db: Db) -> bool {
    view.may_have_block(db.family()) && Policy::of(view, db).map_or(true, Policy::is_protected)
}

/// Returns all protected families.
pub(crate) fn protected_families(view: &View<'_>) -> Result<Vec<Db>, StoreError> {
    let mut all = Vec::new();
    if view.get(Db::STAGE, &view.key(HAS_PROTECTED))?.is_some()
        || Defaults::of(view).iter().any(|(_, policy)| policy.is_protected())
    {
        view.databases(0, &mut |db, view| {
            all.extend(Some(db).filter(|db| db.member() == 0 && is_protected(view, *db)));
            Ok(true)
        })?;
    }
    Ok(all)
}

fn matches(pattern: &[u8], name: &[u8]) -> bool {
    pattern.strip_suffix(b"*").map_or(pattern == name, |prefix| name.starts_with(prefix))
}

/// Decodes the defaults. Each is its quota (8), policy (1), and the length (1) and bytes of its pattern.
fn entries(mut bytes: &[u8]) -> impl Iterator<Item = (&[u8], Policy)> {
    std::iter::from_fn(move || {
        let [limit @ .., number, len] = *bytes.split_off(..10)?.first_chunk::<10>()?;
        let policy = Policy { limit_bytes: u64::from_le_bytes(limit), number };
        Some((bytes.split_off(..usize::from(len))?, policy))
    })
}

/// The policies of database names, and of prefixes followed by `*`. Every shard has them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Defaults(Vec<u8>);

impl Defaults {
    /// Reads them. Corruption is left for the scrubber to report.
    pub fn of(view: &View<'_>) -> Defaults {
        Defaults(system_records::read(*view, Db::STAGE, DEFAULTS).unwrap_or_default().to_vec())
    }

    /// Iterates over the patterns, the most specific first.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], Policy)> {
        entries(&self.0)
    }

    /// Returns a copy in which `pattern` has this policy.
    pub(crate) fn with(&self, pattern: &[u8], policy: Policy) -> Outcome<Defaults> {
        let others = self.iter().filter(|(other, _)| *other != pattern);
        let new = (policy != Policy::default()).then_some((pattern, policy));
        let mut all: Vec<_> = others.chain(new).collect();
        if all.len() > DEFAULTS_MAX {
            return Err(Failure::reply(
                "ERR there can be 64 defaults at most: RESET one, or use a shorter prefix",
            ));
        }
        all.sort_by_key(|(it, _)| (it.ends_with(b"*"), std::cmp::Reverse(it.len()), *it));
        let encode = |(pattern, Policy { limit_bytes, number }): (&[u8], Policy)| {
            [&limit_bytes.to_le_bytes()[..], &[number, pattern.len() as u8], pattern].concat()
        };
        Ok(Defaults(all.into_iter().flat_map(encode).collect()))
    }
}

fn remote_record(db: Db) -> Vec<u8> {
    [REMOTE_BYTES, &[db.0 as u8]].concat()
}

/// Returns the bytes on other shards that count against a sharded database's quota here.
pub fn remote_bytes(view: &View<'_>, db: Db) -> u64 {
    let stored =
        (db.0 < Db::CLASSIC).then(|| system_records::read(*view, Db::STAGE, &remote_record(db)));
    stored.flatten().and_then(|it| it.first_chunk().copied()).map_or(0, u64::from_le_bytes)
}

impl StoreWriter<'_> {
    /// Changes [`remote_bytes`].
    pub(crate) fn set_remote_bytes(&mut self, db: Db, bytes: u64) -> Result<(), StoreError> {
        if remote_bytes(&self.view(), db) == bytes {
            return Ok(());
        }
        let name = remote_record(db);
        match bytes {
            0 => self.remove_record(&self.key(&name)),
            _ => self.put_record(&self.key(&name), SYSTEM_RECORD_META, &bytes.to_le_bytes()),
        }
    }
}

impl WriteContext<'_> {
    /// Sets the default for a pattern, or removes it.
    pub(crate) fn set_default(&mut self, pattern: &[u8], policy: Policy) -> Outcome {
        let Defaults(bytes) = Defaults::of(&self.store.view()).with(pattern, policy)?;
        let key = self.store.key(DEFAULTS);
        self.admission.reset_headroom();
        self.admission.tenants.get_mut().resized = None;
        self.effects.changed += 1;
        Ok(match bytes.is_empty() {
            true => self.store.remove_record(&key),
            false => self.store.put_record(&key, SYSTEM_RECORD_META, &bytes),
        }?)
    }

    /// Sets a family's own policy, and leaves its other rules.
    pub(crate) fn set_policy(&mut self, db: Db, policy: Policy) -> Outcome {
        let mut info = self.db_meta(db)?;
        if Policy::in_rules(info.rules) == policy || !self.supports(Rule::DatabasePolicies) {
            return Ok(());
        }
        info.rules = policy.applied_to(info.rules);
        self.put_db_meta(db, &info)
    }
}
