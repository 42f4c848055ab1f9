//! The subcommands' arguments. Their doc comments are the text of `--help`.

mod backup;
mod cluster;
mod connect;
mod import;
mod redis_cli;
mod time_values;
mod url;

use std::path::PathBuf;

use cairn_config::EnvIfSet;
use cairn_config::values::{memory_value, or_auto, path};
use cairn_tools::Tool;
use clap::error::ErrorKind;
use clap::{ArgMatches, Args, FromArgMatches, Subcommand, value_parser};

pub(crate) use self::backup::{BackupArgs, Backups, Keep, Location, RestoreArgs};
pub(crate) use self::cluster::{ClusterAction, ClusterArgs};
pub(crate) use self::connect::{ClientTool, ConnectArgs, TlsArgs};
pub(crate) use self::import::{ExportArgs, ImportArgs, ImportExisting, ImportFrom};
pub use self::redis_cli::CallArgs;

const CHECK_EXIT_CODES: &str = "\
Exit codes, as fsck's: 0 clean; 1 no data lost, repaired at the next start; 4 corrupt; 8 could
not be checked (no pool, a running node, a newer format); 2 usage error.
Nothing is changed. Uses about half a percent of the pool's size in memory.";

const REPAIR_NOTES: &str = "\
Shows what is recoverable and what is lost, and changes nothing without --accept-loss. The
corrupt log is kept beside the new one. For a cluster member, prefer an empty --dir: it
resyncs from its peers. Log repair requires a stopped node with intact pools.
Exit codes: 0 intact or repaired; 4 corrupt, and nothing was changed; 8 cannot be repaired;
2 usage error.";

/// A subcommand other than `server`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a local cluster until Ctrl-C, for development only
    Dev(DevArgs),
    /// Exit with 0 when a node answers: a probe for containers
    Health(HealthArgs),
    /// Show or change sharding and replica placement
    #[command(after_help = cluster::EXAMPLES)]
    Cluster(ClusterArgs),
    /// Back up a running node or cluster, once or continuously
    #[command(after_help = backup::BACKUP_EXAMPLES)]
    Backup(BackupArgs),
    /// Restore a backup into a new node's directory, or one database into a cluster
    #[command(after_help = backup::RESTORE_EXAMPLES)]
    Restore(RestoreArgs),
    /// Import data from Redis or Valkey into a running node or cluster
    #[command(after_help = import::IMPORT_EXAMPLES)]
    Import(Box<ImportArgs>),
    /// Export a point-in-time RDB file that Redis and Valkey can load
    #[command(after_help = import::EXPORT_EXAMPLES)]
    Export(ExportArgs),
    /// Verify the pool and log of a stopped node
    #[command(after_help = CHECK_EXIT_CODES)]
    Check(CheckArgs),
    /// Show the structure of a node's pool and log (only a summary if it is running)
    #[command(after_help = CHECK_EXIT_CODES)]
    Inspect(InspectArgs),
    /// Salvage a corrupt log, or abort a stuck operation
    #[command(after_help = REPAIR_NOTES)]
    Repair(RepairArgs),
    /// `mcp`, `db`, `model` or `tenant`, whose arguments are defined in `cairn-tools`.
    #[command(skip)]
    Client(Box<ClientTool>),
}

impl Command {
    /// Adds all subcommands to the server's command line.
    pub fn add_to(server: clap::Command) -> clap::Command {
        let all = Command::augment_subcommands(clap::Command::default());
        let all = all.get_subcommands().cloned().chain(ClientTool::commands());
        server.subcommands(all.zip(1..).map(|(command, place)| command.display_order(place)))
    }

    /// Reads the subcommand, and applies the rules that span several arguments.
    ///
    /// # Errors
    /// A usage error.
    pub fn parse(matches: &ArgMatches) -> Result<Command, clap::Error> {
        let (name, own) = matches.subcommand().ok_or_else(|| usage("name a subcommand"))?;
        if Tool::has_subcommand(name) {
            let tool = ClientTool::new(Tool::from_arg_matches(matches)?, own)?;
            return Ok(Command::Client(Box::new(tool)));
        }
        let mut command = Command::from_arg_matches(matches)?;
        let resolved = match &mut command {
            Command::Backup(args) => args.resolve(own),
            Command::Restore(args) => args.resolve(own),
            Command::Import(args) => args.resolve(own),
            _ => Ok(()),
        };
        resolved.map(|()| command).map_err(usage)
    }
}

/// Builds an error that exits with 2. Unlike clap's own, it quotes no value, which may be a secret.
fn usage(why: impl std::fmt::Display) -> clap::Error {
    clap::Error::raw(ErrorKind::ValueValidation, format!("{why}\n"))
}

/// Arguments of `cairn dev`.
#[derive(Debug, Args)]
pub struct DevArgs {
    /// Number of nodes, 1 to 7
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = value_parser!(u16).range(1..=7))]
    pub(crate) nodes: u16,
    /// First node's port; the others use consecutive ports, and peer ports are 10000 higher
    #[arg(long, default_value_t = 6379)]
    pub(crate) port: u16,
    /// Directory for the nodes' data, logs and secret; reused by later runs
    #[arg(long, value_name = "PATH", default_value = "./cairn-dev", value_parser = path)]
    pub(crate) dir: PathBuf,
    /// Memory limit per node
    #[arg(long, value_name = "BYTES", default_value = "1gb")]
    #[arg(value_parser = |text: &str| or_auto(text, memory_value).map(|_| text.to_owned()))]
    pub(crate) memory: String,
}

/// Arguments of `cairn health`.
#[derive(Debug, Args)]
pub struct HealthArgs {
    /// Check that the node is ready for traffic: it reaches a majority of its cluster, and has a
    /// current replica of each of its shards that has a leader
    #[arg(long)]
    pub(crate) ready: bool,
    /// Check that the node can be stopped safely: every shard keeps a majority without it, and no
    /// replica is being rebuilt
    #[arg(long)]
    pub(crate) safe_to_stop: bool,
    #[command(flatten)]
    pub(crate) node: ConnectArgs,
}

/// Arguments of `cairn check`.
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// The node's directory
    #[arg(node_dir())]
    pub(crate) dir: PathBuf,
    /// Also verify every value's checksum, and check each index against its keys
    #[arg(long)]
    pub(crate) deep: bool,
}

/// Arguments of `cairn inspect`.
#[derive(Debug, Args)]
pub struct InspectArgs {
    /// The node's directory
    #[arg(node_dir())]
    pub(crate) dir: PathBuf,
    /// Superblocks and files only: O(1), whatever the pool holds
    #[arg(long)]
    pub(crate) summary: bool,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Arguments of `cairn repair`.
#[derive(Debug, Args)]
pub struct RepairArgs {
    /// The node's directory
    #[arg(node_dir())]
    pub(crate) dir: PathBuf,
    /// Apply the repair and accept the data loss
    #[arg(long)]
    pub(crate) accept_loss: bool,
}

trait NodeDir {
    /// Makes the argument `--dir`, with the server's variable and default.
    fn node_dir(self) -> Self;
}

impl NodeDir for clap::Arg {
    fn node_dir(self) -> Self {
        let dir = self.long("dir").value_name("PATH").value_parser(path).required(false);
        dir.env_if_set("CAIRN_DIR").default_value("./cairn-data")
    }
}

#[cfg(test)]
mod tests;
