//! Command-line arguments of `cairn db`.

use crate::base::database;
use crate::base::program_name::with_program_name;

const EXAMPLES: &str = "\
A database is a name or a number, and a branch is DATABASE/BRANCH or its number.

Examples:
  cairn db list user:                 list databases with this prefix
  cairn db branch ada run1            a branch, which clients select as ada/run1
  cairn db diff ada/run1              what it has changed
  cairn db merge ada/run1 --forget    merge it into ada";

#[derive(Debug, clap::Args)]
#[command(after_help = with_program_name(EXAMPLES))]
pub struct Args {
    #[command(subcommand)]
    pub order: DbCommand,
    /// Print JSON
    #[arg(long, global = true)]
    pub json: bool,
}

#[derive(Debug, clap::Subcommand)]
pub enum DbCommand {
    /// List named databases, databases numbered 16 or higher, and all branches
    List {
        /// Only list names with this prefix
        prefix: Option<String>,
        /// Maximum number of databases to show
        #[arg(long, default_value_t = 1000)]
        limit: usize,
    },
    /// Show a database's size, last use and settings
    Info {
        #[arg(value_parser = database)]
        database: String,
    },
    /// List a database's snapshots and branches, the newest first
    Log {
        #[arg(value_parser = database)]
        database: String,
    },
    /// Show a branch's changes, or a database's changes since its newest snapshot
    Diff(DiffArgs),
    /// Take a snapshot of a database
    Snapshot {
        #[arg(value_parser = database)]
        database: String,
        name: String,
        /// Replace an existing snapshot of the same name
        #[arg(long)]
        replace: bool,
    },
    /// Roll back to a snapshot. The previous state is saved as another snapshot if limits allow
    Rollback {
        #[arg(value_parser = database)]
        database: String,
        snapshot: String,
    },
    /// Create a branch
    Branch {
        #[arg(value_parser = database)]
        database: String,
        name: String,
        /// Branch from this snapshot
        #[arg(long, value_name = "SNAPSHOT")]
        from: Option<String>,
    },
    /// Merge a branch into its origin. On conflicts nothing changes, and the exit code is 1
    Merge(MergeArgs),
    /// Delete a snapshot
    Drop {
        #[arg(value_parser = database)]
        database: String,
        snapshot: String,
    },
    /// Delete a branch, or a database with all of its snapshots and branches
    Forget {
        #[arg(value_parser = database)]
        database: String,
        /// Confirm the deletion; required except for a branch
        #[arg(long)]
        yes: bool,
        /// Succeed if there is no such database or branch
        #[arg(long)]
        if_exists: bool,
    },
    /// Delete a database or keys, also from snapshots and from the files of all nodes
    Erase(EraseArgs),
}

#[derive(Debug, clap::Args)]
pub struct EraseArgs {
    #[arg(value_parser = database)]
    pub database: String,
    /// Erase only this key, also in branches. Can be repeated
    #[arg(long = "only", value_name = "KEY")]
    pub keys: Vec<String>,
    /// Drop the snapshots that hold the data, and the branches whose merge base holds it
    #[arg(long)]
    pub drop_snapshots: bool,
    /// Accept data that is already deleted, and wipe what is left of it
    #[arg(long)]
    pub deleted: bool,
    /// Confirm the erasure
    #[arg(long)]
    pub yes: bool,
    /// Give up on the wipe after this long
    #[arg(long, default_value_t = 3600, value_name = "SECONDS")]
    pub timeout: u64,
}

#[derive(Debug, clap::Args)]
pub struct DiffArgs {
    #[arg(value_parser = database)]
    pub database: String,
    /// Snapshot to compare from
    pub from: Option<String>,
    /// Snapshot to compare to, instead of the current state
    pub to: Option<String>,
    /// Compare against another database or branch
    #[arg(long, value_name = "DATABASE", value_parser = database, conflicts_with = "from")]
    pub against: Option<String>,
    /// Show only key names
    #[arg(long)]
    pub name_only: bool,
    /// Show the stored keys and bytes of LangGraph's threads, items and files
    #[arg(long)]
    pub raw: bool,
    /// Maximum number of keys to show
    #[arg(long, default_value_t = 1000)]
    pub limit: usize,
    /// Truncate each value to this many bytes
    #[arg(long, default_value_t = 1000, value_name = "BYTES")]
    pub value_bytes: u32,
}

#[derive(Debug, clap::Args)]
pub struct MergeArgs {
    #[arg(value_parser = database)]
    pub branch: String,
    /// The origin wins each conflict
    #[arg(long, conflicts_with = "theirs")]
    pub ours: bool,
    /// The branch wins each conflict
    #[arg(long)]
    pub theirs: bool,
    /// Do not treat identical changes as conflicts; unsuitable for counters
    #[arg(long)]
    pub allow_equal: bool,
    /// Only show what would happen
    #[arg(long)]
    pub dry_run: bool,
    /// Delete the branch after merging
    #[arg(long)]
    pub forget: bool,
}
