//! Rows of the tenant management commands.

use crate::command::help;
use crate::command::id::CommandId as Id;
use crate::command::spec::{Arg, ArgType, Flags, Group, Reply, Shards, Spec, Timing};

/// The Cairn version that introduced these commands.
const SINCE: &str = "0.1.0";

const NAME: Arg = Arg::value("name", ArgType::String);
const WITH_LIMITS: &[Arg] = &[
    NAME,
    limit("bytes", "MAXMEMORY"),
    Arg::value("policy", ArgType::String).token("POLICY").optional(),
    limit("connections", "CONNECTIONS"),
    limit("per-second", "OPS"),
    limit("ms-per-second", "CPU"),
    limit("milliseconds", "TIMELIMIT"),
    limit("snapshots", "KEEP"),
    limit("branches", "BRANCHES"),
];

const fn limit(name: &'static str, token: &'static str) -> Arg {
    Arg::value(name, ArgType::Integer).token(token).optional()
}

const fn sub(id: Id, name: &'static str, arity: i16, reply: Reply) -> Spec {
    Spec::server(id, name, arity, Timing::InOrder, Shards::Node)
        .within(Id::Tenant)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .reply(reply)
        .about(Group::Cairn, SINCE)
        .complexity("O(1)")
        .args(&[NAME])
}

pub(super) const ROWS: &[Spec] = &[
    Spec::server(Id::Tenant, "cairn.tenant", -2, Timing::InOrder, Shards::Node)
        .about(Group::Cairn, SINCE)
        .summary("Groups the commands for tenants, each of which sees an isolated server.")
        .complexity("See each subcommand.")
        .help(help::TENANT),
    sub(Id::TenantCreate, "cairn.tenant|create", -3, Reply::Map)
        .summary("Creates a tenant and returns its token.")
        .args(WITH_LIMITS),
    sub(Id::TenantSet, "cairn.tenant|set", -3, Reply::Simple)
        .summary("Changes the limits of a tenant.")
        .args(WITH_LIMITS),
    sub(Id::TenantInfo, "cairn.tenant|info", -2, Reply::Map)
        .for_tenants(true)
        .summary("Returns the limits and usage of a tenant; without a name, the caller's.")
        .args(&[NAME.optional()]),
    sub(Id::TenantList, "cairn.tenant|list", -3, Reply::Array)
        .summary("Iterates over the names of the tenants.")
        .complexity("O(1) for every call")
        .args(&[Arg::value("cursor", ArgType::Integer), limit("count", "COUNT")]),
    sub(Id::TenantSuspend, "cairn.tenant|suspend", 3, Reply::Simple)
        .summary("Closes the connections of a tenant, and refuses new ones. Its data is kept."),
    sub(Id::TenantResume, "cairn.tenant|resume", 3, Reply::Simple)
        .summary("Resumes a suspended tenant."),
    sub(Id::TenantRenew, "cairn.tenant|renew", -3, Reply::Map)
        .summary("Rotates a tenant's token and returns the new one.")
        .args(&[NAME, Arg::flag("keep", "KEEP").optional()]),
    sub(Id::TenantDelete, "cairn.tenant|delete", 3, Reply::Integer)
        .summary("Deletes a tenant and all its data."),
    Spec::server(Id::TenantHelp, "cairn.tenant|help", 2, Timing::InOrder, Shards::Node)
        .within(Id::Tenant)
        .flags(Flags::LOADING.or(Flags::STALE))
        .reply(Reply::Array)
        .about(Group::Cairn, SINCE)
        .summary("Explains the subcommands.")
        .complexity("O(1)"),
];
