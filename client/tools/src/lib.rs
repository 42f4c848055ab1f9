//! `cairn mcp`, `db`, `model` and `tenant`. They are clients like any other, and know nothing of a node's inside.
//!
//! `base` has what all of them need. `history` has the snapshots and differences that `db` and `mcp` both show.
#![forbid(unsafe_code)]

mod base;
mod db;
mod history;
mod mcp;
mod model;
mod tenant;

pub use base::address::{URL_HELP, options_for, parse_url};
pub use base::program::set_program_name;
pub use cairn_client::Options;
pub use mcp::TOKEN_VARIABLE;

/// A command with its own arguments. The caller adds those that say how a node is reached.
#[derive(Debug, clap::Subcommand)]
pub enum Tool {
    /// Give an agent memories, files and branches, by the Model Context Protocol
    Mcp(mcp::Args),
    /// List, compare, branch, merge and roll back databases
    Db(db::Args),
    /// Publish versions of a model, and switch between them
    Model(model::Args),
    /// Make and manage tenants, each of which sees a server of its own
    Tenant(tenant::Args),
}

impl Tool {
    /// Runs the command to its end.
    ///
    /// # Errors
    /// The reason, for a terminal.
    pub fn run(self, options: Options) -> Result<(), String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| format!("cannot start: {error}"))?;
        let outcome = match self {
            Tool::Mcp(args) => runtime.block_on(mcp::run(args, options)),
            Tool::Db(args) => runtime.block_on(db::run(args, options)),
            Tool::Model(args) => runtime.block_on(model::run(args, options)),
            Tool::Tenant(args) => runtime.block_on(tenant::run(args, options)),
        };
        // A read of standard input cannot be cancelled.
        runtime.shutdown_background();
        outcome.map_err(|error| base::terminal::escaped(&error.to_string()))
    }
}
