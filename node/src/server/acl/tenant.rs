//! A tenant: a user whose home has channels, scripts and limits of its own. Every node needs these limits, so they lie
//! in the user's rules.

use cairn_engine::EvictionPolicy;
use cairn_protocol::command::{AnsweredBy, Args, Categories, CommandId, Spec};
use cairn_protocol::number::{parse_bytes, parse_u64};
use cairn_protocol::resp::Argv;
use cairn_protocol::{WireError, database};

use crate::ops::config::Notify;

/// The first word of a tenant's rules begins so. No client can write such a rule.
pub const RULE: &str = "tenant=";
/// The longest name of a tenant's channel or pattern. A match takes the product of both lengths.
pub const CHANNEL_BYTES_MAX: usize = 1024;
/// The arguments of a command that the server answers in one piece, on a thread that serves others too.
const ARGUMENT_BYTES_MAX: usize = 8 << 10;
/// The same where each of them is held against all commands or parameters, or has a long reply.
const QUESTION_BYTES_MAX: usize = 512;
/// An argument counts as so many bytes more than it has.
const WORD_BYTES: usize = 4;
/// The buffers of even the smallest tenant hold a few long requests.
const BUFFER_BYTES_MIN: u64 = 8 << 20;
/// Limits stay so low that their nanoseconds fit in 64 bits.
const LIMIT_MAX: u64 = 1_000_000_000;

/// A tenant's family and limits. 0 stands for no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tenant {
    /// The number of its family.
    pub db: u64,
    /// Its memory limit, which is also a rule of the family.
    pub memory_bytes: u64,
    /// The keys that make room under it, likewise.
    pub policy: EvictionPolicy,
    /// Its connections to each node.
    pub connections: u64,
    /// Its commands a second at each node.
    pub ops: u64,
    /// The processor time of these commands, each second.
    pub cpu_ms: u64,
    /// The time of one script or write.
    pub time_limit_ms: u64,
    /// Its own `notify-keyspace-events`.
    pub notify: Notify,
}

impl Tenant {
    /// The options that a new tenant has before those of its operator.
    pub const DEFAULTS: &str = "MAXMEMORY 64mb POLICY noeviction CONNECTIONS 256 CPU 250 TIMELIMIT 250 KEEP 16 BRANCHES 16";

    /// One without limits.
    pub fn new(db: u64) -> Tenant {
        let (policy, notify) = (EvictionPolicy::NoEviction, Notify::default());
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

    /// Applies options of CAIRN.TENANT. Returns those that are rules of the family, which its shard checks.
    ///
    /// # Errors
    /// The reply for an option or a value that there is not.
    pub fn apply<'a>(&mut self, mut args: Args<'a>) -> Result<Vec<&'a [u8]>, WireError> {
        let mut rules = Vec::new();
        while let Ok(option) = args.take() {
            let (name, value) = (
                String::from_utf8_lossy(option).to_ascii_uppercase(),
                args.take().unwrap_or_default(),
            );
            let wrong = || {
                WireError::Custom(format!(
                    "ERR {name} is a number up to {LIMIT_MAX}, or 0 for no limit"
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

    /// The bytes that its connections to one node may hold together.
    pub fn buffer_bytes_max(&self) -> u64 {
        if self.memory_bytes == 0 { u64::MAX } else { self.memory_bytes.max(BUFFER_BYTES_MIN) }
    }

    /// The rule that makes a user this tenant.
    pub(super) fn describe(&self) -> String {
        let Tenant { db, memory_bytes, connections, ops, cpu_ms, time_limit_ms, .. } = self;
        let (policy, notify) = (self.policy.name(), self.notify.text());
        format!(
            "{RULE}{db},{memory_bytes},{policy},{connections},{ops},{cpu_ms},{time_limit_ms},{notify}"
        )
    }

    /// The tenant of such a rule. A later build may append further fields.
    pub(super) fn of_rule(rule: &[u8]) -> Option<Tenant> {
        let mut fields = str::from_utf8(rule).ok()?.strip_prefix(RULE)?.split(',');
        Some(Tenant {
            db: database::tenant(fields.next()?.parse().ok()?)?,
            memory_bytes: fields.next()?.parse().ok()?,
            policy: policy_named(fields.next()?)?,
            connections: fields.next()?.parse().ok()?,
            ops: fields.next()?.parse().ok()?,
            cpu_ms: fields.next()?.parse().ok()?,
            time_limit_ms: fields.next()?.parse().ok()?,
            notify: Notify::parse(fields.next()?).ok()?,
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

/// The bytes that a tenant's command may have. None where a shard times it, or where its arguments are only copied.
fn argument_bytes_max(spec: &Spec) -> Option<usize> {
    use CommandId as Id;
    match spec.id {
        _ if spec.answered_by != AnsweredBy::Server => None,
        Id::CommandList | Id::CommandDocs | Id::CommandInfo | Id::ConfigGet | Id::Info => {
            Some(QUESTION_BYTES_MAX)
        }
        Id::Echo | Id::Ping | Id::CommandGetKeys | Id::CommandGetKeysAndFlags => None,
        _ if !spec.keys.is_empty() || spec.categories.contains(Categories::PUBSUB) => None,
        _ => Some(ARGUMENT_BYTES_MAX),
    }
}

/// Refuses a tenant's command that names a very long channel, or asks the server for very much.
///
/// # Errors
/// The reply.
pub fn check_arguments(spec: &Spec, argv: Argv<'_>) -> Result<(), WireError> {
    if let Some(most) = argument_bytes_max(spec)
        && argv.total_bytes() + argv.len() * WORD_BYTES > most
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
            "ERR a tenant's channel or pattern has {CHANNEL_BYTES_MAX} bytes at most"
        )));
    }
    Ok(())
}
