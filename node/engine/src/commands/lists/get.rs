//! Reading elements.

use cairn_protocol::WireError;
use cairn_protocol::command::Args;
use cairn_protocol::resp::{Argv, Writer};

use super::{int, parse_count, range};
use crate::base::failure::{Failure, Outcome};
use crate::commands::scan_options::parse_negatable;
use crate::keyspace::ReadContext;
use crate::values::list::{End, List};
use crate::values::string;

/// LLEN key
pub(crate) fn llen(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let list = cx.list(&argv[1])?;
    w.int(list.map_or(0, |list| list.len() as i64));
    Ok(())
}

/// LINDEX key index
pub(crate) fn lindex(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let Some(list) = cx.list(&argv[1])? else {
        w.null();
        return Ok(());
    };
    let Some(place) = list.resolve_index(int(&argv[2])?) else {
        w.null();
        return Ok(());
    };
    list.visit_at(place, &mut |_, element| string::reply_value(element, w).map(|()| false))
}

/// LRANGE key start stop
pub(crate) fn lrange(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (start, stop) = (int(&argv[2])?, int(&argv[3])?);
    let Some(list) = cx.list(&argv[1])? else {
        w.array(0);
        return Ok(());
    };
    let range = range(start, stop, list.len());
    let mut left = range.end - range.start;
    cx.check_element_budget(left)?;
    w.array(left as usize);
    if left == 0 {
        return Ok(());
    }
    list.walk(range.start, false, &mut |_, element| {
        left -= 1;
        string::reply_value(element, w).map(|()| left > 0)
    })
}

/// The arguments of LPOS.
struct LposQuery<'a> {
    element: &'a [u8],
    /// Matches to skip.
    skip: u64,
    reverse: bool,
    /// Matches to return, 0 for all. `None` returns one, without an array.
    count: Option<u64>,
    /// MAXLEN: elements to scan, 0 for all.
    max_len: u64,
}

/// LPOS key element [RANK rank] [COUNT num-matches] [MAXLEN len]
pub(crate) fn lpos(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let search = LposQuery::parse(argv)?;
    let matches = match cx.list(&argv[1])? {
        Some(list) => {
            let all = list.len();
            cx.check_element_budget(if search.max_len == 0 {
                all
            } else {
                search.max_len.min(all)
            })?;
            search.run(&list)?
        }
        None => Vec::new(),
    };
    match (search.count, matches.first()) {
        (Some(_), _) => {
            w.array(matches.len());
            matches.iter().for_each(|&place| w.int(place as i64));
        }
        (None, Some(&place)) => w.int(place as i64),
        (None, None) => w.null(),
    }
    Ok(())
}

impl LposQuery<'_> {
    fn parse(argv: Argv<'_>) -> Outcome<LposQuery<'_>> {
        let (mut rank, mut count_to, mut max_len) = (1, None, 0);
        let mut args = Args::new(argv, 2);
        let element = args.take()?;
        while !args.is_empty() {
            if let Some(text) = args.keyword_with_value("RANK") {
                rank = parse_negatable(text)?;
                if rank == 0 {
                    return Err(Failure::reply(
                        "ERR RANK can't be zero: use 1 to start from the first match, 2 from the \
                         second ... or use negative to start from the end of the list",
                    ));
                }
            } else if let Some(text) = args.keyword_with_value("COUNT") {
                count_to = Some(parse_count(text, 0, "ERR COUNT can't be negative")?);
            } else if let Some(text) = args.keyword_with_value("MAXLEN") {
                max_len = parse_count(text, 0, "ERR MAXLEN can't be negative")?;
            } else {
                return Err(WireError::Syntax.into());
            }
        }
        let (skip, reverse) = (rank.unsigned_abs() - 1, rank < 0);
        Ok(LposQuery { element, skip, reverse, count: count_to, max_len })
    }

    fn run(&self, list: &List<'_>) -> Outcome<Vec<u64>> {
        let max = match self.count {
            Some(0) => u64::MAX,
            count => count.unwrap_or(1),
        };
        let (mut matches, mut skipped) = (Vec::new(), 0);
        let end = if self.reverse { End::Right } else { End::Left };
        let count = if self.max_len == 0 { u64::MAX } else { self.max_len };
        list.find(self.element, (end, count), &mut |place| {
            if skipped < self.skip {
                skipped += 1;
            } else {
                matches.push(place);
            }
            (matches.len() as u64) < max
        })?;
        Ok(matches)
    }
}

#[cfg(test)]
mod tests {
    use crate::commands::test::TestEngine;

    const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

    #[test]
    fn elements_are_read_by_index() {
        let mut fixture = TestEngine::new();
        let not_integer = "-ERR value is not an integer or out of range";
        fixture.check(&[
            ("RPUSH l a b c", ":3"),
            ("LLEN l", ":3"),
            ("LLEN x", ":0"),
            ("LINDEX l 0", "$1|a"),
            ("LINDEX l -1", "$1|c"),
            ("LINDEX l -3", "$1|a"),
            ("LINDEX l -4", "$-1"),
            ("LINDEX l 3", "$-1"),
            ("LINDEX l 9223372036854775807", "$-1"),
            ("LINDEX l -9223372036854775808", "$-1"),
            ("LINDEX l x", not_integer),
            ("LINDEX x x", "$-1"),
            ("LRANGE l 1 1", "*1|$1|b"),
            ("LRANGE l -2 100", "*2|$1|b|$1|c"),
            ("LRANGE l -100 -3", "*1|$1|a"),
            ("LRANGE l 2 1", "*0"),
            ("LRANGE l 3 9", "*0"),
            ("LRANGE l -9223372036854775808 9223372036854775807", "*3|$1|a|$1|b|$1|c"),
            ("LRANGE x 0 -1", "*0"),
            ("LRANGE x x 1", not_integer),
            ("SET s v", "+OK"),
            ("LLEN s", WRONG_TYPE),
            ("LINDEX s 0", WRONG_TYPE),
            ("LRANGE s 0 1", WRONG_TYPE),
            ("LPOS s v", WRONG_TYPE),
        ]);
    }

    #[test]
    fn lpos_finds_indexes() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("RPUSH l a b c 1 2 3 c c", ":8"),
            ("LPOS l c", ":2"),
            ("LPOS l c RANK 2", ":6"),
            ("LPOS l c RANK -1", ":7"),
            ("LPOS l c RANK -4", "$-1"),
            ("LPOS l c COUNT 2", "*2|:2|:6"),
            ("LPOS l c COUNT 0 RANK 2", "*2|:6|:7"),
            ("LPOS l c COUNT 0 RANK -1", "*3|:7|:6|:2"),
            ("LPOS l c COUNT 0 MAXLEN 7", "*2|:2|:6"),
            ("LPOS l c MAXLEN 2", "$-1"),
            ("LPOS l c MAXLEN 2 COUNT 1", "*0"),
            ("LPOS x c", "$-1"),
            ("LPOS x c COUNT 0", "*0"),
            ("LPOS l c COUNT -1", "-ERR COUNT can't be negative"),
            ("LPOS l c COUNT x", "-ERR COUNT can't be negative"),
            ("LPOS l c MAXLEN -1", "-ERR MAXLEN can't be negative"),
            ("LPOS l c RANK", "-ERR syntax error"),
            ("LPOS l c RANK x", "-ERR value is not an integer or out of range"),
            ("LPOS l c FOO 1", "-ERR syntax error"),
        ]);
    }

    #[test]
    fn large_reads_are_deferred_before_replying() {
        let mut fixture = TestEngine::new();
        let elements: Vec<String> = (0..1001).map(|n| format!("e{n}")).collect();
        fixture.check(&[(&format!("RPUSH l {}", elements.join(" ")), ":1001")]);
        for command in ["LRANGE l 0 -1", "LPOS l x"] {
            assert!(fixture.defers(command), "{command}");
        }
        for command in ["LRANGE l 1 -1", "LPOS l x MAXLEN 100", "LLEN l", "LINDEX l 500"] {
            assert!(!fixture.defers(command), "{command}");
        }
    }
}
