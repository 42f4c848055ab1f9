//! Configuration: every option is one row of [`OPTIONS`], and the command line, the environment,
//! the TOML file, `CONFIG GET` / `SET` and `--help` are all derived from that row.
//!
//! Precedence: flag, then a redis.conf, then `CAIRN_*` environment, then the TOML file, then the default.
//!
//! It knows the machine and the engine's parameters, and must not know the code that acts on them.
#![forbid(unsafe_code)]

mod backup;
mod cli;
mod client_tools;
mod cluster;
mod connect_args;
mod fixed_params;
mod import;
mod keyspace_events;
mod live;
mod load;
mod no_op_params;
mod options;
mod password_hint;
mod protections;
mod redis;
mod redis_cli;
mod redis_file_options;
pub mod redis_files;
mod rewrite;
mod secret_files;
mod settings;
mod slot_stats;
mod time_values;
mod url;
mod values;
pub mod versions;

pub use backup::{BackupArgs, Backups, DatabaseArgs, Keep, Location, RepositoryArgs, RestoreArgs};
pub use cli::{
    CheckArgs, CommandLineError, DEV_VARIABLE, DevArgs, InspectArgs, Invocation, RepairArgs,
    parse_command_line, unknown_variables,
};
pub use client_tools::ClientToolArgs;
pub use cluster::ClusterArgs;
pub use connect_args::{ConnectArgs, TlsArgs};
pub use import::{ExportArgs, ImportArgs, ImportExisting, ImportFrom, SourceServer};
pub use keyspace_events::NotifyFlags;
pub use live::{Config, SetError};
pub use load::ConfigError;
pub use no_op_params::InertValues;
pub use options::{Group, Mutability, OPTIONS, OptionRow};
pub use password_hint::PasswordHint;
pub use redis::{Directive, IgnoredDirectives};
pub use redis_cli::CallArgs;
pub use redis_file_options::{RedisFiles, SavePoint};
pub use rewrite::rewrite;
pub use secret_files::{read_or_make_secret, read_secret, read_secret_files};
pub use settings::{
    AnnounceRole, AuthClients, ClientMemory, DIRECT_PORT_OFFSET, DebugClients, DerivedPort,
    Durability, HTTP_PORT_OFFSET, MIN_MEMORY_BYTES, OutputLimit, OutputLimits, PEER_PORT_OFFSET,
    Reads, Settings, TlsSettings,
};
pub use slot_stats::SlotMetrics;
