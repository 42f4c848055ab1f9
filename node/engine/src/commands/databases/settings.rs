//! CAIRN.DB SET and DEFAULT: a database's TTL, memory limit and history retention.

use cairn_protocol::WireError;
use cairn_protocol::command::Args;
use cairn_protocol::compat::Rule;
use cairn_protocol::database_name::is_valid_database_name;
use cairn_protocol::number::{parse_bytes, parse_i64};
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Db, Rules, Schedule};

use super::internal::DatabaseChange;
use super::snapshots_and_branches::RELATIVES_MAX;
use super::{custom_error, parse_unsigned};
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::WriteContext;
use crate::keyspace::eviction_policy::EvictionPolicy;
use crate::keyspace::policies::{Defaults, PROTECTED_POLICY, Policy};

/// Upper limits on a schedule's period and on the number of snapshots it retains.
const SECONDS_MAX: u64 = 31 * 86_400;
const SCHEDULED_MAX: u64 = 1000;

/// CAIRN.DB SET [RESET] [TTL milliseconds] [MAXMEMORY bytes] [POLICY policy] [KEEP snapshots] [BRANCHES branches]
/// [SCHEDULE seconds snapshots]
pub(crate) fn set(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let mut info = cx.db_meta(cx.db)?;
    let rules = &mut info.rules;
    apply_options(cx, (rules, cx.db.belongs_to_tenant()), Args::new(argv, 2))?;
    if cx.db == Db(0) && rules.ttl_ms > 0 {
        return Err(Failure::reply(
            "ERR database 0 cannot have its own TTL because it may span all shards: use another \
             database",
        ));
    }
    if cx.db == Db(0) && rules.limit_bytes > 0 && !cx.supports(Rule::DatabasePolicies) {
        return Err(Failure::reply(
            "ERR database 0 cannot have a limit until all nodes are upgraded",
        ));
    }
    if cx.db.member() > 0 && (Rules { ttl_ms: 0, ..*rules }) != Rules::default() {
        return Err(custom_error(format!(
            "ERR only TTL can be set here: the other settings of database {} apply to its whole \
             family",
            cx.db.family().0
        )));
    }
    info.used_ms = cx.now_ms;
    cx.put_db_meta(cx.db, &info)?;
    cx.remove_db_if_unused(cx.db)?;
    w.ok();
    Ok(())
}

/// Applies the options to `rules`.
pub(super) fn apply_options(
    cx: &WriteContext<'_>,
    (rules, is_tenant): (&mut Rules, bool),
    mut args: Args<'_>,
) -> Outcome {
    while !args.is_empty() {
        if args.keyword("RESET") {
            *rules = Rules::default();
        } else if let Some(ttl_ms) = args.keyword_with_value("TTL") {
            rules.ttl_ms = parse_unsigned(ttl_ms)?;
        } else if let Some(bytes) = args.keyword_with_value("MAXMEMORY") {
            rules.limit_bytes = parse_limit(bytes)?;
        } else if let Some(name) = args.keyword_with_value("POLICY") {
            let may_protect = cx.supports(Rule::ProtectedFamilies) && !is_tenant;
            rules.policy = parse_policy(name, may_protect)?;
        } else if let Some(count) = args.keyword_with_value("KEEP") {
            rules.keep = parse_member_limit("KEEP", count, 0)? as u16;
        } else if let Some(count) = args.keyword_with_value("BRANCHES") {
            rules.branches_below = (parse_member_limit("BRANCHES", count, -1)? + 1) as u16;
        } else if cx.supports(Rule::ScheduledSnapshots) && args.keyword("SCHEDULE") {
            rules.schedule = validate_schedule(
                cx.db,
                parse_unsigned(args.take()?)?,
                parse_unsigned(args.take()?)?,
            )?;
        } else {
            return Err(WireError::Syntax.into());
        }
    }
    Ok(())
}

fn validate_schedule(db: Db, seconds: u64, keep: u64) -> Outcome<Schedule> {
    match (seconds, keep) {
        (0, 0) => Ok(Schedule::default()),
        _ if db == Db(0) => Err(Failure::reply(
            "ERR database 0 cannot have a schedule because it may span all shards: use another \
             database",
        )),
        (1..=SECONDS_MAX, 1..=SCHEDULED_MAX) => {
            Ok(Schedule { seconds: seconds as u32, keep: keep as u16 })
        }
        _ => Err(custom_error(format!(
            "ERR SCHEDULE takes 1 to {SECONDS_MAX} seconds and 1 to {SCHEDULED_MAX} snapshots, or 0 0 for none"
        ))),
    }
}

/// Returns the change that `CAIRN.DB DEFAULT pattern [RESET] [MAXMEMORY bytes] [POLICY policy]` makes
/// to `defaults`.
///
/// # Errors
/// The reply.
pub fn parse_default(defaults: &Defaults, argv: Argv<'_>) -> Result<DatabaseChange, WireError> {
    let (pattern, mut args) = (&argv[2], Args::new(argv, 3));
    let is_valid = match pattern.strip_suffix(b"*") {
        // Any letter completes a prefix.
        Some(prefix) => is_valid_database_name(&[prefix, b"x"].concat()),
        None => is_valid_database_name(pattern),
    };
    if !is_valid || pattern.starts_with(b"@") || pattern[..pattern.len() - 1].contains(&b'*') {
        return Err(WireError::Static(
            "ERR a default needs a database's name, or a prefix followed by *: use CAIRN.DB SET for \
             a number, and CAIRN.TENANT SET for a tenant",
        ));
    }
    let known = defaults.iter().find(|(known, _)| *known == pattern);
    let mut policy = known.map(|(_, policy)| policy).unwrap_or_default();
    while !args.is_empty() {
        if args.keyword("RESET") {
            policy = Policy::default();
        } else if let Some(bytes) = args.keyword_with_value("MAXMEMORY") {
            policy.limit_bytes = parse_limit(bytes)?;
        } else if let Some(name) = args.keyword_with_value("POLICY") {
            policy.number = parse_policy(name, true)?;
        } else {
            return Err(WireError::Static("ERR a default takes RESET, MAXMEMORY and POLICY"));
        }
    }
    Ok(DatabaseChange::SetDefault(pattern.to_vec(), policy))
}

fn parse_limit(text: &[u8]) -> Result<u64, WireError> {
    let bytes = str::from_utf8(text).ok().and_then(parse_bytes);
    bytes.filter(|bytes| *bytes <= i64::MAX as u64).ok_or(WireError::Static(
        "ERR MAXMEMORY must be a number of bytes, or an amount such as 64mb",
    ))
}

/// Returns a policy's stored number.
fn parse_policy(name: &[u8], may_protect: bool) -> Result<u8, WireError> {
    let mut names = EvictionPolicy::NAMES.into_iter();
    match names.find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes())) {
        Some((_, EvictionPolicy::NoEviction)) if may_protect => Ok(PROTECTED_POLICY),
        // Reject LFU policies: a node tracks either recency or frequency for all its databases, so
        // one database cannot choose.
        Some((_, policy)) if policy.recency() == EvictionPolicy::NoEviction.recency() => {
            Ok(policy as u8)
        }
        _ => Err(WireError::Static(
            "ERR the POLICY of a database must be one of noeviction, allkeys-lru, \
             allkeys-random, volatile-lru, volatile-random and volatile-ttl",
        )),
    }
}

fn parse_member_limit(option: &str, text: &[u8], min: i64) -> Outcome<i64> {
    let count = parse_i64(text).filter(|count| (min..=RELATIVES_MAX as i64).contains(count));
    count.ok_or_else(|| {
        custom_error(format!("ERR {option} must be a number from {min} to {RELATIVES_MAX}"))
    })
}
