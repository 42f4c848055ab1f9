//! Invalid queries: errors give the position and a remedy, and arbitrary input never panics.

use super::super::Dialect::{One, Two};
use super::*;
use crate::base::seeded_rng::SeededRng;

#[test]
fn errors_say_where_and_what() {
    let rows = [
        (Two, "(foo", 4, "expected `)` for the bracket at offset 0"),
        (Two, "foo)", 3, "never opened"),
        (Two, "()", 1, "before the closing bracket"),
        (Two, "foo | ", 6, "the query ends"),
        (Two, "|foo", 0, "both sides of `|`"),
        (Two, "\"foo", 0, "unterminated quote"),
        (Two, "many\"few", 4, "unterminated quote"),
        (Two, "swim;pass", 4, r"write \; to look for `;`"),
        (Two, "inside:out", 6, r"write \:"),
        (Two, "cat{dog", 3, "write @field:{"),
        (Two, "tall]short", 4, r"write \]"),
        (Two, "email@password", 14, "expected `:`"),
        (Two, "ten%percent", 11, "expected `%`"),
        (Two, "@t:", 3, "the query ends"),
        (Two, "@t:(@n:[0 10])", 4, "inside another field"),
        (Two, "@:foo", 1, "name of a field"),
        (Two, "@tag:{foo", 9, "expected `}`"),
        (Two, "@tag:{foo|}", 10, "expected a tag"),
        (Two, "@tag:{a*b}", 7, "w'a*b'"),
        (Two, "@tag:{w'1?'*}", 11, "after the pattern"),
        (Two, "@tag:{\"\"}", 6, "INDEXEMPTY"),
        (Two, "@t:\"\"", 3, "INDEXEMPTY"),
        (Two, "@tag:{foo}}", 10, r"write \}"),
        (Two, "@n:[1 2", 7, "expected `]`"),
        (Two, "@n:[100 foo]", 8, "expected a number, not `foo`"),
        (Two, "@n:[nan 1]", 4, "expected a number"),
        (Two, "@n:[]", 4, "expected two numbers"),
        (Two, "@g:[50 50 -1 ft]", 4, "the radius"),
        (Two, "@g:[190 0 1 ft]", 4, "longitude comes first"),
        (Two, "@g:[50 50 1 quoops]", 18, "expected a unit"),
        (Two, "@g:[50 50 1]", 11, "expected a unit"),
        (Two, "@tag|t:{a}", 0, "apply to one field"),
        (Two, "foo=>{$weight: -1}", 6, "the weight"),
        (Two, "foo=>{$great: 1}", 6, "`$GREAT` is not an attribute"),
        (Two, "foo=>{$weight:;}", 14, "expected a value"),
        (Two, "foo=>bar", 5, "expected attributes"),
        (Two, "=>{$weight: 1}", 0, "before `=>`"),
        (Two, "*-*", 1, "expected a word"),
        (Two, "* foo", 0, "cannot be combined"),
        (Two, "(foo *)", 5, "cannot be combined"),
        (Two, "@t:*", 3, "ismissing"),
        (Two, "ismissing(@t)", 10, "INDEXMISSING"),
        (Two, "hello world=>[KNN 10 @v $vector]", 13, "needs brackets"),
        (Two, "(hello=>[KNN 10 @v $vector]) x", 6, "must follow the whole filter"),
        (Two, "*=>[ANN 10 @v $vector]", 7, "expected KNN"),
        (Two, "*=>[KNN x @v $vector]", 8, "number of neighbours"),
        (Two, "*=>[KNN 10 v $vector]", 11, "@field"),
        (Two, "*=>[KNN 10 @t $vector]", 11, "`t` is a TEXT field"),
        (Two, "*=>[KNN 10 @v vector]", 14, "$name"),
        (Two, "*=>[KNN 10 @v $vector EF 5]", 22, "`EF` is not an option"),
        (Two, "*=>[KNN 10 @v $vector] foo", 23, "follow a KNN clause"),
        (One, "*=>[KNN 10 @v $vector]", 3, "DIALECT 2"),
        (One, "$word", 0, "DIALECT 2"),
        (One, "@n==5", 4, "DIALECT 2"),
    ];
    let mut wrong = Vec::new();
    for (dialect, query, at, wanted) in rows {
        let found = read(dialect, query).map(|_| ()).err().unwrap_or_default();
        let place = format!("Syntax error at offset {at}");
        let behind = found.strip_prefix(&place).and_then(|rest| rest.chars().next());
        if !matches!(behind, Some(' ' | ':')) || !found.contains(wanted) {
            wrong.push(format!("{query}: {found}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert!(read(Two, "$nosuch").unwrap_err().starts_with("No such parameter `nosuch`"));
}

#[test]
fn length_depth_and_parts_have_bounds() {
    assert!(read(Two, &format!("{}a{}", "(".repeat(100), ")".repeat(100))).is_ok());
    for sign in ["(", "-", "~", "@t:(", "@t:"] {
        for dialect in [One, Two] {
            assert!(read(dialect, &sign.repeat(100_000)).is_err(), "{sign}");
        }
    }
    assert!(read(Two, &"-".repeat(90).replace("", "a")).is_ok());
    assert!(read(Two, &"a ".repeat(60_000)).unwrap_err().contains("at most 50000 parts"));
    assert!(read(Two, &"x".repeat(2 << 20)).unwrap_err().contains("PARAMS"));
    let uuids = vec!["3d3586fe-0416-4572-8ce1-000000000000"; 20_000].join("|");
    assert!(read(Two, &format!("@tag:{{{uuids}}}")).is_ok());
}

#[test]
#[ignore = "slow"]
fn no_text_makes_the_parser_panic() {
    let parts = [
        "a",
        "the",
        "hello",
        "é",
        "1",
        "-20",
        " ",
        "  ",
        "(",
        ")",
        "(",
        ")",
        "|",
        "-",
        "~",
        "*",
        "%",
        "%%",
        "\"",
        "'",
        "w'",
        "@",
        "@t:",
        "@tag:{",
        "}",
        "@n:[",
        "]",
        "1 5]",
        "(",
        ",",
        "km]",
        "=>",
        "=>{",
        "$weight:",
        ";",
        "$word",
        "$",
        "\\",
        "\\\\",
        "[KNN 5 @v $vector",
        "AS d",
        ":",
        "{",
        "[",
        "@v:[VECTOR_RANGE",
        "ismissing(",
        "@all",
        "==",
        "!=5",
        "\u{1}",
        "inf",
        "$yield_distance_as:",
    ];
    let mut draws = SeededRng::new(12);
    let mut understood = 0;
    for _ in 0..60_000 {
        let count = 1 + draws.below(12);
        let part = |_| parts[draws.below(parts.len() as u64) as usize];
        let text: String = (0..count).map(part).collect();
        for dialect in [One, Two] {
            // A valid query can be printed and parses deterministically.
            if let Ok(query) = read(dialect, &text) {
                assert!(!explain(&query).is_empty());
                assert_eq!(read(dialect, &text), Ok(query));
                understood += 1;
            }
        }
    }
    assert!(understood > 1000, "{understood}");
}

#[test]
fn arbitrary_bytes_do_not_panic() {
    let (fields, analysis, params) = (Fields::sample(), Analysis::default(), BTreeMap::new());
    let mut draws = SeededRng::new(5);
    for _ in 0..20_000 {
        let text: Vec<u8> = (0..draws.below(20)).map(|_| draws.below(256) as u8).collect();
        for dialect in [One, Two] {
            let request = ParseOptions {
                dialect,
                schema: &fields,
                analysis: &analysis,
                params: &params,
                verbatim: false,
                in_fields: None,
            };
            if let Ok(query) = parse(&text, request) {
                explain(&query);
            }
        }
    }
}
