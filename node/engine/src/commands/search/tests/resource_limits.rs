//! Small requests that could use disproportionate memory or time.

use cairn_protocol::command::CommandId;
use cairn_protocol::fuel::{self, FuelLimits};
use cairn_protocol::op::{encode_op, operations};
use cairn_protocol::resp::Argv;

use super::{check, run, words};
use crate::commands::test::TestEngine;

fn with_long_string(schema: &str) -> TestEngine {
    let mut fixture = TestEngine::new();
    let create = format!("FT.CREATE~i~ON~JSON~SCHEMA~{schema}~AS~b~TAG");
    let set = format!(r#"JSON.SET~k~$~{{"b":["{}"]}}"#, "x".repeat(100_000));
    check(&mut fixture, &[(&create, "+OK"), (&set, "+OK")]);
    fixture
}

fn repeating(times: usize) -> String {
    format!("$.b[{}]", vec!["0"; times].join(","))
}

#[test]
fn a_document_whose_path_repeats_a_long_value_is_left_out() {
    for (times, reply) in [(1, "*1|:1"), (100, "*1|:0")] {
        check(&mut with_long_string(&repeating(times)), &[("FT.SEARCH~i~*~LIMIT~0~0", reply)]);
    }
}

#[test]
fn oversized_results_are_rejected_early() {
    let mut fixture = with_long_string("$.b");
    let many = format!("FT.AGGREGATE~i~*~LOAD~3~{}~AS~x~DIALECT~3", repeating(12_000));
    assert!(run(&mut fixture, &many).starts_with("-ERR the rows of this query take more than"));
    let names = format!("FT.SEARCH~i~*~RETURN~3000{}", "~b".repeat(3000));
    assert!(run(&mut fixture, &names).starts_with("-ERR a query may name 2048 properties"));
}

#[test]
fn estimate_covers_all_fields_of_a_newly_indexed_hash() {
    let mut fixture = TestEngine::new();
    let text: String = (0..5000).map(|number| format!("w{number} ")).collect();
    let create = "FT.CREATE~i~SCHEMA~t~TEXT~NOSTEM~n~NUMERIC";
    check(&mut fixture, &[(create, "+OK"), (&format!("HSET~h~t~{text}~n~bad"), ":2")]);
    let mut op = Vec::new();
    encode_op(&mut op, CommandId::HSet, 0, Argv::from(&words("HSET~h~n~1")[..]));
    let growth = |fixture: &TestEngine| fixture.engine.estimate(operations(&op)).added_bytes();
    let (foreseen, before) = (growth(&fixture), fixture.engine.store().content_bytes());
    check(&mut fixture, &[("HSET~h~n~1", ":0")]);
    let grown = fixture.engine.store().content_bytes() - before;
    assert!(50_000 < grown && grown <= foreseen, "{grown} of {foreseen}");
    assert!(growth(&fixture) < 10_000, "a document that stays one is weighed by what changes");
}

/// Returns an engine with one indexed hash, whose unindexed field `t` contains `text`.
fn with_text(text: &str) -> TestEngine {
    let mut fixture = TestEngine::new();
    let set = format!("HSET~h~n~1~t~{text}");
    check(&mut fixture, &[("FT.CREATE~i~SCHEMA~n~NUMERIC", "+OK"), (&set, ":2")]);
    fixture
}

#[test]
fn freed_memory_returns_to_the_query_budget() {
    let mut fixture = with_text(&"x".repeat(4 << 20));
    let copies = "~APPLY~@t~AS~t".repeat(300);
    let lengths = vec!["strlen(substr(@t,0,-1))"; 300].join("+");
    let query = format!("FT.AGGREGATE~i~*~LOAD~1~t{copies}~APPLY~{lengths}~AS~t");
    check(&mut fixture, &[(&query, &format!("*2|:1|*2|$1|t|$10|{}", 300 * ((4u64 << 20) - 1)))]);
}

/// A quadratic algorithm would take billions of steps on each of these queries.
// Promise: reference/search.md#limits
#[test]
#[ignore = "slow"]
fn steps_take_time_in_proportion_to_their_number_and_their_texts() {
    let mut fixture = with_text(&"x".repeat(1 << 18));
    let steps: String =
        (1..=50_000).map(|at| format!("~APPLY~@p{}+1~AS~p{at}~SORTBY~1~@n", at - 1)).collect();
    let names: String = (1..=50_000).map(|at| format!("~@p{at}")).collect();
    let query =
        format!("FT.AGGREGATE~i~*~APPLY~0~AS~p0{steps}~GROUPBY~50000{names}~GROUPBY~1~@p50000");
    check(&mut fixture, &[(&query, "*2|:1|*2|$6|p50000|$5|50000")]);
    let others = format!("'{}'", "y".repeat(30_000));
    let query = format!(
        "FT.AGGREGATE~i~*~LOAD~1~t~APPLY~split(upper(@t),@t,{others})~AS~t~GROUPBY~0~REDUCE~COUNT~0~AS~c"
    );
    check(&mut fixture, &[(&query, "*2|:1|*2|$1|c|$1|1")]);
}

// Promise: reference/search.md#limits
#[test]
fn a_word_that_query_and_text_repeat_is_read_once() {
    let mut fixture = TestEngine::new();
    let set = format!("HSET~h~t~{}y", "x ".repeat(50_000));
    check(&mut fixture, &[("FT.CREATE~i~SCHEMA~t~TEXT~NOSTEM", "+OK"), (&set, ":1")]);
    let words = "x ".repeat(5000);
    for (query, wanted) in [
        (format!("{words}~SLOP~0"), 1),
        (format!("y {words}~SLOP~0"), 1),
        (format!("{words} y~SLOP~3~INORDER"), 1),
        (format!("y {words}~SLOP~3~INORDER"), 0),
        (format!("\"{words} y\""), 1),
        (format!("{words} y y~SLOP~9"), 0),
    ] {
        let reply = run(&mut fixture, &format!("FT.SEARCH~i~{query}~LIMIT~0~0~DIALECT~2"));
        assert_eq!(reply, format!("*1|:{wanted}|"), "{}", &query[query.len() - 30..]);
    }
}

/// A backtracking matcher takes four million steps for each of these tags.
// Promise: reference/search.md#limits
#[test]
fn a_pattern_reads_each_tag_once() {
    let mut fixture = TestEngine::new();
    check(&mut fixture, &[("FT.CREATE~i~SCHEMA~t~TAG", "+OK")]);
    for number in 0..100 {
        check(&mut fixture, &[(&format!("HSET~h{number}~t~{}{number}", "a".repeat(4000)), ":1")]);
    }
    let query = format!("FT.SEARCH~i~@t:{{w'*{}7*'}}~LIMIT~0~0~DIALECT~2", "a?".repeat(1000));
    check(&mut fixture, &[(&query, "*1|:19")]);
    // One long tag exceeds the work budget under the shard's lock.
    assert!(
        fixture
            .defers(&format!("FT.SEARCH i @t:{{w'{}99*'}} LIMIT 0 0 DIALECT 2", "a".repeat(4000)))
    );
}

fn with_texts(count: usize, text: &str) -> TestEngine {
    let mut fixture = TestEngine::new();
    check(&mut fixture, &[("FT.CREATE~i~SCHEMA~t~TEXT", "+OK")]);
    (0..count).for_each(|at| check(&mut fixture, &[(&format!("HSET~h{at}~t~{text}"), ":1")]));
    fixture
}

#[test]
fn an_uncontended_search_is_deferred_later_but_before_work_that_cannot_be_interrupted() {
    let (mut fixture, query) = (with_texts(100, "word"), "FT.SEARCH i word LIMIT 0 100");
    assert!(fixture.defers(query));
    assert_eq!(fixture.search_uncontended(query), Some(fixture.run_line(query)));
    let mut fixture = with_texts(1, &"word ".repeat(10_000));
    assert!(fixture.search_uncontended("FT.SEARCH i word").is_some());
    assert!(fixture.search_uncontended("FT.SEARCH i word HIGHLIGHT").is_none());
}

#[test]
fn highlighting_printing_and_regular_expressions_observe_a_time_limit() {
    let mut fixture = with_texts(1, &"word ".repeat(2000));
    let document = format!(r#"{{"a":[1{}],"s":["{}"]}}"#, ",1".repeat(9000), "a".repeat(9000));
    fixture.run_line(&format!("JSON.SET j $ {document}"));
    let mut ends = |deadline, line: &str| {
        let limits = FuelLimits { steps: 5000, deadline, ..FuelLimits::NONE };
        fuel::within(limits, || fixture.run_line(line)).is_ok()
    };
    assert!(ends(0, "FT.SEARCH i word") && ends(0, "JSON.GET j $.s"));
    for line in ["FT.SEARCH i word HIGHLIGHT", "JSON.GET j $.a", "JSON.GET j INDENT - $.a"] {
        assert!(!ends(0, line), "{line}");
    }
    // The clock stands still, so only an estimate can exceed the deadline.
    let matching = r#"JSON.GET j $.s[?(@=~"b")]"#;
    assert_eq!([10_000, 1_000_000].map(|deadline| ends(deadline, matching)), [false, true]);
}
