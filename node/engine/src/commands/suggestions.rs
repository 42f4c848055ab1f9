//! FT.SUGADD and the other suggestion commands. A suggestion dictionary is an ordinary key and
//! needs no index.

use cairn_protocol::command::Args;
use cairn_protocol::number::parse_f64;
use cairn_protocol::resp::{Argv, Writer};

use crate::base::failure::{Failure, Outcome};
use crate::base::lowercase::lower_case;
use crate::keyspace::{ReadContext, WriteContext};
use crate::query::arguments::{size, unknown};
use crate::values::module::suggestions::{STRING_BYTES_MAX, Suggestions, body, split};
use crate::values::module::{ModuleType, ModuleValue};

/// Score factor for a fuzzy match at edit distance 1: e^-2.
const MISSPELT_WEIGHT: f32 = 0.135_335_28;
/// Cost of a seek, in scanned strings.
const SEEK_COST: u64 = 16;

/// FT.SUGADD key string score [INCR] [PAYLOAD payload]
pub(crate) fn add(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (mut args, mut adds, mut payload) = (Args::new(argv, 4), false, None);
    while let Some(word) = args.peek() {
        match args.keyword_with_value("PAYLOAD") {
            Some(given) => payload = Some(given),
            None if args.keyword("INCR") => adds = true,
            None => return Err(unknown("FT.SUGADD", word, &[])),
        }
    }
    let score = parse_f64(&argv[3]).ok_or(Failure::reply("ERR invalid score"))? as f32;
    let (key, string) = (cx.key(&argv[1]), &argv[2]);
    let found = cx.read_module(&key, |it| Ok((it.len(), it.suggestions()?.get(string)?)))?;
    let (len, old) = found.unwrap_or_default();
    let (old_score, old_payload) = old.as_deref().map(split).unwrap_or_default();
    let body = body(if adds { old_score + score } else { score }, payload.unwrap_or(old_payload));
    let is_new = cx.put_entry(&key, ModuleType::Suggestions, string, &body)?;
    w.int(len as i64 + i64::from(is_new));
    Ok(())
}

/// FT.SUGDEL key string
pub(crate) fn del(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let key = cx.key(&argv[1]);
    cx.read_module(&key, |it| it.suggestions().map(drop))?;
    w.int(cx.remove_entry(&key, &argv[2])?.into());
    Ok(())
}

/// FT.SUGLEN key
pub(crate) fn len(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let all = cx.module(&argv[1])?.map(ModuleValue::suggestions).transpose()?;
    w.int(all.map_or(0, |all| all.len() as i64));
    Ok(())
}

/// FT.SUGGET key prefix [FUZZY] [WITHSCORES] [WITHPAYLOADS] [MAX count]
pub(crate) fn get(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (mut args, mut count, mut flags) = (Args::new(argv, 3), 5, [false; 3]);
    while let Some(word) = args.peek() {
        match ["FUZZY", "WITHSCORES", "WITHPAYLOADS"].iter().position(|flag| args.keyword(flag)) {
            Some(at) => flags[at] = true,
            None if args.keyword("MAX") => count = size(args.uint()?),
            None => return Err(unknown("FT.SUGGET", word, &[])),
        }
    }
    if argv[2].len() > STRING_BYTES_MAX {
        return Err(Failure::reply("ERR Invalid query length"));
    }
    let Some(all) = cx.module(&argv[1])?.map(ModuleValue::suggestions).transpose()? else {
        w.array(0);
        return Ok(());
    };
    let ([is_fuzzy, with_scores, with_payloads], start) = (flags, w.position());
    let found = top_suggestions(cx, all, &lower_case(&argv[2]), is_fuzzy, count)?;
    w.array(found.len() * (1 + usize::from(with_scores) + usize::from(with_payloads)));
    for (score, string) in found {
        w.bulk(&string);
        with_scores.then(|| w.double(score.into()));
        if with_payloads {
            let body = all.get(&string)?.unwrap_or_default();
            cx.check_copy_budget((w.position() - start + body.len()) as u64)?;
            match split(&body).1 {
                [] => w.null(),
                payload => w.bulk(payload),
            }
        }
    }
    Ok(())
}

/// Returns the top suggestions, scored as in RediSearch.
fn top_suggestions(
    cx: &ReadContext<'_>,
    all: Suggestions<'_>,
    prefix: &[u8],
    is_fuzzy: bool,
    count: usize,
) -> Outcome<Vec<(f32, Vec<u8>)>> {
    let (mut found, mut min, mut work) = (Vec::new(), f32::NEG_INFINITY, 0);
    let cut = |found: &mut Vec<(f32, Vec<u8>)>| {
        found.sort_by(|one, other| other.0.total_cmp(&one.0));
        found.truncate(count);
        found.last().map_or(f32::INFINITY, |last| last.0)
    };
    let mut next = Some(if is_fuzzy { Vec::new() } else { prefix.to_vec() });
    while let Some(from) = next.take() {
        all.walk(&from, &mut |lower, string, score| {
            work += 1;
            let score = match lower.strip_prefix(prefix) {
                Some([]) => i32::MAX as f32,
                Some(_) => score,
                None if !is_fuzzy => return false,
                None => match dead_prefix_len(prefix, lower) {
                    None => score * MISSPELT_WEIGHT,
                    Some(len) => {
                        next = lower
                            .get(..len)
                            .map(|head| [head, b"\xff"].concat())
                            .filter(|it| **it > *lower);
                        return next.is_none() && cx.check_element_budget(work).is_ok();
                    }
                },
            };
            let score = score
                / (1.0 + letters(lower).count().abs_diff(letters(prefix).count()) as f32).sqrt();
            if score >= min {
                found.push((score, string.to_vec()));
            }
            if found.len() / 2 > count {
                min = cut(&mut found);
            }
            cx.check_element_budget(work).is_ok()
        })?;
        work += SEEK_COST;
        cx.check_element_budget(work)?;
    }
    cut(&mut found);
    Ok(found)
}

fn letters(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.chunk_by(|_, next| next & 0xc0 == 0x80)
}

/// Returns `None` if `string` starts with `prefix` within edit distance 1. Otherwise returns a
/// length `n` such that no string with the same first `n` bytes can match.
fn dead_prefix_len(prefix: &[u8], string: &[u8]) -> Option<usize> {
    let common = |one, other| -> usize {
        letters(one).zip(letters(other)).take_while(|(a, b)| a == b).map(|(a, _)| a.len()).sum()
    };
    let behind = |text: &[u8], at: usize| at + letters(&text[at..]).next().map_or(0, <[u8]>::len);
    let (at, mut read) = (common(prefix, string), 0);
    let (in_prefix, in_string) = (behind(prefix, at), behind(string, at));
    // Substitution, deletion, insertion.
    for (in_prefix, in_string) in [(in_prefix, in_string), (in_prefix, at), (at, in_string)] {
        let len = common(&prefix[in_prefix..], &string[in_string..]);
        if in_prefix + len == prefix.len() {
            return None;
        }
        read = read.max(in_string + len);
    }
    Some(behind(string, read).max(read + 1))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use crate::base::seeded_rng::SeededRng;
    use crate::commands::test::TestEngine;
    use crate::query::text::fuzzy::Fuzzy;

    #[test]
    fn suggestions_are_ranked_changed_and_restored() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("FT.SUGADD s Éclair 2 PAYLOAD cake", ":1"),
            ("FT.SUGADD s éclat 3", ":2"),
            ("FT.SUGGET s ÉCL MAX 1 WITHPAYLOADS", "*2|$6|éclat|$-1"),
            ("FT.SUGADD s Éclair 6 INCR", ":2"),
            ("FT.SUGGET s éclat FUZZY MAX 1", "*1|$6|éclat"),
            ("FT.SUGGET s ecl", "*0"),
            ("TYPE s", "+trietype0"),
        ]);
        assert!(fixture.run_line("VREM s éclat").starts_with(b"-WRONGTYPE"));
        fixture.dump_and_restore("s", "t");
        fixture.check(&[
            ("FT.SUGGET t écl MAX 1 WITHSCORES WITHPAYLOADS", "*3|$7|Éclair|$1|4|$4|cake"),
            ("FT.SUGDEL t éclair", ":0"),
            ("FT.SUGDEL t Éclair", ":1"),
            ("FT.SUGLEN t", ":1"),
            ("FT.SUGDEL t éclat", ":1"),
            ("EXISTS t", ":0"),
        ]);
    }

    #[test]
    fn a_fuzzy_search_skips_no_string_that_is_near() {
        let (mut fixture, mut draws) = (TestEngine::new(), SeededRng::new(1));
        let mut word = || -> String {
            (0..=draws.below(5)).map(|_| ['a', 'b', 'é', 'è'][draws.below(4) as usize]).collect()
        };
        let all: BTreeSet<_> = (0..300).map(|_| word()).collect();
        all.iter().for_each(|word| drop(fixture.run_line(&format!("FT.SUGADD s {word} 1"))));
        for prefix in (0..100).map(|_| word()) {
            let mut near = Fuzzy::new(prefix.as_bytes(), 1);
            let is_near = |it: &&String| {
                (0..=it.len()).filter_map(|end| it.get(..end)).any(|it| near.matches(it.as_bytes()))
            };
            let wanted = format!("*{}\r", all.iter().filter(is_near).count());
            let reply = fixture.run_line(&format!("FT.SUGGET s {prefix} FUZZY MAX 999"));
            assert!(reply.starts_with(wanted.as_bytes()), "{prefix}");
        }
    }
}
