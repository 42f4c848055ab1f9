//! The accounts of all tenants that have connected to this node or are full, and the admission of
//! their connections.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

use cairn_acl::tenant::Tenant;
use cairn_engine::EventClasses;
use cairn_protocol::WireError;
use parking_lot::RwLock;

use super::registry::Client;
use super::tenant_account::{Account, UsageCounter};

/// `maxclients` divided by this is reserved for users other than tenants.
const RESERVED_CLIENTS_DIVISOR: u64 = 10;
/// Number of top tenants reported per criterion.
const TOP_TENANTS: usize = 10;

/// All tenant accounts, keyed by family number.
#[derive(Debug, Default)]
pub struct Accounts {
    state: RwLock<State>,
    events: AtomicU32,
    /// The cursor of the scan for full tenants among the stored users.
    pub user_cursor: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    all: BTreeMap<u64, Arc<Account>>,
    /// Accounts that have had connections since the last [`Accounts::prune_inactive`].
    active: BTreeMap<u64, Arc<Account>>,
    connections: u64,
    /// The cursor of [`Accounts::next_batch`].
    next: u64,
}

/// A slot in a tenant's connection quota, released on drop.
#[derive(Debug)]
pub struct ConnectionPermit {
    /// The tenant's account.
    pub account: Arc<Account>,
    accounts: Arc<Accounts>,
    client: Arc<Client>,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.accounts.state.write().connections -= 1;
        self.account.state.lock().clients.remove(&self.client.id);
        self.account.set_client_usage(&self.client, 0, 0);
    }
}

impl Accounts {
    /// Returns a tenant's account, if the tenant has ever connected.
    pub fn get(&self, tenant: u64) -> Option<Arc<Account>> {
        self.state.read().all.get(&tenant).cloned()
    }

    /// Returns a tenant's account, or a temporary empty one.
    pub fn get_or_empty(&self, tenant: &Tenant) -> Arc<Account> {
        self.get(tenant.db).unwrap_or_else(|| Arc::new(Account::new(b"", *tenant)))
    }

    /// Returns a tenant's account, creating it if needed.
    pub fn open(&self, name: &[u8], tenant: &Tenant) -> Arc<Account> {
        let new = || Arc::new(Account::new(name, *tenant));
        Arc::clone(self.state.write().all.entry(tenant.db).or_insert_with(new))
    }

    /// Returns all accounts.
    pub fn all(&self) -> Vec<Arc<Account>> {
        self.state.read().all.values().cloned().collect()
    }

    /// Admits a connection for a tenant.
    ///
    /// # Errors
    /// The connection limit of this tenant, or of all tenants, is reached.
    pub fn admit(
        self: &Arc<Self>,
        (name, tenant): (&[u8], &Tenant),
        client: &Arc<Client>,
        maxclients: u64,
    ) -> Result<ConnectionPermit, WireError> {
        let account = self.open(name, tenant);
        let mut state = self.state.write();
        let why = if tenant.connections > 0 && account.connections() >= tenant.connections {
            format!("this tenant may have {} connections to a node", tenant.connections)
        } else if state.connections + maxclients.div_ceil(RESERVED_CLIENTS_DIVISOR) >= maxclients {
            "this node has no capacity for more tenant connections".to_owned()
        } else {
            state.connections += 1;
            state.active.insert(tenant.db, Arc::clone(&account));
            account.state.lock().clients.insert(client.id, Arc::clone(client));
            drop(state);
            self.update_limits(tenant);
            return Ok(ConnectionPermit {
                account,
                accounts: Arc::clone(self),
                client: Arc::clone(client),
            });
        };
        account.record_rejection("connections");
        Err(WireError::Custom(format!("ERR max number of clients reached: {why}")))
    }

    /// Updates the limits of a tenant's account.
    pub fn update_limits(&self, tenant: &Tenant) {
        if let Some(account) = self.state.read().all.get(&tenant.db) {
            account.state.lock().limits = *tenant;
            self.events.fetch_or(tenant.notify.enabled_classes().bits(), Relaxed);
        }
    }

    /// Returns the keyspace events that any connected tenant has enabled.
    pub fn events(&self) -> EventClasses {
        EventClasses::from_bits(self.events.load(Relaxed))
    }

    /// Returns the accounts with current or recent connections.
    pub fn active(&self) -> Vec<Arc<Account>> {
        self.state.read().active.values().cloned().collect()
    }

    /// Removes accounts without connections from the active set.
    pub fn prune_inactive(&self) {
        let mut state = self.state.write();
        state.active.retain(|_, account| account.connections() > 0);
        let events = state
            .active
            .values()
            .fold(0, |all, it| all | it.limits().notify.enabled_classes().bits());
        self.events.store(events, Relaxed);
    }

    /// Returns up to `count` accounts, in round-robin order.
    pub fn next_batch(&self, count: usize) -> Vec<Arc<Account>> {
        let state = &mut *self.state.write();
        let mut rest = state.all.range(state.next..);
        let some = rest.by_ref().take(count).map(|(_, account)| Arc::clone(account)).collect();
        state.next = rest.next().map_or(0, |(db, _)| *db);
        some
    }

    /// Removes a deleted tenant's account.
    pub fn remove(&self, tenant: u64) {
        self.state.write().all.remove(&tenant);
    }

    /// Returns the top tenants by CPU time, by memory and, among those at a limit, by rejections.
    pub fn largest(&self) -> Vec<Arc<Account>> {
        let all = self.all();
        let sizes: [fn(&Account) -> u64; 3] = [
            |it| it.get(UsageCounter::CpuNs),
            Account::held_bytes,
            |it| it.at_limit().map_or(it.is_full().into(), |_| 2 + it.get(UsageCounter::Refusals)),
        ];
        let mut chosen = BTreeMap::new();
        for size in sizes {
            let mut sized: Vec<_> =
                all.iter().map(|it| (size(it), it)).filter(|(size, _)| *size > 0).collect();
            if sized.len() > TOP_TENANTS {
                sized.select_nth_unstable_by_key(TOP_TENANTS, |(size, _)| Reverse(*size));
            }
            chosen.extend(sized.into_iter().take(TOP_TENANTS).map(|(_, it)| (&it.name, it)));
        }
        chosen.into_values().cloned().collect()
    }
}
