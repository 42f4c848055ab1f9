//! Resolves database names to numbers, so that lower layers never see a name.

use std::collections::BTreeMap;

use cairn_protocol::WireError;
use cairn_protocol::command::blocking::may_block;
use cairn_protocol::command::{AnsweredBy, CommandId, Spec, databases, resolve};
use cairn_protocol::database::{self, CLASSIC};
use cairn_protocol::database_name::{DatabaseName, is_valid_database_name, placeholder, tenant_in};
use cairn_protocol::resp::Argv;
use cairn_protocol::slot_map::Unit;

use super::{Connection, Requests};
use crate::ops::clock;
use crate::routing::multi_shard::NameLookup;
use crate::routing::names::in_replica;

/// A database number, `None` for an unknown name, or an error for the client.
type NameResolution = Result<Option<u64>, WireError>;

/// The branch that a connection last resolved by name.
#[derive(Debug)]
pub(super) struct LastBranch {
    name: Vec<u8>,
    db: u64,
}

impl Connection {
    /// Resolves a request's CAIRN.IN database if that is possible locally.
    pub(super) fn known_database(
        &self,
        name: DatabaseName<'_>,
        (requests, at): (Requests<'_>, usize),
    ) -> Option<u64> {
        if self.thread.settings().databases < CLASSIC {
            return None;
        }
        let family = self.family_in(name).map_or_else(|name| self.known_number(name), Some)?;
        let Some(branch) = name.branch else { return Some(family) };
        // A branch name can be reassigned at any time, so a result is reused only for consecutive
        // requests.
        let (last, before) = (self.last_branch.as_ref()?, at.checked_sub(1)?);
        let is_plain = |spec: &Spec| {
            spec.parent != Some(CommandId::Db) && !may_block(spec, requests.argv(before))
        };
        let is_in_row = requests.in_database(before)?[1] == requests.in_database(at)?[1]
            && resolve(requests.argv(before)).is_ok_and(is_plain);
        (is_in_row && last.name == branch && database::family(last.db) == family).then_some(last.db)
    }

    /// Resolves a database name through its shard. All earlier requests must have been executed.
    pub(super) async fn find_database(
        &mut self,
        name: DatabaseName<'_>,
        (requests, at): (Requests<'_>, usize),
    ) -> Result<u64, WireError> {
        let allocates = self.session.queue.is_some() || needs_number(requests.argv(at));
        let db = self.resolve_name(name, allocates).await?;
        // Resolve later requests' names in one go, unless the user might be denied those requests.
        if name.branch.is_none() && !database::is_placeholder(db) && !self.session.is_restricted {
            let mut later = BTreeMap::<&[u8], bool>::new();
            for at in at + 1..requests.len() {
                let name = requests.in_database(at).and_then(|words| words.get(1));
                if let Some(name) = name.filter(|it| {
                    is_valid_database_name(it)
                        && tenant_in(it).is_none()
                        && self.known_number(it).is_none()
                }) {
                    *later.entry(name).or_default() |= needs_number(requests.argv(at));
                }
            }
            self.fetch_db_numbers(&Vec::from_iter(later)).await;
        }
        Ok(db)
    }

    /// Returns a command's arguments with database names replaced by numbers.
    pub(super) async fn resolve_argument_names(
        &mut self,
        spec: &Spec,
        argv: Argv<'_>,
    ) -> Result<Vec<Vec<u8>>, WireError> {
        let mut found = Vec::new();
        for (_, name) in databases::names(spec.id, argv) {
            let db = self.resolve_name(name, spec.id == CommandId::Select).await?;
            found.push(
                Some(db).filter(|db| name.branch.is_some() || !database::is_placeholder(*db)),
            );
        }
        self.session.has_replaced_names = true;
        databases::with_numbers(spec.id, argv, &found)
    }

    /// Resolves the database names in the user's rules. Only a failure for the home is an error.
    pub(super) async fn resolve_user_databases(&mut self) -> Result<(), WireError> {
        let user = self.session.user.clone();
        for (name, _) in user.named_databases() {
            let found = self.find_family(name, true).await;
            if user.home_name() == Some(name) {
                found?;
            }
        }
        self.session.lacks_numbers = false;
        Ok(())
    }

    fn family_in<'a>(&self, name: DatabaseName<'a>) -> Result<u64, &'a [u8]> {
        name.family_number(self.session.user.home(), self.session.db_of_command())
            .or_else(|name| self.session.user.home_by_alias(name).ok_or(name))
    }

    /// Resolves a database name if that is possible locally.
    pub(super) fn known_number(&self, name: &[u8]) -> Option<u64> {
        // The user's rules must have the number before permission checks can use it.
        if self.session.is_restricted
            && let Some(db) = self.session.user.number_of(name)
        {
            return Some(db).filter(|db| !database::is_placeholder(*db));
        }
        self.resolve_locally(name)
    }

    fn resolve_locally(&self, name: &[u8]) -> Option<u64> {
        let shared = &self.thread.shared;
        // A deleted tenant's name can be reused immediately, so only the leader can resolve it.
        if tenant_in(name).is_some() {
            return None;
        }
        let replica = match self.table() {
            None => Some(shared.first_replica()),
            Some(table) => {
                table.route(table.holder(Unit::of(0, name))).and_then(|way| way.replica())
            }
        };
        replica
            .and_then(|replica| in_replica(replica, name))
            .or_else(|| shared.name_cache.get(name))
    }

    /// Resolves a name. Returns a placeholder for a database or branch that does not exist.
    async fn resolve_name(
        &mut self,
        name: DatabaseName<'_>,
        allocates: bool,
    ) -> Result<u64, WireError> {
        let databases = self.thread.settings().databases;
        let family = match self.family_in(name) {
            Ok(db) if databases >= CLASSIC || db < databases => db,
            Err(text) if databases >= CLASSIC => {
                let found = self.find_family(text, allocates && name.branch.is_none()).await?;
                found.unwrap_or(placeholder(text))
            }
            _ => return Err(WireError::DbOutOfRange),
        };
        let Some(branch) = name.branch else { return Ok(family) };
        self.last_branch = None;
        let found = self
            .multi_shard_executor()
            .find_numbers(&[NameLookup::of_branch(family, branch)])
            .await;
        let db = only(found)?.ok_or(WireError::TryAgain)?;
        self.last_branch = Some(Box::new(LastBranch { name: branch.to_vec(), db }));
        Ok(db)
    }

    /// Resolves a database name and records the number in the user's rules.
    async fn find_family(&mut self, name: &[u8], allocates: bool) -> NameResolution {
        let found = match self.resolve_locally(name) {
            None => only(self.fetch_db_numbers(&[(name, allocates)]).await)?,
            known => known,
        };
        if let Some(db) = found
            && self.session.user.number_of(name).is_some_and(|known| known != db)
        {
            self.session.set_db_number(name, db);
            self.client.set_db_number(name, db);
        }
        Ok(found)
    }

    /// Resolves names at their shards, allocating numbers where flagged, and caches the results.
    async fn fetch_db_numbers(&self, names: &[(&[u8], bool)]) -> Vec<NameResolution> {
        let questions: Vec<_> = names
            .iter()
            .map(|(name, allocates)| NameLookup::of_database(name, *allocates))
            .collect();
        let (asked, answers) =
            (clock::now(), self.multi_shard_executor().find_numbers(&questions).await);
        for ((name, _), answer) in names.iter().zip(&answers) {
            // With READONLY the result may be arbitrarily stale.
            if let (Ok(Some(db)), false) = (answer, self.session.readonly) {
                self.thread.shared.name_cache.put(name, *db, asked);
            }
        }
        answers
    }
}

fn only(mut answers: Vec<NameResolution>) -> NameResolution {
    answers.pop().unwrap_or(Err(WireError::TryAgain))
}

/// Whether a command may write to or block on its database, which then needs a number. Other
/// commands see an unknown name as empty and allocate nothing.
fn needs_number(argv: Argv<'_>) -> bool {
    resolve(argv).is_ok_and(|spec| spec.answered_by != AnsweredBy::Read || may_block(spec, argv))
}
