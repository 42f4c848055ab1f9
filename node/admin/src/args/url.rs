//! URLs and addresses of a single server. Errors omit the input, which may contain a password.

use cairn_client::Options;

use super::{ConnectArgs, TlsArgs};

const FORM: &str = "a server URL is redis://[user:password@]host[:port], or rediss:// over TLS";

impl ConnectArgs {
    /// Parses a URL. `tls` is used if the scheme asks for it.
    pub(super) fn from_url(url: &str, tls: &TlsArgs) -> Result<ConnectArgs, String> {
        let (tls, rest) = match url.split_once("://") {
            Some(("redis" | "valkey", rest)) => (None, rest),
            Some(("rediss" | "valkeys", rest)) => (Some(tls.clone()), rest),
            _ => return Err(FORM.to_owned()),
        };
        // The tools work on all databases, and ignore the options that a URL has for applications.
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let query = path.split_once('?').unwrap_or_default().1.to_ascii_lowercase();
        if query.contains("ssl") || query.contains("tls") {
            return Err("it cannot hold TLS options: use rediss://, --cacert and --cert".to_owned());
        }
        let options = Options::from_url(&format!("redis://{}", authority.replace('?', "%3F")));
        let options = options.map_err(|why| why.to_string())?;
        let address = host_and_port(&options.address).ok();
        let (host, port) = address.filter(|_| options.other_addresses.is_empty()).ok_or(FORM)?;
        let [user, password] = [options.username, options.password].map(Option::unwrap_or_default);
        Ok(ConnectArgs { host, port, tls, user, password, ..ConnectArgs::default() })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers() {
        let parse = |url| ConnectArgs::from_url(url, &TlsArgs::default());
        for (url, wanted) in [
            ("redis://h", Some(["h:6379", "", ""])),
            ("valkey://h:7000/3?timeout=5", Some(["h:7000", "", ""])),
            ("redis://:p%40:x?@h:1", Some(["h:1", "", "p@:x?"])),
            ("redis://me:a@b@[::1]:7", Some(["[::1]:7", "me", "a@b"])),
            ("redis://[::1]", Some(["[::1]:6379", "", ""])),
            ("redis://", None),
            ("redis://h:x", None),
            ("redis://h:0", None),
            ("redis://h,i", None),
            ("redis://::1", None),
            ("redis://:%4@h", None),
            ("redis://:%é1@h", None),
            ("http://h", None),
            ("h:6379", None),
        ] {
            let parsed = parse(url).ok().map(|it| [it.address(), it.user, it.password]);
            assert_eq!(parsed, wanted.map(|it| it.map(str::to_owned)), "{url}");
        }
        assert!(parse("rediss://h").is_ok_and(|server| server.tls.is_some()));
    }
}
