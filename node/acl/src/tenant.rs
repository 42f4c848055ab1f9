//! A tenant: a user whose home has its own channels, scripts and quotas. Every node needs the
//! quotas, so they are stored in the user's rules.

use cairn_config::NotifyFlags;
use cairn_engine::EvictionPolicy;
use cairn_protocol::command::{AnsweredBy, Args, Categories, CommandId, Spec};
use cairn_protocol::number::{parse_bytes, parse_u64};
use cairn_protocol::resp::Argv;
use cairn_protocol::{WireError, database};

/// Prefix of a tenant's first rule. Clients cannot set such a rule.
pub const RULE: &str = "tenant=";
/// Maximum length of a tenant's channel or pattern. Matching time is the product of both lengths.
pub const CHANNEL_BYTES_MAX: usize = 1024;
/// Argument size limit for server commands, which run uninterrupted on a shared thread.
const ARGUMENT_BYTES_MAX: usize = 8 << 10;
/// A lower argument size limit, for commands that match each argument against all command or
/// parameter names, or produce a large reply per argument.
const INTROSPECTION_BYTES_MAX: usize = 512;
/// Overhead counted per argument.
const ARG_OVERHEAD_BYTES: usize = 4;
/// Minimum buffer quota, enough for a few large requests.
const BUFFER_BYTES_MIN: u64 = 8 << 20;
/// The share of its memory quota at which a tenant is reported as full.
const FULL_PERCENT: u64 = 95;
/// Maximum value of a limit, so that it fits in 64 bits as nanoseconds.
const LIMIT_MAX: u64 = 1_000_000_000;

/// A tenant's database family and limits. A limit of 0 means unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tenant {
    /// The number of the tenant's database family.
    pub db: u64,
    /// The memory limit, also stored in the family's rules.
    pub memory_bytes: u64,
    /// The eviction policy, also stored in the family's rules.
    pub policy: EvictionPolicy,
    /// Maximum connections per node.
    pub connections: u64,
    /// Maximum commands per second on each node.
    pub ops: u64,
    /// Maximum CPU time per second on each node.
    pub cpu_ms: u64,
    /// Time limit for one script or write.
    pub time_limit_ms: u64,
    /// The tenant's `notify-keyspace-events` setting.
    pub notify: NotifyFlags,
}

impl Tenant {
    /// The default options of a new tenant.
    pub const DEFAULTS: &str = "MAXMEMORY 64mb POLICY noeviction CONNECTIONS 256 CPU 250 TIMELIMIT 250 KEEP 16 BRANCHES 16";

    /// Creates a tenant without limits.
    pub fn new(db: u64) -> Tenant {
        let (policy, notify) = (EvictionPolicy::NoEviction, NotifyFlags::default());
        Tenant {
            db,
            memory_bytes: 0,
            policy,
            connections: 0,
            ops: 0,
            cpu_ms: 0,
            time_limit_ms: 0,
            notify,
        }
    }

    /// Applies the options of CAIRN.TENANT. Returns the options that configure the database family,
    /// which the family's shard validates.
    ///
    /// # Errors
    /// An option is unknown or its value is invalid.
    pub fn apply<'a>(&mut self, mut args: Args<'a>) -> Result<Vec<&'a [u8]>, WireError> {
        let mut rules = Vec::new();
        while let Ok(option) = args.take() {
            let (name, value) = (
                String::from_utf8_lossy(option).to_ascii_uppercase(),
                args.take().unwrap_or_default(),
            );
            let wrong = || {
                WireError::Custom(format!(
                    "ERR {name} must be a number up to {LIMIT_MAX}, or 0 for no limit"
                ))
            };
            let number = || parse_u64(value).filter(|it| *it <= LIMIT_MAX).ok_or_else(wrong);
            let text = str::from_utf8(value).unwrap_or_default();
            match name.as_str() {
                "CONNECTIONS" => self.connections = number()?,
                "OPS" => self.ops = number()?,
                "CPU" => self.cpu_ms = number()?,
                "TIMELIMIT" => self.time_limit_ms = number()?,
                "MAXMEMORY" => {
                    self.memory_bytes = parse_bytes(text).unwrap_or(self.memory_bytes);
                    rules.extend([option, value]);
                }
                "POLICY" => {
                    self.policy = policy_named(text).unwrap_or(self.policy);
                    rules.extend([option, value]);
                }
                "KEEP" | "BRANCHES" => rules.extend([option, value]),
                _ => {
                    return Err(WireError::Static(
                        "ERR a tenant's limits are MAXMEMORY, POLICY, CONNECTIONS, OPS, CPU, TIMELIMIT, KEEP and BRANCHES",
                    ));
                }
            }
        }
        Ok(rules)
    }

    /// Returns the quota for all of the tenant's connection buffers on one node.
    pub fn buffer_bytes_max(&self) -> u64 {
        if self.memory_bytes == 0 { u64::MAX } else { self.memory_bytes.max(BUFFER_BYTES_MIN) }
    }

    /// Whether writes are rejected, or soon will be, with this much data.
    pub fn is_full(&self, data_bytes: u64) -> bool {
        self.policy == EvictionPolicy::NoEviction
            && self.memory_bytes > 0
            && data_bytes >= self.memory_bytes / 100 * FULL_PERCENT
    }

    /// Returns the tenant in a user's stored rules, without parsing its permissions.
    pub fn of_rules(rules: &[u8]) -> Option<Tenant> {
        Tenant::of_rule(rules.split(|byte| *byte == b' ').next()?)
    }

    /// Formats the tenant as an ACL rule.
    pub(crate) fn describe(&self) -> String {
        let Tenant { db, memory_bytes, connections, ops, cpu_ms, time_limit_ms, .. } = self;
        let (policy, notify) = (self.policy.name(), self.notify.text());
        format!(
            "{RULE}{db},{memory_bytes},{policy},{connections},{ops},{cpu_ms},{time_limit_ms},{notify}"
        )
    }

    /// Parses a tenant rule. A later build may append fields.
    pub(crate) fn of_rule(rule: &[u8]) -> Option<Tenant> {
        let mut fields = str::from_utf8(rule).ok()?.strip_prefix(RULE)?.split(',');
        Some(Tenant {
            db: database::tenant(fields.next()?.parse().ok()?)?,
            memory_bytes: fields.next()?.parse().ok()?,
            policy: policy_named(fields.next()?)?,
            connections: fields.next()?.parse().ok()?,
            ops: fields.next()?.parse().ok()?,
            cpu_ms: fields.next()?.parse().ok()?,
            time_limit_ms: fields.next()?.parse().ok()?,
            notify: NotifyFlags::parse(fields.next()?).ok()?,
        })
    }
}

fn policy_named(name: &str) -> Option<EvictionPolicy> {
    let mut all = EvictionPolicy::NAMES.into_iter();
    all.find(|(known, _)| name.eq_ignore_ascii_case(known)).map(|(_, policy)| policy)
}

/// Whether these are the rules of a tenant.
pub fn is_tenant(rules: &[u8]) -> bool {
    rules.starts_with(RULE.as_bytes())
}

/// Returns the argument size limit for a tenant's command. Returns `None` if no limit is needed,
/// because the command runs under a shard's time limit or only copies its arguments.
fn argument_bytes_max(spec: &Spec) -> Option<usize> {
    use CommandId as Id;
    match spec.id {
        _ if spec.answered_by != AnsweredBy::Server => None,
        Id::CommandList | Id::CommandDocs | Id::CommandInfo | Id::ConfigGet | Id::Info => {
            Some(INTROSPECTION_BYTES_MAX)
        }
        Id::Echo | Id::Ping | Id::CommandGetKeys | Id::CommandGetKeysAndFlags => None,
        _ if !spec.keys.is_empty() || spec.categories.contains(Categories::PUBSUB) => None,
        _ => Some(ARGUMENT_BYTES_MAX),
    }
}

/// Enforces a tenant's limits on argument size and channel length.
///
/// # Errors
/// A limit is exceeded.
pub fn check_arguments(spec: &Spec, argv: Argv<'_>) -> Result<(), WireError> {
    if let Some(most) = argument_bytes_max(spec)
        && argv.total_bytes() + argv.len() * ARG_OVERHEAD_BYTES > most
    {
        return Err(WireError::Custom(format!(
            "ERR a tenant has {most} bytes for the arguments of '{}'",
            spec.name
        )));
    }
    let count =
        if matches!(spec.id, CommandId::Publish | CommandId::SPublish) { 2 } else { argv.len() };
    if spec.categories.contains(Categories::PUBSUB)
        && argv.iter().take(count).any(|name| name.len() > CHANNEL_BYTES_MAX)
    {
        return Err(WireError::Custom(format!(
            "ERR a tenant's channel or pattern is limited to {CHANNEL_BYTES_MAX} bytes"
        )));
    }
    Ok(())
}
