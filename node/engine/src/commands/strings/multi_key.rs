//! MGET, MSET, MSETNX and MSETEX.

use cairn_protocol::WireError;
use cairn_protocol::command::{Args, CommandId};
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Store, Type};

use super::set::{OptionSyntax, Options};
use crate::base::expiry::has_passed;
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::prefetch::{PREFETCH_WINDOW, Prefetch};
use crate::keyspace::{ReadContext, Touch, WriteContext};
use crate::observe::events::EventName;
use crate::values::string;

/// MGET key [key ...]
pub(crate) fn mget(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    cx.check_element_budget(argv.len() as u64)?;
    w.array(argv.len() - 1);
    let mut names = (1..argv.len()).map(|position| &argv[position]).peekable();
    while names.peek().is_some() {
        let mut some = Prefetch::default();
        some.extend(names.by_ref().take(PREFETCH_WINDOW).map(|name| (cx.db, cx.view.key(name))));
        some.fetch(cx.view, cx.recency);
        for (_, key) in some.keys() {
            match cx.find_hashed(key, Touch::Use)? {
                Some(record) if record.ty() == Type::String => string::reply(&record, w)?,
                _ => w.null(),
            }
        }
    }
    Ok(())
}

/// MSET key value [key value ...]
pub(crate) fn mset(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    check_pairs(argv, CommandId::MSet)?;
    set_pairs(cx, argv, pairs(argv), Lifetime::Persistent)?;
    w.ok();
    Ok(())
}

/// MSETNX key value [key value ...]
pub(crate) fn msetnx(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    check_pairs(argv, CommandId::MSetNx)?;
    let proceed = existence_matches(cx, argv, pairs(argv), false)?;
    if proceed {
        set_pairs(cx, argv, pairs(argv), Lifetime::Persistent)?;
    }
    w.int(proceed.into());
    Ok(())
}

/// MSETEX numkeys key value [key value ...] [NX | XX] [EX seconds | PX milliseconds |
/// EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]
pub(crate) fn msetex(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let count = parse_i64(&argv[1]).and_then(|count| usize::try_from(count).ok());
    let count = count.filter(|count| (1..=i32::MAX as usize).contains(count));
    let count = count.ok_or(Failure::reply("ERR invalid numkeys value"))?;
    let end = 2 + 2 * count;
    if end > argv.len() {
        return Err(Failure::reply("ERR wrong number of key-value pairs"));
    }
    let options = Options::parse(Args::new(argv, end), OptionSyntax::MSetEx)?;
    let lifetime = match options.expiry_time(cx.now_ms, CommandId::MSetEx)? {
        Some(deadline_ms) => Lifetime::Until(deadline_ms),
        None if options.keep_ttl => Lifetime::KeepTtl,
        None => Lifetime::Persistent,
    };
    let pairs = (2..end).step_by(2);
    let proceed = match options.only_if {
        None => true,
        Some(exist) => existence_matches(cx, argv, pairs.clone(), exist)?,
    };
    if proceed {
        set_pairs(cx, argv, pairs, lifetime)?;
    }
    w.int(proceed.into());
    Ok(())
}

/// Returns whether the keys at the given argument positions all exist or, if `exist` is false, are
/// all missing.
fn existence_matches(
    cx: &mut WriteContext<'_>,
    argv: Argv<'_>,
    mut keys: impl Iterator<Item = usize>,
    exist: bool,
) -> Outcome<bool> {
    keys.try_fold(true, |so_far, at| Ok(so_far && cx.exists(&cx.key(&argv[at]))? == exist))
}

fn check_pairs(argv: Argv<'_>, command: CommandId) -> Outcome {
    if argv.len() % 2 == 1 {
        Ok(())
    } else {
        Err(WireError::WrongArity(command.spec().name).into())
    }
}

/// The TTL to set.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lifetime {
    Persistent,
    /// An expiry time. If it is in the past, the keys are deleted.
    Until(u64),
    /// KEEPTTL.
    KeepTtl,
}

/// Returns the argument positions of the keys. Each key is followed by its value.
fn pairs(argv: Argv<'_>) -> impl ExactSizeIterator<Item = usize> + Clone {
    (1..argv.len()).step_by(2)
}

/// Sets the pairs atomically: all checks run before the first write.
fn set_pairs(
    cx: &mut WriteContext<'_>,
    argv: Argv<'_>,
    mut pairs: impl ExactSizeIterator<Item = usize> + Clone,
    lifetime: Lifetime,
) -> Outcome {
    pairs.clone().try_for_each(|at| cx.store.check_key("a key", &argv[at]))?;
    let bytes = pairs
        .clone()
        .map(|at| Store::cost(argv[at].len(), argv[at + 1].len() as u64))
        .fold(0u64, u64::saturating_add);
    cx.admit_values(bytes)?;
    while pairs.len() > 0 {
        let mut some = Prefetch::default();
        some.extend(pairs.clone().take(PREFETCH_WINDOW).map(|at| (cx.db, cx.key(&argv[at]))));
        some.fetch(cx.store.view(), cx.recency);
        for ((_, key), at) in some.keys().iter().zip(&mut pairs) {
            let deadline_ms = match lifetime {
                Lifetime::Persistent => None,
                Lifetime::Until(deadline_ms) => Some(deadline_ms),
                Lifetime::KeepTtl => cx.find(key, |record| Ok(record.deadline_ms()))?.flatten(),
            };
            cx.set_string(key, argv, at + 1, deadline_ms)?;
            if let Lifetime::Until(deadline_ms) = lifetime
                && !has_passed(Some(deadline_ms), cx.now_ms)
            {
                cx.emit_event(&EventName::EXPIRE, key);
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::commands::test::TestEngine;

    #[test]
    fn pairs_are_set_and_read_in_order() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("MSET a 1 b 2 a 3", "+OK"),
            ("MGET a b c a", "*4|$1|3|$1|2|$-1|$1|3"),
            ("OBJECT ENCODING a", "$3|int"),
            ("MSET a", "-ERR wrong number of arguments for 'mset' command"),
            ("MSET a 1 b", "-ERR wrong number of arguments for 'mset' command"),
            ("MSETNX a 1 b", "-ERR wrong number of arguments for 'msetnx' command"),
        ]);
    }

    #[test]
    fn mset_clears_ttls() {
        let mut fixture = TestEngine::new();
        fixture.check(&[("SET a 1 EX 10", "+OK"), ("MSET a 2", "+OK"), ("TTL a", ":-1")]);
    }

    #[test]
    fn msetnx_sets_all_or_none() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("MSETNX a 1 b 2", ":1"),
            ("MSETNX c 1 b 3", ":0"),
            ("MGET a b c", "*3|$1|1|$1|2|$-1"),
            ("MSETNX d 1 d 2", ":1"),
            ("GET d", "$1|2"),
            ("SET e x PX 5", "+OK"),
        ]);
        fixture.advance_ms(5);
        fixture.check(&[("MSETNX e 1 f 2", ":1"), ("MGET e f", "*2|$1|1|$1|2")]);
    }

    #[test]
    fn msetex_is_atomic_with_one_ttl() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("MSETEX 2 a 1 b 2", ":1"),
            ("MSETEX 2 c 1 b 3 NX", ":0"),
            ("MSETEX 2 c 1 b 3 XX", ":0"),
            ("MGET a b c", "*3|$1|1|$1|2|$-1"),
            ("MSETEX 2 a 3 b x XX EX 10", ":1"),
            ("TTL a", ":10"),
            ("TTL b", ":10"),
            ("OBJECT ENCODING a", "$3|int"),
            ("MSETEX 1 a 4 KEEPTTL", ":1"),
            ("TTL a", ":10"),
            ("MSETEX 1 a 4", ":1"),
            ("TTL a", ":-1"),
            ("MSETEX 2 d 1 d 2 PX 50 NX PX 60", ":1"),
            ("GET d", "$1|2"),
            ("PTTL d", ":60"),
            ("RPUSH l x", ":1"),
            ("MSETEX 2 l 1 a 2 XX EXAT 1", ":1"),
            ("EXISTS l a", ":0"),
        ]);
        fixture.advance_ms(60);
        fixture.check(&[("MSETEX 1 d 1 XX", ":0"), ("MSETEX 1 d 1 NX", ":1")]);
    }

    #[test]
    fn msetex_errors() {
        let mut fixture = TestEngine::new();
        let (count, pairs) = ("-ERR invalid numkeys value", "-ERR wrong number of key-value pairs");
        let syntax = "-ERR syntax error";
        fixture.check(&[
            ("MSETEX 0 a 1", count),
            ("MSETEX -1 a 1", count),
            ("MSETEX x a 1", count),
            ("MSETEX 2147483648 a 1", count),
            ("MSETEX 9223372036854775807 a 1", count),
            ("MSETEX 2147483647 a 1", pairs),
            ("MSETEX 2 a 1 b", pairs),
            ("MSETEX 1 a 1 b", syntax),
            ("MSETEX 1 a 1 NX XX", syntax),
            ("MSETEX 1 a 1 EX 10 PX 10", syntax),
            ("MSETEX 1 a 1 KEEPTTL EX 10", syntax),
            ("MSETEX 1 a 1 GET", syntax),
            ("MSETEX 1 a 1 IFEQ 1", syntax),
            ("MSETEX 1 a 1 PERSIST", syntax),
            ("MSETEX 1 a 1 XX EX 0", "-ERR invalid expire time in 'msetex' command"),
            ("MSETEX 1 a 1 EX x", "-ERR value is not an integer or out of range"),
            ("DBSIZE", ":0"),
        ]);
    }

    #[test]
    fn a_key_that_is_too_long_fails_all_of_the_pairs() {
        let mut fixture = TestEngine::new();
        let long = vec![b'k'; 4_000_001];
        for command in [&b"MSET"[..], b"MSETNX"] {
            let reply = fixture.run(&[command, b"a", b"1", &long, b"2"]);
            let wanted = b"-ERR a key of 4000001 bytes is longer than the 4000000 allowed\r\n";
            assert_eq!(reply.escape_ascii().to_string(), wanted.escape_ascii().to_string());
        }
        assert_eq!(fixture.run(&[b"GET", &long]), b"$-1\r\n");
        fixture.check(&[("DBSIZE", ":0")]);
    }

    #[test]
    fn a_full_store_takes_none_of_the_pairs() {
        let mut fixture = TestEngine::full_at(256 * 1024);
        let value = vec![b'x'; 100 * 1024];
        fixture.check(&[("SET a old", "+OK")]);
        let reply = fixture.run(&[b"MSET", b"a", &value, b"b", &value, b"c", &value]);
        assert_eq!(reply, b"-OOM command not allowed when used memory > 'maxmemory'.\r\n");
        fixture.check(&[("MGET a b c", "*3|$3|old|$-1|$-1"), ("MSET a 1 b 2", "+OK")]);
    }
}
