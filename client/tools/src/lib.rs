//! `cairn mcp`, `db`, `model` and `tenant`. They are ordinary clients, independent of server
//! internals.
//!
//! `base` has shared utilities. `history` has the snapshot and diff logic that `db`, `mcp` and the
//! web console share.
#![forbid(unsafe_code)]

mod base;
mod db;
mod history;
mod mcp;
mod model;
mod tenant;

pub use base::address::{URL_HELP, options_for, parse_url};
pub use base::program_name::set_program_name;
pub use cairn_client::Options;
pub use history::console::execute_for_console;
pub use mcp::MCP_VARIABLES;

/// A subcommand and its arguments. The caller adds the connection options.
#[derive(Debug, clap::Subcommand)]
pub enum Tool {
    /// Serve memories, files and branches to an agent over the Model Context Protocol
    Mcp(mcp::Args),
    /// List, compare, branch, merge and roll back databases
    Db(db::Args),
    /// Publish versions of a model, and switch between them
    Model(model::Args),
    /// Create and manage tenants, each with an isolated view of the server
    Tenant(tenant::Args),
}

impl Tool {
    /// Runs the command to completion.
    ///
    /// # Errors
    /// A message that is safe to print to a terminal.
    pub fn run(self, options: Options) -> Result<(), String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| format!("cannot start: {error}"))?;
        let outcome = match self {
            Tool::Mcp(args) => runtime.block_on(mcp::run(args, options)),
            Tool::Db(args) => runtime.block_on(db::run(args, options)),
            Tool::Model(args) => runtime.block_on(model::run(args, options)),
            Tool::Tenant(args) => runtime.block_on(tenant::run(args, options)),
        };
        // Do not wait for tasks: a read from stdin cannot be cancelled.
        runtime.shutdown_background();
        outcome.map_err(|error| base::terminal::escaped(&error.to_string()))
    }
}
