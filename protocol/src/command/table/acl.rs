//! Rows of ACL.

use crate::command::help;
use crate::command::id::CommandId as Id;
use crate::command::secrets::Secret;
use crate::command::spec::{Arg, ArgType, Flags, Group, Reply, Shards, Spec, Timing};

const ANYBODY: Flags = Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE);
const ADMIN: Flags = Flags::ADMIN.or(ANYBODY);
/// What is said of users may hold their passwords.
const ABOUT_USERS: &[Secret] = &[Secret::From(2)];
const USERNAME: Arg = Arg::value("username", ArgType::String);
const BY_USERS: &str = "O(N). Where N is the number of configured users.";

const fn sub(id: Id, name: &'static str, arity: i16) -> Spec {
    Spec::server(id, name, arity, Timing::InTurn, Shards::Node).within(Id::Acl)
}

pub(super) const ROWS: &[Spec] = &[
    Spec::server(Id::Acl, "acl", -2, Timing::InTurn, Shards::Node)
        .about(Group::Server, "6.0.0")
        .summary("A container for Access List Control commands.")
        .complexity("Depends on subcommand.")
        .help(help::ACL),
    sub(Id::AclCat, "acl|cat", -2)
        .flags(ANYBODY)
        .reply(Reply::Array)
        .about(Group::Server, "6.0.0")
        .summary("Lists the ACL categories, or the commands inside a category.")
        .complexity("O(1) since the categories and commands are a fixed set.")
        .args(&[Arg::value("category", ArgType::String).optional()]),
    sub(Id::AclDelUser, "acl|deluser", -3)
        .flags(ADMIN)
        .engine_version(2)
        .secrets(ABOUT_USERS)
        .reply(Reply::Integer)
        .about(Group::Server, "6.0.0")
        .summary("Deletes ACL users, and terminates their connections.")
        .complexity("O(1) amortized time considering the typical user.")
        .args(&[USERNAME.multiple()]),
    sub(Id::AclDryRun, "acl|dryrun", -4)
        .flags(ADMIN)
        .secrets(&[Secret::OfCommand(3)])
        .about(Group::Server, "7.0.0")
        .summary("Simulates the execution of a command by a user, without executing the command.")
        .complexity("O(1).")
        .args(&[
            USERNAME,
            Arg::value("command", ArgType::String),
            Arg::value("arg", ArgType::String).optional().multiple(),
        ]),
    sub(Id::AclGenPass, "acl|genpass", -2)
        .flags(ANYBODY)
        .reply(Reply::Bulk)
        .about(Group::Server, "6.0.0")
        .summary(
            "Generates a pseudorandom, secure password that can be used to identify ACL users.",
        )
        .complexity("O(1)")
        .args(&[Arg::value("bits", ArgType::Integer).optional()]),
    sub(Id::AclGetUser, "acl|getuser", 3)
        .flags(ADMIN)
        .reply(Reply::Map)
        .about(Group::Server, "6.0.0")
        .summary("Lists the ACL rules of a user.")
        .complexity(
            "O(N). Where N is the number of password, command and pattern rules that the user has.",
        )
        .history(&[
            ("6.2.0", "Added Pub/Sub channel patterns."),
            (
                "7.0.0",
                "Added selectors and changed the format of key and channel patterns from a list to \
                 their rule representation.",
            ),
        ])
        .args(&[USERNAME]),
    sub(Id::AclHelp, "acl|help", 2)
        .flags(Flags::LOADING.or(Flags::STALE))
        .reply(Reply::Array)
        .about(Group::Server, "6.0.0")
        .summary("Returns helpful text about the different subcommands.")
        .complexity("O(1)"),
    sub(Id::AclList, "acl|list", 2)
        .flags(ADMIN)
        .reply(Reply::Array)
        .about(Group::Server, "6.0.0")
        .summary("Dumps the effective rules in ACL file format.")
        .complexity(BY_USERS),
    sub(Id::AclLoad, "acl|load", 2)
        .flags(ADMIN)
        .engine_version(2)
        .reply(Reply::Simple)
        .about(Group::Server, "6.0.0")
        .summary("Reloads the rules from the configured ACL file.")
        .complexity(BY_USERS),
    sub(Id::AclLog, "acl|log", -2)
        .flags(ADMIN)
        .reply(Reply::Array)
        .about(Group::Server, "6.0.0")
        .summary("Lists recent security events generated due to ACL rules.")
        .complexity("O(N) with N being the number of entries shown.")
        .history(&[("7.2.0", "Added entry ID, timestamp created, and timestamp last updated.")])
        .args(&[Arg::one_of(
            "operation",
            &[Arg::value("count", ArgType::Integer), Arg::flag("reset", "RESET")],
        )
        .optional()]),
    sub(Id::AclSave, "acl|save", 2)
        .flags(ADMIN)
        .reply(Reply::Simple)
        .about(Group::Server, "6.0.0")
        .summary("Saves the effective ACL rules in the configured ACL file.")
        .complexity(BY_USERS),
    sub(Id::AclSetUser, "acl|setuser", -3)
        .flags(ADMIN)
        .engine_version(2)
        .secrets(ABOUT_USERS)
        .reply(Reply::Simple)
        .about(Group::Server, "6.0.0")
        .summary("Creates and modifies an ACL user and its rules.")
        .complexity("O(N). Where N is the number of rules provided.")
        .history(&[
            ("6.2.0", "Added Pub/Sub channel patterns."),
            ("7.0.0", "Added selectors and key based permissions."),
        ])
        .args(&[USERNAME, Arg::value("rule", ArgType::String).optional().multiple()]),
    sub(Id::AclUsers, "acl|users", 2)
        .flags(ADMIN)
        .reply(Reply::Array)
        .about(Group::Server, "6.0.0")
        .summary("Lists all ACL users.")
        .complexity(BY_USERS),
    sub(Id::AclWhoAmI, "acl|whoami", 2)
        .flags(ANYBODY)
        .reply(Reply::Bulk)
        .about(Group::Server, "6.0.0")
        .summary("Returns the authenticated username of the current connection.")
        .complexity("O(1)"),
];
