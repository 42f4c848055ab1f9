//! Non-ASCII tokenization, in new and legacy indexes.

use cairn_protocol::command::CommandId;
use cairn_protocol::op::encode_op;
use cairn_protocol::resp::Argv;

use super::{check, found};
use crate::commands::test::TestEngine;
use crate::index::catalogue;

const TEXTS: [&str; 7] = [
    "“Green\u{a0}tea”—hot…",
    "the cook’s pot☕\u{fe0f}",
    "我住在東京都，用iPhone手机",
    "京東のお茶",
    "학교에서 공부",
    "много еды",
    "plain",
];

fn create(mut fixture: TestEngine) -> TestEngine {
    check(&mut fixture, &[("FT.CREATE~i~LANGUAGE~russian~SCHEMA~t~TEXT", "+OK")]);
    fixture
}

fn fill(fixture: &mut TestEngine) {
    for (key, text) in TEXTS.iter().enumerate() {
        check(fixture, &[(&format!("HSET~{key}~t~{text}"), ":1")]);
    }
}

#[test]
fn queries_phrases_and_highlights_split_text_as_the_index_does() {
    let mut fixture = create(TestEngine::new());
    fill(&mut fixture);
    for (query, wanted) in [
        ("tea", "0"),
        ("@t:“tea”", "0"),
        ("\"green tea…hot\"", "0"),
        ("\"tea—green\"", ""),
        ("“gre*", "0"),
        ("%“grean%", "0"),
        ("cook ☕ pot", "1"),
        ("cook’s", "1"),
        ("☕", ""),
        ("東京", "2"),
        ("*東京*", "2"),
        ("東 -東京", "3"),
        ("iphone手机", "2"),
        ("お茶", "3"),
        ("학교", "4"),
        ("еда", "5"),
    ] {
        for dialect in 1..=2 {
            assert_eq!(
                found(&mut fixture, &format!("{query}~DIALECT~{dialect}")),
                wanted,
                "{query}"
            );
        }
    }
    for (key, text) in TEXTS.iter().enumerate() {
        assert_eq!(found(&mut fixture, text), key.to_string());
        assert_eq!(found(&mut fixture, &format!("\"{text}\"")), key.to_string());
    }
    for (query, wanted) in
        [("tea", "<b>tea</b>”"), ("東京", "在<b>東京</b>都"), ("еда", "<b>еды</b>")]
    {
        let reply = fixture.run_line(&format!("FT.SEARCH i {query} HIGHLIGHT"));
        assert!(String::from_utf8_lossy(&reply).contains(wanted), "{query}");
    }
}

#[test]
fn an_older_index_keeps_its_words_here_and_in_another_shard() {
    let (mut here, mut there) = (create(TestEngine::before_upgrade()), TestEngine::new());
    here.engine.store_mut().enable_engine_v4();
    check(&mut here, &[("FT.ALTER~i~SCHEMA~ADD~u~TEXT", "+OK")]);
    let kept = catalogue::definition(&here.engine.store().view(), here.db, b"i").unwrap();
    let words = catalogue::recreate_args(b"i", &kept);
    there.internal(|out| encode_op(out, CommandId::FtCreate, 0, Argv::from(&words[..])));
    for fixture in [&mut here, &mut there] {
        fill(fixture);
        for (query, wanted) in
            [("tea", ""), ("cook’s", "1"), ("東京", ""), ("京東のお茶", "3"), ("еда", "")]
        {
            assert_eq!(found(fixture, query), wanted, "{query}");
        }
    }
}
