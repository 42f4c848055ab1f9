//! Tests of vector sets: Redis's recorded replies, large sets, OOM, copies and merges.

use std::collections::BTreeMap;

use cairn_protocol::resp::Proto;
use cairn_store::Db;
use serde_json::{Value, json};

use crate::base::seeded_rng::SeededRng;
use crate::commands::test::TestEngine;
use crate::recorded_replies::{bytes, read, recorded};
use crate::transfer::migration::encode_key;
use crate::value_hash;
use crate::values::module::ModuleValue;
use crate::values::rdb::payload;

fn ask(fixture: &mut TestEngine, line: &str) -> Value {
    read(&mut &fixture.run_line(line)[..])
}

/// Compares two replies by the rules in the recording's README.
fn agree(ours: &Value, theirs: &Value) -> bool {
    match (ours, theirs) {
        _ if theirs.get("?").or(theirs.get("b64")).is_some() => ours.get("-").is_none(),
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| agree(a, b))
        }
        (Value::Object(a), Value::Object(b)) => b.iter().all(|(kind, b)| {
            let mut b = b.clone();
            b.as_array_mut()
                .into_iter()
                .for_each(|pairs| pairs.sort_by_key(|it| it[0].as_str().map(str::to_owned)));
            let fault = |it: &Value| Some(it.as_str()?.split("near").next()?.to_lowercase());
            a.get(kind)
                .is_some_and(|a| if kind == "-" { fault(a) == fault(&b) } else { agree(a, &b) })
        }),
        (Value::String(a), Value::String(b)) => match (a.parse::<f64>(), b.parse::<f64>()) {
            (Ok(a), Ok(b)) => (a - b).abs() < 0.005,
            _ => a == b,
        },
        _ => ours == theirs,
    }
}

#[cairn_needs::needs(recordings)]
#[test]
fn replies_are_those_of_redis() {
    let (mut fixture, mut wrong) = (TestEngine::new(), 0);
    for stream in recorded("vectors").chunk_by(|a, b| a["stream"] == b["stream"]) {
        fixture.run_line("FLUSHALL");
        fixture.set_proto(if stream[0]["proto"] == 3 { Proto::Resp3 } else { Proto::Resp2 });
        // Redis does not count attributes that were added with CAS.
        let has_cas = stream.iter().any(|line| line["cmd"].to_string().contains("\"CAS\""));
        for line in stream.iter().filter(|line| !(has_cas && line["cmd"][0] == "VINFO")) {
            let words: Vec<_> = line["cmd"].as_array().expect("words").iter().map(bytes).collect();
            let ours =
                read(&mut &fixture.run(&words.iter().map(Vec::as_slice).collect::<Vec<_>>())[..]);
            if !agree(&ours, &line["reply"]) {
                println!("{}\n  ours   {ours}\n  theirs {}", line["cmd"], line["reply"]);
                wrong += 1;
            }
        }
    }
    assert_eq!(wrong, 0);
}

fn any_vector(draws: &mut SeededRng) -> String {
    (0..24)
        .fold("VALUES 24".to_owned(), |text, _| format!("{text} {}", draws.below(201) as i64 - 100))
}

#[test]
#[ignore = "slow"]
fn a_large_set_finds_the_nearest_after_changes_and_in_its_copies() {
    let seed = 5;
    println!("seed {seed}");
    let (mut fixture, mut draws, mut model) =
        (TestEngine::new(), SeededRng::new(seed), BTreeMap::new());
    for step in 0..4000 {
        let name = format!("e{}", draws.below(2000));
        if step % 5 == 4 {
            assert_eq!(
                ask(&mut fixture, &format!("VREM v {name}")) == 1,
                model.remove(&name).is_some()
            );
            continue;
        }
        let vector = any_vector(&mut draws);
        let added = ask(&mut fixture, &format!(r#"VADD v {vector} {name} SETATTR {{"n":{step}}}"#));
        assert_eq!(added == 1, model.insert(name, vector).is_none());
    }
    let (view, mut moved) = (fixture.engine.store().view(), Vec::new());
    let record = view.get(Db(0), &view.key(b"v")).unwrap().unwrap();
    encode_key(&mut moved, &view, Db(0), &record).unwrap();
    fixture.check(&[("RENAME v first", "+OK")]);
    fixture.internal(|out| out.extend(moved));
    fixture.check(&[
        ("COPY first other", ":1"),
        ("RENAME other copied", "+OK"),
        ("EXPIRE copied 99", ":1"),
    ]);
    let digests = ["first", "v", "copied"].map(|key| {
        assert_eq!(
            ask(&mut fixture, &format!("VRANGE {key} - +")),
            json!(model.keys().collect::<Vec<_>>())
        );
        assert_eq!(ask(&mut fixture, &format!("VINFO {key}"))[13], model.len());
        let mut shared = 0;
        for (at, (name, vector)) in model.iter().take(20).enumerate() {
            assert_eq!(ask(&mut fixture, &format!("VSIM {key} {vector} COUNT 1")), json!([name]));
            let line = format!("VSIM {key} ELE {name} FILTER .n%{}==0", [1, 50][at % 2]);
            let [near, exact] =
                ["", " TRUTH"].map(|more| ask(&mut fixture, &format!("{line}{more}")));
            assert!(at % 2 == 0 || near == exact, "a selective filter makes the search exact");
            let few = format!("VSIM {key} ELE {name} FILTER .n%200==0");
            assert_eq!(ask(&mut fixture, &few), ask(&mut fixture, &format!("{few} TRUTH")));
            shared += near
                .as_array()
                .unwrap()
                .iter()
                .filter(|it| exact.as_array().unwrap().contains(it))
                .count();
        }
        assert!(shared >= 180, "{shared} of 200 in {key}");
        let view = fixture.engine.store().view();
        let record = view.get(Db(0), &view.key(key.as_bytes())).unwrap().unwrap();
        let set = ModuleValue::of(&view, &record).unwrap().vectors().unwrap();
        assert_eq!(set.indexed().unwrap(), model.len() as u64);
        value_hash(&view, &record).unwrap()
    });
    assert_eq!(digests, [digests[0]; 3]);
}

#[test]
fn restores_redis_dump_and_survives_corruption() {
    // Dumped by redis-server 8.8.0 after `VADD v REDUCE 2 VALUES 3 1 2 4 a SETATTR {"n":1}` and
    // adding `3 -2 1` as `b`.
    let hex = "0781bde72da2bb1eb400020202020250010203020305183acd133f3acd133f3acd133f3acd133f3acd13bf3acd133f05016205\
               0005022a7f0207020202800100000002010220020102813eae862c0000000002813f72dce94069b1e705016105077b226e223a\
               317d05027f360207020102800100000002010220020202813eae862c0000000002813f6b4d16408cb3f800";
    let content: Vec<u8> = (0..hex.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap())
        .collect();
    let restore = |fixture: &mut TestEngine, content: &[u8]| {
        fixture.run(&[
            b"RESTORE",
            b"v",
            b"0",
            &payload::seal(content.to_vec(), payload::VERSION),
            b"REPLACE",
        ])
    };
    assert!(restore(&mut TestEngine::before_upgrade(), &content).starts_with(b"-ERR"));
    let mut fixture = TestEngine::new();
    assert_eq!(restore(&mut fixture, &content), b"+OK\r\n");
    fixture.dump_and_restore("v", "again");
    let found = ask(&mut fixture, "VSIM again VALUES 3 1 2 4 WITHSCORES WITHATTRIBS");
    assert!(agree(&found, &json!(["a", "1", "{\"n\":1}", "b", "0.8296", null])), "{found}");
    for (at, bits) in (0..content.len()).flat_map(|at| [1, 2, 0x40, 0xff].map(|bits| (at, bits))) {
        let mut damaged = content.clone();
        damaged[at] ^= bits;
        restore(&mut fixture, &damaged);
        fixture.run_line("VSIM v VALUES 3 1 2 4 FILTER .n");
    }
}

#[test]
fn full_store_rejects_vadd_but_allows_vrem() {
    let (mut fixture, mut draws) = (TestEngine::full_at(64 << 10), SeededRng::new(1));
    let mut add =
        |n: &u32| fixture.run_line(&format!("VADD v {} {n} NOQUANT", any_vector(&mut draws)));
    let count = (0..5000).find(|n| add(n).starts_with(b"-OOM")).expect("a limit");
    (0..count).for_each(|n| fixture.check(&[(&format!("VREM v {n}"), ":1")]));
    fixture.check(&[("EXISTS v", ":0")]);
}

#[test]
fn branches_merge_by_element_if_their_vectors_are_alike() {
    let mut fixture = TestEngine::new();
    fixture.check(&[("VADD v VALUES 2 1 0 old", ":1"), ("VADD v VALUES 2 1 1 kept", ":1")]);
    let [alike, unlike] =
        [(); 2].map(|()| Db(ask(&mut fixture, "CAIRN.DB BRANCH").as_u64().expect("a number")));
    fixture.db = alike;
    fixture.check(&[("VREM v old", ":1"), ("VADD v VALUES 2 0 1 theirs", ":1")]);
    fixture.db = unlike;
    fixture.check(&[("DEL v", ":1"), ("VADD v VALUES 3 0 1 2 longer", ":1")]);
    fixture.db = Db(0);
    fixture.check(&[("VADD v VALUES 2 -1 0 ours", ":1")]);
    for branch in [alike, unlike] {
        let reply = ask(&mut fixture, &format!("CAIRN.DB MERGE {}", branch.0));
        assert_eq!(
            ask(&mut fixture, "VSIM v VALUES 2 0 1"),
            json!(["theirs", "kept", "ours"]),
            "{reply}"
        );
    }
}
