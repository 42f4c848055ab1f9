//! Finds the keys among a request's arguments, using the command's key specifications.

use super::spec::{ArgCondition, Begin, ByOption, DataFlow, Find, KeyFlags, KeySpec, Spec};
use crate::number::parse_u64;
use crate::op::OpRef;
use crate::resp::Argv;

/// Returns the positions of the keys in `argv`, in the order of `spec`'s key specifications. Skips
/// positions beyond the end of `argv`.
pub fn keys_of<'a>(spec: &'static Spec, argv: Argv<'a>) -> impl Iterator<Item = usize> + use<'a> {
    keys_and_flags(spec, argv).map(|(position, _)| position)
}

/// Returns the key of a command that always takes exactly one. Much faster than [`keys_of`].
#[inline]
#[must_use]
pub fn only_key<'a>(spec: &Spec, argv: Argv<'a>) -> Option<&'a [u8]> {
    match spec.keys {
        [KeySpec { begin: Begin::Index(at), find: Find::Range { last: 0, .. }, .. }] => {
            argv.get((*at).into())
        }
        _ => None,
    }
}

/// Returns the keys whose values a command would copy between shards, besides those that SORT looks up.
pub fn copied_keys<'a>(op: &OpRef<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let (spec, argv) = (op.command.spec(), op.argv());
    let count = match spec.data_flow {
        Some(DataFlow::Compute | DataFlow::Store) => usize::MAX,
        Some(DataFlow::Value) => 1,
        _ => 0,
    };
    let read = keys_and_flags(spec, argv).filter(|(_, it)| !it.contains(KeyFlags::OW));
    read.filter_map(move |(at, _)| argv.get(at)).take(count)
}

/// Like [`keys_of`], with each key's access flags.
pub fn keys_and_flags<'a>(
    spec: &'static Spec,
    argv: Argv<'a>,
) -> impl Iterator<Item = (usize, KeyFlags)> + use<'a> {
    spec.keys.iter().flat_map(move |keys| {
        let flags = actual_flags(keys, argv);
        let found = positions(keys, argv).into_iter().flatten().chain(destination(keys, argv));
        let found = found.filter(move |at| !argv[*at].is_empty() || !is_replaced(spec, keys, argv));
        found.map(move |position| (position, flags))
    })
}

/// Whether an empty key argument is a placeholder for keys after an option, as in MIGRATE ... KEYS.
#[cold]
fn is_replaced(spec: &Spec, keys: &KeySpec, argv: Argv<'_>) -> bool {
    let is_given = |other: &KeySpec| {
        matches!(other.begin, Begin::Keyword { .. }) && begin(other.begin, argv).is_some()
    };
    matches!(keys.begin, Begin::Index(_)) && spec.keys.iter().any(is_given)
}

/// Whether the request has all keys that its row requires. A `numkeys` argument may be zero or too
/// large.
#[must_use]
pub fn has_all_keys(spec: &'static Spec, argv: Argv<'_>) -> bool {
    // Keys introduced by an option, such as GEORADIUS's STORE or MIGRATE's KEYS, are not required.
    let is_optional = |keys: &KeySpec| match keys.begin {
        Begin::GeoStore { .. } => true,
        Begin::Keyword { .. } => spec.keys.len() > 1,
        _ => false,
    };
    let mut named =
        spec.keys.iter().filter(|keys| keys.find != Find::Unknown && !is_optional(keys));
    named.all(|keys| {
        span(keys, argv).is_some_and(|(first, last, _)| first <= last && last < argv.len())
    })
}

/// Returns the position of the STORE destination. If the option is repeated, the last one wins.
fn destination(keys: &KeySpec, argv: Argv<'_>) -> Option<usize> {
    match keys.begin {
        Begin::SortStore => sort_destination(argv),
        Begin::GeoStore { word, from } => geo_destination(word, from, argv),
        Begin::Index(_) | Begin::Keyword { .. } | Begin::Unknown => None,
    }
}

/// Returns the position after the last STORE or STOREDIST, if that option is `word`.
fn geo_destination(word: &str, from: u16, argv: Argv<'_>) -> Option<usize> {
    let is = |at: usize, word: &str| argv[at].eq_ignore_ascii_case(word.as_bytes());
    let (mut found, mut at) = (None, usize::from(from));
    while at + 1 < argv.len() {
        if is(at, "STORE") || is(at, "STOREDIST") {
            found = is(at, word).then_some(at + 1);
            at += 1;
        }
        at += 1;
    }
    found
}

/// Finds SORT's destination. STORE may appear anywhere, even as another option's value.
fn sort_destination(argv: Argv<'_>) -> Option<usize> {
    let is = |at: usize, word: &str| argv[at].eq_ignore_ascii_case(word.as_bytes());
    let (mut found, mut at) = (None, 2);
    while at < argv.len() {
        at += match at {
            at if is(at, "LIMIT") => 3,
            at if is(at, "GET") || is(at, "BY") => 2,
            at if is(at, "STORE") && at + 1 < argv.len() => {
                found = Some(at + 1);
                2
            }
            _ => 1,
        };
    }
    found
}

/// Returns a key's flags for the given arguments.
fn actual_flags(keys: &KeySpec, argv: Argv<'_>) -> KeyFlags {
    let Some(ByOption { cases, otherwise }) = keys.by_option else { return keys.flags };
    let found = cases.iter().find(|(when, _)| condition_holds(*when, argv));
    found.map_or(otherwise, |(_, flags)| *flags)
}

fn condition_holds(when: ArgCondition, argv: Argv<'_>) -> bool {
    let is = |arg: &[u8], word: &str| arg.eq_ignore_ascii_case(word.as_bytes());
    match when {
        ArgCondition::Given { option, from } => {
            argv.iter().skip(from.into()).any(|arg| is(arg, option))
        }
        ArgCondition::Only { words, from } => {
            let mut at = usize::from(from);
            while let Some(arg) = argv.get(at) {
                let known = words.iter().find(|(word, _)| is(arg, word));
                let Some((_, arguments)) = known else { return false };
                at += 1 + usize::from(*arguments);
            }
            at == argv.len().max(from.into())
        }
    }
}

/// Returns the legacy first key, last key and step of COMMAND INFO: the combined span of the
/// fixed-position ranges, or zeros if there are none.
#[must_use]
pub fn first_last_step(specs: &[KeySpec]) -> (i64, i64, i64) {
    let ranges = specs.iter().filter_map(|spec| match (spec.begin, spec.find) {
        (Begin::Index(first), Find::Range { last, step, .. }) => {
            let last = if last >= 0 { i64::from(first) + i64::from(last) } else { last.into() };
            Some((i64::from(first), last, i64::from(step)))
        }
        _ => None,
    });
    // Pick the later position. Negative positions count from the end, so they win over positive
    // ones.
    let further = |a: i64, b: i64| if a < 0 || b < 0 { a.min(b) } else { a.max(b) };
    ranges.reduce(|a, b| (a.0.min(b.0), further(a.1, b.1), a.2)).unwrap_or_default()
}

/// Returns the key positions of one specification, or `None` if it does not apply. Positions beyond
/// `argv` are omitted: the command itself reports a bad count.
fn positions(keys: &KeySpec, argv: Argv<'_>) -> Option<impl Iterator<Item = usize> + use<>> {
    let (first, last, step) = span(keys, argv)?;
    let end = last.checked_add(1)?.min(argv.len());
    Some((first..end).step_by(usize::from(step).max(1)))
}

/// Returns the first position, last position and step of a key specification, as the request
/// declares them.
fn span(keys: &KeySpec, argv: Argv<'_>) -> Option<(usize, usize, u16)> {
    let start = begin(keys.begin, argv)?;
    match keys.find {
        Find::Range { last, step, limit } => {
            Some((start, range_end(start, last, limit, argv.len())?, step))
        }
        Find::Count { count, first, step } => {
            let count = parse_u64(argv.get(start + usize::from(count))?)?;
            let first = start + usize::from(first);
            let span = usize::try_from(count).ok()?.checked_sub(1)?.checked_mul(step.into())?;
            Some((first, first.checked_add(span)?, step))
        }
        Find::Unknown => None,
    }
}

fn begin(begin: Begin, argv: Argv<'_>) -> Option<usize> {
    match begin {
        Begin::Index(index) => Some(index.into()),
        Begin::Keyword { word, first, others, .. } => {
            let mut at = usize::from(first);
            loop {
                let is = |word: &str| {
                    argv.get(at).unwrap_or_default().eq_ignore_ascii_case(word.as_bytes())
                };
                if is(word) {
                    return Some(at + 1);
                }
                let (_, arguments) = others.iter().find(|(other, _)| is(other))?;
                at += 1 + usize::from(*arguments);
            }
        }
        Begin::SortStore | Begin::GeoStore { .. } | Begin::Unknown => None,
    }
}

/// Returns the position of a range's last key. A negative `last` counts from the end; with -1, the
/// keys are the first 1/`limit` of the remaining arguments.
fn range_end(start: usize, last: i16, limit: u16, argc: usize) -> Option<usize> {
    if let Ok(last) = usize::try_from(last) {
        return Some(start + last);
    }
    let left = argc.checked_sub(start)?;
    if limit > 1 && last == -1 {
        return (start + left / usize::from(limit)).checked_sub(1);
    }
    argc.checked_sub(last.unsigned_abs().into())
}

#[cfg(test)]
mod tests {
    use super::super::{lookup, resolve};
    use super::*;

    fn keys(words: &[&str]) -> Vec<usize> {
        let args: Vec<&[u8]> = words.iter().map(|w| w.as_bytes()).collect();
        let argv = Argv::from(&args[..]);
        keys_of(resolve(argv).unwrap(), argv).collect()
    }

    #[test]
    fn rows_find_their_keys() {
        let rows: [(&[&str], &[usize]); 28] = [
            (&["eval", "s", "18446744073709551613", "a"], &[]),
            (&["get", "a"], &[1]),
            (&["mget", "a", "b", "c"], &[1, 2, 3]),
            (&["mset", "a", "1", "b", "2"], &[1, 3]),
            (&["lcs", "a", "b", "len"], &[1, 2]),
            (&["rename", "a", "b"], &[1, 2]),
            (&["copy", "a", "b", "replace"], &[1, 2]),
            (&["object", "encoding", "k"], &[2]),
            (&["memory", "usage", "k", "samples", "0"], &[2]),
            (&["ping"], &[]),
            (&["sort", "l", "store", "d"], &[1, 3]),
            (&["sort", "l", "get", "store", "limit", "store", "x", "store", "d"], &[1, 8]),
            (&["sort", "l", "store"], &[1]),
            (&["sort_ro", "l", "by", "w_*"], &[1]),
            (&["georadius", "g", "1", "2", "3", "m"], &[1]),
            (&["georadius", "g", "1", "2", "3", "m", "storedist", "d"], &[1, 7]),
            (&["georadius", "g", "1", "2", "3", "m", "store", "a", "asc", "store", "b"], &[1, 10]),
            (&["georadius", "g", "1", "2", "3", "m", "store", "storedist", "store"], &[1, 7]),
            (&["georadiusbymember", "g", "store", "3", "m", "store", "d"], &[1, 6]),
            (&["geosearchstore", "d", "g", "frommember", "m", "byradius", "1", "m"], &[1, 2]),
            (&["xread", "count", "2", "streams", "streams", "0"], &[4]),
            (&["xreadgroup", "count", "1", "group", "g", "streams", "streams", "k", ">"], &[7]),
            (&["migrate", "h", "7", "k", "0", "5", "copy"], &[3]),
            (&["migrate", "h", "7", "", "0", "5"], &[3]),
            (&["migrate", "h", "7", "", "0", "5", "keys", "hid", "keys", "app"], &[7, 8, 9]),
            (&["migrate", "h", "7", "", "0", "5", "auth", "keys", "keys", "hid"], &[9]),
            (
                &["migrate", "h", "7", "", "0", "5", "auth2", "u", "keys", "replace", "keys", "a"],
                &[11],
            ),
            (&["migrate", "h", "7", "k", "0", "5", "auth", "keys"], &[3]),
        ];
        for (words, wanted) in rows {
            assert_eq!(keys(words), wanted, "{words:?}");
        }
    }

    fn of(begin: Begin, find: Find, words: &[&str]) -> Vec<usize> {
        let args: Vec<&[u8]> = words.iter().map(|w| w.as_bytes()).collect();
        let spec = KeySpec { begin, find, ..KeySpec::unknown(KeyFlags::RO) };
        positions(&spec, Argv::from(&args[..])).into_iter().flatten().collect()
    }

    #[test]
    fn counted_keys_are_bounded_by_the_arguments() {
        let find = Find::Count { count: 0, first: 1, step: 1 };
        let eval = Begin::Index(2);
        assert_eq!(of(eval, find, &["eval", "body", "2", "a", "b", "x"]), [3, 4]);
        assert_eq!(of(eval, find, &["eval", "body", "0", "x"]), [0; 0]);
        assert_eq!(of(eval, find, &["eval", "body", "9", "a"]), [3]);
        assert_eq!(of(eval, find, &["eval", "body", "-1", "a"]), [0; 0]);
        assert_eq!(of(eval, find, &["eval", "body", "18446744073709551615", "a"]), [0; 0]);
        assert_eq!(of(eval, find, &["eval"]), [0; 0]);
    }

    #[test]
    fn keys_follow_their_keyword() {
        let half = Find::Range { last: -1, step: 1, limit: 2 };
        let others = &[("COUNT", 1), ("GROUP", 2)];
        let streams = Begin::Keyword { word: "STREAMS", from: 1, first: 1, others };
        assert_eq!(
            of(streams, half, &["xread", "count", "2", "streams", "a", "b", "0", "0"]),
            [4, 5]
        );
        assert_eq!(of(streams, half, &["xread", "count", "2"]), [0; 0]);
        let all = Find::Range { last: -1, step: 1, limit: 0 };
        let others = &[("AUTH", 1)];
        let keys = Begin::Keyword { word: "KEYS", from: -2, first: 2, others };
        assert_eq!(of(keys, all, &["migrate", "", "KEYS", "a", "b"]), [3, 4]);
        assert_eq!(of(keys, all, &["migrate"]), [0; 0]);
    }

    #[test]
    fn flags_come_with_the_keys() {
        let args: [&[u8]; 3] = [b"copy", b"a", b"b"];
        let spec = lookup(b"copy").unwrap();
        let found: Vec<_> = keys_and_flags(spec, Argv::from(&args)).collect();
        assert_eq!(found[0], (1, KeyFlags::RO.or(KeyFlags::ACCESS)));
        assert_eq!(found[1], (2, KeyFlags::OW.or(KeyFlags::UPDATE)));
        let args: [&[u8]; 4] = [b"set", b"k", b"v", b"get"];
        let spec = lookup(b"set").unwrap();
        let flags = |argv| keys_and_flags(spec, argv).next().unwrap().1;
        assert!(flags(Argv::from(&args)).contains(KeyFlags::RW));
        assert!(flags(Argv::from(&args[..3])).contains(KeyFlags::OW));
        let spec = lookup(b"bitfield").unwrap();
        for (words, reads) in [
            ("bitfield k", true),
            ("bitfield k GET u8 0 overflow fail get u8 1", true),
            ("bitfield k get u8 0 set u8 0 1", false),
            ("bitfield k get u8", false),
        ] {
            let args: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
            let (_, flags) = keys_and_flags(spec, Argv::from(&args[..])).next().unwrap();
            assert_eq!(flags.contains(KeyFlags::RO), reads, "{words}");
        }
    }

    #[test]
    fn legacy_key_ranges_are_derived_from_key_specs() {
        let span = |name: &[u8]| first_last_step(lookup(name).unwrap().keys);
        assert_eq!(span(b"get"), (1, 1, 1));
        assert_eq!(span(b"mset"), (1, -1, 2));
        assert_eq!(span(b"rename"), (1, 2, 1));
        assert_eq!(span(b"ping"), (0, 0, 0));
    }
}
