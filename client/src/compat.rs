//! Recognises the errors of Redis and Valkey that have no code of their own. No other module matches
//! an error's message.

use cairn_protocol::error::code_of;

/// Whether the server lacks the command that it answered with `error`.
pub(crate) fn lacks_command(error: &str) -> bool {
    error.to_ascii_lowercase().starts_with("err unknown command")
}

/// Whether the server lacks the `CAIRN.IN` prefix, as opposed to the command after it.
pub(crate) fn lacks_database_prefix(error: &str) -> bool {
    error.starts_with("ERR unknown command 'CAIRN.IN'")
}

/// Whether the server that answered `HELLO 3` with `error` supports only RESP2.
pub(crate) fn lacks_resp3(error: &str) -> bool {
    code_of(error) == "NOPROTO" || lacks_command(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_features_are_told_from_other_errors() {
        assert!(lacks_resp3("NOPROTO unsupported protocol version"));
        assert!(lacks_resp3("ERR Unknown command `HELLO`"));
        assert!(!lacks_resp3("WRONGPASS invalid username-password pair"));
        assert!(lacks_database_prefix("ERR unknown command 'CAIRN.IN', with args"));
        assert!(!lacks_database_prefix("ERR unknown command 'GTE', with args"));
    }
}
