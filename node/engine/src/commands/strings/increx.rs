//! INCREX: increments a number, with optional bounds and TTL.

use cairn_protocol::WireError;
use cairn_protocol::command::{Args, CommandId};
use cairn_protocol::number::{IntText, parse_i64};
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Encoding, Key};

use super::counter::float;
use super::set::take_time;
use crate::base::expiry::{ExpiryFormat, has_passed};
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::WriteContext;
use crate::observe::events::EventName;
use crate::values::long_double::LongDouble;
use crate::values::string;

#[derive(Clone, Copy)]
enum Increment {
    Int(i64),
    Float(LongDouble),
}

/// The options of INCREX. Each may be given once.
#[derive(Default)]
struct Options<'a> {
    by: Option<Increment>,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    /// SATURATE: clamp an out-of-bounds result instead of skipping the increment.
    saturates: bool,
    expire: Option<(ExpiryFormat, &'a [u8])>,
    persists: bool,
    /// ENX: set a TTL only if the key has none.
    keeps_existing_ttl: bool,
}

impl<'a> Options<'a> {
    fn parse(mut args: Args<'a>) -> Outcome<Options<'a>> {
        let mut options = Options::default();
        while !args.is_empty() {
            if !(options.take_increment(&mut args)?
                || take_value(&mut options.lower, "LBOUND", &mut args)
                || take_value(&mut options.upper, "UBOUND", &mut args)
                || take_word(&mut options.saturates, "SATURATE", &mut args)
                || take_word(&mut options.keeps_existing_ttl, "ENX", &mut args)
                || options.expire.is_none()
                    && take_word(&mut options.persists, "PERSIST", &mut args)
                || options.take_expire(&mut args))
            {
                return Err(WireError::Syntax.into());
            }
        }
        if options.persists && options.keeps_existing_ttl {
            return Err(WireError::Syntax.into());
        }
        Ok(options)
    }

    fn take_increment(&mut self, args: &mut Args<'a>) -> Outcome<bool> {
        if self.by.is_some() {
            return Ok(false);
        }
        if let Some(text) = args.keyword_with_value("BYINT") {
            let increment = parse_i64(text);
            let error = Failure::reply("ERR Increment is not an integer or out of range");
            self.by = Some(Increment::Int(increment.ok_or(error)?));
        } else if let Some(text) = args.keyword_with_value("BYFLOAT") {
            let error = Failure::reply("ERR Increment is not a valid float");
            self.by = Some(Increment::Float(match LongDouble::parse(text).ok_or(error)? {
                LongDouble::Infinite { .. } => {
                    return Err(Failure::reply("ERR BYFLOAT increment cannot be Infinity"));
                }
                increment => increment,
            }));
        }
        Ok(self.by.is_some())
    }

    fn take_expire(&mut self, args: &mut Args<'a>) -> bool {
        if self.expire.is_some() || self.persists {
            return false;
        }
        self.expire = take_time(args);
        self.expire.is_some()
    }

    /// Parses LBOUND and UBOUND, which default to `min` and `greatest`.
    fn bounds<T>(
        &self,
        parse: fn(&[u8]) -> Option<T>,
        (min, greatest): (T, T),
        mistakes: [&'static str; 2],
    ) -> Outcome<(T, T)> {
        let [lower, upper] = mistakes.map(Failure::reply);
        let lower = self.lower.map_or(Ok(min), |text| parse(text).ok_or(lower))?;
        let upper = self.upper.map_or(Ok(greatest), |text| parse(text).ok_or(upper))?;
        Ok((lower, upper))
    }

    /// Checks that the bounds are ordered and ENX is valid, then returns the expiry time.
    fn expiry_time(&self, is_bounded: bool, now_ms: u64) -> Outcome<Option<u64>> {
        if !is_bounded {
            return Err(Failure::reply("ERR LBOUND can't be greater than UBOUND"));
        }
        if self.keeps_existing_ttl && self.expire.is_none() {
            return Err(Failure::reply("ERR ENX flag requires an expiration"));
        }
        let name = CommandId::IncrEx.spec().name;
        let deadline = |(time, text): (ExpiryFormat, _)| time.parse_positive(text, now_ms, name);
        self.expire.map(deadline).transpose()
    }
}

fn take_value<'a>(into: &mut Option<&'a [u8]>, word: &str, args: &mut Args<'a>) -> bool {
    if into.is_some() {
        return false;
    }
    *into = args.keyword_with_value(word);
    into.is_some()
}

fn take_word(into: &mut bool, word: &str, args: &mut Args<'_>) -> bool {
    let found = !*into && args.keyword(word);
    *into |= found;
    found
}

/// INCREX key [BYINT integer | BYFLOAT float] [LBOUND bound] [UBOUND bound] [SATURATE]
/// [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] [ENX]
pub(crate) fn increx(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let options = Options::parse(Args::new(argv, 2))?;
    let key = cx.key(&argv[1]);
    w.array(2);
    match options.by.unwrap_or(Increment::Int(1)) {
        Increment::Int(increment) => add_int(cx, &key, increment, &options, w),
        Increment::Float(increment) => add_float(cx, &key, increment, &options, w),
    }
}

fn add_int(
    cx: &mut WriteContext<'_>,
    key: &Key<'_>,
    increment: i64,
    options: &Options<'_>,
    w: &mut Writer<'_>,
) -> Outcome {
    let (lower, upper) = options.bounds(
        parse_i64,
        (i64::MIN, i64::MAX),
        [
            "ERR LBOUND is not an integer or out of range",
            "ERR UBOUND is not an integer or out of range",
        ],
    )?;
    let deadline = options.expiry_time(lower <= upper, cx.now_ms)?;
    let found = cx.find(key, |record| {
        string::require(record)?;
        Ok((string::integer(record)?, record.deadline_ms()))
    })?;
    let (old, old_deadline) = found.unwrap_or_default();
    let sum = i128::from(old) + i128::from(increment);
    let within = sum.clamp(lower.into(), upper.into());
    if within != sum && !options.saturates {
        w.int(old);
        w.int(0);
        return Ok(());
    }
    // The cast is lossless, because `within` was clamped to `i64` bounds.
    let new = within as i64;
    let applied = new.checked_sub(old);
    let applied = applied.ok_or(Failure::reply("ERR applied increment would overflow"))?;
    put(
        cx,
        key,
        (IntText::signed(new).as_bytes(), Encoding::Int),
        old_deadline,
        deadline,
        options,
    )?;
    w.int(new);
    w.int(applied);
    Ok(())
}

fn add_float(
    cx: &mut WriteContext<'_>,
    key: &Key<'_>,
    increment: LongDouble,
    options: &Options<'_>,
    w: &mut Writer<'_>,
) -> Outcome {
    let greatest = LongDouble::MAX;
    let (lower, upper) = options.bounds(
        LongDouble::parse,
        (greatest.negated(), greatest),
        ["ERR LBOUND is not a valid float", "ERR UBOUND is not a valid float"],
    )?;
    let deadline = options.expiry_time(lower.compare(upper).is_le(), cx.now_ms)?;
    let found = cx.find(key, |record| {
        string::require(record)?;
        Ok((float(record)?, record.deadline_ms()))
    })?;
    let (old, old_deadline) = found.unwrap_or((LongDouble::from_i64(0), None));
    if let LongDouble::Infinite { .. } = old {
        return Err(Failure::reply("ERR value cannot be Infinity"));
    }
    // An overflowing sum is out of bounds, even if they are infinite.
    let sum = old.add(increment);
    let is_below = |sum: LongDouble| sum.compare(lower).is_lt();
    let is_above = |sum: LongDouble| sum.compare(upper).is_gt();
    let new = match sum {
        Some(sum) if is_below(sum) => Err(lower),
        Some(sum) if is_above(sum) => Err(upper),
        Some(sum) => Ok(sum),
        None if increment.is_negative() => Err(lower),
        None => Err(upper),
    };
    let new = match new {
        Ok(sum) => sum,
        Err(bound) if options.saturates => bound,
        Err(_) => {
            w.double_as(&old.to_human());
            w.double_as(b"0");
            return Ok(());
        }
    };
    let applied = new.add(old.negated());
    let applied = applied.ok_or(Failure::reply("ERR applied increment would be Infinity"))?;
    cx.set_event(EventName::INCRBYFLOAT);
    let text = new.to_human();
    put(cx, key, (&text, string::text_encoding(&text)), old_deadline, deadline, options)?;
    w.double_as(&text);
    w.double_as(&applied.to_human());
    Ok(())
}

/// Stores the number, and emits events for TTL changes.
fn put(
    cx: &mut WriteContext<'_>,
    key: &Key<'_>,
    (text, encoding): (&[u8], Encoding),
    old_deadline: Option<u64>,
    new_deadline: Option<u64>,
    options: &Options<'_>,
) -> Outcome {
    let expires = new_deadline.is_some() && !(options.keeps_existing_ttl && old_deadline.is_some());
    let deadline = match (expires, options.persists) {
        (true, _) => new_deadline,
        (_, true) => None,
        _ => old_deadline,
    };
    if has_passed(deadline, cx.now_ms) {
        cx.remove(key)?;
        return Ok(());
    }
    cx.put_string(key, text, encoding, deadline)?;
    if expires {
        cx.emit_event(&EventName::EXPIRE, key);
    } else if options.persists && old_deadline.is_some() {
        cx.emit_event(&EventName::PERSIST, key);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use cairn_protocol::resp::Proto;

    use crate::commands::test::TestEngine;

    const SYNTAX: &str = "-ERR syntax error";

    #[test]
    fn integers_stay_within_their_bounds() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("INCREX k", "*2|:1|:1"),
            ("INCREX k BYINT 9", "*2|:10|:9"),
            ("INCREX k UBOUND 11", "*2|:11|:1"),
            ("INCREX k UBOUND 11", "*2|:11|:0"),
            ("INCREX k BYINT -1 UBOUND 5", "*2|:11|:0"),
            ("INCREX k UBOUND 5 SATURATE", "*2|:5|:-6"),
            ("INCREX k BYINT -20 LBOUND 0", "*2|:5|:0"),
            ("INCREX k BYINT -20 LBOUND 0 SATURATE", "*2|:0|:-5"),
            ("OBJECT ENCODING k", "$3|int"),
            ("INCREX new UBOUND -1", "*2|:0|:0"),
            ("EXISTS new", ":0"),
            ("INCREX new UBOUND 0 SATURATE", "*2|:0|:0"),
            ("EXISTS new", ":1"),
            ("SET k 9223372036854775807", "+OK"),
            ("INCREX k", "*2|:9223372036854775807|:0"),
            ("INCREX k SATURATE", "*2|:9223372036854775807|:0"),
            (
                "INCREX k UBOUND -9223372036854775808 SATURATE",
                "-ERR applied increment would overflow",
            ),
            ("INCREX k UBOUND -1 SATURATE", "*2|:-1|:-9223372036854775808"),
        ]);
    }

    #[test]
    fn floats_stay_within_their_bounds() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("SET f 10.5", "+OK"),
            ("INCREX f BYFLOAT 0.1", "*2|$4|10.6|$3|0.1"),
            ("INCREX f BYFLOAT 5 UBOUND 12", "*2|$4|10.6|$1|0"),
            ("INCREX f BYFLOAT 5 UBOUND 12 SATURATE", "*2|$2|12|$3|1.4"),
            ("OBJECT ENCODING f", "$6|embstr"),
            ("INCREX f BYFLOAT -5 LBOUND 11.25 SATURATE", "*2|$5|11.25|$5|-0.75"),
            ("INCREX f BYFLOAT -5 LBOUND -inf UBOUND inf", "*2|$4|6.25|$2|-5"),
            ("SET f -1", "+OK"),
            ("INCREX f BYFLOAT 1", "*2|$1|0|$1|1"),
            ("SET f 1e4932", "+OK"),
            (
                "INCREX f BYFLOAT 1e4932 UBOUND inf SATURATE",
                "-ERR applied increment would be Infinity",
            ),
            ("SET f inf", "+OK"),
            ("INCREX f BYFLOAT 1", "-ERR value cannot be Infinity"),
            ("SET f 1e4932", "+OK"),
            ("STRLEN f", ":6"),
        ]);
        // Saturates at the largest long double, which is printed in full.
        fixture.run(&[b"INCREX", b"f", b"BYFLOAT", b"1e4932", b"SATURATE"]);
        fixture.check(&[("STRLEN f", ":4933"), ("GETRANGE f 0 9", "$10|1189731495")]);
        fixture.set_proto(Proto::Resp3);
        fixture.check(&[("SET f 1", "+OK"), ("INCREX f BYFLOAT 1.5", "*2|,2.5|,1.5")]);
    }

    #[test]
    fn ttls_are_set_kept_and_cleared() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("INCREX k EX 10", "*2|:1|:1"),
            ("TTL k", ":10"),
            ("INCREX k", "*2|:2|:1"),
            ("INCREX k EX 100 ENX", "*2|:3|:1"),
            ("TTL k", ":10"),
            ("INCREX k EX 100 UBOUND 0", "*2|:3|:0"),
            ("TTL k", ":10"),
            ("INCREX k PERSIST", "*2|:4|:1"),
            ("TTL k", ":-1"),
            ("INCREX k ENX PX 5000", "*2|:5|:1"),
            ("PTTL k", ":5000"),
            ("INCREX k EXAT 1", "*2|:6|:1"),
            ("EXISTS k", ":0"),
            ("INCREX k EXAT 1", "*2|:1|:1"),
            ("DBSIZE", ":0"),
        ]);
    }

    #[test]
    fn error_precedence_matches_redis() {
        let mut fixture = TestEngine::new();
        fixture.check(&[("RPUSH l a", ":1"), ("SET s abc", "+OK")]);
        for options in [
            "BYINT",
            "BYINT 5 BYINT 6",
            "BYINT 5 BYFLOAT x",
            "SATURATE SATURATE",
            "LBOUND 1 LBOUND 2",
            "UBOUND",
            "EX 1 EX 2",
            "EX 1 PX 2",
            "EX 1 PERSIST",
            "PERSIST EX 1",
            "PERSIST ENX",
            "ENX ENX EX 1",
            "KEEPTTL",
            "FOO",
        ] {
            fixture.check(&[(&format!("INCREX l {options}"), SYNTAX)]);
        }
        let crossed = "-ERR LBOUND can't be greater than UBOUND";
        for (options, wanted) in [
            ("BYINT x FOO", "-ERR Increment is not an integer or out of range"),
            ("BYFLOAT nan FOO", "-ERR Increment is not a valid float"),
            ("BYFLOAT inf LBOUND x", "-ERR BYFLOAT increment cannot be Infinity"),
            ("ENX UBOUND y LBOUND x", "-ERR LBOUND is not an integer or out of range"),
            ("UBOUND 1.5", "-ERR UBOUND is not an integer or out of range"),
            ("BYFLOAT 1 UBOUND nan", "-ERR UBOUND is not a valid float"),
            ("ENX LBOUND 5 UBOUND 3", crossed),
            ("BYFLOAT 1 LBOUND inf", crossed),
            ("ENX", "-ERR ENX flag requires an expiration"),
            ("EX 0", "-ERR invalid expire time in 'increx' command"),
            ("EX x", "-ERR value is not an integer or out of range"),
            ("BYINT 1", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ] {
            fixture.check(&[(&format!("INCREX l {options}"), wanted)]);
        }
        fixture.check(&[
            ("INCREX s", "-ERR value is not an integer or out of range"),
            ("INCREX s BYFLOAT 1", "-ERR value is not a valid float"),
        ]);
    }
}
