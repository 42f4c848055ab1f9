//! Argument parsing for MIGRATE.

use std::time::Duration;

use cairn_protocol::WireError;
use cairn_protocol::command::keys::keys_of;
use cairn_protocol::command::{Args, CommandId};
use cairn_protocol::resp::Argv;

/// The I/O timeout if the client gives no positive one.
const TIMEOUT_MS: u64 = 1000;

/// The arguments of MIGRATE.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MigrateArgs {
    pub(crate) host: String,
    pub(crate) port: u16,
    /// The destination database, validated by the target.
    pub(crate) db: i64,
    /// Timeout for each exchange with the target.
    pub(crate) timeout: Duration,
    /// COPY: keep the local keys.
    pub(crate) copies: bool,
    /// REPLACE: overwrite existing keys on the target.
    pub(crate) replaces: bool,
    /// The arguments for AUTH, if any.
    pub(crate) login: Vec<Vec<u8>>,
    pub(crate) keys: Vec<Vec<u8>>,
}

impl MigrateArgs {
    /// MIGRATE host port <key | ""> destination-db timeout [COPY] [REPLACE] [AUTH password |
    /// AUTH2 username password] [KEYS key [key ...]]
    pub(super) fn parse(argv: Argv<'_>) -> Result<MigrateArgs, WireError> {
        let (mut copies, mut replaces, mut login) = (false, false, Vec::new());
        let (mut args, mut keys) = (Args::new(argv, 6), vec![argv[3].to_vec()]);
        while !args.is_empty() {
            if args.keyword("COPY") {
                copies = true;
            } else if args.keyword("REPLACE") {
                replaces = true;
            } else if let Some(password) = args.keyword_with_value("AUTH") {
                login = vec![password.to_vec()];
            } else if args.left() > 2 && args.keyword("AUTH2") {
                login = vec![args.take()?.to_vec(), args.take()?.to_vec()];
            } else if args.keyword("KEYS") {
                if !argv[3].is_empty() {
                    return Err(WireError::Static(
                        "ERR When using MIGRATE KEYS option, the key argument must be set to the empty \
                         string",
                    ));
                }
                // Use exactly the keys that the ACL check saw.
                let named = keys_of(CommandId::Migrate.spec(), argv);
                keys = named.map(|at| argv[at].to_vec()).collect();
                break;
            } else {
                return Err(WireError::Syntax);
            }
        }
        let timeout_ms = Args::new(argv, 5).int()?;
        let db = Args::new(argv, 4).int()?;
        // As in Redis, an invalid port causes a connection error, not a syntax error.
        let port = std::str::from_utf8(&argv[2]).ok().and_then(|port| port.parse().ok());
        Ok(MigrateArgs {
            host: String::from_utf8_lossy(&argv[1]).into_owned(),
            port: port.unwrap_or(0),
            db,
            timeout: Duration::from_millis(
                u64::try_from(timeout_ms).ok().filter(|ms| *ms > 0).unwrap_or(TIMEOUT_MS),
            ),
            copies,
            replaces,
            login,
            keys,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<MigrateArgs, String> {
        let words: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
        MigrateArgs::parse(Argv::from(&words[..])).map_err(|error| error.text().into_owned())
    }

    #[test]
    fn parses_arguments() {
        let plain = parse("MIGRATE h 7 k 3 50").expect("it is sound");
        assert_eq!((plain.host.as_str(), plain.port, plain.db), ("h", 7, 3));
        assert_eq!((&plain.keys[..], plain.timeout.as_millis()), (&[b"k".to_vec()][..], 50));
        assert!(!plain.copies && !plain.replaces && plain.login.is_empty());
        let full = parse("MIGRATE h 7  0 0 copy replace auth2 u p keys a b").expect("it is sound");
        assert!(full.copies && full.replaces);
        assert_eq!(
            (full.login, full.keys.len(), full.timeout.as_millis()),
            (vec![b"u".to_vec(), b"p".to_vec()], 2, 1000)
        );
        let integer = "ERR value is not an integer or out of range";
        let rows = [
            ("MIGRATE h 7 k x 5", integer),
            ("MIGRATE h 7 k 0 x", integer),
            ("MIGRATE h 7 k 0 5 AUTH", "ERR syntax error"),
            ("MIGRATE h 7 k 0 5 AUTH2 u", "ERR syntax error"),
            ("MIGRATE h 7 k 0 5 WHAT", "ERR syntax error"),
            (
                "MIGRATE h 7 k 0 5 KEYS a",
                "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string",
            ),
        ];
        for (text, wanted) in rows {
            assert_eq!(parse(text).err().as_deref(), Some(wanted), "{text}");
        }
    }
}
