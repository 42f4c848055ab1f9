//! CAIRN.TENANT: its arguments and replies. [`UserStore`] makes the changes.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use cairn_acl::stored_users::{self, Rules};
use cairn_acl::tenant::{Tenant, is_tenant};
use cairn_acl::user::User;
use cairn_cluster::membership::shards::PendingEvent;
use cairn_config::NotifyFlags;
use cairn_protocol::command::{Args, CommandId, Spec};
use cairn_protocol::database::{self, CLASSIC};
use cairn_protocol::number::parse_u64;
use cairn_protocol::resp::{Argv, Value};
use cairn_protocol::{WireError, database_name};
use cairn_replica::batch::Batch;
use cairn_store::CursorForm;

use crate::acl::tenant_store::NO_SUCH_TENANT;
use crate::acl::tenant_usage::StoredUsage;
use crate::acl::user_store::{IN_DOUBT, UserStore, count_in};
use crate::acl::{self};
use crate::clients::tenant_account::UsageCounter;
use crate::commands::random_password;
use crate::connection::caller::Caller;
use crate::stats::tenant_info::local_data_bytes;

const TOKEN_DIGITS: usize = 48;
/// Default and maximum number of users scanned per page of LIST.
const PAGE: u64 = 100;
const PAGE_MAX: u64 = 10_000;
/// CPU time charged to a tenant for changing its user, since every node then rechecks all
/// connections.
const CHANGE_COST: Duration = Duration::from_millis(50);
/// How long a failing login waits for the leader's users.
const USER_SYNC_TIMEOUT: Duration = Duration::from_millis(500);

/// The counters of INFO: the fields for this node and for the cluster, and the divisor.
const COUNTERS: [(&str, &str, UsageCounter, u64); 6] = [
    ("operations", "total-operations", UsageCounter::Operations, 1),
    ("cpu-us", "total-cpu-us", UsageCounter::CpuNs, 1000),
    ("bytes-in", "total-bytes-in", UsageCounter::BytesIn, 1),
    ("bytes-out", "total-bytes-out", UsageCounter::BytesOut, 1),
    ("refusals", "total-refusals", UsageCounter::Refusals, 1),
    ("throttled-ms", "total-throttled-ms", UsageCounter::ThrottledNs, 1_000_000),
];

const NO_PASSWORD_WARNING: &str = "the user 'default' has no password, so any client can reach all tenants: set one with --requirepass";

type Reply = Result<Value, WireError>;

/// Reads and changes tenants on one client's behalf.
#[derive(Clone, Copy)]
pub(super) struct TenantCommands<'a> {
    caller: &'a Caller,
    event: Option<&'a PendingEvent>,
}

impl<'a> TenantCommands<'a> {
    pub(super) fn new(caller: &'a Caller) -> Self {
        TenantCommands { caller, event: None }
    }

    /// Like [`Self::new`], for a command whose change records `event`.
    pub(super) fn signing(caller: &'a Caller, event: &'a PendingEvent) -> Self {
        TenantCommands { caller, event: Some(event) }
    }

    /// Executes a subcommand of CAIRN.TENANT, or the CONFIG SET of a tenant.
    pub(in crate::connection) async fn run(self, spec: &Spec, argv: Argv<'_>, out: &mut Vec<u8>) {
        let (name, args) =
            (argv.get(2).unwrap_or(self.caller.session.user.name()), Args::new(argv, 3));
        let reply = match spec.id {
            CommandId::TenantCreate => self.create_tenant(name, args).await,
            CommandId::TenantSet => self.set_limits(name, argv).await,
            CommandId::TenantInfo => self.describe_tenant(name, args).await,
            CommandId::TenantList => self.list_tenants(Args::new(argv, 2)),
            CommandId::TenantSuspend => self.change_tenant(name, |user| user.set_on(false)).await,
            CommandId::TenantResume => self.change_tenant(name, |user| user.set_on(true)).await,
            CommandId::TenantRenew => self.renew_token(name, args).await,
            CommandId::TenantDelete => self
                .store()
                .delete_tenant(name, self.caller.session.user.name())
                .await
                .map(|was_there| Value::Int(was_there.into())),
            _ => self.configure_tenant(argv).await,
        };
        let mut w = self.caller.writer(out);
        match reply {
            Ok(value) => value.encode(&mut w),
            Err(refusal) => w.error(&refusal),
        }
    }

    async fn create_tenant(self, name: &[u8], args: Args<'_>) -> Reply {
        // The name must be valid as the user part of a URL.
        let is_plain =
            name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(byte));
        if !is_plain || !database_name::is_valid_database_name(&database_name::of_tenant(name)) {
            return Err(WireError::Static(
                "ERR a tenant's name has up to 127 letters, digits and characters from _-. and at \
                 least one letter",
            ));
        }
        if self.caller.thread.settings().databases < CLASSIC {
            return Err(WireError::Static("ERR tenants need a node with --databases 16"));
        }
        let defaults: Vec<&[u8]> = Tenant::DEFAULTS.split(' ').map(str::as_bytes).collect();
        let mut tenant = Tenant::new(0);
        let rules = [tenant.apply(Args::new(Argv::from(&defaults[..]), 0))?, tenant.apply(args)?];
        let token = random_password(TOKEN_DIGITS)?;
        self.store().create_tenant(name, tenant, &rules.concat(), &token).await?;
        Ok(self.credentials(name, &token))
    }

    fn credentials(self, name: &[u8], token: &str) -> Value {
        let is_open =
            self.caller.thread.shared.acl.default_user(&self.caller.thread.settings()).is_open();
        map([
            ("name", text(name)),
            ("token", text(token)),
            ("database", text(database_name::of_tenant(name))),
            ("warning", if is_open { text(NO_PASSWORD_WARNING) } else { Value::Null }),
        ])
    }

    pub(in crate::connection) async fn set_limits(self, name: &[u8], argv: Argv<'_>) -> Reply {
        let rules = Tenant::new(0).apply(Args::new(argv, 3))?;
        self.store().read_tenant(name).await?;
        let db = self.store().put_family(name, &rules).await?;
        self.change_tenant(name, |user| {
            if let Some(mut tenant) = user.tenant().copied()
                && tenant.apply(Args::new(argv, 3)).is_ok()
            {
                user.set_tenant(Tenant { db, ..tenant });
            }
        })
        .await
    }

    async fn renew_token(self, name: &[u8], mut args: Args<'_>) -> Reply {
        let (kept, token) = (usize::from(args.keyword("KEEP")), random_password(TOKEN_DIGITS)?);
        args.expect_end()?;
        self.change_tenant(name, |user| user.renew_password(&token, kept)).await?;
        Ok(self.credentials(name, &token))
    }

    /// CONFIG SET for a tenant, which can change only `notify-keyspace-events`.
    async fn configure_tenant(self, argv: Argv<'_>) -> Reply {
        if argv.len() != 4 || !argv[2].eq_ignore_ascii_case(b"notify-keyspace-events") {
            return Err(WireError::Static("NOPERM a tenant can set only notify-keyspace-events"));
        }
        let notify = NotifyFlags::parse(&String::from_utf8_lossy(&argv[3]));
        let notify = notify.map_err(|why| WireError::Custom(format!("ERR {why}")))?;
        let own = &self.caller.session.user;
        self.change_tenant(own.name(), |user| {
            if let Some(&tenant) =
                user.tenant().filter(|it| it.notify != notify && Some(it.db) == own.home())
            {
                self.caller.charge(CHANGE_COST.as_nanos() as u64);
                user.set_tenant(Tenant { notify, ..tenant });
            }
        })
        .await
    }

    fn list_tenants(self, mut args: Args<'_>) -> Reply {
        let cursor = CursorForm::key_position(args.uint()?);
        let count = if args.keyword("COUNT") { args.uint()?.clamp(1, PAGE_MAX) } else { PAGE };
        args.expect_end()?;
        let (mut users, engine) =
            (Rules::new(), self.caller.thread.shared.first_replica().read_data());
        let view = engine.store().view();
        let next = stored_users::scan_users(view, cursor, count as usize, &mut users);
        let next = view.cursor_form().of_keys(next);
        let names = users
            .into_iter()
            .filter(|(_, rules)| is_tenant(rules))
            .map(|(name, _)| Value::Bulk(name));
        Ok(Value::Array(vec![text(next.to_string()), Value::Array(names.collect())]))
    }

    async fn describe_tenant(self, name: &[u8], args: Args<'_>) -> Reply {
        args.expect_end()?;
        if self.caller.session.connection_permit.is_some()
            && name != self.caller.session.user.name()
        {
            return Err(NO_SUCH_TENANT);
        }
        let (user, _) = self.store().read_tenant(name).await?;
        let tenant = user.tenant().ok_or(NO_SUCH_TENANT)?;
        let (family, keys) = self.read_family(tenant.db).await?;
        let read = |batch: &mut Batch| StoredUsage::push_read(batch, tenant.db);
        let replies = self.store().execute_on_shard(None, read).await?;
        let mut usage = StoredUsage::of_reply(replies.first().ok_or(IN_DOUBT)?);
        let account = self.caller.thread.shared.accounts.get_or_empty(tenant);
        let row = usage.row(self.caller.thread.shared.first_replica().status().node);
        *row = account.cumulative(*row);
        let (own, total) = (*row, usage.total());
        let number = |number: u64| Value::Int(number as i64);
        let fields = [
            ("name", text(name)),
            ("state", text(if user.is_on() { "active" } else { "suspended" })),
            ("database", text(database_name::of_tenant(name))),
            ("maxmemory", field(&family, "maxmemory")),
            ("policy", field(&family, "policy")),
            ("connections-max", number(tenant.connections)),
            ("ops-max", number(tenant.ops)),
            ("cpu-ms-max", number(tenant.cpu_ms)),
            ("time-limit-ms", number(tenant.time_limit_ms)),
            ("keep", field(&family, "keep")),
            ("branches-max", field(&family, "branches-max")),
            ("keys", number(keys.iter().sum::<u64>() + count_in(&field(&family, "named-keys")))),
            ("data-bytes", field(&family, "family-bytes")),
            ("buffer-bytes", number(account.buffer_bytes())),
            ("connections", number(account.connections())),
        ];
        let at_limit = ("at-limit", text(account.at_limit().unwrap_or_default()));
        let is_full = tenant.is_full(count_in(&field(&family, "family-bytes")));
        let of_node =
            COUNTERS.map(|(name, _, counter, unit)| (name, number(own[counter as usize] / unit)));
        let totals =
            COUNTERS.map(|(_, name, counter, unit)| (name, number(total[counter as usize] / unit)));
        Ok(map(fields
            .into_iter()
            .chain(of_node)
            .chain([at_limit, ("full", number(is_full.into()))])
            .chain(totals)))
    }

    /// Fetches the tenant's data size for INFO, if this node has no replica of the data.
    pub(super) async fn fetch_remote_family_size(self) {
        if let Some((account, db)) =
            self.caller.session.account().zip(self.caller.session.user.home())
            && local_data_bytes(&self.caller.thread.shared, db).is_none()
            && let Ok((family, keys)) = self.read_family(db).await
        {
            account.data_bytes.store(count_in(&field(&family, "family-bytes")), Relaxed);
            *account.remote_keys.lock() = keys;
        }
    }

    /// Fetches from the leader the bytes that count against a tenant's limit.
    pub(super) async fn read_family_bytes(self, db: u64) -> Result<u64, WireError> {
        Ok(count_in(&field(&self.read_family(db).await?.0, "family-bytes")))
    }

    /// Fetches a family's CAIRN.DB INFO reply and the key counts of its first 16 databases.
    async fn read_family(self, db: u64) -> Result<(Value, Vec<u64>), WireError> {
        let fill = |batch: &mut Batch| {
            for db in (0..CLASSIC).map(|member| database::relative(db, member)) {
                batch.push_read(CommandId::DbSize.spec(), db, Argv::from(&[&b"dbsize"[..]]), false);
            }
            batch.push_read(
                CommandId::DbInfo.spec(),
                db,
                Argv::from(&[&b"cairn.db"[..], b"info"]),
                false,
            );
        };
        let mut replies = self.store().execute_on_shard(Some(db), fill).await?;
        Ok((replies.pop().ok_or(IN_DOUBT)?, replies.iter().map(count_in).collect()))
    }

    async fn change_tenant(self, name: &[u8], change: impl Fn(&mut User)) -> Reply {
        self.store().change_tenant(name, change).await?;
        Ok(Value::Simple("OK".to_owned()))
    }

    /// Returns a [`UserStore`] that acts on this client's behalf.
    pub(in crate::connection) fn store(self) -> UserStore<'a> {
        UserStore::new(&self.caller.thread.shared, self.caller.multi_shard_executor())
            .signing(self.event)
    }

    /// Catches up on users before failing a login, in case the user was just created on another
    /// node.
    pub(super) async fn catch_up_users(self) {
        let tenants = self.store();
        let asked = tokio::time::timeout(
            USER_SYNC_TIMEOUT,
            tenants.execute_on_shard(None, stored_users::push_read_changes),
        );
        let changes =
            asked.await.ok().and_then(|replies| parse_u64(replies.ok()?.first()?.as_bytes()?));
        if let Some(changes) =
            changes.filter(|changes| *changes > self.caller.thread.shared.acl.changes())
        {
            acl::catch_up(&self.caller.thread.shared, &self.caller.thread.stats, changes).await;
        }
    }
}

fn field(map: &Value, name: &str) -> Value {
    let Value::Map(pairs) = map else { return Value::Null };
    pairs.iter().find(|(key, _)| *key == text(name)).map_or(Value::Null, |(_, value)| value.clone())
}

fn text(bytes: impl AsRef<[u8]>) -> Value {
    Value::Bulk(bytes.as_ref().to_vec())
}

fn map(fields: impl IntoIterator<Item = (&'static str, Value)>) -> Value {
    Value::Map(fields.into_iter().map(|(name, value)| (text(name), value)).collect())
}
