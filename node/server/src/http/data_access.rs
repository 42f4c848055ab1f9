//! Decides which console callers may access the databases. Operators open the HTTP port for
//! Prometheus and probes, and that must not bypass the client port's protections.

use std::net::IpAddr;

use cairn_acl::user::User;
use cairn_config::{AuthClients, Settings};

use super::access_control::Caller;

/// Headers by which a local proxy reveals that it forwards a request.
const PROXY_HEADERS: [&str; 4] = ["forwarded", "x-forwarded-for", "x-real-ip", "via"];

const OFF: &str = "This node runs with --http-data no, so its console shows no databases.";
const OTHER_ADDRESS: &str = "Clients cannot connect at this address, so the console shows no databases here. \
    Open it at an address of --bind, or start the node with --http-data yes.";
const TLS: &str = "Clients need TLS, which the console lacks, so it shows no databases. Put a proxy with the \
    same protection in front, and start the node with --http-data yes.";
const NO_PASSWORD: &str = "Other machines see databases only with a password. Sign in as a user who has one, \
    or start the node with --http-data yes.";

/// Returns why a caller at the node's address `local` may not access databases, regardless of
/// permissions.
pub fn data_denial_reason(
    caller: Caller<'_>,
    local: IpAddr,
    user: &User,
    settings: &Settings,
) -> Option<&'static str> {
    if let Some(is_on) = settings.http_data {
        return (!is_on).then_some(OFF);
    }
    let is_proxied = PROXY_HEADERS.iter().any(|name| caller.headers.contains_key(*name));
    let is_remote = is_proxied || !caller.peer.ip().to_canonical().is_loopback();
    let is_reached = |bound: &IpAddr| {
        let is_local =
            *bound == local || bound.is_unspecified() && bound.is_ipv4() == local.is_ipv4();
        !is_remote || is_local && !bound.is_loopback()
    };
    if !settings.bind.iter().any(is_reached) {
        Some(OTHER_ADDRESS)
    } else if !settings.has_plain_port()
        && (is_remote || settings.tls.auth_clients == AuthClients::Yes)
    {
        Some(TLS)
    } else {
        // The node cannot tell whether a firewall or container blocks this caller from the client
        // port.
        (is_remote && user.is_open()).then_some(NO_PASSWORD)
    }
}

#[cfg(test)]
mod tests {
    use cairn_config::OPTIONS;
    use hyper::{HeaderMap, Method};

    use super::super::access_control::RequestKind;
    use super::*;

    // Promise: operations/console.md#data-access
    #[test]
    fn the_console_is_no_way_around_the_client_port() {
        let (loopback, remote) = (IpAddr::from([127, 0, 0, 1]), IpAddr::from([192, 0, 2, 1]));
        for (options, ip, password, wanted) in [
            ("", loopback, "", None),
            ("http-data=no", loopback, "pw", Some(OFF)),
            ("", remote, "pw", Some(OTHER_ADDRESS)),
            ("bind=192.0.2.2", remote, "pw", Some(OTHER_ADDRESS)),
            ("bind=::", remote, "pw", Some(OTHER_ADDRESS)),
            ("bind=192.0.2.1", remote, "pw", None),
            ("bind=0.0.0.0", remote, "pw", None),
            ("bind=0.0.0.0 protected-mode=no", remote, "", Some(NO_PASSWORD)),
            ("http-data=yes", remote, "", None),
            ("port=0 tls-port=1", loopback, "pw", Some(TLS)),
            ("port=0 tls-port=1 tls-auth-clients=no", loopback, "", None),
            ("port=0 tls-port=1 tls-auth-clients=no bind=0.0.0.0", remote, "pw", Some(TLS)),
        ] {
            let mut settings = Settings::defaults();
            for (name, value) in options.split(' ').filter_map(|option| option.split_once('=')) {
                let row = OPTIONS.iter().find(|row| row.name == name).expect("an option");
                (row.set)(&mut settings, value).expect("a value");
            }
            let (headers, peer) = (&HeaderMap::new(), (ip, 1).into());
            let caller = Caller {
                method: &Method::POST,
                authority: None,
                headers,
                peer,
                kind: RequestKind::Commands,
            };
            assert_eq!(
                data_denial_reason(caller, ip, &User::implicit_default(password), &settings),
                wanted,
                "{options}"
            );
        }
    }
}
