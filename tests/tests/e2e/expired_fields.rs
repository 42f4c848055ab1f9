//! A snapshot's index retains expired fields and keys, but searches must behave as if they had been
//! deleted.

use std::time::Duration;

use cairn_tests::node::standalone_node;
use cairn_tests::process::eventually;
use cairn_tests::resp::{Conn, ask};
use cairn_tests::soak::now_ms;

use crate::databases::pipeline;
use crate::shards::{call_text, check};

const CREATE: &str = "FT.CREATE i FILTER exists(@on) SCHEMA on TAG title TEXT body TEXT tag TAG INDEXMISSING \
                      n NUMERIC place GEO v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2 id NUMERIC";
const QUERIES: [&str; 18] = [
    "*",
    "apple",
    "shared",
    "@title:shared",
    "app*",
    "%aple%",
    "\"red apple\"",
    "-apple",
    "@tag:{fruit}",
    "@tag:{*uit}",
    "-@tag:{fruit}",
    "ismissing(@tag)",
    "@n:[0 9]",
    "@place:[13 52 100 km]",
    "@id:[0 0] apple",
    "@id:[1 1] @tag:{fruit}",
    "@v:[VECTOR_RANGE 1e9 $v]",
    "*=>[KNN 5 @v $v]",
];
/// The fields that expire in successive documents.
const EXPIRING: [&str; 8] =
    ["title", "tag", "n", "place", "v", "on", "on title body tag n place v id", ""];

fn answers(conn: &mut Conn, db: &str) -> Vec<String> {
    ask(conn, &["SELECT", db]);
    let mut all = Vec::new();
    for query in QUERIES {
        let rest = ["PARAMS", "2", "v", "000A", "DIALECT", "2"];
        let search = ["FT.SEARCH", "i", query, "NOCONTENT", "SORTBY", "id", "LIMIT", "0", "20"];
        let count = ["FT.AGGREGATE", "i", query, "GROUPBY", "0", "REDUCE", "COUNT", "0"];
        for words in [&search[..], &count] {
            all.push(format!("{query}: {:?}", ask(conn, &[words, &rest].concat())));
        }
    }
    all.push(format!("{:?}", ask(conn, &["FT.TAGVALS", "i", "tag"])));
    all.push(format!("{:?}", ask(conn, &["FT.INFO", "i"]).field("num_docs")));
    all
}

// Promise: reference/databases.md#snapshots
#[test]
#[ignore = "slow"]
fn a_snapshot_is_not_searched_by_fields_that_have_expired() {
    // Cover both paths: a search lists the hashes with expired fields if they are few, and
    // otherwise looks them up one by one.
    for (documents, expiring) in [(1200, 8), (64, 60)] {
        let (_scratch, node) = standalone_node();
        let conn = &mut node.connect();
        check(conn, &[("SELECT 42", "OK"), (CREATE, "OK")]);
        let write = |id: usize| {
            format!(
                "HSET d{id} id {id} on y title red.apple.shared body shared tag fruit,own{} n 5 place 13.4,52.5 v 0{:02}A",
                id % 64,
                id.min(99)
            )
        };
        pipeline(conn, (0..documents).map(write));
        pipeline(conn, (0..expiring).map(|id| format!("HSET d{id} tag fruit,only{id}")));
        let (before, at_ms) = (answers(conn, "42"), now_ms() + 1000);
        let expire = (0..expiring).map(|id| match EXPIRING[id % EXPIRING.len()] {
            "" => format!("PEXPIREAT d{id} {at_ms}"),
            fields => {
                format!("HPEXPIREAT d{id} {at_ms} FIELDS {} {fields}", fields.split(' ').count())
            }
        });
        let rest = ["CAIRN.DB SNAPSHOT s".to_owned(), "CAIRN.DB BRANCH".to_owned()];
        let mut replies = pipeline(conn, expire.chain(rest));
        let [branch, snapshot] = [(); 2].map(|()| replies.pop().expect("a reply").text());
        let last = format!("EXISTS d{}", expiring / EXPIRING.len() * EXPIRING.len() - 1);
        assert!(eventually(Duration::from_secs(20), || call_text(conn, &last) == "0"));
        // The same keys in an index that has never seen the expired fields.
        check(conn, &[("SELECT 43", "OK"), (CREATE, "OK")]);
        for id in 0..documents {
            let fields = ask(conn, &["CAIRN.IN", "42", "HGETALL", &format!("d{id}")]);
            let fields: Vec<String> = fields.items().iter().map(|it| it.text()).collect();
            if !fields.is_empty() {
                call_text(conn, &format!("HSET d{id} {}", fields.join(" ")));
            }
        }
        let wanted = answers(conn, "43");
        assert!(before.iter().zip(&wanted).filter(|(old, new)| old != new).count() > 30);
        for (found, wanted) in answers(conn, &snapshot).iter().zip(&wanted) {
            assert_eq!(found, wanted);
        }
        assert!(eventually(Duration::from_secs(20), || answers(conn, &branch) == wanted));
    }
}
