//! Resolves database names to numbers, so that lower layers never see a name.

use std::collections::BTreeMap;

use cairn_cluster::routing::database_name_cache::in_replica;
use cairn_cluster::routing::multi_shard::NameLookup;
use cairn_host::clock;
use cairn_protocol::WireError;
use cairn_protocol::command::blocking::may_block;
use cairn_protocol::command::{AnsweredBy, CommandId, Spec, databases, resolve};
use cairn_protocol::database::{self, CLASSIC};
use cairn_protocol::database_name::{DatabaseName, is_creatable, placeholder, tenant_in};
use cairn_protocol::resp::Argv;
use cairn_protocol::slot_map::Unit;

use super::Requests;
use super::caller::Caller;
use super::routes::Routes;
use crate::Shared;

/// The most that a tenant is charged for looking up a name. A longer wait is not its own work.
const LOOKUP_CHARGE_NS_MAX: u64 = 1_000_000;

/// A database number, `None` for an unknown name, or an error for the client.
type NameResolution = Result<Option<u64>, WireError>;

/// The branch that a connection last resolved by name.
#[derive(Default)]
pub(super) struct BranchCache {
    last: Option<Box<LastBranch>>,
}

struct LastBranch {
    /// The database from which the name was resolved.
    start: u64,
    name: Vec<u8>,
    db: u64,
}

/// Resolves the database names in one client's requests.
pub(super) struct NameResolver<'a> {
    caller: &'a mut Caller,
    routes: &'a Routes,
    cache: &'a mut BranchCache,
}

impl<'a> NameResolver<'a> {
    #[inline(always)]
    pub(super) fn new(
        caller: &'a mut Caller,
        routes: &'a Routes,
        cache: &'a mut BranchCache,
    ) -> Self {
        NameResolver { caller, routes, cache }
    }

    /// Resolves a request's CAIRN.IN database if that is possible locally.
    pub(super) fn known_database(
        &self,
        name: DatabaseName<'_>,
        (requests, at): (Requests<'_>, usize),
    ) -> Option<u64> {
        if self.caller.thread.settings().databases < CLASSIC {
            return None;
        }
        let name = name.in_home(self.caller.session.user.home());
        let mut start = self
            .start_of(name)
            .map_or_else(|name| known_number(self.caller, self.routes, name), Some)?;
        if let Some(database) = name.database {
            start = self.caller.thread.shared.name_cache.get(Some(start), database)?;
        }
        let Some(branch) = name.branch else { return Some(start) };
        // A branch name can be reassigned at any time, so a result is reused only for consecutive
        // requests.
        let (last, before) = (self.cache.last.as_ref()?, at.checked_sub(1)?);
        let is_plain = |spec: &Spec| {
            spec.parent != Some(CommandId::Db) && !may_block(spec, requests.argv(before))
        };
        let is_in_row = requests.in_database(before)?[1] == requests.in_database(at)?[1]
            && resolve(requests.argv(before)).is_ok_and(is_plain);
        (is_in_row && last.name == branch && last.start == start).then_some(last.db)
    }

    /// Resolves a database name through its shard. All earlier requests must have been executed.
    pub(super) async fn find_database(
        &mut self,
        name: DatabaseName<'_>,
        (requests, at): (Requests<'_>, usize),
    ) -> Result<u64, WireError> {
        let allocates = self.caller.session.queue.is_some() || needs_number(requests.argv(at));
        let db = self.resolve_name(name, allocates).await?;
        // Also resolve the names in later requests, to save round trips. Skip this for a user who
        // might not be permitted to run them.
        if name.branch.is_none()
            && !database::is_placeholder(db)
            && !self.caller.session.is_restricted
        {
            let mut later = BTreeMap::<&[u8], bool>::new();
            for at in at + 1..requests.len() {
                let name = requests.in_database(at).and_then(|words| words.get(1));
                if let Some(name) = name.filter(|it| {
                    is_creatable(it) && known_number(self.caller, self.routes, it).is_none()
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
        self.caller.session.has_replaced_names = true;
        databases::with_numbers(spec.id, argv, &found)
    }

    /// Resolves the database names in the user's rules. Only a failure for the home is an error.
    pub(super) async fn resolve_user_databases(&mut self) -> Result<(), WireError> {
        let user = self.caller.session.user.clone();
        for (name, _) in user.named_databases() {
            let found = self.find_family(name, true).await;
            if user.home_name() == Some(name) {
                found?;
            }
        }
        self.caller.session.has_unresolved_db_names = false;
        Ok(())
    }

    fn start_of<'n>(&self, name: DatabaseName<'n>) -> Result<u64, &'n [u8]> {
        name.start(self.caller.session.user.home(), self.caller.session.db_of_command())
            .or_else(|name| self.caller.session.user.home_by_alias(name).ok_or(name))
    }

    /// Resolves a name. Returns a placeholder for a database or branch that does not exist.
    async fn resolve_name(
        &mut self,
        name: DatabaseName<'_>,
        allocates: bool,
    ) -> Result<u64, WireError> {
        let databases = self.caller.thread.settings().databases;
        let name = name.in_home(self.caller.session.user.home());
        let allocates = allocates && name.branch.is_none();
        let mut start = match self.start_of(name) {
            Ok(db) if databases >= CLASSIC || db < databases => db,
            Err(text) if databases >= CLASSIC => {
                let found = self.find_family(text, allocates).await?;
                found.unwrap_or(placeholder(text))
            }
            _ => return Err(WireError::DbOutOfRange),
        };
        if let Some((tenant, database)) = database::tenant(start).zip(name.database) {
            start = self.find_in_tenant(tenant, database, allocates).await?;
        }
        let Some(branch) = name.branch else { return Ok(start) };
        self.cache.last = None;
        let db = self.search_family(NameLookup::of_branch(start, branch)).await?;
        let db = db.ok_or(WireError::TryAgain)?;
        self.cache.last = Some(Box::new(LastBranch { start, name: branch.to_vec(), db }));
        Ok(db)
    }

    /// Runs a lookup that scans a family, and charges a tenant for it.
    async fn search_family(&self, lookup: NameLookup) -> NameResolution {
        let start = clock::now();
        let found = only(self.caller.multi_shard_executor().find_numbers(&[lookup]).await);
        self.caller.charge(clock::nanos_since(start).min(LOOKUP_CHARGE_NS_MAX));
        found
    }

    /// Resolves one of a tenant's names. Returns its placeholder for an unknown one.
    async fn find_in_tenant(
        &self,
        tenant: u64,
        name: &[u8],
        allocates: bool,
    ) -> Result<u64, WireError> {
        let shared = &self.caller.thread.shared;
        if let Some(db) = shared.name_cache.get(Some(tenant), name) {
            return Ok(db);
        }
        let (asked, lookup) = (clock::now(), NameLookup::in_tenant(tenant, name, allocates));
        let found = self.search_family(lookup).await;
        if let (Err(why), Some(account)) = (&found, self.caller.session.account())
            && why.code() == "NAMELIMIT"
        {
            account.record_rejection("memory");
        }
        if let (Ok(Some(db)), false) = (&found, self.caller.session.readonly) {
            shared.name_cache.put(Some(tenant), name, *db, asked);
        }
        Ok(found?.unwrap_or(database::tenant_placeholder(tenant)))
    }

    /// Resolves a database name and records the number in the user's rules.
    async fn find_family(&mut self, name: &[u8], allocates: bool) -> NameResolution {
        let found = match resolve_locally(&self.caller.thread.shared, self.routes, name) {
            None => only(self.fetch_db_numbers(&[(name, allocates)]).await)?,
            known => known,
        };
        if let Some(db) = found
            && self.caller.session.user.number_of(name).is_some_and(|known| known != db)
        {
            self.caller.session.set_db_number(name, db);
            self.caller.client.set_db_number(name, db);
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
            (clock::now(), self.caller.multi_shard_executor().find_numbers(&questions).await);
        for ((name, _), answer) in names.iter().zip(&answers) {
            // Do not cache the result of a READONLY lookup, which may be arbitrarily stale.
            if let (Ok(Some(db)), false) = (answer, self.caller.session.readonly) {
                self.caller.thread.shared.name_cache.put(None, name, *db, asked);
            }
        }
        answers
    }
}

/// Resolves a database name if that is possible locally.
pub(super) fn known_number(caller: &Caller, routes: &Routes, name: &[u8]) -> Option<u64> {
    // The user's rules must have the number before permission checks can use it.
    if caller.session.is_restricted
        && let Some(db) = caller.session.user.number_of(name)
    {
        return Some(db).filter(|db| !database::is_placeholder(*db));
    }
    resolve_locally(&caller.thread.shared, routes, name)
}

fn resolve_locally(shared: &Shared, routes: &Routes, name: &[u8]) -> Option<u64> {
    // A deleted tenant's name can be reused immediately, so only the leader can resolve it.
    if tenant_in(name).is_some() {
        return None;
    }
    let replica = match routes.table() {
        None => Some(shared.first_replica()),
        Some(table) => {
            table.route(table.holder(Unit::of(0, name))).and_then(|route| route.replica())
        }
    };
    replica
        .and_then(|replica| in_replica(replica, name))
        .or_else(|| shared.name_cache.get(None, name))
}

fn only(mut answers: Vec<NameResolution>) -> NameResolution {
    answers.pop().unwrap_or(Err(WireError::TryAgain))
}

/// Whether a command may write to or block on its database, which then needs a number. Other
/// commands see an unknown name as empty and allocate nothing.
fn needs_number(argv: Argv<'_>) -> bool {
    resolve(argv).is_ok_and(|spec| spec.answered_by != AnsweredBy::Read || may_block(spec, argv))
}
