//! FT.CREATE options, synonyms, and syntax that only some clients use.

use super::backfill::index_errors;
use super::{check, found, index_all, run};
use crate::commands::test::TestEngine;

fn after(commands: &[&str]) -> TestEngine {
    let mut fixture = TestEngine::new();
    for command in commands {
        let reply = run(&mut fixture, command);
        assert!(!reply.starts_with('-'), "{command}: {reply}");
    }
    index_all(&mut fixture);
    fixture
}

/// Checks what a query finds after each write, and that the index agrees with its keys.
fn check_after_writes(fixture: &mut TestEngine, query: &str, rows: &[(&str, &str)]) {
    for (write, wanted) in rows {
        run(fixture, write);
        assert_eq!(found(fixture, query), *wanted, "after {write}");
        assert_eq!(index_errors(fixture), [""; 0], "after {write}");
    }
}

#[test]
fn keys_enter_and_leave_an_index_as_its_filter_says() {
    let create = "FT.CREATE~i~FILTER~@age > 16 && !startswith(@__key, 'x')~SCHEMA~t~TEXT";
    let mut fixture = after(&["HSET~a~t~tea~age~20", "HSET~b~t~tea~age~9", create]);
    check_after_writes(
        &mut fixture,
        "tea",
        &[
            ("HSET~c~t~tea", "a"),
            ("HINCRBY~b~age~10", "a b"),
            ("HDEL~a~age", "b"),
            ("RENAME~b~x", ""),
            ("COPY~x~d", "d"),
        ],
    );
    assert!(run(&mut fixture, "FT.ALTER~i~SCHEMA~ADD~years~AS~age~TAG").contains("uses this name"));
    assert!(run(&mut fixture, "FT.INFO~i").contains("+filter|"));
    assert!(run(&mut TestEngine::before_upgrade(), create).contains("finish the upgrade"));
}

#[test]
fn a_document_is_stemmed_again_when_its_language_changes() {
    let mut fixture = after(&["FT.CREATE~i~ON~JSON~LANGUAGE_FIELD~$.in~SCHEMA~$t~AS~t~TEXT"]);
    check_after_writes(
        &mut fixture,
        "haus~LANGUAGE~german",
        &[
            (r#"JSON.SET~a~$~{"t":"Häuser"}"#, ""),
            (r#"JSON.SET~a~$.in~"German""#, "a"),
            (r#"JSON.SET~a~$.in~"klingon""#, ""),
            (r#"JSON.SET~a~$.in~"german""#, "a"),
        ],
    );
    assert!(
        run(&mut fixture, "FT.SEARCH~i~haus~LANGUAGE~german~RETURN~1~t~HIGHLIGHT").contains("<b>")
    );
}

#[test]
fn documents_rank_by_their_own_scores() {
    for query in ["tea", "*", "tea~SCORER~DOCSCORE"] {
        let mut fixture =
            after(&["FT.CREATE~i~SCORE~0.5~SCORE_FIELD~s~SCHEMA~t~TEXT", "HSET~a~t~tea"]);
        let rows = [("HSET~b~t~tea~s~0.9", "b a"), ("HSET~a~s~1", "a b"), ("HSET~a~s~nan", "b a")];
        check_after_writes(&mut fixture, query, &rows);
    }
}

#[test]
fn terms_expand_to_their_synonyms() {
    let mut fixture = after(&[
        "FT.CREATE~i~SCHEMA~t~TEXT",
        "HSET~a~t~boy",
        "HSET~b~t~little one",
        "HSET~c~t~one little",
        "FT.SYNUPDATE~i~1~Boy~child",
        "FT.SYNUPDATE~i~2~SKIPINITIALSCAN~child~little one",
        "FT.ALTER~i~SCHEMA~ADD~u~TEXT",
    ]);
    for (query, wanted) in [
        ("CHILD~SORTBY~t", "a b"),
        ("boy~EXPANDER~SYNONYM", "a"),
        ("-child", "c"),
        ("@u:child", ""),
        ("child~VERBATIM", ""),
        ("chil", ""),
    ] {
        assert_eq!(found(&mut fixture, query), wanted, "{query}");
    }
    assert!(run(&mut fixture, "FT.SEARCH~i~child~HIGHLIGHT").contains("<b>boy</b>"));
    check(
        &mut fixture,
        &[("FT.SYNDUMP~i", "*6|$3|boy|*1|$1|1|$5|child|*2|$1|1|$1|2|$10|little one|*1|$1|2")],
    );
}

#[test]
fn rare_syntax_matches_redisearch() {
    let mut fixture = after(&[
        "FT.CREATE~i~SCHEMA~g~TAG~SORTABLE~n~NUMERIC~v~VECTOR~FLAT~6~TYPE~INT8~DIM~1~DISTANCE_METRIC~L2",
        "HSET~a~g~Red~n~1~v~x",
        "HSET~b~g~RED~n~2~v~y",
        "FT.CONFIG~SET~timeout~100",
        "FT.CONFIG~SET~DEFAULT_DIALECT~1",
    ]);
    check(
        &mut fixture,
        &[
            ("FT.AGGREGATE~i~*~GROUPBY~1~@g", "*2|:1|*2|$1|g|$3|red"),
            ("FT.AGGREGATE~i~*~LOAD~1~g~GROUPBY~1~@g~LIMIT~0~0", "*1|:2"),
            ("FT.AGGREGATE~i~*~LOAD~1~*", "*3|:2|*0|*0"),
            ("FT.AGGREGATE~i~*~SORTBY~1~@n~MAX~1~LIMIT~1~5", "*2|:2|*2|$1|n|$1|2"),
        ],
    );
    let fused = "FT.HYBRID~i~2~SEARCH~*~VSIM~@v~x~FILTER~@g:{red}~FILTER~@n > 1";
    let reply = run(&mut fixture, fused);
    assert!(reply.contains("|b|") && !reply.contains("|a|"), "{reply}");
}
