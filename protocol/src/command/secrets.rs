//! Redaction of secret arguments, such as passwords. Code that exposes requests (SLOWLOG) must use
//! [`redacted_args`].

use super::resolve;
use super::spec::Spec;
use crate::resp::Argv;

/// The replacement for a secret, as in Redis.
pub const REDACTED: &[u8] = b"(redacted)";

/// The location of a command's secret arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Secret {
    /// All arguments from this position on.
    From(u16),
    /// This many arguments after any occurrence of the keyword, since the request may be malformed.
    After(&'static str, u16),
    /// The secrets of the nested command at this position, or all its arguments if it is invalid.
    OfCommand(u16),
}

impl Secret {
    /// Returns whether this rule marks the argument at `position` as secret.
    fn covers(self, argv: Argv<'_>, position: usize) -> bool {
        match self {
            Secret::From(first) => position >= usize::from(first),
            Secret::After(word, count) => (1..=usize::from(count)).any(|before| {
                let at = position.checked_sub(before).filter(|at| *at > 0);
                at.is_some_and(|at| argv[at].eq_ignore_ascii_case(word.as_bytes()))
            }),
            Secret::OfCommand(first) => {
                let first = usize::from(first);
                let Some(position) = position.checked_sub(first).filter(|at| *at > 0) else {
                    return false;
                };
                let argv = argv.slice_from(first);
                // Redact a doubly nested command entirely, to bound the recursion.
                let holds_another = |spec: &Spec| {
                    spec.secrets.iter().any(|secret| matches!(secret, Secret::OfCommand(_)))
                };
                resolve(argv)
                    .map_or(true, |spec| holds_another(spec) || covers(spec, argv, position))
            }
        }
    }
}

fn covers(spec: &Spec, argv: Argv<'_>, position: usize) -> bool {
    spec.secrets.iter().any(|secret| secret.covers(argv, position))
}

/// Returns the request's arguments with secrets redacted.
pub fn redacted_args<'a>(spec: &'static Spec, argv: Argv<'a>) -> impl Iterator<Item = &'a [u8]> {
    argv.iter().enumerate().map(
        move |(position, arg)| {
            if covers(spec, argv, position) { REDACTED } else { arg }
        },
    )
}

#[cfg(test)]
mod tests {
    use super::super::spec::Arg;
    use super::super::{TABLE, lookup_full};
    use super::*;

    fn shown_text(name: &str, request: &str) -> String {
        let words: Vec<&[u8]> = request.split(' ').map(str::as_bytes).collect();
        let spec = lookup_full(name.as_bytes()).expect("a row");
        let shown: Vec<&[u8]> = redacted_args(spec, Argv::from(&words[..])).collect();
        String::from_utf8(shown.join(&b' ')).expect("text")
    }

    #[test]
    fn passwords_are_not_shown() {
        let hello = "HELLO 3 AUTH (redacted) (redacted)";
        for (name, request, wanted) in [
            ("auth", "AUTH pw", "AUTH (redacted)"),
            ("auth", "auth default pw more", "auth (redacted) (redacted) (redacted)"),
            ("hello", "HELLO 3 SETNAME auth-server", "HELLO 3 SETNAME auth-server"),
            ("hello", "HELLO 3 AUTH default pw", hello),
            ("hello", "HELLO 3 AUTH pw", "HELLO 3 AUTH (redacted)"),
            // A value may look like the keyword: err on the side of redacting.
            (
                "hello",
                "HELLO 3 SETNAME auth AUTH default pw",
                "HELLO 3 SETNAME auth (redacted) (redacted) (redacted)",
            ),
            (
                "config|set",
                "CONFIG SET timeout 5 RequirePass pw maxclients 9",
                "CONFIG SET timeout 5 RequirePass (redacted) maxclients 9",
            ),
            ("config|set", "CONFIG SET cluster-secret s", "CONFIG SET cluster-secret (redacted)"),
            ("set", "SET requirepass pw", "SET requirepass pw"),
            ("acl|dryrun", "ACL DRYRUN u GET k", "ACL DRYRUN u GET k"),
            ("acl|dryrun", "ACL DRYRUN auth AUTH pw", "ACL DRYRUN auth AUTH (redacted)"),
            (
                "acl|dryrun",
                "ACL DRYRUN u ACL SETUSER v >pw",
                "ACL DRYRUN u ACL SETUSER (redacted) (redacted)",
            ),
            ("acl|dryrun", "ACL DRYRUN u AUHT pw", "ACL DRYRUN u AUHT (redacted)"),
            (
                "command|getkeys",
                "COMMAND GETKEYS MIGRATE h 7 k 0 5 AUTH pw",
                "COMMAND GETKEYS MIGRATE h 7 k 0 5 AUTH (redacted)",
            ),
        ] {
            assert_eq!(shown_text(name, request), wanted);
        }
    }

    #[test]
    fn nested_commands_are_redacted() {
        let begins = |arg: &Arg| arg.name == "command" && !arg.multiple;
        let rows = TABLE.iter().filter(|spec| spec.docs.args.iter().any(begins));
        let named: Vec<&str> = rows
            .map(|spec| {
                let says = |secret: &Secret| matches!(secret, Secret::OfCommand(_));
                assert!(spec.secrets.iter().any(says), "{}: what of its command?", spec.name);
                spec.name
            })
            .collect();
        assert_eq!(named, ["acl|dryrun", "cairn.in"]);
    }

    /// Ensures that new commands declare their secrets.
    #[test]
    fn rows_with_passwords_declare_their_secrets() {
        fn has_password(args: &[Arg]) -> bool {
            let is = |text: &str| {
                let text = text.to_ascii_lowercase();
                ["password", "secret", "auth"].iter().any(|word| text.contains(word))
            };
            args.iter().any(|arg| is(arg.name) || is(arg.token) || has_password(arg.args))
        }
        let rows = TABLE.iter().filter(|spec| has_password(spec.docs.args));
        let named: Vec<&str> = rows
            .map(|spec| {
                assert!(!spec.secrets.is_empty(), "{}: where are its secrets?", spec.name);
                spec.name
            })
            .collect();
        assert_eq!(named, ["migrate", "hello", "auth"]);
    }
}
