//! Error replies: their codes, messages and retry policies.
//!
//! The messages match Redis 7.2's. The first word is the code that clients branch on.

use std::borrow::Cow;
use std::fmt;

use crate::resp::Argv;
use crate::slot::SlotId;

/// An error reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WireError {
    /// The key holds another type.
    WrongType,
    /// A syntax error in the arguments.
    Syntax,
    /// Not an `i64` in canonical decimal.
    NotInteger,
    /// Not a double.
    NotFloat,
    /// `ERR value is out of range`.
    OutOfRange,
    /// `ERR value is out of range, must be positive`.
    MustBePositive,
    /// An offset that is negative or too large.
    OffsetOutOfRange,
    /// INCR or DECR would overflow an `i64`.
    Overflow,
    /// INCRBYFLOAT would produce NaN or infinity.
    NanOrInfinity,
    /// A string longer than `proto-max-bulk-len`.
    StringTooLong,
    /// A required key is missing.
    NoSuchKey,
    /// The source and destination are the same key.
    SameObject,
    /// A database index that is not an integer.
    InvalidDb,
    /// A database index that is out of range.
    DbOutOfRange,
    /// A cursor that is not an integer.
    InvalidCursor,
    /// An expire time that is not positive or overflows. Carries the command name.
    InvalidExpire(&'static str),
    /// A wrong number of arguments. Carries the command name.
    WrongArity(&'static str),
    /// An unknown command, with its name and first arguments truncated as in Redis.
    UnknownCommand {
        /// The name, at most 128 bytes.
        name: String,
        /// The first arguments, quoted, each followed by a space.
        args: String,
    },
    /// No such subcommand.
    UnknownSubcommand {
        /// The subcommand, at most 128 bytes.
        name: String,
        /// The container, in upper case.
        container: String,
    },
    /// The shard is full.
    OutOfMemory,
    /// Not authenticated.
    NoAuth,
    /// Wrong user or password.
    WrongPass,
    /// Permission denied. Carries the message without the code.
    NoPerm(String),
    /// HELLO requested an unsupported protocol version.
    NoProto,
    /// The request's keys are in slots that no single shard owns.
    CrossSlot,
    /// The slot has moved permanently.
    Moved {
        /// The slot.
        slot: SlotId,
        /// `host:port` of the slot's leader.
        address: String,
    },
    /// A redirection for this request only.
    Ask {
        /// The slot.
        slot: SlotId,
        /// `host:port` of the node to ask.
        address: String,
    },
    /// Some of the keys are being migrated.
    TryAgain,
    /// The shard does not own the request's keys, so the sender must reroute it. Never sent to
    /// clients.
    WrongShard,
    /// The slot has no leader. Carries the message without the code.
    ClusterDown(&'static str),
    /// The node is not ready.
    Loading,
    /// The server is busy with a long-running script.
    Busy,
    /// This replica does not accept writes.
    ReadOnly,
    /// Some cluster member does not support the named command yet.
    NotUpgraded(&'static str),
    /// Stored data failed an integrity check. The text gives the location and the remedy.
    Corrupt(String),
    /// Any other error, as a static message that starts with its code.
    Static(&'static str),
    /// Any other error, as an owned message that starts with its code.
    Custom(String),
}

/// How a client may retry after an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// Report the error: the same request would fail again.
    Never,
    /// Resend the request to the node named in the error.
    Redirect,
    /// Fetch the slot map again, then retry.
    Refresh,
    /// Retry after a short delay.
    Later,
}

/// The retry policy of each retryable error code. All other codes map to [`Retry::Never`].
const RETRY: [(&str, Retry); 9] = [
    ("MOVED", Retry::Redirect),
    ("ASK", Retry::Redirect),
    ("CLUSTERDOWN", Retry::Refresh),
    ("MASTERDOWN", Retry::Refresh),
    ("READONLY", Retry::Refresh),
    ("TRYAGAIN", Retry::Later),
    ("LOADING", Retry::Later),
    ("BUSY", Retry::Later),
    ("NOREPLICAS", Retry::Later),
];

/// Returns the retry policy for an error code.
#[must_use]
pub fn retry_of(code: &str) -> Retry {
    RETRY.iter().find(|(known, _)| *known == code).map_or(Retry::Never, |(_, retry)| *retry)
}

/// Returns the code of an error message, which is its first word.
#[must_use]
pub fn code_of(text: &str) -> &str {
    text.split(' ').next().unwrap_or(text)
}

/// Maximum length of untrusted input quoted in an error.
const QUOTED_BYTES_MAX: usize = 128;

impl WireError {
    /// Whether the error means that another shard owns the command's keys.
    #[must_use]
    pub fn is_wrong_shard(&self) -> bool {
        matches!(self, WireError::WrongShard)
    }

    /// Creates the error for an unknown command.
    #[must_use]
    #[cold]
    pub fn unknown_command(argv: Argv<'_>) -> Self {
        let name = quoted(argv.get(0).unwrap_or_default(), QUOTED_BYTES_MAX);
        let mut args = String::new();
        for arg in argv.iter().skip(1) {
            if args.len() >= QUOTED_BYTES_MAX {
                break;
            }
            let remaining = QUOTED_BYTES_MAX - args.len();
            args.push('\'');
            args.push_str(&quoted(arg, remaining));
            args.push_str("' ");
        }
        Self::UnknownCommand { name, args }
    }

    /// Creates the error for an unknown subcommand of `container`.
    #[must_use]
    #[cold]
    pub fn unknown_subcommand(name: &[u8], container: &str) -> Self {
        let name = quoted(name, QUOTED_BYTES_MAX);
        Self::UnknownSubcommand { name, container: container.to_ascii_uppercase() }
    }

    /// Returns the full text: the code, a space and the message. [`crate::resp::Writer::error`]
    /// replaces any CR or LF quoted from a request.
    #[must_use]
    pub fn text(&self) -> Cow<'_, str> {
        match self {
            Self::InvalidExpire(name) => {
                format!("ERR invalid expire time in '{name}' command").into()
            }
            Self::WrongArity(name) => {
                format!("ERR wrong number of arguments for '{name}' command").into()
            }
            Self::UnknownCommand { name, args } => {
                format!("ERR unknown command '{name}', with args beginning with: {args}").into()
            }
            Self::UnknownSubcommand { name, container } => {
                format!("ERR unknown subcommand '{name}'. Try {container} HELP.").into()
            }
            Self::NotUpgraded(name) => {
                format!("ERR '{name}' can be used once all nodes of the cluster run this version")
                    .into()
            }
            Self::NoPerm(rest) => format!("NOPERM {rest}").into(),
            Self::Moved { slot, address } => format!("MOVED {slot} {address}").into(),
            Self::Ask { slot, address } => format!("ASK {slot} {address}").into(),
            Self::ClusterDown(rest) => format!("CLUSTERDOWN {rest}").into(),
            Self::Corrupt(rest) => format!("CORRUPT {rest}").into(),
            Self::Custom(text) => text.as_str().into(),
            fixed => fixed.fixed_text().into(),
        }
    }

    /// Returns the text of variants without a payload.
    fn fixed_text(&self) -> &'static str {
        match self {
            Self::WrongType => "WRONGTYPE Operation against a key holding the wrong kind of value",
            Self::WrongShard => "ELSEWHERE another shard has this key",
            Self::Syntax => "ERR syntax error",
            Self::NotInteger => "ERR value is not an integer or out of range",
            Self::NotFloat => "ERR value is not a valid float",
            Self::OutOfRange => "ERR value is out of range",
            Self::MustBePositive => "ERR value is out of range, must be positive",
            Self::OffsetOutOfRange => "ERR offset is out of range",
            Self::Overflow => "ERR increment or decrement would overflow",
            Self::NanOrInfinity => "ERR increment would produce NaN or Infinity",
            Self::StringTooLong => "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
            Self::NoSuchKey => "ERR no such key",
            Self::SameObject => "ERR source and destination objects are the same",
            Self::InvalidDb => "ERR invalid DB index",
            Self::DbOutOfRange => "ERR DB index is out of range",
            Self::InvalidCursor => "ERR invalid cursor",
            Self::OutOfMemory => "OOM command not allowed when used memory > 'maxmemory'.",
            Self::NoAuth => "NOAUTH Authentication required.",
            Self::WrongPass => "WRONGPASS invalid username-password pair or user is disabled.",
            Self::NoProto => "NOPROTO unsupported protocol version",
            Self::CrossSlot => {
                "CROSSSLOT Keys in request don't hash to the same slot: give them a common \
                 {tag}, or SELECT a database that is not sharded, by default any other than 0, \
                 or give the user a home there (ACL SETUSER name home=100), which its clients \
                 see as database 0"
            }
            Self::TryAgain => "TRYAGAIN Multiple keys request during rehashing of slot",
            Self::Loading => "LOADING Redis is loading the dataset in memory",
            Self::Busy => {
                "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE."
            }
            Self::ReadOnly => "READONLY You can't write against a read only replica.",
            Self::Static(text) => text,
            // Variants with a payload are formatted by `text`.
            _ => "ERR",
        }
    }

    /// Returns the error code, which is the first word of the text.
    #[must_use]
    pub fn code(&self) -> Cow<'_, str> {
        match self.text() {
            Cow::Borrowed(text) => code_of(text).into(),
            Cow::Owned(text) => code_of(&text).to_owned().into(),
        }
    }

    /// Returns the error's retry policy.
    #[must_use]
    pub fn retry(&self) -> Retry {
        retry_of(&self.code())
    }
}

impl fmt::Display for WireError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text())
    }
}

impl std::error::Error for WireError {}

/// Converts at most `max` bytes to a string, stopping at the first NUL like C's `%.*s`. Invalid
/// UTF-8 is replaced.
fn quoted(bytes: &[u8], max: usize) -> String {
    let bytes = &bytes[..bytes.len().min(max)];
    let end = memchr::memchr(0, bytes).unwrap_or(bytes.len());
    String::from_utf8_lossy(&bytes[..end]).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_the_first_words() {
        let rows = [
            (WireError::WrongType, "WRONGTYPE", Retry::Never),
            (WireError::Syntax, "ERR", Retry::Never),
            (WireError::OutOfMemory, "OOM", Retry::Never),
            (WireError::Loading, "LOADING", Retry::Later),
            (WireError::ReadOnly, "READONLY", Retry::Refresh),
            (WireError::ClusterDown("Hash slot not served"), "CLUSTERDOWN", Retry::Refresh),
            (WireError::Custom("EXECABORT x".into()), "EXECABORT", Retry::Never),
        ];
        for (error, code, retry) in rows {
            assert_eq!(error.code(), code);
            assert_eq!(error.retry(), retry);
        }
    }

    #[test]
    fn redirections_name_slot_and_address() {
        let slot = SlotId::new(3999).unwrap();
        let moved = WireError::Moved { slot, address: "10.0.0.1:7379".into() };
        assert_eq!(moved.text(), "MOVED 3999 10.0.0.1:7379");
        assert_eq!(moved.retry(), Retry::Redirect);
    }

    #[test]
    fn untrusted_names_are_truncated() {
        let args: Vec<&[u8]> = vec![b"foo", b"a\0b"];
        let text = WireError::unknown_command(Argv::from(&args[..])).text().into_owned();
        assert_eq!(text, "ERR unknown command 'foo', with args beginning with: 'a' ");
        let many: Vec<Vec<u8>> = std::iter::repeat_n(vec![b'y'; 50], 5).collect();
        let many: Vec<&[u8]> = many.iter().map(Vec::as_slice).collect();
        let text = WireError::unknown_command(Argv::from(&many[..])).text().into_owned();
        let (y, rest) = ("y".repeat(50), "y".repeat(22));
        assert!(text.ends_with(&format!("with: '{y}' '{y}' '{rest}' ")), "{text}");
    }
}
