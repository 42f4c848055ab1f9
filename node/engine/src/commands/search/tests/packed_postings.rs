//! An index with packed postings gives the same results as one that stores them individually.

use cairn_protocol::seeds::seeds;
use cairn_store::{Db, Store};

use super::backfill::index_errors;
use super::run;
use crate::base::seeded_rng::SeededRng;
use crate::commands::test::TestEngine;
use crate::index::catalogue;
use crate::index::postings::TERM;
use crate::index::runs::PostingLists;

const SCHEMA: &str = "SCHEMA~title~TEXT~WEIGHT~3~text~TEXT~tags~TAG~INDEXMISSING~n~NUMERIC~at~GEO";

/// Creates the index `old` before the upgrade to engine version 4, and `new` after it.
fn with_both() -> TestEngine {
    let mut fixture = TestEngine::before_upgrade();
    assert_eq!(run(&mut fixture, &format!("FT.CREATE~old~{SCHEMA}")), "+OK|");
    fixture.engine.store_mut().enable_engine_v4();
    assert_eq!(run(&mut fixture, &format!("FT.CREATE~new~{SCHEMA}")), "+OK|");
    fixture
}

/// Applies the next consolidation step of the index `new`. Returns false if none is due.
fn consolidate(fixture: &mut TestEngine) -> bool {
    fixture.engine.store_mut().enable_engine_v5();
    let Some(op) = fixture.engine.next_consolidation_step(Db(0), b"new") else { return false };
    assert_eq!(fixture.internal(|out| out.extend(&op)), b"+OK\r\n");
    true
}

fn assert_same_answer(fixture: &mut TestEngine, draws: &mut SeededRng) {
    let query = query(draws);
    let [old, new] = ["old", "new"].map(|it| run(fixture, &format!("FT.SEARCH~{it}~{query}")));
    assert!(old.starts_with('*') && old == new, "{query}\n{old}\n{new}");
}

/// Returns a random word from a skewed distribution: a few are frequent, most are rare.
fn word(draws: &mut SeededRng) -> String {
    let end = 1 << draws.below(12);
    let letters = draws
        .below(end)
        .to_string()
        .bytes()
        .map(|digit| char::from(digit + 50))
        .collect::<String>();
    format!("wo{letters}{}", ["", "", "s", "ing"][draws.below(4) as usize])
}

fn text(draws: &mut SeededRng, words: u64) -> String {
    (0..draws.below(words)).map(|_| word(draws) + " ").collect()
}

fn field(draws: &mut SeededRng, which: u64) -> String {
    match which {
        0 => format!("title~{}", text(draws, 4)),
        1 if draws.below(60) == 0 => {
            format!("text~{}", text(draws, 4).repeat(40 << draws.below(6)))
        }
        1 => format!("text~{}", text(draws, 40)),
        2 if draws.below(40) == 0 => format!("tags~{}", word(draws).repeat(1 << draws.below(11))),
        2 => format!("tags~{},{}", word(draws), word(draws)),
        3 => format!("n~{}", draws.below(2000).saturating_sub(500)),
        _ => format!("at~13.{},52.{}", draws.below(9), draws.below(9)),
    }
}

fn query(draws: &mut SeededRng) -> String {
    let ([a, b, c], n) = ([(); 3].map(|()| word(draws)), draws.below(1500));
    let query = match draws.below(18) {
        0 => a,
        1 => format!("{a} {b}"),
        2 => format!("{a} | ({b} {c})"),
        3 => format!("\"{a} {b}\""),
        4 => format!("({a} {b})=>{{$slop: 2}}"),
        5 => format!("@title:{a} -{b}"),
        6 => format!("{a}*"),
        7 => format!("%{a}% @n:[{n} inf]"),
        8 => format!("@tags:{{{a}}} {b}"),
        9 => format!("@tags:{{*{a} | {b}*}}"),
        10 => format!("@n:[{n} {}] @tags:{{wob}} wob", n + 2),
        11 => format!("@at:[13.4 52.4 {} km]", 1 + n / 50),
        12 => "ismissing(@tags)".to_owned(),
        13 => format!("{a} | {b} | {c} | wob"),
        14 => format!("(@title:{a})=>{{$weight: 0.{n}}} | @text:{b} | {c}"),
        15 => format!("({a} | wob) ({b} | woc) -{c}"),
        16 => format!("{a} | @n:[{n} inf]"),
        _ => "*".to_owned(),
    };
    let orders = [
        "WITHSCORES",
        "WITHSCORES~SCORER~BM25",
        "WITHSCORES~SCORER~DISMAX",
        "SORTBY~n",
        "SORTBY~n~DESC",
    ];
    format!("{query}~NOCONTENT~{}~DIALECT~2", orders[draws.below(7).saturating_sub(2) as usize])
}

/// Returns an index's size in bytes, and the number of runs that a term lookup searches.
fn size(fixture: &TestEngine, index: &[u8]) -> (u64, usize) {
    let view = fixture.engine.store().view();
    let record = catalogue::elements(&view, Db(0), index).unwrap().unwrap();
    let lists = PostingLists::of(&view.tree(&record).unwrap()).unwrap();
    (Store::accounted_bytes(&record), lists.sources(&[TERM]).len())
}

#[test]
#[ignore = "slow"]
fn both_forms_answer_alike_while_segments_are_merged_and_changed() {
    for seed in seeds(6).step_by(10) {
        println!("seed {seed}");
        let (mut draws, mut fixture, mut keys) = (SeededRng::new(seed), with_both(), 1);
        let empty = size(&fixture, b"new");
        for step in 1..=3000 {
            let back = 1 << draws.below(12);
            let (key, which) = (keys - draws.below(back.min(keys)), draws.below(5));
            let command = match draws.below(10) {
                0 => format!("DEL~k{key}"),
                1 => format!("HDEL~k{key}~text~tags"),
                2 | 3 => format!("HSET~k{key}~{}", field(&mut draws, which)),
                _ => {
                    keys += 1;
                    format!(
                        "HSET~k{keys}~{}",
                        [0, 1, 2, 3, 4].map(|it| field(&mut draws, it)).join("~")
                    )
                }
            };
            assert!(run(&mut fixture, &command).starts_with(':'), "{command}");
            // Single steps leave consolidations unfinished while documents change.
            if step > 1000 && draws.below(25) == 0 {
                consolidate(&mut fixture);
            }
            if step % 7 == 0 {
                assert_same_answer(&mut fixture, &mut draws);
            }
        }
        assert_eq!(index_errors(&fixture), [""; 0]);
        assert_eq!(
            run(&mut fixture, "FT.TAGVALS~old~tags"),
            run(&mut fixture, "FT.TAGVALS~new~tags")
        );
        let [(old_bytes, _), (bytes, runs)] = [b"old", b"new"].map(|it| size(&fixture, it));
        assert!(bytes < old_bytes / 2 && runs < 30, "{bytes} and {old_bytes} bytes, {runs} runs");
        (1..=keys).for_each(|key| drop(run(&mut fixture, &format!("DEL~k{key}"))));
        assert_eq!(index_errors(&fixture), [""; 0]);
        // Only the segments of unfinished merges are still listed.
        assert!(size(&fixture, b"new").0 < empty.0 + 500);
    }
}

#[test]
fn words_intersected_in_one_pass_match_and_score_alike() {
    let seed = 1;
    println!("seed {seed}");
    let (mut draws, mut fixture) = (SeededRng::new(seed), with_both());
    for key in 0..600 {
        let mut some = |words: &[&str], one_in| -> String {
            let mut count = || (draws.below(one_in) == 0).then(|| 1 + draws.below(3) as usize);
            words.iter().filter_map(|word| Some(format!("{word} ").repeat(count()?))).collect()
        };
        let title = some(&["fox", "dogs", "owl"], 12);
        let mut text = some(&["fox", "foxes", "dog", "dogs"], 12) + &some(&["owl", "pad"], 2);
        // Frequencies that overflow their blocks, and a word that most windows lack.
        text += &"fox dog ".repeat(if key % 199 == 0 { 200 } else { 0 });
        text += if (300..330).contains(&key) { "yak" } else { "" };
        run(&mut fixture, &format!("HSET~k{key}~title~{title}~text~{text}~n~{key}"));
    }
    (0..600).step_by(13).for_each(|key| drop(run(&mut fixture, &format!("DEL~k{key}"))));
    let queries = [
        "fox dog",
        "foxes owl pad",
        "fox foxes",
        "yak owl",
        "@title:fox @text:owl",
        "@text:(dogs owl) (fox=>{$weight: 3})",
        "(fox owl) -dog",
        "(@text:(fox owl)) @n:[100 inf]",
        "(fox owl) | (dog pad)",
        "(fox owl)=>{$slop: 1}",
    ];
    for (query, scorer) in
        queries.iter().zip(["BM25STD", "DISMAX", "BM25STD", "BM25"].iter().cycle())
    {
        let rest = format!("{query}~NOCONTENT~WITHSCORES~SCORER~{scorer}~LIMIT~0~600~DIALECT~2");
        let [old, new] =
            ["old", "new"].map(|it| run(&mut fixture, &format!("FT.SEARCH~{it}~{rest}")));
        assert!(old.len() > 100 && old == new, "{query}\n{old}\n{new}");
    }
}

fn add_texts(fixture: &mut TestEngine, draws: &mut SeededRng, keys: std::ops::Range<u32>) {
    keys.for_each(|key| drop(run(fixture, &format!("HSET~k{key}~text~{}", text(draws, 40)))));
}

#[test]
fn consolidation_leaves_one_segment_and_does_not_rewrite_it_for_a_few_documents() {
    let (mut draws, mut fixture) = (SeededRng::new(1), with_both());
    add_texts(&mut fixture, &mut draws, 0..700);
    let (bytes, runs) = size(&fixture, b"new");
    assert!(runs > 8, "{runs} runs");
    while consolidate(&mut fixture) {
        (0..3).for_each(|_| assert_same_answer(&mut fixture, &mut draws));
    }
    assert!(matches!(size(&fixture, b"new"), (after, 1) if after < bytes));
    assert_eq!(index_errors(&fixture), [""; 0]);
    add_texts(&mut fixture, &mut draws, 700..710);
    assert!(!consolidate(&mut fixture));
}

#[test]
fn indexes_are_consolidated_only_from_version_5_and_while_their_pages_are_verified_and_unshared() {
    assert!(!with_both().engine.may_consolidate(Db(0)));
    let unverified = TestEngine::new();
    unverified.engine.store().verify_on_access();
    assert!(!unverified.engine.may_consolidate(Db(0)));
    for fork in ["CAIRN.DB~SNAPSHOT~s", "CAIRN.DB~BRANCH", "CAIRN.SNAPSHOT~CREATE~s"] {
        let mut fixture = TestEngine::new();
        assert_eq!(run(&mut fixture, &format!("FT.CREATE~new~{SCHEMA}")), "+OK|");
        assert!(fixture.engine.may_consolidate(Db(0)));
        assert!(!run(&mut fixture, fork).starts_with('-'));
        assert!(!fixture.engine.may_consolidate(Db(0)), "{fork}");
    }
}

#[test]
fn a_document_that_is_too_long_for_the_row_of_lengths_scores_alike() {
    let mut fixture = with_both();
    for (key, words) in [("a", 21_844), ("b", 21_845), ("c", 1)] {
        run(&mut fixture, &format!("HSET~{key}~text~x y~title~{}", "z ".repeat(words)));
    }
    let [old, new] = ["old", "new"]
        .map(|it| run(&mut fixture, &format!("FT.SEARCH~{it}~x z~NOCONTENT~WITHSCORES")));
    assert!(old.starts_with("*7|:3") && old == new, "{old}\n{new}");
}

#[test]
fn phrases_match_the_documents_that_contain_them() {
    let words = |draws: &mut SeededRng, count: u64| -> String {
        (0..count)
            .map(|_| ["v ", "v ", "v ", "w ", "w ", "x ", "y ", "z "][draws.below(8) as usize])
            .collect()
    };
    for seed in seeds(2).step_by(10) {
        println!("seed {seed}");
        let (mut draws, mut fixture) = (SeededRng::new(seed), with_both());
        let documents = Vec::from_iter((0..400).map(|key| {
            // The positions of a word that is repeated this often overflow their block.
            let padding = words(&mut draws, 1).repeat(if key % 20 == 0 { 600 } else { 0 });
            let [title, text] = [words(&mut draws, 3), padding + &words(&mut draws, 12)];
            run(&mut fixture, &format!("HSET~{key}~title~{title}~text~{text}"));
            [title, text]
        }));
        for round in 0..60 {
            let phrase = words(&mut draws, 1 + round % 4);
            let (prefix, fields) =
                [("", 0..2), ("@title:", 0..1), ("@text:", 1..2)][round as usize % 3].clone();
            let has_it =
                |key: &usize| documents[*key][fields.clone()].iter().any(|it| it.contains(&phrase));
            let wanted = Vec::from_iter((0..documents.len()).filter(has_it));
            for index in ["old", "new"] {
                let query = format!("FT.SEARCH~{index}~{prefix}\"{phrase}\"~NOCONTENT~LIMIT~0~400");
                let reply = run(&mut fixture, &query);
                let mut found: Vec<usize> = reply.split('|').flat_map(str::parse).collect();
                found.sort_unstable();
                assert_eq!(found, wanted, "{query}");
            }
        }
    }
}
