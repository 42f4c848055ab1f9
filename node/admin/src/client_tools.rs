//! Runs `cairn mcp`, `db`, `model` and `tenant` with the same credentials and TLS options as the
//! other tools.

use cairn_host::host::is_loopback;

use super::tls::client_config;
use crate::args::ClientTool;

/// Runs a client tool to completion.
///
/// # Errors
/// The tool failed.
pub fn client_tool(args: ClientTool) -> Result<(), String> {
    let ClientTool { tool, mut options, node, tls } = args;
    if options.password.is_none() {
        options.password =
            Some(node.read_password()?).filter(|it| !it.is_empty() || !node.user.is_empty());
        options.username = Some(node.user).filter(|it| !it.is_empty());
    }
    if let Some(tls) = tls {
        let mut addresses = options.other_addresses.iter().chain([&options.address]);
        let all_loopback =
            addresses.all(|it| it.rsplit_once(':').is_some_and(|it| is_loopback(it.0)));
        options.tls = Some(client_config(&tls, all_loopback)?);
    }
    tool.run(options)
}
