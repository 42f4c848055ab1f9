//! The command lines of `cairn mcp`, `db`, `model` and `tenant`. Their crate defines the tool
//! arguments; this module adds the connection arguments.

use cairn_tools::{Options, Tool, URL_HELP, options_for, parse_url};
use clap::error::ErrorKind;
use clap::{ArgMatches, Command, FromArgMatches, Subcommand};

use super::cli::{CommandLineError, command};
use super::connect_args::{ConnectArgs, TlsArgs, args_without_url, node_args};

/// Arguments of `cairn mcp`, `db`, `model` and `tenant`.
#[derive(Debug)]
pub struct ClientToolArgs {
    /// The command.
    pub tool: Tool,
    /// The addresses and other options from the URL.
    pub options: Options,
    /// The credentials to use if the URL has none.
    pub node: ConnectArgs,
    /// The TLS files to use if the URL specifies none.
    pub tls: Option<TlsArgs>,
}

pub(super) fn client_tool_commands() -> Vec<Command> {
    let tools = Tool::augment_subcommands(Command::new("cairn"));
    let node = node_args().into_iter().map(|arg| arg.global(true).help_heading("Connection"));
    let with_node = |tool: &Command| {
        // List these after the operator commands in the help.
        let tool = tool.clone().display_order(100).args(node.clone());
        tool.mut_arg("url", |arg| arg.help(URL_HELP))
    };
    tools.get_subcommands().map(with_node).collect()
}

/// Parses a client tool's arguments. `all` holds the top-level matches, and `own` the subcommand's.
pub(super) fn client_tool_args(
    all: &ArgMatches,
    own: &ArgMatches,
) -> Result<ClientToolArgs, CommandLineError> {
    let tool = Tool::from_arg_matches(all).map_err(CommandLineError::Usage)?;
    let (node, tls) = args_without_url(own)?;
    let (options, is_tls) = match own.get_one::<String>("url") {
        Some(url) => parse_url(url, tls.is_requested).map_err(|why| {
            CommandLineError::Usage(command().error(ErrorKind::ValueValidation, why))
        })?,
        None => (options_for(&node.host, node.port), node.tls.is_some()),
    };
    Ok(ClientToolArgs { tool, options, node, tls: is_tls.then_some(tls) })
}
