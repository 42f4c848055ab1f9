//! CAIRN.TENANT. A tenant is a user in the first shard, and a family in the shard of its name.
//!
//! The family comes first and goes first, and its user is suspended before it goes. So a command that was cut short
//! leaves no data without a user, and can be sent again.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use cairn_protocol::command::{Args, CommandId, Spec};
use cairn_protocol::database::{self, CLASSIC};
use cairn_protocol::number::parse_u64;
use cairn_protocol::resp::{Argv, Limits, Proto, Value, ValueDecoder, Writer};
use cairn_protocol::slot_map::Unit;
use cairn_protocol::{WireError, database_name};

use crate::cluster::users;
use crate::ops::clock;
use crate::ops::config::Notify;
use crate::routing::Way;
use crate::routing::several::{Asker, PATIENCE, PAUSE};
use crate::server::acl;
use crate::server::acl::records::{self, Rules, UserChange};
use crate::server::acl::tenant::{Tenant, is_tenant};
use crate::server::acl::user::{DEFAULT, User};
use crate::server::clients::account::Count;
use crate::server::commands::random_password;
use crate::server::connection::Connection;
use crate::server::stats::tenant_info::bytes_here;
use crate::shard::batch::Batch;

const TOKEN_DIGITS: usize = 48;
/// Users that a page of LIST looks at, unless told otherwise, and at most.
const PAGE: u64 = 100;
const PAGE_MAX: u64 = 10_000;
/// Every node looks at all its connections after a change of the users. A tenant that makes one is charged this.
const CHANGE_COST: Duration = Duration::from_millis(50);
/// For so long a login that would fail waits for the leader.
const LEARN_WITHIN: Duration = Duration::from_millis(500);

const IN_DOUBT: WireError =
    WireError::Static("TRYAGAIN no shard has answered for this tenant: send the command again");
const NO_SUCH: WireError = WireError::Static("NOSUCHTENANT there is no tenant of that name");
const EXISTS: WireError = WireError::Static(
    "TENANTEXISTS a tenant or a user has that name: choose another, or see CAIRN.TENANT RENEW",
);
const OPEN: &str = "the user 'default' has no password, so any client can reach all tenants: set one with --requirepass";

type Reply = Result<Value, WireError>;

impl Connection {
    /// Executes a subcommand of CAIRN.TENANT, or the CONFIG SET of a tenant.
    pub(super) async fn run_tenant_command(&self, spec: &Spec, argv: Argv<'_>, out: &mut Vec<u8>) {
        let (name, args) = (argv.get(2).unwrap_or(self.session.user.name()), Args::new(argv, 3));
        let reply = match spec.id {
            CommandId::TenantCreate => self.create_tenant(name, args).await,
            CommandId::TenantSet => self.set_limits(name, argv).await,
            CommandId::TenantInfo => self.describe_tenant(name, args).await,
            CommandId::TenantList => self.list_tenants(Args::new(argv, 2)),
            CommandId::TenantSuspend => self.change_tenant(name, |user| user.set_on(false)).await,
            CommandId::TenantResume => self.change_tenant(name, |user| user.set_on(true)).await,
            CommandId::TenantRenew => self.renew_token(name, args).await,
            CommandId::TenantDelete => self.delete_tenant(name).await,
            _ => self.configure_tenant(argv).await,
        };
        let mut w = Writer::new(out, self.session.proto);
        match reply {
            Ok(value) => value.encode(&mut w),
            Err(refusal) => w.error(&refusal),
        }
    }

    async fn create_tenant(&self, name: &[u8], args: Args<'_>) -> Reply {
        // The name stands in URLs as their user.
        let is_plain =
            name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(byte));
        if !is_plain || !database_name::is_of_database(&database_name::of_tenant(name)) {
            return Err(WireError::Static(
                "ERR a tenant's name has up to 127 letters, digits and signs of _-. and at least one letter",
            ));
        }
        if self.thread.settings().databases < CLASSIC {
            return Err(WireError::Static("ERR tenants need a node with --databases 16"));
        }
        let defaults: Vec<&[u8]> = Tenant::DEFAULTS.split(' ').map(str::as_bytes).collect();
        let mut tenant = Tenant::new(0);
        let rules = [tenant.apply(Args::new(Argv::from(&defaults[..]), 0))?, tenant.apply(args)?];
        if name == DEFAULT || self.read_rules(name).await?.is_some() {
            return Err(EXISTS);
        }
        tenant.db = self.change_family(b"put", name, &rules.concat()).await?;
        let (mut user, token) = (User::of_tenant(name, tenant), random_password(TOKEN_DIGITS)?);
        user.renew_password(&token, 0);
        match self.write_users(|batch| records::push_if(batch, &user, None)).await? {
            true => Ok(self.credentials(name, &token)),
            false => Err(EXISTS),
        }
    }

    fn credentials(&self, name: &[u8], token: &str) -> Value {
        let is_open = self.thread.shared.acl.default_user(&self.thread.settings()).is_open();
        map([
            ("name", text(name)),
            ("token", text(token)),
            ("database", text(database_name::of_tenant(name))),
            ("warning", if is_open { text(OPEN) } else { Value::Null }),
        ])
    }

    async fn set_limits(&self, name: &[u8], argv: Argv<'_>) -> Reply {
        let rules = Tenant::new(0).apply(Args::new(argv, 3))?;
        self.read_tenant(name).await?;
        let db = self.change_family(b"put", name, &rules).await?;
        self.change_tenant(name, |user| {
            if let Some(mut tenant) = user.tenant().copied()
                && tenant.apply(Args::new(argv, 3)).is_ok()
            {
                user.set_tenant(Tenant { db, ..tenant });
            }
        })
        .await
    }

    async fn renew_token(&self, name: &[u8], mut args: Args<'_>) -> Reply {
        let (kept, token) = (usize::from(args.keyword("KEEP")), random_password(TOKEN_DIGITS)?);
        args.expect_end()?;
        self.change_tenant(name, |user| user.renew_password(&token, kept)).await?;
        Ok(self.credentials(name, &token))
    }

    async fn delete_tenant(&self, name: &[u8]) -> Reply {
        match self.change_tenant(name, |user| user.set_on(false)).await {
            Err(refusal) if refusal == NO_SUCH => return Ok(Value::Int(0)),
            suspended => suspended?,
        };
        let db = self.change_family(b"delete", name, &[]).await?;
        let change = UserChange { put: Vec::new(), remove: vec![name.to_vec()] };
        self.write_users(|batch| records::push(batch, &change)).await?;
        self.thread.shared.forget_tenant(db);
        Ok(Value::Int(1))
    }

    /// CONFIG SET
    async fn configure_tenant(&self, argv: Argv<'_>) -> Reply {
        if argv.len() != 4 || !argv[2].eq_ignore_ascii_case(b"notify-keyspace-events") {
            return Err(WireError::Static("NOPERM a tenant can set only notify-keyspace-events"));
        }
        let notify = Notify::parse(&String::from_utf8_lossy(&argv[3]));
        let notify = notify.map_err(|why| WireError::Custom(format!("ERR {why}")))?;
        let own = &self.session.user;
        self.change_tenant(own.name(), |user| {
            if let Some(&tenant) =
                user.tenant().filter(|it| it.notify != notify && Some(it.db) == own.home())
            {
                self.charge(CHANGE_COST.as_nanos() as u64);
                user.set_tenant(Tenant { notify, ..tenant });
            }
        })
        .await
    }

    fn list_tenants(&self, mut args: Args<'_>) -> Reply {
        let cursor = args.uint()?;
        let count = if args.keyword("COUNT") { args.uint()?.clamp(1, PAGE_MAX) } else { PAGE };
        args.expect_end()?;
        let (mut users, engine) = (Rules::new(), self.thread.shared.first_replica().read_data());
        let next = records::read_some(engine.store().view(), cursor, count as usize, &mut users);
        let names = users
            .into_iter()
            .filter(|(_, rules)| is_tenant(rules))
            .map(|(name, _)| Value::Bulk(name));
        Ok(Value::Array(vec![text(next.to_string()), Value::Array(names.collect())]))
    }

    async fn describe_tenant(&self, name: &[u8], args: Args<'_>) -> Reply {
        args.expect_end()?;
        if self.session.seat.is_some() && name != self.session.user.name() {
            return Err(NO_SUCH);
        }
        let (user, _) = self.read_tenant(name).await?;
        let tenant = user.tenant().ok_or(NO_SUCH)?;
        let (family, keys) = self.read_family(tenant.db).await?;
        let account = self.thread.shared.accounts.get_or_empty(tenant);
        let number = |number: u64| Value::Int(number as i64);
        Ok(map([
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
            ("keys", number(keys.iter().sum())),
            ("data-bytes", field(&family, "family-bytes")),
            ("buffer-bytes", number(account.buffer_bytes())),
            ("connections", number(account.connections())),
            ("operations", number(account.get(Count::Operations))),
            ("cpu-us", number(account.get(Count::CpuNs) / 1000)),
            ("bytes-in", number(account.get(Count::BytesIn))),
            ("bytes-out", number(account.get(Count::BytesOut))),
            ("refusals", number(account.get(Count::Refusals))),
            ("throttled-ms", number(account.get(Count::ThrottledNs) / 1_000_000)),
            ("at-limit", text(account.at_limit().unwrap_or_default())),
        ]))
    }

    /// Asks for the size of this tenant's data before an INFO, if this node has no replica of them.
    pub(super) async fn learn_of_remote_family(&self) {
        if let Some((account, db)) = self.session.account().zip(self.session.user.home())
            && bytes_here(&self.thread.shared, db).is_none()
            && let Ok((family, keys)) = self.read_family(db).await
        {
            account.data_bytes.store(count_in(&field(&family, "family-bytes")), Relaxed);
            *account.remote_keys.lock() = keys;
        }
    }

    /// The bytes that a tenant's limit counts, as the leader has them.
    pub(super) async fn read_family_bytes(&self, db: u64) -> Result<u64, WireError> {
        Ok(count_in(&field(&self.read_family(db).await?.0, "family-bytes")))
    }

    /// The reply of CAIRN.DB INFO, and the keys of the first sixteen databases.
    async fn read_family(&self, db: u64) -> Result<(Value, Vec<u64>), WireError> {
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
        let mut replies = self.ask_shard_of(Some(db), fill).await?;
        Ok((replies.pop().ok_or(IN_DOUBT)?, replies.iter().map(count_in).collect()))
    }

    /// Executes `_tenant`; returns the family's number.
    async fn change_family(
        &self,
        change: &[u8],
        name: &[u8],
        rules: &[&[u8]],
    ) -> Result<u64, WireError> {
        let name = database_name::of_tenant(name);
        let (db, words) =
            (database_name::placeholder(&name), [&[b"_tenant", change, &name], rules].concat());
        let fill = |batch: &mut Batch| {
            batch.push_write(CommandId::InternalTenant.spec(), db, Argv::from(&words[..]), false);
        };
        self.ask_shard_of(Some(db), fill).await?.first().map(count_in).ok_or(IN_DOUBT)
    }

    /// Changes a tenant's user. Of two changes at once neither is lost: a tenant's own must not undo its suspension.
    async fn change_tenant(&self, name: &[u8], change: impl Fn(&mut User)) -> Reply {
        loop {
            let (mut user, before) = self.read_tenant(name).await?;
            change(&mut user);
            if user.describe() == before
                || self.write_users(|batch| records::push_if(batch, &user, Some(&before))).await?
            {
                return Ok(Value::Simple("OK".to_owned()));
            }
        }
    }

    /// A tenant's user and its rules, as the leader has them.
    async fn read_tenant(&self, name: &[u8]) -> Result<(User, Vec<u8>), WireError> {
        let rules = self.read_rules(name).await?.filter(|rules| is_tenant(rules)).ok_or(NO_SUCH)?;
        Ok((User::read(name, &rules).map_err(|_| NO_SUCH)?, rules))
    }

    async fn read_rules(&self, name: &[u8]) -> Result<Option<Vec<u8>>, WireError> {
        let fill = |batch: &mut Batch| records::push_read(batch, name);
        Ok(self
            .ask_shard_of(None, fill)
            .await?
            .first()
            .and_then(Value::as_bytes)
            .map(<[u8]>::to_vec))
    }

    /// Has this node know of a user that another node has made a moment ago, before a login with its name fails.
    pub(super) async fn learn_of_users(&self) {
        let asked =
            tokio::time::timeout(LEARN_WITHIN, self.ask_shard_of(None, records::push_read_changes));
        let changes =
            asked.await.ok().and_then(|replies| parse_u64(replies.ok()?.first()?.as_bytes()?));
        if let Some(changes) = changes.filter(|changes| *changes > self.thread.shared.acl.changes())
        {
            acl::catch_up(&self.thread.shared, changes).await;
        }
    }

    /// Changes users, and waits until all nodes know of it. False if a condition did not hold.
    async fn write_users(&self, fill: impl Fn(&mut Batch)) -> Result<bool, WireError> {
        let replies = self.ask_shard_of(None, fill).await?;
        self.announce_users(replies.last().map_or(0, count_in)).await;
        Ok(!replies.contains(&Value::Null))
    }

    /// Waits until all nodes that answer go by so many changes of the users.
    pub(super) async fn announce_users(&self, changes: u64) {
        let shared = &self.thread.shared;
        acl::catch_up(shared, changes).await;
        if let Some(peers) = &shared.peers {
            users::announce(peers, shared.first_replica(), changes).await;
        }
    }

    /// The replies of the shard that has a family, or else of the first shard.
    async fn ask_shard_of(
        &self,
        family: Option<u64>,
        fill: impl Fn(&mut Batch),
    ) -> Result<Vec<Value>, WireError> {
        let asker = Asker { proto: Proto::Resp3, takes_stale: false, once: None, ..self.asker() };
        let (start, first) = (clock::now(), Way::Here(Arc::clone(asker.shards.first())));
        while start.elapsed() < PATIENCE {
            let (table, unit) = (asker.shards.table(), family.map(Unit::of_family));
            let way = unit.and_then(|unit| table.way(table.holder(unit))).unwrap_or(&first);
            let answer = asker.ask(way, &fill).await.map_err(|_| IN_DOUBT)?;
            let Some(unit) = unit.filter(|_| answer.is_elsewhere) else {
                return values_in(&answer.reply);
            };
            table.note_elsewhere(unit, way.shard());
            tokio::time::sleep(PAUSE).await;
        }
        Err(IN_DOUBT)
    }
}

/// All replies, or the first error among them.
fn values_in(mut replies: &[u8]) -> Result<Vec<Value>, WireError> {
    let mut values = Vec::new();
    while let Ok((len, Some(value))) = ValueDecoder::new(Limits::AUTHENTICATED).decode(replies) {
        if let Value::Error(text) = value {
            return Err(WireError::Custom(text));
        }
        values.push(value);
        replies = &replies[len..];
    }
    Ok(values)
}

fn field(map: &Value, name: &str) -> Value {
    let Value::Map(pairs) = map else { return Value::Null };
    pairs.iter().find(|(key, _)| *key == text(name)).map_or(Value::Null, |(_, value)| value.clone())
}

fn count_in(value: &Value) -> u64 {
    if let Value::Int(count) = value { count.cast_unsigned() } else { 0 }
}

fn text(bytes: impl AsRef<[u8]>) -> Value {
    Value::Bulk(bytes.as_ref().to_vec())
}

fn map<const N: usize>(fields: [(&str, Value); N]) -> Value {
    Value::Map(fields.into_iter().map(|(name, value)| (text(name), value)).collect())
}
