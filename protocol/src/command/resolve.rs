//! Resolves a request to its table row, or to Redis's error.

use super::lookup::{lookup, lookup_subcommand};
use super::spec::Spec;
use crate::error::WireError;
use crate::resp::Argv;

/// Returns the table row for `argv`, which for a container is the subcommand's row. Checks the
/// arity.
///
/// # Errors
/// An unknown command or subcommand, or a wrong number of arguments, with Redis 7.2's message.
pub fn resolve(argv: Argv<'_>) -> Result<&'static Spec, WireError> {
    let name = argv.get(0).unwrap_or_default();
    let mut spec = lookup(name).ok_or_else(|| WireError::unknown_command(argv))?;
    if spec.has_subcommands && argv.len() > 1 {
        spec = lookup_subcommand(spec.id, &argv[1])
            .ok_or_else(|| WireError::unknown_subcommand(&argv[1], spec.name))?;
    }
    if spec.accepts(argv.len()) { Ok(spec) } else { Err(WireError::WrongArity(spec.name)) }
}

/// Whether a request is a line of HTTP. In a cross-protocol attack, a web page makes a browser send
/// a body whose lines would run as commands; `POST` or `Host:` always precedes that body. Such a
/// connection must be closed, as Redis does.
#[must_use]
pub fn is_http(argv: Argv<'_>) -> bool {
    let name = argv.get(0).unwrap_or_default();
    name.eq_ignore_ascii_case(b"POST") || name.eq_ignore_ascii_case(b"HOST:")
}

#[cfg(test)]
mod tests {
    use super::super::id::CommandId;
    use super::super::table::TABLE;
    use super::*;

    fn resolved(words: &[&str]) -> Result<CommandId, String> {
        let args: Vec<&[u8]> = words.iter().map(|w| w.as_bytes()).collect();
        resolve(Argv::from(&args[..])).map(|s| s.id).map_err(|e| e.text().into_owned())
    }

    #[test]
    fn containers_are_exactly_the_rows_with_subcommands() {
        for spec in TABLE {
            let has_children = TABLE.iter().any(|s| s.parent == Some(spec.id));
            assert_eq!(spec.has_subcommands, has_children, "{}", spec.name);
        }
    }

    #[test]
    fn requests_find_their_rows() {
        assert_eq!(resolved(&["gEt", "k"]), Ok(CommandId::Get));
        assert_eq!(resolved(&["CONFIG", "get", "*"]), Ok(CommandId::ConfigGet));
        assert_eq!(resolved(&["command"]), Ok(CommandId::Command));
        assert_eq!(resolved(&["mset", "a", "b", "c", "d"]), Ok(CommandId::MSet));
    }

    #[test]
    fn http_lines_are_detected_and_are_not_commands() {
        let is_http = |words: &[&str]| {
            let args: Vec<&[u8]> = words.iter().map(|w| w.as_bytes()).collect();
            is_http(Argv::from(&args[..]))
        };
        for line in [&["POST", "/", "HTTP/1.1"][..], &["post"], &["Host:", "a"], &["hOST:"]] {
            assert!(is_http(line) && resolved(line).is_err(), "{line:?}");
        }
        for line in [&["GET", "/"][..], &["POSTS"], &["Host"], &["SET", "POST", "Host:"], &[]] {
            assert!(!is_http(line), "{line:?}");
        }
    }

    #[test]
    fn errors_are_worded_as_redis_words_them() {
        let rows: [(&[&str], &str); 8] = [
            (&["get"], "ERR wrong number of arguments for 'get' command"),
            (&["get", "a", "b"], "ERR wrong number of arguments for 'get' command"),
            (&["config"], "ERR wrong number of arguments for 'config' command"),
            (&["config", "set", "a"], "ERR wrong number of arguments for 'config|set' command"),
            (&["config", "Nosuch"], "ERR unknown subcommand 'Nosuch'. Try CONFIG HELP."),
            (&["foo"], "ERR unknown command 'foo', with args beginning with: "),
            (&["foo", "a", "b"], "ERR unknown command 'foo', with args beginning with: 'a' 'b' "),
            (&["_stage", "1"], "ERR unknown command '_stage', with args beginning with: '1' "),
        ];
        for (words, wanted) in rows {
            assert_eq!(resolved(words), Err(wanted.to_owned()));
        }
    }

    #[test]
    fn long_unknown_requests_are_quoted_in_part() {
        let long = "x".repeat(1000);
        let text = resolved(&[&long, &long, "tail"]).unwrap_err();
        let part = "x".repeat(128);
        assert_eq!(
            text,
            format!("ERR unknown command '{part}', with args beginning with: '{part}' ")
        );
    }
}
