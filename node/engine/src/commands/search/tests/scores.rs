//! Scores, highlights and summaries.

use super::{check, run};
use crate::base::seeded_rng::SeededRng;
use crate::commands::test::TestEngine;

fn with_texts() -> TestEngine {
    let mut fixture = TestEngine::new();
    check(
        &mut fixture,
        &[
            ("FT.CREATE~i~SCHEMA~title~TEXT~WEIGHT~3~NOSTEM~body~TEXT~NOSTEM~tag~TAG", "+OK"),
            ("HSET~a~title~fox~body~the fox runs home~tag~fox", ":3"),
            ("HSET~b~body~fox dog dog dog", ":1"),
            ("HSET~c~body~dog home", ":1"),
        ],
    );
    fixture
}

/// Computes the expected BM25STD score in a corpus of three documents of 6, 4 and 2 words.
fn bm25(with_term: f64, frequency: f64, len: f64) -> f64 {
    let rarity = (1.0 + (3.0 - with_term + 0.5) / (with_term + 0.5)).ln();
    rarity * frequency * 2.2 / (frequency + 1.2 * (0.25 + 0.75 * len / 4.0))
}

#[test]
fn each_scorer_follows_its_formula() {
    let (in_a, in_b, dog) = (bm25(2.0, 4.0, 6.0), bm25(2.0, 1.0, 4.0), bm25(2.0, 3.0, 4.0));
    type Scored<'a> = &'a [(&'a str, f64)];
    let rows: &[(&str, &str, Scored<'_>)] = &[
        ("fox", "BM25STD", &[("a", in_a), ("b", in_b)]),
        ("@title:fox", "BM25STD", &[("a", in_a)]),
        ("fox=>{$weight: 2}", "BM25STD", &[("a", 2.0 * in_a), ("b", 2.0 * in_b)]),
        ("fox ~dog", "BM25STD", &[("b", in_b + dog), ("a", in_a)]),
        ("fox ~(dog home)", "BM25STD", &[("a", in_a), ("b", in_b)]),
        ("fox", "BM25STD.NORM", &[("a", 1.0), ("b", in_b / in_a)]),
        ("fox", "BM25STD.TANH", &[("a", (in_a / 4.0).tanh()), ("b", (in_b / 4.0).tanh())]),
        ("fox", "BM25", &[("a", 4.0 / 7.0), ("b", 1.0 / 4.0)]),
        ("fox", "TFIDF", &[("a", 1.0), ("b", 1.0 / 3.0)]),
        ("runs", "TFIDF", &[("a", 2.0 / 4.0)]),
        ("fox", "TFIDF.DOCNORM", &[("a", 4.0 / 6.0), ("b", 1.0 / 4.0)]),
        ("fox runs", "TFIDF", &[("a", 6.0 / 4.0)]),
        ("fox home", "TFIDF", &[("a", 5.0 / 4.0 / 2.0)]),
        ("(fox home) @tag:{fox}", "TFIDF", &[("a", 5.0 / 4.0 / 2.0)]),
        ("fox | dog", "DISMAX", &[("a", 4.0), ("b", 3.0), ("c", 1.0)]),
        ("fox dog", "DISMAX", &[("b", 4.0)]),
        ("dog", "DOCSCORE", &[("b", 1.0), ("c", 1.0)]),
    ];
    let mut fixture = with_texts();
    for (query, scorer, wanted) in rows {
        let rest: [&[u8]; 6] =
            [b"SCORER", scorer.as_bytes(), b"WITHSCORES", b"NOCONTENT", b"DIALECT", b"2"];
        let reply =
            fixture.run(&[&[&b"FT.SEARCH"[..], b"i", query.as_bytes()], &rest[..]].concat());
        let reply = String::from_utf8_lossy(&reply);
        let words: Vec<&str> = reply.lines().skip(3).step_by(2).collect();
        assert_eq!(words.len(), 2 * wanted.len(), "{query} by {scorer}: {reply}");
        for (found, (key, score)) in words.chunks(2).zip(*wanted) {
            let is_near = (found[1].parse::<f64>().expect("a score") - score).abs() < 1e-6;
            assert!(
                found[0] == *key && is_near,
                "{query} by {scorer}: {found:?}, not {key} {score}"
            );
        }
    }
}

#[test]
fn only_text_fields_are_highlighted_and_summarised() {
    check(
        &mut with_texts(),
        &[
            (
                "FT.SEARCH~i~fo* runs~HIGHLIGHT~TAGS~<~>",
                "*3|:1|$1|a|*6|$5|title|$5|<fox>|$4|body|$21|the <fox> <runs> home|$3|tag|$3|fox",
            ),
            (
                "FT.SEARCH~i~runs -dog~SUMMARIZE~FIELDS~1~body~LEN~1~SEPARATOR~.~RETURN~4~title~body~AS~b",
                "*3|:1|$1|a|*4|$5|title|$3|fox|$1|b|$5|runs.",
            ),
            ("FT.SEARCH~i~fo* ho*~SLOP~0~NOCONTENT", "*1|:0"),
            ("FT.SEARCH~i~fo* ho*~SLOP~1~INORDER~NOCONTENT", "*2|:1|$1|a"),
        ],
    );
}

#[test]
fn an_aggregation_that_outgrows_its_memory_is_an_error() {
    let mut fixture = with_texts();
    let lists: String =
        (0..9).map(|n| format!("~APPLY~split('{}')~AS~l{n}", ["x"; 1000].join(","))).collect();
    let by: String = (0..9).map(|n| format!("~@l{n}")).collect();
    let reply = run(&mut fixture, &format!("FT.AGGREGATE~i~*{lists}~GROUPBY~9{by}"));
    assert!(reply.starts_with("-ERR") && reply.contains("was aborted"), "{reply}");
}

#[test]
fn word_and_stem_share_a_position() {
    let mut fixture = TestEngine::new();
    run(&mut fixture, "FT.CREATE~m~SCHEMA~t~TEXT");
    run(&mut fixture, "HSET~k~t~x x x running x x x tea");
    // Three terms with an IDF of 1, a maximum term frequency of 6, and a distance of 4.
    let reply = run(&mut fixture, "FT.SEARCH~m~running tea~SCORER~TFIDF~WITHSCORES~NOCONTENT");
    assert_eq!(reply, "*3|:1|$1|k|$5|0.125|");
}

#[test]
fn a_score_that_overflows_is_the_best() {
    let mut fixture = TestEngine::new();
    run(&mut fixture, "FT.CREATE~m~SCHEMA~t~TEXT");
    run(&mut fixture, "HSET~k~t~rare");
    (0..9).for_each(|n| drop(run(&mut fixture, &format!("HSET~{n}~t~common"))));
    let query =
        "((rare)=>{$weight:1e308})|common~SCORER~BM25STD.NORM~WITHSCORES~NOCONTENT~DIALECT~2";
    let reply = run(&mut fixture, &format!("FT.SEARCH~m~{query}"));
    assert!(reply.starts_with("*21|:10|$1|k|$1|1|"), "{reply}");
}

#[test]
fn skipping_blocks_changes_no_result() {
    let seed = 1;
    println!("seed {seed}");
    let (mut fixture, mut draws) = (TestEngine::new(), SeededRng::new(seed));
    run(&mut fixture, "FT.CREATE~m~SCHEMA~t~TEXT~WEIGHT~2~other~TEXT");
    for number in 0..1200 {
        let mut text = String::new();
        for word in ["fox ", "dog ", "owl "] {
            let limit = [2, 2, 2, 2, 3, 4, 12][draws.below(7) as usize];
            text += &word.repeat(draws.below(limit) as usize);
        }
        // The best matches come last: one by its overflowing frequency, the others by their length.
        text += &"owl ".repeat(if number == 900 { 200 } else { 0 });
        run(&mut fixture, &format!("HSET~k{number}~t~{text}~other~{}", "pad ".repeat(40)));
    }
    (1190..1200).for_each(|number| drop(run(&mut fixture, &format!("HDEL~k{number}~other"))));
    for query in ["fox", "owl", "fox dog", "fox|dog|owl", "\"fox dog\"", "dog -fox"] {
        let [best, all] = [5, 1200].map(|count| {
            let reply = run(
                &mut fixture,
                &format!("FT.SEARCH~m~{query}~NOCONTENT~WITHSCORES~LIMIT~0~{count}"),
            );
            reply.split_once("|:").expect("a count").1.to_owned()
        });
        assert!(best.len() > 50 && all.starts_with(&best), "{query}: {best}");
    }
}
