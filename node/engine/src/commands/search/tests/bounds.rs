//! Short requests that would take memory or time out of all proportion.

use cairn_protocol::command::CommandId;
use cairn_protocol::op::{OpRef, encode_op};
use cairn_protocol::resp::Argv;

use super::{check, run, words};
use crate::commands::test::Bench;

fn with_long_string(schema: &str) -> Bench {
    let mut bench = Bench::new();
    let create = format!("FT.CREATE~i~ON~JSON~SCHEMA~{schema}~AS~b~TAG");
    let set = format!(r#"JSON.SET~k~$~{{"b":["{}"]}}"#, "x".repeat(100_000));
    check(&mut bench, &[(&create, "+OK"), (&set, "+OK")]);
    bench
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
fn a_query_is_refused_before_it_makes_too_much() {
    let mut bench = with_long_string("$.b");
    let many = format!("FT.AGGREGATE~i~*~LOAD~3~{}~AS~x~DIALECT~3", repeating(12_000));
    assert!(run(&mut bench, &many).starts_with("-ERR the rows of this query take more than"));
    let names = format!("FT.SEARCH~i~*~RETURN~3000{}", "~b".repeat(3000));
    assert!(run(&mut bench, &names).starts_with("-ERR a query may name 2048 properties"));
}

#[test]
fn a_write_that_makes_a_hash_a_document_is_weighed_with_all_its_fields() {
    let mut bench = Bench::new();
    let text: String = (0..5000).map(|number| format!("w{number} ")).collect();
    let create = "FT.CREATE~i~SCHEMA~t~TEXT~NOSTEM~n~NUMERIC";
    check(&mut bench, &[(create, "+OK"), (&format!("HSET~h~t~{text}~n~bad"), ":2")]);
    let mut op = Vec::new();
    encode_op(&mut op, CommandId::HSet, 0, Argv::from(&words("HSET~h~n~1")[..]));
    let growth = |bench: &Bench| bench.engine.growth_of_derived(&OpRef::decode(&op).unwrap());
    let (foreseen, before) = (growth(&bench), bench.engine.store().content_bytes());
    check(&mut bench, &[("HSET~h~n~1", ":0")]);
    let grown = bench.engine.store().content_bytes() - before;
    assert!(50_000 < grown && grown <= foreseen, "{grown} of {foreseen}");
    assert!(growth(&bench) < 10_000, "a document that stays one is weighed by what changes");
}
