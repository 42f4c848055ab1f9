//! The command line of `cairn db`.

use crate::base::database;
use crate::base::program::with_program_name;

const EXAMPLES: &str = "\
A database is a name or a number, and a branch is DATABASE/BRANCH or its number.

Examples:
  cairn db list user:                 the databases whose names begin so
  cairn db branch ada run1            a branch, which clients select as ada/run1
  cairn db diff ada/run1              what it has changed
  cairn db merge ada/run1 --forget    bring that into ada";

#[derive(Debug, clap::Args)]
#[command(after_help = with_program_name(EXAMPLES))]
pub struct Args {
    #[command(subcommand)]
    pub order: Order,
    /// Print JSON
    #[arg(long, global = true)]
    pub json: bool,
}

#[derive(Debug, clap::Subcommand)]
pub enum Order {
    /// List the named databases, those from 16 on, and all branches
    List {
        /// Only the names that begin so
        prefix: Option<String>,
        /// The most databases to show
        #[arg(long, default_value_t = 1000)]
        limit: usize,
    },
    /// Show a database's size, last use and rules
    Info {
        #[arg(value_parser = database)]
        database: String,
    },
    /// List a database's snapshots and branches, the newest first
    Log {
        #[arg(value_parser = database)]
        database: String,
    },
    /// Show what a branch has changed, or a database since its newest snapshot
    Diff(DiffArgs),
    /// Keep a database as it is now
    Snapshot {
        #[arg(value_parser = database)]
        database: String,
        name: String,
        /// Take the place of a snapshot that has the name
        #[arg(long)]
        replace: bool,
    },
    /// Go back to a snapshot. The state before is kept as another, if there is room
    Rollback {
        #[arg(value_parser = database)]
        database: String,
        snapshot: String,
    },
    /// Make a branch
    Branch {
        #[arg(value_parser = database)]
        database: String,
        name: String,
        /// Begin with this snapshot
        #[arg(long, value_name = "SNAPSHOT")]
        from: Option<String>,
    },
    /// Bring a branch's changes into its origin. With conflicts nothing changes, and the exit code is 1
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
        /// Needed for anything but a branch
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, clap::Args)]
pub struct DiffArgs {
    #[arg(value_parser = database)]
    pub database: String,
    /// The snapshot that has the old state
    pub from: Option<String>,
    /// The snapshot that has the new state, if not the database itself
    pub to: Option<String>,
    /// Take the old state from another database or branch
    #[arg(long, value_name = "DATABASE", value_parser = database, conflicts_with = "from")]
    pub against: Option<String>,
    /// Show no values
    #[arg(long)]
    pub name_only: bool,
    /// The most keys to show
    #[arg(long, default_value_t = 1000)]
    pub limit: usize,
    /// Cut each value to so many bytes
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
    /// Two changes with the same result are no conflict; wrong for counters
    #[arg(long)]
    pub allow_equal: bool,
    /// Only show what would happen
    #[arg(long)]
    pub dry_run: bool,
    /// Delete the branch with the merge
    #[arg(long)]
    pub forget: bool,
}
