//! Which databases a user may use, and which a command needs.

use std::collections::BTreeSet;

use cairn_protocol::command::spec::{Group, Shards};
use cairn_protocol::command::{AnsweredBy, Categories, CommandId, Spec, databases};
use cairn_protocol::database::{self, CLASSIC, FAMILIES};
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::Argv;

use super::selector::{BadRule, Denied};

/// The databases that a selector allows, each with its family. The rules have the words of Valkey 9.1.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Databases {
    /// `alldbs`
    #[default]
    All,
    /// `db=1,2`, or none after `resetdbs`.
    Only(BTreeSet<u64>),
}

impl Databases {
    /// The databases that a rule in lower case allows; None if it is about something else.
    pub fn of_rule(rule: &[u8]) -> Option<Result<Databases, BadRule>> {
        let numbers = match rule {
            b"alldbs" => return Some(Ok(Databases::All)),
            b"resetdbs" => return Some(Ok(Databases::Only(BTreeSet::new()))),
            _ => rule.strip_prefix(b"db=")?.split(|byte| *byte == b','),
        };
        Some(numbers.map(number).collect::<Result<_, _>>().map(Databases::Only))
    }

    /// The rule that makes them.
    pub fn describe(&self) -> String {
        match self {
            Databases::All => "alldbs".to_owned(),
            Databases::Only(some) if some.is_empty() => "resetdbs".to_owned(),
            Databases::Only(some) => {
                format!("db={}", some.iter().map(u64::to_string).collect::<Vec<_>>().join(","))
            }
        }
    }

    /// Whether a user with that home may use a database. A home keeps its user out of all other families.
    pub fn allow(&self, home: Option<u64>, db: u64) -> bool {
        let family = database::family(db);
        home.is_none_or(|home| home == family)
            && match self {
                Databases::All => true,
                Databases::Only(some) => some.contains(&family),
            }
    }

    /// Whether such a user may execute a command in the database `db`.
    ///
    /// # Errors
    /// The database that it may not use.
    pub fn check(
        &self,
        home: Option<u64>,
        spec: &Spec,
        db: u64,
        argv: Argv<'_>,
    ) -> Result<(), Denied> {
        if home.is_none() && *self == Databases::All {
            return Ok(());
        }
        // For a user with a home, FLUSHALL means that.
        let is_at_home = spec.id == CommandId::FlushAll && home.is_some();
        if needs_all(spec, argv) && !is_at_home {
            return Err(Denied::Database(None));
        }
        let named = databases::named(spec.id, argv).map(|(_, db)| database::seen_from(home, db));
        let mut used = named.chain(uses_selected(spec).then_some(db));
        used.find(|db| !self.allow(home, *db)).map_or(Ok(()), |db| Err(Denied::Database(Some(db))))
    }
}

/// The number in a rule `db=` or `home=`.
fn number(text: &[u8]) -> Result<u64, BadRule> {
    let number = u64::try_from(parse_i64(text).ok_or(BadRule::Syntax)?).ok();
    number.filter(|db| *db < FAMILIES).ok_or(BadRule::Database)
}

/// The home that a rule in lower case gives a user; None if it is about something else.
pub fn home_of_rule(rule: &[u8]) -> Option<Result<Option<u64>, BadRule>> {
    if rule == b"nohome" {
        return Some(Ok(None));
    }
    let home = number(rule.strip_prefix(b"home=")?);
    Some(home.and_then(|home| if home < CLASSIC { Err(BadRule::Home) } else { Ok(Some(home)) }))
}

/// Whether a command reads or changes the selected database. The commands of a script are judged one by one.
fn uses_selected(spec: &Spec) -> bool {
    match spec.answered_by {
        AnsweredBy::Server => {
            let has_keys = !spec.keys.is_empty() && !spec.categories.contains(Categories::PUBSUB);
            has_keys || spec.id == CommandId::Debug || spec.parent == Some(CommandId::Debug)
        }
        _ => spec.group != Group::Scripting && spec.id != CommandId::SwapDb,
    }
}

/// Whether a command changes or shows the keys of all databases, or those of database 0 from anywhere.
fn needs_all(spec: &Spec, argv: Argv<'_>) -> bool {
    use CommandId as Id;
    match spec.id {
        Id::FlushAll | Id::DbList | Id::Monitor | Id::BackupBegin => true,
        Id::ClusterGetKeysInSlot | Id::ClusterCountKeysInSlot => true,
        // Notices of changes name keys, and no database.
        Id::ClientTracking => argv.iter().any(|word| word.eq_ignore_ascii_case(b"bcast")),
        _ => spec.shards == Shards::Together,
    }
}
