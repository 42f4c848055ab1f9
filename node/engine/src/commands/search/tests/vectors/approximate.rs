//! Compares approximate vector search with exact search on the same index.

use cairn_protocol::resp::Argv;
use cairn_store::Db;

use super::super::backfill::{index_errors, reply_text};
use super::super::{index_all, run, words};
use crate::base::seeded_rng::SeededRng;
use crate::commands::test::TestEngine;
use crate::index::catalogue;
use crate::with_approximation;

const CREATE: &str = "FT.CREATE i ON JSON SCHEMA $.n AS n NUMERIC $.v[*] AS v \
                      VECTOR HNSW 8 TYPE FLOAT32 DIM 12 DISTANCE_METRIC L2 APPROXIMATE YES";

fn any(draws: &mut SeededRng, offset: f32) -> Vec<f32> {
    (0..12).map(|_| offset + draws.below(1024) as f32 / 1024.0).collect()
}

fn put(fixture: &mut TestEngine, n: u64, vectors: &[Vec<f32>]) {
    assert_eq!(run(fixture, &format!("JSON.SET~k{n}~$~{{\"n\":{n},\"v\":{vectors:?}}}")), "+OK|");
}

fn keys(fixture: &mut TestEngine, query: &str, vector: &[f32]) -> Vec<String> {
    keys_by(
        fixture,
        &format!("FT.SEARCH~i~{query}~NOCONTENT~LIMIT~0~999~DIALECT~2~PARAMS~2~v"),
        vector,
    )
}

fn keys_by(fixture: &mut TestEngine, command: &str, vector: &[f32]) -> Vec<String> {
    let blob: Vec<u8> = vector.iter().flat_map(|number| number.to_le_bytes()).collect();
    let reply =
        String::from_utf8(fixture.run(&[&words(command)[..], &[&blob[..]]].concat())).unwrap();
    assert!(reply.starts_with('*'), "{reply}");
    reply.lines().filter(|line| line.starts_with('k')).map(str::to_owned).collect()
}

/// Measures recall against exact search. `query` omits its closing bracket.
fn recall(fixture: &mut TestEngine, query: &str, offset: f32) -> f64 {
    let (mut hits, mut all) = (0, 0);
    for seed in 0..12 {
        let vector = any(&mut SeededRng::new(100 + seed), offset);
        let exact = keys(fixture, &format!("{query} HYBRID_POLICY ADHOC_BF]"), &vector);
        let found = keys(fixture, &format!("{query}]"), &vector);
        assert!(found.len() == exact.len() || query.contains("RANGE") && found.len() < exact.len());
        hits += exact.iter().filter(|key| found.contains(key)).count();
        all += exact.len();
    }
    hits as f64 / all as f64
}

#[test]
#[ignore = "slow"]
fn most_neighbours_are_found_whatever_happens_to_the_keys() {
    let (fixture, draws) = (&mut TestEngine::new(), &mut SeededRng::new(1));
    for step in 0..3600 {
        if step == 300 {
            reply_text(fixture, CREATE);
        }
        let vectors: Vec<_> = (0..1 + draws.below(5) / 3).map(|_| any(draws, 0.0)).collect();
        put(fixture, 50 + step % 3000, &vectors);
    }
    index_all(fixture);
    let (probe, knn) = (any(draws, 0.0), "*=>[KNN 10 @v $v EF_RUNTIME 1]");
    let before = keys(fixture, knn, &probe);
    reply_text(fixture, "CAIRN.DB SNAPSHOT s");
    // A document with many nearby vectors must not crowd out other documents.
    put(fixture, 0, &vec![probe.clone(); 50]);
    run(fixture, &format!("JSON.ARRAPPEND~k0~$.v~{probe:?}"));
    (100..400).for_each(|n| drop(reply_text(fixture, &format!("DEL k{n}"))));
    before.iter().for_each(|key| drop(reply_text(fixture, &format!("PEXPIRE {key} 1"))));
    fixture.advance_ms(1);
    let after = keys(fixture, knn, &probe);
    assert!(after.len() == 10 && after[0] == "k0" && !after.iter().any(|key| before.contains(key)));
    for (query, wanted) in [
        ("*=>[KNN 10 @v $v", 0.95..=1.0),
        ("*=>[KNN 40 @v $v EF_RUNTIME 1", 0.7..=0.999),
        ("*=>[KNN 40 @v $v EF_RUNTIME 1000", 1.0..=1.0),
        ("@n:[900 inf]=>[KNN 10 @v $v", 0.95..=1.0),
        ("@n:[0 900]=>[KNN 10 @v $v EF_RUNTIME 1", 1.0..=1.0),
        ("@v:[VECTOR_RANGE 0.45 $v", 0.95..=1.0),
    ] {
        let recall = recall(fixture, query, 0.0);
        assert!(wanted.contains(&recall), "{query}: {recall}");
    }
    for (options, attributes) in
        [("$e", "EF_RUNTIME 1"), ("1~FILTER~3~*~POLICY~ADHOC", "HYBRID_POLICY ADHOC_BF")]
    {
        for seed in 100..112 {
            let vector = any(&mut SeededRng::new(seed), 0.0);
            let hybrid = format!(
                "FT.HYBRID~i~SEARCH~none~VSIM~@v~$v~KNN~4~K~40~EF_RUNTIME~{options}~COMBINE~RRF~2~WINDOW~40~\
                 LIMIT~0~40~PARAMS~4~e~1~v"
            );
            let wanted = keys(fixture, &format!("*=>[KNN 40 @v $v {attributes}]"), &vector);
            assert_eq!(keys_by(fixture, &hybrid, &vector), wanted, "{options}");
        }
    }
    assert_eq!(index_errors(fixture), [""; 0]);
    reply_text(fixture, "CAIRN.DB ROLLBACK s");
    assert_eq!(keys(fixture, knn, &probe), before);
}

#[test]
#[ignore = "slow"]
fn vectors_that_their_codes_cannot_tell_apart_are_searched_exactly() {
    let (fixture, draws) = (&mut TestEngine::new(), &mut SeededRng::new(2));
    reply_text(fixture, CREATE);
    (0..420).for_each(|n| put(fixture, n, &[(); 5].map(|()| any(draws, 1000.0))));
    assert_eq!(recall(fixture, "*=>[KNN 10 @v $v EF_RUNTIME 1", 1000.0), 1.0);
}

#[test]
fn the_check_finds_partitions_that_differ_from_the_codes() {
    for (from, wanted) in [(b"v\x01a", "0 of its 1 vectors"), (b"v\x01c", "a wrong partition")] {
        let fixture = &mut TestEngine::new();
        reply_text(fixture, CREATE);
        put(fixture, 0, &[vec![1.0; 12]]);
        let (index, _) = catalogue::find(&fixture.engine.store().view(), Db(0), b"i").unwrap();
        index
            .edit(fixture.engine.store_mut(), |edit| edit.remove_named_between(from, b"w"))
            .unwrap();
        assert!(index_errors(fixture).concat().contains(wanted), "{:?}", index_errors(fixture));
    }
}

#[test]
#[ignore = "slow"]
fn info_suggests_approximation_despite_an_empty_field() {
    let (fixture, field) =
        (&mut TestEngine::new(), "VECTOR HNSW 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2");
    reply_text(
        fixture,
        &format!("FT.CREATE i ON JSON SCHEMA $.v[*] AS größe {field} $.w AS w {field}"),
    );
    for n in 1..=20 {
        (0..1000).for_each(|at| put(fixture, 1000 * n + at, &[vec![1.0]]));
        let facts = String::from_utf8(fixture.run(&words("FT.INFO~i"))).unwrap();
        assert_eq!(facts.contains("A search in 'größe' or 'w'"), n == 20, "{facts}");
    }
}

#[test]
fn approximate_option_is_validated_and_reported() {
    assert!(reply_text(&mut TestEngine::before_upgrade(), CREATE).contains("finish the upgrade"));
    let fixture = &mut TestEngine::new();
    assert!(reply_text(fixture, &CREATE.replace("HNSW", "FLAT")).contains("FLAT has no attribute"));
    assert!(reply_text(fixture, &CREATE.replace("YES", "1")).contains("YES or NO"));
    reply_text(fixture, CREATE);
    put(fixture, 0, &vec![vec![1.0; 12]; 4097]);
    let info = run(fixture, "FT.INFO~i");
    assert!(
        info.contains("+approximate|$3|YES|") && info.contains("at most 4096 vectors"),
        "{info}"
    );
}

#[test]
fn default_does_not_override_an_explicit_option() {
    for (given, wanted) in [
        ("vector vector hnsw 6 _", "vector vector hnsw 8 APPROXIMATE YES _"),
        (
            "a VECTOR SVS-VAMANA 6 _ b VECTOR HNSW 6 _",
            "a VECTOR SVS-VAMANA 8 APPROXIMATE YES _ b VECTOR HNSW 8 APPROXIMATE YES _",
        ),
        ("a VECTOR FLAT 6 _", "a VECTOR FLAT 6 _"),
        ("a VECTOR HNSW 8 _ APPROXIMATE NO", "a VECTOR HNSW 8 _ APPROXIMATE NO"),
        ("a VECTOR HNSW 99 _ VECTOR", "a VECTOR HNSW 99 _ VECTOR"),
    ] {
        let [given, wanted] = [given, wanted]
            .map(|it| it.replace('_', "TYPE INT8 DIM 2 DISTANCE_METRIC IP").replace(' ', "~"));
        assert_eq!(with_approximation(Argv::from(&words(&given)[..])), words(&wanted));
    }
}
