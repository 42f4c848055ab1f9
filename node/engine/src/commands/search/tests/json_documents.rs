//! Indexes over JSON documents.

use super::{check, run};
use crate::commands::test::TestEngine;

fn with_documents() -> TestEngine {
    let mut fixture = TestEngine::new();
    check(
        &mut fixture,
        &[
            (
                "FT.CREATE~i~ON~JSON~SCHEMA~$.tags~AS~tags~TAG~$.done~AS~done~TAG~$.n~AS~n~NUMERIC\
                 ~$..text~AS~text~TEXT~$.at~AS~at~GEO~INDEXMISSING\
                 ~$.parts[*].v~AS~v~VECTOR~FLAT~6~TYPE~UINT8~DIM~1~DISTANCE_METRIC~L2",
                "+OK",
            ),
            (
                r#"JSON.SET~a~$~{"tags":["x,y",null,"Z"],"done":false,"n":[5,1],"at":"13.4,52.5","parts":[{"text":"one \"two\"","v":[48]},{"text":"three","v":[60]}]}"#,
                "+OK",
            ),
            (
                r#"JSON.SET~b~$~{"tags":"z","n":1795230202234.4207,"at":null,"parts":[{"v":[55]}]}"#,
                "+OK",
            ),
            ("HSET~c~$.tags~z", ":1"),
        ],
    );
    fixture
}

#[test]
fn paths_lead_to_all_values_of_a_field() {
    let mut fixture = with_documents();
    let mut finds = |change: Option<&str>, query: &str, wanted: &str| {
        change.inspect(|change| assert!(!run(&mut fixture, change).starts_with('-'), "{change}"));
        let reply =
            run(&mut fixture, &format!("FT.SEARCH~i~{query}~NOCONTENT~DIALECT~2~PARAMS~2~v~;"));
        let keys: String = reply.split('|').skip(3).step_by(2).collect();
        assert!(reply.starts_with('*') && keys == wanted, "{query}: {reply}");
    };
    finds(None, "@tags:{z}", "ab");
    finds(None, "@tags:{x}", "");
    finds(None, r"@tags:{x\,y}", "a");
    finds(None, "@done:{false} @n:[1 1] two three @at:[13 52 99 km]", "a");
    finds(None, "\"two three\"", "");
    finds(None, "ismissing(@at)", "b");
    finds(None, "*=>[KNN 2 @v $v]", "ab");
    finds(Some("JSON.DEL~a~$.parts[1]"), "*=>[KNN 2 @v $v]", "ba");
    finds(Some(r#"JSON.MERGE~b~$~{"done":true}"#), "@done:{true}", "b");
    finds(Some("JSON.TOGGLE~a~$.done"), "@done:{true}", "ab");
    finds(Some(r#"JSON.SET~a~$.n~"five""#), "*", "b");
    finds(Some("JSON.SET~a~$.n~5"), "@n:[5 5]", "a");
    finds(Some("JSON.ARRAPPEND~b~$.parts[0].v~1"), "*", "a");
}

#[test]
fn replies_have_the_first_match_or_from_dialect_three_on_all() {
    check(
        &mut with_documents(),
        &[
            (
                "FT.SEARCH~i~two~RETURN~5~text~done~$.parts[1]~$.none~other",
                r#"*3|:1|$1|a|*6|$4|text|$9|one \"two\"|$4|done|$1|0|$10|$.parts[1]|$25|{\"text\":\"three\",\"v\":[60]}"#,
            ),
            ("FT.SEARCH~i~two~RETURN~1~v~DIALECT~3", "*3|:1|$1|a|*2|$1|v|$11|[[48],[60]]"),
            ("FT.SEARCH~i~@n:[9 inf]~RETURN~1~n", "*3|:1|$1|b|*2|$1|n|$18|1795230202234.4207"),
        ],
    );
}

#[test]
fn many_documents_are_sorted_by_their_first_number() {
    let mut fixture = TestEngine::new();
    run(&mut fixture, "FT.CREATE~i~ON~JSON~SCHEMA~$.n~AS~n~NUMERIC");
    for n in 0..300 {
        run(&mut fixture, &format!("JSON.SET~k{n}~$~{{\"n\":[{},{}]}}", n / 2, 1000 - 7 * n));
    }
    check(
        &mut fixture,
        &[
            ("FT.SEARCH~i~*~SORTBY~n~NOCONTENT~LIMIT~0~2", "*3|:300|$2|k0|$2|k1"),
            ("FT.SEARCH~i~*~SORTBY~n~DESC~NOCONTENT~LIMIT~0~2", "*3|:300|$4|k299|$4|k298"),
            ("FT.SEARCH~i~*~SORTBY~n~DESC~NOCONTENT~LIMIT~298~2", "*3|:300|$2|k1|$2|k0"),
        ],
    );
}
