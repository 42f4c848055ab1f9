//! Tests of the search commands.

mod backfill;
mod client_libraries;
mod consistency;
mod json_documents;
mod migration;
mod options;
mod packed_postings;
mod recorded;
mod resource_limits;
mod scores;
mod shards;
mod tokenization;
mod vectors;

use cairn_protocol::resp::Proto;

use crate::commands::test::TestEngine;

/// Backfills the indexes.
pub(super) fn index_all(bench: &mut TestEngine) {
    while let Some(slice) = bench.next_to_index(cairn_store::Db::classic()) {
        let reply = bench.internal(|out| slice.encode(out));
        assert_eq!(reply, b"+OK\r\n");
    }
}

/// Splits a command at `~`, so that arguments can contain spaces.
fn words(command: &str) -> Vec<&[u8]> {
    command.split('~').map(str::as_bytes).collect()
}

pub(super) fn run(bench: &mut TestEngine, command: &str) -> String {
    let reply = bench.run(&words(command)).escape_ascii().to_string();
    reply.replace("\\r\\n", "|").replace("\\'", "'")
}

#[track_caller]
pub(super) fn check(bench: &mut TestEngine, rows: &[(&str, &str)]) {
    for (command, wanted) in rows {
        assert_eq!(run(bench, command), format!("{wanted}|"), "{command}");
    }
}

/// Returns the keys that match `query` in index `i`, best first.
fn found(bench: &mut TestEngine, query: &str) -> String {
    let reply = run(bench, &format!("FT.SEARCH~i~{query}~NOCONTENT"));
    assert!(reply.starts_with('*'), "{query}: {reply}");
    reply.split('|').skip(3).step_by(2).collect::<Vec<_>>().join(" ")
}

fn with_people() -> TestEngine {
    let mut bench = TestEngine::new();
    check(
        &mut bench,
        &[
            ("HSET~u:1~name~Ann Lee~tags~red, Blue~age~30~home~13.4,52.5", ":4"),
            (
                "FT.CREATE~people~ON~HASH~PREFIX~1~u:~SCHEMA~name~TEXT~tags~TAG~age~NUMERIC~SORTABLE~home~GEO",
                "+OK",
            ),
            ("HSET~u:2~name~Bob Leeds~tags~green~age~25~home~2.35,48.85", ":4"),
            ("HSET~u:3~name~running late~age~-1.5", ":2"),
            ("HSET~other:1~name~Ann", ":1"),
        ],
    );
    index_all(&mut bench);
    bench
}

#[test]
fn documents_are_found_by_words_tags_numbers_and_places() {
    let mut bench = with_people();
    let search = "FT.SEARCH~people~{}~NOCONTENT~SORTBY~age~DIALECT~2";
    for (query, wanted) in [
        ("*", "*4|:3|$3|u:3|$3|u:2|$3|u:1"),
        ("ann", "*2|:1|$3|u:1"),
        ("lee*", "*3|:2|$3|u:2|$3|u:1"),
        ("@name:ran", "*1|:0"),
        ("runs", "*2|:1|$3|u:3"),
        ("@tags:{RED}", "*2|:1|$3|u:1"),
        ("@tags:{blue | green}", "*3|:2|$3|u:2|$3|u:1"),
        ("@age:[25 30]", "*3|:2|$3|u:2|$3|u:1"),
        ("@age:[-inf (25]", "*2|:1|$3|u:3"),
        ("-@tags:{red}", "*3|:2|$3|u:3|$3|u:2"),
        ("@home:[13 52 100 km]", "*2|:1|$3|u:1"),
        ("\"ann lee\"", "*2|:1|$3|u:1"),
        ("\"lee ann\"", "*1|:0"),
        ("@age:[0 100] @tags:{green}", "*2|:1|$3|u:2"),
    ] {
        let command = search.replace("{}", query);
        assert_eq!(run(&mut bench, &command), format!("{wanted}|"), "{query}");
    }
}

#[test]
fn replies_have_what_was_asked_for() {
    let mut bench = with_people();
    check(
        &mut bench,
        &[
            (
                "FT.SEARCH~people~ann",
                "*3|:1|$3|u:1|*8|$4|name|$7|Ann Lee|$4|tags|$9|red, Blue|$3|age|$2|30|$4|home|$9|13.4,52.5",
            ),
            ("FT.SEARCH~people~ann~RETURN~4~age~AS~years~none", "*3|:1|$3|u:1|*2|$5|years|$2|30"),
            ("FT.SEARCH~people~*~LIMIT~0~0", "*1|:3"),
            (
                "FT.SEARCH~people~*~SORTBY~age~DESC~LIMIT~1~1~NOCONTENT~WITHSORTKEYS",
                "*3|:3|$3|u:2|$3|#25",
            ),
            ("FT.SEARCH~people~*~INKEYS~2~u:2~x~NOCONTENT", "*2|:1|$3|u:2"),
            ("FT.SEARCH~people~*~FILTER~age~(25~100~NOCONTENT", "*2|:1|$3|u:1"),
            (
                "FT.SEARCH~none~*",
                "-SEARCH_INDEX_NOT_FOUND Unknown index name, no such index: 'none'",
            ),
            ("FT.TAGVALS~people~tags", "*3|$4|blue|$5|green|$3|red"),
            ("FT._LIST", "*1|$6|people"),
            ("FT.ALIASADD~p~people", "+OK"),
            ("FT.SEARCH~p~ann~NOCONTENT", "*2|:1|$3|u:1"),
            ("FT.DROPINDEX~p~DD", "+OK"),
            ("FT._LIST", "*0"),
            ("DBSIZE", ":1"),
            ("FT.ALIASDEL~p", "-ERR Alias does not exist"),
        ],
    );
    let mut bench = with_people();
    bench.set_proto(Proto::Resp3);
    check(
        &mut bench,
        &[(
            "FT.SEARCH~people~ann~RETURN~1~age",
            "%5|+attributes|*0|+warning|*0|+total_results|:1|+format|+STRING|+results|*1|%3|+id|$3|u:1|\
             +extra_attributes|%1|$3|age|$2|30|+values|*0",
        )],
    );
}

#[test]
fn documents_of_a_wrong_type_are_left_out_and_the_reason_is_kept() {
    let mut bench = with_people();
    check(
        &mut bench,
        &[
            ("HSET~u:1~age~old", ":0"),
            ("FT.SEARCH~people~ann", "*1|:0"),
            ("HSET~u:1~age~31", ":0"),
            ("FT.SEARCH~people~ann~NOCONTENT", "*2|:1|$3|u:1"),
        ],
    );
    let info = run(&mut bench, "FT.INFO~people");
    for wanted in [
        "+num_docs|:3|",
        "+hash_indexing_failures|:1|",
        "field 'age' is NUMERIC and cannot hold 'old'|",
        "+last indexing error key|$3|u:1|",
        "+indexing|:0|+percent_indexed|$1|1|",
    ] {
        assert!(info.contains(wanted), "{wanted} in {info}");
    }
}

#[test]
fn fields_that_come_later_are_indexed_too() {
    let mut bench = with_people();
    check(
        &mut bench,
        &[("HSET~u:2~city~Paris", ":1"), ("FT.ALTER~people~SCHEMA~ADD~city~TAG", "+OK")],
    );
    assert!(run(&mut bench, "FT.INFO~people").contains("+indexing|:1|"));
    index_all(&mut bench);
    check(&mut bench, &[("FT.SEARCH~people~@city:{paris}~NOCONTENT", "*2|:1|$3|u:2")]);
}

#[test]
fn expired_keys_are_not_found() {
    let mut bench = with_people();
    check(
        &mut bench,
        &[("PEXPIRE~u:1~10", ":1"), ("FT.SEARCH~people~ann~NOCONTENT", "*2|:1|$3|u:1")],
    );
    bench.advance_ms(10);
    check(&mut bench, &[("FT.SEARCH~people~ann~NOCONTENT", "*1|:0")]);
}

#[test]
fn unsupported_options_give_clear_errors() {
    let mut bench = with_people();
    for (command, wanted) in [
        ("FT.CREATE~i~TEMPORARY~5~SCHEMA~a~TAG", "TEMPORARY is not supported"),
        ("FT.CREATE~i~FILTER~upper(@a)~SCHEMA~a~TAG", "use lower()"),
        ("FT.CREATE~i~ON~JSON~FILTER~@b~SCHEMA~a~TAG", "not a field of the SCHEMA"),
        ("FT.CONFIG~SET~DEFAULT_DIALECT~2", "cannot be changed"),
        ("FT.SYNUPDATE~people~g~a\tb", "control characters"),
        ("FT.CREATE~i~SCHEMA~a~VECTOR~FLAT~0", "TYPE must be one of FLOAT32"),
        ("FT.CREATE~i~SCHEMA~a~TEXT~PHONETIC~dm:en", "PHONETIC is not supported"),
        ("FT.CREATE~i~SCHEMA~a~TAG~a~TAG", "Duplicate field"),
        ("FT.CREATE~i~SCHEMA~a~TAG~b", "needs a type"),
        ("FT.CREATE~people~SCHEMA~a~TAG", "Index already exists"),
        ("FT.SEARCH~people~*~EXPLAINSCORE", "EXPLAINSCORE is not supported"),
        ("FT.AGGREGATE~people~*~FILTER~@aeg > 1", "`aeg` not loaded nor in schema"),
        ("FT.AGGREGATE~people~*~GROUPBY~1~@tags~SORTBY~1~@age", "GROUPBY leaves only"),
        ("FT.SEARCH~people~-@tgas:{red}~DIALECT~2", "Unknown field at offset 1 near tgas"),
        ("FT.AGGREGATE~people~-@age:{30}~DIALECT~2", "Expected a TAG field at offset 1"),
        ("FT.SEARCH~people~*~FILTER~aeg~1~2~DIALECT~2", "Unknown field `aeg`"),
        ("FT.SEARCH~people~*~GEOFILTER~age~1~2~3~km~DIALECT~2", "Expected a GEO field"),
        ("FT.SEARCH~people~*~SORTBY~nothing", "not loaded nor in schema"),
    ] {
        let reply = run(&mut bench, command);
        assert!(reply.starts_with("-ERR") && reply.contains(wanted), "{command}: {reply}");
    }
}
