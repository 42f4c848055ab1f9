//! Puts numbers in the place of the names of databases, so that nothing behind the connection meets a name.

use std::collections::BTreeMap;

use cairn_protocol::WireError;
use cairn_protocol::command::blocking::may_wait;
use cairn_protocol::command::{AnsweredBy, CommandId, Spec, databases, resolve};
use cairn_protocol::database::{self, CLASSIC};
use cairn_protocol::database_name::{DatabaseName, is_of_database, placeholder, tenant_in};
use cairn_protocol::resp::Argv;
use cairn_protocol::slot_map::Unit;

use super::{Connection, Requests};
use crate::ops::clock;
use crate::routing::names::in_replica;
use crate::routing::several::NameQuestion;

/// A number, None for a name without one, or the refusal for the client.
type Found = Result<Option<u64>, WireError>;

/// The branch that a connection has found by its name last.
#[derive(Debug)]
pub(super) struct LastBranch {
    name: Vec<u8>,
    db: u64,
}

impl Connection {
    /// The database that the CAIRN.IN of a request names, if nobody has to be asked for it.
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
        // A branch's name may pass to another at any time. So an answer holds only for requests in a row.
        let (last, before) = (self.last_branch.as_ref()?, at.checked_sub(1)?);
        let is_plain = |spec: &Spec| {
            spec.parent != Some(CommandId::Db) && !may_wait(spec, requests.argv(before))
        };
        let is_in_row = requests.in_database(before)?[1] == requests.in_database(at)?[1]
            && resolve(requests.argv(before)).is_ok_and(is_plain);
        (is_in_row && last.name == branch && database::family(last.db) == family).then_some(last.db)
    }

    /// The same from the shard that has it. All earlier requests must have been executed.
    pub(super) async fn find_database(
        &mut self,
        name: DatabaseName<'_>,
        (requests, at): (Requests<'_>, usize),
    ) -> Result<u64, WireError> {
        let allocates = self.session.queue.is_some() || needs_number(requests.argv(at));
        let db = self.find(name, allocates).await?;
        // A user with restrictions may not be allowed what follows.
        if name.branch.is_none() && !database::is_placeholder(db) && !self.session.is_restricted {
            let mut later = BTreeMap::<&[u8], bool>::new();
            for at in at + 1..requests.len() {
                let name = requests.in_database(at).and_then(|words| words.get(1));
                if let Some(name) = name.filter(|it| {
                    is_of_database(it) && tenant_in(it).is_none() && self.known_number(it).is_none()
                }) {
                    *later.entry(name).or_default() |= needs_number(requests.argv(at));
                }
            }
            self.ask_for_numbers(&Vec::from_iter(later)).await;
        }
        Ok(db)
    }

    /// The words of a command that names databases, with their numbers.
    pub(super) async fn with_numbers(
        &mut self,
        spec: &Spec,
        argv: Argv<'_>,
    ) -> Result<Vec<Vec<u8>>, WireError> {
        let mut found = Vec::new();
        for (_, name) in databases::names(spec.id, argv) {
            let db = self.find(name, spec.id == CommandId::Select).await?;
            found.push(
                Some(db).filter(|db| name.branch.is_some() || !database::is_placeholder(*db)),
            );
        }
        self.session.has_replaced_names = true;
        databases::with_numbers(spec.id, argv, &found)
    }

    /// Finds the numbers of the names in its user's rules. Only that of the home is needed to go on.
    pub(super) async fn find_numbers_of_user(&mut self) -> Result<(), WireError> {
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

    /// The number of a database's name, if nobody has to be asked for it.
    pub(super) fn known_number(&self, name: &[u8]) -> Option<u64> {
        // The rules must learn a number before the user can go by it.
        if self.session.is_restricted
            && let Some(db) = self.session.user.number_of(name)
        {
            return Some(db).filter(|db| !database::is_placeholder(*db));
        }
        self.known_to_node(name)
    }

    fn known_to_node(&self, name: &[u8]) -> Option<u64> {
        let shared = &self.thread.shared;
        // A tenant's name passes to another as soon as it is deleted, so only the leader knows.
        if tenant_in(name).is_some() {
            return None;
        }
        let replica = match self.table() {
            None => Some(shared.first_replica()),
            Some(table) => table.way(table.holder(Unit::of(0, name))).and_then(|way| way.replica()),
        };
        replica
            .and_then(|replica| in_replica(replica, name))
            .or_else(|| shared.name_cache.get(name))
    }

    /// The number of a name, or one that stands for a database or a branch which is not there.
    async fn find(&mut self, name: DatabaseName<'_>, allocates: bool) -> Result<u64, WireError> {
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
        let found = self.asker().find_numbers(&[NameQuestion::of_branch(family, branch)]).await;
        let db = only(found)?.ok_or(WireError::TryAgain)?;
        self.last_branch = Some(Box::new(LastBranch { name: branch.to_vec(), db }));
        Ok(db)
    }

    /// The number of a database's name. The rules of the session's user learn it, too.
    async fn find_family(&mut self, name: &[u8], allocates: bool) -> Found {
        let found = match self.known_to_node(name) {
            None => only(self.ask_for_numbers(&[(name, allocates)]).await)?,
            known => known,
        };
        if let Some(db) = found
            && self.session.user.number_of(name).is_some_and(|known| known != db)
        {
            self.session.learn_number(name, db);
            self.client.learn_number(name, db);
        }
        Ok(found)
    }

    /// Asks for names, each with whether it is to get a number, and has the node keep the answers.
    async fn ask_for_numbers(&self, names: &[(&[u8], bool)]) -> Vec<Found> {
        let questions: Vec<_> = names
            .iter()
            .map(|(name, allocates)| NameQuestion::of_database(name, *allocates))
            .collect();
        let (asked, answers) = (clock::now(), self.asker().find_numbers(&questions).await);
        for ((name, _), answer) in names.iter().zip(&answers) {
            // The answer to a client with READONLY may be of any age.
            if let (Ok(Some(db)), false) = (answer, self.session.readonly) {
                self.thread.shared.name_cache.put(name, *db, asked);
            }
        }
        answers
    }
}

fn only(mut answers: Vec<Found>) -> Found {
    answers.pop().unwrap_or(Err(WireError::TryAgain))
}

/// Whether a command may write to its database, or wait for it. Any other finds a new name empty, and leaves no trace.
fn needs_number(argv: Argv<'_>) -> bool {
    resolve(argv).is_ok_and(|spec| spec.answered_by != AnsweredBy::Read || may_wait(spec, argv))
}
