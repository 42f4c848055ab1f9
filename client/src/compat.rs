//! Recognises the errors of older Cairn builds, Redis and Valkey that have no code of their own. No
//! other module matches an error's message.

use cairn_protocol::Cause;
use cairn_protocol::error::code_of;

/// Returns the cause of an error from any build.
pub(crate) fn cause_of(error: &str) -> Option<Cause> {
    let is_stale_stamp = || error.starts_with("TOOLATE the time is over a minute");
    Cause::of(error).or_else(|| is_stale_stamp().then_some(Cause::StaleStamp))
}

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
    fn a_stale_stamp_is_recognised_by_its_subcode_or_its_old_text() {
        for (error, wanted) in [
            ("TOOLATE any text [STALESTAMP]", Some(Cause::StaleStamp)),
            ("TOOLATE the time is over a minute old, or its id", Some(Cause::StaleStamp)),
            ("TOOLATE for a bid", None),
            ("ERR no such key [STALESTAMP]", None),
        ] {
            assert_eq!(cause_of(error), wanted, "{error}");
        }
    }

    #[test]
    fn missing_features_are_told_from_other_errors() {
        assert!(lacks_resp3("NOPROTO unsupported protocol version"));
        assert!(lacks_resp3("ERR Unknown command `HELLO`"));
        assert!(!lacks_resp3("WRONGPASS invalid username-password pair"));
        assert!(lacks_database_prefix("ERR unknown command 'CAIRN.IN', with args"));
        assert!(!lacks_database_prefix("ERR unknown command 'GTE', with args"));
    }
}
