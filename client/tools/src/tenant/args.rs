//! Command-line arguments of `cairn tenant`.

use std::time::Duration;

use cairn_client::commands::tenants::TenantLimits;
use cairn_protocol::number::parse_bytes;

use crate::base::program_name::with_program_name;

const EXAMPLES: &str = "\
Examples:
  cairn tenant create acme                   prints the URL of a new tenant
  cairn tenant set acme --maxmemory 256mb    other limits are unchanged
  cairn tenant info acme                     show its limits and usage
  cairn tenant renew acme --keep-old         rotate the token; the old one stays valid";

#[derive(Debug, clap::Args)]
#[command(after_help = with_program_name(EXAMPLES))]
pub struct Args {
    #[command(subcommand)]
    pub order: TenantCommand,
    /// Print JSON
    #[arg(long, global = true)]
    pub json: bool,
}

#[derive(Debug, clap::Subcommand)]
pub enum TenantCommand {
    /// Create a tenant and print its URL. The token in it is shown only once
    Create {
        name: String,
        #[command(flatten)]
        limits: Limits,
    },
    /// List the names of all tenants
    List,
    /// Show a tenant's limits, and its usage summed over all nodes
    Info {
        /// Defaults to the logged-in tenant
        name: Option<String>,
    },
    /// Change a tenant's limits
    Set {
        name: String,
        #[command(flatten)]
        limits: Limits,
    },
    /// Close a tenant's connections and reject new ones. Its data is kept
    Suspend { name: String },
    /// Resume a suspended tenant
    Resume { name: String },
    /// Give a tenant a new token, and print its URL
    Renew {
        name: String,
        /// Keep the previous token valid until the next renewal
        #[arg(long)]
        keep_old: bool,
    },
    /// Delete a tenant with all of its data
    Delete {
        name: String,
        /// Confirm the deletion, which cannot be undone
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Limits (0 removes a limit)")]
pub struct Limits {
    /// Memory quota, such as 256mb
    #[arg(long, value_name = "BYTES", value_parser = bytes)]
    maxmemory: Option<u64>,
    /// Eviction policy, such as allkeys-lru; noeviction rejects writes instead
    #[arg(long)]
    policy: Option<String>,
    /// Maximum connections per node
    #[arg(long, value_name = "COUNT")]
    connections: Option<u64>,
    /// Maximum commands per second, per node
    #[arg(long, value_name = "COUNT")]
    ops: Option<u64>,
    /// CPU time allowed for its commands per second, per node
    #[arg(long, value_name = "MS")]
    cpu_ms: Option<u64>,
    /// Time limit of a single script or write
    #[arg(long, value_name = "MS")]
    time_limit_ms: Option<u64>,
    /// Number of snapshots retained per database
    #[arg(long, value_name = "COUNT")]
    keep: Option<u64>,
    /// Maximum number of branches; 0 allows none, and -1 is unlimited
    #[arg(long, value_name = "COUNT", allow_negative_numbers = true)]
    branches: Option<i64>,
}

impl Limits {
    pub fn to_tenant_limits(&self) -> TenantLimits<'_> {
        TenantLimits {
            max_bytes: self.maxmemory,
            policy: self.policy.as_deref(),
            connections: self.connections,
            ops: self.ops,
            cpu: self.cpu_ms.map(Duration::from_millis),
            time_limit: self.time_limit_ms.map(Duration::from_millis),
            keep: self.keep,
            branches: self.branches,
        }
    }
}

fn bytes(text: &str) -> Result<u64, &'static str> {
    parse_bytes(text).ok_or("give a number of bytes, or a size such as 256mb")
}
