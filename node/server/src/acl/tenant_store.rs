//! Reads and changes tenants. A tenant consists of a user in the first shard and a database family
//! in the shard that owns its name.
//!
//! The family is created first and deleted first, so data is never left without a user. A deletion
//! is recorded before its first step, and the first shard's leader completes it if the initiating
//! node fails. Each step carries the family number, which is never reused, so a delayed step cannot
//! affect a new tenant of the same name.

use std::sync::Arc;
use std::time::Duration;

use cairn_acl::stored_users::{self, DELETIONS};
use cairn_acl::tenant::{Tenant, is_tenant};
use cairn_acl::user::{DEFAULT, User};
use cairn_cluster::routing::multi_shard::Fanout;
use cairn_host::entropy;
use cairn_protocol::command::CommandId;
use cairn_protocol::resp::{Argv, Value};
use cairn_protocol::{WireError, database_name};
use cairn_replica::batch::Batch;
use futures_util::future::join_all;

use super::password_check::check_new_tenant;
use super::tenant_usage::StoredUsage;
use super::user_store::{IN_DOUBT, UserStore, count_in};
use crate::Shared;

/// Interval between checks for interrupted deletions.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const EXISTS: WireError = WireError::Static(
    "TENANTEXISTS a tenant or a user has that name: choose another, or see CAIRN.TENANT RENEW",
);
/// The error returned for an unknown tenant name.
pub const NO_SUCH_TENANT: WireError =
    WireError::Static("NOSUCHTENANT there is no tenant of that name");

/// A tenant deletion in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Deletion {
    db: u64,
    name: Vec<u8>,
    /// The user who asked for it. The record does not have it.
    by: Vec<u8>,
}

impl Deletion {
    /// Encodes the deletion as a line of the record. Tenant names contain no spaces or line breaks.
    fn line(&self) -> Vec<u8> {
        [self.db.to_string().as_bytes(), b" ", &self.name, b"\n"].concat()
    }

    fn all_in(record: &[u8]) -> Vec<Deletion> {
        let read = |line: &str| {
            let (db, name) = line.split_once(' ')?;
            Some(Deletion { db: db.parse().ok()?, name: name.into(), by: Vec::new() })
        };
        String::from_utf8_lossy(record).lines().filter_map(read).collect()
    }
}

impl UserStore<'_> {
    /// Creates a tenant whose family has `rules`.
    pub async fn create_tenant(
        &self,
        name: &[u8],
        tenant: Tenant,
        rules: &[&[u8]],
        token: &str,
    ) -> Result<(), WireError> {
        let settings = self.shared.config.get();
        let found = self.read(&[name, DEFAULT]).await?;
        if name == DEFAULT || found.get(name).is_some() {
            return Err(EXISTS);
        }
        check_new_tenant(&settings, &found.default_user(&settings))?;
        let tenant = Tenant { db: self.put_family(name, rules).await?, ..tenant };
        let mut user = User::of_tenant(name, tenant).with_id(entropy::random_u64());
        user.renew_password(token, 0);
        if !self.replace_user(name, None, Some(&user)).await? {
            return Err(EXISTS);
        }
        // Another client may have removed the password meanwhile.
        let default = self.read(&[DEFAULT]).await?.default_user(&settings);
        if let Err(refusal) = check_new_tenant(&settings, &default) {
            self.delete_tenant(name, b"").await?;
            return Err(refusal);
        }
        Ok(())
    }

    /// Creates a tenant's family or changes its rules; returns its number.
    pub async fn put_family(&self, name: &[u8], rules: &[&[u8]]) -> Result<u64, WireError> {
        self.change_family(b"put", name, rules, None).await
    }

    /// Changes a tenant's database family with the internal `_tenant` command. Returns the family's
    /// number.
    async fn change_family(
        &self,
        change: &[u8],
        name: &[u8],
        rules: &[&[u8]],
        signer: Option<&[u8]>,
    ) -> Result<u64, WireError> {
        let name = database_name::of_tenant(name);
        let (db, words) =
            (database_name::placeholder(&name), [&[b"_tenant", change, &name], rules].concat());
        let fill = |batch: &mut Batch| {
            let mut push = |argv: Argv<'_>| {
                batch.push_write(CommandId::InternalTenant.spec(), db, argv, false)
            };
            match signer {
                Some(user) => cairn_protocol::event::sign(Argv::from(&words[..]), user, push),
                None => push(Argv::from(&words[..])),
            }
        };
        self.execute_on_shard(Some(db), fill).await?.first().map(count_in).ok_or(IN_DOUBT)
    }

    /// Updates a tenant's user by compare-and-set, so that no concurrent change is lost: a tenant's
    /// own change must not undo its suspension.
    pub async fn change_tenant(
        &self,
        name: &[u8],
        change: impl Fn(&mut User),
    ) -> Result<(), WireError> {
        loop {
            let (mut user, before) = self.read_tenant(name).await?;
            change(&mut user);
            if user.encode() == before || self.replace_user(name, Some(before), Some(&user)).await?
            {
                return Ok(());
            }
        }
    }

    /// Deletes a tenant and all its data. Returns false if the tenant does not exist.
    pub async fn delete_tenant(&self, name: &[u8], by: &[u8]) -> Result<bool, WireError> {
        let Some((user, _)) = self.read_user(name).await? else { return Ok(false) };
        let deletion = Deletion {
            db: user.tenant().ok_or(NO_SUCH_TENANT)?.db,
            name: name.to_vec(),
            by: by.to_vec(),
        };
        let line = deletion.line();
        let record =
            |batch: &mut Batch| stored_users::write(batch, CommandId::Append, &[DELETIONS, &line]);
        match self.execute_on_shard(None, record).await {
            // Deletion must work when the pool is full, so proceed without the record.
            Err(refusal) if is_oom(&refusal) => {}
            recorded => drop(recorded?),
        }
        self.complete(&deletion).await.map(|()| true)
    }

    /// Carries out a deletion. Idempotent, and safe to run on several nodes at once.
    async fn complete(&self, deletion: &Deletion) -> Result<(), WireError> {
        let Deletion { db, name, .. } = deletion;
        let is_match = |(user, _): &(User, Vec<u8>)| user.tenant().is_some_and(|it| it.db == *db);
        while let Some((mut user, rules)) = self.read_user(name).await?.filter(is_match) {
            if user.is_on() {
                user.set_on(false);
                match self.replace_user(name, Some(rules), Some(&user)).await {
                    // There is no space to disable the user, possibly because of the tenant's own
                    // data. Deleting the data first is safe, since the full shard already rejects
                    // the tenant's writes.
                    Err(refusal) if is_oom(&refusal) && self.delete_family(deletion).await? => {}
                    suspended => drop(suspended.map_err(explain_late_oom)?),
                }
                continue;
            }
            self.delete_family(deletion).await?;
            self.replace_user(name, Some(rules), None).await?;
        }
        self.shared.forget_tenant(*db);
        self.execute_on_shard(None, |batch| StoredUsage::push_delete(batch, *db)).await?;
        self.forget(deletion).await
    }

    /// Deletes the tenant's family. Returns false if it was already gone.
    async fn delete_family(&self, Deletion { db, name, by }: &Deletion) -> Result<bool, WireError> {
        Ok(self.change_family(b"delete", name, &[db.to_string().as_bytes()], Some(by)).await? != 0)
    }

    /// Removes a completed deletion from the record.
    async fn forget(&self, deletion: &Deletion) -> Result<(), WireError> {
        loop {
            let before = self.read_deletions().await?;
            let all = Deletion::all_in(&before);
            if all.iter().all(|other| other.db != deletion.db) {
                return Ok(());
            }
            let others = all.iter().filter(|other| other.db != deletion.db);
            let left: Vec<u8> = others.flat_map(Deletion::line).collect();
            let left = Some(left).filter(|left| !left.is_empty());
            self.replace(&[(DELETIONS.to_vec(), Some(before), left)], false).await?;
        }
    }

    async fn read_deletions(&self) -> Result<Vec<u8>, WireError> {
        let replies = self
            .execute_on_shard(None, |batch| stored_users::read_record(batch, DELETIONS))
            .await?;
        Ok(replies.first().and_then(Value::as_bytes).unwrap_or_default().to_vec())
    }

    /// Reads a tenant's user and stored rules. A tenant being deleted is treated as nonexistent.
    pub async fn read_tenant(&self, name: &[u8]) -> Result<(User, Vec<u8>), WireError> {
        let (user, rules) = self.read_user(name).await?.ok_or(NO_SUCH_TENANT)?;
        let deletions = Deletion::all_in(&self.read_deletions().await?);
        match deletions.iter().any(|it| Some(it.db) == user.tenant().map(|tenant| tenant.db)) {
            true => Err(NO_SUCH_TENANT),
            false => Ok((user, rules)),
        }
    }

    async fn read_user(&self, name: &[u8]) -> Result<Option<(User, Vec<u8>)>, WireError> {
        let rules = self.read_records(&[stored_users::key(name)]).await?.pop().flatten();
        let rules = rules.filter(|rules| is_tenant(rules));
        Ok(rules.and_then(|rules| Some((User::read(name, &rules).ok()?, rules))))
    }

    /// Replaces or deletes a user. Returns false if its rules are no longer `old`.
    async fn replace_user(
        &self,
        name: &[u8],
        old: Option<Vec<u8>>,
        new: Option<&User>,
    ) -> Result<bool, WireError> {
        let replacement = (stored_users::key(name), old, new.map(User::encode));
        Ok(self.replace(&[replacement], true).await? == [true])
    }
}

/// Completes the deletions that other nodes have begun, whenever this node leads the first shard.
pub async fn resume_deletions(shared: Arc<Shared>) {
    let (stats, first) = (shared.metrics.register_thread(), shared.first_replica());
    let fanout = Fanout::of_node(&shared.shards, &stats);
    let (store, mut earlier) = (UserStore::new(&shared, fanout), Vec::new());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if !first.leads() || first.is_engine_busy() {
            continue;
        }
        let recorded = {
            let engine = first.read_data();
            let record = stored_users::record(engine.store().view(), DELETIONS);
            Deletion::all_in(&record.unwrap_or_default())
        };
        // Take over only deletions that were also pending at the previous poll, since the
        // initiating node normally finishes within milliseconds. Failures are retried at the next
        // poll.
        let overdue = recorded.iter().filter(|deletion| earlier.contains(*deletion));
        join_all(overdue.map(|deletion| store.complete(deletion))).await;
        earlier = recorded;
    }
}

fn is_oom(refusal: &WireError) -> bool {
    refusal.code() == "OOM"
}

/// Rewords an OOM error to say that the tenant's data has already been deleted.
fn explain_late_oom(refusal: WireError) -> WireError {
    match is_oom(&refusal) {
        true => WireError::Static(
            "OOM the tenant's data was deleted, but its user remains: free more memory, and send \
             the command again",
        ),
        false => refusal,
    }
}
