//! Tests with the exact commands that client libraries send.

use super::{check, run};
use crate::commands::test::TestEngine;

/// redisvl's MessageHistory.
#[test]
fn a_history_of_messages_is_kept_and_found() {
    let mut fixture = TestEngine::new();
    let unknown = run(&mut fixture, "FT.INFO~mh").to_lowercase();
    assert!(unknown.contains("unknown index name") && unknown.contains("no such index"));
    let search = "FT.SEARCH~mh~@session_tag:{01M7Y0Y209CA2WXSGN8ETR58TQ}~RETURN~7~entry_id~session_tag~role~content\
                  ~tool_call_id~timestamp~metadata~SORTBY~timestamp";
    let [first, second] = ["user", "llm"].map(|role| {
        format!("*10|$8|entry_id|$1|e|$11|session_tag|$26|01M7Y0Y209CA2WXSGN8ETR58TQ|$4|role|${}|{role}|", role.len())
    });
    check(
        &mut fixture,
        &[
            (
                "FT.CREATE~mh~ON~HASH~PREFIX~1~mh~SCORE~1.0~SCHEMA~role~TAG~SEPARATOR~,~content~TEXT~WEIGHT~1\
                 ~tool_call_id~TAG~SEPARATOR~,~timestamp~NUMERIC~session_tag~TAG~SEPARATOR~,~metadata~TEXT~WEIGHT~1",
                "+OK",
            ),
            (
                "HSET~mh:1~entry_id~e~role~user~content~hi~session_tag~01M7Y0Y209CA2WXSGN8ETR58TQ~timestamp\
                 ~1795230205.9665203",
                ":5",
            ),
            (
                "HSET~mh:2~entry_id~e~role~llm~content~yo~session_tag~01M7Y0Y209CA2WXSGN8ETR58TQ~timestamp\
                 ~1795230205.9665945",
                ":5",
            ),
            (
                &format!("{search}~DESC~DIALECT~2~LIMIT~0~1"),
                &format!(
                    "*3|:2|$4|mh:2|{second}$7|content|$2|yo|$9|timestamp|$18|1795230205.9665945"
                ),
            ),
            (
                &format!("{search}~ASC~DIALECT~2~LIMIT~0~1"),
                &format!(
                    "*3|:2|$4|mh:1|{first}$7|content|$2|hi|$9|timestamp|$18|1795230205.9665203"
                ),
            ),
            ("FT.DROPINDEX~mh~DD", "+OK"),
            ("DBSIZE", ":0"),
        ],
    );
}

/// The filters of redisvl's SearchIndex.
#[test]
fn filters_of_an_index_are_combined() {
    let mut fixture = TestEngine::new();
    let filter = "((@user:{b\\ c|a} @age:[5 +inf]) | (@job:(eng*) @loc:[1.0 2.0 5 km]))";
    check(
        &mut fixture,
        &[
            (
                "FT.CREATE~ui~ON~HASH~PREFIX~1~u~SCORE~1.0~SCHEMA~user~TAG~SEPARATOR~,~age~NUMERIC~job~TEXT~WEIGHT~1\
                 ~loc~GEO",
                "+OK",
            ),
            ("HSET~u1~user~b c~age~5~job~cook~loc~40,40", ":4"),
            ("HSET~u2~user~d~age~6~job~engineer~loc~1.01,2.01", ":4"),
            ("HSET~u3~user~a~age~4~job~engineer~loc~1.1,2.1", ":4"),
            (&format!("FT.SEARCH~ui~{filter}~NOCONTENT~DIALECT~2~LIMIT~0~0"), "*1|:2"),
            (
                &format!("FT.SEARCH~ui~{filter}~RETURN~1~user~SORTBY~age~ASC~DIALECT~2~LIMIT~0~10"),
                "*5|:2|$2|u1|*2|$4|user|$3|b c|$2|u2|*2|$4|user|$1|d",
            ),
            (
                "FT.SEARCH~ui~@job:(big | engineer)~SCORER~BM25STD~WITHSCORES~DIALECT~2~LIMIT~0~0",
                "*1|:2",
            ),
        ],
    );
}
