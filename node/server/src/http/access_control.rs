//! HTTP access control. It rejects:
//!
//! - Callers without valid credentials (for statistics, of a user who may run INFO), unless the
//!   default user needs no password and may run INFO. Without a password, protected mode also
//!   rejects remote callers, as on the client port.
//! - Cross-site requests, which browsers identify in their headers.
//! - DNS rebinding, which looks same-origin to a browser: without a password, only this node's own
//!   host names are accepted. With a password any name is, so that Prometheus can use any. Browsers
//!   scope credentials to their site, so a rebinding page has none.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use cairn_acl::databases::Databases;
use cairn_acl::user::{DEFAULT, User};
use cairn_config::Settings;
use cairn_protocol::command::CommandId;
use cairn_protocol::resp::Argv;
use hyper::header::{AUTHORIZATION, HOST, HeaderMap, HeaderName, ORIGIN};
use hyper::{Method, StatusCode};
use ring::digest::{SHA256, digest};

use crate::acl::Acl;
use crate::acl::initial_sync::UserSyncState;

/// Delay after a wrong password, to slow down guessing.
pub const WRONG_PASSWORD_DELAY: Duration = Duration::from_millis(500);

/// The category of an HTTP request, for access control.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// A health probe, or a scrape with the metrics password. It needs no user.
    Probe,
    /// Statistics that INFO also reports.
    Statistics,
    /// The console's static files and session information.
    Page,
    /// Triggers the browser's login prompt, even if the default user needs no password.
    Login,
    /// Commands sent by the console.
    Commands,
}

/// The parts of a request that access control needs.
#[derive(Clone, Copy, Debug)]
pub struct Caller<'a> {
    /// The HTTP method.
    pub method: &'a Method,
    /// The authority in the request line, if any.
    pub authority: Option<&'a str>,
    /// The request headers.
    pub headers: &'a HeaderMap,
    /// The caller's address.
    pub peer: SocketAddr,
    /// The kind of request.
    pub kind: RequestKind,
}

/// Why a request is denied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessDenial {
    /// The method is not allowed.
    Method,
    /// The users have not been loaded yet.
    NotReady,
    /// A cross-site request.
    OtherSite,
    /// The host name is not one of this node's.
    Name(String),
    /// Protected mode rejects the caller.
    Protected,
    /// Credentials are missing or wrong.
    Password {
        /// Whether the request had credentials.
        was_given: bool,
    },
}

impl AccessDenial {
    /// Returns the HTTP status code.
    pub fn status(&self) -> StatusCode {
        match self {
            AccessDenial::Method => StatusCode::METHOD_NOT_ALLOWED,
            AccessDenial::Password { .. } => StatusCode::UNAUTHORIZED,
            AccessDenial::NotReady => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::FORBIDDEN,
        }
    }

    /// Returns the human-readable response body.
    pub fn text(&self) -> String {
        match self {
            AccessDenial::Method => "Only GET and HEAD: nothing can be changed here.".into(),
            AccessDenial::NotReady => {
                "This node has just started and has not received the cluster's ACLs yet: try \
                 again."
                    .into()
            }
            AccessDenial::OtherSite => "Cross-site requests are refused.".into(),
            AccessDenial::Name(name) => format!(
                "This node does not recognise the host name '{name}'. Use its IP address, set the \
                 name with --advertise, or set a password, which allows any name."
            ),
            AccessDenial::Protected => {
                "Protected mode: no password is set, so only local requests are served. Set one \
                 (ACL SETUSER default resetpass >PASSWORD), or start the node with \
                 --protected-mode no."
                    .into()
            }
            AccessDenial::Password { .. } => {
                "A user's password is required; the user name defaults to 'default'. Statistics \
                 require permission to run INFO."
                    .into()
            }
        }
    }
}

/// Authorizes a request and returns its user, or `None` for a probe. `hostname` is the machine's.
///
/// # Errors
/// The reason for the rejection.
pub fn check(
    caller: Caller<'_>,
    acl: &Acl,
    settings: &Settings,
    hostname: &str,
) -> Result<Option<Arc<User>>, AccessDenial> {
    let has_commands = caller.kind == RequestKind::Commands;
    if !has_commands && ![Method::GET, Method::HEAD].contains(caller.method) {
        return Err(AccessDenial::Method);
    }
    // A form cannot send this header, and a cross-origin script needs a preflight, which is
    // rejected.
    let is_marked = caller.headers.contains_key("x-cairn-console");
    if !is_own_page(caller.headers) || has_commands && !is_marked {
        return Err(AccessDenial::OtherSite);
    }
    if caller.kind == RequestKind::Probe {
        return Ok(None);
    }
    if acl.sync_state() == UserSyncState::NotLoaded {
        return Err(AccessDenial::NotReady);
    }
    let default_user = acl.default_user(settings);
    let named = name_and_password(caller.headers).and_then(|(name, password)| {
        acl.user(&name, settings).filter(|user| user.authenticates(&password))
    });
    let named = named
        .filter(|user| caller.kind != RequestKind::Statistics || may_run(user, CommandId::Info));
    let is_open = caller.kind != RequestKind::Login
        && default_user.is_open()
        && may_run(&default_user, CommandId::Info);
    let Some(user) = named.or_else(|| is_open.then(|| Arc::clone(&default_user))) else {
        return Err(AccessDenial::Password {
            was_given: caller.headers.contains_key(AUTHORIZATION),
        });
    };
    // A user without a password needs the further checks below, since any web page could log in as
    // that user.
    let lacks_password = default_user.is_open() || has_commands && user.is_open();
    if !lacks_password {
        return Ok(Some(user));
    }
    if settings.protected_mode && !caller.peer.ip().to_canonical().is_loopback() {
        return Err(AccessDenial::Protected);
    }
    let named = caller.headers.get_all(HOST).iter().map(|name| name.to_str().unwrap_or("?"));
    let own = [&settings.advertise, &settings.client_advertise].map(|name| host_of(name));
    let is_foreign = |name: &&str| !is_own_name(host_of(name), [own[0], own[1], hostname]);
    match named.chain(caller.authority).find(is_foreign) {
        Some(name) => Err(AccessDenial::Name(host_of(name).to_owned())),
        None => Ok(Some(user)),
    }
}

/// Whether a request has the password for `/metrics`, with any user name.
pub fn has_metrics_password(headers: &HeaderMap, settings: &Settings) -> bool {
    // Comparing hashes reveals nothing through timing.
    let hash = |password: &[u8]| digest(&SHA256, password);
    let wanted = settings.metrics_password.as_bytes();
    let given = name_and_password(headers).filter(|_| !wanted.is_empty());
    given.is_some_and(|(_, given)| hash(&given).as_ref() == hash(wanted).as_ref())
}

/// Whether a user may run a command, and hence see the same information here.
pub fn may_run(user: &User, command: CommandId) -> bool {
    let spec = command.spec();
    let words: Vec<&[u8]> = spec.name.split('|').map(str::as_bytes).collect();
    // A tenant's commands are scoped to the tenant, but these pages cover the whole node.
    user.tenant().is_none()
        && user.check(spec, user.home().unwrap_or(0), Argv::from(&words[..])).is_ok()
}

/// Whether a user may see the names and accounts of tenants.
pub fn may_see_tenants(user: &User) -> bool {
    user.home().is_none()
        && may_run(user, CommandId::TenantList)
        && may_run(user, CommandId::TenantInfo)
}

/// Whether a user may see the name and size of any key.
pub fn may_see_keys(user: &User) -> bool {
    let usage = CommandId::MemoryUsage.spec();
    let request: [&[u8]; 3] = [b"MEMORY", b"USAGE", b"key"];
    let argv = Argv::from(&request);
    may_run(user, CommandId::Scan)
        && user.home().is_none()
        && user.selectors().iter().all(|selector| *selector.databases() == Databases::All)
        && user.check(usage, 0, argv).is_ok()
        && user.selectors().iter().any(|selector| {
            selector.reads_all_keys() && selector.check(None, usage, 0, argv).is_ok()
        })
}

/// Whether the browser's headers show no cross-site request. Following a link is allowed, since the
/// linking page cannot read the result.
fn is_own_page(headers: &HeaderMap) -> bool {
    let header_value = |name: &'static str| {
        headers.get(HeaderName::from_static(name)).map(|value| value.to_str().unwrap_or("?"))
    };
    let is_followed_link = header_value("sec-fetch-mode") == Some("navigate")
        && header_value("sec-fetch-dest") == Some("document");
    let is_own_site =
        header_value("sec-fetch-site").is_none_or(|site| ["none", "same-origin"].contains(&site));
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let is_own_origin = headers.get_all(ORIGIN).iter().all(|origin| {
        let origin = origin.to_str().unwrap_or_default();
        origin.split_once("://").is_some_and(|(_, site)| site.eq_ignore_ascii_case(host))
    });
    is_own_origin && (is_own_site || is_followed_link)
}

/// Extracts the host from HOST or HOST:PORT, stripping IPv6 brackets.
fn host_of(name: &str) -> &str {
    if let Some((address, _)) = name.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        return address;
    }
    match name.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') && port.bytes().all(|b| b.is_ascii_digit()) => {
            host
        }
        _ => name,
    }
}

/// Whether `host` is safe from DNS rebinding: an IP address, localhost, or one of the node's own
/// `names`.
fn is_own_name(host: &str, names: [&str; 3]) -> bool {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let is = |name: &str| !name.is_empty() && host.eq_ignore_ascii_case(name.trim_end_matches('.'));
    host.parse::<IpAddr>().is_ok()
        || host == "localhost"
        || host.ends_with(".localhost")
        || names.into_iter().any(is)
}

/// Parses HTTP Basic credentials. An empty name means the default user.
pub fn name_and_password(headers: &HeaderMap) -> Option<(Vec<u8>, Vec<u8>)> {
    let (scheme, words) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let words = BASE64_STANDARD
        .decode(words.trim())
        .ok()
        .filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let colon = words.iter().position(|byte| *byte == b':')?;
    let (name, password) = (&words[..colon], words[colon + 1..].to_vec());
    Some((if name.is_empty() { DEFAULT } else { name }.to_vec(), password))
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderValue;

    use super::*;

    /// Checks a GET with these headers.
    fn get(
        headers: &[(&'static str, &str)],
        settings: &Settings,
        peer: [u8; 4],
    ) -> Result<(), AccessDenial> {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.append(*name, HeaderValue::from_str(value).expect("a header"));
        }
        let peer = SocketAddr::from((peer, 1));
        let caller = Caller {
            method: &Method::GET,
            authority: None,
            headers: &map,
            peer,
            kind: RequestKind::Statistics,
        };
        check(caller, &acl(), settings, "Machine-1").map(drop)
    }

    /// Returns an ACL whose users are loaded.
    fn acl() -> Acl {
        let acl = Acl::default();
        acl.set_sync_state(UserSyncState::Current);
        acl
    }

    fn here(headers: &[(&'static str, &str)]) -> Result<(), AccessDenial> {
        get(headers, &Settings::defaults(), [127, 0, 0, 1])
    }

    #[test]
    fn key_names_are_shown_only_to_users_who_read_all_keys() {
        for (keys, is_shown) in [("~*", true), ("%R~*", true), ("~?", false), ("~[^s]*", false)] {
            let mut user = User::new(b"viewer");
            for rule in ["on", "+@all", keys] {
                user.apply(rule.as_bytes()).expect("a valid rule");
            }
            assert_eq!(may_see_keys(&user), is_shown, "{keys}");
        }
    }

    // Promise: operations/monitoring.md#access
    #[test]
    fn foreign_host_names_are_rejected() {
        for own in [
            "127.0.0.1:8379",
            "localhost:8379",
            "LOCALHOST.",
            "[::1]:8379",
            "10.1.2.3",
            "machine-1:1",
        ] {
            assert_eq!(here(&[("host", own)]), Ok(()), "{own}");
        }
        assert_eq!(here(&[]), Ok(()), "an old probe says no name");
        for other in [
            "evil.example:8379",
            "machine-1.evil.example",
            "127.0.0.1.evil.example",
            "x",
            "localhost.x",
        ] {
            assert_eq!(
                here(&[("host", other)]),
                Err(AccessDenial::Name(host_of(other).into())),
                "{other}"
            );
        }
        let two = [("host", "localhost"), ("host", "evil.example")];
        assert_eq!(here(&two), Err(AccessDenial::Name("evil.example".into())));
        let settings = Settings { advertise: "db-1.internal:16379".into(), ..Settings::defaults() };
        assert_eq!(get(&[("host", "DB-1.internal:8379")], &settings, [127, 0, 0, 1]), Ok(()));
        // The name that other nodes' consoles link to.
        let client_advertise = "db.example:6379".into();
        let settings = Settings { client_advertise, ..Settings::defaults() };
        assert_eq!(get(&[("host", "db.example:8379")], &settings, [127, 0, 0, 1]), Ok(()));
    }

    // Promise: operations/monitoring.md#access
    #[test]
    fn cross_site_requests_are_rejected_but_links_work() {
        let host = ("host", "localhost:8379");
        let site = |site: &str, mode: &str, dest: &str| {
            here(&[
                host,
                ("sec-fetch-site", site),
                ("sec-fetch-mode", mode),
                ("sec-fetch-dest", dest),
            ])
        };
        assert_eq!(site("same-origin", "cors", "empty"), Ok(()));
        assert_eq!(site("none", "navigate", "document"), Ok(()));
        assert_eq!(site("cross-site", "navigate", "document"), Ok(()));
        for (from, mode, dest) in [
            ("cross-site", "no-cors", "image"),
            ("cross-site", "cors", "empty"),
            ("same-site", "cors", "empty"),
            ("cross-site", "navigate", "iframe"),
        ] {
            assert_eq!(
                site(from, mode, dest),
                Err(AccessDenial::OtherSite),
                "{from} {mode} {dest}"
            );
        }
        assert_eq!(here(&[host, ("origin", "http://localhost:8379")]), Ok(()));
        for origin in ["http://evil.example", "http://localhost:3000", "null"] {
            assert_eq!(here(&[host, ("origin", origin)]), Err(AccessDenial::OtherSite), "{origin}");
        }
    }

    // Promise: operations/monitoring.md#access
    #[test]
    fn a_configured_password_is_required() {
        let settings = Settings { requirepass: "open:sesame".into(), ..Settings::defaults() };
        let with = |words: &str| {
            let value = format!("Basic {}", BASE64_STANDARD.encode(words));
            get(&[("host", "db.corp"), ("authorization", &value)], &settings, [192, 0, 2, 1])
        };
        assert_eq!(with("default:open:sesame"), Ok(()));
        assert_eq!(with(":open:sesame"), Ok(()));
        for wrong in ["default:open", "admin:open:sesame", "open:sesame", "", "default:"] {
            assert_eq!(with(wrong), Err(AccessDenial::Password { was_given: true }), "{wrong}");
        }
        let without = get(&[], &settings, [127, 0, 0, 1]);
        assert_eq!(without, Err(AccessDenial::Password { was_given: false }));
    }

    // Promise: operations/monitoring.md#access
    #[test]
    fn protected_mode_is_that_of_the_clients_port() {
        let mut settings = Settings::defaults();
        let from_outside =
            |settings: &Settings| get(&[("host", "192.0.2.9")], settings, [192, 0, 2, 1]);
        assert_eq!(from_outside(&settings), Err(AccessDenial::Protected));
        settings.protected_mode = false;
        assert_eq!(from_outside(&settings), Ok(()));
    }

    // Promise: operations/monitoring.md#access
    #[test]
    fn probes_need_neither_name_nor_password_and_nothing_can_be_changed() {
        let settings = Settings { requirepass: "x".into(), ..Settings::defaults() };
        let mut headers = HeaderMap::new();
        headers.insert(HOST, HeaderValue::from_static("load-balancer.example"));
        let peer = SocketAddr::from(([192, 0, 2, 1], 1));
        let ask = |method: &Method, kind: RequestKind| {
            let caller = Caller { method, authority: None, headers: &headers, peer, kind };
            check(caller, &acl(), &settings, "").map(drop)
        };
        assert_eq!(ask(&Method::GET, RequestKind::Probe), Ok(()));
        assert_eq!(ask(&Method::POST, RequestKind::Probe), Err(AccessDenial::Method));
        assert_eq!(
            ask(&Method::GET, RequestKind::Statistics),
            Err(AccessDenial::Password { was_given: false })
        );
    }
}
