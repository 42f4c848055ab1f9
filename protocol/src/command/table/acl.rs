//! Rows of the ACL commands.

use crate::command::help;
use crate::command::id::CommandId as Id;
use crate::command::secrets::Secret;
use crate::command::spec::{Arg, ArgType, Flags, Group, Reply, Shards, Spec, Timing};

const COMMON_FLAGS: Flags = Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE);
const ADMIN: Flags = Flags::ADMIN.or(COMMON_FLAGS);
/// User arguments may contain passwords.
const USER_SECRETS: &[Secret] = &[Secret::From(2)];
const USERNAME: Arg = Arg::value("username", ArgType::String);
const BY_USERS: &str = "O(users)";

const fn sub(id: Id, name: &'static str, arity: i16) -> Spec {
    Spec::server(id, name, arity, Timing::InOrder, Shards::Node).within(Id::Acl)
}

pub(super) const ROWS: &[Spec] = &[
    Spec::server(Id::Acl, "acl", -2, Timing::InOrder, Shards::Node)
        .about(Group::Server, "6.0.0")
        .summary("Manages users and their permissions.")
        .complexity("See each subcommand.")
        .help(help::ACL),
    sub(Id::AclCat, "acl|cat", -2)
        .flags(COMMON_FLAGS)
        .reply(Reply::Array)
        .about(Group::Server, "6.0.0")
        .summary("Names all permission categories, or the commands of one.")
        .complexity("O(1)")
        .args(&[Arg::value("category", ArgType::String).optional()]),
    sub(Id::AclDelUser, "acl|deluser", -3)
        .flags(ADMIN)
        .secrets(USER_SECRETS)
        .reply(Reply::Integer)
        .about(Group::Server, "6.0.0")
        .summary("Removes users and disconnects their clients.")
        .complexity("O(1) per user")
        .args(&[USERNAME.multiple()]),
    sub(Id::AclDryRun, "acl|dryrun", -4)
        .flags(ADMIN)
        .secrets(&[Secret::OfCommand(3)])
        .about(Group::Server, "7.0.0")
        .summary("Checks whether a user may run a command line.")
        .complexity("O(1).")
        .args(&[
            USERNAME,
            Arg::value("command", ArgType::String),
            Arg::value("arg", ArgType::String).optional().multiple(),
        ]),
    sub(Id::AclGenPass, "acl|genpass", -2)
        .flags(COMMON_FLAGS)
        .reply(Reply::Bulk)
        .about(Group::Server, "6.0.0")
        .summary("Returns a random password in hexadecimal.")
        .complexity("O(1)")
        .args(&[Arg::value("bits", ArgType::Integer).optional()]),
    sub(Id::AclGetUser, "acl|getuser", 3)
        .flags(ADMIN)
        .reply(Reply::Map)
        .about(Group::Server, "6.0.0")
        .summary("Describes one user's permissions.")
        .complexity("O(the user's rules)")
        .history(&[
            ("6.2.0", "New: channel permissions."),
            ("7.0.0", "New: selectors. Key and channel permissions are shown as rules."),
        ])
        .args(&[USERNAME]),
    sub(Id::AclHelp, "acl|help", 2)
        .flags(Flags::LOADING.or(Flags::STALE))
        .reply(Reply::Array)
        .about(Group::Server, "6.0.0")
        .summary("Explains the subcommands.")
        .complexity("O(1)"),
    sub(Id::AclList, "acl|list", 2)
        .flags(ADMIN)
        .reply(Reply::Array)
        .about(Group::Server, "6.0.0")
        .summary("Returns one line of rules per user.")
        .complexity(BY_USERS),
    sub(Id::AclLoad, "acl|load", 2)
        .flags(ADMIN)
        .reply(Reply::Simple)
        .about(Group::Server, "6.0.0")
        .summary("Replaces all users with those in the ACL file.")
        .complexity(BY_USERS),
    sub(Id::AclLog, "acl|log", -2)
        .flags(ADMIN)
        .reply(Reply::Array)
        .about(Group::Server, "6.0.0")
        .summary("Shows or clears the log of denied commands and failed logins.")
        .complexity("O(entries returned)")
        .history(&[("7.2.0", "Entries have an ID, a creation time and an update time.")])
        .args(&[Arg::one_of(
            "operation",
            &[Arg::value("count", ArgType::Integer), Arg::flag("reset", "RESET")],
        )
        .optional()]),
    sub(Id::AclSave, "acl|save", 2)
        .flags(ADMIN)
        .reply(Reply::Simple)
        .about(Group::Server, "6.0.0")
        .summary("Writes all users to the ACL file.")
        .complexity(BY_USERS),
    sub(Id::AclSetUser, "acl|setuser", -3)
        .flags(ADMIN)
        .secrets(USER_SECRETS)
        .reply(Reply::Simple)
        .about(Group::Server, "6.0.0")
        .summary("Applies rules to a new or existing user.")
        .complexity("O(rules given)")
        .history(&[
            ("6.2.0", "New: channel permissions."),
            ("7.0.0", "New: selectors, and read or write permissions per key pattern."),
        ])
        .args(&[USERNAME, Arg::value("rule", ArgType::String).optional().multiple()]),
    sub(Id::AclUsers, "acl|users", 2)
        .flags(ADMIN)
        .reply(Reply::Array)
        .about(Group::Server, "6.0.0")
        .summary("Names every user.")
        .complexity(BY_USERS),
    sub(Id::AclWhoAmI, "acl|whoami", 2)
        .flags(COMMON_FLAGS)
        .reply(Reply::Bulk)
        .about(Group::Server, "6.0.0")
        .summary("Names the user that this connection is logged in as.")
        .complexity("O(1)"),
];
