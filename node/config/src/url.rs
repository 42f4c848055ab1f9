//! Parses server URLs: `redis://[user:password@]host[:port]`, or `rediss://` for TLS.

/// A parsed server URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ServerUrl {
    pub host: String,
    pub port: u16,
    /// Empty for the default user.
    pub user: String,
    pub password: String,
    pub is_tls: bool,
}

impl ServerUrl {
    /// Parses a URL. Errors omit the input, which may contain a password.
    pub(super) fn parse(text: &str) -> Result<ServerUrl, String> {
        let form = "a server URL is redis://[user:password@]host[:port], or rediss:// over TLS";
        let (scheme, rest) = text.split_once("://").ok_or(form)?;
        let is_tls = match scheme {
            "redis" | "valkey" => false,
            "rediss" | "valkeys" => true,
            _ => return Err(format!("it begins with {scheme}://, and {form}")),
        };
        // Ignore the database in the path: the tools work on all databases.
        let (at, path) = rest.split_once('/').unwrap_or((rest, ""));
        let query = path.split_once('?').unwrap_or_default().1.to_ascii_lowercase();
        if query.contains("ssl") || query.contains("tls") {
            return Err("it cannot hold TLS options: use rediss://, --cacert and --cert".to_owned());
        }
        let (login, at) = at.rsplit_once('@').unwrap_or(("", at));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        // The port is optional.
        let has_port =
            at.rsplit_once(':').is_some_and(|(host, _)| !host.contains(':') || host.ends_with(']'));
        let full = if has_port { at.to_owned() } else { format!("{at}:6379") };
        let (host, port) =
            host_and_port(&full).map_err(|_| format!("it names no server: {form}"))?;
        let [user, password] = [user, password].map(percent_decode);
        Ok(ServerUrl { host, port, user: user?, password: password?, is_tls })
    }
}

/// Parses `host:port`; an IPv6 address must be in brackets.
pub(super) fn host_and_port(text: &str) -> Result<(String, u16), String> {
    let wrong = || "expected HOST:PORT, such as 10.0.0.5:6379 or [::1]:6379".to_owned();
    let (host, port) = text.rsplit_once(':').ok_or_else(wrong)?;
    let is_bare = host.contains(':') && !(host.starts_with('[') && host.ends_with(']'));
    match port.parse() {
        Ok(port) if !host.is_empty() && !is_bare && port > 0 => Ok((host.to_owned(), port)),
        _ => Err(wrong()),
    }
}

/// Decodes percent-encoding.
fn percent_decode(text: &str) -> Result<String, String> {
    let plain = percent_encoding::percent_decode_str(text).decode_utf8();
    let plain = plain.map_err(|_| "the user name or password is not valid UTF-8")?;
    // The decoder skips a malformed escape, and shortens each valid one by two bytes.
    match text.len() - plain.len() == 2 * text.matches('%').count() {
        true => Ok(plain.into_owned()),
        false => Err("a % in a user's name or password is written %25".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers() {
        let server = |host: &str, port, user: &str, password: &str| {
            let [host, user, password] = [host, user, password].map(str::to_owned);
            Some(ServerUrl { host, port, user, password, is_tls: false })
        };
        let rows = [
            ("redis://h", server("h", 6379, "", "")),
            ("valkey://h:7000/3", server("h", 7000, "", "")),
            ("redis://:p%40:x@h:1", server("h", 1, "", "p@:x")),
            ("redis://me:a@b@[::1]:7", server("[::1]", 7, "me", "a@b")),
            ("redis://[::1]", server("[::1]", 6379, "", "")),
            ("redis://", None),
            ("redis://h:x", None),
            ("redis://h:0", None),
            ("redis://::1", None),
            ("redis://:%4@h", None),
            ("redis://:%é1@h", None),
            ("http://h", None),
            ("h:6379", None),
        ];
        for (text, wanted) in rows {
            assert_eq!(ServerUrl::parse(text).ok(), wanted, "{text}");
        }
        assert!(ServerUrl::parse("rediss://h").is_ok_and(|server| server.is_tls));
        let refused = ServerUrl::parse("redis://me:secret@h:x").expect_err("it has no port");
        assert!(!refused.contains("secret"), "{refused}");
    }
}
