//! How both binaries interpret `--host`, `--port` and `--url`.

use std::net::SocketAddr;

use cairn_client::Options;

/// The help text of `--url`.
pub const URL_HELP: &str = "Connection URL: \
                            redis://[user:password@]host[:port][,host...][/database], rediss:// \
                            over TLS, or unix:///path";

/// Returns the options for `--host` and `--port`.
pub fn options_for(host: &str, port: u16) -> Options {
    let address = match host.parse() {
        Ok(ip) => SocketAddr::new(ip, port).to_string(),
        Err(_) => format!("{host}:{port}"),
    };
    Options::new(address).failover()
}

/// Returns the options for `--url`, and whether the caller must configure TLS from its flags. That
/// is the case if the scheme or `wants_tls` requests TLS and the URL names no TLS files.
///
/// # Errors
/// A message that explains why the URL is invalid.
pub fn parse_url(url: &str, wants_tls: bool) -> Result<(Options, bool), String> {
    let has_files = url.split_once('?').is_some_and(|(_, query)| query.contains("ssl_"));
    let plain =
        url.strip_prefix("rediss:").filter(|_| !has_files).map(|rest| format!("redis:{rest}"));
    let options = Options::from_url(plain.as_deref().unwrap_or(url))
        .map_err(|why| format!("--url: {why}"))?;
    let needs_tls = options.tls.is_none() && (wants_tls || plain.is_some());
    Ok((options, needs_tls))
}
