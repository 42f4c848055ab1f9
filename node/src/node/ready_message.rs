//! The startup ready line, and descriptions of the storage.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use cairn_config::Durability;
use cairn_host::child_node::CONSOLE_AT;
use cairn_replica::recovery::RecoverySummary;
use cairn_store::media::{Dax, Medium};

/// Builds the line printed when startup completes. `addresses` holds the plain and the TLS
/// addresses.
pub(super) fn ready_line(
    addresses: [&[SocketAddr]; 2],
    medium: &str,
    dir: &Path,
    found: &RecoverySummary,
    ready_us: u64,
) -> String {
    let plain = addresses[0].iter().map(ToString::to_string);
    let tls = addresses[1].iter().map(|address| format!("{address} (TLS)"));
    let mut addresses: Vec<String> = plain.chain(tls).collect();
    if addresses.is_empty() {
        addresses.push("its Unix socket".to_owned());
    }
    let what = match found.created {
        true => "a new pool".to_owned(),
        false => format!(
            "{} keys at epoch {}, {} log records replayed",
            found.keys, found.epoch, found.replayed_entries
        ),
    };
    let ms = ready_us as f64 / 1e3;
    format!(
        "cairn {} ready on {}: {medium} {}, {what}, in {ms:.1} ms",
        env!("CARGO_PKG_VERSION"),
        addresses.join(" "),
        dir.display()
    )
}

/// Formats the console's URL for the ready line.
pub(super) fn console_text(http: &[SocketAddr]) -> String {
    let Some(mut at) = http.first().copied() else { return String::new() };
    match at.ip() {
        // A wildcard address is not usable in a browser.
        ip if !ip.is_unspecified() => {}
        IpAddr::V4(_) => at.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(_) => at.set_ip(Ipv6Addr::LOCALHOST.into()),
    }
    format!("; {CONSOLE_AT}http://{at}/")
}

/// Describes the storage of pool and log for the ready line.
pub(super) fn medium_text(medium: Medium, dax: Option<Dax>, log_medium: Medium) -> String {
    let mut text = medium.name().to_owned();
    if let Some(Dax { map_sync, instruction }) = dax {
        let granted = if map_sync { "MAP_SYNC" } else { "no MAP_SYNC" };
        text.push_str(&format!(" ({granted}, {instruction})"));
    }
    if log_medium != medium {
        text.push_str(&format!(", log on {}", log_medium.name()));
    }
    text
}

/// Describes the durability of acknowledged writes, for INFO.
pub(super) fn durability_on(log_medium: Medium, durability: Durability) -> &'static str {
    match (log_medium, durability) {
        (Medium::Dax, _) => "always (in persistent memory before the answer)",
        (Medium::Tmpfs, _) => "memory (survives the process, not the machine)",
        (_, Durability::Always) => "always (synced before the answer)",
        (_, Durability::EverySec) => "everysec (power loss may take the last second)",
    }
}
