//! Detects signs that the operator intended a password although none is configured.

use std::ffi::OsString;

use cairn_host::host::is_loopback;

use super::cli::{PUBLISHED_VARIABLE, unknown_variables};
use super::values::text_value;

/// The variables that can lead to a password.
const OWN_VARIABLES: [&str; 4] =
    ["CAIRN_REQUIREPASS", "CAIRN_REQUIREPASS_FILE", "CAIRN_ACLFILE", "CAIRN_CONFIG"];

/// A sign that a password was intended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PasswordHint {
    /// A description for messages. Never includes the value, which may be secret.
    pub text: String,
}

impl PasswordHint {
    /// Creates a hint for an option with an empty value, as after a failed `$(cat FILE)` or an
    /// unset `$PASSWORD`.
    pub(super) fn empty(source: &str, option: &str) -> PasswordHint {
        PasswordHint { text: format!("{source}: {option} is empty") }
    }

    /// Returns a hint among the environment variables.
    pub(super) fn of_environment(variables: &[(OsString, OsString)]) -> Option<PasswordHint> {
        let unknown = unknown_variables(variables.iter().cloned());
        variables.iter().find_map(|(name, value)| {
            let (name, value) = (name.to_str()?, value.to_string_lossy());
            let is_own = OWN_VARIABLES.contains(&name);
            let is_foreign = is_of_another_image(name) || unknown.iter().any(|it| it == name);
            let text = match text_value(&value).is_empty() {
                true if is_own => format!("{name} is empty"),
                false if name == PUBLISHED_VARIABLE && !is_loopback(&value) => {
                    format!("the ports are published on {value}")
                }
                false if is_foreign && gives_password(name, &value) => {
                    format!("{name} is set, and Cairn does not read it")
                }
                _ => return None,
            };
            Some(PasswordHint { text })
        })
    }
}

/// Whether an option holds the clients' password, or names a file with passwords.
pub(super) fn gives_passwords(option: &str) -> bool {
    option.starts_with("requirepass") || option == "aclfile"
}

pub(super) fn is_of_another_image(name: &str) -> bool {
    ["REDIS_", "VALKEY_", "KEYDB_", "DFLY_"].iter().any(|prefix| name.starts_with(prefix))
        || ["REDISPASSWORD", "REQUIREPASS"].contains(&name)
}

/// Whether a variable holds the clients' password, names a file with it, or has flags that do.
fn gives_password(name: &str, value: &str) -> bool {
    let name = name.to_ascii_uppercase();
    let has = |parts: &[&str]| parts.iter().any(|part| name.contains(part));
    if has(&["ARGS", "FLAGS"]) {
        return ["requirepass", "aclfile", "--user"].iter().any(|flag| value.contains(flag));
    }
    let is_for_clients = !has(&["MASTER", "PRIMARY", "SENTINEL", "TLS", "EMPTY", "EXPORTER"]);
    is_for_clients
        && (has(&["PASS", "ACLFILE", "CAIRN_CONF"])
            || name.ends_with("_AUTH")
            || name.ends_with("_PWD"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_variables_with_the_clients_password_count() {
        for (name, value, is_hint) in [
            ("REDIS_PASSWORD", "x", true),
            ("VALKEY_PASSWORD_FILE", "/run/secrets/x", true),
            ("REDISPASSWORD", "x", true),
            ("REDIS_ACLFILE", "/users", true),
            ("REDIS_ARGS", "--save 60 1 --requirepass x", true),
            ("CAIRN_PASSWORD", "x", true),
            ("CAIRN_REQUIREPASS", "", true),
            ("CAIRN_REQUIREPASS", "x", false),
            ("CAIRN_SENTINEL_PASSWORD", "x", false),
            ("REDIS_PASSWORD", "", false),
            ("REDIS_ARGS", "--save 60 1", false),
            ("REDIS_MASTER_PASSWORD", "x", false),
            ("POSTGRES_PASSWORD", "x", false),
        ] {
            let hint = PasswordHint::of_environment(&[(name.into(), value.into())]);
            assert_eq!(hint.is_some(), is_hint, "{name}={value}");
        }
    }
}
