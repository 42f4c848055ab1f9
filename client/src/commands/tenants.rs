//! Tenant management (CAIRN.TENANT). Each tenant sees an isolated virtual server.

use std::fmt;
use std::time::Duration;

use cairn_protocol::resp::Value;

use super::databases::with_option;
use super::millis;
use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::reply::{FromValue, List, Pairs, read};

/// A tenant's quotas. `None` keeps the default or current value; zero means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TenantLimits<'a> {
    /// Memory quota, in bytes.
    pub max_bytes: Option<u64>,
    /// Eviction policy, as for `maxmemory-policy`.
    pub policy: Option<&'a str>,
    /// Maximum connections per node.
    pub connections: Option<u64>,
    /// Maximum commands per second, per node.
    pub ops: Option<u64>,
    /// CPU time allowed for those commands per second.
    pub cpu: Option<Duration>,
    /// Time limit of a single script or write.
    pub time_limit: Option<Duration>,
    /// Number of snapshots retained per database.
    pub keep: Option<u64>,
    /// Maximum number of branches. Here 0 allows none, and -1 means unlimited.
    pub branches: Option<i64>,
}

impl TenantLimits<'_> {
    fn add_to(self, cmd: Cmd) -> Cmd {
        let cmd = cmd.flag("POLICY", self.policy.is_some()).args(self.policy);
        let cmd = cmd
            .flag("BRANCHES", self.branches.is_some())
            .args(self.branches.map(|it| it.to_string()));
        let options = [
            ("MAXMEMORY", self.max_bytes),
            ("CONNECTIONS", self.connections),
            ("OPS", self.ops),
            ("CPU", self.cpu.map(millis)),
            ("TIMELIMIT", self.time_limit.map(millis)),
            ("KEEP", self.keep),
        ];
        options.into_iter().fold(cmd, |cmd, (name, it)| with_option(cmd, name, it))
    }
}

/// A tenant's credentials. The token cannot be retrieved again, and `Debug` omits it.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Credentials {
    /// The user's name.
    pub name: String,
    /// The user's password.
    pub token: String,
    /// A URL with these credentials and this client's hosts, without its options.
    pub url: String,
    /// The name by which an operator selects the tenant's database.
    pub database: String,
    /// A warning about a server setting that leaves tenants unprotected.
    pub warning: Option<String>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("name", &self.name)
            .field("warning", &self.warning)
            .finish_non_exhaustive()
    }
}

/// A tenant's quotas and usage. `buffer_bytes` and the following fields cover only the node that
/// answered.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tenant {
    /// The tenant's name.
    pub name: String,
    /// Whether the tenant is suspended and cannot log in.
    pub is_suspended: bool,
    /// See [`TenantLimits::max_bytes`].
    pub max_bytes: u64,
    /// See [`TenantLimits::policy`].
    pub policy: String,
    /// See [`TenantLimits::connections`].
    pub connections_max: u64,
    /// See [`TenantLimits::ops`].
    pub ops_max: u64,
    /// See [`TenantLimits::cpu`].
    pub cpu_ms_max: u64,
    /// See [`TenantLimits::time_limit`].
    pub time_limit_ms: u64,
    /// See [`TenantLimits::keep`].
    pub keep: u64,
    /// See [`TenantLimits::branches`].
    pub branches_max: i64,
    /// Number of keys in its databases 0 to 15.
    pub keys: u64,
    /// Data size, in bytes.
    pub data_bytes: u64,
    /// Memory used by its connections, in bytes.
    pub buffer_bytes: u64,
    /// Number of open connections.
    pub connections: u64,
    /// Number of commands processed.
    pub operations: u64,
    /// CPU time of those commands, in µs.
    pub cpu_us: u64,
    /// Bytes of requests received.
    pub bytes_in: u64,
    /// Bytes of replies and messages sent.
    pub bytes_out: u64,
    /// Number of commands and connections rejected by its quotas.
    pub refusals: u64,
    /// Time throttled by its rate limits, in ms.
    pub throttled_ms: u64,
    /// A limit reached in the last few seconds: `memory`, `connections`, `rate` or `time`.
    pub at_limit: Option<String>,
}

impl FromValue for Tenant {
    fn from_value(value: Value) -> Result<Self, Error> {
        let map = &Pairs::from_value(value)?;
        Ok(Self {
            name: field(map, "name")?,
            is_suspended: field::<String>(map, "state")? == "suspended",
            max_bytes: field(map, "maxmemory")?,
            policy: field(map, "policy")?,
            connections_max: field(map, "connections-max")?,
            ops_max: field(map, "ops-max")?,
            cpu_ms_max: field(map, "cpu-ms-max")?,
            time_limit_ms: field(map, "time-limit-ms")?,
            keep: field(map, "keep")?,
            branches_max: field(map, "branches-max")?,
            keys: field(map, "keys")?,
            data_bytes: field(map, "data-bytes")?,
            buffer_bytes: field(map, "buffer-bytes")?,
            connections: field(map, "connections")?,
            operations: field(map, "operations")?,
            cpu_us: field(map, "cpu-us")?,
            bytes_in: field(map, "bytes-in")?,
            bytes_out: field(map, "bytes-out")?,
            refusals: field(map, "refusals")?,
            throttled_ms: field(map, "throttled-ms")?,
            at_limit: field::<Option<String>>(map, "at-limit")?.filter(|it| !it.is_empty()),
        })
    }
}

fn field<T: FromValue>(map: &Pairs<String, Value>, name: &str) -> Result<T, Error> {
    read(map.0.iter().find(|it| it.0 == name).map_or(Value::Null, |it| it.1.clone()))
}

fn command(subcommand: &str) -> Cmd {
    Cmd::new("CAIRN.TENANT").arg(subcommand)
}

/// # Errors
/// All methods: see [`Error`]. The code is `TENANTEXISTS` if the name is taken, and `NOSUCHTENANT`
/// if the tenant does not exist.
impl Client {
    /// Creates a tenant.
    pub async fn tenant_create(
        &self,
        name: &str,
        limits: TenantLimits<'_>,
    ) -> Result<Credentials, Error> {
        self.credentials(limits.add_to(command("CREATE").arg(name))).await
    }

    /// Changes a tenant's limits.
    pub async fn tenant_set(&self, name: &str, limits: TenantLimits<'_>) -> Result<(), Error> {
        self.call(limits.add_to(command("SET").arg(name))).await
    }

    /// Returns a tenant's quotas and its usage on one node. A tenant may query itself.
    pub async fn tenant_info(&self, name: &str) -> Result<Tenant, Error> {
        self.call(command("INFO").arg(name)).await
    }

    /// Returns the next cursor and a page of tenant names, which may be empty. Iteration starts and
    /// ends with cursor 0.
    pub async fn tenant_list(&self, cursor: u64) -> Result<(u64, Vec<String>), Error> {
        let cmd = command("LIST").uint(cursor).args(["COUNT", "1000"]);
        let (next, List(names)): (Vec<u8>, List<String>) = self.call(cmd).await?;
        Ok((super::cursor(&next)?, names))
    }

    /// Closes a tenant's connections and rejects new ones. Its data is kept.
    pub async fn tenant_suspend(&self, name: &str) -> Result<(), Error> {
        self.call(command("SUSPEND").arg(name)).await
    }

    /// Resumes a suspended tenant.
    pub async fn tenant_resume(&self, name: &str) -> Result<(), Error> {
        self.call(command("RESUME").arg(name)).await
    }

    /// Rotates a tenant's token. With `keep_old`, the previous token stays valid until the next
    /// rotation.
    pub async fn tenant_renew(&self, name: &str, keep_old: bool) -> Result<Credentials, Error> {
        self.credentials(command("RENEW").arg(name).flag("KEEP", keep_old)).await
    }

    /// Deletes a tenant and all its data. Returns whether it existed.
    pub async fn tenant_delete(&self, name: &str) -> Result<bool, Error> {
        Ok(self.call::<u64>(command("DELETE").arg(name)).await? > 0)
    }

    async fn credentials(&self, cmd: Cmd) -> Result<Credentials, Error> {
        let map: Pairs<String, Value> = self.call(cmd).await?;
        let (name, token): (String, String) = (field(&map, "name")?, field(&map, "token")?);
        Ok(Credentials {
            url: self.options().url_for(&name, &token),
            name,
            token,
            database: field(&map, "database")?,
            warning: field(&map, "warning")?,
        })
    }
}
