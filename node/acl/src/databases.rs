//! Database permissions: the databases that a user may access, and those that a command accesses.

use std::collections::{BTreeMap, BTreeSet};

use cairn_protocol::command::spec::Shards;
use cairn_protocol::command::{AnsweredBy, Categories, CommandId, Flags, Spec, databases};
use cairn_protocol::database::{self, CLASSIC, FAMILIES};
use cairn_protocol::database_name::{is_valid_database_name, placeholder, tenant_in};
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::Argv;

use super::selector::{BadRule, Denied};

/// The databases that a selector allows, each with its family. The syntax is Valkey 9.1's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Databases {
    /// Every database (`alldbs`).
    #[default]
    All,
    /// Only the listed databases, as in `db=1,2,ada`; empty after `resetdbs`. Holds the numbers,
    /// and a map from each name to its number or, until resolved, a placeholder.
    Only(BTreeSet<u64>, BTreeMap<Vec<u8>, u64>),
}

/// The database that a user sees as database 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Home {
    /// The database number, or a placeholder until the name is resolved.
    pub db: u64,
    /// The database's name, if it has one.
    pub name: Option<Vec<u8>>,
    /// A tenant's `@name`. Never resolved, since the name may now belong to another tenant.
    pub alias: Option<Vec<u8>>,
}

impl Home {
    /// Parses a `home=` or `nohome` rule. Returns `None` for any other rule.
    pub fn of_rule(rule: &[u8]) -> Option<Result<Option<Home>, BadRule>> {
        if rule.eq_ignore_ascii_case(b"nohome") {
            return Some(Ok(None));
        }
        Some(match value_of(rule, "home=")? {
            name if tenant_in(name).is_some() => Err(BadRule::Tenant),
            name if is_valid_database_name(name) => {
                Ok(Some(Home { db: placeholder(name), name: Some(name.to_vec()), alias: None }))
            }
            text => number(text).and_then(|db| {
                (db >= CLASSIC)
                    .then_some(Some(Home { db, name: None, alias: None }))
                    .ok_or(BadRule::Home)
            }),
        })
    }

    /// Returns the database number if `name` is this home's alias.
    pub fn by_alias(&self, name: &[u8]) -> Option<u64> {
        (self.alias.as_deref() == Some(name)).then_some(self.db)
    }

    /// Formats the home as its name, or as its number if it has none.
    pub fn describe(&self) -> String {
        self.name
            .as_ref()
            .map_or_else(|| self.db.to_string(), |name| String::from_utf8_lossy(name).into_owned())
    }
}

impl Databases {
    /// Parses a database rule. Returns `None` for any other rule.
    pub fn of_rule(rule: &[u8]) -> Option<Result<Databases, BadRule>> {
        let (names, numbers): (Vec<&[u8]>, Vec<&[u8]>) = match &rule.to_ascii_lowercase()[..] {
            b"alldbs" => return Some(Ok(Databases::All)),
            b"resetdbs" => Default::default(),
            _ => value_of(rule, "db=")?
                .split(|byte| *byte == b',')
                .partition(|it| is_valid_database_name(it)),
        };
        let names = names.into_iter().map(|name| (name.to_vec(), placeholder(name))).collect();
        let numbers: Result<_, _> = numbers.into_iter().map(number).collect();
        Some(numbers.map(|numbers| Databases::Only(numbers, names)))
    }

    /// Formats the set as a rule.
    pub fn describe(&self) -> String {
        let Databases::Only(numbers, names) = self else { return "alldbs".to_owned() };
        let names = names.keys().map(|name| String::from_utf8_lossy(name).into_owned());
        let all: Vec<_> = numbers.iter().map(u64::to_string).chain(names).collect();
        if all.is_empty() { "resetdbs".to_owned() } else { format!("db={}", all.join(",")) }
    }

    /// Returns the named databases with their numbers.
    pub fn names(&self) -> impl Iterator<Item = (&[u8], u64)> {
        let names = if let Databases::Only(_, names) = self { Some(names) } else { None };
        names.into_iter().flatten().map(|(name, db)| (&name[..], *db))
    }

    /// Whether a user with the given `home` may access `db`. A home confines its user to that
    /// database family.
    pub fn allow(&self, home: Option<u64>, db: u64) -> bool {
        let family = database::family(db);
        home.is_none_or(|home| home == family)
            && match self {
                Databases::All => true,
                Databases::Only(numbers, names) => {
                    numbers.contains(&family) || names.values().any(|named| *named == family)
                }
            }
    }

    /// Whether the user may use a database, given its unresolved name.
    fn allow_name(&self, home: Option<&Home>, name: &[u8]) -> bool {
        home.is_none_or(|home| home.name.as_deref() == Some(name))
            && match self {
                Databases::All => true,
                Databases::Only(_, names) => names.contains_key(name),
            }
    }

    /// Checks the databases that a command accesses when `db` is selected.
    ///
    /// # Errors
    /// The first database that is not permitted.
    pub fn check(
        &self,
        home: Option<&Home>,
        spec: &Spec,
        db: u64,
        argv: Argv<'_>,
    ) -> Result<(), Denied> {
        if home.is_none() && *self == Databases::All {
            return Ok(());
        }
        // These commands are scoped to the user's home or tenant.
        let is_at_home = |home: &Home| match spec.id {
            CommandId::Monitor | CommandId::ClientTracking | CommandId::DbList => {
                database::tenant(home.db).is_some()
            }
            id if changes_scripts(id) => database::tenant(home.db).is_some(),
            id => id == CommandId::FlushAll,
        };
        if needs_all_databases(spec, argv) && !home.is_some_and(is_at_home) {
            return Err(Denied::Database(None));
        }
        // Channels are shared, so a forged event would reach the users of other databases.
        if spec.id == CommandId::Publish
            && argv.get(1).is_some_and(is_event_channel)
            && home.is_none_or(|home| database::tenant(home.db).is_none())
        {
            return Err(Denied::Channel(1));
        }
        let (whole_home, home) = (home, home.map(|home| home.db));
        for (at, name) in databases::names(spec.id, argv) {
            let family = name
                .family_number(home, db)
                .or_else(|name| whole_home.and_then(|home| home.by_alias(name)).ok_or(name));
            if !family
                .map_or_else(|name| self.allow_name(whole_home, name), |db| self.allow(home, db))
            {
                return Err(Denied::DatabaseName(at));
            }
        }
        let named = databases::numeric_args(spec.id, argv)
            .map(|(_, db)| database::resolve_in_home(home, db));
        let mut used = named.chain(uses_selected(spec).then_some(db));
        used.find(|db| !self.allow(home, *db)).map_or(Ok(()), |db| Err(Denied::Database(Some(db))))
    }
}

/// Parses a database number in a `db=` or `home=` rule.
fn number(text: &[u8]) -> Result<u64, BadRule> {
    let number = u64::try_from(parse_i64(text).ok_or(BadRule::Syntax)?).ok();
    number.filter(|db| *db < FAMILIES).ok_or(BadRule::Database)
}

/// Strips the prefix `key` from a rule, ignoring case.
fn value_of<'a>(rule: &'a [u8], key: &str) -> Option<&'a [u8]> {
    let (first, value) = rule.split_at_checked(key.len())?;
    first.eq_ignore_ascii_case(key.as_bytes()).then_some(value)
}

/// Whether the database names in a user's rules must be resolved before this command runs. Logins
/// are exempt. So are admin commands, so that an operator can free space when the pool is too full
/// to store a name.
pub fn needs_resolved_names(spec: &Spec) -> bool {
    uses_selected(spec)
        || !spec.flags.contains(Flags::NO_AUTH) && !spec.flags.contains(Flags::ADMIN)
}

/// Whether a command inspects or kills the running script.
pub fn is_about_running_script(spec: &Spec) -> bool {
    matches!(spec.id, CommandId::ScriptKill | CommandId::FunctionKill | CommandId::FunctionStats)
}

/// Whether a command accesses the selected database. A script's commands are checked individually.
fn uses_selected(spec: &Spec) -> bool {
    match spec.answered_by {
        AnsweredBy::Server => {
            let has_keys = !spec.keys.is_empty() && !spec.categories.contains(Categories::PUBSUB);
            has_keys || spec.id == CommandId::Debug || spec.parent == Some(CommandId::Debug)
        }
        _ if is_about_running_script(spec) => true,
        _ => !spec.categories.contains(Categories::SCRIPTING) && spec.id != CommandId::SwapDb,
    }
}

/// Whether the server publishes keyspace events or invalidations on a channel.
pub fn is_event_channel(name: &[u8]) -> bool {
    [&b"__keyspace@"[..], b"__keyevent@", b"__redis__:"].iter().any(|it| name.starts_with(it))
}

/// Whether a command changes functions or drops scripts, which all users but tenants share. A
/// function runs with its caller's permissions, so its author can reach any caller's data.
fn changes_scripts(id: CommandId) -> bool {
    use CommandId as Id;
    matches!(
        id,
        Id::FunctionLoad
            | Id::FunctionRestore
            | Id::FunctionDelete
            | Id::FunctionFlush
            | Id::ScriptFlush
    )
}

/// Whether a command affects or reveals all databases, or database 0 regardless of the selected
/// one.
fn needs_all_databases(spec: &Spec, argv: Argv<'_>) -> bool {
    use CommandId as Id;
    match spec.id {
        Id::FlushAll | Id::DbList | Id::Monitor | Id::BackupBegin | Id::Sync => true,
        Id::DbDefault | Id::DbDefaults => true,
        Id::ClusterGetKeysInSlot | Id::ClusterCountKeysInSlot | Id::ClusterSlotStats => true,
        id if changes_scripts(id) => true,
        // Invalidation messages name keys without their database.
        Id::ClientTracking => argv.iter().any(|word| word.eq_ignore_ascii_case(b"bcast")),
        _ => spec.shards == Shards::AllAtomically,
    }
}
