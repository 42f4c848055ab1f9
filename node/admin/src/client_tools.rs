//! Runs `cairn mcp`, `db`, `model` and `tenant` with the same credentials and TLS options as the
//! other tools.

use std::net::SocketAddr;

use cairn_config::ClientToolArgs;

use super::resp_client::password;
use super::tls::client_config;

/// Runs a client tool to completion.
///
/// # Errors
/// The tool failed.
pub fn client_tool(args: ClientToolArgs) -> Result<(), String> {
    let ClientToolArgs { tool, mut options, node, tls } = args;
    if options.password.is_none() {
        options.password =
            Some(password(&node)?).filter(|it| !it.is_empty() || !node.user.is_empty());
        options.username = Some(node.user).filter(|it| !it.is_empty());
    }
    if let Some(tls) = tls {
        let all_loopback =
            options.other_addresses.iter().chain([&options.address]).all(|it| is_loopback(it));
        options.tls = Some(client_config(&tls, all_loopback)?.into());
    }
    tool.run(options)
}

/// Whether `address` is `localhost` or a literal loopback address. Other names do not count, since
/// they may resolve differently later.
fn is_loopback(address: &str) -> bool {
    address.starts_with("localhost:")
        || address.parse().is_ok_and(|it: SocketAddr| it.ip().is_loopback())
}
