//! SET and its variants, with their condition and TTL options.

use cairn_protocol::WireError;
use cairn_protocol::command::{Args, CommandId};
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::Key;

use super::conditional_writes::Comparison;
use crate::base::expiry::ExpiryFormat;
use crate::base::failure::Outcome;
use crate::keyspace::WriteContext;
use crate::observe::events::EventName;
use crate::values::string;

/// SET key value [NX | XX | IFEQ value | IFNE value | IFDEQ digest | IFDNE digest] [GET]
/// [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]
pub(crate) fn set(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let key = cx.key(&argv[1]);
    if argv.len() == 3 {
        cx.set_string(&key, argv, 2, None)?;
        w.ok();
        return Ok(());
    }
    let options = Options::parse(Args::new(argv, 3), OptionSyntax::Set)?;
    let mut deadline = options.expiry_time(cx.now_ms, CommandId::Set)?;
    if options.get {
        reply_value(cx, &key, w)?;
    }
    let current = cx.find(&key, |record| Ok(record.deadline_ms()))?;
    let mut proceed = options.only_if.is_none_or(|wanted| wanted == current.is_some());
    if proceed && let Some(comparison) = &options.comparison {
        proceed = comparison.holds(cx, &key)?;
    }
    if !proceed {
        if !options.get {
            w.null();
        }
        return Ok(());
    }
    if options.keep_ttl {
        deadline = current.flatten();
    }
    cx.set_string(&key, argv, 2, deadline)?;
    if options.expire.is_some() {
        cx.emit_event(&EventName::EXPIRE, &key);
    }
    if !options.get {
        w.ok();
    }
    Ok(())
}

/// SETNX key value
pub(crate) fn setnx(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let key = cx.key(&argv[1]);
    let absent = !cx.exists(&key)?;
    if absent {
        cx.set_string(&key, argv, 2, None)?;
    }
    w.int(absent.into());
    Ok(())
}

/// SETEX key seconds value
pub(crate) fn setex(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    set_with_ttl(cx, argv, w, ExpiryFormat::SECONDS, CommandId::SetEx)
}

/// PSETEX key milliseconds value
pub(crate) fn psetex(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    set_with_ttl(cx, argv, w, ExpiryFormat::MILLISECONDS, CommandId::PSetEx)
}

fn set_with_ttl(
    cx: &mut WriteContext<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
    time: ExpiryFormat,
    command: CommandId,
) -> Outcome {
    let deadline = time.parse_positive(&argv[2], cx.now_ms, command.spec().name)?;
    let key = cx.key(&argv[1]);
    cx.set_string(&key, argv, 3, Some(deadline))?;
    cx.emit_event(&EventName::EXPIRE, &key);
    w.ok();
    Ok(())
}

/// GETSET key value
pub(crate) fn getset(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let key = cx.key(&argv[1]);
    reply_value(cx, &key, w)?;
    cx.set_string(&key, argv, 2, None)
}

/// GETDEL key
pub(crate) fn getdel(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let key = cx.key(&argv[1]);
    if reply_value(cx, &key, w)? {
        cx.remove(&key)?;
    }
    Ok(())
}

/// GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]
pub(crate) fn getex(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let options = Options::parse(Args::new(argv, 2), OptionSyntax::GetEx)?;
    let key = cx.key(&argv[1]);
    if !reply_value(cx, &key, w)? {
        return Ok(());
    }
    // As in Redis, a missing key replies null even if the time is invalid.
    match options.expiry_time(cx.now_ms, CommandId::GetEx)? {
        Some(deadline) => cx.set_expiry(&key, Some(deadline)),
        None if options.persist => clear_ttl(cx, &key),
        None => Ok(()),
    }
}

fn clear_ttl(cx: &mut WriteContext<'_>, key: &Key<'_>) -> Outcome {
    if cx.find(key, |record| Ok(record.deadline_ms().is_some()))? == Some(true) {
        cx.set_expiry(key, None)?;
    }
    Ok(())
}

/// Replies with the key's string, or null; returns whether the key exists.
fn reply_value(cx: &mut WriteContext<'_>, key: &Key<'_>, w: &mut Writer<'_>) -> Outcome<bool> {
    let found = cx.read(key, |record| {
        string::require(record)?;
        string::reply(record, w)
    })?;
    if found.is_none() {
        w.null();
    }
    Ok(found.is_some())
}

/// The command whose options are parsed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OptionSyntax {
    Set,
    GetEx,
    MSetEx,
}

/// The options of SET, GETEX and MSETEX.
#[derive(Default)]
pub(super) struct Options<'a> {
    /// Whether the key must exist (`XX`) or must not (`NX`).
    pub(super) only_if: Option<bool>,
    comparison: Option<Comparison<'a>>,
    get: bool,
    pub(super) keep_ttl: bool,
    persist: bool,
    expire: Option<(ExpiryFormat, &'a [u8])>,
}

const EXPIRES: [(&str, ExpiryFormat); 4] = [
    ("EX", ExpiryFormat::SECONDS),
    ("PX", ExpiryFormat::MILLISECONDS),
    ("EXAT", ExpiryFormat::UNIX_SECONDS),
    ("PXAT", ExpiryFormat::UNIX_MILLISECONDS),
];

/// Parses EX, PX, EXAT or PXAT if one is next.
pub(super) fn take_time<'a>(args: &mut Args<'a>) -> Option<(ExpiryFormat, &'a [u8])> {
    EXPIRES.into_iter().find_map(|(word, time)| Some((time, args.keyword_with_value(word)?)))
}

impl<'a> Options<'a> {
    /// Parses options in any order. Conflicting options are a syntax error; repeated ones are not.
    pub(super) fn parse(mut args: Args<'a>, accepts: OptionSyntax) -> Outcome<Options<'a>> {
        let mut options = Options::default();
        while !args.is_empty() {
            if !(options.take_condition(&mut args, accepts)
                || options.take_lifetime(&mut args, accepts)
                || options.take_expire(&mut args))
            {
                return Err(WireError::Syntax.into());
            }
        }
        Ok(options)
    }

    fn take_condition(&mut self, args: &mut Args<'a>, accepts: OptionSyntax) -> bool {
        if accepts == OptionSyntax::GetEx {
            return false;
        }
        if self.only_if != Some(true) && args.keyword("NX") {
            self.only_if = Some(false);
            return true;
        }
        if self.only_if != Some(false) && args.keyword("XX") {
            self.only_if = Some(true);
            return true;
        }
        if accepts != OptionSyntax::Set {
            return false;
        }
        if self.only_if.is_none() {
            let mut ahead = *args;
            let comparison = Comparison::take(&mut ahead);
            let fits = |given: &Comparison<'_>| {
                self.comparison.as_ref().is_none_or(|earlier| earlier.is_like(given))
            };
            if comparison.as_ref().is_some_and(fits) {
                (self.comparison, *args) = (comparison, ahead);
                return true;
            }
        }
        let get = args.keyword("GET");
        self.get |= get;
        get
    }

    fn take_lifetime(&mut self, args: &mut Args<'a>, accepts: OptionSyntax) -> bool {
        if self.expire.is_some() {
            return false;
        }
        let (word, taken) = match accepts {
            OptionSyntax::Set | OptionSyntax::MSetEx => ("KEEPTTL", &mut self.keep_ttl),
            OptionSyntax::GetEx => ("PERSIST", &mut self.persist),
        };
        let found = args.keyword(word);
        *taken |= found;
        found
    }

    fn take_expire(&mut self, args: &mut Args<'a>) -> bool {
        if self.keep_ttl || self.persist {
            return false;
        }
        let mut ahead = *args;
        let Some((time, text)) = take_time(&mut ahead) else { return false };
        if self.expire.is_some_and(|(given, _)| given != time) {
            return false;
        }
        (self.expire, *args) = (Some((time, text)), ahead);
        true
    }

    pub(super) fn expiry_time(&self, now_ms: u64, command: CommandId) -> Outcome<Option<u64>> {
        self.expire
            .map(|(time, text)| time.parse_positive(text, now_ms, command.spec().name))
            .transpose()
    }
}

#[cfg(test)]
mod tests {
    use crate::commands::test::TestEngine;

    const EXPIRE_SET: &str = "-ERR invalid expire time in 'set' command";
    const EXPIRE_GETEX: &str = "-ERR invalid expire time in 'getex' command";

    #[test]
    fn conditions() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("SET k a XX", "$-1"),
            ("SET k a NX", "+OK"),
            ("SET k b NX", "$-1"),
            ("GET k", "$1|a"),
            ("SET k b XX", "+OK"),
            ("GET k", "$1|b"),
            ("SET k c NX GET", "$1|b"),
            ("GET k", "$1|b"),
            ("SET k c XX GET", "$1|b"),
            ("GET k", "$1|c"),
            ("SET new c XX GET", "$-1"),
            ("EXISTS new", ":0"),
            ("SET new c NX GET", "$-1"),
            ("GET new", "$1|c"),
            ("SET k d GET", "$1|c"),
            ("SET k d NX NX", "$-1"),
            ("SETNX k x", ":0"),
            ("SETNX k2 x", ":1"),
            ("GET k2", "$1|x"),
            ("GETSET k2 y", "$1|x"),
            ("GETSET k3 y", "$-1"),
            ("GETDEL k3", "$1|y"),
            ("GETDEL k3", "$-1"),
        ]);
    }

    #[test]
    fn options_that_do_not_fit_together() {
        let mut fixture = TestEngine::new();
        for options in [
            "NX XX",
            "XX NX",
            "EX",
            "EX 1 PX 1",
            "KEEPTTL EX 1",
            "EX 1 KEEPTTL",
            "EX 1 EXAT 1",
            "PERSIST",
            "FOO",
            "NX FOO",
            "GET EX",
            "KEEPTTL PXAT",
        ] {
            fixture.check(&[(&format!("SET k v {options}"), "-ERR syntax error")]);
        }
        for options in ["NX", "GET", "KEEPTTL", "PERSIST EX 1", "EX 1 PERSIST", "EX", "PX 1 EX 1"] {
            fixture.check(&[(&format!("GETEX k {options}"), "-ERR syntax error")]);
        }
        fixture.check(&[("EXISTS k", ":0")]);
    }

    #[test]
    fn repeated_options_are_not_an_error() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("SET k v EX 10 EX 20", "+OK"),
            ("TTL k", ":20"),
            ("SET k v KEEPTTL KEEPTTL XX xx", "+OK"),
            ("TTL k", ":20"),
        ]);
    }

    #[test]
    fn ttls() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("SET k v EX 10", "+OK"),
            ("PTTL k", ":10000"),
            ("SET k v PX 1500", "+OK"),
            ("PTTL k", ":1500"),
            ("TTL k", ":2"),
            ("SET k w KEEPTTL", "+OK"),
            ("PTTL k", ":1500"),
            ("SET k w", "+OK"),
            ("TTL k", ":-1"),
            ("SETEX k 10 v", "+OK"),
            ("TTL k", ":10"),
            ("PSETEX k 2500 v", "+OK"),
            ("PTTL k", ":2500"),
            ("GETSET k x", "$1|v"),
            ("TTL k", ":-1"),
            ("SET k v PXAT 9223372036854775807", "+OK"),
            ("PEXPIRETIME k", ":9223372036854775807"),
            ("SET k v EXAT 1", "+OK"),
            ("EXISTS k", ":0"),
            ("DBSIZE", ":0"),
        ]);
    }

    #[test]
    fn invalid_expiry_times() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("SET k v EX 0", EXPIRE_SET),
            ("SET k v PX -1", EXPIRE_SET),
            ("SET k v EX 9223372036854775807", EXPIRE_SET),
            ("SET k v PX 9223372036854775807", EXPIRE_SET),
            ("SET k v EX 1.5", "-ERR value is not an integer or out of range"),
            ("SETEX k 0 v", "-ERR invalid expire time in 'setex' command"),
            ("PSETEX k -1 v", "-ERR invalid expire time in 'psetex' command"),
            ("EXISTS k", ":0"),
            ("GETEX k EX 0", "$-1"),
            ("SET k v", "+OK"),
            ("GETEX k EX 0", EXPIRE_GETEX),
            ("GETEX k EX x", "-ERR value is not an integer or out of range"),
        ]);
    }

    #[test]
    fn getex_changes_only_the_ttl() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("SET k 5", "+OK"),
            ("GETEX k", "$1|5"),
            ("TTL k", ":-1"),
            ("GETEX k EX 10", "$1|5"),
            ("TTL k", ":10"),
            ("GETEX k", "$1|5"),
            ("TTL k", ":10"),
            ("GETEX k PERSIST", "$1|5"),
            ("TTL k", ":-1"),
            ("GETEX k PERSIST", "$1|5"),
            ("OBJECT ENCODING k", "$3|int"),
            ("GETEX k PXAT 1", "$1|5"),
            ("EXISTS k", ":0"),
        ]);
    }

    #[test]
    fn expired_keys_are_absent() {
        let mut fixture = TestEngine::new();
        fixture.check(&[("SET k old PX 10", "+OK"), ("SET kept old PX 10", "+OK")]);
        fixture.advance_ms(10);
        fixture.check(&[
            ("SET k new XX", "$-1"),
            ("SET k new GET", "$-1"),
            ("TTL k", ":-1"),
            ("SET kept new KEEPTTL", "+OK"),
            ("TTL kept", ":-1"),
        ]);
        fixture.check(&[("SET k old PX 10", "+OK")]);
        fixture.advance_ms(10);
        fixture.check(&[("GETDEL k", "$-1"), ("DBSIZE", ":1")]);
    }
}
