//! The arguments of `cairn cluster`.

use cairn_config::values::{integer, or_auto};
use clap::{Args, Subcommand};

use super::ConnectArgs;

pub(super) const EXAMPLES: &str = "\
Examples:
  cairn cluster status                      show nodes, shards and running migrations
  cairn cluster shards 16                   reshard online to 16 shards
  cairn cluster shards auto                 let the number of shards follow the data
  cairn cluster shard-db 1                  divide database 1 among the shards too
  cairn cluster unshard-db 1                make it whole again
  cairn cluster add-group 'rq:*'            keep the keys with this prefix on one shard
  cairn cluster drain 10.0.0.4:6379         drain a node before removing it

The operation continues if this command is interrupted.";

/// Arguments of `cairn cluster`.
#[derive(Debug, Args)]
pub struct ClusterArgs {
    #[command(subcommand)]
    pub(crate) action: ClusterAction,
    #[command(flatten)]
    pub(crate) node: ConnectArgs,
}

/// Numbers are validated and kept as text, which is how `CAIRN.CLUSTER` takes them.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterAction {
    /// Show nodes and shards
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Reshard the data online
    Shards {
        /// Number of shards, or `auto` to follow the data
        #[arg(value_parser = |text: &str| or_auto(text, count).map(|it| it.unwrap_or("auto".into())))]
        count: String,
        /// When first sharding, also divide these databases by hash slot
        #[arg(long, value_name = "DB,...", value_delimiter = ',', value_parser = database)]
        databases: Vec<String>,
        /// Proceed even if clients use commands that sharding rejects
        #[arg(long)]
        yes: bool,
    },
    /// Divide a database among all shards by hash slot
    ShardDb {
        /// The database's number, from 0 to 15
        #[arg(value_parser = any_database)]
        db: String,
        /// Do not ask, and proceed even if clients use commands that sharding rejects
        #[arg(long)]
        yes: bool,
    },
    /// Move a sharded database to one shard, where it becomes whole again
    UnshardDb {
        /// The database's number, from 0 to 15
        #[arg(value_parser = any_database)]
        db: String,
    },
    /// Keep keys on one shard, so that commands which combine them stay fast
    AddGroup {
        /// Key names, or prefixes followed by `*`. Groups that they overlap become one
        #[arg(required = true)]
        patterns: Vec<String>,
        /// The keys' database
        #[arg(long, default_value = "0", value_parser = any_database)]
        db: String,
    },
    /// Spread the keys of a group by slot, and do not learn it again
    RemoveGroup {
        /// One of the group's patterns
        pattern: String,
        /// The keys' database
        #[arg(long, default_value = "0", value_parser = any_database)]
        db: String,
    },
    /// Set the replication factor
    Replicas {
        /// Replicas per shard, capped at the number of nodes
        #[arg(value_parser = count)]
        count: String,
    },
    /// Move all replicas off a node, so that it can be removed
    Drain {
        /// A node's ID, or its address as `status` shows it
        node: String,
    },
    /// Allow replicas on a drained node again
    Undrain {
        /// A node's ID or address
        node: String,
    },
    /// Drain nodes, and remove them from the cluster. Nothing changes unless their data fits
    Remove {
        /// The IDs or addresses of nodes other than the one that is asked
        #[arg(required = true)]
        nodes: Vec<String>,
    },
    /// Give up the keys of lost shards, and serve their slots again
    Discard {
        /// The shards' numbers
        #[arg(required = true, value_parser = shard)]
        shards: Vec<String>,
    },
    /// Let members vote that were started from copied directories
    AcceptCopies,
    /// Wait for automatic rebalancing to finish
    Rebalance,
    /// Move a shard's replica to another node
    Move {
        /// The shard's number
        #[arg(value_parser = shard)]
        shard: String,
        /// The ID or address of the node that has the replica
        from: String,
        /// The ID or address of the node that receives it
        to: String,
    },
}

fn count(text: &str) -> Result<String, String> {
    integer(text, 1, 16384).map(|count: u16| count.to_string())
}

fn database(text: &str) -> Result<String, String> {
    integer(text, 1, 15).map(|db: u8| db.to_string())
}

fn any_database(text: &str) -> Result<String, String> {
    integer(text, 0, 15).map(|db: u8| db.to_string())
}

fn shard(text: &str) -> Result<String, String> {
    integer(text, 1, u32::MAX.into()).map(|shard: u32| shard.to_string())
}
